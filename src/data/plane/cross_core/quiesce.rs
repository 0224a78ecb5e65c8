//! Defers node state changes, so that scripts and transactions finish under the conditions in which they started.
//!
//! A script can take many turns, and so can a transaction that contains a script or queries another thread. A change of role,
//! topology, ACL permissions or pause state is neither applied to that work nor acknowledged until the work finishes. Redis has
//! the same guarantee because it is single-threaded.
//!
//! A lock holder must never wait for a thread that waits for its locks. To answer a transaction's query, the bus core may need
//! the locked shards, or need a deferred change to be applied. In that case it sends
//! [`Notice::ReleaseLocks`](crate::message::Notice::ReleaseLocks), and the transaction releases its locks:
//!
//! ```text
//! transaction's core                bus core                          a core whose shard is locked
//!   REPLICAOF NO ONE  ------------>  the primary's last writes ----->  deferred
//!   unlocks           <-- ReleaseLocks ---                            ----->  executed
//!   locks again       <-- OK ------
//! ```

use crate::Plane;
use crate::client::Client;
use crate::client::table::Clients;
use crate::message::ThreadId;
use crate::message::query::{Answer, Query};
use bumpalo::Bump;
use coreslot_base::ids::{ClientId, ClientRef, QueryId};
use coreslot_base::simulation::RarePath;
use coreslot_storage::origin::Origin;
use std::collections::VecDeque;

/// Node state changes that wait for atomic work (a script or transaction) to finish.
#[derive(Default)]
pub struct DeferredChanges {
    /// The clients whose transactions continue in a later turn. There can be several, if they share no shard.
    transactions: Vec<ClientRef>,
    /// The client whose transaction is changing the node's role.
    changes_role: Option<ClientRef>,
    is_running_group: bool,
    changes: VecDeque<(ThreadId, QueryId, Query)>,
}

impl DeferredChanges {
    /// Records that a client's transaction continues in a later turn.
    pub(crate) fn suspend(&mut self, client: ClientRef) {
        debug_assert!(!self.is_running_group, "a transaction that can be suspended shares no lock request");
        debug_assert!(!self.is_suspended(client));
        self.transactions.push(client);
    }

    /// Records that a client's transaction is running.
    pub(crate) fn resume(&mut self, client: ClientRef) {
        self.transactions.retain(|other| *other != client);
        self.changes_role.take_if(|other| *other == client);
    }

    pub(crate) fn is_suspended(&self, client: ClientRef) -> bool {
        self.transactions.contains(&client)
    }

    /// Panics if a listed transaction is not in progress. Also panics if changes are deferred while no atomic work is in
    /// progress, because only the end of such work would apply them.
    pub(crate) fn check_invariants(&self, clients: &Clients, is_in_atomic_work: bool) {
        assert!(!self.is_running_group, "a group runs within one turn");
        assert!(self.transactions.iter().all(|client| clients.get(*client).is_some_and(Client::is_in_exec)));
        assert!(is_in_atomic_work || self.changes.is_empty(), "nothing will apply the deferred changes");
    }

    /// Returns whether a suspended transaction belongs to the client with this ID.
    pub(crate) fn has_transaction_of(&self, id: Option<ClientId>, clients: &Clients) -> bool {
        self.transactions.iter().filter_map(|client| clients.get(*client)).any(|client| Some(client.session.id) == id)
    }

    /// Records whether clients that share a lock request are being served.
    pub(crate) fn set_running_group(&mut self, is_running: bool) {
        self.is_running_group = is_running;
    }

    /// Returns whether a deferred change makes the node a replica, or begins a load.
    pub(crate) fn will_stop_writes(&self) -> bool {
        self.changes.iter().any(|(.., query)| query.stops_writes())
    }

    pub(crate) fn defer(&mut self, from: ThreadId, number: QueryId, query: Query) {
        RarePath::ChangeDeferred.reached();
        self.changes.push_back((from, number, query));
    }
}

impl Plane {
    /// Returns whether a script or transaction has started and not finished.
    pub(crate) fn is_in_atomic_work(&self) -> bool {
        let state = &self.cross_core.quiesce;
        self.scripts.has_store()
            || !state.transactions.is_empty()
            || state.is_running_group
            || self.splits.delays_change()
    }

