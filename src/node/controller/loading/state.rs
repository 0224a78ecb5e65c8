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
use crate::node::controller::in_flight::FROM_DISK;
use crate::node::controller::replication::Resumption;
use crate::node::controller::{FanOut, Requester, Then, seconds};
use crate::node::snapshot_file::{Read, SnapshotReader};
use crate::replication::stream_splitter::Window;
use crate::resp::Error;
use std::collections::HashSet;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadKind {
    Start,
    Snapshot(Requester),
    Log(Requester),
}

/// How loaded keys combine with the existing data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MergeMode {
    #[default]
    Replace,
    /// Keep the existing keys; a duplicate is an error.
    Add,
    /// Keep the existing keys, and overwrite duplicates.
    Overwrite,
}

/// The stage of startup. Clients wait or get LOADING until it is over: a write accepted before the node knows its role and
/// replication offset would never reach other nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Startup {
    #[default]
    Data,
    /// The loaded AOF is being opened.
    Log,
    /// The cluster's configuration is compared with the keys that were loaded.
    Slots,
    /// A primary checks whether a replica has newer data and should replace it.
    Replicas,
    Over,
}

/// A reload that DEBUG has requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reload {
    Rdb { save: bool, mode: MergeMode },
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
    Fail(LoadKind, String),
}

pub enum Source {
    Snapshot(SnapshotReader),
    Log(LogReader),
}

#[derive(Default)]
pub struct LoadState {
    /// The load that starts once all data cores have applied the loading state.
    kind: Option<LoadKind>,
    load: Option<Load>,
    start: Startup,
    /// Whether an AOF was loaded, which has every acknowledged write.
    has_log: bool,
    reloads: bool,
    /// A reload that waits for writes to drain.
    queued_reload: Option<(Reload, Requester)>,
    mode: MergeMode,
    flushing: bool,
    is_slow: bool,
    had_data: bool,
    is_ready: bool,
    windows: u64,
}

struct Load {
    kind: LoadKind,
    source: Source,
    facts: LoadFacts,
    began_ns: u64,
    /// The global operation that installs the new stores.
    replacing: Option<QueryId>,
    /// A window that waits for all earlier ones.
    next: Option<Window>,
    in_flight: HashSet<u64>,
    /// Whether the window in flight locks all shards.
    together: bool,
    /// Set at the end of input, with the directory of an AOF.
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
        let kept = if merge { MergeMode::Overwrite } else { MergeMode::Add };
        Ok(Reload::Rdb { save, mode: if flush { MergeMode::Replace } else { kept } })
    }
}

impl Load {
    fn is_slow(&self, min_bytes: u64) -> bool {
        let took = clock::monotonic_ns().saturating_sub(self.began_ns);
        took > limits::STUCK_LOAD_UNSEEN_NS || took > limits::LOAD_UNSEEN_NS && self.facts.loaded >= min_bytes
    }
}

impl LoadState {
    pub fn new(begins: bool) -> LoadState {
        LoadState { kind: begins.then_some(LoadKind::Start), had_data: begins, ..LoadState::default() }
    }

    /// Returns whether clients are accepted and get LOADING instead of waiting.
    pub fn is_slow(&self) -> bool {
        self.is_slow
    }

    pub fn facts(&self) -> Option<LoadFacts> {
        let load = self.load.as_ref().filter(|load| !matches!(load.kind, LoadKind::Snapshot(..)));
        load.map(|load| load.facts)
    }

    /// Returns whether startup or a load is pending or running.
    pub fn is_loading(&self) -> bool {
        self.kind.is_some() || self.load.is_some() || self.start != Startup::Over
    }

    /// Returns whether that also prevents reads.
    pub fn is_loading_data(&self) -> bool {
        let kind = self.load.as_ref().map(|load| load.kind).or(self.kind);
        self.start != Startup::Over || kind.is_some_and(|kind| !matches!(kind, LoadKind::Snapshot(..)))
    }

    pub fn stage(&self) -> Startup {
        self.start
    }

    pub fn enter(&mut self, stage: Startup) {
        self.start = stage;
    }

    pub fn has_log(&self) -> bool {
        self.has_log
    }

    pub fn had_data(&self) -> bool {
        self.had_data
    }

    pub fn is_ready(&self) -> bool {
        self.is_ready
    }

    pub fn mark_ready(&mut self) {
        self.is_ready = true;
    }

    pub fn mark_slow(&mut self) {
        self.is_slow = true;
    }

    /// Returns true once, when a load turns out to be slow.
    pub fn became_slow(&mut self, min_bytes: u64) -> bool {
        let became_slow = !self.is_slow && self.load.as_ref().is_some_and(|load| load.is_slow(min_bytes));
        self.is_slow |= became_slow;
        became_slow
    }

