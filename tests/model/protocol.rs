//! The steps of the protocol and of its environment. Each returns `None` if it is not possible in this state.
//!
//! The decisions are those of `coreslot_cluster::succession`. This file says what a node passes to them, and what it does with
//! the result. `run.follows` marks each rule that `rules.rs` removes.

use crate::data::History;
use crate::membership::Membership;
use crate::rules::Rule;
use crate::state::{Claim, Files, Health, Node, Phase, QUORUM, Run, State, Voter, bit, elements, has};
use crate::step::{Absent, Step};
use coreslot_cluster::succession::{Candidate, Decision, Member, Verdict, closes_vote, decide, down_for_majority};

/// Stands for the 65,536 epochs that a takeover skips: it is more than a run's elections.
const TAKEOVER_EPOCHS: u8 = 64;

pub fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

fn leads(decision: Decision<usize>, yields: bool) -> bool {
    decision == Decision::Lead || (!yields && matches!(decision, Decision::Yield(_)))
}

pub fn spend(budget: &mut u8) -> Option<()> {
    *budget = budget.checked_sub(1)?;
    Some(())
}

impl State {
    pub fn after(mut self, run: &Run, step: Step) -> Option<State> {
        match step {
            Step::Crash { node, lost } => self.crash(run, node, lost),
            Step::Stop { node } => self.stop(run, node, true),
            Step::Restart { node } => self.restart(node),
            Step::CutOff { node } => self.cut_off(run, node),
            Step::Notice { node } => self.notice(node),
            Step::Reconnect { node } => self.reconnect(run, node),
            Step::ReplaceVoter { voter } => self.replace_voter(run, voter),
            Step::RestartVoter { voter } => self.restart_voter(run, voter),
            Step::Header { node, voters } => elements(voters).try_for_each(|voter| self.header(run, node, voter)),
            Step::OldHeader { node, voter } => self.old_header(run, node, voter),
            Step::Learn { node, claim, membership } => self.learn(run, node, claim, membership),
            Step::Write { node } => self.write(run, node),
            Step::Sync { replica } => self.sync(run, replica),
            Step::Lease { node, voters } => self.lease(run, node, voters),
            Step::LeaseEnds { node } => self.end_lease(node),
            Step::Confirm { node } => self.confirm(run, node),
            Step::Compare { node, absent } => self.compare(run, node, absent),
            Step::Resume { node } => self.resume(run, node),
            Step::Clear { node, voters } => self.clear(run, node, voters),
            Step::Poll { node, absent } => self.stand(run, node, absent),
            Step::Votes { node, voters } => self.vote(run, node, voters),
            Step::Win { node, absent } => self.win(run, node, absent),
            Step::Election { node, absent, voters, is_lost } => {
                self.stand(run, node, absent)?;
                self.vote(run, node, voters)?;
                if is_lost { self.time_out(run, node) } else { self.win(run, node, absent) }
            }
            Step::TimeOut { node } => self.time_out(run, node),
            Step::ManualFailover { replica } => self.manual_failover(run, replica),
            Step::Takeover { node } => self.take_over(run, node),
            Step::ChangeMembership { node, toggled } => self.change_membership(run, node, toggled),
        }?;
        Some(self)
    }

    // Faults.

    fn crash(&mut self, run: &Run, node: usize, lost: u32) -> Option<()> {
        let data = &mut self.nodes[node].data;
        match run.files {
            Files::None => *data = 0,
            Files::Aof => return None,
            Files::OldSnapshot | Files::ShutdownSnapshot => {
                for _ in 0..lost {
                    require(data.count_ones() > 1)?;
                    *data &= !bit(data.ilog2() as usize);
                }
            }
        }
        self.stop(run, node, false)
    }

