//! The state of one shard and its voters, and the parameters of a run.
//!
//! Sets of copies, voters and writes are bit masks. Fields that no longer matter are reset, so that equivalent states are equal.

use crate::data::Writes;
use crate::membership::Membership;
use crate::rules::Rule;
use crate::safety::{Excuses, Oracle};

pub const QUORUM: usize = 2;
pub const MAX_COPIES: usize = 3;
pub const MAX_VOTERS: usize = 5;

/// Returns the set that has only this element.
pub fn bit(index: usize) -> u8 {
    1 << index
}

pub fn has(set: u8, index: usize) -> bool {
    set & bit(index) != 0
}

pub fn elements(set: u8) -> impl Iterator<Item = usize> {
    (0..(u8::BITS - set.leading_zeros()) as usize).filter(move |index| has(set, *index))
}

/// What a copy finds on its disk when it restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Files {
    None,
    /// A snapshot from any earlier time.
    OldSnapshot,
    /// A complete snapshot after a shutdown, and an old one after a crash.
    ShutdownSnapshot,
    /// A complete AOF.
    Aof,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Voters {
    /// Three primaries of other shards.
    Outside,
    /// The copies, and a witness if there are only two.
    Inside,
    /// The shard's own primary and those of two other shards.
    ThreeShards,
    /// The nodes of a list that can change, and starts as this set. A witness follows the copies.
    Group(u8),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// Copy 0 serves, and its replicas are in sync.
    Serving,
    /// All copies are down. Only copy 0 has data, in a file that was not written in this shard.
    Seed,
    /// All copies are down, and a majority has voted for copy 1, which may have won. Two outside voters are unconfirmed.
    Cold,
}

/// How finely steps interleave. Coarser steps leave time for larger budgets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// Any step can come between a poll, the votes and the win, and any set of voters can vote.
    Races,
    /// An election is one step, in which a bare majority votes. Headers still reach the voters one by one.
    Headers,
    /// In addition, a header reaches all voters at once, unless it asks for a lease.
    Broadcasts,
}

/// How often each of these may still happen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Budget {
    /// Crashes, shutdowns, partitions and manual failovers.
    pub faults: u8,
    pub writes: u8,
    /// Elections that get at least one vote.
    pub elections: u8,
    pub voter_changes: u8,
    pub takeovers: u8,
    pub membership_changes: u8,
}

/// One exhaustive search.
#[derive(Clone, Copy, Debug)]
pub struct Run {
    pub copies: usize,
    pub voters: Voters,
    pub files: Files,
    pub is_strict: bool,
    pub start: Start,
    pub budget: Budget,
    pub detail: Detail,
    /// The rule that this run leaves out.
    pub without: Option<Rule>,
}

impl Run {
    /// Returns a run with the full budget: two faults, two writes and three elections.
    pub const fn new(copies: usize, voters: Voters, files: Files, detail: Detail) -> Run {
        let budget =
            Budget { faults: 2, writes: 2, elections: 3, voter_changes: 0, takeovers: 0, membership_changes: 0 };
        Run { copies, voters, files, is_strict: false, start: Start::Serving, budget, detail, without: None }
    }

    pub const fn strict(self) -> Run {
        Run { is_strict: true, ..self }
    }

    pub const fn starting(self, start: Start) -> Run {
        Run { start, ..self }
    }

    pub const fn limit(self, faults: u8, writes: u8, elections: u8) -> Run {
        Run { budget: Budget { faults, writes, elections, ..self.budget }, ..self }
    }

    pub const fn with_voter_change(self) -> Run {
        Run { budget: Budget { voter_changes: 1, ..self.budget }, ..self }
    }

    pub const fn with_takeover(self) -> Run {
        Run { budget: Budget { takeovers: 1, ..self.budget }, ..self }
    }

    pub const fn with_membership_changes(self, membership_changes: u8) -> Run {
        Run { budget: Budget { membership_changes, ..self.budget }, ..self }
    }

    pub fn follows(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    /// Returns the other copies.
    pub fn others(&self, node: usize) -> impl Iterator<Item = usize> + use<> {
        (0..self.copies).filter(move |member| *member != node)
    }

    pub fn voter_count(&self) -> usize {
        match self.voters {
            Voters::Outside | Voters::Inside => 3,
            Voters::ThreeShards => self.copies + 2,
            Voters::Group(_) => self.copies + 1,
        }
    }

    /// Returns how many voters are copies. Each has the index of its copy.
    pub fn inside_voters(&self) -> usize {
        if self.voters == Voters::Outside { 0 } else { self.copies }
    }

    pub fn initial_states(&self) -> Vec<State> {
        let mut state = State {
            nodes: Default::default(),
            voters: [Voter {
                claim: Claim::FIRST,
                membership: self.first_membership(),
                last_vote: 1,
                ..Voter::default()
            }; MAX_VOTERS],
            writes: Writes::new(self.start == Start::Seed),
            budget: self.budget,
            oracle: Oracle::default(),
        };
        let listed = state.listed(self, 0);
        state.observe_lease(self, 0);
        for (index, node) in state.nodes.iter_mut().enumerate().take(self.copies) {
            *node = Node { claim: Claim::FIRST, epoch: 1, data: 1, ..Node::default() };
            if self.start == Start::Serving {
                node.is_current = true;
            } else {
                node.health = Health::Down;
            }
            if (self.start == Start::Seed && index > 0) || !has(listed, index) {
                node.data = 0;
                node.is_current = false;
            }
        }
        if self.start == Start::Serving {
            state.nodes[0].phase = Phase::Serving;
            return vec![state];
        }
        state.nodes[0].must_poll = true;
        if self.start == Start::Seed {
            return vec![state];
        }
        state.nodes[0].is_current = self.files == Files::Aof;
        state.nodes[1].epoch = 2;
        for voter in &mut state.voters[1..3] {
            voter.last_vote = 2;
            voter.open_votes[1] = 2;
        }
        let mut won = state;
        won.nodes[1] = Node { claim: Claim { epoch: 2, owner: 1 }, epoch: 2, ..state.nodes[0] };
        if self.inside_voters() > 0 {
            won.voters[1].claim = won.nodes[1].claim;
        }
        vec![state, won]
    }
}

/// A claim to the shard's slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Claim {
    /// The config epoch.
    pub epoch: u8,
    pub owner: u8,
}

