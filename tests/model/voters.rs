//! The voters' side of `protocol.rs`: their verdicts and their votes.

use crate::protocol::{require, spend};
use crate::rules::Rule;
use crate::state::{Claim, Health, Phase, Run, Start, State, Voter, Voters, bit, elements, has};
use coreslot_cluster::succession::{Rival, Verdict, tally, verdict};

impl State {
    /// Returns a voter's verdict on the claim that `node` has or wants to inherit. That claim is not its own rival.
    /// Open votes for the `ignored` nodes do not count.
    fn verdict(&self, run: &Run, voter: usize, node: usize, ignored: u8) -> Verdict {
        let claim = self.nodes[node].claim;
        let Voter { claim: known, open_votes, misfiled, .. } = self.voters[voter];
        let rival = |rival: usize, epoch: u8, has_claimed: bool| {
            let is_itself = voter < run.inside_voters() && rival == voter;
            let is_given_up = self.nodes[rival].health != Health::Up && !is_itself && run.follows(Rule::RivalIsGivenUp);
            Rival {
                epoch: epoch.into(),
                has_claimed: has_claimed && run.follows(Rule::SuccessorIsFinal),
                is_given_up: is_given_up || !run.follows(Rule::RivalIsAwaited),
            }
        };
        let votes = run.others(node).filter(|other| open_votes[*other] != 0 && run.follows(Rule::OpenVoteIsRival));
        let votes = votes
            .filter(|other| !has(ignored, *other) && misfiled[*other] & !bit(claim.owner.into()) == 0)
            .map(|other| rival(other, open_votes[other], false));
        let is_rival = known != claim && usize::from(known.owner) != node && run.follows(Rule::ClaimIsRival);
        verdict(claim.epoch.into(), votes.chain(is_rival.then(|| rival(known.owner.into(), known.epoch, true))))
    }

    pub fn tally(&self, run: &Run, node: usize, voters: u8) -> Verdict {
        let quorum = if run.follows(Rule::TallyNeedsMajority) { self.quorum(run, node) } else { 1 };
        tally(elements(voters).map(|voter| self.verdict(run, voter, node, 0)).collect(), quorum)
    }

    /// Returns the voters that would vote for `node` in a new epoch.
    pub fn supporters(&self, run: &Run, node: usize) -> u8 {
        let candidate = &self.nodes[node];
        let primary = candidate.primary();
        let supports = |voter: &usize| {
            let voter = *voter;
            let is_inside = voter < run.inside_voters();
            let is_unconfirmed = if is_inside {
                self.is_primary(voter) && self.nodes[voter].phase != Phase::Serving
            } else {
                run.start == Start::Cold && voter > 0
            };
            let sees_failure = self.nodes[primary].health != Health::Up && !(is_inside && voter == primary);
            let is_vacant = primary == node || sees_failure || candidate.is_forced;
            let is_leased = primary != node && !candidate.is_forced && has(self.voters[voter].promises, primary);
            // Before the primary has been down for a node timeout, only a rival that fell silent earlier can be given up.
            let is_too_early = candidate.is_early
                && self.verdict(run, voter, node, self.nodes[primary].silent_before) != Verdict::Clear;
            let is_outdated = self.lacks(node, self.voters[voter].claim, self.voters[voter].membership);
            (!is_unconfirmed || run.follows(Rule::UnconfirmedPrimaryVotes))
                && !(is_inside && self.abstains(run, voter, node))
                && (is_vacant || !run.follows(Rule::VoteNeedsFailure))
                && (!is_leased || !run.follows(Rule::PromiseBarsVote))
                && (!is_too_early || !run.follows(Rule::EarlyFailoverEndsAtTimeout))
                && (!is_outdated || !run.follows(Rule::VoteNeedsLatestList))
                && self.verdict(run, voter, node, 0) != Verdict::Refuse
        };
        elements(self.electorate(run, node)).filter(supports).map(bit).sum()
    }

    /// Returns whether the shard's own primary withholds its vote. A rival that has won counts itself in this voter's place, so their
    /// majorities need not overlap.
    fn abstains(&self, run: &Run, voter: usize, node: usize) -> bool {
        if run.voters != Voters::ThreeShards {
            return false;
        }
        if voter == node {
            return run.follows(Rule::NoVoteForItself);
        }
        // A manual failover pauses a primary that serves, and so has no doubt about its role.
        let is_confirmed = self.nodes[voter].invited != 0 && !self.nodes[voter].must_poll;
        let is_clear = || self.tally(run, voter, self.electorate(run, voter)) == Verdict::Clear;
        !is_confirmed && !is_clear() && run.follows(Rule::UnconfirmedPrimaryNeedsClear)
    }

    pub fn vote(&mut self, run: &Run, node: usize, voters: u8) -> Option<()> {
        require(self.nodes[node].phase == Phase::Polled && voters != 0 && voters & !self.supporters(run, node) == 0)?;
        spend(&mut self.budget.elections)?;
        // The candidate has the lowest epoch in which all of these voters can still vote.
        let mut epoch = self.nodes[node].epoch + 1;
        for voter in elements(voters).filter(|_| run.follows(Rule::OneVotePerEpoch)) {
            epoch = epoch.max(self.voters[voter].last_vote + 1);
        }
        for voter in elements(voters) {
            self.voters[voter].last_vote = epoch;
            self.voters[voter].open_votes[node] = epoch;
            if !run.follows(Rule::VoteBindsWholeShard) {
                let Claim { epoch, owner } = self.nodes[node].claim;
                self.voters[voter].misfiled[node] = u8::from(epoch > self.voters[voter].claim.epoch) << owner;
            }
        }
        for other in &mut self.nodes {
            other.silent_before &= !bit(node);
        }
        self.observe_header(self.nodes[node].claim.epoch);
        self.nodes[node].epoch = epoch;
        if voters.count_ones() as usize >= self.quorum(run, node) || !run.follows(Rule::WinNeedsMajority) {
            self.nodes[node].phase = Phase::Chosen;
            self.observe_majority(run, node);
        } else {
            self.nodes[node].enter(Phase::Idle);
        }
        Some(())
    }
}
