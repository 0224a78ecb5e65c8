//! Failover. `Failover` drives the state machines of this module and sends their packets.
//!
//! ```text
//!  replica                                    the other primaries
//!  primary FAIL -> wait (rank) -> epoch += 1
//!                  FAIL, AUTH_REQUEST  ------->  one vote per epoch, persisted first
//!                  majority            <-------  AUTH_ACK
//!  takes epoch and slots, saves, PING  ------->  the higher epoch wins
//!  majority: accepts writes            <-------  PONG
//! ```
//!
//! `succession.rs` decides whose data is newest.
//!
//! Invariants:
//! - A voter casts at most one vote per epoch, and persists it before sending the ACK.
//! - A vote counts once, in the epoch of the request, and only until the vote timeout.

mod announcement;
pub(super) mod comparison;
mod delay;
mod doubt;
mod election;
mod eligibility;
pub(super) mod in_sync;
pub(super) mod manual;
mod orphans;
mod pause;
mod quiet;
mod spread;
pub mod step_down;
mod succession;
mod vote;

use super::Action;
use super::gossip::Bus;
use super::lease::Lease;
use super::nodes::NodeIx;
use super::now::Now;
use super::position::Term;
use super::view::View;
use super::view::dataset::Loaded;
use super::wire::{Body, GossipKind, Header};
use announcement::Announcement;
use coreslot_base::simulation::RarePath;
use coreslot_contract::topology::NodeId;
use election::Step;
use eligibility::Evidence;
use rand_xoshiro::rand_core::Rng;

#[derive(Debug, Default)]
pub(super) struct Failover {
    pub election: election::Election,
    announcement: Option<Announcement>,
    pub voter: vote::Voter,
    pub absence: doubt::Absence,
    pub manual: manual::ManualFailover,
    pub fence: eligibility::Fence,
    comparison: Option<comparison::Comparison>,
    /// `cluster-startup-wait`, unless it is derived from the node timeout.
    pub startup_wait_ms: Option<u64>,
    /// The term that this node last announced as a primary.
    announced: Term,
    pub link: in_sync::LinkWatch,
    pub reports: in_sync::OffsetReports,
    pub orphans: orphans::Orphans,
}

impl Failover {
    pub fn new(view: &View) -> Failover {
        Failover { absence: doubt::Absence::at_startup(view), ..Failover::default() }
    }

    pub fn check_invariants(&self, view: &View) {
        self.voter.check_invariants();
        assert_eq!(view.own.is_candidate, self.election.is_requesting(), "headers misreport the candidacy");
        assert!(self.manual.requester().is_none() || view.myself().is_primary(), "a replica pauses writes");
        assert_eq!(view.own.is_announcing, self.announcement.is_some(), "a pause has lost its owner");
    }

    /// Runs the timers of a manual failover and of startup, and announces a new term.
    pub fn tick(&mut self, view: &mut View, bus: &mut Bus, now: Now) {
        self.manual.tick(view, bus, now);
        self.comparison.iter().for_each(|comparison| comparison.tick(view, bus, now));
        let term = view.tenure.term();
        if view.is_voter(view.me()) && std::mem::replace(&mut self.announced, term) != term {
            bus.gossip_with(view, GossipKind::Pong, |node| node.report.is_some());
        }
    }

    /// Records this replica's promotion, which the caller announces.
    pub fn promoted(&mut self, view: &mut View, old: NodeIx) {
        view.succeed(old);
        self.announced = view.tenure.term();
    }

    /// Pauses writes until a quorum has heard that this node was elected to replace `old`. Redis and Valkey never contest that.
    pub fn announce(&mut self, view: &mut View, bus: &mut Bus, old: NodeIx, now: Now) {
        let win = self.election.win().filter(|_| !view.nodes[old].is_foreign());
        self.abort(view);
        if let Some(win) = win {
            self.announcement = Some(Announcement::begin(view, bus, old, win, now));
            self.poll_announcement(view, bus, now);
        }
    }

    /// Resumes writes after a promotion, unless a manual failover has paused them again.
    fn poll_announcement(&mut self, view: &mut View, bus: &mut Bus, now: Now) {
        if self.announcement.take_if(|announcement| announcement.poll(view, bus, now)).is_some() {
            view.own.is_announcing = false;
            if self.manual.requester().is_none() {
                view.pending.outgoing.push(Action::PauseWrites(None));
            }
        }
    }

    /// On a restarted primary, advances the check for a replica that has more data (`comparison.rs`). On a replica whose primary
    /// has recovered, lifts the *fence* once that is safe. While a replica is fenced, its acknowledgements confirm no writes
    /// (`eligibility.rs`).
    pub fn advance(&mut self, view: &mut View, bus: &mut Bus, now: Now) {
        self.poll_announcement(view, bus, now);
        self.absence.hold(view, now);
        view.own.is_settling = self.absence.is_settling(view, now) || self.manual.is_settling();
        view.record_open_election(self.absence.since().into_iter().chain(self.manual.reported_in()).min());
        self.poll_comparison(view, bus, now);
        self.fence.finish_unfencing(view, now);
    }

