//! The memory of a store: cells of a few fixed sizes in one reserved mapping.
//!
//! ```text
//! mapping  | run 0 | run 1 | run 2 | ...                          | never used
//!            16 KiB each, all cells of a run have the same size    ^ frontier (runs.len())
//! run      | cell | cell | free ----> free | cell | never used ...
//!            a free cell holds the offset of the next free one
//! ```
//!
//! A [`Handle`](crate::store::Handle) is a cell's offset in *granules* of 8 bytes, so 32 bits address 32 GiB. A cell holds
//! either an entry or hash table buckets (*lines*). Because both share the arena, entries can reuse the memory that tables
//! outgrow, and clearing the store is O(1). The arena is owned by the data core, and is implemented in safe code over one byte
//! slice.
//!
//! Invariants: each size class has a list of runs, and every run in that list has at least one free cell. An empty run is listed
//! only in `warm` (its pages may be resident) or in `cold` (its pages can be released to the OS). Handle 0 is never allocated.

mod evacuation;

use super::free_log::FreeLog;
use coreslot_base::pages::{self, Pages};
use coreslot_base::simulation::Threshold;

/// The unit of a handle, in bytes.
pub const GRANULE: usize = 8;
/// Bytes in a run.
pub const RUN: usize = 16 * 1024;
/// The largest cell an entry can have.
pub const LARGEST_ENTRY: usize = 2048;

const RUN_GRANULES: u32 = (RUN / GRANULE) as u32;
/// Up to this cell size, there is a size class for every multiple of 8 bytes.
const FINE: usize = 1024;
const FINE_CLASSES: usize = FINE / GRANULE;
/// The number of size classes above `FINE`. They divide a run into 15 equal cells, 14 equal cells, and so on down to 1.
const COARSE_CLASSES: usize = 15;
const CLASSES: usize = FINE_CLASSES + COARSE_CLASSES;
/// The number of empty runs that stay resident for reuse. A large arena keeps more: one for every 128 runs in use.
const KEEP_WARM: usize = 8;
/// The number of bytes beyond the frontier (the end of the last run) that may stay resident.
const KEEP_ABOVE: usize = 256 << 10;
/// The most bytes that are prefaulted at a time as the frontier advances.
const POPULATED_AHEAD: usize = 4 * RUN;
/// The maximum bytes that one step of [`Arena::trim`] releases.
const TRIM_STEP: usize = 256 << 10;
const NONE: u32 = u32::MAX;
const NO_CELL: u16 = u16::MAX;
/// The value of `Run::class` that marks a run as being in `Arena::cold`.
const COLD: u16 = u16::MAX;

/// The preferred and the minimum size of the address space.
const MAX_ADDRESS_SPACE: usize = GRANULE << 32;
const MIN_ADDRESS_SPACE: usize = 16 << 20;
/// The remaining address space, in bytes, below which the arena is nearly full. It is more than a single command can allocate. In
/// a small arena, the reserve is capped at a quarter of the capacity.
const RESERVE: usize = 2 << 30;

const _: () = assert!(LARGEST_ENTRY <= RUN / 8 && RUN_GRANULES < NO_CELL as u32);

/// The index of a size class.
pub type Class = usize;

/// Returns the class of the smallest cell that can hold `bytes`, which must be in `1..=RUN`.
#[inline(always)]
pub fn class_of(bytes: usize) -> Class {
    if bytes <= FINE { bytes.div_ceil(GRANULE) - 1 } else { coarse_class(bytes) }
}

fn coarse_class(bytes: usize) -> Class {
    let (mut cells, mut class) = (15, FINE_CLASSES);
    while bytes > coarse_cell_size(cells) {
        cells -= 1;
        class += 1;
    }
    class
}

/// Returns the cell size for `cells` cells per run, rounded down to whole cache lines so that table lines stay aligned.
fn coarse_cell_size(cells: usize) -> usize {
    (RUN / cells) & !63
}

/// Returns the size of the cells of `class`, in bytes.
#[inline(always)]
pub fn cell_size(class: Class) -> usize {
    if class < FINE_CLASSES { (class + 1) * GRANULE } else { coarse_cell_size(15 - (class - FINE_CLASSES)) }
}

fn cells_per_run(class: Class) -> u32 {
    (RUN / cell_size(class)) as u32
}

/// How much room an arena has for data that could also be on the heap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fullness {
    /// Less than half is used.
    Low,
    High,
    /// Three quarters are used, and the heap is not known to lack address space too.
    Crowded,
}

