//! Prefetches the entries of many keys before they are looked up, so that the cache misses overlap.
//!
//! A lookup takes three dependent cache misses: the slot's table, the bucket and the entry. Prefetching therefore has three
//! stages. Each stage prefetches, for all keys, the memory that the next stage reads. Interleaving the stages with other work was
//! measured to be no faster. This code runs on the core that holds the store.

use super::Store;
use super::cells::arena;
use super::table::Probe;
use crate::key::Key;
use arrayvec::ArrayVec;
use coreslot_base::ids::Db;
use coreslot_base::prefetch::prefetch;

/// Keys per prefetch batch.
const BATCH_SIZE: usize = 32;

impl Store {
    /// Prefetches the entries of `keys`.
    #[inline]
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = (Db, Key<'k>)> + Clone) {
        if keys.clone().next().is_some_and(|(db, _)| self.databases[db.index()].has_many_slots()) {
            keys.clone().filter_map(|(db, key)| self.databases[db.index()].slot(key.slot.index())).for_each(prefetch);
        }
        let mut probes = ArrayVec::<Probe<'_>, BATCH_SIZE>::new();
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

    /// Prefetches the entries of the first [`BATCH_SIZE`] keys, which may be in different stores.
    pub(super) fn prefetch_across<'a, 'k>(db: Db, keys: impl Iterator<Item = (&'a Store, Key<'k>)>) {
        let mut slots = ArrayVec::<_, BATCH_SIZE>::new();
        for (store, key) in keys.take(BATCH_SIZE) {
            if let Some(slot) = store.databases[db.index()].slot(key.slot.index()) {
                prefetch(slot);
                slots.push((store, slot, key.hash));
            }
        }
        let probes = slots.iter().filter_map(|(store, slot, hash)| {
            let table = store.databases[db.index()].table_in(slot, *hash)?;
            Some((store, table.probe(store.arena.memory(), *hash)?))
        });
        for (store, probe) in probes.collect::<ArrayVec<_, BATCH_SIZE>>() {
            store.prefetch_entries(&[probe]);
        }
    }

    fn prefetch_entries(&self, probes: &[Probe<'_>]) {
        probes.iter().filter_map(|probe| probe.guess()).for_each(|handle| self.prefetch_handle(handle));
    }

    /// Prefetches two cache lines, because an entry rarely starts at a line boundary, and most entries span two lines.
    #[inline(always)]
    pub(super) fn prefetch_handle(&self, handle: u32) {
        let start = arena::offset(handle);
        if let Some(bytes) = self.arena.memory().get(start..start + 65) {
            prefetch(&bytes[0]);
            prefetch(&bytes[64]);
        }
    }
}
