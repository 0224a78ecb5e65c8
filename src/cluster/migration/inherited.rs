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

use crate::cluster::nodes::NodeIx;
use crate::cluster::slots::{has_slot, slots_in};
use crate::cluster::view::View;
use crate::cluster::wire::{Header, OpenSlot, OpenSlots};
use crate::contract::topology::{Direction, NodeId};
use crate::slot::Slot;
use crate::slot::set::SlotSet;

#[derive(Debug, Default)]
pub struct Inherited {
    open: OpenSlots,
    /// Those that were leaving, and that the primary has let go of.
    departed: SlotSet,
}

impl OpenSlots {
    fn leaving(&self) -> impl Iterator<Item = (Slot, NodeId)> {
        let by_hand = self.by_hand.iter().filter(|open| open.direction == Direction::Migrating);
        let offered = self.offer.iter().flat_map(|(target, slots)| slots_in(slots).map(|slot| (slot, *target)));
        by_hand.map(|open| (open.slot, open.other)).chain(offered)
    }
}

impl Inherited {
    /// Takes note of what this replica's primary says to be open, in a packet with this header.
    pub fn update(&mut self, view: &View, open: OpenSlots, header: &Header) {
        let may_have_left = self.open.leaving().map(|(slot, _)| slot).chain(self.departed.iter());
        let is_left_behind =
            |slot: &Slot| !has_slot(&header.slots, *slot) && view.slots.owner(*slot) == view.myself().replicaof;
        *self = Inherited { departed: may_have_left.filter(is_left_behind).collect(), open };
    }

    /// Returns the slots to take over from `old` on promotion, and the migrations to resume.
    pub fn take(&mut self, view: &View, old: NodeIx) -> (Vec<Slot>, OpenSlots) {
        let inherited = std::mem::take(self);
        let has_left = |slot: &Slot| inherited.departed.has(*slot) && view.slots.claimed_owner(*slot).is_none();
        (slots_in(view.slots.bits(old)).filter(|slot| !has_left(slot)).collect(), inherited.open)
    }

    /// Returns whether this node's slot, or a replica's primary's, is on its way to `target`.
    pub fn is_on_its_way_to(&self, view: &View, slot: Slot, target: NodeIx) -> bool {
        let (id, OpenSlots { by_hand, offer }) = (view.nodes[target].id, &self.open);
        view.slots.opened(slot, Direction::Migrating) == Some(target)
            || by_hand.contains(&OpenSlot { slot, direction: Direction::Migrating, other: id })
            || offer.as_ref().is_some_and(|(other, slots)| *other == id && has_slot(slots, slot))
    }

    /// Returns whether slots are on their way to this node, or to a replica's primary. Keys have come with them, which are
    /// nowhere else: such a primary does not become a replica because its last own slot has moved away.
    pub fn imports_slots(&self, view: &View) -> bool {
        let is_told = |open: &OpenSlot| open.direction == Direction::Importing;
        view.slots.all_open(Direction::Importing).next().is_some() || self.open.by_hand.iter().any(is_told)
    }

    /// The primary may be gone before it can tell that.
    pub fn redirect(&mut self, old: NodeId, successor: NodeId) {
        let OpenSlots { by_hand, offer } = &mut self.open;
        let others = by_hand.iter_mut().map(|open| &mut open.other).chain(offer.iter_mut().map(|(target, _)| target));
        others.filter(|other| **other == old).for_each(|other| *other = successor);
    }
}

#[cfg(test)]
mod tests;
