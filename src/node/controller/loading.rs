//! Loading from disk: at startup, and for DEBUG RELOAD and DEBUG LOADAOF.
//!
//! ```text
//! RDB: a thread builds new stores  -> they replace the old ones
//! AOF: the base is loaded likewise -> the commands are applied like a primary's stream, a bounded number of windows at a time
//! ```
//!
//! During a load, clients get the LOADING error. DEBUG RELOAD pauses writes instead, and serves reads from the old data. The
//! primary's stream, full syncs, slot imports and the deletion of keys in slots that this node no longer owns all wait until the
//! load ends, because the load would undo their changes.
//!
//! After the initial load, the node checks the slots of the loaded keys against nodes.conf and compares its position with
//! the rest of its shard. It then starts as a primary or a replica.

pub(super) mod state;

use super::{Controller, Handled, Holder, Requester, Then, interrupted_imports, now};
use crate::aof::directory::Directory;
use crate::config::key;
use crate::controller::rdb::state::{NO_DATA_YET, Purpose, has_save_points};
use crate::log::last_words;
use crate::service;
use coreslot_cluster::Loaded;
use coreslot_contract::audit::{self, Event};
use coreslot_cores::bus::driver::Outgoing;
use coreslot_cores::clock;
use coreslot_plane::holds::UNTIL_RELOADED;
use coreslot_plane::message::Notice;
use coreslot_plane::message::query::{Query, StoreQuery};
use coreslot_slot::Slot;
use coreslot_storage::load::Plan;
use state::Reload;
use state::{LoadStep, Phase, Startup};

impl Controller {
    /// Starts DEBUG RELOAD or LOADAOF. Writes are paused first. A load turns logging off, but not on all cores at the same
    /// instant. Without the pause, a core could forward a write to one that has stopped logging, and acknowledge it although it
    /// was never logged.
    pub(super) fn begin_reload(&mut self, reload: Reload, requester: Requester, outgoing: &mut Outgoing) -> Handled {
        const IMPORTING: &str = "ERR Slots are being imported: try again when they have arrived";
        let emptied = (self.replication.is_emptied() || self.full_sync.is_replacing_data()).then_some(NO_DATA_YET);
        self.loading.queue_reload(reload, requester, emptied.or(self.migrations.has_imports().then_some(IMPORTING)))?;
        self.schedule_slot_deletions(outgoing);
        // The reload needs every shard, so a requesting transaction must release its locks.
        outgoing.notify(requester.core, Notice::ReleaseLocks(requester.id));
        self.pause.set(Holder::Reload, Some(UNTIL_RELOADED), &mut self.cores, outgoing);
        Ok(())
    }

    /// Continues a DEBUG RELOAD or LOADAOF that waited for writes to drain.
    pub(crate) fn continue_reload(&mut self, outgoing: &mut Outgoing) {
        let (Phase::Draining, Some((reload, _))) = (self.loading.phase(), self.loading.reload()) else { return };
        self.loading.wait_for(Phase::Idle);
        self.with_replication(outgoing, |replication| replication.hold_stream(true));
        match reload {
            Reload::Rdb { save: true, .. } => self.queue_save(Purpose::Reload, outgoing),
            Reload::Rdb { save: false, .. } => self.request_load(outgoing),
            Reload::Aof => {
                self.loading.wait_for(Phase::Committing);
                self.aof.flush();
            }
        }
    }

    /// Resumes normal operation after a reload. Sends `reply`, if there is one, to the client that requested the reload.
    pub(super) fn end_reload(&mut self, reply: Option<Handled>, outgoing: &mut Outgoing) {
        let requester = self.loading.end_reload();
        self.publish_disk_state(outgoing);
        self.pause.set(Holder::Reload, None, &mut self.cores, outgoing);
        self.with_replication(outgoing, |replication| replication.hold_stream(false));
        self.install_full_sync(outgoing);
        requester.zip(reply).into_iter().for_each(|(requester, reply)| requester.finish(reply, outgoing));
    }

    pub(super) fn request_load(&mut self, outgoing: &mut Outgoing) {
        self.loading.wait_for(Phase::Requested);
        self.publish_disk_state(outgoing);
    }