/// A run's metadata.
#[derive(Clone, Copy)]
struct Run {
    /// Links in its class's list of runs with free cells.
    previous: u32,
    next: u32,
    /// The number of allocated cells.
    live: u16,
    /// The head of the free list, as a granule offset in the run.
    free: u16,
    /// The granule offset of the first cell that was never allocated.
    fresh: u16,
    class: u16,
}

/// A size-class allocator over one reserved mapping.
pub struct Arena {
    pages: Pages,
    /// The maximum size of the mapping. It is lowered to the current size if the OS refuses to grow the mapping.
    capacity: usize,
    /// Whether the OS has refused to grow the mapping.
    is_capped: bool,
    /// The number of runs in an OS page, or 1 if pages are not larger than runs.
    runs_per_page: usize,
    runs: Vec<Run>,
    /// For each class, the first run with a free cell.
    partial_runs: [u32; CLASSES],
    /// For each class, the total number of free cells in its runs.
    free_cells: [u32; CLASSES],
    warm: Vec<u32>,
    cold: Vec<u32>,
    /// The total size of the allocated cells, in bytes.
    live: usize,
    /// Pages from this offset on have not been written since they were last released.
    touched: usize,
    free_log: FreeLog,
}

impl Arena {
    /// Creates an arena and reserves its maximum size. If the process has an address space limit, the mapping instead starts
    /// small and grows on demand.
    ///
    /// # Panics
    /// If the OS refuses even the minimum reservation.
    pub fn new() -> Arena {
        Arena::with_capacity(
            if pages::address_space_is_limited() { MIN_ADDRESS_SPACE } else { MAX_ADDRESS_SPACE },
            MAX_ADDRESS_SPACE,
        )
    }

    pub fn with_capacity(initial: usize, capacity: usize) -> Arena {
        let pages = Pages::reserve(initial, MIN_ADDRESS_SPACE.min(initial))
            .expect("the system refuses to reserve memory for the data");
        // Reserve for the maximum number of runs: untouched pages cost nothing, and growing would copy megabytes.
        let mut runs = Vec::new();
        let _ = runs.try_reserve_exact(pages.len() / RUN);
        let mut arena = Arena {
            pages,
            capacity,
            is_capped: false,
            runs_per_page: pages::page_size().div_ceil(RUN),
            runs,
            partial_runs: [NONE; CLASSES],
            free_cells: [0; CLASSES],
            warm: Vec::new(),
            cold: Vec::new(),
            live: 0,
            touched: 0,
            free_log: FreeLog::new(),
        };
        arena.clear();
        arena
    }

    /// Returns the whole mapping. [`offset`] gives the position of a handle's cell in it.
    #[inline(always)]
    pub fn memory(&self) -> &[u8] {
        &self.pages
    }

    /// Returns the whole mapping, mutably.
    #[inline(always)]
    pub fn memory_mut(&mut self) -> &mut [u8] {
        &mut self.pages
    }

    /// Returns the record of freed cells.
    #[inline(always)]
    pub fn free_log(&self) -> &FreeLog {
        &self.free_log
    }

    /// The total size of the allocated cells, in bytes.
    pub fn live(&self) -> usize {
        self.live
    }

    /// Returns whether the remaining address space has fallen below the reserve (see `RESERVE`).
    #[inline]
    pub fn is_nearly_full(&self) -> bool {
        self.available_bytes() < RESERVE.min(self.capacity / 4)
    }

    #[inline]
    pub fn fullness(&self) -> Fullness {
        // The simulator lowers this limit together with the snapshot budget, so that few keys reach it.
        let quarter = Threshold::SnapshotBudget.scale(self.capacity / 4);
        match self.capacity - self.available_bytes() {
            used if used < 2 * quarter => Fullness::Low,
            used if used < 3 * quarter || self.is_capped => Fullness::High,
            _ => Fullness::Crowded,
        }
    }

    /// Returns a lower bound of the bytes that can still be allocated.
    fn available_bytes(&self) -> usize {
        self.capacity - (self.runs.len() - self.warm.len() - self.cold.len()) * RUN
    }

