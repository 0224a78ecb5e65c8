//! Failover. This file routes events between the subsystems and sends their packets.
//!
//! ```text
//!  replica                                    the other primaries
//!  primary FAIL -> wait (rank) -> epoch += 1
//!                  FAIL, AUTH_REQUEST  ------->  one vote per epoch, persisted first
//!                  majority            <-------  AUTH_ACK
//!  takes epoch and slots, saves, PONG  ------->  the higher epoch wins
//! ```
//!
//! Invariants:
//! - A voter casts at most one vote per epoch, and persists it before sending the ACK.
//! - A vote counts once, in the epoch of the request, and only until the vote timeout.

mod comparison;
mod delay;
mod election;
mod eligibility;
pub(super) mod manual;
mod orphans;
pub mod step_down;
mod vote;

use super::nodes::NodeIx;
use super::now::Now;
use super::view::View;
use super::wire::{Body, GossipKind, Header, MessageFlags};
use super::{Action, Cluster};
use crate::contract::topology::NodeId;
use election::Step;
use eligibility::Evidence;
use manual::Mode;
use rand_xoshiro::rand_core::Rng;

#[derive(Debug, Default)]
pub(super) struct Failover {
    pub election: election::Election,
    pub voter: vote::Voter,
    pub manual: manual::ManualFailover,
    pub fence: eligibility::Fence,
    comparison: comparison::OffsetComparison,
    orphans: orphans::Orphans,
    /// The node that replaced this shard's primary, while the old primary still owns migrating slots.
    pub successor: Option<NodeId>,
}

impl Failover {
    pub fn check_invariants(&self, view: &View) {
        self.voter.check_invariants();
        assert!(self.manual.requester().is_none() || view.myself().is_primary(), "a replica pauses writes");
    }
}

impl Cluster {
    /// Runs the timers. Must follow failure detection.
    pub(super) fn failover_tick(&mut self, now: Now) {
        self.failover.manual.expire(&mut self.view, &mut self.pending, now);
        let requester = self.failover.manual.requester().filter(|_| self.view.replication.writes_paused);
        if let Some(replica) = requester.and_then(|id| self.view.nodes.find(id)) {
            self.ping(replica, now);
        }
        if self.failover.manual.catch_up(self.view.replication.offset) {
            self.run_election(now);
        }
        if self.migration.sync.tick(&mut self.view, now) {
            self.sync_replicas();
        }
        self.poll_comparison(now);
        self.failover.fence.finish_unfencing(&self.view, now);
        if self.myself().is_replica() {
            // The primary may have been demoted without a visible change of slot ownership.
            self.follow_grand_primary();
            self.run_election(now);
            self.poll_siblings(now);
            if let Some(target) = self.failover.orphans.poll(&mut self.view, now) {
                log::warn!("Migrating to orphaned master {}", self.view.nodes[target]);
                self.become_replica_of(target);
                self.pending.announce_change();
            }
        }
    }

    /// Advances the failover after a packet or a wakeup.
    pub(super) fn failover_step(&mut self, now: Now) {
        self.poll_comparison(now);
        self.failover.fence.finish_unfencing(&self.view, now);
        if self.myself().is_replica() {
            self.run_election(now);
        }
    }

    /// Returns the monotonic time at which to call [`wake`](Cluster::wake).
    pub fn wake_at(&self) -> Option<u64> {
        self.failover.election.wake_at().into_iter().chain(self.migration.announcements.due_at()).min()
    }

    /// Runs timers that cannot wait for the next tick. Spurious calls are harmless.
    pub fn wake(&mut self, now: Now) -> Vec<Action> {
        self.failover_step(now);
        self.announce_if_due(now);
        self.settle(now)
    }

    /// Returns the manual failover flags for outgoing headers.
    pub(super) fn failover_flags(&self) -> MessageFlags {
        let paused = self.myself().is_primary() && self.is_in_manual_failover() && self.view.replication.writes_paused;
        let force_ack = self.failover.manual.may_start();
        MessageFlags { paused, force_ack, ..MessageFlags::default() }
    }