    /// Starts the initial load, and tells the data cores when a load has become slow, so that they reply LOADING instead of
    /// making clients wait.
    pub(crate) fn tick_loading(&mut self, outgoing: &mut Outgoing) {
        self.schedule_slot_deletions(outgoing);
        if self.loading.became_slow(self.config.number(key!("loading-process-events-interval-bytes"))) {
            return self.publish_disk_state(outgoing);
        }
        match (self.loading.stage(), self.loading.phase()) {
            (Startup::Data, Phase::Requested) => self.publish_disk_state(outgoing),
            (Startup::Data, _) if !self.loading.is_running() => self.reconcile_slots(outgoing),
            _ => {}
        }
    }

    /// Suspends or resumes the deletion of keys in slots that this node no longer owns. Deletion is suspended from the start of a
    /// load until the data cores log writes again.
    pub(super) fn schedule_slot_deletions(&mut self, outgoing: &mut Outgoing) {
        if self.loading.is_loading() || self.loading.reload().is_some() {
            self.migrations.imports.lost.suspend();
        } else if self.replication.is_settled() {
            self.migrations.imports.lost.resume(self.is_cluster_replica(), &mut self.cores, outgoing);
        }
    }

    /// Starts the requested load once all data cores have confirmed that they know the node is loading.
    pub(crate) fn begin_loading(&mut self, outgoing: &mut Outgoing) {
        if self.loading.phase() != Phase::Requested || !self.replication.is_settled() {
            return;
        }
        match self.loading.reload() {
            // Let a snapshot of the old data finish.
            Some((Reload::Aof, _)) if self.is_snapshotting() => {}
            // Flush the AOF writer before its files are read. Although the cores have stopped logging, the writer may still have
            // queued writes. It may also have a new base file to install, even if the AOF is off.
            Some((Reload::Aof, _)) => {
                self.loading.wait_for(Phase::Flushing);
                self.aof.flush();
            }
            _ => self.open_load(outgoing),
        }
    }

    pub(super) fn open_load(&mut self, outgoing: &mut Outgoing) {
        self.memory.record_baseline();
        let (plan, names) = (self.load_plan(self.starts_as_replica()), self.aof.location(&self.config));
        if let Err(error) = self.loading.begin(&self.config, plan, names, self.registry, &self.waker) {
            self.load_failed(&error.to_string(), outgoing);
        }
    }

    /// Returns the plan for a load. A replica sets `keep_expired`, because it expires keys only on its primary's command.
    pub(super) fn load_plan(&self, keep_expired: bool) -> Plan {
        let (cores, owners, now) = (self.cores.count(), self.owners.clone(), clock::unix_us());
        Plan { cores, owners, hasher: self.hasher, seed: now, now: now / 1000, keep_expired, replace: false }
    }

    pub(crate) fn poll_load(&mut self, outgoing: &mut Outgoing) {
        while let Some(step) = self.loading.poll() {
            match step {
                LoadStep::Route(task) => self.cores.route(task, outgoing),
                LoadStep::Apply(number, window) => self.apply(number, window, outgoing),
                LoadStep::Install(loaded) => {
                    self.rdb.record_load(&loaded);
                    self.loading.install(*loaded, &mut self.cores, outgoing);
                }
                LoadStep::Finish(directory, seconds) => return self.finish_load(directory, seconds, outgoing),
                LoadStep::Fail(reason) => self.load_failed(&reason, outgoing),
            }
        }
    }

    fn finish_load(&mut self, directory: Option<Box<Directory>>, seconds: f64, outgoing: &mut Outgoing) {
        if directory.is_some() {
            audit::report(|| Event::AofLoaded);
        }
        match (self.loading.reload(), directory) {
            (Some((Reload::Rdb { .. }, _)), _) => self.end_reload(Some(Ok(())), outgoing),
            (Some((Reload::Aof, requester)), directory) => {
                log::warn!("Append Only File loaded by DEBUG LOADAOF");
                directory.into_iter().for_each(|directory| self.aof.adopt(directory));
                self.end_reload(None, outgoing);
                self.role.reply_when_settled(requester);
            }
            (None, Some(directory)) => {
                log::info!("DB loaded from append only file: {seconds:.3} seconds");
                self.aof.adopt(directory);
                self.aof.configure_writer(&self.config, self.is_snapshotting());
                self.aof.open(&self.config);
                return self.loading.enter(Startup::Log);
            }
            (None, None) => {
                if self.rdb.facts().loaded != (0, 0) {
                    log::info!("DB loaded from disk: {seconds:.3} seconds");
                }
                return self.reconcile_slots(outgoing);
            }
        }
        self.publish_disk_state(outgoing);
        self.cores.count_changes(Then::Loaded, outgoing);
    }

