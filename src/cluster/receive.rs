//! Routes received packets to the subsystems.

use super::claims::{Claim, announce_successor, check_conflicts, may_be_reordered, resolve_epoch_collision};
use super::failover::in_sync;
use super::failover::manual::Mode;
use super::gossip::Incoming;
use super::nodes::NodeIx;
use super::now::Now;
use super::stats::MessageKind;
use super::wire::member::Member;
use super::wire::poll::Poll;
use super::wire::{Body, Extensions, GossipEntry, GossipKind, Header, Packet, SlotBits};
use super::{Action, Cluster, LinkId};
use coreslot_contract::publications::Published;
use coreslot_contract::topology::NodeId;

impl Cluster {
    /// Handles a packet from the remote address `ip`.
    pub fn received(&mut self, link: LinkId, packet: Packet, ip: &str, now: Now) -> Vec<Action> {
        self.check_suspension(now);
        let kind = packet.body.kind();
        packet.body.count(|kind| self.bus.stats.received.count(kind));
        let Packet { mut header, body } = packet;
        let member = self.view.is_group().then(|| Member::take(&mut header)).flatten();
        let ip = if header.ip.is_empty() { ip } else { &header.ip };
        let incoming = Incoming { link, ip, header: &header, now };
        let is_dropped = self.dropped_kind == Some(kind) || self.is_of_other_group(member.as_ref(), &incoming);
        if is_dropped || self.dispatch(&incoming, member.as_ref(), body).is_none() {
            self.bus.stats.ignored += 1;
        }
        self.failover_step(now);
        self.settle(now)
    }

    /// Takes the note of the packet that has just been received, and its sender.
    #[doc(hidden)]
    pub fn take_note(&mut self) -> Option<(NodeId, Vec<u8>)> {
        self.note.take()
    }

    /// Counts a malformed packet.
    pub fn malformed(&mut self, kind: Option<MessageKind>) {
        if let Some(kind) = kind {
            self.bus.stats.received.count(kind);
        }
        self.bus.stats.ignored += 1;
    }

    /// Drops all packets of this kind from now on (DEBUG DROP-CLUSTER-PACKET-FILTER).
    pub fn drop_kind(&mut self, kind: Option<MessageKind>) {
        self.dropped_kind = kind;
    }

    /// Passes a packet to the subsystem that handles it. Returns `None` if the packet is ignored.
    fn dispatch(&mut self, incoming: &Incoming<'_>, member: Option<&Member>, body: Body) -> Option<()> {
        let Incoming { link, header, now, .. } = *incoming;
        // All the voters that this node knows may have been replaced while it was down. A node without a group trusts only its peers.
        if let Some(member) = member.filter(|_| self.view.roster().is_some()) {
            self.adopt_roster(member);
        }
        let sender = self.bus.sender(&mut self.view, incoming)?;
        if let Some(sender) = sender {
            self.view.report_received(sender, header, &body);
            self.apply_header(sender, incoming, member);
        }
        if let Body::Gossip { kind, entries, extensions } = body {
            return self.handle_gossip(sender, incoming, member, kind, &entries, *extensions);
        }
        // All other packets need a known sender.
        let sender = sender?;
        if let Some(note) = body.note() {
            self.note = Some((header.sender, note.to_vec()));
            return Some(());
        }
        let Cluster { view, bus, lease, failover, migration, .. } = self;
        if let Some(text) = body.poll_text() {
            failover.poll_received(view, bus, incoming, Poll::parse(text)?);
            return Some(());
        }
        let from_primary = view.myself().replicaof() == Some(sender);
        let from_replica = view.nodes[sender].replicaof() == Some(view.me());
        match body {
            Body::Fail(failed) => bus.fail_received(view, sender, failed, now),
            Body::Publish { sharded, channel, message } => {
                let published = Published { sharded, channel: &channel, message: &message };
                view.pending.outgoing.push(Action::Deliver([published].into_iter().collect()));
            }
            Body::PublishBatch(batch) => view.pending.outgoing.push(Action::Deliver(batch)),
            Body::AuthRequest => failover.auth_requested(view, bus, lease, sender, header, now),
            Body::AuthAck => failover.election.record_vote(view, sender, header.current_epoch),
            Body::Update { config_epoch, node, slots } => {
                self.handle_update(self.view.find_peer(node)?, config_epoch, &slots)?
            }
            Body::ManualFailoverStart if from_replica => {
                if view.myself().is_primary() && view.may_stand(sender) && migration.handover.granted_at().is_none() {
                    failover.manual.accept(view, sender, now);
                }
            }
            Body::OpenSlots(open) if from_primary => {
                migration.inherited.update(view, open, header);
                if header.replicaof.is_none() {
                    self.apply_slots(sender, header);
                }
                self.migration.confirm_sync(&mut self.view, &mut self.bus, link, header);
            }
            Body::OpenSlotsKnown if from_replica => view.sync_confirmed(sender, header),
            Body::TakeOver if from_primary => failover.take_over(view, bus, sender, now),
            Body::StepDown if from_primary || view.is_group() => self.step_up(now),
            Body::ContactRequest(node) => bus.contact_requested(view, link, node),
            Body::ContactReply(node, contact) => {
                bus.contact_replied(view, sender, view.nodes.find(node)?, contact, now)
            }
            // The guards above did not match: each of these packets is valid only from this node's primary, or only from one of
            // its replicas.
            Body::ManualFailoverStart | Body::OpenSlots(_) | Body::OpenSlotsKnown | Body::TakeOver | Body::StepDown => {
                return None;
            }
            Body::Gossip { .. } => unreachable!("handled above"),
        }
        Some(())
    }

