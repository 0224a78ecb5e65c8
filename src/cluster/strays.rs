//! Keys of slots that are another node's by hearsay. They are deleted when that node, asked for it, claims the slots. Otherwise they
//! stay for `redis-cli --cluster fix`: they may be the only copy. There are two ways to have such keys:
//!
//! - A replica has become a primary, and its former primary was getting the slots as a whole (`handover.rs`). That one may have
//!   taken them, and ended before anybody heard of it.
//! - A primary has lost slots that were not on their way. The claim may be an old one, or told by a node that is out of date.

use super::nodes::NodeIx;
use super::now::Now;
use super::{Action, Cluster};
use crate::contract::topology::Direction;
use crate::slot::Slot;
use crate::slot::set::SlotSet;
use std::collections::BTreeSet;

/// How often their owners are asked, in ms.
const ASK_EVERY_MS: u64 = 500;

/// See the module's header.
#[derive(Debug, Default)]
pub(super) struct Strays {
    slots: BTreeSet<Slot>,
    asked: Option<u64>,
}

impl Cluster {
    /// Takes note that there are keys of the `populated` slots, and asks about them.
    pub fn find_strays(&mut self, populated: impl IntoIterator<Item = Slot>, now: Now) -> Vec<Action> {
        let is_stray = |slot: &Slot| {
            let is_others = self.slots.owner(*slot).is_some_and(|owner| owner != self.me);
            is_others && self.slots.opened(*slot, Direction::Importing).is_none()
        };
        self.add_strays(populated.into_iter().filter(is_stray).collect());
        self.settle(now)
    }

    /// Has the owners of these slots asked when the call under way is over.
    pub(super) fn add_strays(&mut self, slots: Vec<Slot>) {
        for owner in slots.iter().filter_map(|slot| self.slots.owner(*slot)) {
            self.nodes[owner].doubt_answers();
        }
        self.strays.slots.extend(slots);
        self.strays.asked = None;
    }

    /// The `slots` come again: what there is of them is no stray.
    pub fn expect_slots(&mut self, slots: &SlotSet) {
        self.strays.slots.retain(|slot| !slots.has(*slot));
    }

    /// Asks who owns them, if that is due.
    pub(super) fn ask_about_strays(&mut self, now: Now) {
        if self.strays.slots.is_empty() || self.strays.asked.is_some_and(|asked| now.mono_ms < asked + ASK_EVERY_MS) {
            return;
        }
        if !self.myself().is_primary() {
            return self.strays.slots.clear();
        }
        self.strays.asked = Some(now.mono_ms);
        self.strays.slots.retain(|slot| self.slots.owner(*slot) != Some(self.me));
        let owners: BTreeSet<NodeIx> = self.strays.slots.iter().filter_map(|slot| self.slots.owner(*slot)).collect();
        for owner in owners {
            self.ask_again(owner, now);
        }
    }

    /// A node has answered what it was asked lately, and its claims are known.
    pub(super) fn strays_answered(&mut self, sender: NodeIx) {
        if self.strays.slots.is_empty() {
            return;
        }
        let is_claimed = |slot: &Slot| self.slots.claimed_owner(*slot) == Some(sender);
        let claimed: Vec<Slot> = self.strays.slots.iter().copied().filter(is_claimed).collect();
        claimed.iter().for_each(|slot| _ = self.strays.slots.remove(slot));
        let is_coming = |slot: &Slot| self.slots.opened(*slot, Direction::Importing).is_some();
        let dropped: Vec<Slot> = claimed.into_iter().filter(|slot| !is_coming(slot)).collect();
        if !dropped.is_empty() {
            self.pending.outgoing.push(Action::DropSlots(dropped));
        }
    }
}
