//! Publishes what each core is waiting for, and since when. Readers use shared memory instead of sending a message, so they can
//! also inspect a core that is blocked.
//!
//! A *hold* is a condition under which a core delays its clients' commands. The board also shows three other waits: a locked
//! shard, replies whose writes are not yet committed, and an overdue tick.

use super::{Holds, Reason};
use coreslot_base::ids::CoreId;
use coreslot_base::limits::MAX_CORES;
use coreslot_mesh::shared_stats::SharedStats;

/// Waits that are part of normal operation are reported only once they last this long.
const MIN_REPORTED_WAIT_NS: u64 = 1_000_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Hold(Reason),
    /// The core's shard is locked. Each lock request is timed separately.
    ShardLock,
    /// Replies wait for their writes to be committed.
    Commit,
    /// The core's next tick is overdue.
    Tick,
}

/// A reported cause of delay.
#[derive(Debug, PartialEq, Eq)]
pub struct Cause {
    pub(crate) source: Source,
    /// Its name in INFO, the metrics and the log.
    pub name: &'static str,
    /// What an operator can do about it.
    pub advice: &'static str,
}

impl Cause {
    pub(super) fn is_node_wide(&self) -> bool {
        matches!(self.source, Source::Hold(reason) if !matches!(reason, Reason::MeshFull | Reason::Eviction | Reason::Suspended))
    }

    /// Returns whether this delay is the result of an operator's command.
    pub fn is_requested(&self) -> bool {
        matches!(self.source, Source::Hold(Reason::ClientPause | Reason::Failover))
    }
}

const fn cause(source: Source, name: &'static str, advice: &'static str) -> Cause {
    Cause { source, name, advice }
}

const SLOW_WORK: &str = "Look for a long command or script.";

/// All reportable causes. Every [`Reason`] that delays commands must be listed.
pub static CAUSES: [Cause; COUNT] = [
    cause(Source::Hold(Reason::ClientPause), "client_pause", "It ends at its timeout, or with CLIENT UNPAUSE."),
    cause(Source::Hold(Reason::Failover), "write_pause", "A failover, shutdown or DEBUG RELOAD is in progress."),
    cause(Source::Hold(Reason::SlotMigration), "slot_migration", "Check the migration's target."),
    cause(Source::Hold(Reason::Suspended), "suspended", "Check for VM pauses, CPU throttling and a hung disk."),
    cause(Source::Hold(Reason::StateChange), "state_change", SLOW_WORK),
    cause(Source::Hold(Reason::Halt), "core_reassignment", SLOW_WORK),
    cause(Source::Hold(Reason::LogFull), "aof_backpressure", "Check whether the AOF's disk is slow or full."),
    cause(
        Source::Hold(Reason::SnapshotFull),
        "snapshot_backpressure",
        "Check the snapshot's disk or link, and add memory or raise snapshot-memory-budget.",
    ),
    cause(Source::Hold(Reason::MeshFull), "queue_backpressure", "Check whether a thread lacks CPU time."),
    cause(Source::Hold(Reason::Eviction), "eviction", SLOW_WORK),
    cause(Source::Hold(Reason::BusyScript), "busy_script", "Use SCRIPT KILL or FUNCTION KILL."),
    cause(Source::ShardLock, "shard_lock", SLOW_WORK),
    cause(Source::Commit, "commit", "Check the AOF's disk."),
    cause(Source::Tick, "unresponsive_core", "Look for a long command, and check the AOF's disk."),
];

pub(super) const COUNT: usize = 14;

/// A cause that is currently delaying commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ActiveHold {
    /// The cause of the delay.
    pub cause: &'static Cause,
    /// The longest time for which this cause has been active on any core.
    pub age_ms: u64,
    /// The number of cores on which this cause is active.
    pub cores: usize,
}

/// For each core and cause, the monotonic time in nanoseconds at which the delay began, or 0 if there is no delay. For
/// `Source::Tick`, it is the time at which the next tick is due, which can be in the future.
#[derive(Clone)]
pub struct HoldBoard(SharedStats<COUNT>);

impl Default for HoldBoard {
    fn default() -> HoldBoard {
        HoldBoard(SharedStats::new(MAX_CORES))
    }
}

