//! Decides which slots of a subrequest a node answers for, and where the others are to be asked for.
//!
//! Invariant: a node reports a slot as done only if no key can have left that slot during the whole search. For any other slot, it
//! reports the matching keys that it has seen, and the next node skips those. A key is restored on its target before its source
//! deletes it, and the source is asked first. So a key that matches throughout is found exactly once.

use coreslot_contract::topology::{NodeId, Topology};
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A node, and whether it is asked for slots that it is importing.
pub(super) type Destination = (NodeId, bool);

/// The slots of one subrequest.
#[derive(Clone)]
pub(super) struct Coverage {
    is_asking: bool,
    /// The topology at the start.
    topology: Arc<Topology>,
    wanted: SlotSet,
    /// The slots that have had all their keys so far.
    stable: SlotSet,
}

impl Coverage {
    pub fn new(wanted: SlotSet, is_asking: bool, topology: &Arc<Topology>) -> Coverage {
        let stable = wanted.iter().filter(|slot| keeps_keys(topology, *slot, is_asking)).collect();
        Coverage { is_asking, topology: topology.clone(), wanted, stable }
    }

    /// Returns the slots to search: the stable ones, and those whose keys are leaving one by one.
    pub fn searched(&self) -> SlotSet {
        let mut searched = self.stable.clone();
        let leaving = self.topology.migrating.iter().map(|(slot, _)| *slot);
        for slot in leaving.filter(|slot| self.wanted.has(*slot) && is_leaving(&self.topology, *slot).is_some()) {
            searched.insert(slot);
        }
        searched
    }

    /// Returns the slots that another subrequest has to finish.
    pub fn unfinished(&self) -> SlotSet {
        self.wanted.without(&self.stable)
    }

    /// Returns the stable slots that `topology` lets keys leave. Each store checks that for itself, whenever it has been read.
    pub fn disturbed_in(&self, topology: &Topology) -> Vec<Slot> {
        if std::ptr::eq(topology, &*self.topology) {
            return Vec::new();
        }
        self.stable.iter().filter(|slot| !keeps_keys(topology, *slot, self.is_asking)).collect()
    }

    pub fn disturb(&mut self, slots: &[Slot]) {
        for slot in slots {
            self.stable.remove(*slot);
        }
    }
}

fn keeps_keys(topology: &Topology, slot: Slot, is_asking: bool) -> bool {
    match topology.is_mine(slot) {
        true => topology.migrating_to(slot).is_none() && !topology.is_held(slot),
        false => is_asking && topology.importing_from(slot).is_some(),
    }
}

fn is_leaving(topology: &Topology, slot: Slot) -> Option<NodeId> {
    topology.migrating_to(slot).filter(|_| topology.is_mine(slot)).map(|target| target.id)
}

/// Groups slots by their owners. Those of `searched` whose keys are leaving go to their targets instead. Returns `None` if a slot has
/// no owner.
pub(super) fn destinations(
    slots: &SlotSet,
    searched: &SlotSet,
    topology: &Topology,
) -> Option<BTreeMap<Destination, SlotSet>> {
    let mut groups: BTreeMap<(u16, bool), SlotSet> = BTreeMap::new();
    for slot in slots.iter() {
        let target = topology.migrating.binary_search_by_key(&slot, |(slot, _)| *slot).ok();
        let target = target.filter(|_| searched.has(slot) && is_leaving(topology, slot).is_some());
        let node = target.map_or((topology.owners[slot.index()], false), |at| (topology.migrating[at].1, true));
        groups.entry(node).or_default().insert(slot);
    }
    let named = |((node, is_asking), slots)| Some(((topology.nodes.get(usize::from(node))?.id, is_asking), slots));
    groups.into_iter().map(named).collect()
}
