//! Full syncs. A replica loads the primary's snapshot on a thread, then installs the new stores.

use crate::config::{Config, key};
use crate::controller::rdb::state::has_save_points;
use crate::controller::{FanOut, RdbState, Then, snapshot_path};
use crate::loader::{Event, SnapshotLoader, Spool};
use coreslot_base::ids::{Db, QueryId};
use coreslot_cores::bus::driver::Outgoing;
use coreslot_cores::clock;
use coreslot_cores::wake::Waker;
use coreslot_plane::message::{GlobalOp, Notice, ThreadId};
use coreslot_replication::upstream::LoadedSnapshot;
use coreslot_storage::load::{Loaded, Plan};
use std::io;
use std::sync::Arc;

/// A snapshot whose stores are being installed.
pub(crate) struct Replacing {
    number: QueryId,
    pub snapshot: LoadedSnapshot,
    /// Whether the snapshot was also saved as this node's RDB file.
    pub saved: bool,
    /// Whether replication still waits for this snapshot. An installation cannot be cancelled, so an abort only clears this flag.
    pub(super) is_wanted: bool,
}

/// The snapshot that is being loaded or installed.
#[derive(Default)]
pub struct FullSync {
    loader: Option<SnapshotLoader>,
    /// The loaded snapshot, and whether it was also saved as this node's RDB file.
    loaded: Option<(Box<Loaded>, bool)>,
    replacing: Option<Replacing>,
}

impl FullSync {
    pub(crate) fn is_active(&self) -> bool {
        self.loader.is_some() || self.loaded.is_some() || self.replacing.is_some()
    }

    pub fn begin(&mut self, plan: Plan, config: &Config, spool: Option<Spool>, waker: &Waker) -> io::Result<()> {
        self.loader = Some(SnapshotLoader::start(plan, Arc::new(config.settings()), spool, waker.try_clone()?)?);
        Ok(())
    }

    /// Returns whether the loader's queue is full.
    pub fn is_full(&self) -> bool {
        self.loader.as_ref().is_some_and(SnapshotLoader::is_full)
    }

    /// Passes the waiting bytes to the loader, and returns its next event.
    pub fn poll(&mut self) -> Option<Event> {
        let loader = self.loader.as_mut()?;
        loader.hand_over();
        loader.event()
    }

    pub fn loader(&mut self) -> Option<&mut SnapshotLoader> {
        self.loader.as_mut()
    }

    pub fn end_load(&mut self, loaded: Option<(Box<Loaded>, bool)>) {
        (self.loader, self.loaded) = (None, loaded.or(self.loaded.take()));
    }

    pub fn abort(&mut self) {
        (self.loader, self.loaded) = (None, None);
        self.replacing.iter_mut().for_each(|replacing| replacing.is_wanted = false);
    }

    /// Sends the loaded stores to the data cores, unless a request to delete all keys, or the keys of some slots, is in flight.
    /// Such a request goes directly to each core, whereas the stores go through core 0. The request could thus run after the
    /// installation, and delete new keys.
    pub fn install(&mut self, rdb: &mut RdbState, cores: &mut FanOut<Then>, outgoing: &mut Outgoing) {
        let is_deletion = |then: &Then| matches!(then, Then::Emptied | Then::LostSlotsDropped);
        let Some((loaded, saved)) = self.loaded.take_if(|_| !cores.awaits(is_deletion)) else { return };
        rdb.record_load(&loaded);
        let db = loaded.facts.replication_db.and_then(|db| u32::try_from(db).ok()).map_or(Db::default(), Db);
        let snapshot = LoadedSnapshot { db, skipped: loaded.skipped, diverged: loaded.facts.diverged };
        // The stream may call these with EVALSHA, which core 0 runs.
        loaded.scripts.into_iter().for_each(|body| outgoing.notify(ThreadId(0), Notice::Script(body)));
        let op = GlobalOp::Replace(loaded.stores.into_iter().map(Box::new).collect(), loaded.functions);
        self.replacing = Some(Replacing { number: cores.run_global(op, outgoing), snapshot, saved, is_wanted: true });
    }

    /// Handles the completion of the operation `id`, which `FanOut::run_global` started. If the operation was installing a
    /// snapshot, returns that snapshot.
    pub fn installed(&mut self, id: QueryId) -> Option<Replacing> {
        self.replacing.take_if(|replacing| replacing.number == id)
    }

    pub(crate) fn remove_spool(&mut self) {
        self.loader.take().iter().for_each(SnapshotLoader::remove_file);
    }
}

/// Returns where to store a snapshot received from the primary. The snapshot replaces this node's RDB file, unless
/// `rdb-del-sync-files` applies.
pub fn spool(config: &Config, is_aof_off: bool, is_node_empty: bool) -> Spool {
    let is_temporary = config.flag(key!("rdb-del-sync-files")) && !has_save_points(config) && is_aof_off;
    let unfinished = config.dir().join(format!("temp-{}.{}.rdb", clock::unix_us(), std::process::id()));
    Spool { unfinished, is_node_empty, path: (!is_temporary).then(|| snapshot_path(config)) }
}
