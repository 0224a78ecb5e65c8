//! The slots in which commands wait that need the stores of several cores, as all cores know them.

use super::Waiting;
use crate::mesh::shared_stats::Counts;
use crate::slot::Slot;

/// Slots share so many counts; one more is of all together.
const GROUPS: usize = 1024;

/// See the module's header.
#[derive(Clone)]
pub struct AwaitedSlots(Counts);

impl Default for AwaitedSlots {
    fn default() -> AwaitedSlots {
        AwaitedSlots(Counts::new(GROUPS + 1))
    }
}

impl AwaitedSlots {
    /// Counts a command that begins to wait (1) or waits no more (-1), if it is such a one.
    pub fn count(&self, waiting: &Waiting, change: i64) {
        if waiting.cores.len() > 1 {
            let groups = waiting.slots.iter().map(|slot| slot.index() % GROUPS);
            groups.chain([GROUPS]).for_each(|group| self.0.add(group, change));
        }
    }

    /// Returns whether one may wait in this slot; none: in any.
    #[inline]
    pub fn may_have(&self, slot: Option<Slot>) -> bool {
        self.0.get(GROUPS) > 0 && slot.is_none_or(|slot| self.0.get(slot.index() % GROUPS) > 0)
    }
}
