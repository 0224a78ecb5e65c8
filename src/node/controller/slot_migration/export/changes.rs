//! Filters the log for commands on migrating slots. Data cores run this as part of a commit.

use coreslot_plane::registry::Registry;
use coreslot_plane::request::Run;
use coreslot_resp::parse::{self, Args, Limits, ParseState, Parsed};
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;
use smallvec::SmallVec;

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
        let args: SmallVec<[&[u8]; 16]> = spans.iter().map(|span| span.of(rest)).collect();
        at += consumed;
        let Some(command) = registry.find_logged(&args) else { continue };
        match command.spec.full_name() {
            "flushall" | "flushdb" | "swapdb" => return None,
            _ if !matches!(command.run, Run::Keyed(_)) || !command.spec.arity_fits(args.len()) => continue,
            _ => {}
        }
        let index = match command.single_key {
            0 => command.spec.key_indexes(&args).first().copied(),
            index => Some(usize::from(index)),
        };
        if index.and_then(|index| args.get(index)).is_some_and(|key| slots.has(Slot::of_key(key))) {
            kept.extend_from_slice(&rest[..consumed]);
        }
    }
    Some(kept)
}
