//! Routes timers, connection events and the driver's requests to the bus, the lease, failover and migration. The methods are
//! grouped by subsystem, in that order.

use super::failover::manual::Mode;
use super::lease::{LeaseState, count_foreign_nodes};
use super::migration::arrivals::query_sources;
use super::migration::handover::{ASK_AFTER_MS, Event};
use super::nodes::{LinkStats, NodeIx};
use super::now::Now;
use super::position::{Label, Position, TAKEOVER_EPOCHS};
use super::slots::Phase;
use super::succession::Verdict;
use super::view::dataset::{DataStatus, Loaded};
use super::wire::GossipKind;
use super::{Action, Cluster, LinkEnd, LinkId, Replication};
use coreslot_contract::publications::Publications;
use coreslot_contract::topology::NodeId;
use coreslot_resp::Error;
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;

impl Cluster {
    pub(super) fn gossip_tick(&mut self, now: Now) {
        let peers = self.view.peers();
        if self.bus.begin_tick(&mut self.view, &peers, now) {
            self.failover.election.reset_backoff();
        }
        // Do all per-node work in a single pass, because a large node table exceeds the L1 cache.
        for node in peers {
            match self.bus.expire_handshake(&mut self.view, node, now) {
                true => self.forget(node),
                false => self.bus.node_tick(&mut self.view, node, now),
            }
        }
        self.bus.probe_primary(&mut self.view, now);
        self.migration.announce_if_due(&mut self.view, &mut self.bus, now);
        query_sources(&mut self.view, &mut self.bus, now);
        self.bus.report_failures(&mut self.view, now);
    }

    /// Updates the replication state. Call before [`tick`](Cluster::tick).
    pub fn replication(&mut self, replication: Replication) {
        self.view.replication = replication;
        self.view.myself_mut().replication_offset = replication.offset;
        self.view.track_dataset();
        self.failover.link.update(&self.view, self.bus.links.last_ping());
    }

    /// Updates the rest of the data's state. Call before [`replication`](Self::replication).
    #[doc(hidden)]
    pub fn data_status(&mut self, status: DataStatus<'_>) {
        self.view.set_data_status(status);
    }

    /// Returns how the replication IDs of this primary must end.
    #[doc(hidden)]
    pub fn history_label(&self) -> Option<Label> {
        self.view.label().filter(|_| !self.compares_data())
    }

    /// Returns whether a replica whose stream was interrupted at `offset` could still look up to date to other nodes, and so be
    /// elected before the node timeout. If so, the caller must call [`report_offset`](Self::report_offset).
    pub fn must_report_beyond(&self, offset: u64) -> bool {
        self.failover.reports.admits(&self.view, offset)
    }

    /// Reports this primary's offset immediately, so that no replica with a lower offset is elected before the node timeout.
    pub fn report_offset(&mut self, now: Now) -> Vec<Action> {
        self.failover.reports.report_now(&mut self.view, &mut self.bus, now);
        self.settle(now)
    }

    /// Returns and clears the result of the last replication lag measurement, as a monotonic time. This replica has every write
    /// that its primary made before that time.
    pub fn take_caught_up_time(&mut self) -> Option<u64> {
        self.bus.lag.take_result()
    }

    /// Handles an established connection, inbound or from [`Action::Connect`].
    pub fn opened(&mut self, link: LinkId, _ip: &str, now: Now) -> Vec<Action> {
        if let Some(node) = self.bus.opened(&mut self.view, link, now) {
            self.failover.request_pause(&mut self.view, &mut self.bus, node, now);
            self.migration.sync_replicas(&mut self.view, &mut self.bus);
        }
        self.settle(now)
    }

    /// Records the local address of an inbound link. Call after [`opened`](Cluster::opened).
    pub fn local_address(&mut self, link: LinkId, ip: &str) {
        self.bus.links.set_local_ip(link, ip);
    }

