//! One oracle for all copies of the data. It replays each node's log into a [`reference`] store, and checks each copy at the
//! copy's own position in that log:
//!
//! | copy | must equal | when |
//! |---|---|---|
//! | a core's store | the reference, once the log has caught up | on ticks, and at each snapshot's cut |
//! | a replica's reference | a primary's reference at the same offset | before each command |
//! | a saved, loaded or downloaded snapshot | the data at a cut | at its fsync, load or end |
//! | the durable part of an AOF | a state of a primary, after each transaction | at each fsync |
//! | a new primary's data | its predecessor's, unless a fault allows a loss | at each write |
//! | migrated slots | the source's reference at the handover | when the target reveals them |
//!
//! It runs inside the nodes' threads, and takes no simulated time.

mod definitions;
mod epochs;
mod files;
mod journal;
mod past;
mod process;
mod reference;
mod state;
mod writers;

use super::coverage;
use crate::kernel::disk::View;
use crate::kernel::{self, HostId, Io, MS};
use coreslot::contract::audit::{Data, Event, Occasion};
use coreslot::data::store::Stores;
use coreslot::slot::set::SlotSet;
use files::{Aof, Dump};
pub use files::{aof_names, read as read_file};
use past::Past;
use process::Process;
use reference::Reference;
pub use state::for_each_key;
use state::{Entry, Name, State};
use std::collections::BTreeMap;
use std::sync::Mutex;
use writers::Writers;

/// The prefix of the keys in database 0 for which [`has_held`] can answer. Their values are increasing numbers.
pub const PROMISE: &str = "promise";

/// The values of the first and the last write of an atomic unit.
pub const UNIT_BEGINS: &str = "unit-begins";
pub const UNIT_ENDS: &str = "unit-ends";

/// Where a machine keeps a copy. `Aof` and `Dump` count only as far as they would survive a power loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    Memory,
    Aof,
    /// The AOF in the page cache, which survives a crash of the process. It is read only on demand.
    CachedAof,
    Dump,
}

#[derive(Default)]
struct Machine {
    process: Process,
    aof: Aof,
    cached_aof: Aof,
    dump: Dump,
    /// Whether the process has yet to load its files.
    is_starting: bool,
    config_epoch: u64,
    /// The highest value that each [`PROMISE`] key has ever had.
    held: BTreeMap<(Place, Name), u64>,
    /// The last value of each such key that this process has acknowledged in this round.
    acknowledged: BTreeMap<String, u64>,
}

static ORACLE: Mutex<Option<(BTreeMap<HostId, Machine>, Past)>> = Mutex::new(None);

fn with<T>(host: HostId, work: impl FnOnce(&mut Machine, &mut Past) -> T) -> T {
    let mut oracle = ORACLE.try_lock().expect("the oracle makes no system call");
    let (machines, past) = oracle.get_or_insert_default();
    work(machines.entry(host).or_default(), past)
}

/// Records that a machine starts a new process, possibly with another disk.
pub fn restart(host: HostId) {
    // A new process cannot know of a failed fsync.
    kernel::with(|kernel| kernel.disk(host).suspect.clear());
    with(host, |it, _| *it = Machine { held: std::mem::take(&mut it.held), is_starting: true, ..Machine::default() });
    check_disk(host);
}

/// Checks the files that would survive a power loss.
pub fn check_disk(host: HostId) {
    with(host, |machine, past| {
        machine.aof.update(host, View::Durable, past);
        machine.dump.update(host, past);
        [Place::Aof, Place::Dump].into_iter().for_each(|place| machine.record_promises(place));
    });
}

pub fn check_packets(host: HostId, io: Io<'_>) {
    if let Io::Send(_, bytes) = io
        && bytes.starts_with(b"RCmb")
    {
        with(host, |machine, _| epochs::check(host, bytes, &mut machine.config_epoch));
    }
}

/// Before `target` claims imported slots, one of the machines must have their data in this place.
pub struct Copies {
    pub target: HostId,
    pub place: Place,
    pub any_of: Vec<HostId>,
}

