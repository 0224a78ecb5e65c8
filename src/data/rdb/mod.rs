//! Redis's serialised data (RDB): values to bytes and back, for files, full syncs, DUMP and MIGRATE. Written as Redis 7.0
//! writes it (version 10), and read as any Redis up to 8.10 or Valkey up to 9.1 does ([`version`]).
//!
//! ```text
//! "REDIS0010" | aux fields | functions | records | EOF | checksum (8 bytes)
//! record:  [deadline] [idle time or frequency] type | key | value          SELECTDB where the database changes
//! dump:    type | value | version (2 bytes) | checksum (8 bytes)           what DUMP answers and RESTORE takes
//! ```
//!
//! To read: `encode` and `input` (numbers and strings), [`write`](mod@write), [`frozen`] (large values, in steps) and [`value`]
//! (what each type looks like), [`shape`] (how to pass one over), then [`read`] (a stream that comes in pieces),
//! [`load`](crate::data::load) (from a stream to stores) and [`dump`]. Bytes in, bytes out: no file, no socket, no thread of its own.
//! Invariants: what is read may be hostile; it makes an [`Error`], never a panic, and never memory out of proportion to
//! its size.

pub mod check;
pub mod commands;
pub mod dump;
mod encode;
pub mod frozen;
pub(super) mod head;
pub(super) mod input;
mod item;
pub(super) mod parser;
pub(crate) mod partition;
pub mod read;
pub mod rewrite;
pub mod shape;
mod stream;
mod template;
pub(super) mod undo;
pub mod value;
pub mod version;
pub mod write;
mod ziplist;
mod zipmap;

#[cfg(test)]
mod newer_tests;
#[cfg(test)]
mod tests;

pub use crate::base::checksum;
use crate::base::escape;
use crate::base::ids::Db;
use crate::base::user_data;

/// The version of the format that is written.
pub const VERSION: u16 = version::Version::REDIS_7_0.0;

/// What can begin where a record could begin. Source: Redis 7.0 `rdb.h`; from 244 down, that of Redis 8.6.
mod opcode {
    /// The field names that compact hashes share (Redis 8.10).
    pub const HASH_TEMPLATE: u8 = 242;
    /// Lower bytes are value types.
    pub const FIRST: u8 = HASH_TEMPLATE;
    /// What modules have attached to the next key.
    pub const KEY_META: u8 = 243;
    /// An unfinished atomic slot import (Valkey 9).
    pub const SLOT_IMPORT: u8 = 243;
    /// How many keys of a slot follow, and how many of them have deadlines: a hint.
    pub const SLOT_INFO: u8 = 244;
    pub const FUNCTION2: u8 = 245;
    pub const FUNCTION: u8 = 246;
    pub const MODULE_AUX: u8 = 247;
    pub const IDLE: u8 = 248;
    pub const FREQ: u8 = 249;
    pub const AUX: u8 = 250;
    pub const RESIZE_DB: u8 = 251;
    pub const DEADLINE_MS: u8 = 252;
    pub const DEADLINE_SECONDS: u8 = 253;
    pub const SELECT_DB: u8 = 254;
    pub const END: u8 = 255;
}

