//! Changes of a group's membership. In a *group*, the copies vote themselves, together with at most one witness.
//!
//! One list names the nodes that vote, and of those, the copies that are polled, may stand, and may acknowledge a write. Any other copy
//! is a plain replica. The list is part of the claim: it is saved and learned with it, and a winner inherits it with version 0. This is
//! MongoDB's logless reconfiguration (Schultz et al., arXiv:2102.11960), in which a lease takes the place of the commit.
//!
//! **Invariant:** if a primary has a lease, every list that can still elect a node differs from its own by at most one node, so their
//! majorities overlap. A request for a lease therefore carries the list, and a change needs a lease and ends it.

use crate::protocol::{require, spend};
use crate::rules::Rule;
use crate::state::{Claim, Phase, QUORUM, Run, State, Voters, bit, elements, has};

/// A version of the list, within one claim. It is the default outside a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Membership {
    pub version: u8,
    pub nodes: u8,
}

impl State {
    /// Returns the voters and copies in the list of `node`.
    pub fn listed(&self, run: &Run, node: usize) -> u8 {
        if run.is_group() { self.voters[node].membership.nodes } else { u8::MAX }
    }

    /// Returns the other copies in the list of `node`.
    pub fn members(&self, run: &Run, node: usize) -> u8 {
        self.listed(run, node) & (bit(run.copies) - 1) & !bit(node)
    }

    pub fn quorum(&self, run: &Run, node: usize) -> usize {
        if run.is_group() { self.listed(run, node).count_ones() as usize / 2 + 1 } else { QUORUM }
    }

    /// Returns whether a voter has an earlier list of this claim.
    pub fn lacks(&self, voter: usize, claim: Claim, membership: Membership) -> bool {
        self.voters[voter].claim == claim && self.voters[voter].membership.version < membership.version
    }

    /// Saves a later list of the claim that a voter knows. A candidate gives up, because it has counted votes by the earlier one.
    pub fn save_membership(&mut self, run: &Run, voter: usize, claim: Claim, membership: Membership) -> Option<()> {
        require(self.lacks(voter, claim, membership))?;
        self.voters[voter].membership = membership;
        if voter < run.copies && self.nodes[voter].phase != Phase::Idle {
            self.nodes[voter].enter(Phase::Idle);
        }
        Some(())
    }

    /// Returns the sets of nodes that a primary may add or remove in one change.
    pub fn changes(&self, run: &Run, node: usize) -> impl Iterator<Item = u8> + use<> {
        let most = if run.follows(Rule::OneChangeAtATime) { 1 } else { 2 };
        (1..bit(run.voter_count())).filter(move |toggled| !has(*toggled, node) && toggled.count_ones() <= most)
    }

    pub fn change_membership(&mut self, run: &Run, node: usize, toggled: u8) -> Option<()> {
        require(self.nodes[node].phase == Phase::Serving)?;
        require(self.has_lease(node) || !run.follows(Rule::ChangeNeedsLease))?;
        spend(&mut self.budget.membership_changes)?;
        let removed = self.members(run, node) & toggled;
        let membership = &mut self.voters[node].membership;
        *membership = Membership { version: membership.version + 1, nodes: membership.nodes ^ toggled };
        require(self.members(run, node) != 0)?;
        require(removed == 0 || self.has_second_copy(run, node) || !run.follows(Rule::RemovalNeedsSecondCopy))?;
        if run.follows(Rule::ChangeEndsLease) {
            self.end_lease(node);
        }
        self.observe_removal(removed);
        Some(())
    }

    /// Returns whether a member has all the writes of a primary that do not await confirmation.
    fn has_second_copy(&self, run: &Run, node: usize) -> bool {
        let primary = &self.nodes[node];
        elements(self.members(run, node)).any(|member| {
            let replica = &self.nodes[member];
            let missing = primary.data & !primary.unconfirmed & !replica.data;
            replica.claim == primary.claim && self.is_linked(member) && missing == 0
        })
    }
}

impl Run {
    pub fn is_group(&self) -> bool {
        matches!(self.voters, Voters::Group(_))
    }

    pub fn first_membership(&self) -> Membership {
        match self.voters {
            Voters::Group(nodes) => Membership { version: 0, nodes },
            _ => Membership::default(),
        }
    }
}
