//! The hash table of one slot. It maps a key's hash to the handle of its entry, usually with one cache miss.
//!
//! ```text
//! line (64 bytes, one cache line)
//!   0..20   ten tags: the upper 16 bits of the entries' hashes
//!   20..24  bits 0..10: occupancy bitmap; bits 16..24: overflow count (saturates at 255)
//!   24..64  ten handles
//! ```
//!
//! A table is an array of buckets, called *lines*, in the [arena](crate::store::cells::arena). An entry's hash selects its
//! *home* line. If that line is full, the entry goes into the next line with room, and increments the overflow count of each line
//! that it skips. A lookup stops at a line whose count is zero. In tables of up to [`TAGGED`] lines, the tag determines the home
//! line, so a resize does not have to read and rehash the keys. Tables grow by only an eighth at a time, to save memory. The
//! frequent resizes are cheap, because each copies only a few lines. A table that outgrows `TAGGED` lines is split
//! ([`split_table`](crate::store::split_table)), unless hash collisions prevent it.
//!
//! A table's first two entries need only the first half of a line, so its first cell has that size. The other half belongs to
//! another cell: it is read but masked by the occupancy bitmap, and never written.
//!
//! Entries keep their positions until a resize rebuilds the table and increments its *generation* counter. SCAN cursors rely on
//! this. An insertion may relocate the whole table out of a sparsely used arena run, which changes no positions. Only the core
//! that holds the store accesses its tables.

use crate::store::cells::arena::{Arena, GRANULE, RUN, cell_size, class_of, offset};
use coreslot_base::prefetch::prefetch;
use coreslot_base::simulation::Threshold;
use wide::i16x16;

/// Approximate table overhead per entry, in bytes.
pub const BYTES_PER_ENTRY: usize = 8;
/// The maximum number of entries in a line.
pub const ENTRIES_PER_LINE: usize = 10;

const LINE: usize = 64;
type Line = [u8; LINE];
const HANDLES: usize = 24;
const META: usize = 20;
/// The size of a table's first cell, and the entries that it holds.
const HALF_LINE: usize = LINE / 2;
const HALF_ENTRIES: usize = (HALF_LINE - HANDLES) / 4;
const OCCUPANCY_MASK: u32 = (1 << ENTRIES_PER_LINE) - 1;
const OVERFLOW_SHIFT: u32 = 16;
/// The value at which an overflow count saturates.
const MAX_OVERFLOW: u32 = 255;

/// The number of lines in an arena run. In tables of up to this many lines, the tag alone selects the home line. That uses at
/// most 8 of the tag's 16 bits, so the other 8 still distinguish the entries of a line.
pub const TAGGED: usize = RUN / LINE;

/// Returns the number of entries at which a table is [split](crate::store::split_table): the capacity of `TAGGED` lines.
#[inline(always)]
pub fn split_len() -> usize {
    const { assert!(Threshold::TableSplit.standard() as usize == capacity(TAGGED)) };
    Threshold::TableSplit.get()
}

/// An insertion moves a table out of a sparse run only if the table has at least this many lines. Tables outgrow their cells at
/// different times, so without these moves a few remaining tables would keep mostly empty runs allocated.
const MIN_COMPACTED_LINES: usize = 4;

/// The prefetch distance, in lines, when entries are read for rehashing.
const PREFETCH_DISTANCE: usize = 3;

const _: () = assert!(META + 4 == HANDLES && HANDLES + 4 * ENTRIES_PER_LINE == LINE && 2 * ENTRIES_PER_LINE <= META);
const _: () = assert!(LINE.is_multiple_of(GRANULE));

/// An open-addressing hash table of entry handles. An empty table uses no arena memory.
#[derive(Clone, Copy, Default)]
pub struct SlotTable {
    /// The arena handle of the table's first line.
    at: u32,
    lines: u32,
    len: u32,
    generation: u32,
}

/// The position of a handle in a table. Valid until the table changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// The line's offset in the arena, in granules.
    line: u32,
    index: u32,
}

