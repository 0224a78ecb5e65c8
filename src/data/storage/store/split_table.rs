//! Splits the table of a very large slot into parts, to bound the rebuild work of an insert or delete.
//!
//! ```text
//! shares (bits 32..48 of the hash)   0 ------- 0x4000 - 0x6000 - 0x8000 --------------- 0xffff
//! parts, each a SlotTable            |    0    |   1    |   2    |          3            |
//! ```
//!
//! Bits 32..48 of a key's hash are its *share*, and each part covers a range of shares. A full part is split at the midpoint of
//! its range, and two halves that have become small are merged. A part therefore always covers an aligned range of 2^n shares,
//! and its entries stay within that range. SCAN cursors and snapshots rely on this. They detect moved entries by a change in the
//! table's *generation* counter, so a new part has a higher generation than any previous part that started at the same share.
//!
//! Parts have different capacities, so that they do not all split at once: a growing slot has about one split per [`split_len`]
//! inserts. Only the core that holds the store accesses the parts.

use crate::store::cells::arena::Arena;
use crate::store::table::{Place, SlotTable, split_len};

/// Two *siblings* (the halves of one split) are merged when they have fewer entries than this in total. No part splits at such a
/// small size.
fn merge_len() -> usize {
    split_len() / 4
}

/// The number of distinct shares.
const SHARES: u32 = 1 << 16;

/// Returns the hash bits that select a part. They do not overlap the bits that a part uses to select a bucket and to tell its
/// entries apart.
#[inline]
pub fn share(hash: u64) -> u16 {
    (hash >> 32) as u16
}

/// The tables of a split slot, ordered by share. There is at least one table, except in `Parts::default()`, which only fills the
/// vacant positions of a `Slab<Parts>`.
#[derive(Default)]
pub struct Parts {
    /// The first share that each part covers, in ascending order starting at 0.
    starts: Vec<u16>,
    tables: Vec<SlotTable>,
}

impl Parts {
    /// Creates a split table with `table` as its only part.
    pub fn of(table: SlotTable) -> Parts {
        Parts { starts: vec![0], tables: vec![table] }
    }

    /// Returns the part that covers `hash`.
    pub fn part(&self, hash: u64) -> &SlotTable {
        &self.tables[self.index(share(hash))]
    }

    /// Returns the part that covers `hash`, mutably.
    pub fn part_mut(&mut self, hash: u64) -> &mut SlotTable {
        let index = self.index(share(hash));
        &mut self.tables[index]
    }

    /// Iterates over the parts, each with its first share, starting at the part that covers `share`.
    pub fn from(&self, share: u16) -> impl Iterator<Item = (u16, SlotTable)> {
        let parts = self.starts.iter().copied().zip(self.tables.iter().copied());
        parts.skip(self.index(share))
    }

    /// Returns an empty table with a later generation than every part.
    pub fn successor(&self) -> SlotTable {
        let mut table = SlotTable::default();
        self.tables.iter().for_each(|part| table.follow(part));
        table.detach();
        table
    }

    /// Returns the tables, mutably.
    pub fn tables_mut(&mut self) -> &mut [SlotTable] {
        &mut self.tables
    }

    /// The tables.
    pub fn into_tables(self) -> Vec<SlotTable> {
        self.tables
    }

    /// Inserts an entry, which must not be present.
    pub fn insert(&mut self, arena: &mut Arena, hash: u64, handle: u32, rehash: impl Fn(&[u8], u32) -> u64) {
        let part = self.index(share(hash));
        if self.tables[part].len() >= part_capacity(self.starts[part]) {
            self.split(part, arena, &rehash);
        }
        let part = self.index(share(hash));
        self.tables[part].insert(arena, hash, handle, rehash);
    }

    /// Removes the entry with `hash` at `place`.
    pub fn remove(&mut self, arena: &mut Arena, hash: u64, place: Place, rehash: impl Fn(&[u8], u32) -> u64) {
        let part = self.index(share(hash));
        self.tables[part].remove(arena, hash, place, &rehash);
        if let Some(first) = self.sibling(part).map(|other| part.min(other))
            && self.tables[first].len() + self.tables[first + 1].len() < merge_len()
        {
            self.merge(first, arena, rehash);
        }
    }

