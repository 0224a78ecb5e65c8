//! Builds and sends packets.

use crate::base::limits::MAX_SUSPECTS_TOLD;
use crate::cluster::nodes::{Node, NodeIx};
use crate::cluster::now::Now;
use crate::cluster::view::View;
use crate::cluster::wire::{Body, Extras, GossipEntry, GossipKind, Header, Ip, MessageFlags, Packet};
use crate::cluster::{Action, Cluster, LinkId};
use crate::contract::topology::NodeFlags;
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::Rng;
use std::sync::Arc;

/// Gossip covers a tenth of the nodes, so reports spread within two node timeouts. Source: Redis 7.0 `clusterSendPing`.
const GOSSIP_DIVISOR: usize = 10;
const MIN_GOSSIP_ENTRIES: usize = 3;

impl Cluster {
    pub(in crate::cluster) fn packet(&self, body: Body) -> Packet {
        let mut header = self.header();
        if let (Body::AuthRequest, Some(primary)) = (&body, self.myself().replicaof) {
            // Voters must check every slot that the winner would take, including released ones.
            *header.slots = *self.view.slots.bits(primary);
        }
        Packet { header, body }
    }

    /// Builds the header. A replica advertises its primary's epoch and claimed slots.
    fn header(&self) -> Header {
        let (myself, options) = (self.myself(), &self.view.options);
        let owner = myself.replicaof.unwrap_or(self.view.me);
        Header {
            sender: myself.id,
            flags: myself.flags,
            port: myself.port,
            secondary_port: self.view.portable_secondary_port(myself),
            bus_port: myself.bus_port,
            ip: options.announce_ip.clone().unwrap_or_default(),
            current_epoch: self.view.epochs.current,
            config_epoch: self.view.nodes[owner].config_epoch,
            offset: self.view.replication.offset,
            slots: self.view.slots.claimed_bits(owner),
            replicaof: myself.replicaof.map(|primary| self.view.nodes[primary].id),
            down: self.view.state.down().is_some(),
            message_flags: MessageFlags { extensions: true, batches: true, ..self.failover_flags() },
            extras: Some(Extras {
                secondary_port: myself.secondary_port,
                core_ports: myself.core_ports,
                zone: myself.zone,
                terms: self.terms(),
                stamp: 0,
            }),
        }
    }

    pub(in crate::cluster) fn send(&mut self, link: LinkId, packet: Arc<Packet>) {
        packet.body.count(|kind| self.stats.sent.count(kind));
        let packet = self.bus.links.with_tls_ports(&self.view, link, packet);
        let packet = self.bus.links.in_dialect(&self.view, link, packet);
        self.pending.outgoing.push(Action::Send(link, packet));
    }

    pub(in crate::cluster) fn send_to(&mut self, node: NodeIx, body: Body) {
        if let Some(link) = self.view.nodes[node].link {
            let packet = Arc::new(self.packet(body));
            self.send(link.id, packet);
        }
    }

    pub(in crate::cluster) fn broadcast(&mut self, packet: Packet) {
        let packet = Arc::new(packet);
        for link in self.links_to(|node| !node.is_in_handshake()) {
            self.send(link, packet.clone());
        }
    }

    /// Pings a connected node and starts its timeout.
    pub(in crate::cluster) fn ping(&mut self, node: NodeIx, now: Now) {
        if let Some(link) = self.view.nodes[node].link {
            self.view.nodes[node].ping_sent = Some(now);
            self.send_gossip(link.id, GossipKind::Ping, Some(node));
        }
    }

    /// Pings a node without restarting a running timeout.
    pub(in crate::cluster) fn ping_again(&mut self, node: NodeIx, now: Now) {
        self.ping(node, self.view.nodes[node].ping_sent.unwrap_or(now));
    }

    pub(super) fn ping_if_idle(&mut self, node: NodeIx, now: Now) {
        if self.view.is_idle(node) {
            self.ping(node, now);
        }
    }

    /// Sends one shared gossip packet to all nodes that match `wanted`, without starting timeouts.
    pub(in crate::cluster) fn gossip_with(&mut self, kind: GossipKind, wanted: impl Fn(&Node) -> bool) {
        let links = self.links_to(|node| wanted(node) && !node.is_in_handshake());
        if links.is_empty() {
            return;
        }
        let entries = self.gossip_section(None);
        self.send_over(&links, kind, entries);
    }

