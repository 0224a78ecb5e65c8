//! Builds and sends packets.

use super::Bus;
use super::extensions::restrict_extensions;
use super::ports::add_tls_ports;
use crate::nodes::{Node, NodeIx};
use crate::now::Now;
use crate::view::View;
use crate::view::dataset::carries_report;
use crate::wire::{Body, Extensions, Extras, GossipEntry, GossipKind, Header, Ip, MessageFlags, Packet, Terms};
use crate::{Action, LinkId};
use coreslot_base::limits::MAX_PFAIL_PER_PACKET;
use coreslot_contract::publications::{Publications, Published};
use coreslot_contract::topology::NodeFlags;
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::Rng;
use std::sync::Arc;

/// Each gossip packet describes a tenth of the nodes, so that failure reports spread within two node timeouts. Source: Redis 7.0
/// `clusterSendPing`.
const GOSSIP_DIVISOR: usize = 10;
const MIN_GOSSIP_ENTRIES: usize = 3;

impl View {
    /// Builds a packet. A replica advertises its primary's epoch and claimed slots.
    pub fn packet(&self, body: Body) -> Packet {
        let (myself, options) = (self.myself(), self.options());
        let owner = myself.replicaof().unwrap_or(self.me());
        // A vote request also lists the slots that are still assigned to the primary although it no longer claims them, because
        // voters must check every slot that the winner would take.
        let asks_for_votes = matches!(body, Body::AuthRequest) && owner != self.me();
        let mut slots = if asks_for_votes { Box::new(*self.slots.bits(owner)) } else { self.slots.claimed_bits(owner) };
        if owner == self.me() && (matches!(body, Body::AuthRequest) || body.poll_text().is_some()) {
            // Another claim to a slot that has just arrived is no sign of a failover, and must not keep this node from defending it.
            for (slot, _) in self.slots.arrivals() {
                slots[slot.index() / 8] &= !(1 << (slot.index() % 8));
            }
        }
        let paused = self.own.reports_pause && self.replication.writes_paused;
        let header = Header {
            sender: myself.id,
            flags: myself.flags(),
            port: myself.port,
            secondary_port: self.portable_secondary_port(myself),
            bus_port: myself.bus_port,
            ip: options.announce_ip.clone().unwrap_or_default(),
            current_epoch: self.epochs().current(),
            config_epoch: self.nodes[owner].config_epoch(),
            offset: self.reported_offset(),
            slots,
            replicaof: myself.replicaof().map(|primary| self.nodes[primary].id),
            down: self.state.down().is_some(),
            message_flags: MessageFlags { extensions: true, batches: true, paused, force_ack: self.own.force_ack },
            extras: Some(Extras {
                secondary_port: myself.secondary_port,
                core_ports: myself.core_ports,
                zone: myself.zone,
                terms: self.terms(),
                stamp: if carries_report(&body) { self.report().encode() } else { 0 },
            }),
        };
        Packet { header, body }
    }

    pub fn terms(&self) -> Terms {
        Terms {
            lease_ms: self.options().lease_ms() as u32,
            is_strict: self.own.is_strict,
            lapses: self.own.lapses,
            is_eligible: self.is_eligible(),
            is_fenced: self.is_fenced(),
            is_freshest: self.own.may_lead,
            is_candidate: self.own.is_candidate,
            has_arrivals: self.slots.arrivals().next().is_some(),
            confirms: true,
            has_stream: self.has_stream(),
            spreads_replicas: true,
            reads_layouts: true,
        }
    }

    fn links_to(&self, wanted: impl Fn(&Node) -> bool) -> Vec<LinkId> {
        let nodes = self.nodes.iter().filter(|(_, node)| wanted(node) && !node.is_in_handshake());
        nodes.filter_map(|(_, node)| Some(node.link?.id)).collect()
    }
}

