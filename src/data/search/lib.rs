//! Search over hashes and JSON documents. This crate is internal to coreslot: programs should use the `FT.*` commands.
//!
//! ```text
//! FT.CREATE ── schema ──> install ──> one index per store, which observes its writes
//! FT.SEARCH ── request, query ──> Search ── rounds of bounded steps ──> the stores' indexes
//! FT.AGGREGATE, FT.HYBRID ──> Command ── one Search for each pass and node ──> parts ── aggregate ──> reply
//! ```
//!
//! It does no I/O and reads no clock. It knows neither cores nor clients: the caller carries each [`Round`] to the stores.

pub mod command;
pub mod limits;
pub mod query;
pub mod request;
pub mod schema;
pub mod vector;
pub mod wire;
pub mod words;

mod aggregate;
mod args;
mod budget;
mod geo;
mod index;
mod indexes;
mod search;
mod status;
mod values;

#[cfg(test)]
mod model_tests;

pub use indexes::{Aliases, Totals, install, install_aliases, maintain, some_keys};
pub use search::{Output, Round, Scope, Search};
pub use status::Status;
