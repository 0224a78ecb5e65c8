//! Subcommands that assign and unassign slots.

use super::{Call, Refusal, arity, parse_slot};
use crate::cluster::Cluster;
use crate::contract::topology::Direction;
use crate::resp::Error;
use crate::slot::Slot;
use crate::slot::set::SlotSet;

/// CLUSTER ADDSLOTS slot [slot ...]
pub(super) fn add(cluster: &mut Cluster, call: &Call<'_>) -> Result<(), Error> {
    one_by_one(cluster, call, Change::Add)
}

/// CLUSTER DELSLOTS slot [slot ...]
pub(super) fn delete(cluster: &mut Cluster, call: &Call<'_>) -> Result<(), Error> {
    one_by_one(cluster, call, Change::Delete)
}

/// CLUSTER ADDSLOTSRANGE start end [start end ...]
pub(super) fn add_ranges(cluster: &mut Cluster, call: &Call<'_>) -> Result<(), Error> {
    by_ranges(cluster, call, Change::Add, "addslotsrange")
}

/// CLUSTER DELSLOTSRANGE start end [start end ...]
pub(super) fn delete_ranges(cluster: &mut Cluster, call: &Call<'_>) -> Result<(), Error> {
    by_ranges(cluster, call, Change::Delete, "delslotsrange")
}

/// CLUSTER FLUSHSLOTS
pub(super) fn flush(cluster: &mut Cluster, call: &Call<'_>) -> Result<(), Error> {
    if call.facts.keys != 0 {
        return Err(Refusal::FlushWithKeys.into());
    }
    if let Some(slot) = Slot::all().find(|slot| cluster.migration.handover.is_handed_over(*slot)) {
        return Err(Refusal::SlotHandedOver(slot.number()).into());
    }
    cluster.view.slots.unassign_all_of(cluster.view.me);
    cluster.pending.config_changed();
    Ok(())
}

#[derive(Clone, Copy)]
enum Change {
    Add,
    Delete,
}

fn one_by_one(cluster: &mut Cluster, call: &Call<'_>, change: Change) -> Result<(), Error> {
    let slots = call.parameters().iter().map(|arg| parse_slot(arg)).collect::<Result<Vec<_>, _>>()?;
    let mut chosen = SlotSet::default();
    for slot in slots {
        change.select(cluster, &mut chosen, slot)?;
    }
    change.apply(cluster, &chosen);
    Ok(())
}

fn by_ranges(cluster: &mut Cluster, call: &Call<'_>, change: Change, name: &str) -> Result<(), Error> {
    let (ranges, rest) = call.parameters().as_chunks::<2>();
    if !rest.is_empty() {
        return Err(arity(name));
    }
    let mut chosen = SlotSet::default();
    for [start, end] in ranges {
        let (start, end) = (parse_slot(start)?.number(), parse_slot(end)?.number());
        if start > end {
            return Err(Refusal::RangeBackwards(start, end).into());
        }
        for slot in (start..=end).filter_map(Slot::new) {
            change.select(cluster, &mut chosen, slot)?;
        }
    }
    change.apply(cluster, &chosen);
    Ok(())
}

impl Change {
    /// Validates `slot` and adds it to `chosen`. All slots are validated before any is changed.
    fn select(self, cluster: &Cluster, chosen: &mut SlotSet, slot: Slot) -> Result<(), Refusal> {
        match (self, cluster.view.slots.owner(slot)) {
            (Change::Add, Some(_)) => return Err(Refusal::SlotBusy(slot.number())),
            (Change::Delete, Some(_)) if cluster.migration.handover.is_handed_over(slot) => {
                return Err(Refusal::SlotHandedOver(slot.number()));
            }
            (Change::Delete, None) => return Err(Refusal::SlotUnassigned(slot.number())),
            _ => {}
        }
        if chosen.has(slot) {
            return Err(Refusal::SlotRepeated(slot.number()));
        }
        chosen.insert(slot);
        Ok(())
    }

    fn apply(self, cluster: &mut Cluster, chosen: &SlotSet) {
        for slot in chosen.iter() {
            // Neither an owned nor an unassigned slot can be importing.
            cluster.view.slots.close(slot, Direction::Importing);
            match self {
                Change::Add => cluster.assign(slot, cluster.view.me),
                Change::Delete => cluster.view.slots.unassign(slot),
            }
        }
        cluster.pending.config_changed();
    }
}
