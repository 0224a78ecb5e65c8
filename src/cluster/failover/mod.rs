//! Failover. `Failover` drives the state machines of this module and sends their packets.
//!
//! ```text
//!  replica                                    the other primaries
//!  primary FAIL -> wait (rank) -> epoch += 1
//!                  FAIL, AUTH_REQUEST  ------->  one vote per epoch, persisted first
//!                  majority            <-------  AUTH_ACK
//!  takes epoch and slots, saves, PING  ------->  the higher epoch wins
//! ```
//!
//! `succession.rs` decides who may lead, from the answers that `survey.rs` collects. A primary that may have been replaced polls the
//! voters too. It resumes if a majority knows of no rival, and is otherwise a candidate like any other.
//!
//! A write is confirmed only under a lease, and no lease is valid once a quorum has voted. The winner therefore compares positions
//! again before it takes the role. In a strict shard, it then has every confirmed write of each member that it has not given up.
//!
//! Invariants:
//! - A voter casts at most one vote per epoch, and persists it before sending the ACK.
//! - A vote counts once, in the epoch of the request, and only until the vote timeout.

mod delay;
mod election;
pub(super) mod eligibility;
pub(super) mod in_sync;
pub(super) mod manual;
mod orphans;
mod restart;
mod spread;
pub mod step_down;
mod survey;
mod vote;

use super::gossip::{Bus, Incoming};
use super::lease::Lease;
use super::nodes::NodeIx;
use super::now::Now;
use super::view::View;
use super::view::dataset::Loaded;
use super::wire::poll::Poll;
use super::wire::{Body, GossipKind, Header};
use crate::succession::{Candidate, Decision, Verdict};
use coreslot_base::simulation::RarePath;
use coreslot_contract::topology::{DownReason, NodeId};
use election::Step;
use rand_xoshiro::rand_core::Rng;
use restart::Restart;
use survey::GRACE_MS;

/// The most pings per tick that ask a node whether it is still a candidate.
const MAX_CANDIDATE_PINGS: usize = 32;
/// How long a replica waits for the answer of a sibling that seems to be up, before it may skip that sibling.
const SIBLING_WAIT_MS: u64 = 150;

/// Why this node polls the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// This primary has just loaded its files.
    Restart,
    /// This primary may have been replaced in the absence with this number.
    Confirm(u64),
    /// This primary has a silent replica, which new voters suspect of having won. It has the current epoch, and the [`version`].
    Clear(u64, u64),
    /// This replica's primary has failed. The epoch is that of a quorum's votes, once it has them.
    Replace(NodeId, Option<u64>),
}

/// Returns a number that changes whenever an election begins or ends.
fn version(view: &View) -> u64 {
    view.slots.owners().map(|voter| view.nodes[voter].config_epoch()).fold(view.epochs().current(), u64::wrapping_add)
}

#[derive(Debug, Default)]
pub(super) struct Failover {
    pub election: election::Election,
    pub voter: vote::Voter,
    pub manual: manual::ManualFailover,
    purpose: Option<Purpose>,
    survey: survey::Survey,
    restart: Option<Restart>,
    /// The last epoch in which a majority was clear about this primary, and the [`version`] of the voters that were told so.
    cleared: u64,
    told: u64,
    pub link: in_sync::LinkWatch,
    pub reports: in_sync::OffsetReports,
    pub orphans: orphans::Orphans,
}

impl Failover {
    pub fn check_invariants(&self, view: &View) {
        assert_eq!(view.own.is_candidate, self.election.is_requesting(), "headers misreport the candidacy");
        assert!(self.manual.requester().is_none() || view.myself().is_primary(), "a replica pauses writes");
    }

    /// Runs the timers of a manual failover, and asks the candidates of open votes whether they still stand.
    pub fn tick(&mut self, view: &mut View, bus: &mut Bus, now: Now) {
        self.manual.tick(view, bus, now);
        view.prune_ballots();
        let candidates = view.ballots.candidates().filter_map(|id| view.find_peer(id)).filter(|ix| view.is_idle(*ix));
        for candidate in Vec::from_iter(candidates.take(MAX_CANDIDATE_PINGS)) {
            bus.ping(view, candidate, now);
        }
    }

