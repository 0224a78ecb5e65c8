//! Moves a slot to another core's store, preserving TTLs, LRU and LFU data, watches, tracking and SCAN cursors.
//!
//! Large collections, long strings and long keys change owner without a copy. Entries and hash tables are copied, because they are in
//! the store's arena, which also holds its other slots and so cannot change owner.

use super::Store;
use super::cells::arena::offset;
use super::entry::{self, LONG_KEY, VOLATILE};
use super::table::SlotTable;
use coreslot_base::ids::Db;
use coreslot_base::prefetch::prefetch;
use coreslot_base::simulation::Conversion;
use coreslot_slot::Slot;

/// The prefetch distance, in entries.
const PREFETCH_DISTANCE: usize = 8;

impl Store {
    /// Returns whether slots can move into or out of this store now.
    pub fn can_transfer(&self) -> bool {
        self.observers.snapshot.is_none() && self.observers.hidden.is_none() && !self.has_ready()
    }

    /// Returns how many keys a slot has in all databases.
    pub fn slot_size(&self, slot: Slot) -> usize {
        self.databases.iter().map(|database| database.slot_len(slot.index())).sum()
    }

    /// Moves a slot's keys and tracking entries to `to`, where the slot must be empty.
    pub fn give_slot(&mut self, slot: Slot, to: &mut Store) {
        for db in Db::all(self.databases()) {
            if self.slot_len(db, slot) == 0 {
                continue;
            }
            let mut entries = Vec::with_capacity(self.slot_len(db, slot));
            for table in self.databases[db.index()].move_tables(slot.index(), &mut to.databases[db.index()]) {
                table.move_lines(&mut self.arena, &mut to.arena);
                entries.extend(table.places(to.arena.memory()));
            }
            for (index, (place, handle)) in entries.iter().enumerate() {
                if let Some((_, later)) = entries.get(index + PREFETCH_DISTANCE) {
                    prefetch(&self.arena.memory()[offset(*later)]);
                }
                let moved = self.move_entry(db, *handle, to);
                SlotTable::replace(to.arena.memory_mut(), *place, moved);
            }
        }
        self.after_slot_move(slot, to);
    }

    /// Moves an entry; returns its handle in the other store.
    fn move_entry(&mut self, db: Db, handle: u32, to: &mut Store) -> u32 {
        let header = self.header(self.handle(handle));
        let moved = to.arena.allocate(header.class());
        let cell = &mut to.arena.memory_mut()[offset(moved)..][..header.size()];
        cell.copy_from_slice(&self.arena.memory()[offset(handle)..][..header.size()]);
        let mut heap = 0;
        if let Some(at) = self.outside(self.handle(handle)) {
            let object = self.objects.remove(at);
            heap += object.heap_bytes();
            cell[header.value_start()..][..entry::NUMBER].copy_from_slice(&to.objects.insert(object).to_le_bytes());
        }
        if header.is_packed() {
            Conversion::Transferred.reached(false);
            to.packing.note_packed();
        }
        if header.has(LONG_KEY) {
            let key = self.long_keys.remove(entry::long_key_number(self.arena.memory(), handle, header));
            heap += key.len();
            cell[header.key_start()..][..entry::NUMBER].copy_from_slice(&to.long_keys.insert(key).to_le_bytes());
        }
        self.used.heap -= heap;
        to.used.heap += heap;
        if header.has(VOLATILE) {
            self.remove_volatile(db, handle);
            to.add_volatile(db, moved);
            to.write_expiry(db, moved, entry::deadline(self.arena.memory(), handle));
        }
        self.arena.free(handle, header.class());
        moved
    }
}
