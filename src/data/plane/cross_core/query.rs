//! Scatter-gather queries, as used by DBSIZE, KEYS, PUBSUB, INFO and CLIENT LIST.
//!
//! The client stalls while its core sends the query and collects the answers in core order. A core answers itself
//! synchronously, so a single data core needs no round trip. A query of several stores is ordered with the rounds instead, so that it
//! sees all of a write or none.

use crate::Plane;
use crate::client::SCRIPT_CLIENT;
use crate::client::table::Clients;
use crate::cross_core::slot_changes::followers_of;
use crate::discovery::Question;
use crate::message::query::{Answer, BusCommand, Query, StoreQuery};
use crate::message::{Message, ThreadId};
use crate::request::{Done, Flow, StallReason};
use crate::shard::{Shard, key_count};
use bumpalo::Bump;
use coreslot_base::hash::HashMap;
use coreslot_base::ids::{ClientRef, ClientSlot, CoreId, QueryId};
use coreslot_slot::Slot;
use coreslot_storage::store::Store;

use std::sync::Arc;

type Continuation = dyn FnOnce(&mut Plane, Vec<Answer>) -> Done;

/// The rest of a command, which needs a `T`.
pub(crate) type Next<T> = Box<dyn FnOnce(&mut Plane, T) -> Done>;

struct Pending {
    client: ClientRef,
    asked: Vec<ThreadId>,
    answers: Vec<Option<Answer>>,
    /// The number of answers that are `None`.
    missing: usize,
    next: Box<Continuation>,
    /// For a query of several stores: the query, and the count of late locks when it was sent.
    ordered: Option<(Query, u64)>,
}

/// Queries in flight, by ID.
#[derive(Default)]
pub struct Queries {
    pending: HashMap<QueryId, Pending>,
    last: QueryId,
    /// Whether this turn has queried several stores.
    needs_order: bool,
}

impl Queries {
    /// Returns the client waiting for this query.
    pub(crate) fn client_of(&self, query: QueryId) -> Option<ClientRef> {
        self.pending.get(&query).map(|pending| pending.client)
    }

    /// Starts a query that no thread is sent. Whatever the client waits for answers it with a `T`, in the name of the bus core.
    pub(crate) fn expect<T: Send + 'static>(&mut self, client: ClientRef, next: Next<T>) -> QueryId {
        let next = Box::new(move |plane: &mut Plane, answers| next(plane, values(answers).pop().expect("one answer")));
        let (number, asked, answers) = (self.next_id(), vec![ThreadId::BUS], vec![None]);
        self.pending.insert(number, Pending { client, asked, answers, missing: 1, next, ordered: None });
        number
    }

    /// Returns whether a client waits for a query.
    pub(crate) fn has_client(&self, client: ClientRef) -> bool {
        self.pending.values().any(|pending| pending.client == client)
    }

    /// Returns whether any query in flight involves a data core.
    pub(crate) fn asks_data_cores(&self) -> bool {
        self.pending.values().any(|pending| pending.asked != [ThreadId::BUS])
    }

    /// Returns whether no query is in flight.
    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Panics unless each pending query is still missing an answer, and its client is stalled waiting for that answer.
    pub(crate) fn check_invariants(&self, clients: &Clients) {
        for pending in self.pending.values() {
            assert_eq!(pending.missing, pending.answers.iter().filter(|answer| answer.is_none()).count());
            assert!(pending.missing > 0, "a complete query is still pending");
            let client = clients.get(pending.client).filter(|_| pending.client.index != SCRIPT_CLIENT);
            assert!(
                client.is_none_or(|client| client.stall == Some(StallReason::Answer)),
                "a client runs ahead of its query"
            );
        }
    }

    /// Returns whether this turn needs an ordered flush.
    #[inline]
    pub(crate) fn end_turn(&mut self) -> bool {
        std::mem::take(&mut self.needs_order)
    }

    fn next_id(&mut self) -> QueryId {
        self.last.0 += 1;
        self.last
    }

    /// Records an answer. If it was the last one missing, removes and returns the query.
    fn record(&mut self, from: ThreadId, number: QueryId, answer: Answer) -> Option<Pending> {
        let pending = self.pending.get_mut(&number)?;
        // Most queries ask all data cores, in order.
        let usual = usize::from(from.0);
        let is_usual = pending.asked.get(usual) == Some(&from);
        let index = if is_usual { Some(usual) } else { pending.asked.iter().position(|peer| *peer == from) };
        debug_assert!(index.is_some_and(|index| pending.answers[index].is_none()), "unexpected answer from {from:?}");
        pending.missing -= usize::from(pending.answers[index?].replace(answer).is_none());
        (pending.missing == 0).then(|| self.pending.remove(&number))?
    }
}

