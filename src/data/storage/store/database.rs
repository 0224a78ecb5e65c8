//! One logical database of one core: a table for each slot, and an index of the keys with a TTL.
//!
//! A database allocates nothing until its first write. It counts keys per group of slots, so that it can skip empty slots and
//! pick a random key without visiting every table.

use super::directory::Directory;
use super::expiry_index::ExpiryIndex;
use super::table::{ENTRIES_PER_LINE, Place, SlotTable, split_len};
use crate::store::cells::arena::Arena;
use crate::store::cells::slab::Slab;
use crate::store::split_table::Parts;
use coreslot_base::chunks::Chunks;
use coreslot_base::limits::SLOTS;
use coreslot_base::random::Random;

/// Slots in a group.
const GROUP: usize = 64;
const GROUPS: usize = SLOTS / GROUP;

/// The slot tables and expiry index of one logical database.
#[derive(Default)]
pub struct Database {
    /// A very large slot is split into several tables, which are stored in `divided`.
    tables: Directory,
    divided: Slab<Parts>,
    /// Keys in each group of slots.
    groups: Vec<u32>,
    /// Handles of the entries with a TTL. Each entry stores its position in this index.
    pub volatile: ExpiryIndex,
    len: usize,
    /// The average TTL in milliseconds, as estimated by active expiry.
    pub average_ttl: u64,
}

impl Database {
    /// Returns the number of keys, including expired keys that have not been deleted yet.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns the bytes of the expiry index. The directory is excluded: its size is bounded, and eviction cannot free it.
    pub fn bookkeeping(&self) -> usize {
        self.volatile.bytes()
    }

    /// Returns the table for `hash` in `slot`, if there is one.
    #[inline(always)]
    pub fn table(&self, slot: usize, hash: u64) -> Option<&SlotTable> {
        self.table_in(self.tables.get(slot)?, hash)
    }

    /// Like [`table`](Self::table), given the result of [`slot`](Self::slot).
    #[inline(always)]
    pub fn table_in<'d>(&'d self, table: &'d SlotTable, hash: u64) -> Option<&'d SlotTable> {
        if table.lines() == 0 { self.part(table, hash) } else { Some(table) }
    }

    /// Returns the table for `hash` in `slot`, mutably.
    pub fn table_mut(&mut self, slot: usize, hash: u64) -> Option<&mut SlotTable> {
        let table = self.tables.get_mut(slot)?;
        Some(table.parts().map_or(table, |number| self.divided.get_mut(number).part_mut(hash)))
    }

    #[cold]
    fn part(&self, table: &SlotTable, hash: u64) -> Option<&SlotTable> {
        table.parts().map(|number| self.divided.get(number).part(hash))
    }

    /// Returns a slot's element of the table array, so that the caller can prefetch it before calling [`table`](Self::table).
    #[inline(always)]
    pub fn slot(&self, slot: usize) -> Option<&SlotTable> {
        self.tables.get(slot)
    }

    /// Returns whether the elements of the table array are worth prefetching.
    #[inline(always)]
    pub fn has_many_slots(&self) -> bool {
        self.tables.is_large()
    }

    /// Returns the number of keys in a slot.
    pub fn slot_len(&self, slot: usize) -> usize {
        self.tables.get(slot).map_or(0, SlotTable::len)
    }

    /// Iterates over a slot's tables, starting at the one that covers `share`. A *share* is the 16 bits of a key's hash that
    /// select its table. Each table is returned with the first share that it covers. See
    /// [`split_table`](crate::store::split_table).
    pub fn slot_tables(&self, slot: usize, share: u16) -> impl Iterator<Item = (u16, SlotTable)> {
        let table = self.tables.get(slot);
        let parts = table.and_then(SlotTable::parts).map(|number| self.divided.get(number).from(share));
        let whole = if parts.is_none() { table.map(|table| (0, *table)) } else { None };
        whole.into_iter().chain(parts.into_iter().flatten())
    }

