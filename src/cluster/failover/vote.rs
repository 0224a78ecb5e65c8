//! The voter's side of an election. A *voter* is a primary with slots, or a node on the roster of a group. A candidate is *in sync* if it has reached the last offset
//! that its primary reported (`in_sync.rs`).
//!
//! Voting follows Redis 7.0's `clusterSendFailoverAuthIfNeeded`, with these differences:
//!
//! - A primary that has just started or rejoined does not vote. If its successor also voted, one epoch could have two winners.
//!   In a group, no node takes over another's vote, so none waits.
//! - A primary can be a candidate for its own slots.
//! - A candidate that retries in a later epoch may receive the vote again.
//! - A vote excludes the other nodes of that shard until its candidate wins, withdraws or is given up (`view/ballots.rs`).
//! - A candidate that is not in sync gets the vote only after the node timeout.
//! - An automatic election gets no vote against a primary that has returned before the node timeout, and serves.

use super::in_sync::must_defer_vote;
use crate::gossip::failure::has_returned_early;
use crate::lease::Lease;
use crate::nodes::{Node, NodeIx};
use crate::now::Now;
use crate::slots::slots_in;
use crate::succession::{Verdict, outranks};
use crate::view::View;
use crate::wire::Header;
use coreslot_contract::topology::NodeFlags;

#[derive(Debug, Default)]
pub struct Voter {
    /// The last vote request that was deferred because its candidate was not in sync or its primary had returned, and its time.
    /// It is kept to be answered later, because a Redis candidate would ask again only after four node timeouts.
    deferred: Option<(Header, Now)>,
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
    NoSlots,
    #[error("I don't know its master")]
    UnknownPrimary,
    #[error("its master is up")]
    PrimaryIsUp,
    #[error("another node of its shard may have been elected")]
    Rival,
    #[error("slot {slot} epoch ({owner}) > reqEpoch ({request})")]
    SlotEpoch { slot: u16, owner: u64, request: u64 },
    #[error("its master's lease is valid for up to {0} more milliseconds")]
    Leased(u64),
    #[error("it may lack writes of its master, which can return until the node timeout")]
    NotInSync,
    #[error("it is not on the latest list of voters, or does not have that list")]
    Unlisted,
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
        if !view.is_group() && !view.state.may_vote(view.options(), now) {
            return Err(Denial::RoleUnconfirmed);
        }
        let (request, current) = (header.current_epoch, view.epochs().current());
        if request < current {
            return Err(Denial::OldEpoch { request, current });
        }
        if view.epochs().last_vote() >= current {
            return Err(Denial::AlreadyVoted(view.epochs().last_vote()));
        }
        if view.has_old_roster(sender) || !view.may_stand(sender) {
            return Err(Denial::Unlisted);
        }
        let candidate = &view.nodes[sender];
        let primary = match candidate.is_primary() {
            true if header.replicaof.is_some() || header.extras.is_none() => return Err(Denial::NoSlots),
            true => sender,
            false => candidate.replicaof().ok_or(Denial::UnknownPrimary)?,
        };
        if primary != sender {
            self.check_replica(view, lease, sender, primary, header, now)?;
        }
        if view.verdict_on(sender, Some(header), now) == Verdict::Refuse {
            return Err(Denial::Rival);
        }
        // A vote for itself is open for as long as this node is a candidate.
        if sender != view.me() {
            view.nodes[sender].link.ok_or(Denial::NoLink)?;
            view.open_ballot(sender, now);
        }
        view.record_vote();
        Ok(())
    }

    fn check_replica(
        &mut self,
        view: &mut View,
        lease: &Lease,
        sender: NodeIx,
        primary: NodeIx,
        header: &Header,
        now: Now,
    ) -> Result<(), Denial> {
        let candidate = &view.nodes[sender];
        // `force_ack` alone does not prove a manual failover: Valkey's best-ranked replica also sets it in an automatic election.
        let may_be_automatic = !header.message_flags.force_ack || header.flags.any(NodeFlags::PRIMARY_FAILED);
        let is_up = !header.message_flags.force_ack || may_be_automatic && has_returned_early(view, primary, now);
        if !view.nodes[primary].has_failed() && is_up {
            if may_be_automatic && candidate.is_foreign() && view.options().fast_failure_detection {
                self.deferred = Some((header.clone(), now));
            }
            return Err(Denial::PrimaryIsUp);
        }
        check_slot_epochs(view, header)?;
        if !header.message_flags.force_ack
            && let left @ 1.. = lease.promised_for(view, primary, sender, now)
        {
            return Err(Denial::Leased(left));
        }
        if may_be_automatic && must_defer_vote(view, sender, primary, now) {
            self.deferred = Some((header.clone(), now));
            return Err(Denial::NotInSync);
        }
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

    /// Grants or denies the request of `primary` for a *lease*: a promise not to help replace it for a limited time (`lease.rs`).
    /// Returns the timestamp for the reply: the request's timestamp for a grant, or 0 for a denial.
    pub fn grant_lease(&self, view: &mut View, primary: NodeIx, header: &Header, now: Now) -> u64 {
        let extras = header.extras.unwrap_or_default();
        // A primary that was partitioned may still own some slots while others have a new owner. So if it reports the cluster
        // as down, also check the owners of the slots that it claims.
        let is_granted = view.leads(primary)
            && !view.nodes[primary].has_failed()
            && !view.nodes[primary].is_cut_off()
            && view.verdict_on(primary, Some(header).filter(|header| header.down), now) == Verdict::Clear;
        if is_granted && (extras.terms.lapses || view.myself().replicaof().is_none() || view.is_group()) {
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
