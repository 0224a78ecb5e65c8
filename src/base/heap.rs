//! The heap: all memory outside the stores' arenas. The allocator is jemalloc, as in Redis.
//!
//! glibc's allocator is unsuitable because it defers work and then does it all in one call, which can stall a core for
//! milliseconds after a million frees. jemalloc gives each thread its own cache. Each thread also gets its own jemalloc arena,
//! as long as there are at most four threads per CPU.

#[cfg(not(any(miri, fuzzing)))]
mod allocator;
mod relocator;
#[cfg(any(miri, fuzzing))]
mod system;

#[cfg(any(miri, fuzzing))]
use system as allocator;

#[doc(hidden)]
pub use allocator::{free, in_shared_arena, malloc, purge_some, realloc};
pub use allocator::{give_back_in_background, init, purge, stats, thread_balance};
pub use relocator::{Defrag, Relocator};

/// The state of the heap, for all threads together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeapStats {
    /// Bytes of the slabs that would become empty if allocations were packed densely.
    pub fragmented: u64,
    /// Bytes of free pages that are still resident.
    pub dirty: u64,
}

/// Returns whether a hash table is worth shrinking. Only a nearly empty table qualifies, so that the rehash is quick, and a table
/// whose size fluctuates is rarely shrunk.
pub const fn is_sparse(len: usize, capacity: usize) -> bool {
    capacity > 256 && len < capacity / 64
}

/// Returns the allocation size of an `Arc` whose value has `size` bytes.
pub const fn rounded_arc(size: usize) -> usize {
    rounded(2 * size_of::<usize>() + size)
}

/// Returns the heap memory that a shared string uses, in bytes, including its `Arc`.
pub fn shared_bytes(string: &std::sync::Arc<Vec<u8>>) -> usize {
    rounded_arc(size_of::<Vec<u8>>()) + touched(string.capacity())
}

/// Returns the resident size of an allocation of `size` bytes. This equals [`rounded`] up to 1 MiB. Larger sizes are not
/// rounded up, because the padding is never written and so never becomes resident.
pub const fn touched(size: usize) -> usize {
    if size > 1 << 20 { size } else { rounded(size) }
}

/// Rounds `size` up to its jemalloc size class: 8, multiples of 16 up to 128, then four classes per power of two (jemalloc's
/// manual, "Size classes"). Zero stays zero.
pub const fn rounded(size: usize) -> usize {
    match size {
        0 => 0,
        1..=8 => 8,
        9..=128 => size.next_multiple_of(16),
        _ => size.next_multiple_of(1 << ((size - 1).ilog2() - 2)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_rounded_as_the_allocator_does() {
        let rounded: Vec<usize> = [0, 1, 8, 9, 16, 17, 128, 129, 160, 161, 256, 257, 2352, 5121].map(rounded).into();
        assert_eq!(rounded, [0, 8, 8, 16, 16, 32, 128, 160, 160, 192, 256, 320, 2560, 6144]);
    }
}
