//! Caches the replies that clients ask for when they connect: CLUSTER SLOTS, CLUSTER SHARDS and INFO replication.
//!
//! **Invariant:** a cached reply is never older than a change that anyone has seen. Its stamp is taken before the bus core is asked, and
//! the bus core advances a version before it reveals a change. `tests/server/cores/slow_commands.rs` checks this.

use coreslot_mesh::shared_stats::Sequence;
use coreslot_resp::Proto;
use std::collections::VecDeque;
use std::sync::Arc;

const MAX_ENTRIES: usize = 8;

/// Counters that the bus core advances to invalidate the caches of all cores.
#[derive(Clone, Default)]
pub struct Versions {
    /// Covers the nodes, their roles and their slots.
    pub topology: Sequence,
    /// Covers INFO replication, except for the writes of this node's clients.
    pub replication: Sequence,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Topic {
    Slots,
    Shards,
    Replication,
}

/// Everything that a reply depends on.
#[derive(PartialEq)]
pub(crate) struct Question {
    pub topic: Topic,
    pub proto: Proto,
    pub tls: bool,
    pub reached: String,
    pub stamp: [u64; 3],
}

/// One core's cached replies.
#[derive(Default)]
pub struct Discovery {
    entries: VecDeque<(Question, Arc<[u8]>)>,
    settled_position: Option<Box<dyn Fn() -> Option<u64>>>,
}

impl Discovery {
    /// Sets the function that returns the position of the commit log, unless writes are in flight.
    pub fn watch_log(&mut self, settled_position: impl Fn() -> Option<u64> + 'static) {
        self.settled_position = Some(Box::new(settled_position));
    }

    pub(crate) fn settled_position(&self) -> Option<u64> {
        self.settled_position.as_ref()?()
    }

    pub(crate) fn find(&self, question: &Question) -> Option<Arc<[u8]>> {
        self.entries.iter().find(|(known, _)| known == question).map(|(_, reply)| reply.clone())
    }

    pub(crate) fn keep(&mut self, question: Option<Question>, reply: &[u8]) {
        let Some(question) = question else { return };
        self.entries
            .retain(|(old, _)| *old != question && (old.topic != question.topic || old.stamp == question.stamp));
        self.entries.push_front((question, reply.into()));
        self.entries.truncate(MAX_ENTRIES);
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
    }
}
