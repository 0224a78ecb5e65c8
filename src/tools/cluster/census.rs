//! Verifies snapshots and checks that a cluster can hold their keys, before anything is written.

pub mod formats;

use super::capacity::{data_size, memory_shortfall};
use super::mark::Mark;
use super::member::Request;
use super::router::{Batch, Router};
use super::{Result, option, switch};
use crate::base::glob::{self, Case};
use crate::base::limits::SLOTS;
use crate::base::lock::lock;
use crate::data::plane::catalogue::search_commands;
use crate::data::rdb::keyless::Record;
use crate::data::rdb::read::Item;
use crate::node::simple_client::Reply;
use crate::slot::Slot;
use crate::slot::set::SlotSet;
use crate::tools::archive::file::{DataFile, Entry, Key};
use crate::tools::progress::{in_parallel, print, size, unix_ms};
use clap::{Arg, ArgMatches, value_parser};
use formats::{Samples, longest_argument};
use std::collections::BTreeSet;
use std::sync::Mutex;

/// Which keys are copied, and into which databases.
#[derive(Clone, Default)]
pub struct Selection {
    pub slots: Option<SlotSet>,
    pub patterns: Vec<Vec<u8>>,
    /// If set, only this database is copied, into database 0.
    pub db: Option<u32>,
    pub skips_unsupported: bool,
}

/// A snapshot's function libraries, search indexes, slots and counts of omitted keys.
#[derive(Default)]
pub struct Extras {
    libraries: BTreeSet<Vec<u8>>,
    /// The commands that create the indexes and aliases.
    definitions: BTreeSet<Request>,
    /// Why further indexes cannot be restored.
    unsupported_indexes: BTreeSet<String>,
    /// The number of keys omitted for each of the [`REASONS`].
    omitted: [u64; 4],
    /// The slots that have keys, selected or not.
    populated: SlotSet,
}

const REASONS: [&str; 4] =
    ["have expired", "are not selected", "have unsupported types", "belong to an unfinished slot import"];

impl Selection {
    pub fn arguments() -> [Arg; 2] {
        [
            option("db", "NUMBER", "Copy only this database, into database 0").value_parser(value_parser!(u32)),
            switch("skip-unsupported", "Skip keys of unsupported types, instead of failing"),
        ]
    }

    pub fn from_options(options: &ArgMatches) -> Selection {
        let (db, skips_unsupported) = (options.get_one("db").copied(), options.get_flag("skip-unsupported"));
        Selection { db, skips_unsupported, ..Selection::default() }
    }

    /// Maps a source database to its target database, or to `None` if it is not selected.
    pub fn target_db(&self, db: u32) -> Option<u32> {
        self.db.map_or(Some(db), |only| (db == only).then_some(0))
    }

    /// Handles an unsupported key: returns an error unless --skip-unsupported is set. `what` describes the key's type for the
    /// message.
    pub fn skip(&self, db: u32, key: &[u8], what: &str) -> Result {
        let (key, remedy) = (key.escape_ascii(), "delete it, or skip such keys with --skip-unsupported");
        if self.skips_unsupported { Ok(()) } else { Err(format!("key \"{key}\" in database {db} is {what}: {remedy}")) }
    }

    fn select(&self, db: u32, key: &[u8], slot: Slot) -> Option<u32> {
        let matches =
            self.patterns.is_empty() || self.patterns.iter().any(|it| glob::matches(it, key, Case::Sensitive));
        self.target_db(db).filter(|_| matches && self.slots.as_ref().is_none_or(|slots| slots.has(slot)))
    }

