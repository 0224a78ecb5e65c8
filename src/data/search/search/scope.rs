//! The documents that one node searches for a cluster.

use coreslot_base::hash::HashSet;
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;
use coreslot_storage::store::Documents;

/// Limits a search to some slots.
pub struct Scope {
    slots: SlotSet,
    /// The slots whose matching keys the search reports, because another node may find them again.
    tracked: SlotSet,
    /// The keys that another node has already answered for.
    excluded: HashSet<Box<[u8]>>,
    /// The ranges of slots whose documents all count, and need no report.
    plain: Vec<(Slot, Slot)>,
}

/// How a document relates to a scope.
#[derive(PartialEq, Eq)]
pub(crate) enum Place {
    Outside,
    Inside,
    Tracked,
}

impl Scope {
    pub fn new<'k>(slots: SlotSet, tracked: SlotSet, excluded: impl Iterator<Item = &'k [u8]>) -> Scope {
        let excluded: HashSet<Box<[u8]>> = excluded.map(Box::from).collect();
        let mut plain = slots.without(&tracked);
        for key in &excluded {
            plain.remove(Slot::of_key(key));
        }
        Scope { slots, tracked, excluded, plain: plain.ranges() }
    }

    /// Returns whether a store's documents must be checked one by one. That costs more than matching most of them.
    pub(crate) fn restricts(&self, documents: Documents<'_>) -> bool {
        let mut ranges = self.plain.iter().peekable();
        let mut from = 0;
        while let Some(slot) = documents.next_slot(from) {
            while ranges.next_if(|(_, last)| last.index() < slot).is_some() {}
            match ranges.peek() {
                Some((first, last)) if first.index() <= slot => from = last.index() + 1,
                _ => return true,
            }
        }
        false
    }

    pub(crate) fn place_of(&self, key: &[u8]) -> Place {
        match Slot::of_key(key) {
            slot if !self.slots.has(slot) || self.excluded.contains(key) => Place::Outside,
            slot if self.tracked.has(slot) => Place::Tracked,
            _ => Place::Inside,
        }
    }
}