    /// Iterates over the handles of all entries in a slot.
    pub fn entries<'a>(&'a self, slot: usize, memory: &'a [u8]) -> impl Iterator<Item = u32> {
        self.slot_tables(slot, 0).flat_map(move |(_, table)| table.iter(memory))
    }

    /// Returns a histogram in which element `n` is the number of table lines (buckets) that hold `n` entries.
    pub fn line_counts(&self, memory: &[u8]) -> [u64; ENTRIES_PER_LINE + 1] {
        let mut counts = [0; ENTRIES_PER_LINE + 1];
        for slot in 0..self.groups.len() * GROUP {
            for (_, table) in self.slot_tables(slot, 0) {
                (0..table.lines()).for_each(|line| counts[table.in_line(memory, line).count()] += 1);
            }
        }
        counts
    }

    /// Adds an entry.
    pub fn insert(
        &mut self,
        arena: &mut Arena,
        slot: usize,
        hash: u64,
        handle: u32,
        rehash: impl Fn(&[u8], u32) -> u64,
    ) {
        self.make_groups();
        let table = self.tables.entry(slot, self.len);
        if table.len() < split_len() && table.parts().is_none() {
            table.insert(arena, hash, handle, rehash);
        } else {
            let number = table.parts().unwrap_or_else(|| self.divided.insert(Parts::of(*table)));
            self.divided.get_mut(number).insert(arena, hash, handle, rehash);
            *table = SlotTable::divided(number, table.len() + 1);
        }
        self.groups[slot / GROUP] += 1;
        self.len += 1;
    }

    #[inline(always)]
    fn make_groups(&mut self) {
        if self.groups.is_empty() {
            self.groups.resize(GROUPS, 0);
        }
    }

    /// Switches to the directory's dense form, which has the fastest lookups.
    #[inline(always)]
    pub fn make_dense(&mut self) {
        if !self.tables.is_dense() {
            self.tables.make_dense();
        }
    }

    /// Moves the tables of a non-empty slot to the database `to`, where the slot must be empty. Returns the moved tables. Their
    /// lines (buckets) are still in the source arena, so the caller must move those too.
    pub fn move_tables<'t>(&mut self, slot: usize, to: &'t mut Database) -> &'t mut [SlotTable] {
        let table = self.tables.entry(slot, self.len).detach();
        if self.tables.is_dense() {
            to.make_dense();
        }
        to.make_groups();
        self.groups[slot / GROUP] -= table.len() as u32;
        to.groups[slot / GROUP] += table.len() as u32;
        self.len -= table.len();
        to.len += table.len();
        let moved = to.tables.entry(slot, to.len);
        let Some(number) = table.parts() else {
            *moved = table;
            return std::slice::from_mut(moved);
        };
        let number = to.divided.insert(self.divided.remove(number));
        *moved = SlotTable::divided(number, table.len());
        to.divided.get_mut(number).tables_mut()
    }

    /// Removes an entry from its table, without freeing the entry's cell.
    pub fn remove(
        &mut self,
        arena: &mut Arena,
        slot: usize,
        hash: u64,
        place: Place,
        rehash: impl Fn(&[u8], u32) -> u64,
    ) {
        let table = self.tables.entry(slot, self.len);
        match table.parts() {
            None => table.remove(arena, hash, place, rehash),
            Some(number) => {
                let (parts, left) = (self.divided.get_mut(number), table.len() - 1);
                parts.remove(arena, hash, place, rehash);
                match parts.whole(left) {
                    None => *table = SlotTable::divided(number, left),
                    Some(whole) => {
                        *table = whole;
                        self.divided.remove(number);
                    }
                }
            }
        }
        self.groups[slot / GROUP] -= 1;
        self.len -= 1;
    }

    /// Removes and returns all tables of a slot.
    pub fn take_tables(&mut self, slot: usize) -> Vec<SlotTable> {
        let Some(table) = self.tables.get_mut(slot).filter(|table| table.len() > 0) else { return Vec::new() };
        self.groups[slot / GROUP] -= table.len() as u32;
        self.len -= table.len();
        match table.parts() {
            None => vec![table.detach()],
            Some(number) => {
                let parts = self.divided.remove(number);
                *table = parts.successor();
                parts.into_tables()
            }
        }
    }

    /// Consumes the database, and returns its tables and the handles in its expiry index. If `by_slot` is set, the tables start with one
    /// for each slot.
    pub fn into_parts(self, by_slot: bool) -> (Vec<SlotTable>, Chunks<u32>) {
        let mut tables = self.tables.into_tables(by_slot);
        let mut divided = self.divided;
        while let Some(parts) = divided.pop() {
            tables.extend(parts.into_tables());
        }
        (tables, self.volatile.into_handles())
    }

    /// Returns the first non-empty slot at or after `slot`.
    pub fn next_slot(&self, mut slot: usize) -> Option<usize> {
        while slot < self.groups.len() * GROUP {
            if self.groups[slot / GROUP] == 0 {
                slot = (slot / GROUP + 1) * GROUP;
            } else if self.slot_len(slot) == 0 {
                slot += 1;
            } else {
                return Some(slot);
            }
        }
        None
    }

    /// Returns a uniformly random entry.
    pub fn random(&self, memory: &[u8], random: &mut Random) -> Option<u32> {
        let mut entry = None;
        self.sample_adjacent(memory, random, 1, |handle| entry = Some(handle));
        entry
    }

    /// Visits up to `count` consecutive entries, starting at a random entry and wrapping around at the end of the database. Every
    /// entry is equally likely to be visited.
    pub(super) fn sample_adjacent(&self, memory: &[u8], random: &mut Random, count: usize, mut visit: impl FnMut(u32)) {
        let Some((mut slot, mut share, mut line, mut skipped)) = self.random_position(memory, random) else { return };
        let mut left = count.min(self.len);
        while left > 0 {
            for (_, table) in self.slot_tables(slot, std::mem::take(&mut share)) {
                for line in std::mem::take(&mut line)..table.lines() {
                    for (_, handle) in table.in_line(memory, line) {
                        if skipped > 0 {
                            skipped -= 1;
                            continue;
                        }
                        visit(handle);
                        left -= 1;
                        if left == 0 {
                            return;
                        }
                    }
                }
            }
            slot = self.next_slot(slot + 1).or_else(|| self.next_slot(0)).expect("the database has keys");
        }
    }

    /// Picks a random entry, and returns its position as `(slot, share, line, skip)`. `share` selects one of the slot's tables
    /// (see `slot_tables`). The entry is found by skipping `skip` entries from the start of `line` in that table.
    fn random_position(&self, memory: &[u8], random: &mut Random) -> Option<(usize, u16, usize, usize)> {
        if self.len == 0 {
            return None;
        }
        let mut rank = random.index(self.len);
        // Search blocks of 16 groups first, because summing a block takes only a few vector instructions.
        let (blocks, _) = self.groups.as_chunks::<16>();
        let block = blocks.iter().position(|groups| holds(&mut rank, groups.iter().sum::<u32>() as usize))?;
        let group = block * 16 + blocks[block].iter().position(|&keys| holds(&mut rank, keys as usize))?;
        let slot = (group * GROUP..).take(GROUP).find(|&slot| holds(&mut rank, self.slot_len(slot)))?;
        let (share, table) = self.slot_tables(slot, 0).find(|(_, table)| holds(&mut rank, table.len()))?;
        if table.lines() <= 2 {
            return Some((slot, share, 0, rank));
        }
        loop {
            // Try random positions until one is occupied. Tables are never nearly empty, so this takes few attempts.
            let (line, index) = (random.index(table.lines()), random.index(ENTRIES_PER_LINE));
            if let Some(rank) = table.in_line(memory, line).position(|(at, _)| at == index) {
                return Some((slot, share, line, rank));
            }
        }
    }
}

/// Returns whether `rank` falls within the next `keys` keys. If not, subtracts `keys` from it.
fn holds(rank: &mut usize, keys: usize) -> bool {
    let inside = *rank < keys;
    if !inside {
        *rank -= keys;
    }
    inside
}