impl Bus {
    /// Sends one shared packet over `links`. Gossip is adapted to each peer.
    pub fn send(&mut self, view: &mut View, links: &[LinkId], mut packet: Packet) {
        if let Some(member) = view.as_member() {
            member.put(&mut packet.header);
        }
        let shared = Arc::new(packet);
        for &link in links {
            let mut packet = shared.clone();
            shared.body.count(|kind| self.stats.sent.count(kind));
            if let Body::Gossip { kind, .. } = shared.body {
                self.links.count_ping(view, link, kind);
                let peer = self.links.node(link).map(|peer| &view.nodes[peer]);
                add_tls_ports(view, peer, kind, &mut packet);
                restrict_extensions(view, peer, self.links.takes_extensions(link), &mut packet);
            }
            view.pending.outgoing.push(Action::Send(link, packet));
        }
    }

    pub fn send_to(&mut self, view: &mut View, node: NodeIx, body: Body) {
        if let Some(link) = view.nodes[node].link {
            self.send(view, &[link.id], view.packet(body));
        }
    }

    pub fn broadcast(&mut self, view: &mut View, packet: Packet) {
        self.send(view, &view.links_to(|_| true), packet);
    }

    pub fn broadcast_primaries_first(&mut self, view: &mut View, packet: Packet) {
        let links = [view.links_to(Node::is_primary), view.links_to(|node| !node.is_primary())].concat();
        self.send(view, &links, packet);
    }

    /// Pings a connected node and starts its timeout.
    pub fn ping(&mut self, view: &mut View, node: NodeIx, now: Now) {
        if let Some(link) = view.nodes[node].link {
            view.nodes[node].ping_sent = Some(now);
            self.send_gossip(view, &[link.id], GossipKind::Ping, Some(node));
        }
    }

    /// Pings a node without restarting a running timeout.
    pub fn ping_again(&mut self, view: &mut View, node: NodeIx, now: Now) {
        self.ping(view, node, view.nodes[node].ping_sent.unwrap_or(now));
    }

    pub fn ping_if_idle(&mut self, view: &mut View, node: NodeIx, now: Now) {
        if view.is_idle(node) {
            self.ping(view, node, now);
        }
    }

    /// Sends one shared gossip packet to all nodes that match `wanted`, without starting timeouts.
    pub fn gossip_with(&mut self, view: &mut View, kind: GossipKind, wanted: impl Fn(&Node) -> bool) {
        let links = view.links_to(wanted);
        if !links.is_empty() {
            self.send_gossip(view, &links, kind, None);
        }
    }

    /// Sends gossip about `suspects` only.
    pub(super) fn send_reports(&mut self, view: &mut View, suspects: &[NodeIx], to: &[NodeIx]) {
        let entries = suspects.iter().take(MAX_PFAIL_PER_PACKET).map(|ix| entry_of(view, &view.nodes[*ix])).collect();
        let links: Vec<LinkId> = to.iter().filter_map(|ix| Some(view.nodes[*ix].link?.id)).collect();
        self.send(view, &links, self.gossip(view, GossipKind::Pong, entries));
    }

    pub fn send_lease(&mut self, view: &mut View, links: &[LinkId], kind: GossipKind, stamp: u64) {
        let packet = self.gossip(view, kind, Vec::new());
        self.send(view, links, if stamp == 0 { packet } else { packet.stamped(stamp) });
    }

    /// Sends a gossip packet without entries.
    pub fn send_header(&mut self, view: &mut View, links: &[LinkId], kind: GossipKind) {
        if !links.is_empty() {
            self.send(view, links, self.gossip(view, kind, Vec::new()));
        }
    }

    fn gossip(&self, view: &View, kind: GossipKind, entries: Vec<GossipEntry>) -> Packet {
        let myself = view.myself();
        let extensions = Box::new(Extensions {
            hostname: Some(myself.hostname.clone()).filter(|name| !name.is_empty()),
            shard: Some(myself.shard_id()),
            attributes: myself.attributes.clone(),
            layout: myself.layout.clone(),
            forgotten: self.bans.announced().to_vec(),
        });
        view.packet(Body::Gossip { kind, entries, extensions })
    }

