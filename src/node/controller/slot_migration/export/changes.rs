//! Finds what has changed in the slots that leave, in the merged log of all cores.

use crate::data::plane::registry::Registry;
use crate::data::plane::request::Run;
use crate::resp::parse::{self, Args, Limits, ParseState, Parsed};
use crate::slot::Slot;
use crate::slot::set::SlotSet;

/// What a logged command means for slots that leave.
enum Concern {
    None,
    /// It is of this slot.
    Slot(Slot),
    /// All keys.
    Everything,
}

/// Keeps those of the logged `commands` that concern the slots; false: all keys are gone.
pub fn filter(registry: &Registry, slots: &SlotSet, commands: &[u8]) -> Option<Vec<u8>> {
    let (mut at, mut spans, mut parser) = (0, Args::new(), ParseState::default());
    let mut kept = Vec::new();
    while at < commands.len() {
        spans.clear();
        let rest = &commands[at..];
        let Parsed::Command { consumed } = parse::parse(rest, &mut parser, &Limits::primary(), &mut spans) else {
            break;
        };
        let args: Vec<&[u8]> = spans.iter().map(|span| span.of(rest)).collect();
        match concern(registry, &args) {
            Concern::Everything => return None,
            Concern::Slot(slot) if slots.has(slot) => kept.extend_from_slice(&rest[..consumed]),
            _ => {}
        }
        at += consumed;
    }
    Some(kept)
}

fn concern(registry: &Registry, args: &[&[u8]]) -> Concern {
    let Some(command) = registry.find_logged(args) else { return Concern::None };
    match command.spec.full_name() {
        "flushall" | "flushdb" | "swapdb" => return Concern::Everything,
        _ if !matches!(command.run, Run::Keyed(_)) || !command.spec.arity_fits(args.len()) => return Concern::None,
        _ => {}
    }
    let key = match command.single_key {
        0 => command.spec.key_indexes(args).first().copied(),
        position => Some(usize::from(position)),
    };
    key.and_then(|position| args.get(position)).map_or(Concern::None, |key| Concern::Slot(Slot::of_key(key)))
}
