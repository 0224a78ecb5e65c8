//! The rules for who may lead a shard, as pure functions. `tests/model` checks them, and `docs/architecture.md` explains them.
//!
//! **Invariant:** a node leads only if it is behind no electable member of its shard that has not been given up ([`decide`]), and
//! a majority of the voters knows of no rival that may have been elected ([`verdict`]).
#![allow(missing_docs, reason = "public only for the model and the tools")]

pub use crate::position::Position;
use crate::position::{LastWrite, TAKEOVER_EPOCHS, Term, Writes};

impl Position {
    /// Returns whether this stream has reached `other`. A history that was abandoned in a failover reaches no later one, however
    /// high its offset. An unknown term equals any other.
    pub(crate) fn reaches(self, other: Position) -> bool {
        self.term.zip(other.term).is_none_or(|(own, other)| own >= other) && self.offset >= other.offset
    }

    /// Returns whether this copy has later writes than `other`.
    pub fn is_ahead_of(self, other: Position) -> bool {
        self.beats(other, false)
    }

    /// Like `is_ahead_of`. If `other` is the primary's position, it keeps the role against unrelated histories of its epoch,
    /// and against data from before a takeover that lacks any of its writes.
    fn beats(self, other: Position, is_incumbent: bool) -> bool {
        match (self.writes, other.writes) {
            (Writes::None, _) => false,
            (Writes::Last(own), Writes::Last(last)) => {
                let takeovers = |term: Term| term.epoch() / TAKEOVER_EPOCHS;
                let is_overruled =
                    self.term.zip(other.term).is_some_and(|(own, other)| takeovers(own) < takeovers(other));
                is_later(own, last, is_incumbent)
                    && !(is_incumbent && is_overruled && own.end_in(last) < Some(last.written))
            }
            (Writes::Last(_), Writes::None) => true,
            (Writes::Unreported, _) | (_, Writes::Unreported) => {
                let (own_term, other_term) = self.term.zip(other.term).unwrap_or_default();
                self.offset > 0 && (own_term, self.offset) > (other_term, other.offset)
            }
        }
    }
}

fn is_later(one: LastWrite, other: LastWrite, is_incumbent: bool) -> bool {
    // Redis and Valkey name no terms, but their offsets continue through a failover.
    match (one.end_in(other).is_some(), other.end_in(one).is_some(), one.term, other.term) {
        (true, true, ..) | (.., None, None) => one.written > other.end(),
        (true, false, ..) => true,
        (false, true, ..) => false,
        (.., Some(own), Some(other)) => {
            own > other && (!is_incumbent || own.epoch() > other.epoch() || other == Term::FOREIGN)
        }
        _ => one.written > other.end(),
    }
}

/// Returns whether `one` is a better successor than `other`. `None` means that the node has no data of the shard.
pub(crate) fn outranks(one: Option<Position>, other: Option<Position>) -> bool {
    one.is_some_and(|one| other.is_none_or(|other| one.is_ahead_of(other)))
}

/// A node that wants to lead.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    pub position: Position,
    /// Whether it is the shard's primary already.
    pub is_incumbent: bool,
    /// Whether it has all that the primary is known to have written: it is a replica in sync, or a primary with complete files.
    pub is_current: bool,
    /// Whether a replica may have confirmed writes that even such a node lacks.
    pub is_strict: bool,
}

/// Another node of the candidate's shard.
#[derive(Clone, Copy, Debug)]
pub struct Member {
    /// `None` if it is silent or loading. A member that cannot be elected reports the position of no data.
    pub position: Option<Position>,
    pub is_primary: bool,
    /// Whether a majority of the voters has seen it down for long enough.
    pub is_given_up: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision<T> {
    Lead,
    /// This member may be ahead.
    Await(T),
    /// This member is furthest ahead.
    Yield(T),
}

/// Decides whether `candidate` may lead, as far as its data is concerned.
pub fn decide<T>(candidate: Candidate, members: impl Iterator<Item = (T, Member)>) -> Decision<T> {
    let mut best: Option<(T, Position)> = None;
    for (name, member) in members.filter(|(_, member)| !member.is_given_up) {
        match member.position {
            None if candidate.is_current && (member.is_primary || !candidate.is_strict) => {}
            None => return Decision::Await(name),
            Some(position) => {
                let is_ahead = position.beats(candidate.position, candidate.is_incumbent);
                if is_ahead && best.as_ref().is_none_or(|(_, best)| position.is_ahead_of(*best)) {
                    best = Some((name, position));
                }
            }
        }
    }
    best.map_or(Decision::Lead, |(name, _)| Decision::Yield(name))
}

/// Returns for how long a majority has seen a node down, given each voter's figure.
pub fn down_for_majority(mut down_ms: Vec<u64>, quorum: usize) -> u64 {
    down_ms.sort_unstable();
    down_ms.into_iter().nth_back(quorum - 1).unwrap_or(0)
}

/// A node that, as far as one voter knows, has or may have won the slots that another claims.
#[derive(Clone, Copy, Debug)]
pub struct Rival {
    /// The epoch of the vote for it, or of its claim.
    pub epoch: u64,
    /// Whether the voter has seen its claim. Otherwise, the voter has only an open vote for it.
    pub has_claimed: bool,
    /// Whether the voter has seen it down for the node timeout.
    pub is_given_up: bool,
}

/// A voter's answer about a claim, from the most to the least favorable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// It knows of no rival. The primary may resume, and may have a lease.
    Clear,
    /// All rivals are given up. It would vote, and a higher epoch then voids any late claim.
    Elect,
    /// It gives neither a vote nor a lease.
    Refuse,
}

/// Judges a claim in this config epoch. An elected node wins a tie, so a rival of the same epoch counts.
pub fn verdict(epoch: u64, rivals: impl Iterator<Item = Rival>) -> Verdict {
    let judge = |rival: Rival| {
        let is_successor = rival.has_claimed && rival.epoch > epoch;
        if rival.is_given_up && !is_successor { Verdict::Elect } else { Verdict::Refuse }
    };
    rivals.filter(|rival| rival.epoch >= epoch).map(judge).max().unwrap_or(Verdict::Clear)
}

/// Returns the most favorable verdict that a majority supports.
pub fn tally(mut verdicts: Vec<Verdict>, quorum: usize) -> Verdict {
    verdicts.sort_unstable();
    verdicts.get(quorum - 1).copied().unwrap_or(Verdict::Refuse)
}

/// Returns whether a header, whose claim has been applied, closes a vote for its sender in `vote_epoch`. The sender has then either
/// won or withdrawn, and any later candidacy has a higher epoch.
pub fn closes_vote(vote_epoch: u64, current_epoch: u64, is_candidate: bool) -> bool {
    !is_candidate && current_epoch >= vote_epoch
}