    fn stop(&mut self, run: &Run, node: usize, is_complete: bool) -> Option<()> {
        require(self.nodes[node].is_running())?;
        require(!is_complete || matches!(run.files, Files::ShutdownSnapshot | Files::Aof))?;
        spend(&mut self.budget.faults)?;
        self.step_down(node);
        if !run.follows(Rule::ClaimIsSaved) && self.is_primary(node) {
            self.nodes[node].claim = Claim::FIRST;
        }
        // A replica forgets an invitation, and its primary waits in vain.
        for (index, primary) in self.nodes.iter_mut().enumerate().filter(|(_, other)| has(other.invited, node)) {
            primary.invited = bit(index);
        }
        let is_primary = self.is_primary(node);
        self.fail(run, node, Health::Down);
        let stopped = &mut self.nodes[node];
        stopped.outlasted = 0;
        stopped.must_poll = is_primary;
        stopped.is_current &= is_primary && is_complete;
        stopped.restarts += u8::from(is_primary && run.follows(Rule::RestartBeginsHistory));
        Some(())
    }

    fn fail(&mut self, run: &Run, node: usize, health: Health) {
        if self.nodes[node].health == Health::Up && self.is_primary(node) {
            let silent = run.others(node).filter(|member| self.nodes[*member].health != Health::Up);
            self.nodes[node].silent_before = silent.map(bit).sum();
        }
        self.nodes[node].health = health;
    }

    fn recover(&mut self, node: usize) {
        self.nodes[node].health = Health::Up;
        self.nodes[node].silent_before = 0;
        for other in &mut self.nodes {
            other.outlasted &= !bit(node);
            other.silent_before &= !bit(node);
        }
    }

    fn restart(&mut self, node: usize) -> Option<()> {
        require(!self.nodes[node].is_running())?;
        self.end_invitations(node);
        self.recover(node);
        Some(())
    }

    fn cut_off(&mut self, run: &Run, node: usize) -> Option<()> {
        require(self.nodes[node].health == Health::Up)?;
        self.fail(run, node, Health::CutOff);
        spend(&mut self.budget.faults)
    }

    fn notice(&mut self, node: usize) -> Option<()> {
        require(self.nodes[node].health == Health::CutOff && self.nodes[node].phase == Phase::Serving)?;
        self.nodes[node].phase = Phase::Idle;
        Some(())
    }

    fn reconnect(&mut self, run: &Run, node: usize) -> Option<()> {
        require(self.nodes[node].health == Health::CutOff)?;
        self.recover(node);
        if self.nodes[node].phase == Phase::Serving {
            self.nodes[node].phase = Phase::Idle;
            if !run.follows(Rule::TallyAfterPartition) {
                self.serve_again(run, node);
            }
        }
        Some(())
    }

    /// Returns the members that `node` may give up: a majority sees them down, for a time that the search chooses.
    pub fn may_give_up(&self, run: &Run, node: usize) -> u8 {
        let is_seen_down = |member: &usize| {
            let sees =
                |voter: usize| voter >= run.inside_voters() || (voter != *member && self.nodes[voter].is_running());
            let voters = (0..run.voter_count()).filter(|voter| has(self.listed(run, node), *voter));
            down_for_majority(voters.map(|voter| u64::from(sees(voter))).collect(), self.quorum(run, node)) > 0
        };
        let failed = elements(self.members(run, node)).filter(|member| self.nodes[*member].health != Health::Up);
        failed.filter(is_seen_down).map(bit).sum()
    }

    fn replace_voter(&mut self, run: &Run, voter: usize) -> Option<()> {
        require(voter >= run.inside_voters())?;
        spend(&mut self.budget.voter_changes)?;
        // A majority has elected it in its own shard, so its epoch is above the last votes of a majority.
        let mut last_votes = [0, 1, 2].map(|voter| self.voters[voter].last_vote);
        last_votes.sort_unstable();
        let epoch = last_votes[QUORUM - 1] + 1;
        let mut new = Voter { claim: Claim::FIRST, last_vote: epoch, ..Voter::default() };
        // It gives no vote until any lease from its predecessor is over.
        new.promises = self.voters[voter].promises;
        for node in 0..run.copies {
            let is_replica = node != usize::from(new.claim.owner);
            if run.follows(if is_replica { Rule::NewVoterDoubtsReplicas } else { Rule::NewVoterDoubtsPrimaries }) {
                new.open_votes[node] = epoch - 1;
            }
        }
        self.voters[voter] = new;
        Some(())
    }