    /// Records that this node has won the role of `old`, which may be itself. The caller announces that.
    pub fn promoted(&mut self, view: &mut View, old: NodeIx) {
        if old == view.me() {
            view.begin_term_in_epoch();
            self.election.cancel(view);
        } else {
            view.succeed(old);
            self.abort(view);
        }
        view.inherit_roster();
        view.own.may_lead = false;
        view.state.confirm();
        self.purpose = None;
    }

    /// Polls the others if this node wants to lead, and decides whether it may. Polls are repeated if `is_tick`.
    pub fn advance(&mut self, view: &mut View, bus: &mut Bus, lease: &Lease, is_tick: bool, now: Now) {
        let has_members = view.leads(view.me()) && view.has_rivals();
        if !has_members {
            view.pending.evaluate |= view.state.confirm();
        }
        let purpose = match view.myself().replicaof() {
            _ if self.restart.is_some() => Some(Purpose::Restart),
            Some(_) => eligibility::primary_to_replace(view)
                .map(|primary| Purpose::Replace(view.nodes[primary].id, self.election.won_epoch(view))),
            None if !has_members || view.report().is_loading => None,
            None if view.state.is_unconfirmed() || lease.is_overdue(view, now) => {
                Some(Purpose::Confirm(view.state.absences()))
            }
            None if matches!(self.purpose, Some(Purpose::Clear(..))) => self.purpose,
            None if view.nodes.replicas_of(view.me()).all(|(_, node)| node.is_answering(now)) => None,
            None if self.survey.age_ms(now) < survey::interval_ms(view) || self.told == version(view) => None,
            None => Some(Purpose::Clear(view.epochs().current(), version(view))),
        };
        let is_new = std::mem::replace(&mut self.purpose, purpose) != purpose;
        if is_new {
            self.survey.restart(bus, now);
        }
        view.own.may_lead = false;
        view.own.is_age_excused = false;
        let asks_voters = match purpose {
            None => return,
            Some(Purpose::Restart) => {
                if self.restart.take_if(|restart| !restart.poll(view, bus, &mut self.survey, now)).is_some() {
                    view.end_startup();
                    return self.advance(view, bus, lease, is_tick, now);
                }
                true
            }
            Some(Purpose::Confirm(_)) => self.review_role(view, now),
            Some(Purpose::Clear(..)) if self.review_role(view, now) => true,
            Some(Purpose::Clear(epoch, version)) => {
                // It takes a second survey to tell the voters the result of the first.
                if std::mem::replace(&mut self.cleared, epoch) == epoch {
                    self.told = version;
                }
                self.purpose = None;
                return;
            }
            Some(Purpose::Replace(..)) => self.review_candidacy(view, now),
        };
        // While this node is in the minority, each tick begins another absence.
        let is_due = if is_new { view.state.down() != Some(DownReason::Minority) } else { is_tick };
        if is_due {
            self.survey.ask(view, bus, asks_voters, self.cleared, now);
        }
    }

    fn candidate(view: &View, is_current: bool) -> Candidate {
        let position = view.position().unwrap_or_default();
        Candidate {
            position,
            is_incumbent: view.myself().is_primary(),
            is_current,
            is_strict: view.is_in_strict_shard(),
        }
    }

    /// Lets this primary resume, or stand for election, if a majority allows that. Returns whether to keep polling the voters.
    fn review_role(&mut self, view: &mut View, now: Now) -> bool {
        match self.survey.tally(view, now) {
            Verdict::Clear => {
                view.pending.evaluate |= view.state.confirm();
                return false;
            }
            Verdict::Elect => {
                let decision = self.survey.decide(view, Self::candidate(view, false), now);
                view.own.may_lead = decision == Decision::Lead && view.state.may_vote(view.options(), now);
            }
            Verdict::Refuse => {}
        }
        if view.state.down().is_some() && self.survey.age_ms(now) > GRACE_MS {
            self.survey.warn(
                format_args!("Waiting for a majority to confirm this primary. Start the nodes that are down."),
                now,
            );
        }
        true
    }

