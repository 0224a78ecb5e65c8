//! Connects the protocol to stateright: the steps to try, the properties, and the schedule that checks liveness.

use crate::membership::Membership;
use crate::safety::Violation;
use crate::state::{Budget, Claim, Detail, Files, Health, Phase, Run, State, Voter, bit, elements, has};
use crate::step::{Absent, Step};
use stateright::{Model, Property};

impl Model for Run {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        self.initial_states()
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if state.oracle.violation.is_some() {
            return;
        }
        for node in 0..self.copies {
            self.environment_steps(state, node, steps);
            if state.nodes[node].is_running() {
                self.protocol_steps(state, node, steps);
            }
        }
        for voter in 0..self.voter_count() {
            if state.budget.voter_changes > 0 {
                steps.push(Step::ReplaceVoter { voter });
            }
            if state.budget.faults > 0 {
                steps.push(Step::RestartVoter { voter });
            }
        }
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = state.after(self, step)?;
        next.normalize(self);
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Run>> {
        fn avoids(state: &State, violation: Violation) -> bool {
            state.oracle.violation != Some(violation)
        }
        vec![
            Property::always("a leader is behind no member", |_, state| avoids(state, Violation::Behind)),
            Property::always("a leader has all confirmed writes", |_, state| {
                avoids(state, Violation::LostConfirmedWrite)
            }),
            Property::always("no late claim displaces a leader", |_, state| avoids(state, Violation::LateClaim)),
            Property::always("a takeover is not undone", |_, state| avoids(state, Violation::TakeoverUndone)),
            Property::always("the shard recovers", Run::recovers),
        ]
    }
}

impl Run {
    fn environment_steps(&self, state: &State, node: usize, steps: &mut Vec<Step>) {
        match state.nodes[node].health {
            Health::Up => {}
            Health::CutOff => steps.extend([Step::Notice { node }, Step::Reconnect { node }]),
            Health::Down => steps.push(Step::Restart { node }),
        }
        if state.budget.faults > 0 {
            steps.extend([Step::Stop { node }, Step::CutOff { node }, Step::ManualFailover { replica: node }]);
            let choices = if self.files == Files::None { 1 } else { state.nodes[node].data.count_ones().max(1) };
            steps.extend((0..choices).map(|lost| Step::Crash { node, lost }));
        }
        if state.budget.takeovers > 0 {
            steps.push(Step::Takeover { node });
        }
        for voter in (0..self.voter_count()).filter(|voter| state.voters[*voter].open_votes[node] != 0) {
            steps.push(Step::OldHeader { node, voter });
        }
    }

    fn protocol_steps(&self, state: &State, node: usize, steps: &mut Vec<Step>) {
        let own = &state.nodes[node];
        let voters = self.uninformed(state, node);
        if self.detail != Detail::Broadcasts {
            steps.extend(elements(voters).map(|voter| Step::Header { node, voters: bit(voter) }));
        } else if voters != 0 {
            steps.push(Step::Header { node, voters });
        }
        for (claim, membership) in self.audible_claims(state) {
            if claim.epoch > own.claim.epoch || state.lacks(node, claim, membership) {
                steps.push(Step::Learn { node, claim, membership });
            }
        }
        if state.voters.iter().any(|voter| has(voter.promises, node)) {
            steps.push(Step::LeaseEnds { node });
        }
        match own.phase {
            Phase::Idle => {
                steps.push(if own.invited == 0 { Step::Sync { replica: node } } else { Step::TimeOut { node } });
                self.candidate_steps(state, node, steps);
            }
            Phase::Serving => {
                steps.push(Step::Write { node });
                if self.budget.voter_changes > 0 && self.detail == Detail::Races {
                    let majorities = self.majorities(state, node, state.electorate(self, node));
                    steps.extend(majorities.map(|voters| Step::Clear { node, voters }));
                }
                let may_change = state.budget.membership_changes > 0;
                if may_change {
                    steps.extend(state.changes(self, node).map(|toggled| Step::ChangeMembership { node, toggled }));
                }
                // A lease matters only when there is a write to confirm, or a list to change.
                if may_change || state.acknowledged(self, node) != 0 {
                    steps.push(Step::Confirm { node });
                    let majorities = self.majorities(state, node, state.electorate(self, node));
                    steps.extend(majorities.map(|voters| Step::Lease { node, voters }));
                }
            }
            Phase::Polled => {
                steps.push(Step::TimeOut { node });
                steps.extend(subsets(state.supporters(self, node)).map(|voters| Step::Votes { node, voters }));
            }
            Phase::Chosen => {
                steps.push(Step::TimeOut { node });
                let choices = if state.polls_again(self, node) { usize::MAX } else { 1 };
                steps.extend(self.absences(state, node).take(choices).map(|absent| Step::Win { node, absent }));
            }
        }
    }

