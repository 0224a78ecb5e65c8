//! Roles, epochs and slots: what a node claims to be, and whose claim to a slot is the newer one.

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
    /// Takes over a known node's role.
    pub(super) fn note_role(&mut self, sender: NodeIx, header: &Header) {
        let Some(primary) = header.replicaof else {
            return self.note_primary(sender, header.config_epoch, &header.slots);
        };
        let primary = self.view.nodes.find(primary).filter(|primary| *primary != sender);
        if !self.view.nodes[sender].is_replica() {
            self.demote(sender, primary, header);
        }
        if let Some(primary) = primary.filter(|primary| self.view.nodes[sender].replicaof != Some(*primary)) {
            self.set_replica_of(sender, primary);
        }
    }

    /// A primary has become a replica. Its slots are whose it was that turned it into one, which the header tells with
    /// their epoch. Left to nobody until that node tells itself, they would go to any older claim that comes first.
    fn demote(&mut self, sender: NodeIx, primary: Option<NodeIx>, header: &Header) {
        let lost = *self.view.slots.bits(sender);
        self.view.slots.unassign_all_of(sender);
        let node = &mut self.view.nodes[sender];
        node.flags = node.flags.without(NodeFlags::PRIMARY.with(NodeFlags::MIGRATE_TO)).with(NodeFlags::REPLICA);
        node.demoted_in = header.current_epoch;
        node.doubt_answers();
        self.pending.config_changed();
        let Some(primary) = primary.filter(|primary| *primary != self.view.me) else { return };
        let handed_over = overlap(&lost, &header.slots);
        if handed_over && !self.view.nodes[primary].is_in_handshake() {
            self.set_primary(primary);
            self.redirect_open_slots(sender, primary);
            if self.view.nodes[primary].learn_epoch(header.config_epoch) {
                // Else this node would tell the true owner of a slot that has left there that it has lost it.
                self.view.slots.disclaim_others(primary, &header.slots);
            }
            let mut slots = *self.view.slots.claimed_bits(primary);
            slots.iter_mut().zip(header.slots.iter()).for_each(|(own, told)| *own |= told);
            self.claim(primary, header.config_epoch, &slots, None);
        }
    }

    /// A node is a primary, and claims these slots. If it was a replica of one that has some of them under an older
    /// epoch, it is that one's successor.
    fn note_primary(&mut self, node: NodeIx, epoch: u64, claimed: &SlotBits) {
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
        // The primary could have taken the epoch of its successor's election without asking anybody, and ended before it told
        // all. Back again, it must not take its slots from the one that was elected. Nor is a packet believed that was overtaken
        // by the word that its sender has become a replica.
        let is_elected = epoch > self.view.nodes[node].demoted_in;
        let tied = before.filter(|before| self.view.nodes[*before].config_epoch == epoch);
        if let Some(before) = tied.or(succeeded).filter(|_| is_elected) {
            self.claim(node, epoch, claimed, Some(before));
        }
    }

    /// Takes over a primary's slots, and tells a sender whose claim is old.
    pub(super) fn note_slots(&mut self, sender: NodeIx, header: &Header) {
        let owner = if self.view.nodes[sender].is_primary() { Some(sender) } else { self.view.nodes[sender].replicaof };
        let agrees = owner.is_none_or(|owner| *self.view.slots.bits(owner) == *header.slots);
        if owner == Some(sender) && (!agrees || overlap(self.view.slots.disclaimed_bits(), &header.slots)) {
            self.claim(sender, header.config_epoch, &believed_slots(&self.view, sender, header), None);
        }
        let spares = agrees || !overlap(self.view.slots.bits(self.view.me), &header.slots);
        self.view.nodes[sender].spared_in = (owner == Some(sender) && spares).then_some(header.config_epoch);
        if !agrees {
            self.correct_stale_claim(sender, header);
        }
    }

    /// A newer configuration of a node than the one known, by the word of another.
    pub(super) fn hear_update(&mut self, id: NodeId, config_epoch: u64, slots: &SlotBits) -> Option<()> {
        let node = self
            .view
            .nodes
            .find(id)
            .filter(|node| *node != self.view.me && !self.view.nodes[*node].is_in_handshake())?;
        // Of the epoch that is known it is news only for slots that this node has kept as arrivals. Redis can't be believed in that:
        // started again, it has forgotten which slots their owner has let go of.
        // Under an epoch that is not above this node's it may be from before a slot came here, and is no word that it has gone back.
        // And what the node has said itself under that epoch counts for more: it may have let go of a slot since the other heard it.
        let is_denied = self.view.nodes[node].spared_in == Some(config_epoch);
        let is_news = config_epoch > self.myself().config_epoch && self.view.foreign_nodes == 0 && !is_denied;
        if self.view.nodes[node].config_epoch == config_epoch && self.view.is_voter(node) && is_news {
            let is_mine = |slot: &Slot| self.view.slots.owner(*slot) == Some(self.view.me);
            let claimed = bits_of(slots_in(slots).filter(is_mine).chain(slots_in(&self.view.slots.claimed_bits(node))));
            self.claim(node, config_epoch, &claimed, None);
        }
        if self.view.nodes[node].config_epoch >= config_epoch {
            return None;
        }
        self.note_primary(node, config_epoch, slots);
        self.view.nodes[node].learn_epoch(config_epoch);
        self.pending.config_changed();
        self.claim(node, config_epoch, slots, None);
        Some(())
    }

    /// Two primaries of one configuration epoch: the one with the smaller name takes a new epoch. Not a node that was cut off or
    /// has just started: the other can have been elected in its place, and a new epoch would win back what others have since.
    pub(super) fn resolve_epoch_collision(&mut self, sender: NodeIx, header: &Header, now: Now) {
        let (other, myself) = (&self.view.nodes[sender], self.myself());
        let collide = other.is_primary() && myself.is_primary() && header.config_epoch == myself.config_epoch;
        let may_take_epoch =
            || self.view.state.is_in_touch(&self.view.options, now) && self.view.check_next_epoch(now).is_ok();
        // One that gets no lease, because the voters assign its slots to this node, would never take its turn.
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

    /// Gives `claimer` those of the slots it claims under `epoch` that are unclaimed or claimed under an older epoch, and
    /// those on their way to it: they have arrived, though both nodes may have taken the same epoch meanwhile. For the same
    /// reason those of the node that it `succeeds`.
    fn claim(&mut self, claimer: NodeIx, epoch: u64, claimed: &SlotBits, succeeds: Option<NodeIx>) {
        let mine = if self.myself().is_primary() { Some(self.view.me) } else { self.myself().replicaof };
        let (mut taken_from_mine, mut lost, mut have_moved) = (0, Vec::new(), true);
        let mut news = self.view.slots.claimed_bits(claimer);
        news.iter_mut().zip(claimed).for_each(|(known, claimed)| *known ^= claimed);
        for slot in slots_in(&news) {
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
                have_moved &= self.migration.inherited.is_on_its_way_to(&self.view, slot, claimer)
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

    /// Returns whether a claim to a slot counts for more than its owner's: see [`claim`](Self::claim).
    fn is_newer_claim(&self, slot: Slot, claimer: NodeIx, epoch: u64, succeeds: Option<NodeIx>) -> bool {
        let Some(owner) = self.view.slots.claimed_owner(slot) else { return true };
        let known = self.view.nodes[owner].config_epoch;
        let is_moving = self.view.slots.opened(slot, Direction::Migrating) == Some(claimer);
        let is_granted = owner == self.view.me && self.migration.handover.is_granted(slot, claimer);
        is_granted || known < epoch || known == epoch && (is_moving || succeeds == Some(owner))
    }

    /// Returns whom to follow, now that `claimer` has `taken` so many of this shard's slots, and with them the last.
    fn next_primary(&self, claimer: NodeIx, claimed: &SlotBits, taken: usize) -> Option<NodeIx> {
        let successor =
            self.failover.successor.and_then(|id| self.view.nodes.find(id)).filter(|node| self.view.is_voter(*node));
        let may_follow = self.view.options.allow_replica_migration || slots_in(claimed).count() == taken;
        successor.or(may_follow.then_some(claimer))
    }

    pub(in crate::cluster) fn follow(&mut self, primary: NodeIx) {
        if self.view.slots.count(self.view.me) == 0 {
            log::warn!(
                "Configuration change detected. Reconfiguring myself as a replica of {}",
                self.view.nodes[primary]
            );
            self.become_replica_of(primary);
        }
    }

    /// A replica's primary can become a replica itself, when its last slot is taken from it. Then nobody will take
    /// over slots from it, and this node would stay a replica's replica for ever.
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

/// Returns whether a packet of a primary with slots was sent when it was still a replica: it was overtaken by one on the
/// other link. Believed, it would leave the node's slots to whoever had them before. It can also be of a primary that
/// gave its slots away under an older epoch (CLUSTER RESET, then REPLICATE): what answers a ping sent since the node's
/// epoch is known tells which.
pub fn may_be_of_an_older_epoch(view: &View, sender: NodeIx, header: &Header) -> bool {
    header.replicaof.is_some() && view.is_voter(sender) && header.config_epoch < view.nodes[sender].config_epoch
}

/// Returns whether a packet of a replica was sent when it was still a primary. Believed, it would hide the node from its fellows,
/// who would stand for election without asking it. It can also be of a replica that was reset.
pub fn may_be_older_than_demotion(view: &View, sender: NodeIx, header: &Header) -> bool {
    let node = &view.nodes[sender];
    header.replicaof.is_none() && node.is_replica() && header.config_epoch <= node.demoted_in
}

/// Returns what counts of a primary's claim. One that was overtaken by a claim under a newer epoch takes no slot from anybody:
/// the slot would go by that epoch from then on, also in what this node tells its true owner.
fn believed_slots(view: &View, sender: NodeIx, header: &Header) -> SlotBits {
    if header.config_epoch >= view.nodes[sender].config_epoch {
        return *header.slots;
    }
    let is_harmless =
        |slot: &Slot| view.slots.owner(*slot).is_none() || view.slots.claimed_owner(*slot) == Some(sender);
    bits_of(slots_in(&header.slots).filter(is_harmless))
}

/// Returns whether a slot is on its way here from another node than `claimer`: then its owner is an administrator's business.
/// Not if nobody claims it any more: this node would be the only one not to know its owner, for ever.
fn is_imported_from_other(view: &View, slot: Slot, claimer: NodeIx) -> bool {
    let source = view.slots.opened(slot, Direction::Importing);
    source.is_some_and(|source| source != claimer) && view.slots.claimed_owner(slot).is_some()
}
