//! The set of clients that may have entries in the stores' tracking tables, which record who has read each key (CLIENT TRACKING).
//! Every core *sweeps* its table, removing the entries of clients that are not in the set.
//!
//! A client is added before its first tracked read, and removed only after its core has dropped it. A sweep therefore never
//! removes an entry that is still needed. It does remove entries that appear after their client was dropped, which happens when a
//! command was still in flight or a slot moved between cores.

use crate::client::table::Clients;
use coreslot_base::ids::{ClientRef, CoreId};
use coreslot_storage::origin::Origin;
use coreslot_storage::store::Store;
use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError, RwLock};

/// The clients that may have tracking entries. Shared by all cores.
pub(super) type Connected = Arc<RwLock<BTreeSet<Origin>>>;

/// One core's handle to the shared set of tracking clients.
pub(crate) struct Trackers {
    core: CoreId,
    connected: Connected,
    /// This core's clients that have turned tracking off. Their tracking entries are kept while they stay connected, because they
    /// may turn tracking on again.
    stopped: BTreeSet<ClientRef>,
}

impl Trackers {
    pub(super) fn new(core: CoreId, connected: Connected) -> Trackers {
        Trackers { core, connected, stopped: BTreeSet::new() }
    }

    /// Records that a client has turned tracking on.
    pub fn started(&mut self, client: ClientRef) {
        self.stopped.remove(&client);
        self.connected.write().unwrap_or_else(PoisonError::into_inner).insert(Origin { core: self.core, client });
    }

    /// Records that a client has turned tracking off, or is closing.
    pub fn stopped(&mut self, client: ClientRef) {
        self.stopped.insert(client);
    }

    /// Removes the clients that are no longer connected to this core from the shared set.
    pub fn retire(&mut self, clients: &Clients) {
        for client in self.stopped.extract_if(.., |client| clients.get(*client).is_none()) {
            self.connected.write().unwrap_or_else(PoisonError::into_inner).remove(&Origin { core: self.core, client });
        }
    }

    /// Runs one step of the sweep over the tracking table of `store`. Returns whether another step is worthwhile.
    pub fn sweep(&self, store: &mut Store) -> bool {
        store.tracking_bytes() > 0 && {
            let connected = self.connected.read().unwrap_or_else(PoisonError::into_inner);
            store.sweep_readers(|reader| connected.contains(reader))
        }
    }
}
