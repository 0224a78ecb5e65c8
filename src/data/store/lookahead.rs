//! Brings the entries of many keys nearer before they are looked up, so that the waits for memory overlap.
//!
//! An entry is three cache misses away: its slot's table, the line of that, the entry. Each stage fetches for all keys what the
//! next one reads. Spreading the stages over other work was measured to be no faster. Runs on the core that has the store.

use super::Store;
use super::cells::arena;
use super::table::Probe;
use crate::base::ids::Db;
use crate::base::prefetch::prefetch;
use crate::data::key::Key;
use arrayvec::ArrayVec;

/// Keys that go through the stages together.
const TOGETHER: usize = 32;

impl Store {
    /// Brings the entries of these keys nearer.
    #[inline]
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = (Db, Key<'k>)> + Clone) {
        keys.clone().filter_map(|(db, key)| self.databases[db.index()].slot(key.slot.index())).for_each(prefetch);
        let mut probes = ArrayVec::<Probe<'_>, TOGETHER>::new();
        for (db, key) in keys {
            let table = self.databases[db.index()].table(key.slot.index(), key.hash);
            if let Some(probe) = table.and_then(|table| table.probe(self.arena.memory(), key.hash)) {
                probes.push(probe);
                if probes.is_full() {
                    self.prefetch_entries(&probes);
                    probes.clear();
                }
            }
        }
        self.prefetch_entries(&probes);
    }

    /// Does the same for the first [`TOGETHER`] keys of several stores.
    pub(super) fn prefetch_across<'a, 'k>(db: Db, keys: impl Iterator<Item = (&'a Store, Key<'k>)>) {
        let keys: ArrayVec<_, TOGETHER> = keys.take(TOGETHER).collect();
        keys.iter().filter_map(|(store, key)| store.databases[db.index()].slot(key.slot.index())).for_each(prefetch);
        let probes = keys.iter().filter_map(|(store, key)| {
            let table = store.databases[db.index()].table(key.slot.index(), key.hash)?;
            Some((store, table.probe(store.arena.memory(), key.hash)?))
        });
        for (store, probe) in probes.collect::<ArrayVec<_, TOGETHER>>() {
            store.prefetch_entries(&[probe]);
        }
    }

    fn prefetch_entries(&self, probes: &[Probe<'_>]) {
        probes.iter().filter_map(|probe| probe.guess()).for_each(|handle| self.prefetch_handle(handle));
    }

    /// Brings an entry nearer: two cache lines, as most entries are that long, and few start with one.
    #[inline(always)]
    pub(super) fn prefetch_handle(&self, handle: u32) {
        let start = arena::offset(handle);
        if let Some(bytes) = self.arena.memory().get(start..start + 65) {
            prefetch(&bytes[0]);
            prefetch(&bytes[64]);
        }
    }
}