    /// Returns whether a query must wait because it would change state that a running script or transaction relies on.
    pub(crate) fn must_defer_change(&self, query: &Query) -> bool {
        let (state, current) = (&self.cross_core.quiesce, &self.role.state());
        let has_earlier = !state.changes.is_empty();
        match query {
            // Defer changes to the role or to how writes are logged. Also defer the start of a load, because a load empties
            // shards that the running script may lock later.
            Query::SetState(next) => {
                let differs = self.splits.delays_change()
                    || (next.replica, next.log) != (current.replica, current.log)
                    || next.loading
                        && !current.loading
                        && self.scripts.job.as_ref().is_some_and(|job| job.may_lock_later(self.options.cores));
                self.is_in_atomic_work() && state.changes_role.is_none() && (differs || has_earlier)
            }
            Query::Adopt(_, Some(_)) | Query::Pause(Some(_)) => self.is_in_atomic_work(),
            // An unpause waits behind earlier deferred changes. They may include the pause that it ends, or the topology change
            // that gives the paused slots to their new owner.
            Query::Pause(None) | Query::PauseSlots(None) => has_earlier,
            // Answering a barrier acknowledges all earlier changes, so it should wait behind the deferred ones. That is safe only
            // if the script that delays those changes is ready to run. If the script is waiting for a query of its own, that
            // query may depend on this barrier, and deferring the barrier would deadlock.
            Query::Barrier => has_earlier && self.scripts.wants_time(),
            _ => false,
        }
    }

    /// Applies a change that has waited for the parts of split writes, if they have run.
    pub(crate) fn retry_delayed_change(&mut self) {
        if self.splits.take_delay() {
            self.apply_deferred_changes();
        }
    }

    pub(crate) fn apply_deferred_changes(&mut self) {
        // Take the whole queue first, because `must_defer_change` treats any queued change as an earlier one. Otherwise a change
        // would be deferred again behind later ones, and two unpauses would wait for each other.
        let mut waiting = std::mem::take(&mut self.cross_core.quiesce.changes);
        while !self.is_in_atomic_work()
            && let Some((from, number, query)) = waiting.pop_front()
        {
            self.asked(from, number, query);
        }
        self.cross_core.quiesce.changes.extend(waiting);
    }

    /// Allows the transaction that sent `query` to change the node's role before it finishes. As in Redis, all of the
    /// transaction's writes are treated as made in the new role.
    pub(crate) fn change_role_within(&mut self, query: QueryId) {
        let Some(client) = self.cross_core.transaction_of(query) else { return };
        self.cross_core.quiesce.changes_role = Some(client);
        // The query is answered only once all cores have the new state, so earlier state changes must be applied now.
        for (from, number, query) in std::mem::take(&mut self.cross_core.quiesce.changes) {
            match query {
                Query::SetState(_) => self.asked(from, number, query),
                _ => self.cross_core.quiesce.defer(from, number, query),
            }
        }
    }

    /// Releases the shard locks of the transaction that sent `query`, because the query cannot be answered while they are held.
    pub(crate) fn release_locks(&mut self, query: QueryId) {
        let Some(client) = self.cross_core.transaction_of(query) else { return };
        let Some(transaction) = self.clients.get_mut(client).and_then(|it| it.session.multi.as_deref_mut()) else {
            return;
        };
        RarePath::TransactionUnlocked.reached();
        debug_assert!(!transaction.is_unlocked, "a transaction releases its locks once per query");
        transaction.is_unlocked = true;
        self.stores.restore(&mut transaction.stores);
        let (cores, unit) = (transaction.running.clone().unwrap_or_default(), std::mem::take(&mut transaction.unit));
        self.cross_core.quiesce.transactions.retain(|other| *other != client);
        let origin = Origin { core: self.core(), client };
        self.messenger().end_unit(unit, origin);
        self.unlock_shards(&cores);
        self.apply_deferred_changes();
    }

    /// Returns whether a [`Query::Drain`], which waits for the in-flight work of this core's clients, can be answered.
    #[inline]
    pub(crate) fn is_drained(&self) -> bool {
        let work = &self.cross_core;
        work.gate.is_drained() && work.quiesce.transactions.is_empty() && work.migrations.is_idle()
    }

    pub(crate) fn answer_if_drained(&mut self, bump: &Bump) {
        if !self.is_drained() {
            return;
        }
        for (from, number) in self.cross_core.gate.release() {
            match from == self.core().into() {
                true => self.answered(from, number, Answer::Done, bump),
                false => self.outbox.answer(from, number, Answer::Done),
            }
        }
    }
}
