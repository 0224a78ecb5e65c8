//! The observer interface. An observer keeps state that depends on a store's keys, such as WATCH versions or a snapshot.

use super::change::{Extent, Flush, Location, Outcome, Removal};
use super::contents::Contents;
use super::values::lazy_free::FlushedTables;
use crate::key::Key;
use coreslot_base::ids::Db;
use coreslot_slot::Slot;

/// Selects which changes to individual entries must be reported to an observer. Each level includes the previous one. An observer
/// may receive more than it asks for, and it always receives changes to whole slots and databases.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Interest {
    /// Changes that affect the expiry time of a part of a value, such as a hash field.
    #[default]
    ExpiringParts,
    /// All changes to hashes and JSON values. Only an `Indexer` has this level, and the higher ones include it only for that.
    Documents,
    /// The creation, replacement and removal of keys.
    Keys,
    /// All changes.
    Writes,
}

/// The entry that is changing.
#[derive(Clone, Copy)]
pub struct Target<'s> {
    pub contents: Contents<'s>,
    pub at: Location,
}

impl<'s> Target<'s> {
    pub fn key(&self) -> Key<'s> {
        Key { bytes: self.contents.key(self.at.cell), slot: self.at.slot, hash: self.at.hash }
    }
}

/// Receives the changes to a store. A rename is a removal followed by a write.
pub trait Observer {
    /// Returns which changes this observer currently needs. Call `Observers::refresh` after any operation that raises this level.
    fn interest(&self) -> Interest {
        Interest::default()
    }

    /// Called before a write to an existing entry, while the entry still has its old state.
    fn before_write(&mut self, _target: &Target<'_>, _extent: Extent<'_>) {}

    /// Called after a write, once the entry has its new state.
    fn after_write(&mut self, _target: &Target<'_>, _outcome: Outcome) {}

    /// Called before an entry is removed, while it can still be read.
    fn before_removal(&mut self, _target: &Target<'_>, _reason: Removal) {}

    /// Called when a write or defragmentation has moved an entry to another cell.
    fn after_relocation(&mut self, _from: u32, _to: u32) {}

    /// Called once per flush. The keys are not reported individually.
    fn after_flush(&mut self, _flush: Flush) {}

    /// Called with the hash tables of a flushed database or slot. An observer that still needs their entries can take the tables
    /// out of the `Option`. It must later pass them to `LazyFree` to be freed.
    fn retain_flushed(&mut self, _db: Db, _slot: Option<Slot>, _tables: &mut Option<FlushedTables>) {}

    /// Called after SWAPDB.
    fn after_swap(&mut self, _contents: Contents<'_>, _a: Db, _b: Db, _now: u64) {}

    /// Called after the store's data has been flushed and replaced with newly loaded data. `loaded` is the corresponding observer
    /// of the store into which the data was loaded.
    fn after_load(&mut self, _loaded: &mut Self) {}

    /// Called after `slot` has moved to another store. `contents` are that store's entries, and `to` is its observer.
    fn after_slot_move(&mut self, _slot: Slot, _contents: Contents<'_>, _to: &mut Self) {}
}
