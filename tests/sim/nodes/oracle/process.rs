//! Follows the data in the memory of one node process.

use super::journal::Journal;
use super::past::Past;
use super::reference::{self, Logged, Reference};
use super::state::{Entry, Name, State};
use crate::kernel::{self, HostId, MS};
use crate::nodes::coverage;
use coreslot::base::ids::Db;
use coreslot::data::store::Stores;
use coreslot::slot::set::SlotSet;
use std::collections::BTreeMap;

/// The minimum time between two comparisons of a core's store.
const COMPARISON_INTERVAL: u64 = 300 * MS;

#[derive(Default)]
pub struct Process {
    /// The result of replaying the log. `None` from when changes are not logged until the next snapshot or load.
    reference: Option<Reference>,
    /// The state in the loaded file, if the load skipped its expired keys. A primary's log continues from that state, and deletes
    /// them. A node that was demoted during the load has only the other keys.
    before_skipping: Option<State>,
    is_in_transaction: bool,
    /// The number of first writes of marked units in the log, minus that of their last writes.
    open_units: isize,
    /// Entries that a core had, and the reference has not had since. Cores run ahead of the log, so each must still appear.
    expected: Vec<(Name, Option<Entry>)>,
    /// For each core, the time of the last comparison and the reference's digest then.
    compared: BTreeMap<usize, (u64, u64)>,
    /// The snapshots whose cut the log has not reached yet, with a copy of the data if there is no reference.
    cuts: BTreeMap<u64, (State, Option<Reference>)>,
    last_cut: u64,
    /// The slots of completed imports that have not been compared yet.
    imported: Vec<SlotSet>,
    /// Imported slots that differ from another copy, and how. The node must not claim them.
    damaged: Vec<(SlotSet, String)>,
    pub journal: Journal,
}

impl Process {
    pub fn state(&self) -> Option<&State> {
        self.reference.as_ref().map(Reference::state)
    }

    /// Returns the digest of the latest known state, or an error if the log has not yet explained what a core had.
    pub fn settled_digest(&self) -> Result<u64, String> {
        match (self.state(), self.expected.first()) {
            (Some(state), Some((name, entry))) => {
                Err(format!("{name:?}\n  a core had {entry:?}\n  the log gives {:?}", state.get(name)))
            }
            (state, _) => Ok(state.map_or(self.last_cut, State::digest)),
        }
    }

    /// Continues from other data, or from unknown data.
    pub fn reset(&mut self, reference: Option<Reference>) {
        self.reference = reference;
        self.before_skipping = None;
        self.expected.clear();
        self.compared.clear();
        self.cuts.values_mut().for_each(|(_, copy)| *copy = None);
    }

    pub fn record_skipped_keys(&mut self, file: Option<State>) {
        self.before_skipping = file;
    }

    pub fn promote(&mut self) {
        self.before_skipping = None;
        self.journal.count_promotion();
    }

    /// Replays a part of a primary's log.
    pub fn log(&mut self, host: HostId, db: Db, commands: &[u8], end: Option<u64>, past: &mut Past) {
        if let (Some(file), Some(reference)) = (self.before_skipping.take(), &mut self.reference) {
            reference.add_expired(file);
        }
        for command in reference::parse(commands) {
            let Some(before) = self.state() else { return };
            let offset = end.map(|end| end - command.rest as u64);
            offset.into_iter().for_each(|offset| past.add_command(before, &command, offset, db));
            let digest = before.digest();
            let changes = self.apply(db, &command, offset);
            past.writers.record(host, digest, self.state().expect("checked above"), &changes);
            self.is_in_transaction = command.is("multi") || self.is_in_transaction && !command.is("exec");
            let count = |mark: &str| command.args.iter().filter(|arg| **arg == mark.as_bytes()).count() as isize;
            self.open_units += count(super::UNIT_BEGINS) - count(super::UNIT_ENDS);
            assert!(self.is_in_transaction || self.open_units == 0, "the log has part of an atomic unit: {command}");
            self.state().filter(|_| !self.is_in_transaction).into_iter().for_each(|state| past.add_state(state));
        }
    }

