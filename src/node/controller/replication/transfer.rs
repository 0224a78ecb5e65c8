//! Connects a replica's full sync to replication and persistence.

use crate::base::ids::QueryId;
use crate::cores::bus::driver::Outgoing;
use crate::data::load::Plan;
use crate::data::plane::message::query::{Query, Scope, StatsQuery, StoreQuery};
use crate::data::store::Store;
use crate::node::controller::rdb::plan;
use crate::node::controller::replication::full_sync::Replacing;
use crate::node::controller::{Controller, Then};
use crate::node::loader::{Event, SnapshotLoader};
use crate::resp::Error;
use std::sync::Arc;

impl Controller {
    pub(crate) fn begin_load(&mut self, spooled: bool, outgoing: &mut Outgoing) {
        let plan = Plan { keep_expired: true, ..plan(self.owners.clone(), self.hasher) };
        let spool = spooled.then(|| self.spool());
        let settings = Arc::new(self.config.settings());
        match self.waker.try_clone().and_then(|waker| SnapshotLoader::start(plan, settings, spool, waker)) {
            Ok(loader) => self.full_sync.begin(loader),
            Err(error) => self.with_replication(outgoing, |replication| replication.loaded(Err(error.to_string()))),
        }
    }

    pub(crate) fn poll_full_sync(&mut self, outgoing: &mut Outgoing) {
        match self.full_sync.poll(outgoing) {
            None => {}
            Some(Event::Kept) => self.with_replication(outgoing, |replication| replication.snapshot_kept()),
            Some(Event::Loaded(loaded, saved)) => {
                log::info!("MASTER <-> REPLICA sync: {} keys loaded", loaded.keys);
                self.full_sync.end_load(Some((loaded, saved)));
                self.install_full_sync(outgoing);
            }
            Some(Event::Failed(reason)) => {
                self.full_sync.end_load(None);
                self.with_replication(outgoing, |replication| replication.loaded(Err(reason)));
            }
        }
    }

    /// Deletes the old data, and cancels saves that would overwrite the new file or be empty.
    pub(super) fn flush_for_sync(&mut self, outgoing: &mut Outgoing) {
        const REPLACED: &str = "a full sync is replacing the dataset";
        self.cancel_stale_save(REPLACED, outgoing);
        self.postpone_rewrite(REPLACED, outgoing);
        self.full_sync.loader().into_iter().for_each(SnapshotLoader::go_on);
        self.cores.ask_all(&Query::Store(StoreQuery::Flush(Scope::All)), Then::Emptied, outgoing);
    }

    /// Installs the loaded snapshot, unless a reload is about to restore the old data.
    pub(crate) fn install_full_sync(&mut self, outgoing: &mut Outgoing) {
        if !(self.loading.is_reloading() && self.loading.is_loading()) {
            self.full_sync.install(&mut self.rdb, &mut self.cores, outgoing);
        }
    }

    #[expect(clippy::vec_box, reason = "stores travel in boxes")]
    pub(crate) fn on_stores_replaced(&mut self, number: QueryId, old: Vec<Box<Store>>, outgoing: &mut Outgoing) {
        // Freeing a large dataset would stall the bus core.
        let freeing = std::thread::Builder::new().name("freeing".into()).spawn(move || drop(old));
        if let Err(error) = freeing {
            log::warn!("Failed to spawn a thread; freed the old dataset on the bus core: {error}");
        }
        if let Some(Replacing { snapshot, saved, is_wanted, .. }) = self.full_sync.installed(number) {
            if saved {
                // Count before the stream resumes: its changes are not in the file.
                self.cores.ask_all(&Query::Stats(StatsQuery::Changes), Then::Loaded, outgoing);
            }
            if is_wanted {
                self.with_replication(outgoing, |replication| replication.loaded(Ok(snapshot)));
            }
            self.restart_aof(outgoing);
        }
    }

    pub(crate) fn on_stores_rejected(&mut self, number: QueryId, error: &Error, outgoing: &mut Outgoing) {
        if self.full_sync.installed(number).is_some_and(|replacing| replacing.is_wanted) {
            self.with_replication(outgoing, |replication| replication.loaded(Err(error.to_string())));
        }
    }
}
