//! Things too large for a cell, each with a number that stays the same while it lives.

use crate::base::chunks::{CHUNK, Chunks};
use std::collections::BTreeMap;

/// Places. One that is free holds the default, which is to have no memory of its own.
pub struct Slab<T> {
    places: Chunks<T>,
    /// The non-zero words of a bitmap of the vacant entries. The lowest is reused first, so that the slab can shrink.
    free: BTreeMap<u32, u64>,
    vacant: usize,
}

impl<T: Default> Default for Slab<T> {
    fn default() -> Slab<T> {
        Slab::new()
    }
}

impl<T: Default> Slab<T> {
    /// An empty one, without memory.
    pub const fn new() -> Slab<T> {
        Slab { places: Chunks::new(), free: BTreeMap::new(), vacant: 0 }
    }

    /// Keeps `thing`; returns its number.
    pub fn insert(&mut self, thing: T) -> u32 {
        let Some(mut word) = self.free.first_entry() else { return self.append(thing) };
        let number = word.key() * u64::BITS + word.get().trailing_zeros();
        *word.get_mut() &= word.get() - 1;
        if *word.get() == 0 {
            word.remove();
        }
        self.vacant -= 1;
        *self.get_mut(number) = thing;
        number
    }

    fn append(&mut self, thing: T) -> u32 {
        let number = self.places.len();
        assert!(number < u32::MAX as usize, "out of memory: four billion large values");
        self.places.push(thing);
        number as u32
    }

    /// Takes out what has `number`.
    ///
    /// # Panics
    /// When there never was such a number, as do the next two: numbers come from entries, which would be corrupt.
    pub fn remove(&mut self, number: u32) -> T {
        let (word, bit) = (self.free.entry(number / u64::BITS).or_default(), 1 << (number % u64::BITS));
        debug_assert!(*word & bit == 0, "nothing has number {number}");
        *word |= bit;
        self.vacant += 1;
        std::mem::take(self.get_mut(number))
    }

    /// Moves a value down if it lies beyond the size that the slab needs. Returns its number.
    pub fn renumber(&mut self, number: u32) -> u32 {
        if (number as usize) < self.places.len() - self.vacant {
            return number;
        }
        let value = self.remove(number);
        self.insert(value)
    }

    /// Drops up to a chunk of vacant entries from the end. Returns whether it was that many.
    pub fn trim(&mut self) -> bool {
        for _ in 0..CHUNK {
            let Some(mut word) = self.free.last_entry() else { return false };
            let bit = word.get().ilog2();
            if (word.key() * u64::BITS + bit) as usize + 1 != self.places.len() {
                return false;
            }
            *word.get_mut() ^= 1 << bit;
            if *word.get() == 0 {
                word.remove();
            }
            self.vacant -= 1;
            self.places.pop();
        }
        true
    }

    /// Returns the bytes of the vacant entries.
    pub fn vacant_bytes(&self) -> usize {
        self.vacant * size_of::<T>()
    }

    /// Returns what has `number`.
    #[inline]
    pub fn get(&self, number: u32) -> &T {
        &self.places[number as usize]
    }

    /// Returns what has `number`, to change.
    #[inline]
    pub fn get_mut(&mut self, number: u32) -> &mut T {
        &mut self.places[number as usize]
    }

    /// Takes the last place off, whatever it holds. For a slab that is being dismantled: free places are forgotten.
    pub fn pop(&mut self) -> Option<T> {
        self.free.pop_last();
        self.places.pop()
    }

    /// Returns how many places there are, free ones too.
    pub fn places(&self) -> usize {
        self.places.len()
    }

    /// Returns whether no place is left.
    pub fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// Bytes of the places themselves.
    pub fn overhead(&self) -> usize {
        self.places.bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_reused_and_never_shared() {
        let mut slab = Slab::new();
        let [a, b, c] = ["a", "b", "c"].map(|thing| slab.insert(thing));
        assert_eq!(slab.remove(b), "b");
        assert_eq!(slab.remove(a), "a");
        assert_eq!([slab.insert("d"), slab.insert("e"), slab.insert("f")], [a, b, 3]);
        assert_eq!((*slab.get(a), *slab.get(b), *slab.get(c), *slab.get(3)), ("d", "e", "c", "f"));
    }

    #[test]
    fn many_are_kept_in_chunks_and_none_is_left_when_all_were_taken_off() {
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
    #[should_panic(expected = "nothing has number 0")]
    fn a_number_is_not_freed_twice() {
        let mut slab = Slab::new();
        slab.insert(1);
        slab.remove(0);
        slab.remove(0);
    }
}
