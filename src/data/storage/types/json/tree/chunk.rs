//! The chunks of a tree, and the packing of members into them.

use super::numbers::Format;
use super::{MAX_FLAT, Tree, is_large};
use crate::types::json::scalar::Number;
use crate::types::json::{Member, Node, long, text};
use coreslot_base::heap::{Relocator, rounded_arc};
use std::ops::Range;
use std::sync::Arc;

/// The size limit of a chunk with several members. Together with the reference counts of its `Arc`, a full chunk fills an
/// allocation of 2 KiB.
pub const CAPACITY: usize = 2032;
const _: () = assert!(CAPACITY <= long::MAX_SHORT, "only a single member can have a trailer");
/// The size in bytes of each member offset in `Chunk::bytes`.
const OFFSET: usize = 2;
/// Fewer numbers stay text if another kind of value follows them.
const MIN_PACKED: usize = 64;

/// Consecutive members of a container.
#[derive(Clone, Debug)]
pub struct Chunk {
    /// The index, within the container, of the chunk's first member.
    first: u32,
    count: u16,
    /// If set, the members are numbers, and `bytes` has them in this format.
    format: Option<Format>,
    /// The members' text with commas in between, then the offset of each member but the first. A single long member is followed by
    /// a trailer (`long`).
    bytes: Arc<[u8]>,
    /// A nested tree. If set, it is the value of the chunk's only member, and `bytes` holds just that member's label.
    child: Option<Arc<Tree>>,
}

impl Chunk {
    /// Returns the indexes, within the container, of the chunk's members.
    #[inline]
    pub fn indexes(&self) -> Range<usize> {
        self.first as usize..self.first as usize + usize::from(self.count)
    }

    pub fn set_first(&mut self, index: usize) {
        self.first = index as u32;
    }

    pub fn child(&self) -> Option<&Arc<Tree>> {
        self.child.as_ref()
    }

    pub fn child_mut(&mut self) -> Option<&mut Arc<Tree>> {
        self.child.as_mut()
    }

    /// Returns the text stored in the chunk itself. If the chunk holds a nested tree, this is only the label.
    #[inline]
    pub fn text(&self) -> &[u8] {
        debug_assert!(self.format.is_none());
        match self.count as usize {
            1 if self.child.is_none() => long::split(&self.bytes).0,
            count => &self.bytes[..self.bytes.len() - OFFSET * (count - 1)],
        }
    }

    /// Returns the `text::escape_overhead` of a single long member, including its label.
    pub fn escape_overhead(&self) -> Option<usize> {
        long::split(&self.bytes).1.filter(|_| self.count == 1 && self.child.is_none())
    }

    /// Passes the members' text to `put`, except for a nested tree.
    #[inline]
    pub fn put_text(&self, put: &mut impl FnMut(&[u8])) {
        let Some(format) = self.format else { return put(self.text()) };
        let mut out = Vec::with_capacity(6 * self.bytes.len());
        for number in self.bytes.chunks_exact(format.width()) {
            out.push(b',');
            format.with_text(number, |text| out.extend_from_slice(text));
        }
        put(&out[1..]);
    }

    /// Returns the position of some packed members in `bytes`.
    fn packed(&self, format: Format, range: Range<usize>) -> Range<usize> {
        (range.start - self.first as usize) * format.width()..(range.end - self.first as usize) * format.width()
    }

    /// Returns the text length of the chunk's members in `range`, with one separator for each.
    pub fn size_of(&self, range: Range<usize>) -> usize {
        let range = range.start.max(self.indexes().start)..range.end.min(self.indexes().end);
        match self.format {
            _ if range.is_empty() => 0,
            Some(format) => self.bytes[self.packed(format, range)]
                .chunks_exact(format.width())
                .map(|it| format.with_text(it, <[u8]>::len) + 1)
                .sum(),
            None => self.offset(range.end) - self.offset(range.start) + self.child().map_or(0, |child| child.size()),
        }
    }

    pub fn heap_bytes(&self) -> usize {
        rounded_arc(self.bytes.len()) + self.child().map_or(0, |child| child.heap_bytes())
    }

    /// Returns whether the chunk has no nested tree and is smaller than `bytes`.
    pub fn is_leaf_below(&self, bytes: usize) -> bool {
        self.child.is_none() && self.bytes.len() < bytes
    }

