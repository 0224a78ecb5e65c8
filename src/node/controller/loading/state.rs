//! The state of startup, of DEBUG RELOAD and LOADAOF, and of the load in progress.

use crate::base::ids::QueryId;
use crate::base::limits;
use crate::cores::bus::driver::Outgoing;
use crate::cores::clock;
use crate::data::load::Loaded;
use crate::data::plane::message::GlobalOp;
use crate::data::plane::message::stats::LoadFacts;
use crate::node::aof::directory::Directory;
use crate::node::aof::reader;
use crate::node::aof::reader::LogReader;
use crate::node::controller::fan_out::FanOut;
use crate::node::controller::replication::Resumption;
use crate::node::controller::requester::Requester;
use crate::node::controller::{Then, seconds};
use crate::node::snapshot_file::{Read, SnapshotReader};
use crate::replication::stream_splitter::Window;
use crate::resp::Error;
use std::collections::HashSet;

/// Windows that come from the disk have this bit in their number, those of a primary have not.
pub(crate) const FROM_DISK: u64 = 1 << 63;

/// What is loaded, and for whom.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// What the node has at its start.
    Start,
    /// The snapshot, for DEBUG RELOAD.
    Snapshot(Requester),
    /// The append-only log, for DEBUG LOADAOF.
    Log(Requester),
}

/// What becomes of the data that a loaded snapshot meets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Onto {
    /// It goes.
    #[default]
    Nothing,
    /// It stays, and may have nothing of the same name.
    Others,
    /// It stays, less what the snapshot has too.
    Any,
}

/// How far the start of the node is. Clients are told that it loads, or wait, until it is over: who writes to a node that
/// does not know yet whether it is a replica, or where its stream goes on, writes what the other nodes never get.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Start {
    /// The data is being loaded, if there is any.
    #[default]
    Data,
    /// The log that was loaded is being opened.
    Log,
    /// The cluster's configuration is compared with the keys that were loaded.
    Slots,
    /// A primary's replicas may have more data than was loaded: then one of them takes its place.
    Replicas,
    /// The node serves.
    Over,
}

/// A reload that DEBUG has requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reload {
    Rdb { save: bool, onto: Onto },
    Aof,
}

/// What the controller does next for a load.
pub enum LoadStep {
    /// Execute the window with this number.
    Apply(u64, Window),
    /// Replace the stores.
    Install(Box<Loaded>),
    /// The load is complete. For an AOF, this carries its directory.
    Finish(Option<Box<Directory>>),
    Fail(Wanted, String),
}

pub enum Source {
    Snapshot(SnapshotReader),
    Log(LogReader),
}

/// What the controller has for loading.
#[derive(Default)]
pub struct LoadState {
    /// What is to be loaded when all data cores know that it is.
    wanted: Option<Wanted>,
    load: Option<Load>,
    start: Start,
    /// Whether there was a log to load: it has all that clients were told.
    has_log: bool,

    /// Whether a DEBUG RELOAD or LOADAOF is under way.
    reloads: bool,
    /// One that waits until no write is under way.
    quiet: Option<(Reload, Requester)>,
    /// What it does with the data that is there.
    onto: Onto,
    /// Whether the log is written first, as far as it came.
    flushing: bool,
    /// Whether it takes so long that clients are told of it.
    long: bool,
    /// Whether there was something on the disk at the start.
    had_data: bool,
    /// Whether the log has said that the node serves.
    said_ready: bool,
    windows: u64,
}

/// A load under way.
struct Load {
    wanted: Wanted,
    source: Source,
    facts: LoadFacts,
    began_ns: u64,
    /// The stores that are being put in place, under this number.
    replacing: Option<QueryId>,
    /// A window that waits until all before it is done.
    next: Option<Window>,
    under_way: HashSet<u64>,
    /// Whether the window under way needs all stores.
    together: bool,
    /// All was read; the log's folder as it is.
    ended: Option<Option<Box<Directory>>>,
}

