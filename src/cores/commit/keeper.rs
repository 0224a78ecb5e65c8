//! The *keeper*: a thread that commits for the data cores while many of them write at once.
//!
//! The log's state spans some 30 cache lines, which follow its lock from core to core. With the keeper they stay in one cache. It is
//! an ordinary holder of the lock, so it changes neither the log's order nor the point at which a write is committed.
//!
//! **Invariant:** every submission is absorbed. Whoever leaves one to the keeper wakes it afterwards, by the protocol of
//! [`parker`]. Loom checks that protocol, and `tests/server/durability/group_commit/crowd.rs` that no write is lost.

use super::GroupCommit;
use crate::unpinned;
use coreslot_base::simulation::Threshold;
use coreslot_mesh::parker::{self, Parker, Published, Unparker};
use std::sync::Arc;
use std::thread::{self, Thread};

/// The log is *crowded* if this many batches of other cores await their commit. A node with fewer cores is never crowded.
const CROWD: usize = 4;

/// For how many further commits a core uses the keeper after it has found the log crowded.
const CROWDED_COMMITS: u32 = 8;

/// How many uncommitted bytes a core leaves to the keeper before it tries the lock itself. The keeper may be stuck in a write, and
/// backpressure counts only what has been absorbed.
const MAX_LEFT_BYTES: usize = 256 * 1024;

/// The memory of a submission besides its commands.
const SUBMISSION_BYTES: usize = 1024;

/// The handle of the thread, which runs until the process exits.
pub(super) struct Keeper {
    unparker: Unparker,
    thread: Thread,
}

impl Keeper {
    pub fn start(commit: Arc<GroupCommit>) -> Option<Keeper> {
        let (parker, unparker) = parker::pair();
        let started = thread::Builder::new().name("log-keeper".into()).spawn(move || {
            let _assignment = unpinned::enter();
            run(&commit, parker)
        });
        let handle = started.inspect_err(|error| {
            log::warn!("Writes on many cores will be slower, because a thread cannot be started: {error}");
        });
        Some(Keeper { unparker, thread: handle.ok()?.thread().clone() })
    }

    pub fn is_busy(&self) -> bool {
        !self.unparker.seems_asleep()
    }

    /// Makes the keeper absorb all earlier submissions.
    pub fn wake(&self) {
        if self.unparker.wake_needed(&Published::now()) {
            self.thread.unpark();
        }
    }
}

fn run(commit: &GroupCommit, mut parker: Parker) {
    loop {
        while commit.submitter().has_pending() {
            commit.commit_once();
        }
        parker.prepare_park();
        if !commit.submitter().has_pending() {
            thread::park();
        }
        parker.end_park();
    }
}

/// Decides for one data core whether it leaves its commits to the keeper.
#[derive(Default)]
pub(crate) struct Crowding {
    /// The position of the core's last submission.
    position: u64,
    commits_left: u32,
    /// The bytes left to the keeper from position `left_from` on.
    left_bytes: usize,
    left_from: u64,
}

impl Crowding {
    pub fn is_crowded(&self) -> bool {
        self.commits_left > 0
    }

    /// Records a turn's submissions, which have `bytes` and end at `position`. Returns whether to leave them to the keeper.
    pub fn record(&mut self, position: u64, bytes: usize, committed: u64, cores: usize) -> bool {
        let previous = std::mem::replace(&mut self.position, position);
        let of_others = position.saturating_sub(previous.max(committed) + 1) as usize;
        let is_crowded = of_others.min(cores) >= Threshold::BusyCore.scale(CROWD);
        self.commits_left = if is_crowded { CROWDED_COMMITS } else { self.commits_left.saturating_sub(1) };
        if committed >= self.left_from {
            self.left_bytes = 0;
            self.left_from = position;
        }
        self.left_bytes += bytes + SUBMISSION_BYTES;
        let has_room = self.left_bytes <= MAX_LEFT_BYTES;
        if !has_room {
            self.left_bytes = 0;
        }
        self.is_crowded() && has_room
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_uses_the_keeper_only_while_many_others_write() {
        let mut crowding = Crowding::default();
        assert!((1..100).all(|position| !crowding.record(position, 50, 0, 64)), "its own batches do not count");
        assert!(!crowding.record(200, 50, 150, 3), "a small node has no crowd");
        assert!(crowding.record(300, 50, 295, 64));
        let uses = (301..400).filter(|position| crowding.record(*position, 50, position - 1, 64));
        assert!(uses.eq(301..308));
    }

    #[test]
    fn a_stuck_keeper_is_left_a_bounded_amount() {
        let mut crowding = Crowding::default();
        let uses = [10, 20, 30, 40, 50, 60].map(|position| crowding.record(position, 100_000, 0, 64));
        assert_eq!(uses, [true, true, false, true, true, false]);
    }
}
