//! A snapshot of the primary on its way: into the loader's thread, then in the place of the data.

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

    /// Looks after the loader: it may have room again, or a result.
    pub(crate) fn look_after_loader(&mut self, outgoing: &mut Outgoing) {
        match self.full_sync.poll(outgoing) {
            None => {}
            Some(Event::Kept) => self.with_replication(outgoing, |replication| replication.snapshot_kept()),
            Some(Event::Loaded(loaded, saved)) => {
                log::info!("MASTER <-> REPLICA sync: {} keys loaded", loaded.keys);
                self.full_sync.end_load(Some((loaded, saved)));
                self.put_in_place(outgoing);
            }
            Some(Event::Failed(reason)) => {
                self.full_sync.end_load(None);
                self.with_replication(outgoing, |replication| replication.loaded(Err(reason)));
            }
        }
    }

    /// Deletes the old data. No file that has begun goes on: it would take the place of the new one, or show nothing.
    pub(super) fn make_room(&mut self, outgoing: &mut Outgoing) {
        const REPLACED: &str = "the data is replaced by that of the master";
        self.forget_old_snapshot(REPLACED, outgoing);
        self.postpone_rewrite(REPLACED, outgoing);
        self.full_sync.loader().into_iter().for_each(SnapshotLoader::go_on);
        self.full_sync.delete(StoreQuery::Flush(Scope::All), Then::Emptied, &mut self.cores, outgoing);
    }

    /// All data cores have deleted what they were told to.
    pub(crate) fn emptied(&mut self, outgoing: &mut Outgoing) {
        self.full_sync.deletion_done();
        self.put_in_place(outgoing);
    }

    /// Puts what was loaded in the place of the data, if the old data is gone, and not about to come back from the disk.
    pub(crate) fn put_in_place(&mut self, outgoing: &mut Outgoing) {
        if !(self.loading.is_reloading() && self.loading.is_loading()) {
            self.full_sync.install(&mut self.rdb, &mut self.cores, outgoing);
        }
    }

    /// The old stores are back: the new ones serve.
    #[expect(clippy::vec_box, reason = "stores travel in boxes")]
    pub(crate) fn replaced(&mut self, number: QueryId, old: Vec<Box<Store>>, outgoing: &mut Outgoing) {
        // Giving much memory back takes its time.
        let freeing = std::thread::Builder::new().name("freeing".into()).spawn(move || drop(old));
        if let Err(error) = freeing {
            log::warn!("The old data is freed by the bus core: {error}");
        }
        if let Some(Replacing { snapshot, saved, is_wanted, .. }) = self.full_sync.installed(number) {
            if saved {
                // Before the stream goes on: what it changes is not in the file.
                self.cores.ask_all(&Query::Stats(StatsQuery::Changes), Then::Loaded, outgoing);
            }
            if is_wanted {
                self.with_replication(outgoing, |replication| replication.loaded(Ok(snapshot)));
            }
            self.restart_log(outgoing);
        }
    }

    /// The snapshot that was loaded can't serve.
    pub(crate) fn refused(&mut self, number: QueryId, error: &Error, outgoing: &mut Outgoing) {
        if self.full_sync.installed(number).is_some_and(|replacing| replacing.is_wanted) {
            self.with_replication(outgoing, |replication| replication.loaded(Err(error.to_string())));
        }
    }
}