    /// Allocates a cell of `class`, with unspecified contents.
    ///
    /// # Panics
    /// If the address space is exhausted.
    #[inline]
    pub fn allocate(&mut self, class: Class) -> u32 {
        let mut number = self.partial_runs[class];
        if number == NONE {
            number = self.open_run(class);
        }
        let run = &mut self.runs[number as usize];
        let first = number * RUN_GRANULES;
        let size = cell_size(class);
        self.live += size;
        run.live += 1;
        self.free_cells[class] -= 1;
        let granule = run.free;
        let cell = if granule != NO_CELL {
            let at = (first as usize + granule as usize) * GRANULE;
            run.free = u16::from_le_bytes([self.pages[at], self.pages[at + 1]]);
            granule
        } else {
            let cell = run.fresh;
            run.fresh += (size / GRANULE) as u16;
            cell
        };
        if run.free == NO_CELL && run.fresh as usize * GRANULE + size > RUN {
            self.unlink(number);
        }
        first + u32::from(cell)
    }

    /// Frees the cell `handle` of `class`.
    #[inline]
    pub fn free(&mut self, handle: u32, class: Class) {
        self.free_log.record(handle);
        let number = handle / RUN_GRANULES;
        let size = cell_size(class);
        let run = &mut self.runs[number as usize];
        debug_assert_eq!(run.class as usize, class, "a cell must be freed with the class it was allocated with");
        let was_full = run.free == NO_CELL && run.fresh as usize * GRANULE + size > RUN;
        self.live -= size;
        run.live -= 1;
        self.free_cells[class] += 1;
        let at = handle as usize * GRANULE;
        self.pages[at..at + 2].copy_from_slice(&run.free.to_le_bytes());
        run.free = (handle % RUN_GRANULES) as u16;
        if run.live == 0 {
            if !was_full {
                self.unlink(number);
            }
            self.free_cells[class] -= cells_per_run(class);
            self.warm.push(number);
        } else if was_full {
            self.link(number, class);
        }
    }

    /// Returns the class of an allocated cell.
    #[inline]
    pub fn class_at(&self, handle: u32) -> Class {
        self.runs[(handle / RUN_GRANULES) as usize].class.into()
    }

    /// Moves a cell to the run that its class currently allocates from, if more than a quarter of the cell's own run is unused.
    /// Returns the cell's handle, which is unchanged if the cell did not move.
    #[inline]
    pub fn compact(&mut self, handle: u32) -> u32 {
        let number = handle / RUN_GRANULES;
        let run = &self.runs[number as usize];
        let (class, size) = (usize::from(run.class), cell_size(run.class.into()));
        // A sparse run has free cells, so it is in its class's list. Allocation uses the first run of that list. If that is a
        // different run, the cell moves there, so the move never needs a new run.
        if (usize::from(run.live) + 1) * size > RUN / 4 * 3 || self.partial_runs[class] == number {
            return handle;
        }
        self.relocate(handle)
    }

    /// Allocates `count` contiguous runs, and returns the handle of the first. This scans all empty runs, so it must stay off the
    /// hot path.
    pub fn allocate_runs(&mut self, count: usize) -> u32 {
        self.live += count * RUN;
        let mut empty: Vec<u32> = self.warm.iter().chain(&self.cold).copied().collect();
        empty.sort_unstable();
        let spans = empty.chunk_by(|&a, &b| a + 1 == b);
        let first = match spans.filter(|span| span.len() >= count).min_by_key(|span| span.len()) {
            Some(span) => {
                let taken = span[0]..span[0] + count as u32;
                self.warm.retain(|number| !taken.contains(number));
                self.cold.retain(|number| !taken.contains(number));
                taken.clone().for_each(|number| self.runs[number as usize].class = 0);
                taken.start
            }
            None => {
                let first = self.runs.len() as u32;
                (0..count).for_each(|_| _ = self.extend());
                first
            }
        };
        first * RUN_GRANULES
    }

    /// Frees the `count` runs that start at `handle`.
    pub fn free_runs(&mut self, handle: u32, count: usize) {
        self.live -= count * RUN;
        let first = handle / RUN_GRANULES;
        self.warm.extend(first..first + count as u32);
    }

    /// Frees all cells at once. The memory stays resident until [`trim`](Arena::trim) releases it.
    pub fn clear(&mut self) {
        self.free_log.record_all();
        self.touched = self.resident_end();
        self.runs.clear();
        self.partial_runs = [NONE; CLASSES];
        self.free_cells = [0; CLASSES];
        self.warm.clear();
        self.cold.clear();
        self.live = 0;
        // Run 0 is reserved, so that handle 0 is never allocated.
        self.extend();
    }

