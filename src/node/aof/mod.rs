//! The append-only file (AOF): the writes of all cores in a single order, in Redis 7.0's format.
//!
//! ```text
//! data cores: batches ---> commit log -+-> replication stream
//!                                      +-> AOF writer --> appendonlydir/*.incr.aof
//! rewrite: a cut in the logs of all cores:  before it -> the base, from their snapshots    after it -> a new file
//! start:   manifest -> base -> stores;  changes -> frames -> data cores, as if a primary had sent them
//! ```
//!
//! Reading order: [`manifest`], [`directory`], [`writer`] (the thread that owns both), then [`scan`] and [`reader`] for loading.
//! Invariant: a data core sends replies only after the writer has accepted the writes that they depend on (see
//! `NodeState::durable`). With `appendfsync always`, those are on disk. Otherwise they are in the page cache, or buffered while
//! an fsync is in flight.

pub mod directory;
pub mod manifest;
mod moving;
pub mod reader;
pub mod scan;
mod tickets;
pub mod writer;
