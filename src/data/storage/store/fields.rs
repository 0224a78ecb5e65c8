//! Active expiry of hash fields.
//!
//! The index in `part_expiry` records when each hash must next be checked for expired fields. Flushing a slot leaves stale keys
//! in that index. A sweep removes them, and continues as long as more than a tenth of the keys that it checks are stale.

use super::change::Removal;
use super::names::Name;
use super::permission::RETRY_MS;
use super::table::Place;
use super::{Removed, Store};
use crate::key::Key;
use crate::types::hash::Hash;
use crate::types::value::Kind;
use coreslot_base::ids::Db;

/// The approximate number of fields that lazy expiry checks for a command that names no fields.
const LAZY_EXPIRY_BATCH: usize = 64;
/// The sweep stops when at most one in this many checked keys is stale.
const SWEEP_STOP_RATIO: usize = 10;

impl Store {
    /// Returns the number of hashes with field TTLs. Hashes of a flushed slot are included until the sweep removes them from the
    /// index.
    pub fn expiring_len(&self, db: Db) -> usize {
        self.observers.fields.count(db)
    }

    /// Deletes expired fields, checking about `budget` fields and keys. Returns whether there is more work.
    pub fn expire_fields(&mut self, now: u64, mut budget: usize) -> bool {
        let mut has_stale_keys = false;
        for db in self.observers.fields.databases() {
            while self.may_remove_any(Removal::Expired)
                && let Some(name) = self.observers.fields.due(db, now)
            {
                if budget == 0 {
                    return true;
                }
                let (mut work, mut may_expire) = (1, true);
                if let Some((entry, time)) = self.earliest_field(db, name) {
                    let bytes = self.contents().key(entry.1).to_vec();
                    let key = self.hasher.key(&bytes);
                    may_expire = self.may_remove(key.slot, Removal::Expired);
                    if time <= now && may_expire {
                        work = self.delete_fields(db, &key, entry, |hash| hash.expire_some(now, budget));
                    }
                }
                budget = budget.saturating_sub(work);
                // The earliest scheduled hash is checked first. Schedule no earlier than `now`, so that a hash that still has
                // expired fields does not starve other overdue hashes.
                let earliest = if may_expire { now } else { now.saturating_add(RETRY_MS) };
                let next_check = self.earliest_field(db, name).map(|(_, time)| time.max(earliest));
                self.observers.fields.schedule(db, name, next_check);
            }
            has_stale_keys |= self.sweep_stale_hashes(db);
        }
        has_stale_keys
    }

    /// Checks a batch of keys in the index of field TTLs, and removes the stale ones. Returns whether enough were stale to
    /// continue the sweep.
    fn sweep_stale_hashes(&mut self, db: Db) -> bool {
        let mut names = self.observers.fields.sweep(db);
        let seen = names.len();
        names.retain(|name| self.earliest_field(db, *name).is_none());
        names.iter().for_each(|name| self.observers.fields.schedule(db, *name, None));
        names.len() * SWEEP_STOP_RATIO > seen
    }

    /// If a hash with field TTLs has this name, returns its entry and a lower bound of the fields' expiry times.
    fn earliest_field(&self, db: Db, name: Name) -> Option<((Place, u32), u64)> {
        self.contents().first_to_expire(db, name, Kind::Hash)
    }

    /// Deletes the expired fields among `fields` on access. If `fields` is empty, checks a batch of arbitrary fields.
    #[cold]
    pub fn expire_lazily(&mut self, db: Db, key: &Key<'_>, fields: &[&[u8]], now: u64) {
        let Some(entry) = self.locate_live(db, key, now).filter(|_| self.may_remove(key.slot, Removal::Expired)) else {
            return;
        };
        self.delete_fields(db, key, entry, |hash| match fields {
            [] => hash.expire_some(now, LAZY_EXPIRY_BATCH),
            _ => (
                fields.iter().filter(|field| hash.drop_dead(field, now)).map(|field| Box::from(*field)).collect(),
                fields.len(),
            ),
        });
    }

