//! Deferred deletion of *strays*: keys in slots that another node reportedly owns.
//!
//! These keys may be the only copy: this node's former primary may have claimed the slots just before failing, or this node may
//! have lost the slots to a stale claim. The keys are deleted once the owner confirms its claim. Otherwise they are kept for
//! `redis-cli --cluster fix`.

use crate::Action;
use crate::nodes::NodeIx;
use crate::now::Now;
use crate::view::View;
use coreslot_contract::topology::Direction;
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;
use std::collections::BTreeSet;

const QUERY_INTERVAL_MS: u64 = 500;

#[derive(Debug, Default)]
pub struct Strays {
    slots: BTreeSet<Slot>,
    queried_at: Option<u64>,
}

impl Strays {
    pub fn add(&mut self, view: &mut View, slots: Vec<Slot>) {
        for owner in slots.iter().filter_map(|slot| view.slots.owner(*slot)) {
            view.nodes[owner].mark_pings_stale();
        }
        self.slots.extend(slots);
        self.queried_at = None;
    }

    pub fn remove(&mut self, slots: &SlotSet) {
        self.slots.retain(|slot| !slots.has(*slot));
    }

    pub fn owners_to_query(&mut self, view: &View, now: Now) -> BTreeSet<NodeIx> {
        if self.slots.is_empty() || self.queried_at.is_some_and(|at| now.mono_ms < at + QUERY_INTERVAL_MS) {
            return BTreeSet::new();
        }
        self.queried_at = Some(now.mono_ms);
        self.slots.retain(|slot| view.myself().is_primary() && !view.owns(*slot));
        self.slots.iter().filter_map(|slot| view.slots.owner(*slot)).collect()
    }

    /// Deletes the keys of the slots that `sender` has just claimed in a reply. The reply must answer a ping that was sent after
    /// the slots were added.
    pub fn owner_replied(&mut self, view: &mut View, sender: NodeIx) {
        if view.saves_fail() {
            return; // Keep the keys: while saves fail, the data cores may still route these slots to this node.
        }
        let claimed = self.slots.extract_if(.., |slot| view.slots.claimed_owner(*slot) == Some(sender));
        let dropped: Vec<_> = claimed.filter(|slot| view.slots.opened(*slot, Direction::Importing).is_none()).collect();
        if !dropped.is_empty() {
            view.pending.outgoing.push(Action::DropSlots(dropped));
        }
    }
}