    fn restart_voter(&mut self, run: &Run, voter: usize) -> Option<()> {
        require(!run.follows(Rule::VoteIsSaved))?;
        self.voters[voter].open_votes = Default::default();
        spend(&mut self.budget.faults)
    }

    // Gossip.

    fn header(&mut self, run: &Run, node: usize, voter: usize) -> Option<()> {
        let sender = self.nodes[node];
        require(sender.is_running() && (voter >= run.inside_voters() || self.nodes[voter].is_running()))?;
        let vote = self.voters[voter].open_votes[node];
        self.observe_header(sender.claim.epoch);
        if self.is_primary(node) && (vote == 0 || run.follows(Rule::ClaimBeforeClosing)) {
            let membership = self.voters[node].membership;
            if voter < run.inside_voters() {
                self.learn(run, voter, sender.claim, membership);
            } else if sender.claim.epoch > self.voters[voter].claim.epoch {
                self.voters[voter] = Voter { claim: sender.claim, membership, ..self.voters[voter] };
            } else {
                self.save_membership(run, voter, sender.claim, membership);
            }
        }
        for vote in self.voters[voter].open_votes.iter_mut().filter(|vote| **vote < sender.cleared) {
            *vote = 0;
        }
        // The sender has the voter's current epoch from a ping. That matters only for a new voter.
        let epoch = sender.epoch.max(vote);
        let is_candidate = sender.phase == Phase::Chosen && run.follows(Rule::CandidateKeepsVoteOpen);
        // A replica's header has its primary's config epoch, but makes no claim.
        let hides_claim = sender.claim.epoch > vote && run.follows(Rule::LaterClaimKeepsVoteOpen);
        if run.follows(Rule::HeaderClosesVote) && !hides_claim && closes_vote(vote.into(), epoch.into(), is_candidate) {
            self.voters[voter].open_votes[node] = 0;
        }
        Some(())
    }

    fn old_header(&mut self, run: &Run, node: usize, voter: usize) -> Option<()> {
        let vote = &mut self.voters[voter].open_votes[node];
        let epoch = vote.checked_sub(1)?;
        require(closes_vote((*vote).into(), epoch.into(), false) || !run.follows(Rule::OldHeaderKeepsVoteOpen))?;
        *vote = 0;
        Some(())
    }

    fn learn(&mut self, run: &Run, node: usize, claim: Claim, membership: Membership) -> Option<()> {
        require(self.nodes[node].is_running())?;
        if claim.epoch <= self.nodes[node].claim.epoch {
            return self.save_membership(run, node, claim, membership);
        }
        self.step_down(node);
        self.adopt(run, node, claim);
        self.voters[node].membership = membership;
        Some(())
    }

    fn adopt(&mut self, run: &Run, node: usize, claim: Claim) {
        let old = self.nodes[node];
        let epoch = old.epoch.max(claim.epoch);
        self.nodes[node] = Node {
            claim,
            epoch,
            restarts: 0,
            is_current: false,
            must_poll: false,
            outlasted: 0,
            silent_before: 0,
            ..old
        };
        if node < run.inside_voters() {
            self.voters[node].claim = claim;
            self.voters[node].membership.version = 0;
        }
    }

    /// Ends whatever the node is doing, and disconnects its clients.
    fn step_down(&mut self, node: usize) {
        self.end_lease(node);
        self.nodes[node].unconfirmed = 0;
        self.nodes[node].invited = 0;
        self.nodes[node].cleared = 0;
        self.nodes[node].enter(Phase::Idle);
    }

    // Writes.

    fn write(&mut self, run: &Run, node: usize) -> Option<()> {
        let Node { phase, claim, restarts, .. } = self.nodes[node];
        require(phase == Phase::Serving)?;
        spend(&mut self.budget.writes)?;
        let write = self.writes.add(History { epoch: claim.epoch, restarts, owner: claim.owner });
        self.nodes[node].data |= write;
        if run.is_strict {
            self.nodes[node].unconfirmed |= write;
        }
        self.observe_write(node, write);
        Some(())
    }

    /// Returns whether a replica and its primary run and agree about their roles.
    pub fn is_linked(&self, replica: usize) -> bool {
        let node = &self.nodes[replica];
        let primary = &self.nodes[node.primary()];
        node.primary() != replica && node.is_running() && primary.is_running() && primary.claim == node.claim
    }

