//! Storage for values that are too large for an arena cell, addressed by a stable index. In this file, an *entry* is a position
//! in the slab, which either holds a value or is vacant.

use coreslot_base::chunks::{CHUNK, Chunks};
use std::collections::BTreeMap;

/// A slab allocator. Vacant entries hold the default value, which must not allocate.
pub struct Slab<T> {
    entries: Chunks<T>,
    /// A bitmap of the vacant entries, stored as its non-zero words. The lowest vacant entry is reused first, so that the slab
    /// can shrink.
    free: BTreeMap<u32, u64>,
    vacant: usize,
}

impl<T: Default> Default for Slab<T> {
    fn default() -> Slab<T> {
        Slab::new()
    }
}

impl<T: Default> Slab<T> {
    /// Creates an empty slab without allocating.
    pub const fn new() -> Slab<T> {
        Slab { entries: Chunks::new(), free: BTreeMap::new(), vacant: 0 }
    }

    /// Inserts a value and returns its index.
    pub fn insert(&mut self, value: T) -> u32 {
        let Some(mut word) = self.free.first_entry() else { return self.append(value) };
        let number = word.key() * u64::BITS + word.get().trailing_zeros();
        *word.get_mut() &= word.get() - 1;
        if *word.get() == 0 {
            word.remove();
        }
        self.vacant -= 1;
        *self.get_mut(number) = value;
        number
    }

    fn append(&mut self, value: T) -> u32 {
        let number = self.entries.len();
        assert!(number < u32::MAX as usize, "out of memory: four billion large values");
        self.entries.push(value);
        number as u32
    }

    /// Removes and returns the value at `number`.
    ///
    /// # Panics
    /// If `number` is out of bounds. `get` and `get_mut` also panic in that case. The store passes only indexes that it saved
    /// earlier, so an invalid index indicates corruption.
    pub fn remove(&mut self, number: u32) -> T {
        let (word, bit) = (self.free.entry(number / u64::BITS).or_default(), 1 << (number % u64::BITS));
        debug_assert!(*word & bit == 0, "entry {number} is already vacant");
        *word |= bit;
        self.vacant += 1;
        std::mem::take(self.get_mut(number))
    }

    /// Moves a value to the lowest vacant entry if its index is at least the number of live values, so that the slab can shrink.
    /// Returns the value's current index.
    pub fn renumber(&mut self, number: u32) -> u32 {
        if (number as usize) < self.entries.len() - self.vacant {
            return number;
        }
        let value = self.remove(number);
        self.insert(value)
    }

    /// Drops up to a chunk of vacant entries from the end. Returns whether it dropped a full chunk.
    pub fn trim(&mut self) -> bool {
        for _ in 0..CHUNK {
            let Some(mut word) = self.free.last_entry() else { return false };
            let bit = word.get().ilog2();
            if (word.key() * u64::BITS + bit) as usize + 1 != self.entries.len() {
                return false;
            }
            *word.get_mut() ^= 1 << bit;
            if *word.get() == 0 {
                word.remove();
            }
            self.vacant -= 1;
            self.entries.pop();
        }
        true
    }

    /// Returns the bytes of the vacant entries.
    pub fn vacant_bytes(&self) -> usize {
        self.vacant * size_of::<T>()
    }

    /// Returns the value at `number`.
    #[inline]
    pub fn get(&self, number: u32) -> &T {
        &self.entries[number as usize]
    }

    /// Returns the value at `number`, mutably.
    #[inline]
    pub fn get_mut(&mut self, number: u32) -> &mut T {
        &mut self.entries[number as usize]
    }

    /// Removes the last entry, vacant or not. Only for tearing down a slab, because it invalidates the free bitmap.
    pub fn pop(&mut self) -> Option<T> {
        self.free.pop_last();
        self.entries.pop()
    }

    /// Returns the number of entries, including vacant ones.
    pub fn places(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether there are no entries, not even vacant ones.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the bytes of the entries, excluding their heap allocations.
    pub fn overhead(&self) -> usize {
        self.entries.bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indexes_are_reused_and_never_shared() {
        let mut slab = Slab::new();
        let [a, b, c] = ["a", "b", "c"].map(|value| slab.insert(value));
        assert_eq!(slab.remove(b), "b");
        assert_eq!(slab.remove(a), "a");
        assert_eq!([slab.insert("d"), slab.insert("e"), slab.insert("f")], [a, b, 3]);
        assert_eq!((*slab.get(a), *slab.get(b), *slab.get(c), *slab.get(3)), ("d", "e", "c", "f"));
    }

    #[test]
    fn grows_in_chunks_and_pops_to_empty() {
        let mut slab = Slab::new();
        let count = 3 * CHUNK as u32 + 5;
        (0..count).for_each(|number| assert_eq!(slab.insert(number), number));
        assert_eq!((slab.remove(CHUNK as u32), slab.insert(7)), (CHUNK as u32, CHUNK as u32));
        assert!((0..count).all(|number| *slab.get(number) == if number == CHUNK as u32 { 7 } else { number }));
        assert!(slab.overhead() < (4 * CHUNK + 100) * size_of::<u32>());
        assert_eq!(std::iter::from_fn(|| slab.pop()).count(), count as usize);
        assert!(slab.is_empty());
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "entry 0 is already vacant")]
    fn double_remove_panics() {
        let mut slab = Slab::new();
        slab.insert(1);
        slab.remove(0);
        slab.remove(0);
    }
}
