//! What a snapshot has still to write of databases and slots that were emptied meanwhile. Their entries stay where they are
//! until it has come past them, and are freed then.

use crate::base::ids::Db;
use crate::data::store::table::SlotTable;
use crate::data::store::values::lazy_free::Doomed;
use std::collections::BTreeSet;

/// Which databases and slots have only keys that are younger than the snapshot, and what it keeps of the older ones.
pub struct Emptied {
    /// For each database the number that it had when the snapshot began, and the other way round.
    original: Vec<Db>,
    current: Vec<Db>,
    /// Databases, by their first numbers, and slots that were emptied.
    databases: BTreeSet<Db>,
    slots: BTreeSet<(Db, usize)>,
    /// What is to be written of them.
    pub kept: Vec<Kept>,
}

/// Tables that were taken out of a database.
pub struct Kept {
    doomed: Doomed,
    /// The database's first number.
    pub db: Db,
    /// The first slot that was not written when they were taken out, and those behind it that have nothing to write.
    first: usize,
    younger: BTreeSet<usize>,
    /// How far writing has come: table, line, and place in that.
    table: usize,
    line: usize,
    place: usize,
}

impl Emptied {
    /// Of a snapshot that begins, of so many databases.
    pub fn new(databases: usize) -> Emptied {
        Emptied {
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

    /// Returns the number that the database with this first number has now.
    pub fn current(&self, original: Db) -> Db {
        self.current[original.index()]
    }

    /// Returns whether all keys of this slot are younger than the snapshot. The database is given by its first number.
    pub fn is_younger(&self, db: Db, slot: usize) -> bool {
        self.databases.contains(&db) || self.slots.contains(&(db, slot))
    }

    /// Returns whether all keys of this database are.
    pub fn is_younger_database(&self, db: Db) -> bool {
        self.databases.contains(&db)
    }

    /// Notes that two databases have changed places.
    pub fn swap(&mut self, a: Db, b: Db) {
        self.original.swap(a.index(), b.index());
        self.current[self.original[a.index()].index()] = a;
        self.current[self.original[b.index()].index()] = b;
        self.kept.iter_mut().for_each(|kept| kept.doomed.swap(a, b));
    }

    /// Notes that database `db` has lost its list of volatile keys.
    pub fn unlist(&mut self, db: Db) {
        self.kept.iter_mut().for_each(|kept| kept.doomed.unlist(db));
    }

    /// Keeps the tables of database `db`, by its first number, of which all slots before `first` are written.
    pub fn keep_database(&mut self, db: Db, first: usize, doomed: Doomed) {
        let younger = self.slots.range((db, first)..(db.next(), 0)).map(|(_, slot)| *slot).collect();
        self.databases.insert(db);
        self.kept.push(Kept { doomed, db, first, younger, table: 0, line: 0, place: 0 });
    }

    /// Keeps the tables of a slot.
    pub fn keep_slot(&mut self, db: Db, slot: usize, doomed: Doomed) {
        self.slots.insert((db, slot));
        self.kept.push(Kept { doomed, db, first: slot, younger: BTreeSet::new(), table: 0, line: 0, place: 0 });
    }
}

impl Kept {
    /// Returns the next entry that may have to be written.
    pub fn next(&mut self, memory: &[u8]) -> Option<u32> {
        while let Some(table) = self.doomed.tables().get(self.table) {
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

    /// Returns whether the entries of a slot are to be written.
    pub fn wants(&self, slot: usize) -> bool {
        slot >= self.first && !self.younger.contains(&slot)
    }

    /// Gives up what was kept, to be freed.
    pub fn release(self) -> Doomed {
        self.doomed
    }
}

/// The entry with this number in a line.
fn entry(table: &SlotTable, memory: &[u8], line: usize, number: usize) -> Option<u32> {
    table.in_line(memory, line).nth(number).map(|(_, handle)| handle)
}
