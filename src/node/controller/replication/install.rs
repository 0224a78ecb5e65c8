//! Replaces this node's data and files with its primary's snapshot.
//!
//! ```text
//! load -> replace the stores -> make the snapshot the AOF's base -> acknowledge, and apply the stream
//! ```
//!
//! Invariant: a sync succeeds only once a restart would no longer load the AOF of before it.

use super::full_sync;
use crate::controller::{Controller, Then, now};
use crate::load::Snapshot;
use crate::loader::Event;
use coreslot_base::ids::QueryId;
use coreslot_cores::bus::driver::Outgoing;
use coreslot_plane::message::query::{Query, StoreQuery};
use coreslot_replication::Replication;

impl Controller {
    pub(super) fn begin_load(&mut self, spooled: bool, outgoing: &mut Outgoing) {
        self.rollbacks.begin_transfer(now().mono_ms);
        let spool = spooled.then(|| full_sync::spool(&self.config, self.aof.is_off(), self.replication.has_no_keys()));
        if let Err(error) = self.full_sync.begin(self.load_plan(true), &self.config, spool, &self.waker) {
            self.with_replication(outgoing, |replication| replication.loaded(Err(error.to_string())));
        }
    }

    pub(crate) fn poll_full_sync(&mut self, outgoing: &mut Outgoing) {
        match self.full_sync.poll() {
            // The loader's queue may have room again.
            None if self.full_sync.is_active() => self.run_replication(outgoing),
            None => {}
            Some(Event::Kept) => {
                let origin = self.full_sync.loader().and_then(|loader| loader.take_origin());
                self.replace_data_after_rollback(origin, outgoing);
            }
            Some(Event::Loaded(loaded, saved)) => {
                log::info!("MASTER <-> REPLICA sync: {} keys loaded", loaded.keys);
                let extra = self.full_sync.loader().map(|loader| loader.take_extra_facts()).unwrap_or_default();
                let snapshot = Snapshot { loaded: *loaded, extra };
                let origin = snapshot.origin();
                self.load_open_slots(&snapshot.extra.open_slots, outgoing);
                self.full_sync.end_load(Some((snapshot, saved)));
                self.replace_data_after_rollback(Some(origin), outgoing);
            }
            Some(Event::Failed(reason)) => {
                self.full_sync.end_load(None);
                self.with_replication(outgoing, |replication| replication.loaded(Err(reason)));
            }
        }
    }

    /// Discards the old data for a snapshot that is either spooled or loaded.
    pub(crate) fn replace_data(&mut self, outgoing: &mut Outgoing) {
        match self.full_sync.loader() {
            Some(_) => self.with_replication(outgoing, Replication::snapshot_kept),
            None => self.install_full_sync(outgoing),
        }
    }

    /// Deletes the old data for a full sync. First cancels any running save or AOF rewrite, which could otherwise overwrite the
    /// RDB file received from the primary, or save the emptied dataset.
    pub(crate) fn flush_for_sync(&mut self, outgoing: &mut Outgoing) {
        const REPLACED: &str = "a full sync is replacing the dataset";
        self.cancel_stale_save(REPLACED, outgoing);
        self.postpone_rewrite(REPLACED, outgoing);
        if let Some(loader) = self.full_sync.loader() {
            // `appendonly` may have changed during the transfer. It cannot change during the load.
            loader.set_base_path(full_sync::base_path(&self.config));
            loader.go_on();
        }
        self.cores.ask_all(&Query::Store(StoreQuery::Flush), Then::Emptied, outgoing);
    }

    /// Installs the snapshot received from the primary. Postpones this during DEBUG RELOAD or DEBUG LOADAOF, because its load
    /// would overwrite the snapshot with the old data. If that data was flushed, the reload's save waits for the snapshot instead.
    pub(crate) fn install_full_sync(&mut self, outgoing: &mut Outgoing) {
        let is_reloading = self.loading.is_reloading() && (self.loading.is_loading() || !self.replication.is_emptied());
        if !is_reloading
            && !self.rollbacks.is_saving()
            && self.full_sync.install(&mut self.rdb, &mut self.cores, outgoing)
        {
            self.replication.begin_install();
        }
    }

    /// Routes the result of installing new stores to the full sync or the load that waits for it.
    pub(crate) fn on_installed(&mut self, id: QueryId, result: Result<(), String>, outgoing: &mut Outgoing) {
        if let Some(files) = self.full_sync.installed(id) {
            if result.is_err() {
                return self.end_install(result, outgoing);
            }
            if files.is_saved {
                // The RDB file matches the data now, so mark all changes so far as saved. Do this before the replication stream
                // resumes, because the stream's writes are not in the file.
                self.cores.count_changes(Then::Loaded, outgoing);
                self.rdb.clear_failure();
                self.publish_disk_state(outgoing);
            }
            if !self.aof.is_off() {
                self.with_replication(outgoing, Replication::data_replaced);
                self.cancel_rewrite(outgoing);
                // Changes to the old data must not follow the new base.
                self.with_replication(outgoing, Replication::drain_log);
                self.aof.rebase(&self.config, files.base, files.has_skipped);
            }
            self.replication.set_lineage(files.lineage);
            self.finish_full_sync(outgoing);
        } else if self.loading.installed(id) {
            match result {
                Ok(()) => self.poll_load(outgoing),
                Err(reason) => self.load_failed(&reason, outgoing),
            }
        }
    }

    /// Reports an installed snapshot to replication, once the AOF writer has finished with it.
    pub(crate) fn finish_full_sync(&mut self, outgoing: &mut Outgoing) {
        const NO_BASE: &str = "it could not become the base of the AOF. Check the disk of 'dir'";
        if self.full_sync.is_in_memory() && !(self.aof.is_waiting() && self.aof.facts().placing) {
            self.end_install(if self.aof.is_waiting() { Err(NO_BASE.to_owned()) } else { Ok(()) }, outgoing);
        }
    }

    fn end_install(&mut self, result: Result<(), String>, outgoing: &mut Outgoing) {
        let result = self.full_sync.end_install().map(|snapshot| result.map(|()| snapshot));
        self.with_replication(outgoing, |replication| replication.end_install(result));
    }
}
