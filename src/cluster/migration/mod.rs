//! Slot migration. This file routes events between its parts.
//!
//! Each slot is in one `slots::Phase` on each node. It moves key by key (CLUSTER SETSLOT) or atomically ([`handover`]):
//!
//! ```text
//!  source:  Owned --SETSLOT MIGRATING*--> Migrating --SETSLOT NODE, or the target's claim--> Remote
//!           Owned --handover: offer, grant*, the target's claim----------------------------> Remote
//!  target:  Remote --SETSLOT IMPORTING*--> Importing --SETSLOT NODE*--> Arrived --released--> Owned
//!           Remote --handover: take*----------------------------------> Arrived
//! ```
//!
//! SETSLOT STABLE reverts Migrating and Importing. Transitions marked `*` wait for [`replica_sync`], so that a promoted replica
//! resumes in the same phase (`inherited`). `arrivals` protects an Arrived slot until the source shard has released it.
//! `strays` handles keys left in a Remote slot.

pub(super) mod arrivals;
pub mod handover;
mod inherited;
pub mod replica_sync;
mod strays;

use super::nodes::{Confirmed, NodeIx};
use super::now::Now;
use super::slots::{Phase, bits_of, has_slot, slots_in};
use super::view::View;
use super::wire::{Body, GossipKind, Header, OpenSlot, OpenSlots};
use super::{Action, Cluster, LinkId};
use crate::contract::topology::{Direction, NodeId};
use crate::resp::Error;
use crate::slot::Slot;
use crate::slot::set::SlotSet;
use arrivals::{redirect_arrivals, slot_arrived};
use handover::Event;
use std::sync::Arc;

#[derive(Debug, Default)]
pub(super) struct Migration {
    pub handover: handover::Handover,
    pub sync: replica_sync::ReplicaSync,
    pub inherited: inherited::Inherited,
    pub announcements: arrivals::Announcements,
    pub strays: strays::Strays,
}

impl Migration {
    pub fn check_invariants(&self, view: &View) {
        self.handover.check_invariants(view);
        for (slot, _, peer) in self.incremental(view) {
            assert!(view.nodes.get(peer).is_some(), "the peer of {slot:?} was removed");
        }
        for (slot, source) in view.slots.arrivals() {
            assert_eq!(view.slots.phase(slot, view.me), Phase::Arrived(source), "inconsistent arrival of {slot:?}");
        }
    }

    /// Returns all key-by-key migrations, including those that await confirmation.
    fn incremental(&self, view: &View) -> impl Iterator<Item = (Slot, Direction, NodeIx)> {
        let both = [Direction::Migrating, Direction::Importing].into_iter();
        let open = both.flat_map(|way| view.slots.all_open(way).map(move |(slot, other)| (slot, way, other)));
        let arrived = view.slots.per_key_arrivals().map(|(slot, source)| (slot, Direction::Importing, source));
        self.sync.intents().chain(open).chain(arrived)
    }

    fn open_slots(&self, view: &View) -> OpenSlots {
        let encode =
            |(slot, direction, other): (_, _, NodeIx)| OpenSlot { slot, direction, other: view.nodes[other].id };
        OpenSlots {
            per_key: self.incremental(view).map(encode).collect(),
            offer: self.handover.offered(view).map(|(target, slots)| (target, Box::new(bits_of(slots.iter())))),
        }
    }
}

impl Cluster {
    /// Checks that `slots` can migrate to `target`, and returns its address.
    pub fn target_of(&self, slots: &SlotSet, target: NodeId) -> Result<(String, u16), String> {
        let found = self.view.nodes.find(target).filter(|node| !self.view.nodes[*node].is_in_handshake());
        let node = found.ok_or_else(|| format!("Unknown node {target}"))?;
        if node == self.view.me {
            return Err("Target node can not be this node itself".to_owned());
        }
        if !self.myself().is_primary() || self.view.nodes[node].is_replica() {
            return Err("Slots can only move from one master to another".to_owned());
        }
        if let Some(slot) = slots.iter().find(|slot| self.view.slots.phase(*slot, self.view.me) != Phase::Owned) {
            return Err(match self.view.slots.owner(slot) == Some(self.view.me) {
                true => format!("Slot {} is already migrating", slot.number()),
                false => "Slots are not served by this node.".to_owned(),
            });
        }
        self.address_of(target).ok_or_else(|| format!("The address of node {target} is not known"))
    }

    /// Returns a node's address for migration traffic.
    pub fn address_of(&self, id: NodeId) -> Option<(String, u16)> {
        let node = &self.view.nodes[self.view.nodes.find(id)?];
        self.view.replication_address(&node.ip, node)
    }

