//! Loading from disk: at startup, and for DEBUG RELOAD and DEBUG LOADAOF.
//!
//! ```text
//! RDB: a thread builds new stores -> they replace the old ones
//! AOF: the same for the base      -> a bounded number of command windows in flight, as from a primary
//! ```
//!
//! Clients get LOADING meanwhile. DEBUG RELOAD pauses writes instead, and serves reads from the old data. The primary's
//! stream, full syncs and slot imports also wait, because the load would undo their changes.

mod start;
pub(super) mod state;

use super::{Controller, Handled, Holder, Reload, Requester, log_names, snapshot_path};
use crate::base::ids::QueryId;
use crate::cores::bus::driver::Outgoing;
use crate::data::load::Plan;
use crate::data::plane::message::{Message, Notice};
use crate::node::aof::directory::Directory;
use crate::node::aof::reader::{self, LogReader};
use crate::node::config::Config;
use crate::node::controller::pause::INDEFINITELY;
use crate::node::controller::rdb::state::After;
use crate::node::controller::rdb::{NO_DATA_YET, plan};
use crate::node::log::last_words;
use crate::node::snapshot_file::SnapshotReader;
use crate::resp::Error;
use state::{LoadKind, LoadStep, Source, Startup};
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
        if self.migrations.has_imports() {
            return Err(Error::new("ERR Slots are being imported: try again when they have arrived"));
        }
        // The reload needs every shard, so a requesting transaction must release its locks.
        outgoing.push((requester.core, Message::Tell(Notice::ReleaseLocks(requester.id))));
        self.loading.queue_reload(reload, requester);
        self.pause.set(Holder::Reload, INDEFINITELY, &mut self.cores, outgoing);
        Ok(())
    }

    /// Continues a DEBUG RELOAD or LOADAOF that waited for writes to drain.
    pub(crate) fn continue_reload(&mut self, outgoing: &mut Outgoing) {
        let Some((reload, requester)) = self.loading.take_reload() else { return };
        self.with_replication(outgoing, |replication| replication.hold_stream(true));
        match reload {
            Reload::Rdb { save: true, .. } => self.queue_save(After::Reload(requester), outgoing),
            Reload::Rdb { save: false, .. } => self.request_load(LoadKind::Snapshot(requester), outgoing),
            Reload::Aof => self.request_load(LoadKind::Log(requester), outgoing),
        }
    }

    fn end_reload(&mut self, outgoing: &mut Outgoing) {
        self.loading.end_reload();
        self.publish_disk_state(outgoing);
        self.pause.set(Holder::Reload, None, &mut self.cores, outgoing);
        self.with_replication(outgoing, |replication| replication.hold_stream(false));
        self.install_full_sync(outgoing);
    }

    pub(crate) fn saved_for_reload(&mut self, requester: Requester, saved: bool, outgoing: &mut Outgoing) {
        if saved {
            self.request_load(LoadKind::Snapshot(requester), outgoing);
        } else {
            self.end_reload(outgoing);
            requester.fail(Error::new("ERR"), outgoing);
        }
    }

    fn request_load(&mut self, kind: LoadKind, outgoing: &mut Outgoing) {
        self.loading.request(kind);
        self.publish_disk_state(outgoing);
    }

    /// Starts the initial load, and reports a slow load to the data cores.
    pub(crate) fn tick_loading(&mut self, outgoing: &mut Outgoing) {
        if self.loading.became_slow(self.config.number("loading-process-events-interval-bytes")) {
            return self.publish_disk_state(outgoing);
        }
        if self.loading.stage() != Startup::Data || self.loading.running().is_some() {
            return;
        }
        if self.loading.requested().is_none() {
            self.reconcile_slots(outgoing);
        } else {
            self.publish_disk_state(outgoing);
        }
    }

    /// Starts the requested load once all data cores have applied the loading state.
    pub(crate) fn begin_loading(&mut self, outgoing: &mut Outgoing) {
        if self.loading.requested().is_none() || !self.replication.is_settled() {
            return;
        }
        match self.loading.requested() {
            // Let a snapshot of the old data finish.
            Some(LoadKind::Log(..)) if self.is_snapshotting() => {}
            // Logging has stopped, but writes may be in flight. So may a base, even if the AOF is off.
            Some(LoadKind::Log(..)) => {
                if !self.loading.set_flushing(true) {
                    self.aof.flush();
                }
            }
            _ => self.open_load(outgoing),
        }
    }

    pub(crate) fn on_aof_flushed(&mut self, outgoing: &mut Outgoing) {
        if self.aof.facts().placing {
            // A new base was queued after the flush, and will delete the files to be read.
            return self.aof.flush();
        }
        if self.loading.set_flushing(false) {
            self.open_load(outgoing);
        }
    }

    fn open_load(&mut self, outgoing: &mut Outgoing) {
        let Some(kind) = self.loading.requested() else { return };
        self.memory.record_baseline();
        let log = matches!(kind, LoadKind::Log(..)) || kind == LoadKind::Start && self.config.flag("appendonly");
        if log
            && kind == LoadKind::Start
            && let Err(reason) = seed_aof_from_rdb(&self.config)
        {
            return self.load_failed(kind, &reason, outgoing);
        }
        // A replica expires keys only on its primary's command. A reloading node must propagate each expiry: if the key just
        // vanished, replicas and the AOF would apply later writes to the old value.
        let keep_expired = self.starts_as_replica() || matches!(kind, LoadKind::Snapshot(..));
        match self.source(log, keep_expired) {
            Ok(source) => self.loading.begin(source),
            Err(error) => self.load_failed(kind, &error.to_string(), outgoing),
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
            names: self.aof.location(&self.config),
            plan,
            settings,
            may_truncate: self.config.flag("aof-load-truncated"),
            max_corrupt_tail: self.config.number("aof-load-corrupt-tail-max-size"),
            registry,
            target: Box::new(move |args| crate::node::controller::replication::target(registry, &owners, args)),
        };
        LogReader::start(request, waker).map(Source::Log)
    }

    pub(crate) fn poll_load(&mut self, outgoing: &mut Outgoing) {
        while let Some(step) = self.loading.poll() {
            match step {
                LoadStep::Apply(number, window) => self.apply(number, window, outgoing),
                LoadStep::Install(loaded) => {
                    self.rdb.record_load(&loaded);
                    self.replication_driver.resumption = self.loading.install(*loaded, &mut self.cores, outgoing);
                }
                LoadStep::Finish(directory) => return self.finish_load(directory, outgoing),
                LoadStep::Fail(kind, reason) => self.load_failed(kind, &reason, outgoing),
            }
        }
    }

    pub(crate) fn on_load_installed(&mut self, number: QueryId, result: Result<(), &Error>, outgoing: &mut Outgoing) {
        let Some(kind) = self.loading.installed(number) else { return };
        match result {
            Ok(()) => self.poll_load(outgoing),
            Err(error) => self.load_failed(kind, &error.to_string(), outgoing),
        }
    }

    fn finish_load(&mut self, directory: Option<Box<Directory>>, outgoing: &mut Outgoing) {
        let Some((kind, seconds)) = self.loading.finish(directory.as_deref()) else { return };
        match kind {
            LoadKind::Snapshot(requester) => {
                self.end_reload(outgoing);
                requester.ok(outgoing);
            }
            LoadKind::Log(requester) => {
                log::warn!("Append Only File loaded by DEBUG LOADAOF");
                directory.into_iter().for_each(|directory| self.aof.adopt(directory));
                self.end_reload(outgoing);
                self.replication_driver.pending.push(requester);
            }
            LoadKind::Start => {
                if let Some(directory) = directory {
                    log::info!("DB loaded from append only file: {seconds:.3} seconds");
                    self.aof.adopt(directory);
                    self.aof.configure_writer(&self.config, self.is_snapshotting());
                    self.aof.open(&self.config);
                    self.loading.enter(Startup::Log);
                    return;
                }
                if self.rdb.facts().loaded != (0, 0) {
                    log::info!("DB loaded from disk: {seconds:.3} seconds");
                }
                return self.reconcile_slots(outgoing);
            }
        }
        self.announce_data(outgoing);
    }

    /// Rejects an AOF that selects a missing database, whose keys the next rewrite would lose.
    pub(super) fn reject_aof_database(&mut self, outgoing: &mut Outgoing) {
        let Some(kind) = self.loading.running() else { return };
        let directive = if self.cluster.is_some() { "cluster-databases" } else { "databases" };
        let count: u64 = self.config.number(directive);
        let reason =
            format!("The append-only file uses more databases than the {count} of this node: raise '{directive}'");
        self.load_failed(kind, &reason, outgoing);
    }

    fn load_failed(&mut self, kind: LoadKind, reason: &str, outgoing: &mut Outgoing) {
        self.loading.abort();
        let (requester, text) = match kind {
            LoadKind::Start if self.config.flag("appendonly") => {
                self.fatal(&format!(
                    "{reason}. Fatal error loading the DB, check server logs. Exiting. (redis-check-aof tells where a file is \
                     damaged.)"
                ))
            }
            LoadKind::Start => {
                let path = snapshot_path(&self.config);
                log::error!("Error while reading the snapshot {}: {reason}", path.display());
                self.fatal(&format!(
                    "{reason}. Terminating server after rdb file reading failure. \
                     Fatal error loading the DB, check server logs. Exiting. (redis-check-rdb {} locates the corruption.)",
                    path.display()
                ))
            }
            LoadKind::Snapshot(requester) => (requester, "ERR Error trying to load the RDB dump"),
            LoadKind::Log(requester) => (requester, "ERR Error trying to load the AOF files, check server logs"),
        };
        log::error!("{text}: {reason}");
        self.end_reload(outgoing);
        requester.fail(Error::new(text), outgoing);
    }

    /// Logs `reason` and exits, because the node would otherwise serve wrong data.
    pub(crate) fn fatal(&self, reason: &str) -> ! {
        self.log_drain.drain();
        last_words(reason);
        std::process::exit(1);
    }
}

/// Uses the RDB file as the base of an AOF that was enabled while the node was down. Redis would ignore that file, and
/// overwrite it with an empty one at shutdown.
fn seed_aof_from_rdb(config: &Config) -> Result<(), String> {
    let (mut directory, path) = (Directory::open(log_names(config))?, snapshot_path(config));
    if directory.has_log() || !path.is_file() {
        return Ok(());
    }
    log::warn!("Found an RDB file but no AOF: using the RDB file as the AOF base");
    directory.begin_with(&path, config.flag("aof-use-rdb-preamble"))
}
