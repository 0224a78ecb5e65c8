//! A bitmap of fixed length. A large bitmap is divided into *pieces* of about 8 KiB, which are the leaves of a two-level tree.
//! Pieces are copy-on-write, and each is allocated when it is first written.

use coreslot_base::heap::{Defrag, Relocator, rounded, rounded_arc};
use coreslot_base::prefetch::prefetch;
use std::ops::Range;
use std::sync::Arc;

/// Bytes per piece. With its reference counts, a piece fills a size class of the allocator.
pub const PIECE: usize = 8192 - 16;
/// Pieces per branch of the tree, chosen so that a branch fills a size class of the allocator.
const BRANCH: usize = 255;

static ZEROS: [u8; PIECE] = [0; PIECE];

/// A `Piece` or `Branch` that is `None` is not allocated yet, and reads as zeros.
type Piece = Option<Arc<[u8]>>;
type Branch = Option<Arc<[Piece]>>;

#[derive(Clone, Debug)]
pub enum Bitmap {
    /// A bitmap of at most `PIECE` bytes.
    Small(Box<[u8]>),
    Large(Box<Tree>),
}

#[derive(Clone, Debug)]
pub struct Tree {
    branches: Vec<Branch>,
    bytes: usize,
}

impl Tree {
    #[inline]
    fn piece(&self, number: usize) -> Option<&[u8]> {
        self.branches[number / BRANCH].as_ref()?[number % BRANCH].as_deref()
    }

    #[inline]
    fn piece_mut(&mut self, number: usize) -> &mut [u8] {
        let (bytes, index) = (self.bytes, number / BRANCH);
        let branch = self.branches[index]
            .get_or_insert_with(|| vec![None; BRANCH.min(bytes.div_ceil(PIECE) - index * BRANCH)].into());
        let piece = &mut Arc::make_mut(branch)[number % BRANCH];
        Arc::make_mut(piece.get_or_insert_with(|| Arc::from(&ZEROS[..PIECE.min(bytes - number * PIECE)])))
    }

    #[inline]
    fn byte(&self, at: usize) -> &u8 {
        self.piece(at / PIECE).map_or(&0, |piece| &piece[at % PIECE])
    }
}

impl Bitmap {
    pub fn zeroed(bytes: usize) -> Bitmap {
        if bytes <= PIECE {
            return Bitmap::Small(vec![0; bytes].into());
        }
        Bitmap::Large(Box::new(Tree { branches: vec![None; bytes.div_ceil(PIECE * BRANCH)], bytes }))
    }

    #[inline]
    pub fn bytes(&self) -> usize {
        match self {
            Bitmap::Small(bytes) => bytes.len(),
            Bitmap::Large(tree) => tree.bytes,
        }
    }

    /// Returns the heap usage that the bitmap will have once every piece is allocated. A filter's full size thus counts toward
    /// `maxmemory` as soon as it is created.
    pub fn heap_bytes(&self) -> usize {
        let Bitmap::Large(tree) = self else { return rounded(self.bytes()) };
        let split =
            |total: usize, each: usize| (total - 1) / each * rounded_arc(each) + rounded_arc((total - 1) % each + 1);
        let root = size_of::<Tree>() + rounded(tree.branches.len() * size_of::<Branch>());
        root + split(self.pieces() * size_of::<Piece>(), BRANCH * size_of::<Piece>()) + split(tree.bytes, PIECE)
    }

    /// Returns whether all the bits in `probes` are set. Each probe is a byte offset and a one-bit mask.
    #[inline]
    pub fn has_all(&self, mut probes: impl Iterator<Item = (usize, u8)>) -> bool {
        match self {
            Bitmap::Small(bytes) => probes.all(|(at, mask)| bytes[at] & mask != 0),
            Bitmap::Large(tree) => probes.all(|(at, mask)| *tree.byte(at) & mask != 0),
        }
    }

