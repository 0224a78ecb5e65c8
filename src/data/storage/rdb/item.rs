//! The output and options of the RDB parser.

use super::value::Built;
use coreslot_base::ids::Db;

/// An item of an RDB stream.
#[derive(Clone, Debug, PartialEq)]
pub enum Item {
    /// The name and value of an auxiliary field.
    Aux(Vec<u8>, Vec<u8>),
    /// The source code of a function library.
    Function(Vec<u8>),
    /// A key.
    Record(Record),
    /// A skipped key, with a description of its unsupported type.
    Skipped(Db, Vec<u8>, String),
    /// The end of the stream. If checksum verification is enabled, a reader returns this only after the checksum has passed.
    End,
}

/// A key with its value and metadata.
#[derive(Clone, Debug, PartialEq)]
pub struct Record {
    /// The key's database.
    pub db: Db,
    /// The key.
    pub key: Vec<u8>,
    /// Its value. The caller must skip and report empty collections.
    pub value: Built,
    /// The expiry time, in Unix milliseconds.
    pub deadline: Option<u64>,
    /// Seconds since the key was last accessed.
    pub idle: Option<u64>,
    /// The LFU counter.
    pub frequency: Option<u8>,
}

/// Options that accept otherwise rejected input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leniency {
    /// Attempts to read unknown versions (`rdb-version-check`).
    pub any_version: bool,
    /// Skips unsupported keys and records (`rdb-skip-unsupported-keys`).
    pub skips: bool,
}
