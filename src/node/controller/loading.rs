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
pub(super) mod state;

use crate::base::ids::QueryId;
use crate::cores::bus::driver::Outgoing;
use crate::data::load::Plan;
use crate::data::plane::message::{Message, Notice};
use crate::node::aof::directory::Directory;
use crate::node::aof::reader::{self, LogReader};
use crate::node::config::Config;
use crate::node::controller::loading::state::Reload;
use crate::node::controller::pause::{FOR_GOOD, Holder};
use crate::node::controller::rdb::state::{After, snapshot_path};
use crate::node::controller::rdb::{NO_DATA_YET, plan};
use crate::node::controller::requester::Requester;
use crate::node::controller::{Controller, Handled, log_names};
use crate::node::log::last_words;
use crate::node::snapshot_file::SnapshotReader;
use crate::resp::Error;
use state::{LoadStep, Source, Start, Wanted};
use std::sync::Arc;

impl Controller {
    /// Starts DEBUG RELOAD or LOADAOF. Writes pause first: otherwise one core could acknowledge a write that another no longer logs.
    pub(super) fn begin_reload(&mut self, reload: Reload, requester: Requester, outgoing: &mut Outgoing) -> Handled {
        if self.loading.is_loading() || self.loading.is_reloading() {
            return Err(Error::new("ERR Background save already in progress"));
        }
        if self.replication.is_emptied() {
            return Err(Error::new(NO_DATA_YET));
        }
        if self.slot_migrations.has_imports() {
            return Err(Error::new("ERR Slots are being imported: try again when they have arrived"));
        }
        // The reload needs every shard, so a requesting transaction must release its locks.
        outgoing.push((requester.core, Message::Tell(Notice::LetGo(requester.id))));
        self.loading.queue_reload(reload, requester);
        self.pause.set(Holder::Reload, FOR_GOOD, &mut self.cores, outgoing);
        Ok(())
    }

    /// No write of a client is under way any more: DEBUG RELOAD or LOADAOF goes on, if one waits for that.
    pub(crate) fn writes_stand_still(&mut self, outgoing: &mut Outgoing) {
        let Some((reload, requester)) = self.loading.take_reload() else { return };
        self.with_replication(outgoing, |replication| replication.hold_stream(true));
        match reload {
            Reload::Rdb { save: true, .. } => self.save_and(After::Reload(requester), outgoing),
            Reload::Rdb { save: false, .. } => self.want(Wanted::Snapshot(requester), outgoing),
            Reload::Aof => self.want(Wanted::Log(requester), outgoing),
        }
    }

    /// Lets all go on that has waited for DEBUG RELOAD or LOADAOF.
    fn end_reload(&mut self, outgoing: &mut Outgoing) {
        self.loading.end_reload();
        self.tell_disk(outgoing);
        self.pause.set(Holder::Reload, None, &mut self.cores, outgoing);
        self.with_replication(outgoing, |replication| replication.hold_stream(false));
        self.put_in_place(outgoing);
    }

    /// The snapshot for DEBUG RELOAD is there, or could not be made.
    pub(crate) fn saved_for_reload(&mut self, requester: Requester, saved: bool, outgoing: &mut Outgoing) {
        if saved {
            self.want(Wanted::Snapshot(requester), outgoing);
        } else {
            self.end_reload(outgoing);
            requester.fail(Error::new("ERR"), outgoing);
        }
    }

    /// Has something loaded when all data cores go by that.
    fn want(&mut self, wanted: Wanted, outgoing: &mut Outgoing) {
        self.loading.request(wanted);
        self.tell_disk(outgoing);
    }

    /// The node's regular work: begins to load what it has at its start.
    pub(crate) fn tick_loading(&mut self, outgoing: &mut Outgoing) {
        if self.loading.became_slow(self.config.number("loading-process-events-interval-bytes")) {
            return self.tell_disk(outgoing);
        }
        if self.loading.stage() != Start::Data || self.loading.running().is_some() {
            return;
        }
        if self.loading.requested().is_none() {
            self.settle_slots(outgoing);
        } else {
            self.tell_disk(outgoing);
        }
    }

    /// Begins to load what is wanted, if all data cores go by that.
    pub(crate) fn begin_loading(&mut self, outgoing: &mut Outgoing) {
        if self.loading.requested().is_none() || !self.replication.is_settled() {
            return;
        }
        match self.loading.requested() {
            // A snapshot is of the data that there was.
            Some(Wanted::Log(..)) if self.snapshot_is_made() => {}
            // Nothing is logged any more, and what was is on its way. So may a base be, also of a log that is off.
            Some(Wanted::Log(..)) => {
                if !self.loading.set_flushing(true) {
                    self.aof.flush_log();
                }
            }
            _ => self.load_wanted(outgoing),
        }
    }

    /// All that was logged is in the file.
    pub(crate) fn log_flushed(&mut self, outgoing: &mut Outgoing) {
        if self.aof.facts().placing {
            // A new base came behind it, which takes the files away that would be read.
            return self.aof.flush_log();
        }
        if self.loading.set_flushing(false) {
            self.load_wanted(outgoing);
        }
    }

    fn load_wanted(&mut self, outgoing: &mut Outgoing) {
        let Some(wanted) = self.loading.requested() else { return };
        self.memory.record_baseline();
        let log = matches!(wanted, Wanted::Log(..)) || wanted == Wanted::Start && self.config.flag("appendonly");
        if log
            && wanted == Wanted::Start
            && let Err(reason) = begin_log_with_snapshot(&self.config)
        {
            return self.load_failed(wanted, &reason, outgoing);
        }
        // What a replica deletes is its primary's to say. And a node that reloads has replicas and a log, which are told
        // when it deletes the key itself: were it just not there, they would apply what is written next to the old value.
        let keep_expired = self.starts_as_replica() || matches!(wanted, Wanted::Snapshot(..));
        match self.source(log, keep_expired) {
            Ok(source) => self.loading.begin(source),
            Err(error) => self.load_failed(wanted, &error.to_string(), outgoing),
        }
    }

