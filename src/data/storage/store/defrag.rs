//! Defragmentation of a store, in bounded steps that are invisible to commands, SCAN cursors and snapshots.
//!
//! Each step of an *arena pass* empties one sparse run. Moving a cell requires updating the handle that refers to it, which is
//! found by looking up the key stored in the cell. A heap allocation cannot be traced back to its key in this way. A *heap pass*
//! therefore visits all keys, and asks the allocator whether each allocation of their values is worth moving.

use super::Store;
use super::cells::arena::offset;
use super::entry::{self, Header, LONG_KEY, VOLATILE};
use super::lookup::key_at;
use super::table::{ENTRIES_PER_LINE, Place, SlotTable};
use arrayvec::ArrayVec;
use coreslot_base::heap::Relocator;
use coreslot_base::ids::Db;
use coreslot_base::simulation::Conversion;
use coreslot_slot::Slot;

/// The number of runs that one step of an arena pass examines. The step evacuates the emptiest of them.
const WINDOW: usize = 32;
/// The total number of keys and allocations that one step of a heap pass visits.
const STEP: u64 = 48;

/// The position of a heap pass. Keys that move between steps may be missed, and are left to the next pass.
#[derive(Clone, Copy, Default)]
pub struct HeapCursor {
    db: Db,
    slot: usize,
    share: u16,
    line: usize,
    index: usize,
    part: usize,
    /// After all keys: the database whose indexes of expiring parts are visited.
    indexes: Db,
}

impl Store {
    /// Returns the bytes that defragmenting the arena would release.
    pub fn arena_fragmented(&self) -> usize {
        self.arena.fragmented()
    }

    /// Returns two sizes in bytes: that of the values and their indexes on the heap, and that of the vacant positions in the table
    /// that holds those values. A heap pass would release the vacant positions.
    pub fn heap_usage(&self) -> (usize, usize) {
        (self.used.heap + self.observers.fields.bytes() + self.observers.iids.bytes(), self.objects.vacant_bytes())
    }

    /// Takes one step of an arena pass: empties at most one run, and advances `cursor`, a run index that starts at 0. Returns
    /// whether the pass continues.
    pub fn defrag_arena(&mut self, cursor: &mut usize) -> bool {
        let cells = self.arena.cells_to_evacuate(*cursor..*cursor + WINDOW);
        if !cells.is_empty() {
            let in_use = self.databases_in_use();
            for cell in cells {
                // A cell of a flushed slot cannot be moved, because no database refers to it. It will be freed soon anyway.
                match self.relocate_entry(&in_use, cell).or_else(|| self.move_table(&in_use, cell)) {
                    Some(()) => self.stats.defrag.hits += 1,
                    None => self.stats.defrag.misses += 1,
                }
            }
            self.arena.trim();
        }
        *cursor += WINDOW;
        *cursor < self.arena.run_count()
    }

    pub(super) fn databases_in_use(&self) -> Vec<Db> {
        Db::all(self.databases()).filter(|db| self.databases[db.index()].len() > 0).collect()
    }

    /// Returns where one of `databases` refers to an allocated cell as an entry.
    pub(super) fn find_entry(&self, databases: &[Db], cell: u32) -> Option<(Db, Place)> {
        let (slot, hash) = self.presumed_key(cell)?;
        databases.iter().find_map(|db| {
            let table = self.databases[db.index()].table(slot, hash)?;
            Some((*db, table.find(self.arena.memory(), hash, |handle| handle == cell)?.0))
        })
    }

    fn relocate_entry(&mut self, databases: &[Db], cell: u32) -> Option<()> {
        let (db, place) = self.find_entry(databases, cell)?;
        if Header::read(self.arena.memory(), cell).is_packed() {
            Conversion::Defragmented.reached(self.observers.snapshot.is_some());
        }
        let moved = self.arena.relocate(cell);
        SlotTable::replace(self.arena.memory_mut(), place, moved);
        self.after_relocation(cell, moved);
        if self.header(self.handle(moved)).has(VOLATILE) {
            self.databases[db.index()].volatile.replace(entry::position(self.arena.memory(), moved), moved);
        }
        self.stats.defrag.key_hits += 1;
        Some(())
    }

