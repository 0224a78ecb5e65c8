//! Verifies an AOF, and finds the point at which to stop replaying it.

use super::file::{DataFile, Entry, Unit};
use crate::base::limits::SLOTS;
use crate::data::rdb::read::Item;
use crate::slot::Slot;
use crate::tools::progress::{print, time};
use crate::tools::{Result, commands};
use std::collections::VecDeque;
use std::ops::ControlFlow;

/// The point at which replay stops.
#[derive(Clone, Copy)]
pub struct Stop {
    /// Stop before the first command whose timestamp is later than this, in Unix seconds.
    pub until: Option<u64>,
    /// Stop before the Nth FLUSHALL or FLUSHDB from the end. 1 is the last one.
    pub before_flush: Option<usize>,
}

/// An index into the AOF's files, and a byte offset in that file.
type Position = (usize, u64);

/// A verified AOF, limited to the part that will be replayed.
pub struct Aof {
    pub files: Vec<DataFile>,
    /// The size of the snapshot with which the first file starts.
    pub preamble: u64,
    /// The estimated size of each slot in bytes.
    pub weights: Vec<u64>,
    pub databases: u32,
    pub stops_at_flush: bool,
    /// Groups of slots that are linked by multi-key commands, as a union-find forest.
    groups: Vec<usize>,
}

/// The state of the search for the stop position.
struct Search {
    stop: Stop,
    /// The time of the last command, if that is known.
    time: Option<u64>,
    has_commands: bool,
    /// The positions and descriptions of the most recent flushes, newest first.
    flushes: VecDeque<(Position, String)>,
    flush_count: usize,
    end: Option<Position>,
}

impl Search {
    /// Returns whether a command or transaction is later than the stop time.
    fn is_late(&mut self, unit: &Unit<'_>) -> Result<bool> {
        let is_late = self.stop.until.zip(unit.time).is_some_and(|(until, time)| time > until);
        if is_late && self.time.is_none() && self.has_commands {
            return Err(format!("its timestamps start only at {}: choose a later time", time(unit.time.unwrap_or(0))));
        }
        (self.time, self.has_commands) = (unit.time.or(self.time), true);
        Ok(is_late)
    }

    fn record_flush(&mut self, position: Position, command: &str) {
        let when = self.time.map(|seconds| format!(" of {}", time(seconds))).unwrap_or_default();
        self.flushes.push_front((position, format!("{}{when}", command.to_uppercase())));
        self.flushes.truncate(self.stop.before_flush.unwrap_or(0));
        self.flush_count += 1;
    }
}

impl Aof {
    pub fn verify(mut files: Vec<DataFile>, stop: Stop) -> Result<Aof> {
        let (weights, groups) = (vec![0; SLOTS], (0..SLOTS).collect());
        let mut aof = Aof { files: Vec::new(), preamble: 0, weights, databases: 1, stops_at_flush: false, groups };
        let mut search =
            Search { stop, time: None, has_commands: false, flushes: VecDeque::new(), flush_count: 0, end: None };
        if files[0].starts_with_snapshot() {
            aof.preamble = aof.read_preamble(&files[0], stop).map_err(|error| files[0].explain(error))?;
        }
        for (index, file) in files.iter().enumerate() {
            let is_last =
                files[index + 1..].iter().all(|later| later.size() == 0 && !file.name().ends_with(".base.aof"));
            let tail = file.units(aof.start_of(index), is_last, |unit| aof.read_unit(&unit, index, &mut search));
            if let tail @ 1.. = tail.map_err(|error| file.explain(error))? {
                print(format!("warning: {}: ignoring an incomplete command in the last {tail} bytes", file.name()));
            }
            if search.end.is_some() {
                break;
            }
        }
        let last = &files[files.len() - 1];
        if stop.until.is_some() && search.has_commands && search.time.is_none() {
            return Err(last.explain("--until needs an AOF that was written with aof-timestamp-enabled yes"));
        }
        if search.end == Some((0, 0)) {
            return Err(last.explain(too_late(search.time.unwrap_or(0))));
        }
        match stop.before_flush.map(|number| (number, search.flushes.get(number - 1))) {
            None => {}
            Some((_, None)) if search.flush_count == 0 => {}
            Some((_, None)) => return Err(last.explain(format!("use --before-flush={} or less", search.flush_count))),
            Some((number, Some((position, flush)))) => {
                print(last.explain(format!("stopping before the {flush}")));
                if search.flush_count > number {
                    print(format!("warning: it follows another flush, which --before-flush={} undoes", number + 1));
                }
                (search.end, aof.stops_at_flush) = (Some(*position), true);
            }
        }
        if let Some((index, position)) = search.end {
            files.truncate(index + 1);
            files[index].end_at(position);
        }
        Ok(Aof { files, ..aof })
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

    fn read_preamble(&mut self, file: &DataFile, stop: Stop) -> Result<u64> {
        file.entries("verifying", |entry| {
            match entry {
                Entry::Key(key) => {
                    self.weights[Slot::of_key(key.name).index()] += key.memory();
                    self.use_database(key.db);
                }
                Entry::Other(Item::Aux(name, value)) if name == b"ctime" => {
                    let written = String::from_utf8_lossy(&value).parse().unwrap_or(0);
                    if stop.until.is_some_and(|until| written > until) {
                        return Err(too_late(written));
                    }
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

    fn use_database(&mut self, db: u32) {
        self.databases = self.databases.max(db.saturating_add(1));
    }

    fn read_unit(&mut self, unit: &Unit<'_>, file: usize, search: &mut Search) -> Result<ControlFlow<()>> {
        if search.is_late(unit)? {
            search.end = Some((file, unit.start));
            return Ok(ControlFlow::Break(()));
        }
        commands::for_each(unit.bytes, |command| {
            let databases = match command.name() {
                name @ ("flushall" | "flushdb") => {
                    search.record_flush((file, unit.start), name);
                    0..0
                }
                "select" | "swapdb" => 1..3,
                "move" => 2..3,
                "copy" => 4..6,
                _ => 0..0,
            };
            databases.filter_map(|index| command.number(index)).for_each(|db| self.use_database(db));
            let slots = Vec::from_iter(command.keys().into_iter().map(|key| Slot::of_key(key).index()));
            slots.iter().for_each(|slot| self.weights[*slot] += (command.bytes.len() / slots.len()) as u64);
            if command.has_hidden_keys() {
                self.groups.fill(0);
            }
            for pair in slots.windows(2).filter(|_| command.independent_keys().is_none()) {
                let (one, other) = (self.group_of(pair[0]), self.group_of(pair[1]));
                self.groups[one.max(other)] = one.min(other);
            }
            Ok(())
        })?;
        Ok(ControlFlow::Continue(()))
    }
}

fn too_late(start: u64) -> String {
    format!("the AOF was last rewritten at {}: choose a later time, or use an older copy", time(start))
}
