//! The codes of one vector field, in blocks that are addressed by document ID.

use coreslot_base::prefetch::{prefetch, prefetch_lines, prefetch_whole};
use coreslot_base::simd::Width;

use super::Space;
use super::components::{self, Visitor};
use super::probe::Probe;
use super::quantize::{self, CHUNK, Header};
use super::rotation;
use super::scan::{self, Rows};
use super::sketch::{self, GROUP, Group, Sketches};

/// A block is allocated at once, and kept for its last document, so it is small.
const MAX_BLOCK_BYTES: usize = 64 << 10;
const MAX_BLOCK_DOCS: usize = 256;
/// How many blocks one step of [`Codes::free_some`] frees.
const FREED_BLOCKS: usize = 16;
/// Scanning a group's sketches costs about as much as this many codes.
const CODES_PER_GROUP: u32 = 3;
/// How many documents ahead of a scan their sketches are prefetched.
const LOOKAHEAD: u32 = 4 * GROUP as u32;
const PREFETCHED_BLOCKS: usize = 4;
const PREFETCHED_CODES: usize = 32;
const PREFETCHED_LINES: usize = 8;

/// The codes of consecutive documents. Their number is a power of two, which suits the allocator's size classes.
#[derive(Debug)]
struct Block {
    codes: Box<[u8]>,
    headers: Box<[Header]>,
    sketches: Option<Sketches>,
    /// One bit for each document that has a vector.
    present: [u64; MAX_BLOCK_DOCS / 64],
}

impl Block {
    fn has(&self, position: usize) -> bool {
        self.present[position / 64] >> (position % 64) & 1 == 1
    }

    fn bytes(&self, sketch_size: usize) -> usize {
        size_of::<Block>() + self.codes.len() + self.headers.len() * (size_of::<Header>() + sketch_size)
    }
}

/// A compact code for the vector of each document. It takes 16 bytes, and half a byte per dimension.
#[derive(Debug)]
pub struct Codes {
    space: Space,
    /// The space after the rotation, if there are sketches.
    code_space: Space,
    /// The binary logarithm of the number of documents in a block.
    shift: u32,
    /// The bytes of a document's sketch, or 0 if there are none.
    sketch_size: usize,
    blocks: Vec<Option<Box<Block>>>,
    block_bytes: usize,
    /// The number of documents with a code.
    count: usize,
    /// The components of the vector that is being inserted.
    scratch: Vec<f32>,
}

impl Codes {
    pub fn new(space: Space) -> Codes {
        Codes::empty(space, space, 0)
    }

    /// Like `new`, but rotates the vectors and also keeps their sketches, if that is of use with their dimensions.
    pub fn with_sketches(space: Space) -> Codes {
        if !sketch::DIMENSIONS.contains(&space.dimensions) {
            return Codes::new(space);
        }
        Codes::empty(space, rotation::rotated(space), sketch::size(space))
    }

    fn empty(space: Space, code_space: Space, sketch_size: usize) -> Codes {
        let docs = (MAX_BLOCK_BYTES / quantize::code_size(code_space).max(1)).clamp(1, MAX_BLOCK_DOCS);
        let (shift, blocks, scratch) = (docs.ilog2(), Vec::new(), Vec::new());
        Codes { space, code_space, shift, sketch_size, blocks, block_bytes: 0, count: 0, scratch }
    }

    /// Returns a document's block, and its position in it.
    #[inline(always)]
    fn locate(&self, doc: u32) -> (usize, usize) {
        ((doc >> self.shift) as usize, (doc & ((1 << self.shift) - 1)) as usize)
    }

    /// Sets or replaces the vector of a document. One of the wrong size has no bound.
    pub fn insert(&mut self, doc: u32, vector: &[u8]) {
        let Codes { space, code_space, .. } = *self;
        if vector.len() != space.size() {
            return self.remove(doc);
        }
        let (number, position) = self.locate(doc);
        if self.blocks.len() <= number {
            self.blocks.resize_with(number + 1, || None);
        }
        let size = quantize::code_size(code_space);
        let block = self.blocks[number].get_or_insert_with(|| {
            let docs = 1 << self.shift;
            // A scan reads whole chunks, also of the last code.
            let codes = vec![0; (docs - 1) * size + size.next_multiple_of(CHUNK)].into();
            let sketches = (self.sketch_size > 0).then(|| Sketches::new(space, docs));
            let headers = vec![Header::UNKNOWN; docs].into();
            let block = Block { codes, headers, sketches, present: Default::default() };
            self.block_bytes += block.bytes(self.sketch_size);
            Box::new(block)
        });
        self.count += usize::from(!block.has(position));
        block.present[position / 64] |= 1 << (position % 64);
        let code = &mut block.codes[position * size..][..size];
        let scratch = &mut self.scratch;
        scratch.resize(space.dimensions, 0.0);
        block.headers[position] = Width::BEST.run(
            #[inline(always)]
            || {
                components::visit(space, vector, Narrow(scratch));
                if let Some(sketches) = &mut block.sketches {
                    rotation::rotate(space, scratch);
                    sketches.insert(space, position, scratch);
                }
                quantize::encode(code_space, scratch, code)
            },
        );
    }

