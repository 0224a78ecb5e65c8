//! Slot migration. `Migration` coordinates the submodules and sends their packets.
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
//! SETSLOT STABLE reverts Migrating and Importing. Transitions marked `*` wait until the replicas have confirmed them
//! ([`replica_sync`]), so that a promoted replica resumes in the same phase (`inherited`). `arrivals` protects an Arrived slot
//! against stale claims until the source and its replicas have *released* (stopped claiming) it. `strays` deletes keys that
//! remain in a Remote slot. `catch_up` makes a replica redirect reads of its primary's new slots until it has their keys.
//! `streamed` exchanges the phases with the Valkey nodes of a shard.

pub(super) mod arrivals;
mod catch_up;
pub mod handover;
mod inherited;
pub mod replica_sync;
mod strays;
pub(super) mod streamed;

use super::gossip::Bus;
use super::nodes::NodeIx;
use super::now::Now;
use super::slots::{Phase, bits_of, slots_in};
use super::view::View;
use super::wire::{Body, GossipKind, Header, OpenSlot, OpenSlots};
use super::{Action, Cluster, LinkId};
use arrivals::{query_sources, redirect_arrivals, settle_arrivals, slot_arrived};
use coreslot_contract::topology::{Direction, NodeId};
use coreslot_resp::Error;
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;
use handover::Event;

#[derive(Debug, Default)]
pub(super) struct Migration {
    pub handover: handover::Handover,
    sync: replica_sync::ReplicaSync,
    pub inherited: inherited::Inherited,
    pub announcements: arrivals::Announcements,
    pub strays: strays::Strays,
    pub catch_up: catch_up::CatchUp,
    streamed: streamed::Streamed,
    /// Whether this node knew all key-by-key imports of its primary when it was last promoted.
    knew_imports: bool,
    /// See [`Cluster::fsync_slot_moves`].
    fsyncs_moves: bool,
}

impl Migration {
    pub fn check_invariants(&self, view: &View) {
        self.handover.check_invariants(view);
        for (slot, _, peer) in self.per_key_migrations(view) {
            assert!(view.nodes.get(peer).is_some(), "the peer of {slot:?} was removed");
        }
        for (slot, source) in view.slots.arrivals() {
            assert_eq!(view.slots.phase(slot, view.me()), Phase::Arrived(source), "inconsistent arrival of {slot:?}");
        }
    }

    /// Returns all key-by-key migrations, including those that await confirmation.
    fn per_key_migrations(&self, view: &View) -> impl Iterator<Item = (Slot, Direction, NodeIx)> {
        let both = [Direction::Migrating, Direction::Importing].into_iter();
        let open = both.flat_map(|way| view.slots.all_open(way).map(move |(slot, other)| (slot, way, other)));
        let arrived = view.slots.per_key_arrivals().map(|(slot, source)| (slot, Direction::Importing, source));
        self.sync.intents().chain(open).chain(arrived)
    }

    fn open_slots(&self, view: &View) -> OpenSlots {
        let encode =
            |(slot, direction, other): (_, _, NodeIx)| OpenSlot { slot, direction, other: view.nodes[other].id };
        OpenSlots {
            per_key: self.per_key_migrations(view).map(encode).collect(),
            offer: self.handover.offered(view).map(|(target, slots)| (target, Box::new(bits_of(slots.iter())))),
        }
    }

    pub fn offer(&mut self, view: &mut View, slots: &SlotSet, target: NodeId) -> Result<(), String> {
        view.target_of(slots, target)?;
        if !self.handover.is_idle() || view.own.in_manual_failover {
            return Err("Another handover or a manual failover is in progress".to_owned());
        }
        let Some(target) = view.nodes.find(target) else { return Err("Unknown node".to_owned()) };
        self.handover.offer(target, slots.clone(), self.sync.changed(view));
        view.pending.save = true;
        Ok(())
    }

    pub fn grant(&mut self, view: &mut View, target: NodeId, now: Now) -> Result<(), String> {
        if view.saves_fail() || view.own.in_manual_failover {
            return Err("This node can't hand over slots now".to_owned());
        }
        let is_granted = self.handover.granted_at().is_some();
        let offered = self.handover.offered(view).filter(|(id, _)| *id == target && !is_granted);
        let (_, slots) = offered.ok_or("The slot offer is no longer valid")?;
        view.target_of(slots, target)?;
        view.check_confirmed(self.handover.sync_version(), now).map_err(|error| error.to_string())?;
        self.handover.grant(view, false, now);
        Ok(())
    }

