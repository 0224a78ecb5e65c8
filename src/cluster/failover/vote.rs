//! The voter's side of an election. A *voter* is a primary with slots. A candidate is *in sync* if it has reached the last offset
//! that its primary reported (`in_sync.rs`).
//!
//! Voting follows Redis 7.0's `clusterSendFailoverAuthIfNeeded`, with these differences:
//!
//! - A primary that may have been replaced does not vote. If its successor also voted, one epoch could have two winners.
//! - A candidate that retries in a later epoch may receive the vote again.
//! - If a candidate withdraws, the votes for it are released, so its voters need not wait to vote for another replica.
//! - A candidate that is not in sync gets the vote only after the node timeout.
//! - An automatic election gets no vote against a primary that has returned before the node timeout, and serves.

use super::eligibility::may_be_freshest;
use super::in_sync::must_defer_vote;
use super::succession::outranks;
use crate::gossip::failure::has_returned_early;
use crate::lease::Lease;
use crate::nodes::{Node, NodeIx};
use crate::now::Now;
use crate::slots::slots_in;
use crate::view::View;
use crate::wire::Header;
use coreslot_contract::topology::{NodeFlags, NodeId};
use std::collections::BTreeSet;

/// This primary's recent votes, at most one per failed primary.
#[derive(Debug, Default)]
pub struct Voter {
    ballots: Vec<Ballot>,
    /// The last vote request that was deferred because its candidate was not in sync or its primary had returned, and its time.
    /// It is kept to be answered later, because a Redis candidate would ask again only after four node timeouts.
    deferred: Option<(Header, Now)>,
}

#[derive(Clone, Copy, Debug)]
struct Ballot {
    primary: NodeId,
    candidate: NodeId,
    epoch: u64,
    at: Now,
}

/// Why a vote is denied. Messages match Redis 7.0 where it has an equivalent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    #[error("this node is not a voter")]
    NoVoter,
    #[error("this node may have been replaced")]
    RoleUnconfirmed,
    #[error("reqEpoch ({request}) < curEpoch({current})")]
    OldEpoch { request: u64, current: u64 },
    #[error("already voted for epoch {0}")]
    AlreadyVoted(u64),
    #[error("it is a master node")]
    CandidateIsPrimary,
    #[error("I don't know its master")]
    UnknownPrimary,
    #[error("its master is up")]
    PrimaryIsUp,
    #[error("can't vote about this master before {0} milliseconds")]
    VotedForAnother(u64),
    #[error("slot {slot} epoch ({owner}) > reqEpoch ({request})")]
    SlotEpoch { slot: u16, owner: u64, request: u64 },
    #[error("its master's lease is valid for up to {0} more milliseconds")]
    Leased(u64),
    #[error("another replica may have acknowledged more")]
    NotFreshest,
    #[error("it may lack writes of its master, which can return until the node timeout")]
    NotInSync,
    #[error("I am not connected to it")]
    NoLink,
}

impl Voter {
    /// Votes for `sender`, or returns the reason for the denial. The caller must persist the vote before sending it.
    pub fn vote(
        &mut self,
        view: &mut View,
        lease: &Lease,
        sender: NodeIx,
        header: &Header,
        now: Now,
    ) -> Result<(), Denial> {
        if !view.is_voter(view.me()) {
            return Err(Denial::NoVoter);
        }
        if !view.state.is_role_confirmed(view.options(), now) {
            return Err(Denial::RoleUnconfirmed);
        }
        let (request, current) = (header.current_epoch, view.epochs().current());
        if request < current {
            return Err(Denial::OldEpoch { request, current });
        }
        if view.epochs().last_vote() >= current {
            return Err(Denial::AlreadyVoted(view.epochs().last_vote()));
        }
        let candidate = &view.nodes[sender];
        if candidate.is_primary() {
            return Err(Denial::CandidateIsPrimary);
        }
        let primary = candidate.replicaof().ok_or(Denial::UnknownPrimary)?;
        // `force_ack` alone does not prove a manual failover: Valkey's best-ranked replica also sets it in an automatic election.
        let may_be_automatic = !header.message_flags.force_ack || header.flags.any(NodeFlags::PRIMARY_FAILED);
        let is_up = !header.message_flags.force_ack || may_be_automatic && has_returned_early(view, primary, now);
        if !view.nodes[primary].has_failed() && is_up {
            if may_be_automatic && candidate.is_foreign() && view.options().fast_failure_detection {
                self.deferred = Some((header.clone(), now));
            }
            return Err(Denial::PrimaryIsUp);
        }
        self.check_ballots(view, &view.nodes[primary], candidate, now)?;
        check_slot_epochs(view, header)?;
        if !header.message_flags.force_ack {
            if let left @ 1.. = lease.promised_for(view, primary, sender, now) {
                return Err(Denial::Leased(left));
            }
            if !may_be_freshest(view, sender, primary) {
                return Err(Denial::NotFreshest);
            }
        }
        if may_be_automatic && must_defer_vote(view, sender, primary, now) {
            self.deferred = Some((header.clone(), now));
            return Err(Denial::NotInSync);
        }
        let candidate = &view.nodes[sender];
        if candidate.link.is_none() {
            return Err(Denial::NoLink);
        }
        let (primary, candidate) = (view.nodes[primary].id, candidate.id);
        view.record_vote();
        let keep = view.vote_timeout_ms();
        self.ballots.retain(|ballot| ballot.primary != primary && now.since(ballot.at) < keep);
        self.ballots.push(Ballot { primary, candidate, epoch: view.epochs().current(), at: now });
        Ok(())
    }