    /// Detects a long process suspension, and then discards votes and links, which may be stale.
    pub(super) fn check_suspension(&mut self, now: Now) {
        self.lease.check_clocks(&self.view, now);
        self.lease.check_expiry(&mut self.view, &mut self.pending, now);
        if !self.view.state.was_suspended(&self.view.options, self.failover.manual.is_overdue(now), now) {
            return;
        }
        self.failover.election.cancel();
        self.reset_links(now);
        self.pending.health_changed();
    }

    pub(super) fn run_election(&mut self, now: Now) {
        let manual = self.failover.manual.may_start();
        let Some(primary) = eligibility::primary_to_replace(&self.view, manual) else {
            // Voters grant the primary no lease until they learn that their votes are void.
            self.pending.announce |= self.failover.election.is_requesting();
            return self.failover.election.reset();
        };
        let must_yield = self.lease.is_strict() && !self.is_freshest();
        let election = &mut self.failover.election;
        match election.poll(&self.view, primary, manual, must_yield, now) {
            Ok(Step::Schedule) => {
                let (jitter, last_ping) = (self.random.next_u64(), self.bus.links.last_ping());
                // On a retry, a pong releases earlier votes and corrects voters that have the wrong role for this node.
                self.pending.announce |= election.schedule(&self.view, primary, manual, jitter, last_ping, now);
                if !manual {
                    // Exchange offsets with the siblings to determine the rank.
                    self.gossip_with(GossipKind::Ping, |node| node.replicaof == Some(primary) && !node.is_myself());
                }
                self.run_election(now);
            }
            Ok(Step::RequestVotes(epoch)) => self.request_votes(primary, epoch, now),
            Ok(Step::Promote(epoch)) => {
                log::warn!("Failover election won: I'm the new master.");
                if self.myself().config_epoch < epoch {
                    self.view.nodes[self.view.me].config_epoch = epoch;
                    log::warn!("configEpoch set to {epoch} after successful failover");
                }
                self.replace_primary(now);
            }
            Err(blocker) => election.log_blocker(&self.view, blocker, primary, now),
        }
    }

    fn request_votes(&mut self, primary: NodeIx, epoch: u64, now: Now) {
        self.view.epochs.current = epoch;
        log::warn!("Starting a failover election for epoch {epoch}.");
        let failed = &self.view.nodes[primary];
        // Voters must see FAIL first. After a node timeout they may have cleared it legitimately, so do not resend it.
        let is_new = failed.has_failed()
            && failed.failed_at.is_some_and(|at| now.since(at) <= self.view.options.node_timeout_ms);
        if is_new && self.view.options.fast_failover {
            self.broadcast(self.packet(Body::Fail(failed.id)));
        }
        self.broadcast(self.packet(Body::AuthRequest));
        self.pending.config_changed();
    }

    /// Promotes this replica. Its new config epoch must already be set.
    pub(super) fn replace_primary(&mut self, now: Now) {
        let Some(old) = self.myself().replicaof else { return };
        self.set_primary(self.view.me);
        self.inherit_slots(old, now);
        self.failover.election.cancel();
        self.failover.manual.reset(&mut self.view, &mut self.pending);
        self.pending.config_changed();
        self.pending.announce_change();
    }

    /// Handles a vote request whose header has been applied.
    pub(super) fn auth_requested(&mut self, sender: NodeIx, header: &Header, now: Now) {
        if header.current_epoch == self.view.epochs.current {
            self.failover.election.record_request(&self.view, sender, now);
        }
        let candidate = self.view.nodes[sender].to_string();
        match self.failover.voter.vote(&mut self.view, &self.lease, sender, header, now) {
            Ok(()) => {
                self.pending.config_changed();
                self.send_to(sender, Body::AuthAck);
                log::warn!("Failover auth granted to {candidate} for epoch {}", self.view.epochs.current);
            }
            Err(vote::Denial::NoVoter) => {}
            Err(denial) => log::warn!("Failover auth denied to {candidate}: {denial}"),
        }
    }

