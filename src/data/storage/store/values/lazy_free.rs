//! Incremental freeing of deleted data that is too large to free at once.
//!
//! Each step is bounded: it frees a few hundred entries, or releases a megabyte to the OS.

use crate::rdb::frozen::Frozen;
use crate::store::table::SlotTable;
use crate::store::values::object_table::ObjectTable;
use crate::store::{Slab, Store};
use crate::types::value::Object;
use coreslot_base::chunks::Chunks;
use coreslot_base::ids::Db;
use coreslot_base::limits;

/// Bytes of a large vector that are released in one step.
const BYTES_PER_STEP: usize = limits::FREED_AT_ONCE;
/// How many entries or objects are freed in one step.
const ENTRIES_PER_STEP: usize = 256;
/// How many chunks of an expiry index's handle list are freed in one step.
const CHUNKS_PER_STEP: usize = 64;
/// How many empty tables are skipped in one step.
const TABLES_PER_STEP: usize = 4096;

/// The data that is waiting to be freed.
#[derive(Default)]
pub struct LazyFree {
    /// Large objects.
    objects: Vec<Object>,
    /// *Frozen* values (copy-on-write clones of large values) that snapshots no longer need.
    frozen: Vec<Frozen>,
    /// The number of large objects freed since the statistics were last reset.
    freed: u64,
    /// Tables whose entries are still in the arena.
    flushed: Vec<FlushedTables>,
    /// The collections, long strings and long keys left by a flush of the whole store.
    slabs: Vec<ObjectTable>,
    long_keys: Vec<Slab<Box<[u8]>>>,
    /// The expiry indexes of flushed databases.
    lists: Vec<Chunks<u32>>,
    /// Tables that no longer own arena memory. Only the vectors remain to be freed.
    tables: Vec<Vec<SlotTable>>,
    /// The sum of `FlushedTables::uncounted`, including the tables that a snapshot still has.
    uncounted: usize,
}

/// The tables of a flushed slot or database. The arena remains in use, so their entries are freed individually.
pub struct FlushedTables {
    tables: Vec<SlotTable>,
    /// The next table and line (bucket) to free.
    table: usize,
    line: usize,
    /// The database whose expiry index still lists these entries.
    indexed_in: Option<Db>,
    /// The bytes of the remaining entries that do not count toward `maxmemory`, because a snapshot has retained them.
    uncounted: usize,
}

impl FlushedTables {
    /// Wraps `tables` for freeing. `indexed_in` is the database whose expiry index still lists their entries.
    pub fn new(tables: Vec<SlotTable>, indexed_in: Option<Db>) -> FlushedTables {
        FlushedTables { tables, table: 0, line: 0, indexed_in, uncounted: 0 }
    }

    pub fn add_uncounted(&mut self, bytes: usize) {
        self.uncounted += bytes;
    }

    /// Returns the tables. Valid only before freeing starts.
    pub fn tables(&self) -> &[SlotTable] {
        &self.tables
    }

    /// Records that the expiry index of `db` was dropped.
    pub fn unlist(&mut self, db: Db) {
        self.indexed_in.take_if(|indexed_in| *indexed_in == db);
    }

    /// Records that two databases were swapped.
    pub fn swap(&mut self, a: Db, b: Db) {
        self.indexed_in = self.indexed_in.map(|db| match db {
            db if db == a => b,
            db if db == b => a,
            db => db,
        });
    }
}

impl LazyFree {
    #[inline]
    pub fn uncounted(&self) -> usize {
        self.uncounted
    }

    pub fn add_uncounted(&mut self, bytes: usize) {
        self.uncounted += bytes;
    }

    /// Frees an object immediately, or queues it if it is slow to free.
    pub fn free_later(&mut self, object: Object) {
        // A string that can be freed in one step is freed immediately, so that the next value reuses its memory instead of
        // needing new pages.
        let is_one_step = matches!(object, Object::String(_)) && object.heap_bytes() <= 2 * BYTES_PER_STEP;
        if object.is_slow_to_free() && !is_one_step {
            self.objects.push(object);
        }
    }

