//! A data core's write log. The logs of all cores are merged into one stream for the replicas and the AOF.
//!
//! A core submits one batch per turn, and its batches stay in order. When a shard lock has moved a store between cores,
//! [`after`](LogBatch::after) lists the batches of other cores that must come first. With several cores, each command also has a
//! [`Place`] in the node-wide order.

use crate::base::ids::{CoreId, Db};

/// Starts the AOF annotation that records a replication offset.
pub const OFFSET_ANNOTATION: &str = "#OFFSET:";

/// What one core logged in one turn.
#[derive(Debug, Default)]
pub struct LogBatch {
    /// The core that logged it.
    pub core: CoreId,
    /// Its sequence number on that core, starting at 1.
    pub number: u64,
    /// Whether it was logged on a replica. It then goes only to the local AOF; sub-replicas receive the primary's stream.
    pub of_replica: bool,
    /// Its creation time on the monotonic clock, in nanoseconds.
    pub made_ns: u64,
    /// Batches of other cores that come before it.
    pub after: Vec<LogMark>,
    /// Commands in RESP, without SELECT.
    pub bytes: Vec<u8>,
    /// The segments of `bytes` and the markers between them, in order.
    pub parts: Vec<LogPart>,
}

/// A position in a core's log, just after a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogMark {
    /// The core that owns the log.
    pub core: CoreId,
    /// The batch number, or 0 for the start of the log.
    pub number: u64,
}

/// The destinations of logged commands. `All`, unless a script calls `redis.set_repl`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Audience {
    /// Replicas and the append-only log.
    #[default]
    All,
    /// The append-only log.
    Disk,
    /// Replicas.
    Replicas,
}

/// A part of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogPart {
    /// Commands on one database and for the same audience, up to this byte.
    Commands {
        /// The database.
        db: Db,
        /// Their destinations.
        to: Audience,
        /// One past their last byte.
        end: usize,
    },
    /// The cut of the snapshot with this number. The snapshot contains all earlier writes and no later ones.
    Cut(u64),
    /// Sets the node-wide position of the following parts. For the sequencer.
    At(Place),
    /// The core begins a share of the round with this stamp. For the sequencer.
    Begin(Share, u64),
    /// The end of that share. For the sequencer.
    End(Share),
}

/// A position in the node-wide order. It never decreases within a core's log, or from a cause to its effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The sequence number that the mesh assigned, which orders work across all cores.
    pub stamp: u64,
    /// The command's index within the round that has this stamp.
    pub order: u64,
}

impl Place {
    /// Returns the position after all commands of the rounds up to `stamp`.
    pub const fn behind(stamp: u64) -> Place {
        Place { stamp, order: u64::MAX }
    }
}

/// One batch of a *round*: an ordered sequence of commands that a thread has sent to several cores at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Share {
    /// The sending thread.
    pub sender: u16,
    /// The round's sequence number on that thread.
    pub round: u64,
    /// How many shares the round has.
    pub of: u32,
}

/// The end of a core's log when it handed over a store. All later writes to that store are ordered after it.
#[derive(Clone, Copy, Debug)]
pub struct LogEnd {
    /// Its last batch.
    pub mark: LogMark,
    /// The stamp of its last position in the node-wide order.
    pub stamp: u64,
}

/// Adds commands up to byte `end` to the parts of a batch.
#[inline]
pub fn extend_parts(parts: &mut Vec<LogPart>, db: Db, to: Audience, end: usize) {
    match parts.last_mut() {
        Some(LogPart::Commands { db: last, to: before, end: place }) if (*last, *before) == (db, to) => *place = end,
        _ => parts.push(LogPart::Commands { db, to, end }),
    }
}

/// Encodes a SELECT command. `db` is generic because MIGRATE may name any database number on another server.
pub fn select(db: impl std::fmt::Display) -> Vec<u8> {
    let number = db.to_string();
    format!("*2\r\n$6\r\nSELECT\r\n${}\r\n{number}\r\n", number.len()).into_bytes()
}
