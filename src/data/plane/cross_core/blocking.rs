//! Blocking commands such as BLPOP.
//!
//! ```text
//! home core (has the client)                      owner core (has the keys)
//!   client.waiting                  <-- deferred --  queues the command on its keys
//!   timeout, CLIENT UNBLOCK, close  --  Cancel  -->  dequeues it and echoes the given reply
//!   delivers the reply in order     <-- Answered --  reruns it when a key is ready
//! ```
//!
//! The core that holds the store decides between a wake-up and a cancellation, so an element is never popped for a client that
//! got another reply. No messages are needed if home and owner coincide. A *multi-core* command (standalone mode only) is queued
//! on each of its shards, and counts as blocked for as long as the first of those shards has it queued. The command reruns on a
//! core that has locked all of those shards.
//!
//! A *waiter* is a blocked command. A change to a key that has waiters *signals* the key, which makes it *ready*. Serving a ready
//! key reruns its waiters. Ready keys are served in FIFO order after the command, transaction or script that signaled them,
//! before any other access to the store. A woken command that finds no data keeps its position in the queue. To guarantee this
//! order for multi-core waiters, a write to one of their keys locks their shards (`cores_to_wake`), and serves the waiters
//! before it unlocks and replies.
//!
//! Replication and expiry can signal the key of a multi-core waiter without holding those locks. The key is then *parked*: it is
//! served later, once all shards are locked. A key is also parked if the write that signaled it was already in flight when the
//! waiter blocked. In that case, the result is as if the waiter had arrived after that write.
//!
//! Invariants: a client blocks on at most one command and runs no other meanwhile. Every queued command has a live
//! client or a `Cancel` in flight.

/// The clients of one core that are blocked on keys.
pub mod clients {
    pub use crate::cross_core::blocked_clients::BlockedClients;
}

use super::locking::holds_stores;
use crate::Plane;
use crate::admission::{Candidate, Waited};
use crate::executor::{Call, Modes, Path};
use crate::holds::Reason;
use crate::message::Notice;
use crate::message::hop::Waiting;
use crate::message::push::Listeners;
use crate::request::{CommandLine, Flow, Request};
use crate::wakeups;
use bumpalo::Bump;
use coreslot_base::ids::{ClientId, ClientSlot, CoreId, Db};
use coreslot_base::limits;
use coreslot_base::simulation::{RarePath, Threshold};
use coreslot_command::exec::Block;
use coreslot_command::spec::flag;
use coreslot_resp::{Error, Proto};
use coreslot_slot::Slot;
use coreslot_storage::key::Key;
use coreslot_storage::waiter::{Grant, Waiter, WaiterId, WaiterModes};
use std::sync::Arc;

impl Plane {
    // Owner core: wait queues and ready keys.

    /// Puts a command that has blocked into the queues of its keys. Returns the record that the client's core keeps while the
    /// client is blocked.
    pub(crate) fn enqueue_waiter(
        &mut self,
        id: WaiterId,
        (command, args): CommandLine<'_>,
        (db, proto, grant, modes): (Db, Proto, Grant, Modes),
        block: Block,
    ) -> Waiting {
        let slots: Vec<Slot> = command.spec.keys_in(args).into_iter().map(Slot::of_key).collect();
        let Block { deadline, timeout_reply, keys, on_deletion, cohort, again, retry_at } = block;
        let (cores, is_timed) = (self.routes.owners().of_all(&slots), retry_at.is_some());
        debug_assert!(!cores.is_empty(), "a command blocks on keys");
        let bytes = Waiter::bytes(args, &keys);
        let overtaken = (modes.tracks && command.spec.is(flag::READONLY)).then(Box::default);
        let waiting = Waiting {
            number: id.number,
            cores: cores.clone(),
            slots: slots.clone(),
            deadline,
            timeout_reply,
            bytes,
            overtaken,
        };
        let args = again.unwrap_or_else(|| args.iter().map(|arg| Box::from(*arg)).collect());
        let (place, command) = (self.options.common.waiters.take(), command.id());
        let waiter =
            Waiter { id, place, slots, command, db, proto, args, cores, keys, on_deletion, is_timed, cohort, grant };
        wakeups::enqueue_in(WaiterModes { tracks: modes.tracks, no_touch: modes.no_touch }, &mut self.stores, waiter);
        waiting
    }

