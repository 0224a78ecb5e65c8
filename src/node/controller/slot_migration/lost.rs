//! Deletes the keys of slots in batches. A slot is emptied in three cases: when this node loses ownership of it, before an
//! import, and after a failed import.
//!
//! Invariant: the cores receive the request to empty a slot before any topology in which this node owns or imports that slot.
//! Otherwise a late deletion could remove newly written keys.
//!
//! Deletions are suspended during a load, because they would not be logged and the load could bring the keys back. Those of keys that
//! may exist nowhere else wait for a rollback (`rollback/slots.rs`).

use crate::controller::rollback::ProtectedSlots;
use crate::controller::{FanOut, Then};
use coreslot_contract::topology::Topology;
use coreslot_cores::bus::driver::Outgoing;
use coreslot_plane::message::query::{Query, StoreQuery};
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;
use std::collections::VecDeque;

const BATCH_SLOTS: usize = 16;

#[derive(Default)]
pub struct LostSlots {
    waiting: VecDeque<Slot>,
    in_flight: VecDeque<Vec<Slot>>,
    is_suspended: bool,
    pub protected: ProtectedSlots,
}

impl LostSlots {
    /// Queues `slots`, and starts a batch unless one is in flight.
    pub fn delete(&mut self, slots: &[Slot], is_replica: bool, cores: &mut FanOut<Then>, outgoing: &mut Outgoing) {
        self.waiting.extend(self.protected.take_released().iter());
        self.waiting.extend(slots.iter().filter(|slot| !self.protected.withhold(**slot)));
        if self.in_flight.is_empty() && !self.is_suspended {
            self.send(BATCH_SLOTS, is_replica, cores, outgoing);
        }
    }

    /// Starts no batch until [`resume`](Self::resume).
    pub fn suspend(&mut self) {
        self.is_suspended = true;
    }

    pub fn resume(&mut self, is_replica: bool, cores: &mut FanOut<Then>, outgoing: &mut Outgoing) {
        self.is_suspended = false;
        self.delete(&[], is_replica, cores, outgoing);
    }

    /// Returns the slots whose deletion has not started.
    pub fn waiting(&self) -> SlotSet {
        self.waiting.iter().copied().chain(self.protected.withheld().iter()).collect()
    }

    /// Sends all queued deletions immediately if this node owns or imports one of their slots in the `next` topology.
    pub fn flush_for(&mut self, next: &Topology, is_replica: bool, cores: &mut FanOut<Then>, outgoing: &mut Outgoing) {
        self.protected.adopt(next);
        self.waiting.extend(self.protected.take_released().iter());
        if self.waiting.iter().any(|slot| next.is_mine(*slot) || next.importing_from(*slot).is_some()) {
            self.send(usize::MAX, is_replica, cores, outgoing);
        }
    }

    /// Returns whether a deletion of one of `slots` is queued or in flight.
    pub fn overlaps(&self, slots: &SlotSet) -> bool {
        self.protected.withheld().overlaps(slots)
            || self.waiting.iter().chain(self.in_flight.iter().flatten()).any(|slot| slots.has(*slot))
    }

    /// Returns whether a batch is in flight. The queued slots follow it without a gap.
    pub(crate) fn is_deleting(&self) -> bool {
        !self.in_flight.is_empty()
    }

    pub fn batch_done(&mut self, is_replica: bool, cores: &mut FanOut<Then>, outgoing: &mut Outgoing) {
        debug_assert!(!self.in_flight.is_empty());
        self.in_flight.pop_front();
        self.delete(&[], is_replica, cores, outgoing);
    }

    /// Starts a batch of at most `limit` slots. A replica drops the queue instead, because only its primary may change its data.
    fn send(&mut self, limit: usize, is_replica: bool, cores: &mut FanOut<Then>, outgoing: &mut Outgoing) {
        if is_replica || self.waiting.is_empty() {
            return self.waiting.clear();
        }
        let slots: Vec<Slot> = self.waiting.drain(..limit.min(self.waiting.len())).collect();
        self.in_flight.push_back(slots.clone());
        cores.ask_all(&Query::Store(StoreQuery::DropSlots(slots.into())), Then::LostSlotsDropped, outgoing);
    }
}
