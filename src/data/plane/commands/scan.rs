//! SCAN across cores, in slot order so that cursors survive slot reassignment.
//!
//! The owner of the cursor's slot is queried first, which suffices for a dense keyspace. Beyond its slot range all
//! cores are queried in parallel, and their results are truncated at the lowest returned cursor.

use crate::base::ids::ClientSlot;
use crate::base::limits::SLOTS;
use crate::data::command::keyspace::{self, KeyBatch, ScanOptions};
use crate::data::plane::Plane;
use crate::data::plane::message::query::{Answer, Query, ScanPart, StoreQuery};
use crate::data::plane::request::{Flow, Next, Request};
use crate::data::store::{cursor_at, slot_of_cursor};
use crate::resp::Error;
use crate::slot::Slot;

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`
pub(super) fn scan(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Result<Flow, Error> {
    let cursor = keyspace::parse_cursor(request.args[1])?;
    let options = ScanOptions::parse(&request.args[2..])?;
    let (pattern, type_filter) = (options.pattern.map(Box::from), options.type_filter.map(Box::from));
    let slot = Slot::new(slot_of_cursor(cursor) as u16).ok_or(Error::Syntax)?;
    let (db, owners) = (plane.clients[at].session.db, plane.routes.owners());
    let (core, end) = match plane.options.cores == 1 || plane.is_shard_for(at) {
        true => (plane.core(), SLOTS),
        false => (owners.of(slot), owners.end_of_run(slot)),
    };
    let part = ScanPart { db, cursor, pattern, count: options.count, type_filter, end };
    let query = Query::Store(StoreQuery::Scan(Box::new(part.clone())));
    let then: Next = Box::new(move |plane, at, answers| match answers.into_iter().next() {
        Some(Answer::Scan(0, found)) if end < SLOTS => {
            let count = part.count.saturating_sub(found.len());
            scan_all(plane, at, ScanPart { cursor: cursor_at(end), count, end: SLOTS, ..part }, found)
        }
        Some(Answer::Scan(next, found)) => Ok(write(plane, at, next, &found)),
        _ => Ok(Flow::Done),
    });
    plane.ask_then(at, std::iter::once(core.into()), query, then)
}

/// Continues the scan on all cores.
fn scan_all(plane: &mut Plane, at: ClientSlot, left: ScanPart, mut found: KeyBatch) -> Result<Flow, Error> {
    if left.count == 0 || !plane.can_ask_stores(at) {
        return Ok(write(plane, at, left.cursor, &found));
    }
    // Split COUNT, with a minimum that justifies a query.
    let each = left.count.div_ceil(plane.options.cores).max(left.count.min(16));
    let query = Query::Store(StoreQuery::Scan(Box::new(ScanPart { count: each, ..left.clone() })));
    let then: Next = Box::new(move |plane, at, answers| {
        let before = found.len();
        let next = merge(&answers, left.count, &mut found);
        let Some(cursor) = next else { return Ok(write(plane, at, 0, &found)) };
        let count = left.count.saturating_sub(each.max(found.len() - before));
        scan_all(plane, at, ScanPart { cursor, count, ..left }, found)
    });
    plane.ask_then(at, plane.data_cores(), query, then)
}

/// Adds the first `count` keys and the rest of the last key's slot. Returns the next cursor, if any.
fn merge(answers: &[Answer], count: usize, found: &mut KeyBatch) -> Option<u64> {
    let (mut keys, mut cursors) = (Vec::new(), Vec::new());
    for answer in answers {
        if let Answer::Scan(next, batch) = answer {
            keys.extend(batch.iter().map(|key| (Slot::of_key(key).index(), key)));
            cursors.extend((*next != 0).then_some(*next));
        }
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

fn write(plane: &mut Plane, at: ClientSlot, cursor: u64, found: &KeyBatch) -> Flow {
    let mut reply = plane.reply(at);
    reply.array(2);
    reply.bulk(cursor.to_string().as_bytes());
    found.write(&mut reply);
    Flow::Done
}
