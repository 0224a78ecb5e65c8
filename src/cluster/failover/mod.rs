//! Failover. This file routes events between the subsystems and sends their packets.
//!
//! ```text
//!  replica                                    the other primaries
//!  primary FAIL -> wait (rank) -> epoch += 1
//!                  FAIL, AUTH_REQUEST  ------->  one vote an epoch, saved before it leaves
//!                  majority            <-------  AUTH_ACK
//!  takes epoch and slots, saves, PONG  ------->  claims of a greater epoch are believed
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

pub use super::migration::replica_sync as successors;
use super::nodes::NodeIx;
use super::now::Now;
use super::view::View;
use super::wire::{Body, GossipKind, Header, MessageFlags};
use super::{Action, Cluster};
use crate::contract::topology::NodeId;
use election::Step;
use eligibility::Evidence;
use manual::How;
use rand_xoshiro::rand_core::Rng;

#[derive(Debug, Default)]
pub(super) struct Failover {
    pub election: election::Election,
    pub voter: vote::Voter,
    pub manual: manual::ManualFailover,
    pub fence: eligibility::Fence,
    comparison: comparison::OffsetComparison,
    orphans: orphans::Orphans,
    /// Who has taken the place of this primary, or of this replica's, which still has slots that were on their way.
    pub successor: Option<NodeId>,
}

impl Failover {
    pub fn check_invariants(&self, view: &View) {
        self.voter.check_invariants();
        assert!(self.manual.requester().is_none() || view.myself().is_primary(), "a replica pauses writes");
    }
}

impl Cluster {
    /// The regular work of failover, ten times a second: called by [`tick`](Cluster::tick) after the failure detection.
    pub(super) fn failover_tick(&mut self, now: Now) {
        self.failover.manual.expire(&mut self.view, &mut self.pending, now);
        let requester = self.failover.manual.requester().filter(|_| self.view.replication.writes_paused);
        if let Some(replica) = requester.and_then(|id| self.view.nodes.find(id)) {
            self.ping(replica, now);
        }
        if self.failover.manual.catch_up(self.view.replication.offset) {
            self.stand_for_election(now);
        }
        if self.migration.sync.tick(&mut self.view, now) {
            self.brief_replicas();
        }
        self.compare_further(now);
        self.failover.fence.finish_unfencing(&self.view, now);
        if self.myself().is_replica() {
            // Its primary can have become a replica without a slot changing hands in this node's view.
            self.follow_grand_primary();
            self.stand_for_election(now);
            self.ask_fellows(now);
            if let Some(target) = self.failover.orphans.poll(&mut self.view, now) {
                log::warn!("Migrating to orphaned master {}", self.view.nodes[target]);
                self.become_replica_of(target);
                self.pending.announce_change();
            }
        }
    }

    /// Goes on with a failover where that depends on events rather than on time. Called when a packet has been dealt with.
    pub(super) fn failover_step(&mut self, now: Now) {
        self.compare_further(now);
        self.failover.fence.finish_unfencing(&self.view, now);
        if self.myself().is_replica() {
            self.stand_for_election(now);
        }
    }

    /// When, by the monotonic clock, [`wake`](Cluster::wake) has something to do that should not wait for the next
    /// tick.
    pub fn wake_at(&self) -> Option<u64> {
        self.failover.election.wake_at().into_iter().chain(self.migration.announcements.due_at()).min()
    }

    /// To be called at [`wake_at`](Cluster::wake_at). At any other time it does no harm.
    pub fn wake(&mut self, now: Now) -> Vec<Action> {
        self.failover_step(now);
        self.spread_if_due(now);
        self.settle(now)
    }

    /// Returns what the next packet's header says of a failover: the sender's clients are paused, or a vote is asked for though
    /// the primary has not failed.
    pub(super) fn failover_flags(&self) -> MessageFlags {
        let paused = self.myself().is_primary() && self.is_in_manual_failover() && self.view.replication.writes_paused;
        let force_ack = self.failover.manual.may_start();
        MessageFlags { paused, force_ack, ..MessageFlags::default() }
    }

    /// Finds out whether this process was stopped for so long that it may have been replaced. Then nothing that it has
    /// heard so far tells how things are now: votes for it are void, and answers that came meanwhile are dropped with
    /// the links that they are on.
    pub(super) fn notice_stop(&mut self, now: Now) {
        self.lease.notice_clocks(&self.view, now);
        self.lease.notice_lapse(&mut self.view, &mut self.pending, now);
        if !self.view.state.awake(&self.view.options, self.failover.manual.is_overdue(now), now) {
            return;
        }
        self.failover.election.cancel();
        self.start_afresh(now);
        self.pending.health_changed();
    }