    /// Releases a bounded amount of unused memory to the OS. Returns whether more may remain.
    pub fn trim(&mut self) -> bool {
        let page = self.runs_per_page * RUN;
        let keep = (self.runs.len() * RUN + KEEP_ABOVE).next_multiple_of(page);
        if self.touched > keep {
            let start = keep.max((self.touched - TRIM_STEP).next_multiple_of(page));
            self.pages.release(start..self.touched);
            self.touched = start;
            return true;
        }
        for _ in 0..TRIM_STEP / RUN / 4 {
            if self.warm.len() <= KEEP_WARM.max(self.live / RUN / 128) {
                return false;
            }
            let number = self.warm.swap_remove(0);
            self.runs[number as usize].class = COLD;
            self.cold.push(number);
            let first = number as usize / self.runs_per_page * self.runs_per_page;
            if self.runs[first..].iter().take(self.runs_per_page).all(|run| run.class == COLD) {
                self.pages.release(first * RUN..(first + self.runs_per_page) * RUN);
            }
        }
        true
    }

    /// Returns the size of the arena's metadata, in bytes.
    pub fn overhead(&self) -> usize {
        self.runs.len() * size_of::<Run>() + (self.warm.capacity() + self.cold.capacity()) * size_of::<u32>()
    }

    /// Assigns an empty run to `class` and adds it to that class's list.
    #[cold]
    fn open_run(&mut self, class: Class) -> u32 {
        let number = self.warm.pop().unwrap_or_else(|| self.take_cold_run());
        self.runs[number as usize] =
            Run { previous: NONE, next: NONE, live: 0, free: NO_CELL, fresh: 0, class: class as u16 };
        self.free_cells[class] += cells_per_run(class);
        self.link(number, class);
        number
    }

    /// Prefaults and returns a cold or new run.
    fn take_cold_run(&mut self) -> u32 {
        let reused = self.cold.pop();
        let number = reused.unwrap_or_else(|| self.extend());
        let start = number as usize * RUN;
        if reused.is_some() {
            self.pages.populate(start..start + RUN);
        } else if start + RUN > self.touched {
            self.touched = self.pages.len().min(start + (number as usize / 64 * RUN).clamp(RUN, POPULATED_AHEAD));
            self.pages.populate(start..self.touched);
        }
        number
    }

    /// Appends a run at the frontier, and returns its index.
    fn extend(&mut self) -> u32 {
        let number = self.runs.len();
        let mapped = self.pages.len();
        // Grow the mapping when it is 7/8 full, so that some space remains if growing fails.
        if mapped < self.capacity
            && number * RUN >= mapped - mapped / 8
            && self.pages.grow((mapped + mapped / 8).next_multiple_of(TRIM_STEP).min(self.capacity)).is_err()
        {
            (self.capacity, self.is_capped) = (mapped, true);
        }
        // The last run stays unused, because a read of a table can pass the end of its cell.
        assert!((number + 2) * RUN <= self.pages.len(), "out of memory: the data has used up its address space");
        self.runs.push(Run { previous: NONE, next: NONE, live: 0, free: NO_CELL, fresh: 0, class: 0 });
        number as u32
    }

    fn resident_end(&self) -> usize {
        self.touched.max(self.runs.len() * RUN)
    }

    fn link(&mut self, number: u32, class: Class) {
        let next = std::mem::replace(&mut self.partial_runs[class], number);
        let run = &mut self.runs[number as usize];
        (run.previous, run.next) = (NONE, next);
        if next != NONE {
            self.runs[next as usize].previous = number;
        }
    }

    fn unlink(&mut self, number: u32) {
        let Run { previous, next, class, .. } = self.runs[number as usize];
        match previous {
            NONE => self.partial_runs[class as usize] = next,
            _ => self.runs[previous as usize].next = next,
        }
        if next != NONE {
            self.runs[next as usize].previous = previous;
        }
    }
}

