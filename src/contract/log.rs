//! The log: what the commands of a data core changed, on its way to being merged with the logs of the other cores into
//! the one stream that replicas and the append-only log get.
//!
//! A core sends one batch a turn. Batches of one core keep their order. Where a store was lent, [`after`](LogBatch::after) says
//! which batches of other cores come first. With several cores each command also has a [`Place`] in the order of the whole node.

use crate::base::ids::{CoreId, Db};

/// Starts the AOF annotation that records a replication offset.
pub const OFFSET_ANNOTATION: &str = "#OFFSET:";

/// What one core logged in one turn.
#[derive(Debug, Default)]
pub struct LogBatch {
    /// Whose it is.
    pub core: CoreId,
    /// Its place among the batches of that core, counted from 1.
    pub number: u64,
    /// Whether its node copied another: then it is for the node's own disk only, and replicas have it from elsewhere.
    pub of_replica: bool,
    /// When it was made, by the monotonic clock in ns.
    pub made_ns: u64,
    /// Batches of other cores that come before it.
    pub after: Vec<LogMark>,
    /// Commands in RESP, without SELECT.
    pub bytes: Vec<u8>,
    /// What `bytes` are, in order.
    pub parts: Vec<LogPart>,
}

/// A place in the log of a core: behind the batch with this number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogMark {
    /// Whose log.
    pub core: CoreId,
    /// The batch; 0: before the first.
    pub number: u64,
}

/// Who is to have commands of the log: all, but where a script says otherwise (`redis.set_repl`).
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
        /// Who is to have them.
        to: Audience,
        /// One past their last byte.
        end: usize,
    },
    /// The point in time of the snapshot with this number: all before it is in the snapshot, nothing behind it is.
    Cut(u64),
    /// The parts behind this one have this place. For the sequencer.
    At(Place),
    /// The core begins a share of the round with this stamp. For the sequencer.
    Begin(Share, u64),
    /// It has logged all of that share. For the sequencer.
    End(Share),
}

/// A place in the order of the whole node. Places never fall in a core's log, nor from a cause to its effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// A stamp of the mesh.
    pub stamp: u64,
    /// The number of a command among those of the round that has this stamp.
    pub order: u64,
}

impl Place {
    /// The place behind all commands of rounds up to this stamp.
    pub const fn behind(stamp: u64) -> Place {
        Place { stamp, order: u64::MAX }
    }
}

/// A batch of commands that belongs to a *round*: commands with one order, which a thread has sent to several cores at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Share {
    /// The thread.
    pub sender: u16,
    /// The number of the round among those of that thread.
    pub round: u64,
    /// How many shares the round has.
    pub of: u32,
}

/// How far a core's log was when a store left it: all that is done to the store later comes behind that.
#[derive(Clone, Copy, Debug)]
pub struct LogEnd {
    /// Its last batch.
    pub mark: LogMark,
    /// The stamp of its last place.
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

/// The command by which a stream of commands goes on with another database; MIGRATE names those of other servers by any number.
pub fn select(db: impl std::fmt::Display) -> Vec<u8> {
    let number = db.to_string();
    format!("*2\r\n$6\r\nSELECT\r\n${}\r\n{number}\r\n", number.len()).into_bytes()
}
