//! Scatter-gather queries, as used by DBSIZE, KEYS, PUBSUB, INFO and CLIENT LIST.
//!
//! The client stalls while its core sends the query and collects the answers in core order. A core answers itself
//! synchronously, so a single data core needs no round trip.

use crate::base::ids::{ClientRef, ClientSlot, CoreId, Db, QueryId};
use crate::contract::settings::Settings;
use crate::contract::topology::Topology;
use crate::data::plane::Plane;
use crate::data::plane::client::SCRIPT_CLIENT;
use crate::data::plane::message::query::{Answer, BusCommand, Query, StoreQuery};
use crate::data::plane::message::script::LateLock;
use crate::data::plane::message::{Message, Notice, ThreadId};
use crate::data::plane::request::{Finish, Flow, Next, StallReason};
use crate::data::plane::shard_lock::Purpose;
use crate::data::store::Store;
use crate::resp::Error;
use crate::slot::Slot;
use bumpalo::Bump;
use std::collections::HashMap;
use std::sync::Arc;

type Keys = Arc<[Box<[u8]>]>;

struct Pending {
    client: ClientRef,
    asked: Vec<ThreadId>,
    answers: Vec<Option<Answer>>,
    next: Next,
    /// The keys that WATCH asks about, and their database.
    watched: Option<(Db, Keys)>,
}

/// Queries in flight, by ID.
#[derive(Default)]
pub struct Asks {
    pending: HashMap<QueryId, Pending>,
    last: QueryId,
}

impl Asks {
    /// Returns the client waiting for this query.
    pub(crate) fn client_of(&self, question: QueryId) -> Option<ClientRef> {
        self.pending.get(&question).map(|pending| pending.client)
    }

    /// Returns whether any query in flight involves a data core.
    pub(crate) fn asks_data_cores(&self) -> bool {
        self.pending.values().any(|pending| pending.asked != [ThreadId::BUS])
    }

    /// Returns whether no query is in flight.
    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }
}

impl Plane {
    /// Sends a query and calls `finish` with all answers, synchronously if only this core is queried.
    pub fn ask(
        &mut self,
        at: ClientSlot,
        whom: impl Iterator<Item = ThreadId>,
        query: Query,
        finish: Finish,
    ) -> Result<Flow, Error> {
        let next: Next = Box::new(|plane, at, answers| {
            finish(plane, at, answers);
            Ok(Flow::Done)
        });
        self.ask_then(at, whom, query, next)
    }

    /// Sends a query and continues with `next` once all answers have arrived.
    pub fn ask_then(
        &mut self,
        at: ClientSlot,
        whom: impl Iterator<Item = ThreadId>,
        query: Query,
        next: Next,
    ) -> Result<Flow, Error> {
        let query = self.widen_for_import(at, query);
        let mut asked: Vec<ThreadId> = whom.collect();
        if query.is_for_store() && self.transacting(at) {
            // A transaction holds every store it needs.
            let answers = asked.drain(..).map(|peer| self.answer_of(peer, &query)).collect();
            return next(self, at, answers);
        }
        let must_wait = query.is_for_store() && self.cross_core.lock.is_contended() || self.must_defer_change(&query);
        if must_wait && asked.contains(&self.core().into()) && !self.transacting(at) {
            return Ok(Flow::Retry(StallReason::Store));
        }
        self.cross_core.queries.last.0 += 1;
        let number = self.cross_core.queries.last;
        let mut answers = Vec::with_capacity(asked.len());
        for peer in &asked {
            if *peer == self.core().into() && matches!(query, Query::Quiet) {
                self.cross_core.gate.wait((*peer, number));
                answers.push(None);
            } else if *peer == self.core().into() && self.is_early_kill(&query) {
                self.scripts.early_kills.push((*peer, number, query.clone()));
                answers.push(None);
            } else if *peer == self.core().into() {
                answers.push(Some(self.answer(&query)));
            } else {
                self.send(*peer, Message::Ask(number, query.clone()));
                answers.push(None);
            }
        }
        let client = self.clients[at].reference;
        if answers.iter().all(Option::is_some) {
            return next(self, at, answers.into_iter().flatten().collect());
        }
        let watched = if let Query::Store(StoreQuery::Watch(db, keys)) = query { Some((db, keys)) } else { None };
        self.cross_core.queries.pending.insert(number, Pending { client, asked, answers, next, watched });
        Ok(Flow::Wait)
    }

