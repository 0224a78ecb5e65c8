//! Updates addresses, flags and membership from gossip.

use super::failure::{DOWN, record_report};
use super::handshake::role_of;
use crate::cluster::nodes::{Node, NodeIx};
use crate::cluster::now::Now;
use crate::cluster::options::{is_hostname, is_ip_text};
use crate::cluster::wire::{GossipEntry, Header};
use crate::cluster::{Cluster, LinkId};
use crate::contract::topology::NodeFlags;

/// The tolerated clock skew in gossiped pong times. Source: Redis 7.0 `clusterProcessGossipSection`.
const CLOCK_TOLERANCE_MS: u64 = 500;

impl Cluster {
    pub(super) fn update_address(&mut self, sender: NodeIx, link: LinkId, header: &Header, ip: &str, now: Now) {
        let ip = if header.ip.is_empty() { ip } else { &header.ip };
        let node = &mut self.view.nodes[sender];
        let is_own_link = node.link.is_some_and(|own| own.id == link);
        let is_same = node.ip == ip && (node.port, node.bus_port) == (header.port, header.bus_port);
        if is_own_link || is_same || !is_ip_text(ip) || ip.is_empty() || header.bus_port == 0 {
            return;
        }
        log::warn!("Address updated for node {}, now {ip}:{}", node, header.port);
        self.move_node(sender, ip, (header.port, header.bus_port, header.announced_secondary_port()), now);
    }

    fn move_node(&mut self, node: NodeIx, ip: &str, ports: (u16, u16, u16), now: Now) {
        self.bus.links.disconnect(&mut self.view, &mut self.pending, node);
        let node_entry = &mut self.view.nodes[node];
        node_entry.ip = ip.into();
        (node_entry.port, node_entry.bus_port, node_entry.secondary_port) = ports;
        node_entry.flags = node_entry.flags.without(NodeFlags::NO_ADDRESS);
        self.bus.links.connect_if_due(&mut self.view, &mut self.pending, node, now);
        self.pending.config_changed();
    }

    pub(super) fn apply_flags(&mut self, sender: NodeIx, header: &Header) {
        let reported = NodeFlags(header.flags.0 & NodeFlags::NO_FAILOVER.0);
        let node = &mut self.view.nodes[sender];
        let flags = node.flags.without(NodeFlags::NO_FAILOVER).with(reported);
        if flags != node.flags {
            node.flags = flags;
            self.pending.config_changed();
        }
    }

    /// Updates the hostname. A missing extension clears it.
    pub(super) fn apply_hostname(&mut self, sender: NodeIx, hostname: Option<String>) {
        let hostname = hostname.filter(|name| is_hostname(name)).unwrap_or_default();
        if self.view.nodes[sender].hostname != hostname {
            self.view.nodes[sender].hostname = hostname;
            self.pending.config_changed();
        }
    }

    pub(super) fn apply_gossip(&mut self, sender: NodeIx, entries: &[GossipEntry], now: Now) {
        for entry in entries {
            match self.view.nodes.find(entry.id) {
                Some(node) if node == self.view.me => {}
                Some(node) => self.compare(sender, node, entry, now),
                None => self.learn(entry, now),
            }
        }
    }

    fn compare(&mut self, sender: NodeIx, node: NodeIx, entry: &GossipEntry, now: Now) {
        let is_up = !entry.flags.any(DOWN);
        if self.view.nodes[sender].is_primary() && sender != node {
            if record_report(&mut self.view, sender, node, is_up, now) {
                self.fail_if_agreed(node, now);
            }
            if entry.flags.any(NodeFlags::FAIL) && self.myself().replicaof == Some(node) {
                // This replica may have missed the FAIL message, or still reached its primary then.
                self.view.nodes[node].fail_received = Some(now);
            }
        }
        if entry.ping_sent != 0 && self.bus.inquiry.reported(&self.view, node, now) {
            self.ping(node, now);
        }
        let known = &self.view.nodes[node];
        if is_up
            && known.ping_sent.is_none()
            && known.count_failure_reports(now, self.view.options.node_timeout_ms) == 0
        {
            self.record_indirect_pong(node, entry, now);
        }
        // Hot path: compare addresses only for nodes that are down.
        let known = &self.view.nodes[node];
        let moved = || known.ip != entry.ip.as_str() || (known.port, known.bus_port) != (entry.port, entry.bus_port);
        if is_up && known.flags.any(DOWN) && moved() && has_address(entry) {
            self.move_node(node, &entry.ip, (entry.port, entry.bus_port, entry.secondary_port), now);
        }
    }

    /// Postpones the next ping to a node that replies to others.
    fn record_indirect_pong(&mut self, node: NodeIx, entry: &GossipEntry, now: Now) {
        let unix_ms = u64::from(entry.pong_received) * 1000;
        let is_later = self.view.nodes[node].pong_received.is_none_or(|known| known.unix_ms < unix_ms);
        if is_later && unix_ms <= now.unix_ms + CLOCK_TOLERANCE_MS {
            let age = now.unix_ms.saturating_sub(unix_ms);
            self.view.nodes[node].pong_received = Some(Now { unix_ms, mono_ms: now.mono_ms.saturating_sub(age) });
        }
    }

    /// Adds a node by ID, without a handshake: its address may now belong to a node of another cluster.
    fn learn(&mut self, entry: &GossipEntry, now: Now) {
        if !has_address(entry) || self.bus.bans.holds(entry.id, now) {
            return;
        }
        let kept = NodeFlags(entry.flags.0 & (NodeFlags::FAIL.0 | NodeFlags::NO_FAILOVER.0));
        let mut node = Node::new(entry.id, role_of(entry.flags).with(kept));
        node.ip = entry.ip.to_string();
        (node.port, node.bus_port, node.secondary_port) = (entry.port, entry.bus_port, entry.secondary_port);
        node.created = Some(now);
        node.failed_at = node.has_failed().then_some(now);
        match self.view.nodes.insert(node) {
            Ok(ix) => self.bus.links.connect_if_due(&mut self.view, &mut self.pending, ix, now),
            Err(full) => return log::warn!("Ignoring a node learned from gossip: {full}"),
        }
        self.pending.config_changed();
    }
}

fn has_address(entry: &GossipEntry) -> bool {
    !entry.flags.any(NodeFlags::NO_ADDRESS.with(NodeFlags::HANDSHAKE))
        && is_ip_text(&entry.ip)
        && !entry.ip.is_empty()
        && entry.bus_port != 0
}