/// The home line of a hash, and the tag to look for there.
#[derive(Clone, Copy)]
pub struct Probe<'m> {
    line: &'m Line,
    tag: u16,
}

impl Probe<'_> {
    /// Returns the first entry in the home line with a matching tag. Keys are not compared, so it may be the wrong entry.
    #[inline(always)]
    pub fn guess(self) -> Option<u32> {
        let candidates = matching(self.line, self.tag) & meta(self.line);
        (candidates != 0).then(|| handle_at(self.line, candidates.trailing_zeros()))
    }
}

impl SlotTable {
    /// Returns the number of entries.
    #[inline(always)]
    pub fn len(&self) -> usize {
        self.len as usize
    }

    /// Returns the number of lines.
    pub fn lines(&self) -> usize {
        self.lines as usize
    }

    /// Returns the generation, a counter that changes whenever entries move to other positions in the table.
    pub fn generation(&self) -> u32 {
        self.generation
    }

    /// Finds the entry with `hash` that satisfies `is_match`.
    #[inline(always)]
    pub fn find(&self, memory: &[u8], hash: u64, mut is_match: impl FnMut(u32) -> bool) -> Option<(Place, u32)> {
        let lines = self.all(memory);
        let mut line = home(hash, lines.len());
        for _ in 0..lines.len() {
            let content = &lines[line];
            let meta = meta(content);
            let mut candidates = matching(content, tag(hash)) & meta;
            while candidates != 0 {
                let index = candidates.trailing_zeros();
                let handle = handle_at(content, index);
                if is_match(handle) {
                    return Some((self.place(line, index), handle));
                }
                candidates &= candidates - 1;
            }
            if meta >> OVERFLOW_SHIFT == 0 {
                break;
            }
            line = next(line, lines.len());
        }
        None
    }

