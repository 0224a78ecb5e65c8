//! Excludes rounds while a script runs that may lock further shards after it has written.
//!
//! Such a script would find a round executed on the other shards, but not on its own. **Invariant:** no round is in flight while a script
//! holds the permit. Neither side waits: a pipeline then goes to one core at a time, and a script restarts with all shards locked.

use coreslot_mesh::shared_stats::Counts;

/// Exceeds the number of cores.
const EXCLUSIVE: i64 = 1 << 32;

/// A readers-writer lock in one counter. Each side adds before it reads, so at least one of two rivals sees the other.
#[derive(Clone)]
pub(crate) struct RoundLock {
    state: Counts,
}

impl Default for RoundLock {
    fn default() -> RoundLock {
        RoundLock { state: Counts::new(1) }
    }
}

impl RoundLock {
    /// Admits the rounds of one core, until it calls `unshare`.
    pub fn try_share(&self) -> bool {
        self.try_add(1, EXCLUSIVE)
    }

    pub fn unshare(&self) {
        self.state.add(0, -1);
    }

    pub fn try_exclude(&self) -> Option<NoRounds> {
        self.try_add(EXCLUSIVE, EXCLUSIVE + 1).then(|| NoRounds(self.clone()))
    }

    fn try_add(&self, amount: i64, limit: i64) -> bool {
        self.state.add(0, amount);
        let fits = self.state.get(0) < limit as u64;
        if !fits {
            self.state.add(0, -amount);
        }
        fits
    }
}

/// Excludes rounds until it is dropped.
pub(crate) struct NoRounds(RoundLock);

impl Drop for NoRounds {
    fn drop(&mut self) {
        self.0.state.add(0, -EXCLUSIVE);
    }
}
