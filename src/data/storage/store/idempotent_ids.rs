//! Active expiry of the idempotent IDs (IIDs) of streams. A stream remembers these IDs for a limited time, so that `XADD IDMP`
//! can detect duplicates.
//!
//! Lookups already ignore expired IIDs, so freeing them is not a write: it is not replicated, and replicas do it themselves.

use super::Store;
use super::names::Name;
use super::table::Place;
use crate::types::stream::Stream;
use crate::types::value::Kind;
use coreslot_base::ids::Db;

/// The maximum number of IIDs that one call of `free_iids` frees.
const BATCH: usize = 8;

impl Store {
    /// Frees about `budget` expired IIDs. Returns whether there is more work.
    pub fn expire_iids(&mut self, now: u64, mut budget: usize) -> bool {
        let mut has_stale_keys = false;
        for db in self.observers.iids.databases() {
            while let Some(name) = self.observers.iids.due(db, now) {
                if budget == 0 {
                    return true;
                }
                budget = budget.saturating_sub(BATCH);
                self.free_iids(db, name, now);
                let next = self.find_stream(db, name).map(|(_, time)| time);
                self.observers.iids.schedule(db, name, next);
            }
            for name in self.observers.iids.sweep(db) {
                if self.find_stream(db, name).is_none() {
                    self.observers.iids.schedule(db, name, None);
                    has_stale_keys = true;
                }
            }
        }
        has_stale_keys
    }

    /// If a stream with IIDs has this name, returns its entry and the time at which its next IID expires.
    fn find_stream(&self, db: Db, name: Name) -> Option<((Place, u32), u64)> {
        self.contents().first_to_expire(db, name, Kind::Stream)
    }

    /// Frees a batch of a stream's expired IIDs, without counting as an access for LRU or LFU.
    fn free_iids(&mut self, db: Db, name: Name, now: u64) {
        let Some((entry, _)) = self.find_stream(db, name) else { return };
        let expire = |stream: &mut Stream| {
            if let Some(state) = &mut stream.idempotency {
                state.expire(now, BATCH);
            }
            ((), false)
        };
        let key = self.contents().key(entry.1).to_vec();
        let edited = self.edit_entry(db, &self.hasher.key(&key), entry, expire);
        debug_assert!(edited.is_ok(), "the entry is a stream");
    }
}

#[cfg(test)]
mod tests {
    use super::super::Deadline;
    use super::super::model_tests::{colliding_key, store};
    use super::*;
    use crate::store::Collection;
    use crate::types::stream::{Id, Idempotency};
    use coreslot_contract::settings::IdempotencyLimits;

    #[test]
    fn iids_expire_in_steps_after_their_slot_has_moved() {
        let ((mut from, hasher), (mut to, _)) = (store(1), store(1));
        let (key, mut state) = (hasher.key(b"s"), Idempotency::new(IdempotencyLimits { seconds: 1, max_size: 100 }));
        (0..100).for_each(|seq| state.record(b"p", &[seq], Id { ms: 5, seq: seq.into() }));
        from.set_object(Db(0), &key, Stream::holding(state).into_object(), Deadline::Clear, 5);
        from.give_slot(key.slot, &mut to);
        let used = to.used.heap;
        assert!(!to.expire_iids(1004, 50) && to.used.heap == used);
        assert!(to.expire_iids(1005, 50) && !to.expire_iids(1005, 50) && to.used.heap < used / 10);
        assert_eq!((from.used.bookkeeping, to.used.bookkeeping), (0, 0));
    }

    #[test]
    fn iids_of_colliding_keys_all_expire() {
        let (mut store, hasher) = store(1);
        let names = [0, 1, 2].map(|number| colliding_key(b"{a}", number));
        for (name, ms) in names.iter().zip([7, 5, 6]) {
            let mut state = Idempotency::new(IdempotencyLimits { seconds: 1, max_size: 100 });
            state.record(b"p", b"i", Id { ms, seq: 0 });
            store.set_object(Db(0), &hasher.key(name), Stream::holding(state).into_object(), Deadline::Clear, 7);
        }
        store.remove(Db(0), &hasher.key(&names[2]), 7);
        for (now, expected) in [(1005, [Some(1007), None]), (1007, [None, None])] {
            store.expire_iids(now, 50);
            let times = [0, 1].map(|index| {
                let handle = store.peek(Db(0), &hasher.key(&names[index]), now).unwrap();
                store.value(handle).next_expiry()
            });
            assert_eq!(times, expected);
        }
    }
}
