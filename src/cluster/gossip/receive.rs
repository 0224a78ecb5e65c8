//! What this node hears: who says it, and to whom in here it is of interest.

use super::claims::{may_be_of_an_older_epoch, may_be_older_than_demotion};
use super::failure::answered;
use super::links::Peer;
use crate::cluster::migration::handover::Event;
use crate::cluster::nodes::{CrashEvidence, NodeIx};
use crate::cluster::now::Now;
use crate::cluster::stats::MessageKind;
use crate::cluster::wire::{Body, Extras, GossipEntry, GossipKind, Header, Packet};
use crate::cluster::{Action, Cluster, LinkId};
use crate::contract::publications::Published;
use crate::contract::topology::NodeFlags;

/// One packet on its way through.
pub(super) struct Heard<'p> {
    pub link: LinkId,
    /// The address of the link's other end.
    pub ip: &'p str,
    pub header: &'p Header,
    pub now: Now,
}

impl Cluster {
    /// A packet came over a link whose other end has address `ip`.
    pub fn received(&mut self, link: LinkId, packet: Packet, ip: &str, now: Now) -> Vec<Action> {
        self.notice_stop(now);
        let kind = packet.body.kind();
        packet.body.count(|kind| self.stats.received.count(kind));
        let Packet { header, body } = packet;
        let is_dropped = self.bus.dropped_kind == Some(kind);
        if is_dropped || self.hear(&Heard { link, ip, header: &header, now }, body).is_none() {
            self.stats.ignored += 1;
        }
        self.failover_step(now);
        self.settle(now)
    }

    /// A packet came that makes no sense: counted, by its kind if it tells that, and dropped.
    pub fn malformed(&mut self, kind: Option<MessageKind>) {
        if let Some(kind) = kind {
            self.stats.received.count(kind);
        }
        self.stats.ignored += 1;
    }

    /// `None`: the packet was of no use.
    fn hear(&mut self, heard: &Heard<'_>, body: Body) -> Option<()> {
        let sender = self.sender(heard)?;
        if let Some(sender) = sender {
            self.note_sender(sender, heard);
        }
        let primary = sender.filter(|sender| self.myself().replicaof == Some(*sender));
        let replica = sender.filter(|sender| self.view.nodes[*sender].replicaof == Some(self.view.me));
        match body {
            Body::Gossip { kind, entries, hostname } => {
                return self.hear_gossip(sender, heard, kind, &entries, hostname);
            }
            Body::Fail(failed) => self.fail_received(sender?, failed, heard.now),
            Body::Publish { sharded, channel, message } => {
                sender?;
                let published = Published { sharded, channel: &channel, message: &message };
                self.pending.outgoing.push(Action::Deliver([published].into_iter().collect()));
            }
            Body::PublishBatch(batch) => {
                sender?;
                self.pending.outgoing.push(Action::Deliver(batch));
            }
            Body::AuthRequest => self.auth_requested(sender?, heard.header, heard.now),
            Body::AuthAck => {
                self.failover.election.record_vote(&self.view, sender?, heard.header.current_epoch);
                if self.failover.election.asks_for_votes() {
                    self.stand_for_election(heard.now);
                }
            }
            Body::Update { config_epoch, node, slots } => {
                sender?;
                return self.hear_update(node, config_epoch, &slots);
            }
            Body::ManualFailoverStart => {
                let replica = replica?;
                if self.myself().is_primary() && !self.hands_over() {
                    self.failover.manual.accept(&mut self.view, &mut self.pending, replica, heard.now);
                }
            }
            Body::OpenSlots(open) => {
                let primary = primary?;
                self.migration.inherited.update(&self.view, open, heard.header);
                if heard.header.replicaof.is_none() {
                    self.note_slots(primary, heard.header);
                }
                self.confirm_briefing(heard.link, heard.header);
            }
            Body::OpenSlotsKnown => self.briefing_confirmed(replica?, heard.header),
            Body::TakeOver => self.take_over_on_request(primary?, heard.now),
            Body::StepDown => self.primary_steps_down(primary?, heard.now),
            Body::ContactRequest(node) => {
                sender?;
                self.contact_requested(heard.link, node);
            }
            Body::ContactReply(node, contact) => {
                self.contact_replied(sender?, self.view.nodes.find(node)?, contact, heard.now)
            }
        }
        Some(())
    }

    /// Returns who sends: a node that is known by name, or `Some(None)`, somebody not known. Where a link leads to a node,
    /// nobody else can speak over it; where another node made it, the packet tells who.
    fn sender(&mut self, heard: &Heard<'_>) -> Option<Option<NodeIx>> {
        let named = self.view.nodes.find(heard.header.sender);
        match self.bus.links.peer(heard.link)? {
            Peer::Outbound(node) if self.view.nodes[*node].is_in_handshake() => Some(None),
            Peer::Outbound(node) if named == Some(*node) => Some(named),
            Peer::Outbound(node) => {
                self.lose_address(*node);
                None
            }
            Peer::Probe => None,
            Peer::Inbound { .. } => {
                let known = named.filter(|node| *node != self.view.me && !self.view.nodes[*node].is_in_handshake());
                if let Some(node) = known
                    && self.bus.links.identify(&mut self.view, &mut self.pending, heard.link, node, heard.now)
                {
                    self.ask_again(node, heard.now);
                }
                Some(known)
            }
        }
    }

    /// Somebody else answers where a node was: its address is not known any more.
    fn lose_address(&mut self, node: NodeIx) {
        log::info!("Node {} is no longer at its address: another node answers there.", self.view.nodes[node]);
        self.bus.links.disconnect(&mut self.view, &mut self.pending, node);
        let entry = &mut self.view.nodes[node];
        entry.flags = entry.flags.with(NodeFlags::NO_ADDRESS);
        entry.ip.clear();
        if entry.hostname.is_empty() {
            (entry.port, entry.bus_port, entry.secondary_port) = (0, 0, 0);
        }
        self.pending.config_changed();
    }