    fn move_table(&mut self, databases: &[Db], cell: u32) -> Option<()> {
        let (slot, hash) = self.presumed_key(SlotTable::first_handle(self.arena.memory(), cell)?)?;
        databases.iter().find_map(|db| {
            self.databases[db.index()].table_mut(slot, hash)?.relocate_from(&mut self.arena, cell).then_some(())
        })
    }

    /// Interprets a cell as an entry, and returns the slot and hash of its key. The cell may actually hold a table, because
    /// entries and tables share runs. The caller must verify the result by finding a reference to the cell.
    fn presumed_key(&self, cell: u32) -> Option<(usize, u64)> {
        let bytes = self.arena.memory().get(offset(cell)..).filter(|bytes| bytes.len() >= entry::HEADER)?;
        let header = Header::read(bytes, 0);
        let key = bytes.get(header.key_start()..header.value_start()).filter(|key| key.len() <= entry::LONGEST_KEY)?;
        if header.has(LONG_KEY) && u32::from_le_bytes(key.try_into().ok()?) as usize >= self.long_keys.places() {
            return None;
        }
        let key = key_at(bytes, &self.long_keys, 0);
        Some((Slot::of_key(key).index(), self.hasher.hash(key)))
    }

    /// Takes one step of a heap pass. Returns whether the pass continues.
    pub fn defrag_heap(&mut self, cursor: &mut HeapCursor, relocator: &mut Relocator) -> bool {
        let (end, mut keys) = (relocator.visited() + STEP, 0);
        while relocator.visited() + keys < end {
            keys += 1;
            let Some(line) = self.line_at(cursor) else {
                if cursor.indexes.index() >= self.databases() {
                    return self.objects.trim();
                }
                self.defrag_indexes(cursor, relocator);
                continue;
            };
            line.iter().for_each(|handle| self.prefetch_handle(*handle));
            while let Some(handle) = line.get(cursor.index) {
                let has_more = self.defrag_value(*handle, cursor.part, relocator);
                (cursor.index, cursor.part) =
                    if has_more { (cursor.index, cursor.part + 1) } else { (cursor.index + 1, 0) };
                keys += 1;
                if relocator.visited() + keys >= end {
                    return true;
                }
            }
            (cursor.line, cursor.index, cursor.part) = (cursor.line + 1, 0, 0);
        }
        true
    }

    fn defrag_indexes(&mut self, cursor: &mut HeapCursor, relocator: &mut Relocator) {
        let (db, part) = (cursor.indexes, cursor.part);
        if self.observers.fields.defrag(db, part, relocator) | self.observers.iids.defrag(db, part, relocator) {
            cursor.part += 1;
        } else {
            (cursor.indexes, cursor.part) = (db.next(), 0);
        }
    }

    /// Advances the cursor, if needed, to a *line* (hash table bucket) that exists, and returns the entries of that line.
    fn line_at(&self, cursor: &mut HeapCursor) -> Option<ArrayVec<u32, ENTRIES_PER_LINE>> {
        loop {
            let (db, start) = (cursor.db, HeapCursor::default());
            let database = self.databases.get(db.index())?;
            let mut tables = database.slot_tables(cursor.slot, cursor.share);
            if let Some((_, table)) = tables.next().filter(|(_, table)| cursor.line < table.lines()) {
                return Some(table.in_line(self.arena.memory(), cursor.line).map(|(_, handle)| handle).collect());
            }
            *cursor = match (tables.next(), database.next_slot(cursor.slot + 1)) {
                (Some((share, _)), _) => HeapCursor { db, slot: cursor.slot, share, ..start },
                (None, Some(slot)) => HeapCursor { db, slot, ..start },
                (None, None) => HeapCursor { db: db.next(), ..start },
            };
        }
    }

