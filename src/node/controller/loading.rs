//! The controller's work for loading from disk: at the node's start, for DEBUG RELOAD and for DEBUG LOADAOF.
//!
//! ```text
//! snapshot: a thread makes new stores  ->  they take the place of the old ones
//! log:      the same for its base      ->  windows of commands, as a primary would send them, a bounded number at a time
//! ```
//!
//! Meanwhile clients are told that the node is loading; DEBUG RELOAD holds their writes instead, since the old data serves
//! until the new is there. So do a primary's stream and snapshot wait, and slots do not come: what they changed would be undone.

mod start;

use crate::base::ids::QueryId;
use crate::base::limits;
use crate::cores::bus::driver::Outgoing;
use crate::cores::clock;
use crate::data::load::{Loaded, Plan};
use crate::data::plane::message::query::BusCommand;
use crate::data::plane::message::stats::LoadFacts;
use crate::data::plane::message::{GlobalOp, Message, ThreadId};
use crate::data::store::Store;
use crate::node::aof::directory::Directory;
use crate::node::aof::reader::{self, LogReader};
use crate::node::controller::parts::ok;
use crate::node::controller::pause::{FOR_GOOD, Holder};
use crate::node::controller::rdb::{After, NO_DATA_YET, plan, refuse};
use crate::node::controller::{Controller, answer, answer_later, aof};
use crate::node::log::last_words;
use crate::node::snapshot_file::{Read, SnapshotReader};
use crate::replication::stream_splitter::Window;
use crate::resp::Error;
use start::Start;
use std::collections::HashSet;
use std::sync::Arc;

/// Windows that come from the disk have this bit in their number, those of a primary have not.
pub(crate) const FROM_DISK: u64 = 1 << 63;

/// What is loaded, and for whom.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// What the node has at its start.
    Start,
    /// The snapshot, for DEBUG RELOAD.
    Snapshot(ThreadId, QueryId),
    /// The append-only log, for DEBUG LOADAOF.
    Log(ThreadId, QueryId),
}

/// What becomes of the data that a loaded snapshot meets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Onto {
    /// It goes.
    #[default]
    Nothing,
    /// It stays, and may have nothing of the same name.
    Others,
    /// It stays, less what the snapshot has too.
    Any,
}

/// What follows when no write is under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Quiet {
    /// The data is saved, then loaded again.
    Save,
    /// The snapshot is loaded as it is.
    Snapshot,
    /// The append-only log is loaded.
    Log,
}

enum Source {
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
    /// The slots that hold keys, as the data cores tell them at the start.
    pub(crate) populated: Vec<u64>,
    /// Whether a DEBUG RELOAD or LOADAOF is under way.
    pub(super) reloads: bool,
    /// One that waits until no write is under way.
    quiet: Option<(Quiet, (ThreadId, QueryId))>,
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
    pub(crate) fn takes_long(&self) -> bool {
        self.long
    }

    /// Returns what INFO tells.
    pub fn facts(&self) -> Option<LoadFacts> {
        let load = self.load.as_ref().filter(|load| !matches!(load.wanted, Wanted::Snapshot(..)));
        load.map(|load| load.facts)
    }
}

impl Controller {
    /// Returns whether something is being loaded, or is to be.
    pub(crate) fn is_loading(&self) -> bool {
        self.loading.wanted.is_some() || self.loading.load.is_some() || self.loading.start != Start::Over
    }

    /// Returns whether nothing is to be answered from the data because of that.
    pub(crate) fn is_loading_data(&self) -> bool {
        let wanted = self.loading.load.as_ref().map(|load| load.wanted).or(self.loading.wanted);
        self.loading.start != Start::Over || wanted.is_some_and(|wanted| !matches!(wanted, Wanted::Snapshot(..)))
    }

