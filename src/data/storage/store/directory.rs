//! Finds the table of a slot in one database.
//!
//! An array of all slots takes 256 KiB per database, so a small database uses a hash map instead.
//!
//! **Invariant:** a table keeps its content and generation when the form changes, so SCAN cursors and snapshots are unaffected.

use super::table::SlotTable;
use coreslot_base::hash::HashMap;
use coreslot_base::limits::SLOTS;

/// The number of keys, or of slots ever used, from which the array is worth its size.
const DENSE_FROM: usize = 4096;

/// At least one of the fields is empty.
#[derive(Default)]
pub(super) struct Directory {
    dense: Vec<SlotTable>,
    sparse: HashMap<u16, SlotTable>,
}

impl Directory {
    #[inline(always)]
    pub fn get(&self, slot: usize) -> Option<&SlotTable> {
        self.dense.get(slot).or_else(|| self.get_sparse(slot))
    }

    #[cold]
    #[inline(never)]
    fn get_sparse(&self, slot: usize) -> Option<&SlotTable> {
        self.sparse.get(&(slot as u16))
    }

    #[inline(always)]
    pub fn get_mut(&mut self, slot: usize) -> Option<&mut SlotTable> {
        self.dense.get_mut(slot).or_else(|| self.sparse.get_mut(&(slot as u16)))
    }

    /// Returns a slot's table, and creates it if necessary. `keys` is the size of the database.
    #[inline(always)]
    pub fn entry(&mut self, slot: usize, keys: usize) -> &mut SlotTable {
        if slot < self.dense.len() { &mut self.dense[slot] } else { self.sparse_entry(slot, keys) }
    }

    #[cold]
    fn sparse_entry(&mut self, slot: usize, keys: usize) -> &mut SlotTable {
        if keys.max(self.sparse.len()) < DENSE_FROM {
            return self.sparse.entry(slot as u16).or_default();
        }
        self.make_dense();
        &mut self.dense[slot]
    }

    #[inline(always)]
    pub fn is_dense(&self) -> bool {
        !self.dense.is_empty()
    }

    #[cold]
    pub fn make_dense(&mut self) {
        if !self.is_dense() {
            self.dense = SlotTable::empty_array(SLOTS);
        }
        std::mem::take(&mut self.sparse).into_iter().for_each(|(slot, table)| self.dense[usize::from(slot)] = table);
    }

    /// Returns all tables. They are indexed by slot only in the dense form.
    pub fn into_tables(mut self) -> Vec<SlotTable> {
        let mut sparse = Vec::from_iter(self.sparse);
        sparse.sort_unstable_by_key(|(slot, _)| *slot);
        self.dense.extend(sparse.into_iter().map(|(_, table)| table));
        self.dense
    }
}