impl Plane {
    /// Runs `task` on each of `cores`. Then runs `next` on this core, with the results in the order of `cores`.
    pub(crate) fn on_cores<T: Send + 'static>(
        &mut self,
        at: ClientSlot,
        cores: impl IntoIterator<Item = ThreadId>,
        task: impl Fn(&mut Plane) -> T + Send + Sync + 'static,
        next: impl FnOnce(&mut Plane, Vec<T>) -> Done + 'static,
    ) -> Done {
        let query = Query::Run(Arc::new(move |plane, _| Answer::Value(Box::new(task(plane)))));
        self.ask(at, cores, query, |plane, answers| next(plane, values(answers)))
    }

    /// Like `on_cores`, but waits for each shard to be unlocked. In a transaction or script, `task` runs only on the shards that
    /// are already locked for it.
    pub(crate) fn on_shards<T: Send + 'static>(
        &mut self,
        at: ClientSlot,
        cores: impl IntoIterator<Item = ThreadId>,
        task: impl Fn(Shard<'_>) -> T + Send + Sync + 'static,
        next: impl FnOnce(&mut Plane, Vec<T>) -> Done + 'static,
    ) -> Done {
        let query = shard_query(self.is_import_source(at), task);
        self.ask(at, cores, query, |plane, answers| next(plane, values(answers)))
    }

    /// Like `on_shards`, but even this core answers in a later turn. It suits each further step of a long command, because it lets
    /// other clients run, and never asks for the command to be retried.
    pub(crate) fn on_shards_later<T: Send + 'static>(
        &mut self,
        at: ClientSlot,
        cores: impl IntoIterator<Item = ThreadId>,
        task: impl Fn(Shard<'_>) -> T + Send + Sync + 'static,
        next: impl FnOnce(&mut Plane, Vec<T>) -> Done + 'static,
    ) -> Done {
        let query = shard_query(self.is_import_source(at), task);
        self.start_query(
            at,
            Vec::from_iter(cores),
            query,
            true,
            Box::new(|plane, answers| next(plane, values(answers))),
        )
    }

    /// Runs `task` on every data core, then replies OK.
    pub(crate) fn update_cores(&mut self, at: ClientSlot, task: impl Fn(&mut Plane) + Send + Sync + 'static) -> Done {
        self.on_cores(at, self.data_cores(), task, move |plane, _| plane.ok(at))
    }

    /// Sends a query and continues with `next` once all answers have arrived, synchronously if only this core is queried.
    pub fn ask(
        &mut self,
        at: ClientSlot,
        threads: impl IntoIterator<Item = ThreadId>,
        query: Query,
        next: impl FnOnce(&mut Plane, Vec<Answer>) -> Done + 'static,
    ) -> Done {
        self.start_query(at, Vec::from_iter(threads), query, false, Box::new(next))
    }

    fn start_query(
        &mut self,
        at: ClientSlot,
        asked: Vec<ThreadId>,
        query: Query,
        is_later: bool,
        next: Box<Continuation>,
    ) -> Done {
        debug_assert!((1..asked.len()).all(|end| !asked[..end].contains(&asked[end])), "each thread is asked once");
        if let (Query::Store(query), true) = (&query, self.transacting(at)) {
            // A transaction already holds every store that it needs, so answer here instead of asking the owners.
            let answers = asked.iter().map(|peer| self.answer_from_store(CoreId(peer.0 as u8), query)).collect();
            return next(self, answers);
        }
        let must_wait = query.is_for_store() && self.cross_core.lock.is_contended() || self.must_defer_change(&query);
        if must_wait && !is_later && asked.contains(&self.core().into()) && !self.transacting(at) {
            return Ok(Flow::Retry(StallReason::Store));
        }
        let number = self.cross_core.queries.next_id();
        let is_ordered = query.is_for_store() && (asked.len() > 1 || is_later);
        self.cross_core.queries.needs_order |= is_ordered;
        let mut answers = Vec::from_iter(asked.iter().map(|_| None));
        for (peer, answer) in asked.iter().zip(&mut answers) {
            match query {
                _ if is_ordered || *peer != self.core().into() => {
                    self.outbox.send(*peer, Message::Ask(number, query.clone()))
                }
                Query::Drain => self.cross_core.gate.wait((*peer, number)),
                _ if self.scripts.is_early_kill(&query, &self.settings) => {
                    self.scripts.early_kills.push((*peer, number, query.clone()))
                }
                _ => *answer = Some(self.answer(&query)),
            }
        }
        let client = self.clients[at].reference;
        let missing = answers.iter().filter(|answer| answer.is_none()).count();
        if missing == 0 {
            return next(self, answers.into_iter().flatten().collect());
        }
        let ordered = is_ordered.then(|| (query, self.options.common.late_locks.peek()));
        self.cross_core.queries.pending.insert(number, Pending { client, asked, answers, missing, next, ordered });
        Ok(Flow::Wait)
    }

    /// Returns whether a store query can start immediately. If a query cannot start, its command is later retried from the
    /// beginning, which must not happen once the command has partly run. A command must therefore check this before each query
    /// except its first.
    pub(crate) fn can_ask_stores(&self, at: ClientSlot) -> bool {
        self.transacting(at) || !self.cross_core.lock.is_contended()
    }

    /// Forwards a command to the bus core and relays its reply.
    pub fn ask_bus(&mut self, at: ClientSlot, args: &[&[u8]]) -> Done {
        self.ask_bus_caching(at, args, None)
    }

    /// Like `ask_bus`, but caches the reply as the answer to `question`.
    pub(crate) fn ask_bus_caching(&mut self, at: ClientSlot, args: &[&[u8]], question: Option<Question>) -> Done {
        if let Some(reply) = self.clients[at].session.multi.as_mut().and_then(|multi| multi.next_bus_reply()) {
            return reply.and_then(|bytes| self.respond(at, |reply| reply.raw(&bytes)));
        }
        let keys = self.keys_for_bus(at, args);
        let caller = if at == SCRIPT_CLIENT { self.scripts.caller(&mut self.clients) } else { self.clients.at_mut(at) };
        let answered_ns = caller.map_or(u64::MAX, |client| client.answered_at());
        let session = &self.clients[at].session;
        // The bus core uses original names, regardless of `rename-command`.
        let name = args.first().and_then(|name| self.registry.real_name(name));
        let real_args = name.into_iter().chain(args.iter().skip(1).copied());
        let command = BusCommand {
            args: real_args.map(<[u8]>::to_vec).collect(),
            followers: followers_of(self.registry.find(args), args, session, &self.access),
            proto: session.proto,
            client: session.id,
            local: session.ends.local,
            reached: host_of(&session.ends.laddr).to_owned(),
            tls: session.ends.tls,
            keys,
            answered_ns,
        };
        let is_alone = command.followers.is_empty();
        let query = Query::Command(Box::new(command));
        self.ask(at, [ThreadId::BUS], query, move |plane, answers| {
            if let [Answer::ReplyAfterChanges(reply)] = &answers[..] {
                plane.discovery.keep(question, reply);
            }
            relay_reply(plane, at, answers, is_alone)
        })
    }

    /// Counts the keys that a bus command may depend on: the keys in the slot for SETSLOT, otherwise all keys. Returns `None` if
    /// this core does not hold the necessary stores. A transaction with a bus command holds every store.
    fn keys_for_bus(&mut self, at: ClientSlot, args: &[&[u8]]) -> Option<u64> {
        let slot = match args {
            [_, subcommand, slot, ..] if subcommand.eq_ignore_ascii_case(b"setslot") => std::str::from_utf8(slot).ok(),
            _ => None,
        };
        let (slot, has_all) = (slot.and_then(|slot| Slot::new(slot.parse().ok()?)), self.transacting(at));
        let count = |store: &mut Store| slot.map_or_else(|| key_count(store), |it| store.slot_size(it) as u64);
        match slot.map(|slot| self.routes.owners().of(slot)) {
            _ if has_all => Some(self.stores.iter_mut().map(|(_, store)| count(store)).sum()),
            Some(core) if core == self.core() && !self.cross_core.lock.is_contended() => {
                self.stores.at(core).map(count)
            }
            _ => None,
        }
    }

    /// Records an answer, and completes the query if it was the last.
    pub(crate) fn answered(&mut self, from: ThreadId, number: QueryId, answer: Answer, bump: &Bump) {
        let Some(mut pending) = self.cross_core.queries.record(from, number, answer) else { return };
        if self.clients.get(pending.client).is_none() {
            return;
        }
        let late_locks = self.options.common.late_locks.peek();
        if let Some((query, seen)) = pending.ordered.as_mut().filter(|(_, seen)| *seen != late_locks) {
            // A script has locked stores out of order, so only some of the answers may show its writes.
            *seen = late_locks;
            for (peer, answer) in pending.asked.iter().zip(&mut pending.answers) {
                self.outbox.send(*peer, Message::Ask(number, query.clone()));
                *answer = None;
            }
            pending.missing = pending.asked.len();
            self.cross_core.queries.needs_order = true;
            self.cross_core.queries.pending.insert(number, pending);
            return;
        }
        let at = pending.client.index;
        let answers = pending.answers.into_iter().flatten().collect();
        let flow = self.on_behalf_of(at, |plane| plane.resume(at, |plane| (pending.next)(plane, answers)));
        debug_assert!(!matches!(flow, Flow::Retry(_)), "a command that has partly run cannot be retried");
        if flow != Flow::Wait {
            self.resume_client(at, bump);
        }
        self.input.scans.end();
    }

    /// Resumes the client's script, transaction or input after an asynchronous command.
    pub(crate) fn resume_client(&mut self, at: ClientSlot, bump: &Bump) {
        if at == SCRIPT_CLIENT {
            return self.script_answered(bump);
        }
        if self.transacting(at) && self.continue_transaction(at, bump) == Flow::Wait {
            return;
        }
        self.release(at, StallReason::Answer, bump);
    }

    /// Answers or defers an incoming query.
    pub(crate) fn asked(&mut self, from: ThreadId, number: QueryId, query: Query) {
        if query.is_for_store() && self.cross_core.lock.is_contended() {
            self.cross_core.stall(from, Message::Ask(number, query));
            return;
        }
        if query.stops_writes() && !self.role.state().replica && !self.splits.delays_change() {
            self.splits.stop_writing(self.cross_core.lock.deferred());
        }
        if self.must_defer_change(&query) {
            return self.cross_core.quiesce.defer(from, number, query);
        }
        if matches!(query, Query::Drain) {
            return self.cross_core.gate.wait((from, number));
        }
        if self.scripts.is_early_kill(&query, &self.settings) {
            return self.scripts.early_kills.push((from, number, query));
        }
        let answer = self.answer(&query);
        self.read_clocks();
        if let Query::AdoptUsers(_, asked_by) = query
            && self.is_in_atomic_work()
            && !self.cross_core.quiesce.has_transaction_of(asked_by, &self.clients)
        {
            // Another client's atomic work still uses the old permissions.
            return self.cross_core.quiesce.defer(from, number, Query::Barrier);
        }
        if number != QueryId::UNANSWERED {
            self.outbox.answer(from, number, answer);
        }
    }
}

