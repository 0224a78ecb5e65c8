//! Slot commands from newer Redis and Valkey versions: CLUSTERSCAN, CLUSTER SLOT-STATS, CLUSTER FLUSHSLOT and
//! TRIMSLOTS.

use super::scan::write;
use crate::Plane;
use crate::commands::scan::ScanPart;
use crate::commands::server::cluster_only;
use crate::request::{Command, Done, Flow, Request, SessionHandler};
use crate::shard::{Shard, has_slot};
use coreslot_base::ids::{ClientSlot, CoreId};
use coreslot_base::limits::SLOTS;
use coreslot_base::number::parse_i64;
use coreslot_command::keyspace::{FlushMode, KeyBatch, ScanOptions, parse_slot, slot_of_pattern};
use coreslot_resp::Error;
use coreslot_slot::Slot;
use coreslot_storage::key::KeyHasher;
use coreslot_storage::store::{cursor_at, slot_of_cursor};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Handlers that wait for all earlier replies of their client.
pub const NODE_HANDLERS: &[(&str, SessionHandler)] = &[
    ("clusterscan", clusterscan),
    ("cluster|slot-stats", slot_stats),
    ("cluster|flushslot", empty_slots),
    ("trimslots", empty_slots),
];

/// `CLUSTERSCAN cursor [MATCH pattern] [COUNT count] [TYPE type] [SLOT slot]`
///
/// The cursor is `fingerprint-{tag}-position`. The hash tag makes a cluster client send its next call to the node that serves the
/// next slot. The position is a SCAN cursor valid only in the process with that fingerprint. Any other process rescans the slot
/// from its start.
fn clusterscan(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    cluster_only(plane)?;
    let (mut only, mut scan_args) = (None, Vec::new());
    for pair in request.args[2..].chunks(2) {
        match pair {
            [arg, number] if arg.eq_ignore_ascii_case(b"SLOT") => {
                if only.replace(parse_slot(number)?).is_some() {
                    return Err(Error::new("ERR SLOT option can only be specified once"));
                }
            }
            pair => scan_args.extend(pair),
        }
    }
    let options = ScanOptions::parse(&scan_args)?;
    // SLOT, or a hash tag in the pattern, confines the scan to one slot. If they name different slots, no key can match, so use
    // the out-of-range slot number `SLOTS`, which ends the scan.
    let wanted = match (only.map(Slot::index), options.pattern.and_then(slot_of_pattern)) {
        (Some(named), Some(tagged)) if named != tagged => Some(SLOTS),
        (named, tagged) => named.or(tagged),
    };
    let fingerprint = scan_fingerprint(plane.options.hasher);
    let Some(cursor) = Cursor::parse(request.args[1], &fingerprint)? else {
        return write_found(plane, at, wanted.unwrap_or(0), &KeyBatch::default());
    };
    if only.is_some_and(|only| only != cursor.slot) {
        return Err(Error::new("ERR Cursor slot mismatch with SLOT argument"));
    }
    let readonly = plane.clients[at].session.slot_access();
    plane.routes.service(cursor.slot, readonly, &plane.topology)?;
    if let Some(wanted) = wanted.filter(|wanted| *wanted != cursor.slot.index()) {
        return write_found(plane, at, if wanted > cursor.slot.index() { wanted } else { SLOTS }, &KeyBatch::default());
    }
    let part = ScanPart::new(plane.clients[at].session.db, cursor.place, &options);
    let steps = if wanted.is_some() { 0 } else { MAX_SCAN_STEPS };
    scan_ranges(plane, at, part, steps, KeyBatch::default())
}

struct Cursor {
    slot: Slot,
    /// The position, as a SCAN cursor.
    place: u64,
}

impl Cursor {
    /// Parses a cursor, or returns `None` for a new scan. `fingerprint` is this process's fingerprint.
    fn parse(text: &[u8], fingerprint: &str) -> Result<Option<Cursor>, Error> {
        const INVALID: Error = Error::Other(std::borrow::Cow::Borrowed("ERR Invalid cursor"));
        if text == b"0" {
            return Ok(None);
        }
        let open = text.windows(2).position(|pair| pair == b"-{").ok_or(INVALID)?;
        let close = text.windows(2).rposition(|pair| pair == b"}-").filter(|close| *close > open + 2).ok_or(INVALID)?;
        let place = std::str::from_utf8(&text[close + 2..]).ok().and_then(|place| place.parse().ok()).ok_or(INVALID)?;
        let slot = Slot::of_key(&text[open + 2..close]);
        let is_known = &text[..open] == fingerprint.as_bytes() && slot_of_cursor(place) == slot.index();
        Ok(Some(Cursor { slot, place: if is_known { place } else { cursor_at(slot.index()) } }))
    }
}

/// The maximum number of slot ranges that one CLUSTERSCAN call visits, where a range consists of consecutive slots of one core.
/// This bounds the work spent on slots without matches.
const MAX_SCAN_STEPS: usize = 64;

