//! Full syncs. A replica loads the primary's snapshot on a thread, then installs the new stores.

use crate::aof::received::ReceivedBase;
use crate::config::{Config, key};
use crate::controller::rdb::state::has_save_points;
use crate::controller::{FanOut, RdbState, Then, snapshot_path};
use crate::load::Snapshot;
use crate::loader::{Event, SnapshotLoader, Spool};
use coreslot_base::ids::{Db, QueryId};
use coreslot_cores::bus::driver::Outgoing;
use coreslot_cores::clock;
use coreslot_cores::wake::Waker;
use coreslot_plane::message::{GlobalOp, Notice, ThreadId};
use coreslot_replication::lineage::Lineage;
use coreslot_replication::upstream::LoadedSnapshot;
use coreslot_storage::load::{Loaded, Plan};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// The files that hold a loaded snapshot.
pub(crate) struct Files {
    /// Whether the snapshot was saved as this node's RDB file.
    pub is_saved: bool,
    pub base: Option<ReceivedBase>,
    /// Whether they contain keys that were not loaded.
    pub has_skipped: bool,
    pub lineage: Lineage,
}

/// A snapshot that is being installed.
struct Replacing {
    number: QueryId,
    snapshot: LoadedSnapshot,
    /// `None` once the data cores have the new stores.
    files: Option<Files>,
    /// Whether replication still waits for this snapshot. An installation cannot be cancelled, so an abort only clears this flag.
    is_wanted: bool,
}

/// The snapshot that is being loaded or installed.
#[derive(Default)]
pub struct FullSync {
    loader: Option<SnapshotLoader>,
    loaded: Option<(Box<Loaded>, Files)>,
    replacing: Option<Replacing>,
}

impl FullSync {
    pub(crate) fn is_active(&self) -> bool {
        self.loader.is_some() || self.loaded.is_some() || self.replacing.is_some()
    }

    pub fn begin(&mut self, plan: Plan, config: &Config, spool: Option<Spool>, waker: &Waker) -> io::Result<()> {
        let settings = Arc::new(config.settings());
        self.loader =
            Some(SnapshotLoader::start_with_base(plan, settings, spool, base_path(config), waker.try_clone()?)?);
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

    pub(crate) fn end_load(&mut self, loaded: Option<(Snapshot, bool)>) {
        let base = self.loader.take().and_then(|loader| loader.take_base());
        if let Some((snapshot, is_saved)) = loaded {
            let lineage = snapshot.origin().into_lineage();
            let loaded = Box::new(snapshot.loaded);
            let files = Files { is_saved, base, has_skipped: loaded.skipped > 0, lineage };
            self.loaded = Some((loaded, files));
        }
    }

    pub fn abort(&mut self) {
        (self.loader, self.loaded) = (None, None);
        self.replacing.iter_mut().for_each(|replacing| replacing.is_wanted = false);
    }

    /// Sends the loaded stores to the data cores, unless a request to delete all keys, or the keys of some slots, is in flight.
    /// Such a request goes directly to each core, whereas the stores go through core 0. The request could thus run after the
    /// installation, and delete new keys. Returns whether the stores were sent.
    pub fn install(&mut self, rdb: &mut RdbState, cores: &mut FanOut<Then>, outgoing: &mut Outgoing) -> bool {
        let is_deletion = |then: &Then| matches!(then, Then::Emptied | Then::LostSlotsDropped);
        let Some((loaded, files)) = self.loaded.take_if(|_| !cores.awaits(is_deletion)) else { return false };
        rdb.record_load(&loaded);
        let db = loaded.facts.replication_db.and_then(|db| u32::try_from(db).ok()).map_or(Db::default(), Db);
        let snapshot = LoadedSnapshot { db, skipped: loaded.skipped, diverged: loaded.facts.diverged };
        // The stream may call these with EVALSHA, which core 0 runs.
        loaded.scripts.into_iter().for_each(|body| outgoing.notify(ThreadId(0), Notice::Script(body)));
        let op = GlobalOp::Replace(loaded.stores.into_iter().map(Box::new).collect(), loaded.functions);
        self.replacing =
            Some(Replacing { number: cores.run_global(op, outgoing), snapshot, files: Some(files), is_wanted: true });
        true
    }

    /// Handles the completion of the operation `id`, which `FanOut::run_global` started. If the operation was installing a
    /// snapshot, returns its files.
    pub fn installed(&mut self, id: QueryId) -> Option<Files> {
        self.replacing.as_mut().filter(|replacing| replacing.number == id)?.files.take()
    }

    /// Returns whether a snapshot is replacing the data.
    pub(crate) fn is_replacing_data(&self) -> bool {
        self.replacing.is_some()
    }

    /// Returns whether an installation has only the AOF left to replace.
    pub fn is_in_memory(&self) -> bool {
        self.replacing.as_ref().is_some_and(|replacing| replacing.files.is_none())
    }

    /// Ends the installation. Returns its snapshot if replication still waits for it.
    pub fn end_install(&mut self) -> Option<LoadedSnapshot> {
        self.replacing.take().filter(|replacing| replacing.is_wanted).map(|replacing| replacing.snapshot)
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

/// Returns where to keep a received snapshot until it becomes the AOF's base, if the AOF is enabled.
pub fn base_path(config: &Config) -> Option<PathBuf> {
    let name = format!("temp-{}.{}.base.rdb", clock::unix_us(), std::process::id());
    config.flag(key!("appendonly")).then(|| config.dir().join(name))
}