    /// Handles a closed connection or a failed connection attempt.
    pub fn closed(&mut self, link: LinkId, end: LinkEnd, now: Now) -> Vec<Action> {
        if let Some(node) = self.bus.links.closed(&mut self.view, link, end, now) {
            self.bus.connection_refused(&mut self.view, node, now);
        }
        self.settle(now)
    }

    /// Updates the statistics for CLUSTER LINKS.
    pub fn link_stats(&mut self, link: LinkId, stats: LinkStats) {
        let Some(node) = self.bus.links.node(link).map(|node| &mut self.view.nodes[node]) else { return };
        let entry = if link.is_inbound() { &mut node.inbound_link } else { &mut node.link };
        entry.iter_mut().for_each(|entry| entry.stats = stats);
    }

    /// Returns the total capacity of all send buffers, in bytes.
    pub fn link_bytes(&self) -> u64 {
        let links = self.view.nodes.iter().flat_map(|(_, node)| node.link.into_iter().chain(node.inbound_link));
        links.map(|link| link.stats.send_buffer_allocated).sum()
    }

    /// Counts a link that was closed for exceeding the send buffer limit.
    pub fn link_over_buffer_limit(&mut self) {
        self.bus.stats.links_over_buffer_limit += 1;
    }

    /// Closes the outbound link to a node, the inbound link from that node, or both (DEBUG CLUSTERLINK).
    pub fn kill_links(&mut self, id: &[u8], direction: &[u8], now: Now) -> Result<Vec<Action>, Error> {
        let node = NodeId::parse(id).and_then(|id| self.view.nodes.find(id));
        let node = node.ok_or_else(|| Error::new(format!("ERR Unknown node {}", String::from_utf8_lossy(id))))?;
        let (to, from) = match direction.to_ascii_lowercase().as_slice() {
            b"to" => (true, false),
            b"from" => (false, true),
            b"all" => (true, true),
            _ => return Err(Error::new(format!("ERR Unknown direction {}", String::from_utf8_lossy(direction)))),
        };
        if to {
            self.bus.links.disconnect(&mut self.view, node);
        }
        if from {
            self.bus.links.disconnect_inbound(&mut self.view, node);
        }
        Ok(self.settle(now))
    }

    /// Forwards locally published messages: PUBLISH to all nodes, and SPUBLISH only to the nodes of this cluster shard (a primary
    /// and its replicas).
    pub fn publish(&mut self, batch: &Publications, now: Now) -> Vec<Action> {
        self.bus.publish(&mut self.view, batch);
        self.settle(now)
    }

    /// Sends a note to those of these nodes that it has a link to.
    #[doc(hidden)]
    pub fn send_note(&mut self, to: impl Iterator<Item = NodeId>, note: &[u8], now: Now) -> Vec<Action> {
        let links = Vec::from_iter(to.filter_map(|id| Some(self.view.nodes[self.view.find_peer(id)?].link?.id)));
        let packet = self.view.packet(crate::wire::Body::of_note(note));
        self.bus.send(&mut self.view, &links, packet);
        self.settle(now)
    }

    pub(super) fn lease_tick(&mut self, now: Now) {
        count_foreign_nodes(&mut self.view);
        if self.lease.tick(&mut self.view, now) {
            self.renew_lease(now);
        }
    }

    /// Records that a reply to a client needs a *lease*: a quorum's time-limited promise not to replace this primary. Returns
    /// whether to call [`renew_lease_now`](Self::renew_lease_now).
    pub fn want_lease(&mut self, now: Now) -> bool {
        self.lease.want(&mut self.view, now)
    }

    /// Requests a lease without waiting for the next tick.
    pub fn renew_lease_now(&mut self, now: Now) -> Vec<Action> {
        self.check_suspension(now);
        self.renew_lease(now);
        self.settle(now)
    }