    fn candidate_steps(&self, state: &State, node: usize, steps: &mut Vec<Step>) {
        if state.nodes[node].must_poll {
            return steps.extend(self.absences(state, node).map(|absent| Step::Compare { node, absent }));
        }
        let is_primary = state.is_primary(node);
        if is_primary {
            steps.push(Step::Resume { node });
        }
        if state.budget.elections == 0 || !(is_primary || state.is_vacant(node)) {
            return;
        }
        for absent in self.absences(state, node).take(if state.is_invited(node) { 1 } else { usize::MAX }) {
            let Some(polled) = state.after(self, Step::Poll { node, absent }) else { continue };
            if self.detail == Detail::Races {
                steps.push(Step::Poll { node, absent });
                continue;
            }
            for voters in self.majorities(state, node, polled.supporters(self, node)) {
                steps.extend([false, true].map(|is_lost| Step::Election { node, absent, voters, is_lost }));
            }
        }
    }

    /// Returns the bare majorities among `voters`.
    fn majorities(&self, state: &State, node: usize, voters: u8) -> impl Iterator<Item = u8> + use<> {
        let quorum = state.quorum(self, node);
        subsets(voters).filter(move |set| set.count_ones() as usize == quorum)
    }

    /// Returns the possible outcomes of a poll. The answer of a member that follows another primary does not count.
    fn absences(&self, state: &State, node: usize) -> impl Iterator<Item = Absent> {
        let primary = state.nodes[node].primary();
        let strangers =
            self.others(node).filter(|member| *member != primary && state.nodes[*member].primary() != primary);
        let members = state.members(self, node);
        let mute = (self.down(state) | strangers.map(bit).sum::<u8>()) & members;
        let may_give_up = state.may_give_up(self, node);
        let silent = subsets(members).filter(move |silent| silent & mute == mute);
        silent.flat_map(move |silent| subsets(silent & may_give_up).map(move |given_up| Absent { silent, given_up }))
    }

    fn down(&self, state: &State) -> u8 {
        (0..self.copies).filter(|node| !state.nodes[*node].is_running()).map(bit).sum()
    }

    /// Returns the running voters for which this node's header has news.
    fn uninformed(&self, state: &State, node: usize) -> u8 {
        let is_running = |voter: &usize| *voter >= self.inside_voters() || state.nodes[*voter].is_running();
        let has_news = |voter: &usize| {
            let lacks_list = state.lacks(*voter, state.nodes[node].claim, state.voters[node].membership);
            let voter = &state.voters[*voter];
            voter.open_votes[node] != 0
                || voter.open_votes.iter().any(|vote| (1..state.nodes[node].cleared).contains(vote))
                || (state.is_primary(node) && (lacks_list || state.nodes[node].claim.epoch > voter.claim.epoch))
        };
        (0..self.voter_count()).filter(is_running).filter(has_news).map(bit).sum()
    }

    /// Returns the claims that running nodes and voters know, with their lists.
    fn audible_claims(&self, state: &State) -> impl Iterator<Item = (Claim, Membership)> {
        let running = (0..self.copies).filter(|node| state.nodes[*node].is_running());
        let nodes = running.map(|node| (state.nodes[node].claim, state.voters[node].membership));
        let voters = &state.voters[self.inside_voters()..self.voter_count()];
        nodes.chain(voters.iter().map(|voter| (voter.claim, voter.membership)))
    }

    /// Returns whether the shard serves again, if it has to, when the nodes that are down stay down and nothing else fails.
    fn recovers(&self, state: &State) -> bool {
        let nodes = &state.nodes[..self.copies];
        let latest = self.audible_claims(state).max().filter(|_| self.is_group());
        let (listed, count) = latest.map_or((u8::MAX, 3), |(_, list)| (list.nodes, list.nodes.count_ones()));
        let down = self.down(state);
        let has_copy = (0..self.copies).any(|node| has(listed & !down, node) && nodes[node].data != 0);
        let has_majority = count - (down & listed & (bit(self.inside_voters()) - 1)).count_ones() > count / 2;
        // A partition either ends or is like a crash. The search reaches both of those states.
        if !has_copy || !has_majority || nodes.iter().any(|node| node.health == Health::CutOff) {
            return true;
        }
        let mut state = State { budget: Budget { elections: u8::MAX, ..Budget::default() }, ..*state };
        for node in 0..self.copies {
            for step in [Step::LeaseEnds { node }, Step::TimeOut { node }] {
                self.attempt(&mut state, step);
            }
        }
        // A primary may need one round to invite a member, and the member another to win.
        for _ in 0..3 {
            self.gossip(&mut state);
            if nodes_serving(&state) == 1 {
                return true;
            }
            for node in (0..self.copies).filter(|node| !has(down, *node)) {
                let absent = Absent { silent: down & listed, given_up: state.may_give_up(self, node) };
                self.attempt(&mut state, Step::Compare { node, absent });
                self.attempt(&mut state, Step::Resume { node });
                self.attempt(&mut state, Step::Poll { node, absent });
                if state.nodes[node].phase == Phase::Polled {
                    let voters = state.supporters(self, node);
                    for step in [Step::Votes { node, voters }, Step::Win { node, absent }, Step::TimeOut { node }] {
                        self.attempt(&mut state, step);
                    }
                }
                if state.nodes[node].phase == Phase::Serving {
                    break;
                }
                // A primary that needs an election waits for a replica with abandoned writes until it has synchronized.
                if state.nodes[state.nodes[node].primary()].invited == 0 {
                    self.attempt(&mut state, Step::Sync { replica: node });
                }
            }
        }
        false
    }

