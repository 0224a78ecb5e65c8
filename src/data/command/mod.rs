//! The command table ([`spec`]), and the handlers of commands that access only their keys. Commands that need core or
//! connection state are in [`crate::data::plane`].

#![allow(clippy::unnecessary_lazy_evaluations, reason = "`ok_or` would build and drop an `Error` on every success")]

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
pub(crate) mod modules;
pub mod set;
pub mod sort;
pub mod stream;
pub mod string;
pub mod zset;

#[cfg(any(test, fuzzing))]
pub mod arbitrary;
pub mod collection;
pub mod debug;
#[cfg(debug_assertions)]
pub mod declared_keys;
pub mod digest;
pub mod expiry_args;
pub mod help;
pub mod histogram;
pub mod keyspace;
pub mod latency;
#[cfg(test)]
pub mod recorded;
pub mod redact;
pub mod sample;
pub mod scan;
pub mod slowlog;
pub mod stats;
#[cfg(any(test, fuzzing))]
pub mod testing;
pub mod timeout;

use super::exec::Handler;

/// The handlers of each group, by lower-case command name.
pub(crate) const HANDLERS: &[&[(&str, Handler)]] = &[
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
];
