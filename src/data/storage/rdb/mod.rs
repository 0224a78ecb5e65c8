//! Redis's serialization format (RDB), for files, full syncs, DUMP and MIGRATE. Writes the format of Redis 7.0 (version 10) by
//! default, and reads all versions up to Redis 8.10 and Valkey 9.1 ([`version`]).
//!
//! ```text
//! "REDIS0010" | aux fields | functions | records | EOF | checksum (8 bytes)
//! record:  [expiry time] [idle time or frequency] type | key | value       preceded by SELECTDB if the database changes
//! dump:    type | value | version (2 bytes) | checksum (8 bytes)           the payload of DUMP and RESTORE
//! ```
//!
//! Reading order: `data/codec` (numbers and strings), `data/types/value` (each type's encodings), [`write`](mod@write),
//! [`frozen`] (large values, incrementally), [`shape`] (skipping values), [`read`] (streaming input), [`load`](crate::load)
//! and [`dump`]. This module does no I/O and starts no threads. Input is untrusted: invalid data causes an [`Error`],
//! never a panic or an allocation out of proportion to its size.

pub mod check;
pub mod commands;
pub mod dump;
pub mod frozen;
pub(super) mod head;
mod item;
#[doc(hidden)]
pub mod keyless;
pub(super) mod parser;
#[doc(hidden)]
pub mod partition;
pub mod read;
pub mod rewrite;
pub mod shape;
pub(super) mod undo;
pub mod value;
pub mod write;

#[cfg(test)]
mod newer_tests;
#[cfg(test)]
mod tests;

pub use super::codec::{Error, NOT_HERE, reports_unsupported, version};
use super::codec::{encode, kind, module::ModuleId, opcode};
#[doc(hidden)]
pub use super::codec::{input, shown};
use super::types::hash::template;
use super::types::stream::rdb as stream;

pub use coreslot_base::checksum;

/// The version of the format that is written.
pub const VERSION: u16 = version::Version::REDIS_7_0.0;