    fn sync(&mut self, run: &Run, replica: usize) -> Option<()> {
        require(self.is_linked(replica) && self.nodes[replica].phase == Phase::Idle)?;
        let primary = self.nodes[replica].primary();
        if self.nodes[primary].must_poll {
            require(!run.follows(Rule::PollBeforeSync))?;
            self.observe_no_poll(run, primary);
            self.observe_leader(run, primary);
        }
        self.nodes[replica].data = self.nodes[primary].data;
        self.nodes[replica].is_current = true;
        if run.is_strict {
            let is_gone = |sibling: &usize| match self.nodes[*sibling].health {
                Health::Up => false,
                Health::CutOff => *sibling != primary && !run.follows(Rule::OnlyCrashedSiblingIsOutlasted),
                Health::Down => true,
            };
            self.nodes[replica].outlasted = run.others(replica).filter(is_gone).map(bit).sum();
        }
        Some(())
    }

    /// Returns the unconfirmed writes of a serving primary that a replica acknowledges.
    pub fn acknowledged(&self, run: &Run, node: usize) -> u8 {
        let primary = &self.nodes[node];
        if primary.unconfirmed == 0 || primary.phase != Phase::Serving {
            return 0;
        }
        let mut writes = if run.follows(Rule::ConfirmNeedsReplica) { 0 } else { primary.data };
        let counted = if run.follows(Rule::OnlyMembersAcknowledge) { self.members(run, node) } else { u8::MAX };
        for replica in run.others(node).filter(|replica| has(counted, *replica)) {
            if self.nodes[replica].claim == primary.claim && self.is_linked(replica) {
                writes |= self.nodes[replica].data;
            }
        }
        writes & primary.unconfirmed
    }

    pub fn has_lease(&self, node: usize) -> bool {
        self.voters.iter().any(|voter| has(voter.promises, node))
    }

    fn lease(&mut self, run: &Run, node: usize, voters: u8) -> Option<()> {
        require(!self.has_lease(node) && voters & !self.electorate(run, node) == 0)?;
        for voter in elements(voters) {
            let before = self.voters[voter];
            self.header(run, node, voter)?;
            if !run.follows(Rule::LeaseSavesList) && self.voters[voter].claim == before.claim {
                self.voters[voter].membership = before.membership;
            }
            self.voters[voter].promises |= bit(node);
        }
        self.observe_lease(run, node);
        let verdict = self.tally(run, node, voters);
        require(verdict == Verdict::Clear || (verdict == Verdict::Elect && !run.follows(Rule::LeaseNeedsClear)))
    }

    pub fn end_lease(&mut self, node: usize) -> Option<()> {
        require(self.has_lease(node))?;
        for voter in &mut self.voters {
            voter.promises &= !bit(node);
        }
        Some(())
    }

    fn confirm(&mut self, run: &Run, node: usize) -> Option<()> {
        let writes = self.acknowledged(run, node);
        require(writes != 0 && (self.has_lease(node) || !run.follows(Rule::ConfirmNeedsLease)))?;
        self.observe_authority(run, node);
        self.oracle.confirmed |= writes;
        self.nodes[node].unconfirmed &= !writes;
        self.end_lease(node);
        Some(())
    }

    // Candidates.

    fn poll(&self, run: &Run, node: usize, absent: Absent, is_current: bool) -> Decision<usize> {
        let own = &self.nodes[node];
        let is_incumbent = self.is_primary(node);
        let candidate = Candidate {
            position: self.writes.position(own.data),
            is_incumbent,
            is_current,
            is_strict: run.is_strict && run.follows(Rule::StrictAwaitsSiblings),
        };
        let member = |index: usize| {
            let other = &self.nodes[index];
            let has_failed = other.health != Health::Up && !run.follows(Rule::FailureIsNotEnough);
            Member {
                position: (!has(absent.silent, index)).then(|| self.writes.position(other.data)),
                is_primary: index == own.primary(),
                is_given_up: (has(absent.given_up, index) || has_failed) && run.follows(Rule::MemberIsGivenUp),
            }
        };
        decide(candidate, elements(self.members(run, node)).map(|index| (index, member(index))))
    }

