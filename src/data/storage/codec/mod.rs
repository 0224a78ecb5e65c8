//! The building blocks of the RDB format, which value types use to serialize themselves. Whole files are handled by
//! [`rdb`](crate::rdb).

pub mod batch;
pub mod encode;
pub mod input;
pub(crate) mod long_string;
pub(crate) mod lzf;
pub mod module;
pub mod version;

use coreslot_base::escape;
use coreslot_base::ids::Db;
use coreslot_base::user_data;
use coreslot_contract::settings::Settings;
use version::Version;

/// Opcodes, which appear in place of a value type. Source: Redis 7.0 `rdb.h`; Redis 8.6 for 244 and below.
pub mod opcode {
    /// The field names that compact hashes share (Redis 8.10).
    pub const HASH_TEMPLATE: u8 = 242;
    /// The lowest opcode. Byte values below it are value types.
    pub const FIRST: u8 = HASH_TEMPLATE;
    /// Module metadata for the next key.
    pub const KEY_META: u8 = 243;
    /// An unfinished atomic slot import (Valkey 9).
    pub const SLOT_IMPORT: u8 = 243;
    /// A sizing hint: the numbers of keys and of keys with a TTL in a slot.
    pub const SLOT_INFO: u8 = 244;
    pub const FUNCTION2: u8 = 245;
    pub const FUNCTION: u8 = 246;
    pub const MODULE_AUX: u8 = 247;
    pub const IDLE: u8 = 248;
    pub const FREQ: u8 = 249;
    pub const AUX: u8 = 250;
    pub const RESIZE_DB: u8 = 251;
    pub const EXPIRETIME_MS: u8 = 252;
    pub const EXPIRETIME_SECONDS: u8 = 253;
    pub const SELECT_DB: u8 = 254;
    pub const END: u8 = 255;
}

/// Value types. Source: Redis 7.0 `rdb.h`; Redis 8.6 for 20 and above.
pub mod kind {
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
    /// Hashes with field TTLs. The `EARLY` types are from the release candidates of Redis 7.4.
    pub const HASH_EXPIRING_EARLY: u8 = 22;
    pub const HASH_LISTPACK_EXPIRING_EARLY: u8 = 23;
    pub const HASH_EXPIRING: u8 = 24;
    pub const HASH_LISTPACK_EXPIRING: u8 = 25;
    pub const STREAM_4: u8 = 26;
    /// Source of `STREAM_5` and `ARRAY`: the output of redis-server 8.8.0.
    pub const STREAM_5: u8 = 27;
    pub const ARRAY: u8 = 28;
    /// The compact hashes of Redis 8.10.
    pub const HASH_TEMPLATE_LISTPACK: u8 = 29;
    pub const HASH_TEMPLATE_LISTPACK_REF: u8 = 30;
    pub const HASH_TEMPLATE_ARRAY: u8 = 31;
    pub const HASH_TEMPLATE_ARRAY_REF: u8 = 32;
    pub const VALKEY_HASH_2: u8 = 22 | VALKEY_FLAG;

    /// An internal flag for Valkey's own type numbers, which conflict with Redis's.
    pub const VALKEY_FLAG: u8 = 0x80;
    /// The lowest type number that has different meanings in Redis and Valkey.
    const FIRST_VALKEY_TYPE: u8 = 22;

    /// Returns the type that `byte` denotes in a file of the given RDB version.
    pub fn of(byte: u8, version: super::version::Version) -> u8 {
        if version.is_valkey() && byte >= FIRST_VALKEY_TYPE { byte | VALKEY_FLAG } else { byte }
    }

    /// The node types of a [`QUICKLIST_2`]: one large element, or a listpack.
    pub const PLAIN_NODE: u64 = 1;
    pub const PACKED_NODE: u64 = 2;
}

/// Truncates and escapes a key for logging.
pub fn shown(key: &[u8]) -> String {
    const MAX_LEN: usize = 200;
    escape::line(&key[..key.len().min(MAX_LEN)]).into_owned()
}

/// The suffix of the error message for an unsupported key type.
pub const NOT_HERE: &str = "which coreslot does not have; 'rdb-skip-unsupported-keys yes' leaves such keys out";

/// Returns whether an error message is about valid data that coreslot cannot load, rather than about corruption.
pub fn reports_unsupported(message: &str) -> bool {
    message.contains(", which coreslot does not ")
}

/// An error in RDB data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The magic string is wrong.
    #[error("Wrong signature trying to load DB from file")]
    Signature,
    /// The version is not supported.
    #[error(
        "Can't handle RDB format version {0}, which coreslot does not know; upgrade coreslot, or load the known types on \
         a node with 'rdb-version-check relaxed'"
    )]
    Version(u32),
    /// The checksum does not match.
    #[error("Wrong RDB checksum expected: ({expected:x}) but got ({got:x}). Aborting now. RDB CRC error")]
    Checksum {
        /// The computed checksum.
        expected: u64,
        /// The stored checksum.
        got: u64,
    },
    /// A key has an unsupported type.
    #[error("Key '{}' in DB {db} is {what}, {NOT_HERE}", user_data::show(shown(key)))]
    Unsupported {
        /// The database.
        db: Db,
        /// The key.
        key: Vec<u8>,
        /// A description of the type.
        what: String,
    },
    /// The data requires a module that is not built in.
    #[error("The RDB file contains data of the module type '{0}', {NOT_HERE}")]
    Module(String),
    /// A database number is out of range.
    #[error("Data file was created with a Redis server configured to handle more than {0} databases")]
    Databases(usize),
    /// A key occurs twice in one database.
    #[error("RDB has duplicated key '{}' in DB {db}", user_data::show(escape::line(key)))]
    Duplicate {
        /// The database.
        db: Db,
        /// The key.
        key: Vec<u8>,
    },
    /// The data is malformed, as the message describes.
    #[error("{0}")]
    Corrupt(&'static str),
    /// The input ends prematurely.
    #[error("Unexpected EOF reading RDB file")]
    Truncated,
}

/// Serialization options.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Style {
    /// Whether long strings are compressed (`rdbcompression`).
    pub compressed: bool,
    /// The eviction metadata to write.
    pub usage: Usage,
    /// Whether hashes with field TTLs and streams with idempotent IDs are written so that Valkey can read them.
    pub for_valkey: bool,
}

impl Style {
    /// Returns the options that `settings` select.
    pub fn of(settings: &Settings) -> Style {
        let for_valkey = Version(settings.rdb_version).is_valkey();
        Style { compressed: settings.rdb_compression, usage: Usage::None, for_valkey }
    }
}

/// The eviction metadata saved with each key. It depends on `maxmemory-policy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Usage {
    /// No metadata is saved.
    #[default]
    None,
    /// The LRU idle time.
    Idle,
    /// The LFU counter.
    Frequency,
}