    /// Returns whether a command can issue another store query. Once started, it cannot be retried.
    pub(crate) fn can_ask_stores(&self, at: ClientSlot) -> bool {
        self.transacting(at) || !self.cross_core.lock.is_contended()
    }

    /// Forwards a command to the bus core and relays its reply.
    pub fn ask_bus(&mut self, at: ClientSlot, args: &[&[u8]]) -> Result<Flow, Error> {
        if let Some(answered) = self.give_kept_reply(at) {
            return answered;
        }
        let keys = self.keys_for_bus(at, args);
        let answered_ns = if at == SCRIPT_CLIENT { self.script_answered_at() } else { self.clients[at].answered_at() };
        let session = &self.clients[at].session;
        // The bus core uses original names, regardless of `rename-command`.
        let name = args.first().and_then(|name| self.registry.real_name(name));
        let words = name.into_iter().chain(args.iter().skip(1).copied());
        let command = BusCommand {
            args: words.map(<[u8]>::to_vec).collect(),
            followers: self.followers_of(at, args),
            proto: session.proto,
            client: session.id,
            local: session.ends.local,
            reached: host_of(&session.ends.laddr).to_owned(),
            tls: session.ends.tls,
            keys,
            answered_ns,
        };
        let is_alone = command.followers.is_empty();
        let next: Next = Box::new(move |plane, at, answers| pass_on_reply(plane, at, answers, is_alone));
        self.ask_then(at, std::iter::once(self.bus()), Query::Command(Box::new(command)), next)
    }

    /// Counts the keys that a bus command may depend on, if this core holds their stores: those of its slot, or else
    /// all. A transaction holds every store.
    fn keys_for_bus(&mut self, at: ClientSlot, args: &[&[u8]]) -> Option<u64> {
        let slot = match args {
            [_, subcommand, slot, ..] if subcommand.eq_ignore_ascii_case(b"setslot") => std::str::from_utf8(slot).ok(),
            _ => None,
        };
        let (slot, has_all) = (slot.and_then(|slot| Slot::new(slot.parse().ok()?)), self.transacting(at));
        let count = |store: &mut Store| match slot {
            Some(slot) => store.slot_size(slot) as u64,
            None => Db::all(store.databases()).map(|db| store.len(db) as u64).sum(),
        };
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
        let Some(pending) = self.cross_core.queries.pending.get_mut(&number) else { return };
        if let Some(place) = pending.asked.iter().position(|peer| *peer == from) {
            pending.answers[place] = Some(answer);
        }
        if pending.answers.iter().any(Option::is_none) {
            return;
        }
        let Some(pending) = self.cross_core.queries.pending.remove(&number) else { return };
        if self.clients.get(pending.client).is_none() {
            if let Some((db, keys)) = pending.watched {
                self.unwatch(keys.iter().map(|key| (db, key.clone())));
            }
            return;
        }
        let at = pending.client.index;
        let answers = pending.answers.into_iter().flatten().collect();
        if self.resume(at, |plane| (pending.next)(plane, at, answers)) != Flow::Wait {
            self.go_on(at, bump);
        }
    }

    /// Resumes the client's script, transaction or input after an asynchronous command.
    pub(crate) fn go_on(&mut self, at: ClientSlot, bump: &Bump) {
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
        if self.must_defer_change(&query) {
            return self.cross_core.quiesce.defer(from, number, query);
        }
        if matches!(query, Query::Quiet) {
            return self.cross_core.gate.wait((from, number));
        }
        if self.is_early_kill(&query) {
            return self.scripts.early_kills.push((from, number, query));
        }
        let answer = self.answer(&query);
        if let Query::AdoptUsers(_, asked_by) = query
            && self.uses_old_permissions(asked_by)
        {
            return self.cross_core.quiesce.defer(from, number, Query::Barrier);
        }
        if number == QueryId::UNANSWERED {
            return;
        }
        self.send_answer(from, number, answer);
    }

    /// Answers on behalf of a core whose store this core holds.
    fn answer_of(&mut self, peer: ThreadId, query: &Query) -> Answer {
        match query {
            Query::Store(query) => self.answer_from_store(CoreId(peer.0 as u8), query),
            other => self.answer(other),
        }
    }

