//! The CLUSTER MEET handshake. Each side adds the other under a random ID, and learns the real ID from the first PONG.

use super::links::{Links, Peer};
use super::{Bus, Incoming};
use crate::LinkId;
use crate::nodes::{Node, NodeIx, random_id};
use crate::now::Now;
use crate::options::is_ip_text;
use crate::view::View;
use coreslot_base::limits::MAX_HANDSHAKES;
use coreslot_contract::topology::NodeFlags;

/// The minimum handshake timeout. Source: Redis 7.0 `clusterCron`.
const MIN_HANDSHAKE_MS: u64 = 1000;

impl Bus {
    /// Starts a handshake unless it is a duplicate or over the limit. With `meet`, the peer also adds this node.
    pub fn start_handshake(&mut self, view: &mut View, ip: &str, port: u16, bus_port: u16, meet: bool, now: Now) {
        let handshakes: Vec<&Node> =
            view.nodes.iter().map(|(_, node)| node).filter(|node| node.is_in_handshake()).collect();
        let same = |node: &&Node| node.ip == ip && node.port == port && node.bus_port == bus_port;
        if handshakes.iter().any(same) || handshakes.len() >= MAX_HANDSHAKES {
            return;
        }
        let flags = if meet { NodeFlags::HANDSHAKE.with(NodeFlags::MEET) } else { NodeFlags::HANDSHAKE };
        let mut node = Node::new(random_id(&mut self.random), flags);
        node.ip = ip.into();
        (node.port, node.bus_port, node.created) = (port, bus_port, Some(now));
        if let Ok(ix) = view.nodes.insert(node) {
            self.links.connect_if_due(view, ix, now);
        }
    }

    /// Records that this node is, or has just been, unable to send.
    pub fn record_stall(&mut self, now: Now) {
        self.stalled_at = Some(now);
    }

    /// Returns whether the handshake with `node` has timed out through the peer's fault. If this node has stalled meanwhile,
    /// restarts the handshake instead. That always sends MEET, because the peer may have given up its own half.
    pub fn expire_handshake(&mut self, view: &mut View, node: NodeIx, now: Now) -> bool {
        if !view.handshake_is_stale(node, now) {
            return false;
        }
        let entry = &mut view.nodes[node];
        let has_stalled = self.stalled_at.zip(entry.created).is_some_and(|(stall, start)| stall.since(start) > 0);
        if has_stalled {
            entry.created = Some(now);
            entry.set_flag(NodeFlags::MEET, true);
            self.links.disconnect(view, node);
        }
        !has_stalled
    }

    /// Learns this node's address from a PING or MEET, and answers a new node's MEET with a handshake.
    pub fn ping_received(&mut self, view: &mut View, is_known: bool, is_meet: bool, incoming: &Incoming<'_>) {
        // Relearn this node's address from the first ping that any known peer sends after startup, because the address in
        // nodes.conf may belong to a previous container.
        let is_first_peer = is_known && !std::mem::replace(&mut self.has_confirmed_address, true);
        self.links.learn_own_address(view, incoming.link, is_meet || is_first_peer);
        let Incoming { header, ip, now, .. } = *incoming;
        if is_meet && !is_known && header.sender != view.myself().id && is_ip_text(ip) && header.bus_port != 0 {
            self.start_handshake(view, ip, header.port, header.bus_port, false, now);
        }
    }
}

impl Links {
    /// Handles the first reply of a handshake. Returns false if the sender is already known, in which case the caller must
    /// forget the temporary entry `node`.
    pub fn finish_handshake(&mut self, view: &mut View, node: NodeIx, incoming: &Incoming<'_>) -> bool {
        let header = incoming.header;
        if let Some(known) = view.find_peer(header.sender) {
            self.update_address(view, known, incoming);
        }
        if view.nodes.find(header.sender).is_some() {
            return false;
        }
        view.nodes.rename(node, header.sender);
        log::info!("Handshake with node {} completed.", view.nodes[node]);
        let entry = &mut view.nodes[node];
        entry.finish_handshake(role_of(header.flags));
        view.pending.config_changed();
        true
    }

    /// Adopts the local address of an inbound link as this node's address, unless `cluster-announce-ip` is set. An address that
    /// is already known is replaced only if `overrides` is true.
    fn learn_own_address(&self, view: &mut View, link: LinkId, overrides: bool) {
        let Some(Peer::Inbound { local_ip: Some(ip), .. }) = self.peer(link) else { return };
        let myself = &view.nodes[view.me()];
        let wanted = view.options().announce_ip.is_none() && (overrides || myself.ip.is_empty());
        if wanted && *ip != myself.ip && is_ip_text(ip) {
            log::warn!("IP address for this node updated to {ip}");
            view.myself_mut().ip = ip.clone();
            view.pending.config_changed();
        }
    }
}

impl View {
    pub fn handshake_is_stale(&self, node: NodeIx, now: Now) -> bool {
        let timeout_ms = self.options().node_timeout_ms.max(MIN_HANDSHAKE_MS);
        let node = &self.nodes[node];
        node.is_in_handshake() && node.created.is_none_or(|at| now.since(at) > timeout_ms)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Action;
    use crate::stats::MessageKind;
    use crate::testing::{at, bus_of, view_of};
    use crate::wire::Body;

    #[test]
    fn a_handshake_connects_once_and_completes_only_with_a_new_node() {
        let view = &mut view_of(0);
        let mut bus = bus_of(view);
        (0..2).for_each(|_| bus.start_handshake(view, "10.0.0.9", 7000, 17000, true, at(0)));
        let [Action::Connect { link, .. }] = view.pending.outgoing[..] else { panic!("{:?}", view.pending) };
        let node = bus.opened(view, link, at(1)).unwrap();
        assert!(bus.stats.sent.by_kind().eq([(MessageKind::Meet, 1)]));
        let mut header = view_of(1).packet(Body::AuthAck).header;
        for (sender, is_new) in [(header.sender, false), (random_id(&mut bus.random), true)] {
            header.sender = sender;
            let incoming = Incoming { link, ip: "10.0.0.9", header: &header, now: at(2) };
            assert_eq!(bus.links.finish_handshake(view, node, &incoming), is_new);
            assert_eq!(view.find_peer(sender) == Some(node), is_new);
        }
    }
}
