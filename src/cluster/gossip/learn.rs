//! Updates addresses, flags and membership from packet headers and gossip.

use super::failure::{DOWN, record_report};
use super::handshake::role_of;
use super::links::{Links, Peer};
use super::{Bus, Incoming};
use crate::lease::adopt_strictness;
use crate::nodes::{CrashEvidence, Node, NodeIx};
use crate::now::Now;
use crate::options::is_ip_text;
use crate::view::View;
use crate::wire::{Extras, GossipEntry, GossipKind, Header};
use coreslot_contract::topology::NodeFlags;

/// The tolerated clock skew in gossiped pong times. Source: Redis 7.0 `clusterProcessGossipSection`.
const CLOCK_TOLERANCE_MS: u64 = 500;

impl Bus {
    /// Identifies the sender. Returns `Some(None)` if it is unknown, and `None` to drop the packet.
    pub fn sender(&mut self, view: &mut View, incoming: &Incoming<'_>) -> Option<Option<NodeIx>> {
        match self.links.peer(incoming.link)? {
            Peer::Outbound(node) if view.nodes[*node].is_in_handshake() => Some(None),
            Peer::Outbound(node) if view.nodes[*node].id == incoming.header.sender => Some(Some(*node)),
            Peer::Outbound(node) => {
                self.links.clear_address(view, *node);
                None
            }
            Peer::Probe => None,
            Peer::Inbound { .. } => {
                let known = view.find_peer(incoming.header.sender);
                if let Some(node) = known.filter(|node| may_be_clone(&view.nodes[*node], incoming)) {
                    self.reject_clone(view, node, incoming);
                    return None;
                }
                if let Some(node) = known
                    && self.links.identify(view, incoming.link, node, incoming.now)
                {
                    self.ping_again(view, node, incoming.now);
                }
                Some(known)
            }
        }
    }

    /// Closes the link, and checks that the node still answers at its known address. If it does not, the sender's next link is
    /// accepted.
    fn reject_clone(&mut self, view: &mut View, node: NodeIx, incoming: &Incoming<'_>) {
        const LOG_INTERVAL_MS: u64 = 60_000;
        let Incoming { link, ip, header, now } = *incoming;
        if self.clone_logged_at.is_none_or(|at| now.since(at) > LOG_INTERVAL_MS) {
            self.clone_logged_at = Some(now);
            let (node, port) = (&view.nodes[node], header.port);
            log::warn!(
                "Ignoring {ip}:{port} while node {node} answers with the same ID. If it is a copy, delete its nodes.conf."
            );
        }
        self.links.close_link(view, link);
        self.ping_if_idle(view, node, now);
    }

    /// Applies the header fields common to all packets.
    pub fn header_received(&mut self, view: &mut View, sender: NodeIx, incoming: &Incoming<'_>) {
        let header = incoming.header;
        self.inquiry.packet_received(incoming.now);
        if !view.nodes[sender].is_cut_off() {
            let down_ms = std::mem::take(&mut view.nodes[sender].sync.down_ms);
            view.pending.write_later |= down_ms > view.options().node_timeout_ms;
        }
        let node = &mut view.nodes[sender];
        let was_foreign = node.is_foreign();
        node.data_received = Some(incoming.now);
        (node.crash, node.reports_down) = (CrashEvidence::default(), header.down);
        node.replication_offset = header.offset;
        let is_newer = node.learn_epoch(header.config_epoch);
        // nodes.conf omits the secondary port, so a new value does not mean that the node's address has changed.
        let secondary_port = header.announced_secondary_port();
        let has_new_port = std::mem::replace(&mut node.secondary_port, secondary_port) != secondary_port;
        let Extras { core_ports, zone, .. } = header.extras.unwrap_or_default();
        view.pending.publish |= (node.core_ports, node.zone) != (core_ports, zone);
        (node.core_ports, node.zone) = (core_ports, zone);
        if view.raise_current_epoch(header.current_epoch) {
            // No fsync is needed: votes and promotions are persisted separately.
            view.pending.write_later = true;
        }
        if is_newer && header.replicaof.is_none() {
            // Slots that the sender no longer claims stay assigned to it in the slot map. Mark them, so that this node does not
            // advertise them under the sender's new epoch.
            view.slots.disclaim_others(sender, &header.slots);
        }
        if is_newer || has_new_port {
            view.pending.config_changed();
        }
        view.nodes[sender].lease.terms = header.extras.map(|extras| extras.terms);
        adopt_strictness(view, sender);
        // Redis and Valkey learn the TLS port only from a PING; see `ports.rs`.
        let has_tls_port = !view.options().tls_cluster && view.myself().secondary_port != 0;
        let node = &view.nodes[sender];
        if let Some(link) = node.link.filter(|_| has_tls_port && !was_foreign && node.is_foreign()) {
            self.send_gossip(view, &[link.id], GossipKind::Ping, Some(sender));
        }
    }

    pub fn apply_gossip(&mut self, view: &mut View, sender: NodeIx, entries: &[GossipEntry], now: Now) {
        for entry in entries {
            match view.nodes.find(entry.id) {
                Some(node) if node == view.me() => {}
                Some(node) => self.update_known_node(view, sender, node, entry, now),
                None => self.add_gossiped_node(view, entry, now),
            }
        }
    }