    /// Queues a snapshot's frozen values.
    pub fn free_frozen_later(&mut self, frozen: impl IntoIterator<Item = Frozen>) {
        self.frozen.extend(frozen);
    }

    /// Queues the handle list of an expiry index.
    pub fn free_list_later(&mut self, list: Chunks<u32>) {
        if !list.is_empty() {
            self.lists.push(list);
        }
    }

    /// Queues tables that no longer own arena memory.
    pub fn free_tables_later(&mut self, tables: Vec<SlotTable>) {
        if !tables.is_empty() {
            self.tables.push(tables);
        }
    }

    /// Takes over the pending work of `other`.
    pub fn inherit(&mut self, other: &mut LazyFree) {
        let LazyFree { objects, frozen, freed, flushed, slabs, long_keys, lists, tables, uncounted: _ } = other;
        debug_assert!(flushed.is_empty(), "flushed entries cannot move to another arena");
        self.objects.append(objects);
        self.frozen.append(frozen);
        self.freed += std::mem::take(freed);
        self.slabs.append(slabs);
        self.long_keys.append(long_keys);
        self.lists.append(lists);
        self.tables.append(tables);
    }

    /// Queues the slabs of a flushed store.
    pub fn free_slabs_later(&mut self, objects: ObjectTable, long_keys: Slab<Box<[u8]>>) {
        self.slabs.push(objects);
        self.long_keys.push(long_keys);
    }

    /// Queues tables together with their entries.
    pub fn free_entries_later(&mut self, flushed: FlushedTables) {
        if !flushed.tables.is_empty() {
            self.flushed.push(flushed);
        }
    }

    /// Records that the expiry index of `db` was dropped.
    pub fn unlist(&mut self, db: Db) {
        self.flushed.iter_mut().for_each(|flushed| flushed.unlist(db));
    }

    /// Records that two databases were swapped.
    pub fn swap(&mut self, a: Db, b: Db) {
        self.flushed.iter_mut().for_each(|flushed| flushed.swap(a, b));
    }

    /// Returns whether flushed entries are still in the arena.
    #[cfg(debug_assertions)]
    pub fn has_flushed(&self) -> bool {
        !self.flushed.is_empty()
    }

    /// Records that the arena was cleared, so the queued tables have no entries left to free.
    pub fn forget_flushed(&mut self) {
        self.uncounted = 0;
        self.tables.extend(self.flushed.drain(..).map(|flushed| flushed.tables));
    }

    /// Frees some memory outside the arena. Returns false if there was nothing to free.
    fn step(&mut self) -> bool {
        if let Some(object) = self.objects.last_mut() {
            if !object.free_some(ENTRIES_PER_STEP) {
                self.objects.pop();
                self.freed += 1;
            }
            return true;
        }
        if let Some(frozen) = self.frozen.last_mut() {
            if !frozen.release(ENTRIES_PER_STEP) {
                self.frozen.pop();
            }
            return true;
        }
        if let Some(list) = self.lists.last_mut() {
            if (0..CHUNKS_PER_STEP).any(|_| !list.pop_chunk()) {
                self.lists.pop();
            }
            return true;
        }
        if let Some(slab) = self.slabs.last_mut() {
            for _ in 0..ENTRIES_PER_STEP {
                match slab.pop() {
                    Some(Some(object)) if object.is_slow_to_free() => {
                        self.objects.push(object);
                        break;
                    }
                    Some(_) => {}
                    None => {
                        self.slabs.pop();
                        break;
                    }
                }
            }
            return true;
        }
        if let Some(slab) = self.long_keys.last_mut() {
            (0..ENTRIES_PER_STEP).for_each(|_| drop(slab.pop()));
            if slab.is_empty() {
                self.long_keys.pop();
            }
            return true;
        }
        self.tables.pop().is_some()
    }
}

impl Store {
    /// Frees deleted data in at most `steps` steps of well under 200 us each. Returns whether more may remain.
    pub fn reclaim(&mut self, steps: usize) -> bool {
        self.packing.views.trim();
        let mut step = || {
            self.lazy_free.step()
                || self.free_flushed_entries()
                || self.arena.trim()
                || self.objects.trim()
                || self.observers.free_some()
                || self.make_room()
        };
        let has_more = (0..steps).all(|_| step());
        if !has_more {
            self.objects.schemas.free_unused();
        }
        has_more
    }