    fn defrag_value(&mut self, handle: u32, part: usize, relocator: &mut Relocator) -> bool {
        let (header, visited, (moved, _)) = (self.header(self.handle(handle)), relocator.visited(), relocator.moved());
        if header.has(LONG_KEY) {
            relocator.slice(self.long_keys.get_mut(entry::long_key_number(self.arena.memory(), handle, header)));
        }
        let Some(at) = self.outside(self.handle(handle)) else { return false };
        let has_more = self.objects.defrag(at, part, relocator);
        let number = self.objects.renumber(at);
        entry::value_part_mut(self.arena.memory_mut(), handle, header).copy_from_slice(&number.to_le_bytes());
        let (stats, hits) = (&mut self.stats.defrag, relocator.moved().0 - moved);
        stats.hits += hits;
        stats.misses += relocator.visited() - visited - hits;
        *(if hits > 0 { &mut stats.key_hits } else { &mut stats.key_misses }) += u64::from(part == 0);
        has_more
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::model_tests::store;
    use super::super::{Deadline, Progress};
    use super::*;

    pub fn defragment(store: &mut Store) {
        let (mut run, mut cursor, mut relocator) = Default::default();
        while store.defrag_arena(&mut run) | store.defrag_heap(&mut cursor, &mut relocator) {}
    }

    #[test]
    fn a_heap_pass_visits_the_index_of_field_ttls() {
        let (mut store, hasher) = store(2);
        let limits = Default::default();
        for number in 0..5000_u32 {
            let mut hash = crate::types::hash::Hash::new();
            hash.set(b"f", b"v", crate::types::EncodingConfig { limits: &limits, hasher });
            hash.set_deadline(b"f", 9, hasher);
            let object = crate::types::value::Object::Hash(hash);
            store.set_object(Db(1), &hasher.key(&number.to_le_bytes()), object, Deadline::Clear, 1);
        }
        assert!(store.used.heap == 0 && store.heap_usage().0 > 0);
        let (mut cursor, mut relocator) = Default::default();
        while store.defrag_heap(&mut cursor, &mut relocator) {}
        assert!(relocator.visited() > 5000 / 8, "{}", relocator.visited());
    }

    #[test]
    fn defrag_preserves_snapshot_and_expiry() {
        let snapshots = [false, true].map(|defragments| {
            let (mut store, hasher) = store(2);
            // Entries of 64 bytes share runs with tables. One slot has a split table, and some keys are long.
            let name = |n: u32| {
                format!("{}{n:011}", ["{a}", "{b}", "key", "key"][n as usize % 4].repeat(if n < 200 { 800 } else { 1 }))
            };
            for n in 0..12_000 {
                let value = vec![n as u8; if n % 7 == 0 { 3000 } else { 30 }];
                store.set_string(Db(n % 3 / 2), &hasher.key(name(n).as_bytes()), &value, Deadline::At(9), 1);
            }
            for n in (0..12_000).filter(|n| n % 5 > 0) {
                store.remove(Db(n % 3 / 2), &hasher.key(name(n).as_bytes()), 1);
            }
            let (mut snapshot, fragmented) = (Vec::new(), store.arena_fragmented());
            store.snapshot_begin(1, Default::default(), 1);
            store.flush_slot(Slot::of_key(b"b"));
            while store.snapshot_step(16_000, &mut snapshot).progress == Progress::More {
                store.reclaim(1);
                if defragments {
                    defragment(&mut store);
                }
            }
            if defragments {
                assert!(fragmented > 500_000 && store.stats.defrag.hits > 0);
                while store.reclaim(1) {}
                (0..100).for_each(|_| defragment(&mut store));
                assert_eq!((store.arena_fragmented(), store.heap_usage().1), (0, 0));
            }
            while store.expire_some(10, 100) | store.reclaim(1) {}
            assert_eq!(store.arena.live(), 0);
            snapshot
        });
        assert!(snapshots[0] == snapshots[1]);
    }
}
