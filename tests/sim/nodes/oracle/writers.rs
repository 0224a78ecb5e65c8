//! Checks that a change of primary or of a slot's owner drops no logged write, whichever client sent it. This holds only while no
//! fault has allowed a loss.

use super::state::{Entry, Name, State};
use crate::kernel::HostId;
use coreslot::slot::Slot;
use coreslot::slot::set::SlotSet;
use std::collections::BTreeMap;

#[derive(Default)]
pub struct Writers {
    /// The shard of each machine. It is empty if writes may be lost.
    shards: BTreeMap<HostId, usize>,
    /// For each shard, the machine that last changed its data, and the resulting digest.
    latest: BTreeMap<usize, (HostId, u64)>,
    /// For each slot whose last change has been exported, the source and a key that it has written since.
    exported: BTreeMap<Slot, (HostId, Option<Name>)>,
}

impl Writers {
    pub fn new(shards: BTreeMap<HostId, usize>) -> Writers {
        Writers { shards, ..Writers::default() }
    }

    /// Records that a primary has made these changes to the data with the digest `before`.
    pub fn record(&mut self, host: HostId, before: u64, after: &State, changes: &[(Name, Entry)]) {
        let Some((shard, (first, _))) = self.shards.get(&host).zip(changes.first()) else { return };
        if let Some((other, digest)) = self.latest.insert(*shard, (host, after.digest())) {
            assert!(other == host || digest == before, "a primary writes {first:?} without the last write of another");
        }
        // A source may still evict keys.
        for (name, entry) in changes.iter().filter(|(name, _)| after.get(name).is_some()) {
            let export = entry.slot.and_then(|slot| self.exported.get_mut(&slot));
            export.into_iter().filter(|it| it.0 == host).for_each(|it| it.1 = Some(name.clone()));
        }
    }

    /// Forgets the last write of a machine whose further changes are not logged.
    pub fn lose_track(&mut self, host: HostId) {
        self.latest.retain(|_, (other, _)| *other != host);
    }

    pub fn export(&mut self, host: HostId, slots: &SlotSet) {
        self.exported.extend(slots.iter().map(|slot| (slot, (host, None))));
    }

    pub fn claim(&mut self, slots: &SlotSet) {
        let late = slots.iter().filter_map(|slot| self.exported.remove(&slot)?.1).last();
        assert_eq!(late, None, "the source has written to a migrated slot after its last exported change");
    }
}
