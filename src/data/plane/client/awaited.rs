//! Shared counts of the slots that have multi-core waiters.

use crate::data::plane::message::hop::Waiting;
use crate::mesh::shared_stats::Counts;
use crate::slot::Slot;

/// Slots are hashed into this many counters. An extra one holds the total.
const GROUPS: usize = 1024;

/// A counting filter over slots, shared by all cores.
#[derive(Clone)]
pub struct AwaitedSlots(Counts);

impl Default for AwaitedSlots {
    fn default() -> AwaitedSlots {
        AwaitedSlots(Counts::new(GROUPS + 1))
    }
}

impl AwaitedSlots {
    /// Adds (1) or removes (-1) a waiter if it is multi-core.
    pub fn count(&self, waiting: &Waiting, change: i64) {
        if waiting.cores.len() > 1 {
            let groups = waiting.slots.iter().map(|slot| slot.index() % GROUPS);
            groups.chain([GROUPS]).for_each(|group| self.0.add(group, change));
        }
    }

    /// Returns whether `slot`, or any slot if `None`, may have a multi-core waiter.
    #[inline]
    pub fn may_have(&self, slot: Option<Slot>) -> bool {
        self.0.get(GROUPS) > 0 && slot.is_none_or(|slot| self.0.get(slot.index() % GROUPS) > 0)
    }
}
