//! The chunks of a tree, and the packing of members into them.

use super::{MAX_FLAT, Tree, is_large};
use crate::types::json::{Member, Node, text};
use coreslot_base::heap::{Relocator, rounded_arc};
use std::ops::Range;
use std::sync::Arc;

/// The size limit of a chunk with several members. Together with the reference counts of its `Arc`, a full chunk fills an
/// allocation of 2 KiB.
pub const CAPACITY: usize = 2032;
/// The size in bytes of each member offset in `Chunk::bytes`.
const OFFSET: usize = 2;

/// Consecutive members of a container.
#[derive(Clone, Debug)]
pub struct Chunk {
    /// The index, within the container, of the chunk's first member.
    first: u32,
    count: u32,
    /// The members' text with commas in between, then the offset of each member but the first.
    bytes: Arc<[u8]>,
    /// A nested tree. If set, it is the value of the chunk's only member, and `bytes` holds just that member's label.
    child: Option<Arc<Tree>>,
}

impl Chunk {
    /// Returns the indexes, within the container, of the chunk's members.
    #[inline]
    pub fn indexes(&self) -> Range<usize> {
        self.first as usize..(self.first + self.count) as usize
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
        &self.bytes[..self.bytes.len() - OFFSET * (self.count as usize - 1)]
    }

    /// Returns the length of the chunk's text, including any nested tree, plus one for the separator that follows.
    pub fn size(&self) -> usize {
        self.text().len() + self.child().map_or(0, |child| child.size()) + 1
    }

    pub fn heap_bytes(&self) -> usize {
        rounded_arc(self.bytes.len()) + self.child().map_or(0, |child| child.heap_bytes())
    }

    /// Returns whether the chunk has no nested tree and is smaller than `bytes`.
    pub fn is_text_below(&self, bytes: usize) -> bool {
        self.child.is_none() && self.bytes.len() < bytes
    }

    /// Returns the offset of the member at `index` in the chunk's text. For the index after the last member, returns the length
    /// of the text plus one, as if a comma followed.
    #[inline]
    fn offset(&self, index: usize) -> usize {
        let length = self.text().len();
        match index - self.first as usize {
            0 => 0,
            number => self.bytes[length..]
                .as_chunks()
                .0
                .get(number - 1)
                .map_or(length + 1, |it| u16::from_le_bytes(*it).into()),
        }
    }

    #[inline]
    pub fn member(&self, index: usize, is_object: bool) -> Member<'_> {
        if let Some(child) = &self.child {
            return Member { label: &self.bytes, value: Node::Tree(child) };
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

    /// Relocates the chunk's own bytes, but not a nested tree.
    pub fn defrag(&mut self, relocator: &mut Relocator) {
        relocator.arc_slice(&mut self.bytes);
    }
}

/// Builds chunks from members. The caller must then set the index of each chunk's first member with [`Chunk::set_first`].
pub struct Packer {
    chunks: Vec<Chunk>,
    /// The text and the offsets of the chunk that is being filled.
    text: Vec<u8>,
    offsets: Vec<[u8; OFFSET]>,
}

impl Packer {
    pub fn new() -> Packer {
        Packer { chunks: Vec::new(), text: Vec::with_capacity(CAPACITY), offsets: Vec::with_capacity(32) }
    }

    pub fn push(&mut self, member: Member<'_>) {
        match member.value {
            Node::Text(text) if is_large(text) => self.push_tree(member.label, Tree::build(text)),
            Node::Tree(tree) if !tree.is_small() => self.push_tree(member.label, tree.clone()),
            value => {
                self.begin_member(member.label.len() + value.size());
                member.write(&mut self.text);
            }
        }
    }

    pub fn push_tree(&mut self, label: &[u8], tree: Arc<Tree>) {
        self.end_chunk();
        self.chunks.push(Chunk { first: 0, count: 1, bytes: label.into(), child: Some(tree) });
    }

    /// Copies the members of `chunk` whose indexes are in `range`. None of them may be a nested tree.
    pub fn push_from(&mut self, chunk: &Chunk, range: Range<usize>) {
        let (first, end) = (range.start.max(chunk.indexes().start), range.end.min(chunk.indexes().end));
        if first >= end {
            return;
        }
        debug_assert!(chunk.child.is_none());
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
        if self.text.len() + 1 + size + OFFSET * (self.offsets.len() + 1) > CAPACITY {
            self.end_chunk();
        } else if !self.text.is_empty() {
            self.text.push(b',');
            self.offsets.push((self.text.len() as u16).to_le_bytes());
        }
    }

    fn end_chunk(&mut self) {
        if self.text.is_empty() {
            return;
        }
        self.text.extend_from_slice(self.offsets.as_flattened());
        self.chunks.push(Chunk {
            first: 0,
            count: self.offsets.len() as u32 + 1,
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
