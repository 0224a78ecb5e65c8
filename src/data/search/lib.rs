//! Search over hashes and JSON documents. This crate is internal to coreslot: programs should use the `FT.*` commands.

mod args;
pub mod limits;
pub mod query;
pub mod request;
pub mod schema;
pub mod vector;
pub mod words;