    /// Goes on with the election as far as it can go now.
    pub(super) fn stand_for_election(&mut self, now: Now) {
        let manual = self.failover.manual.may_start();
        let Some(primary) = eligibility::primary_to_replace(&self.view, manual) else {
            // Voters grant the primary no lease until they learn that their votes are void.
            self.pending.announce |= self.failover.election.asks_for_votes();
            return self.failover.election.reset();
        };
        let must_yield = self.lease.is_strict() && !self.is_foremost();
        let election = &mut self.failover.election;
        match election.poll(&self.view, primary, manual, must_yield, now) {
            Ok(Step::Schedule) => {
                let (jitter, last_ping) = (self.random.next_u64(), self.bus.links.last_ping());
                // On a retry, a pong releases earlier votes and corrects voters that have the wrong role for this node.
                self.pending.announce |= election.schedule(&self.view, primary, manual, jitter, last_ping, now);
                if !manual {
                    // Their rank depends on this one's offset, and this one's on theirs.
                    self.gossip_with(GossipKind::Ping, |node| node.replicaof == Some(primary) && !node.is_myself());
                }
                self.stand_for_election(now);
            }
            Ok(Step::RequestVotes(epoch)) => self.ask_for_votes(primary, epoch, now),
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

    fn ask_for_votes(&mut self, primary: NodeIx, epoch: u64, now: Now) {
        self.view.epochs.current = epoch;
        log::warn!("Starting a failover election for epoch {epoch}.");
        let failed = &self.view.nodes[primary];
        // A node that has not heard yet that the primary failed would not vote. Later than a node timeout, others may
        // have cleared the flag for a reason, and must not be made to set it again.
        let is_news = failed.has_failed()
            && failed.failed_at.is_some_and(|at| now.since(at) <= self.view.options.node_timeout_ms);
        if is_news && self.view.options.fast_failover {
            self.broadcast(self.packet(Body::Fail(failed.id)));
        }
        self.broadcast(self.packet(Body::AuthRequest));
        self.pending.config_changed();
    }

    /// Takes the primary's place and slots, under a configuration epoch that this node already has.
    pub(super) fn replace_primary(&mut self, now: Now) {
        let Some(old) = self.myself().replicaof else { return };
        self.set_primary(self.view.me);
        self.inherit_slots(old, now);
        self.failover.election.cancel();
        self.failover.manual.reset(&mut self.view, &mut self.pending);
        self.pending.config_changed();
        self.pending.announce_change();
    }

    /// A replica asks for this node's vote. Its header has been dealt with: current epoch and roles are up to date.
    pub(super) fn auth_requested(&mut self, sender: NodeIx, header: &Header, now: Now) {
        if header.current_epoch == self.view.epochs.current {
            self.failover.election.note_request(&self.view, sender, now);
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

    pub(super) fn is_foremost(&self) -> bool {
        let since = self.failover.election.last_ping();
        since.is_some_and(|ping| eligibility::is_foremost(&self.view, ping, self.lease.last_clock()))
    }

    /// Has the fellows that this candidate waits for hear of the failure, and tell again how far they are.
    pub(super) fn ask_fellows(&mut self, now: Now) {
        let waits = self.failover.election.last_ping().is_some() && self.lease.is_strict() && !self.is_foremost();
        let waits = waits && self.view.is_fenced() || self.failover.fence.is_lifting();
        let Some(primary) = self.myself().replicaof.filter(|_| waits) else { return };
        if self.view.nodes[primary].failed_at.is_some_and(|at| now.since(at) <= self.view.options.node_timeout_ms) {
            let untold = self.view.nodes.replicas_of(primary).filter(|(_, node)| !node.terms().is_fenced);
            for fellow in untold.map(|(fellow, _)| fellow).collect::<Vec<_>>() {
                self.send_to(fellow, Body::Fail(self.view.nodes[primary].id));
            }
        }
        let siblings: Vec<NodeId> = self.view.fellows(self.view.me, primary).map(|node| node.id).collect();
        self.gossip_with(GossipKind::Ping, |node| siblings.contains(&node.id));
    }

    pub(super) fn begin_manual_failover(&mut self, primary: NodeIx, how: How, now: Now) {
        self.failover.manual.reset(&mut self.view, &mut self.pending);
        self.failover.election.cancel();
        self.failover.manual.start(how, now);
        match how {
            How::Agreed => {
                log::warn!("Manual failover user request accepted.");
                self.send_to(primary, Body::ManualFailoverStart);
            }
            How::Forced => {
                log::warn!("Forced failover user request accepted.");
                self.stand_for_election(now);
            }
            How::Takeover => {
                log::warn!("Taking over the master (user request).");
                self.view.epochs.outbid(&mut self.view.nodes, self.view.me);
                self.replace_primary(now);
            }
        }
    }

    /// Returns whether a manual failover is under way.
    pub fn is_in_manual_failover(&self) -> bool {
        self.failover.manual.is_active()
    }

    /// Begins to compare the data that this node has loaded, which is of replication offset `offset`, with what its replicas
    /// have. The node is not to serve while [`compares_data`](Cluster::compares_data) says so.
    pub fn compare_data(&mut self, offset: u64, now: Now) -> Vec<Action> {
        self.failover.comparison = comparison::OffsetComparison::Collecting { offset, began: now };
        self.compare_further(now);
        self.settle(now)
    }

    /// Returns whether it is not known yet if a replica has more data than this primary.
    pub fn compares_data(&self) -> bool {
        !matches!(self.failover.comparison, comparison::OffsetComparison::Done)
    }

    fn compare_further(&mut self, now: Now) {
        let is_electing = self.failover.election.was_requested_against(self.my_id());
        if let Some(replica) = self.failover.comparison.poll(&self.view, is_electing, now) {
            self.send_to(replica, Body::TakeOver);
        }
    }

    /// Takes the place of this node's primary, which has less data than this node.
    pub(super) fn take_over_on_request(&mut self, primary: NodeIx, now: Now) {
        if self.view.replication.data_missing || self.is_in_manual_failover() || self.view.slots.count(primary) == 0 {
            return;
        }
        log::warn!("My master has started with less data than I have, and asks me to take its place.");
        self.begin_manual_failover(primary, How::Forced, now);
    }
}

#[cfg(test)]
pub(super) mod tests;
