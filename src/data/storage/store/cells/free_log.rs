//! Detects stale handles in debug builds. Without debug assertions, these types are empty.
//!
//! Each handle records the *epoch* at which it was created: the number of cells freed so far. The log hashes cells into a fixed
//! number of buckets, and each bucket records only its most recently freed cell.
//!
//! A valid handle is never reported as stale. A stale handle goes undetected only if another cell of the same bucket has been
//! freed since, which is unlikely because handles do not outlive a command.

/// The number of buckets. It is prime, so that cells of any size spread over all buckets.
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
    /// For each bucket, the most recently freed cell and the epoch just after it was freed.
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
