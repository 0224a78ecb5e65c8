//! A replica's copy of its primary's migration state.
//!
//! In Redis 7.0 a promoted replica knows nothing of *open* (migrating or importing) slots, so migrated keys appear to be missing.
//! Here, a promoted replica:
//!
//! - reopens migrating and importing slots;
//! - takes slots whose import was about to complete, because the primary may have claimed them just before failing;
//! - assumes that the target of an atomic migration was allowed to claim the slots that the primary offered to it;
//! - does not take migrating slots that the primary has stopped claiming, even if their new owner is not known yet.
//!
//! The other node in each migration continues with the promoted replica, even if that replica runs Redis.

use crate::nodes::NodeIx;
use crate::slots::{has_slot, slots_in};
use crate::view::View;
use crate::wire::{Header, OpenSlot, OpenSlots};
use coreslot_contract::topology::{Direction, NodeId};
use coreslot_slot::Slot;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub struct Inherited {
    open: OpenSlots,
    /// Whether `open` came from the current primary, in an `OpenSlots` packet.
    is_reported: bool,
    /// Migrating slots that the primary has stopped claiming, and their targets.
    departed: BTreeMap<Slot, NodeId>,
}

impl OpenSlots {
    fn leaving(&self) -> impl Iterator<Item = (Slot, NodeId)> {
        let per_key = self.per_key.iter().filter(|open| open.direction == Direction::Migrating);
        let offered = self.offer.iter().flat_map(|(target, slots)| slots_in(slots).map(|slot| (slot, *target)));
        per_key.map(|open| (open.slot, open.other)).chain(offered)
    }
}

impl Inherited {
    pub fn update(&mut self, view: &mut View, open: OpenSlots, header: &Header) {
        let published = (self.per_key_imports(), self.exports());
        let may_have_left = self.open.leaving().chain(std::mem::take(&mut self.departed));
        let is_left_behind = |(slot, _): &(Slot, NodeId)| {
            !has_slot(&header.slots, *slot) && view.slots.owner(*slot) == view.myself().replicaof()
        };
        *self = Inherited { departed: may_have_left.filter(is_left_behind).collect(), open, is_reported: true };
        view.pending.publish |= published != (self.per_key_imports(), self.exports());
    }

    /// Returns the key-by-key migrations, if the primary has reported them on the cluster bus.
    pub fn reported(&self) -> Option<&[OpenSlot]> {
        self.is_reported.then_some(&self.open.per_key)
    }

    /// Sets the key-by-key migrations of a primary that has not reported any.
    pub fn assume(&mut self, per_key: Vec<OpenSlot>) {
        self.open.per_key = per_key;
    }

    /// Returns the slots to take over from `old` on promotion, and the migrations to resume.
    pub fn take(&mut self, view: &View, old: NodeIx) -> (Vec<Slot>, OpenSlots) {
        let inherited = std::mem::take(self);
        let has_left = |slot: &Slot| inherited.departed.contains_key(slot) && view.slots.claimed_owner(*slot).is_none();
        (slots_in(view.slots.bits(old)).filter(|slot| !has_left(slot)).collect(), inherited.open)
    }

    /// Returns whether this node or its primary is migrating `slot` to `target`.
    pub fn is_migrating_to(&self, view: &View, slot: Slot, target: NodeIx) -> bool {
        let (id, OpenSlots { per_key, offer }) = (view.nodes[target].id, &self.open);
        view.slots.opened(slot, Direction::Migrating) == Some(target)
            || per_key.contains(&OpenSlot { slot, direction: Direction::Migrating, other: id })
            || offer.as_ref().is_some_and(|(other, slots)| *other == id && has_slot(slots, slot))
    }

    /// Returns whether this node or its primary is importing slots. If so, the importing primary and its replicas have the only
    /// copy of some keys, so they must not become replicas in another cluster shard.
    pub fn imports_slots(&self, view: &View) -> bool {
        let is_import = |open: &OpenSlot| open.direction == Direction::Importing;
        view.slots.all_open(Direction::Importing).next().is_some() || self.open.per_key.iter().any(is_import)
    }

    /// Returns the slots that the primary imports key by key.
    pub fn per_key_imports(&self) -> Vec<Slot> {
        self.open.per_key.iter().filter(|open| open.direction == Direction::Importing).map(|open| open.slot).collect()
    }

    /// Returns the migration target of each slot whose keys may already have moved. This includes the slots offered in an atomic
    /// migration: the primary deletes their keys when the migration completes, and the deletions can reach this replica before it
    /// learns of the completion.
    pub fn exports(&self) -> BTreeMap<Slot, NodeId> {
        self.departed.clone().into_iter().chain(self.open.leaving()).collect()
    }

    /// Replaces `old` with `successor` as the other node of each migration, in case this replica's primary fails before it
    /// reports that change.
    pub fn redirect(&mut self, old: NodeId, successor: NodeId) {
        let OpenSlots { per_key, offer } = &mut self.open;
        let others = per_key.iter_mut().map(|open| &mut open.other).chain(offer.iter_mut().map(|(target, _)| target));
        let others = others.chain(self.departed.values_mut());
        others.filter(|other| **other == old).for_each(|other| *other = successor);
    }
}

#[cfg(test)]
mod tests;
