//! SCAN across cores, in slot order so that cursors stay valid when slots are reassigned between cores.
//!
//! The owner of the cursor's slot is queried first, which suffices for a dense keyspace. If the scan continues past that core's
//! contiguous slot range, all cores are queried in parallel, and each returns its own cursor. The scan resumes at the cursor with
//! the lowest slot, so keys from later slots are dropped from the results.

use crate::Plane;
use crate::request::{Done, Flow, Request};
use crate::shard::Shard;
use coreslot_base::ids::{ClientSlot, Db};
use coreslot_base::limits::SLOTS;
use coreslot_command::keyspace::{self, KeyBatch, ScanOptions};
use coreslot_resp::Error;
use coreslot_slot::Slot;
use coreslot_storage::store::{cursor_at, slot_of_cursor};

/// One core's part of a SCAN.
#[derive(Clone)]
pub(super) struct ScanPart {
    /// The database to scan.
    pub db: Db,
    /// The cursor to resume from.
    pub cursor: u64,
    /// The MATCH pattern.
    pub pattern: Option<Box<[u8]>>,
    /// The COUNT hint.
    pub count: usize,
    /// The TYPE filter.
    pub type_filter: Option<Box<[u8]>>,
    /// The exclusive end slot.
    pub end: usize,
}

impl ScanPart {
    /// Creates a scan from `cursor` to the last slot.
    pub fn new(db: Db, cursor: u64, options: &ScanOptions<'_>) -> ScanPart {
        let (pattern, type_filter) = (options.pattern.map(Box::from), options.type_filter.map(Box::from));
        ScanPart { db, cursor, pattern, count: options.count, type_filter, end: SLOTS }
    }

    /// Returns a closure that scans one shard. The closure returns the next cursor and the keys found.
    pub fn task(self) -> impl Fn(Shard<'_>) -> (u64, KeyBatch) {
        move |shard| {
            let (pattern, type_filter) = (self.pattern.as_deref(), self.type_filter.as_deref());
            let options = ScanOptions { pattern, count: self.count, type_filter };
            shard.visible(|store, now| keyspace::scan(store, self.db, (self.cursor, self.end), &options, now))
        }
    }
}

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`
pub(super) fn scan(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let cursor = keyspace::parse_cursor(request.args[1])?;
    let options = ScanOptions::parse(&request.args[2..])?;
    let slot = Slot::new(slot_of_cursor(cursor) as u16).ok_or(Error::Syntax)?;
    let (db, owners) = (plane.clients[at].session.db, plane.routes.owners());
    let (core, end) = match plane.options.cores == 1 || plane.is_shard_for(at) {
        true => (plane.core(), SLOTS),
        false => (owners.of(slot), owners.end_of_run(slot)),
    };
    let part = ScanPart { end, ..ScanPart::new(db, cursor, &options) };
    plane.on_shards(at, [core.into()], part.clone().task(), move |plane, mut parts| match parts.pop() {
        Some((0, found)) if end < SLOTS => {
            let count = part.count.saturating_sub(found.len());
            scan_all(plane, at, ScanPart { cursor: cursor_at(end), count, end: SLOTS, ..part }, found)
        }
        Some((next, found)) => write(plane, at, next, &found),
        _ => Ok(Flow::Done),
    })
}

/// Continues the scan on all cores.
fn scan_all(plane: &mut Plane, at: ClientSlot, left: ScanPart, mut found: KeyBatch) -> Done {
    if left.count == 0 || !plane.can_ask_stores(at) {
        return write(plane, at, left.cursor, &found);
    }
    // Divide COUNT among the cores, but request enough keys to justify the round trip.
    let each = left.count.div_ceil(plane.options.cores).max(left.count.min(16));
    plane.on_shards(at, plane.data_cores(), ScanPart { count: each, ..left.clone() }.task(), move |plane, answers| {
        let before = found.len();
        let next = merge(&answers, left.count, &mut found);
        let Some(cursor) = next else { return write(plane, at, 0, &found) };
        let count = left.count.saturating_sub(each.max(found.len() - before));
        scan_all(plane, at, ScanPart { cursor, count, ..left }, found)
    })
}

/// Appends the cores' keys to `found` in slot order, and stops at the first slot boundary after `count` keys. Returns the next
/// cursor, or `None` if the scan is complete.
fn merge(answers: &[(u64, KeyBatch)], count: usize, found: &mut KeyBatch) -> Option<u64> {
    let (mut keys, mut cursors) = (Vec::new(), Vec::new());
    for (next, batch) in answers {
        keys.extend(batch.iter().map(|key| (Slot::of_key(key).index(), key)));
        cursors.extend((*next != 0).then_some(*next));
    }
    keys.sort_by_key(|(slot, _)| *slot);
    let stop = cursors.into_iter().min_by_key(|cursor| slot_of_cursor(*cursor));
    keys.retain(|(slot, _)| stop.is_none_or(|stop| *slot <= slot_of_cursor(stop)));
    let enough = found.len() + count;
    for of_slot in keys.chunk_by(|one, next| one.0 == next.0) {
        if found.len() >= enough {
            return Some(cursor_at(of_slot[0].0));
        }
        of_slot.iter().for_each(|(_, key)| found.push(key));
    }
    stop
}

pub(super) fn write(plane: &mut Plane, at: ClientSlot, cursor: impl ToString, found: &KeyBatch) -> Done {
    let mut reply = plane.reply(at);
    reply.array(2);
    reply.bulk(cursor.to_string().as_bytes());
    found.write(&mut reply);
    Ok(Flow::Done)
}
