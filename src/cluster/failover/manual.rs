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
//! The replica gives up after `cluster-manual-failover-timeout`. That does not prove that it has lost, so the
//! primary stays paused until a majority has confirmed its role.
//!
//! **Invariant:** the condition under which a replica may start its election still holds when it wins.

use super::in_sync::has_caught_up;
use crate::Action;
use crate::gossip::Bus;
use crate::nodes::NodeIx;
use crate::now::Now;
use crate::view::View;
use crate::wire::Header;
use coreslot_contract::topology::NodeId;

/// The manual failover in progress and its monotonic deadline.
#[derive(Debug, Default)]
pub struct ManualFailover(Option<(Side, u64)>);

#[derive(Debug)]
enum Side {
    /// This primary has paused writes.
    Primary { requester: NodeId },
    /// This replica waits for the paused primary to report its offset, and then replicates up to that offset.
    Coordinated { primary_offset: Option<u64> },
    /// The request of a restarted primary may have been delayed, so a reply to a later ping must show that it still waits.
    Invited { after_ping: u64 },
    /// This replica needs no data if it was forced while it had none.
    Forced { needs_data: bool },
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

fn deadline(view: &View, now: Now) -> u64 {
    now.mono_ms + view.options().manual_failover_timeout_ms
}

impl ManualFailover {
    fn set(&mut self, view: &mut View, state: Option<(Side, u64)>) {
        view.own.in_manual_failover = state.is_some();
        view.own.force_ack = false;
        view.own.reports_pause = false;
        self.0 = state;
    }

    pub fn start(&mut self, view: &mut View, mode: Mode, now: Now) {
        let side = match mode {
            Mode::Coordinated => Side::Coordinated { primary_offset: None },
            Mode::Forced | Mode::Takeover => Side::Forced { needs_data: !view.replication.data_missing },
        };
        self.set(view, Some((side, deadline(view, now))));
    }

    /// Starts the failover that a restarted primary has requested.
    pub fn accept_invitation(&mut self, view: &mut View, after_ping: u64, now: Now) {
        self.set(view, Some((Side::Invited { after_ping }, deadline(view, now))));
    }

    /// Pauses writes at the request of `replica`.
    pub fn accept(&mut self, view: &mut View, replica: NodeIx, now: Now) {
        let deadline = deadline(view, now);
        // Wait for the new pause to be confirmed, because the pause of an earlier attempt may have expired.
        view.replication.writes_paused = false;
        let until = deadline.saturating_add(view.vote_timeout_ms() + view.options().manual_failover_timeout_ms);
        view.pending.actions.push(Action::PauseWrites(Some(until)));
        end_report(view);
        self.set(view, Some((Side::Primary { requester: view.nodes[replica].id }, deadline)));
        log::warn!("Manual failover requested by replica {}.", view.nodes[replica]);
    }

    /// Records the first offset that the paused primary reports, and forgets it if the primary has resumed writes.
    pub fn header_received(&mut self, view: &View, header: &Header) {
        let state = self.0.as_mut().filter(|_| view.myself().replicaof() == view.nodes.find(header.sender));
        let Some((Side::Coordinated { primary_offset }, _)) = state else { return };
        if !header.message_flags.paused {
            primary_offset.take_if(|paused| header.offset > *paused);
        } else if primary_offset.is_none() {
            *primary_offset = Some(header.offset);
            log::warn!("Received replication offset for paused master manual failover: {}", header.offset);
        }
    }

    /// Decides whether this replica may be elected although its primary has not failed, and sets `force_ack` accordingly.
    pub fn review(&mut self, view: &mut View, now: Now) {
        let Some(((side, deadline), primary)) = self.0.as_ref().zip(view.myself().replicaof()) else { return };
        let node = &view.nodes[primary];
        let may_start = match *side {
            _ if now.mono_ms > *deadline => false,
            Side::Primary { .. } | Side::Coordinated { primary_offset: None } => false,
            Side::Coordinated { primary_offset: Some(offset) } => {
                view.replication.link_up && has_caught_up(view.position(), view.position_at(primary, offset))
            }
            Side::Invited { after_ping } => {
                let is_waiting = node.reply.ping > after_ping && node.report.is_none_or(|report| report.is_loading);
                is_waiting && view.position().is_some()
            }
            Side::Forced { needs_data } => !(needs_data && view.replication.data_missing),
        };
        if may_start && !view.own.force_ack && matches!(side, Side::Coordinated { .. }) {
            log::warn!("All master replication stream processed, manual failover can start.");
        }
        view.own.force_ack = may_start;
    }