/// Scans up to `steps` slot ranges, each on the core that owns it. Stops early once enough keys are found, or at a slot that this
/// node does not serve. If `steps` is 0, scans only the cursor's slot.
fn scan_ranges(plane: &mut Plane, at: ClientSlot, part: ScanPart, steps: usize, mut found: KeyBatch) -> Done {
    let is_single_slot = steps == 0;
    let start = slot_of_cursor(part.cursor);
    let core_of = |plane: &Plane, slot: usize| -> Option<CoreId> {
        let slot = Slot::new(slot as u16)?;
        has_slot(&plane.settings, &plane.topology, slot).then(|| plane.routes.owners().of(slot))
    };
    let Some(core) = Slot::new(start as u16).map(|slot| plane.routes.owners().of(slot)) else {
        return Err(Error::Syntax);
    };
    let follows = |slot: &usize| !is_single_slot && *slot < SLOTS && core_of(plane, *slot) == Some(core);
    let end = (start + 1..).find(|slot| !follows(slot)).unwrap_or(SLOTS);
    let part = ScanPart { end, ..part };
    plane.on_shards(at, [core.into()], part.clone().task(), move |plane, mut parts| {
        let Some((next, keys)) = parts.pop() else { return Ok(Flow::Done) };
        found.append(&keys);
        if next != 0 {
            let tag = Slot::new(slot_of_cursor(next) as u16).map(Slot::tag).unwrap_or_default();
            write(plane, at, format!("{}-{{{tag}}}-{next}", scan_fingerprint(plane.options.hasher)), &found)
        } else if is_single_slot || end >= SLOTS {
            write_found(plane, at, SLOTS, &found)
        } else if keys.len() < part.count && steps > 1 && core_of(plane, end).is_some() && plane.can_ask_stores(at) {
            let part = ScanPart { cursor: cursor_at(end), count: part.count - keys.len(), ..part };
            scan_ranges(plane, at, part, steps - 1, found)
        } else {
            write_found(plane, at, end, &found)
        }
    })
}

/// Replies with the keys and a cursor for the start of slot `next`. The cursor is 0 if `next` is past the last slot.
fn write_found(plane: &mut Plane, at: ClientSlot, next: usize, found: &KeyBatch) -> Done {
    let cursor = match Slot::new(next as u16).filter(|_| next < SLOTS) {
        Some(slot) => format!("0-{{{}}}-0", slot.tag()),
        None => "0".to_owned(),
    };
    write(plane, at, cursor, found)
}

/// The metrics of CLUSTER SLOT-STATS.
const METRICS: [&str; 4] = ["key-count", "cpu-usec", "network-bytes-in", "network-bytes-out"];

/// The slot selection of CLUSTER SLOT-STATS.
#[derive(Clone, Copy)]
enum SlotSelection {
    Range(Slot, Slot),
    /// The slots with the highest or lowest values of one of the [`METRICS`].
    First {
        metric: usize,
        count: usize,
        ascending: bool,
    },
}

impl SlotSelection {
    fn parse(args: &[&[u8]], enabled: &[usize]) -> Result<SlotSelection, Error> {
        let (metric, options) = match args {
            [arg, first, last] if arg.eq_ignore_ascii_case(b"SLOTSRANGE") => {
                let (first, last) = (parse_slot(first)?, parse_slot(last)?);
                if first > last {
                    let (first, last) = (first.number(), last.number());
                    let text = format!("ERR Start slot number {first} is greater than end slot number {last}");
                    return Err(Error::new(text));
                }
                return Ok(SlotSelection::Range(first, last));
            }
            [arg, metric, options @ ..] if arg.eq_ignore_ascii_case(b"ORDERBY") => {
                let found = enabled.iter().find(|enabled| metric.eq_ignore_ascii_case(METRICS[**enabled].as_bytes()));
                (*found.ok_or(Error::new("ERR Unrecognized sort metric for ORDERBY."))?, options)
            }
            _ => {
                return Err(Error::new(
                    "ERR unknown subcommand or wrong number of arguments for 'SLOT-STATS'. Try CLUSTER HELP.",
                ));
            }
        };
        SlotSelection::parse_order(metric, options)
    }

    fn parse_order(metric: usize, mut options: &[&[u8]]) -> Result<SlotSelection, Error> {
        let (mut count, mut ascending) = (None, None);
        while let [arg, rest @ ..] = options {
            let is_duplicate = match (arg.to_ascii_lowercase().as_slice(), rest) {
                (b"limit", [number, ..]) => {
                    let limit = parse_i64(number).and_then(|limit| usize::try_from(limit).ok());
                    let limit = limit.filter(|limit| (1..=SLOTS).contains(limit)).ok_or_else(|| {
                        Error::new("ERR Limit has to lie in between 1 and 16384 (maximum number of slots).")
                    })?;
                    options = &rest[1..];
                    count.replace(limit).is_some()
                }
                (order @ (b"asc" | b"desc"), _) => {
                    options = rest;
                    ascending.replace(order == b"asc").is_some()
                }
                _ => return Err(Error::Syntax),
            };
            if is_duplicate {
                return Err(Error::new("ERR Multiple filters of the same type are disallowed."));
            }
        }
        Ok(SlotSelection::First { metric, count: count.unwrap_or(SLOTS), ascending: ascending.unwrap_or(false) })
    }