    /// Lets a restarted primary feed syncs and ask the voters, or invites the member that is ahead.
    fn compare(&mut self, run: &Run, node: usize, absent: Absent) -> Option<()> {
        let own = self.nodes[node];
        require(self.is_unconfirmed(run, node) && own.must_poll)?;
        match self.poll(run, node, absent, own.is_current || !run.follows(Rule::CurrentNeedsCompleteFiles)) {
            Decision::Await(_) => return None,
            Decision::Yield(successor) if run.follows(Rule::PrimaryYields) => {
                self.nodes[node].invited = bit(successor);
                self.observe_invitation(run, node, successor, absent);
                return require(run.follows(Rule::PrimaryInvites));
            }
            Decision::Yield(_) | Decision::Lead => {}
        }
        self.observe_poll(run, node, absent);
        self.observe_leader(run, node);
        self.nodes[node].is_current = true;
        self.nodes[node].must_poll = false;
        self.nodes[node].enter(Phase::Idle);
        if !run.follows(Rule::TallyAfterRestart) {
            self.serve_again(run, node);
        }
        Some(())
    }

    fn is_unconfirmed(&self, run: &Run, node: usize) -> bool {
        let own = &self.nodes[node];
        let is_free = own.invited == 0 || !run.follows(Rule::InvitationBarsResuming);
        is_free && own.phase == Phase::Idle && own.is_running() && self.is_primary(node)
    }

    fn resume(&mut self, run: &Run, node: usize) -> Option<()> {
        require(self.is_unconfirmed(run, node) && !self.nodes[node].must_poll)?;
        let verdict = self.tally(run, node, self.electorate(run, node));
        require(verdict == Verdict::Clear || (verdict == Verdict::Elect && !run.follows(Rule::ResumingNeedsClear)))?;
        self.serve_again(run, node);
        Some(())
    }

    fn clear(&mut self, run: &Run, node: usize, voters: u8) -> Option<()> {
        let epoch = self.voters.iter().flat_map(|voter| voter.open_votes).max().filter(|epoch| *epoch > 0)? + 1;
        require(self.tally(run, node, voters) == Verdict::Clear || !run.follows(Rule::ClearingNeedsClear))?;
        // The question brings its epoch, and no voter votes in an earlier one.
        for voter in elements(voters) {
            self.voters[voter].last_vote = self.voters[voter].last_vote.max(epoch - 1);
        }
        self.nodes[node].cleared = epoch;
        Some(())
    }

    fn serve_again(&mut self, run: &Run, node: usize) {
        self.observe_no_poll(run, node);
        self.observe_authority(run, node);
        self.observe_leader(run, node);
        self.serve(node);
    }

    fn serve(&mut self, node: usize) {
        let leader = &mut self.nodes[node];
        leader.is_current = true;
        leader.must_poll = false;
        leader.enter(Phase::Serving);
    }

    fn stand(&mut self, run: &Run, node: usize, absent: Absent) -> Option<()> {
        let own = self.nodes[node];
        require(own.is_running() && own.phase == Phase::Idle && own.invited == 0 && !own.must_poll)?;
        require(has(self.listed(run, node), node))?;
        let primary = own.primary();
        if self.is_invited(node) {
            let is_outdated = self.lacks(node, own.claim, self.voters[primary].membership);
            require(!is_outdated || !run.follows(Rule::InvitationCarriesList))?;
            self.nodes[node].phase = Phase::Polled;
            self.nodes[node].is_forced = true;
            self.observe_acceptance(run, node);
            return Some(());
        }
        if primary == node {
            // Any majority may be the first to answer.
            let voters = self.electorate(run, node);
            require((0..=run.voter_count()).any(|late| self.tally(run, node, voters & !bit(late)) == Verdict::Elect))?;
            let decision = self.poll(run, node, absent, !run.follows(Rule::ElectedPrimaryAwaitsAll));
            require(leads(decision, run.follows(Rule::ElectedPrimaryYields)))?;
        } else {
            require(self.is_vacant(node) && (own.data != 0 || own.is_current))?;
            require(self.replica_may_lead(run, node, absent))?;
            let exempt = if run.follows(Rule::TimeoutAppliesToPrimary) { 0 } else { bit(primary) };
            self.nodes[node].is_early = absent.silent & !(absent.given_up | exempt) != 0;
        }
        self.nodes[node].phase = Phase::Polled;
        self.observe_poll(run, node, absent);
        Some(())
    }