    /// Resumes an atomic handover after a restart or promotion. Assumes that `target` was already allowed to claim `slots`.
    pub fn resume_handover(&mut self, view: &mut View, target: NodeId, slots: SlotSet, now: Now) {
        let is_due = view.myself().is_primary() && !slots.is_empty();
        let Some(target) = view.nodes.find(target).filter(|target| is_due && *target != view.me()) else {
            return;
        };
        log::warn!("Slots {slots} may be granted to {}: rejecting writes until it replies", view.nodes[target]);
        self.handover.offer(target, slots, self.sync.changed(view));
        self.handover.grant(view, true, now);
    }

    pub fn take(
        &mut self,
        view: &mut View,
        bus: &mut Bus,
        slots: &SlotSet,
        source: NodeId,
        now: Now,
    ) -> Result<(), Error> {
        let source = view.may_come_from(slots, source).map_err(Error::new)?;
        if view.nodes[source].has_failed() {
            return Err(Error::new("The source node is marked as failed: a failover may be in progress"));
        }
        if view.may_be_replaced(now) {
            return Err(Error::new("The target node has just started or rejoined. Try again in a few seconds"));
        }
        view.check_next_epoch(now)?;
        slots.iter().for_each(|slot| view.assign(slot, view.me()));
        view.slots.arrive_atomic(slots.iter(), source);
        view.nodes[source].mark_pings_stale();
        // Always take a new epoch, so that any replica of this node that missed this claim advertises an outdated epoch, and
        // voters do not elect it.
        view.take_next_epoch();
        view.pending.config_changed();
        view.pending.announce = true;
        query_sources(view, bus, now);
        Ok(())
    }

    pub fn handover_event(&mut self, view: &mut View, event: Event) {
        if self.handover.handle(view, event) {
            self.sync.changed(view);
        }
    }

    pub fn handover_tick(&mut self, view: &mut View, bus: &mut Bus, now: Now) {
        self.handover_event(view, Event::OwnersChanged);
        if let Some(target) = self.handover.tick(view, now) {
            bus.ping_again(view, target, now);
        }
    }

    pub fn node_forgotten(&mut self, view: &mut View, node: NodeIx) {
        self.handover_event(view, Event::Forgotten(node));
        self.sync.drop_intents(|other, _| other == node);
    }

    /// Handles a reply to a ping that was sent after the last known epoch or slot change (see `Link::stale_pings`). The caller
    /// must have applied the reply's slot claims.
    pub fn replied(&mut self, view: &mut View, bus: &mut Bus, sender: NodeIx, header: &Header, now: Now) {
        settle_arrivals(view, bus, sender, header, now);
        self.handover_event(view, Event::Replied(sender));
        self.strays.owner_replied(view, sender);
    }

    /// Advances waiting work. Called after every event, because any event can unblock it.
    pub fn poll(&mut self, view: &mut View, bus: &mut Bus, now: Now) {
        self.handover.supersede_old_target(view, now);
        view.pending.publish |= self.catch_up.update(view);
        if view.pending.publish {
            self.follow_stream(view);
        }
        for owner in self.strays.owners_to_query(view, now) {
            bus.ping_again(view, owner, now);
        }
    }

    /// Keeps the open slots from the cluster bus and from the replication stream equal, because the next primary of this shard may
    /// use the other channel.
    fn follow_stream(&mut self, view: &View) {
        self.streamed.prune(view);
        let Some(primary) = view.myself().replicaof().map(|primary| view.nodes[primary].id) else { return };
        match self.inherited.reported() {
            Some(open) => self.streamed.replace(view, open.iter().copied().filter(|open| open.other != primary)),
            None => self.inherited.assume(self.streamed.open_slots(primary)),
        }
    }

    /// Marks a slot as migrating or importing. Returns an error until all eligible replicas have confirmed the change.
    pub fn open_slot(
        &mut self,
        view: &mut View,
        slot: Slot,
        direction: Direction,
        other: NodeIx,
        now: Now,
    ) -> Result<(), Error> {
        self.sync.check_intent(view, slot, direction, other, now)?;
        self.sync.complete(slot, direction);
        view.slots.open(slot, direction, other);
        view.pending.slots_moved();
        // If a power loss undid the step, this node's next report would also close the slot on its replicas, and a successor would
        // delete or hide the moved keys.
        view.pending.save |= view.nodes.replicas_of(view.me()).next().is_some();
        // A restart finds an import by its keys, but nothing else shows that keys have left.
        view.pending.save |= self.fsyncs_moves && direction == Direction::Migrating;
        Ok(())
    }

