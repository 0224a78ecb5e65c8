//! Positions in a shard's data, and how they are encoded in replication IDs and bus packets.
//!
//! An offset counts the bytes of one replication *history*. A shard starts a new history, with a higher [`Term`], whenever a node
//! is elected or a primary restarts. The shard and the term are part of the history's replication ID. They therefore travel with
//! the data, through PSYNC, snapshots and the AOF, and through Redis and Valkey replicas.

use coreslot_contract::topology::NodeId;
use std::fmt;
use xxhash_rust::xxh3::xxh3_64;

/// The number of histories that a position names. A lineage has no more.
const HISTORIES: usize = 10;
/// TAKEOVER skips this many epochs, so that it outranks the elections that the other side of a partition holds meanwhile.
pub(crate) const TAKEOVER_EPOCHS: u64 = 1 << 16;

/// Orders the histories of one shard: by the epoch of their primary's election, then by its restarts since.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Term(u64);

impl Term {
    /// The term of a file that was not written in this shard. It precedes all others.
    pub const FOREIGN: Term = Term(0);
    const RESTART_BITS: u32 = 16;
    const MAX: u64 = (1 << 48) - 1;

    pub fn elected(epoch: u64) -> Term {
        Term(epoch.min(u32::MAX.into()) << Term::RESTART_BITS)
    }

    pub fn epoch(self) -> u64 {
        self.0 >> Term::RESTART_BITS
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
        write!(f, "{}.{}", self.epoch(), self.0 as u16)
    }
}

/// How far a copy of a shard's data has got. `succession.rs` compares positions. The default is that of no data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The term of the stream. `None` if the history or the report comes from Redis, Valkey or a release before 0.4.
    pub(crate) term: Option<Term>,
    /// The offset in the stream, which also counts PING and PUBLISH.
    pub(crate) offset: u64,
    pub(crate) writes: Writes,
}

/// What a position says about the writes in the data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Writes {
    #[default]
    None,
    Last(LastWrite),
    /// Headers, and all packets of Redis, Valkey and earlier releases, have only the offset in the stream.
    Unreported,
}

/// The last command that changed the data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LastWrite {
    pub(crate) term: Option<Term>,
    /// The shard that its history names. Peers are not told.
    pub(crate) shard: Option<ShardHash>,
    /// Hashes of the replication IDs under which the data was written, newest first, and then zeros. Each comes with an offset up
    /// to which the data has all writes of that history.
    pub(crate) histories: [(u32, u64); HISTORIES],
    /// An offset within the command or at its end.
    pub(crate) written: u64,
}

impl LastWrite {
    /// Creates a write of the first of these histories, each a replication ID with its end. `written` is 0 if it is unknown.
    pub fn new<'a>(segments: impl Iterator<Item = (&'a str, u64)>, written: u64) -> LastWrite {
        let mut segments = segments.peekable();
        let (shard, term) = segments.peek().and_then(|(id, _)| Label::parse(id)).map(|it| (it.shard, it.term)).unzip();
        let mut histories = [(0, 0); HISTORIES];
        for (history, (id, end)) in histories.iter_mut().zip(segments) {
            *history = (xxh3_64(id.as_bytes()) as u32 | 1, end);
        }
        LastWrite { term, shard, histories, written: if written == 0 { histories[0].1 } else { written } }
    }

    pub(crate) fn end(self) -> u64 {
        self.histories[0].1
    }

    /// Returns how far this data has got in the history of `other`, if it has any part of that.
    pub(crate) fn end_in(self, other: LastWrite) -> Option<u64> {
        self.histories.iter().find(|(hash, _)| *hash != 0 && *hash == other.histories[0].0).map(|(_, end)| *end)
    }
}

impl Position {
    /// Returns the position that only an offset describes.
    pub(crate) fn in_stream(term: Option<Term>, offset: u64) -> Position {
        Position { term, offset, writes: Writes::Unreported }
    }

    /// Like `in_stream`, with the term of a replication ID.
    pub fn of_stream(replication_id: &str, offset: u64) -> Position {
        Position::in_stream(Label::parse(replication_id).map(|label| label.term), offset)
    }

