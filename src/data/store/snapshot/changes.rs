//! The hooks through which a store announces changes to its snapshot.

use super::{Extent, Snapshot, Store};
use crate::base::ids::Db;
use crate::base::simulation::RarePath;
use crate::data::key::Key;
use std::ops::Range;

/// An entry up to this size is serialized for any change, because a note about it would not be smaller.
const SMALL_ENTRY: usize = 128;

impl Snapshot {
    /// Returns whether the entry in `cell` has yet to be captured.
    fn needs(&self, db: Db, slot: usize, cell: u32) -> bool {
        !self.is_passed(self.emptied.original(db), slot) && !self.notes.is_done(cell)
    }

    fn preserve(&mut self, store: &Store, db: Db, slot: usize, cell: u32, extent: Extent) {
        if self.needs(db, slot, cell) {
            RarePath::SnapshotPreservedValue.reached();
            self.capture(store, self.emptied.original(db), cell);
            self.notes.set_done(cell, true);
        }
        self.queue.record_change(cell, extent);
    }
}

impl Store {
    fn with_snapshot<T>(&mut self, work: impl FnOnce(&mut Snapshot, &Store) -> T) -> Option<T> {
        let mut snapshot = self.snapshot.take()?;
        let result = work(&mut snapshot, self);
        self.snapshot = Some(snapshot);
        Some(result)
    }

    /// Must precede a change of the value of `key`.
    #[cold]
    pub(in crate::data::store) fn before_change(&mut self, db: Db, key: &Key<'_>, extent: Extent) {
        self.with_snapshot(|snapshot, store| {
            store.locate(db, key).map(|(_, cell)| snapshot.preserve(store, db, key.slot.index(), cell, extent))
        });
    }

    /// Must precede the deletion of an entry.
    #[cold]
    pub(in crate::data::store) fn before_unlink(&mut self, db: Db, slot: usize, cell: u32) {
        self.with_snapshot(|snapshot, store| snapshot.preserve(store, db, slot, cell, Extent::Whole));
    }

    /// Must precede a change of an entry's expiry time alone.
    #[cold]
    pub(in crate::data::store) fn before_expiry_change(&mut self, db: Db, slot: usize, cell: u32) {
        self.with_snapshot(|snapshot, store| {
            let handle = store.handle(cell);
            if store.memory_usage(handle) <= SMALL_ENTRY {
                snapshot.preserve(store, db, slot, cell, Extent::Part);
            } else if snapshot.needs(db, slot, cell) {
                snapshot.notes.save_expiry(cell, store.deadline(handle));
            }
        });
    }

    /// Must precede an edit of `ranges` of a string. If it returns true, [`after_patch`](Self::after_patch) must follow the edit.
    #[cold]
    pub(in crate::data::store) fn before_patch(
        &mut self,
        db: Db,
        key: &Key<'_>,
        ranges: &[Range<usize>],
        now: u64,
    ) -> bool {
        let Some((_, cell)) = self.locate_live(db, key, now) else {
            // An expired key that is retained is about to be replaced.
            self.before_change(db, key, Extent::Whole);
            return false;
        };
        let (handle, slot) = (self.handle(cell), key.slot.index());
        let is_released = self.with_snapshot(|snapshot, store| {
            let is_needed = snapshot.needs(db, slot, cell);
            let is_saved = store.share_string(handle).is_some_and(|string| match is_needed {
                true => snapshot.notes.save_ranges(cell, store.deadline(handle), &string, ranges),
                false => snapshot.queue.begin_edit(&string, ranges),
            });
            if !is_saved {
                snapshot.preserve(store, db, slot, cell, Extent::Part);
            }
            is_saved && !is_needed
        });
        is_released == Some(true)
    }

    #[cold]
    pub(in crate::data::store) fn after_patch(&mut self, db: Db, key: &Key<'_>) {
        let string = self.locate(db, key).and_then(|(_, cell)| self.share_string(self.handle(cell)));
        self.with_snapshot(|snapshot, _| snapshot.queue.end_edit(string.expect("an edit keeps a long string")));
    }

    /// Must follow the creation of an entry.
    #[inline]
    pub(in crate::data::store) fn after_create(&mut self, cell: u32) {
        self.snapshot.iter_mut().for_each(|snapshot| snapshot.notes.set_done(cell, true));
    }

    /// Must follow the move of an entry to another cell.
    #[inline]
    pub(in crate::data::store) fn after_relocate(&mut self, from: u32, to: u32) {
        self.snapshot.iter_mut().for_each(|snapshot| snapshot.notes.relocate(from, to));
    }
}
