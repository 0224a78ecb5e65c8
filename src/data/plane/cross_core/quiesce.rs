//! What has begun ends under the conditions it began with.
//!
//! A script can take many turns, and so can a transaction with one in it, or with a command that other threads answer.
//! Meanwhile the node's role may change, the slots that it serves, a user's rights; or somebody wants all writes to pause.
//! Redis learns of such a change when its one thread is done with the script. Here the change waits for that
//! (`must_wait_for_begun`), and whoever asked for it is answered after it: so nothing is left half done, a pause
//! that was confirmed is one, and a node that becomes a replica has told all that it wrote as a primary.
//!
//! Nobody who holds stores may wait for somebody who waits for them. Most of what a transaction asks the bus core is
//! answered at once. Where the answer needs the stores, or such a change, the bus core says so
//! ([`Notice::LetGo`](crate::data::plane::message::Notice::LetGo)): the transaction sends its stores home, and borrows
//! them again before it goes on.
//!
//! ```text
//! transaction's core                bus core                         a core whose store is borrowed
//!   REPLICAOF NO ONE  ------------>  the primary's last writes ----->  have to wait
//!   stores home       <-- LetGo ---                            ----->  executed
//!   borrows again     <-- OK ------
//! ```

use crate::base::ids::{BorrowId, ClientId, ClientRef, ClientSlot, QueryId};
use crate::contract::node_state::NodeState;
use crate::data::plane::Plane;
use crate::data::plane::message::query::{Answer, Query};
use crate::data::plane::message::{Message, ThreadId};
use bumpalo::Bump;
use std::collections::VecDeque;

/// What a core has begun and not ended, and who waits for the end.
#[derive(Default)]
pub struct Begun {
    /// The client whose transaction has stores and goes on in a later turn.
    transaction: Option<ClientRef>,
    /// Whether that transaction itself has the node's role changed.
    changes_role: bool,
    /// Changes of the conditions, with who asked for them.
    changes: VecDeque<(ThreadId, QueryId, Query)>,
    /// Who wants to know when what is under way is done, and is not in `quiet` yet.
    asking: Vec<(ThreadId, QueryId)>,
    quiet: Option<Quiet>,
}

/// What was under way when somebody wanted to know when it is done. Clients go on meanwhile, at least to read: so it is not
/// waited until there is nothing.
struct Quiet {
    asking: Vec<(ThreadId, QueryId)>,
    /// The number of the last command that had asked for stores, or script that had begun.
    last: BorrowId,
}

impl Plane {
    /// Returns whether a script or transaction is under way that goes on in a later turn.
    pub(crate) fn keeps_conditions(&self) -> bool {
        self.scripts.has_store() || self.cross_core.quiesce.transaction.is_some() || self.cross_core.borrows.is_serving
    }

    /// Returns whether an query has to wait for the end of what has begun, because that goes by what it changes.
    pub(crate) fn must_wait_for_begun(&self, query: &Query) -> bool {
        match query {
            // Whether the primary can be reached, for one, is nothing that a script goes by.
            Query::Stand(node_state) => self.keeps_conditions() && self.changes_role(node_state),
            Query::Adopt(_, Some(_)) | Query::Pause(Some(_)) => self.keeps_conditions(),
            // The end of a pause does not overtake its beginning, nor the news that its slots have left.
            Query::Pause(None) | Query::PauseSlots(None) => !self.cross_core.quiesce.changes.is_empty(),
            // It stands for the changes before it. A script that waits for an answer may wait for this one.
            Query::Barrier => !self.cross_core.quiesce.changes.is_empty() && self.scripts.wants_time(),
            _ => false,
        }
    }

    /// Returns whether writes would be logged in another way by this state of the node, or by one before it that waits.
    fn changes_role(&self, node_state: &NodeState) -> bool {
        let differs =
            node_state.replica != self.replication.state.replica || node_state.log != self.replication.state.log;
        !self.cross_core.quiesce.changes_role && (differs || !self.cross_core.quiesce.changes.is_empty())
    }

    /// Returns whether who changed users is to be told after what has begun, which keeps the rights that it has: not if it
    /// did so itself.
    pub(crate) fn uses_former_rights(&self, asked_by: Option<ClientId>) -> bool {
        self.keeps_conditions() && !self.is_transaction_of(asked_by)
    }

    fn is_transaction_of(&self, client: Option<ClientId>) -> bool {
        let running = self.cross_core.quiesce.transaction.and_then(|client| self.clients.get(client));
        client.is_some() && running.map(|client| client.session.id) == client
    }

    /// Keeps a query until what has begun is over.
    pub(crate) fn answer_after_begun(&mut self, from: ThreadId, number: QueryId, query: Query) {
        self.cross_core.quiesce.changes.push_back((from, number, query));
    }