static REQUIRED_COPIES: Mutex<Vec<Copies>> = Mutex::new(Vec::new());

/// Starts a round, with the copies that its claims need.
pub fn begin_round(copies: Vec<Copies>) {
    ORACLE
        .lock()
        .unwrap()
        .iter_mut()
        .flat_map(|(machines, _)| machines.values_mut())
        .for_each(|it| it.acknowledged.clear());
    *REQUIRED_COPIES.lock().unwrap() = copies;
}

/// Requires that no write is dropped from now on, among the machines whose shards are given.
pub fn watch_writers(shards: BTreeMap<HostId, usize>) {
    ORACLE.lock().unwrap().get_or_insert_default().1.writers = Writers::new(shards);
}

/// Runs before the slots are revealed, because their keys can expire from then on.
fn check_copies(host: HostId, slots: &SlotSet) {
    let Some(imported) = with(host, |machine, _| machine.process.state().cloned()) else { return };
    let is_imported = |entry: &Entry| entry.slot.is_some_and(|slot| slots.has(slot));
    for Copies { place, any_of, .. } in REQUIRED_COPIES.lock().unwrap().iter().filter(|it| it.target == host) {
        let copies = any_of.iter().map(|other| with(*other, |machine, _| machine.state(*place).cloned()));
        let Some(copies) = copies.collect::<Option<Vec<State>>>() else { continue };
        if !copies.iter().any(|copy| copy.differences(&imported, is_imported).is_empty()) {
            let problem =
                format!("their copy in the {place:?} of {any_of:?}: {}", imported.describe(&copies, is_imported));
            with(host, |machine, _| machine.process.forbid_claim(slots.clone(), problem));
        }
    }
}

pub fn handle(host: HostId, event: Event<'_>) {
    let imported = if let Event::Imported(slots) = event { Some(slots) } else { None };
    with(host, |machine, past| machine.handle(host, event, past));
    imported.into_iter().for_each(|slots| check_copies(host, slots));
}

/// Returns the digest of a copy, or an error if a core has had data that the log does not explain so far.
pub fn digest(host: HostId, place: Place) -> Result<u64, String> {
    with(host, |machine, _| {
        let in_memory = machine.process.settled_digest()?;
        Ok(machine.state(place).map_or(in_memory, State::digest))
    })
}

/// Returns whether a [`PROMISE`] key has ever reached `value` in a copy.
pub fn has_held(host: HostId, place: Place, key: &str, value: u64) -> bool {
    with(host, |machine, past| {
        if place == Place::CachedAof {
            machine.cached_aof.update(host, View::Cached, past);
            machine.record_promises(place);
        }
        machine.held.get(&(place, Name::Key(0, key.into()))) >= Some(&value)
    })
}

/// Returns the slot of each key in a copy.
pub fn slots(host: HostId, place: Place) -> SlotSet {
    with(host, |it, _| it.state(place).iter().flat_map(|it| it.entries().values()).filter_map(|it| it.slot).collect())
}

/// Asserts that a downloaded snapshot has the data at a cut with this offset.
pub fn check_backup(host: HostId, rdb: &[u8], offset: u64) {
    let (data, _) = Reference::load(rdb).unwrap_or_else(|error| panic!("a backup is damaged: {error}"));
    with(host, |_, past| past.check_snapshot("a backup", data.state(), Some(offset)));
}

pub fn record_acknowledged(host: HostId, key: &str, value: u64) {
    with(host, |machine, _| machine.acknowledged.insert(key.into(), value));
}

/// Asserts that the acknowledged values of the [`PROMISE`] keys have reached a copy.
pub fn check_acknowledged(host: HostId, place: Place) {
    for (key, value) in with(host, |machine, _| machine.acknowledged.clone()) {
        assert!(has_held(host, place, &key, value), "the {place:?} lacks the acknowledged {key} = {value}");
    }
}

