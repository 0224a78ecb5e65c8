//! Tracks the *protected* slots, whose keys may exist on no other node.
//!
//! A slot is protected from when this node's shard owns it. The protection ends when its keys are accounted for: a migration has
//! moved them, there are none, this replica's primary has them too, or a rollback has reported them.
//!
//! Invariant: the keys of a protected slot are deleted only after a rollback, or because this node must serve the slot again.

use coreslot_cluster::Cluster;
use coreslot_contract::topology::Topology;
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;

#[derive(Default)]
pub struct ProtectedSlots {
    protected: SlotSet,
    /// The slots of this node's shard, once they have been observed.
    assigned: Option<SlotSet>,
    has_new_topology: bool,
    /// The protected slots that the shard has lost, and that are known to have keys.
    populated: SlotSet,
    /// The slots whose deletion was requested while they were protected.
    withheld: SlotSet,
    /// Whether withheld slots have been deleted without waiting for their rollback.
    is_overtaken: bool,
}

impl ProtectedSlots {
    pub fn is_empty(&self) -> bool {
        self.protected.is_empty()
    }

    /// Protects the slots of the shard. `is_in_sync` means that this is a replica whose primary has all of its keys.
    pub fn observe(&mut self, cluster: &Cluster, is_in_sync: bool) {
        let is_first = self.assigned.is_none();
        if std::mem::take(&mut self.has_new_topology) || is_first {
            let topology = cluster.topology();
            let is_assigned = |slot: &Slot| topology.is_mine(*slot) || topology.is_my_primarys(*slot);
            // The target of a migration has all keys of these, even if this node has restarted or been promoted since.
            let granted = SlotSet::from_iter(Slot::all().filter(|slot| topology.is_held(*slot)));
            self.assigned = Some(SlotSet::from_iter(Slot::all().filter(is_assigned)).without(&granted));
            self.protected = self.protected.without(&granted);
        }
        let Some(assigned) = &self.assigned else { return };
        if is_first || is_in_sync {
            self.protected.clone_from(assigned);
        } else if !cluster.is_replica() {
            self.protected.extend(assigned.without(&self.protected).iter());
        }
        self.populated = common(&self.populated, &self.lost());
        if cluster.is_replica() {
            // Only a full sync deletes these keys now.
            self.withheld = SlotSet::default();
        }
    }

    /// Notes a change of topology. Withheld slots that this node owns or imports in it cannot wait any longer.
    pub fn adopt(&mut self, next: &Topology) {
        self.has_new_topology = true;
        if self.withheld.iter().any(|slot| next.is_mine(slot) || next.importing_from(slot).is_some()) {
            self.is_overtaken = true;
            self.protected = self.protected.without(&self.withheld);
        }
    }

    pub fn take_overtaken(&mut self) -> bool {
        std::mem::take(&mut self.is_overtaken)
    }

    /// Ends the protection of `slots`, unless the shard turns out to own them.
    pub fn release(&mut self, slots: &SlotSet) {
        self.protected = self.protected.without(slots);
        self.has_new_topology = true;
    }

    pub fn release_all(&mut self) {
        self.protected = SlotSet::default();
    }

    /// Returns whether the deletion of `slot` must wait, and remembers it if so.
    pub fn withhold(&mut self, slot: Slot) -> bool {
        let is_protected = self.protected.has(slot);
        if is_protected {
            self.withheld.insert(slot);
        }
        is_protected
    }

    pub fn withheld(&self) -> &SlotSet {
        &self.withheld
    }

    /// Returns the withheld slots that may now be deleted.
    pub fn take_released(&mut self) -> SlotSet {
        let released = self.withheld.without(&self.protected);
        self.withheld = self.withheld.without(&released);
        released
    }

    /// Returns the lost slots that may or may not have keys.
    pub fn unchecked(&self) -> SlotSet {
        self.lost().without(&self.populated)
    }

    /// Records which of the `checked` slots have keys.
    pub fn set_populated(&mut self, checked: &SlotSet, populated: &SlotSet) {
        self.release(&checked.without(populated));
        self.populated.extend(common(checked, populated).iter());
    }

    /// Returns the slots that a rollback covers, if a deletion waits for one.
    pub fn due(&self) -> Option<SlotSet> {
        self.withheld.overlaps(&self.populated).then(|| self.populated.clone())
    }

    fn lost(&self) -> SlotSet {
        self.assigned.as_ref().map(|assigned| self.protected.without(assigned)).unwrap_or_default()
    }
}

fn common(one: &SlotSet, other: &SlotSet) -> SlotSet {
    one.without(&one.without(other))
}
