//! The backing buffer of listpacks, intsets and dict buckets. It stores only a pointer and a capacity, because these formats
//! already record the used length. A `Vec` would duplicate that length for each of millions of small collections.
#![allow(unsafe_code, reason = "a block can borrow its bytes, and still takes only two words")]

use coreslot_base::heap::{Defrag, Relocator, rounded};
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;

/// Marks the size of a block that does not own its bytes. No allocation is that large.
const LENT: usize = 1 << (usize::BITS - 1);

/// A byte buffer whose owner tracks the used length: a `Box<[u8]>`, unless it is [lent](Block::lent). The default value does not
/// allocate.
pub struct Block {
    start: NonNull<u8>,
    size: usize,
}

// SAFETY: a block acts as a `Box<[u8]>` or a `&[u8]`.
unsafe impl Send for Block {}
// SAFETY: as above.
unsafe impl Sync for Block {}

impl Block {
    /// Allocates `size` bytes, rounded up to the allocator's size class.
    pub fn with_room(size: usize) -> Block {
        Block::of(vec![0; rounded(size)])
    }

    /// Wraps `bytes`, with no spare capacity.
    #[inline]
    pub fn of(bytes: Vec<u8>) -> Block {
        let bytes = NonNull::from(Box::leak(bytes.into_boxed_slice()));
        Block { start: bytes.cast(), size: bytes.len() }
    }

    /// Borrows `bytes`.
    ///
    /// # Safety
    /// The block must never be changed. Once the borrow has ended, it may only be dropped.
    #[inline]
    pub unsafe fn lent(bytes: &[u8]) -> Block {
        Block { start: NonNull::from(bytes).cast(), size: bytes.len() | LENT }
    }

    /// Takes the bytes, and leaves an empty block.
    fn take(&mut self) -> Box<[u8]> {
        assert!(self.size & LENT == 0, "a lent block is read-only");
        let block = std::mem::ManuallyDrop::new(std::mem::take(self));
        // SAFETY: `of` has leaked this box, and the block is not dropped.
        unsafe { Box::from_raw(std::ptr::slice_from_raw_parts_mut(block.start.as_ptr(), block.size)) }
    }

    /// Replaces `removed` bytes at `at` with a gap of `added` bytes for the caller to fill. `in_use` is the current used length.
    #[inline]
    pub fn splice(&mut self, in_use: usize, at: usize, removed: usize, added: usize) {
        let new = in_use - removed + added;
        if new > self.len() {
            self.resize(rounded(new));
        }
        self.copy_within(at + removed..in_use, at + added);
        if removed > added && self.len() > 2 * new + 32 {
            self.resize(rounded(new));
        }
    }

    /// Resizes the block to hold `size` bytes, which must be at least the used length.
    pub fn set_room(&mut self, size: usize) {
        if rounded(size) != self.len() {
            self.resize(rounded(size));
        }
    }

    /// Returns the heap usage in bytes.
    pub fn heap_bytes(&self) -> usize {
        rounded(self.len())
    }

    fn resize(&mut self, size: usize) {
        let mut bytes = self.take().into_vec();
        bytes.reserve_exact(size.saturating_sub(bytes.len()));
        bytes.resize(size, 0);
        *self = Block::of(bytes);
    }
}

impl Default for Block {
    #[inline]
    fn default() -> Block {
        Block { start: NonNull::dangling(), size: 0 }
    }
}

impl Clone for Block {
    fn clone(&self) -> Block {
        Block::of(self.to_vec())
    }
}

impl Drop for Block {
    #[inline]
    fn drop(&mut self) {
        if self.size & LENT == 0 {
            // SAFETY: `of` has leaked this box, or it is empty.
            drop(unsafe { Box::from_raw(std::ptr::slice_from_raw_parts_mut(self.start.as_ptr(), self.size)) });
        }
    }
}

impl Deref for Block {
    type Target = [u8];

    #[inline(always)]
    fn deref(&self) -> &[u8] {
        // SAFETY: the block owns these bytes, or the caller of `lent` keeps them borrowed.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.size & !LENT) }
    }
}

impl DerefMut for Block {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut [u8] {
        debug_assert!(self.size & LENT == 0, "a lent block is read-only");
        // SAFETY: a lent block is never changed, so this one owns its bytes.
        unsafe { std::slice::from_raw_parts_mut(self.start.as_ptr(), self.size & !LENT) }
    }
}

impl Defrag for Block {
    fn defrag(&mut self, _: usize, relocator: &mut Relocator) -> bool {
        let mut bytes = self.take();
        relocator.slice(&mut bytes);
        *self = Block::of(bytes.into_vec());
        false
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