/// How a value is written. Source: Redis 7.0 `rdb.h`; from 20 on, that of Redis 8.6.
mod kind {
    pub const STRING: u8 = 0;
    pub const LIST: u8 = 1;
    pub const SET: u8 = 2;
    pub const ZSET: u8 = 3;
    pub const HASH: u8 = 4;
    pub const ZSET_2: u8 = 5;
    pub const MODULE: u8 = 6;
    pub const MODULE_2: u8 = 7;
    pub const HASH_ZIPMAP: u8 = 9;
    pub const LIST_ZIPLIST: u8 = 10;
    pub const SET_INTSET: u8 = 11;
    pub const ZSET_ZIPLIST: u8 = 12;
    pub const HASH_ZIPLIST: u8 = 13;
    pub const QUICKLIST: u8 = 14;
    pub const STREAM: u8 = 15;
    pub const HASH_LISTPACK: u8 = 16;
    pub const ZSET_LISTPACK: u8 = 17;
    pub const QUICKLIST_2: u8 = 18;
    pub const STREAM_2: u8 = 19;
    pub const SET_LISTPACK: u8 = 20;
    pub const STREAM_3: u8 = 21;
    /// Hashes with deadlines of their fields, as candidates of Redis 7.4 wrote them, and as it does since.
    pub const HASH_EXPIRING_EARLY: u8 = 22;
    pub const HASH_LISTPACK_EXPIRING_EARLY: u8 = 23;
    pub const HASH_EXPIRING: u8 = 24;
    pub const HASH_LISTPACK_EXPIRING: u8 = 25;
    pub const STREAM_4: u8 = 26;
    /// These two as redis-server 8.8.0 writes them.
    pub const STREAM_5: u8 = 27;
    pub const ARRAY: u8 = 28;
    /// The compact hashes of Redis 8.10.
    pub const HASH_TEMPLATE_LISTPACK: u8 = 29;
    pub const HASH_TEMPLATE_LISTPACK_REF: u8 = 30;
    pub const HASH_TEMPLATE_ARRAY: u8 = 31;
    pub const HASH_TEMPLATE_ARRAY_REF: u8 = 32;
    pub const VALKEY_HASH_2: u8 = 22 | OF_VALKEY;

    /// Valkey's own numbers, which mean something else to Redis, have this bit here.
    pub const OF_VALKEY: u8 = 0x80;
    /// The first of them.
    const FIRST_OF_VALKEY: u8 = 22;

    /// Returns which form `byte` means in a file of this version.
    pub fn of(byte: u8, version: super::version::Version) -> u8 {
        if version.is_valkey() && byte >= FIRST_OF_VALKEY { byte | OF_VALKEY } else { byte }
    }

    /// What a node of a [`QUICKLIST_2`] is: one large element, or a listpack of them.
    pub const PLAIN_NODE: u64 = 1;
    pub const PACKED_NODE: u64 = 2;
}

/// The name that a module type's number spells: nine characters of six bits each. Source: Redis 7.0 `module.c`.
fn module_name(id: u64) -> String {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    (0..9).map(|letter| char::from(LETTERS[(id >> (58 - 6 * letter)) as usize & 0x3f])).collect()
}

/// The beginning of a key as a line of the log can have it.
pub(crate) fn shown(key: &[u8]) -> String {
    const LONGEST: usize = 200;
    escape::line(&key[..key.len().min(LONGEST)]).into_owned()
}

/// How the refusal of a key ends whose type is not here.
pub const NOT_HERE: &str = "which coreslot does not have; 'rdb-skip-unsupported-keys yes' leaves such keys out";

/// Why bytes are not what they should be.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// It does not begin like one.
    #[error("Wrong signature trying to load DB from file")]
    Signature,
    /// Written by something newer.
    #[error("Can't handle RDB format version {0}")]
    Version(u32),
    /// The checksum is that of other bytes.
    #[error("Wrong RDB checksum expected: ({expected:x}) but got ({got:x}). Aborting now. RDB CRC error")]
    Checksum {
        /// That of the bytes that came.
        expected: u64,
        /// What was told.
        got: u64,
    },
    /// A key that can't be held here.
    #[error("Key '{}' in DB {db} is {what}, {NOT_HERE}", user_data::show(shown(key)))]
    Unsupported {
        /// The database.
        db: Db,
        /// The key.
        key: Vec<u8>,
        /// What it is.
        what: String,
    },
    /// It needs a module, and there are none here.
    #[error("The RDB file contains module data I can't load: no matching module type '{0}'")]
    Module(String),
    /// A database that is not there.
    #[error("Data file was created with a Redis server configured to handle more than {0} databases")]
    Databases(usize),
    /// The same key twice.
    #[error("RDB has duplicated key '{}' in DB {db}", user_data::show(escape::line(key)))]
    Duplicate {
        /// The database.
        db: Db,
        /// The key.
        key: Vec<u8>,
    },
    /// It contradicts itself; which part.
    #[error("{0}")]
    Corrupt(&'static str),
    /// It ends in the middle.
    #[error("Unexpected EOF reading RDB file")]
    Truncated,
}
