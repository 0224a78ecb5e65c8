//! Per-core replication and persistence: logging writes ([`write_log`]), applying the primary's stream ([`apply`]),
//! snapshots ([`snapshot`]), replica handoff ([`psync`]), reply confirmation ([`confirmations`]) and role changes
//! ([`node_state`]).

pub mod apply;

pub mod confirmations;
pub(crate) mod fenced_replies;
pub mod node_state;
pub mod psync;
pub mod snapshot;
mod snapshot_budget;
pub mod sync_group;
pub mod write_log;

#[cfg(test)]
mod node_state_tests;
#[cfg(test)]
mod snapshot_tests;

use crate::executor::LocalTtls;
use crate::message::replication::ApplyBatch;
use crate::message::{Notice, ThreadId};
use crate::outbox::Outbox;
use crate::write_log::Log;
use coreslot_base::ids::CoreId;

/// One core's replication and persistence state.
pub struct Replication {
    /// This core's write log.
    #[doc(hidden)]
    pub log: Log,
    /// Replies that wait for an fsync, for replica acknowledgements or for the lease of `read-policy lease` (a majority's promise
    /// not to elect another primary).
    #[doc(hidden)]
    pub confirmations: confirmations::Confirmations,
    /// Whether the current command comes from a primary, the AOF or a slot import, rather than from a client.
    pub(crate) applying: bool,
    /// Whether the current command belongs to a slot import, which suppresses keyspace events.
    pub(crate) importing: bool,
    /// Batches of slot import commands that arrived during CLIENT PAUSE, each with its sender.
    pub(crate) paused_applies: Vec<(ThreadId, Box<ApplyBatch>)>,
    /// Keys given a TTL by clients of a writable replica. The primary will not delete them.
    pub(crate) local_ttls: LocalTtls,
    /// The bus core's requests for chunks of a snapshot, and the chunk that is being serialized.
    pub(crate) snapshots: snapshot::Snapshots,
    /// The monotonic time before which [`Notice::ReplicaInUse`] is not sent again.
    next_use_report_ns: u64,
}

impl Replication {
    /// Creates the initial state.
    pub fn new(core: CoreId, cores: usize) -> Replication {
        Replication {
            log: Log::new(core, cores),
            confirmations: confirmations::Confirmations::default(),

            applying: false,
            importing: false,
            paused_applies: Vec::new(),
            local_ttls: LocalTtls::new(),

            snapshots: snapshot::Snapshots::default(),
            next_use_report_ns: 0,
        }
    }

    /// Notifies the bus core, at most once a minute, that clients are reading from this replica.
    #[inline]
    pub(crate) fn report_use(&mut self, outbox: &mut Outbox, now_ns: u64) {
        if now_ns >= self.next_use_report_ns {
            self.next_use_report_ns = now_ns + 60_000_000_000;
            outbox.notify(ThreadId::BUS, Notice::ReplicaInUse);
        }
    }
}
