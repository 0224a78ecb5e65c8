//! SCAN across cores, in slot order so that cursors stay valid when slots are reassigned between cores.
//!
//! The first [step](step) queries the owners of the next few slots, which suffices for a dense keyspace. If the scan must continue,
//! all cores are queried in parallel, and each returns its own cursor. The scan resumes at the cursor with the lowest slot, so keys
//! from later slots are dropped from the results.
//!
//! The first query also fetches the pages of the SCAN commands that directly follow in the client's pipeline. **Invariant:** such a
//! page goes only to the command for which it was fetched. That command had arrived, and no write of its client precedes it.

mod step;

use crate::Plane;
use crate::message::ThreadId;
use crate::request::{Done, Flow, Request};
use crate::shard::Shard;
use crate::subscribers::cores_in;
use coreslot_base::ids::{ClientRef, ClientSlot, Db};
use coreslot_base::limits::SLOTS;
use coreslot_command::keyspace::{self, KeyBatch, ScanOptions};
use coreslot_slot::Slot;
use coreslot_storage::store::{Store, cursor_at, slot_of_cursor};
use std::collections::VecDeque;
use std::sync::Arc;
use step::{Outcome, Step};

/// The highest sum of the COUNT options of the commands whose pages are fetched ahead.
const MAX_KEYS_AHEAD: usize = 8192;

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
        move |shard| shard.visible(|store, now| self.run(store, now, &mut 0))
    }

    fn run(&self, store: &mut Store, now: u64, seen: &mut usize) -> Page {
        let (pattern, type_filter) = (self.pattern.as_deref(), self.type_filter.as_deref());
        let options = ScanOptions { pattern, count: self.count, type_filter };
        keyspace::scan_counting(store, self.db, (self.cursor, self.end), &options, now, seen)
    }
}

/// The next cursor and the keys found.
type Page = (u64, KeyBatch);

/// The state of a run of SCAN commands in a pipeline.
#[derive(Default)]
pub(crate) struct ScanRun {
    /// While a command is dispatched: the first steps of those that follow it, or else its page.
    following: Vec<Step>,
    current: Option<Page>,
    /// While a client resumes: the pages of its next commands.
    fetched: Option<(ClientRef, VecDeque<Page>)>,
}

impl ScanRun {
    /// Drops the pages that their client has not used at once.
    pub fn end(&mut self) {
        self.fetched = None;
    }
}

impl Request<'_> {
    pub(crate) fn is_scan(&self) -> bool {
        self.command.is_some_and(|it| it.spec.full_name() == "scan" && it.spec.arity_fits(self.args.len()))
    }
}

impl Plane {
    /// Dispatches `request`, a SCAN that precedes `later` in its pipeline.
    #[inline(never)]
    pub(crate) fn dispatch_scan(&mut self, at: ClientSlot, request: &Request<'_>, later: &[Request<'_>]) -> Flow {
        let client = self.clients[at].reference;
        let fetched = self.input.scans.fetched.as_mut().filter(|(of, _)| *of == client);
        self.input.scans.current = fetched.and_then(|(_, pages)| pages.pop_front());
        if self.input.scans.current.is_none()
            && !later.is_empty()
            && !self.clients[at].session.ends.is_proxied
            && Step::new(self, at, request).is_ok_and(|step| step.cores != 1 << self.core().0)
        {
            let mut room = MAX_KEYS_AHEAD;
            let steps = later.iter().map_while(|next| Step::new(self, at, Some(next).filter(|it| it.is_scan())?).ok());
            let fits = |step: &Step| room.checked_sub(step.part.count).map(|rest| room = rest).is_some();
            self.input.scans.following = steps.take_while(fits).collect();
        }
        let flow = self.dispatch_checked(at, request);
        self.input.scans.following.clear();
        self.input.scans.current = None;
        flow
    }
}

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`
pub(super) fn scan(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    if let Some((next, found)) = plane.input.scans.current.take() {
        return write(plane, at, next, &found);
    }
    let first = Step::new(plane, at, request)?;
    let steps: Arc<[Step]> = std::iter::once(first).chain(plane.input.scans.following.drain(..)).collect();
    let cores = steps.iter().fold(0, |bits, step| bits | step.cores);
    let asked = steps.clone();
    let task = move |shard: Shard<'_>| step::run_all(shard, &asked);
    plane.on_shards(at, cores_in(cores).map(ThreadId::from), task, move |plane, mut answers| {
        let mut outcomes = steps.iter().map_while(|step| step.gather(&mut answers));
        let (next, found) = match outcomes.next() {
            Some(Outcome::Complete(page)) => page,
            Some(Outcome::Short(left, found)) => return scan_all(plane, at, left, found),
            None => return Ok(Flow::Done),
        };
        let complete = outcomes.map_while(|it| if let Outcome::Complete(page) = it { Some(page) } else { None });
        let fetched = VecDeque::from_iter(complete);
        if !fetched.is_empty() {
            plane.input.scans.fetched = Some((plane.clients[at].reference, fetched));
        }
        write(plane, at, next, &found)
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