    fn update_known_node(&mut self, view: &mut View, sender: NodeIx, node: NodeIx, entry: &GossipEntry, now: Now) {
        let is_up = !entry.flags.any(DOWN);
        if (view.nodes[sender].is_primary() || view.is_voter(sender)) && sender != node {
            if record_report(view, sender, node, is_up, now) {
                self.fail_if_agreed(view, node, now);
            }
            if entry.flags.any(NodeFlags::FAIL) && view.myself().replicaof() == Some(node) {
                // Treat the gossip as a FAIL message: this replica may have missed the original, or ignored it because the
                // primary was still reachable then.
                view.nodes[node].fail_received = Some(now);
            }
        }
        if entry.ping_sent != 0 && self.inquiry.reported(view, node, now) {
            self.ping(view, node, now);
        }
        let known = &view.nodes[node];
        // In a group, skipping pings saves little, and delays the detection of a partial partition.
        let may_skip_ping = is_up && !view.is_group() && known.ping_sent.is_none();
        if may_skip_ping && known.count_failure_reports(now, view.options().node_timeout_ms) == 0 {
            view.record_indirect_pong(node, entry, now);
        }
        // Hot path: compare addresses only for nodes that are down or have none.
        let known = &view.nodes[node];
        let moved = || known.ip != entry.ip.as_str() || (known.port, known.bus_port) != (entry.port, entry.bus_port);
        if is_up && known.flags().any(DOWN.with(NodeFlags::NO_ADDRESS)) && moved() && has_address(entry) {
            self.links.move_node(view, node, &entry.ip, (entry.port, entry.bus_port, entry.secondary_port), now);
        }
    }

    /// Adds a gossiped node under its reported ID. No handshake is used, because it would add whichever node has that address
    /// now, possibly one from another cluster.
    fn add_gossiped_node(&mut self, view: &mut View, entry: &GossipEntry, now: Now) {
        if !has_address(entry) || self.bans.holds(entry.id, now) {
            return;
        }
        let kept = NodeFlags(entry.flags.0 & (NodeFlags::FAIL.0 | NodeFlags::NO_FAILOVER.0));
        let mut node = Node::new(entry.id, role_of(entry.flags).with(kept));
        node.ip = entry.ip.to_string();
        (node.port, node.bus_port, node.secondary_port) = (entry.port, entry.bus_port, entry.secondary_port);
        node.created = Some(now);
        node.failed_at = node.has_failed().then_some(now);
        match view.nodes.insert(node) {
            Ok(ix) => self.links.connect_if_due(view, ix, now),
            Err(full) => return log::warn!("Ignoring a node learned from gossip: {full}"),
        }
        view.pending.config_changed();
    }
}

impl Links {
    pub fn update_address(&mut self, view: &mut View, sender: NodeIx, incoming: &Incoming<'_>) {
        let Incoming { link, header, ip, now } = *incoming;
        let node = &mut view.nodes[sender];
        let is_own_link = node.link.is_some_and(|own| own.id == link);
        let is_same = node.ip == ip && (node.port, node.bus_port) == (header.port, header.bus_port);
        if is_own_link || is_same || !is_ip_text(ip) || ip.is_empty() || header.bus_port == 0 {
            return;
        }
        log::warn!("Address updated for node {}, now {ip}:{}", node, header.port);
        self.move_node(view, sender, ip, (header.port, header.bus_port, header.announced_secondary_port()), now);
    }

    fn move_node(&mut self, view: &mut View, node: NodeIx, ip: &str, ports: (u16, u16, u16), now: Now) {
        self.disconnect(view, node);
        let node_entry = &mut view.nodes[node];
        node_entry.ip = ip.into();
        (node_entry.port, node_entry.bus_port, node_entry.secondary_port) = ports;
        node_entry.set_flag(NodeFlags::NO_ADDRESS, false);
        self.connect_if_due(view, node, now);
        view.pending.config_changed();
    }

    /// Clears an address at which a different node replies.
    fn clear_address(&mut self, view: &mut View, node: NodeIx) {
        log::info!("Node {} has lost its address: a node with another ID replies there.", view.nodes[node]);
        self.disconnect(view, node);
        let entry = &mut view.nodes[node];
        entry.set_flag(NodeFlags::NO_ADDRESS, true);
        entry.ip.clear();
        if entry.hostname.is_empty() {
            (entry.port, entry.bus_port, entry.secondary_port) = (0, 0, 0);
        }
        view.pending.config_changed();
    }
}

impl View {
    pub fn apply_flags(&mut self, sender: NodeIx, header: &Header) {
        if self.nodes[sender].set_flag(NodeFlags::NO_FAILOVER, header.flags.any(NodeFlags::NO_FAILOVER)) {
            self.pending.config_changed();
        }
    }

    /// Postpones the next ping to a node that has recently replied to another node.
    fn record_indirect_pong(&mut self, node: NodeIx, entry: &GossipEntry, now: Now) {
        let unix_ms = u64::from(entry.pong_received) * 1000;
        let is_later = self.nodes[node].pong_received.is_none_or(|known| known.unix_ms < unix_ms);
        if is_later && unix_ms <= now.unix_ms + CLOCK_TOLERANCE_MS {
            let age = now.unix_ms.saturating_sub(unix_ms);
            self.nodes[node].pong_received = Some(Now { unix_ms, mono_ms: now.mono_ms.saturating_sub(age) });
        }
    }
}

/// Returns whether the sender is starting at another address, while the node with its ID is still serving.
fn may_be_clone(node: &Node, Incoming { link, ip, header, now }: &Incoming<'_>) -> bool {
    let has_moved = node.ip != *ip || (node.port, node.bus_port) != (header.port, header.bus_port);
    let is_known_link = node.inbound_link.is_some_and(|known| known.id == *link);
    let is_serving = node.is_answering(*now) && node.data_received.is_some() && !node.reports_down;
    header.down && has_moved && !is_known_link && is_serving
}

fn has_address(entry: &GossipEntry) -> bool {
    !entry.flags.any(NodeFlags::NO_ADDRESS.with(NodeFlags::HANDSHAKE))
        && is_ip_text(&entry.ip)
        && !entry.ip.is_empty()
        && entry.bus_port != 0
}
