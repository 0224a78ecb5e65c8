//! Applies role changes and slot claims, and resolves conflicts by config epoch.

use crate::cluster::migration::arrivals::forget_arrivals;
use crate::cluster::migration::handover::Event;
use crate::cluster::nodes::NodeIx;
use crate::cluster::now::Now;
use crate::cluster::slots::{bits_of, has_slot, overlap, slots_in};
use crate::cluster::view::View;
use crate::cluster::wire::{Body, Header, SlotBits};
use crate::cluster::{Action, Cluster};
use crate::contract::topology::{Direction, NodeFlags, NodeId};
use crate::slot::Slot;

impl Cluster {
    pub(super) fn apply_role(&mut self, sender: NodeIx, header: &Header) {
        let Some(primary) = header.replicaof else {
            return self.apply_primary(sender, header.config_epoch, &header.slots);
        };
        let primary = self.view.nodes.find(primary).filter(|primary| *primary != sender);
        if !self.view.nodes[sender].is_replica() {
            self.demote(sender, primary, header);
        }
        if let Some(primary) = primary.filter(|primary| self.view.nodes[sender].replicaof != Some(*primary)) {
            self.set_replica_of(sender, primary);
        }
    }

    /// Demotes `sender` and transfers its slots to its new primary. If left unassigned, a stale claim could take them.
    fn demote(&mut self, sender: NodeIx, primary: Option<NodeIx>, header: &Header) {
        let lost = *self.view.slots.bits(sender);
        self.view.slots.unassign_all_of(sender);
        let node = &mut self.view.nodes[sender];
        node.flags = node.flags.without(NodeFlags::PRIMARY.with(NodeFlags::MIGRATE_TO)).with(NodeFlags::REPLICA);
        node.demoted_in = header.current_epoch;
        node.mark_pings_stale();
        self.pending.config_changed();
        let Some(primary) = primary.filter(|primary| *primary != self.view.me) else { return };
        let handed_over = overlap(&lost, &header.slots);
        if handed_over && !self.view.nodes[primary].is_in_handshake() {
            self.set_primary(primary);
            self.redirect_open_slots(sender, primary);
            if self.view.nodes[primary].learn_epoch(header.config_epoch) {
                // Slots that it has released must not be advertised under its new epoch.
                self.view.slots.disclaim_others(primary, &header.slots);
            }
            let mut slots = *self.view.slots.claimed_bits(primary);
            slots.iter_mut().zip(header.slots.iter()).for_each(|(own, claimed)| *own |= claimed);
            self.claim(primary, header.config_epoch, &slots, None);
        }
    }

    /// Records that `node` is a primary, and detects whether it replaced its former primary.
    fn apply_primary(&mut self, node: NodeIx, epoch: u64, claimed: &SlotBits) {
        let before = self.view.nodes[node].replicaof;
        self.set_primary(node);
        let is_succeeded = |before: &NodeIx| {
            let had = self.view.slots.bits(*before);
            let is_of_shard = |source: NodeIx| source == *before || self.view.nodes[source].replicaof == Some(*before);
            let has_arrived =
                self.view.slots.arrivals().any(|(slot, source)| is_of_shard(source) && has_slot(claimed, slot));
            has_arrived || self.view.nodes[*before].config_epoch < epoch && overlap(had, claimed)
        };
        let succeeded = before.filter(is_succeeded);
        if let Some(before) = succeeded {
            self.redirect_open_slots(before, node);
        }
        // The old primary may have bumped to the election's epoch just before failing, so the elected node wins a tie. A delayed
        // packet from before the sender's demotion does not count as an election.
        let is_elected = epoch > self.view.nodes[node].demoted_in;
        let tied = before.filter(|before| self.view.nodes[*before].config_epoch == epoch);
        if let Some(before) = tied.or(succeeded).filter(|_| is_elected) {
            self.claim(node, epoch, claimed, Some(before));
        }
    }

    /// Applies the sender's slot claim, and corrects the sender if it is stale.
    pub(super) fn apply_slots(&mut self, sender: NodeIx, header: &Header) {
        let owner = if self.view.nodes[sender].is_primary() { Some(sender) } else { self.view.nodes[sender].replicaof };
        let agrees = owner.is_none_or(|owner| *self.view.slots.bits(owner) == *header.slots);
        if owner == Some(sender) && (!agrees || overlap(self.view.slots.disclaimed_bits(), &header.slots)) {
            self.claim(sender, header.config_epoch, &accepted_slots(&self.view, sender, header), None);
        }
        let is_disjoint = agrees || !overlap(self.view.slots.bits(self.view.me), &header.slots);
        self.view.nodes[sender].disjoint_in = (owner == Some(sender) && is_disjoint).then_some(header.config_epoch);
        if !agrees {
            self.correct_stale_claim(sender, header);
        }
    }