    /// Runs `delete` on a hash and reports the removed fields as expired. Returns the number of fields checked.
    fn delete_fields(
        &mut self,
        db: Db,
        key: &Key<'_>,
        entry: (Place, u32),
        delete: impl FnOnce(&mut Hash) -> (Vec<Box<[u8]>>, usize),
    ) -> usize {
        debug_assert!(self.may_remove(key.slot, Removal::Expired), "only a slot's serving primary expires its fields");
        let edited = self.edit_entry(db, key, entry, |hash: &mut Hash| {
            let (fields, seen) = delete(hash);
            let is_changed = !fields.is_empty();
            ((fields, seen, hash.is_empty()), is_changed)
        });
        let Ok(((fields, seen, emptied), ..)) = edited else { return 1 };
        if emptied {
            self.remove(db, key, 0);
        }
        self.stats.expired_fields += fields.len() as u64;
        if self.policy.record_removed && !fields.is_empty() {
            self.removed.push(Removed { db, key: key.bytes.into(), evicted: false, fields, emptied });
        }
        seen.max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::super::Deadline;
    use super::super::model_tests::{colliding_key, store};
    use crate::types::EncodingConfig;
    use crate::types::hash::Hash;
    use crate::types::value::Object;
    use coreslot_base::ids::Db;
    use coreslot_contract::settings::EncodingLimits;

    #[test]
    fn expired_fields_and_emptied_keys_are_reported() {
        let (mut store, hasher) = store(1);
        let limits = EncodingLimits::default();
        let encoding = EncodingConfig { limits: &limits, hasher };
        store.policy.record_removed = true;
        for (name, fields) in [("all", &["a"][..]), ("some", &["a", "b"]), ("gone", &["a"])] {
            let mut hash = Hash::new();
            fields.iter().for_each(|field| _ = hash.set(field.as_bytes(), b"1", encoding));
            hash.set_deadline(b"a", 50, hasher);
            store.set_object(Db(0), &hasher.key(name.as_bytes()), Object::Hash(hash), Deadline::Clear, 1);
        }
        store.remove(Db(0), &hasher.key(b"gone"), 1);
        let used = store.used_bytes();
        store.expire_fields(49, 1000);
        assert_eq!((store.len(Db(0)), store.take_removed().len()), (2, 0));
        store.policy.keep_expired = true;
        store.expire_fields(50, 1000);
        assert_eq!(store.len(Db(0)), 2);
        store.policy.keep_expired = false;
        store.expire_fields(50, 1000);
        let mut removed = store.take_removed();
        removed.sort_by(|one, other| one.key.cmp(&other.key));
        let reported: Vec<_> =
            removed.iter().map(|removed| (&*removed.key, removed.fields.len(), removed.emptied)).collect();
        assert_eq!(reported, [(&b"all"[..], 1, true), (b"some", 1, false)]);
        let handle = store.peek(Db(0), &hasher.key(b"some"), 50).unwrap();
        assert_eq!(store.collection::<Hash>(handle).unwrap().expiring().map(|_| ()), None);
        store.expire_fields(50, 1000);
        assert!(store.observers.fields.bytes() == 0 && store.used_bytes() < used);
    }

    #[test]
    fn colliding_keys_and_fields_all_expire() {
        let limits = EncodingLimits::default();
        for first_change in 0..4 {
            let (mut store, hasher) = store(1);
            let names = Vec::from_iter((0..4).map(|number| colliding_key(b"{a}", number)));
            let keys = Vec::from_iter(names.iter().map(|name| hasher.key(name)));
            assert!(keys.iter().all(|key| (key.hash, key.slot) == (keys[0].hash, keys[0].slot)));
            let hash = |time: Option<u64>, fields: u8| {
                let mut hash = Hash::new();
                for field in (0..fields).map(|number| colliding_key(b"abc", number)) {
                    hash.set(&field, &[0; 100][..usize::from(fields)], EncodingConfig { limits: &limits, hasher });
                    if let Some(time) = time {
                        hash.set_deadline(&field, time, hasher);
                    }
                }
                Object::Hash(hash)
            };
            for (key, (time, fields)) in keys.iter().zip([(30, 1), (10, 1), (20, 100), (40, 1)]) {
                store.set_object(Db(0), key, hash(Some(time), fields), Deadline::Clear, 1);
            }
            match first_change {
                0 => _ = store.remove(Db(0), &keys[3], 1),
                1 => _ = store.set_object(Db(0), &keys[3], hash(None, 1), Deadline::Clear, 1),
                2 => _ = store.set_object(Db(0), &keys[3], hash(Some(99), 1), Deadline::Clear, 1),
                _ => {}
            }
            for (now, expired, left) in [(9, 0, 3), (10, 1, 2), (20, 101, 1), (30, 102, 0)] {
                assert!(!store.expire_fields(now, 1000));
                assert_eq!(store.stats.expired_fields, expired, "at {now}, after change {first_change}");
                assert_eq!(store.expiring_len(Db(0)), left + usize::from(first_change >= 2));
            }
        }
    }
}
