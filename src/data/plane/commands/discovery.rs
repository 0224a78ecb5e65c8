//! Caches the replies that clients ask for when they connect: CLUSTER SLOTS, CLUSTER SHARDS and INFO replication.
//!
//! **Invariant:** a cached reply is never older than a change that anyone has seen. Its stamp is taken before the bus core is asked, and
//! the bus core advances a version before it reveals a change. `tests/server/neighbours.rs` checks this.

use crate::Plane;
use crate::commands::server::cluster_only;
use crate::cross_core::query::host_of;
use crate::request::{Done, Request};
use coreslot_base::ids::ClientSlot;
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
    topic: Topic,
    proto: Proto,
    tls: bool,
    reached: String,
    stamp: [u64; 3],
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

/// Returns `None` if the reply must not be cached.
fn question(plane: &Plane, at: ClientSlot, topic: Topic) -> Option<Question> {
    let versions = &plane.options.common.versions;
    let stamp = match topic {
        _ if plane.transacting(at) => return None,
        Topic::Slots => [versions.topology.peek(), 0, 0],
        _ if !plane.replication.log.is_empty() => return None,
        _ => [versions.topology.peek(), versions.replication.peek(), plane.discovery.settled_position.as_ref()?()?],
    };
    let session = &plane.clients[at].session;
    Some(Question {
        topic,
        proto: session.proto,
        tls: session.ends.tls,
        reached: host_of(&session.ends.laddr).to_owned(),
        stamp,
    })
}

/// Replies from the cache, or calls `ask`, which passes its reply to [`Discovery::keep`].
pub(super) fn answer(
    plane: &mut Plane,
    at: ClientSlot,
    topic: Topic,
    ask: impl FnOnce(&mut Plane, Option<Question>) -> Done,
) -> Done {
    let question = question(plane, at, topic);
    let entry = plane.discovery.entries.iter().find(|(known, _)| Some(known) == question.as_ref());
    match entry.map(|(_, bytes)| bytes.clone()) {
        Some(bytes) => plane.respond(at, |reply| reply.raw(&bytes)),
        None => ask(plane, question),
    }
}

/// CLUSTER SLOTS and CLUSTER SHARDS.
pub(super) fn describe_cluster(plane: &mut Plane, at: ClientSlot, request: &Request<'_>, topic: Topic) -> Done {
    cluster_only(plane)?;
    answer(plane, at, topic, |plane, question| plane.ask_bus_caching(at, request.args, question))
}
