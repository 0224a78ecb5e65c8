//! Per-core replication and persistence: logging writes ([`write_log`]), applying the primary's stream ([`apply`]),
//! snapshots ([`snapshot`]), replica handoff ([`psync`]), reply confirmation ([`confirm`]) and role checks
//! ([`node_state`]).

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
    /// The node's role and persistence state.
    pub state: Arc<NodeState>,
    /// This core's write log.
    pub(crate) log: Log,
    /// Replies that wait for disks, replicas or the lease.
    pub(crate) confirmations: confirmations::Confirmations,
    /// The latest monotonic time (ms) as of which this replica is known to have caught up.
    pub(crate) caught_up_at_ms: u64,
    /// Whether writes are refused for `min-replicas-to-write`.
    pub lacks_replicas: bool,
    /// Whether the current command is replicated.
    pub(crate) applying: bool,
    /// Whether it belongs to a slot import, which suppresses keyspace events.
    pub(crate) importing: bool,
    /// Commands of imported slots that came during a pause.
    pub(crate) paused_applies: Vec<(ThreadId, Box<ApplyBatch>)>,
    /// Keys given a TTL by clients of a writable replica. The primary will not delete them.
    pub(crate) own_deadlines: HashSet<(Db, Box<[u8]>)>,
    /// Serialized functions for the first part of a snapshot that this core started.
    pub(crate) snapshot_functions: Vec<u8>,
    /// Snapshot parts requested by the bus core.
    pub(crate) wanted_parts: snapshot::WantedParts,
}

impl Replication {
    /// Creates the initial state.
    pub fn new(core: CoreId, cores: usize) -> Replication {
        Replication {
            state: Arc::default(),
            log: Log::new(core, cores),
            confirmations: confirmations::Confirmations::default(),
            caught_up_at_ms: 0,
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
