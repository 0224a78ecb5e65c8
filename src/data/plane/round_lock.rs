//! Excludes rounds while a script runs that may lock further shards after it has written.
//!
//! Such a script would find a round executed on the other shards, but not on its own. **Invariant:** no round is in flight while a script
//! holds the permit. A pipeline then goes to one core at a time. A script that finds rounds in flight admits no new ones, and restarts
//! once they have ended. It holds no shard meanwhile, so they can, and it excludes them until it ends, so it restarts only once.
//! `scripts/sharing_tests.rs` checks all this.

use coreslot_base::ids::CoreId;
use coreslot_base::limits::MAX_CORES;
use coreslot_mesh::shared_stats::Counts;
use std::fmt;

/// Exceeds the number of cores.
const EXCLUSIVE: u64 = 1 << 32;

/// A readers-writer lock that prefers writers.
#[derive(Clone)]
pub(crate) struct RoundLock {
    /// The cores with rounds in flight, plus `EXCLUSIVE` for each script that excludes them or waits to.
    state: Counts,
    /// The waiting scripts of each core.
    waiting: Counts,
}

impl Default for RoundLock {
    fn default() -> RoundLock {
        RoundLock { state: Counts::new(1), waiting: Counts::new(MAX_CORES) }
    }
}

impl RoundLock {
    /// Admits the rounds of one core, until it calls `unshare`.
    pub fn try_share(&self) -> bool {
        self.state.update(0, |state| (state < EXCLUSIVE).then_some(state + 1)).is_some()
    }

    /// Calls `wake` for each core whose scripts have waited for these rounds to end.
    pub fn unshare(&self, wake: impl FnMut(CoreId)) {
        if self.state.update(0, |state| Some(state - 1)).is_some_and(|state| state > 0 && state % EXCLUSIVE == 0) {
            (0..MAX_CORES as u8).map(CoreId).filter(|core| self.waiting.get(core.index()) > 0).for_each(wake);
        }
    }

    /// Returns whether no round is in flight.
    pub fn is_unshared(&self) -> bool {
        self.state.get(0).is_multiple_of(EXCLUSIVE)
    }

    pub fn try_exclude(&self) -> Option<NoRounds> {
        self.state.update(0, |state| state.is_multiple_of(EXCLUSIVE).then_some(state + EXCLUSIVE))?;
        Some(NoRounds { lock: self.clone(), waiter: None })
    }

    /// Excludes new rounds, and has `core` woken when those in flight have ended.
    pub fn exclude_new(&self, core: CoreId) -> NoRounds {
        self.waiting.add(core.index(), 1);
        self.state.update(0, |state| Some(state + EXCLUSIVE));
        NoRounds { lock: self.clone(), waiter: Some(core) }
    }
}

/// Excludes new rounds until it is dropped.
pub(crate) struct NoRounds {
    lock: RoundLock,
    waiter: Option<CoreId>,
}

impl fmt::Debug for NoRounds {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("NoRounds")
    }
}

impl Drop for NoRounds {
    fn drop(&mut self) {
        if let Some(core) = self.waiter {
            self.lock.waiting.add(core.index(), -1);
        }
        self.lock.state.update(0, |state| Some(state - EXCLUSIVE));
    }
}