    /// Handles UPDATE: a third party's report of a node's slots.
    pub(super) fn handle_update(&mut self, id: NodeId, config_epoch: u64, slots: &SlotBits) -> Option<()> {
        let node = self
            .view
            .nodes
            .find(id)
            .filter(|node| *node != self.view.me && !self.view.nodes[*node].is_in_handshake())?;
        // With an already known epoch, an UPDATE matters only for slots that this node retained as arrivals. Ignore it if Redis
        // may have sent it (Redis forgets released slots on restart), if its epoch may predate the arrival, or if the owner
        // itself has contradicted it.
        let is_denied = self.view.nodes[node].disjoint_in == Some(config_epoch);
        let is_new = config_epoch > self.myself().config_epoch && self.view.foreign_nodes == 0 && !is_denied;
        if self.view.nodes[node].config_epoch == config_epoch && self.view.is_voter(node) && is_new {
            let is_mine = |slot: &Slot| self.view.slots.owner(*slot) == Some(self.view.me);
            let claimed = bits_of(slots_in(slots).filter(is_mine).chain(slots_in(&self.view.slots.claimed_bits(node))));
            self.claim(node, config_epoch, &claimed, None);
        }
        if self.view.nodes[node].config_epoch >= config_epoch {
            return None;
        }
        self.apply_primary(node, config_epoch, slots);
        self.view.nodes[node].learn_epoch(config_epoch);
        self.pending.config_changed();
        self.claim(node, config_epoch, slots, None);
        Some(())
    }

    /// Takes a new epoch if this node has the lower ID in a collision. A node that just started or rejoined does not: it may have
    /// been replaced, and would win back its old slots.
    pub(super) fn resolve_epoch_collision(&mut self, sender: NodeIx, header: &Header, now: Now) {
        let (other, myself) = (&self.view.nodes[sender], self.myself());
        let collide = other.is_primary() && myself.is_primary() && header.config_epoch == myself.config_epoch;
        let may_take_epoch =
            || self.view.state.may_bump_epoch(&self.view.options, now) && self.view.check_next_epoch(now).is_ok();
        // A peer that is denied a lease because of this conflict can never resolve it.
        let is_stuck =
            || header.down && other.terms().lapses && overlap(self.view.slots.bits(self.view.me), &header.slots);
        if !collide || other.id <= myself.id && !is_stuck() || !may_take_epoch() {
            return;
        }
        self.view.epochs.current = self.view.epochs.current.saturating_add(1);
        log::info!(
            "configEpoch collision with node {}. configEpoch set to {}",
            self.view.nodes[sender],
            self.view.epochs.current
        );
        self.view.nodes[self.view.me].config_epoch = self.view.epochs.current;
        self.pending.config_changed();
    }

    /// Assigns to `claimer` the claimed slots that are unclaimed or held under a lower epoch. It wins ties for slots that are
    /// migrating to it, and against the primary that it `succeeds`.
    fn claim(&mut self, claimer: NodeIx, epoch: u64, claimed: &SlotBits, succeeds: Option<NodeIx>) {
        let mine = if self.myself().is_primary() { Some(self.view.me) } else { self.myself().replicaof };
        let (mut taken_from_mine, mut lost, mut have_moved) = (0, Vec::new(), true);
        let mut changes = self.view.slots.claimed_bits(claimer);
        changes.iter_mut().zip(claimed).for_each(|(known, claimed)| *known ^= claimed);
        for slot in slots_in(&changes) {
            let owner = self.view.slots.owner(slot);
            let is_claimed = has_slot(claimed, slot);
            if owner == Some(claimer) {
                self.view.slots.set_claimed(slot, is_claimed);
                continue;
            }
            if is_imported_from_other(&self.view, slot, claimer) || !self.is_newer_claim(slot, claimer, epoch, succeeds)
            {
                continue;
            }
            if self.view.slots.arrived_from(slot).is_some() {
                self.pending.contested = true;
                continue;
            }
            if owner.is_some() && owner == mine {
                taken_from_mine += 1;
                have_moved &= self.migration.inherited.is_migrating_to(&self.view, slot, claimer)
                    || self.migration.handover.is_granted(slot, claimer);
            }
            if owner == Some(self.view.me) {
                lost.push(slot);
                self.view.slots.close(slot, Direction::Migrating);
            }
            self.assign(slot, claimer);
            self.pending.slots_moved();
        }
        if !lost.is_empty() && !have_moved {
            forget_arrivals(&mut self.view, &mut self.pending);
            self.lease.depose();
        }
        self.handover_event(Event::OwnersChanged);
        let is_defended =
            |primary: NodeIx| self.view.nodes[primary].terms().has_arrivals && !self.view.nodes[primary].has_failed();
        let stays = have_moved && self.migration.inherited.imports_slots(&self.view)
            || self.myself().replicaof.is_some_and(is_defended);
        let left_empty = taken_from_mine > 0 && !stays && mine.is_some_and(|mine| self.view.slots.count(mine) == 0);
        if taken_from_mine > 0 && succeeds == mine {
            self.failover.successor = Some(self.view.nodes[claimer].id);
            self.pending.replaced = true;
        }
        if let Some(primary) = left_empty.then(|| self.next_primary(claimer, claimed, taken_from_mine)).flatten() {
            self.follow(primary);
        } else if !self.follow_grand_primary() && !lost.is_empty() {
            match have_moved {
                true => self.pending.outgoing.push(Action::DropSlots(lost)),
                false => self.migration.strays.add(&mut self.view, lost),
            }
        }
    }