    /// Applies a header.
    pub fn header_received(&mut self, view: &View, sender: NodeIx, header: &Header) {
        self.voter.release_ballots(header);
        if view.myself().replicaof() == Some(sender) {
            self.manual.primary_reported(header);
        }
    }

    /// Advances the election. Returns true if it is won, and this replica must be promoted.
    pub fn elect(&mut self, view: &mut View, bus: &mut Bus, now: Now) -> bool {
        let election = &mut self.election;
        let was_manual = view.own.force_ack;
        self.manual.review(view, now);
        if was_manual && !view.own.force_ack {
            // The voters skipped the checks of an automatic election.
            election.withdraw(view);
        }
        let Some(primary) = eligibility::primary_to_replace(view) else {
            election.withdraw(view);
            return false;
        };
        let step = match self.link.must_wait(view, primary, now) {
            true => Err(election.await_sync()),

            false => election.poll(view, primary, now),
        };
        match step {
            Ok(Step::Schedule) => {
                let (jitter, last_ping) = (bus.random.next_u64(), bus.links.last_ping());
                // On a retry, broadcast a pong. It tells the voters that their votes for the previous attempt are void, and
                // corrects voters that have the wrong role for this node.
                view.pending.announce |= election.schedule(view, primary, jitter, last_ping, now);
                if !view.own.force_ack {
                    // Exchange offsets with the primary's other replicas, so that the one with the most data goes first.
                    bus.gossip_with(view, GossipKind::Ping, |node| {
                        node.replicaof() == Some(primary) && !node.is_myself()
                    });
                }
                return self.elect(view, bus, now);
            }
            Ok(Step::RequestVotes(epoch)) => self.request_votes(view, bus, primary, epoch, now),
            Ok(Step::Promote(epoch)) => {
                Self::report_promotion(view, primary, now);
                log::warn!("Failover election won: I'm the new master.");
                if view.myself().config_epoch() < epoch {
                    view.raise_config_epoch(epoch);
                    log::warn!("configEpoch set to {epoch} after successful failover");
                }
                return true;
            }
            Err(blocker) => election.log_blocker(view, blocker, primary, now),
        }
        false
    }

    /// Reports to the simulator which kind of election was won.
    fn report_promotion(view: &View, primary: NodeIx, now: Now) {
        if !cfg!(debug_assertions) {
            return;
        }
        match view.own.force_ack {
            true => RarePath::ManualFailover.reached(),
            false if in_sync::is_before_timeout(view, primary, now) => RarePath::EarlyFailover.reached(),
            false => RarePath::FailoverAfterTimeout.reached(),
        }
    }

    fn request_votes(&self, view: &mut View, bus: &mut Bus, primary: NodeIx, epoch: u64, now: Now) {
        view.raise_current_epoch(epoch);
        log::warn!("Starting a failover election for epoch {epoch}.");
        let failed = &view.nodes[primary];
        // Send FAIL before the request, because voters deny a candidate whose primary they consider up. Do not resend a FAIL that
        // is older than the node timeout: voters may have cleared it legitimately.
        let is_new =
            failed.has_failed() && failed.failed_at.is_some_and(|at| now.since(at) <= view.options().node_timeout_ms);
        if is_new && view.options().fast_failover {
            bus.broadcast(view, view.packet(Body::Fail(failed.id)));
        }
        // Send to the voters first. If another primary has failed too, its replica starts an election in a higher epoch on
        // receiving this request. Voters would deny this request if that higher epoch reached them first.
        bus.broadcast_primaries_first(view, view.packet(Body::AuthRequest));
        // If the replicas of several failed primaries hold elections one after another, save the new epoch without an fsync,
        // which would delay all the later elections.
        let takes_turns = view.options().fast_failover && !view.own.force_ack;
        match takes_turns && self.election.follows_other_shard(view, primary, now) {
            true => view.pending.votes_requested(),
            false => view.pending.config_changed(),
        }
    }

    /// Ends the election and the manual failover, if any.
    pub fn abort(&mut self, view: &mut View) {
        self.election.cancel(view);
        self.manual.reset(view);
    }

    /// Handles a vote request whose header has been applied.
    pub fn auth_requested(
        &mut self,
        view: &mut View,
        bus: &mut Bus,
        lease: &Lease,
        sender: NodeIx,
        header: &Header,
        now: Now,
    ) {
        view.own.vote_requested_at = Some(now);
        if header.current_epoch == view.epochs().current() {
            self.election.record_request(view, sender, now);
        }
        self.vote(view, bus, lease, sender, header, now);
    }

    /// Answers a vote request that no longer has to wait for the node timeout.
    pub fn vote_deferred(&mut self, view: &mut View, bus: &mut Bus, lease: &Lease, now: Now) {
        if let Some((candidate, header)) = self.voter.take_deferred(view, now) {
            self.vote(view, bus, lease, candidate, &header, now);
        }
    }

