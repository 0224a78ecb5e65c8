//! A voter's open votes: those that may have elected a node whose claim it has not seen.
//!
//! **Invariant:** if this voter, or the one that it replaced, has voted for a node, then it has an open vote for that node, has
//! seen that node win or withdraw, knows a later claim to the shard, or was shown that the vote elected nobody. Open votes
//! are saved, and never expire.

use crate::nodes::NodeIx;
use crate::now::Now;
use crate::succession::{self, Rival, Verdict};
use crate::view::View;
use crate::wire::Header;
use coreslot_contract::topology::NodeId;
use std::collections::BTreeMap;

/// The variable of nodes.conf for one open vote.
pub const VOTE: &str = "vote";

#[derive(Clone, Debug, Default)]
pub struct Ballots {
    /// By candidate.
    open: BTreeMap<NodeId, Ballot>,
    is_voter: bool,
}

#[derive(Clone, Copy, Debug)]
struct Ballot {
    /// The shard's primary.
    primary: NodeId,
    epoch: u64,
    /// `None` unless this process cast the vote.
    at: Option<Now>,
}

impl Ballots {
    /// Adds `CANDIDATE:PRIMARY:EPOCH`.
    pub fn parse(&mut self, text: &str) -> Option<()> {
        let [candidate, primary, epoch] = Vec::from_iter(text.split(':'))[..] else { return None };
        let ballot = Ballot { primary: NodeId::parse(primary.as_bytes())?, epoch: epoch.parse().ok()?, at: None };
        self.open.insert(NodeId::parse(candidate.as_bytes())?, ballot);
        Some(())
    }

    pub fn variables(&self) -> impl Iterator<Item = String> {
        self.open.iter().map(|(candidate, ballot)| format!(" {VOTE} {candidate}:{}:{}", ballot.primary, ballot.epoch))
    }

    /// Drops the votes against `primary` from before `epoch`. A majority has been clear in that epoch, so they elected nobody.
    pub fn clear(&mut self, primary: NodeId, epoch: u64) -> bool {
        self.open.extract_if(.., |_, ballot| ballot.primary == primary && ballot.epoch < epoch).count() > 0
    }

    pub fn candidates(&self) -> impl Iterator<Item = NodeId> {
        self.open.keys().copied()
    }
}

impl View {
    pub fn restore_ballots(&mut self, ballots: Ballots) {
        self.ballots = Ballots { is_voter: self.is_voter(self.me()), ..ballots };
    }

    /// Records a vote in the current epoch.
    pub fn open_ballot(&mut self, candidate: NodeIx, now: Now) {
        let ballot =
            Ballot { primary: self.nodes[self.shard_of(candidate)].id, epoch: self.epochs().current(), at: Some(now) };
        self.ballots.open.insert(self.nodes[candidate].id, ballot);
    }

    /// A new voter does not know the votes that were cast before, so it assumes one for each node of the other shards. Those
    /// in the current epoch have elected only itself. In a group, a vote stays with the node that has cast it.
    pub fn track_voter(&mut self) {
        let is_voter = self.is_voter(self.me());
        if self.is_group() || std::mem::replace(&mut self.ballots.is_voter, is_voter) == is_voter {
            return;
        }
        self.ballots.open.clear();
        let primaries = self.slots.owners().filter(|primary| is_voter && *primary != self.me());
        for primary in Vec::from_iter(primaries) {
            let epoch = self.epochs().current().saturating_sub(1);
            let ballot = Ballot { primary: self.nodes[primary].id, epoch, at: None };
            let shard = Vec::from_iter(self.with_replicas(primary).map(|ix| (self.nodes[ix].id, ballot)));
            self.ballots.open.extend(shard);
        }
    }

