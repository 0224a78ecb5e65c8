//! Versions of watched keys, for WATCH.
//!
//! A version has two parts: the number of writes since the key was first watched, and whether the key exists and has not expired.
//! Reaching the expiry time therefore changes the version without any write, but deleting an already expired key does not. This
//! matches WATCH in Redis 7.

use crate::key::Key;
use crate::store::Store;
use crate::store::change::{Outcome, Removal};
use crate::store::contents::Contents;
use crate::store::observer::{Interest, Observer, Target};
use coreslot_base::heap;
use coreslot_base::ids::Db;
use coreslot_slot::Slot;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

/// The watched keys of a store. Writes skip the lookup in this table while it is empty.
#[derive(Default)]
pub struct Watches(HashTable<Watch>);

struct Watch {
    db: Db,
    hash: u64,
    key: Box<[u8]>,
    watchers: usize,
    writes: u64,
}

impl Store {
    /// Returns how many keys are watched.
    pub fn watched_keys(&self) -> usize {
        self.observers.watches.0.len()
    }

    /// Moves the versions of watched keys to the store `to`. `is_moved` selects the slots that `to` has received.
    pub fn give_watches(&mut self, to: &mut Store, is_moved: impl Fn(Slot) -> bool) {
        self.observers.watches.move_to(&mut to.observers.watches, |key| is_moved(Slot::of_key(key)));
        self.observers.refresh();
        to.observers.refresh();
    }

    /// Watches a key and returns its version. Each `watch` needs an [`unwatch`](Store::unwatch).
    pub fn watch(&mut self, db: Db, key: &Key<'_>, now: u64) -> u64 {
        let writes = self.observers.watches.add(db, key);
        self.observers.refresh();
        self.version(db, key, writes, now)
    }

    /// Returns whether any key is watched.
    #[cfg(any(test, fuzzing, feature = "testing"))]
    pub fn is_watched(&self) -> bool {
        !self.observers.watches.is_empty()
    }

    /// Removes one watcher of a key.
    pub fn unwatch(&mut self, db: Db, key: &Key<'_>) {
        self.observers.watches.remove(db, key);
        self.observers.refresh();
    }

    /// Returns the version of a watched key, which changes if and only if the key does. Expiry counts as a change; deleting an
    /// already expired key does not.
    pub fn watch_version(&mut self, db: Db, key: &Key<'_>, now: u64) -> u64 {
        let writes = self.observers.watches.writes(db, key);
        self.version(db, key, writes, now)
    }

    fn version(&mut self, db: Db, key: &Key<'_>, writes: u64, now: u64) -> u64 {
        writes << 1 | u64::from(self.locate_live(db, key, now).is_some())
    }
}

impl Watches {
    /// Returns whether no key is watched.
    #[inline(always)]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a watcher and returns the key's write count.
    fn add(&mut self, db: Db, key: &Key<'_>) -> u64 {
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
    fn remove(&mut self, db: Db, key: &Key<'_>) {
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

    /// Moves each watch whose key satisfies `should_move` into `to`. That table must not already contain the key.
    fn move_to(&mut self, to: &mut Watches, should_move: impl Fn(&[u8]) -> bool) {
        for watch in self.0.extract_if(|watch| should_move(&watch.key)) {
            to.0.insert_unique(watch.hash, watch, |watch| watch.hash);
        }
    }

    /// Returns the key's write count.
    fn writes(&self, db: Db, key: &Key<'_>) -> u64 {
        self.0.find(key.hash, |watch| watch.is(db, key)).map_or(0, |watch| watch.writes)
    }

    fn count_write(&mut self, target: &Target<'_>) {
        if let Some(watch) = self.0.find_mut(target.at.hash, |watch| watch.is(target.at.db, &target.key())) {
            watch.writes += 1;
        }
    }
}

impl Observer for Watches {
    fn interest(&self) -> Interest {
        if self.is_empty() { Interest::default() } else { Interest::Writes }
    }

    fn after_write(&mut self, target: &Target<'_>, outcome: Outcome) {
        if outcome != Outcome::Unchanged && !self.is_empty() {
            self.count_write(target);
        }
    }

    fn before_removal(&mut self, target: &Target<'_>, reason: Removal) {
        if reason == Removal::Deleted {
            self.count_write(target);
        }
    }

    /// Treats SWAPDB as a write to each watched key that exists in either of the two databases.
    fn after_swap(&mut self, contents: Contents<'_>, a: Db, b: Db, now: u64) {
        for watch in self.0.iter_mut().filter(|watch| watch.db == a || watch.db == b) {
            let mut cells = [a, b].into_iter().filter_map(|db| contents.find(db, watch.hash, &watch.key));
            let exists = cells.any(|cell| contents.expiry(cell).is_none_or(|time| now <= time));
            watch.writes += u64::from(exists);
        }
    }

    fn after_load(&mut self, _: &mut Self) {
        self.0.iter_mut().for_each(|watch| watch.writes += 1);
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
    use crate::key::KeyHasher;

    #[test]
    fn table_shrinks_after_its_watchers_leave() {
        let (mut watches, hasher) = (Watches::default(), KeyHasher::new(1));
        (0..1000_u32).for_each(|key| _ = watches.add(Db(0), &hasher.key(&key.to_le_bytes())));
        (0..1000_u32).for_each(|key| watches.remove(Db(0), &hasher.key(&key.to_le_bytes())));
        assert!(watches.0.capacity() <= 256);
    }
}