    /// Calls `visit` with each selected key of a snapshot. The key's `db` is set to its target database.
    pub fn read(
        &self,
        file: &DataFile,
        activity: &str,
        mut visit: impl FnMut(Key<'_>, Slot) -> Result,
    ) -> Result<Extras> {
        let (mut extras, mut importing, now) = (Extras::default(), SlotSet::default(), unix_ms());
        let result = file.packed_entries(activity, |entry| {
            let [expired, unselected, unsupported, incomplete] = &mut extras.omitted;
            match entry {
                Entry::Key(key) => {
                    let slot = Slot::of_key(key.name);
                    extras.populated.insert(slot);
                    match self.select(key.db, key.name, slot) {
                        None => *unselected += 1,
                        Some(_) if importing.has(slot) => *incomplete += 1,
                        Some(_) if key.is_expired(now) => *expired += 1,
                        Some(db) => visit(Key { db, ..key }, slot)?,
                    }
                }
                Entry::Other(Item::Skipped(db, key, what)) => match self.select(db.0, &key, Slot::of_key(&key)) {
                    None => *unselected += 1,
                    Some(_) => self.skip(db.0, &key, &what).map(|()| *unsupported += 1)?,
                },
                Entry::Other(Item::Function(code)) => _ = extras.libraries.insert(code),
                Entry::Other(Item::Aux(name, slots)) if name == b"slot-imports" => {
                    importing = String::from_utf8_lossy(&slots).parse()?
                }
                Entry::Other(Item::Aux(name, value)) if self.target_db(0).is_some() => {
                    for command in Record::of_aux(&name, &value).into_iter().flat_map(search_commands) {
                        match command {
                            Ok(command) => extras.definitions.insert(command),
                            Err(error) => extras.unsupported_indexes.insert(error.to_string()),
                        };
                    }
                }
                Entry::Other(_) => {}
            }
            Ok(())
        });
        result.map(|()| extras).map_err(|error| file.explain(error))
    }
}

/// A summary of the contents of verified snapshots.
pub struct Census {
    keys: u64,
    /// The estimated memory usage of each slot, in bytes.
    bytes: Vec<u64>,
    databases: BTreeSet<u32>,
    /// Whether any slot has keys in more than one snapshot.
    overlaps: bool,
    /// For each snapshot, the slots that have keys.
    populated: Vec<SlotSet>,
    samples: Samples,
    /// The estimated size of the largest key.
    largest: u64,
    extras: Extras,
}

impl Census {
    fn new() -> Census {
        Census {
            keys: 0,
            bytes: vec![0; SLOTS],
            databases: BTreeSet::new(),
            overlaps: false,
            populated: Vec::new(),
            samples: Samples::default(),
            largest: 0,
            extras: Extras::default(),
        }
    }

    /// Reads the snapshots, and prints a summary.
    pub fn take(files: &[DataFile], selection: &Selection) -> Result<Census> {
        let total = Mutex::new(Census::new());
        let populated = in_parallel(files, |file| {
            let (mut own, mut db) = (Census::new(), None);
            own.extras = selection.read(file, "verifying", |key, slot| {
                let size = key.memory();
                (own.keys, own.largest) = (own.keys + 1, own.largest.max(size));
                own.bytes[slot.index()] += size;
                own.samples.add(key, size);
                own.databases.extend((db.replace(key.db) != Some(key.db)).then_some(key.db));
                Ok(())
            })?;
            let populated = own.extras.populated.clone();
            lock(&total).add(own);
            Ok(populated)
        })?;
        let total = std::mem::replace(&mut *lock(&total), Census::new());
        let (bytes, libraries) = (size(total.bytes.iter().sum()), total.extras.libraries.len());
        print(format!("the source is intact: {} keys, about {bytes}, and {libraries} function libraries", total.keys));
        for (count, reason) in total.extras.omitted.into_iter().zip(REASONS).filter(|(count, _)| *count > 0) {
            print(format!("skipping {count} keys that {reason}"));
        }
        Ok(Census { populated, ..total })
    }

    fn add(&mut self, mut other: Census) {
        (self.keys, self.largest) = (self.keys + other.keys, self.largest.max(other.largest));
        self.samples.merge(other.samples);
        for (bytes, more) in self.bytes.iter_mut().zip(other.bytes) {
            self.overlaps |= *bytes > 0 && more > 0;
            *bytes += more;
        }
        self.databases.append(&mut other.databases);
        self.extras.libraries.append(&mut other.extras.libraries);
        self.extras.definitions.append(&mut other.extras.definitions);
        self.extras.unsupported_indexes.append(&mut other.extras.unsupported_indexes);
        self.extras.omitted.iter_mut().zip(other.extras.omitted).for_each(|(count, more)| *count += more);
    }

    pub fn keys(&self) -> u64 {
        self.keys
    }

    pub fn overlaps(&self) -> bool {
        self.overlaps
    }

    pub fn populated(&self) -> &[SlotSet] {
        &self.populated
    }

