//! What this node hears: who says it, and to whom in here it is of interest.

use super::links::Peer;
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
            Body::AuthAck => self.auth_granted(sender?, heard.header, heard.now),
            Body::Update { config_epoch, node, slots } => {
                sender?;
                return self.hear_update(node, config_epoch, &slots);
            }
            Body::ManualFailoverStart => {
                let replica = sender.filter(|sender| self.nodes[*sender].replicaof == Some(self.me))?;
                self.manual_failover_requested(replica, heard.header, heard.now);
            }
            Body::OpenSlots(open) => {
                let primary = sender.filter(|sender| self.myself().replicaof == Some(*sender))?;
                self.inherit(open, heard.header);
                if heard.header.replicaof.is_none() {
                    self.note_slots(primary, heard.header);
                }
                self.confirm_briefing(heard.link, heard.header);
            }
            Body::OpenSlotsKnown => {
                let replica = sender.filter(|sender| self.nodes[*sender].replicaof == Some(self.me))?;
                self.briefing_confirmed(replica, heard.header);
            }
            Body::TakeOver => {
                let primary = sender.filter(|sender| self.myself().replicaof == Some(*sender))?;
                self.take_over_on_request(primary, heard.now);
            }
            Body::StepDown => {
                let primary = sender.filter(|sender| self.myself().replicaof == Some(*sender))?;
                self.primary_steps_down(primary, heard.now);
            }
            Body::ContactRequest(node) => {
                sender?;
                self.contact_requested(heard.link, node);
            }
            Body::ContactReply(node, contact) => {
                self.contact_replied(sender?, self.nodes.find(node)?, contact, heard.now)
            }
        }
        Some(())
    }

    /// Returns who sends: a node that is known by name, or `Some(None)`, somebody not known. Where a link leads to a node,
    /// nobody else can speak over it; where another node made it, the packet tells who.
    fn sender(&mut self, heard: &Heard<'_>) -> Option<Option<NodeIx>> {
        let named = self.nodes.find(heard.header.sender);
        match self.bus.links.peer(heard.link)? {
            Peer::Outbound(node) if self.nodes[*node].is_in_handshake() => Some(None),
            Peer::Outbound(node) if named == Some(*node) => Some(named),
            Peer::Outbound(node) => {
                self.lose_address(*node);
                None
            }
            Peer::Probe => None,
            Peer::Inbound { .. } => {
                let known = named.filter(|node| *node != self.me && !self.nodes[*node].is_in_handshake());
                if let Some(node) = known {
                    self.claim_inbound(heard.link, node, heard.now);
                }
                Some(known)
            }
        }
    }

    /// Somebody else answers where a node was: its address is not known any more.
    fn lose_address(&mut self, node: NodeIx) {
        log::info!("Node {} is no longer at its address: another node answers there.", self.nodes[node].label());
        self.disconnect(node);
        let entry = &mut self.nodes[node];
        entry.flags = entry.flags.with(NodeFlags::NO_ADDRESS);
        entry.ip.clear();
        if entry.hostname.is_empty() {
            (entry.port, entry.bus_port, entry.secondary_port) = (0, 0, 0);
        }
        self.config_changed();
    }

    /// Learns what every packet of a known node tells.
    fn note_sender(&mut self, sender: NodeIx, heard: &Heard<'_>) {
        let header = heard.header;
        self.bus.last_heard = Some(heard.now);
        let node = &mut self.nodes[sender];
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
        if header.current_epoch > self.epochs.current {
            self.epochs.current = header.current_epoch;
            // Nothing was promised in it: a vote or a candidacy is saved by itself.
            self.later.write = true;
        }
        if is_newer && header.replicaof.is_none() {
            // What it has let go of must never go by its new epoch.
            self.slots.disclaim_others(sender, &header.slots);
        }
        if is_newer || has_new_port {
            self.config_changed();
        }
        self.note_terms(sender, header);
        if !was_foreign && self.nodes[sender].is_foreign() {
            self.announce_tls_port(sender);
        }
        if self.myself().replicaof == Some(sender) {
            self.heard_of_primary(header, heard.now);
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
                None => self.answer(link, sender),
            }
        }
        let mut is_fresh = false;
        if let Some(Peer::Outbound(node)) = self.bus.links.peer(link) {
            let node = *node;
            if self.nodes[node].is_in_handshake() {
                sender = self.finish_handshake(node, link, header, heard.ip, now);
                self.note_sender(sender?, heard);
            }
            if kind == GossipKind::Pong {
                is_fresh = self.answered(node, header, now);
                let takes_batches = header.extras.is_some() && header.message_flags.batches;
                self.nodes[node].link.iter_mut().for_each(|link| link.takes_batches = takes_batches);
                self.note_primary_offset(node, header.offset);
                self.lease_granted(node, stamp, now);
            }
        }
        let Some(sender) = sender else { return (kind == GossipKind::Meet).then_some(()) };
        if kind == GossipKind::Ping {
            self.update_address(sender, link, header, heard.ip, now);
        }
        self.note_flags(sender, header);
        let may_be_old = self.may_be_of_an_older_epoch(sender, header)
            || self.may_be_older_than_demotion(sender, header)
            || self.may_be_older_than_grant(sender, header);
        if is_fresh || !may_be_old {
            self.note_role(sender, header);
            self.note_slots(sender, header);
            self.resolve_epoch_collision(sender, header, now);
            if is_fresh {
                self.settle_arrivals(sender, header, now);
                self.handover_answered(sender);
                self.strays_answered(sender);
            }
        } else if self.is_idle(sender) {
            // Its turn to be asked could be long to come.
            self.ping(sender, now);
        }
        self.learn_of_others(sender, entries, now);
        self.note_hostname(sender, hostname);
        Some(())
    }
}