    /// Prepares to claim an imported slot, and returns whether the epoch was bumped. Returns an error until all eligible replicas
    /// have confirmed the change.
    pub fn prepare_arrival(&mut self, view: &mut View, slot: Slot, now: Now) -> Result<bool, Error> {
        self.sync.check_intent(view, slot, Direction::Importing, view.me(), now)?;
        let is_bumped = view.bump_epoch(now)?;
        self.sync.complete(slot, Direction::Importing);
        // If a power loss undid the step after the source has released the slot, no node would claim it.
        view.pending.save |= self.fsyncs_moves || view.nodes.replicas_of(view.me()).next().is_some();
        Ok(is_bumped)
    }

    pub fn sync_tick(&mut self, view: &mut View, bus: &mut Bus, now: Now) {
        if self.sync.tick(view, now) {
            self.sync_replicas(view, bus);
        }
    }

    pub fn sync_if_changed(&mut self, view: &mut View, bus: &mut Bus) {
        if view.pending.publish || self.sync.has_unsent_changes(view) {
            self.sync_replicas(view, bus);
        }
    }

    pub fn sync_replicas(&mut self, view: &mut View, bus: &mut Bus) {
        let links = self.sync.take_unsent(view);
        if !links.is_empty() {
            let packet = view.packet(Body::OpenSlots(self.open_slots(view)));
            bus.send(view, &links, packet.stamped(self.sync.version(view)));
        }
    }

    /// Confirms the primary's migration state, unless this replica is requesting votes.
    pub fn confirm_sync(&self, view: &mut View, bus: &mut Bus, link: LinkId, header: &Header) {
        if let Some(extras) = header.extras.filter(|_| !view.own.is_candidate) {
            bus.send(view, &[link], view.packet(Body::OpenSlotsKnown).stamped(extras.stamp));
        }
    }

    /// Takes over the slots of the former primary `old`, and resumes its unfinished migrations.
    pub fn inherit_slots(&mut self, view: &mut View, old: NodeIx, now: Now) {
        self.knew_imports =
            self.inherited.reported().is_some() || view.nodes[old].is_foreign() && self.streamed.is_complete();
        let (slots, inherited) = self.inherited.take(view, old);
        slots.into_iter().for_each(|slot| view.assign(slot, view.me()));
        self.streamed.promote(view);
        let (arriving, open): (Vec<_>, Vec<_>) =
            inherited.per_key.into_iter().partition(|open| open.other == view.nodes[old].id);
        for OpenSlot { slot, direction, other } in open {
            let Some(other) = view.nodes.find(other) else { continue };
            let other = view.nodes[other].replicaof().unwrap_or(other);
            let arrives = direction == Direction::Importing && arriving.iter().any(|open| open.slot == slot);
            if arrives && view.slots.claimed_owner(slot).is_none_or(|owner| owner == other) {
                view.assign(slot, view.me());
            }
            let is_mine = view.owns(slot);
            if other != view.me() && is_mine && direction == Direction::Importing {
                slot_arrived(view, slot, other);
            } else if other != view.me() && is_mine == (direction == Direction::Migrating) {
                log::warn!("Resuming the former primary's migration of slot {}.", slot.number());
                view.slots.open(slot, direction, other);
            }
        }
        if let Some((target, slots)) = inherited.offer {
            let slots = slots_in(&slots).filter(|slot| view.owns(*slot));
            self.resume_handover(view, target, slots.collect(), now);
        }
    }

    /// Replaces `old` with `successor` in all migrations that have `old` as their source or target.
    pub fn redirect_open_slots(&mut self, view: &mut View, old: NodeIx, successor: NodeIx) {
        self.handover_event(view, Event::Replaced { old, successor });
        self.inherited.redirect(view.nodes[old].id, view.nodes[successor].id);
        self.streamed.redirect(view.nodes[old].id, view.nodes[successor].id);
        redirect_arrivals(view, old, successor);
        if view.slots.redirect(old, successor) {
            log::warn!("Migration peer {} was replaced by {}.", view.nodes[old], view.nodes[successor]);
            view.pending.config_changed();
        }
    }