    /// Returns why primaries would reject some of the keys. Fails if a value is too long to send.
    pub fn rejections(&self, files: &[DataFile], selection: &Selection, target: &Router) -> Result<Vec<String>> {
        let used = |slots: SlotSet| slots.iter().find(|slot| self.bytes[slot.index()] > 0);
        let nodes = Vec::from_iter(target.shards().filter_map(|(node, slots)| Some((node, used(slots)?))));
        let limits = in_parallel(&nodes, |(node, _)| {
            Ok(node
                .setting("proto-max-bulk-len")
                .and_then(|limit| limit.parse::<u64>().ok())
                .map(|it| (it, node.to_string())))
        })?;
        // A serialized value can be larger than its estimate, so measure all that come close.
        if let Some((limit, node)) = limits.into_iter().flatten().min().filter(|(limit, _)| self.largest > limit / 4) {
            let measure = |key: Key<'_>, _: Slot| match if key.memory() > limit / 4 {
                longest_argument(key)? as u64
            } else {
                0
            } {
                length if length <= limit => Ok(()),
                length => Err(format!(
                    "key \"{}\" needs a proto-max-bulk-len of {length}, but {node} has {limit}: raise it",
                    key.name.escape_ascii()
                )),
            };
            in_parallel(files, |file| selection.read(file, "measuring", measure).map(drop))?;
        }
        let for_valkey = target.primaries()[0].info()?.is_valkey();
        Ok(in_parallel(&nodes, |(node, slot)| self.samples.rejections(node, *slot, for_valkey, *slot == nodes[0].1))?
            .concat())
    }

    pub fn libraries(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.extras.libraries.iter().filter(|code| Mark::from_code(code).is_none())
    }

    pub fn has_indexes(&self) -> bool {
        !self.extras.definitions.is_empty()
    }

    /// Returns the commands that create the search indexes and their aliases. Warns of those that cannot be created.
    pub fn definitions(&self) -> Vec<Request> {
        for error in &self.extras.unsupported_indexes {
            print(format!("warning: a search index is not restored: {error}"));
        }
        let mut commands = Vec::from_iter(self.extras.definitions.iter().cloned());
        commands.sort_by_key(|command| !command[0].eq_ignore_ascii_case(b"FT.CREATE"));
        commands
    }

    /// Returns the mark of the restore during which the files were saved.
    pub fn mark(&self) -> Option<Mark> {
        self.extras.libraries.iter().find_map(|code| Mark::from_code(code))
    }

    /// Returns an error message for each primary that lacks the memory for the keys. Fails if a primary lacks a database that the
    /// keys use. `erases_existing` means that the target's existing keys will be deleted first.
    pub fn problems(&self, target: &Router, erases_existing: bool) -> Result<Vec<String>> {
        self.databases.last().map_or(Ok(()), |db| check_database(target, *db))?;
        memory_shortfalls(target, erases_existing, |slots| slots.iter().map(|slot| self.bytes[slot.index()]).sum())
    }

    /// Lowers the memory estimate for keys that the target already has, for example after an interrupted run. If these keys will
    /// be overwritten (`replaces`), the estimate still includes any increase in their size.
    pub fn discount_existing(
        &mut self,
        files: &[DataFile],
        selection: &Selection,
        target: &mut Router,
        replaces: bool,
    ) -> Result {
        let (mut batch, mut sizes, mut db) = (Batch::default(), Vec::new(), 0);
        let mut flush = |db, batch: &mut Batch, sizes: &mut Vec<(usize, u64)>| {
            for (reply, (slot, size)) in target.execute(db, &std::mem::take(batch))?.into_iter().zip(sizes.drain(..)) {
                if let Reply::Number(old) = reply {
                    self.bytes[slot] =
                        self.bytes[slot].saturating_sub(if replaces { size.min(old as u64) } else { size });
                }
            }
            Result::Ok(())
        };
        for file in files {
            selection.read(file, "looking for the keys of", |key, slot| {
                if key.db != db || batch.is_full() {
                    flush(std::mem::replace(&mut db, key.db), &mut batch, &mut sizes)?;
                }
                batch.push(key.name, &[&b"MEMORY"[..], b"USAGE", key.name]);
                sizes.push((slot.index(), key.memory()));
                Ok(())
            })?;
        }
        flush(db, &mut batch, &mut sizes)
    }
}

/// Returns a message for each primary that lacks memory for the new data. `bytes` gives the data size of a set of slots.
pub fn memory_shortfalls(
    target: &Router,
    erases_existing: bool,
    bytes: impl Fn(&SlotSet) -> u64,
) -> Result<Vec<String>> {
    let mut problems = Vec::new();
    for (node, slots) in target.shards().filter(|(_, slots)| bytes(slots) > 0) {
        let info = node.info()?;
        problems.extend(memory_shortfall(
            node,
            &info,
            bytes(&slots) as i64 - if erases_existing { data_size(&info) as i64 } else { 0 },
        ));
    }
    Ok(problems)
}

/// Fails unless database `db` exists on all primaries.
pub fn check_database(target: &Router, db: u32) -> Result {
    let selected = target.primaries().iter().try_for_each(|node| node.pipeline_in(db, &[]).map(drop));
    selected.map_err(|error| format!("the source uses database {db}, but {error}, or copy one database with --db"))
}