impl Reload {
    /// Parses the options of DEBUG RELOAD.
    pub fn parse(options: &[Vec<u8>]) -> Result<Reload, Error> {
        let (mut merge, mut flush, mut save) = (false, true, true);
        for option in options {
            match option.to_ascii_lowercase().as_slice() {
                b"merge" => merge = true,
                b"noflush" => flush = false,
                b"nosave" => save = false,
                _ => return Err(Error::new("ERR DEBUG RELOAD only supports the MERGE, NOFLUSH and NOSAVE options.")),
            }
        }
        let kept = if merge { Onto::Any } else { Onto::Others };
        Ok(Reload::Rdb { save, onto: if flush { Onto::Nothing } else { kept } })
    }
}

impl Load {
    /// Returns whether it is to be noticed that comes after loading so many bytes.
    fn takes_long(&self, unseen: u64) -> bool {
        let took = clock::monotonic_ns().saturating_sub(self.began_ns);
        took > limits::STUCK_LOAD_UNSEEN_NS || took > limits::LOAD_UNSEEN_NS && self.facts.loaded >= unseen
    }
}

impl LoadState {
    /// A state of a node that starts with something to load, or not.
    pub fn new(begins: bool) -> LoadState {
        LoadState { wanted: begins.then_some(Wanted::Start), had_data: begins, ..LoadState::default() }
    }

    /// Returns whether it takes so long that clients are let in, and told of it.
    pub fn takes_long(&self) -> bool {
        self.long
    }

    /// Returns what INFO tells.
    pub fn facts(&self) -> Option<LoadFacts> {
        let load = self.load.as_ref().filter(|load| !matches!(load.wanted, Wanted::Snapshot(..)));
        load.map(|load| load.facts)
    }

    /// Returns whether something is being loaded, or is to be.
    pub fn is_loading(&self) -> bool {
        self.wanted.is_some() || self.load.is_some() || self.start != Start::Over
    }

    /// Returns whether nothing is to be answered from the data because of that.
    pub fn is_loading_data(&self) -> bool {
        let wanted = self.load.as_ref().map(|load| load.wanted).or(self.wanted);
        self.start != Start::Over || wanted.is_some_and(|wanted| !matches!(wanted, Wanted::Snapshot(..)))
    }

    pub fn stage(&self) -> Start {
        self.start
    }

    pub fn enter(&mut self, stage: Start) {
        self.start = stage;
    }

    pub fn has_log(&self) -> bool {
        self.has_log
    }

    pub fn had_data(&self) -> bool {
        self.had_data
    }

    pub fn is_ready(&self) -> bool {
        self.said_ready
    }

    pub fn mark_ready(&mut self) {
        self.said_ready = true;
    }

    pub fn mark_slow(&mut self) {
        self.long = true;
    }

    /// Returns true once, when a load turns out to be slow.
    pub fn became_slow(&mut self, min_bytes: u64) -> bool {
        let became_slow = !self.long && self.load.as_ref().is_some_and(|load| load.takes_long(min_bytes));
        self.long |= became_slow;
        became_slow
    }

    pub fn is_reloading(&self) -> bool {
        self.reloads
    }

    /// Holds a reload until writes are drained.
    pub fn queue_reload(&mut self, reload: Reload, requester: Requester) {
        if let Reload::Rdb { onto, .. } = reload {
            self.onto = onto;
        }
        (self.reloads, self.quiet) = (true, Some((reload, requester)));
    }

    pub fn take_reload(&mut self) -> Option<(Reload, Requester)> {
        self.quiet.take()
    }

    pub fn end_reload(&mut self) {
        self.reloads = false;
    }

    pub fn request(&mut self, wanted: Wanted) {
        self.wanted = Some(wanted);
    }

    pub fn requested(&self) -> Option<Wanted> {
        self.wanted
    }

    pub fn running(&self) -> Option<Wanted> {
        self.load.as_ref().map(|load| load.wanted)
    }

    /// Sets whether the load waits for an AOF flush, and returns the previous value.
    pub fn set_flushing(&mut self, flushing: bool) -> bool {
        std::mem::replace(&mut self.flushing, flushing)
    }

    /// Starts the requested load.
    pub fn begin(&mut self, source: Source) {
        debug_assert!(self.wanted.is_some());
        self.load = self.wanted.take().map(|wanted| Load {
            wanted,
            source,
            facts: LoadFacts { began: seconds(), ..LoadFacts::default() },
            began_ns: clock::monotonic_ns(),
            replacing: None,
            next: None,
            under_way: HashSet::new(),
            together: false,
            ended: None,
        });
    }

