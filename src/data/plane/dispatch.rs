//! Command dispatch: lookup, admission checks, routing and local execution.

use super::Plane;
use super::client::session::ReplyMode;
use super::push::pubsub::admit_subscriber;
use crate::admission::Candidate;
use crate::client::{Client, SCRIPT_CLIENT};
use crate::completion::{Issuer, Measures};
use crate::cross_core::split::Plan;
use crate::holds::Reason;
use crate::message::hop::Work;
use crate::request::{Command, Done, Flow, Outcome, Request, Run, SessionHandler, StallReason};
use crate::wakeups;
use bumpalo::Bump;
use coreslot_base::ids::{ClientRef, ClientSlot, Db};
use coreslot_base::limits;
use coreslot_command::route::{Route, SlotAccess, SlotService};
use coreslot_command::spec::flag;
use coreslot_resp::{Error, parse};
use coreslot_slot::Slot;
use coreslot_storage::key::Key;
use std::cell::Cell;

impl Plane {
    /// Looks up the command in `args` and hashes its first key.
    pub fn resolve<'a>(&self, args: &'a [&'a [u8]], bump: &'a Bump) -> Request<'a> {
        self.request(self.registry.find(args), args, bump)
    }

    #[inline(always)]
    pub(super) fn request<'a>(
        &self,
        command: Option<&'static Command>,
        args: &'a [&'a [u8]],
        bump: &'a Bump,
    ) -> Request<'a> {
        let key = command.and_then(|command| command.first_key(args)).map(|index| self.options.hasher.key(args[index]));
        Request { command, args, key, bump, outcome: Cell::new(Outcome::Not) }
    }

    /// Prefetches the tables, buckets and entries that the requests will access.
    pub(super) fn prefetch(&self, db: Db, requests: &[Request<'_>]) {
        self.prefetch_keys(requests.iter().filter_map(|request| Some((db, request.key?))));
        let is_of_collection = |request: &&Request<'_>| request.command.is_some_and(|command| command.is_of_collection);
        // A pipeline usually repeats one command, so the last request decides whether to prefetch collections.
        if requests.last().as_ref().is_some_and(is_of_collection) {
            let wanted = requests.iter().filter(is_of_collection);
            let members = wanted.filter_map(|request| {
                let member = request.command?.member.and_then(|index| request.args.get(usize::from(index)));
                Some((request.key.as_ref()?, member.copied()))
            });
            self.stores.home().prefetch_collections(db, members);
        }
    }

    /// Prefetches the likely key in each client's input, so that cache misses overlap even without pipelining.
    pub fn prefetch_inputs<'a>(&self, inputs: impl Iterator<Item = (ClientRef, &'a [u8])>, bump: &Bump) {
        if self.cross_core.lock.is_locked() {
            return;
        }
        let guesses = inputs.filter_map(|(client, bytes)| {
            let key = self.options.hasher.key(parse::peek_argument(bytes)?);
            (self.routes.owners().of(key.slot) == self.core()).then_some((self.clients.get(client)?.session.db, key))
        });
        let keys = bumpalo::collections::Vec::from_iter_in(guesses, bump);
        self.prefetch_keys(keys.iter().copied());
    }

    #[inline(always)]
    fn prefetch_keys<'a>(&self, keys: impl Iterator<Item = (Db, Key<'a>)> + Clone) {
        keys.clone().for_each(|(_, key)| self.routes.prefetch(key.slot));
        self.stores.home().prefetch(keys);
    }

    /// Executes or forwards one command.
    #[inline(always)]
    pub(super) fn dispatch(&mut self, at: ClientSlot, request: &Request<'_>) -> Flow {
        if self.holds.is_empty()
            && !self.cross_core.lock.is_contended()
            && let Some(command) = self.plain_command(at, request)
        {
            return self.keyed::<true>(at, request, command);
        }
        if self.may_ask_writer(at, request) {
            return self.dispatch_checked(at, request);
        }
        self.dispatch_other(at, request)
    }

    /// Returns a keyed command that qualifies for the fast path.
    #[inline(always)]
    fn plain_command(&mut self, at: ClientSlot, request: &Request<'_>) -> Option<&'static Command> {
        if self.clients[at].fast_path
            && let Some(command) = request.command
            && matches!(command.run, Run::Keyed(_))
            && command.spec.arity_fits(request.args.len())
        {
            self.clients[at].session.activity.last = Some(command.spec);
            return Some(command);
        }
        None
    }

    /// Dispatches a command that missed the fast path, skipping checks where possible.
    #[inline(never)]
    fn dispatch_other(&mut self, at: ClientSlot, request: &Request<'_>) -> Flow {
        let is_plain = |command: &&Command| {
            command.spec.arity_fits(request.args.len()) && !command.spec.is(flag::PROTECTED | flag::NO_MULTI)
        };
        // A confirmation delays only the reply.
        let Some(command) =
            request.command.filter(|_| self.holds.is_empty_except(Reason::Confirmation)).filter(is_plain)
        else {
            return self.dispatch_checked(at, request);
        };
        if self.clients[at].fast_path && !matches!(command.run, Run::Node(_)) {
            self.clients[at].session.activity.last = Some(command.spec);
            return self.dispatch_guarded(at, request, command);
        }
        if self.may_simply_queue(at, request, command) {
            self.clients[at].session.activity.last = Some(command.spec);
            return self.queue_command(at, request, command);
        }
        self.dispatch_checked(at, request)
    }

    /// Returns whether a single-key command can be queued in MULTI without further checks.
    #[inline(always)]
    fn may_simply_queue(&mut self, at: ClientSlot, request: &Request<'_>, command: &Command) -> bool {
        let session = &self.clients[at].session;
        command.is_simple
            && session.multi.is_some()
            && session.is_plain_but_for_multi()
            && !session.ends.is_proxied
            && request.key.is_some_and(|key| self.routes.core(key.slot).is_some())
            && !self.is_oom(flag::DENYOOM, &[self.core()])
    }

    /// Dispatches a command with all session and admission checks. This is the slow path.
    #[inline(never)]
    pub(crate) fn dispatch_checked(&mut self, at: ClientSlot, request: &Request<'_>) -> Flow {
        let may_ask = self.may_ask_writer(at, request);
        let client = &mut self.clients[at];
        if client.session.closing {
            return Flow::Done;
        }
        let mode = client.session.reply_mode;
        if mode != ReplyMode::On {
            client.session.reply_mode = mode.of_next();
            client.refresh_fast_path();
            self.output.unwanted.clear();
        }
        let caching = client.session.advance_caching(request.command);
        if client.session.tracking.is_some() {
            self.push.invalidations.begin_command(client, request, &self.output.replies);
        }
        // The guard must follow the gap that `begin_command` may have queued, because only the last entry can be retracted.
        if may_ask {
            let policy = self.role.confirmation_policy(&client.session).unwrap_or_default();
            self.replication.confirmations.guard_ask(client, &self.output.replies, policy);
        }
        let flow = self.dispatch_in_order(at, request);
        if matches!(flow, Flow::Retry(_)) {
            if may_ask {
                super::replication::confirmations::unguard(&mut self.clients[at]);
            }
            self.push.invalidations.retract_command(&self.clients[at]);
            if let Some((current, before)) = self.clients[at].session.caching().zip(caching) {
                *current = before;
            }
            self.clients[at].session.reply_mode = mode;
            self.clients[at].refresh_fast_path();
        } else if request.command.is_none_or(|command| command.spec.full_name() != "asking") {
            self.clients.at_mut(at).into_iter().for_each(Client::forget_asking);
        }
        flow
    }

    /// Runs all admission checks in the same order as Redis.
    fn dispatch_in_order(&mut self, at: ClientSlot, request: &Request<'_>) -> Flow {
        if self.holds.pauses_input() {
            return Flow::Retry(StallReason::Pause);
        }
        let Some(command) = request.command else {
            if request.args.first().is_some_and(|name| self.input.detect_http(name, self.now.unix_ms)) {
                self.close(at);
                return Flow::Gone;
            }
            return self.refuse(at, request, self.registry.refusal(request.args));
        };
        self.clients[at].session.activity.last = Some(command.spec);
        if self.clients[at].session.ends.is_proxied {
            return self.dispatch_proxied(at, request);
        }
        self.dispatch_here(at, request, command)
    }

    /// Dispatches a command that is not proxied.
    pub(super) fn dispatch_here(&mut self, at: ClientSlot, request: &Request<'_>, command: &'static Command) -> Flow {
        if let Err(error) = self.check_arrival(at, request, command) {
            return self.refuse(at, request, error);
        }
        if self.scripts.is_busy() && !command.spec.is(flag::ALLOW_BUSY) {
            if self.scripts.is_ending() {
                return Flow::Retry(StallReason::Store);
            }
            return self.refuse(at, request, self.scripts.busy_error());
        }
        if self.paused(at, request, command) {
            return Flow::Retry(StallReason::Pause);
        }
        if self.throttles(at, || self.clients[at].session.flags_in_effect(command)) {
            return Flow::Retry(StallReason::Backpressure);
        }
        if self.clients[at].session.multi.is_some() && !command.runs_inside_multi() {
            return self.check_and_queue(at, request);
        }
        if let Err(error) = self.access.admit_sort(&self.clients[at].session, command.spec, request.args) {
            return self.refuse(at, request, error);
        }
        self.dispatch_guarded(at, request, command)
    }

    /// Dispatches an admitted command, withholding its reply if `ack-policy` or `read-policy` requires confirmation.
    #[inline(always)]
    fn dispatch_guarded(&mut self, at: ClientSlot, request: &Request<'_>, command: &'static Command) -> Flow {
        let session = &self.clients[at].session;
        // The source of a migration deletes a key when it gets the reply to RESTORE-ASKING.
        let moves_key = command.spec.is(flag::ASKING) && !self.topology.importing.is_empty() && self.replication.log.on;
        let Some(policy) = self.role.confirmation_policy(session).or(moves_key.then(Default::default)) else {
            return self.dispatch_admitted(at, request, command);
        };
        let (flags, slot) = (
            self.scripts.runtime.flags_of(&self.clients[at].session, request.args, command),
            request.key.map(|key| key.slot),
        );
        let guard = match self.role.guard(policy, (command, flags), slot, &self.topology) {
            Ok(_) if session.reply_mode.is_silent() => return self.dispatch_admitted(at, request, command),
            Ok(None) => return self.dispatch_admitted(at, request, command),
            // Delay a command that needs confirmation until the pause ends, because another node may own the slot by then.
            Ok(Some(_)) if self.holds.has(Reason::Failover) || self.holds.pauses_slot(only_slot(request, command)) => {
                return Flow::Retry(StallReason::Pause);
            }
            Ok(Some(guard)) => guard,
            Err(error) => return self.refuse(at, request, error),
        };
        self.clients[at].hops.flags.moves_keys |= moves_key;
        self.replication.confirmations.guard(&mut self.clients[at], &self.output.replies, guard);
        let flow = self.dispatch_admitted(at, request, command);
        if matches!(flow, Flow::Retry(_)) {
            super::replication::confirmations::unguard(&mut self.clients[at]);
        }
        flow
    }

    /// Executes or forwards a command that has passed all checks.
    fn dispatch_admitted(&mut self, at: ClientSlot, request: &Request<'_>, command: &'static Command) -> Flow {
        let shown = self.push.monitors.is_on() && command.spec.full_name() != "exec";
        if shown {
            // A forwarded script shows its calls when it runs them, and those come before this command.
            if self.clients[at].has_hops() && self.clients[at].hops.is_sealed() {
                return Flow::Retry(StallReason::Drain);
            }
            self.push.monitors.record_client(
                (self.options.wall_clock)(),
                &self.clients[at].session,
                (command, request.args),
            );
        }
        let (db, hasher) = (self.clients[at].session.db, self.options.hasher);
        let is_exec =
            self.options.cores > 1 && matches!(command.run, Run::Node(_)) && command.spec.full_name() == "exec";
        if is_exec && let Some(flow) = Plan::send_transaction(self, at, request) {
            return flow;
        }
        let flow = match &command.run {
            Run::Keyed(_) | Run::Script if self.cross_core.blocks(command.spec, request.args) => {
                Flow::Retry(StallReason::Store)
            }
            Run::Keyed(_) if self.is_import_source(at) => self.span(at, request, self.options.all_cores()),
            Run::Keyed(_)
                if self.holds.has(Reason::MultiCoreWaiter)
                    && let needed @ 1.. =
                        wakeups::cores_to_wake(&mut self.stores, hasher, db, command.spec, request.args) =>
            {
                self.span(
                    at,
                    request,
                    self.options.cores_among(needed | self.options.cores_for(command.spec, request.args)),
                )
            }
            Run::Keyed(_) => self.keyed::<false>(at, request, command),
            Run::Script => {
                self.note_store();
                self.script(at, request, command)
            }
            Run::Session(handler) => self.session(at, request, *handler),
            Run::Node(_) if !self.clients[at].queue.is_empty() => Flow::Retry(StallReason::Drain),
            Run::Node(handler) => self.session(at, request, *handler),
        };
        if matches!(flow, Flow::Retry(_)) {
            self.push.monitors.retract();
        }
        self.push.monitors.keep();
        flow
    }

    /// Checks the command against both client and node state.
    fn check_arrival(&mut self, at: ClientSlot, request: &Request<'_>, command: &'static Command) -> Result<(), Error> {
        self.access.admit(&mut self.clients[at], command.spec, request.args, self.now)?;
        if self.clients[at].session.monitors
            && self.clients[at].session.flags_in_effect(command) & (flag::WRITE | flag::MAY_REPLICATE | flag::READONLY)
                != 0
        {
            return Err(Error::new("ERR Replica can't interact with the keyspace"));
        }
        if self.clients[at].session.multi.is_some() {
            if command.spec.full_name() != "exec" {
                self.check_slot(at, request)?;
            }
            // Queueing itself takes memory, so reject even a read command when memory is exhausted.
            if !command.runs_inside_multi() && self.is_oom(flag::DENYOOM, &[self.core()]) {
                return Err(Error::OutOfMemory);
            }
        } else if self.role.is_restricted() {
            // As in Redis, redirects come first: another node may accept the command.
            self.check_slot(at, request)?;
        }
        if command.spec.full_name() == "exec"
            && self.settings.cluster_enabled
            && self.cores_needed(at, request.bump).is_err()
        {
            return Ok(()); // Admit EXEC, so that its handler replies with the routing error.
        }
        if self.role.is_restricted() {
            let session = &self.clients[at].session;
            if self.role.redirects(session, || self.scripts.runtime.flags_of(session, request.args, command)) {
                // During a role change there is no redirect yet, so admit the command. `paused` then delays it.
                return self.role.redirection().map_or(Ok(()), Err);
            }
            if let Err(error) = self.role.admit(session, command, self.scripts.is_busy(), self.now) {
                if self.role.fence_error(session.flags_in_effect(command)).is_some() {
                    self.send_to_primary(at);
                }
                return Err(error);
            }
            if self.role.state().replica && reads_keys(command) {
                self.replication.report_use(&mut self.outbox, self.now.mono_ns);
            }
        }
        admit_subscriber(&self.clients[at].session, command)
    }

    pub(super) fn session(&mut self, at: ClientSlot, request: &Request<'_>, handler: SessionHandler) -> Flow {
        let (before, bytes_before) =
            (self.output.mark(&mut self.clients[at]), self.output.replies.bytes_at(&self.clients, at));
        request.outcome.set(Outcome::Done);
        self.clients[at].session.activity.executing = request.command;
        let flow = match handler(self, at, request) {
            Ok(flow) => flow,
            Err(error) => {
                request.outcome.set(Outcome::Failed);
                self.output.roll_back(&mut self.clients[at], before);
                self.reply_error(at, &error);
                Flow::Done
            }
        };
        if flow == Flow::Wait {
            self.clients[at].session.start_timer(request, self.now.mono_ns);
        } else if flow == Flow::Done {
            let bytes = self.output.replies.bytes_at(&self.clients, at).saturating_sub(bytes_before);
            let line = (request.admitted(), request.args);
            self.stats.complete(Issuer::Client(self.clients.at(at)), line, Measures::new(None, bytes), self.now);
            if self.replication.log.on {
                self.output.replies.mark_if_neutral(self.clients.at(at), bytes);
            }
            if bytes > limits::FLUSH_OUTPUT {
                self.bound_output(at);
            }
        }
        self.serve_ready(request.bump);
        flow
    }

    /// Resumes a command whose `SessionHandler` returned `Flow::Wait`. `next` writes the command's reply.
    pub(super) fn resume(&mut self, at: ClientSlot, next: impl FnOnce(&mut Plane) -> Done) -> Flow {
        let (before, bytes_before) =
            (self.output.mark(&mut self.clients[at]), self.output.replies.bytes_at(&self.clients, at));
        let flow = next(self).unwrap_or_else(|error| {
            self.clients[at].session.activity.executing.inspect(|command| self.stats.commands.failed(command.id()));
            self.output.roll_back(&mut self.clients[at], before);
            self.reply_error(at, &error);
            Flow::Done
        });
        if flow != Flow::Wait {
            let bytes = self.output.replies.bytes_at(&self.clients, at).saturating_sub(bytes_before);
            if self.replication.log.on {
                self.output.replies.mark_if_neutral(self.clients.at(at), bytes);
            }
            if bytes > limits::FLUSH_OUTPUT {
                self.bound_output(at);
            }
            if at != SCRIPT_CLIENT {
                self.stats.stop_timer(self.clients.at_mut(at), bytes, self.now);
            } else if let Some(timer) = self.clients[at].session.activity.timer.take() {
                let elapsed = (self.options.clock)().saturating_sub(timer.began_ns);
                self.stats.count(timer.command.id(), 1, elapsed, false);
                self.log_call(timer.command.id(), elapsed / 1000, bytes);
            }
        }
        flow
    }

    /// Writes an error reply, and records it in the error statistics.
    pub(super) fn reply_error(&mut self, at: ClientSlot, error: &Error) {
        self.stats.count_error(error);
        self.reply(at).error(error);
    }

    /// Rejects a command and aborts its transaction, if any.
    pub(super) fn refuse(&mut self, at: ClientSlot, request: &Request<'_>, error: Error) -> Flow {
        if let Some(command) = request.command {
            self.stats.commands.rejected(command.id());
        }
        self.push.monitors.retract();
        let error = self.break_transaction(at, request, error);
        let before = self.output.replies.bytes_at(&self.clients, at);
        self.reply_error(at, &error);
        self.output
            .replies
            .mark_neutral(self.clients[at].reference, self.output.replies.bytes_at(&self.clients, at) - before);
        Flow::Done
    }

    /// Executes a keyed command locally, forwards it to the owning cores, or locks the shards it needs. `PLAIN` means that it is on the fast path.
    #[inline(always)]
    fn keyed<const PLAIN: bool>(&mut self, at: ClientSlot, request: &Request<'_>, command: &'static Command) -> Flow {
        let here = self.core();
        if command.single_key > 0
            && let Some(key) = &request.key
            && let Some(core) = self.routes.core(key.slot)
        {
            if core == here && !self.clients[at].must_hop(true) {
                return self.admit_and_execute::<PLAIN>(at, request, command, None);
            }
            if self.clients[at].fast_path {
                let slot_access = self.clients[at].session.plain_slot_access(command.spec);
                return self.hop(at, request, slot_access, core, Work::default());
            }
        }
        if self.options.cores > 1
            && !self.settings.cluster_enabled
            && let Some(flow) = Plan::send_command(self, at, request)
        {
            return flow;
        }
        if PLAIN && self.may_ask_writer(at, request) {
            return self.dispatch_checked(at, request);
        }
        let slot_access = match self.clients[at].fast_path {
            true => self.clients[at].session.plain_slot_access(command.spec),
            false => self.clients[at].session.slot_access_for(command),
        };
        match self.routes.route(command.spec, request.args, request.key, slot_access, here, &self.topology) {
            Route::Local(_) if self.clients[at].must_hop(request.key.is_some()) => {
                self.hop(at, request, slot_access, here, Work::default())
            }
            Route::Local(SlotService::Full) => self.admit_and_execute::<PLAIN>(at, request, command, None),
            Route::Local(_) => {
                self.admit_and_execute::<false>(at, request, command, request.key.map(|key| (key.slot, slot_access)))
            }
            Route::Hop(core) => self.hop(at, request, slot_access, core, Work::default()),
            Route::MultiCore(cores) => self.span(at, request, cores),
            Route::Rejected(error) => self.refuse(at, request, error),
        }
    }

    /// Executes a keyed command on this core's store. `slot` is set if it is migrating or importing.
    #[inline(always)]
    fn admit_and_execute<const PLAIN: bool>(
        &mut self,
        at: ClientSlot,
        request: &Request<'_>,
        command: &'static Command,
        slot: Option<(Slot, SlotAccess)>,
    ) -> Flow {
        let db = if slot.is_some() { self.clients[at].session.db } else { Db::default() };
        if let Err(error) = self.evict_and_admit(&[self.core()], Candidate::command((command, request.args), db, slot))
        {
            return self.refuse(at, request, error);
        }
        let now = self.key_time();
        if PLAIN { self.execute_plain(at, request, command, now) } else { self.execute_for(at, request, now) }
    }

    /// Returns whether a pause applies to this command.
    pub(super) fn paused(&self, at: ClientSlot, request: &Request<'_>, command: &Command) -> bool {
        let session = &self.clients[at].session;
        let flags = || self.scripts.runtime.flags_of(session, request.args, command);
        self.holds.pauses(only_slot(request, command), flags) || self.role.redirects(session, flags)
    }
}

/// Returns the slot of a keyed command's first key. Returns `None` for other commands, such as scripts and EXEC, because the
/// slots that they access are not known here.
fn only_slot(request: &Request<'_>, command: &Command) -> Option<Slot> {
    request.key.filter(|_| matches!(command.run, Run::Keyed(_))).map(|key| key.slot)
}

/// Returns whether a command's reply depends on individual keys. Returns false for commands that only report statistics,
/// including DBSIZE.
fn reads_keys(command: &Command) -> bool {
    matches!(command.run, Run::Keyed(_) | Run::Script)
        || command.spec.is(flag::READONLY) && command.spec.full_name() != "dbsize"
}