    pub fn tick(&mut self, view: &mut View, bus: &mut Bus, now: Now) {
        let Some((side, deadline)) = &self.0 else { return };
        let mut is_over = now.mono_ms > *deadline;
        match side {
            Side::Primary { .. } if is_over => {
                end_report(view);
                if now.mono_ms <= deadline.saturating_add(view.vote_timeout_ms()) {
                    is_over = !view.state.is_unconfirmed();
                } else if view.state.is_unconfirmed() {
                    // Clients have waited long enough, so reject their writes instead.
                    view.pending.publish |= view.state.rejoin(now);
                }
            }
            Side::Primary { requester } => report_pause(view, bus, *requester, now),
            Side::Invited { .. } => bus.ping_if_idle(view, view.shard_of(view.me()), now),
            Side::Coordinated { .. } | Side::Forced { .. } => {}
        }
        if is_over {
            log::warn!("Manual failover timed out.");
            self.reset(view);
        }
    }

    /// Returns the replica for which this primary has paused writes.
    pub fn requester(&self) -> Option<NodeId> {
        if let Some((Side::Primary { requester }, _)) = self.0 { Some(requester) } else { None }
    }

    /// Returns whether to ask the primary to pause. A late request would pause it long after this replica has given up.
    pub fn awaits_pause(&self, view: &View, now: Now) -> bool {
        let halfway = now.mono_ms + view.options().manual_failover_timeout_ms / 2;
        matches!(self.0, Some((Side::Coordinated { primary_offset: None }, deadline)) if halfway <= deadline)
    }

    pub fn is_invited(&self) -> bool {
        matches!(self.0, Some((Side::Invited { .. }, _)))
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

/// Reports the paused offset, unless this primary may have been replaced, or the requester's offset counts another history. An
/// earlier release would mistake a higher one for having caught up.
fn report_pause(view: &mut View, bus: &mut Bus, requester: NodeId, now: Now) {
    let is_ready = view.replication.writes_paused && !view.state.is_unconfirmed();
    if let Some(replica) = view.nodes.find(requester).filter(|_| is_ready) {
        view.own.reports_pause |= view.position_of(replica).is_none_or(|theirs| has_caught_up(view.position(), theirs));
        bus.ping_again(view, replica, now);
    }
}

/// Stops reporting the paused offset. A replica that has received it may have been elected.
fn end_report(view: &mut View) {
    if std::mem::take(&mut view.own.reports_pause) {
        view.state.record_absence();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Replication;
    use crate::position::Report;
    use crate::testing::{at, view_of};
    use crate::wire::Body;

    fn replica_at(offset: u64) -> View {
        let mut view = view_of(3);
        view.replication = Replication { offset, link_up: true, primary_silent_ms: Some(0), ..Replication::default() };
        view
    }

    fn report(manual: &mut ManualFailover, offset: u64, paused: bool) {
        let mut header = view_of(0).packet(Body::AuthAck).header;
        header.offset = offset;
        header.message_flags.paused = paused;
        manual.header_received(&view_of(3), &header);
    }

    fn may_start(manual: &mut ManualFailover, view: &mut View) -> bool {
        manual.review(view, at(0));
        view.own.force_ack
    }

    #[test]
    fn a_replica_that_flushes_during_the_election_must_not_win() {
        for (mode, had_data) in [(Mode::Coordinated, true), (Mode::Forced, true), (Mode::Forced, false)] {
            let manual = &mut ManualFailover::default();
            let view = &mut replica_at(0);
            view.replication.data_missing = !had_data;
            manual.start(view, mode, at(0));
            report(manual, 0, true);
            assert!(may_start(manual, view));
            view.replication.data_missing = true;
            assert_eq!(may_start(manual, view), !had_data);
        }
    }

    #[test]
    fn the_election_needs_the_first_paused_offset_and_the_link() {
        let manual = &mut ManualFailover::default();
        let view = &mut replica_at(9);
        manual.start(view, Mode::Coordinated, at(0));
        assert!(!may_start(manual, view));
        report(manual, 10, true);
        report(manual, 20, true);
        assert!(!may_start(manual, view));
        view.replication.offset = 10;
        for link_up in [false, true] {
            view.replication.link_up = link_up;
            assert_eq!(may_start(manual, view), link_up);
        }
        manual.review(view, at(5001));
        assert!(!view.own.force_ack, "a vote after the deadline must not count");
        for (unpaused, is_valid) in [(10, true), (11, false)] {
            report(manual, unpaused, false);
            assert_eq!(may_start(manual, view), is_valid);
        }
    }

    #[test]
    fn an_invitation_is_valid_only_while_the_primary_waits() {
        for case @ (ping, is_loading, data_missing) in
            [(8, true, false), (7, true, false), (8, false, false), (8, true, true)]
        {
            let manual = &mut ManualFailover::default();
            let view = &mut replica_at(9);
            manual.accept_invitation(view, 7, at(0));
            view.replication.data_missing = data_missing;
            view.nodes[NodeIx(0)].reply.ping = ping;
            view.nodes[NodeIx(0)].report = Some(Report { is_loading, ..Report::default() });
            assert_eq!(may_start(manual, view), case == (8, true, false));
        }
    }
}
