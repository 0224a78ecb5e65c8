//! Work that takes several cores: commands that another core executes ([`hop`], in [`round`]s), questions that all of them answer
//! ([`query`]), commands that borrow the stores of others ([`locking`]), transactions, and commands that wait for keys.
//!
//! [`quiesce`] holds back what would change the ground under a command that has begun.

mod answer;
pub mod blocking;
mod delivery;
pub mod hop;
pub mod locking;
pub mod migrate;
pub mod query;
pub mod quiesce;
pub mod round;
mod slot_changes;
pub mod transaction;

#[cfg(test)]
mod blocking_tests;
#[cfg(test)]
mod quiesce_tests;

use crate::base::ids::ClientRef;
use crate::base::limits;
use crate::data::plane::cross_core::migrate::Migrations;
use crate::data::plane::message::hop::HopBatch;
use crate::data::plane::message::{Message, Stalled, ThreadId};
use std::collections::HashMap;

/// Work of this core that takes several, and of others that takes this one.
pub struct CrossCore {
    /// Whether this core's store is lent or reserved.
    pub locked: bool,
    /// This turn's commands for each other core.
    pub(crate) hops: Vec<Option<Box<HopBatch>>>,
    /// Whether there are any.
    pub(crate) has_hops: bool,
    #[expect(clippy::vec_box, reason = "batches travel in boxes, which are what is spared")]
    pub(crate) spare_batches: Vec<Box<HopBatch>>,
    /// Their order.
    pub(crate) round: round::Round,
    /// Batches that are on other cores.
    pub(crate) away: hop::Away,
    /// Bytes of replies from which a batch is sent back though not all of it is executed.
    pub most_replies: usize,
    /// Cores that have replies of a batch of theirs which is not done, and their batches behind that.
    #[expect(clippy::vec_box, reason = "batches travel in boxes")]
    pub(crate) unfinished: HashMap<ThreadId, Vec<Box<HopBatch>>>,
    /// The stamp of the message that this core deals with.
    pub(crate) stamp: u64,
    /// Messages that wait for this core's store.
    pub(crate) stalled: Vec<Stalled>,
    /// Questions to other cores.
    pub(crate) queries: query::Asks,
    /// Stores that are borrowed, or asked for.
    pub(crate) borrows: locking::Borrows,
    /// What has begun, and who waits for its end.
    pub(crate) quiesce: quiesce::Begun,
    /// Commands that wait for keys.
    pub(crate) blocking: blocking::Blocking,
    /// Clients that are to move to other cores.
    pub(crate) relocating: Vec<ClientRef>,
    /// Whether slots have changed cores since the node's start.
    pub(crate) has_new_owners: bool,
    /// Keys on their way to other nodes.
    pub(crate) migrations: Migrations,
}

impl CrossCore {
    /// Keeps the message that this core deals with until its store is free.
    pub(crate) fn stall(&mut self, from: ThreadId, message: Message) {
        self.stalled.push(Stalled { from, stamp: self.stamp, message });
    }

    /// Returns the state of a core among `cores` that has nothing to do.
    pub fn new(cores: usize) -> CrossCore {
        CrossCore {
            locked: false,
            hops: (0..cores).map(|_| None).collect(),
            has_hops: false,
            spare_batches: Vec::new(),
            round: round::Round::default(),
            away: hop::Away::default(),
            most_replies: limits::HOP_REPLIES,
            unfinished: HashMap::new(),
            stamp: 0,
            stalled: Vec::new(),
            queries: query::Asks::default(),
            borrows: locking::Borrows::default(),
            quiesce: quiesce::Begun::default(),
            blocking: blocking::Blocking::default(),
            relocating: Vec::new(),
            has_new_owners: false,
            migrations: Migrations::default(),
        }
    }
}