    /// Sends gossip about `suspects` only.
    pub(super) fn send_reports(&mut self, suspects: &[NodeIx], to: &[NodeIx]) {
        let entries =
            suspects.iter().take(MAX_SUSPECTS_TOLD).map(|ix| entry_of(&self.view, &self.view.nodes[*ix])).collect();
        let links: Vec<LinkId> = to.iter().filter_map(|ix| Some(self.view.nodes[*ix].link?.id)).collect();
        self.send_over(&links, GossipKind::Pong, entries);
    }

    pub(in crate::cluster) fn send_lease(&mut self, links: &[LinkId], kind: GossipKind, stamp: u64) {
        self.send_shared(links, kind, self.gossip(kind, Vec::new()).stamped(stamp));
    }

    fn send_over(&mut self, links: &[LinkId], kind: GossipKind, entries: Vec<GossipEntry>) {
        if !links.is_empty() {
            self.send_shared(links, kind, self.gossip(kind, entries));
        }
    }

    fn send_shared(&mut self, links: &[LinkId], kind: GossipKind, packet: Packet) {
        let packet = Arc::new(packet);
        for link in links {
            self.bus.links.count_ping(&mut self.view, *link, kind);
            self.send(*link, packet.clone());
        }
    }

    fn gossip(&self, kind: GossipKind, entries: Vec<GossipEntry>) -> Packet {
        self.packet(Body::Gossip { kind, entries, extensions: self.extensions() })
    }

    pub(super) fn send_gossip(&mut self, link: LinkId, kind: GossipKind, to: Option<NodeIx>) {
        let entries = self.gossip_section(to);
        self.send_over(&[link], kind, entries);
    }

    /// Selects all suspected and overdue nodes, plus a sample. A shuffled deck makes sampling cheap and fair.
    fn gossip_section(&mut self, to: Option<NodeIx>) -> Vec<GossipEntry> {
        let known = self.view.nodes.len();
        let wanted = (known / GOSSIP_DIVISOR).max(MIN_GOSSIP_ENTRIES).min(known.saturating_sub(2));
        let mut suspects = self.bus.detector.suspects(&self.view);
        suspects.extend(self.bus.inquiry.overdue(&self.view));
        let mut entries = Vec::with_capacity(wanted + suspects.len());
        if self.bus.deck.len() < wanted {
            let all = self.view.nodes.iter().map(|(ix, _)| ix).collect();
            self.bus.deck = choose(&mut self.random, all, known);
        }
        while entries.len() < wanted
            && let Some(ix) = self.bus.deck.pop()
        {
            if Some(ix) != to && should_gossip(&self.view, ix) {
                // Only overdue pings are reported.
                entries.push(GossipEntry { ping_sent: 0, ..entry_of(&self.view, &self.view.nodes[ix]) });
            }
        }
        let suspects = choose(&mut self.random, suspects, MAX_SUSPECTS_TOLD).into_iter().filter(|ix| Some(*ix) != to);
        entries.extend(suspects.map(|ix| entry_of(&self.view, &self.view.nodes[ix])));
        entries
    }

    fn links_to(&self, wanted: impl Fn(&Node) -> bool) -> Vec<LinkId> {
        self.view.nodes.iter().filter(|(_, node)| wanted(node)).filter_map(|(_, node)| Some(node.link?.id)).collect()
    }
}

fn should_gossip(view: &View, ix: NodeIx) -> bool {
    view.nodes.get(ix).is_some_and(|node| {
        let is_other = !node.is_myself() && !node.is_in_handshake() && !node.has_no_address();
        is_other && !node.is_suspected() && (node.link.is_some() || view.slots.count(ix) > 0)
    })
}

/// Returns a uniform sample of at most `count` nodes.
pub fn choose(random: &mut Xoshiro256PlusPlus, mut nodes: Vec<NodeIx>, count: usize) -> Vec<NodeIx> {
    for index in 0..count.min(nodes.len()) {
        let other = index + draw(random, nodes.len() - index);
        nodes.swap(index, other);
    }
    nodes.truncate(count);
    nodes
}

pub fn draw(random: &mut Xoshiro256PlusPlus, bound: usize) -> usize {
    (random.next_u64() % bound.max(1) as u64) as usize
}

fn entry_of(view: &View, node: &Node) -> GossipEntry {
    let seconds = |moment: Option<Now>| moment.map_or(0, |moment| (moment.unix_ms / 1000) as u32);
    GossipEntry {
        id: node.id,
        ping_sent: seconds(node.waiting_since()),
        pong_received: seconds(node.pong_received),
        ip: Ip::from(&node.ip).unwrap_or_default(),
        port: node.port,
        bus_port: node.bus_port,
        flags: node.flags.without(NodeFlags::MEET),
        secondary_port: view.portable_secondary_port(node),
    }
}
