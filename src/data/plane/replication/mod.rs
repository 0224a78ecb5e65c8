//! A core's part in replication and persistence: it logs what its commands change ([`write_log`]), executes what the primary
//! sends ([`apply`]), makes its share of snapshots ([`snapshot`]), hands replicas' connections over ([`psync`]), has
//! replies confirmed ([`confirm`]), and goes by the node's role ([`node_state`]).

pub mod apply;
pub mod confirm;
pub mod confirmations;
pub mod node_state;
pub mod psync;
pub mod snapshot;
pub mod sync_group;
pub mod write_log;

#[cfg(test)]
mod node_state_tests;
#[cfg(test)]
mod snapshot_tests;

use crate::base::ids::{CoreId, Db};
use crate::contract::node_state::NodeState;
use crate::data::plane::message::ThreadId;
use crate::data::plane::message::replication::ApplyBatch;
use crate::data::write_log::Log;
use std::collections::HashSet;
use std::sync::Arc;

/// This core's part in replication and persistence.
pub struct Replication {
    /// How the node stands in replication.
    pub state: Arc<NodeState>,
    /// What this core's commands have changed.
    pub(crate) log: Log,
    /// Replies that wait for disks, replicas or the lease.
    pub(crate) confirmations: confirmations::Confirmations,
    /// The last time, in ms of the monotonic clock, of which this replica is known to have all that its primary had.
    pub(crate) level_at_ms: u64,
    /// Whether writes are refused for `min-replicas-to-write`.
    pub lacks_replicas: bool,
    /// Whether what is being executed is the primary's.
    pub(crate) applying: bool,
    /// Whether it is of slots on their way here: nobody is told of their keys.
    pub(crate) importing: bool,
    /// Commands of imported slots that came during a pause.
    pub(crate) paused_applies: Vec<(ThreadId, Box<ApplyBatch>)>,
    /// Keys to which clients of a writable replica gave deadlines: nobody else will delete them.
    pub(crate) own_deadlines: HashSet<(Db, Box<[u8]>)>,
    /// What the snapshot that this core has begun for all of them says of functions, until its first part is made.
    pub(crate) snapshot_functions: Vec<u8>,
    /// Parts of a snapshot that the bus core wants of this core.
    pub(crate) wanted_parts: snapshot::WantedParts,
}

impl Replication {
    /// Returns the state of a core of which nobody wants anything yet.
    pub fn new(core: CoreId, cores: usize) -> Replication {
        Replication {
            state: Arc::default(),
            log: Log::new(core, cores),
            confirmations: confirmations::Confirmations::default(),
            level_at_ms: 0,
            lacks_replicas: false,
            applying: false,
            importing: false,
            paused_applies: Vec::new(),
            own_deadlines: HashSet::new(),
            snapshot_functions: Vec::new(),
            wanted_parts: snapshot::WantedParts::default(),
        }
    }
}