    /// Prefetches the home line of `hash`, and returns it without reading it.
    #[inline(always)]
    pub fn probe<'m>(&self, memory: &'m [u8], hash: u64) -> Option<Probe<'m>> {
        let line = memory.get(offset(self.at) + home(hash, self.lines()) * LINE..)?.first_chunk()?;
        prefetch(line);
        Some(Probe { line, tag: tag(hash) })
    }

    /// Inserts an entry, which must not be present. `rehash` computes the hash of an existing entry.
    pub fn insert(&mut self, arena: &mut Arena, hash: u64, handle: u32, rehash: impl Fn(&[u8], u32) -> u64) {
        if self.lines == 0 {
            self.at = arena.allocate(class_of(HALF_LINE));
            (self.lines, self.generation) = (1, self.generation.wrapping_add(1));
            self.all_mut(arena.memory_mut())[0][..HALF_LINE].fill(0);
        } else if self.len() == HALF_ENTRIES && arena.class_at(self.at) == class_of(HALF_LINE) {
            let half = std::mem::replace(&mut self.at, reserve(arena, 1).0);
            arena.memory_mut().copy_within(offset(half)..offset(half) + HALF_LINE, offset(self.at));
            release(arena, half, 1);
        } else if self.len() >= capacity(self.lines()) {
            self.rebuild(arena, self.lines() + (self.lines() / 8).max(1), rehash);
        } else if (MIN_COMPACTED_LINES..TAGGED).contains(&self.lines()) {
            self.at = arena.compact(self.at);
        }
        put(self.all_mut(arena.memory_mut()), hash, handle);
        self.len += 1;
    }

    /// Removes the entry with `hash` at `place`.
    pub fn remove(&mut self, arena: &mut Arena, hash: u64, place: Place, rehash: impl Fn(&[u8], u32) -> u64) {
        let target = offset(place.line - self.at) / LINE;
        let lines = self.all_mut(arena.memory_mut());
        let kept = meta(&lines[target]) & !(1 << place.index);
        set_meta(&mut lines[target], kept);
        let mut line = home(hash, lines.len());
        while line != target {
            let meta = meta(&lines[line]);
            if meta >> OVERFLOW_SHIFT != MAX_OVERFLOW {
                set_meta(&mut lines[line], meta - (1 << OVERFLOW_SHIFT));
            }
            line = next(line, lines.len());
        }
        self.len -= 1;
        if self.len == 0 {
            self.clear(arena);
        } else if self.lines > 1 && self.len() < self.lines() * 3 {
            self.rebuild(arena, self.len().div_ceil(6), rehash);
        }
    }

    /// Replaces the handle at `place`. The new entry must have the same hash.
    #[inline]
    pub fn replace(memory: &mut [u8], place: Place, handle: u32) {
        let at = offset(place.line) + HANDLES + 4 * place.index as usize;
        memory[at..at + 4].copy_from_slice(&handle.to_le_bytes());
    }

    /// Moves the lines unchanged to another arena. Entries keep their positions; the caller must replace their handles.
    pub fn move_lines(&mut self, from: &mut Arena, to: &mut Arena) {
        let old = *self;
        self.at = match self.lines() {
            0 => return,
            lines @ 1..=TAGGED => reserve(to, lines).0,
            lines => to.allocate_runs(lines / TAGGED),
        };
        self.all_mut(to.memory_mut()).copy_from_slice(old.all(from.memory()));
        release(from, old.at, old.lines());
    }

    /// If the table is stored in `cell`, moves it to another cell and returns true. Entries keep their order.
    pub fn relocate_from(&mut self, arena: &mut Arena, cell: u32) -> bool {
        let is_there = self.lines > 0 && self.at == cell;
        if is_there {
            self.at = arena.relocate(cell);
        }
        is_there
    }

    /// Reads `cell` as the lines of a table and returns the first handle, which is arbitrary if the cell holds no table.
    pub fn first_handle(memory: &[u8], cell: u32) -> Option<u32> {
        let line =
            memory[offset(cell)..].as_chunks().0.iter().take(TAGGED).find(|line| meta(line) & OCCUPANCY_MASK != 0)?;
        Some(handle_at(line, meta(line).trailing_zeros()))
    }

    /// All entries, each with its place.
    pub fn places(&self, memory: &[u8]) -> impl Iterator<Item = (Place, u32)> {
        (0..self.lines()).flat_map(move |line| {
            self.in_line(memory, line).map(move |(index, handle)| (self.place(line, index as u32), handle))
        })
    }

    /// Empties the table and frees its lines, but not its entries.
    pub fn clear(&mut self, arena: &mut Arena) {
        let lines = self.detach();
        release(arena, lines.at, lines.lines());
    }

    /// Removes all entries, and appends them to `out` as (hash, handle) pairs.
    pub fn drain(&mut self, arena: &mut Arena, rehash: impl Fn(&[u8], u32) -> u64, out: &mut Vec<(u64, u32)>) {
        let memory = arena.memory();
        (0..PREFETCH_DISTANCE).for_each(|line| self.prefetch_entries(memory, line));
        for line in 0..self.lines() {
            self.prefetch_entries(memory, line + PREFETCH_DISTANCE);
            out.extend(self.in_line(memory, line).map(|(_, handle)| (rehash(memory, handle), handle)));
        }
        self.clear(arena);
    }

    /// Fills an empty table from (hash, handle) pairs.
    pub fn fill(&mut self, arena: &mut Arena, entries: impl ExactSizeIterator<Item = (u64, u32)>) {
        if entries.len() > 0 {
            self.len = entries.len() as u32;
            // The table has no entries yet, so the rehash closure is never called.
            self.rebuild(arena, (2 * entries.len()).div_ceil(17), |_, _| 0);
            let lines = self.all_mut(arena.memory_mut());
            entries.for_each(|(hash, handle)| put(lines, hash, handle));
        }
    }

    /// Returns the placeholder for a table with `len` entries that was split into smaller tables, its *parts*. The placeholder
    /// has no lines; `at` is the index of the parts in the database's `Slab<Parts>`.
    pub fn divided(at: u32, len: usize) -> SlotTable {
        SlotTable { at, lines: 0, len: len as u32, generation: 0 }
    }

    /// Returns the slab index of the parts, if this is the placeholder for a split table.
    #[inline]
    pub fn parts(&self) -> Option<u32> {
        (self.lines == 0 && self.len > 0).then_some(self.at)
    }

    /// Raises this table's generation to `other`'s generation, if that is higher.
    pub fn follow(&mut self, other: &SlotTable) {
        self.generation = self.generation.max(other.generation);
    }

    /// Returns the table, leaving an empty one with the next generation in its place.
    pub fn detach(&mut self) -> SlotTable {
        let empty = SlotTable { generation: self.generation.wrapping_add(1), ..SlotTable::default() };
        std::mem::replace(self, empty)
    }

    /// Iterates over the entries of a line, as (index within the line, handle) pairs.
    #[inline]
    pub fn in_line<'m>(&self, memory: &'m [u8], line: usize) -> impl Iterator<Item = (usize, u32)> + use<'m> {
        let line = &self.all(memory)[line];
        let mut occupied = meta(line) & OCCUPANCY_MASK;
        std::iter::from_fn(move || {
            (occupied != 0).then(|| {
                let index = occupied.trailing_zeros();
                occupied &= occupied - 1;
                (index as usize, handle_at(line, index))
            })
        })
    }

    /// All entries.
    pub fn iter<'m>(&self, memory: &'m [u8]) -> impl Iterator<Item = u32> + use<'m> {
        let table = *self;
        (0..self.lines()).flat_map(move |line| table.in_line(memory, line).map(|(_, handle)| handle))
    }

    #[inline(always)]
    fn place(&self, line: usize, index: u32) -> Place {
        Place { line: self.at + (line * LINE / GRANULE) as u32, index }
    }

    #[inline(always)]
    fn all<'m>(&self, memory: &'m [u8]) -> &'m [Line] {
        memory[offset(self.at)..offset(self.at) + self.lines() * LINE].as_chunks().0
    }

    #[inline(always)]
    fn all_mut<'m>(&self, memory: &'m mut [u8]) -> &'m mut [Line] {
        memory[offset(self.at)..offset(self.at) + self.lines() * LINE].as_chunks_mut().0
    }

    /// Moves all entries to a new array of at least `lines` lines.
    #[cold]
    fn rebuild(&mut self, arena: &mut Arena, lines: usize, rehash: impl Fn(&[u8], u32) -> u64) {
        let (at, lines) = reserve(arena, lines);
        let old = *self;
        *self = SlotTable { at, lines: lines as u32, len: old.len, generation: old.generation.wrapping_add(1) };
        self.all_mut(arena.memory_mut()).fill([0; LINE]);
        for number in 0..old.lines() {
            // Copy the line instead of borrowing it, because writing the new lines borrows the same arena mutably.
            let line = old.all(arena.memory())[number];
            if lines > TAGGED {
                old.prefetch_entries(arena.memory(), number + PREFETCH_DISTANCE);
            }
            let mut occupied = meta(&line) & OCCUPANCY_MASK;
            while occupied != 0 {
                let index = occupied.trailing_zeros();
                occupied &= occupied - 1;
                let handle = handle_at(&line, index);
                let hash = match lines {
                    ..=TAGGED => u64::from(tag_at(&line, index)) << 48,
                    _ => rehash(arena.memory(), handle),
                };
                put(self.all_mut(arena.memory_mut()), hash, handle);
            }
        }
        release(arena, old.at, old.lines());
    }

    fn prefetch_entries(&self, memory: &[u8], line: usize) {
        if line < self.lines() {
            self.in_line(memory, line).for_each(|(_, handle)| prefetch(&memory[offset(handle)]));
        }
    }
}