    /// Starts a manual failover that another node has asked for, if this replica is able to.
    pub(super) fn step_up(&mut self, now: Now) {
        if let Some(primary) = self.view.myself().replicaof().filter(|primary| self.view.accept_step_down(*primary)) {
            self.begin_manual_failover(primary, Mode::Coordinated, now);
        }
    }

    fn adopt_roster(&mut self, member: &Member) {
        if self.view.adopt_roster(member) {
            self.failover.roster_changed(&mut self.view);
        }
    }

    /// Applies the header fields common to all packets.
    fn apply_header(&mut self, sender: NodeIx, incoming: &Incoming<'_>, member: Option<&Member>) {
        if let Some(member) = member {
            self.view.member_received(sender, member, incoming.now);
            self.adopt_roster(member);
        }
        self.bus.header_received(&mut self.view, sender, incoming);
        self.view.recall_epoch(incoming.header);
        in_sync::header_received(&mut self.view, sender, incoming.link, incoming.header);
        self.failover.manual.header_received(&self.view, incoming.header);
    }

    fn handle_gossip(
        &mut self,
        mut sender: Option<NodeIx>,
        incoming: &Incoming<'_>,
        member: Option<&Member>,
        kind: GossipKind,
        entries: &[GossipEntry],
        extensions: Extensions,
    ) -> Option<()> {
        let Incoming { link, header, now, .. } = *incoming;
        if let Some(sender) = sender {
            self.bus.learn_dialect(&mut self.view, sender, header, &extensions);
        }
        if kind != GossipKind::Pong {
            self.bus.ping_received(&mut self.view, sender.is_some(), kind == GossipKind::Meet, incoming);
            self.bus.links.set_takes_extensions(link, header.message_flags.extensions);
            // Reply to unknown senders too: gossip about them may not have arrived yet.
            match sender.filter(|_| header.stamp() != 0) {
                Some(primary) => {
                    let stamp = self.failover.voter.grant_lease(&mut self.view, primary, header, now);
                    self.bus.send_lease(&mut self.view, &[link], GossipKind::Pong, stamp);
                }
                None => self.bus.send_gossip(&mut self.view, &[link], GossipKind::Pong, sender),
            }
        }
        let mut is_fresh = false;
        if !link.is_inbound()
            && let Some(node) = self.bus.links.node(link)
        {
            if self.view.nodes[node].is_in_handshake() {
                if !self.bus.links.finish_handshake(&mut self.view, node, incoming) {
                    self.forget(node);
                    return None;
                }
                sender = Some(node);
                self.apply_header(node, incoming, member);
                self.bus.learn_dialect(&mut self.view, node, header, &extensions);
            }
            if kind == GossipKind::Pong {
                is_fresh = self.bus.pong_received(&mut self.view, node, header, now);
                self.lease.record_grant(&mut self.view, node, header.stamp(), now);
            }
        }
        let Some(sender) = sender else { return (kind == GossipKind::Meet).then_some(()) };
        if kind == GossipKind::Ping {
            self.bus.links.update_address(&mut self.view, sender, incoming);
        }
        if kind == GossipKind::Pong && link.is_inbound() && self.view.must_confirm_report(sender) {
            self.bus.ping_if_idle(&mut self.view, sender, now);
        }
        self.view.apply_flags(sender, header);
        if is_fresh || !may_be_reordered(&self.view, &self.migration, sender, header) {
            let was_my_replica = self.view.nodes[sender].replicaof() == Some(self.view.me());
            self.apply_role(sender, header);
            self.apply_slots(sender, header);
            self.view.track_predecessor(sender, header, was_my_replica);
            self.view.close_ballot(header, now);
            resolve_epoch_collision(&mut self.view, sender, header, now);
            if is_fresh {
                self.migration.replied(&mut self.view, &mut self.bus, sender, header, now);
            }
        } else {
            // The header may be stale, so ignore its role and slots, and ping the sender for a current one.
            self.bus.ping_if_idle(&mut self.view, sender, now);
        }
        self.bus.apply_gossip(&mut self.view, sender, entries, now);
        for (id, seconds) in self.view.apply_extensions(sender, link, extensions) {
            if let Some(node) = self.bus.apply_ban(&self.view, sender, id, seconds, now) {
                self.forget(node);
            }
        }
        Some(())
    }

