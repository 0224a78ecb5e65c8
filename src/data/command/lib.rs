//! The command table ([`spec`]), the checks that derive from it ([`acl`], [`route`]), and the handlers of commands that access
//! only their keys. Commands that need core or connection state are in `coreslot_plane`.
#![warn(missing_docs)]
#![allow(clippy::unnecessary_lazy_evaluations, reason = "`ok_or` would build and drop an `Error` on every success")]

pub mod acl;
pub mod exec;
pub mod rewritten;
pub mod route;
pub mod spec;

pub mod bitmap;
pub mod bloom;
pub mod foreign;
pub mod generic;
pub mod geo;
pub mod hash;
pub mod hotkeys;
pub mod hyperloglog;
pub mod json;
pub mod list;
pub mod memory;
#[doc(hidden)]
pub mod modules;
#[doc(hidden)]
pub mod search;
pub mod set;
pub mod sort;
pub mod stream;
pub mod string;
pub mod zset;

#[cfg(any(test, fuzzing, feature = "testing"))]
pub mod arbitrary;
pub mod collection;
pub mod debug;
#[cfg(debug_assertions)]
pub mod declared_keys;
pub mod digest;
pub mod expiry_args;
pub mod help;
pub mod histogram;
mod key_batch;
pub mod keyspace;
pub mod latency;
#[cfg(test)]
pub mod recorded;
pub mod redact;
pub mod sample;
pub mod scan;
pub mod slowlog;
pub mod stats;
#[cfg(any(test, fuzzing, feature = "testing"))]
pub mod testing;
pub mod timeout;

#[cfg(test)]
coreslot_base::before_main!(coreslot_base::simulation::install_for_unit_tests());

use crate::exec::Handler;

/// The handlers of each group, by lower-case command name.
#[doc(hidden)]
pub const HANDLERS: &[&[(&str, Handler)]] = &[
    string::HANDLERS,
    generic::HANDLERS,
    memory::HANDLERS,
    list::HANDLERS,
    hash::HANDLERS,
    set::HANDLERS,
    zset::HANDLERS,
    geo::HANDLERS,
    stream::HANDLERS,
    bitmap::HANDLERS,
    hyperloglog::HANDLERS,
    sort::HANDLERS,
    json::HANDLERS,
    bloom::HANDLERS,
    search::HANDLERS,
];
