//! The backing buffer of listpacks and intsets. It stores only a pointer and a capacity, because both formats already record the
//! used length in their header. A `Vec` would duplicate that length for each of millions of small collections.

use coreslot_base::heap::{Defrag, Relocator, rounded};
use std::ops::{Deref, DerefMut};

/// A byte buffer whose owner tracks the used length. The default value does not allocate.
#[derive(Clone, Default)]
pub struct Block(Box<[u8]>);

impl Block {
    /// Allocates `size` bytes, rounded up to the allocator's size class.
    pub fn with_room(size: usize) -> Block {
        Block(vec![0; rounded(size)].into_boxed_slice())
    }

    /// Wraps `bytes`, with no spare capacity.
    pub fn of(bytes: Vec<u8>) -> Block {
        Block(bytes.into_boxed_slice())
    }

    /// Replaces `removed` bytes at `at` with a gap of `added` bytes for the caller to fill. `in_use` is the current used length.
    #[inline]
    pub fn splice(&mut self, in_use: usize, at: usize, removed: usize, added: usize) {
        let new = in_use - removed + added;
        if new > self.0.len() {
            self.resize(rounded(new));
        }
        self.0.copy_within(at + removed..in_use, at + added);
        if removed > added && self.0.len() > 2 * new + 32 {
            self.resize(rounded(new));
        }
    }

    /// Resizes the block to hold `size` bytes, which must be at least the used length.
    pub fn set_room(&mut self, size: usize) {
        if rounded(size) != self.0.len() {
            self.resize(rounded(size));
        }
    }

    /// Returns the heap usage in bytes.
    pub fn heap_bytes(&self) -> usize {
        rounded(self.0.len())
    }

    fn resize(&mut self, size: usize) {
        let mut bytes = std::mem::take(&mut self.0).into_vec();
        bytes.reserve_exact(size.saturating_sub(bytes.len()));
        bytes.resize(size, 0);
        self.0 = bytes.into_boxed_slice();
    }
}

impl Deref for Block {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl DerefMut for Block {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.0
    }
}

impl Defrag for Block {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        self.0.defrag(part, relocator)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splice_moves_bytes_and_resizes() {
        let mut block = Block::of(b"abcdef".to_vec());
        block.splice(6, 2, 1, 3);
        block[2..5].copy_from_slice(b"123");
        assert_eq!((&block[..8], block.len()), (&b"ab123def"[..], 8));
        block.splice(8, 8, 0, 1000);
        assert_eq!((block.len(), block.heap_bytes()), (1024, 1024));
        block.splice(1008, 8, 1000, 0);
        assert_eq!((&block[..], size_of::<Block>()), (&b"ab123def"[..], 16));
    }
}
