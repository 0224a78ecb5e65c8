//! Keys of slots that are another node's by hearsay. They are deleted when that node, asked for it, claims the slots. Otherwise they
//! stay for `redis-cli --cluster fix`: they may be the only copy. There are two ways to have such keys:
//!
//! - A replica has become a primary, and its former primary was getting the slots as a whole (`handover.rs`). That one may have
//!   taken them, and ended before anybody heard of it.
//! - A primary has lost slots that were not on their way. The claim may be an old one, or told by a node that is out of date.

use crate::cluster::Action;
use crate::cluster::nodes::NodeIx;
use crate::cluster::now::Now;
use crate::cluster::pending::Pending;
use crate::cluster::view::View;
use crate::contract::topology::Direction;
use crate::slot::Slot;
use crate::slot::set::SlotSet;
use std::collections::BTreeSet;

/// How often their owners are asked, in ms.
const ASK_EVERY_MS: u64 = 500;

#[derive(Debug, Default)]
pub struct Strays {
    slots: BTreeSet<Slot>,
    asked: Option<u64>,
}

impl Strays {
    pub fn add(&mut self, view: &mut View, slots: Vec<Slot>) {
        for owner in slots.iter().filter_map(|slot| view.slots.owner(*slot)) {
            view.nodes[owner].doubt_answers();
        }
        self.slots.extend(slots);
        self.asked = None;
    }

    pub fn remove(&mut self, slots: &SlotSet) {
        self.slots.retain(|slot| !slots.has(*slot));
    }

    pub fn owners_to_query(&mut self, view: &View, now: Now) -> BTreeSet<NodeIx> {
        if self.slots.is_empty() || self.asked.is_some_and(|asked| now.mono_ms < asked + ASK_EVERY_MS) {
            return BTreeSet::new();
        }
        self.asked = Some(now.mono_ms);
        self.slots.retain(|slot| view.myself().is_primary() && view.slots.owner(*slot) != Some(view.me));
        self.slots.iter().filter_map(|slot| view.slots.owner(*slot)).collect()
    }

    /// A node has answered what it was asked lately, and its claims are known.
    pub fn owner_replied(&mut self, view: &View, pending: &mut Pending, sender: NodeIx) {
        let claimed = self.slots.extract_if(.., |slot| view.slots.claimed_owner(*slot) == Some(sender));
        let dropped: Vec<_> = claimed.filter(|slot| view.slots.opened(*slot, Direction::Importing).is_none()).collect();
        if !dropped.is_empty() {
            pending.outgoing.push(Action::DropSlots(dropped));
        }
    }
}
