//! Finds the members of a large object by name.

use coreslot_base::hash::RandomState;
use coreslot_base::heap::{Relocator, rounded, rounded_arc};
use hashbrown::HashTable;
use std::hash::BuildHasher;
use std::sync::Arc;

/// The members per table in a new index. A change to a clone copies one table.
const PER_TABLE: usize = 1024;

/// Maps a member's name to its index. Methods get the names from `name_of`.
#[derive(Clone, Debug)]
pub struct NameIndex {
    tables: Vec<Arc<HashTable<u32>>>,
    hasher: RandomState,
    table_bytes: usize,
}

impl NameIndex {
    pub fn with_capacity(members: usize) -> NameIndex {
        let count = members.div_ceil(PER_TABLE).next_power_of_two();
        let tables = Vec::from_iter((0..count).map(|_| Arc::new(HashTable::with_capacity(members / count))));
        NameIndex { table_bytes: count * rounded(tables[0].allocation_size()), tables, hasher: RandomState::default() }
    }

    /// Returns whether the tables are neither too large nor too sparse for this many members.
    pub fn suits(&self, members: usize) -> bool {
        (self.table_bytes / 48..8 * PER_TABLE * self.tables.len()).contains(&members)
    }

    pub fn heap_bytes(&self) -> usize {
        rounded_arc(size_of::<Self>())
            + self.tables.len() * (size_of::<usize>() + rounded_arc(size_of::<HashTable<u32>>()))
            + self.table_bytes
    }

    fn locate(&self, name: &[u8]) -> (usize, u64) {
        let hash = self.hasher.hash_one(name);
        ((hash >> 24) as usize & (self.tables.len() - 1), hash)
    }

    pub fn find<'n>(&self, name: &[u8], name_of: impl Fn(usize) -> &'n [u8]) -> Option<usize> {
        let (table, hash) = self.locate(name);
        self.tables[table].find(hash, |index| name_of(*index as usize) == name).map(|index| *index as usize)
    }

    pub fn insert<'n>(&mut self, name: &[u8], index: usize, name_of: impl Fn(usize) -> &'n [u8]) {
        let (table, hash) = self.locate(name);
        let table = Arc::make_mut(&mut self.tables[table]);
        self.table_bytes -= rounded(table.allocation_size());
        table.insert_unique(hash, index as u32, |other| self.hasher.hash_one(name_of(*other as usize)));
        self.table_bytes += rounded(table.allocation_size());
    }

    pub fn remove(&mut self, name: &[u8], index: usize) {
        let (table, hash) = self.locate(name);
        Arc::make_mut(&mut self.tables[table])
            .find_entry(hash, |it| *it as usize == index)
            .expect("every member is indexed")
            .remove();
    }

    /// Renumbers the members from index `from` on, so that they start at `to`.
    pub fn shift(&mut self, from: u32, to: u32) {
        let all = self.tables.iter_mut().flat_map(|table| Arc::make_mut(table).iter_mut());
        all.filter(|index| **index >= from).for_each(|index| *index = *index - from + to);
    }

    pub fn defrag(&mut self, relocator: &mut Relocator) {
        relocator.vec(&mut self.tables);
        for table in &mut self.tables {
            if let Some(table) = relocator.arc(table) {
                relocator.table(table);
            }
        }
    }
}