    /// Installs new settings or a new topology.
    pub(crate) fn adopt(&mut self, settings: Option<Arc<Settings>>, topology: Option<Arc<Topology>>) {
        if let Some(settings) = settings {
            self.settings = settings;
            self.apply_state();
            self.push.invalidations.limit_readers(&mut self.stores, self.settings.tracking_table_max_keys);
            // Clients over a new limit are evicted once all cores have published their usage.
            self.measure_all_clients();
            self.publish_usage();
            self.evict_soon();
        }
        let was_replica = self.topology.myself().is_replica();
        if let Some(topology) = topology {
            self.reroute_proxy(&topology);
            self.topology = topology;
        }
        self.routes.refresh(&self.settings, &self.topology);
        if !was_replica && self.topology.myself().is_replica() {
            self.unblock_all();
        }
        self.refresh_profile();
        self.forget_costs_of_lost_slots();
        self.redirect_waiting();
        let is_served = |channel: &[u8]| self.routes.has_channels(Slot::of_key(channel), &self.topology);
        self.push.pubsub.retain_shard_channels(&mut self.clients, &mut self.output.replies, is_served);
    }

    /// Sets the stamp of the next message or client input.
    pub fn set_stamp(&mut self, stamp: u64) {
        self.cross_core.stamp = stamp;
        // Its causes have lower stamps, and a round with the same one may follow.
        self.replication.log.pass(stamp.saturating_sub(1));
    }

    /// Handles a message from the mesh.
    pub fn message(&mut self, from: ThreadId, message: Message, bump: &Bump) {
        match message {
            Message::Hop(mut batch) => {
                batch.stamp.get_or_insert(self.cross_core.stamp);
                self.execute_batch(from, batch, bump);
            }
            Message::HopDone(batch) => self.batch_done(from, batch, bump),
            Message::Ask(number, query) => self.asked(from, number, query),
            Message::Answer(number, answer) => self.answered(from, number, answer, bump),
            Message::Lock(number) => self.cross_core.lock.enqueue(from, number),
            Message::CatchUp(behind) => self.catch_up_and_grant(from, *behind, bump),
            Message::RestartLock(number) => self.restart_request(number, bump),
            Message::LateLock { number, priority } => {
                self.late_lock_requested(LateLock { from, number, priority }, bump)
            }
            Message::Recall { request, late } => self.recalled(request, late, bump),
            Message::Denied(number) => self.denied(number, bump),
            Message::Granted(number, store, mark, cut) => self.lock_granted(from, (number, store, mark), cut, bump),
            Message::Unlock(store, mark) => self.store_returned(store, mark, bump),
            Message::GlobalOp(number, order) => {
                _ = self.lock_shards(self.all_cores(), Purpose::GlobalOp(number, order), bump)
            }
            Message::Tell(
                notice @ (Notice::Unwatch(_)
                | Notice::Cancel(..)
                | Notice::MakePart(_)
                | Notice::EndSnapshot(_)
                | Notice::MakeRoom),
            ) if self.cross_core.lock.is_locked() => {
                self.cross_core.stall(from, Message::Tell(notice));
            }
            Message::Tell(Notice::BusyScript(news)) => self.handle_script_status(from, news, bump),
            Message::Tell(Notice::Readers(size)) => self.push.invalidations.set_table_size(CoreId(from.0 as u8), size),
            Message::Tell(Notice::MakeRoom) => self.asked_for_room(from),
            Message::Tell(Notice::WasStopped(number)) => self.stop_noticed(number, bump),
            Message::Tell(Notice::TrackPrefixes(prefixes)) => {
                self.push.invalidations.set_prefixes(&mut self.stores, CoreId(from.0 as u8), prefixes)
            }
            Message::Tell(notice) => self.handle_notice(notice),
            Message::Apply(batch) => self.apply(from, batch),
            Message::Resolved(number, addresses) => self.migration_resolved(number, addresses, bump),
            Message::Reassign(step) => self.take_step(step, bump),
            // Handled by the driver or the bus core.
            Message::Attach(..)
            | Message::Adopt(_)
            | Message::Relocate(_)
            | Message::Listen(_)
            | Message::Resolve(..) => {}
            Message::Log(_) | Message::Applied(_) | Message::Snapshot(_) | Message::Depart(_) => {}
        }
        self.serve_ready(bump);
    }

