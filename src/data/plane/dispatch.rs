//! From commands to replies: find out what a command is, route it, execute what is ours.

use super::Plane;
use super::client::session::ReplyMode;
use super::commands::connection;
use super::push::pubsub::admit_subscriber;
use crate::base::ids::{ClientRef, ClientSlot, Db};
use crate::data::command::spec::flag;
use crate::data::exec::Handler;
use crate::data::key::Key;
use crate::data::origin::Origin;
use crate::data::plane::execute::{Call, Surroundings};
use crate::data::plane::holds::Reason;
use crate::data::plane::request::{Command, Flow, Outcome, Request, Run, SessionHandler, StallReason};
use crate::data::plane::wakeups;
use crate::data::route::{Route, SlotService};
use crate::resp::{Error, parse};
use crate::slot::Slot;
use bumpalo::Bump;
use std::cell::Cell;

impl Plane {
    /// Finds out what `args` are.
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

    /// Brings nearer what the requests will look at: tables, lines of tables, entries.
    pub(super) fn prefetch(&self, db: Db, requests: &[Request<'_>]) {
        self.prefetch_keys(requests.iter().filter_map(|request| Some((db, request.key?))));
        let is_of_collection = |request: &&Request<'_>| request.command.is_some_and(|command| command.is_of_collection);
        // A pipeline mostly repeats one command.
        if requests.last().as_ref().is_some_and(is_of_collection) {
            let wanted = requests.iter().filter(is_of_collection);
            let members = wanted.filter_map(|request| {
                let member = request.command?.member.and_then(|index| request.args.get(usize::from(index)));
                Some((request.key.as_ref()?, member.copied()))
            });
            self.stores.home().prefetch_collections(db, members);
        }
    }

    /// Brings nearer what several clients are about to ask for, by a guess at the key in what has come from each. Without
    /// pipelines, this is all that lets the waits for memory overlap.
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

    /// Executes one command, or sends it where it belongs.
    #[inline(always)]
    pub(super) fn dispatch(&mut self, at: ClientSlot, request: &Request<'_>) -> Flow {
        if self.holds.is_empty()
            && !self.cross_core.lock.is_contended()
            && let Some((command, handler)) = self.admit_plain(at, request)
        {
            return self.keyed(at, request, command, handler);
        }
        self.dispatch_other(at, request)
    }

    /// Returns a command with keys and its code, if nothing about it or its client needs to be checked.
    #[inline(always)]
    fn admit_plain(&mut self, at: ClientSlot, request: &Request<'_>) -> Option<(&'static Command, Handler)> {
        if self.clients[at].fast_path
            && let Some(command) = request.command
            && let Run::Keyed(handler) = &command.run
            && command.spec.arity_fits(request.args.len())
        {
            self.clients[at].session.activity.last = Some(command.spec);
            return Some((command, *handler));
        }
        None
    }

    /// Takes the shortest way that there is for any other command.
    #[inline(never)]
    fn dispatch_other(&mut self, at: ClientSlot, request: &Request<'_>) -> Flow {
        let is_plain = |command: &&Command| {
            command.spec.arity_fits(request.args.len()) && !command.spec.is(flag::PROTECTED | flag::NO_MULTI)
        };
        let Some(command) = request.command.filter(|_| self.is_unhindered()).filter(is_plain) else {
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

    /// Returns whether a command is for the transaction of a plain client, and has one key that this node serves.
    #[inline(always)]
    fn may_simply_queue(&mut self, at: ClientSlot, request: &Request<'_>, command: &Command) -> bool {
        let session = &self.clients[at].session;
        command.is_simple
            && session.multi.is_some()
            && session.is_plain_but_for_multi()
            && !session.ends.is_proxied
            && request.key.is_some_and(|key| self.routes.core(key.slot).is_some())
            && !self.lacks_room(flag::DENYOOM, &[self.core()])
    }

    /// The long way: for commands and clients of which not everything is plain.
    #[inline(never)]
    fn dispatch_checked(&mut self, at: ClientSlot, request: &Request<'_>) -> Flow {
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
        let caching = self.begin_tracked(at, request);
        let is_still = self.leaves_keys_unused(at, request);
        if is_still {
            self.pause_access_clocks(true);
        }
        let flow = self.dispatch_in_order(at, request);
        if is_still {
            self.pause_access_clocks(false);
        }
        self.remember_read(at, request);
        if matches!(flow, Flow::Retry(_)) {
            if let Some(caching) = caching {
                self.restore_caching(at, caching);
            }
            self.clients[at].session.reply_mode = mode;
            self.clients[at].refresh_fast_path();
        } else if request.command.is_none_or(|command| command.spec.full_name() != "asking") {
            self.forget_asking(at);
        }
        flow
    }

    /// Everything that can stand between a command and its execution, in Redis's order.
    fn dispatch_in_order(&mut self, at: ClientSlot, request: &Request<'_>) -> Flow {
        if self.holds.pauses_input() {
            return Flow::Retry(StallReason::Pause);
        }
        let Some(command) = request.command else {
            if connection::is_http(request.args) {
                self.abort_http(at);
                return Flow::Gone;
            }
            return self.refuse(at, request, self.registry.refusal(request.args));
        };
        self.clients[at].session.activity.last = Some(command.spec);
        if self.clients[at].session.ends.is_proxied {
            return self.dispatch_proxied(at, request, command);
        }
        self.dispatch_here(at, request, command)
    }

    /// Goes on with a command that is for this node.
    pub(super) fn dispatch_here(&mut self, at: ClientSlot, request: &Request<'_>, command: &'static Command) -> Flow {
        if let Err(error) = self.admit(at, request, command) {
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
        if self.holds.throttles(|| self.flags_in_effect(at, command)) {
            return Flow::Retry(StallReason::Store);
        }
        if self.clients[at].session.multi.is_some() && !command.runs_inside_multi() {
            return self.queue_where_keys_are(at, request, command);
        }
        if let Err(error) = self.admit_sort(at, request, command) {
            return self.refuse(at, request, error);
        }
        self.dispatch_guarded(at, request, command)
    }

    /// Has the reply of an admitted command wait for what its policy asks.
    #[inline(always)]
    fn dispatch_guarded(&mut self, at: ClientSlot, request: &Request<'_>, command: &'static Command) -> Flow {
        let guard = match self.guard_for(at, request, command) {
            Ok(None) => return self.dispatch_admitted(at, request, command),
            // Another node may be serving by the end of that.
            Ok(Some(_)) if self.holds.has(Reason::Failover) || self.holds.pauses_slot(only_slot(request, command)) => {
                return Flow::Retry(StallReason::Pause);
            }
            Ok(Some(guard)) => guard,
            Err(error) => return self.refuse(at, request, error),
        };
        self.replication.confirmations.guard(&mut self.clients[at], &self.output.replies, guard);
        let flow = self.dispatch_admitted(at, request, command);
        if matches!(flow, Flow::Retry(_)) {
            super::replication::confirmations::unguard(&mut self.clients[at]);
        }
        flow
    }

    /// Executes a command that nothing stands against, or sends it where it belongs.
    fn dispatch_admitted(&mut self, at: ClientSlot, request: &Request<'_>, command: &'static Command) -> Flow {
        let shown = self.push.monitors.is_on() && command.spec.full_name() != "exec";
        if shown {
            self.show(at, request.args, command);
        }
        let db = self.clients[at].session.db;
        let flow = match &command.run {
            Run::Keyed(_) | Run::Script if self.cross_core.blocks(command.spec, request.args) => {
                Flow::Retry(StallReason::Store)
            }
            Run::Keyed(_)
                if self.holds.has(Reason::MultiCoreWaiter)
                    && wakeups::wakes_multi_core(
                        &mut self.stores,
                        self.options.hasher,
                        db,
                        command.spec,
                        request.args,
                    ) =>
            {
                self.span(at, request, self.all_cores())
            }
            Run::Keyed(handler) => self.keyed(at, request, command, *handler),
            Run::Script => {
                self.note_store();
                let flow = self.script(at, request, command);
                if flow == Flow::Wait {
                    // It is counted when it is over.
                    request.outcome.set(Outcome::Later);
                }
                flow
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

    /// Returns whether this client may use this command at all.
    #[inline]
    pub(super) fn admit_client(
        &mut self,
        at: ClientSlot,
        request: &Request<'_>,
        command: &'static Command,
    ) -> Result<(), Error> {
        if !command.spec.arity_fits(request.args.len()) {
            return Err(Error::Arity(command.spec.full_name().into()));
        }
        if command.spec.is(flag::PROTECTED) {
            self.admit_protected(at)?;
        }
        let session = &self.clients[at].session;
        if !session.login.authenticated && !command.spec.is(flag::NO_AUTH) {
            return Err(Error::new("NOAUTH Authentication required."));
        }
        if session.multi.is_some() && command.spec.is(flag::NO_MULTI) {
            return Err(Error::new("ERR Command not allowed inside a transaction"));
        }
        self.admit_user(at, request, command)
    }

    /// Returns whether it may use it here and now.
    fn admit(&mut self, at: ClientSlot, request: &Request<'_>, command: &'static Command) -> Result<(), Error> {
        self.admit_client(at, request, command)?;
        if self.clients[at].session.monitors
            && self.flags_in_effect(at, command) & (flag::WRITE | flag::MAY_REPLICATE | flag::READONLY) != 0
        {
            return Err(Error::new("ERR Replica can't interact with the keyspace"));
        }
        if self.clients[at].session.multi.is_some() {
            self.admit_to_transaction(at, request, command)?;
        } else if self.replication.state.restricts() || self.replication.lacks_replicas {
            // In Redis's order: another node may do what this one can't.
            self.admit_slot(at, request, command)?;
        }
        if command.spec.full_name() == "exec" && self.is_elsewhere(at, request.bump) {
            return Ok(()); // EXEC says where.
        }
        if self.replication.lacks_replicas && self.flags_in_effect(at, command) & flag::WRITE != 0 {
            return Err(Error::NotEnoughReplicas);
        }
        if self.replication.state.restricts() {
            let flags = self.flags_in_effect(at, command);
            self.admit_to_replica(at, command, flags)?;
            let deferred = if self.replication.state.defers_writes() { flag::WRITE } else { 0 };
            self.admit_in_state(command, flags & !deferred)?;
        }
        admit_subscriber(&self.clients[at].session, command)
    }

    /// Returns where the next reply byte of a client goes, within the buffer it goes to.
    fn out_position(&mut self, at: ClientSlot) -> usize {
        self.reply(at).position()
    }

    /// Returns how many bytes a client gets in this turn so far, if it is still there.
    fn replied_to(&self, at: ClientSlot) -> usize {
        self.clients.at(at).map_or(0, |client| self.output.replies.bytes_of(client))
    }

    pub(super) fn session(&mut self, at: ClientSlot, request: &Request<'_>, handler: SessionHandler) -> Flow {
        let (before, had) = (self.out_position(at), self.replied_to(at));
        request.outcome.set(Outcome::Done);
        self.clients[at].session.activity.executing = request.command;
        match handler(self, at, request) {
            Ok(flow) => {
                if flow == Flow::Wait {
                    self.start_timer(at, request);
                } else if let (Flow::Done, Some(command)) = (flow, request.command) {
                    self.log_if_large(at, command, request.args, self.replied_to(at).saturating_sub(had));
                }
                self.serve_ready(request.bump);
                flow
            }
            Err(error) => {
                request.outcome.set(Outcome::Failed);
                self.reply(at).truncate(before);
                self.reply_error(at, &error);
                Flow::Done
            }
        }
    }

    /// Goes on with a session command that waited; `next` writes its reply.
    pub(super) fn resume(&mut self, at: ClientSlot, next: impl FnOnce(&mut Plane) -> Result<Flow, Error>) -> Flow {
        let (before, had) = (self.out_position(at), self.replied_to(at));
        match next(self) {
            Ok(flow) => {
                if flow != Flow::Wait {
                    self.stop_timer_after_reply(at, self.replied_to(at).saturating_sub(had));
                }
                flow
            }
            Err(error) => {
                self.stop_timer(at);
                if let Some(command) = self.clients[at].session.activity.executing {
                    self.stats.commands.failed(command.id());
                }
                self.reply(at).truncate(before);
                self.reply_error(at, &error);
                Flow::Done
            }
        }
    }

    /// Answers an error, and counts it.
    pub(super) fn reply_error(&mut self, at: ClientSlot, error: &Error) {
        self.stats.errors.replied(error.to_string().as_bytes());
        self.reply(at).error(error);
    }

    /// Refuses a command: it is not executed, and a transaction it belongs to won't be either.
    pub(super) fn refuse(&mut self, at: ClientSlot, request: &Request<'_>, error: Error) -> Flow {
        if let Some(command) = request.command {
            self.stats.commands.rejected(command.id());
        }
        self.push.monitors.retract();
        let error = self.break_transaction(at, request, error);
        self.reply_error(at, &error);
        Flow::Done
    }

    /// Executes a keyed command here, sends it to the core that owns its slot, or borrows what it needs.
    #[inline(always)]
    fn keyed(&mut self, at: ClientSlot, request: &Request<'_>, command: &'static Command, handler: Handler) -> Flow {
        let here = self.core();
        if command.single_key > 0
            && let Some(key) = &request.key
            && let Some(core) = self.routes.core(key.slot)
        {
            if core == here && !self.clients[at].has_hops() {
                return self.execute_within_limits(at, request, command, handler);
            }
            if self.clients[at].fast_path {
                return self.hop(at, request, command, self.clients[at].session.plain_slot_access(command.spec), core);
            }
        }
        let slot_access = match self.clients[at].fast_path {
            true => self.clients[at].session.plain_slot_access(command.spec),
            false => self.slot_access(at, command),
        };
        match self.routes.route(command.spec, request.args, request.key, slot_access, here, &self.topology) {
            Route::Local(_) if self.clients[at].has_hops() => self.hop(at, request, command, slot_access, here),
            Route::Local(service) => {
                if service == SlotService::Full {
                    return self.execute_within_limits(at, request, command, handler);
                }
                match self.check_command(service, self.clients[at].session.db, command, request.args) {
                    Ok(()) => self.execute_within_limits(at, request, command, handler),
                    Err(error) => self.refuse(at, request, error),
                }
            }
            Route::Hop(core) => self.hop(at, request, command, slot_access, core),
            Route::MultiCore(cores) => self.span(at, request, cores),
            Route::Rejected(error) => self.refuse(at, request, error),
        }
    }

    /// Runs the handler of a keyed command that has waited for the stores that are here now, if its client may still use
    /// it.
    pub(super) fn execute(&mut self, at: ClientSlot, request: &Request<'_>, handler: Handler) -> Flow {
        match request.command.map(|command| self.admit_again(at, request, command)) {
            Some(Err(error)) => self.refuse(at, request, error),
            _ => self.execute_at_once(at, request, handler),
        }
    }

    /// Runs the handler of a keyed command on the stores that are here.
    #[inline(always)]
    fn execute_at_once(&mut self, at: ClientSlot, request: &Request<'_>, handler: Handler) -> Flow {
        request.outcome.set(Outcome::Done);
        let deletes_expired = request.command.is_some_and(|command| self.deletes_expired(command));
        let client = &mut self.clients[at];
        let (db, proto) = (client.session.db, client.session.proto);
        let may_block = client.session.multi.is_none();
        let out = self.output.replies.buffer_for(client, &mut self.output.unwanted);
        let (now, key, bump) = (self.now.unix_ms, request.key.as_ref(), request.bump);
        let surroundings = Surroundings {
            stores: &mut self.stores,
            effects: &mut self.effects,
            settings: &self.settings,
            hasher: self.options.hasher,
        };
        let call =
            Call { command: request.command, db, now, proto, key, bump, may_block, woken: None, deletes_expired };
        let start = out.len();
        if let Err(error) = surroundings.run(handler, request.args, call, out) {
            request.outcome.set(Outcome::Failed);
            self.stats.errors.replied(error.to_string().as_bytes());
        }
        let mut replied = out.len() - start;
        if self.effects.attachment.is_some() {
            replied += self.attach_string(at);
        }
        if replied >= self.stats.profile.notable_reply {
            self.note_reply(at, request, self.now.mono_ns, replied);
        }
        let origin = Origin { core: self.options.core, client: self.clients[at].reference };
        self.propagate_effects(db, request.args, Some(origin));
        if let Some(block) = self.effects.block.take() {
            request.outcome.set(Outcome::Blocked);
            return self.wait_here(at, request, block);
        }
        self.serve_ready(request.bump);
        Flow::Done
    }

    /// Completes a reply with the long string that its command has left. Returns how many bytes that adds.
    #[cold]
    fn attach_string(&mut self, at: ClientSlot) -> usize {
        let Some(string) = self.effects.attachment.take() else { return 0 };
        let (client, bytes) = (&mut self.clients[at], string.len() + 2);
        if !client.session.reply_mode.is_silent() {
            self.output.replies.attach(client, string);
        }
        bytes
    }

    /// The same, unless the node's memory is used up and the command may take more.
    #[inline(always)]
    fn execute_within_limits(
        &mut self,
        at: ClientSlot,
        request: &Request<'_>,
        command: &'static Command,
        handler: Handler,
    ) -> Flow {
        if self.lacks_room(command.spec.flags(), &[self.core()]) {
            return self.refuse(at, request, Error::OutOfMemory);
        }
        self.execute_at_once(at, request, handler)
    }

    /// Returns whether a pause stands against this command.
    pub(super) fn paused(&self, at: ClientSlot, request: &Request<'_>, command: &Command) -> bool {
        self.holds.pauses(only_slot(request, command), || self.flags_of(at, request.args, command))
    }
}

/// Returns the slot to which a command is confined. For scripts and transactions that is unknown.
fn only_slot(request: &Request<'_>, command: &Command) -> Option<Slot> {
    request.key.filter(|_| matches!(command.run, Run::Keyed(_))).map(|key| key.slot)
}
