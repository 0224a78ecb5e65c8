//! Filters the log for commands on migrating slots.

use crate::data::plane::registry::Registry;
use crate::data::plane::request::Run;
use crate::resp::parse::{self, Args, Limits, ParseState, Parsed};
use crate::slot::Slot;
use crate::slot::set::SlotSet;

/// The keys that a logged command affects.
enum Affected {
    None,
    Slot(Slot),
    Everything,
}

/// Returns the `commands` that touch `slots`, or `None` if one flushes or swaps a database.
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
        match affected(registry, &args) {
            Affected::Everything => return None,
            Affected::Slot(slot) if slots.has(slot) => kept.extend_from_slice(&rest[..consumed]),
            _ => {}
        }
        at += consumed;
    }
    Some(kept)
}

fn affected(registry: &Registry, args: &[&[u8]]) -> Affected {
    let Some(command) = registry.find_logged(args) else { return Affected::None };
    match command.spec.full_name() {
        "flushall" | "flushdb" | "swapdb" => return Affected::Everything,
        _ if !matches!(command.run, Run::Keyed(_)) || !command.spec.arity_fits(args.len()) => return Affected::None,
        _ => {}
    }
    let key = match command.single_key {
        0 => command.spec.key_indexes(args).first().copied(),
        position => Some(usize::from(position)),
    };
    key.and_then(|position| args.get(position)).map_or(Affected::None, |key| Affected::Slot(Slot::of_key(key)))
}
