//! A copy-on-write ordered map: a [`SharedVec`] that is sorted by key.

use super::shared_vec::SharedVec;
use crate::heap::{Defrag, Relocator};
use std::borrow::Borrow;
use std::ops::{Bound, RangeBounds};

/// An ordered map with O(1) copy-on-write clones.
#[derive(Clone, Debug, PartialEq)]
pub struct SharedMap<K, V>(SharedVec<(K, V)>);

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        SharedMap(SharedVec::default())
    }
}

impl<K: Clone + Ord, V: Clone> SharedMap<K, V> {
    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether it is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the entry with the smallest key.
    pub fn first(&self) -> Option<&(K, V)> {
        self.0.first()
    }

    /// Returns the entry with the largest key.
    pub fn last(&self) -> Option<&(K, V)> {
        self.0.last()
    }

    /// Returns the value of `key`.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.0
            .last_before(|entry| entry.0.borrow() <= key)
            .filter(|entry| entry.0.borrow() == key)
            .map(|entry| &entry.1)
    }

    /// Returns whether `key` exists.
    pub fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    /// Iterates over the entries in key order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.range(..)
    }

    /// Iterates over the keys in a range.
    pub fn keys(&self, range: impl RangeBounds<K>) -> impl DoubleEndedIterator<Item = &K> {
        self.range(range).map(|(key, _)| key)
    }

    /// Works like [`SharedVec::release`].
    pub fn release(&mut self, budget: &mut usize, shrink: impl Fn(&mut V, &mut usize) -> bool) -> bool {
        self.0.release(budget, &|(_, value), budget| shrink(value, budget))
    }

    /// Relocates all unshared nodes at once, and passes their values to `relocate`.
    pub fn defrag_all(&mut self, relocator: &mut Relocator, relocate: impl Fn(&mut V, &mut Relocator)) {
        for index in 0..self.len() {
            self.0.defrag_path(index, relocator).into_iter().for_each(|(_, value)| relocate(value, relocator));
        }
    }

    /// Returns the value of `key` for modification.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        Some(&mut self.0.get_mut(self.search(key).ok()?)?.1)
    }

    /// Returns the last entry at or before `key`.
    pub fn floor(&self, key: &K) -> Option<&(K, V)> {
        self.0.get(self.upper_bound(key).checked_sub(1)?)
    }

    /// Returns the last entry at or before `key` for modification.
    pub fn floor_mut(&mut self, key: &K) -> Option<(&K, &mut V)> {
        self.0.get_mut(self.upper_bound(key).checked_sub(1)?).map(|(key, value)| (&*key, value))
    }

    /// Adds or replaces an entry.
    pub fn insert(&mut self, key: K, value: V) {
        self.replace(key, value);
    }

    /// Like `insert`, and returns the previous value.
    pub fn replace(&mut self, key: K, value: V) -> Option<V> {
        match self.search(&key) {
            Ok(index) => return self.0.get_mut(index).map(|entry| std::mem::replace(entry, (key, value)).1),
            Err(index) => self.0.insert(index, (key, value)),
        }
        None
    }

    /// Removes an entry.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        Some(self.0.remove(self.search(key).ok()?).1)
    }

    /// Iterates over the values in key order.
    pub fn values(&self) -> impl ExactSizeIterator<Item = &V> {
        (0..self.len()).map(|index| &self.0.get(index).expect("the index is in bounds").1)
    }

    /// Iterates over the entries in a range of keys.
    pub fn range(&self, keys: impl RangeBounds<K>) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        let lower_bound = |key: &K| self.search(key).unwrap_or_else(|index| index);
        let start = match keys.start_bound() {
            Bound::Included(key) => lower_bound(key),
            Bound::Excluded(key) => self.upper_bound(key),
            Bound::Unbounded => 0,
        };
        let end = match keys.end_bound() {
            Bound::Included(key) => self.upper_bound(key),
            Bound::Excluded(key) => lower_bound(key),
            Bound::Unbounded => self.len(),
        };
        self.0.range(start..end).map(|(key, value)| (key, value))
    }

    fn search<Q: Ord + ?Sized>(&self, key: &Q) -> Result<usize, usize>
    where
        K: Borrow<Q>,
    {
        // Queues mostly remove their oldest entry.
        if self.first().is_some_and(|first| first.0.borrow() == key) {
            return Ok(0);
        }
        let after = self.upper_bound(key);
        after
            .checked_sub(1)
            .filter(|index| self.0.get(*index).is_some_and(|found| found.0.borrow() == key))
            .ok_or(after)
    }

    fn upper_bound<Q: Ord + ?Sized>(&self, key: &Q) -> usize
    where
        K: Borrow<Q>,
    {
        let is_before = |entry: &(K, V)| entry.0.borrow() <= key;
        // Check the last entry before searching, because the stream data type mostly accesses its newest entry.
        if self.last().is_none_or(is_before) { self.len() } else { self.0.partition_point(is_before) }
    }
}

impl<K: Eq, V: Eq> Eq for SharedMap<K, V> {}

impl<K: Clone + Ord, V: Clone> std::ops::Index<&K> for SharedMap<K, V> {
    type Output = V;

    fn index(&self, key: &K) -> &V {
        self.get(key).expect("the key exists")
    }
}

impl<K, V: Defrag> Defrag for SharedMap<K, V> {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        if let Some((_, value)) = self.0.defrag_path(part, relocator) {
            value.defrag(0, relocator);
        }
        part + 1 < self.0.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #[test]
        fn it_behaves_like_a_btree_map(steps in prop::collection::vec((any::<bool>(), 0..80_u8, 0..80_u8), 0..200)) {
            let (mut map, mut model) = (SharedMap::default(), BTreeMap::new());
            for (inserts, key, probe) in steps {
                if inserts {
                    map.insert(key, probe);
                    model.insert(key, probe);
                } else {
                    prop_assert_eq!(map.remove(&key), model.remove(&key));
                }
                prop_assert_eq!(map.get(&probe), model.get(&probe));
                prop_assert_eq!(map.floor_mut(&probe), model.range_mut(..=probe).next_back());
                let other = (Bound::Excluded(probe / 2), Bound::Included(probe));
                prop_assert!(map.range(probe / 2..probe).eq(model.range(probe / 2..probe)) && map.range(other).eq(model.range(other)));
            }
        }
    }
}