    /// Returns the owner of `slot`, unless it is this node.
    pub fn other_owner(&self, slot: Slot) -> Option<NodeId> {
        let owner = self.view.slots.owner(slot).filter(|owner| *owner != self.view.me)?;
        Some(self.view.nodes[owner].id)
    }

    /// Checks that this node can import `slots` from `source`.
    pub fn may_come_from(&self, slots: &SlotSet, source: NodeId) -> Result<(), &'static str> {
        let source = self.view.nodes.find(source).ok_or("Unknown source node")?;
        if !self.myself().is_primary() {
            return Err("Target node is not a master");
        }
        let is_open = |slot: Slot| self.view.slots.opened(slot, Direction::Importing).is_some();
        if slots.iter().any(|slot| self.view.slots.owner(slot) != Some(source) || is_open(slot)) {
            return Err("Slots are not served by the source node");
        }
        Ok(())
    }

    /// Offers `slots` to `target`. The offer must be persisted and confirmed by replicas before the grant.
    pub fn offer(&mut self, slots: &SlotSet, target: NodeId, now: Now) -> Result<Vec<Action>, String> {
        self.target_of(slots, target)?;
        if !self.migration.handover.is_idle() || self.is_in_manual_failover() {
            return Err("Another handover or a manual failover is in progress".to_owned());
        }
        let Some(target) = self.view.nodes.find(target) else { return Err("Unknown node".to_owned()) };
        self.migration.handover.offer(target, slots.clone(), self.migration.sync.changed(&self.view));
        self.pending.save = true;
        Ok(self.settle(now))
    }

    /// Checks that all eligible replicas have confirmed the offer.
    pub fn check_offer(&self, now: Now) -> Result<(), Error> {
        self.view.check_confirmed(self.migration.handover.sync_version(), now)
    }

    /// Grants the offered slots. On success, writes to them must stay paused until [`Action::HandedOver`].
    pub fn grant(&mut self, target: NodeId, now: Now) -> Result<(), String> {
        if self.saves_fail || self.is_in_manual_failover() {
            return Err("This node can't hand over slots now".to_owned());
        }
        let offered = self.migration.handover.offered(&self.view).filter(|(id, _)| *id == target && !self.hands_over());
        let (_, slots) = offered.ok_or("The slot offer is no longer valid")?;
        self.target_of(slots, target)?;
        self.check_offer(now).map_err(|error| error.to_string())?;
        self.migration.handover.grant(&mut self.view, false, now);
        Ok(())
    }

    /// Forgets an offer that was not granted.
    pub fn withdraw(&mut self) {
        self.handover_event(Event::Withdrawn);
    }

    /// Resumes an offer after a restart or promotion, assuming that it was granted.
    pub(super) fn resume_handover(&mut self, target: NodeId, slots: SlotSet, now: Now) {
        let is_due = self.myself().is_primary() && !slots.is_empty();
        let Some(target) = self.view.nodes.find(target).filter(|target| is_due && *target != self.view.me) else {
            return;
        };
        log::warn!("Slots {slots} may be granted to {}: rejecting writes until it replies", self.view.nodes[target]);
        self.migration.handover.offer(target, slots, self.migration.sync.changed(&self.view));
        self.migration.handover.grant(&mut self.view, true, now);
    }

    /// Claims the `slots` that `source` has granted. An error changes nothing.
    pub fn take(&mut self, slots: &SlotSet, source: NodeId, now: Now) -> Result<Vec<Action>, Error> {
        self.may_come_from(slots, source).map_err(Error::new)?;
        if self.has_failed(source) {
            return Err(Error::new("The source node is marked as failed: a failover may be in progress"));
        }
        if self.view.may_be_replaced(now) {
            return Err(Error::new("The target node has just started or rejoined. Try again in a few seconds"));
        }
        self.view.check_next_epoch(now)?;
        let source = self.view.nodes.find(source).ok_or(Error::new("Unknown source node"))?;
        slots.iter().for_each(|slot| self.assign(slot, self.view.me));
        self.view.slots.arrive_atomic(slots.iter(), source);
        self.view.nodes[source].mark_pings_stale();
        // Always take a new epoch, so that voters deny a replica that missed this claim.
        self.view.epochs.bump(&mut self.view.nodes, self.view.me);
        self.pending.config_changed();
        self.pending.announce_change();
        self.query_sources(now);
        Ok(self.settle(now))
    }

    /// Returns whether slots are granted and not claimed.
    pub fn hands_over(&self) -> bool {
        self.migration.handover.granted_at().is_some()
    }

    /// Acknowledges [`Action::HandedOver`]. Returns false for a duplicate.
    pub fn handover_noted(&mut self, number: u64) -> bool {
        self.migration.handover.acknowledge(number)
    }

    /// Cancels a grant. Returns `None` if there is none or the target may still claim it.
    pub fn take_back(&mut self, now: Now) -> Option<Vec<Action>> {
        self.migration.handover.granted_at().filter(|since| now.mono_ms >= since + handover::ASK_AFTER_MS)?;
        self.handover_event(Event::Cancelled);
        Some(self.settle(now))
    }

    pub(super) fn handover_event(&mut self, event: Event) {
        if self.migration.handover.handle(&self.view, &mut self.pending, event) {
            self.migration.sync.changed(&self.view);
        }
    }

    pub(super) fn handover_tick(&mut self, now: Now) {
        self.handover_event(Event::OwnersChanged);
        if let Some(target) = self.migration.handover.tick(&mut self.view, &mut self.pending, now) {
            self.ping_again(target, now);
        }
    }

    /// Takes the greatest epoch, unless this node has it. Returns whether it did.
    pub(super) fn bump_epoch(&mut self, now: Now) -> Result<bool, Error> {
        if self.view.epochs.is_greatest(&self.view.nodes, self.view.me) {
            return Ok(false);
        }
        self.view.check_next_epoch(now)?;
        self.view.epochs.bump(&mut self.view.nodes, self.view.me);
        self.pending.config_changed();
        Ok(true)
    }

    /// Opens a slot once all eligible replicas have confirmed the intent.
    pub(super) fn open_slot(&mut self, slot: Slot, direction: Direction, other: NodeIx, now: Now) -> Result<(), Error> {
        self.migration.sync.check_intent(&self.view, slot, direction, other, now)?;
        self.migration.sync.complete(slot, direction);
        self.view.slots.open(slot, direction, other);
        self.pending.slots_moved();
        Ok(())
    }

    /// Prepares to claim an imported slot once replicas have confirmed. Returns whether the epoch was bumped.
    pub(super) fn prepare_arrival(&mut self, slot: Slot, now: Now) -> Result<bool, Error> {
        self.migration.sync.check_intent(&self.view, slot, Direction::Importing, self.view.me, now)?;
        let is_bumped = self.bump_epoch(now)?;
        self.migration.sync.complete(slot, Direction::Importing);
        Ok(is_bumped)
    }

    pub(super) fn sync_replicas(&mut self) {
        let links = self.migration.sync.take_unsent(&mut self.view);
        if !links.is_empty() {
            let packet = self.packet(Body::OpenSlots(self.migration.open_slots(&self.view)));
            let packet = Arc::new(packet.stamped(self.migration.sync.version(&self.view)));
            links.into_iter().for_each(|link| self.send(link, packet.clone()));
        }
    }

    pub(super) fn confirm_sync(&mut self, link: LinkId, header: &Header) {
        if let Some(extras) = header.extras.filter(|_| !self.failover.election.is_requesting()) {
            let packet = self.packet(Body::OpenSlotsKnown).stamped(extras.stamp);
            self.send(link, Arc::new(packet));
        }
    }

    pub(super) fn sync_confirmed(&mut self, replica: NodeIx, header: &Header) {
        let number = header.extras.map_or(0, |extras| extras.stamp);
        let confirmed = &mut self.view.nodes[replica].confirmed;
        if number > confirmed.version {
            *confirmed = Confirmed { version: number, epoch: header.current_epoch };
            self.pending.outgoing.push(Action::Confirmed);
        }
    }

    /// Takes over the slots of the former primary `old`, and resumes its unfinished migrations.
    pub(super) fn inherit_slots(&mut self, old: NodeIx, now: Now) {
        let (slots, inherited) = self.migration.inherited.take(&self.view, old);
        slots.into_iter().for_each(|slot| self.assign(slot, self.view.me));
        let (arriving, open): (Vec<_>, Vec<_>) =
            inherited.per_key.into_iter().partition(|open| open.other == self.view.nodes[old].id);
        for OpenSlot { slot, direction, other } in open {
            let Some(other) = self.view.nodes.find(other) else { continue };
            let other = self.view.nodes[other].replicaof.unwrap_or(other);
            let arrives = direction == Direction::Importing && arriving.iter().any(|open| open.slot == slot);
            if arrives && self.view.slots.claimed_owner(slot).is_none_or(|owner| owner == other) {
                self.assign(slot, self.view.me);
            }
            let is_mine = self.view.slots.owner(slot) == Some(self.view.me);
            if other != self.view.me && is_mine && direction == Direction::Importing {
                slot_arrived(&mut self.view, slot, other);
            } else if other != self.view.me && is_mine == (direction == Direction::Migrating) {
                log::warn!("Resuming the former primary's migration of slot {}.", slot.number());
                self.view.slots.open(slot, direction, other);
            }
        }
        if let Some((target, slots)) = inherited.offer {
            let slots = slots_in(&slots).filter(|slot| self.view.slots.owner(*slot) == Some(self.view.me));
            self.resume_handover(target, slots.collect(), now);
        }
    }

    /// Redirects all migrations from `old` to the node that replaced it.
    pub(super) fn redirect_open_slots(&mut self, old: NodeIx, successor: NodeIx) {
        self.handover_event(Event::Replaced { old, successor });
        self.migration.inherited.redirect(self.view.nodes[old].id, self.view.nodes[successor].id);
        redirect_arrivals(&mut self.view, old, successor);
        if self.view.slots.redirect(old, successor) {
            log::warn!("Migration peer {} was replaced by {}.", self.view.nodes[old], self.view.nodes[successor]);
            self.pending.config_changed();
        }
    }

    /// Announces an arrival and queries its source. Rate-limited unless `is_urgent`.
    pub(super) fn announce_arrival(&mut self, is_urgent: bool, now: Now) {
        // Replicas without sync support come first: if promoted, they claim only the slots that they know of.
        let me = Some(self.view.me);
        self.gossip_with(GossipKind::Pong, |node| node.replicaof == me && !replica_sync::may_confirm(node));
        self.migration.announcements.request(is_urgent);
        self.announce_if_due(now);
    }

    pub(super) fn announce_if_due(&mut self, now: Now) {
        if self.migration.announcements.take_due(now) {
            self.pending.announce_change();
            self.query_sources(now);
        }
    }

    /// Queries the nodes that have not released Arrived slots yet.
    pub(super) fn query_sources(&mut self, now: Now) {
        for source in self.view.slots.sources() {
            if self.view.nodes[source].is_replica() && !self.view.may_be_elected(source, now) {
                self.release_arrivals(source, |_| true, now);
            } else {
                self.query_source(source, now);
            }
        }
    }

    fn query_source(&mut self, source: NodeIx, now: Now) {
        if self.view.is_idle(source) {
            // Redis replies before it applies a ping, so only the second pong reflects the claim.
            self.ping(source, now);
            self.ping(source, now);
        }
    }

    /// Releases the Arrived slots that a fresh reply from `source` no longer claims.
    pub(super) fn settle_arrivals(&mut self, source: NodeIx, header: &Header, now: Now) {
        let follows_me = header.replicaof == Some(self.my_id());
        let is_released = |slot: Slot| follows_me || !has_slot(&header.slots, slot);
        if !self.view.slots.arrivals().any(|(slot, its)| its == source && is_released(slot)) {
            return;
        }
        if header.config_epoch >= self.myself().config_epoch && !follows_me {
            self.pending.contested = true;
            return;
        }
        self.release_arrivals(source, is_released, now);
    }

    fn release_arrivals(&mut self, source: NodeIx, is_released: impl Fn(Slot) -> bool, now: Now) {
        match arrivals::release(&mut self.view, source, is_released, now) {
            Some(replica) => self.query_source(replica, now),
            None => self.pending.outgoing.push(Action::Confirmed),
        }
        self.pending.write_later = true;
    }

    /// Takes the highest epoch to defend Arrived slots.
    pub(super) fn defend_arrivals(&mut self, now: Now) {
        let may_claim = self.myself().is_primary() && self.view.state.may_bump_epoch(&self.view.options, now);
        if may_claim && self.bump_epoch(now) == Ok(true) {
            log::warn!("Bumped configEpoch to supersede a stale claim to an imported slot.");
            self.pending.announce_change();
        }
    }

    /// Schedules cleanup of the `populated` slots that other nodes own.
    pub fn find_strays(&mut self, populated: impl IntoIterator<Item = Slot>, now: Now) -> Vec<Action> {
        let is_stray = |slot: &Slot| matches!(self.view.slots.phase(*slot, self.view.me), Phase::Remote(_));
        let strays = populated.into_iter().filter(is_stray).collect();
        self.migration.strays.add(&mut self.view, strays);
        self.settle(now)
    }

    /// Cancels cleanup of `slots`, which are being imported again.
    pub fn expect_slots(&mut self, slots: &SlotSet) {
        self.migration.strays.remove(slots);
    }
}