    /// Makes the changes that have waited, if nothing stands against them any more.
    pub(crate) fn make_changes(&mut self) {
        // Each is looked at once, and waits for none that came after it: two ends of a pause would wait for each other.
        let mut waiting = std::mem::take(&mut self.cross_core.quiesce.changes);
        while !self.keeps_conditions()
            && let Some((from, number, query)) = waiting.pop_front()
        {
            self.asked(from, number, query);
        }
        self.cross_core.quiesce.changes.extend(waiting);
    }

    /// Notes that the transaction of a client goes on in a later turn.
    pub(crate) fn transaction_stops(&mut self, at: ClientSlot) {
        (self.cross_core.quiesce.transaction, self.cross_core.quiesce.changes_role) =
            (Some(self.clients[at].reference), false);
    }

    /// Notes that the transaction that had stopped, if one had, goes on.
    pub(crate) fn transaction_goes_on(&mut self) {
        (self.cross_core.quiesce.transaction, self.cross_core.quiesce.changes_role) = (None, false);
    }

    /// Lets a transaction have the node's role changed in its midst. As in Redis, what it writes is the new role's, all of it.
    pub(crate) fn change_role_within(&mut self, question: QueryId) {
        self.cross_core.quiesce.changes_role = self
            .cross_core
            .queries
            .client_of(question)
            .is_some_and(|client| self.cross_core.quiesce.transaction == Some(client));
        if !self.cross_core.quiesce.changes_role {
            return;
        }
        // Its answer comes when the node stands, so no earlier state may wait for its end either.
        for (from, number, query) in std::mem::take(&mut self.cross_core.quiesce.changes) {
            match query {
                Query::Stand(_) => self.asked(from, number, query),
                _ => self.answer_after_begun(from, number, query),
            }
        }
    }

    /// Sends the stores home that a transaction has: the answer that it waits for depends on them.
    pub(crate) fn let_go(&mut self, question: QueryId) {
        let asking = self
            .cross_core
            .queries
            .client_of(question)
            .filter(|client| self.cross_core.quiesce.transaction == Some(*client));
        let Some(transaction) = asking.and_then(|client| self.clients.get_mut(client)?.session.multi.as_deref_mut())
        else {
            return;
        };
        transaction.let_go = true;
        let (cores, unit) = (transaction.running.clone().unwrap_or_default(), std::mem::take(&mut transaction.unit));
        self.cross_core.quiesce.transaction = None;
        self.replication.log.end(unit);
        self.give_back(&cores);
        self.make_changes();
    }

    // ---- Pauses.

    /// Answers, this core itself perhaps, when all is done that its clients have under way now.
    pub(crate) fn answer_when_quiet(&mut self, from: ThreadId, number: QueryId) {
        self.cross_core.quiesce.asking.push((from, number));
        self.look_for_quiet();
    }

    /// Remembers what is under way, for those who want to know when it is done; one round after the other.
    fn look_for_quiet(&mut self) {
        if self.cross_core.quiesce.quiet.is_some()
            || self.cross_core.quiesce.asking.is_empty()
            || !self.cross_core.away.is_former_back()
        {
            return;
        }
        self.flush_hops();
        self.cross_core.away.begin_period();
        let asking = std::mem::take(&mut self.cross_core.quiesce.asking);
        self.cross_core.quiesce.quiet = Some(Quiet { asking, last: self.cross_core.borrows.last() });
    }

    /// Returns whether somebody can be told now that what was under way is done.
    pub(crate) fn has_become_quiet(&self) -> bool {
        if !self.cross_core.away.is_former_back() {
            return false;
        }
        let Some(quiet) = &self.cross_core.quiesce.quiet else { return !self.cross_core.quiesce.asking.is_empty() };
        self.scripts.since().is_none_or(|since| since > quiet.last)
            && self.cross_core.quiesce.transaction.is_none()
            && self.cross_core.migrations.under_way() == 0
            && self.cross_core.borrows.all_after(quiet.last)
    }

    /// Tells those who wanted to know that what was under way is done.
    pub(crate) fn tell_quiet(&mut self, bump: &Bump) {
        if !self.has_become_quiet() {
            return;
        }
        for (from, number) in self.cross_core.quiesce.quiet.take().map(|quiet| quiet.asking).unwrap_or_default() {
            if from == self.core().into() {
                self.answered(from, number, Answer::Done, bump);
                continue;
            }
            if from == self.bus() {
                // What was done before the answer is in the log before it.
                self.flush_log();
            }
            self.send(from, Message::Answer(number, Answer::Done));
        }
        self.look_for_quiet();
    }
}
