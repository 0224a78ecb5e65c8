//! Detects stale handles in debug builds. Without debug assertions, these types are empty.
//!
//! A handle records how many cells had been freed when it was made. The log keeps the latest free of each of a few buckets of
//! cells, so its size is fixed and it never reports a valid handle as stale. It misses a stale handle only if another cell of the
//! same bucket has been freed since, which is unlikely because handles do not outlive a command.

/// A prime, so that cells of any size spread over all buckets.
#[cfg(debug_assertions)]
const BUCKETS: usize = 127;

/// A position in a [`FreeLog`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Epoch(#[cfg(debug_assertions)] u64);

/// The recently freed cells of an arena.
pub struct FreeLog {
    now: Epoch,
    #[cfg(debug_assertions)]
    cleared: u64,
    /// Cells, and the epochs that began when they were freed.
    #[cfg(debug_assertions)]
    freed: [(u32, u64); BUCKETS],
}

impl FreeLog {
    /// Returns the current epoch.
    #[inline(always)]
    pub fn epoch(&self) -> Epoch {
        self.now
    }
}

#[cfg(debug_assertions)]
impl FreeLog {
    /// Creates an empty log.
    pub fn new() -> FreeLog {
        FreeLog { now: Epoch(0), cleared: 0, freed: [(0, 0); BUCKETS] }
    }

    /// Records that `cell` was freed.
    #[inline(always)]
    pub fn record(&mut self, cell: u32) {
        self.now.0 += 1;
        self.freed[cell as usize % BUCKETS] = (cell, self.now.0);
    }

    /// Records that all cells were freed.
    pub fn record_all(&mut self) {
        self.now.0 += 1;
        self.cleared = self.now.0;
    }

    /// Panics if `cell` is known to have been freed after `since`.
    #[inline(always)]
    pub fn assert_live(&self, cell: u32, since: Epoch) {
        if since.0 != self.now.0 {
            let (last, freed) = self.freed[cell as usize % BUCKETS];
            assert!(
                self.cleared <= since.0 && (last != cell || freed <= since.0),
                "stale handle: cell {cell} was freed"
            );
        }
    }
}

#[cfg(not(debug_assertions))]
impl FreeLog {
    pub fn new() -> FreeLog {
        FreeLog { now: Epoch() }
    }

    #[inline(always)]
    pub fn record(&mut self, _: u32) {}

    #[inline(always)]
    pub fn record_all(&mut self) {}

    #[inline(always)]
    pub fn assert_live(&self, _: u32, _: Epoch) {}
}

const _: () = assert!(cfg!(debug_assertions) || size_of::<FreeLog>() == 0);
