//! Finds what has changed in the slots that leave, in the merged log of all cores.

use super::{Export, FOR_SLOTS};
use crate::base::ids::Db;
use crate::contract::log::{Audience, LogBatch, LogPart, select};
use crate::cores::bus::driver::Outgoing;
use crate::data::plane::registry::Registry;
use crate::data::plane::request::Run;
use crate::node::controller::Controller;
use crate::resp::parse::{self, Args, Limits, ParseState, Parsed};
use crate::slot::Slot;

/// What a logged command means for slots that leave.
enum Concern {
    None,
    /// It is of this slot.
    Slot(Slot),
    /// All keys.
    Everything,
}

impl Controller {
    /// Something is next in the one order of all cores.
    pub(crate) fn record_for_export(&mut self, batch: &LogBatch, outgoing: &mut Outgoing) {
        if self.slot_migrations.exports.front().is_none_or(|export| export.number == 0) {
            return;
        }
        let (mut start, registry) = (0, self.replication_driver.registry);
        for part in &batch.parts {
            match *part {
                LogPart::Commands { db, to, end } => {
                    if to != Audience::Disk && self.export().is_some_and(|export| export.is_cut) {
                        let commands = &batch.bytes[start..end];
                        if self.export().is_some_and(|export| !export.note(registry, db, commands)) {
                            return self.end_export("failed", "all keys were deleted", outgoing);
                        }
                    }
                    start = end;
                }
                LogPart::Cut(number) if number & FOR_SLOTS != 0 => self.export_cut(number, outgoing),
                LogPart::Cut(_) | LogPart::At(_) | LogPart::Begin(..) | LogPart::End(_) => {}
            }
        }
        let limit = self.config.settings().output_limit_replica.hard as usize;
        if limit > 0 && self.export().is_some_and(|export| export.bytes > limit) {
            return self.end_export("failed", "the slots change faster than they can be sent", outgoing);
        }
        self.feed_export(outgoing);
    }
}

impl Export {
    /// Keeps those of the logged `commands` that concern the slots; false: all keys are gone.
    fn note(&mut self, registry: &Registry, db: Db, commands: &[u8]) -> bool {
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
                Concern::Everything => return false,
                Concern::Slot(slot) if self.job.slots.has(slot) => kept.extend_from_slice(&rest[..consumed]),
                _ => {}
            }
            at += consumed;
        }
        if !kept.is_empty() {
            if self.selected.replace(db) != Some(db) {
                kept.splice(..0, select(db));
            }
            self.bytes += kept.len();
            self.changes.push_back(kept);
        }
        true
    }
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
