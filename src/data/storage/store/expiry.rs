//! Active expiry: deletes expired keys that no command accesses. `expiry_index.rs` finds them.

use super::change::{Location, Removal};
use super::entry::{self};
use super::lookup::key_at;
use super::permission::RETRY_MS;
use super::table::Place;
use super::{Handle, Store};
use crate::store::cells::arena::offset;
use coreslot_base::ids::Db;
use coreslot_base::prefetch::prefetch;
use coreslot_slot::Slot;
use std::ops::Range;

/// Keys sampled per estimate of the average TTL.
const SAMPLE: usize = 20;

impl Store {
    /// Deletes expired keys, checking about `budget` keys. Returns whether more may have expired.
    pub fn expire_some(&mut self, now: u64, mut budget: usize) -> bool {
        if !self.may_remove_any(Removal::Expired) {
            return false;
        }
        for _ in 0..self.databases.len() {
            let db = self.expire_next;
            self.expire_next = db.next_in_turn(self.databases.len());
            while let Some(positions) = self.databases[db.index()].volatile.take_due(now) {
                budget = budget.saturating_sub(positions.len());
                self.expire_at(db, positions, now);
                if budget == 0 {
                    return true;
                }
            }
            self.estimate_ttl(db, now);
        }
        false
    }

    fn expire_at(&mut self, db: Db, positions: Range<usize>, now: u64) {
        let handles = positions.clone().filter_map(|position| self.databases[db.index()].volatile.get(position));
        handles.for_each(|handle| prefetch(&self.arena.memory()[offset(handle)]));
        // Iterate backwards, so that no entry is skipped: a deletion moves the expiry index's last entry into the gap, and
        // schedules that entry's next check.
        for position in positions.rev() {
            let handle = self.databases[db.index()].volatile.get(position).expect("only later entries were removed");
            let next_check = match entry::deadline(self.arena.memory(), handle) {
                time if time >= now => time,
                _ if self.expire_entry(db, handle) => continue,
                _ => now.saturating_add(RETRY_MS),
            };
            self.databases[db.index()].volatile.schedule(position, next_check);
        }
    }

    fn estimate_ttl(&mut self, db: Db, now: u64) {
        let index = &self.databases[db.index()].volatile;
        let handles = (0..index.len().min(SAMPLE)).filter_map(|_| index.get(self.random.index(index.len())));
        let ttls = handles.filter_map(|handle| entry::deadline(self.arena.memory(), handle).checked_sub(now));
        let (alive, ttl_sum) = ttls.fold((0, 0_u64), |(count, sum), ttl| (count + 1, sum.saturating_add(ttl)));
        let database = &mut self.databases[db.index()];
        if let Some(average) = ttl_sum.checked_div(alive) {
            // A moving average in which this sample has a weight of 2%, as in Redis.
            let before = database.average_ttl;
            database.average_ttl = if before == 0 { average } else { before / 50 * 49 + average / 50 };
        }
    }

    /// Deletes the expired entry `handle`. Returns the result of [`remove_entry`](Store::remove_entry).
    pub(super) fn expire_entry(&mut self, db: Db, handle: u32) -> bool {
        self.remove_entry(db, handle, Removal::Expired)
    }

    /// Deletes a key that the caller has found to be expired, if this store may.
    pub fn expire_now(&mut self, db: Db, handle: Handle) {
        self.assert_live(handle);
        self.expire_entry(db, handle.0);
    }

    /// Deletes an expired key that a client wrote to this replica. The primary does not know its TTL, and will not delete it.
    #[doc(hidden)]
    pub fn expire_local(&mut self, db: Db, handle: Handle) {
        let keeps_expired = std::mem::take(&mut self.policy.keep_expired);
        self.expire_now(db, handle);
        self.policy.keep_expired = keeps_expired;
    }

