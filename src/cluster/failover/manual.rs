//! Manual failover (CLUSTER FAILOVER), which loses no writes.
//!
//! ```text
//!  replica                          primary
//!  MFSTART     ------------------>  pauses writes
//!              <------------------  PING with `paused` and its offset
//!  reaches the offset; election with `forceack`
//!  wins, PONG  ------------------>  becomes a replica and redirects the paused writes
//! ```
//!
//! Both sides time out after `cluster-manual-failover-timeout`. The replica times out first.

use crate::Action;
use crate::nodes::NodeIx;
use crate::now::Now;
use crate::view::View;
use coreslot_contract::topology::NodeId;

/// The maximum write pause, as a multiple of the manual failover timeout. Source: Redis 7.0 `CLUSTER_MF_PAUSE_MULT`.
const PAUSE_TIMEOUTS: u64 = 2;

/// The manual failover in progress and its monotonic deadline.
#[derive(Debug, Default)]
pub struct ManualFailover(Option<(Side, u64)>);

#[derive(Debug)]
enum Side {
    /// Writes are paused for the given replica.
    Primary(NodeId),
    /// This replica waits for the paused primary to report its offset, and then replicates up to that offset.
    Replica { primary_offset: Option<u64> },
    /// This replica may be elected though its primary has not failed. It needs no data if it was forced while it had none.
    MayStart { needs_data: bool },
}

/// The variants of CLUSTER FAILOVER.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Coordinates with the primary.
    Coordinated,
    /// Starts the election without waiting for the primary. It still needs a quorum of votes.
    Forced,
    /// Skips the election.
    Takeover,
}

impl ManualFailover {
    fn set(&mut self, view: &mut View, state: Option<(Side, u64)>) {
        view.own.in_manual_failover = state.is_some();
        view.own.force_ack = matches!(state, Some((Side::MayStart { .. }, _)));
        self.0 = state;
    }

    pub fn start(&mut self, view: &mut View, mode: Mode, now: Now) {
        let side = if mode == Mode::Coordinated {
            Side::Replica { primary_offset: None }
        } else {
            Side::MayStart { needs_data: !view.replication.data_missing }
        };
        self.set(view, Some((side, now.mono_ms + view.options().manual_failover_timeout_ms)));
    }

    /// Pauses writes at the request of `replica`.
    pub fn accept(&mut self, view: &mut View, replica: NodeIx, now: Now) {
        // Wait for the new pause to be confirmed, because the pause of an earlier attempt may have expired.
        view.replication.writes_paused = false;
        let timeout_ms = view.options().manual_failover_timeout_ms;
        self.set(view, Some((Side::Primary(view.nodes[replica].id), now.mono_ms + timeout_ms)));
        view.pending.actions.push(Action::PauseWrites(Some(now.mono_ms.saturating_add(PAUSE_TIMEOUTS * timeout_ms))));
        log::warn!("Manual failover requested by replica {}.", view.nodes[replica]);
    }

    /// Records the first offset that the paused primary reports. Returns whether to start the election.
    pub fn primary_paused(&mut self, view: &mut View, offset: u64) -> bool {
        let Some((Side::Replica { primary_offset: target @ None }, _)) = &mut self.0 else { return false };
        *target = Some(offset);
        log::warn!("Received replication offset for paused master manual failover: {offset}");
        self.catch_up(view)
    }

    /// Returns true once, when this replica reaches the offset of its paused primary.
    pub fn catch_up(&mut self, view: &mut View) -> bool {
        let Some((Side::Replica { primary_offset: Some(offset) }, deadline)) = self.0 else { return false };
        if view.replication.offset >= offset {
            self.set(view, Some((Side::MayStart { needs_data: true }, deadline)));
            log::warn!("All master replication stream processed, manual failover can start.");
        }
        view.own.force_ack
    }

    /// Returns whether this replica has flushed its data for a full sync during the election. It must not win before it has loaded.
    pub fn has_lost_data(&self, view: &View) -> bool {
        matches!(self.0, Some((Side::MayStart { needs_data: true }, _))) && view.replication.data_missing
    }

    pub fn expire(&mut self, view: &mut View, now: Now) {
        if self.0.as_ref().is_some_and(|(_, deadline)| now.mono_ms > *deadline) {
            log::warn!("Manual failover timed out.");
            self.reset(view);
        }
    }

    /// Returns the replica for which this primary has paused writes.
    pub fn requester(&self) -> Option<NodeId> {
        if let Some((Side::Primary(replica), _)) = self.0 { Some(replica) } else { None }
    }

    /// Returns whether this primary's manual failover has timed out but is not reset yet.
    pub fn is_overdue(&self, now: Now) -> bool {
        matches!(self.0, Some((Side::Primary(_), deadline)) if now.mono_ms > deadline)
    }

    pub fn awaits_pause(&self) -> bool {
        matches!(self.0, Some((Side::Replica { primary_offset: None }, _)))
    }

    /// Ends the manual failover. Writes resume only after the new topology is published. Otherwise a demoted primary would
    /// execute the paused writes instead of redirecting them, and they would be lost.
    pub fn reset(&mut self, view: &mut View) {
        if self.requester().is_some() {
            view.replication.writes_paused = false;
            view.pending.outgoing.push(Action::PauseWrites(None));
        }
        self.set(view, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_flushes_during_the_election_must_not_win() {
        for (mode, had_data) in [(Mode::Coordinated, true), (Mode::Forced, true), (Mode::Forced, false)] {
            let (mut manual, view) = (ManualFailover::default(), &mut crate::testing::view_of(3));
            view.replication.data_missing = !had_data;
            manual.start(view, mode, Now::default());
            manual.primary_paused(view, 0);
            assert!(view.own.force_ack && !manual.has_lost_data(view));
            view.replication.data_missing = true;
            assert_eq!(manual.has_lost_data(view), had_data);
        }
    }

    #[test]
    fn the_election_starts_once_at_the_first_paused_offset() {
        let mut manual = ManualFailover::default();
        let view = &mut crate::testing::view_of(3);
        view.replication.offset = 9;
        manual.start(view, Mode::Coordinated, Now::default());
        assert!(!manual.catch_up(view));
        assert!(!manual.primary_paused(view, 10));
        assert!(!manual.primary_paused(view, 20));
        view.replication.offset = 10;
        assert!(manual.catch_up(view));
        assert!(view.own.force_ack && !manual.catch_up(view));
        manual.reset(view);
        assert!(!view.own.force_ack && !view.own.in_manual_failover);
    }
}