    /// Returns two counts: the items waiting to be freed (large values and flushed data), and the large values freed since the
    /// last reset.
    pub fn freed_later(&self) -> (usize, u64) {
        let LazyFree { objects, slabs, flushed, freed, .. } = &self.lazy_free;
        (objects.len() + flushed.len() + slabs.iter().map(ObjectTable::places).sum::<usize>(), *freed)
    }

    /// Resets the count of lazily freed values.
    pub fn forget_freed(&mut self) {
        self.lazy_free.freed = 0;
    }

    /// Frees some entries of flushed tables. Returns false if there are none.
    fn free_flushed_entries(&mut self) -> bool {
        let Some(mut flushed) = self.lazy_free.flushed.pop() else { return false };
        let mut entries = 0;
        for _ in 0..TABLES_PER_STEP {
            let Some(table) = flushed.tables.get(flushed.table).copied() else { break };
            while flushed.line < table.lines() && entries < ENTRIES_PER_STEP {
                let mut line = [0; crate::store::table::ENTRIES_PER_LINE];
                let mut count = 0;
                for (_, handle) in table.in_line(self.arena.memory(), flushed.line) {
                    self.prefetch_handle(handle);
                    line[count] = handle;
                    count += 1;
                }
                if flushed.uncounted > 0 {
                    let bytes = line[..count]
                        .iter()
                        .map(|cell| self.contents().memory_usage(*cell))
                        .sum::<usize>()
                        .min(flushed.uncounted);
                    (flushed.uncounted, self.lazy_free.uncounted) =
                        (flushed.uncounted - bytes, self.lazy_free.uncounted - bytes);
                }
                line[..count].iter().for_each(|&handle| self.discard(flushed.indexed_in, handle));
                entries += count;
                flushed.line += 1;
            }
            if flushed.line < table.lines() {
                break;
            }
            flushed.tables[flushed.table].clear(&mut self.arena);
            (flushed.table, flushed.line) = (flushed.table + 1, 0);
        }
        if flushed.table < flushed.tables.len() {
            self.lazy_free.flushed.push(flushed);
        } else {
            self.lazy_free.uncounted -= flushed.uncounted;
            self.lazy_free.free_tables_later(flushed.tables);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KeyHasher;
    use crate::store::Deadline;
    use crate::store::model_tests::store;
    use crate::types::EncodingConfig;
    use crate::types::hash::Hash;
    use crate::types::list::{End, LARGE as LARGE_ELEMENT, Limits, List};
    use crate::types::set::Set;
    use crate::types::stream::{Id, NodeLimits, Stream};
    use crate::types::zset::Zset;
    use coreslot_contract::settings::EncodingLimits;

    /// Sets `count` keys in each of two databases, every third with a TTL.
    fn filled(count: usize) -> (Store, KeyHasher) {
        let (mut store, hasher) = store(2);
        for number in 0..count * 2 {
            let deadline = if number % 3 == 0 { Deadline::At(1000) } else { Deadline::Clear };
            let key = format!("{}", number / 2).into_bytes();
            store.set_string(Db(number as u32 % 2), &hasher.key(&key), &vec![1; number % 4000], deadline, 1);
        }
        (store, hasher)
    }

    #[test]
    fn flush_frees_one_database_incrementally() {
        let count = if cfg!(miri) { 20 } else { 5000 };
        let (mut store, hasher) = filled(count);
        let before = store.arena.live();
        store.flush(Some(Db(0)));
        assert_eq!((store.len(Db(0)), store.volatile_len(Db(0)), store.len(Db(1))), (0, 0, count));
        let mut steps = 0;
        loop {
            let live = store.arena.live();
            let more = store.reclaim(1);
            // Each freed entry releases at most 2048 bytes, plus at most one table line of 64 bytes.
            assert!(live - store.arena.live() <= (ENTRIES_PER_STEP + 10) * (2048 + 64));
            steps += 1;
            if !more {
                break;
            }
        }
        assert!(steps > count / ENTRIES_PER_STEP && store.arena.live() < before * 6 / 10);
        for number in 0..count {
            assert!(store.peek(Db(1), &hasher.key(format!("{number}").as_bytes()), 1).is_some());
        }
    }

    #[test]
    fn flush_all_resets_usage_and_frees_incrementally() {
        let (mut store, _) = filled(if cfg!(miri) { 20 } else { 2000 });
        // The full flush also covers the entries that the first flush queued.
        store.flush(Some(Db(1)));
        store.flush(None);
        assert_eq!(
            (store.len(Db(0)), store.len(Db(1)), store.arena.live(), store.used.heap, store.used.bookkeeping),
            (0, 0, 0, 0, 0)
        );
        assert!(store.reclaim(1));
        while store.reclaim(1) {}
        let left = &store.lazy_free;
        assert!(left.slabs.is_empty() && left.lists.is_empty() && left.tables.is_empty() && left.flushed.is_empty());
    }

    #[test]
    fn large_string_is_freed_incrementally() {
        let mut lazy_free = LazyFree::default();
        lazy_free.free_later(Object::string(vec![1; 5 * BYTES_PER_STEP]));
        for left in (1..5).rev() {
            assert!(lazy_free.step());
            assert_eq!(
                lazy_free.objects.first().map(|object| object.heap_bytes() / BYTES_PER_STEP),
                (left > 1).then_some(left)
            );
        }
        assert!(!lazy_free.step());
        lazy_free.free_later(Object::string(vec![1; BYTES_PER_STEP]));
        assert!(!lazy_free.step(), "a one-step string is freed immediately");
    }

    #[test]
    fn collections_are_freed_in_bounded_steps() {
        /// An upper bound of the bytes per element, including overhead.
        const MAX_ELEMENT_BYTES: usize = 256;
        let limits = EncodingLimits::default();
        let encoding = EncodingConfig { limits: &limits, hasher: KeyHasher::new(1) };
        let (mut list, mut zset) = (List::default(), Zset::default());
        let (mut set, mut hash, mut stream) = (Set::new(), Hash::new(), Stream::default());
        for number in 0..if cfg!(miri) { 3000 } else { 50_000 } {
            let text = format!("{number:030}").into_bytes();
            list.push(End::Tail, &text, &Limits { fill: 1, large: LARGE_ELEMENT, depth: 0 });
            zset.set(&text, number as f64, &limits);
            set.insert(&text, encoding);
            hash.set(&text, &text, encoding);
            let id = Id { ms: 1, seq: number + 1 };
            stream.push(id, &[&text, &text], NodeLimits { bytes: 0, entries: 1 });
        }
        let objects = [
            Object::List(list),
            Object::Zset(zset),
            Object::Set(set),
            Object::Hash(hash),
            Object::Stream(Box::new(stream)),
        ];
        for object in objects {
            let mut lazy_free = LazyFree::default();
            lazy_free.free_later(object);
            while let Some(before) = lazy_free.objects.first().map(Object::heap_bytes) {
                assert!(lazy_free.step());
                let after = lazy_free.objects.first().map_or(0, Object::heap_bytes);
                assert!(before - after <= ENTRIES_PER_STEP * MAX_ELEMENT_BYTES + BYTES_PER_STEP, "{before} {after}");
            }
        }
    }

    #[test]
    fn flushed_slot_follows_expiry_index_across_swap() {
        let (mut store, hasher) = store(2);
        let key = hasher.key(b"k");
        store.set_string(Db(0), &key, b"v", Deadline::At(9), 1);
        store.set_string(Db(1), &key, b"v", Deadline::At(9), 1);
        store.flush_slot(key.slot);
        store.swap(Db(0), Db(1), 0);
        store.set_string(Db(1), &hasher.key(b"other"), b"v", Deadline::At(9), 1);
        store.flush(Some(Db(0)));
        while store.reclaim(1) {}
        assert_eq!((store.volatile_len(Db(0)), store.volatile_len(Db(1)), store.len(Db(1))), (0, 1, 1));
    }
}