/// Relays the bus core's reply to the client. If `is_alone` is false, the next commands of the client's transaction were sent
/// together with this one (see `slot_changes.rs`). The answer then also contains their replies, which are saved in the
/// transaction.
fn relay_reply(plane: &mut Plane, at: ClientSlot, answers: Vec<Answer>, is_alone: bool) -> Done {
    let reply = match answers.into_iter().next() {
        Some(Answer::ReplyAfterChanges(reply)) if plane.must_defer_change(&Query::Barrier) => {
            let answers = vec![Answer::Reply(Ok(reply))];
            return plane
                .ask(at, [ThreadId::BUS], Query::Barrier, move |plane, _| relay_reply(plane, at, answers, is_alone));
        }
        Some(Answer::ReplyAfterChanges(reply)) => reply,
        Some(Answer::Reply(reply)) => reply?,
        _ => return Ok(Flow::Done),
    };
    let own = match plane.clients[at].session.multi.as_mut().filter(|_| !is_alone) {
        Some(transaction) => transaction.keep_bus_replies(&reply)?,
        None => reply,
    };
    plane.respond(at, |reply| reply.raw(&own))
}

impl Query {
    pub(crate) fn stops_writes(&self) -> bool {
        matches!(self, Query::SetState(next) if next.replica || next.loading)
    }

    /// Returns whether answering needs the store, which may be locked.
    pub fn is_for_store(&self) -> bool {
        matches!(self, Query::Store(_))
    }
}

/// Returns the host of `host:port`, without IPv6 brackets. Returns an empty string for a Unix socket.
pub(crate) fn host_of(address: &str) -> &str {
    match address.rsplit_once(':') {
        Some((host, _)) if !host.starts_with(['/', '?']) => host.trim_matches(['[', ']']),
        _ => "",
    }
}

fn shard_query<T: Send + 'static>(sees_expired: bool, task: impl Fn(Shard<'_>) -> T + Send + Sync + 'static) -> Query {
    let run = move |shard: Shard<'_>| Answer::Value(Box::new(task(Shard { sees_expired, ..shard })));
    Query::Store(StoreQuery::Run(Arc::new(move |plane, core| plane.shard(core).map_or(Answer::Done, &run))))
}

fn values<T: 'static>(answers: Vec<Answer>) -> Vec<T> {
    let values =
        answers.into_iter().filter_map(|answer| if let Answer::Value(value) = answer { Some(value) } else { None });
    values.map(|value| *value.downcast().expect("a task has one result type")).collect()
}