    fn apply_role(&mut self, sender: NodeIx, header: &Header) {
        let (view, migration) = (&mut self.view, &mut self.migration);
        let claim = match header.replicaof {
            None => Claim::promote(view, migration, sender, header.config_epoch, &header.slots),
            Some(_) => Claim::demote(view, migration, sender, header),
        };
        self.apply_claim(claim);
        let primary = header.replicaof.and_then(|id| self.view.nodes.find(id)).filter(|primary| *primary != sender);
        if let Some(primary) = primary.filter(|primary| self.view.nodes[sender].replicaof() != Some(*primary)) {
            self.view.set_replica_of(sender, primary);
        }
    }

    fn apply_slots(&mut self, sender: NodeIx, header: &Header) {
        let (agrees, claim) = Claim::from_header(&self.view, sender, header);
        self.apply_claim(claim);
        if self.view.myself().replicaof() == Some(sender) {
            self.migration.catch_up.primary_reported(header);
        }
        check_conflicts(&mut self.view, &mut self.bus, sender, header, agrees);
    }

    /// Handles UPDATE, in which a third node reports the slots of `node`. Returns `None` if `epoch` is not newer than the known
    /// config epoch of `node`.
    fn handle_update(&mut self, node: NodeIx, epoch: u64, slots: &SlotBits) -> Option<()> {
        self.apply_claim(Claim::from_repeated_update(&self.view, node, epoch, slots));
        if self.view.nodes[node].config_epoch() >= epoch {
            return None;
        }
        let promotion = Claim::promote(&mut self.view, &mut self.migration, node, epoch, slots);
        self.apply_claim(promotion);
        self.view.nodes[node].learn_epoch(epoch);
        self.view.pending.config_changed();
        self.apply_claim(Some(Claim::new(node, epoch, slots)));
        Some(())
    }

    fn apply_claim(&mut self, claim: Option<Claim>) {
        let primary = claim.and_then(|claim| claim.apply(&mut self.view, &mut self.migration, &mut self.lease));
        if let Some(successor) = primary.filter(|_| self.view.myself().is_primary()) {
            announce_successor(&mut self.view, &mut self.bus, successor);
        }
        self.follow(primary);
    }
}
