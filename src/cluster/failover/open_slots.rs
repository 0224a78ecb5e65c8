//! Slots on their way survive a failover, on both sides of the way.
//!
//! In Redis 7.0 that a slot is on its way is known to its source and its target only. The successor of either knows
//! nothing of it: that of the source takes keys that have left for keys that never were, and clients write them a
//! second time; that of the target sends away who asks for keys that have arrived. So here
//!
//! - a primary tells its replicas which of its slots are open (`successors.rs`), and the one that succeeds it opens them again;
//! - a slot that was about to arrive is the successor's: the primary may have taken it with its last breath;
//! - slots that were offered as a whole count as granted for the successor, which asks their target before it takes writes;
//! - a slot that has left is not the successor's, even if it has not heard the new owner yet;
//! - where one end of the way is succeeded, the other turns to the successor.
//!
//! Redis takes part in the last, as the node that is succeeded; what its own replicas are told it drops.

use crate::cluster::Cluster;
use crate::cluster::nodes::NodeIx;
use crate::cluster::now::Now;
use crate::cluster::slots::{bits_of, has_slot, slots_in};
use crate::cluster::wire::{Header, OpenSlot, OpenSlots};
use crate::contract::topology::{Direction, NodeId};
use crate::slot::Slot;
use crate::slot::set::SlotSet;

/// What a replica knows of its primary's slots that move.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Inheritance {
    open: OpenSlots,
    /// Those that were leaving, and that the primary has let go of.
    pub departed: SlotSet,
}

impl OpenSlots {
    fn leaving(&self) -> impl Iterator<Item = (Slot, NodeId)> {
        let by_hand = self.by_hand.iter().filter(|open| open.direction == Direction::Migrating);
        let offered = self.offer.iter().flat_map(|(target, slots)| slots_in(slots).map(|slot| (slot, *target)));
        by_hand.map(|open| (open.slot, open.other)).chain(offered)
    }
}

impl Cluster {
    /// Returns what this primary's replicas are told.
    pub(super) fn open_slots(&self) -> OpenSlots {
        let both = [Direction::Migrating, Direction::Importing].into_iter();
        let open = both.flat_map(|way| self.slots.all_open(way).map(move |(slot, other)| (slot, way, other)));
        let arrived = self.slots.arrivals_by_hand().map(|(slot, source)| (slot, Direction::Importing, source));
        let intents = self.failover.briefing.intents.iter().map(|((slot, way), intent)| (*slot, *way, intent.other));
        let told = |(slot, direction, other): (_, _, NodeIx)| OpenSlot { slot, direction, other: self.nodes[other].id };
        OpenSlots {
            by_hand: intents.chain(open).chain(arrived).map(told).collect(),
            offer: self.offered().map(|(target, slots)| (target, Box::new(bits_of(slots.iter())))),
        }
    }

    /// Takes note of what this replica's primary says to be open, in a packet with this header.
    pub(in crate::cluster) fn inherit(&mut self, open: OpenSlots, header: &Header) {
        let Inheritance { open: before, departed } = self.inheritance();
        let may_have_left = before.leaving().map(|(slot, _)| slot).chain(departed.iter());
        let is_left_behind =
            |slot: &Slot| !has_slot(&header.slots, *slot) && self.slots.owner(*slot) == self.myself().replicaof;
        self.failover.inherited = Inheritance { open, departed: may_have_left.filter(is_left_behind).collect() };
    }

    /// Returns what there is to inherit, which is nothing from now on.
    pub(in crate::cluster) fn inheritance(&mut self) -> Inheritance {
        std::mem::take(&mut self.failover.inherited)
    }

    /// Returns whether this node's slot, or a replica's primary's, is on its way to `target`.
    pub(in crate::cluster) fn is_on_its_way_to(&self, slot: Slot, target: NodeIx) -> bool {
        let (id, OpenSlots { by_hand, offer }) = (self.nodes[target].id, &self.failover.inherited.open);
        self.slots.opened(slot, Direction::Migrating) == Some(target)
            || by_hand.contains(&OpenSlot { slot, direction: Direction::Migrating, other: id })
            || offer.as_ref().is_some_and(|(other, slots)| *other == id && has_slot(slots, slot))
    }

    /// Returns whether slots are on their way to this node, or to a replica's primary. Keys have come with them, which are
    /// nowhere else: such a primary does not become a replica because its last own slot has moved away.
    pub(in crate::cluster) fn imports_slots(&self) -> bool {
        let is_told = |open: &OpenSlot| open.direction == Direction::Importing;
        self.slots.all_open(Direction::Importing).next().is_some()
            || self.failover.inherited.open.by_hand.iter().any(is_told)
    }

    /// Opens again what the primary had open whose place this node has taken. What has arrived meanwhile has another
    /// owner, and stays closed.
    pub(super) fn reopen(&mut self, inherited: Inheritance, old: NodeIx, now: Now) {
        let (arriving, open): (Vec<_>, Vec<_>) =
            inherited.open.by_hand.into_iter().partition(|open| open.other == self.nodes[old].id);
        for OpenSlot { slot, direction, other } in open {
            let Some(other) = self.nodes.find(other) else { continue };
            let other = self.nodes[other].replicaof.unwrap_or(other);
            let arrives = direction == Direction::Importing && arriving.iter().any(|open| open.slot == slot);
            if arrives && self.slots.claimed_owner(slot).is_none_or(|owner| owner == other) {
                self.assign(slot, self.me);
            }
            let is_mine = self.slots.owner(slot) == Some(self.me);
            if other != self.me && is_mine && direction == Direction::Importing {
                self.slot_arrived(slot, other);
            } else if other != self.me && is_mine == (direction == Direction::Migrating) {
                log::warn!("Slot {} is on its way still, as it was for my primary.", slot.number());
                self.slots.open(slot, direction, other);
            }
        }
        if let Some((target, slots)) = inherited.open.offer {
            let slots = slots_in(&slots).filter(|slot| self.slots.owner(*slot) == Some(self.me));
            self.resume_handover(target, slots.collect(), now);
        }
    }

    /// `successor` has taken the place of `old`.
    pub(in crate::cluster) fn redirect_open_slots(&mut self, old: NodeIx, successor: NodeIx) {
        self.redirect_handover(old, successor);
        self.redirect_inheritance(self.nodes[old].id, self.nodes[successor].id);
        self.redirect_arrivals(old, successor);
        if self.slots.redirect(old, successor) {
            log::warn!(
                "Slots on their way from or to {} have {} for it now.",
                self.nodes[old].label(),
                self.nodes[successor].label()
            );
            self.config_changed();
        }
    }

    /// The primary may be gone before it can tell that.
    fn redirect_inheritance(&mut self, old: NodeId, successor: NodeId) {
        let OpenSlots { by_hand, offer } = &mut self.failover.inherited.open;
        let others = by_hand.iter_mut().map(|open| &mut open.other).chain(offer.iter_mut().map(|(target, _)| target));
        others.filter(|other| **other == old).for_each(|other| *other = successor);
    }
}

#[cfg(test)]
mod tests;