    /// Applies the selection to the slots that this node serves.
    fn choose(self, mut slots: Vec<(Slot, [u64; 4])>) -> Vec<(Slot, [u64; 4])> {
        match self {
            SlotSelection::Range(first, last) => slots.retain(|(slot, _)| (first..=last).contains(slot)),
            SlotSelection::First { metric, count, ascending } => {
                let order = |value: u64| if ascending { value } else { u64::MAX - value };
                slots.sort_by_key(|(slot, metrics)| (order(metrics[metric]), *slot));
                slots.truncate(count);
            }
        }
        slots
    }
}

/// `CLUSTER SLOT-STATS SLOTSRANGE first last | ORDERBY metric [LIMIT count] [ASC | DESC]`
fn slot_stats(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    cluster_only(plane)?;
    let [cpu, net] = plane.settings.slot_stats;
    let enabled: Vec<usize> = (0..METRICS.len()).filter(|metric| [true, cpu, net, net][*metric]).collect();
    let wanted = SlotSelection::parse(&request.args[2..], &enabled)?;
    plane.on_shards(at, plane.data_cores(), used_slots, move |plane, shards| {
        let mut slots: Vec<(Slot, [u64; 4])> = Slot::all().map(|slot| (slot, [0; 4])).collect();
        for (slot, metrics) in shards.into_iter().flatten() {
            slots[slot.index()].1.iter_mut().zip(metrics).for_each(|(sum, value)| *sum += value);
        }
        slots.retain(|(slot, _)| has_slot(&plane.settings, &plane.topology, *slot));
        let (chosen, mut reply) = (wanted.choose(slots), plane.reply(at));
        reply.array(chosen.len());
        for (slot, metrics) in chosen {
            reply.array(2);
            reply.int(slot.number().into());
            reply.map(enabled.len());
            for metric in &enabled {
                reply.bulk(METRICS[*metric].as_bytes());
                reply.int(metrics[*metric] as i64);
            }
        }
        Ok(Flow::Done)
    })
}

/// `CLUSTER FLUSHSLOT slot [ASYNC | SYNC]` and `TRIMSLOTS RANGES count first last ...`
fn empty_slots(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    cluster_only(plane)?;
    let command = request.admitted();
    let slots = slots_to_empty(command, request.args)?;
    if command.is_subcommand {
        FlushMode::parse(&request.args[3..], &plane.settings)?;
    } else if let Some(slot) = slots.iter().find(|slot| plane.topology.is_mine(**slot)) {
        return Err(Error::new(format!("ERR the slot {} is served by this node", slot.number())));
    }
    plane.on_locked_node(at, request, move |plane, _| {
        // Refuse to empty a slot during its import: the keys received so far would be lost, as the source does not resend them.
        if plane.stores.iter_mut().any(|(_, store)| slots.iter().any(|slot| store.is_hidden(slot.index()))) {
            return Err(Error::new("TRYAGAIN The slot is being imported"));
        }
        plane.options.all_cores().into_iter().for_each(|core| plane.drop_slots(core, &slots));
        plane.ok(at)
    })
}

/// Parses the slots of FLUSHSLOT or TRIMSLOTS.
pub(crate) fn slots_to_empty(command: &Command, args: &[&[u8]]) -> Result<Arc<[Slot]>, Error> {
    if command.is_subcommand {
        return Ok([parse_slot(args[2])?].into());
    }
    let (ranges, []) = args[3..].as_chunks::<2>() else { return Err(Error::Syntax) };
    if !args[1].eq_ignore_ascii_case(b"RANGES") || parse_i64(args[2]) != Some(ranges.len() as i64) {
        return Err(Error::Syntax);
    }
    let mut slots = BTreeSet::new();
    for [first, last] in ranges {
        let (first, last) = (parse_slot(first)?.number(), parse_slot(last)?.number());
        if first > last {
            return Err(Error::new(format!("ERR start slot number {first} is greater than end slot number {last}")));
        }
        if let Some(slot) = (first..=last).find(|slot| !slots.insert(*slot)) {
            return Err(Error::new(format!("ERR Slot {slot} specified multiple times")));
        }
    }
    Ok(slots.into_iter().filter_map(Slot::new).collect())
}

/// Returns a fingerprint of this process's key hash function. A cursor position is valid only with the same hash function.
fn scan_fingerprint(hasher: KeyHasher) -> String {
    format!("{:08x}", hasher.hash(b"CLUSTERSCAN") as u32)
}

/// Returns the [`METRICS`] of a shard's slots, omitting slots whose metrics are all zero.
fn used_slots(shard: Shard<'_>) -> Vec<(Slot, [u64; 4])> {
    let slots = Slot::all().map(|slot| {
        let [time, read, written] = shard.slot_costs.get(slot.index()).copied().unwrap_or_default();
        (slot, [shard.store.slot_size(slot) as u64, time.div_ceil(1000), read, written])
    });
    slots.filter(|(_, metrics)| *metrics != [0; 4]).collect()
}
