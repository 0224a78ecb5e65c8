//! Identifies the sender of each packet and routes the packet to the subsystems.

use super::claims::{may_predate_demotion, may_predate_promotion};
use super::failure::record_pong;
use super::links::Peer;
use crate::cluster::migration::handover::Event;
use crate::cluster::nodes::{CrashEvidence, NodeIx};
use crate::cluster::now::Now;
use crate::cluster::stats::MessageKind;
use crate::cluster::wire::{Body, Extensions, Extras, GossipEntry, GossipKind, Header, Packet};
use crate::cluster::{Action, Cluster, LinkId};
use crate::contract::publications::Published;
use crate::contract::topology::NodeFlags;

pub(super) struct Incoming<'p> {
    pub link: LinkId,
    pub ip: &'p str,
    pub header: &'p Header,
    pub now: Now,
}

impl Cluster {
    /// Handles a packet from the remote address `ip`.
    pub fn received(&mut self, link: LinkId, packet: Packet, ip: &str, now: Now) -> Vec<Action> {
        self.check_suspension(now);
        let kind = packet.body.kind();
        packet.body.count(|kind| self.stats.received.count(kind));
        let Packet { header, body } = packet;
        let is_dropped = self.bus.dropped_kind == Some(kind);
        if is_dropped || self.dispatch(&Incoming { link, ip, header: &header, now }, body).is_none() {
            self.stats.ignored += 1;
        }
        self.failover_step(now);
        self.settle(now)
    }

    /// Counts a malformed packet.
    pub fn malformed(&mut self, kind: Option<MessageKind>) {
        if let Some(kind) = kind {
            self.stats.received.count(kind);
        }
        self.stats.ignored += 1;
    }

    /// Returns `None` if the packet is ignored.
    fn dispatch(&mut self, incoming: &Incoming<'_>, body: Body) -> Option<()> {
        let sender = self.sender(incoming)?;
        if let Some(sender) = sender {
            self.apply_header(sender, incoming);
        }
        let primary = sender.filter(|sender| self.myself().replicaof == Some(*sender));
        let replica = sender.filter(|sender| self.view.nodes[*sender].replicaof == Some(self.view.me));
        match body {
            Body::Gossip { kind, entries, extensions } => {
                if let Some(sender) = sender {
                    self.learn_dialect(sender, incoming.header, &extensions);
                }
                return self.handle_gossip(sender, incoming, kind, &entries, *extensions);
            }
            Body::Fail(failed) => self.fail_received(sender?, failed, incoming.now),
            Body::Publish { sharded, channel, message } => {
                sender?;
                let published = Published { sharded, channel: &channel, message: &message };
                self.pending.outgoing.push(Action::Deliver([published].into_iter().collect()));
            }
            Body::PublishBatch(batch) => {
                sender?;
                self.pending.outgoing.push(Action::Deliver(batch));
            }
            Body::AuthRequest => self.auth_requested(sender?, incoming.header, incoming.now),
            Body::AuthAck => {
                self.failover.election.record_vote(&self.view, sender?, incoming.header.current_epoch);
                if self.failover.election.is_requesting() {
                    self.run_election(incoming.now);
                }
            }
            Body::Update { config_epoch, node, slots } => {
                sender?;
                return self.handle_update(node, config_epoch, &slots);
            }
            Body::ManualFailoverStart => {
                let replica = replica?;
                if self.myself().is_primary() && !self.hands_over() {
                    self.failover.manual.accept(&mut self.view, &mut self.pending, replica, incoming.now);
                }
            }
            Body::OpenSlots(open) => {
                let primary = primary?;
                let imports = self.migration.inherited.per_key_imports();
                self.migration.inherited.update(&self.view, open, incoming.header);
                self.pending.publish |= imports != self.migration.inherited.per_key_imports();
                if incoming.header.replicaof.is_none() {
                    self.apply_slots(primary, incoming.header);
                }
                self.confirm_sync(incoming.link, incoming.header);
            }
            Body::OpenSlotsKnown => self.sync_confirmed(replica?, incoming.header),
            Body::TakeOver => self.take_over_on_request(primary?, incoming.now),
            Body::StepDown => self.primary_steps_down(primary?, incoming.now),
            Body::ContactRequest(node) => {
                sender?;
                self.contact_requested(incoming.link, node);
            }
            Body::ContactReply(node, contact) => {
                self.contact_replied(sender?, self.view.nodes.find(node)?, contact, incoming.now)
            }
        }
        Some(())
    }

