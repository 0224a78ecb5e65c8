//! The data structures for lists, hashes, sets, sorted sets and streams. They do not depend on stores, commands or clocks.
//!
//! Each type has a compact encoding for small values and a general encoding. Redis's configuration directives set the thresholds
//! between them. [`value`] lists the types, and connects each to the store and to the file formats.

mod block;
pub mod bloom;
pub mod dict;
pub mod hash;
pub mod hyperloglog;
pub mod intset;
pub mod json;
pub mod list;
pub mod listpack;
pub(crate) mod packed;
mod segments;
pub mod set;
pub mod stream;
pub mod value;
mod ziplist;
mod zipmap;
pub mod zset;

use crate::key::KeyHasher;
use coreslot_contract::settings::EncodingLimits;

/// The settings that determine a collection's encoding on a write.
#[derive(Clone, Copy)]
pub struct EncodingConfig<'s> {
    /// The size limits of the compact encodings.
    pub limits: &'s EncodingLimits,
    /// The hasher for dict keys.
    pub hasher: KeyHasher,
}