    /// Closes the vote for the sender of a header whose claim has been applied, if it is no longer a candidate.
    pub fn close_ballot(&mut self, header: &Header, now: Now) {
        let Some(ballot) = self.ballots.open.get(&header.sender) else { return };
        let is_candidate = match header.extras {
            Some(extras) => extras.terms.is_candidate,
            // Redis and Valkey do not say when they withdraw.
            None => header.replicaof.is_some() && self.is_recent(ballot, now),
        };
        // It may have won and been replaced since. Its header does not bring the claim of its successor.
        let is_known = |id: NodeId| self.nodes.find(id).is_some_and(|primary| self.nodes[primary].is_primary());
        let hides_claim = header.config_epoch > ballot.epoch && !header.replicaof.is_none_or(is_known);
        if succession::closes_vote(ballot.epoch, header.current_epoch, is_candidate) && !hides_claim {
            self.ballots.open.remove(&header.sender);
            self.pending.write_later = true;
        }
    }

    /// Keeps the votes with their shard after a failover.
    pub fn redirect_ballots(&mut self, old: NodeIx, successor: NodeIx) {
        for ballot in self.ballots.open.values_mut().filter(|ballot| ballot.primary == self.nodes[old].id) {
            ballot.primary = self.nodes[successor].id;
        }
    }

    /// Drops the votes that a later claim, or CLUSTER FORGET, has made void. The only voter of a cluster also drops those for nodes
    /// that it has given up: it cannot tell who is cut off, so it must not elect itself in a higher epoch than theirs.
    pub fn prune_ballots(&mut self) {
        let (nodes, patience_ms) = (&self.nodes, self.patience_ms());
        let is_alone = self.voters().nth(1).is_none();
        let is_open = |candidate: NodeIx, primary: NodeIx, epoch: u64| {
            nodes[primary].config_epoch() <= epoch && !(is_alone && nodes[candidate].sync.down_ms > patience_ms)
        };
        self.ballots.open.retain(|candidate, ballot| {
            let both = nodes.find(*candidate).zip(nodes.find(ballot.primary));
            both.is_some_and(|(candidate, primary)| is_open(candidate, primary, ballot.epoch))
        });
    }

    fn is_recent(&self, ballot: &Ballot, now: Now) -> bool {
        ballot.at.is_some_and(|at| now.since(at) < self.vote_timeout_ms())
    }

    /// Judges the right of `claimant` to lead its shard. `header` has its claim, unless it is this node.
    pub fn verdict_on(&self, claimant: NodeIx, header: Option<&Header>, now: Now) -> Verdict {
        let node = &self.nodes[claimant];
        let primary = self.shard_of(claimant);
        let rival = |rival: NodeIx, epoch: u64, has_claimed: bool| {
            let is_given_up = self.nodes[rival].sync.down_ms > self.options().node_timeout_ms;
            Rival { epoch, has_claimed, is_given_up }
        };
        // Older nodes and manual failovers rely on Redis's rule, under which a vote expires.
        let votes_expire = node.is_legacy() || header.is_some_and(|header| header.message_flags.force_ack);
        let votes = self.ballots.open.iter().filter(|(candidate, ballot)| {
            let is_open = !votes_expire || self.is_recent(ballot, now);
            (ballot.primary == self.nodes[primary].id || self.is_group()) && **candidate != node.id && is_open
        });
        let votes = votes.filter_map(|(id, ballot)| Some(rival(self.nodes.find(*id)?, ballot.epoch, false)));
        let owners = header.filter(|_| primary == claimant).map(|header| self.other_owners(claimant, header));
        let owners = owners.into_iter().flatten().map(|owner| rival(owner, self.nodes[owner].config_epoch(), true));
        let epoch = header.map_or(node.config_epoch(), |header| header.config_epoch);
        // In a group, a candidate has voted for itself, and a roster can arrive before the claim that it belongs to.
        let stands = self.is_group() && self.own.is_candidate && claimant != self.me();
        let myself = stands.then(|| rival(self.me(), self.epochs().current(), false));
        let later = self.roster().map(|roster| roster.stamp().0).filter(|later| *later > epoch);
        let later = later.map(|epoch| Rival { epoch, has_claimed: true, is_given_up: false });
        succession::verdict(epoch, votes.chain(owners).chain(myself).chain(later))
    }
}
