//! Versions of watched keys, for WATCH.
//!
//! A version combines the number of writes since the key was first watched with whether the key exists. Expiry therefore changes
//! the version without a write, while deleting an already expired key does not, as in Redis 7.

use crate::base::heap;
use crate::base::ids::Db;
use crate::data::key::Key;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

/// The watched keys of a store. Consulted on writes only while there are any.
#[derive(Default)]
pub struct Watches(HashTable<Watch>);

struct Watch {
    db: Db,
    hash: u64,
    key: Box<[u8]>,
    watchers: usize,
    writes: u64,
}

impl crate::data::store::Store {
    /// Returns how many keys are watched.
    pub fn watched_keys(&self) -> usize {
        self.watches.0.len()
    }
}

impl Watches {
    /// Returns whether no key is watched.
    #[inline(always)]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a watcher and returns the key's write count.
    pub fn add(&mut self, db: Db, key: &Key<'_>) -> u64 {
        let hash = key.hash;
        let entry = self.0.entry(hash, |watch| watch.is(db, key), |watch| watch.hash);
        let watch = match entry {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                entry.insert(Watch { db, hash, key: key.bytes.into(), watchers: 0, writes: 0 }).into_mut()
            }
        };
        watch.watchers += 1;
        watch.writes
    }

    /// Removes one watcher.
    pub fn remove(&mut self, db: Db, key: &Key<'_>) {
        if let Ok(mut entry) = self.0.find_entry(key.hash, |watch| watch.is(db, key)) {
            entry.get_mut().watchers -= 1;
            if entry.get().watchers == 0 {
                entry.remove();
            }
        }
        if heap::is_sparse(self.0.len(), self.0.capacity()) {
            self.0.shrink_to_fit(|watch| watch.hash);
        }
    }

    /// Moves the watches whose keys match `goes` to `to`, which must not contain them.
    pub fn give(&mut self, to: &mut Watches, goes: impl Fn(&[u8]) -> bool) {
        for watch in self.0.extract_if(|watch| goes(&watch.key)) {
            to.0.insert_unique(watch.hash, watch, |watch| watch.hash);
        }
    }

    /// Returns the key's write count.
    pub fn writes(&self, db: Db, key: &Key<'_>) -> u64 {
        self.0.find(key.hash, |watch| watch.is(db, key)).map_or(0, |watch| watch.writes)
    }

    /// Counts a write.
    #[cold]
    pub fn written(&mut self, db: Db, key: &Key<'_>) {
        if let Some(watch) = self.0.find_mut(key.hash, |watch| watch.is(db, key)) {
            watch.writes += 1;
        }
    }

    /// Counts a write to every key.
    pub fn all_written(&mut self) {
        self.0.iter_mut().for_each(|watch| watch.writes += 1);
    }

    /// Counts a write to each key that exists in either of two databases that are about to be swapped.
    pub fn swapped(&mut self, a: Db, b: Db, is_there: impl Fn(Db, u64, &[u8]) -> bool) {
        for watch in self.0.iter_mut().filter(|watch| watch.db == a || watch.db == b) {
            if is_there(a, watch.hash, &watch.key) || is_there(b, watch.hash, &watch.key) {
                watch.writes += 1;
            }
        }
    }
}

impl Watch {
    fn is(&self, db: Db, key: &Key<'_>) -> bool {
        self.db == db && *self.key == *key.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::key::KeyHasher;

    #[test]
    fn table_shrinks_after_its_watchers_leave() {
        let (mut watches, hasher) = (Watches::default(), KeyHasher::new(1));
        (0..1000_u32).for_each(|key| _ = watches.add(Db(0), &hasher.key(&key.to_le_bytes())));
        (0..1000_u32).for_each(|key| watches.remove(Db(0), &hasher.key(&key.to_le_bytes())));
        assert!(watches.0.capacity() <= 256);
    }
}
