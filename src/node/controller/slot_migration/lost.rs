//! Deletes the keys of slots that are not this node's, some slots at a time: there can be very many. They are those that it has
//! lost, and those of imports that begin or have failed.
//!
//! Invariant: when the cores hear that a slot is this node's, or that its keys come one by one, nothing is left to delete of it.

use super::SlotMigrations;
use crate::cores::bus::driver::Outgoing;
use crate::data::plane::message::query::{Query, StoreQuery};
use crate::node::controller::{Controller, Then};
use crate::slot::Slot;
use crate::slot::set::SlotSet;
use std::collections::VecDeque;

/// Slots whose keys are deleted at once.
const AT_ONCE: usize = 16;

/// What is to be deleted.
#[derive(Default)]
pub(super) struct LostSlots {
    waiting: VecDeque<Slot>,
    /// What the cores were told to delete and have not all done so, in order.
    under_way: VecDeque<Vec<Slot>>,
}

impl SlotMigrations {
    /// Returns whether something is still to be deleted of these slots.
    pub(super) fn has_lost(&self, slots: &SlotSet) -> bool {
        let mut all = self.lost.waiting.iter().chain(self.lost.under_way.iter().flatten());
        all.any(|slot| slots.has(*slot))
    }
}

impl Controller {
    /// Has the keys of these slots deleted.
    pub(crate) fn drop_lost_slots(&mut self, slots: impl IntoIterator<Item = Slot>, outgoing: &mut Outgoing) {
        self.slot_migrations.lost.waiting.extend(slots);
        if self.slot_migrations.lost.under_way.is_empty() {
            self.drop_some_lost(AT_ONCE, outgoing);
        }
    }

    /// The cores have deleted some: the next follow.
    pub(crate) fn lost_slots_dropped(&mut self, outgoing: &mut Outgoing) {
        self.emptied(outgoing);
        self.slot_migrations.lost.under_way.pop_front();
        if self.slot_migrations.lost.under_way.is_empty() {
            self.drop_some_lost(AT_ONCE, outgoing);
        }
        self.look_after_imports(outgoing);
    }

    fn drop_some_lost(&mut self, most: usize, outgoing: &mut Outgoing) {
        if self.part.as_ref().is_some_and(|part| part.cluster.is_replica()) {
            // Its data is another node's, or will be.
            return self.slot_migrations.lost.waiting.clear();
        }
        let lost = &mut self.slot_migrations.lost;
        let slots: Vec<Slot> = lost.waiting.drain(..most.min(lost.waiting.len())).collect();
        if !slots.is_empty() {
            lost.under_way.push_back(slots.clone());
            self.replication_driver.begin_emptying();
            self.ask_all(&Query::Store(StoreQuery::DropSlots(slots.into())), Then::LostSlotsDropped, outgoing);
        }
    }

    /// Has all deleted at once if one of the slots is needed again: what the cores hear next comes after that.
    pub(crate) fn finish_lost_slots(&mut self, is_needed: impl Fn(Slot) -> bool, outgoing: &mut Outgoing) {
        if self.slot_migrations.lost.waiting.iter().any(|slot| is_needed(*slot)) {
            self.drop_some_lost(usize::MAX, outgoing);
        }
    }
}
