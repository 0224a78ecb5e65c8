//! The changes on one node, from which [`coverage`] learns what has changed during a snapshot, sync, migration or failover.

use super::state::{Entry, Name};
use crate::kernel::{self, MS};
use crate::nodes::coverage::{self, Phase};
use coreslot::slot::Slot;
use coreslot::slot::set::SlotSet;
use std::ops::Range;

/// A change counts for a failover if the replica has applied it at most this long before its promotion.
const BEFORE_PROMOTION: u64 = 200 * MS;

struct Change {
    time: u64,
    offset: Option<u64>,
    kind: &'static str,
    db: u32,
    slot: Slot,
}

#[derive(Default)]
pub struct Journal {
    changes: Vec<Change>,
    /// The number of changes before the last cut.
    cut: usize,
    /// The number of changes before the last step of a snapshot.
    serialized: usize,
}

fn count<'a>(phase: Phase, changes: impl IntoIterator<Item = &'a Change>) {
    changes.into_iter().for_each(|change| coverage::count_change(phase, change.kind, change.db, change.slot));
}

impl Journal {
    pub fn record(&mut self, name: &Name, entry: &Entry, offset: Option<u64>) {
        if let (Name::Key(db, _), Some(slot)) = (name, entry.slot) {
            self.changes.push(Change { time: kernel::now(), offset, kind: entry.kind, db: *db, slot });
        }
    }

    pub fn mark_cut(&mut self) {
        (self.cut, self.serialized) = (self.changes.len(), self.changes.len());
    }

    pub fn count_snapshot_step(&mut self) {
        count(Phase::Snapshot, &self.changes[std::mem::replace(&mut self.serialized, self.changes.len())..]);
    }

    pub fn count_spooled(&self, offsets: &Range<u64>) {
        let recent = self.changes.iter().rev().take_while(|change| change.offset >= Some(offsets.start));
        count(Phase::SpooledSync, recent.filter(|change| change.offset < Some(offsets.end)));
    }

    pub fn count_exported(&self, slots: &SlotSet) {
        count(Phase::Migration, self.changes[self.cut..].iter().filter(|change| slots.has(change.slot)));
    }

    pub fn count_promotion(&self) {
        let since = kernel::now().saturating_sub(BEFORE_PROMOTION);
        count(Phase::Failover, self.changes.iter().rev().take_while(|change| change.time >= since));
    }
}
