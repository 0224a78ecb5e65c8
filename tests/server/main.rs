//! Integration tests: real nodes, real clients and real reference servers, over sockets.
//!
//! All tests share one binary, so that linking happens only once. `cargo nextest run --test server tls::` runs one module.
//! The folders follow the pages of the manual.

mod common;

mod administration;
mod cluster;
mod compatibility;
mod connections;
mod cores;
mod durability;
mod failover;
mod operation;
mod search;
mod security;
