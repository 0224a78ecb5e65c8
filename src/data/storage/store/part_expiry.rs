//! An index for active expiry. It lists the keys whose values have expiring parts, such as hash fields with a TTL. Each index
//! covers one value type.
//!
//! **Invariant:** the [`Name`] of each such key has a check scheduled for no later than the earliest expiry time of its parts. Keys
//! that share a name share that check. The keys of a flushed slot stay in the index until `sweep` finds them.

use super::change::{Extent, Flush, Outcome, Removal};
use super::contents::Contents;
use super::names::{Name, Names};
use super::observer::{Observer, Target};
use crate::key::KeyHasher;
use crate::types::value::Kind;
use coreslot_base::heap::{Defrag, Relocator};
use coreslot_base::ids::Db;
use coreslot_slot::Slot;
use std::collections::BTreeMap;

/// The approximate number of key names that one call to `free_some` frees.
const FREED_PER_STEP: usize = 256;

/// The keys of type `kind` that have expiring parts, each with the time of its next expiry check.
pub struct PartExpiry {
    kind: Kind,
    hasher: KeyHasher,
    /// The index of each database. An index is removed from the map when it becomes empty.
    databases: BTreeMap<Db, Names>,
    bytes: usize,
    /// The indexes of flushed databases, which are freed in steps.
    discarded: Vec<Names>,
}

impl PartExpiry {
    pub fn new(kind: Kind, hasher: KeyHasher) -> PartExpiry {
        PartExpiry { kind, hasher, databases: BTreeMap::new(), bytes: 0, discarded: Vec::new() }
    }

    /// Returns the heap usage in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the databases that have indexed keys.
    pub fn databases(&self) -> Vec<Db> {
        self.databases.keys().copied().collect()
    }

    pub fn count(&self, db: Db) -> usize {
        self.databases.get(&db).map_or(0, Names::count)
    }

    pub fn time_of(&self, db: Db, key: Name) -> Option<u64> {
        self.databases.get(&db)?.time_of(key)
    }

    /// Returns a key whose check is due.
    pub fn due(&self, db: Db, now: u64) -> Option<Name> {
        self.databases.get(&db)?.due(now)
    }

    /// Returns the next batch of a repeating scan over the indexed keys, so that the caller can remove those that no longer
    /// exist.
    pub fn sweep(&mut self, db: Db) -> Vec<Name> {
        self.databases.get_mut(&db).map(Names::sweep).unwrap_or_default()
    }

    /// Sets the time of a key's next check, or removes the key from the index if `time` is `None`.
    pub fn schedule(&mut self, db: Db, key: Name, time: Option<u64>) {
        if time.is_none() && !self.databases.contains_key(&db) {
            return;
        }
        let names = self.databases.entry(db).or_insert_with(|| Names::new(self.hasher));
        self.bytes -= names.bytes();
        names.set(key, time);
        self.bytes += names.bytes();
        if names.is_empty() {
            self.databases.remove(&db);
        }
        debug_assert!(self.bytes == 0 || !self.databases.is_empty());
    }

    /// Defragments part number `part` of a database's index. Returns whether more parts follow.
    pub fn defrag(&mut self, db: Db, part: usize, relocator: &mut Relocator) -> bool {
        self.databases.get_mut(&db).is_some_and(|names| names.defrag(part, relocator))
    }

    /// Frees part of the discarded indexes. Returns false if there was nothing to free.
    pub fn free_some(&mut self) -> bool {
        self.discarded.pop_if(|names| !names.release(FREED_PER_STEP)).is_some() || !self.discarded.is_empty()
    }

    /// Indexes the entry in `cell`, whose next part expires at `time`, or drops it. If a check of its name is already scheduled for an
    /// earlier time, that time is kept: rescheduling on every write would cost more than one premature check.
    fn update(&mut self, contents: Contents<'_>, db: Db, key: Name, cell: u32, time: Option<u64>) {
        let Some(scheduled) = self.time_of(db, key) else {
            if time.is_some() {
                self.schedule(db, key, time);
            }
            return;
        };
        let mut keys = usize::from(time.is_some());
        contents.visit_named(db, key, |other| other != cell && contents.kind(other) == self.kind, |_, _| keys += 1);
        if keys == 0 || time.is_some_and(|time| time < scheduled) {
            self.schedule(db, key, time);
        }
        if let Some(names) = self.databases.get_mut(&db) {
            names.set_keys(key, keys);
        }
    }

    #[inline]
    fn remove(&mut self, target: &Target<'_>) {
        if !self.databases.is_empty() && target.contents.kind(target.at.cell) == self.kind {
            self.update(target.contents, target.at.db, Name::of(&target.key()), target.at.cell, None);
        }
    }
}

impl Observer for PartExpiry {
    fn before_write(&mut self, target: &Target<'_>, extent: Extent<'_>) {
        if matches!(extent, Extent::Whole) {
            self.remove(target);
        }
    }

    fn after_write(&mut self, target: &Target<'_>, _: Outcome) {
        if target.contents.kind(target.at.cell) == self.kind {
            let time = target.contents.next_expiry(target.at.cell);
            self.update(target.contents, target.at.db, Name::of(&target.key()), target.at.cell, time);
        }
    }

    fn before_removal(&mut self, target: &Target<'_>, _: Removal) {
        self.remove(target);
    }

    fn after_flush(&mut self, flush: Flush) {
        for (_, names) in self.databases.extract_if(.., |db, _| flush.covers(*db)) {
            self.bytes -= names.bytes();
            self.discarded.push(names);
        }
    }

    fn after_swap(&mut self, _: Contents<'_>, a: Db, b: Db, _: u64) {
        let swapped = [(a, b), (b, a)].map(|(from, to)| self.databases.remove(&from).map(|names| (to, names)));
        self.databases.extend(swapped.into_iter().flatten());
    }

    fn after_load(&mut self, loaded: &mut Self) {
        debug_assert!(self.databases.is_empty(), "a flush precedes a load");
        (self.databases, self.bytes) = (std::mem::take(&mut loaded.databases), std::mem::take(&mut loaded.bytes));
    }

    fn after_slot_move(&mut self, slot: Slot, contents: Contents<'_>, to: &mut Self) {
        let kind = self.kind;
        for db in self.databases() {
            for cell in contents.cells(db, slot).filter(|cell| contents.kind(*cell) == kind) {
                let key = Name::of(&self.hasher.key(contents.key(cell)));
                self.schedule(db, key, None);
                to.update(contents, db, key, cell, contents.next_expiry(cell));
            }
        }
    }
}
