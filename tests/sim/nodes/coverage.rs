//! Counts what a simulation has achieved. The goals derive from the command table and the list of types, so that a run fails
//! until the workload covers a new command or type.

use super::plan::DATABASES;
use super::round::{SLOTS_PER_TAG, TAGS, slots_of};
use coreslot::base::simulation::{Conversion, RarePath, SearchPath};
use coreslot::data::command::spec::{self, Spec, flag};
use coreslot::data::types::value::Kind;
use coreslot::slot::Slot;
use std::collections::BTreeMap;
use std::sync::{LazyLock, Mutex};

/// A period in which a change has to reach another copy by a special way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    Snapshot,
    SpooledSync,
    Migration,
    Failover,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Goal {
    /// The rare path with this index was taken.
    Path(usize),
    /// The conversion with this index was made, and whether that was during a snapshot.
    Conversion(usize, bool),
    /// The path of indexing or searching with this index was taken.
    Search(usize),
    /// This command has changed data.
    Write(&'static str),
    Type(Phase, &'static str),
    Database(Phase, u32),
    /// A key has changed in the slot with this index among the slots of its tag.
    Slot(Phase, usize),
}

/// In the order of their discriminants.
const CONVERSIONS: [Conversion; 6] = {
    use Conversion::*;
    [Packed, Resized, Outgrown, Displaced, Defragmented, Transferred]
};

/// In the order of their discriminants.
const SEARCH_PATHS: [SearchPath; 9] = {
    use SearchPath::*;
    [Deferred, Suspended, Repeated, LookedUp, NewTerm, Redirected, Adopted, Stale, Detached]
};

static COUNTS: Mutex<BTreeMap<Goal, u64>> = Mutex::new(BTreeMap::new());

pub static GOALS: LazyLock<Vec<Goal>> = LazyLock::new(|| {
    let writes = spec::all().iter().filter(|spec| spec.is(flag::WRITE)).map(Spec::full_name);
    let mut goals = Vec::from_iter((0..RarePath::ALL.len()).map(Goal::Path).chain(writes.map(Goal::Write)));
    goals.extend(SEARCH_PATHS.map(|path| Goal::Search(path as usize)));
    for conversion in CONVERSIONS {
        goals.push(Goal::Conversion(conversion as usize, false));
        // Slots do not move between cores during a snapshot.
        let is_reachable = conversion != Conversion::Transferred;
        goals.extend(is_reachable.then_some(Goal::Conversion(conversion as usize, true)));
    }
    for phase in [Phase::Snapshot, Phase::SpooledSync, Phase::Migration, Phase::Failover] {
        goals.extend(Kind::ALL.iter().map(|kind| Goal::Type(phase, kind.name())));
        goals.extend((0..DATABASES as u32).map(|db| Goal::Database(phase, db)));
        goals.extend((0..SLOTS_PER_TAG).map(|index| Goal::Slot(phase, index)));
    }
    goals
});

impl std::fmt::Debug for Goal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(&match self {
            Goal::Path(index) => format!("{:?}", RarePath::ALL[*index]),
            Goal::Conversion(index, false) => format!("{:?}", CONVERSIONS[*index]),
            Goal::Conversion(index, true) => format!("Snapshot: {:?}", CONVERSIONS[*index]),
            Goal::Search(index) => format!("Search: {:?}", SEARCH_PATHS[*index]),
            Goal::Write(name) => format!("{} writes", name.to_uppercase()),
            Goal::Type(phase, kind) => format!("{phase:?}: {kind}"),
            Goal::Database(phase, db) => format!("{phase:?}: database {db}"),
            Goal::Slot(phase, index) => format!("{phase:?}: slot {index} of a tag"),
        })
    }
}

/// Counts a goal. Returns whether it was reached for the first time.
pub fn count(goal: Goal) -> bool {
    *COUNTS.lock().unwrap().entry(goal).and_modify(|count| *count += 1).or_insert(1) == 1
}

/// Returns the count of each of the [`GOALS`].
pub fn counts() -> Vec<u64> {
    let counts = COUNTS.lock().unwrap();
    GOALS.iter().map(|goal| counts.get(goal).copied().unwrap_or(0)).collect()
}

/// Returns how often a command has changed data.
pub fn writes_of(name: &str) -> u64 {
    let spec = spec::find_full(name.as_bytes()).expect("a command");
    COUNTS.lock().unwrap().get(&Goal::Write(spec.full_name())).copied().unwrap_or(0)
}

/// Counts a client's command that has changed data.
pub fn count_write(args: &[&[u8]]) {
    spec::lookup(args).into_iter().for_each(|spec| _ = count(Goal::Write(spec.full_name())));
}

/// Counts a logged command that has changed data, if it has no keys. Only those are always logged as the client sent them.
pub fn count_keyless_write(args: &[&[u8]]) {
    if spec::lookup(args).is_some_and(|spec| !spec.has_keys()) {
        count_write(args);
    }
}

pub fn count_change(phase: Phase, kind: &'static str, db: u32, slot: Slot) {
    count(Goal::Type(phase, kind));
    count(Goal::Database(phase, db));
    let index = (0..TAGS.len()).find_map(|tag| slots_of(tag).position(|other| other == slot.number()));
    index.into_iter().for_each(|index| _ = count(Goal::Slot(phase, index)));
}