    pub fn is_reloading(&self) -> bool {
        self.reloads
    }

    /// Holds a reload until writes are drained.
    pub fn queue_reload(&mut self, reload: Reload, requester: Requester) {
        if let Reload::Rdb { mode, .. } = reload {
            self.mode = mode;
        }
        (self.reloads, self.queued_reload) = (true, Some((reload, requester)));
    }

    pub fn take_reload(&mut self) -> Option<(Reload, Requester)> {
        self.queued_reload.take()
    }

    pub fn end_reload(&mut self) {
        (self.reloads, self.mode) = (false, MergeMode::Replace);
    }

    pub fn request(&mut self, kind: LoadKind) {
        self.kind = Some(kind);
    }

    pub fn requested(&self) -> Option<LoadKind> {
        self.kind
    }

    pub fn running(&self) -> Option<LoadKind> {
        self.load.as_ref().map(|load| load.kind)
    }

    /// Sets whether the load waits for an AOF flush, and returns the previous value.
    pub fn set_flushing(&mut self, flushing: bool) -> bool {
        std::mem::replace(&mut self.flushing, flushing)
    }

    /// Starts the requested load.
    pub fn begin(&mut self, source: Source) {
        debug_assert!(self.kind.is_some());
        self.load = self.kind.take().map(|kind| Load {
            kind,
            source,
            facts: LoadFacts { began: seconds(), ..LoadFacts::default() },
            began_ns: clock::monotonic_ns(),
            replacing: None,
            next: None,
            in_flight: HashSet::new(),
            together: false,
            ended: None,
        });
    }

    /// Returns the next step, unless the reader or the data cores have to catch up.
    pub fn poll(&mut self) -> Option<LoadStep> {
        let load = self.load.as_mut()?;
        loop {
            if load.replacing.is_some() || load.together || load.in_flight.len() >= limits::PIECES_UNDER_WAY {
                return None;
            }
            if load.ended.is_some() || load.next.as_ref().is_some_and(|window| window.together) {
                if !load.in_flight.is_empty() {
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
                load.in_flight.insert(number);
                return Some(LoadStep::Apply(number, window));
            }
            let kind = load.kind;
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
                reader::Event::Missing if kind == LoadKind::Start => load.ended = Some(None),
                reader::Event::Missing => return Some(LoadStep::Fail(kind, "there is no snapshot file".into())),
                reader::Event::Failed(reason) => return Some(LoadStep::Fail(kind, reason)),
            }
        }
    }

    /// Sends the loaded stores to the data cores. Returns the replication position of an RDB file loaded at startup.
    pub fn install(&mut self, loaded: Loaded, cores: &mut FanOut<Then>, outgoing: &mut Outgoing) -> Option<Resumption> {
        let Loaded { keys, expired, empty, skipped, functions, stores, mut facts } = loaded;
        let dead = expired.len();
        log::info!("Done loading RDB, keys loaded: {keys}, keys expired: {dead}, empty keys skipped: {empty}.");
        if skipped > 0 {
            log::warn!("{skipped} keys were left out: their types are unsupported.");
            facts.diverged = true;
        }
        let stores = stores.into_iter().map(Box::new).collect();
        let op = match std::mem::take(&mut self.mode) {
            MergeMode::Replace => GlobalOp::Replace(stores, functions),
            mode => GlobalOp::Add { stores, functions, replaces: mode == MergeMode::Overwrite },
        };
        let load = self.load.as_mut()?;
        load.replacing = Some(cores.run_global(op, outgoing));
        let Source::Snapshot(_) = load.source else { return None };
        load.ended = Some(None);
        (load.kind == LoadKind::Start).then_some((facts, expired))
    }

    /// Records the answer to global operation `id`. Returns the load that waited for it, if any.
    pub fn installed(&mut self, id: QueryId) -> Option<LoadKind> {
        let load = self.load.as_mut()?;
        load.replacing.take_if(|awaited| *awaited == id).map(|_| load.kind)
    }

    pub fn window_applied(&mut self, number: u64) {
        if let Some(load) = &mut self.load {
            load.together = false;
            load.in_flight.remove(&number);
        }
    }

    /// Ends the load, and returns its kind and its duration in seconds.
    pub fn finish(&mut self, directory: Option<&Directory>) -> Option<(LoadKind, f64)> {
        let load = self.load.take()?;
        self.has_log = directory.is_some_and(|directory| !directory.is_empty());
        Some((load.kind, clock::monotonic_ns().saturating_sub(load.began_ns) as f64 / 1e9))
    }

    pub fn abort(&mut self) {
        (self.kind, self.load) = (None, None);
    }
}