    /// Goes on with what is being loaded, as far as the data cores can follow.
    pub fn poll(&mut self) -> Option<LoadStep> {
        let load = self.load.as_mut()?;
        loop {
            if load.replacing.is_some() || load.together || load.under_way.len() >= limits::PIECES_UNDER_WAY {
                return None;
            }
            if load.ended.is_some() || load.next.as_ref().is_some_and(|window| window.together) {
                if !load.under_way.is_empty() {
                    return None;
                }
                if let Some(directory) = load.ended.take() {
                    return Some(LoadStep::Finish(directory));
                }
            }
            if let Some(window) = load.next.take() {
                self.windows += 1;
                let number = self.windows | FROM_DISK;
                if window.commands.is_empty() {
                    continue;
                }
                load.together = window.together;
                load.under_way.insert(number);
                return Some(LoadStep::Apply(number, window));
            }
            let wanted = load.wanted;
            let event = match &load.source {
                Source::Log(reader) => reader.event(),
                Source::Snapshot(reader) => reader.event().map(|event| match event {
                    Read::Total(bytes) => reader::Event::Total(bytes),
                    Read::Progress(bytes) => reader::Event::Progress(bytes),
                    Read::All(Some(loaded)) => reader::Event::Base(loaded),
                    Read::All(None) => reader::Event::Missing,
                    Read::Failed(reason) => reader::Event::Failed(reason),
                }),
            };
            match event? {
                reader::Event::Total(bytes) => load.facts.total = bytes,
                reader::Event::Progress(bytes) => load.facts.loaded = bytes,
                reader::Event::Window(window) => load.next = Some(window),
                reader::Event::End(directory) => load.ended = Some(Some(directory)),
                reader::Event::Base(loaded) => return Some(LoadStep::Install(loaded)),
                reader::Event::Missing if wanted == Wanted::Start => load.ended = Some(None),
                reader::Event::Missing => return Some(LoadStep::Fail(wanted, "there is no snapshot file".into())),
                reader::Event::Failed(reason) => return Some(LoadStep::Fail(wanted, reason)),
            }
        }
    }

    /// Sends the loaded stores to the data cores. Returns the replication position of an RDB file loaded at startup.
    pub fn install(&mut self, loaded: Loaded, cores: &mut FanOut<Then>, outgoing: &mut Outgoing) -> Option<Resumption> {
        let Loaded { keys, expired, empty, skipped, functions, stores, mut facts } = loaded;
        let dead = expired.len();
        log::info!("Done loading RDB, keys loaded: {keys}, keys expired: {dead}, empty keys skipped: {empty}.");
        if skipped > 0 {
            log::warn!("{skipped} keys were left out: coreslot does not have their types.");
            facts.diverged = true;
        }
        let stores = stores.into_iter().map(Box::new).collect();
        let op = match std::mem::take(&mut self.onto) {
            Onto::Nothing => GlobalOp::Replace(stores, functions),
            onto => GlobalOp::Add { stores, functions, replaces: onto == Onto::Any },
        };
        let load = self.load.as_mut()?;
        load.replacing = Some(cores.run_global(op, outgoing));
        let Source::Snapshot(_) = load.source else { return None };
        load.ended = Some(None);
        (load.wanted == Wanted::Start).then_some((facts, expired))
    }

    /// Records the answer to global operation `id`. Returns the load that waited for it, if any.
    pub fn installed(&mut self, id: QueryId) -> Option<Wanted> {
        let load = self.load.as_mut()?;
        load.replacing.take_if(|awaited| *awaited == id).map(|_| load.wanted)
    }

    pub fn window_applied(&mut self, number: u64) {
        if let Some(load) = &mut self.load {
            load.together = false;
            load.under_way.remove(&number);
        }
    }

    /// Ends the load, and returns its kind and its duration in seconds.
    pub fn finish(&mut self, directory: Option<&Directory>) -> Option<(Wanted, f64)> {
        let load = self.load.take()?;
        self.has_log = directory.is_some_and(|directory| !directory.is_empty());
        Some((load.wanted, clock::monotonic_ns().saturating_sub(load.began_ns) as f64 / 1e9))
    }

    pub fn abort(&mut self) {
        (self.wanted, self.load, self.onto) = (None, None, Onto::Nothing);
    }
}
