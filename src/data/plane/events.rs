//! Dispatches incoming messages to the subsystems, and runs their end-of-turn work.

use crate::Plane;
use crate::commands::core_port::changes_ports_silently;
use crate::executor::track_local_ttl;
use crate::holds::Reason;
use crate::message::script::LateLock;
use crate::message::{Message, Notice, ThreadId};
use crate::replication::fenced_replies::send_fence;
use crate::request::borrowed;
use crate::shard::has_slot;
use crate::shard_lock::Purpose;
use bumpalo::Bump;
use coreslot_base::ids::CoreId;
use coreslot_command::route::SlotAccess;
use coreslot_command::spec::flag;
use coreslot_contract::settings::Settings;
use coreslot_contract::topology::Topology;
use coreslot_slot::Slot;
use std::sync::Arc;

impl Plane {
    /// Sets the mesh stamp (sequence number) of the next message or client input.
    #[inline]
    pub fn set_stamp(&mut self, stamp: u64) {
        self.cross_core.stamp = stamp;
        // The log orders this core's next writes after the stamp passed here. Pass only `stamp - 1`, because a round with the
        // same stamp may still arrive. This is far enough: everything that the message or input depends on has a lower stamp.
        self.replication.log.pass(stamp.saturating_sub(1));
    }

    /// Handles a message from the mesh.
    #[inline(never)]
    pub fn message(&mut self, from: ThreadId, message: Message, bump: &Bump) {
        self.stats.count_deferred(&mut self.now);
        match message {
            Message::Hop(batch) => {
                self.hop_received(from, batch, bump);
                self.stats.count_deferred(&mut self.now);
            }
            Message::HopDone(batch) => self.hop_returned(from, batch, bump),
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
                _ = self.lock_shards(self.options.all_cores(), Purpose::GlobalOp(number, order), bump)
            }
            Message::Notice(
                notice @ (Notice::Unwatch(_)
                | Notice::Cancel(..)
                | Notice::MakePart(_)
                | Notice::EndSnapshot(_)
                | Notice::Evict),
            ) if self.cross_core.lock.is_locked() => {
                self.cross_core.stall(from, Message::Notice(notice));
            }
            Message::Notice(Notice::BusyScript(status)) => self.handle_script_status(from, status, bump),
            Message::Notice(Notice::Readers(size)) => {
                self.push.invalidations.set_table_size(CoreId(from.0 as u8), size)
            }
            Message::Notice(Notice::Evict) => self.on_evict_request(from),
            Message::Notice(Notice::Evicted(has_helped)) => self.on_evicted(CoreId(from.0 as u8), has_helped),
            Message::Notice(Notice::WasStopped(number)) => self.suspension_acknowledged(number, bump),
            Message::Notice(Notice::TrackPrefixes(prefixes)) => {
                self.push.invalidations.set_prefixes(&mut self.stores, CoreId(from.0 as u8), prefixes)
            }
            Message::Notice(notice) => self.handle_notice(notice),
            Message::Route(task) => {
                task();
                self.outbox.notify(from, Notice::Routed);
            }
            Message::Apply(batch) => self.apply(from, batch),
            Message::Resolved(number, addresses) => {
                _ = self.drive_migrations(bump, |migrations, now| migrations.resolved(number, addresses, now))
            }
            Message::Reassign(step) => self.handle_reassign_step(step, bump),
            // Handled by the data core's event loop or the bus core.
            Message::Attach(..)
            | Message::Adopt(_)
            | Message::Admitted(_)
            | Message::Accept(..)
            | Message::Relocate(_)
            | Message::Listen(_)
            | Message::Resolve(..) => {}
            Message::Applied(_) | Message::Snapshot(_) | Message::Depart(_) => {}
        }
        self.serve_ready(bump);
    }

    pub(crate) fn handle_notice(&mut self, notice: Notice) {
        match notice {
            // Route the keys again, because their slots may have moved to another core.
            Notice::Unwatch(keys) => self.completion().unwatch(keys.into_iter()),
            Notice::Publish(_) | Notice::Published(_) => {
                let mut messages = notice.messages(self.core());
                while self.receive_run(&mut messages) {}
            }
            Notice::WokenInRound(answer) => self.woken_in_round(answer.0, answer.1),
            Notice::RoundEnded(round) => {
                if self.push.inbox.end_round(round) {
                    self.deliver_released();
                }
            }

            Notice::Lines(lines) => self.push.monitors.receive(&lines),
            Notice::MonitorsGone(core) => self.push.monitors.set_monitored(core, false, &mut self.holds),

            Notice::Confirmed(ticket, verdict) => {
                let failed = self.replication.confirmations.settle(&mut self.clients, ticket, verdict);
                (0..failed).for_each(|_| self.stats.errors.replied(b"UNCONFIRMED "));
            }
            Notice::LocalTtl(db, key) => track_local_ttl(&mut self.replication.local_ttls, db, key),
            Notice::CaughtUpAt(time) => self.role.caught_up(time),
            Notice::Relocated(former) => self.end_relocation(former),
            Notice::CloseRelocated(id) => self.clients.find(id).into_iter().for_each(|client| self.close(client.index)),
            Notice::Functions(change) => self.scripts.follow(change, &self.settings),
            Notice::ResetChangeCount(_) => self.stats.counters.changed = 0,
            Notice::Script(body) => self.scripts.runtime.known.learn(body),
            Notice::ScriptReach(name, is_confined) => _ = self.scripts.confinement.learn(&name, is_confined),
            Notice::Answered { client, number, reply, slow } => {
                self.completion().answer_waiting(client, number, &reply, slow)
            }
            Notice::Revoked(waiter, denied) => {
                let (id, spec) = (waiter.id, self.registry.by_id(waiter.command).spec);
                if let Some(client) = self.clients.get(id.client) {
                    self.access.log_denial(client, denied, spec, &borrowed(&waiter.args), self.now);
                }
                let reply = self.stats.rejection(waiter.command, &denied.error(spec));
                self.completion().answer_waiting(id.client, id.number, &reply, None);
            }
            Notice::Cancel(id, reply) => self.completion().cancel(&id, reply),
            Notice::ReleaseLocks(query) => self.release_locks(query),
            Notice::ChangesRole(query) => self.change_role_within(query),
            Notice::EvictClients => self.evict_clients(),
            Notice::MakePart(number) => self.replication.snapshots.request(number),
            Notice::EndSnapshot(number) => self.replication.snapshots.abandon(self.stores.home_mut(), number),
            Notice::Invalidate(invalidation) => {
                self.with_tracking(|tracking, to| tracking.invalidate(to, &invalidation))
            }
            Notice::Redirected { from, to, keys } => {
                self.with_tracking(|tracking, clients| tracking.redirected(clients, from, to, keys))
            }
            Notice::RedirectionBroke(client) => self.with_tracking(|_, to| to.redirection_broke(client)),
            // `Plane::message` handles `WasStopped` and the notices in this arm. The other notices that are ignored below
            // are meant for the data core's event loop or the bus core.
            Notice::Readers(_)
            | Notice::TrackPrefixes(_)
            | Notice::Evict
            | Notice::Evicted(_)
            | Notice::BusyScript(_) => {}
            Notice::Load(_)
            | Notice::Confirm(..)
            | Notice::LogBarrier(_)
            | Notice::Written(_)
            | Notice::WasStopped(_) => {}
            Notice::SnapshotFull(is_full) => self.hold_new_writes(Reason::SnapshotFull, is_full),
            Notice::Routed | Notice::HoldWrites(_) | Notice::FlushedAll | Notice::PauseCron(_) => {}
            Notice::Stop | Notice::CancelWait(_) | Notice::CannotApply(..) => {}
            Notice::SkippedWrite(_) | Notice::EndWait(..) | Notice::Broadcast(_) | Notice::ReplicaInUse => {}
        }
    }

    /// Installs new settings or a new topology.
    pub(crate) fn adopt(&mut self, settings: Option<Arc<Settings>>, topology: Option<Arc<Topology>>) {
        if let Some(settings) = settings {
            self.settings = settings;
            self.apply_state();
            self.push.invalidations.limit_readers(&mut self.stores, self.settings.tracking_table_max_keys);
            // Clients over a new limit are evicted once all cores have published their usage.
            self.memory.clients.measure(self.clients.references(), &mut self.clients);
            self.publish_usage();
            self.evict_soon();
        }
        let was_replica = self.topology.myself().is_replica();
        let was_cut_off = self.topology.down.is_some() && self.topology.owners.contains(&self.topology.me);
        let mandate_before = self.role.group_mandate();
        if let Some(topology) = topology {
            self.with_relay(|relay| relay.reroute(&topology));
            if changes_ports_silently(&self.topology, &topology) {
                self.cross_core.has_changed_ports = true;
            }
            self.topology = topology;
            self.update_confirmation_check();
            self.role.set_topology(&self.topology);
            self.holds.set_check(Reason::Restricted, self.role.is_restricted());
        }
        self.routes.refresh(&self.settings, &self.topology);
        if !was_replica && self.topology.myself().is_replica() {
            self.unblock_all();
            if was_cut_off {
                self.abandon_replies();
            }
        }
        if self.role.group_mandate() < mandate_before {
            // This primary was replaced, or has lost its majority. Idle and blocked clients would never notice.
            self.unblock_all();
            for client in Vec::from_iter(self.clients.iter().map(|client| client.reference.index)) {
                self.send_to_primary(client);
            }
        }
        self.stats.retain_slots(|slot| has_slot(&self.settings, &self.topology, slot));
        // Redirect the clients that are blocked on slots which this node no longer serves.
        for (client, slot) in self.cross_core.blocked.slots(&self.clients) {
            let session = &self.clients[client].session;
            let write = session.activity.last.is_none_or(|command| command.is(flag::WRITE));
            if let Err(error) =
                self.routes.may_wait(slot, SlotAccess { write, ..session.slot_access() }, &self.topology)
            {
                self.completion().unblock_with(client, &error);
            }
        }
        let is_served = |channel: &[u8]| self.routes.has_channels(Slot::of_key(channel), &self.topology);
        self.push.pubsub.retain_shard_channels(&mut self.clients, &mut self.output.replies, is_served);
    }

    /// Returns whether end-of-turn work is pending.
    pub fn has_end_of_turn_work(&self) -> bool {
        let unblocked = self.cross_core.blocked.has_answered() || self.cross_core.wakeups.has_parked();
        let locks = self.cross_core.requests.awaits_cut() || self.scripts.may_restart(&self.options.common.rounds);
        self.has_ready()
            || unblocked
            || locks
            || self.has_runnable_waiters()
            || self.is_drained()
            || self.push.inbox.may_deliver(&self.clients, &self.settings, |_| 0)
    }

    /// Serves the blocked commands whose keys became ready outside a client command. Then resumes the unblocked clients and the
    /// work that was waiting for the shard lock.
    pub fn run_end_of_turn_work(&mut self, bump: &Bump) {
        self.serve_ready(bump);
        if self.push.inbox.may_deliver(&self.clients, &self.settings, |client| self.output.replies.bytes_of(client)) {
            self.deliver_released();
        }
        for key in self.cross_core.wakeups.take_parked() {
            self.lock_shards(self.options.all_cores(), Purpose::Wake(key), bump);
        }
        for client in self.cross_core.blocked.take_answered() {
            self.resume_if_drained(client, bump);
        }
        self.after_unlock(bump);
        if self.scripts.may_restart(&self.options.common.rounds) {
            for request in std::mem::take(&mut self.scripts.behind_rounds) {
                self.restart_request(request, bump);
            }
        }
        self.answer_if_drained(bump);
    }

    /// Moves this turn's pending messages to the outbox queue. Returns whether they need an ordered flush of the mesh. All cores
    /// receive ordered flushes in the same order.
    #[must_use]
    #[inline(always)]
    pub fn end_turn(&mut self) -> bool {
        self.update_throttle();
        self.flush_invalidations();
        if self.push.invalidations.client_count() > 0 || self.replication.confirmations.has_fenced() {
            let (clients, out) = (&mut self.clients, &self.output.replies);
            let (confirmations, is_busy) = (&mut self.replication.confirmations, self.scripts.is_busy());
            if self.push.invalidations.fence_replies(clients, out, confirmations, is_busy) {
                send_fence(&mut self.outbox, self.options.core, self.options.cores);
            }
        }
        let position = (self.options.core, self.options.cores);
        self.push.monitors.flush(position, &mut self.outbox, &mut self.clients, &mut self.output.replies);
        self.outbox.flush_batches();
        self.push.publisher.flush(&mut self.outbox);
        self.push.inbox.end_turn();
        let has_locks = self.cross_core.requests.has_unsent() && self.send_lock_requests();
        let has_queries = self.cross_core.queries.end_turn();
        self.outbox.end_turn();
        if self.replication.confirmations.is_used() {
            if !self.is_in_atomic_work() {
                self.replication.confirmations.report_deletions();
            }
            for (ticket, policy) in
                self.replication.confirmations.end_turn(&mut self.clients, &mut self.output.replies, self.now.mono_ns)
            {
                self.outbox.notify(ThreadId::BUS, Notice::Confirm(ticket, policy));
            }
        }
        self.cross_core.round.end(&mut self.outbox, self.options.core, self.replication.log.is_on())
            || has_locks
            || has_queries
    }
}
