//! Positions in a shard's data, and how they are encoded in replication IDs and bus packets.
//!
//! An offset counts the bytes of one replication *history*. A shard starts a new history, with a higher [`Term`], whenever a node
//! is promoted or a primary restarts. The shard and the term are part of the history's replication ID. They therefore travel with
//! the data, through PSYNC and snapshots, and through Redis and Valkey replicas.

use crate::nodes::NodeIx;
use coreslot_contract::topology::NodeId;
use std::cmp::Ordering;
use std::fmt;

/// Orders the histories of one shard: by the epoch of their primary's election, then by its restarts since.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Term(u64);

impl Term {
    const RESTART_BITS: u32 = 16;
    const MAX: u64 = (1 << 48) - 1;

    pub fn elected(epoch: u64) -> Term {
        Term(epoch.min(u32::MAX.into()) << Term::RESTART_BITS)
    }

    pub fn next(self) -> Term {
        Term(Term::MAX.min(self.0 + 1))
    }

    pub fn parse(text: &str) -> Option<Term> {
        let (epoch, restarts) = text.split_once('.')?;
        Some(Term(Term::elected(epoch.parse().ok()?).0 + u64::from(restarts.parse::<u16>().ok()?)))
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0 >> Term::RESTART_BITS, self.0 as u16)
    }
}

/// How far a copy of a shard's data has got. Positions in different shards have no order.
#[derive(Clone, Copy, Debug)]
pub struct Position {
    /// The shard's primary.
    shard: NodeIx,
    /// `None` if the history or the report comes from Redis, Valkey or a release before 0.4.
    term: Option<Term>,
    offset: u64,
}

impl Position {
    pub fn new(shard: NodeIx, term: Option<Term>, offset: u64) -> Position {
        Position { shard, term, offset }
    }

    pub fn term(self) -> Option<Term> {
        self.term
    }

    /// Returns whether the history has no writes up to this position.
    pub fn is_origin(self) -> bool {
        self.offset == 0
    }

    /// Returns how the terms and the offsets compare. An unknown term equals any other.
    fn compare(self, other: Position) -> Option<(Ordering, Ordering)> {
        let terms = self.term.zip(other.term).map_or(Ordering::Equal, |(own, other)| own.cmp(&other));
        (self.shard == other.shard).then(|| (terms, self.offset.cmp(&other.offset)))
    }

    /// Returns whether this is `other`, or can be a continuation of it. A history that was abandoned in a failover continues no
    /// later one, however high its offset.
    pub fn reaches(self, other: Position) -> bool {
        self.compare(other).is_some_and(|(terms, offsets)| terms.is_ge() && offsets.is_ge())
    }

    /// Like [`reaches`](Self::reaches), with further writes.
    pub fn extends(self, other: Position) -> bool {
        self.reaches(other) && self.offset > other.offset
    }

    /// Returns whether this is in a later history than `other`, or further in the same one.
    pub fn is_newer(self, other: Position) -> bool {
        self.compare(other).is_some_and(|(terms, offsets)| terms.then(offsets).is_gt())
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.term.map_or(Ok(()), |term| write!(f, "term {term}, "))?;
        write!(f, "offset {}", self.offset)
    }
}

/// A hash of a shard ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardHash(u32);

impl ShardHash {
    pub fn of(shard: NodeId) -> ShardHash {
        ShardHash(xxhash_rust::xxh3::xxh3_64(shard.as_bytes()) as u32)
    }
}

/// The last 26 hexadecimal digits of a replication ID: a marker (6), the shard (8) and the term (12).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Label {
    pub(crate) shard: ShardHash,
    pub(crate) term: Term,
}

impl Label {
    const MARKER: &str = "c05107";

    pub(crate) fn parse(replication_id: &str) -> Option<Label> {
        let digits = replication_id.get(14..40)?.strip_prefix(Label::MARKER)?;
        let number = u128::from_str_radix(digits, 16).ok()?;
        Some(Label { shard: ShardHash((number >> 48) as u32), term: Term(number as u64 & Term::MAX) })
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{:08x}{:012x}", Label::MARKER, self.shard.0, self.term.0)
    }
}

/// What a node says about its offset. It is sent as the stamp of vote requests, and of pongs that grant no lease. Earlier
/// releases ignore it there, as a grant from the future.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub term: Option<Term>,
    /// Whether the node is loading data, or is a restarted primary that waits for its shard.
    pub is_loading: bool,
    /// Whether the node wrote the history, and has reloaded all of it from an AOF. Its offset is then meaningless.
    pub is_whole: bool,
}

impl Report {
    const PRESENT: u64 = 1 << 63;
    const HAS_TERM: u64 = 1 << 62;
    const LOADING: u64 = 1 << 61;
    const WHOLE: u64 = 1 << 60;

    pub fn encode(self) -> u64 {
        let flags = u64::from(self.is_loading) * Report::LOADING + u64::from(self.is_whole) * Report::WHOLE;
        Report::PRESENT | flags | self.term.map_or(0, |term| Report::HAS_TERM | term.0)
    }

    pub fn decode(stamp: u64) -> Option<Report> {
        let has = |flag: u64| stamp & flag != 0;
        has(Report::PRESENT).then(|| Report {
            term: has(Report::HAS_TERM).then_some(Term(stamp & Term::MAX)),
            is_loading: has(Report::LOADING),
            is_whole: has(Report::WHOLE),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_in_different_shards_have_no_order() {
        let [low, high] = [0, 1].map(|shard| Position::new(NodeIx(shard), None, shard.into()));
        assert!(!high.reaches(low) && !high.is_newer(low) && !low.reaches(high) && !low.is_newer(high));
    }

    #[test]
    fn an_abandoned_history_is_older_whatever_its_offset() {
        let at = |epoch, offset| Position::new(NodeIx(0), Some(Term::elected(epoch)), offset);
        assert!(at(2, 5).is_newer(at(1, 9)) && !at(1, 9).is_newer(at(2, 5)));
        assert!(!at(2, 5).reaches(at(1, 9)) && !at(1, 9).reaches(at(2, 5)));
        assert!(at(2, 9).reaches(at(1, 9)) && !at(2, 9).extends(at(1, 9)) && at(2, 10).extends(at(1, 9)));
    }

    #[test]
    fn encodings_are_stable() {
        let term = Term::elected(7).next();
        assert_eq!((Term::parse("7.1"), term.to_string().as_str()), (Some(term), "7.1"));
        let label = Label { shard: ShardHash(0xabcd), term };
        assert_eq!(label.to_string(), "c051070000abcd000000070001");
        assert_eq!(Label::parse(&format!("0123456789abcd{label}")), Some(label));
        assert_eq!([Label::parse(&"a".repeat(40)), Label::parse(&"€".repeat(14)), Label::parse("")], [None; 3]);
        let report = Report { term: Some(term), is_loading: false, is_whole: true };
        assert_eq!(report.encode(), 0xd000_0000_0007_0001);
        assert_eq!([Report::decode(report.encode()), Report::decode(12_345)], [Some(report), None]);
    }
}
