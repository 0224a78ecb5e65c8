//! Spreads definitions among a cluster's primaries, in *notes* on the cluster bus. Replicas get them from their primary's stream.
//!
//! A node that makes a change sends it to all primaries. Core 0 repairs what they miss: it sends a digest of its entries to each
//! primary that appears, and to a random one every second. If the digests differ, the two exchange their entries.
//! A cluster that has never had an index sends nothing.

use super::indexes::Indexes;
use super::stamps::{Entries, MAX_ENTRIES};
use crate::message::query::{BusCommand, Query};
use crate::message::{Message, ThreadId};
use crate::outbox::Outbox;
use coreslot_base::hash::HashSet;
use coreslot_base::ids::QueryId;
use coreslot_contract::topology::{NodeFlags, NodeId, Topology};
use rand_xoshiro::rand_core::Rng;

/// The name of the command with which a data core gives a note to the bus core.
pub const SEND_NOTE: &[u8] = b"\0note";

const INTERVAL_MS: u64 = 1000;
/// The most new primaries that get a digest in one tick.
const GREETINGS: usize = 4;

// The first byte of a note.
const DIGEST: u8 = 0;
/// The answer to an equal digest.
const SAME: u8 = 1;
/// The answer to another digest. The receiver replies with the entries that are missing there.
const ALL_ENTRIES: u8 = 2;
const SOME_ENTRIES: u8 = 3;
/// The name of a `TEMPORARY` index that a command has used without visiting the other nodes.
const USED: u8 = 4;

/// Returns the other primaries that can take part.
pub(crate) fn peers(topology: &Topology) -> impl Iterator<Item = NodeId> {
    let absent = [NodeFlags::FAIL, NodeFlags::PFAIL, NodeFlags::HANDSHAKE, NodeFlags::MYSELF, NodeFlags::REPLICA];
    let nodes = topology.nodes.iter().filter(|_| !topology.is_group());
    nodes.filter(move |node| !node.is_foreign && !absent.iter().any(|flag| node.flags.any(*flag))).map(|node| node.id)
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
    /// The primaries that have had the same entries since they last appeared.
    known: HashSet<NodeId>,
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
            return self.known.clear();
        }
        let peers = Vec::from_iter(peers(topology));
        self.known = peers.iter().filter(|peer| self.known.contains(*peer)).copied().collect();
        let first = random.next_u64() as usize % peers.len().max(1);
        let shuffled = peers.iter().cycle().skip(first).take(peers.len());
        let mut chosen = Vec::from_iter(shuffled.filter(|peer| !self.known.contains(*peer)).take(GREETINGS).copied());
        if now_ms >= self.due_ms {
            self.due_ms = now_ms + INTERVAL_MS;
            chosen.extend(peers.get(first).filter(|peer| self.known.contains(*peer)));
        }
        if !chosen.is_empty() {
            send(out, chosen, DIGEST, &indexes.entries().digest().to_le_bytes());
        }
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
            DIGEST if *content == own.digest().to_le_bytes() => send(out, [from], SAME, &[]),
            DIGEST => send(out, [from], ALL_ENTRIES, &own.encode()),
            SAME => _ = self.known.insert(from),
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
