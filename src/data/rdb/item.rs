//! What the parser of an RDB file yields, and what it tolerates.

use super::value::Built;
use crate::base::ids::Db;

/// What a stream consists of.
#[derive(Clone, Debug, PartialEq)]
pub enum Item {
    /// A field about the data as a whole.
    Aux(Vec<u8>, Vec<u8>),
    /// The source of a library of functions.
    Function(Vec<u8>),
    /// A key.
    Record(Record),
    /// A key that was left out, and what it is.
    Skipped(Db, Vec<u8>, String),
    /// All has been read, and the checksum fits.
    End,
}

/// A key with all that belongs to it.
#[derive(Clone, Debug, PartialEq)]
pub struct Record {
    /// The database it is in.
    pub db: Db,
    /// The key.
    pub key: Vec<u8>,
    /// Its value. Empty collections are for the taker to skip, and to tell of.
    pub value: Built,
    /// When it dies, in Unix milliseconds.
    pub deadline: Option<u64>,
    /// Seconds since its last use.
    pub idle: Option<u64>,
    /// How often it was used.
    pub frequency: Option<u8>,
}

/// How much is taken that would otherwise be an error.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leniency {
    /// Versions that are not known are tried (`rdb-version-check`).
    pub any_version: bool,
    /// Keys and records that can't be held here are left out (`rdb-skip-unsupported-keys`).
    pub skips: bool,
}
