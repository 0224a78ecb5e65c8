//! Finds the table of a slot in one database.
//!
//! A core owns scattered *stripes* of consecutive slots. The dense form holds the tables of only the stripes in use, and an index of all
//! stripes. That takes 8 KiB per database and core, so a small database uses a hash map instead.
//!
//! **Invariant:** a table keeps its content and generation when the form changes, so SCAN cursors and snapshots are unaffected.

use super::table::SlotTable;
use coreslot_base::hash::HashMap;
use coreslot_base::limits::SLOTS;

/// The number of keys, or of slots ever used, from which the index is worth its size.
const DENSE_FROM: usize = 1024;
/// The slots whose tables share a cache line.
const STRIPE: usize = 4;
/// Up to this many stripes are likely to be in the CPU cache.
const CACHED_STRIPES: usize = 512;

#[derive(Clone, Copy, Default)]
#[repr(align(64))]
struct Stripe([SlotTable; STRIPE]);

/// Either `index` and `stripes` are empty, or `sparse` is.
#[derive(Default)]
pub(super) struct Directory {
    /// Each stripe's position in `stripes`. Position 0 holds empty tables, and stands for all unused stripes.
    index: Vec<u16>,
    stripes: Vec<Stripe>,
    sparse: HashMap<u16, SlotTable>,
}

impl Directory {
    #[inline(always)]
    pub fn get(&self, slot: usize) -> Option<&SlotTable> {
        match self.index.get(slot / STRIPE) {
            Some(position) => Some(&self.stripes[usize::from(*position)].0[slot % STRIPE]),
            None => self.get_sparse(slot),
        }
    }

    /// Returns whether the tables take so much memory that they are worth prefetching.
    #[inline(always)]
    pub fn is_large(&self) -> bool {
        self.stripes.len() > CACHED_STRIPES
    }

    #[cold]
    #[inline(never)]
    fn get_sparse(&self, slot: usize) -> Option<&SlotTable> {
        self.sparse.get(&(slot as u16))
    }

    #[inline(always)]
    pub fn get_mut(&mut self, slot: usize) -> Option<&mut SlotTable> {
        match self.index.get(slot / STRIPE) {
            Some(0) => None,
            Some(position) => Some(&mut self.stripes[usize::from(*position)].0[slot % STRIPE]),
            None => self.sparse.get_mut(&(slot as u16)),
        }
    }

    /// Returns a slot's table, and creates it if necessary. `keys` is the size of the database.
    #[inline(always)]
    pub fn entry(&mut self, slot: usize, keys: usize) -> &mut SlotTable {
        match self.index.get(slot / STRIPE) {
            Some(position @ 1..) => &mut self.stripes[usize::from(*position)].0[slot % STRIPE],
            _ => self.rare_entry(slot, keys),
        }
    }

    #[cold]
    fn rare_entry(&mut self, slot: usize, keys: usize) -> &mut SlotTable {
        if !self.is_dense() && keys.max(self.sparse.len()) < DENSE_FROM {
            return self.sparse.entry(slot as u16).or_default();
        }
        self.make_dense();
        let position = &mut self.index[slot / STRIPE];
        if *position == 0 {
            *position = self.stripes.len() as u16;
            self.stripes.push(Stripe::default());
        }
        &mut self.stripes[usize::from(*position)].0[slot % STRIPE]
    }

    #[inline(always)]
    pub fn is_dense(&self) -> bool {
        !self.index.is_empty()
    }

    #[cold]
    pub fn make_dense(&mut self) {
        if self.is_dense() {
            return;
        }
        self.index = vec![0; SLOTS / STRIPE];
        // Untouched pages take no memory.
        self.stripes = Vec::with_capacity(SLOTS / STRIPE + 1);
        self.stripes.push(Stripe::default());
        for (slot, table) in std::mem::take(&mut self.sparse) {
            *self.entry(slot.into(), 0) = table;
        }
    }

    /// Returns all tables, in the order of their slots. If `by_slot` is set, each slot's table is at the slot's index.
    pub fn into_tables(mut self, by_slot: bool) -> Vec<SlotTable> {
        if by_slot {
            self.make_dense();
        }
        let mut sparse = Vec::from_iter(self.sparse);
        sparse.sort_unstable_by_key(|(slot, _)| *slot);
        let positions = self.index.iter().filter(|position| by_slot || **position != 0);
        let dense = positions.flat_map(|position| self.stripes[usize::from(*position)].0);
        dense.chain(sparse.into_iter().map(|(_, table)| table)).collect()
    }
}