    /// Broadcasts this node's claim to a newly imported slot, and pings the slot's source. Rate-limited unless `is_urgent`.
    pub fn announce_arrival(&mut self, view: &mut View, bus: &mut Bus, is_urgent: bool, now: Now) {
        // Immediately notify the replicas that do not support `replica_sync`, because a promoted replica claims only the slots
        // that it knows about.
        let me = Some(view.me());
        bus.gossip_with(view, GossipKind::Pong, |node| node.replicaof() == me && !replica_sync::may_confirm(node));
        self.announcements.request(is_urgent);
        self.announce_if_due(view, bus, now);
    }

    pub fn announce_if_due(&mut self, view: &mut View, bus: &mut Bus, now: Now) {
        if self.announcements.take_due(now) {
            view.pending.announce = true;
            query_sources(view, bus, now);
        }
    }
}

#[doc(hidden)]
impl Cluster {
    /// Handles the keys that a promoted replica has in other nodes' slots. `populated` lists the slots that have local keys.
    ///
    /// They are deleted only if they are known not to stem from a key-by-key import, whose keys have no other copy. Otherwise,
    /// their slots are marked as importing, as after a restart. Redis, for example, tells its replicas nothing.
    pub fn inherit_keys(&mut self, mut populated: Vec<Slot>, now: Now) -> Vec<Action> {
        if self.migration.knew_imports {
            return self.find_strays(populated, now);
        }
        populated.retain(|slot| self.view.slots.owner(*slot).is_some());
        self.adopt_loaded(populated, now)
    }

    /// Sets whether SETSLOT waits for an fsync where a power loss would otherwise hide keys that are on disk.
    pub fn fsync_slot_moves(&mut self, is_wanted: bool) {
        self.migration.fsyncs_moves = is_wanted;
    }

    /// Returns how many of this node's replicas are marked neither `fail` nor `nofailover`.
    pub fn electable_replicas(&self) -> usize {
        self.view.nodes.replicas_of(self.view.me()).filter(|(_, node)| node.is_electable()).count()
    }

    /// Returns whether the source of a key-by-key import has used `ack-policy` or `read-policy`.
    pub fn imports_from_strict_shard(&self) -> bool {
        self.view.slots.all_open(Direction::Importing).any(|(_, source)| self.is_strict(self.view.nodes[source].id))
    }

    /// Returns whether this node is the source of a key-by-key migration.
    #[doc(hidden)]
    pub fn has_migrating_slots(&self) -> bool {
        self.view.slots.all_open(Direction::Migrating).next().is_some()
    }
}

impl View {
    pub fn target_of(&self, slots: &SlotSet, target: NodeId) -> Result<(String, u16), String> {
        let found = self.nodes.find(target).filter(|node| !self.nodes[*node].is_in_handshake());
        let node = found.ok_or_else(|| format!("Unknown node {target}"))?;
        if node == self.me() {
            return Err("Target node can not be this node itself".to_owned());
        }
        if !self.myself().is_primary() || self.nodes[node].is_replica() {
            return Err("Slots can only move from one master to another".to_owned());
        }
        if let Some(slot) = slots.iter().find(|slot| self.slots.phase(*slot, self.me()) != Phase::Owned) {
            return Err(match self.owns(slot) {
                true => format!("Slot {} is already migrating", slot.number()),
                false => "Slots are not served by this node.".to_owned(),
            });
        }
        let address = self.replication_address(&self.nodes[node].ip, &self.nodes[node]);
        address.ok_or_else(|| format!("The address of node {target} is not known"))
    }

    pub fn may_come_from(&self, slots: &SlotSet, source: NodeId) -> Result<NodeIx, &'static str> {
        let source = self.nodes.find(source).ok_or("Unknown source node")?;
        if !self.myself().is_primary() {
            return Err("Target node is not a master");
        }
        let is_open = |slot: Slot| self.slots.opened(slot, Direction::Importing).is_some();
        if slots.iter().any(|slot| self.slots.owner(slot) != Some(source) || is_open(slot)) {
            return Err("Slots are not served by the source node");
        }
        Ok(source)
    }
}

#[cfg(test)]
mod tests;
