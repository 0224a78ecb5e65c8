//! The CLUSTER MEET handshake. Each side adds the other under a random ID, and learns the real ID from the first PONG.

use super::links::Peer;
use crate::base::limits::MAX_HANDSHAKES;
use crate::cluster::nodes::{Node, NodeIx, random_id};
use crate::cluster::now::Now;
use crate::cluster::options::is_ip_text;
use crate::cluster::wire::Header;
use crate::cluster::{Cluster, LinkId};
use crate::contract::topology::NodeFlags;

/// The minimum handshake timeout. Source: Redis 7.0 `clusterCron`.
const MIN_HANDSHAKE_MS: u64 = 1000;

impl Cluster {
    /// Starts a handshake unless it is a duplicate or over the limit. With `meet`, the peer also adds this node.
    pub(in crate::cluster) fn start_handshake(&mut self, ip: &str, port: u16, bus_port: u16, meet: bool, now: Now) {
        let handshakes: Vec<&Node> =
            self.view.nodes.iter().map(|(_, node)| node).filter(|node| node.is_in_handshake()).collect();
        let same = |node: &&Node| node.ip == ip && node.port == port && node.bus_port == bus_port;
        if handshakes.iter().any(same) || handshakes.len() >= MAX_HANDSHAKES {
            return;
        }
        let flags = if meet { NodeFlags::HANDSHAKE.with(NodeFlags::MEET) } else { NodeFlags::HANDSHAKE };
        let mut node = Node::new(random_id(&mut self.random), flags);
        node.ip = ip.into();
        (node.port, node.bus_port, node.created) = (port, bus_port, Some(now));
        if let Ok(ix) = self.view.nodes.insert(node) {
            self.bus.links.connect_if_due(&mut self.view, &mut self.pending, ix, now);
        }
    }

    pub(super) fn met(&mut self, header: &Header, ip: &str, now: Now) {
        let ip = if header.ip.is_empty() { ip } else { &header.ip };
        if is_ip_text(ip) && header.bus_port != 0 {
            self.start_handshake(ip, header.port, header.bus_port, false, now);
        }
    }

    /// Handles the first reply of a handshake. Returns the node if it is new.
    pub(super) fn finish_handshake(
        &mut self,
        node: NodeIx,
        link: LinkId,
        header: &Header,
        ip: &str,
        now: Now,
    ) -> Option<NodeIx> {
        if let Some(known) = self.view.nodes.find(header.sender) {
            if known != self.view.me && !self.view.nodes[known].is_in_handshake() {
                self.update_address(known, link, header, ip, now);
            }
            self.forget(node);
            return None;
        }
        self.view.nodes.rename(node, header.sender);
        log::info!("Handshake with node {} completed.", self.view.nodes[node]);
        let entry = &mut self.view.nodes[node];
        entry.flags = entry.flags.without(NodeFlags::HANDSHAKE).with(role_of(header.flags));
        self.pending.config_changed();
        Some(node)
    }

    pub(super) fn handshake_is_stale(&self, node: NodeIx, now: Now) -> bool {
        let longest = self.view.options.node_timeout_ms.max(MIN_HANDSHAKE_MS);
        let node = &self.view.nodes[node];
        node.is_in_handshake() && node.created.is_none_or(|at| now.since(at) > longest)
    }

    /// Adopts the local address of an inbound link, unless an address is announced. A known one is replaced only if the link
    /// `overrides` it.
    pub(super) fn learn_own_address(&mut self, link: LinkId, overrides: bool) {
        let Some(Peer::Inbound { local_ip: Some(ip), .. }) = self.bus.links.peer(link) else { return };
        let myself = &self.view.nodes[self.view.me];
        let wanted = self.view.options.announce_ip.is_none() && (overrides || myself.ip.is_empty());
        if wanted && *ip != myself.ip && is_ip_text(ip) {
            log::warn!("IP address for this node updated to {ip}");
            self.view.nodes[self.view.me].ip = ip.clone();
            self.pending.config_changed();
        }
    }
}

/// Extracts the role. Ambiguous flags default to primary.
pub(super) fn role_of(flags: NodeFlags) -> NodeFlags {
    if flags.any(NodeFlags::REPLICA) && !flags.any(NodeFlags::PRIMARY) {
        NodeFlags::REPLICA
    } else {
        NodeFlags::PRIMARY
    }
}