    /// Returns the deferred vote request once it can be answered. Discards the request if it is obsolete, or if another replica
    /// of the same primary has more data than the candidate.
    pub fn take_deferred(&mut self, view: &mut View, now: Now) -> Option<(NodeIx, Header)> {
        let (header, at) =
            self.deferred.take().filter(|(header, _)| header.current_epoch == view.epochs().current())?;
        let candidate = view.find_peer(header.sender)?;
        let is_down = |node: &Node| node.has_failed() || header.message_flags.force_ack && node.link.is_none();
        let primary = view.nodes[candidate].replicaof()?;
        if !is_down(&view.nodes[primary]) {
            // The primary may crash again while the candidate still counts votes.
            let is_open = view.nodes[candidate].is_foreign() && now.since(at) <= view.vote_timeout_ms();
            self.deferred = is_open.then_some((header, at));
            return None;
        }
        if must_defer_vote(view, candidate, primary, now) {
            self.deferred = Some((header, at));
            return None;
        }
        let node = &view.nodes[candidate];
        let is_ahead = |sibling: NodeIx| outranks(view.position_of(sibling), view.position_of(candidate));
        let is_best = !view.nodes.replicas_of(primary).any(|(ix, sibling)| sibling.is_electable() && is_ahead(ix));
        (is_best && (node.is_foreign() || node.terms().is_candidate)).then_some((candidate, header))
    }

    /// Returns whether an outstanding vote could still replace `primary`.
    fn has_voted_against(&self, view: &View, primary: NodeIx, now: Now) -> bool {
        let node = &view.nodes[primary];
        let is_outstanding =
            |ballot: &Ballot| ballot.epoch > node.config_epoch() && now.since(ballot.at) < view.vote_timeout_ms();
        self.ballots.iter().any(|ballot| ballot.primary == node.id && is_outstanding(ballot))
    }

    /// Releases the votes for a candidate that has withdrawn. A vote is kept if its epoch is higher than the header's, because
    /// the header was then sent before the candidate requested that vote.
    pub fn release_ballots(&mut self, header: &Header) {
        if header.extras.is_some_and(|extras| !extras.terms.is_candidate) {
            let is_for_sender =
                |ballot: &Ballot| ballot.candidate == header.sender && header.replicaof == Some(ballot.primary);
            self.ballots.retain(|ballot| !is_for_sender(ballot) || ballot.epoch > header.current_epoch);
        }
    }

    fn check_ballots(&self, view: &View, primary: &Node, candidate: &Node, now: Now) -> Result<(), Denial> {
        let wait = view.options().node_timeout_ms.saturating_mul(2);
        // Ignore votes from before the primary was re-elected.
        let mut ballots = self.ballots.iter().filter(|ballot| ballot.epoch >= primary.config_epoch());
        match ballots.find(|ballot| ballot.primary == primary.id && ballot.candidate != candidate.id) {
            Some(ballot) if now.since(ballot.at) < wait => Err(Denial::VotedForAnother(wait - now.since(ballot.at))),
            _ => Ok(()),
        }
    }

    pub fn check_invariants(&self) {
        let primaries: BTreeSet<NodeId> = self.ballots.iter().map(|ballot| ballot.primary).collect();
        assert_eq!(primaries.len(), self.ballots.len(), "two outstanding votes to replace one primary");
    }

    /// Grants or denies the request of `primary` for a *lease*: a promise not to help replace it for a limited time (`lease.rs`).
    /// Returns the timestamp for the reply: the request's timestamp for a grant, or 0 for a denial.
    pub fn grant_lease(&self, view: &mut View, primary: NodeIx, header: &Header, now: Now) -> u64 {
        let extras = header.extras.unwrap_or_default();
        // A primary that was partitioned may still own some slots while others have a new owner. So if it reports the cluster
        // as down, also check that none of the slots it claims has a newer owner.
        let is_current = view.is_voter(primary) && (!header.down || view.newer_owners(primary, header).is_empty());
        let is_granted = is_current && !view.nodes[primary].has_failed() && !self.has_voted_against(view, primary, now);
        if is_granted && (extras.terms.lapses || view.myself().replicaof().is_none()) {
            let promised = &mut view.nodes[primary].lease.promised_until;
            *promised = (now.mono_ms + u64::from(extras.terms.lease_ms)).max(*promised);
        }
        if is_granted { extras.stamp } else { 0 }
    }
}

/// Rejects a candidate that claims a slot under a stale epoch.
fn check_slot_epochs(view: &View, header: &Header) -> Result<(), Denial> {
    let request = header.config_epoch;
    for slot in slots_in(&header.slots) {
        let owner = view.slots.claimed_owner(slot).map_or(0, |owner| view.nodes[owner].config_epoch());
        if owner > request {
            return Err(Denial::SlotEpoch { slot: slot.number(), owner, request });
        }
    }
    Ok(())
}