    /// Sets all the bits in `probes`, and returns whether any of them was clear.
    #[inline]
    pub fn set_all(&mut self, probes: impl Iterator<Item = (usize, u8)> + Clone) -> bool {
        let mut is_changed = false;
        match self {
            Bitmap::Small(bytes) => {
                for (at, mask) in probes {
                    is_changed |= bytes[at] & mask == 0;
                    bytes[at] |= mask;
                }
            }
            Bitmap::Large(tree) => {
                // Prefetch first, because the atomic operations in `Arc::make_mut` would keep the cache misses from overlapping.
                probes.clone().for_each(|(at, _)| prefetch(tree.byte(at)));
                for (at, mask) in probes {
                    if *tree.byte(at) & mask == 0 {
                        tree.piece_mut(at / PIECE)[at % PIECE] |= mask;
                        is_changed = true;
                    }
                }
            }
        }
        is_changed
    }

    pub fn pieces(&self) -> usize {
        self.bytes().div_ceil(PIECE)
    }

    pub fn piece(&self, number: usize) -> &[u8] {
        match self {
            Bitmap::Small(bytes) => bytes,
            Bitmap::Large(tree) => tree.piece(number).unwrap_or(&ZEROS[..PIECE.min(tree.bytes - number * PIECE)]),
        }
    }

    /// Returns a piece unless it is all zeros.
    pub fn nonzero_piece(&self, number: usize) -> Option<&[u8]> {
        let piece = match self {
            Bitmap::Small(bytes) => &bytes[..],
            Bitmap::Large(tree) => tree.piece(number)?,
        };
        (*piece != ZEROS[..piece.len()]).then_some(piece)
    }

    pub fn read(&self, range: Range<usize>) -> impl Iterator<Item = &[u8]> {
        spans(range).map(move |(number, span)| &self.piece(number)[span])
    }

    /// Overwrites bytes from offset `at`, without allocating or copying the pieces that stay the same.
    pub fn write(&mut self, at: usize, mut data: &[u8]) {
        for (number, span) in spans(at..at + data.len()) {
            let (part, rest) = data.split_at(span.len());
            data = rest;
            if self.piece(number)[span.clone()] != *part {
                let piece = match self {
                    Bitmap::Small(bytes) => &mut bytes[..],
                    Bitmap::Large(tree) => tree.piece_mut(number),
                };
                piece[span].copy_from_slice(part);
            }
        }
    }

    /// Frees about `budget` pieces. Returns false if none were left. Afterwards the bitmap cannot be read.
    pub fn release(&mut self, budget: usize) -> bool {
        let Bitmap::Large(tree) = self else { return false };
        let mut spent = 0;
        while spent < budget.max(1)
            && let Some(branch) = tree.branches.pop()
        {
            spent += branch.filter(|pieces| Arc::strong_count(pieces) == 1).map_or(1, |pieces| pieces.len());
        }
        spent > 0
    }
}

/// Splits a range of bytes into piece numbers and ranges within those pieces.
fn spans(range: Range<usize>) -> impl Iterator<Item = (usize, Range<usize>)> {
    let Range { start, end } = range;
    (start / PIECE..end.div_ceil(PIECE))
        .map(move |number| (number, start.saturating_sub(number * PIECE)..PIECE.min(end - number * PIECE)))
}

impl PartialEq for Bitmap {
    fn eq(&self, other: &Bitmap) -> bool {
        self.bytes() == other.bytes()
            && (0..self.pieces()).all(|number| self.nonzero_piece(number) == other.nonzero_piece(number))
    }
}

impl Defrag for Bitmap {
    /// Defragments piece number `part`. Returns whether more pieces follow.
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        match self {
            Bitmap::Small(bytes) => relocator.slice(bytes),
            Bitmap::Large(tree) => {
                if part == 0 {
                    relocator.boxed(tree);
                    relocator.vec(&mut tree.branches);
                }
                if let Some(Some(branch)) = tree.branches.get_mut(part / BRANCH) {
                    let index = part % BRANCH;
                    let pieces = if index == 0 { relocator.arc_slice(branch) } else { Arc::get_mut(branch) };
                    if let Some(Some(piece)) = pieces.and_then(|pieces| pieces.get_mut(index)) {
                        relocator.arc_slice(piece);
                    }
                }
            }
        }
        part + 1 < self.pieces()
    }
}
