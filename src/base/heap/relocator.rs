//! Defragmentation of the heap: moves allocations out of sparse slabs, so that the allocator can release the slabs.
#![allow(unsafe_code)] // For allocator queries on raw pointers, and to replace a `Box` or `Arc` in place.

use super::allocator::{is_in_sparse_slab, without_cache};
use hashbrown::HashTable;
use std::collections::BTreeMap;
use std::ptr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

static IS_SIMULATED: AtomicBool = AtomicBool::new(false);

/// A value that owns heap allocations.
pub trait Defrag {
    /// Relocates one part of the value, and returns whether more parts follow. Parts are numbered from 0, and each takes a
    /// bounded amount of work. The value may change between calls. Relocation preserves contents and capacities, and skips
    /// allocations shared with a snapshot.
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool;
}

/// Moves allocations and counts them.
#[derive(Default)]
pub struct Relocator {
    visited: u64,
    moved: u64,
    moved_bytes: u64,
}

impl Relocator {
    /// Makes a debug build relocate nothing. The simulator needs that, because the state of a slab depends on addresses.
    #[doc(hidden)]
    pub fn simulate() {
        IS_SIMULATED.store(true, Ordering::Relaxed);
    }

    /// Returns the number of allocations that were checked.
    pub fn visited(&self) -> u64 {
        self.visited
    }

    /// Returns the number of allocations that were moved, and their total size in bytes.
    pub fn moved(&self) -> (u64, u64) {
        (self.moved, self.moved_bytes)
    }

    /// Relocates a vector's buffer.
    pub fn vec<T>(&mut self, vec: &mut Vec<T>) {
        // SAFETY: a buffer of nonzero size is a heap allocation.
        if unsafe { self.should_move(vec.as_ptr(), vec.capacity() * size_of::<T>()) } {
            without_cache(|| {
                let mut old = std::mem::replace(vec, Vec::with_capacity(vec.capacity()));
                vec.append(&mut old);
            });
        }
    }

    /// Relocates a boxed slice.
    pub fn slice<T>(&mut self, slice: &mut Box<[T]>) {
        let mut vec = std::mem::take(slice).into_vec();
        self.vec(&mut vec);
        *slice = vec.into_boxed_slice();
    }

    /// Relocates a box.
    pub fn boxed<T>(&mut self, boxed: &mut Box<T>) {
        // SAFETY: a box of nonzero size is a heap allocation.
        if unsafe { self.should_move(&raw const **boxed, size_of::<T>()) } {
            without_cache(|| {
                let new = Box::new_uninit();
                // SAFETY: the box is read once and overwritten, and nothing in between can unwind.
                unsafe { ptr::write(boxed, Box::write(new, *ptr::read(boxed))) };
            });
        }
    }

    /// Relocates an `Arc` and returns its value. If the `Arc` is shared, does nothing and returns `None`.
    pub fn arc<'a, T>(&mut self, arc: &'a mut Arc<T>) -> Option<&'a mut T> {
        // SAFETY: the value lies near the start of the `Arc`'s heap allocation, after the two reference counts.
        if unsafe { self.should_move(Arc::get_mut(arc)?, size_of::<T>()) } {
            // SAFETY: the `Arc` is read once and overwritten. Nothing in between unwinds: a failed allocation aborts.
            without_cache(|| unsafe {
                ptr::write(arc, Arc::try_unwrap(ptr::read(arc)).map_or_else(|same| same, Arc::new))
            });
        }
        Arc::get_mut(arc)
    }

    /// Relocates an `Arc` of a slice and returns the slice. If the `Arc` is shared, does nothing and returns `None`.
    pub fn arc_slice<'a, T: Default>(&mut self, arc: &'a mut Arc<[T]>) -> Option<&'a mut [T]> {
        // SAFETY: a slice of nonzero size lies near the start of the `Arc`'s heap allocation, after the two reference counts.
        if unsafe { self.should_move(Arc::get_mut(arc)?.as_ptr(), size_of_val::<[T]>(arc)) } {
            without_cache(|| {
                *arc = Arc::get_mut(arc).expect("the Arc is not shared").iter_mut().map(std::mem::take).collect()
            });
        }
        Arc::get_mut(arc)
    }

    /// Relocates a small hash table.
    pub fn table<T: Copy>(&mut self, table: &mut HashTable<T>) {
        let (size, entry) = (table.allocation_size(), table.iter().next().filter(|_| size_of::<T>() > 0));
        // SAFETY: the entry lies in the table's allocation, which has at most 4 KiB.
        if size <= 4096 && entry.is_some_and(|entry| unsafe { self.should_move(entry, size) }) {
            without_cache(|| *table = table.clone());
        }
    }

    /// Relocates a map and all that it owns, if its first B-tree node lies in a sparse slab.
    pub fn map<K: Clone, V: Clone>(&mut self, map: &mut BTreeMap<K, V>) {
        const { assert!(size_of::<(K, V)>() <= 320) };
        // SAFETY: a key of nonzero size lies in a heap node, whose 11 entries take less than 4 KiB.
        if map.keys().next().is_some_and(|key| unsafe { self.should_move(key, size_of::<K>()) }) {
            without_cache(|| *map = map.clone());
        }
    }

    /// # Safety
    /// Unless `size` is zero, `pointer` must lie in the first 4 KiB of a live heap allocation.
    unsafe fn should_move<T>(&mut self, pointer: *const T, size: usize) -> bool {
        let is_simulated = cfg!(debug_assertions) && IS_SIMULATED.load(Ordering::Relaxed);
        // SAFETY: guaranteed by the caller.
        let moves = size > 0 && !is_simulated && unsafe { is_in_sparse_slab(pointer.cast()) };
        self.visited += u64::from(size > 0);
        if moves {
            self.moved += 1;
            self.moved_bytes += size as u64;
        }
        moves
    }
}

impl Defrag for Vec<u8> {
    fn defrag(&mut self, _: usize, relocator: &mut Relocator) -> bool {
        relocator.vec(self);
        false
    }
}

impl Defrag for Box<[u8]> {
    fn defrag(&mut self, _: usize, relocator: &mut Relocator) -> bool {
        relocator.slice(self);
        false
    }
}

impl<T: Defrag> Defrag for Box<T> {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        if part == 0 {
            relocator.boxed(self);
        }
        (**self).defrag(part, relocator)
    }
}

impl<T: Defrag> Defrag for Arc<T> {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        relocator.arc(self).is_some_and(|value| value.defrag(part, relocator))
    }
}

impl<T: Defrag> Defrag for Option<T> {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        self.as_mut().is_some_and(|value| value.defrag(part, relocator))
    }
}