    /// Sends gossip about the nodes that are marked PFAIL or are *overdue* (late in answering a ping), plus a random sample of
    /// the others. The sample is drawn from a shuffled list (`deck`), which is cheap and covers all nodes evenly.
    pub fn send_gossip(&mut self, view: &mut View, links: &[LinkId], kind: GossipKind, to: Option<NodeIx>) {
        let known = view.nodes.len();
        let wanted = (known / GOSSIP_DIVISOR).max(MIN_GOSSIP_ENTRIES).min(known.saturating_sub(2));
        let wanted = if self.omits_sample { 0 } else { wanted };
        let mut suspects = self.detector.suspects(view);
        suspects.extend(self.inquiry.overdue(view));
        let mut entries = Vec::with_capacity(wanted + suspects.len());
        if self.deck.len() < wanted {
            let all = view.nodes.iter().map(|(ix, _)| ix).collect();
            self.deck = choose(&mut self.random, all, known);
        }
        while entries.len() < wanted
            && let Some(ix) = self.deck.pop()
        {
            if Some(ix) != to && should_gossip(view, ix) {
                // Clear `ping_sent`, because receivers treat a nonzero value as a report that the node is overdue.
                entries.push(GossipEntry { ping_sent: 0, ..entry_of(view, &view.nodes[ix]) });
            }
        }
        let suspects =
            choose(&mut self.random, suspects, MAX_PFAIL_PER_PACKET).into_iter().filter(|ix| Some(*ix) != to);
        entries.extend(suspects.map(|ix| entry_of(view, &view.nodes[ix])));
        self.send(view, links, self.gossip(view, kind, entries));
    }

    /// Forwards PUBLISH and SPUBLISH. Each packet has a 2256-byte header, so peers that support batches get many messages in one
    /// packet.
    pub fn publish(&mut self, view: &mut View, batch: &Publications) {
        let primary = view.myself().replicaof().unwrap_or(view.me());
        let messages: Vec<Published<'_>> = batch.iter().collect();
        for run in messages.chunk_by(|one, next| one.sharded == next.sharded) {
            let mut links = [Vec::new(), Vec::new()];
            for (ix, node) in view.nodes.iter().filter(|(_, node)| !node.is_in_handshake()) {
                if let Some(link) = node.link.filter(|_| !run[0].sharded || node.replicaof().unwrap_or(ix) == primary) {
                    links[usize::from(link.takes_batches && run.len() > 1)].push(link.id);
                }
            }
            let [singly, batched] = links;
            if !batched.is_empty() {
                self.send(view, &batched, view.packet(Body::PublishBatch(run.iter().copied().collect())));
            }
            for &Published { sharded, channel, message } in run.iter().take_while(|_| !singly.is_empty()) {
                let body = Body::Publish { sharded, channel: channel.into(), message: message.into() };
                self.send(view, &singly, view.packet(body));
            }
        }
    }
}

fn should_gossip(view: &View, ix: NodeIx) -> bool {
    view.nodes.get(ix).is_some_and(|node| {
        let is_other = !node.is_myself() && !node.is_in_handshake() && (node.has_failed() || !node.has_no_address());
        is_other && !node.is_suspected() && (node.link.is_some() || view.slots.count(ix) > 0)
    })
}

/// Returns a uniform sample of at most `count` nodes.
pub fn choose(random: &mut Xoshiro256PlusPlus, mut nodes: Vec<NodeIx>, count: usize) -> Vec<NodeIx> {
    for index in 0..count.min(nodes.len()) {
        let other = index + random_index(random, nodes.len() - index);
        nodes.swap(index, other);
    }
    nodes.truncate(count);
    nodes
}

pub fn random_index(random: &mut Xoshiro256PlusPlus, bound: usize) -> usize {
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
        flags: node.flags().without(NodeFlags::MEET),
        secondary_port: view.portable_secondary_port(node),
    }
}