    fn replica_may_lead(&self, run: &Run, node: usize, absent: Absent) -> bool {
        let own = &self.nodes[node];
        // Only the primary may be left with a write that a sibling has acknowledged and then lost.
        let may_have_lost = |sibling: usize| match has(absent.silent, sibling) {
            true => !has(own.outlasted, sibling) && run.follows(Rule::SilentSiblingMayHaveLost),
            false => !self.nodes[sibling].is_current && run.follows(Rule::RestartedSiblingMayHaveLost),
        };
        let mut siblings = elements(self.members(run, node)).filter(|member| *member != own.primary());
        let is_in_sync = own.is_current || !run.follows(Rule::CurrentNeedsSync);
        let is_current = is_in_sync && !(run.is_strict && siblings.any(may_have_lost));
        leads(self.poll(run, node, absent, is_current), run.follows(Rule::ReplicaYields))
    }

    /// Returns whether a node with a majority polls its members again.
    pub fn polls_again(&self, run: &Run, node: usize) -> bool {
        !self.is_primary(node) && !self.nodes[node].is_forced && run.follows(Rule::WinnerPollsAgain)
    }

    fn win(&mut self, run: &Run, node: usize, absent: Absent) -> Option<()> {
        require(self.nodes[node].phase == Phase::Chosen)?;
        if self.polls_again(run, node) {
            require(self.replica_may_lead(run, node, absent))?;
            self.observe_second_poll(run, node, absent);
        }
        self.end_lease(node);
        if run.follows(Rule::ElectionDropsUnconfirmed) {
            self.nodes[node].unconfirmed = 0;
        }
        self.adopt(run, node, Claim { epoch: self.nodes[node].epoch, owner: node as u8 });
        self.observe_leader(run, node);
        self.serve(node);
        Some(())
    }

    /// Ends the vote requests of the replicas that `primary` has invited.
    fn end_invitations(&mut self, primary: usize) {
        for replica in &mut self.nodes {
            if replica.is_forced && replica.phase == Phase::Polled && replica.primary() == primary {
                replica.enter(Phase::Idle);
            }
        }
    }

    fn time_out(&mut self, run: &Run, node: usize) -> Option<()> {
        let Node { phase, invited, must_poll, .. } = self.nodes[node];
        require(invited != 0 || matches!(phase, Phase::Polled | Phase::Chosen))?;
        self.end_invitations(node);
        self.nodes[node].invited = 0;
        self.nodes[node].enter(Phase::Idle);
        if invited != 0 && !must_poll && !run.follows(Rule::TallyAfterTimeout) {
            self.serve_again(run, node);
        }
        Some(())
    }

    // Operators.

    fn manual_failover(&mut self, run: &Run, replica: usize) -> Option<()> {
        let primary = self.nodes[replica].primary();
        require(self.is_linked(replica) && self.nodes[primary].phase == Phase::Serving)?;
        require(has(self.members(run, primary), replica) && self.nodes[replica].data == self.nodes[primary].data)?;
        self.nodes[primary].phase = Phase::Idle;
        self.nodes[primary].invited = bit(replica);
        spend(&mut self.budget.faults)
    }

    fn take_over(&mut self, run: &Run, node: usize) -> Option<()> {
        let own = self.nodes[node];
        require(own.is_running() && own.phase == Phase::Idle && !self.is_primary(node))?;
        spend(&mut self.budget.takeovers)?;
        let epoch = own.epoch + if run.follows(Rule::TakeoverSkipsEpochs) { TAKEOVER_EPOCHS } else { 1 };
        self.adopt(run, node, Claim { epoch, owner: node as u8 });
        self.observe_takeover(node);
        self.serve(node);
        Some(())
    }
}
