//! The first step of a SCAN: a range of slots that should hold about COUNT keys, which their owners scan at once.
//!
//! **Invariant:** every key before the returned cursor was examined, and a database with fewer than COUNT keys takes one call.
//! `tests/server/cores/ordering/complete_scans.rs` checks both.

use super::{Page, ScanPart, merge};
use crate::Plane;
use crate::request::Request;
use crate::shard::Shard;
use coreslot_base::ids::{ClientSlot, CoreId};
use coreslot_base::limits::SLOTS;
use coreslot_command::keyspace::{self, KeyBatch, ScanOptions};
use coreslot_resp::Error;
use coreslot_slot::Slot;
use coreslot_storage::store::{cursor_at, slot_of_cursor};
use std::collections::VecDeque;

pub(super) struct Step {
    pub part: ScanPart,
    /// A bit set of the owners of its slots.
    pub cores: u128,
    /// If it examines fewer keys, the command continues after its slots.
    enough: usize,
}

/// One core's page and number of examined keys for each of its steps.
pub(super) type Answer = (CoreId, VecDeque<(Page, usize)>);

pub(super) enum Outcome {
    Complete(Page),
    /// The rest of the scan, and the keys so far.
    Short(ScanPart, KeyBatch),
}

impl Step {
    pub fn new(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Result<Step, Error> {
        let cursor = keyspace::parse_cursor(request.args[1])?;
        let options = ScanOptions::parse(&request.args[2..])?;
        let slot = Slot::new(slot_of_cursor(cursor) as u16).ok_or(Error::Syntax)?;
        let mut part = ScanPart::new(plane.clients[at].session.db, cursor, &options);
        let here = plane.core();
        if plane.options.cores == 1 || plane.is_shard_for(at) {
            return Ok(Step { part, cores: 1 << here.0, enough: usize::MAX });
        }
        let owners = plane.routes.owners();
        part.end = owners.end_of_run(slot);
        let mut step = Step { part, cores: 1 << owners.of(slot).0, enough: usize::MAX };
        // This core's keys predict those of the others. If they alone exceed COUNT, no client can expect all keys at once.
        if let Some(own) = plane.stores.at(here).map(|store| store.len(step.part.db)).filter(|own| *own > options.count)
        {
            let width =
                (options.count * plane.routes.slots_with_data(&plane.topology)).div_ceil(own * plane.options.cores);
            let end = (slot.index() + width).min(SLOTS);
            let later = (step.part.end..end).filter_map(|index| Slot::new(index as u16));
            step.cores = later.fold(step.cores, |bits, slot| bits | 1 << owners.of(slot).0);
            step.part.end = step.part.end.max(end);
            step.enough = options.count.div_ceil(4);
        }
        Ok(step)
    }

    /// Takes this step's pages out of `answers`. Returns `None` if a core has skipped it.
    pub fn gather(&self, answers: &mut [Answer]) -> Option<Outcome> {
        let mut pages = Vec::new();
        let mut seen = 0;
        for (_, answer) in answers.iter_mut().filter(|(core, _)| self.cores & 1 << core.0 != 0) {
            let (page, examined) = answer.pop_front()?;
            pages.push(page);
            seen += examined;
        }
        let is_cut = pages.iter().any(|(next, _)| *next != 0);
        let (next, found) = if pages.len() > 1 && (is_cut || seen / 2 > self.part.count) {
            let mut found = KeyBatch::default();
            (merge(&pages, self.part.count, &mut found).unwrap_or(0), found)
        } else {
            let mut pages = pages.into_iter();
            let (next, mut found) = pages.next()?;
            pages.for_each(|(_, more)| found.append(&more));
            (next, found)
        };
        if next != 0 || self.part.end == SLOTS {
            return Some(Outcome::Complete((next, found)));
        }
        let cursor = cursor_at(self.part.end);
        if seen >= self.enough {
            return Some(Outcome::Complete((cursor, found)));
        }
        let count = self.part.count.saturating_sub(found.len());
        Some(Outcome::Short(ScanPart { cursor, count, end: SLOTS, ..self.part.clone() }, found))
    }
}

/// Runs a shard's steps. Skips those after one that is known to be short, because the command then waits for another query.
pub(super) fn run_all(shard: Shard<'_>, steps: &[Step]) -> Answer {
    let own = shard.core;
    shard.visible(|store, now| {
        let mut pages = VecDeque::new();
        for step in steps.iter().filter(|step| step.cores & 1 << own.0 != 0) {
            let mut seen = 0;
            let page = step.part.run(store, now, &mut seen);
            let is_short = step.cores.is_power_of_two() && page.0 == 0 && step.part.end < SLOTS && seen < step.enough;
            pages.push_back((page, seen));
            if is_short {
                break;
            }
        }
        (own, pages)
    })
}
