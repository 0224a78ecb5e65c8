//! A snapshot of the primary on its way: into the loader's thread, then in the place of the data.

use crate::base::ids::{Db, QueryId};
use crate::cores::bus::driver::Outgoing;
use crate::cores::bus::replica_links::StreamCommand;
use crate::cores::clock;
use crate::data::load::Plan;
use crate::data::plane::message::query::{Query, Scope, StatsQuery, StoreQuery};
use crate::data::plane::message::{GlobalOp, Message, ThreadId};
use crate::data::store::Store;
use crate::node::controller::{Controller, Then};
use crate::node::loader::{Event, SnapshotLoader};
use crate::replication::upstream::LoadedSnapshot;
use crate::resp::Error;
use std::sync::Arc;

/// A snapshot that is being put in the place of the data.
pub(crate) struct Replacing {
    /// The number of the order.
    number: QueryId,
    snapshot: LoadedSnapshot,
    /// Whether the node's own snapshot file is the same.
    saved: bool,
    /// Whether replication still waits for it. The order can't be taken back.
    pub(super) is_wanted: bool,
}

impl Controller {
    pub(crate) fn begin_load(&mut self, spooled: bool, outgoing: &mut Outgoing) {
        let plan = Plan {
            cores: self.cores,
            owners: self.owners.clone(),
            hasher: self.replication_driver.hasher,
            seed: clock::unix_us(),
            now: clock::unix_us() / 1000,
            keep_expired: true,
            replace: false,
        };
        let spool = spooled.then(|| self.spool());
        let part = &mut self.replication_driver;
        let settings = Arc::new(self.config.settings());
        let waker = part.waker.try_clone();
        let loader = waker.and_then(|waker| SnapshotLoader::start(plan, settings, spool, waker));
        match loader {
            Ok(loader) => part.loader = Some(loader),
            Err(error) => {
                self.with_replication(outgoing, |replication| replication.loaded(Err(error.to_string())));
            }
        }
    }

    pub(crate) fn load(&mut self, bytes: Vec<u8>, outgoing: &mut Outgoing) {
        let part = &mut self.replication_driver;
        let Some(loader) = &mut part.loader else { return };
        let was_full = loader.is_full();
        loader.push(bytes);
        if let (Some(link), false, true) = (part.upstream, was_full, loader.is_full()) {
            outgoing.streams.push(StreamCommand::Pause(link, true));
        }
    }

    /// Looks after the loader: it may have room again, or a result.
    pub(in crate::node::controller) fn look_after_loader(&mut self, outgoing: &mut Outgoing) {
        let part = &mut self.replication_driver;
        let Some(loader) = &mut part.loader else { return };
        let was_full = loader.is_full();
        loader.hand_over();
        if let (Some(link), true, false) = (part.upstream, was_full, loader.is_full()) {
            outgoing.streams.push(StreamCommand::Pause(link, false));
        }
        match loader.event() {
            None => {}
            Some(Event::Kept) => self.with_replication(outgoing, |replication| replication.snapshot_kept()),
            Some(Event::Loaded(loaded, saved)) => {
                part.loader = None;
                log::info!("MASTER <-> REPLICA sync: {} keys loaded", loaded.keys);
                part.loaded = Some((loaded, saved));
                self.put_in_place(outgoing);
            }
            Some(Event::Failed(reason)) => {
                part.loader = None;
                self.with_replication(outgoing, |replication| replication.loaded(Err(reason)));
            }
        }
    }

    /// Deletes the file of a snapshot that will not come any more.
    pub(in crate::node::controller) fn remove_spool(&mut self) {
        self.replication_driver.loader.take().iter().for_each(SnapshotLoader::remove_file);
    }

    /// Deletes the old data. No file that has begun goes on: it would take the place of the new one, or show nothing.
    pub(super) fn make_room(&mut self, outgoing: &mut Outgoing) {
        const REPLACED: &str = "the data is replaced by that of the master";
        self.forget_old_snapshot(REPLACED, outgoing);
        self.postpone_rewrite(REPLACED, outgoing);
        self.replication_driver.loader.iter_mut().for_each(SnapshotLoader::go_on);
        self.empty(&Query::Store(StoreQuery::Flush(Scope::All)), outgoing);
    }

    /// Has the data cores delete what `query` says. They hear of it by another way than of stores that take the place of
    /// theirs, so these wait until all have done it.
    pub(in crate::node::controller) fn empty(&mut self, query: &Query, outgoing: &mut Outgoing) {
        self.replication_driver.begin_emptying();
        self.ask_all(query, Then::Emptied, outgoing);
    }

    /// All data cores have deleted what they were told to.
    pub(in crate::node::controller) fn emptied(&mut self, outgoing: &mut Outgoing) {
        self.replication_driver.emptying -= 1;
        self.put_in_place(outgoing);
    }

    /// Puts what was loaded in the place of the data, if the old data is gone, and not about to come back from the disk.
    pub(in crate::node::controller) fn put_in_place(&mut self, outgoing: &mut Outgoing) {
        let is_free = self.replication_driver.emptying == 0 && !(self.loading.reloads && self.is_loading());
        let Some((loaded, saved)) = self.replication_driver.loaded.take_if(|_| is_free) else { return };
        self.rdb.facts.loaded = (loaded.keys, loaded.expired.len() as u64);
        let db = loaded.facts.replication_db.and_then(|db| u32::try_from(db).ok()).map_or(Db::default(), Db);
        let snapshot = LoadedSnapshot { db, skipped: loaded.skipped, diverged: loaded.facts.diverged };
        let stores: Vec<Box<Store>> = loaded.stores.into_iter().map(Box::new).collect();
        self.last.0 += 1;
        self.replication_driver.replacing = Some(Replacing { number: self.last, snapshot, saved, is_wanted: true });
        let order = GlobalOp::Replace(stores, loaded.functions);
        outgoing.push((ThreadId(0), Message::GlobalOp(self.last, Box::new(order))));
    }

    /// The old stores are back: the new ones serve.
    #[expect(clippy::vec_box, reason = "stores travel in boxes")]
    pub(in crate::node::controller) fn replaced(
        &mut self,
        number: QueryId,
        old: Vec<Box<Store>>,
        outgoing: &mut Outgoing,
    ) {
        // Giving much memory back takes its time.
        let freeing = std::thread::Builder::new().name("freeing".into()).spawn(move || drop(old));
        if let Err(error) = freeing {
            log::warn!("The old data is freed by the bus core: {error}");
        }
        let replacing = &mut self.replication_driver.replacing;
        if let Some(Replacing { snapshot, saved, is_wanted, .. }) =
            replacing.take_if(|replacing| replacing.number == number)
        {
            if saved {
                // Before the stream goes on: what it changes is not in the file.
                self.ask_all(&Query::Stats(StatsQuery::Changes), Then::Loaded, outgoing);
            }
            if is_wanted {
                self.with_replication(outgoing, |replication| replication.loaded(Ok(snapshot)));
            }
            self.restart_log(outgoing);
        }
    }

    /// The snapshot that was loaded can't serve.
    pub(in crate::node::controller) fn refused(&mut self, number: QueryId, error: &Error, outgoing: &mut Outgoing) {
        let replacing = self.replication_driver.replacing.take_if(|replacing| replacing.number == number);
        if replacing.is_some_and(|replacing| replacing.is_wanted) {
            self.with_replication(outgoing, |replication| replication.loaded(Err(error.to_string())));
        }
    }
}