    fn attempt(&self, state: &mut State, step: Step) {
        if let Some(next) = state.after(self, step) {
            *state = next;
        }
    }

    /// Delivers all headers and claims.
    fn gossip(&self, state: &mut State) {
        let (claim, membership) = self.audible_claims(state).max().expect("a copy runs");
        for node in 0..self.copies {
            self.attempt(state, Step::Learn { node, claim, membership });
            self.attempt(state, Step::Header { node, voters: self.uninformed(state, node) });
        }
    }
}

/// A run with the situations that it must reach, so that it cannot pass by doing nothing. This search ends when it has found
/// them all, and spares the exhaustive one their cost.
pub struct Coverage(pub Run);

impl Model for Coverage {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        self.0.init_states()
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        self.0.actions(state, steps);
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        self.0.next_state(state, step)
    }

    fn properties(&self) -> Vec<Property<Coverage>> {
        let run = &self.0;
        let mut properties = Vec::new();
        let mut reach = |is_expected: bool, name, condition| {
            if is_expected {
                properties.push(Property::sometimes(name, condition));
            }
        };
        reach(true, "a replica is elected and writes", |_, state: &State| {
            let node = &state.nodes[1];
            node.phase == Phase::Serving && node.data & state.writes.of_epoch(node.claim.epoch) != 0
        });
        // Without files, that takes a fault of each copy.
        let can_resume = run.files != Files::None || run.copies <= run.budget.faults.into();
        reach(can_resume, "a restarted primary resumes", |_, state| {
            state.nodes.iter().any(|node| node.phase == Phase::Serving && node.restarts > 0)
        });
        reach(
            run.budget.elections > 1 && run.budget.faults > 1,
            "a primary can stand for election",
            |Coverage(run), state| {
                let absent = Absent { silent: run.down(state), given_up: state.may_give_up(run, 0) };
                let polled = state.after(run, Step::Poll { node: 0, absent });
                state.is_primary(0) && polled.is_some_and(|polled| polled.nodes[0].phase == Phase::Polled)
            },
        );
        reach(run.files != Files::Aof, "a restarted primary yields", |_, state| {
            state.nodes.iter().any(|node| node.must_poll && node.invited != 0)
        });
        reach(true, "a failover can be early", |Coverage(run), state| {
            let absent = Absent { silent: run.down(state), given_up: 0 };
            state.after(run, Step::Poll { node: 1, absent }).is_some_and(|polled| polled.nodes[1].is_early)
        });
        reach(true, "two primaries serve", |_, state| nodes_serving(state) > 1);
        reach(run.is_strict, "a successor confirms a write", |_, state| {
            state.oracle.confirmed & state.writes.of_epoch(state.nodes[1].claim.epoch) != 0 && state.is_primary(1)
        });
        reach(run.budget.voter_changes > 0, "a voter is replaced after an election", |_, state| {
            let is_new = |voter: &Voter| voter.open_votes[0] >= 2 && voter.open_votes[0] == voter.open_votes[1];
            state.nodes[1].claim.epoch == 2 && state.voters.iter().any(is_new)
        });
        reach(run.budget.takeovers > 0, "a takeover outranks an election", |_, state| {
            state.nodes.iter().any(|node| node.claim.epoch > 1 && node.claim.epoch < state.oracle.takeover)
        });
        reach(run.budget.membership_changes > 1, "a copy is replaced", |Coverage(run), state| {
            let toggled = state.listed(run, 0) ^ run.first_membership().nodes;
            toggled.count_ones() == 2 && state.listed(run, 0).count_ones() == 3 && !has(state.listed(run, 0), 1)
        });
        reach(run.is_group(), "a node is elected by a changed list", |Coverage(run), state| {
            let is_changed = |node: usize| state.listed(run, node) != run.first_membership().nodes;
            let is_new = |node: usize| state.voters[node].membership.version == 0;
            (1..run.copies).any(|node| state.is_primary(node) && is_changed(node) && is_new(node))
        });
        reach(run.is_group(), "an election discards a change", |Coverage(run), state| {
            let is_original = state.listed(run, 1) == run.first_membership().nodes;
            state.is_primary(1) && is_original && state.voters[0].membership.version == 1 && state.is_primary(0)
        });
        properties
    }
}

fn nodes_serving(state: &State) -> usize {
    state.nodes.iter().filter(|node| node.phase == Phase::Serving).count()
}

fn subsets(set: u8) -> impl Iterator<Item = u8> {
    (0..=set).filter(move |subset| subset & !set == 0)
}