impl Claim {
    pub const FIRST: Claim = Claim { epoch: 1, owner: 0 };
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Health {
    #[default]
    Up,
    /// The others see it as down. It runs, and any of its packets may still get through.
    CutOff,
    Down,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Phase {
    /// A replica, or an unconfirmed primary.
    #[default]
    Idle,
    Serving,
    /// `decide` has let it lead, and its vote requests are under way.
    Polled,
    /// A majority has voted for it in its current epoch, and the votes are under way.
    Chosen,
}

/// A copy of the shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Node {
    pub health: Health,
    pub phase: Phase,
    /// The highest claim that it knows. Saved.
    pub claim: Claim,
    /// Its current epoch. Saved.
    pub epoch: u8,
    /// Its restarts as the primary of this claim. Saved.
    pub restarts: u8,
    /// The writes in its memory, or in its files while it is down.
    pub data: u8,
    /// A replica has synchronized with this claim's owner since it started. A primary has lost none of its data.
    pub is_current: bool,
    /// Whether it is a primary that has not compared positions since it started.
    pub must_poll: bool,
    /// The replica that this primary has asked to take over, as a set. It is the primary itself once that replica has stopped.
    pub invited: u8,
    /// The last epoch in which a majority was clear while it served.
    pub cleared: u8,
    /// The writes whose clients wait for a confirmation.
    pub unconfirmed: u8,
    /// Whether its poll passed over a silent member that was not given up.
    pub is_early: bool,
    /// Whether it stands because its primary has asked it to, so that its requests have `force_ack`.
    pub is_forced: bool,
    /// For a replica in a strict shard, the siblings that have been down since before its last sync.
    pub outlasted: u8,
    /// For a primary that has failed, the members that the voters have not heard since before that.
    pub silent_before: u8,
    pub excuses: Excuses,
}

impl Node {
    pub fn primary(&self) -> usize {
        self.claim.owner.into()
    }

    pub fn is_running(&self) -> bool {
        self.health != Health::Down
    }

    /// Changes the phase, and forgets the poll.
    pub fn enter(&mut self, phase: Phase) {
        *self = Node { phase, is_early: false, is_forced: false, excuses: Excuses::default(), ..*self };
    }
}

/// A voter's saved state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Voter {
    /// The highest claim that it knows.
    pub claim: Claim,
    /// The latest list of that claim that it knows.
    pub membership: Membership,
    /// The epoch of its last vote.
    pub last_vote: u8,
    /// The epoch of its open vote for each copy, or 0.
    pub open_votes: [u8; MAX_COPIES],
    /// Only without `VoteBindsWholeShard`: the unknown primary under which each vote is kept, as a set.
    pub misfiled: [u8; MAX_COPIES],
    /// The copies that hold a lease from it.
    pub promises: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct State {
    pub nodes: [Node; MAX_COPIES],
    pub voters: [Voter; MAX_VOTERS],
    pub writes: Writes,
    pub budget: Budget,
    pub oracle: Oracle,
}

impl State {
    pub fn is_primary(&self, node: usize) -> bool {
        self.nodes[node].primary() == node
    }

    pub fn is_invited(&self, node: usize) -> bool {
        let primary = &self.nodes[self.nodes[node].primary()];
        !self.is_primary(node) && has(primary.invited, node) && primary.claim == self.nodes[node].claim
    }

    /// Returns whether a replica has a reason to stand for election.
    pub fn is_vacant(&self, node: usize) -> bool {
        self.nodes[self.nodes[node].primary()].health != Health::Up || self.is_invited(node)
    }

    /// Returns the voters that `node` counts and that can answer.
    pub fn electorate(&self, run: &Run, node: usize) -> u8 {
        let mut voters = (bit(run.voter_count()) - 1) & self.listed(run, node);
        for voter in 0..run.inside_voters() {
            let has_seat =
                run.voters != Voters::ThreeShards || (self.nodes[node].primary() == voter && self.is_primary(voter));
            if !has_seat || !self.nodes[voter].is_running() {
                voters &= !bit(voter);
            }
        }
        voters
    }

    /// Picks one of several equivalent states. The voters outside the shard are interchangeable.
    pub fn normalize(&mut self, run: &Run) {
        for voter in &mut self.voters {
            // The claim outranks such a vote in every verdict.
            for vote in voter.open_votes.iter_mut().filter(|vote| **vote < voter.claim.epoch) {
                *vote = 0;
            }
            if self.budget.elections == 0 && self.budget.voter_changes == 0 {
                voter.last_vote = 0;
            }
        }
        for node in &mut self.nodes {
            if self.budget.elections == 0 {
                node.silent_before = 0;
            }
            if self.budget.writes == 0 {
                node.restarts = 0;
            }
            if self.budget.elections == 0 && node.phase != Phase::Chosen {
                node.epoch = node.claim.epoch;
            }
        }
        let held = self.nodes.iter().fold(0, |held, node| held | node.data);
        self.writes.retain(held);
        self.oracle.retain(held);
        self.voters[run.inside_voters()..run.voter_count()].sort_unstable();
    }
}
