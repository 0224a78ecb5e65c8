//! Checks a store's indexes and counters against its entries. Compiled only with debug assertions.

use super::cells::free_log::Epoch;
use super::entry::{self, Header, LONG_KEY, VOLATILE};
use super::names::Name;
use super::{Handle, Store};
use coreslot_base::ids::Db;
use coreslot_slot::Slot;

/// Stores with more keys than this are not scanned.
const MAX_SCANNED: usize = 1024;

/// The average number of keys that one call to `check_invariants` may scan.
const SCANNED_PER_CALL: usize = 16;

/// Limits the cost of [`Store::check_invariants`].
#[derive(Default)]
pub struct Schedule {
    /// The number of cells freed so far (`Epoch`) and the used bytes, both as of the last check. Every write except an in-place
    /// update changes one of them, so the check is skipped while both are unchanged.
    checked: (Epoch, usize),
    /// Calls to skip, to amortize the last scan.
    skips: usize,
}

impl Store {
    /// Panics if the store is inconsistent. Returns early if nothing has changed. Only small stores have their entries scanned,
    /// and the interval between scans grows with the number of keys.
    pub fn check_invariants(&mut self) {
        self.observers.check_interest();
        if self.checks.skips > 0 {
            self.checks.skips -= 1;
            return;
        }
        let state = (self.arena.free_log().epoch(), self.used_bytes());
        if std::mem::replace(&mut self.checks.checked, state) == state {
            return;
        }
        // The expiry index can be larger than the database, because it keeps the entries of a flushed slot until they are freed.
        let keys: usize = self.databases.iter().map(|database| database.len().max(database.volatile.len())).sum();
        if keys > MAX_SCANNED {
            return self.check_bookkeeping();
        }
        self.checks.skips = keys / SCANNED_PER_CALL;
        self.check_all();
    }

    fn check_bookkeeping(&self) {
        let bytes: usize = self.databases.iter().map(|database| database.bookkeeping()).sum();
        assert_eq!(self.used.bookkeeping, bytes, "the size of the indexes is miscounted");
    }

    /// Checks every entry, regardless of the store's size.
    pub(crate) fn check_all(&self) {
        self.check_bookkeeping();
        // Flushed entries belong to no database, but the counters include them until they are freed. Exact totals can therefore
        // be required only if neither a snapshot nor the lazy free list can hold flushed entries.
        let is_exact = self.observers.snapshot.is_none() && !self.lazy_free.has_flushed();
        let heap: usize = Db::all(self.databases()).map(|db| self.check_database(db, is_exact)).sum();
        let counted = self.used.heap;
        assert!(heap == counted || heap < counted && !is_exact, "{heap} bytes on the heap are counted as {counted}");
    }

    /// Checks a database, and returns the heap bytes of its entries.
    fn check_database(&self, db: Db, is_exact: bool) -> usize {
        let (database, memory) = (&self.databases[db.index()], self.arena.memory());
        let (mut keys, mut volatile, mut heap, mut next) = (0, 0, 0, 0);
        while let Some(slot) = database.next_slot(next) {
            let before = keys;
            for cell in database.entries(slot, memory) {
                heap += self.check_entry(db, slot, self.handle(cell));
                volatile += usize::from(Header::read(memory, cell).has(VOLATILE));
                keys += 1;
            }
            assert_eq!(keys - before, database.slot_len(slot), "the keys of slot {slot} are miscounted");
            next = slot + 1;
        }
        assert_eq!(keys, database.len(), "the keys of {db:?} are miscounted");
        assert!(!is_exact || volatile == database.volatile.len(), "the expiry index lists deleted keys");
        heap
    }

