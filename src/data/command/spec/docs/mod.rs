//! The data for COMMAND DOCS, with one file per command group. Each file lists its commands in the same order as the
//! corresponding file in `groups/`.
//!
//! The summaries are our own. Complexity, history and notes are verbatim from Redis 7.0.15's replies, so that a reference
//! generated from either server is the same.

pub(super) mod bitmap;
pub(super) mod bloom;
pub(super) mod cluster;
pub(super) mod connection;
pub(super) mod generic;
pub(super) mod geo;
pub(super) mod hash;
pub(super) mod hyperloglog;
pub(super) mod json;
pub(super) mod list;
pub(super) mod pubsub;
pub(super) mod scripting;
pub(super) mod search;
pub(super) mod server;
pub(super) mod set;
pub(super) mod sorted_set;
pub(super) mod stream;
pub(super) mod string;
pub(super) mod transactions;

use super::doc::{Arg, one_of, word};

/// The condition argument of the EXPIRE family.
const EXPIRE_IF: Arg =
    one_of("condition").optional().of(&[word("nx", "NX"), word("xx", "XX"), word("gt", "GT"), word("lt", "LT")]);
