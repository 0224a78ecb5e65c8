//! Operations on whole databases and slots (count, list, flush, swap).

use super::change::Flush;
use super::lookup::key_at;
use super::{Handle, Store, Used};
use crate::store::values::lazy_free::FlushedTables;
use coreslot_base::ids::Db;
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;

/// The maximum number of attempts to draw a live key at random when expired keys cannot be deleted.
const RANDOM_TRIES: usize = 100;

impl Store {
    /// Returns how many logical databases there are.
    pub fn databases(&self) -> usize {
        self.databases.len()
    }

    /// Returns the number of keys in a database. Includes expired keys that are not deleted yet, and excludes keys that are
    /// hidden during an atomic slot import.
    #[inline]
    pub fn len(&self, db: Db) -> usize {
        self.databases[db.index()].len() - self.hidden_len(db)
    }

    /// Returns whether a database has no keys.
    pub fn is_empty(&self, db: Db) -> bool {
        self.len(db) == 0
    }

    /// Returns the number of keys with a TTL in a database.
    pub fn volatile_len(&self, db: Db) -> usize {
        // The expiry index also lists hidden keys, so cap its size at the number of visible keys. An exact count would need a
        // scan.
        self.databases[db.index()].volatile.len().min(self.len(db))
    }

    /// Returns the average TTL in milliseconds, as estimated by active expiry.
    pub fn average_ttl(&self, db: Db) -> u64 {
        self.databases[db.index()].average_ttl
    }

    /// Returns the number of keys in a slot.
    pub fn slot_len(&self, db: Db, slot: Slot) -> usize {
        self.databases[db.index()].slot_len(slot.index())
    }

    /// Estimates the bytes that the keys in `slots` use, from a sample. The estimate tends to be low.
    pub fn estimate_bytes(&self, slots: &SlotSet) -> usize {
        const SAMPLES: usize = 4096;
        let (per_slot, mut keys, mut sizes) = (SAMPLES.div_ceil(slots.iter().count().max(1)), 0, Vec::new());
        for database in self.databases.iter().filter(|database| database.len() > 0) {
            for slot in slots.iter() {
                keys += database.slot_len(slot.index());
                let sample = database.entries(slot.index(), self.arena.memory()).take(per_slot);
                sizes.extend(sample.map(|handle| self.memory_usage(self.handle(handle))));
            }
        }
        // Assume that each unsampled key has the average size of the samples. Leave the largest 1% out of that average, so that
        // outliers do not inflate the result.
        sizes.sort_unstable();
        let typical = &sizes[..sizes.len() * 99 / 100];
        let unsampled = typical.iter().sum::<usize>() / typical.len().max(1) * (keys - sizes.len());
        (sizes.iter().sum::<usize>() + unsampled).min(self.used_bytes())
    }

    /// Visits at most `limit` keys of a slot.
    pub fn slot_keys(&self, db: Db, slot: Slot, limit: usize, mut visit: impl FnMut(&[u8])) {
        let memory = self.arena.memory();
        let entries = self.databases[db.index()].entries(slot.index(), memory).take(limit);
        entries.for_each(|handle| visit(key_at(memory, &self.long_keys, handle)));
    }

    /// Returns a uniformly random key, deleting any expired keys that it draws.
    pub fn random_key(&mut self, db: Db, now: u64) -> Option<Handle> {
        let mut tries = 0;
        loop {
            let handle = self.random_visible(db)?;
            if self.is_live(handle, now) {
                return Some(self.handle(handle));
            }
            if !self.expire_entry(db, handle) {
                tries += 1;
                if tries == RANDOM_TRIES {
                    // Give up and return an expired key, as Redis does, because all keys may be expired.
                    return Some(self.handle(handle));
                }
            }
        }
    }

    /// Visits every live key of a database.
    pub fn keys(&self, db: Db, now: u64, mut visit: impl FnMut(&[u8], Handle)) {
        let (database, memory) = (&self.databases[db.index()], self.arena.memory());
        let mut slot = 0;
        while let Some(found) = database.next_slot(slot) {
            let is_hidden = self.is_hidden(found);
            for handle in database.entries(found, memory).filter(|&handle| !is_hidden && self.is_live(handle, now)) {
                visit(key_at(memory, &self.long_keys, handle), self.handle(handle));
            }
            slot = found + 1;
        }
    }

    /// Flushes one database, or all, in O(1). [`reclaim`](Store::reclaim) frees the memory once no snapshot needs it.
    pub fn flush(&mut self, db: Option<Db>) {
        match db {
            Some(db) if self.has_snapshot() || self.has_keys_outside(db) => self.flush_one(db),
            None if self.has_snapshot() => Db::all(self.databases.len()).for_each(|db| self.flush_one(db)),
            _ => self.flush_all(),
        }
        self.after_flush(db.map_or(Flush::All, Flush::Database));
    }

    fn has_keys_outside(&self, db: Db) -> bool {
        self.databases.iter().enumerate().any(|(other, it)| other != db.index() && it.len() > 0)
    }