    /// Learns what every packet of a known node tells.
    fn note_sender(&mut self, sender: NodeIx, heard: &Heard<'_>) {
        let header = heard.header;
        self.bus.inquiry.packet_received(heard.now);
        let node = &mut self.view.nodes[sender];
        let was_foreign = node.is_foreign();
        node.data_received = Some(heard.now);
        (node.crash, node.reports_down) = (CrashEvidence::default(), header.down);
        node.replication_offset = header.offset;
        let is_newer = node.learn_epoch(header.config_epoch);
        // nodes.conf does not have this port, and the node is where it was.
        let secondary_port = header.announced_secondary_port();
        let has_new_port = std::mem::replace(&mut node.secondary_port, secondary_port) != secondary_port;
        let Extras { core_ports, zone, .. } = header.extras.unwrap_or_default();
        self.pending.publish |= (node.core_ports, node.zone) != (core_ports, zone);
        (node.core_ports, node.zone) = (core_ports, zone);
        if header.current_epoch > self.view.epochs.current {
            self.view.epochs.current = header.current_epoch;
            // Nothing was promised in it: a vote or a candidacy is saved by itself.
            self.pending.write_later = true;
        }
        if is_newer && header.replicaof.is_none() {
            // What it has let go of must never go by its new epoch.
            self.view.slots.disclaim_others(sender, &header.slots);
        }
        if is_newer || has_new_port {
            self.pending.config_changed();
        }
        self.view.nodes[sender].lease.terms = header.extras.map(|extras| extras.terms);
        self.failover.voter.release_ballots(header);
        self.lease.adopt_strictness(&self.view, sender);
        // Redis and Valkey learn the TLS port only from a PING; see `ports.rs`.
        let has_tls_port = !self.view.options.tls_cluster && self.myself().secondary_port != 0;
        let node = &self.view.nodes[sender];
        if let Some(link) = node.link.filter(|_| has_tls_port && !was_foreign && node.is_foreign()) {
            self.send_gossip_to(link.id, GossipKind::Ping, Some(sender));
        }
        let is_paused_primary = self.myself().replicaof == Some(sender) && header.message_flags.paused;
        if is_paused_primary && self.failover.manual.primary_paused(header.offset, self.view.replication.offset) {
            self.stand_for_election(heard.now);
        }
    }

    fn hear_gossip(
        &mut self,
        mut sender: Option<NodeIx>,
        heard: &Heard<'_>,
        kind: GossipKind,
        entries: &[GossipEntry],
        hostname: Option<String>,
    ) -> Option<()> {
        let (link, header, now) = (heard.link, heard.header, heard.now);
        let stamp = header.extras.map_or(0, |extras| extras.stamp);
        if kind != GossipKind::Pong {
            let met = kind == GossipKind::Meet;
            // The address in nodes.conf may be that of a previous container.
            let is_first_peer = sender.is_some() && !std::mem::replace(&mut self.bus.has_confirmed_address, true);
            self.learn_own_address(link, met || is_first_peer);
            if met && sender.is_none() && header.sender != self.my_id() {
                self.met(header, heard.ip, now);
            }
            // A stranger is answered too: it may know this node from others, who have yet to tell of it.
            match sender.filter(|_| stamp != 0) {
                Some(primary) => self.grant_lease(primary, link, header, now),
                None => self.send_gossip_to(link, GossipKind::Pong, sender),
            }
        }
        let mut is_fresh = false;
        if let Some(Peer::Outbound(node)) = self.bus.links.peer(link) {
            let node = *node;
            if self.view.nodes[node].is_in_handshake() {
                sender = self.finish_handshake(node, link, header, heard.ip, now);
                self.note_sender(sender?, heard);
            }
            if kind == GossipKind::Pong {
                let was_fenced = self.view.is_fenced();
                is_fresh = answered(&mut self.view, &mut self.pending, node, header, now);
                if was_fenced && !self.view.is_fenced() {
                    self.failover.fence.begin_unfencing(self.view.nodes[node].id, self.bus.links.last_ping(), now);
                }
                let takes_batches = header.extras.is_some() && header.message_flags.batches;
                self.view.nodes[node].link.iter_mut().for_each(|link| link.takes_batches = takes_batches);
                self.bus.lag.note_primary_offset(&self.view, node, header.offset);
                self.lease.record_grant(&mut self.view, &mut self.pending, node, stamp, now);
            }
        }
        let Some(sender) = sender else { return (kind == GossipKind::Meet).then_some(()) };
        if kind == GossipKind::Ping {
            self.update_address(sender, link, header, heard.ip, now);
        }
        self.note_flags(sender, header);
        let may_be_old = may_be_of_an_older_epoch(&self.view, sender, header)
            || may_be_older_than_demotion(&self.view, sender, header)
            || self.migration.handover.may_be_older_than_grant(&self.view, sender, header);
        if is_fresh || !may_be_old {
            self.note_role(sender, header);
            self.note_slots(sender, header);
            self.resolve_epoch_collision(sender, header, now);
            if is_fresh {
                self.settle_arrivals(sender, header, now);
                self.handover_event(Event::Replied(sender));
                self.migration.strays.owner_replied(&self.view, &mut self.pending, sender);
            }
        } else if self.view.is_idle(sender) {
            // Its turn to be asked could be long to come.
            self.ping(sender, now);
        }
        self.learn_of_others(sender, entries, now);
        self.note_hostname(sender, hostname);
        Some(())
    }
}