    /// Returns a single table with all `len` entries, if the slot no longer needs to be split.
    pub fn whole(&self, len: usize) -> Option<SlotTable> {
        match self.tables.as_slice() {
            [table] => (len < merge_len()).then_some(*table),
            _ if len == 0 => Some(self.successor()),
            _ => None,
        }
    }

    fn index(&self, share: u16) -> usize {
        self.starts.partition_point(|&start| start <= share) - 1
    }

    /// Returns the number of shares that a part covers.
    fn width(&self, part: usize) -> u32 {
        self.starts.get(part + 1).map_or(SHARES, |&start| u32::from(start)) - u32::from(self.starts[part])
    }

    /// Returns a part's sibling, unless the sibling has been split further.
    fn sibling(&self, part: usize) -> Option<usize> {
        let width = self.width(part);
        let is_second = u32::from(self.starts[part]) & width != 0;
        let other = if is_second { part - 1 } else { part + 1 };
        (width < SHARES && self.width(other) == width).then_some(other)
    }

    #[cold]
    fn split(&mut self, part: usize, arena: &mut Arena, rehash: impl Fn(&[u8], u32) -> u64) {
        let width = self.width(part);
        if width == 1 {
            // All entries have the same share, so the part grows instead.
            return;
        }
        let middle = (u32::from(self.starts[part]) + width / 2) as u16;
        let mut entries = Vec::with_capacity(self.tables[part].len());
        self.tables[part].drain(arena, rehash, &mut entries);
        entries.sort_unstable_by_key(|(hash, _)| share(*hash) >= middle);
        let (low, high) = entries.split_at(entries.partition_point(|(hash, _)| share(*hash) < middle));
        // `drain` has emptied the table and advanced its generation. Copy it, so that both halves are newer than the old part.
        let mut second = self.tables[part];
        self.tables[part].fill(arena, low.iter().copied());
        second.fill(arena, high.iter().copied());
        self.starts.insert(part + 1, middle);
        self.tables.insert(part + 1, second);
    }

    /// Merges a part with the next one.
    #[cold]
    fn merge(&mut self, part: usize, arena: &mut Arena, rehash: impl Fn(&[u8], u32) -> u64) {
        let mut entries = Vec::with_capacity(merge_len());
        self.starts.remove(part + 1);
        let mut second = self.tables.remove(part + 1);
        self.tables[part].drain(arena, &rehash, &mut entries);
        second.drain(arena, &rehash, &mut entries);
        self.tables[part].follow(&second);
        self.tables[part].fill(arena, entries.iter().copied());
    }
}