    /// Replays a part of a replica's stream, which must continue the history of a primary.
    pub fn follow(&mut self, stream: &[u8], end: u64, past: &Past) {
        let is_control = |command: &Logged<'_>| ["select", "ping", "replconf"].iter().any(|name| command.is(name));
        for command in reference::parse(stream).filter(|command| !is_control(command)) {
            let (before, offset) = (self.state().expect("a replica has loaded its data"), end - command.rest as u64);
            let Some(db) = past.find_command(before, &command, offset) else {
                panic!("no primary with this replica's data has logged this at offset {offset}: {command}")
            };
            self.apply(db, &command, Some(offset));
        }
    }

    fn apply(&mut self, db: Db, command: &Logged<'_>, offset: Option<u64>) -> Vec<(Name, Entry)> {
        let reference = self.reference.as_mut().expect("checked by the caller");
        let changes = reference.apply(db, command);
        self.expected.retain(|(name, entry)| reference.state().get(name) != *entry);
        if !changes.is_empty() {
            coverage::count_keyless_write(&command.args);
        }
        changes.iter().for_each(|(name, entry)| self.journal.record(name, entry, offset));
        changes
    }

    /// Compares one core's store with the reference, unless that was done recently.
    pub fn compare(&mut self, stores: &mut Stores, catalogue: &[&[u8]]) {
        let Some(reference) = self.reference.as_ref().map(Reference::state) else { return };
        let (core, now) = (stores.home_core().index(), kernel::now());
        let is_recent = |(time, digest): &(u64, u64)| now < time + COMPARISON_INTERVAL || *digest == reference.digest();
        if !self.compared.get(&core).is_some_and(is_recent) {
            self.compared.insert(core, (now, reference.digest()));
            let state = State::read(stores, catalogue);
            let names = state.differences(reference, |entry| entry.slot.is_none_or(|slot| stores.holds(slot)));
            self.expected.extend(names.into_iter().map(|name| (name.clone(), state.get(name))));
        }
    }

    pub fn cut(&mut self, number: u64, stores: &mut Stores, catalogue: &[&[u8]], is_tracked: bool) {
        let state = State::read(stores, catalogue);
        let copy = (is_tracked && self.reference.is_none()).then(|| Reference::copy(stores, catalogue, state.clone()));
        self.cuts.insert(number, (state, copy));
    }

    /// Checks that the log up to a cut gives exactly what the cores had at that cut.
    pub fn reach_cut(&mut self, number: u64, offset: u64, past: &mut Past) {
        let (state, copy) = self.cuts.remove(&number).expect("a core has made the cut");
        match self.state() {
            Some(logged) if logged.digest() != state.digest() => {
                panic!("the data at a snapshot's cut differs from the log: {}", state.describe([logged], |_| true))
            }
            Some(_) => {}
            None => self.reference = copy,
        }
        self.last_cut = state.digest();
        self.journal.mark_cut();
        past.add_cut(state, offset);
    }

    pub fn finish_import(&mut self, slots: &SlotSet) {
        self.damaged.retain(|(damaged, _)| !damaged.iter().any(|slot| slots.has(slot)));
        self.imported.push(slots.clone());
    }

    pub fn forbid_claim(&mut self, slots: SlotSet, difference: String) {
        self.damaged.push((slots, difference));
    }

    pub fn claim(&self, slots: &SlotSet) {
        for (damaged, difference) in &self.damaged {
            assert!(!damaged.iter().any(|slot| slots.has(slot)), "migrated slots differ from {difference}");
        }
    }

    /// Compares the imported slots that a core has just made visible.
    pub fn compare_imports(&mut self, stores: &mut Stores, catalogue: &[&[u8]], past: &Past) {
        for slots in &mut self.imported {
            let is_visible = |slot| stores.holds(slot) && !stores.home().is_hidden(slot.index());
            let visible: SlotSet = slots.iter().filter(|slot| is_visible(*slot)).collect();
            let difference = past
                .compare_import(&State::read(stores, catalogue), |entry| entry.slot.is_some_and(|it| visible.has(it)));
            *slots = slots.iter().filter(|slot| !visible.has(*slot)).collect();
            self.damaged.extend(difference.map(|text| (visible, format!("their source: {text}"))));
        }
        self.imported.retain(|slots| !slots.is_empty());
    }
}