    /// Parses the output of `Display`.
    pub fn parse(text: &str) -> Option<Position> {
        let term = |text: &str| if text == "-" { Some(None) } else { Term::parse(text).map(Some) };
        let fields = Vec::from_iter(text.split('/'));
        let writes = match fields.get(2..)? {
            [] => Writes::Unreported,
            ["-"] => Writes::None,
            [write_term, written, texts @ ..] => {
                let mut histories = [(0, 0); HISTORIES];
                for (history, text) in histories.iter_mut().zip(texts) {
                    let (hash, end) = text.split_once(':')?;
                    *history = (u32::from_str_radix(hash, 16).ok()?, end.parse().ok()?);
                }
                Writes::Last(LastWrite {
                    term: term(write_term)?,
                    shard: None,
                    histories,
                    written: written.parse().ok()?,
                })
            }
            _ => return None,
        };
        Some(Position { term: term(fields[0])?, offset: fields[1].parse().ok()?, writes })
    }
}

/// Formats `TERM/OFFSET`, followed by `/-` if there was no write, or by `/TERM/WRITTEN/HISTORY:END...`.
impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let term = |term: Option<Term>| term.map_or("-".into(), |term| term.to_string());
        write!(f, "{}/{}", term(self.term), self.offset)?;
        match self.writes {
            Writes::Unreported => Ok(()),
            Writes::None => f.write_str("/-"),
            Writes::Last(last) => {
                write!(f, "/{}/{}", term(last.term), last.written)?;
                last.histories
                    .iter()
                    .take_while(|it| it.0 != 0)
                    .try_for_each(|(hash, end)| write!(f, "/{hash:x}:{end}"))
            }
        }
    }
}

/// A hash of a shard ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardHash(u32);

impl ShardHash {
    pub fn of(shard: NodeId) -> ShardHash {
        ShardHash(xxh3_64(shard.as_bytes()) as u32)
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
    /// Whether the node answers polls, as releases since 0.5 do.
    pub takes_polls: bool,
}

impl Report {
    const PRESENT: u64 = 1 << 63;
    const HAS_TERM: u64 = 1 << 62;
    const LOADING: u64 = 1 << 61;
    const POLLS: u64 = 1 << 59;

    pub fn encode(self) -> u64 {
        let flags = u64::from(self.is_loading) * Report::LOADING + u64::from(self.takes_polls) * Report::POLLS;
        Report::PRESENT | flags | self.term.map_or(0, |term| Report::HAS_TERM | term.0)
    }

    pub fn decode(stamp: u64) -> Option<Report> {
        let has = |flag: u64| stamp & flag != 0;
        has(Report::PRESENT).then(|| Report {
            term: has(Report::HAS_TERM).then_some(Term(stamp & Term::MAX)),
            is_loading: has(Report::LOADING),
            takes_polls: has(Report::POLLS),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodings_are_stable() {
        let term = Term::elected(7).next();
        assert_eq!((Term::parse("7.1"), term.to_string().as_str()), (Some(term), "7.1"));
        let label = Label { shard: ShardHash(0xabcd), term };
        assert_eq!(label.to_string(), "c051070000abcd000000070001");
        assert_eq!(Label::parse(&format!("0123456789abcd{label}")), Some(label));
        assert_eq!([Label::parse(&"a".repeat(40)), Label::parse(&"€".repeat(14)), Label::parse("")], [None; 3]);
        let report = Report { term: Some(term), is_loading: false, takes_polls: true };
        assert_eq!(report.encode(), 0xc800_0000_0007_0001);
        assert_eq!([Report::decode(report.encode()), Report::decode(12_345)], [Some(report), None]);
        for text in ["-/0/-", "7.1/28", "7.1/28/7.0/9/ab:14/1:3", "-/9/-/9"] {
            assert_eq!(Position::parse(text).unwrap().to_string(), text);
        }
        assert_eq!(["", "7.1", "7.1/x", "7.1/2/3", "7.1/2/7.1/1/g:1"].map(Position::parse), [None; 5]);
    }
}
