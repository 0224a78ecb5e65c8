//! Finds sparse runs and moves their live cells into free cells of other runs. The caller must update the handles that refer to
//! the moved cells.

use super::{Arena, CLASSES, GRANULE, NO_CELL, NONE, RUN, RUN_GRANULES, cell_size, cells_per_run, offset};
use std::ops::Range;

impl Arena {
    /// Returns the bytes of the runs that would become empty if cells were packed densely.
    pub fn fragmented(&self) -> usize {
        let classes = (0..CLASSES).filter(|class| self.free_cells[*class] > 0);
        classes.map(|class| (self.free_cells[class] / cells_per_run(class)) as usize * RUN).sum()
    }

    /// Returns the number of runs, including empty ones.
    pub fn run_count(&self) -> usize {
        self.runs.len()
    }

    /// Among the runs in `numbers` whose live cells would all fit into other runs, picks the emptiest and returns its live cells.
    pub fn cells_to_evacuate(&self, numbers: Range<usize>) -> Vec<u32> {
        let in_use = numbers.filter_map(|number| Some((number, self.runs.get(number).filter(|run| run.live > 0)?)));
        let movable = in_use.filter(|(_, run)| {
            let capacity = cells_per_run(run.class.into());
            u32::from(run.live) < capacity && self.free_cells[usize::from(run.class)] >= capacity
        });
        let emptiest = movable.min_by_key(|(_, run)| usize::from(run.live) * cell_size(run.class.into()));
        emptiest.map(|(number, _)| self.cells_in(number)).unwrap_or_default()
    }

    /// Returns the live cells of run `number`.
    pub fn cells_in(&self, number: usize) -> Vec<u32> {
        let Some(run) = self.runs.get(number).filter(|run| run.live > 0) else { return Vec::new() };
        let first = number as u32 * RUN_GRANULES;
        let (mut is_free, mut next) = ([false; RUN_GRANULES as usize], run.free);
        while next != NO_CELL {
            is_free[usize::from(next)] = true;
            let at = offset(first + u32::from(next));
            next = u16::from_le_bytes([self.pages[at], self.pages[at + 1]]);
        }
        let cells = (0..run.fresh).step_by(cell_size(run.class.into()) / GRANULE);
        cells.filter(|cell| !is_free[usize::from(*cell)]).map(|cell| first + u32::from(cell)).collect()
    }

    /// Moves a cell to another run of its class, and returns the new handle. At least one other run must have a free cell.
    pub fn relocate(&mut self, handle: u32) -> u32 {
        let number = handle / RUN_GRANULES;
        let run = self.runs[number as usize];
        let class = usize::from(run.class);
        if self.partial_runs[class] == number {
            debug_assert_ne!(run.next, NONE);
            self.unlink(run.next);
            self.link(run.next, class);
        }
        let moved = self.allocate(class);
        self.pages.copy_within(offset(handle)..offset(handle) + cell_size(class), offset(moved));
        self.free(handle, class);
        moved
    }
}
