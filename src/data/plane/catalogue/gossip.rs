//! Spreads definitions among a cluster's primaries, in *notes* on the cluster bus. Replicas get them from their primary's stream.
//!
//! A node that makes a change sends it to all primaries. Core 0 repairs what they miss: it sends a digest of its entries to each
//! primary that appears, and to a random one every second. If the digests differ, the two exchange their entries.
//! A cluster that has never had an index sends nothing.
//!
//! Invariant: a node starts the expiry of a `TEMPORARY` index only if every other primary has had the same entries since the index's time
//! ran out. A node that has missed a drop or a new definition thus deletes no documents.

use super::indexes::Indexes;
use super::stamps::{Entries, MAX_ENTRIES};
use crate::message::query::{BusCommand, Query};
use crate::message::{Message, ThreadId};
use crate::outbox::Outbox;
use coreslot_base::hash::HashMap;
use coreslot_base::ids::QueryId;
use coreslot_contract::topology::{NodeFlags, NodeId, NodeView, Topology};
use rand_xoshiro::rand_core::Rng;

/// The name of the command with which a data core gives a note to the bus core.
pub const SEND_NOTE: &[u8] = b"\0note";

const INTERVAL_MS: u64 = 1000;
/// The most primaries that get a digest in one tick because they are new, or an expiry waits for them.
const GREETINGS: usize = 4;

// The first byte of a note.
/// The sender's monotonic time, and its digest.
const DIGEST: u8 = 0;
/// The answer to an equal digest, with that time.
const SAME: u8 = 1;
/// The answer to another digest. The receiver replies with the entries that are missing there.
const ALL_ENTRIES: u8 = 2;
const SOME_ENTRIES: u8 = 3;
/// The name of a `TEMPORARY` index that a command has used without visiting the other nodes.
const USED: u8 = 4;

/// Returns the other primaries that take part, unless they have failed.
fn primaries(topology: &Topology) -> impl Iterator<Item = &NodeView> {
    let absent = NodeFlags::FAIL.with(NodeFlags::HANDSHAKE).with(NodeFlags::MYSELF).with(NodeFlags::REPLICA);
    topology.nodes.iter().filter(move |node| !topology.is_group() && !node.is_foreign && !node.flags.any(absent))
}

/// Returns the other primaries that seem reachable.
pub(crate) fn peers(topology: &Topology) -> impl Iterator<Item = NodeId> {
    primaries(topology).filter(|node| !node.flags.any(NodeFlags::PFAIL)).map(|node| node.id)
}

fn send(outbox: &mut Outbox, to: impl IntoIterator<Item = NodeId>, kind: u8, content: &[u8]) {
    let mut args = vec![SEND_NOTE.to_vec(), [&[kind], content].concat()];
    args.extend(to.into_iter().map(|node| node.as_bytes().to_vec()));
    if args.len() > 2 {
        let query = Query::Command(Box::new(BusCommand::replicated(args)));
        outbox.send(ThreadId::BUS, Message::Ask(QueryId::UNANSWERED, query));
    }
}

pub(super) fn announce(changes: &Entries, topology: &Topology, outbox: &mut Outbox) {
    send(outbox, peers(topology), SOME_ENTRIES, &changes.encode());
}

pub(super) fn announce_use(index: &[u8], topology: &Topology, outbox: &mut Outbox) {
    send(outbox, peers(topology), USED, index);
}

#[derive(Default)]
pub(crate) struct Gossip {
    /// For each primary that has had the same entries since it last appeared, a monotonic time after which it did.
    agreed_ms: HashMap<NodeId, u64>,
    /// The monotonic time of the next random digest.
    due_ms: u64,
    /// The entries that wait for the locks of all shards. It is `Some` while those are requested.
    inbox: Option<Entries>,
}

impl Gossip {
    pub fn tick(
        &mut self,
        indexes: &Indexes,
        topology: &Topology,
        (random, now_ms): (&mut impl Rng, u64),
        out: &mut Outbox,
    ) {
        if indexes.is_blank() || topology.myself().is_replica() {
            return self.agreed_ms.clear();
        }
        let peers = Vec::from_iter(peers(topology));
        self.agreed_ms = peers.iter().filter_map(|peer| Some((*peer, *self.agreed_ms.get(peer)?))).collect();
        let expired = indexes.expired(now_ms).count();
        let is_urgent = |peer: &&NodeId| {
            self.agreed_ms.get(*peer).is_none_or(|time| expired > 0 && indexes.expired(*time).count() < expired)
        };
        let first = random.next_u64() as usize % peers.len().max(1);
        let shuffled = peers.iter().cycle().skip(first).take(peers.len());
        let mut chosen = Vec::from_iter(shuffled.filter(is_urgent).take(GREETINGS).copied());
        if now_ms >= self.due_ms {
            self.due_ms = now_ms + INTERVAL_MS;
            chosen.extend(peers.get(first).filter(|peer| !is_urgent(peer)));
        }
        if !chosen.is_empty() {
            send(out, chosen, DIGEST, [now_ms, indexes.entries().digest()].map(u64::to_le_bytes).as_flattened());
        }
    }

    /// Returns the monotonic time up to which this node has missed no change. A suspected primary may have made one.
    pub fn complete_until(&self, topology: &Topology, now_ms: u64) -> u64 {
        primaries(topology).map(|node| self.agreed_ms.get(&node.id).copied().unwrap_or(0)).min().unwrap_or(now_ms)
    }

    /// Handles a note. Returns whether the caller must request the locks, and then call `take_inbox`.
    pub(super) fn receive(
        &mut self,
        indexes: &Indexes,
        (from, note): (NodeId, &[u8]),
        now_ms: u64,
        out: &mut Outbox,
    ) -> bool {
        if let [USED, index @ ..] = note {
            indexes.touch(index, now_ms);
            return false;
        }
        let (own, Some((kind, content))) = (indexes.entries(), note.split_first()) else { return false };
        match *kind {
            DIGEST if let Some(time) = content.strip_suffix(&own.digest().to_le_bytes()) => {
                send(out, [from], SAME, time)
            }
            DIGEST => send(out, [from], ALL_ENTRIES, &own.encode()),
            SAME if let Ok(time) = content.try_into() => {
                _ = self.agreed_ms.insert(from, u64::from_le_bytes(time).min(now_ms));
            }
            ALL_ENTRIES | SOME_ENTRIES if let Ok(theirs) = Entries::decode(content) => {
                let missing = own.newer_than(&theirs);
                if *kind == ALL_ENTRIES && !missing.is_empty() {
                    send(out, [from], SOME_ENTRIES, &missing.encode());
                }
                return self.queue(theirs.newer_than(&own));
            }
            _ => {}
        }
        false
    }

    fn queue(&mut self, entries: Entries) -> bool {
        let Some(inbox) = &mut self.inbox else {
            self.inbox = Some(entries).filter(|entries| !entries.is_empty());
            return self.inbox.is_some();
        };
        if inbox.0.len() < MAX_ENTRIES {
            inbox.0.extend(entries.newer_than(inbox).0);
        }
        false
    }

    pub(super) fn take_inbox(&mut self) -> Entries {
        self.inbox.take().unwrap_or_default()
    }
}
