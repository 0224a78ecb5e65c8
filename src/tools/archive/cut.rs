//! Verifies an AOF, and finds the points at which its replay can stop.

use super::clock::Clock;
use super::file::{DataFile, Entry};
use super::flushes::{Cut, Flushes};
use super::renames::Renames;
use super::units::{self, Unit};
use crate::base::limits::SLOTS;
use crate::data::rdb::read::Item;
use crate::slot::Slot;
use crate::slot::set::SlotSet;
use crate::tools::Result;
use crate::tools::commands::{self, Logged};
use crate::tools::progress::print;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::rc::Rc;

/// A verified AOF, without the part after the requested time.
pub struct Aof {
    pub files: Vec<DataFile>,
    /// The size of the snapshot with which the first file starts.
    pub preamble: u64,
    /// The estimated size of each slot in bytes.
    pub weights: Vec<u64>,
    pub databases: BTreeSet<u32>,
    pub clock: Clock,
    pub flushes: Flushes,
    /// Why the incomplete command at its end may be damage.
    pub damage: Option<String>,
    /// The slots that received keys through MIGRATE.
    pub migrated_by_key: SlotSet,
    /// Groups of slots that are linked by multi-key commands, as a union-find forest.
    groups: Vec<usize>,
    /// The database that the current file has selected, and the slots that are being imported.
    selected: Option<u32>,
    importing: Rc<SlotSet>,
}

impl Aof {
    /// Reads the AOF up to and including the second `until`. With `db`, flushes are undone only in that database.
    pub fn verify(mut files: Vec<DataFile>, until: Option<u64>, db: Option<u32>, renames: &Renames) -> Result<Aof> {
        let mut aof = Aof {
            files: Vec::new(),
            preamble: 0,
            weights: vec![0; SLOTS],
            databases: BTreeSet::from([0]),
            clock: Clock::new(until),
            flushes: Flushes::new(db),
            damage: None,
            migrated_by_key: SlotSet::default(),
            groups: (0..SLOTS).collect(),
            selected: None,
            importing: Rc::default(),
        };
        if files[0].starts_with_snapshot() {
            aof.preamble = aof.read_preamble(&files[0]).map_err(|error| files[0].explain(error))?;
        }
        let mut position = (0, 0);
        for (index, file) in files.iter().enumerate() {
            let is_last =
                files[index + 1..].iter().all(|later| later.size() == 0 && !file.name().ends_with(".base.aof"));
            aof.selected = None;
            aof.clock.set(None);
            let tail = units::read(file, aof.start_of(index), is_last, renames, |unit, start| {
                position = (index, start);
                aof.read_unit(unit, position)
            });
            let tail = tail.map_err(|error| file.explain(error))?;
            if let Some(damage) = tail.damage {
                aof.damage = Some(file.explain(damage));
            } else if let tail @ 1.. = tail.size {
                print(format!("warning: {}: ignoring an incomplete command in the last {tail} bytes", file.name()));
            }
            if aof.clock.has_passed() {
                break;
            }
        }
        aof.clock.check(position == (0, 0)).map_err(|error| files[position.0].explain(error))?;
        if aof.clock.has_passed() {
            files.truncate(position.0 + 1);
            files[position.0].end_at(position.1);
        }
        Ok(Aof { files, ..aof })
    }

    /// Returns the name of the last file.
    pub fn name(&self) -> &str {
        self.files[self.files.len() - 1].name()
    }

    /// Returns the cut after the last command.
    pub fn end(&self) -> Cut {
        self.cut_at((self.files.len(), 0))
    }

    fn cut_at(&self, position: (usize, u64)) -> Cut {
        Cut { position, importing: self.importing.clone(), databases: None }
    }

    /// Returns the slots that have had keys.
    pub fn used_slots(&self) -> SlotSet {
        Slot::all().filter(|slot| self.weights[slot.index()] > 0).collect()
    }

    /// Returns the byte offset of the first command in file `index`.
    pub fn start_of(&self, index: usize) -> u64 {
        if index == 0 { self.preamble } else { 0 }
    }

