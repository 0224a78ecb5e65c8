//! Batches the deletion of slots that this node has lost, or whose import is starting or has failed.
//!
//! Invariant: a slot's deletion reaches the cores before any topology in which this node owns or imports it.

use crate::slot::Slot;
use crate::slot::set::SlotSet;
use std::collections::VecDeque;

const BATCH_SLOTS: usize = 16;

#[derive(Default)]
pub(super) struct LostSlots {
    waiting: VecDeque<Slot>,
    in_flight: VecDeque<Vec<Slot>>,
}

impl LostSlots {
    /// Queues `slots`. Returns the size of the batch that may start now, if any.
    pub fn add(&mut self, slots: impl IntoIterator<Item = Slot>) -> Option<usize> {
        self.waiting.extend(slots);
        self.in_flight.is_empty().then_some(BATCH_SLOTS)
    }

    pub fn has_queued(&self, matches: impl Fn(Slot) -> bool) -> bool {
        self.waiting.iter().copied().any(matches)
    }

    /// Returns whether a deletion of one of `slots` is queued or in flight.
    pub fn overlaps(&self, slots: &SlotSet) -> bool {
        self.waiting.iter().chain(self.in_flight.iter().flatten()).any(|slot| slots.has(*slot))
    }

    /// Starts a batch of at most `limit` slots. A replica deletes nothing: its primary decides its data.
    pub fn next_batch(&mut self, limit: usize, is_replica: bool) -> Option<Vec<Slot>> {
        if is_replica || self.waiting.is_empty() {
            self.waiting.clear();
            return None;
        }
        self.in_flight.push_back(self.waiting.drain(..limit.min(self.waiting.len())).collect());
        self.in_flight.back().cloned()
    }

    pub fn batch_done(&mut self) {
        debug_assert!(!self.in_flight.is_empty());
        self.in_flight.pop_front();
    }
}