    /// Returns the offset of the member at `index` in the chunk's text. For the index after the last member, returns the length
    /// of the text plus one, as if a comma followed.
    #[inline]
    fn offset(&self, index: usize) -> usize {
        let length = self.text().len();
        match index - self.first as usize {
            0 => 0,
            number if number >= usize::from(self.count) => length + 1,
            number => u16::from_le_bytes(self.bytes[length..].as_chunks().0[number - 1]).into(),
        }
    }

    #[inline]
    pub fn member(&self, index: usize, is_object: bool) -> Member<'_> {
        if let Some(child) = &self.child {
            return Member { label: &self.bytes, value: Node::Tree(child) };
        }
        if let Some(format) = self.format {
            return Member::element(Node::Number(format.decode(&self.bytes[self.packed(format, index..index + 1)])));
        }
        let (start, end) = (self.offset(index), self.offset(index + 1) - 1);
        let middle = text::label_end(&self.bytes, start, is_object);
        Member { label: &self.bytes[start..middle], value: Node::Text(&self.bytes[middle..end]) }
    }

    /// Overwrites a member in place if its length stays the same and the chunk is not shared. Returns whether it did.
    pub fn overwrite(&mut self, index: usize, text: &[u8]) -> bool {
        let range = self.offset(index)..self.offset(index + 1) - 1;
        let fits = range.len() == text.len() && text.len() <= MAX_FLAT;
        Arc::get_mut(&mut self.bytes).filter(|_| fits).map(|bytes| bytes[range].copy_from_slice(text)).is_some()
    }

    /// Overwrites a packed number if the new value fits the format. Returns whether it did.
    pub fn overwrite_number(&mut self, index: usize, value: Node<'_>) -> bool {
        let Some((format, bytes)) = self.format.and_then(|it| Some((it, it.encode(packable(value)?, None)?))) else {
            return false;
        };
        let range = self.packed(format, index..index + 1);
        Arc::make_mut(&mut self.bytes)[range].copy_from_slice(&bytes[..format.width()]);
        true
    }

    /// Relocates the chunk's own bytes, but not a nested tree.
    pub fn defrag(&mut self, relocator: &mut Relocator) {
        relocator.arc_slice(&mut self.bytes);
    }
}

/// Returns the value if it is a number whose text can be restored. That excludes integers above `i64::MAX`.
fn packable(value: Node<'_>) -> Option<Number> {
    value.as_number().filter(|number| matches!(number, Number::Integer(_)) || value.type_name() == "number")
}

/// Builds chunks from members. The caller must then set the index of each chunk's first member with [`Chunk::set_first`].
pub struct Packer {
    chunks: Vec<Chunk>,
    /// The text and the offsets of the chunk that is being filled.
    text: Vec<u8>,
    offsets: Vec<[u8; OFFSET]>,
    /// The numbers of that chunk, if it has no text.
    numbers: Vec<u8>,
    format: Format,
}

impl Packer {
    pub fn new() -> Packer {
        Packer {
            chunks: Vec::new(),
            text: Vec::with_capacity(CAPACITY),
            offsets: Vec::with_capacity(32),
            numbers: Vec::new(),
            format: Format::default(),
        }
    }

    pub fn push(&mut self, member: Member<'_>) {
        match member.value {
            Node::Text(text) if is_large(text) => self.push_tree(member.label, Tree::build(text)),
            Node::Tree(tree) if !tree.is_small() => self.push_tree(member.label, tree.clone()),
            value => {
                if member.label.is_empty()
                    && (self.text.is_empty() || !self.has_room(value.size()))
                    && self.push_number(value)
                {
                    return;
                }
                let size = member.label.len() + value.size();
                self.begin_member(size);
                if long::is_long(size) {
                    self.text.reserve_exact(size + long::TRAILER);
                }
                member.write(&mut self.text);
            }
        }
    }

    /// Packs a value, in a wider format or a new chunk if necessary. Returns false if it must be stored as text.
    fn push_number(&mut self, value: Node<'_>) -> bool {
        let Some(number) = packable(value) else { return false };
        let text = if let Node::Text(text) = value { Some(text) } else { None };
        if !self.text.is_empty() || self.numbers.len() + self.format.width() > CAPACITY {
            self.end_chunk();
        }
        let narrowest = if self.numbers.is_empty() { Format::default() } else { self.format };
        for format in Format::candidates(number).into_iter().filter(|format| *format >= narrowest) {
            if let Some(bytes) = format.encode(number, text)
                && self.make_room(format, format.width())
            {
                self.numbers.extend_from_slice(&bytes[..format.width()]);
                return true;
            }
        }
        false
    }

