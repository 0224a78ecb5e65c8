//! Applies backpressure to *writers* (here, clients that send write commands) when a core's snapshot retains too much old data.
//! The snapshot retains the old value of a changed key until it has output that value.
//!
//! By default, that data may grow until memory runs short, and then no further.
//!
//! While it exceeds an explicit budget, writers may add to it only as fast as the snapshot frees it. If the snapshot frees
//! nothing for a second, its receiver has stalled or is receiving one huge value, so delaying writers does not help. The limit is
//! then raised above the budget by a fixed amount, the *reserve*.

use coreslot_base::limits;
use coreslot_base::simulation::Threshold;

const STALL_TIMEOUT_NS: u64 = 1_000_000_000;

#[derive(Default)]
pub struct SnapshotBudget {
    /// The limit in bytes, while it is raised above the budget.
    raised: usize,
    /// The limit in bytes, while memory is short.
    ceiling: Option<usize>,
    /// The time (ns) at which writers started waiting or, if later, at which the snapshot last freed memory. `None` if writers
    /// are not waiting.
    waiting_since: Option<u64>,
}

impl SnapshotBudget {
    /// Records that a step of the snapshot has freed memory. `used` is the size of the retained data before that step.
    pub fn record_progress(&mut self, used: usize, now_ns: u64) {
        self.raised = self.raised.min(used);
        self.waiting_since = self.waiting_since.map(|_| now_ns);
    }

    /// Like `update`, without an explicit budget. `allowance` is set while memory is short.
    #[inline]
    pub fn update_unbudgeted(&mut self, used: usize, allowance: Option<usize>, now_ns: u64) -> Option<bool> {
        self.ceiling = allowance.map(|bytes| self.ceiling.unwrap_or(used).min(used + bytes).max(bytes));
        let waits = self.ceiling.is_some_and(|ceiling| used > ceiling);
        (std::mem::replace(&mut self.waiting_since, waits.then_some(now_ns)).is_some() != waits).then_some(waits)
    }

    /// Updates whether writers must wait. Returns the new state if it changed.
    #[inline]
    pub fn update(&mut self, used: usize, budget: usize, now_ns: u64) -> Option<bool> {
        let before = self.waiting_since;
        if used <= budget {
            self.raised = 0;
        } else if before.is_some_and(|since| now_ns >= since + STALL_TIMEOUT_NS) {
            self.raised = budget + Threshold::SnapshotBudget.scale(limits::SNAPSHOT_WAITING);
        }
        let waits = used > budget.max(self.raised);
        self.waiting_since = waits.then(|| before.unwrap_or(now_ns));
        (waits != before.is_some()).then_some(waits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_data_stops_growing_when_memory_is_short() {
        let mut state = SnapshotBudget::default();
        let steps = [
            (900, None),
            (900, Some(10)),
            (901, Some(10)),
            (900, Some(10)),
            (0, Some(10)),
            (11, Some(10)),
            (999, None),
        ];
        assert_eq!(
            steps.map(|(used, allowance)| state.update_unbudgeted(used, allowance, 0)),
            [None, None, Some(true), Some(false), None, Some(true), Some(false)]
        );
    }

    #[test]
    fn writers_wait_only_while_that_helps() {
        let (mut state, second) = (SnapshotBudget::default(), STALL_TIMEOUT_NS);
        assert_eq!([100, 150].map(|used| state.update(used, 100, 0)), [None, Some(true)]);
        state.record_progress(150, second);
        assert_eq!(state.update(140, 100, second), None);
        assert_eq!(state.update(140, 100, 2 * second), Some(false), "a stall raises the limit");
        assert_eq!(state.update(900, 100, 3 * second), None);
        state.record_progress(900, 3 * second);
        assert_eq!(state.update(901, 100, 3 * second), Some(true), "progress lowers the limit again");
        assert_eq!(state.update(101 + limits::SNAPSHOT_WAITING, 100, 9 * second), None, "the reserve is bounded");
        assert_eq!(state.update(0, 0, 9 * second), Some(false));
    }
}
