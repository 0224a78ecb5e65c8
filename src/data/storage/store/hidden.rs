//! Hides slots while this node imports them in an atomic slot migration, when their keys are already in the tables but must not
//! be visible.
//!
//! Routing prevents clients from accessing these keys by name. This module excludes them from DBSIZE, KEYS, SCAN and RANDOMKEY,
//! and from expiry and eviction, which the source node handles until the import completes. Snapshots include the hidden keys, to
//! stay consistent with the commit log.

use super::Store;
use super::change::Flush;
use super::contents::Contents;
use super::lookup::key_at;
use super::observer::Observer;
use coreslot_base::ids::Db;
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;
use std::sync::Arc;

/// The number of attempts to draw a visible key at random before falling back to the first visible one.
const TRIES: usize = 50;

/// The slots whose keys are hidden.
pub struct Hidden {
    slots: Arc<SlotSet>,
    /// Whether a database was flushed or swapped during the import, so that keys may be missing.
    has_lost_keys: bool,
}

impl Observer for Option<Box<Hidden>> {
    fn after_flush(&mut self, flush: Flush) {
        self.iter_mut().for_each(|hidden| hidden.has_lost_keys |= !matches!(flush, Flush::Slot(_)));
    }

    fn after_swap(&mut self, _: Contents<'_>, _: Db, _: Db, _: u64) {
        self.iter_mut().for_each(|hidden| hidden.has_lost_keys = true);
    }

    fn after_load(&mut self, loaded: &mut Self) {
        *self = loaded.take();
    }
}

impl Store {
    /// Replaces the set of hidden slots. Returns whether keys may have been lost while they were hidden.
    pub fn hide(&mut self, slots: Option<Arc<SlotSet>>) -> bool {
        let has_lost_keys = self.observers.hidden.as_ref().is_some_and(|hidden| hidden.has_lost_keys);
        self.observers.hidden = slots.map(|slots| Box::new(Hidden { slots, has_lost_keys }));
        has_lost_keys
    }

    /// Runs `read` with the set of hidden slots temporarily replaced by `slots`. If `slots` is `None`, the current set applies.
    pub fn while_hiding<T>(&mut self, slots: Option<Arc<SlotSet>>, read: impl FnOnce(&mut Store) -> T) -> T {
        let Some(slots) = slots else { return read(self) };
        let previous = self.observers.hidden.replace(Box::new(Hidden { slots, has_lost_keys: false }));
        let result = read(self);
        self.observers.hidden = previous;
        result
    }

    /// Returns the slots whose keys are hidden.
    #[doc(hidden)]
    pub fn hidden_slots(&self) -> Option<Arc<SlotSet>> {
        self.observers.hidden.as_ref().map(|hidden| hidden.slots.clone())
    }

    /// Returns whether the keys of a slot are hidden.
    pub fn is_hidden(&self, slot: usize) -> bool {
        let slot = Slot::new(slot as u16);
        self.observers.hidden.as_ref().zip(slot).is_some_and(|(hidden, slot)| hidden.slots.has(slot))
    }

    /// Returns whether an entry is in a hidden slot.
    fn is_entry_hidden(&self, handle: u32) -> bool {
        let key = || key_at(self.arena.memory(), &self.long_keys, handle);
        self.observers.hidden.as_ref().is_some_and(|hidden| hidden.slots.has(Slot::of_key(key())))
    }

    /// Returns how many keys of a database are hidden.
    #[inline]
    pub(super) fn hidden_len(&self, db: Db) -> usize {
        let Some(hidden) = &self.observers.hidden else { return 0 };
        hidden.slots.iter().map(|slot| self.databases[db.index()].slot_len(slot.index())).sum()
    }

    /// Returns a random visible entry, with roughly uniform probability.
    pub(super) fn random_visible(&mut self, db: Db) -> Option<u32> {
        for _ in 0..TRIES {
            let handle = self.databases[db.index()].random(self.arena.memory(), &mut self.random)?;
            if !self.is_entry_hidden(handle) {
                return Some(handle);
            }
        }
        let (database, mut slot) = (&self.databases[db.index()], 0);
        while let Some(found) = database.next_slot(slot) {
            if !self.is_hidden(found) {
                return database.entries(found, self.arena.memory()).next();
            }
            slot = found + 1;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::super::model_tests::store;
    use super::super::{Deadline, Stretch};
    use super::*;
    use coreslot_base::limits::SLOTS;
    use coreslot_contract::settings::EvictionPolicy;

    #[test]
    fn hidden_keys_are_not_listed_expired_or_evicted() {
        let (mut store, hasher) = store(1);
        let put = |store: &mut Store, key: &str| {
            store.set_string(Db(0), &hasher.key(key.as_bytes()), b"v", Deadline::At(5), 1);
        };
        put(&mut store, "seen");
        for number in 0..100 {
            put(&mut store, &format!("{{tag}}{number}"));
        }
        let slots: SlotSet = [Slot::of_key(b"tag")].into_iter().collect();
        assert!(!store.hide(Some(Arc::new(slots.clone()))));
        assert_eq!((store.len(Db(0)), store.volatile_len(Db(0))), (1, 1));
        let mut seen = Vec::new();
        store.keys(Db(0), 1, |key, _| seen.push(key.to_vec()));
        let all = Stretch { cursor: 0, end: SLOTS, count: 1000 };
        assert_eq!(store.scan(Db(0), all, 1, &mut Vec::new(), |key, _| seen.push(key.to_vec())), 0);
        let random = store.random_key(Db(0), 1).unwrap();
        seen.push(store.key_of(random).to_vec());
        assert_eq!(seen, [b"seen", b"seen", b"seen"]);
        assert!(store.evict_one(EvictionPolicy::AllKeysRandom, 5, 1));
        assert!(!store.evict_one(EvictionPolicy::AllKeysLru, 5, 1) && !store.has_victims(EvictionPolicy::AllKeysLru));
        (0..100).for_each(|_| _ = store.expire_some(6, 1000));
        assert!(!store.hide(None));
        assert_eq!(store.len(Db(0)), 100);
        store.hide(Some(Arc::new(slots)));
        store.flush(None);
        assert!(store.hide(None), "the flush is reported as a loss of hidden keys");
    }
}