    pub(super) fn renew_lease(&mut self, now: Now) {
        let Some(links) = self.lease.renew(&mut self.view, now) else { return };
        self.bus.send_lease(&mut self.view, &links, GossipKind::Ping, now.mono_ms);
        let me = self.view.me();
        // A group's primary is one of few voters, so its own vote for a replica must bar the grant as any other does.
        if !self.view.is_group() || self.view.verdict_on(me, None, now) == Verdict::Clear {
            self.lease.record_grant(&mut self.view, me, now.mono_ms, now);
        }
    }

    /// Returns the status of this node's lease.
    pub fn lease_state(&mut self, now: Now) -> LeaseState {
        self.lease.check_clocks(&mut self.view, now);
        self.lease.status(&self.view, now)
    }

    /// Returns whether a node reports that its shard is *strict*, which means that it has used `ack-policy` or `read-policy`.
    pub fn is_strict(&self, id: NodeId) -> bool {
        self.view.nodes.find(id).is_some_and(|node| self.view.nodes[node].terms().is_strict)
    }

    /// Returns how many of this node's replicas must acknowledge a slot import from any source, so that the imported keys
    /// survive a failover.
    pub fn replicas_for_import(&self, _source: NodeId) -> usize {
        let electable = self.view.nodes.replicas_of(self.view.me()).filter(|(_, node)| node.is_electable()).count();
        electable.min(self.view.options().ack_replicas.max(1).into())
    }

    /// Returns whether each electable replica of this node reports in its acknowledgements that it can be elected.
    #[doc(hidden)]
    pub fn replicas_report_eligibility(&self) -> bool {
        !self.view.nodes.replicas_of(self.view.me()).any(|(_, node)| node.is_electable() && node.is_foreign())
    }

    /// Returns whether this shard has used `ack-policy` or `read-policy`, or this node is configured to wait for replicas.
    pub fn is_in_strict_shard(&self) -> bool {
        self.view.is_in_strict_shard()
    }

    /// Runs the failover timers. Must be called after `gossip_tick`, which detects failures.
    pub(super) fn failover_tick(&mut self, now: Now) {
        self.failover.tick(&mut self.view, &mut self.bus, now);
        self.failover.link.tick(&mut self.view, &mut self.bus, now);
        self.failover.vote_deferred(&mut self.view, &mut self.bus, &self.lease, now);
        self.migration.sync_tick(&mut self.view, &mut self.bus, now);
        // If this node's primary has itself become a replica, follow the node that it replicates. The demotion can happen without a
        // visible change of slot ownership.
        self.follow(self.view.grand_primary());
        self.failover.advance(&mut self.view, &mut self.bus, &self.lease, true, now);
        self.run_election(now);
        if self.view.myself().is_replica()
            && let Some(target) = self.failover.orphans.poll(&mut self.view, now)
        {
            log::warn!("Migrating to orphaned master {}", self.view.nodes[target]);
            self.become_replica_of(target);
            self.view.pending.announce = true;
        }
    }

    /// Advances the failover after a packet or a wakeup.
    pub(super) fn failover_step(&mut self, now: Now) {
        self.failover.advance(&mut self.view, &mut self.bus, &self.lease, false, now);
        self.run_election(now);
    }

    /// Returns the monotonic time at which to call [`wake`](Cluster::wake).
    pub fn wake_at(&self) -> Option<u64> {
        self.failover.election.wake_at().into_iter().chain(self.migration.announcements.due_at()).min()
    }

    /// Runs timers that cannot wait for the next tick. Spurious calls are harmless.
    pub fn wake(&mut self, now: Now) -> Vec<Action> {
        self.failover_step(now);
        self.migration.announce_if_due(&mut self.view, &mut self.bus, now);
        self.settle(now)
    }

    pub(super) fn run_election(&mut self, now: Now) {
        if self.failover.elect(&mut self.view, &mut self.bus, &self.lease, now) {
            self.replace_primary(now);
        }
    }