    /// Decides whether this replica may replace its primary. Returns whether that depends on the voters' answers.
    fn review_candidacy(&mut self, view: &mut View, now: Now) -> bool {
        let Some(primary) = view.myself().replicaof().filter(|_| !view.own.force_ack) else { return false };
        // After the node timeout, the voters may have given up a node that has won an election and written since.
        let is_in_sync = self.link.is_in_sync(view, primary) && in_sync::is_before_timeout(view, primary, now);
        // Only the primary may be left with a write that a sibling has confirmed and then lost.
        let may_have_lost = |ix: NodeIx| match view.nodes[ix].is_answering(now) {
            _ if ix == primary => false,
            true => !view.nodes[ix].terms().has_stream && !view.nodes[ix].is_foreign(),
            false => !view.looks_crashed(ix) || survey::fell_silent_with_primary(view, ix),
        };
        let is_current =
            is_in_sync && !(view.is_in_strict_shard() && survey::members(view).into_iter().any(may_have_lost));
        let decision = self.survey.decide(view, Self::candidate(view, is_current), now);
        view.own.may_lead = decision == Decision::Lead && !view.is_position_pending();
        // Data does not age while the primary is down, and the newest copy must not lose to one that seems more recent.
        let is_recent = eligibility::is_recent(view, 0);
        let waited_ms = || self.survey.down_ms(view, primary, now).saturating_sub(view.options().node_timeout_ms);
        view.own.is_age_excused =
            !is_recent && (eligibility::is_recent(view, waited_ms()) || self.survey.is_ahead_of_eligible_member(view));
        view.check_data().is_ok() && !(view.own.may_lead && is_current && is_recent)
    }

    pub fn poll_received(&mut self, view: &mut View, bus: &mut Bus, incoming: &Incoming<'_>, poll: Poll) {
        let Incoming { header, now, .. } = *incoming;
        match poll {
            Poll::Question(round, cleared, members) => {
                view.pending.write_later |= view.ballots.clear(header.sender, cleared);
                survey::answer(view, bus, incoming, round, &members);
            }
            Poll::Answer(round, answer) if self.purpose.is_some() => self.survey.record(round, answer, header, now),
            Poll::Answer(..) => {}
        }
    }

    /// Advances the election. Returns true if it is won, and this node must take or keep the role.
    pub fn elect(&mut self, view: &mut View, bus: &mut Bus, lease: &Lease, now: Now) -> bool {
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
        if !view.own.force_ack && !election.is_requesting() && self.survey.expects_answer(view, SIBLING_WAIT_MS, now) {
            return false;
        }
        match election.poll(view, primary, now) {
            Ok(Step::Wait) => {}
            Ok(Step::Schedule) => {
                let jitter = bus.random.next_u64();
                // On a retry, broadcast a pong. It tells the voters that their votes for the previous attempt are void, and
                // corrects voters that have the wrong role for this node.
                view.pending.announce |= election.schedule(view, primary, jitter, now);
                return self.elect(view, bus, lease, now);
            }
            Ok(Step::RequestVotes(epoch)) => {
                Self::request_votes(view, bus, primary, epoch, now);
                if view.is_group() {
                    // A member's vote for itself has the same conditions as any other.
                    self.vote(view, bus, lease, view.me(), &view.packet(Body::AuthRequest).header, now);
                } else if primary == view.me() {
                    self.vote_for_myself(view);
                }
            }
            Ok(Step::Promote(epoch)) => {
                Self::report_promotion(view, primary, now);
                log::warn!("Failover election won: I'm the new master.");
                if view.myself().config_epoch() < epoch {
                    view.raise_config_epoch(epoch);
                    log::warn!("configEpoch set to {epoch} after successful failover");
                }
                return true;
            }
            Err(blocker) => election.log_blocker(blocker),
        }
        false
    }

    /// Redis, Valkey and earlier releases never vote for a primary, so their replies count instead. This primary's own vote counts
    /// only if no election is possible without it: its rival would count itself as the shard's voter too.
    fn vote_for_myself(&mut self, view: &mut View) {
        let mut voters = self.survey.legacy_voters(view);
        if !view.has_outside_quorum() && view.epochs().last_vote() < view.epochs().current() {
            view.record_vote();
            view.pending.config_changed();
            voters.push(view.me());
        }
        for voter in voters {
            self.election.record_vote(view, voter, view.epochs().current());
        }
    }

