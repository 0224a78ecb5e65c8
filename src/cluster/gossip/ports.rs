//! How the secondary client port is announced.
//!
//! A node's main port uses the same transport as the bus; its secondary port uses the other one. With `tls-cluster yes`, every
//! implementation reads the bus field `pport` as the plaintext port. With `tls-cluster no` they differ:
//!
//! | receiver | reads `pport` as |
//! |---|---|
//! | Redis 7.0 | unused |
//! | Redis 7.2 and later, Valkey | the TLS port |
//! | earlier coreslot releases | the plaintext port, so they must receive 0 |
//!
//! Therefore a TLS port goes in `pport` only to Redis and Valkey. coreslot nodes read it from the header's extras.

use super::links::Peer;
use crate::cluster::nodes::{Node, NodeIx};
use crate::cluster::wire::{Body, GossipKind, Packet};
use crate::cluster::{Cluster, LinkId};
use std::sync::Arc;

impl Cluster {
    /// Returns the `pport` value for `node` that no receiver misreads.
    pub(super) fn portable_secondary_port(&self, node: &Node) -> u16 {
        if self.options.tls_cluster { node.secondary_port } else { 0 }
    }

    /// Returns whether this node has a port that the portable `pport` value omits.
    fn has_secondary_tls_port(&self) -> bool {
        !self.options.tls_cluster && self.myself().secondary_port != 0
    }

    /// Adds the TLS ports to a gossip packet if the peer of `link` may need them.
    pub(super) fn with_tls_ports(&self, link: LinkId, mut packet: Arc<Packet>) -> Arc<Packet> {
        let Body::Gossip { kind, .. } = packet.body else { return packet };
        if self.options.tls_cluster || !self.accepts_tls_ports(link, kind) {
            return packet;
        }
        let Packet { header, body } = Arc::make_mut(&mut packet);
        header.secondary_port = self.myself().secondary_port;
        if let Body::Gossip { entries, .. } = body {
            for entry in entries {
                entry.secondary_port = self.nodes.find(entry.id).map_or(0, |ix| self.nodes[ix].secondary_port);
            }
        }
        packet
    }

    fn accepts_tls_ports(&self, link: LinkId, kind: GossipKind) -> bool {
        let Some(Peer::Outbound(peer) | Peer::Inbound { node: Some(peer), .. }) = self.bus.links.peer(link) else {
            return false;
        };
        let peer = &self.nodes[*peer];
        // Redis takes a new node's ports from its MEET. coreslot ignores `pport` there unless it already knows the sender.
        let is_peer = |node: &Node| !node.is_in_handshake() && node.ip == peer.ip && node.bus_port == peer.bus_port;
        peer.is_foreign()
            || kind == GossipKind::Meet && !self.nodes.iter().any(|(_, node)| is_peer(node) && !node.is_foreign())
    }

    /// Sends the TLS port to a node that was just identified as Redis or Valkey. They update addresses only from a PING.
    pub(super) fn announce_tls_port(&mut self, peer: NodeIx) {
        if let Some(link) = self.nodes[peer].link.filter(|_| self.has_secondary_tls_port()) {
            self.send_gossip(link.id, GossipKind::Ping, peer);
        }
    }
}
