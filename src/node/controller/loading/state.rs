//! The state of startup, of DEBUG RELOAD and LOADAOF, and of the load in progress.

use crate::aof::directory::{Directory, Names};
use crate::aof::moving;
use crate::aof::reader;
use crate::aof::reader::LogReader;
use crate::config::{Config, key};
use crate::controller::windows::{FROM_DISK, router};
use crate::controller::{FanOut, Handled, Requester, Then, log_names, seconds, snapshot_path};
use crate::folder;
use crate::progress::ProgressLog;
use crate::snapshot_file::{Read, SnapshotReader};
use coreslot_base::ids::{Db, QueryId};
use coreslot_base::limits;
use coreslot_base::simulation::Threshold;
use coreslot_cluster::LastWrite;
use coreslot_cores::bus::driver::Outgoing;
use coreslot_cores::clock;
use coreslot_cores::wake::Waker;
use coreslot_plane::message::GlobalOp;
use coreslot_plane::message::stats::LoadFacts;
use coreslot_plane::registry::Registry;
use coreslot_replication::apply_queue::{ApplyQueue, RouteTask};
use coreslot_replication::lineage::Lineage;
use coreslot_replication::router::{Router, Window};
use coreslot_resp::Error;
use coreslot_storage::load::{Facts, Loaded, Plan};
use coreslot_storage::rdb::reports_unsupported;
use std::collections::HashSet;
use std::io;
use std::sync::Arc;

/// What a load that has not started yet is waiting for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    #[default]
    Idle,
    /// Waiting for in-flight writes, before a reload.
    Draining,
    /// Waiting for the AOF writer to commit the writes that were in flight. A load turns logging off, and that releases all
    /// withheld replies. Without this wait, those writes could be acknowledged before they are committed.
    Committing,
    /// Waiting for all data cores to confirm that they know the node is loading.
    Requested,
    /// Waiting for the AOF writer to flush before its files are read.
    Flushing,
}

/// How loaded keys combine with the existing data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeMode {
    Replace,
    /// Keep the existing keys; a duplicate is an error.
    Add,
    /// Keep the existing keys, and overwrite duplicates.
    Overwrite,
}

/// The stage of startup. Until startup is over, clients wait or get the LOADING error, because a write accepted before the node
/// knows its role and replication offset would never reach other nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Startup {
    #[default]
    Data,
    /// The loaded AOF is being opened.
    Log,
    /// The slots of the loaded keys are being checked against nodes.conf.
    Slots,
    /// This primary is checking whether one of its replicas has newer data and should take over.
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
    /// Have a data core parse a frame (a run of commands from the AOF) and split it into *windows*, the units of execution.
    Route(RouteTask),
    /// Execute the window with this number.
    Apply(u64, Window),
    /// Replace the stores.
    Install(Box<Loaded>),
    /// The load is complete. Holds the AOF's directory, if an AOF was loaded, and the duration in seconds.
    Finish(Option<Box<Directory>>, f64),
    Fail(String),
}

/// The replication position of a loaded snapshot, and the keys that had expired in it.
pub type Resumption = (Facts, Vec<(Db, Vec<u8>)>);

enum Source {
    Snapshot(SnapshotReader),
    Log(LogReader),
}

#[derive(Default)]
pub struct LoadState {
    phase: Phase,
    load: Option<Load>,
    start: Startup,
    /// Whether an AOF was loaded.
    has_log: bool,
    /// The last replication offset recorded in the loaded AOF.
    log_offset: Option<u64>,
    /// The reload in progress, and the client that requested it. `None` during the initial load.
    reload: Option<(Reload, Requester)>,
    /// The replication state from the RDB file loaded at startup. It is kept until replication begins.
    resumption: Option<Resumption>,
    is_slow: bool,
    had_data: bool,
    is_ready: bool,
    lineage: Lineage,
    /// Whether the loaded snapshot was saved by a node for itself, rather than for a full sync.
    is_saved: bool,
    /// Whether any key was loaded at startup.
    has_keys: bool,
    windows: u64,
}