    /// Forgets the vector of a document, if it has one.
    pub fn remove(&mut self, doc: u32) {
        let (number, position) = self.locate(doc);
        let Some(Some(block)) = self.blocks.get_mut(number) else { return };
        self.count -= usize::from(block.has(position));
        block.headers[position] = Header::UNKNOWN;
        if let Some(sketches) = &mut block.sketches {
            sketches.remove(position);
        }
        block.present[position / 64] &= !(1 << (position % 64));
        if block.present.iter().all(|&bits| bits == 0) {
            self.block_bytes -= block.bytes(self.sketch_size);
            self.blocks[number] = None;
        }
    }

    /// Returns the memory in use. Beyond one block, free positions do not count, because eviction could not release them.
    pub fn bytes(&self) -> usize {
        let dense = (self.count + (1 << self.shift))
            * (quantize::code_size(self.code_space) + size_of::<Header>() + self.sketch_size);
        self.block_bytes.min(dense)
            + self.blocks.capacity() * size_of::<usize>()
            + self.scratch.capacity() * size_of::<f32>()
    }

    /// Frees a bounded part of the codes. Returns false once nothing is left.
    pub fn free_some(&mut self) -> bool {
        let kept = self.blocks.len().saturating_sub(FREED_BLOCKS);
        for block in self.blocks.drain(kept..).flatten() {
            self.block_bytes -= block.bytes(self.sketch_size);
        }
        if kept == 0 {
            *self = Codes::empty(self.space, self.code_space, self.sketch_size);
        }
        kept > 0
    }

    /// Clears the bits of the documents that are very likely farther than `distance`, if the probe is approximate. The first bit is
    /// for `start`, which is a multiple of 64. Returns the number of sketches that it has scanned.
    pub fn skip_distant(&self, probe: &Probe, start: u32, docs: &mut [u64], distance: f32) -> usize {
        let Some(sketch) = probe.sketch.as_ref().filter(|_| probe.space() == self.space) else { return 0 };
        let following = self.locate(start).0 + 1;
        for block in self.blocks.iter().skip(following).take(PREFETCHED_BLOCKS).flatten() {
            prefetch_whole(&**block);
        }
        let mut scanned = 0;
        for (first, word) in (start..).step_by(64).zip(docs) {
            for shift in [0, GROUP as u32] {
                if ((*word >> shift) as u32).count_ones() >= CODES_PER_GROUP
                    && let Some(group) = self.group(first + shift)
                {
                    let upcoming = self.group((first + shift).wrapping_add(LOOKAHEAD)).unwrap_or(group);
                    *word &= !(u64::from(!group.contenders(sketch, distance, upcoming)) << shift);
                    scanned += GROUP;
                }
            }
        }
        scanned
    }

    fn group(&self, doc: u32) -> Option<Group<'_>> {
        let (number, position) = self.locate(doc);
        Some(self.blocks.get(number)?.as_ref()?.sketches.as_ref()?.group(position))
    }

    /// Appends, for each of the ascending `docs`, a value that is never above its [`Probe::distance`], or rarely if the probe is approximate.
    /// It is negative infinity if the document has no vector, or if either vector is zero, not finite, or of extreme length.
    pub fn lower_bounds(&self, probe: &Probe, docs: &[u32], out: &mut Vec<f32>) {
        debug_assert!(docs.is_sorted());
        let start = out.len();
        out.resize(start + docs.len(), f32::NEG_INFINITY);
        let code = if self.sketch_size > 0 { &probe.rotated_code } else { &probe.code };
        let Some(code) = code.as_ref().filter(|_| probe.space() == self.space) else { return };
        let code_size = quantize::code_size(self.code_space);
        // The documents that filters and sketches leave are too scattered for the CPU to predict.
        for &doc in docs.iter().take(PREFETCHED_CODES) {
            let (number, position) = self.locate(doc);
            if let Some(Some(block)) = self.blocks.get(number) {
                prefetch(&block.headers[position]);
                prefetch_lines(&block.codes[position * code_size..][..code_size], PREFETCHED_LINES);
            }
        }
        let mut done = 0;
        while let Some(&first) = docs.get(done) {
            let (number, _) = self.locate(first);
            let rest = &docs[done..docs.len().min(done + (1 << self.shift))];
            let count = rest.partition_point(|&doc| self.locate(doc).0 <= number).max(1);
            if let Some(Some(block)) = self.blocks.get(number) {
                let rows = Rows { codes: &block.codes, code_size, headers: &block.headers };
                scan::lower_bounds(code, rows, &rest[..count], &mut out[start + done..][..count]);
            }
            done += count;
        }
    }
}

/// Rounds the components to 32 bits.
struct Narrow<'a>(&'a mut [f32]);

impl Visitor for Narrow<'_> {
    type Output = ();

    #[inline(always)]
    fn visit<const SIZE: usize>(self, encoded: &[[u8; SIZE]], read: impl Fn([u8; SIZE]) -> f64) {
        for (component, &bytes) in self.0.iter_mut().zip(encoded) {
            *component = read(bytes) as f32;
        }
    }
}