    /// Checks an entry, and returns its heap bytes.
    fn check_entry(&self, db: Db, slot: usize, handle: Handle) -> usize {
        let (database, memory) = (&self.databases[db.index()], self.arena.memory());
        let (header, key) = (self.header(handle), self.key_of(handle));
        let name = key.escape_ascii();
        assert_eq!(Slot::of_key(key).index(), slot, "{name} is in the wrong slot");
        let found = self.locate_bytes(db, slot, self.hasher.hash(key), key).map(|(_, cell)| cell);
        assert_eq!(found, Some(handle.0), "{name} is unreachable or duplicated");
        if let Some(time) = self.deadline(handle) {
            let position = entry::position(memory, handle.0);
            assert_eq!(database.volatile.get(position), Some(handle.0), "{name} is not in the expiry index");
            assert!(time == u64::MAX || database.volatile.is_scheduled(position), "{name} would never expire");
        }
        let indexes = [&self.observers.fields, &self.observers.iids];
        let next_expiry = self.with_value(handle, |value| value.next_expiry());
        assert_eq!(self.contents().next_expiry(handle.0), next_expiry, "{name} is packed with another time");
        let is_indexed = next_expiry.is_none()
            || indexes.iter().any(|index| index.time_of(db, Name::of(&self.hasher.key(key))).is_some());
        assert!(is_indexed, "the fields or idempotent IDs of {name} would never expire");
        let key_bytes = if header.has(LONG_KEY) { key.len() } else { 0 };
        key_bytes + self.outside(handle).map_or(0, |at| self.objects.heap_bytes(at))
    }
}

#[cfg(test)]
mod tests {
    use super::super::Deadline;
    use super::super::model_tests::store;
    use super::*;
    use crate::types::EncodingConfig;
    use crate::types::hash::Hash;
    use crate::types::value::Object;
    use coreslot_contract::settings::EncodingLimits;

    #[test]
    #[should_panic(expected = "stale handle")]
    fn handle_of_reused_cell_panics() {
        let (mut store, hasher) = store(1);
        let [old, new, kept] = [b"{t}a", b"{t}b", b"{t}c"].map(|name| hasher.key(name));
        store.set_string(Db(0), &kept, b"0", Deadline::Clear, 1);
        let stale = store.set_string(Db(0), &old, b"1", Deadline::Clear, 1);
        store.remove(Db(0), &old, 1);
        let fresh = store.set_string(Db(0), &new, b"2", Deadline::Clear, 1);
        assert_eq!(stale.0, fresh.0);
        store.string(stale);
    }

    #[test]
    #[should_panic(expected = "stale handle")]
    fn handle_from_before_flush_panics() {
        let (mut store, hasher) = store(1);
        let stale = store.set_string(Db(0), &hasher.key(b"a"), b"1", Deadline::Clear, 1);
        store.flush(None);
        store.key_of(stale);
    }

    #[test]
    fn handle_survives_deletion_of_other_keys() {
        let (mut store, hasher) = store(1);
        let handle = store.set_string(Db(0), &hasher.key(b"a"), b"1", Deadline::Clear, 1);
        let names: Vec<String> = (0..300).map(|number| number.to_string()).collect();
        let keys = || names.iter().map(|name| hasher.key(name.as_bytes()));
        keys().for_each(|key| _ = store.set_string(Db(0), &key, b"2", Deadline::Clear, 1));
        keys().for_each(|key| _ = store.remove(Db(0), &key, 1));
        assert_eq!(store.string(handle), Some(&b"1"[..]));
    }

    #[test]
    #[should_panic(expected = "are counted as")]
    fn miscounted_heap_panics() {
        let (mut store, hasher) = store(1);
        store.set_string(Db(0), &hasher.key(b"a"), &[0; 5000], Deadline::Clear, 1);
        store.check_invariants();
        store.used.heap += 1;
        store.check_invariants();
    }

    #[test]
    fn moved_slot_takes_its_field_ttls_along() {
        let ((mut from, hasher), (mut to, _)) = (store(1), store(1));
        let (key, limits, mut hash) = (hasher.key(b"h"), EncodingLimits::default(), Hash::new());
        hash.set(b"f", b"1", EncodingConfig { limits: &limits, hasher });
        hash.set_deadline(b"f", 50, hasher);
        from.set_object(Db(0), &key, Object::Hash(hash), Deadline::At(90), 1);
        from.give_slot(key.slot, &mut to);
        assert_eq!((from.expiring_len(Db(0)), to.expiring_len(Db(0))), (0, 1));
        from.check_all();
        to.check_all();
    }
}
