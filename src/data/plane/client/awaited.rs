//! Counts the multi-core waiters on each slot, across the node. A multi-core waiter is a blocked command whose keys belong to
//! several cores.

use crate::message::hop::Waiting;
use coreslot_base::limits;
use coreslot_mesh::shared_stats::Counts;
use coreslot_slot::Slot;

/// The index of the total, which follows the per-slot counters.
const TOTAL: usize = limits::SLOTS;

/// One counter per slot, shared by all cores.
#[derive(Clone)]
pub struct AwaitedSlots(Counts);

impl Default for AwaitedSlots {
    fn default() -> AwaitedSlots {
        AwaitedSlots(Counts::new(TOTAL + 1))
    }
}

impl AwaitedSlots {
    /// Adds `change` (1 or -1) to the total and to the counter of each slot that `waiting` is blocked on. A single-core waiter
    /// with several keys counts only for its slots: it may move an element to a key of a multi-core waiter.
    pub fn count(&self, waiting: &Waiting, change: i64) {
        if waiting.cores.len() > 1 || waiting.slots.len() > 1 {
            let slots = waiting.slots.iter().map(|slot| slot.index());
            slots.chain((waiting.cores.len() > 1).then_some(TOTAL)).for_each(|slot| self.0.add(slot, change));
        }
    }

    /// Returns whether `slot`, or any slot if `None`, may have a multi-core waiter.
    #[inline]
    pub fn may_have(&self, slot: Option<Slot>) -> bool {
        self.0.get(TOTAL) > 0 && slot.is_none_or(|slot| self.0.get(slot.index()) > 0)
    }
}
