//! Databases and slots that were flushed during a snapshot. Their entries stay in the arena until the snapshot has written them.

use crate::store::contents::Contents;
use crate::store::table::SlotTable;
use crate::store::values::lazy_free::FlushedTables;
use coreslot_base::ids::Db;
use std::collections::BTreeSet;

/// The databases and slots flushed since the snapshot began, and their retained tables.
pub struct Flushes {
    /// Maps each database's current number to its original number at the start of the snapshot. SWAPDB makes the two differ.
    /// `current` is the inverse.
    original: Vec<Db>,
    current: Vec<Db>,
    /// The flushed databases and slots, by original database number.
    databases: BTreeSet<Db>,
    slots: BTreeSet<(Db, usize)>,
    /// The flushed tables that the snapshot has yet to write.
    pub kept: Vec<Kept>,
}

/// Tables detached by a flush.
pub struct Kept {
    flushed: FlushedTables,
    /// The database's original number.
    pub db: Db,
    /// The first slot that the snapshot had not finished writing at the time of the flush.
    first: usize,
    /// Slots to skip. They had already been flushed once since the snapshot began, so their keys are newer than the snapshot.
    skipped_slots: BTreeSet<usize>,
    /// The next entry to write, and the next to measure.
    written: Position,
    measured: Position,
}

/// A table, a line (bucket) in it, and an index among the line's entries.
#[derive(Default)]
struct Position {
    table: usize,
    line: usize,
    place: usize,
}

impl Flushes {
    /// Creates the initial state for a store with `databases` databases.
    pub fn new(databases: usize) -> Flushes {
        Flushes {
            original: Db::all(databases).collect(),
            current: Db::all(databases).collect(),
            databases: BTreeSet::new(),
            slots: BTreeSet::new(),
            kept: Vec::new(),
        }
    }

    /// Returns the number that database `db` had when the snapshot began.
    pub fn original(&self, db: Db) -> Db {
        self.original[db.index()]
    }

    /// Maps an original database number to the current one.
    pub fn current(&self, original: Db) -> Db {
        self.current[original.index()]
    }

    /// Returns whether a slot was flushed, so that all its keys are newer than the snapshot. `db` is the database's original
    /// number.
    pub fn was_flushed(&self, db: Db, slot: usize) -> bool {
        self.databases.contains(&db) || self.slots.contains(&(db, slot))
    }

    /// Returns whether a database was flushed, so that all its keys are newer than the snapshot.
    pub fn was_database_flushed(&self, db: Db) -> bool {
        self.databases.contains(&db)
    }

    /// Records that two databases were swapped.
    pub fn swap(&mut self, a: Db, b: Db) {
        self.original.swap(a.index(), b.index());
        self.current[self.original[a.index()].index()] = a;
        self.current[self.original[b.index()].index()] = b;
        self.kept.iter_mut().for_each(|kept| kept.flushed.swap(a, b));
    }

    /// Records that the expiry index of `db` was dropped, so that freeing the retained entries does not try to remove them from
    /// it. `db` is the database's current number.
    pub fn unlist(&mut self, db: Db) {
        self.kept.iter_mut().for_each(|kept| kept.flushed.unlist(db));
    }

    /// Retains the tables of the database with the original number `db`. Slots before `first` are already written.
    pub fn keep_database(&mut self, db: Db, first: usize, flushed: FlushedTables) {
        let skipped_slots = self.slots.range((db, first)..(db.next(), 0)).map(|(_, slot)| *slot).collect();
        self.databases.insert(db);
        self.kept.push(Kept {
            flushed,
            db,
            first,
            skipped_slots,
            written: Position::default(),
            measured: Position::default(),
        });
    }

    /// Retains the tables of a flushed slot. `db` is the database's original number.
    pub fn keep_slot(&mut self, db: Db, slot: usize, flushed: FlushedTables) {
        self.slots.insert((db, slot));
        self.kept.push(Kept {
            flushed,
            db,
            first: slot,
            skipped_slots: BTreeSet::new(),
            written: Position::default(),
            measured: Position::default(),
        });
    }
}

impl Position {
    fn next(&mut self, tables: &[SlotTable], memory: &[u8]) -> Option<u32> {
        while let Some(table) = tables.get(self.table) {
            while self.line < table.lines() {
                let found = entry(table, memory, self.line, self.place);
                self.place += 1;
                if found.is_some() {
                    return found;
                }
                (self.line, self.place) = (self.line + 1, 0);
            }
            (self.table, self.line) = (self.table + 1, 0);
        }
        None
    }
}

impl Kept {
    /// Returns the next entry that may have to be written.
    pub fn next(&mut self, memory: &[u8]) -> Option<u32> {
        self.written.next(self.flushed.tables(), memory)
    }

    /// Returns the size of up to `count` more entries, which the store no longer counts from now on.
    pub fn measure(&mut self, contents: Contents<'_>, count: usize) -> Option<usize> {
        let cells = std::iter::from_fn(|| self.measured.next(self.flushed.tables(), contents.arena.memory()));
        let bytes = cells.take(count).map(|cell| contents.memory_usage(cell)).reduce(usize::saturating_add)?;
        self.flushed.add_uncounted(bytes);
        Some(bytes)
    }

    /// Returns whether the entries of a slot are to be written.
    pub fn wants(&self, slot: usize) -> bool {
        slot >= self.first && !self.skipped_slots.contains(&slot)
    }

    /// Returns the retained tables for freeing.
    pub fn release(self) -> FlushedTables {
        self.flushed
    }
}

/// Returns the nth entry of a line.
fn entry(table: &SlotTable, memory: &[u8], line: usize, number: usize) -> Option<u32> {
    table.in_line(memory, line).nth(number).map(|(_, handle)| handle)
}