    /// Identifies the sender. Returns `Some(None)` if it is unknown, and `None` to drop the packet.
    fn sender(&mut self, incoming: &Incoming<'_>) -> Option<Option<NodeIx>> {
        let named = self.view.nodes.find(incoming.header.sender);
        match self.bus.links.peer(incoming.link)? {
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
                    && self.bus.links.identify(&mut self.view, &mut self.pending, incoming.link, node, incoming.now)
                {
                    self.ping_again(node, incoming.now);
                }
                Some(known)
            }
        }
    }

    /// Clears an address at which a different node replies.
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

    /// Applies the header fields common to all packets.
    fn apply_header(&mut self, sender: NodeIx, incoming: &Incoming<'_>) {
        let header = incoming.header;
        self.bus.inquiry.packet_received(incoming.now);
        let node = &mut self.view.nodes[sender];
        let was_foreign = node.is_foreign();
        node.data_received = Some(incoming.now);
        (node.crash, node.reports_down) = (CrashEvidence::default(), header.down);
        node.replication_offset = header.offset;
        let is_newer = node.learn_epoch(header.config_epoch);
        // nodes.conf omits this port, so a change does not mean that the node moved.
        let secondary_port = header.announced_secondary_port();
        let has_new_port = std::mem::replace(&mut node.secondary_port, secondary_port) != secondary_port;
        let Extras { core_ports, zone, .. } = header.extras.unwrap_or_default();
        self.pending.publish |= (node.core_ports, node.zone) != (core_ports, zone);
        (node.core_ports, node.zone) = (core_ports, zone);
        if header.current_epoch > self.view.epochs.current {
            self.view.epochs.current = header.current_epoch;
            // No fsync is needed: votes and candidacies are persisted separately.
            self.pending.write_later = true;
        }
        if is_newer && header.replicaof.is_none() {
            // Slots that it has released must not be advertised under its new epoch.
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
            self.send_gossip(link.id, GossipKind::Ping, Some(sender));
        }
        let is_paused_primary = self.myself().replicaof == Some(sender) && header.message_flags.paused;
        if is_paused_primary && self.failover.manual.primary_paused(header.offset, self.view.replication.offset) {
            self.run_election(incoming.now);
        }
    }

    fn handle_gossip(
        &mut self,
        mut sender: Option<NodeIx>,
        incoming: &Incoming<'_>,
        kind: GossipKind,
        entries: &[GossipEntry],
        extensions: Extensions,
    ) -> Option<()> {
        let (link, header, now) = (incoming.link, incoming.header, incoming.now);
        let stamp = header.extras.map_or(0, |extras| extras.stamp);
        if kind != GossipKind::Pong {
            let met = kind == GossipKind::Meet;
            // The address in nodes.conf may be that of a previous container.
            let is_first_peer = sender.is_some() && !std::mem::replace(&mut self.bus.has_confirmed_address, true);
            self.learn_own_address(link, met || is_first_peer);
            if met && sender.is_none() && header.sender != self.my_id() {
                self.met(header, incoming.ip, now);
            }
            // Reply to unknown senders too: gossip about them may not have arrived yet.
            match sender.filter(|_| stamp != 0) {
                Some(primary) => self.grant_lease(primary, link, header, now),
                None => self.send_gossip(link, GossipKind::Pong, sender),
            }
        }
        let mut is_fresh = false;
        if let Some(Peer::Outbound(node)) = self.bus.links.peer(link) {
            let node = *node;
            if self.view.nodes[node].is_in_handshake() {
                sender = self.finish_handshake(node, link, header, incoming.ip, now);
                self.apply_header(sender?, incoming);
                self.learn_dialect(sender?, header, &extensions);
            }
            if kind == GossipKind::Pong {
                let was_fenced = self.view.is_fenced();
                is_fresh = record_pong(&mut self.view, &mut self.pending, node, header, now);
                if was_fenced && !self.view.is_fenced() {
                    self.failover.fence.begin_unfencing(self.view.nodes[node].id, self.bus.links.last_ping(), now);
                }
                let takes_batches = header.extras.is_some() && header.message_flags.batches;
                self.view.nodes[node].link.iter_mut().for_each(|link| link.takes_batches = takes_batches);
                self.bus.lag.record_offset(&self.view, node, header.offset);
                self.lease.record_grant(&mut self.view, &mut self.pending, node, stamp, now);
            }
        }
        let Some(sender) = sender else { return (kind == GossipKind::Meet).then_some(()) };
        if kind == GossipKind::Ping {
            self.update_address(sender, link, header, incoming.ip, now);
        }
        self.apply_flags(sender, header);
        let may_be_old = may_predate_promotion(&self.view, sender, header)
            || may_predate_demotion(&self.view, sender, header)
            || self.migration.handover.may_predate_grant(&self.view, sender, header);
        if is_fresh || !may_be_old {
            self.apply_role(sender, header);
            self.apply_slots(sender, header);
            self.resolve_epoch_collision(sender, header, now);
            if is_fresh {
                self.settle_arrivals(sender, header, now);
                self.handover_event(Event::Replied(sender));
                self.migration.strays.owner_replied(&self.view, &mut self.pending, sender);
            }
        } else if self.view.is_idle(sender) {
            // Request a fresh reply now.
            self.ping(sender, now);
        }
        self.apply_gossip(sender, entries, now);
        self.apply_extensions(sender, link, extensions, now);
        Some(())
    }
}