    /// Reports to the simulator which kind of election was won.
    fn report_promotion(view: &View, primary: NodeIx, now: Now) {
        match view.own.force_ack {
            _ if primary == view.me() => {}
            true => RarePath::ManualFailover.reached(),
            false if in_sync::is_before_timeout(view, primary, now) => RarePath::EarlyFailover.reached(),
            false => RarePath::FailoverAfterTimeout.reached(),
        }
    }

    fn request_votes(view: &mut View, bus: &mut Bus, primary: NodeIx, epoch: u64, now: Now) {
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
        // An fsync would delay the request, and so the turns of other shards. A manual failover can wait, and is better not begun on
        // a disk that could not save the promotion.
        match view.options().fast_failover && !view.own.force_ack {
            true => view.pending.votes_requested(),
            false => view.pending.config_changed(),
        }
    }

    /// Discards the votes and answers that were counted by the previous roster.
    pub fn roster_changed(&mut self, view: &mut View) {
        self.election.withdraw(view);
        self.purpose = None;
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
        // For the same reason as in `vote_for_myself`, a primary that may have a rival does not choose its successor.
        let is_successor = view.nodes[sender].replicaof() == Some(view.me());
        let may_have_rival = view.state.is_unconfirmed() && !self.restart.as_ref().is_some_and(Restart::is_cleared);
        let result = match is_successor && may_have_rival && view.has_outside_quorum() {
            true => Err(vote::Denial::RoleUnconfirmed),
            false => self.voter.vote(view, lease, sender, header, now),
        };
        match result {
            Ok(()) => {
                view.pending.config_changed();
                if sender == view.me() {
                    return self.election.record_vote(view, sender, view.epochs().current());
                }
                if view.is_group() && view.leads(view.me()) {
                    // Its own vote may have replaced it, so even the primary of two voters needs a majority again.
                    view.state.record_absence();
                }
                bus.send_to(view, sender, Body::AuthAck);
                log::warn!("Failover auth granted to {candidate} for epoch {}", view.epochs().current());
            }
            Err(vote::Denial::NoVoter) => {}
            Err(denial) => log::warn!("Failover auth denied to {candidate}: {denial}"),
        }
    }

    /// Returns whether this replica's acknowledgements can confirm writes under `ack-policy`.
    pub fn acknowledgements_count(&self, view: &View) -> bool {
        let may_stand = !view.options().replica_no_failover && !view.dataset.is_stopping();
        view.myself().replicaof().is_some() && may_stand && !view.is_fenced() && !view.own.force_ack
    }

    /// Sends MFSTART if a manual failover waits for `node` to pause. Also called whenever an outbound link opens, because the
    /// request could not be sent while there was no link.
    pub fn request_pause(&self, view: &mut View, bus: &mut Bus, node: NodeIx, now: Now) {
        if self.manual.awaits_pause(view, now) && view.myself().replicaof() == Some(node) {
            if view.nodes[node].is_foreign() {
                // It ignores the request until it knows that this node is its replica, and a demotion is not announced to it.
                let id = view.nodes[node].id;
                bus.gossip_with(view, GossipKind::Pong, |peer| peer.id == id);
            }
            bus.send_to(view, node, Body::ManualFailoverStart);
        }
    }

    /// Starts comparing the data that was loaded at startup with the rest of the shard. `advance` must follow.
    pub fn compare(&mut self, view: &mut View, loaded: Loaded<'_>, now: Now) {
        self.restart = Some(Restart::new(view.set_loaded(loaded, now)));
    }

    pub fn is_comparing(&self) -> bool {
        self.restart.is_some()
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
    /// Returns whether to accept STEP_DOWN which asks this replica to replace `primary` without loss.
    pub fn accept_step_down(&self, primary: NodeIx) -> bool {
        let may_lead = self.replication.link_up && self.may_stand(self.me()) && !self.dataset.is_stopping();
        let is_able = may_lead && !self.nodes[primary].is_unreachable() && !self.own.in_manual_failover;
        if is_able {
            match self.is_group() {
                true => log::warn!("The group requests a planned failover."),
                false => log::warn!("The primary is shutting down and requests a failover."),
            }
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