/// Returns the capacity of `lines` lines. At a load factor of 85%, most entries are still in their home line.
const fn capacity(lines: usize) -> usize {
    if lines == 1 { ENTRIES_PER_LINE } else { lines * 17 / 2 }
}

/// Allocates at least `lines` lines. Returns their handle and the actual count.
fn reserve(arena: &mut Arena, lines: usize) -> (u32, usize) {
    if lines > TAGGED {
        // Add an eighth on top of the eighth that `insert` adds, to make rebuilds rarer: rebuilding a table this large reads
        // every entry.
        let runs = (lines + lines / 8).div_ceil(TAGGED);
        return (arena.allocate_runs(runs), runs * TAGGED);
    }
    let class = class_of(lines * LINE);
    (arena.allocate(class), cell_size(class) / LINE)
}

fn release(arena: &mut Arena, at: u32, lines: usize) {
    match lines {
        0 => {}
        1..=TAGGED => arena.free(at, arena.class_at(at)),
        _ => arena.free_runs(at, lines / TAGGED),
    }
}

/// Inserts an entry into `lines`, which must have a vacant position.
fn put(lines: &mut [Line], hash: u64, handle: u32) {
    let mut number = home(hash, lines.len());
    loop {
        let count = lines.len();
        let line = &mut lines[number];
        let meta = meta(line);
        let index = meta.trailing_ones();
        if (index as usize) < ENTRIES_PER_LINE {
            set_meta(line, meta | 1 << index);
            line[2 * index as usize..][..2].copy_from_slice(&tag(hash).to_le_bytes());
            line[HANDLES + 4 * index as usize..][..4].copy_from_slice(&handle.to_le_bytes());
            return;
        }
        if meta >> OVERFLOW_SHIFT != MAX_OVERFLOW {
            set_meta(line, meta + (1 << OVERFLOW_SHIFT));
        }
        number = next(number, count);
    }
}