    pub(super) fn load_failed(&mut self, reason: &str, outgoing: &mut Outgoing) {
        let error = self.loading.explain_failure(reason, &self.config).unwrap_or_else(|message| self.fatal(&message));
        self.end_reload(Some(Err(error)), outgoing);
    }

    /// Asks the data cores which slots hold loaded keys, because those may differ from the slots that nodes.conf assigns to this
    /// node.
    pub(crate) fn reconcile_slots(&mut self, outgoing: &mut Outgoing) {
        self.loading.enter(Startup::Slots);
        if self.cluster.is_some() {
            return self.cores.ask_all(&Query::Store(StoreQuery::PopulatedSlots), Then::Populated, outgoing);
        }
        self.finish_startup(outgoing);
    }

    pub(crate) fn on_populated_slots(&mut self, mut slots: Vec<Slot>, outgoing: &mut Outgoing) {
        let Some(driver) = &self.cluster else { return };
        let facts = self.loading.resumption().as_ref().map(|(facts, _)| facts);
        let position = facts
            .and_then(|facts| Some((facts.replication_id.clone()?, u64::try_from(facts.replication_offset?).ok()?)));
        let saved_at = facts.and_then(|facts| facts.made).map(|seconds| seconds.saturating_mul(1000));
        let has_keys = !slots.is_empty();
        let interrupted = interrupted_imports(&self.config, facts.and_then(|facts| facts.imports.as_deref()));
        let interrupted = interrupted.unwrap_or_else(|reason| self.fatal(&reason));
        let new_name = || self.replication.new_name();
        self.migrations.imports.recover(&mut slots, &interrupted, &driver.cluster, new_name, &mut self.cores, outgoing);
        let lost = self.migrations.imports.lost.waiting();
        slots.retain(|slot| !lost.has(*slot));
        self.with_cluster(outgoing, |cluster| cluster.adopt_loaded(slots, now()));
        self.loading.enter(Startup::Replicas);
        self.loading.set_has_keys(has_keys);
        let is_log = self.loading.has_log();
        let in_snapshot = position.as_ref().map(|(id, offset)| (id.as_str(), *offset));
        let stream = if is_log { self.loading.log_offset().map(|offset| ("", offset)) } else { in_snapshot };
        let is_leftover = !is_log && !self.loading.is_saved() && !has_save_points(&self.config);
        let loaded = Loaded { is_log, stream, saved_at, is_leftover };
        self.with_cluster(outgoing, |cluster| cluster.compare(loaded, now()));
        if self.loading.stage() == Startup::Replicas {
            // Comparing offsets with the replicas can take seconds, so accept clients meanwhile and reply LOADING.
            self.loading.mark_slow();
            self.publish_disk_state(outgoing);
        }
    }

    /// Finishes startup once the offset comparison is over: no replica is ahead of this node, or a replica has replaced it.
    pub(crate) fn advance_startup(&mut self, outgoing: &mut Outgoing) {
        let compares = self.cluster().is_some_and(|cluster| cluster.compares_data());
        if self.loading.stage() == Startup::Replicas && !compares {
            self.label_histories();
            self.finish_startup(outgoing);
        }
    }

    fn finish_startup(&mut self, outgoing: &mut Outgoing) {
        self.begin_replication(outgoing);
        self.loading.enter(Startup::Over);
        self.publish_disk_state(outgoing);
        self.cores.count_keys(Then::StartupKeys, outgoing);
    }

    /// Handles the end of a load: records the current change count, `changed`, as saved. The first call also announces that the
    /// node is ready.
    pub(crate) fn on_loaded(&mut self, changed: u64) {
        self.rdb.mark_clean(changed);
        if self.loading.mark_ready() {
            self.memory.record_baseline();
            self.oom_score.apply(&self.config, self.replication.is_replica());
            log::warn!("Ready to accept connections");
            service::tell_ready(&self.config);
        }
    }

    /// Logs `reason` and exits the process. Used for errors after which the node would serve wrong data.
    pub(crate) fn fatal(&self, reason: &str) -> ! {
        self.log_drain.drain();
        last_words(reason);
        std::process::exit(1);
    }
}