    /// Prepares to append `size` bytes in `format`. Returns false if the pending numbers do not fit that format.
    #[inline]
    fn make_room(&mut self, format: Format, size: usize) -> bool {
        let converted = if format == self.format {
            self.numbers.len()
        } else {
            self.numbers.len() / self.format.width() * format.width()
        };
        if !self.text.is_empty() || converted + size > CAPACITY {
            self.end_chunk();
        }
        if format != self.format {
            let Some(numbers) = self.format.convert(&self.numbers, format) else { return false };
            (self.numbers, self.format) = (numbers, format);
        }
        true
    }

    /// Ends the pending numbers, because text follows.
    #[cold]
    fn end_numbers(&mut self) {
        if self.numbers.len() >= MIN_PACKED * self.format.width() {
            return self.end_chunk();
        }
        for number in std::mem::take(&mut self.numbers).chunks_exact(self.format.width()) {
            self.format.with_text(number, |text| {
                self.begin_member(text.len());
                self.text.extend_from_slice(text);
            });
        }
    }

    #[inline]
    fn has_room(&self, size: usize) -> bool {
        self.text.len() + 1 + size + OFFSET * (self.offsets.len() + 1) <= CAPACITY
    }

    pub fn push_tree(&mut self, label: &[u8], tree: Arc<Tree>) {
        self.end_chunk();
        self.chunks.push(Chunk { first: 0, count: 1, format: None, bytes: label.into(), child: Some(tree) });
    }

    /// Copies the members of `chunk` whose indexes are in `range`. None of them may be a nested tree.
    pub fn push_from(&mut self, chunk: &Chunk, range: Range<usize>) {
        let (first, end) = (range.start.max(chunk.indexes().start), range.end.min(chunk.indexes().end));
        if first >= end {
            return;
        }
        debug_assert!(chunk.child.is_none());
        if let Some(format) = chunk.format {
            let bytes = &chunk.bytes[chunk.packed(format, first..end)];
            return match (self.text.is_empty() || end - first >= MIN_PACKED) && self.make_room(format, bytes.len()) {
                true => self.numbers.extend_from_slice(bytes),
                false => (first..end).for_each(|index| self.push(chunk.member(index, false))),
            };
        }
        let (start, skipped) = (chunk.offset(first), first - chunk.first as usize);
        let text = &chunk.bytes[start..chunk.offset(end) - 1];
        let offsets = &chunk.bytes[chunk.text().len()..].as_chunks().0[skipped..][..end - first - 1];
        self.begin_member(text.len() + size_of_val(offsets));
        let shift = (self.text.len() as u16).wrapping_sub(start as u16);
        self.offsets.extend(offsets.iter().map(|it| u16::from_le_bytes(*it).wrapping_add(shift).to_le_bytes()));
        self.text.extend_from_slice(text);
    }

    /// Writes a separator, or starts a new chunk if `size` more bytes do not fit.
    #[inline]
    fn begin_member(&mut self, size: usize) {
        if !self.numbers.is_empty() {
            self.end_numbers();
        }
        if !self.has_room(size) {
            self.end_chunk();
        } else if !self.text.is_empty() {
            self.text.push(b',');
            self.offsets.push((self.text.len() as u16).to_le_bytes());
        }
    }

    fn end_chunk(&mut self) {
        if !self.numbers.is_empty() {
            let count = (self.numbers.len() / self.format.width()) as u16;
            self.chunks.push(Chunk {
                first: 0,
                count,
                format: Some(self.format),
                bytes: self.numbers[..].into(),
                child: None,
            });
            self.numbers.clear();
        }
        if self.text.is_empty() {
            return;
        }
        if let Some(trailer) = long::trailer(&self.text) {
            debug_assert!(self.offsets.is_empty(), "a long member has its own chunk");
            self.text.extend(trailer);
        }
        self.text.extend_from_slice(self.offsets.as_flattened());
        self.chunks.push(Chunk {
            first: 0,
            count: self.offsets.len() as u16 + 1,
            format: None,
            bytes: self.text[..].into(),
            child: None,
        });
        self.text.clear();
        self.offsets.clear();
    }

    pub fn finish(mut self) -> Vec<Chunk> {
        self.end_chunk();
        self.chunks
    }
}
