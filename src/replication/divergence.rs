//! Tracks whether a replica is missing writes from its primary, and schedules the full resynchronization that repairs it.
//!
//! A diverged replica keeps applying the stream, but acknowledges and advertises only the offset up to which its data is
//! complete. WAIT, `ack-policy` and elections therefore treat it as a lagging replica and need no rule of their own. The reported
//! offset never drops below an offset that the replica has already acknowledged. The proof in `cluster/failover/eligibility.rs`
//! relies on this property.

use super::{LinkId, Replication};

/// The delay before each automatic resynchronization, in ms. A replica that diverges again after the last attempt stays diverged.
const RESYNC_DELAYS: [u64; 3] = [0, 60_000, 600_000];

/// The attempt counter is reset after this many ms without divergence.
const STABLE_AFTER: u64 = 3_600_000;

/// Why a replica diverged. If there are several causes, the one declared last here determines the recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// `rdb-skip-unsupported-keys` dropped data. A resynchronization would drop it again.
    Skipped,
    /// A command failed. A resynchronization should repair that.
    Failed,
    /// The data came from a node that is itself a diverged replica. When that node resynchronizes, it disconnects this one.
    Inherited,
    /// The primary has data that this node cannot load. A resynchronization would delete the old data and then fail.
    Unloadable,
}

impl Cause {
    fn advice(self) -> &'static str {
        match self {
            Cause::Skipped => "Delete the unsupported keys on the primary, then run CLIENT KILL TYPE master here",
            Cause::Failed => "If it does not resynchronize automatically, run CLIENT KILL TYPE master here",
            Cause::Inherited => "Its snapshot was incomplete. If its primary is a diverged replica, repair that first",
            Cause::Unloadable => "Fix the error logged above, then run CLIENT KILL TYPE master here",
        }
    }
}

/// The writes that a replica is missing.
#[derive(Clone, Copy, Debug)]
struct Gap {
    /// Every write up to this offset was applied.
    offset: u64,
    cause: Cause,
    since: u64,
    resync_requested: bool,
}

/// A replica's divergence state.
#[derive(Debug, Default)]
pub(super) struct Divergence {
    gap: Option<Gap>,
    errors: u64,
    attempts: usize,
    cleared_at: u64,
}

impl Divergence {
    /// Records `count` lost writes or keys after `offset`.
    pub(super) fn record(&mut self, cause: Cause, count: u64, offset: u64, now: u64) {
        self.errors += count;
        match self.gap {
            Some(gap) if gap.cause >= cause => return,
            None if now >= self.cleared_at + STABLE_AFTER => self.attempts = 0,
            _ => {}
        }
        let offset = self.complete_offset(offset);
        self.gap = Some(Gap { offset, cause, since: now, resync_requested: false });
        log::warn!(
            "This replica has diverged from its primary and acknowledges no write after offset {offset}. {}.",
            cause.advice()
        );
    }

    /// Clears the divergence after the data was replaced or this node became a primary.
    pub(super) fn clear(&mut self, now: u64) {
        (self.gap, self.cleared_at) = (None, now);
    }

    pub(super) fn is_diverged(&self) -> bool {
        self.gap.is_some()
    }

    /// Returns the number of writes and keys lost since the process started.
    pub(super) fn errors(&self) -> u64 {
        self.errors
    }

    /// Caps `offset` at the point up to which the data is complete.
    pub(super) fn complete_offset(&self, offset: u64) -> u64 {
        self.gap.map_or(offset, |gap| gap.offset.min(offset))
    }

    /// Returns whether the next PSYNC must ask for a snapshot.
    pub(super) fn needs_full_sync(&self) -> bool {
        self.gap.is_some_and(|gap| gap.resync_requested || gap.cause == Cause::Inherited)
    }

    /// Requests an automatic resynchronization if one is due, and counts the attempt. Returns true if it did, in which case the
    /// caller must reconnect to the primary.
    pub(super) fn start_resync_if_due(&mut self, now: u64) -> bool {
        let (Some(gap), Some(delay)) = (&mut self.gap, RESYNC_DELAYS.get(self.attempts)) else { return false };
        let is_due = gap.cause == Cause::Failed && !gap.resync_requested && now >= gap.since + delay;
        if is_due {
            gap.resync_requested = true;
            self.attempts += 1;
        }
        is_due
    }
}

impl Replication {
    /// Records a write that was not applied. Must be called before [`applied`](Self::applied) is called for the window that
    /// contains the write.
    pub fn write_lost(&mut self, cause: Cause) {
        if self.is_replica() {
            self.divergence.record(cause, 1, self.offset(), self.now);
        }
    }

    /// Records that the data comes from an incomplete snapshot. `skipped` is the number of keys that this node dropped while
    /// loading the snapshot.
    pub fn snapshot_incomplete(&mut self, cause: Cause, skipped: u64) {
        if self.is_replica() {
            self.divergence.record(cause, skipped, 0, self.now);
        }
    }

    /// Returns why this replica has diverged, if it has.
    pub fn divergence_cause(&self) -> Option<Cause> {
        self.divergence.gap.map(|gap| gap.cause)
    }

    /// Makes the next sync a full sync if this replica has diverged and `link` is its connection to the primary. Called when an
    /// operator closes `link`.
    pub fn resync_if_diverged(&mut self, link: LinkId) {
        if let (Some(gap), Some(upstream)) = (&mut self.divergence.gap, &self.upstream) {
            gap.resync_requested |= upstream.is_link(link);
        }
    }
}