/// Returns where a handle's cell starts in the memory.
#[inline(always)]
pub fn offset(handle: u32) -> usize {
    handle as usize * GRANULE
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearly_full_with_a_quarter_left() {
        let mut arena = Arena::with_capacity(8 * RUN, 64 * RUN);
        let mut handles = Vec::new();
        while !arena.is_nearly_full() {
            handles.push(arena.allocate(class_of(1024)));
        }
        assert!(handles.len() * 1024 > 44 * RUN && arena.available_bytes() > 14 * RUN);
        handles.drain(..).for_each(|handle| arena.free(handle, class_of(1024)));
        assert!(!arena.is_nearly_full());
    }
    use proptest::prelude::*;
    use std::collections::HashMap;

    #[test]
    fn every_size_has_a_class_that_holds_it_with_little_waste() {
        for bytes in 1..=RUN {
            let size = cell_size(class_of(bytes));
            assert!(size >= bytes && size.is_multiple_of(GRANULE));
            let waste = size - bytes;
            assert!(if bytes <= FINE { waste < GRANULE } else { bytes > LARGEST_ENTRY || waste <= bytes / 6 });
        }
        assert_eq!(class_of(RUN), CLASSES - 1);
    }

    #[test]
    fn a_large_page_is_released_only_when_all_its_runs_are_empty() {
        let mut arena = Arena { runs_per_page: 4, ..Arena::new() };
        let cells: Vec<u32> = (0..800).map(|_| arena.allocate(class_of(RUN))).collect();
        cells.iter().for_each(|&cell| arena.memory_mut()[offset(cell) + 8] = 1);
        let (kept, freed): (Vec<u32>, Vec<u32>) = cells.iter().partition(|&cell| cell / RUN_GRANULES % 8 == 1);
        freed.iter().for_each(|&cell| arena.free(cell, class_of(RUN)));
        while arena.trim() {}
        let cleared = |cells: &[u32]| cells.iter().filter(|&&cell| arena.memory()[offset(cell) + 8] == 0).count();
        assert_eq!(cleared(&kept), 0);
        assert!((300..=401).contains(&cleared(&freed)), "{}", cleared(&freed));
    }

    #[test]
    fn an_emptied_run_serves_another_class() {
        let mut arena = Arena::new();
        let cells: Vec<u32> = (0..1024).map(|_| arena.allocate(class_of(16))).collect();
        let runs = arena.runs.len();
        cells.iter().for_each(|&cell| arena.free(cell, class_of(16)));
        (0..16).for_each(|_| _ = arena.allocate(class_of(1024)));
        assert_eq!(arena.runs.len(), runs);
        assert_eq!(arena.live(), 16 * 1024);
    }

    #[test]
    fn clear_and_trim_release_pages() {
        let mut arena = Arena::new();
        let rounds = if cfg!(miri) { 8 } else { 1000 };
        for _ in 0..rounds {
            let cell = arena.allocate(class_of(RUN));
            arena.memory_mut()[offset(cell)..][..RUN].fill(1);
        }
        arena.clear();
        assert_eq!(arena.live(), 0);
        while arena.trim() {}
        assert!(arena.touched <= arena.runs_per_page * RUN + KEEP_ABOVE);
        assert_eq!(arena.allocate(0), RUN_GRANULES);
    }

    #[test]
    fn contiguous_runs_are_reused() {
        let mut arena = Arena::new();
        let handle = arena.allocate_runs(5);
        arena.free_runs(handle, 5);
        let range = handle..handle + 5 * RUN_GRANULES;
        let cells: Vec<u32> = (0..5).map(|_| arena.allocate(class_of(RUN))).collect();
        assert!(cells.iter().all(|cell| range.contains(cell)));
        cells[1..].iter().for_each(|&cell| arena.free(cell, class_of(RUN)));
        assert!(range.contains(&arena.allocate_runs(4)), "freed runs are reused for a contiguous allocation");
        assert!(!range.contains(&arena.allocate_runs(2)));
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: if cfg!(miri) { 2 } else { 64 }, ..Default::default() })]
        #[test]
        fn cells_never_overlap(steps in prop::collection::vec((any::<bool>(), 1..3000_usize, any::<usize>()), 1..400)) {
            let mut arena = Arena::new();
            let mut live: Vec<(u32, usize, u8)> = Vec::new();
            for (number, (allocate, bytes, pick)) in steps.into_iter().enumerate() {
                if allocate || live.is_empty() {
                    let cell = arena.allocate(class_of(bytes));
                    arena.memory_mut()[offset(cell)..][..bytes].fill(number as u8);
                    live.push((cell, bytes, number as u8));
                } else {
                    let (cell, bytes, fill) = live.swap_remove(pick % live.len());
                    prop_assert!(arena.memory()[offset(cell)..][..bytes].iter().all(|&byte| byte == fill));
                    arena.free(cell, class_of(bytes));
                }
            }
            let unique: HashMap<u32, ()> = live.iter().map(|&(cell, ..)| (cell, ())).collect();
            prop_assert_eq!(unique.len(), live.len());
            prop_assert_eq!(arena.live(), live.iter().map(|&(_, bytes, _)| cell_size(class_of(bytes))).sum::<usize>());
        }
    }
}