    pub(super) fn begin_manual_failover(&mut self, primary: NodeIx, mode: Mode, now: Now) {
        self.failover.abort(&mut self.view);
        self.failover.manual.start(&mut self.view, mode, now);
        match mode {
            Mode::Coordinated => {
                log::warn!("Manual failover user request accepted.");
                self.failover.request_pause(&mut self.view, &mut self.bus, primary, now);
            }
            Mode::Forced => {
                log::warn!("Forced failover user request accepted.");
                self.run_election(now);
            }
            Mode::Takeover => {
                log::warn!("Taking over the master (user request).");
                self.view.raise_current_epoch(self.view.epochs().current().saturating_add(TAKEOVER_EPOCHS - 1));
                self.view.take_next_epoch();
                self.drop_silent_voters(now);
                self.replace_primary(now);
                self.failover.abort(&mut self.view);
            }
        }
    }

    /// Returns whether this node has replaced a primary that is down.
    #[doc(hidden)]
    pub fn has_failed_predecessor(&self) -> bool {
        self.view.tenure.predecessors().iter().any(|id| self.has_failed(*id))
    }

    /// Returns whether a manual failover is in progress.
    pub fn is_in_manual_failover(&self) -> bool {
        self.view.own.in_manual_failover
    }

    /// Returns whether this replica's acknowledgements can confirm writes under `ack-policy`.
    pub fn acks_as_eligible(&self) -> bool {
        self.failover.acknowledgements_count(&self.view)
    }

    /// Starts comparing the `offset` of the snapshot loaded at startup with the replicas' offsets. The node must not serve data
    /// while [`Self::compares_data`] returns true.
    pub fn compare_data(&mut self, offset: u64, now: Now) -> Vec<Action> {
        self.compare(Loaded { stream: Some(("", offset)), ..Loaded::default() }, now)
    }

    /// Like [`Self::compare_data`], for an AOF that reaches at least `offset`.
    pub fn compare_log(&mut self, offset: u64, now: Now) -> Vec<Action> {
        self.compare(Loaded { is_log: true, stream: Some(("", offset)), ..Loaded::default() }, now)
    }

    /// Like [`Self::compare_data`], for any kind of file.
    #[doc(hidden)]
    pub fn compare(&mut self, loaded: Loaded<'_>, now: Now) -> Vec<Action> {
        self.failover.compare(&mut self.view, loaded, now);
        self.failover_step(now);
        self.settle(now)
    }

    /// Limits how long the comparison waits for a node. The default is the node timeout.
    #[doc(hidden)]
    pub fn set_startup_wait(&mut self, ms: Option<u64>) {
        self.view.dataset.startup_wait_ms = ms;
    }

    /// Returns whether this node may have accepted a write since it started.
    #[doc(hidden)]
    pub fn may_have_served(&mut self) -> bool {
        if !self.view.dataset.has_been_current() && self.view.myself().is_primary() && !self.is_down() {
            self.view.track_dataset();
        }
        self.view.dataset.has_been_current()
    }

    /// Returns the position of this node's data in its shard.
    #[doc(hidden)]
    pub fn position(&self) -> Position {
        self.view.position().unwrap_or_default()
    }

    /// Returns whether the startup offset comparison is in progress.
    pub fn compares_data(&self) -> bool {
        self.failover.is_comparing()
    }

    /// Checks that `slots` can migrate to `target`, and returns the target's address.
    pub fn target_of(&self, slots: &SlotSet, target: NodeId) -> Result<(String, u16), String> {
        self.view.target_of(slots, target)
    }

    /// Returns the slots that this primary has kept although it was replaced, and its successor. That happens if it gained them
    /// during the election.
    #[doc(hidden)]
    pub fn leftover_slots(&self) -> Option<(SlotSet, NodeId)> {
        let successor = self.view.successor.filter(|_| self.is_voting_primary() && !self.is_down())?;
        self.view
            .nodes
            .find(successor)
            .filter(|node| self.view.leads(*node) && !self.view.nodes[*node].is_foreign())?;
        Some((crate::slots::slots_in(self.view.slots.bits(self.view.me())).collect(), successor))
    }

