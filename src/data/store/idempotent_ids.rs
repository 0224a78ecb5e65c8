//! Active expiry of the idempotent IDs (IIDs) of streams.
//!
//! Lookups already ignore expired IIDs, so freeing them is not a write: it is not replicated, and replicas do it themselves.
//! A sweep drops the names that overwritten streams and flushed slots leave in the index.

use super::names::Names;
use super::{Collection, Handle, Store};
use crate::base::ids::Db;
use crate::data::types::stream::Stream;

/// IIDs that are freed per visit of a stream.
const BATCH: usize = 8;

impl Store {
    /// Ensures that the stream `name` is checked no later than `expiry`.
    pub fn schedule_iids(&mut self, db: Db, name: &[u8], expiry: Option<u64>) {
        let scheduled = || self.databases[db.index()].idempotent.as_ref()?.time_of(name);
        if expiry.is_some_and(|expiry| scheduled().is_none_or(|time| expiry < time)) {
            self.set_iid_check(db, name, expiry);
        }
    }

    pub(super) fn set_iid_check(&mut self, db: Db, name: &[u8], time: Option<u64>) {
        let index = &mut self.databases[db.index()].idempotent;
        Names::schedule(index, name, time, self.hasher, &mut self.used.bookkeeping);
    }

    /// Frees about `budget` expired IIDs. Returns whether there is more work.
    pub fn expire_iids(&mut self, now: u64, mut budget: usize) -> bool {
        let mut has_stale_names = false;
        for db in Db::all(self.databases.len()) {
            while let Some(name) = self.databases[db.index()].idempotent.as_ref().and_then(|names| names.due(now)) {
                if budget == 0 {
                    return true;
                }
                budget = budget.saturating_sub(BATCH);
                let next = self.free_iids(db, &name, now);
                self.set_iid_check(db, &name, next);
            }
            let Some(index) = &mut self.databases[db.index()].idempotent else { continue };
            for name in index.sweep() {
                if self.find_stream(db, &name).is_none() {
                    self.set_iid_check(db, &name, None);
                    has_stale_names = true;
                }
            }
        }
        has_stale_names
    }

    fn find_stream(&self, db: Db, name: &[u8]) -> Option<Handle> {
        let handle = self.handle(self.locate(db, &self.hasher.key(name))?.1);
        self.collection::<Stream>(handle).is_ok().then_some(handle)
    }

    /// Frees a batch without counting as an access. Returns when the next IID expires.
    fn free_iids(&mut self, db: Db, name: &[u8], now: u64) -> Option<u64> {
        self.before_edit(db, &self.hasher.key(name));
        let at = self.outside(self.find_stream(db, name)?)?;
        let stream = Stream::of_mut(&mut self.objects, at)?;
        let before = stream.heap_bytes();
        stream.idempotency.as_mut()?.expire(now, BATCH);
        self.used.heap = self.used.heap - before + stream.heap_bytes();
        stream.next_iid_expiry()
    }
}

#[cfg(test)]
mod tests {
    use super::super::Deadline;
    use super::super::model_tests::store;
    use super::*;
    use crate::contract::settings::IdempotencyLimits;
    use crate::data::types::stream::{Id, Idempotency};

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
}
