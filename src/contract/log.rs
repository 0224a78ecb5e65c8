//! A data core's write log. The logs of all cores are merged into one stream for the replicas and the AOF.
//!
//! A core submits one batch per turn, and its batches stay in order. When a shard lock has moved a store between cores,
//! [`after`](LogBatch::after) lists the batches of other cores that must come first. With several cores, each command also has a
//! [`Place`] in the node-wide order.

use coreslot_base::ids::{CoreId, Db};

/// The prefix of the AOF annotation that records a replication offset.
pub const OFFSET_ANNOTATION: &str = "#OFFSET:";
/// The prefix of the AOF annotation that adds a range of slots to those being imported. Without a range, it empties that set.
#[doc(hidden)]
pub const IMPORTS_ANNOTATION: &str = "#IMPORTING:";
/// The AOF annotation after which the last timestamp no longer applies.
#[doc(hidden)]
pub const UNTIMED_ANNOTATION: &str = "#UNTIMED";

/// The writes that one core logged in one turn.
#[derive(Debug, Default)]
pub struct LogBatch {
    /// The core that logged it.
    pub core: CoreId,
    /// Its sequence number on that core, starting at 1.
    pub number: u64,
    /// Whether the batch was logged on a replica. If so, it is written only to the local AOF, because a replica forwards its
    /// primary's stream to its own replicas.
    pub of_replica: bool,
    /// Its creation time on the monotonic clock, in nanoseconds.
    pub made_ns: u64,
    /// The batches of other cores that must precede this batch in the merged stream.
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
    /// Sets the node-wide position of the following parts. The sequencer orders them by this position.
    At(Place),
    /// Marks, for the sequencer, where this core starts to execute its share of a round. The second field is the round's
    /// sequence number in the mesh (`Place::stamp`).
    Begin(Share, u64),
    /// Marks, for the sequencer, where this core finishes its share of a round.
    End(Share),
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Share {
    /// The sending thread.
    pub sender: u16,
    /// The round's sequence number on that thread.
    pub round: u64,
    /// How many shares the round has.
    pub of: u32,
}

/// The position that a core's log had reached when the core passed a store to another core. All later writes to that store are
/// ordered after this position.
#[derive(Clone, Copy, Debug)]
pub struct LogEnd {
    /// The core's last batch.
    pub mark: LogMark,
    /// The stamp of the core's last position in the node-wide order.
    pub stamp: u64,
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