    fn source(&self, log: bool, keep_expired: bool) -> std::io::Result<Source> {
        let plan = Plan { keep_expired, ..plan(self.owners.clone(), self.hasher) };
        let settings = Arc::new(self.config.settings());
        let waker = self.waker.try_clone()?;
        if !log {
            return SnapshotReader::start(snapshot_path(&self.config), plan, settings, waker).map(Source::Snapshot);
        }
        let (registry, owners) = (self.registry, plan.owners.clone());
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

    pub(crate) fn look_after_loading(&mut self, outgoing: &mut Outgoing) {
        while let Some(step) = self.loading.poll() {
            match step {
                LoadStep::Apply(number, window) => self.apply(number, window, outgoing),
                LoadStep::Install(loaded) => {
                    self.rdb.record_load(&loaded);
                    self.replication_driver.resumption = self.loading.install(*loaded, &mut self.cores, outgoing);
                }
                LoadStep::Finish(directory) => return self.loaded_all(directory, outgoing),
                LoadStep::Fail(wanted, reason) => self.load_failed(wanted, &reason, outgoing),
            }
        }
    }

    /// The new stores serve, or can't.
    pub(crate) fn placed(&mut self, number: QueryId, result: Result<(), &Error>, outgoing: &mut Outgoing) {
        let Some(wanted) = self.loading.installed(number) else { return };
        match result {
            Ok(()) => self.look_after_loading(outgoing),
            Err(error) => self.load_failed(wanted, &error.to_string(), outgoing),
        }
    }

    fn loaded_all(&mut self, directory: Option<Box<Directory>>, outgoing: &mut Outgoing) {
        let Some((wanted, seconds)) = self.loading.finish(directory.as_deref()) else { return };
        match wanted {
            Wanted::Snapshot(requester) => {
                self.end_reload(outgoing);
                requester.ok(outgoing);
            }
            Wanted::Log(requester) => {
                log::warn!("Append Only File loaded by DEBUG LOADAOF");
                directory.into_iter().for_each(|directory| self.aof.adopt_log(directory));
                self.end_reload(outgoing);
                self.replication_driver.pending.push(requester);
            }
            Wanted::Start => {
                if let Some(directory) = directory {
                    log::info!("DB loaded from append only file: {seconds:.3} seconds");

                    self.aof.adopt_log(directory);
                    self.aof.configure_writer(&self.config, self.snapshot_is_made());
                    self.aof.open(&self.config);
                    self.loading.enter(Start::Log);
                    return;
                }
                if self.rdb.facts().loaded != (0, 0) {
                    log::info!("DB loaded from disk: {seconds:.3} seconds");
                }
                return self.settle_slots(outgoing);
            }
        }
        self.data_is_there(outgoing);
    }

    /// Gives up a log that uses a database which the node lacks: the next rewrite would delete its keys for good.
    pub(super) fn refuse_log_of_more_databases(&mut self, outgoing: &mut Outgoing) {
        let Some(wanted) = self.loading.running() else { return };
        let directive = if self.part.is_some() { "cluster-databases" } else { "databases" };
        let count: u64 = self.config.number(directive);
        let reason =
            format!("The append-only file uses more databases than the {count} of this node: raise '{directive}'");
        self.load_failed(wanted, &reason, outgoing);
    }

    fn load_failed(&mut self, wanted: Wanted, reason: &str, outgoing: &mut Outgoing) {
        self.loading.abort();
        let (requester, text) = match wanted {
            Wanted::Start if self.config.flag("appendonly") => {
                self.give_up(&format!(
                    "{reason}. Fatal error loading the DB, check server logs. Exiting. (redis-check-aof tells where a file is \
                     damaged.)"
                ))
            }
            Wanted::Start => {
                let path = snapshot_path(&self.config);
                log::error!("Error while reading the snapshot {}: {reason}", path.display());
                self.give_up(&format!(
                    "{reason}. Terminating server after rdb file reading failure. \
                     Fatal error loading the DB, check server logs. Exiting. (redis-check-rdb {} tells where it is damaged.)",
                    path.display()
                ))
            }
            Wanted::Snapshot(requester) => (requester, "ERR Error trying to load the RDB dump"),
            Wanted::Log(requester) => (requester, "ERR Error trying to load the AOF files, check server logs"),
        };
        log::error!("{text}: {reason}");
        self.end_reload(outgoing);
        requester.fail(Error::new(text), outgoing);
    }

    /// The node can't go on: what it would serve is not what it is to serve.
    pub(crate) fn give_up(&self, reason: &str) -> ! {
        self.drain.drain();
        last_words(reason);
        std::process::exit(1);
    }
}

/// Has the log begin with the snapshot if it was turned on while the node was down: then that has the data, and Redis would
/// pass it over, and replace it with an empty one at its end.
fn begin_log_with_snapshot(config: &Config) -> Result<(), String> {
    let (mut directory, path) = (Directory::open(log_names(config))?, snapshot_path(config));
    if directory.has_log() || !path.is_file() {
        return Ok(());
    }
    log::warn!("There is a snapshot, but no append-only file yet: it begins with the snapshot");
    directory.begin_with(&path, config.flag("aof-use-rdb-preamble"))
}