/// Returns the capacity of the part that begins at `start`. Capacities are spread evenly between `split_len() / 2` and `split_len()`.
fn part_capacity(start: u16) -> usize {
    split_len() - ((split_len() / 2 * start.reverse_bits() as usize) >> 16)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::database::Database;
    use coreslot_base::random::Random;
    use proptest::prelude::*;
    use std::collections::HashSet;

    const SLOT: usize = 5;

    /// How much the hashes of the synthetic handles collide.
    #[derive(Clone, Copy, Debug)]
    enum Alike {
        Not,
        /// They fall into only two shares.
        Mostly,
        /// They all have the same share.
        InTheirShare,
    }

    fn hash(handle: u32, alike: Alike) -> u64 {
        let hash = u64::from(handle).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        match alike {
            Alike::Not => hash,
            Alike::Mostly => hash & !0xfffe_0000_0000,
            Alike::InTheirShare => hash & 0xffff_0000_ffff_ffff,
        }
    }

    /// A single-slot database and its reference model. Handles serve as keys and refer to no entries.
    struct Checked {
        arena: Arena,
        database: Database,
        model: HashSet<u32>,
        alike: Alike,
    }

    impl Checked {
        fn new(alike: Alike) -> Checked {
            Checked { arena: Arena::new(), database: Database::default(), model: HashSet::new(), alike }
        }

        fn set(&mut self, handle: u32, present: bool) {
            let (alike, hash) = (self.alike, hash(handle, self.alike));
            let rehash = |_: &[u8], handle| self::hash(handle, alike);
            let table = self.database.table(SLOT, hash);
            let found = table.and_then(|table| table.find(self.arena.memory(), hash, |other| other == handle));
            assert_eq!(found.is_some(), self.model.contains(&handle));
            match (found, present) {
                (None, true) => self.database.insert(&mut self.arena, SLOT, hash, handle, rehash),
                (Some((place, _)), false) => self.database.remove(&mut self.arena, SLOT, hash, place, rehash),
                _ => {}
            }
            if present {
                self.model.insert(handle)
            } else {
                self.model.remove(&handle)
            };
        }

        fn parts(&self) -> Vec<(u16, SlotTable)> {
            self.database.slot_tables(SLOT, 0).filter(|(_, table)| table.len() > 0).collect()
        }

        fn check(&self) {
            let entries: Vec<u32> = self.database.entries(SLOT, self.arena.memory()).collect();
            assert_eq!(entries.len(), self.model.len());
            assert_eq!(entries.into_iter().collect::<HashSet<_>>(), self.model);
            assert_eq!((self.database.slot_len(SLOT), self.database.len()), (self.model.len(), self.model.len()));
            let parts = self.parts();
            assert!(parts.is_sorted_by_key(|(start, _)| *start));
            for (number, (start, table)) in parts.iter().enumerate() {
                let end = parts.get(number + 1).map_or(SHARES, |(next, _)| u32::from(*next));
                let within = |handle| (u32::from(*start)..end).contains(&u32::from(share(hash(handle, self.alike))));
                assert!(table.iter(self.arena.memory()).all(within));
            }
        }
    }

    fn alike() -> impl Strategy<Value = Alike> {
        prop_oneof![4 => Just(Alike::Not), 1 => Just(Alike::Mostly), 1 => Just(Alike::InTheirShare)]
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: if cfg!(miri) { 1 } else { 64 }, ..Default::default() })]
        #[test]
        fn split_slot_behaves_as_a_set(
            steps in prop::collection::vec((any::<bool>(), 1..3000_u32, 0..600_u32), 1..20),
            alike in alike(),
        ) {
            let mut checked = Checked::new(alike);
            for (present, first, count) in steps {
                (first..first + count).for_each(|handle| checked.set(handle, present));
                checked.check();
            }
            let left: Vec<u32> = checked.model.iter().copied().collect();
            left.into_iter().for_each(|handle| checked.set(handle, false));
            checked.check();
            prop_assert_eq!((checked.arena.live(), checked.parts().len()), (0, 0));
        }
    }

    #[test]
    fn parts_stay_small_and_splits_are_staggered() {
        let mut checked = Checked::new(Alike::Not);
        let (mut before, mut last, mut runs) = (1, 0, 0);
        for handle in 1..if cfg!(miri) { 500 } else { 64 * split_len() as u32 } {
            checked.set(handle, true);
            let parts = checked.parts().len();
            assert!(parts <= before + 1, "one insert splits one part");
            if parts > before {
                // Count splits in close succession.
                runs = if handle - last < 5 { runs + 1 } else { 0 };
                assert!(runs < 8, "{runs} at {handle}");
                (before, last) = (parts, handle);
            }
        }
        assert!(checked.parts().iter().all(|(_, table)| table.len() <= split_len()));
        checked.check();
    }

    #[test]
    fn random_reaches_every_entry_of_split_slot() {
        let mut checked = Checked::new(Alike::Not);
        let keys = 2 * split_len() as u32;
        (1..=keys).for_each(|handle| checked.set(handle, true));
        let mut random = Random::new(1);
        let mut drawn = HashSet::new();
        for _ in 0..if cfg!(miri) { 10 } else { keys * 20 } {
            drawn.extend(checked.database.random(checked.arena.memory(), &mut random));
        }
        assert!(cfg!(miri) || drawn.len() as u32 == keys);
    }

    #[test]
    fn take_tables_returns_all_and_advances_generation() {
        let mut checked = Checked::new(Alike::Not);
        (1..=4 * split_len() as u32).for_each(|handle| checked.set(handle, true));
        let newest = checked.parts().iter().map(|(_, table)| table.generation()).max();
        let tables = checked.database.take_tables(SLOT);
        assert_eq!(tables.iter().map(SlotTable::len).sum::<usize>(), 4 * split_len());
        checked.model.clear();
        checked.set(1, true);
        assert!(checked.parts()[0].1.generation() > newest.unwrap());
    }
}