    /// Returns whether this replica's acknowledgements count for `ack-policy`.
    pub fn acknowledges_as_heir(&self) -> bool {
        let is_fenced = self.view.is_fenced() || self.failover.fence.is_lifting();
        self.is_replica() && Evidence::own(&self.view).is_enabled && !is_fenced && !self.failover.manual.may_start()
    }

    pub(super) fn is_freshest(&self) -> bool {
        let since = self.failover.election.last_ping();
        since.is_some_and(|ping| eligibility::is_freshest(&self.view, ping, self.lease.last_clock()))
    }

    /// Sends FAIL to unfenced siblings and polls their offsets, while fencing depends on them.
    pub(super) fn poll_siblings(&mut self, now: Now) {
        let waits = self.failover.election.last_ping().is_some() && self.lease.is_strict() && !self.is_freshest();
        let waits = waits && self.view.is_fenced() || self.failover.fence.is_lifting();
        let Some(primary) = self.myself().replicaof.filter(|_| waits) else { return };
        if self.view.nodes[primary].failed_at.is_some_and(|at| now.since(at) <= self.view.options.node_timeout_ms) {
            let unfenced = self.view.nodes.replicas_of(primary).filter(|(_, node)| !node.terms().is_fenced);
            for sibling in unfenced.map(|(sibling, _)| sibling).collect::<Vec<_>>() {
                self.send_to(sibling, Body::Fail(self.view.nodes[primary].id));
            }
        }
        let siblings: Vec<NodeId> = self.view.siblings(self.view.me, primary).map(|node| node.id).collect();
        self.gossip_with(GossipKind::Ping, |node| siblings.contains(&node.id));
    }

    pub(super) fn begin_manual_failover(&mut self, primary: NodeIx, mode: Mode, now: Now) {
        self.failover.manual.reset(&mut self.view, &mut self.pending);
        self.failover.election.cancel();
        self.failover.manual.start(mode, self.view.options.manual_failover_timeout_ms, now);
        match mode {
            Mode::Coordinated => {
                log::warn!("Manual failover user request accepted.");
                self.request_pause(primary);
            }
            Mode::Forced => {
                log::warn!("Forced failover user request accepted.");
                self.run_election(now);
            }
            Mode::Takeover => {
                log::warn!("Taking over the master (user request).");
                self.view.epochs.bump(&mut self.view.nodes, self.view.me);
                self.replace_primary(now);
            }
        }
    }

    /// Sends MFSTART if a manual failover waits for `node` to pause. Runs for each new link too, because the request needs one.
    pub(super) fn request_pause(&mut self, node: NodeIx) {
        if self.failover.manual.awaits_pause() && self.myself().replicaof == Some(node) {
            self.send_to(node, Body::ManualFailoverStart);
        }
    }

    /// Returns whether a manual failover is in progress.
    pub fn is_in_manual_failover(&self) -> bool {
        self.failover.manual.is_active()
    }

    /// Starts comparing the loaded `offset` with the replicas'. Do not serve while [`Self::compares_data`] is true.
    pub fn compare_data(&mut self, offset: u64, now: Now) -> Vec<Action> {
        self.failover.comparison = comparison::OffsetComparison::Collecting { offset, began: now };
        self.poll_comparison(now);
        self.settle(now)
    }

    /// Returns whether the startup offset comparison is in progress.
    pub fn compares_data(&self) -> bool {
        !matches!(self.failover.comparison, comparison::OffsetComparison::Done)
    }

    fn poll_comparison(&mut self, now: Now) {
        let is_electing = self.failover.election.was_requested_against(self.my_id());
        if let Some(replica) = self.failover.comparison.poll(&self.view, is_electing, now) {
            self.send_to(replica, Body::TakeOver);
        }
    }

    /// Handles TAKE_OVER from a primary that restarted with less data.
    pub(super) fn take_over_on_request(&mut self, primary: NodeIx, now: Now) {
        if self.view.replication.data_missing || self.is_in_manual_failover() || self.view.slots.count(primary) == 0 {
            return;
        }
        log::warn!("The primary restarted with a lower offset and requests a failover.");
        self.begin_manual_failover(primary, Mode::Forced, now);
    }
}

#[cfg(test)]
pub(super) mod tests;
