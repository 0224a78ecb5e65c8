//! Preserves the old state of entries that change before the snapshot has written them.

use super::Snapshot;
use crate::store::change::{Extent, Location, Outcome, Removal};
use crate::store::contents::Contents;
use crate::store::observer::{Interest, Observer, Target};
use crate::store::values::lazy_free::FlushedTables;
use coreslot_base::ids::Db;
use coreslot_base::simulation::{RarePath, Threshold};
use coreslot_slot::Slot;
use std::ops::Range;

/// An entry up to this size is serialized even if only its TTL changes: saving just the old expiry time would use no less memory.
const SMALL_ENTRY: usize = 128;
/// A collection up to this size is serialized before a change, because a write to a frozen one copies about as much.
const SMALL_COLLECTION: usize = 8 * 1024;

impl Snapshot {
    /// Returns whether an entry has yet to be *captured*: queued for the snapshot's output.
    fn needs(&self, at: Location) -> bool {
        !self.is_passed(self.flushes.original(at.db), at.slot.index()) && !self.notes.is_done(at.cell)
    }

    fn preserve(&mut self, &Target { contents, at }: &Target<'_>, extent: Extent<'_>) {
        if self.needs(at) {
            RarePath::SnapshotPreservedValue.reached();
            let (db, original) = (self.flushes.original(at.db), self.notes.take_original(at.cell));
            self.queue.capture(contents, db, at.cell, original, Threshold::WrittenAtOnce.scale(SMALL_COLLECTION));
            self.notes.set_done(at.cell, true);
        }
        self.queue.record_change(contents, at.cell, extent);
    }

    /// Saves `ranges` of a long string. Returns false if the whole value has to be preserved instead.
    fn save_ranges(&mut self, &Target { contents, at }: &Target<'_>, ranges: &[Range<usize>]) -> bool {
        let Some(string) = contents.long_string(at.cell) else { return false };
        if self.needs(at) {
            return self.notes.save_ranges(at.cell, contents.expiry(at.cell), string, ranges);
        }
        self.is_patching = self.queue.begin_edit(string, ranges);
        self.is_patching
    }
}

impl Observer for Option<Box<Snapshot>> {
    fn interest(&self) -> Interest {
        if self.is_some() { Interest::Writes } else { Interest::default() }
    }

    fn before_write(&mut self, target: &Target<'_>, extent: Extent<'_>) {
        let (Some(snapshot), &Target { contents, at }) = (self, target) else { return };
        match extent {
            Extent::Expiry if contents.memory_usage(at.cell) > SMALL_ENTRY => {
                if snapshot.needs(at) {
                    snapshot.notes.save_expiry(at.cell, contents.expiry(at.cell));
                }
            }
            Extent::Ranges(ranges) if snapshot.save_ranges(target, ranges) => {}
            _ => snapshot.preserve(target, extent),
        }
    }

    fn after_write(&mut self, &Target { contents, at }: &Target<'_>, outcome: Outcome) {
        let Some(snapshot) = self else { return };
        snapshot.queue.end_change(contents, at.cell);
        if outcome == Outcome::Created {
            snapshot.notes.set_done(at.cell, true);
        }
        if std::mem::take(&mut snapshot.is_patching) {
            snapshot.queue.end_edit(contents.long_string(at.cell).expect("an edit keeps a long string").clone());
        }
    }

    fn before_removal(&mut self, target: &Target<'_>, _: Removal) {
        self.before_write(target, Extent::Whole);
    }

    fn after_relocation(&mut self, from: u32, to: u32) {
        if let Some(snapshot) = self {
            snapshot.notes.relocate(from, to);
            snapshot.queue.relocate(from, to);
        }
    }

    fn retain_flushed(&mut self, db: Db, slot: Option<Slot>, tables: &mut Option<FlushedTables>) {
        let Some(snapshot) = self else { return };
        *tables = tables.take().and_then(|tables| match slot {
            Some(slot) => snapshot.retain_slot(db, slot.index(), tables),
            None => {
                snapshot.flushes.unlist(db);
                snapshot.retain_database(db, tables)
            }
        });
    }

    fn after_swap(&mut self, _: Contents<'_>, a: Db, b: Db, _: u64) {
        self.iter_mut().for_each(|snapshot| snapshot.flushes.swap(a, b));
    }
}