struct Load {
    source: Source,
    facts: LoadFacts,
    began_ns: u64,
    progress: ProgressLog,
    /// The ID of the request that installs the new stores, while it is in flight. It is a *global operation*: one that runs with
    /// all shards locked.
    replacing: Option<QueryId>,
    queue: ApplyQueue,
    router: Arc<Router>,
    in_flight: HashSet<u64>,
    /// Whether the window in flight locks all shards.
    together: bool,
    /// `Some` once all input has been read. The inner value is the AOF's directory, or `None` for an RDB file.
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
        let phase = if begins { Phase::Requested } else { Phase::Idle };
        LoadState { phase, had_data: begins, ..LoadState::default() }
    }

    /// Returns whether the load is considered slow. Clients then get the LOADING error instead of waiting for it to finish.
    pub fn is_slow(&self) -> bool {
        self.is_slow
    }

    pub fn facts(&self) -> Option<LoadFacts> {
        self.load.as_ref().filter(|_| self.is_loading_data()).map(|load| load.facts)
    }

    /// Returns whether startup or a load is pending or running.
    pub fn is_loading(&self) -> bool {
        matches!(self.phase, Phase::Requested | Phase::Flushing) || self.load.is_some() || self.start != Startup::Over
    }

    /// Returns whether a load prevents reads. DEBUG RELOAD does not.
    pub fn is_loading_data(&self) -> bool {
        self.is_loading() && !matches!(self.reload, Some((Reload::Rdb { .. }, _)))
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

    pub fn log_offset(&self) -> Option<u64> {
        self.log_offset
    }

    pub fn had_data(&self) -> bool {
        self.had_data
    }

    /// Marks the node as ready. Returns true on the first call.
    pub fn mark_ready(&mut self) -> bool {
        !std::mem::replace(&mut self.is_ready, true)
    }

    pub fn is_saved(&self) -> bool {
        self.is_saved
    }

    pub fn set_has_keys(&mut self, has_keys: bool) {
        self.has_keys = has_keys;
    }

    /// Returns the last write in the loaded files. Keys of unknown origin count as a write without a history.
    pub fn last_write(&self) -> Option<LastWrite> {
        let known = self.lineage.last_write().map(|(segments, written)| LastWrite::new(segments, written));
        known.or(self.has_keys.then(LastWrite::default))
    }

    pub fn take_lineage(&mut self) -> Lineage {
        std::mem::take(&mut self.lineage)
    }

    pub fn mark_slow(&mut self) {
        self.is_slow = true;
    }

    /// Marks the running load as slow if it has taken too long. Returns true only on the call that marks it.
    pub fn became_slow(&mut self, min_bytes: u64) -> bool {
        let became_slow = !self.is_slow && self.load.as_ref().is_some_and(|load| load.is_slow(min_bytes));
        self.is_slow |= became_slow;
        became_slow
    }

    pub fn is_reloading(&self) -> bool {
        self.reload.is_some()
    }

    /// Queues a reload, to start once the in-flight writes have completed. Fails if another load is pending or running, or with
    /// the message `rejection` if one is given.
    pub fn queue_reload(&mut self, reload: Reload, requester: Requester, rejection: Option<&'static str>) -> Handled {
        if self.is_loading() || self.is_reloading() {
            return Err(Error::new("ERR Background save already in progress"));
        }
        rejection.map_or(Ok(()), |text| Err(Error::new(text)))?;
        (self.phase, self.reload) = (Phase::Draining, Some((reload, requester)));
        Ok(())
    }

    pub fn reload(&self) -> Option<(Reload, Requester)> {
        self.reload
    }

    pub fn end_reload(&mut self) -> Option<Requester> {
        (self.phase, self.load) = (Phase::Idle, None);
        self.reload.take().map(|(_, requester)| requester)
    }

    pub fn phase(&self) -> Phase {
        self.phase
    }

    pub fn wait_for(&mut self, phase: Phase) {
        self.phase = phase;
    }

    pub fn is_running(&self) -> bool {
        self.load.is_some()
    }

    pub fn resumption(&mut self) -> &mut Option<Resumption> {
        &mut self.resumption
    }

    /// Starts the requested load.
    pub fn begin(
        &mut self,
        config: &Config,
        mut plan: Plan,
        names: Names,
        registry: &'static Registry,
        waker: &Waker,
    ) -> io::Result<()> {
        let reload = self.reload.map(|(reload, _)| reload);
        // Keep expired keys during DEBUG RELOAD, so that they expire normally and the deletions are propagated. If the load
        // silently dropped a key, the replicas and the AOF would still have it, and would apply later writes to its old value.
        plan.keep_expired |= matches!(reload, Some(Reload::Rdb { .. }));
        let (settings, waker) = (Arc::new(config.settings()), waker.try_clone()?);
        let router = Arc::new(router(registry, plan.owners.clone()));
        let source = if reload.map_or(config.flag(key!("appendonly")), |reload| reload == Reload::Aof) {
            if reload.is_none() {
                moving::check_finished(&names).map_err(io::Error::other)?;
                seed_aof_from_rdb(config).map_err(io::Error::other)?;
            }
            let router = router.clone();
            let may_truncate = config.flag(key!("aof-load-truncated"));
            let max_corrupt_tail = config.number(key!("aof-load-corrupt-tail-max-size"));
            let request = reader::Request { names, plan, settings, may_truncate, max_corrupt_tail, registry, router };
            Source::Log(LogReader::start(request, waker)?)
        } else {
            Source::Snapshot(SnapshotReader::start(snapshot_path(config), plan, settings, waker)?)
        };
        self.phase = Phase::Idle;
        self.load = Some(Load {
            source,
            facts: LoadFacts { began: seconds(), ..LoadFacts::default() },
            began_ns: clock::monotonic_ns(),
            progress: ProgressLog::start(),
            replacing: None,
            queue: ApplyQueue::default(),
            router,
            in_flight: HashSet::new(),
            together: false,
            ended: None,
        });
        Ok(())
    }

    /// Returns the next step of the load, or `None` if it has to wait for the reader or the data cores.
    pub fn poll(&mut self) -> Option<LoadStep> {
        let load = self.load.as_mut()?;
        loop {
            if load.replacing.is_some() {
                return None;
            }
            if let Some(task) = load.queue.take_tasks(&load.router).next() {
                return Some(LoadStep::Route(task));
            }
            let has_room = !load.together && load.in_flight.len() < Threshold::PiecesUnderWay.get();
            let may_run = |window: &Window| has_room && (!window.together || load.in_flight.is_empty());
            match load.queue.pop_if(&load.router, may_run) {
                Err(reason) => return Some(LoadStep::Fail(reason)),
                Ok(Some(window)) if window.parts.is_empty() => continue,
                Ok(Some(window)) => {
                    self.windows += 1;
                    load.together = window.together;
                    load.in_flight.insert(self.windows | FROM_DISK);
                    return Some(LoadStep::Apply(self.windows | FROM_DISK, window));
                }
                Ok(None) => {}
            }
            if let Some(directory) = load.ended.take_if(|_| load.queue.is_empty() && load.in_flight.is_empty()) {
                let seconds = clock::monotonic_ns().saturating_sub(load.began_ns) as f64 / 1e9;
                self.has_log = directory.as_ref().is_some_and(|directory| !directory.is_empty());
                let lineage = match &load.source {
                    Source::Log(reader) => reader.lineage(),
                    Source::Snapshot(reader) => reader.lineage(),
                };
                self.lineage = lineage.cloned().unwrap_or_default();
                self.is_saved = matches!(&load.source, Source::Snapshot(reader) if reader.is_saved());
                self.load = None;
                return Some(LoadStep::Finish(directory, seconds));
            }
            if load.ended.is_some() || load.queue.waiting() > Threshold::LinkInput.get() {
                return None;
            }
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
                reader::Event::Progress(bytes) => {
                    load.facts.loaded = bytes;
                    load.progress.report("Loading the dataset", bytes >> 20, load.facts.total >> 20, "MiB");
                }
                reader::Event::Offset(offset) => self.log_offset = Some(offset),
                reader::Event::Frame(frame) => load.queue.push(frame),
                reader::Event::End(directory) => load.ended = Some(Some(directory)),
                reader::Event::Base(loaded) => return Some(LoadStep::Install(loaded)),
                reader::Event::Missing if self.reload.is_none() => load.ended = Some(None),
                reader::Event::Missing => return Some(LoadStep::Fail("there is no snapshot file".into())),
                reader::Event::Failed(reason) => return Some(LoadStep::Fail(reason)),
            }
        }
    }

    /// Sends the loaded stores to the data cores.
    pub fn install(&mut self, loaded: Loaded, cores: &mut FanOut<Then>, outgoing: &mut Outgoing) {
        let Loaded { keys, expired, empty, skipped, functions, scripts: _, stores, mut facts } = loaded;
        let expired_count = expired.len();
        log::info!(
            "Done loading RDB, keys loaded: {keys}, keys expired: {expired_count}, empty keys skipped: {empty}."
        );
        if skipped > 0 {
            log::warn!("{skipped} keys were skipped: their types are unsupported.");
            facts.diverged = true;
        }
        let stores = stores.into_iter().map(Box::new).collect();
        let op = match self.reload {
            Some((Reload::Rdb { mode, .. }, _)) if mode != MergeMode::Replace => {
                GlobalOp::Add { stores, functions, replaces: mode == MergeMode::Overwrite }
            }
            _ => GlobalOp::Replace(stores, functions),
        };
        let Some(load) = &mut self.load else { return };
        load.replacing = Some(cores.run_global(op, outgoing));
        if let Source::Snapshot(_) = load.source {
            load.ended = Some(None);
            self.resumption = self.reload.is_none().then_some((facts, expired));
        }
    }

    /// Records the answer to global operation `id`. Returns whether the load waited for it.
    pub fn installed(&mut self, id: QueryId) -> bool {
        self.load.as_mut().is_some_and(|load| load.replacing.take_if(|awaited| *awaited == id).is_some())
    }

    pub fn window_applied(&mut self, number: u64) {
        if let Some(load) = &mut self.load {
            load.together = false;
            load.in_flight.remove(&number);
        }
    }

    /// Describes a failed load. For a reload, logs the failure and returns `Ok` with the error reply for the client. For the
    /// initial load, returns `Err` with the message to log before exiting.
    pub fn explain_failure(&self, reason: &str, config: &Config) -> Result<Error, String> {
        const FATAL: &str = "Fatal error loading the DB, check server logs. Exiting.";
        let text = match self.reload {
            Some((Reload::Rdb { .. }, _)) => "ERR Error trying to load the RDB dump",
            Some((Reload::Aof, _)) => "ERR Error trying to load the AOF files, check server logs",
            None if reports_unsupported(reason) => return Err(format!("{reason}. {FATAL}")),
            None if config.flag(key!("appendonly")) => {
                return Err(format!("{reason}. {FATAL} (redis-check-aof locates the corruption.)"));
            }
            None => {
                let path = snapshot_path(config).display().to_string();
                log::error!("Error while reading the snapshot {path}: {reason}");
                let hint = format!("(redis-check-rdb {path} locates the corruption.)");
                return Err(format!("{reason}. Terminating server after rdb file reading failure. {FATAL} {hint}"));
            }
        };
        log::error!("{text}: {reason}");
        Ok(Error::new(text))
    }
}

/// Uses the RDB file as the AOF's base if there is no AOF, as happens when `appendonly` is enabled while the node is down. Redis
/// would ignore the RDB file, and overwrite it with an empty one at shutdown.
fn seed_aof_from_rdb(config: &Config) -> Result<(), String> {
    let (mut directory, path) = (Directory::open(log_names(config))?, snapshot_path(config));
    if directory.has_log() || !folder::is_file(&path)? {
        return Ok(());
    }
    log::warn!("Found an RDB file but no AOF: using the RDB file as the AOF base");
    directory.begin_with(&path, config.flag(key!("aof-use-rdb-preamble")))
}