#[inline(always)]
fn tag(hash: u64) -> u16 {
    (hash >> 48) as u16
}

/// Returns the home line of `hash`.
#[inline(always)]
fn home(hash: u64, lines: usize) -> usize {
    if lines <= TAGGED {
        (tag(hash) as usize * lines) >> 16
    } else {
        // Use the low 32 bits, so that the tag still distinguishes the entries of a line.
        (((hash & 0xffff_ffff) * lines as u64) >> 32) as usize
    }
}

#[inline(always)]
fn next(line: usize, lines: usize) -> usize {
    if line + 1 == lines { 0 } else { line + 1 }
}

#[inline(always)]
fn meta(line: &Line) -> u32 {
    u32_at(line, META)
}

#[inline(always)]
fn set_meta(line: &mut Line, meta: u32) {
    line[META..HANDLES].copy_from_slice(&meta.to_le_bytes());
}

#[inline(always)]
fn handle_at(line: &Line, index: u32) -> u32 {
    let (handles, _) = line[HANDLES..].as_chunks();
    // Clamped so that the compiler can omit the bounds check.
    u32::from_le_bytes(handles[(index as usize).min(ENTRIES_PER_LINE - 1)])
}

#[inline(always)]
fn tag_at(line: &Line, index: u32) -> u16 {
    u16::from_le_bytes([line[2 * index as usize], line[2 * index as usize + 1]])
}

#[inline(always)]
fn u32_at(line: &Line, at: usize) -> u32 {
    u32::from_le_bytes([line[at], line[at + 1], line[at + 2], line[at + 3]])
}

