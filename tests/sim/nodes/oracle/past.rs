//! Every state that a primary has had, and where in the replication stream. All other copies are checked against it.

use super::reference::Logged;
use super::state::{Entry, State};
use super::writers::Writers;
use coreslot::base::ids::Db;
use std::collections::{BTreeMap, BTreeSet};
use xxhash_rust::xxh3::xxh3_64;

#[derive(Default)]
pub struct Past {
    /// The digests of the states between transactions.
    states: BTreeSet<u64>,
    /// The database of each replicated command, by its end offset, its hash and the digest of the state before it. That digest
    /// identifies the history, so the nodes' replication IDs need not be trusted.
    commands: BTreeMap<(u64, u64, u64), Db>,
    /// The states at the cuts of snapshots, and the offsets of those cuts, by digest.
    cuts: BTreeMap<u64, (State, Vec<u64>)>,
    /// The state of each migration source after its last change.
    exports: Vec<State>,
    pub writers: Writers,
}

impl Past {
    pub fn add_state(&mut self, state: &State) {
        self.states.insert(state.digest());
    }

    pub fn has_existed(&self, state: &State) -> bool {
        state.entries().is_empty() || self.states.contains(&state.digest())
    }

    pub fn add_command(&mut self, before: &State, command: &Logged<'_>, offset: u64, db: Db) {
        self.commands.insert((offset, xxh3_64(command.bytes), before.digest()), db);
    }

    /// Returns the database in which a primary with the state `before` has run this command at this offset.
    pub fn find_command(&self, before: &State, command: &Logged<'_>, offset: u64) -> Option<Db> {
        self.commands.get(&(offset, xxh3_64(command.bytes), before.digest())).copied()
    }

    pub fn add_cut(&mut self, state: State, offset: u64) {
        self.add_state(&state);
        self.cuts.entry(state.digest()).or_insert((state, Vec::new())).1.push(offset);
    }

    /// Asserts that a snapshot has the state at a cut, and the offset of that cut.
    pub fn check_snapshot(&self, name: &str, state: &State, offset: Option<u64>) {
        match self.cuts.get(&state.digest()) {
            Some((_, cuts)) => {
                assert!(offset.is_none_or(|it| cuts.contains(&it)), "{name} is at {cuts:?}, not {offset:?}")
            }
            None if state.entries().is_empty() => {}
            None => {
                panic!("{name} differs from its cut: {}", state.describe(self.cuts.values().map(|it| &it.0), |_| true))
            }
        }
    }

    pub fn add_export(&mut self, state: State) {
        self.exports.push(state);
    }

    /// Describes how a migration target differs from its source, if it does, in the entries that `is_compared` selects.
    pub fn compare_import(&self, state: &State, is_compared: impl Fn(&Entry) -> bool) -> Option<String> {
        let is_equal = self.exports.iter().any(|source| state.differences(source, &is_compared).is_empty());
        (!is_equal).then(|| state.describe(&self.exports, is_compared))
    }
}
