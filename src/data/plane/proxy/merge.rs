//! Merges the replies of several nodes into the single reply that a standalone server would send.

use coreslot_base::limits::SLOTS;
use coreslot_resp::frame::{content, elements, integer};
use coreslot_resp::{Proto, Reply};
use coreslot_slot::Slot;
use coreslot_storage::store::{cursor_at, slot_of_cursor};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The INFO fields that are summed over all primaries. The Keyspace section is also summed.
const SUMMED: [&str; 7] = [
    "blocked_clients",
    "expired_keys",
    "evicted_keys",
    "keyspace_hits",
    "keyspace_misses",
    "rdb_changes_since_last_save",
    "lazyfreed_objects",
];

/// A strategy for merging the individual replies, called *parts*. Unless noted, an error in any part becomes the merged reply.
pub(super) enum Merge {
    /// The first reply, if all parts succeeded.
    All,
    /// The first reply. Errors in the other parts are ignored.
    First,
    /// The first successful reply, if any.
    Any,
    Sum,
    /// The minimum, element-wise for arrays.
    Min,
    /// MGET: the values in key order. Holds, for each key, the index of the part that has its value.
    Values(Vec<u32>),
    /// The distinct elements of all replies.
    Union,
    /// A random non-null reply.
    Random,
    /// PUBLISH: the local receiver count, plus the channel's subscriber counts on the nodes that reply.
    Receivers,
    /// Name and count pairs, with the counts summed.
    Counts,
    /// This node's INFO, with selected fields summed over the primaries that reply.
    Info,
    /// One node's SCAN reply, restricted to `slots`. The client's cursor must encode the slot at which to continue. `is_foreign`
    /// means that the node is not a coreslot node, so its own cursors lack the slot.
    Scan {
        slots: Range<usize>,
        is_foreign: bool,
    },
}

impl Merge {
    /// Returns the merged reply. There is at least one part.
    pub fn of(&self, parts: &[Vec<u8>], proto: Proto, random: u64) -> Vec<u8> {
        let is_error = |part: &&Vec<u8>| part.starts_with(b"-");
        let needed = match self {
            Merge::Any => 0,
            Merge::First | Merge::Receivers | Merge::Info => 1,
            _ => parts.len(),
        };
        if let Some(error) = parts[..needed].iter().find(is_error) {
            return error.clone();
        }
        let mut out = Vec::new();
        let reply = &mut Reply::new(&mut out, proto);
        let numbers = parts.iter().filter_map(|part| integer(part));
        let column = |index: usize| parts.iter().filter_map(move |part| integer(elements(part).nth(index)?));
        match self {
            Merge::All | Merge::First => reply.raw(&parts[0]),
            Merge::Any => reply.raw(
                parts.iter().min_by_key(|part| (is_error(part), part.starts_with(b"-NOTBUSY"))).unwrap_or(&parts[0]),
            ),
            Merge::Sum => reply.int(numbers.fold(0, i64::saturating_add)),
            Merge::Min if parts[0].starts_with(b":") => reply.int(numbers.min().unwrap_or(0)),
            Merge::Min => {
                reply.array(2);
                (0..2).for_each(|index| reply.int(column(index).min().unwrap_or(0)));
            }
            Merge::Values(order) => {
                let mut values: Vec<_> = parts.iter().map(|part| elements(part)).collect();
                write_array(reply, order.iter().map(|part| values[*part as usize].next().unwrap_or(b"$-1\r\n")));
            }
            Merge::Union => {
                write_array(reply, parts.iter().flat_map(|part| elements(part)).collect::<BTreeSet<_>>().into_iter())
            }
            Merge::Random => {
                let keys: Vec<_> = parts.iter().filter(|part| content(part).is_some()).collect();
                reply.raw(keys.get(random as usize % keys.len().max(1)).unwrap_or(&&parts[0]));
            }
            Merge::Receivers => reply.int(numbers.chain(column(1)).fold(0, i64::saturating_add)),
            Merge::Counts => write_counts(reply, parts),
            Merge::Info => reply.verbatim(merge_info(parts).as_bytes()),
            Merge::Scan { slots, is_foreign } => write_scan(reply, &parts[0], slots, *is_foreign),
        }
        out
    }
}