    /// Deletes the entry `handle` and records the reason. Returns false if this store may not delete it, or if it was already
    /// flushed and is waiting to be freed.
    pub(super) fn remove_entry(&mut self, db: Db, handle: u32, reason: Removal) -> bool {
        let found = self.place_of(db, handle).filter(|(at, _)| self.may_remove(at.slot, reason));
        found.map(|(at, place)| self.delete(at, place, reason)).is_some()
    }

    /// Returns the `Location` and table position of the entry `handle`, or `None` if it has been flushed and is in no table.
    pub(super) fn place_of(&self, db: Db, handle: u32) -> Option<(Location, Place)> {
        let memory = self.arena.memory();
        let key = key_at(memory, &self.long_keys, handle);
        let (slot, hash) = (Slot::of_key(key), self.hasher.hash(key));
        let (place, _) = self.databases[db.index()]
            .table(slot.index(), hash)?
            .find(memory, hash, |candidate| candidate == handle)?;
        Some((Location { db, slot, hash, cell: handle }, place))
    }
}

#[cfg(test)]
mod tests {
    use super::super::Deadline;
    use super::super::model_tests::store;
    use coreslot_base::ids::Db;

    #[test]
    fn deletes_and_reports_only_expired_keys() {
        let (mut store, hasher) = store(2);
        store.policy.record_removed = true;
        for number in 0..200 {
            let deadline = if number % 2 == 0 { 50 } else { 1_000_000 };
            let key = format!("{number}").into_bytes();
            store.set_string(Db(number % 4 / 2), &hasher.key(&key), b"v", Deadline::At(deadline), 1);
        }
        (0..200).for_each(|_| _ = store.expire_some(51, 1000));
        assert_eq!((store.len(Db(0)) + store.len(Db(1)), store.volatile_len(Db(0))), (100, 50));
        let removed = store.take_removed();
        assert_eq!((removed.len(), store.stats.expired), (100, 100));
        assert!(removed.iter().all(|removed| !removed.evicted));
        assert!((900_000..=1_000_000).contains(&store.average_ttl(Db(0))));
        assert!(!store.expire_some(51, 1000));
    }

    #[test]
    fn every_key_expires_on_time_however_its_ttl_has_changed() {
        let (mut store, hasher) = store(1);
        let (mut random, mut model) = (store.fork_random(), std::collections::HashMap::new());
        for now in 1..300 {
            for _ in 0..if now < 200 { 60 } else { 0 } {
                let (name, time) = (random.below(3000).to_le_bytes(), now + random.below(90));
                let key = hasher.key(&name);
                match random.below(4) {
                    0 => assert_eq!(store.remove(Db(0), &key, now), model.remove(&name).is_some()),
                    1 if store.set_deadline(Db(0), &key, Some(time), now) => _ = model.insert(name, time),
                    _ => {
                        store.set_string(Db(0), &key, &[0; 16][random.index(16)..], Deadline::At(time), now);
                        model.insert(name, time);
                    }
                }
            }
            while store.expire_some(now + 1, 20) {}
            model.retain(|_, time| *time > now);
            assert_eq!(store.len(Db(0)), model.len(), "at {now}");
        }
    }

    #[test]
    fn small_budget_reports_more_work() {
        let (mut store, hasher) = store(1);
        for number in 0..100 {
            store.set_string(Db(0), &hasher.key(format!("{number}").as_bytes()), b"v", Deadline::At(5), 1);
        }
        assert!(store.expire_some(6, 40));
        assert!((60..80).contains(&store.len(Db(0))), "{}", store.len(Db(0)));
        store.policy.keep_expired = true;
        assert!(!store.expire_some(6, 40));
    }

    #[test]
    fn flushed_entry_is_not_expired() {
        let (mut store, hasher) = store(1);
        let key = hasher.key(b"k");
        store.set_string(Db(0), &key, b"v", Deadline::At(5), 1);
        store.flush_slot(key.slot);
        store.expire_some(6, 100);
        assert_eq!(store.stats.expired, 0);
        while store.reclaim(1) {}
        assert_eq!(store.volatile_len(Db(0)), 0);
    }
}
