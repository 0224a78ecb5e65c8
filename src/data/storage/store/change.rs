//! Descriptions of changes to a store, for its [observers](super::observer).

use crate::key::Key;
use coreslot_base::ids::Db;
use coreslot_slot::Slot;
use std::ops::Range;

/// The address of an entry: its database, its table and its cell.
#[derive(Clone, Copy)]
pub struct Location {
    pub db: Db,
    pub slot: Slot,
    pub hash: u64,
    pub cell: u32,
}

impl Location {
    #[inline(always)]
    pub fn new(db: Db, key: &Key<'_>, cell: u32) -> Location {
        Location { db, slot: key.slot, hash: key.hash, cell }
    }
}

/// How much of an entry a write may change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Extent<'a> {
    /// Only the expiry time.
    Expiry,
    /// Only these ranges of a string, which may grow.
    Ranges(&'a [Range<usize>]),
    /// Any part of the value, in place.
    Part,
    /// The value is replaced.
    Whole,
}

/// The result of a write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The key is new.
    Created,
    /// The key has a new value, possibly of another type.
    Replaced,
    /// The value or the expiry time has changed, and the type has not.
    Modified,
    /// The write changed nothing that WATCH treats as a modification.
    Unchanged,
}

impl Outcome {
    /// Returns the outcome of an edit in place.
    #[inline(always)]
    pub fn of_edit(is_changed: bool) -> Outcome {
        if is_changed { Outcome::Modified } else { Outcome::Unchanged }
    }
}

/// The reason that a key is removed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Removal {
    /// A command deletes, renames or moves it.
    Deleted,
    /// A command deletes a key that has expired but is still stored, as happens on a replica.
    DeletedAfterExpiry,
    Expired,
    Evicted,
}

/// The keys that a flush removes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Flush {
    All,
    Database(Db),
    /// The keys of one non-empty slot, in all databases.
    Slot(Slot),
}

impl Flush {
    /// Returns whether the flush removes the whole database `db`.
    pub fn covers(self, db: Db) -> bool {
        self == Flush::All || self == Flush::Database(db)
    }
}
