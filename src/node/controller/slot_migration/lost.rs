//! Deletes the keys of slots that are not this node's, some slots at a time: there can be very many. They are those that it has
//! lost, and those of imports that begin or have failed.
//!
//! Invariant: when the cores hear that a slot is this node's, or that its keys come one by one, nothing is left to delete of it.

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

impl LostSlots {
    /// Queues `slots`. Returns the size of the batch that may start now, if any.
    pub fn add(&mut self, slots: impl IntoIterator<Item = Slot>) -> Option<usize> {
        self.waiting.extend(slots);
        self.under_way.is_empty().then_some(AT_ONCE)
    }

    pub fn has_queued(&self, matches: impl Fn(Slot) -> bool) -> bool {
        self.waiting.iter().copied().any(matches)
    }

    /// Returns whether a deletion of one of `slots` is queued or in flight.
    pub fn overlaps(&self, slots: &SlotSet) -> bool {
        self.waiting.iter().chain(self.under_way.iter().flatten()).any(|slot| slots.has(*slot))
    }

    /// Starts a batch of at most `limit` slots. A replica deletes nothing: its primary decides its data.
    pub fn next_batch(&mut self, limit: usize, is_replica: bool) -> Option<Vec<Slot>> {
        if is_replica || self.waiting.is_empty() {
            self.waiting.clear();
            return None;
        }
        self.under_way.push_back(self.waiting.drain(..limit.min(self.waiting.len())).collect());
        self.under_way.back().cloned()
    }

    pub fn batch_done(&mut self) {
        debug_assert!(!self.under_way.is_empty());
        self.under_way.pop_front();
    }
}
