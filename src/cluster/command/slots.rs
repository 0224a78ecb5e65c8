//! Subcommands that assign and unassign slots.

use super::{Call, Refusal, arity, format_arg, parse_slot};
use crate::migration::Migration;
use crate::view::View;
use coreslot_contract::topology::Direction;
use coreslot_resp::Error;
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;

/// CLUSTER FLUSHSLOTS
pub(super) fn flush(view: &mut View, migration: &Migration, call: &Call<'_>) -> Result<(), Error> {
    if call.facts.keys != 0 {
        return Err(Refusal::FlushWithKeys.into());
    }
    if let Some(slot) = Slot::all().find(|slot| migration.handover.is_handed_over(*slot)) {
        return Err(Refusal::SlotHandedOver(slot.number()).into());
    }
    view.slots.unassign_all_of(view.me());
    view.pending.config_changed();
    Ok(())
}

#[derive(Clone, Copy)]
pub(super) enum Change {
    Add,
    Delete,
}

/// CLUSTER ADDSLOTS | DELSLOTS slot [slot ...]
pub(super) fn list(view: &mut View, migration: &Migration, call: &Call<'_>, change: Change) -> Result<(), Error> {
    let slots = call.parameters().iter().map(|arg| parse_slot(arg)).collect::<Result<Vec<_>, _>>()?;
    let mut chosen = SlotSet::default();
    for slot in slots {
        change.select(view, migration, &mut chosen, slot)?;
    }
    change.apply(view, &chosen);
    Ok(())
}

/// CLUSTER ADDSLOTSRANGE | DELSLOTSRANGE start end [start end ...]
pub(super) fn ranges(view: &mut View, migration: &Migration, call: &Call<'_>, change: Change) -> Result<(), Error> {
    let (ranges, rest) = call.parameters().as_chunks::<2>();
    if !rest.is_empty() {
        return Err(arity(&format_arg(call.args[1]).to_ascii_lowercase()));
    }
    let mut chosen = SlotSet::default();
    for [start, end] in ranges {
        let (start, end) = (parse_slot(start)?.number(), parse_slot(end)?.number());
        if start > end {
            return Err(Refusal::RangeBackwards(start, end).into());
        }
        for slot in (start..=end).filter_map(Slot::new) {
            change.select(view, migration, &mut chosen, slot)?;
        }
    }
    change.apply(view, &chosen);
    Ok(())
}

impl Change {
    /// Validates `slot` and adds it to `chosen`. All slots are validated before any is changed.
    fn select(self, view: &View, migration: &Migration, chosen: &mut SlotSet, slot: Slot) -> Result<(), Refusal> {
        match (self, view.slots.owner(slot)) {
            (Change::Add, Some(_)) => Err(Refusal::SlotBusy(slot.number())),
            (Change::Delete, None) => Err(Refusal::SlotUnassigned(slot.number())),
            (Change::Delete, _) if migration.handover.is_handed_over(slot) => {
                Err(Refusal::SlotHandedOver(slot.number()))
            }
            _ => chosen.insert(slot).then_some(()).ok_or(Refusal::SlotRepeated(slot.number())),
        }
    }

    fn apply(self, view: &mut View, chosen: &SlotSet) {
        for slot in chosen.iter() {
            // End any import: the slot becomes either ours or unassigned, and cannot be importing in either state.
            view.slots.close(slot, Direction::Importing);
            match self {
                Change::Add => view.assign(slot, view.me()),
                Change::Delete => view.slots.unassign(slot),
            }
        }
        view.pending.config_changed();
    }
}