    fn is_newer_claim(&self, slot: Slot, claimer: NodeIx, epoch: u64, succeeds: Option<NodeIx>) -> bool {
        let Some(owner) = self.view.slots.claimed_owner(slot) else { return true };
        let known = self.view.nodes[owner].config_epoch;
        let is_moving = self.view.slots.opened(slot, Direction::Migrating) == Some(claimer);
        let is_granted = owner == self.view.me && self.migration.handover.is_granted(slot, claimer);
        is_granted || known < epoch || known == epoch && (is_moving || succeeds == Some(owner))
    }

    /// Returns the node to replicate after `claimer` has taken this shard's last slots.
    fn next_primary(&self, claimer: NodeIx, claimed: &SlotBits, taken: usize) -> Option<NodeIx> {
        let successor =
            self.failover.successor.and_then(|id| self.view.nodes.find(id)).filter(|node| self.view.is_voter(*node));
        let may_follow = self.view.options.allow_replica_migration || slots_in(claimed).count() == taken;
        successor.or(may_follow.then_some(claimer))
    }

    pub(in crate::cluster) fn follow(&mut self, primary: NodeIx) {
        if !self.view.is_voter(self.view.me) {
            log::warn!(
                "Configuration change detected. Reconfiguring myself as a replica of {}",
                self.view.nodes[primary]
            );
            self.become_replica_of(primary);
        }
    }

    /// Reattaches a sub-replica to the actual primary. Returns whether this node was one.
    pub(in crate::cluster) fn follow_grand_primary(&mut self) -> bool {
        let primary = self.myself().replicaof;
        let grand =
            primary.and_then(|primary| self.view.nodes[primary].replicaof).filter(|grand| *grand != self.view.me);
        let Some(grand) = grand else { return false };
        log::warn!("I'm a sub-replica! Reconfiguring myself as a replica of grandmaster {}", self.view.nodes[grand]);
        self.follow(grand);
        true
    }

    fn correct_stale_claim(&mut self, sender: NodeIx, header: &Header) {
        for owner in self.view.newer_owners(sender, header) {
            let node = &self.view.nodes[owner];
            log::info!(
                "Node {} has old slots configuration, sending an UPDATE message about {}",
                self.view.nodes[sender],
                node
            );
            let body = Body::Update {
                config_epoch: node.config_epoch,
                node: node.id,
                slots: self.view.slots.claimed_bits(owner),
            };
            self.send_to(sender, body);
        }
    }
}

/// Returns whether a packet may predate its sender's promotion, because two links can reorder packets. Only a fresh reply
/// distinguishes this from CLUSTER RESET followed by REPLICATE.
pub fn may_predate_promotion(view: &View, sender: NodeIx, header: &Header) -> bool {
    header.replicaof.is_some() && view.is_voter(sender) && header.config_epoch < view.nodes[sender].config_epoch
}

/// Returns whether a packet may predate its sender's demotion. Applying it would hide a sibling from elections.
pub fn may_predate_demotion(view: &View, sender: NodeIx, header: &Header) -> bool {
    let node = &view.nodes[sender];
    header.replicaof.is_none() && node.is_replica() && header.config_epoch <= node.demoted_in
}

/// Filters a delayed claim so that it takes no slots, which would otherwise be advertised under the newer epoch.
fn accepted_slots(view: &View, sender: NodeIx, header: &Header) -> SlotBits {
    if header.config_epoch >= view.nodes[sender].config_epoch {
        return *header.slots;
    }
    let is_harmless =
        |slot: &Slot| view.slots.owner(*slot).is_none() || view.slots.claimed_owner(*slot) == Some(sender);
    bits_of(slots_in(&header.slots).filter(is_harmless))
}

/// Returns whether to ignore a third party's claim to an importing slot. Unclaimed slots are exempt, or this node would never
/// learn their owner.
fn is_imported_from_other(view: &View, slot: Slot, claimer: NodeIx) -> bool {
    let source = view.slots.opened(slot, Direction::Importing);
    source.is_some_and(|source| source != claimer) && view.slots.claimed_owner(slot).is_some()
}
