//! How the secondary client port is announced.
//!
//! A node's main port uses the same transport (TLS or plaintext) as the bus, and its secondary port uses the other. With
//! `tls-cluster yes`, every implementation reads the bus field `pport` as the plaintext port. With `tls-cluster no` they differ:
//!
//! | receiver | reads `pport` as |
//! |---|---|
//! | Redis 7.0 | unused |
//! | Redis 7.2 and later, Valkey | the TLS port |
//! | earlier coreslot releases | the plaintext port, so they must receive 0 |
//!
//! `pport` therefore carries a TLS port only in packets to Redis and Valkey. coreslot reads that port from `Header::extras`.

use crate::nodes::Node;
use crate::view::View;
use crate::wire::{Body, GossipKind, Packet};
use std::sync::Arc;

impl View {
    /// Returns the `pport` value for `node` that no receiver misreads.
    pub fn portable_secondary_port(&self, node: &Node) -> u16 {
        if self.options().tls_cluster { node.secondary_port } else { 0 }
    }
}

/// Adds the TLS ports to a gossip packet if `peer` may need them.
pub fn add_tls_ports(view: &View, peer: Option<&Node>, kind: GossipKind, packet: &mut Arc<Packet>) {
    let Some(peer) = peer.filter(|_| !view.options().tls_cluster) else { return };
    // A MEET also needs the TLS port, because Redis takes a new node's ports from it. That is safe unless the receiver is a known
    // coreslot node: coreslot ignores `pport` in a MEET from an unknown sender.
    let is_peer = |node: &Node| !node.is_in_handshake() && node.ip == peer.ip && node.bus_port == peer.bus_port;
    let is_known_coreslot = || view.nodes.iter().any(|(_, node)| is_peer(node) && !node.is_foreign());
    let needs_ports = peer.is_foreign() || kind == GossipKind::Meet && !is_known_coreslot();
    if needs_ports && let Packet { header, body: Body::Gossip { entries, .. } } = Arc::make_mut(packet) {
        header.secondary_port = view.myself().secondary_port;
        for entry in entries {
            entry.secondary_port = view.nodes.find(entry.id).map_or(0, |ix| view.nodes[ix].secondary_port);
        }
    }
}