    pub(crate) fn handle_notice(&mut self, notice: Notice) {
        match notice {
            // Their slots may have gone to another core meanwhile.
            Notice::Unwatch(keys) => self.unwatch(keys.into_iter()),
            Notice::Publish(batch) => {
                batch.iter().for_each(|one| _ = self.deliver_message(one.channel, one.message, one.sharded))
            }
            Notice::Unconfirmed(seen) => self.replication.log.learn(&seen),
            Notice::Clients(count) => self.stats.node_clients = count,
            Notice::Lines(lines) => self.receive_monitor_lines(&lines),
            Notice::MonitorsGone(core) => self.monitored_by(core, false),
            Notice::Close(client) => {
                if self.clients.get(client).is_some() {
                    self.close(client.index);
                }
            }
            Notice::Confirmed(ticket, verdict) => {
                let failed = self.replication.confirmations.settle(&mut self.clients, ticket, verdict);
                (0..failed).for_each(|_| self.stats.errors.replied(b"UNCONFIRMED "));
            }
            Notice::CaughtUpAt(time) => self.replication.caught_up_at_ms = time,
            Notice::Relocated(former) => self.end_relocation(former),
            Notice::CloseRelocated(id) => self.find_client(id).into_iter().for_each(|client| self.close(client.index)),
            Notice::Functions(change) => self.follow_functions(change),
            Notice::ResetChangeCount(_) => self.stats.counters.changed = 0,
            Notice::Script(body) => self.scripts.known.learn(body),
            Notice::MultiCoreScript(name) => {
                self.scripts.multi_core.insert(&name);
            }
            Notice::NarrowScript(name) => {
                self.scripts.only_named.insert(&name);
            }
            Notice::Answered { client, number, reply, slow } => self.answer_waiting(client, number, &reply, slow),
            Notice::Revoked(waiter, denied) => self.reject_revoked(&waiter, denied),
            Notice::Cancel(id, reply) => self.cancelled(&id, reply),
            Notice::RoomMade(made) => self.room_made(made),
            Notice::ReleaseLocks(question) => self.let_go(question),
            Notice::ChangesRole(question) => self.change_role_within(question),
            Notice::EvictClients => self.evict_clients(),
            Notice::MakePart(number) => self.want_part(number),
            Notice::EndSnapshot(number) => self.end_snapshot(number),
            Notice::Invalidate(what) => self.with_tracking(|tracking, to| tracking.invalidate(to, &what)),
            Notice::Redirected { from, to, keys } => {
                self.with_tracking(|tracking, clients| tracking.redirected(clients, from, to, keys))
            }
            Notice::RedirectionBroke(client) => self.with_tracking(|_, to| to.redirection_broke(client)),
            // The first group needs the sender and is handled earlier. The rest are for the driver or the bus core.
            Notice::Readers(_) | Notice::TrackPrefixes(_) | Notice::MakeRoom | Notice::BusyScript(_) => {}
            Notice::Load(_) | Notice::Confirm(..) | Notice::Said(_) | Notice::Written(_) | Notice::WasStopped(_) => {}
            Notice::Logged(_) | Notice::HoldWrites(_) | Notice::FlushedAll | Notice::PauseCron(_) => {}
            Notice::Stop
            | Notice::LeadCommit
            | Notice::CancelWait(_)
            | Notice::CannotApply(..)
            | Notice::SkippedWrite(_)
            | Notice::EndWait(..)
            | Notice::Broadcast(_) => {}
        }
    }
}

/// Gives a client the bus core's reply to a command, which `is_alone` or has followers.
fn pass_on_reply(plane: &mut Plane, at: ClientSlot, answers: Vec<Answer>, is_alone: bool) -> Result<Flow, Error> {
    let reply = match answers.into_iter().next() {
        Some(Answer::ReplyAfterChanges(reply)) if plane.must_defer_change(&Query::Barrier) => {
            let answers = vec![Answer::Reply(Ok(reply))];
            let next: Next = Box::new(move |plane, at, _| pass_on_reply(plane, at, answers, is_alone));
            return plane.ask_then(at, std::iter::once(plane.bus()), Query::Barrier, next);
        }
        Some(Answer::ReplyAfterChanges(reply)) => reply,
        Some(Answer::Reply(reply)) => reply?,
        _ => return Ok(Flow::Done),
    };
    if is_alone {
        plane.reply(at).raw(&reply);
        return Ok(Flow::Done);
    }
    plane.keep_replies(at, &reply);
    plane.give_kept_reply(at).unwrap_or(Ok(Flow::Done))
}

impl Query {
    /// Returns whether answering needs the store, which may be locked.
    pub fn is_for_store(&self) -> bool {
        matches!(self, Query::Store(_))
    }
}

/// The host of `host:port`; brackets of an IPv6 address are not part of it. A Unix socket has none.
pub(crate) fn host_of(address: &str) -> &str {
    match address.rsplit_once(':') {
        Some((host, _)) if !host.starts_with(['/', '?']) => host.trim_matches(['[', ']']),
        _ => "",
    }
}