    /// Reruns the blocked commands whose retry timer has expired, unless writes are paused. Returns whether any timer fired.
    /// XREADGROUP with CLAIM sets such a timer, to wait until a pending entry has been idle for long enough.
    pub(crate) fn serve_timers(&mut self) -> bool {
        let may_write = !self.holds.is_paused() && !self.role.state().replica;
        let fired = may_write && self.stores.home_mut().fire_timers(self.now.unix_ms, Threshold::ExpirePerTurn.get());
        if fired {
            self.serve_ready(&Bump::new());
        }
        fired
    }

    /// Reruns the commands blocked on this core's ready keys.
    #[inline]
    pub(crate) fn serve_ready(&mut self, bump: &Bump) {
        if self.has_ready() {
            self.serve_held(&[self.core()], bump);
        }
    }

    /// Returns whether this core has ready keys that can be served now.
    #[inline]
    pub(crate) fn has_ready(&self) -> bool {
        !self.cross_core.lock.is_locked() && self.stores.home().has_ready() && self.may_wake()
    }

    /// Returns whether blocked clients may be served. They are not served during a script. Nor are they served while loading,
    /// because a replayed AOF already contains the pops that served blocked clients.
    fn may_wake(&self) -> bool {
        self.scripts.job.is_none() && !self.role.state().loading
    }

    /// Reruns the commands that are blocked on ready keys of the shards `held`.
    #[inline(never)]
    pub(crate) fn serve_held(&mut self, held: &[CoreId], bump: &Bump) {
        while self.may_wake()
            && let Some((db, bytes)) = wakeups::take_ready(&mut self.stores, held)
        {
            let (key, now, mut position) =
                (self.options.hasher.key(&bytes), self.waiter_time(held), wakeups::Position::default());
            while let Some(waiter) =
                self.cross_core.wakeups.next_waiter(&mut self.stores, held, (db, &key), &mut position, now)
            {
                // Once the turn's bump allocator is large, use a temporary one. Otherwise `bump` would grow with every retry of
                // every waiter.
                let bump = if bump.allocated_bytes() < limits::KEEP_ARENA / 4 { bump } else { &Bump::new() };
                self.run_again(&waiter, &key, &mut position, now, bump);
            }
        }
    }

    /// Returns the time at which a woken command checks expiry.
    fn waiter_time(&mut self, held: &[CoreId]) -> u64 {
        if held.contains(&self.core()) && !self.cross_core.lock.is_locked() {
            self.key_time()
        } else {
            self.lock_time(held)
        }
    }

    /// Reruns a command woken by `key`, and replies unless it blocks again.
    fn run_again(
        &mut self,
        waiter: &Arc<Waiter>,
        key: &Key<'_>,
        position: &mut wakeups::Position,
        now: u64,
        bump: &Bump,
    ) {
        debug_assert!(holds_stores(&mut self.stores, &waiter.cores), "a waiter is woken with all its shards");
        debug_assert!(self.stores.of(key.slot).has_waiter(&waiter.id), "a waiter is served once");
        let command = self.registry.by_id(waiter.command);
        let args: &[&[u8]] = bump.alloc_slice_fill_iter(waiter.args.iter().map(|arg| &**arg));
        // After a demotion, the new primary's writes can arrive before this waiter is cancelled. A pop would make this replica diverge.
        let is_demoted = self.role.state().replica && self.cross_core.wakeups.predates_demotion(waiter);
        let waited = match is_demoted && command.spec.is(flag::WRITE) {
            true => Waited::PastDemotion,
            false => Waited::ForKey { grant: waiter.grant, line: (command, args) },
        };
        let work = Candidate { waited, ..Candidate::command((command, args), waiter.db, None) };
        if let Err(refusal) = self.admission().admit(work, false) {
            // Its client's core cancels a command that is refused for another reason.
            if let Some(denied) = refusal.revoked {
                wakeups::dequeue(&mut self.stores, waiter);
                self.notify_home(&waiter.id, Notice::Revoked(waiter.clone(), denied));
            }
            return;
        }
        let mut out = Vec::new();
        let proto = waiter.proto;
        let WaiterModes { tracks, no_touch } = self.stores.of(key.slot).waiter_modes(&waiter.id);
        let call = Call {
            command,
            args,
            key: Some(key),
            db: waiter.db,
            now,
            proto,
            client: Some((waiter.id.home, &waiter.id.client)),
            path: Path::Woken,
            modes: Modes { tracks, no_touch, ..Modes::default() },
            bump,
        };
        let cost = self.execute_into(&call, &mut out).cost;
        if let Some(block) = self.effects.block.take() {
            position.skip(block.cohort);
            if let Some(time) = block.retry_at {
                self.stores.of(key.slot).set_timer(waiter.db, key, time);
            }
            return;
        }
        wakeups::dequeue(&mut self.stores, waiter);
        let logged =
            cost.filter(|cost| self.stats.is_slow(cost.microseconds) || self.stats.is_notable(cost.reply_bytes));
        let slow = logged.map(|cost| (cost.microseconds, waiter.args.clone()));
        RarePath::RemoteWaiterServed.reached_if(waiter.id.home != self.core());
        let WaiterId { client, number, .. } = waiter.id;
        let (mut answer, source) =
            (Notice::Answered { client, number, reply: out, slow }, self.push.publisher.source(None, 0));
        // In RESP3, replies and tracking invalidations share a connection, so the reply must wait for the round's invalidations.
        if source.position.is_some() && proto == Proto::Resp3 {
            self.push.publisher.add_listeners(Listeners { cores: 1 << waiter.id.home.0, bus: false });
            answer = Notice::WokenInRound(Box::new((source, answer)));
        }
        self.notify_home(&waiter.id, answer);
    }