impl HoldBoard {
    /// Publishes a core's holds. A hold that replaces one with the same reason keeps the earlier start time.
    pub fn publish_holds(&self, core: CoreId, holds: &Holds, now_ns: u64) {
        self.publish_changes(core, holds, now_ns, |_, _| {});
    }

    /// Like `publish_holds`, and passes each hold that has ended to `ended`, with its duration.
    pub(crate) fn publish_changes(&self, core: CoreId, holds: &Holds, now_ns: u64, mut ended: impl FnMut(Source, u64)) {
        debug_assert!(holds.0.iter().all(|hold| {
            matches!(hold.scope, super::Scope::Check) || CAUSES.iter().any(|it| it.source == Source::Hold(hold.reason))
        }));
        self.update(core, |source, since| match source {
            Source::Hold(reason) if !holds.has(reason) => {
                if since != 0 {
                    ended(source, now_ns.saturating_sub(since));
                }
                0
            }
            // A start time of 0 means "no hold". On a new core `now_ns` is still 0, so its holds appear only after its first
            // tick.
            Source::Hold(_) if since == 0 => now_ns,
            _ => since,
        });
    }

    /// Publishes a core's waits other than holds. `locked` is when its shard was locked, `withheld` is when its oldest withheld
    /// replies began to wait for a commit, and `next_ns` is when its next tick is due. All are monotonic times in nanoseconds.
    pub fn publish_waits(&self, core: CoreId, locked: Option<u64>, withheld: Option<u64>, now_ns: u64, next_ns: u64) {
        let if_reportable =
            |since: Option<u64>| since.filter(|since| since + MIN_REPORTED_WAIT_NS <= now_ns).unwrap_or(0);
        self.update(core, |source, since| match source {
            Source::Hold(_) => since,
            Source::ShardLock => if_reportable(locked),
            Source::Commit => if_reportable(withheld),
            Source::Tick => next_ns,
        });
    }

    fn update(&self, core: CoreId, mut since: impl FnMut(Source, u64) -> u64) {
        let row = self.0.see(core.index());
        self.0.show(core.index(), std::array::from_fn(|index| since(CAUSES[index].source, row[index])));
    }

    /// Returns the causes that are active on any of the first `cores` cores.
    pub fn active(&self, cores: usize, now_ns: u64) -> Vec<ActiveHold> {
        let rows = Vec::from_iter((0..cores).map(|core| self.0.see(core)));
        let summarize = |(index, cause): (usize, &'static Cause)| {
            let ages = rows.iter().filter(|row| row[index] != 0).map(|row| now_ns.saturating_sub(row[index]));
            let ages = ages.filter(|age| cause.source != Source::Tick || *age >= MIN_REPORTED_WAIT_NS);
            Some(ActiveHold { cause, age_ms: ages.clone().max()? / 1_000_000, cores: ages.count() })
        };
        CAUSES.iter().enumerate().filter_map(summarize).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::holds::{Hold, Scope};

    const SECOND: u64 = 1_000_000_000;

    fn active(board: &HoldBoard, seconds: u64) -> Vec<(&'static str, u64, usize)> {
        board.active(2, seconds * SECOND).iter().map(|hold| (hold.cause.name, hold.age_ms, hold.cores)).collect()
    }

    #[test]
    fn reports_the_oldest_core() {
        let board = HoldBoard::default();
        let holds = Holds(vec![Hold { reason: Reason::Eviction, scope: Scope::Writes, until: u64::MAX }]);
        for (core, second) in [(0, 1), (1, 2), (0, 3)] {
            board.publish_holds(CoreId(core), &holds, second * SECOND);
        }
        assert_eq!(active(&board, 4), [("eviction", 3000, 2)]);
        board.publish_holds(CoreId(0), &Holds::default(), 4 * SECOND);
        assert_eq!(active(&board, 4), [("eviction", 2000, 1)]);
    }

    #[test]
    fn reports_only_long_waits() {
        let board = HoldBoard::default();
        board.publish_waits(CoreId(0), Some(SECOND), Some(3 * SECOND), 3 * SECOND, 4 * SECOND);
        assert_eq!(active(&board, 4), [("shard_lock", 3000, 1)]);
        assert_eq!(active(&board, 6), [("shard_lock", 5000, 1), ("unresponsive_core", 2000, 1)]);
    }
}