/// Returns a bitmask of the positions in `line` whose tag is `tag`, including vacant ones.
#[inline(always)]
fn matching(line: &Line, tag: u16) -> u32 {
    let tags = i16x16::from_array(std::array::from_fn(|index| tag_at(line, index as u32) as i16));
    tags.simd_eq(i16x16::splat(tag as i16)).to_bitmask() & OCCUPANCY_MASK
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::HashSet;

    /// Returns the hash of a synthetic handle. If `collide` is set, many handles get the same hash.
    fn hash(handle: u32, collide: bool) -> u64 {
        let hash = u64::from(handle).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        if collide { hash & 0x0003_0000_0000_0007 } else { hash }
    }

    fn find(table: &SlotTable, arena: &Arena, handle: u32, collide: bool) -> Option<(Place, u32)> {
        table.find(arena.memory(), hash(handle, collide), |candidate| candidate == handle)
    }

    /// Checks `steps` against a set. The synthetic handles must be small, so that prefetching them stays within the arena.
    fn check(steps: &[(bool, u32)], collide: bool) {
        let (mut arena, mut table, mut model) = (Arena::new(), SlotTable::default(), HashSet::new());
        for &(add, handle) in steps {
            let found = find(&table, &arena, handle, collide);
            assert_eq!(found.is_some(), model.contains(&handle));
            match found {
                None if add => {
                    table.insert(&mut arena, hash(handle, collide), handle, |_, handle| hash(handle, collide));
                    model.insert(handle);
                }
                Some((place, _)) if !add => {
                    table.remove(&mut arena, hash(handle, collide), place, |_, handle| hash(handle, collide));
                    model.remove(&handle);
                }
                _ => {}
            }
            assert_eq!(table.len(), model.len());
        }
        assert_eq!(table.iter(arena.memory()).collect::<HashSet<_>>(), model);
        for handle in model {
            let (place, _) = find(&table, &arena, handle, collide).unwrap();
            table.remove(&mut arena, hash(handle, collide), place, |_, handle| hash(handle, collide));
        }
        assert_eq!((arena.live(), table.lines()), (0, 0));
    }

    #[test]
    fn large_table_keeps_entries_across_resizes() {
        let count = if cfg!(miri) { 100 } else { 20_000 };
        let steps: Vec<_> = (1..count).map(|handle| (true, handle)).collect();
        check(&steps, false);
    }

    #[test]
    fn lines_are_mostly_full() {
        let (mut arena, mut table) = (Arena::new(), SlotTable::default());
        for handle in 1..=122 {
            table.insert(&mut arena, hash(handle, false), handle, |_, handle| hash(handle, false));
        }
        assert!(table.lines() <= 16, "{} lines", table.lines());
    }

    #[test]
    fn interleaved_growth_causes_little_fragmentation() {
        let (mut arena, mut tables) = (Arena::new(), vec![SlotTable::default(); if cfg!(miri) { 2 } else { 4000 }]);
        let mut random = coreslot_base::random::Random::new(1);
        for handle in 1..=tables.len() as u32 * 122 {
            let table = random.index(tables.len());
            tables[table].insert(&mut arena, hash(handle, false), handle, |_, handle| hash(handle, false));
        }
        let runs: HashSet<usize> = tables.iter().map(|table| offset(table.at) / RUN).collect();
        assert!(cfg!(miri) || runs.len() * RUN < arena.live() / 5 * 6, "{} runs for {}", runs.len(), arena.live());
        let is_found = |table: &SlotTable, handle| find(table, &arena, handle, false).is_some();
        assert!(
            tables
                .iter()
                .all(|table| table.iter(arena.memory()).filter(|it| is_found(table, *it)).count() == table.len())
        );
    }

    #[test]
    fn find_returns_replacement_handle() {
        let (mut arena, mut table) = (Arena::new(), SlotTable::default());
        table.insert(&mut arena, 5, 7, |_, _| unreachable!());
        let (place, _) = table.find(arena.memory(), 5, |_| true).unwrap();
        SlotTable::replace(arena.memory_mut(), place, 9);
        assert_eq!(table.find(arena.memory(), 5, |_| true), Some((place, 9)));
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: if cfg!(miri) { 2 } else { 128 }, ..Default::default() })]
        #[test]
        fn behaves_as_a_set(steps in prop::collection::vec((any::<bool>(), 1..200_u32), 1..600), collide: bool) {
            check(&steps, collide);
        }
    }
}