    fn flush_one(&mut self, db: Db) {
        let old = std::mem::take(&mut self.databases[db.index()]);
        // A snapshot finds the flushed tables by slot.
        let by_slot = self.has_snapshot() && old.len() > 0;
        self.used.bookkeeping -= old.bookkeeping();
        // Entries of previously flushed slots may still be waiting to be freed. The expiry index that lists them is dropped here,
        // so freeing them must no longer update the database's index.
        self.lazy_free.unlist(db);
        let (tables, volatile) = old.into_parts(by_slot);
        self.lazy_free.free_list_later(volatile);
        self.discard_tables(db, None, FlushedTables::new(tables, None));
    }

    fn flush_all(&mut self) {
        self.arena.clear();
        self.lazy_free.forget_flushed();
        for database in &mut self.databases {
            let (tables, volatile) = std::mem::take(database).into_parts(false);
            self.lazy_free.free_list_later(volatile);
            self.lazy_free.free_tables_later(tables);
        }
        self.lazy_free.free_slabs_later(std::mem::take(&mut self.objects), std::mem::take(&mut self.long_keys));
        self.used = Used::default();
    }

    /// Flushes a slot in every database, in O(databases). [`reclaim`](Store::reclaim) frees the entries once no snapshot needs
    /// them.
    pub fn flush_slot(&mut self, slot: Slot) {
        if self.slot_size(slot) == 0 {
            return;
        }
        for db in Db::all(self.databases.len()) {
            let tables = self.databases[db.index()].take_tables(slot.index());
            if !tables.is_empty() {
                self.discard_tables(db, Some(slot), FlushedTables::new(tables, Some(db)));
            }
        }
        self.after_flush(Flush::Slot(slot));
    }

    /// Replaces this store's data with the data in `new`, and aborts any snapshot. Watched keys are treated as modified, and
    /// blocked commands keep waiting. Returns the emptied old store, so that the caller can unmap it on a thread that may block.
    pub fn replace(&mut self, new: Box<Store>) -> Box<Store> {
        let mut old = new;
        std::mem::swap(self, &mut old);
        // Free the old heap data incrementally on this core. Another thread would contend for this core's allocator locks.
        old.snapshot_end();
        old.flush(None);
        self.lazy_free.inherit(&mut old.lazy_free);
        std::mem::swap(&mut self.observers, &mut old.observers);
        self.after_load(&mut old.observers);
        self.stats = old.stats;
        self.clock = old.clock;
        self.removed = std::mem::take(&mut old.removed);
        self.policy = old.policy;
        old
    }

    /// Exchanges two databases.
    pub fn swap(&mut self, a: Db, b: Db, now: u64) {
        if a == b {
            return;
        }
        self.databases.swap(a.index(), b.index());
        self.lazy_free.swap(a, b);
        self.after_swap(a, b, if self.policy.ignore_expiry { 0 } else { now });
    }
}

#[cfg(test)]
mod tests {
    use super::super::Deadline;
    use super::super::model_tests::store;
    use coreslot_base::ids::Db;
    use coreslot_slot::Slot;
    use std::collections::HashMap;

    #[test]
    fn random_key_is_uniform() {
        let (mut store, hasher) = store(1);
        // Put 30 keys in one slot, and each of the other 10 in a slot of its own.
        for number in 0..40 {
            let key = if number < 30 { format!("{{tag}}{number}") } else { format!("{number}") };
            store.set_string(Db(0), &hasher.key(key.as_bytes()), b"", Deadline::Clear, 1);
        }
        let mut drawn: HashMap<Vec<u8>, usize> = HashMap::new();
        let draws = if cfg!(miri) { 40 } else { 40_000 };
        for _ in 0..draws {
            let handle = store.random_key(Db(0), 1).unwrap();
            *drawn.entry(store.key_of(handle).to_vec()).or_default() += 1;
        }
        if !cfg!(miri) {
            assert!(drawn.len() == 40 && drawn.values().all(|&count| (800..1200).contains(&count)));
        }
    }

    #[test]
    fn random_key_skips_expired_unless_kept() {
        let (mut store, hasher) = store(1);
        let key = hasher.key(b"k");
        store.set_string(Db(0), &key, b"", Deadline::At(5), 1);
        store.policy.keep_expired = true;
        assert!(store.random_key(Db(0), 6).is_some());
        store.policy.keep_expired = false;
        assert!(store.random_key(Db(0), 6).is_none());
        assert_eq!((store.len(Db(0)), store.stats.expired), (0, 1));
    }

    #[test]
    fn list_and_flush_slot() {
        let (mut store, hasher) = store(2);
        for number in 0..30 {
            store.set_string(Db(0), &hasher.key(format!("{{tag}}{number}").as_bytes()), b"", Deadline::Clear, 1);
        }
        let other = hasher.key(b"other");
        store.set_string(Db(0), &other, b"", Deadline::Clear, 1);
        let slot = Slot::of_key(b"tag");
        let mut seen = Vec::new();
        store.slot_keys(Db(0), slot, 10, |key| seen.push(key.to_vec()));
        assert_eq!((seen.len(), store.slot_len(Db(0), slot), store.slot_len(Db(1), slot)), (10, 30, 0));
        assert!(seen.iter().all(|key| key.starts_with(b"{tag}")));
        store.flush_slot(slot);
        assert_eq!((store.slot_len(Db(0), slot), store.len(Db(0))), (0, 1));
        assert!(store.peek(Db(0), &other, 1).is_some());
    }
}
