//! Crash detection: distinguishes a dead process from a firewall or a restarted proxy, without waiting for the node timeout.
//!
//! All three refuse connections. A peer counts as crashed only if, in addition:
//!
//! 1. It closed a connection with a FIN, as the kernel does when a process exits. A firewall sends RST or ICMP errors instead.
//! 2. No connection with it is left, in either direction, including the replication link.
//! 3. No *witness* is still connected to it. The witnesses are the peer's primary (or the peer, if it is a primary), that
//!    primary's replicas, and a few random primaries with slots.
//!
//! The detector does not wait for witnesses that fail to reply. If the evidence is incomplete, the usual timeout applies: the
//! peer is marked PFAIL once it has been silent for the node timeout, or for the duration of its short lease (`lease.rs`).

use super::Bus;
use super::send::choose;
use crate::LinkId;
use crate::nodes::NodeIx;
use crate::now::Now;
use crate::view::View;
use crate::wire::{Body, Contact};
use coreslot_contract::topology::NodeId;

/// A crash is assumed only after `MIN_REFUSALS` consecutive refused connections over at least `MIN_REFUSED_MS`. The delay gives
/// the witnesses time to reply.
const MIN_REFUSALS: u32 = 3;
const MIN_REFUSED_MS: u64 = 200;

const RANDOM_WITNESSES: usize = 3;

impl View {
    /// Returns whether all evidence so far indicates that `node` has crashed.
    pub fn looks_crashed(&self, node: NodeIx) -> bool {
        let entry = &self.nodes[node];
        // Require no FIN from a peer that was already down when this process started, because it had no connection to close.
        let has_closed = entry.crash.has_closed || entry.data_received.is_none();
        entry.dialing.refused.is_some()
            && has_closed
            && self.contact(node) != Contact::Connected
            && self.connected_witnesses(node).next().is_none()
    }

    /// Returns whether peers may consider this primary crashed because all its connections were closed.
    pub fn looks_crashed_to_others(&self) -> bool {
        self.options().fast_failure_detection
            && !self.replication.link_up
            && self.nodes.iter().all(|(node, _)| self.contact(node) != Contact::Connected)
            && self.quorum() < self.state.size()
            && self.nodes.replicas_of(self.me()).any(|(_, node)| node.crash.has_closed && node.dialing.failures > 0)
    }

    /// Returns the state of this node's own connections with `node`.
    pub fn contact(&self, node: NodeIx) -> Contact {
        let entry = &self.nodes[node];
        let replicates = self.myself().replicaof() == Some(node) && self.replication.link_up;
        match entry.link.is_some() || entry.inbound_link.is_some() || replicates {
            true => Contact::Connected,
            false if entry.crash.has_closed => Contact::Closed,
            false => Contact::Lost,
        }
    }

    fn connected_witnesses(&self, node: NodeIx) -> impl Iterator<Item = NodeIx> {
        let witnesses = self.nodes[node].crash.connected.iter().filter_map(|id| self.nodes.find(*id));
        witnesses.filter(|witness| self.nodes[*witness].link.is_some())
    }
}

impl Bus {
    /// Handles a refused connection by asking witnesses whether they are connected to `node`. The first refusal queries all
    /// witnesses. Later refusals query only the witnesses that last reported a connection.
    pub fn connection_refused(&mut self, view: &mut View, node: NodeIx, now: Now) {
        let entry = &view.nodes[node];
        let witnesses: Vec<NodeIx> = match entry.dialing.refused {
            _ if entry.is_in_handshake() => return,
            Some((1, _)) => {
                let primary = entry.replicaof().unwrap_or(node);
                let voters =
                    view.slots.owners().filter(|ix| *ix != primary && view.nodes[*ix].link.is_some()).collect();
                let voters = choose(&mut self.random, voters, RANDOM_WITNESSES);
                view.nodes.replicas_of(primary).map(|(ix, _)| ix).chain([primary]).chain(voters).collect()
            }
            _ => view.connected_witnesses(node).collect(),
        };
        for witness in witnesses {
            if !view.nodes[witness].is_foreign() {
                self.send_to(view, witness, Body::ContactRequest(view.nodes[node].id));
            }
        }
        self.suspect_if_crashed(view, node, now);
    }

    /// Records the equivalent of a refused connection. Called on each tick for a node whose address was cleared because a
    /// different node answered there.
    pub fn address_missing(&mut self, view: &mut View, node: NodeIx, now: Now) {
        let dialing = &mut view.nodes[node].dialing;
        dialing.since.get_or_insert(now);
        let (times, first) = dialing.refused.unwrap_or((0, now));
        dialing.refused = Some((times.saturating_add(1), first));
        self.connection_refused(view, node, now);
    }

    /// Replies with the state of this node's connections to the node `id`.
    pub fn contact_requested(&mut self, view: &mut View, link: LinkId, id: NodeId) {
        let contact = view.nodes.find(id).map_or(Contact::Lost, |node| view.contact(node));
        self.send(view, &[link], view.packet(Body::ContactReply(id, contact)));
    }

    pub fn contact_replied(&mut self, view: &mut View, witness: NodeIx, node: NodeIx, contact: Contact, now: Now) {
        let (witness, evidence) = (view.nodes[witness].id, &mut view.nodes[node].crash);
        evidence.connected.retain(|other| *other != witness);
        evidence.connected.extend((contact == Contact::Connected).then_some(witness));
        evidence.has_closed |= contact == Contact::Closed;
        self.suspect_if_crashed(view, node, now);
    }

    fn suspect_if_crashed(&mut self, view: &mut View, node: NodeIx, now: Now) {
        let entry = &view.nodes[node];
        let persists = entry
            .dialing
            .refused
            .is_some_and(|(times, first)| times >= MIN_REFUSALS && now.since(first) >= MIN_REFUSED_MS);
        let was_up = entry.pong_received.is_some() && !entry.is_suspected() && !entry.has_failed();
        if view.options().fast_failure_detection && persists && was_up && view.looks_crashed(node) {
            log::info!("Node {} closed its connections and refuses new ones: assuming that it crashed.", entry);
            self.detector.suspect(view, node);
            self.fail_if_agreed(view, node, now);
        }
    }
}
