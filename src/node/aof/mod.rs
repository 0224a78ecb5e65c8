//! The append-only file (AOF): the writes of all cores in a single order, in Redis 7.0's format.
//!
//! The AOF consists of a *base* file, which holds the dataset as of the last rewrite, and *incremental* files with later writes.
//!
//! ```text
//! data cores: batches ---> commit log -+-> replication stream
//!                                      +-> AOF writer --> appendonlydir/*.incr.aof
//! rewrite: snapshot at a cut in the commit log -> new base;  writes after the cut -> new incremental file
//! startup: manifest -> base -> stores;  incremental files -> frames -> data cores, as if a primary had sent them
//! ```
//!
//! Reading order: [`manifest`], [`directory`], [`writer`] (the thread that owns both), then [`scan`] and [`reader`] for loading.
//!
//! Invariant: a data core sends replies only after the writer has accepted the writes that they depend on (see
//! `Disk::durable`). With `appendfsync always`, accepted writes are on disk. Otherwise they are in the page cache, or
//! buffered while an fsync is in flight.

pub mod directory;
pub mod manifest;
pub(crate) mod moving;
pub mod reader;
pub(crate) mod received;
pub mod scan;
mod tickets;
mod unsynced;
pub mod writer;
