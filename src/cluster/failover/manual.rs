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
//! Both sides time out after `cluster-manual-failover-timeout`, the replica first.

use crate::cluster::Action;
use crate::cluster::nodes::NodeIx;
use crate::cluster::now::Now;
use crate::cluster::pending::Pending;
use crate::cluster::view::View;
use crate::contract::topology::NodeId;

/// The maximum write pause, in timeouts. Source: Redis 7.0 `CLUSTER_MF_PAUSE_MULT`.
const PAUSE_TIMEOUTS: u64 = 2;

/// The manual failover in progress and its monotonic deadline.
#[derive(Debug, Default)]
pub struct ManualFailover(Option<(Side, u64)>);

#[derive(Debug)]
enum Side {
    /// Writes are paused for the given replica.
    Primary(NodeId),
    /// Waiting to receive, then to reach, the primary's offset.
    Replica { primary_offset: Option<u64> },
    /// This replica may be elected though its primary has not failed.
    MayStart,
}

/// The variants of CLUSTER FAILOVER.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Coordinates with the primary.
    Coordinated,
    /// Needs only a quorum.
    Forced,
    /// Skips the election.
    Takeover,
}

impl ManualFailover {
    pub fn start(&mut self, mode: Mode, timeout_ms: u64, now: Now) {
        let side = if mode == Mode::Coordinated { Side::Replica { primary_offset: None } } else { Side::MayStart };
        self.0 = Some((side, now.mono_ms + timeout_ms));
    }

    /// Pauses writes at the request of `replica`.
    pub fn accept(&mut self, view: &mut View, pending: &mut Pending, replica: NodeIx, now: Now) {
        // The pause of an earlier attempt may have expired.
        view.replication.writes_paused = false;
        let timeout_ms = view.options.manual_failover_timeout_ms;
        self.0 = Some((Side::Primary(view.nodes[replica].id), now.mono_ms + timeout_ms));
        pending.actions.push(Action::PauseWrites(Some(now.unix_ms.saturating_add(PAUSE_TIMEOUTS * timeout_ms))));
        log::warn!("Manual failover requested by replica {}.", view.nodes[replica]);
    }

    /// Records the first offset that the paused primary reports. Returns whether to start the election.
    pub fn primary_paused(&mut self, offset: u64, own_offset: u64) -> bool {
        let Some((Side::Replica { primary_offset: target @ None }, _)) = &mut self.0 else { return false };
        *target = Some(offset);
        log::warn!("Received replication offset for paused master manual failover: {offset}");
        self.catch_up(own_offset)
    }

    /// Returns true once, when this replica reaches the offset of its paused primary.
    pub fn catch_up(&mut self, own_offset: u64) -> bool {
        let Some((Side::Replica { primary_offset: Some(offset) }, deadline)) = self.0 else { return false };
        if own_offset >= offset {
            self.0 = Some((Side::MayStart, deadline));
            log::warn!("All master replication stream processed, manual failover can start.");
        }
        self.may_start()
    }

    pub fn expire(&mut self, view: &mut View, pending: &mut Pending, now: Now) {
        if self.0.as_ref().is_some_and(|(_, deadline)| now.mono_ms > *deadline) {
            log::warn!("Manual failover timed out.");
            self.reset(view, pending);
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

    pub fn may_start(&self) -> bool {
        matches!(self.0, Some((Side::MayStart, _)))
    }

    pub fn is_active(&self) -> bool {
        self.0.is_some()
    }

    /// Ends the manual failover. Writes resume after the new topology is published, or they would be lost.
    pub fn reset(&mut self, view: &mut View, pending: &mut Pending) {
        if let Some((Side::Primary(_), _)) = self.0.take() {
            view.replication.writes_paused = false;
            pending.outgoing.push(Action::PauseWrites(None));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_election_starts_once_at_the_first_paused_offset() {
        let mut manual = ManualFailover::default();
        manual.start(Mode::Coordinated, 5000, Now::default());
        assert!(!manual.catch_up(9));
        assert!(!manual.primary_paused(10, 9));
        assert!(!manual.primary_paused(20, 9));
        assert!(manual.catch_up(10));
        assert!(manual.may_start() && !manual.catch_up(10));
    }
}