    /// Returns a node's address for migration traffic.
    pub fn address_of(&self, id: NodeId) -> Option<(String, u16)> {
        let node = &self.view.nodes[self.view.nodes.find(id)?];
        self.view.replication_address(&node.ip, node)
    }

    /// Returns the owner of `slot`, unless it is this node.
    pub fn other_owner(&self, slot: Slot) -> Option<NodeId> {
        let owner = self.view.slots.owner(slot).filter(|owner| *owner != self.view.me())?;
        Some(self.view.nodes[owner].id)
    }

    /// Checks that this node can import `slots` from `source`.
    pub fn may_come_from(&self, slots: &SlotSet, source: NodeId) -> Result<(), &'static str> {
        self.view.may_come_from(slots, source).map(drop)
    }

    /// Starts an atomic handover by offering `slots` to `target`. The offer must be persisted, and confirmed by the replicas,
    /// before `grant` is called.
    pub fn offer(&mut self, slots: &SlotSet, target: NodeId, now: Now) -> Result<Vec<Action>, String> {
        self.migration.offer(&mut self.view, slots, target).map(|()| self.settle(now))
    }

    /// Checks that all eligible replicas have confirmed the offer.
    pub fn check_offer(&self, now: Now) -> Result<(), Error> {
        self.view.check_confirmed(self.migration.handover.sync_version(), now)
    }

    /// Allows `target` to claim the offered slots. On success, writes to them must stay paused until [`Action::HandedOver`].
    pub fn grant(&mut self, target: NodeId, now: Now) -> Result<(), String> {
        self.migration.grant(&mut self.view, target, now)
    }

    /// Withdraws a handover offer whose slots have not been granted yet.
    pub fn withdraw(&mut self) {
        self.migration.handover_event(&mut self.view, Event::Withdrawn);
    }

    /// Claims the `slots` that `source` has granted. On error, the state is unchanged.
    pub fn take(&mut self, slots: &SlotSet, source: NodeId, now: Now) -> Result<Vec<Action>, Error> {
        self.migration.take(&mut self.view, &mut self.bus, slots, source, now)?;
        let mut actions = self.settle(now);
        // The request must follow the announcement.
        self.lease.claim_changed(now);
        self.renew_lease(now);
        actions.extend(self.settle(now));
        Ok(actions)
    }

    /// Returns whether this node has granted slots that the migration target has not claimed yet.
    pub fn hands_over(&self) -> bool {
        self.migration.handover.granted_at().is_some()
    }

    /// Acknowledges [`Action::HandedOver`]. Returns false for a duplicate.
    pub fn handover_noted(&mut self, number: u64) -> bool {
        self.migration.handover.acknowledge(number)
    }

    /// Cancels the grant of slots to a migration target. Returns `None` if no slots are granted, or if the target still has time
    /// to claim them.
    pub fn take_back(&mut self, now: Now) -> Option<Vec<Action>> {
        self.migration.handover.granted_at().filter(|since| now.mono_ms >= since + ASK_AFTER_MS)?;
        self.migration.handover_event(&mut self.view, Event::Cancelled);
        Some(self.settle(now))
    }

    /// Schedules the deletion of local keys in slots that other nodes own. `populated` lists the slots that have local keys.
    pub fn find_strays(&mut self, populated: impl IntoIterator<Item = Slot>, now: Now) -> Vec<Action> {
        let is_stray = |slot: &Slot| matches!(self.view.slots.phase(*slot, self.view.me()), Phase::Remote(_));
        let strays = populated.into_iter().filter(|slot| !self.view.is_group() && is_stray(slot)).collect();
        self.migration.strays.add(&mut self.view, strays);
        self.settle(now)
    }

    /// Cancels the scheduled deletion of the keys in `slots`, because these slots are being imported again.
    pub fn expect_slots(&mut self, slots: &SlotSet) {
        self.migration.strays.remove(slots);
    }
}