    fn notify_home(&mut self, id: &WaiterId, notice: Notice) {
        if id.home == self.core() { self.handle_notice(notice) } else { self.outbox.notify(id.home, notice) }
    }

    // Home core: the client and its reply.

    /// Blocks the client on the command that just ran locally.
    pub(crate) fn block_locally(&mut self, at: ClientSlot, request: &Request<'_>, modes: Modes, block: Block) -> Flow {
        debug_assert!(!self.transacting(at), "commands in a transaction do not block");
        let client = &mut self.clients[at];
        let id = WaiterId { home: self.options.core, client: client.reference, number: client.reserve_reply() };
        let session = (client.session.db, client.session.proto, self.access.grant(&client.session), modes);
        let waiting = self.enqueue_waiter(id, (request.admitted(), request.args), session, block);
        self.cross_core.blocked.insert(&mut self.clients[at], waiting);
        Flow::Blocked
    }

    /// Returns the next blocking or MIGRATE timeout as Unix time in milliseconds.
    pub fn next_deadline(&self) -> Option<u64> {
        let blocked = self.cross_core.blocked.next_timeout().filter(|_| !self.holds.has(Reason::Halt));
        let both = blocked.map(|(deadline, _)| deadline).into_iter().chain(self.cross_core.migrations.next_deadline());
        // As in Redis, a timeout fires strictly after its deadline.
        both.chain(self.may_skip_donor().then_some(self.now.unix_ms)).min().map(|deadline| deadline.saturating_add(1))
    }

    /// Unblocks clients that have timed out.
    pub fn expire_blocked(&mut self) {
        while let Some((deadline, client)) = self.cross_core.blocked.next_timeout() {
            if deadline >= self.now.unix_ms || self.holds.has(Reason::Halt) {
                return;
            }
            let timeout_reply = self.clients[client.index].waiting.as_ref().expect("it is blocked").timeout_reply;
            self.completion().unblock(client.index, |reply| timeout_reply.write(reply));
        }
    }

    /// Handles CLIENT UNBLOCK. Returns whether the client was blocked.
    pub(crate) fn unblock_client(&mut self, id: ClientId, with_error: bool) -> bool {
        let Some(client) = self.clients.iter().find(|client| client.session.id == id) else { return false };
        let at = client.reference.index;
        let error = with_error.then(|| Error::new("UNBLOCKED client unblocked via CLIENT UNBLOCK"));
        let Some(waiting) = &client.waiting else {
            self.cross_core.blocked.resume_later(client.reference);
            return self.with_relay(|relay| relay.unblock(at, error.as_ref()))
                || self.completion().unblock_replica_wait(at, error);
        };
        let timeout_reply = waiting.timeout_reply;
        match error {
            Some(error) => self.completion().unblock_with(at, &error),
            None => self.completion().unblock(at, |reply| timeout_reply.write(reply)),
        }
        true
    }

    /// Unblocks and closes clients waiting for keys or replicas when the node becomes a replica, as Redis does.
    /// Clients with CAPA REDIRECT keep waiting for keys until the new primary is ready.
    pub(crate) fn unblock_all(&mut self) {
        let error =
            Error::new("UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)");
        for client in self.cross_core.blocked.to_vec() {
            if !self.role.redirects(&self.clients[client.index].session, || flag::WRITE) {
                self.completion().unblock_with(client.index, &error);
                self.close_after_reply(client.index);
            }
        }
        for client in self.clients.references() {
            if self.completion().unblock_replica_wait(client.index, Some(error.clone())) {
                self.close_after_reply(client.index);
            }
        }
    }
}