    /// DEBUG RELOAD: to the file and back.
    pub(crate) fn reload(&mut self, from: ThreadId, number: QueryId, command: &BusCommand, outgoing: &mut Outgoing) {
        let options = &command.args[2..];
        let has = |word: &[u8]| options.iter().any(|given| given.eq_ignore_ascii_case(word));
        let known = options
            .iter()
            .all(|given| [&b"merge"[..], b"noflush", b"nosave"].iter().any(|word| given.eq_ignore_ascii_case(word)));
        let refusal = if !known {
            "ERR DEBUG RELOAD only supports the MERGE, NOFLUSH and NOSAVE options."
        } else if let Some(refusal) = self.refuse_reload() {
            refusal
        } else {
            self.loading.onto = match (has(b"noflush"), has(b"merge")) {
                (false, _) => Onto::Nothing,
                (true, false) => Onto::Others,
                (true, true) => Onto::Any,
            };
            let quiet = if has(b"nosave") { Quiet::Snapshot } else { Quiet::Save };
            return self.begin_reload(quiet, answer_later(from, number, outgoing), outgoing);
        };
        answer(from, number, command, outgoing, |_| Err(Error::new(refusal)));
    }

    /// Returns why there can be no DEBUG RELOAD or LOADAOF now.
    fn refuse_reload(&self) -> Option<&'static str> {
        if self.is_loading() || self.loading.reloads {
            return Some("ERR Background save already in progress");
        }
        if self.replication_driver.replication.is_emptied() {
            return Some(NO_DATA_YET);
        }
        self.slot_migrations.has_imports().then_some("ERR Slots are being imported: try again when they have arrived")
    }

    fn begin_reload(&mut self, quiet: Quiet, command: (ThreadId, QueryId), outgoing: &mut Outgoing) {
        (self.loading.reloads, self.loading.quiet) = (true, Some((quiet, command)));
        self.pause_writes(Holder::Reload, FOR_GOOD, outgoing);
    }

    /// No write of a client is under way any more: DEBUG RELOAD or LOADAOF goes on, if one waits for that.
    pub(crate) fn writes_stand_still(&mut self, outgoing: &mut Outgoing) {
        let Some((quiet, (to, number))) = self.loading.quiet.take() else { return };
        self.with_replication(outgoing, |replication| replication.hold_stream(true));
        match quiet {
            Quiet::Save => self.save_and(After::Reload(to, number), outgoing),
            Quiet::Snapshot => self.want(Wanted::Snapshot(to, number), outgoing),
            Quiet::Log => self.want(Wanted::Log(to, number), outgoing),
        }
    }

    /// Lets all go on that has waited for DEBUG RELOAD or LOADAOF.
    fn end_reload(&mut self, outgoing: &mut Outgoing) {
        self.loading.reloads = false;
        self.tell_disk(outgoing);
        self.pause_writes(Holder::Reload, None, outgoing);
        self.with_replication(outgoing, |replication| replication.hold_stream(false));
        self.put_in_place(outgoing);
    }

    /// The snapshot for DEBUG RELOAD is there, or could not be made.
    pub(crate) fn saved_for_reload(&mut self, command: (ThreadId, QueryId), saved: bool, outgoing: &mut Outgoing) {
        if saved {
            self.want(Wanted::Snapshot(command.0, command.1), outgoing);
        } else {
            self.end_reload(outgoing);
            refuse(command, "ERR", outgoing);
        }
    }

    /// DEBUG LOADAOF: writes wait, since one core would still answer for what another does not log any more. What was logged
    /// so far is written first.
    pub(crate) fn load_log_command(
        &mut self,
        from: ThreadId,
        number: QueryId,
        command: &BusCommand,
        outgoing: &mut Outgoing,
    ) {
        match self.refuse_reload() {
            Some(refusal) => answer(from, number, command, outgoing, |_| Err(Error::new(refusal))),
            None => self.begin_reload(Quiet::Log, answer_later(from, number, outgoing), outgoing),
        }
    }

    /// Has something loaded when all data cores go by that.
    fn want(&mut self, wanted: Wanted, outgoing: &mut Outgoing) {
        self.loading.wanted = Some(wanted);
        self.tell_disk(outgoing);
    }

    /// The node's regular work: begins to load what it has at its start.
    pub(crate) fn tick_loading(&mut self, outgoing: &mut Outgoing) {
        let unseen = self.config.number("loading-process-events-interval-bytes");
        let part = &mut self.loading;
        if !part.long && part.load.as_ref().is_some_and(|load| load.takes_long(unseen)) {
            part.long = true;
            return self.tell_disk(outgoing);
        }
        if part.start != Start::Data || part.load.is_some() {
            return;
        }
        if part.wanted.is_none() {
            self.settle_slots(outgoing);
        } else {
            self.tell_disk(outgoing);
        }
    }

    /// Begins to load what is wanted, if all data cores go by that.
    pub(crate) fn begin_loading(&mut self, outgoing: &mut Outgoing) {
        if self.loading.wanted.is_none() || !self.replication_driver.replication.is_settled() {
            return;
        }
        match self.loading.wanted {
            // A snapshot is of the data that there was.
            Some(Wanted::Log(..)) if self.snapshot_is_made() => {}
            // Nothing is logged any more, and what was is on its way. So may a base be, also of a log that is off.
            Some(Wanted::Log(..)) => {
                if !self.loading.flushing {
                    self.loading.flushing = true;
                    self.flush_log();
                }
            }
            _ => self.load_wanted(outgoing),
        }
    }

    /// All that was logged is in the file.
    pub(crate) fn log_flushed(&mut self, outgoing: &mut Outgoing) {
        if self.aof.facts().placing {
            // A new base came behind it, which takes the files away that would be read.
            return self.flush_log();
        }
        if std::mem::take(&mut self.loading.flushing) {
            self.load_wanted(outgoing);
        }
    }

    fn load_wanted(&mut self, outgoing: &mut Outgoing) {
        let Some(wanted) = self.loading.wanted.take() else { return };
        self.note_own_memory();
        let log = matches!(wanted, Wanted::Log(..)) || wanted == Wanted::Start && self.config.flag("appendonly");
        if log
            && wanted == Wanted::Start
            && let Err(reason) = self.begin_log_with_snapshot()
        {
            return self.load_failed(wanted, &reason, outgoing);
        }
        // What a replica deletes is its primary's to say. And a node that reloads has replicas and a log, which are told
        // when it deletes the key itself: were it just not there, they would apply what is written next to the old value.
        let keep_expired = self.starts_as_replica() || matches!(wanted, Wanted::Snapshot(..));
        match self.source(log, keep_expired) {
            Ok(source) => {
                let facts = LoadFacts { began: clock::unix_us() / 1_000_000, ..LoadFacts::default() };
                self.loading.load = Some(Load {
                    wanted,
                    source,
                    facts,
                    began_ns: clock::monotonic_ns(),
                    replacing: None,
                    next: None,
                    under_way: HashSet::new(),
                    together: false,
                    ended: None,
                });
            }
            Err(error) => self.load_failed(wanted, &error.to_string(), outgoing),
        }
    }

    /// Has the log begin with the snapshot if it was turned on while the node was down: then that has the data, and Redis would
    /// pass it over, and replace it with an empty one at its end.
    fn begin_log_with_snapshot(&self) -> Result<(), String> {
        let (mut directory, path) = (Directory::open(aof::names(&self.config))?, self.snapshot_path());
        if directory.has_log() || !path.is_file() {
            return Ok(());
        }
        log::warn!("There is a snapshot, but no append-only file yet: it begins with the snapshot");
        directory.begin_with(&path, self.config.flag("aof-use-rdb-preamble"))
    }

    fn source(&self, log: bool, keep_expired: bool) -> std::io::Result<Source> {
        let plan = Plan { keep_expired, ..plan(self.owners.clone(), self.rdb.hasher) };
        let settings = Arc::new(self.config.settings());
        let waker = self.rdb.waker.try_clone()?;
        if !log {
            return SnapshotReader::start(self.snapshot_path(), plan, settings, waker).map(Source::Snapshot);
        }
        let (registry, owners) = (self.replication_driver.registry, plan.owners.clone());
        let request = reader::Request {
            names: self.aof.place(&self.config),
            plan,
            settings,
            may_truncate: self.config.flag("aof-load-truncated"),
            registry,
            target: Box::new(move |args| crate::node::controller::replication::target(registry, &owners, args)),
        };
        LogReader::start(request, waker).map(Source::Log)
    }

    /// Goes on with what is being loaded, as far as the data cores can follow.
    pub(crate) fn look_after_loading(&mut self, outgoing: &mut Outgoing) {
        while let Some(load) = &mut self.loading.load {
            if load.replacing.is_some() || load.together || load.under_way.len() >= limits::PIECES_UNDER_WAY {
                return;
            }
            if load.ended.is_some() || load.next.as_ref().is_some_and(|window| window.together) {
                if !load.under_way.is_empty() {
                    return;
                }
                if let Some(directory) = load.ended.take() {
                    return self.loaded_all(directory, outgoing);
                }
            }
            if let Some(window) = load.next.take() {
                self.loading.windows += 1;
                let number = self.loading.windows | FROM_DISK;
                if window.commands.is_empty() {
                    continue;
                }
                load.together = window.together;
                load.under_way.insert(number);
                self.apply(number, window, outgoing);
                continue;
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
            match event {
                None => return,
                Some(reader::Event::Total(bytes)) => load.facts.total = bytes,
                Some(reader::Event::Progress(bytes)) => load.facts.loaded = bytes,
                Some(reader::Event::Window(window)) => load.next = Some(window),
                Some(reader::Event::End(directory)) => load.ended = Some(Some(directory)),
                Some(reader::Event::Base(loaded)) => self.place(*loaded, outgoing),
                Some(reader::Event::Missing) if wanted == Wanted::Start => load.ended = Some(None),
                Some(reader::Event::Missing) => self.load_failed(wanted, "there is no snapshot file", outgoing),
                Some(reader::Event::Failed(reason)) => self.load_failed(wanted, &reason, outgoing),
            }
        }
    }

    /// Puts new stores in the place of the old ones.
    fn place(&mut self, loaded: Loaded, outgoing: &mut Outgoing) {
        let Loaded { keys, expired, empty, skipped, functions, stores, mut facts } = loaded;
        log::info!(
            "Done loading RDB, keys loaded: {keys}, keys expired: {}, empty keys skipped: {empty}.",
            expired.len()
        );
        if skipped > 0 {
            log::warn!("{skipped} keys were left out: coreslot does not have their types.");
            facts.diverged = true;
        }
        self.rdb.facts.loaded = (keys, expired.len() as u64);
        self.last.0 += 1;
        if let Some(load) = &mut self.loading.load {
            load.replacing = Some(self.last);
            if load.wanted == Wanted::Start && matches!(load.source, Source::Snapshot(_)) {
                self.replication_driver.resumption = Some((facts, expired));
            }
            if let Source::Snapshot(_) = load.source {
                load.ended = Some(None);
            }
        }
        let stores: Vec<Box<Store>> = stores.into_iter().map(Box::new).collect();
        let order = match std::mem::take(&mut self.loading.onto) {
            Onto::Nothing => GlobalOp::Replace(stores, functions),
            onto => GlobalOp::Add { stores, functions, replaces: onto == Onto::Any },
        };
        outgoing.push((ThreadId(0), Message::GlobalOp(self.last, Box::new(order))));
    }

    /// The new stores serve, or can't.
    pub(crate) fn placed(&mut self, number: QueryId, result: Result<(), &Error>, outgoing: &mut Outgoing) {
        let Some(load) = self.loading.load.as_mut().filter(|load| load.replacing == Some(number)) else { return };
        load.replacing = None;
        let wanted = load.wanted;
        match result {
            Ok(()) => self.look_after_loading(outgoing),
            Err(error) => self.load_failed(wanted, &error.to_string(), outgoing),
        }
    }

    /// A window was executed; whether it came from the disk.
    pub(crate) fn window_loaded(&mut self, number: u64, outgoing: &mut Outgoing) -> bool {
        if number & FROM_DISK == 0 {
            return false;
        }
        if let Some(load) = &mut self.loading.load {
            load.together = false;
            load.under_way.remove(&number);
        }
        self.look_after_loading(outgoing);
        true
    }

    fn loaded_all(&mut self, directory: Option<Box<Directory>>, outgoing: &mut Outgoing) {
        let Some(load) = self.loading.load.take() else { return };
        let seconds = clock::monotonic_ns().saturating_sub(load.began_ns) as f64 / 1e9;
        match load.wanted {
            Wanted::Snapshot(to, number) => {
                self.end_reload(outgoing);
                ok((to, number), outgoing);
            }
            Wanted::Log(to, number) => {
                log::warn!("Append Only File loaded by DEBUG LOADAOF");
                directory.into_iter().for_each(|directory| self.adopt_log(directory));
                self.end_reload(outgoing);
                self.replication_driver.pending.push((to, number));
            }
            Wanted::Start => {
                if let Some(directory) = directory {
                    log::info!("DB loaded from append only file: {seconds:.3} seconds");
                    self.loading.has_log = !directory.is_empty();
                    self.adopt_log(directory);
                    self.open_log();
                    self.loading.start = Start::Log;
                    return;
                }
                if self.rdb.facts.loaded != (0, 0) {
                    log::info!("DB loaded from disk: {seconds:.3} seconds");
                }
                return self.settle_slots(outgoing);
            }
        }
        self.data_is_there(outgoing);
    }

    /// Gives up a log that uses a database which the node lacks: the next rewrite would delete its keys for good.
    pub(super) fn refuse_log_of_more_databases(&mut self, outgoing: &mut Outgoing) {
        let Some(load) = &self.loading.load else { return };
        let directive = if self.part.is_some() { "cluster-databases" } else { "databases" };
        let count: u64 = self.config.number(directive);
        let reason =
            format!("The append-only file uses more databases than the {count} of this node: raise '{directive}'");
        self.load_failed(load.wanted, &reason, outgoing);
    }

    fn load_failed(&mut self, wanted: Wanted, reason: &str, outgoing: &mut Outgoing) {
        self.loading.load = None;
        self.loading.onto = Onto::Nothing;
        let (command, text) = match wanted {
            Wanted::Start if self.config.flag("appendonly") => {
                self.give_up(&format!(
                    "{reason}. Fatal error loading the DB, check server logs. Exiting. (redis-check-aof tells where a file is \
                     damaged.)"
                ))
            }
            Wanted::Start => {
                let path = self.snapshot_path();
                log::error!("Error while reading the snapshot {}: {reason}", path.display());
                self.give_up(&format!(
                    "{reason}. Terminating server after rdb file reading failure. \
                     Fatal error loading the DB, check server logs. Exiting. (redis-check-rdb {} tells where it is damaged.)",
                    path.display()
                ))
            }
            Wanted::Snapshot(to, number) => ((to, number), "ERR Error trying to load the RDB dump"),
            Wanted::Log(to, number) => ((to, number), "ERR Error trying to load the AOF files, check server logs"),
        };
        log::error!("{text}: {reason}");
        self.end_reload(outgoing);
        refuse(command, text, outgoing);
    }

    /// The node can't go on: what it would serve is not what it is to serve.
    pub(crate) fn give_up(&self, reason: &str) -> ! {
        self.drain.drain();
        last_words(reason);
        std::process::exit(1);
    }
}
