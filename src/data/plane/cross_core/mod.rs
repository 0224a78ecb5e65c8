//! Work that involves several cores: commands forwarded to another core ([`hop`], in [`round`]s), requests that all cores answer
//! ([`query`]), shard [`locking`], transactions and blocking commands. [`quiesce`] defers node state changes until such work has
//! finished.

mod answer;
mod blocked_clients;
pub mod blocking;
pub(crate) mod completion;
mod delivery;
mod gathers;
pub mod hop;
pub mod locking;
pub mod migrate;
pub mod query;
pub mod quiesce;
mod recheck;
pub mod round;
mod slot_changes;
pub mod split;
mod suspension;
pub mod transaction;
mod watch_hop;

#[cfg(test)]
mod admission_tests;
#[cfg(test)]
mod blocking_tests;
#[cfg(test)]
mod pipeline_tests;
#[cfg(test)]
mod quiesce_tests;
#[cfg(test)]
mod wake_order_tests;

use crate::client::Client;
use crate::client::awaited::AwaitedSlots;
use crate::cross_core::migrate::Migrations;
use crate::message::hop::HopBatch;
use crate::message::{Message, Stalled, ThreadId};
use crate::request::StallReason;
use crate::{shard_lock, wakeups};
use coreslot_base::gate::{Gate, Pass};
use coreslot_base::ids::{ClientRef, QueryId};
use coreslot_base::simulation::Threshold;
use coreslot_command::spec::Spec;
use coreslot_slot::Slot;

/// One core's state for cross-core work.
#[derive(Default)]
pub struct CrossCore {
    /// The lock on this core's shard.
    pub(crate) lock: shard_lock::ShardLock,
    /// This core's requests for shard locks.
    pub(crate) requests: shard_lock::LockRequests<(shard_lock::Purpose, Pass)>,
    /// Tracks the batches, lock requests and scripts in flight, and the `Query::Drain` requests that wait for them to finish.
    pub(crate) gate: Gate<(ThreadId, QueryId)>,
    /// The order of this turn's hops.
    pub(crate) round: round::Round,
    /// Once the replies of a batch reach this many bytes, the batch is returned to its sender even if it is unfinished.
    pub max_reply_bytes: usize,
    /// The size of the replies to forwarded scripts since a batch was last returned because of them.
    pub(crate) script_reply_bytes: usize,
    /// The mesh stamp of the message being processed.
    pub(crate) stamp: u64,
    /// The batch into which this core unpacks the slips of other cores.
    pub(crate) unpacked: Option<Box<HopBatch>>,
    /// Queries in flight.
    pub(crate) queries: query::Queries,
    /// Node state changes that wait for a script or transaction to finish.
    pub(crate) quiesce: quiesce::DeferredChanges,
    /// This core's clients that are blocked on keys.
    pub(crate) blocked: blocked_clients::BlockedClients,
    /// The order in which blocked commands are woken.
    pub(crate) wakeups: wakeups::Wakeups,
    /// Whether the core ports have changed without a redirect, so that clients may not know them all.
    pub(crate) has_changed_ports: bool,
    /// MIGRATE state.
    #[doc(hidden)]
    pub migrations: Migrations,
}

impl CrossCore {
    /// Defers the current message until the shard is unlocked.
    pub(crate) fn stall(&mut self, from: ThreadId, message: Message) {
        self.lock.defer(Stalled { from, stamp: self.stamp, message });
    }

    /// Returns whether a local command must wait, either because the shard is locked or because the command would
    /// overtake a deferred message that its client may causally depend on.
    #[inline]
    pub(crate) fn blocks(&self, spec: &Spec, args: &[&[u8]]) -> bool {
        if self.lock.is_locked() {
            return true;
        }
        self.lock.is_contended() && {
            let slots: Vec<Slot> = spec.keys_in(args).into_iter().map(Slot::of_key).collect();
            self.lock.deferred().iter().any(|deferred| match &deferred.message {
                Message::Hop(batch) => batch.envelope.round.is_some() || slots.iter().any(|slot| batch.has_slot(*slot)),
                Message::Ask(_, query) => query.is_for_store(),
                // Wait for the primary's deferred writes, because the client may already have seen later ones on other cores.
                Message::Apply(_) => true,
                _ => false,
            })
        }
    }

    /// Returns the client that sent `query`, if that client is in a suspended transaction.
    fn transaction_of(&self, query: QueryId) -> Option<ClientRef> {
        self.queries.client_of(query).filter(|client| self.quiesce.is_suspended(*client))
    }

    /// Returns whether a client's command still waits for shard locks, and so has not started.
    pub(crate) fn awaits_locks(&self, client: ClientRef) -> bool {
        self.requests.purposes().any(|(purpose, _)| purpose.is_for(client))
    }

    /// Returns whether a client has commands that have not started.
    pub(crate) fn has_unstarted_commands(&self, client: Option<&Client>) -> bool {
        client.filter(|client| !client.session.closing).is_some_and(|client| match client.stall {
            None | Some(StallReason::Relocation) => false,
            Some(StallReason::Answer) if self.awaits_locks(client.reference) => true,
            Some(_) => !client.input.is_empty(),
        })
    }

    /// Returns whether a client has a command or transaction that has started and not finished.
    pub(crate) fn has_begun(&self, client: &Client) -> bool {
        let answered_later =
            client.stall == Some(StallReason::Answer) && client.handoff.is_none() && !client.waits_for_replicas();
        client.is_in_exec() || answered_later && !self.awaits_locks(client.reference)
    }

    /// Creates the idle state.
    pub fn new(awaited: AwaitedSlots) -> CrossCore {
        let blocked = blocked_clients::BlockedClients::new(awaited);
        CrossCore { max_reply_bytes: Threshold::HopReplies.get(), blocked, ..CrossCore::default() }
    }

    /// Returns whether a query is in flight or this core's shard is locked.
    pub fn awaits_more_than_hops(&self) -> bool {
        !self.queries.is_empty() || self.lock.is_locked()
    }
}

#[cfg(test)]
mod apply_tests {
    use super::*;
    use coreslot_command::spec;

    #[test]
    fn a_read_does_not_overtake_deferred_writes_of_the_primary() {
        let (mut state, get) = (CrossCore::default(), spec::find(b"get").unwrap());
        assert!(!state.blocks(get, &[b"get", b"k"]));
        state.stall(ThreadId::BUS, Message::Apply(Box::default()));
        assert!(state.blocks(get, &[b"get", b"k"]));
    }
}