    /// Returns the lowest of the slots that must be replayed together with `slot`.
    pub fn group_of(&mut self, mut slot: usize) -> usize {
        while self.groups[slot] != slot {
            self.groups[slot] = self.groups[self.groups[slot]];
            slot = self.groups[slot];
        }
        slot
    }

    fn read_preamble(&mut self, file: &DataFile) -> Result<u64> {
        file.entries("verifying", |entry| {
            match entry {
                Entry::Key(key) => {
                    self.weights[Slot::of_key(key.name).index()] += key.memory();
                    self.databases.insert(key.db);
                    self.flushes.on_write(key.db, key.name);
                }
                Entry::Other(Item::Aux(name, value)) if name == b"ctime" => {
                    let created = String::from_utf8_lossy(&value).parse().unwrap_or(0);
                    self.flushes.on_snapshot(created);
                    self.clock.on_snapshot(created)?
                }
                Entry::Other(Item::Skipped(_, key, what)) => {
                    let key = key.escape_ascii();
                    return Err(format!(
                        "key \"{key}\" is {what}, which cannot be replayed: restore an RDB file instead"
                    ));
                }
                Entry::Other(_) => {}
            }
            Ok(())
        })
    }

    fn read_unit(&mut self, unit: Unit<'_>, position: (usize, u64)) -> Result<ControlFlow<()>> {
        match unit {
            Unit::Time(time) => self.clock.set(time),
            Unit::Imports("") => self.importing = Rc::default(),
            Unit::Imports(slots) => Rc::make_mut(&mut self.importing).extend(slots.parse::<SlotSet>()?.iter()),
            Unit::Commands(bytes) => {
                commands::for_each(bytes, |command| {
                    // Outside a transaction, a server selects the current database again only after a restart.
                    if command.name() == "select" && command.bytes == bytes && command.number(1) == self.selected {
                        self.clock.on_restart();
                        self.importing = Rc::default();
                    }
                    self.track_databases(&command, position);
                    self.track_slots(&command);
                    Ok(())
                })?;
                self.clock.on_command();
            }
        }
        Ok(if self.clock.has_passed() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    }

    fn track_databases(&mut self, command: &Logged<'_>, position: (usize, u64)) {
        let indexes = match command.name() {
            "select" | "swapdb" => 1..3,
            "move" => 2..3,
            "copy" => 4..6,
            _ => 0..0,
        };
        let named = Vec::from_iter(indexes.filter_map(|index| command.number(index)));
        self.databases.extend(&named);
        match (command.name(), &named[..]) {
            (name @ ("flushall" | "flushdb"), _) => {
                let db = (name == "flushdb").then_some(self.selected.unwrap_or(0));
                self.flushes.on_flush(db, self.clock.now(), self.cut_at(position));
            }
            ("select", [db]) => self.selected = Some(*db),
            ("swapdb", [one, other]) => self.flushes.on_swap(*one, *other, position),
            (_, [destination]) => self.flushes.on_write(*destination, command.bytes),
            _ => {}
        }
    }

    fn track_slots(&mut self, command: &Logged<'_>) {
        let (keys, db) = (command.keys(), self.selected.unwrap_or(0));
        keys.iter().for_each(|key| self.flushes.on_write(db, key));
        let slots = Vec::from_iter(keys.into_iter().map(Slot::of_key));
        slots.iter().for_each(|slot| self.weights[slot.index()] += (command.bytes.len() / slots.len()) as u64);
        if command.has_hidden_keys() {
            self.groups.fill(0);
            self.flushes.on_write(db, command.bytes);
        }
        if command.name() == "restore-asking" {
            self.migrated_by_key.extend(slots.iter().copied());
        }
        for pair in slots.windows(2).filter(|_| command.independent_keys().is_none()) {
            let (one, other) = (self.group_of(pair[0].index()), self.group_of(pair[1].index()));
            self.groups[one.max(other)] = one.min(other);
        }
    }
}
