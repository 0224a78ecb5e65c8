//! A data core's write log. The logs of all cores are merged into one stream for the replicas and the AOF.
//!
//! A core submits the [entries](LogEntry) of a turn before it sends the turn's messages and replies, so they arrive in causal order.
//! With several cores, each command also has a [`Place`] in the node-wide order.

use bytes::Bytes;
use coreslot_base::ids::{CoreId, Db};
use coreslot_mesh::tally::Tally;
use std::sync::Arc;

/// The prefix of the AOF annotation that records a replication offset.
pub const OFFSET_ANNOTATION: &str = "#OFFSET:";
/// The prefix of the AOF annotation that adds a range of slots to those being imported. Without a range, it empties that set.
#[doc(hidden)]
pub const IMPORTS_ANNOTATION: &str = "#IMPORTING:";
/// The AOF annotation after which the last timestamp no longer applies.
#[doc(hidden)]
pub const UNTIMED_ANNOTATION: &str = "#UNTIMED";

/// What a core submits to the commit log.
#[derive(Debug)]
pub enum LogEntry {
    /// Commands.
    Batch(LogBatch),
    /// The core starts its share of the round with this stamp.
    Begin(Share, u64),
    /// The core has finished a share, or rejected it.
    End(Share),
    /// The core has executed a whole share at its place in the round with this stamp, and has logged these commands for it.
    Whole(Share, u64, Option<LogBatch>),
}

impl LogEntry {
    /// Returns the entry's commands.
    pub fn batch(&self) -> Option<&LogBatch> {
        if let LogEntry::Batch(batch) | LogEntry::Whole(.., Some(batch)) = self { Some(batch) } else { None }
    }
}

/// Consecutive writes of one core.
#[derive(Debug, Default)]
pub struct LogBatch {
    /// The core that logged it.
    pub core: CoreId,
    /// Whether the batch was logged on a replica. If so, it is written only to the local AOF, because a replica forwards its
    /// primary's stream to its own replicas.
    pub of_replica: bool,
    /// Commands in RESP, without SELECT.
    pub bytes: Vec<u8>,
    /// The segments of `bytes` and the markers between them, in order.
    pub parts: Vec<LogPart>,
}

/// The commands of a submitted batch.
#[derive(Debug)]
pub struct Content {
    /// As in [`LogBatch`].
    pub bytes: Bytes,
    /// As in [`LogBatch`].
    pub parts: Vec<LogPart>,
    /// Whether large commands are referenced instead of copied. A reference keeps all of `bytes` alive, so this is set only if
    /// large commands make up most of the buffer.
    pub shares_buffer: bool,
    /// As in [`LogBatch`].
    pub of_replica: bool,
}

/// The destinations of logged commands. `All`, unless a script calls `redis.set_repl`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Audience {
    /// Replicas and the AOF.
    #[default]
    All,
    /// Only the AOF.
    Disk,
    /// Only replicas.
    Replicas,
}

/// A part of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogPart {
    /// Consecutive commands with the same database and destinations.
    Commands {
        /// The database.
        db: Db,
        /// The destinations of the commands.
        to: Audience,
        /// The offset in `LogBatch::bytes` at which the commands end (exclusive).
        end: usize,
    },
    /// The cut of the snapshot with this number. The snapshot contains all earlier writes and no later ones.
    Cut(u64),
    /// Sets the node-wide position of the following parts. The sequencer orders them by this position. A stamp with the highest
    /// bit is not a position, but describes those parts (`footprint.rs`).
    At(Place),
    /// The commands up to the next `At` are one step of a write that was split among cores.
    Step(Joint),
}

/// Numbers a step within its split write. All steps have the write's place, so nothing can be sorted between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Joint {
    /// Each step is one key of a command.
    Command(u64),
    /// The steps belong to a transaction.
    Transaction(u64),
}

/// Marks a command of an applied stream as a step of a write that is split among cores. Offsets are within its frame.
#[derive(Clone, Copy, Debug)]
pub struct AppliedStep {
    /// The command's index in its core's batch.
    pub index: usize,
    /// The offset of the whole write.
    pub unit: usize,
    /// Whether that write is a transaction.
    pub in_transaction: bool,
    /// The offset of the command that this step came from, if this is its first step.
    pub command: Option<usize>,
}

/// A position in the node-wide order. Positions never decrease within a core's log, and a command never has a lower position
/// than a command that causally precedes it.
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

/// Identifies a *share*: the part of a round that is sent to one core. A round is an ordered sequence of commands that a thread
/// has split up and sent to several cores at once.
#[derive(Clone, Debug)]
pub struct Share {
    /// The round.
    pub round: Round,
    /// The share's number within it.
    pub index: usize,
}

/// The record in which the cores collect a round's commands.
pub type Round = Arc<Tally<Content>>;

impl Share {
    /// Starts a round, and returns its shares.
    pub fn of_new_round(count: usize) -> impl Iterator<Item = Share> {
        Share::of_round(count, false)
    }

    /// Like `of_new_round`. A round that `has_split_write` must not enter the log in parts.
    pub fn of_round(count: usize, has_split_write: bool) -> impl Iterator<Item = Share> {
        std::iter::repeat_n(Arc::new(Tally::new(count).indivisible(has_split_write)), count)
            .enumerate()
            .map(|(index, round)| Share { round, index })
    }
}

/// The position that a core's log had reached when the core passed a store to another core. All later writes to that store are
/// ordered after this position.
#[derive(Clone, Copy, Debug)]
pub struct LogEnd {
    /// The stamp of the core's last position in the node-wide order.
    pub stamp: u64,
}

#[doc(hidden)]
#[deprecated = "batches are no longer numbered: use LogEnd"]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogMark {
    pub core: CoreId,
    pub number: u64,
}

/// Records in `parts` that commands were appended to the batch, up to byte offset `end`. Extends the last part if it has the
/// same database and destinations.
#[inline]
pub fn extend_parts(parts: &mut Vec<LogPart>, db: Db, to: Audience, end: usize) {
    match parts.last_mut() {
        Some(LogPart::Commands { db: last_db, to: last_to, end: last_end }) if (*last_db, *last_to) == (db, to) => {
            *last_end = end;
        }
        _ => parts.push(LogPart::Commands { db, to, end }),
    }
}

/// Encodes a SELECT command. `db` is generic because MIGRATE may name any database number on another server.
pub fn select(db: impl std::fmt::Display) -> Vec<u8> {
    let number = db.to_string();
    format!("*2\r\n$6\r\nSELECT\r\n${}\r\n{number}\r\n", number.len()).into_bytes()
}