impl Machine {
    fn state(&self, place: Place) -> Option<&State> {
        match place {
            Place::Memory => self.process.state(),
            Place::Aof => Some(self.aof.state()),
            Place::CachedAof => Some(self.cached_aof.state()),
            Place::Dump => Some(self.dump.state()),
        }
    }

    fn record_promises(&mut self, place: Place) {
        let mut held = std::mem::take(&mut self.held);
        let names = Name::Key(0, PROMISE.into())..Name::Key(0, format!("{PROMISE}~").into());
        for (name, entry) in self.state(place).map(|state| state.entries().range(names)).unwrap_or_default() {
            let highest = held.entry((place, name.clone())).or_default();
            *highest = entry.value.max(*highest);
        }
        self.held = held;
    }

    fn handle(&mut self, host: HostId, event: Event<'_>, past: &mut Past) {
        let process = &mut self.process;
        match event {
            Event::Data(occasion, data) => self.inspect(host, occasion, data, past),
            Event::Changed(args) => coverage::count_write(args),
            Event::Untracked => {
                process.reset(None);
                past.writers.lose_track(host);
            }
            Event::Logged(db, commands, end) => process.log(host, db, commands, end, past),
            Event::Applied(stream, end) => {
                process.follow(stream, end, past);
                self.record_promises(Place::Memory);
            }
            Event::CutLogged(number, offset) => process.reach_cut(number, offset, past),
            Event::Serialized => process.journal.count_snapshot_step(),
            Event::Unspooled(offsets) => process.journal.count_spooled(&offsets),
            Event::AofLoaded => {
                let mut aof = Aof::default();
                aof.update(host, View::Cached, past);
                process.reset(Some(aof.into_data()));
            }
            Event::Exported(slots) => {
                past.add_export(process.state().expect("a migration source logs its changes").clone());
                past.writers.export(host, slots);
                process.journal.count_exported(slots);
            }
            Event::Imported(slots) => process.finish_import(slots),
            Event::Claimed(slots) => {
                process.claim(slots);
                past.writers.claim(slots);
            }
            Event::Promoted => process.promote(),
        }
    }

    fn inspect(&mut self, host: HostId, occasion: Occasion, data: Data<'_>, past: &Past) {
        let definitions = Vec::from_iter(data.definitions.iter().map(|command| definitions::entry(command)));
        let catalogue = &Vec::from_iter(data.libraries.iter().copied().chain(definitions.iter().map(Vec::as_slice)));
        let stores = data.stores.downcast_mut::<Stores>().expect("stores");
        match occasion {
            Occasion::Tick if data.is_tracked => self.process.compare(stores, catalogue),
            Occasion::Tick => {}
            Occasion::Cut(number) => self.process.cut(number, stores, catalogue, data.is_tracked),
            Occasion::Visibility => self.process.compare_imports(stores, catalogue, past),
            Occasion::Loaded => {
                let state = State::read(stores, catalogue);
                let is_startup = std::mem::take(&mut self.is_starting) && data.is_loading;
                let file = is_startup.then(|| with_expired_keys(host, &state)).flatten();
                past.check_snapshot("the loaded snapshot", file.as_ref().unwrap_or(&state), None);
                self.process
                    .reset((data.is_tracked || data.is_loading).then(|| Reference::copy(stores, catalogue, state)));
                self.process.record_skipped_keys(file);
                self.record_promises(Place::Memory);
            }
        }
    }
}

/// Returns the state in `dump.rdb`, if `loaded` lacks only its expired keys. A primary skips those when it starts.
fn with_expired_keys(host: HostId, loaded: &State) -> Option<State> {
    let (file, _) = Reference::load(&files::read(host, View::Cached, "dump.rdb", 0)?.1).ok()?;
    let (file, now) = (file.state(), kernel::with(|kernel| kernel.latest_wall_clock(host)) / MS);
    let has_expired =
        |name| loaded.get(name).is_none() && file.get(name).and_then(|it| it.deadline).is_some_and(|it| it < now);
    loaded.differences(file, |_| true).into_iter().all(has_expired).then(|| file.clone())
}