    fn vote(&mut self, view: &mut View, bus: &mut Bus, lease: &Lease, sender: NodeIx, header: &Header, now: Now) {
        let candidate = view.nodes[sender].to_string();
        match self.voter.vote(view, lease, sender, header, now) {
            Ok(()) => {
                view.pending.config_changed();
                bus.send_to(view, sender, Body::AuthAck);
                log::warn!("Failover auth granted to {candidate} for epoch {}", view.epochs().current());
            }
            Err(vote::Denial::NoVoter) => {}
            Err(denial) => log::warn!("Failover auth denied to {candidate}: {denial}"),
        }
    }

    /// Returns whether this replica's acknowledgements can confirm writes under `ack-policy`.
    pub fn acknowledgements_count(&self, view: &View) -> bool {
        let is_fenced = view.is_fenced() || self.fence.is_lifting();
        let may_stand = Evidence::own(view).is_enabled && !view.dataset.is_stopping();
        view.myself().replicaof().is_some() && may_stand && !is_fenced && !view.own.force_ack
    }

    /// Pings the primary's other replicas for their offsets, and to learn whether they are fenced (have marked the primary FAIL).
    /// Sends FAIL to those that are not. Does nothing unless this replica needs their replies to request votes or to lift its own
    /// fence.
    pub fn poll_siblings(&self, view: &mut View, bus: &mut Bus, now: Now) {
        let waits = view.own.election_ping.is_some() && view.must_yield();
        let waits = waits && view.is_fenced() || self.fence.is_lifting();
        let Some(primary) = view.myself().replicaof().filter(|_| waits) else { return };
        if view.nodes[primary].failed_at.is_some_and(|at| now.since(at) <= view.options().node_timeout_ms) {
            let unfenced = view.nodes.replicas_of(primary).filter(|(_, node)| !node.terms().is_fenced);
            for sibling in unfenced.map(|(sibling, _)| sibling).collect::<Vec<_>>() {
                bus.send_to(view, sibling, Body::Fail(view.nodes[primary].id));
            }
        }
        let siblings: Vec<NodeId> = view.siblings(view.me(), primary).map(|(_, node)| node.id).collect();
        bus.gossip_with(view, GossipKind::Ping, |node| siblings.contains(&node.id));
    }

    /// Sends MFSTART if a manual failover waits for `node` to pause. Also called whenever an outbound link opens, because the
    /// request could not be sent while there was no link.
    pub fn request_pause(&self, view: &mut View, bus: &mut Bus, node: NodeIx) {
        if self.manual.awaits_pause() && view.myself().replicaof() == Some(node) {
            if view.nodes[node].is_foreign() {
                // It ignores the request until it knows that this node is its replica, and a demotion is not announced to it.
                let id = view.nodes[node].id;
                bus.gossip_with(view, GossipKind::Pong, |peer| peer.id == id);
            }
            bus.send_to(view, node, Body::ManualFailoverStart);
        }
    }

    /// Starts comparing the data that was loaded at startup with the rest of the shard.
    pub fn compare(&mut self, view: &mut View, bus: &mut Bus, loaded: Loaded<'_>, now: Now) {
        self.comparison = comparison::Comparison::begin(view, loaded, now);
        match self.comparison {
            Some(_) => self.poll_comparison(view, bus, now),
            None => view.end_startup(),
        }
    }

    pub fn is_comparing(&self) -> bool {
        self.comparison.is_some()
    }

    fn poll_comparison(&mut self, view: &mut View, bus: &mut Bus, now: Now) {
        if self.comparison.take_if(|comparison| !comparison.poll(view, bus, self.startup_wait_ms, now)).is_some() {
            view.end_startup();
        }
    }

    /// Handles TAKE_OVER from a primary that restarted with older data. The request overrides a CLUSTER FAILOVER that is still
    /// waiting to reach the primary's offset, because the restart has invalidated that offset.
    pub fn take_over(&mut self, view: &mut View, bus: &mut Bus, primary: NodeIx, now: Now) {
        if !view.own.force_ack && !self.manual.is_invited() {
            log::warn!("The primary restarted with a lower offset and requests a failover.");
            self.abort(view);
            self.manual.accept_invitation(view, bus.links.last_ping(), now);
            bus.ping_again(view, primary, now);
        }
    }
}

impl View {
    /// Returns whether to accept STEP_DOWN from a primary that is shutting down.
    pub fn accept_step_down(&self, primary: NodeIx) -> bool {
        let may_lead = self.replication.link_up && !self.dataset.is_stopping();
        let is_able = may_lead && !self.nodes[primary].is_unreachable() && !self.own.in_manual_failover;
        if is_able {
            log::warn!("The primary is shutting down and requests a failover.");
        }
        is_able
    }
}

#[cfg(test)]
mod restart_tests;
#[cfg(test)]
mod rule_tests;
#[cfg(test)]
pub(super) mod tests;
#[cfg(test)]
mod transition_tests;