fn write_array<'a>(reply: &mut Reply<'_>, values: impl ExactSizeIterator<Item = &'a [u8]>) {
    reply.array(values.len());
    values.for_each(|value| reply.raw(value));
}

fn write_counts(reply: &mut Reply<'_>, parts: &[Vec<u8>]) {
    let mut counts: Vec<_> = parts.iter().map(|part| elements(part).filter_map(integer)).collect();
    let names = || elements(&parts[0]).step_by(2);
    reply.array(2 * names().count());
    for name in names() {
        reply.raw(name);
        reply.int(counts.iter_mut().filter_map(Iterator::next).fold(0, i64::saturating_add));
    }
}

/// Converts the upstream SCAN reply `step` into the client's reply. Keeps only the keys in `slots`, and writes a cursor that
/// encodes the slot at which to continue.
fn write_scan(reply: &mut Reply<'_>, step: &[u8], slots: &Range<usize>, is_foreign: bool) {
    let mut step = elements(step);
    let cursor = step.next().and_then(content).and_then(|text| str::from_utf8(text).ok()?.parse::<u64>().ok());
    let next = match cursor {
        Some(cursor @ 1..) if is_foreign => cursor.wrapping_mul(SLOTS as u64) + cursor_at(slots.start),
        Some(cursor @ 1..) if slots.contains(&slot_of_cursor(cursor)) => cursor,
        _ => cursor_at(slots.end % SLOTS),
    };
    let is_within = |key: &&[u8]| content(key).is_some_and(|key| slots.contains(&Slot::of_key(key).index()));
    reply.array(2);
    reply.bulk(next.to_string().as_bytes());
    write_array(reply, elements(step.next().unwrap_or_default()).filter(is_within).collect::<Vec<_>>().into_iter());
}

fn merge_info(parts: &[Vec<u8>]) -> String {
    let texts: Vec<_> = parts.iter().map(|part| String::from_utf8_lossy(content(part).unwrap_or_default())).collect();
    let fields = || texts[1..].iter().flat_map(|text| text.lines()).filter_map(|line| line.split_once(':'));
    let mut databases: BTreeMap<u32, [u128; 3]> = BTreeMap::new();
    for (db, metrics) in fields().filter_map(|(name, value)| Some((name.strip_prefix("db")?.parse().ok()?, value))) {
        let mut numbers = metrics.split([',', '=']).filter_map(|token| token.parse::<u64>().ok());
        let [keys, expires, ttl] = std::array::from_fn(|_| u128::from(numbers.next().unwrap_or(0)));
        let sums = databases.entry(db).or_default();
        sums.iter_mut().zip([keys, expires, expires * ttl]).for_each(|(sum, more)| *sum = sum.saturating_add(more));
    }
    let mut lines = Vec::new();
    for line in texts[0].lines() {
        let name = line.split(':').next().unwrap_or(line);
        let values = fields().filter(|(field, _)| *field == name).filter_map(|(_, value)| value.parse().ok());
        lines.push(match name {
            "cluster_enabled" => "cluster_enabled:0".to_owned(),
            "redis_mode" => "redis_mode:standalone".to_owned(),
            "role" => "role:master".to_owned(),
            _ if SUMMED.contains(&name) => format!("{name}:{}", values.fold(0, u64::saturating_add)),
            _ if name.starts_with("db") && line.contains(":keys=") => continue,
            _ => line.to_owned(),
        });
        for (db, [keys, expires, ttls]) in databases.iter().filter(|_| line == "# Keyspace") {
            lines.push(format!("db{db}:keys={keys},expires={expires},avg_ttl={}", ttls / expires.max(&1)));
        }
    }
    lines.into_iter().map(|line| line + "\r\n").collect()
}
