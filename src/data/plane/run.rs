//! Connects the three steps of a command to the plane: [`Admission`], the [`Executor`] and [`Completion`].

use super::Plane;
use crate::admission::{Admission, Candidate, Waited};
use crate::client::table::Clients;
use crate::completion::{Issuer, Measures};
use crate::cross_core::completion::Completion;
use crate::executor::{Call, Cost, Executed, Executor, Modes, Path};
use crate::output::Output;
use crate::push::messenger::Messenger;
use crate::replication::Replication;
use crate::request::{Command, CommandLine, Flow, Outcome, Request};
use coreslot_base::chain::chunk_size;
use coreslot_base::ids::{ClientSlot, CoreId};
use coreslot_resp::Error;
use coreslot_storage::origin::Origin;

impl Plane {
    #[inline(always)]
    pub(crate) fn admission(&mut self) -> Admission<'_> {
        let Plane { routes, topology, settings, role, access, clients, stores, options, now, .. } = self;
        Admission { routes, topology, settings, role, access, clients, stores, hasher: &options.hasher, now }
    }

    /// Evicts keys from the stores of `cores` if work needs memory, and then passes it to [`Admission::admit`].
    #[inline(always)]
    pub(crate) fn evict_and_admit<'c>(
        &mut self,
        cores: &[CoreId],
        work: Candidate<'c, impl IntoIterator<Item = CommandLine<'c>>>,
    ) -> Result<(), Error> {
        let is_full = !cores.is_empty() && self.is_oom(work.flags, cores);
        self.admission().admit(work, is_full).map_err(|refusal| refusal.error)
    }

    /// Describes a command that has waited on its client's core, for [`Admission::admit`].
    pub(crate) fn waited<'c>(&self, client: ClientSlot, (command, args): CommandLine<'c>) -> Waited<'c> {
        let session = &self.clients[client].session;
        let flags = if self.role.restricts() { self.scripts.runtime.flags_of(session, args, command) } else { 0 };
        Waited::OnItsCore { client, line: (command, args), flags, is_busy: self.scripts.is_busy() }
    }

    #[inline(always)]
    fn executor_and_clients(&mut self) -> (Executor<'_>, &mut Clients, &mut Output) {
        let Plane {
            stores, effects, overflow, replication, outbox, stats, now, settings, options, role, holds, ..
        } = self;
        let Replication { log, local_ttls, applying, .. } = replication;
        let invalidations = &mut self.push.invalidations;
        let wakeups = &mut self.cross_core.wakeups;
        let executor = Executor {
            stores,
            effects,
            overflow,
            log,
            local_ttls,
            applying,
            invalidations,
            wakeups,
            outbox,
            stats,
            now,
            settings,
            options,
            role,
            holds,
        };
        (executor, &mut self.clients, &mut self.output)
    }

    #[inline(always)]
    pub(crate) fn executor(&mut self) -> Executor<'_> {
        self.executor_and_clients().0
    }

    #[inline(always)]
    pub(crate) fn completion(&mut self) -> Completion<'_> {
        let Plane { clients, output, stats, splits, cross_core, stores, holds, outbox, .. } = self;
        Completion {
            clients,
            out: &mut output.replies,
            stats,
            registry: self.registry,
            now: self.now,
            gathers: &mut splits.gathers,
            blocked: &mut cross_core.blocked,
            stores,
            hasher: self.options.hasher,
            lock: &mut cross_core.lock,
            stamp: cross_core.stamp,
            holds,
            outbox,
        }
    }

    #[inline(always)]
    pub(crate) fn messenger(&mut self) -> Messenger<'_> {
        let Plane { push, clients, output, outbox, replication, role, options, .. } = self;
        Messenger {
            pubsub: &push.pubsub,
            publisher: &mut push.publisher,
            inbox: &mut push.inbox,
            clients,
            out: &mut output.replies,
            outbox,
            log: &mut replication.log,
            is_applying: replication.applying,
            role,
            options,
        }
    }

    /// Executes a command whose reply does not go directly to a client.
    #[inline(always)]
    pub(crate) fn execute_into(&mut self, call: &Call<'_>, out: &mut Vec<u8>) -> Executed {
        let executed = self.executor().run(call, out);
        if executed.has_notices {
            self.deliver_notices(call.origin());
        }
        executed
    }

    /// Like `execute_plain`, for a client in any state.
    #[inline(never)]
    pub(crate) fn execute_for(&mut self, at: ClientSlot, request: &Request<'_>, now: u64) -> Flow {
        let session = &self.clients[at].session;
        let modes = Modes {
            tracks: session.tracks_reads(),
            no_touch: session.library().no_touch,
            sees_expired: self.is_import_source(at),
            reply_limit: self.clients[at].own_reply_limit(&self.settings),
        };
        self.execute_local(at, request, request.admitted(), now, modes, session.multi.is_none())
    }

    /// Executes the command of a local client in the default state.
    #[inline(always)]
    pub(crate) fn execute_plain(&mut self, at: ClientSlot, request: &Request<'_>, command: &Command, now: u64) -> Flow {
        self.execute_local(at, request, command, now, Modes::default(), true)
    }

    #[inline(always)]
    fn execute_local(
        &mut self,
        at: ClientSlot,
        request: &Request<'_>,
        command: &Command,
        now: u64,
        modes: Modes,
        may_block: bool,
    ) -> Flow {
        let (executor, clients, output) = self.executor_and_clients();
        let client = &mut clients[at];
        let reference = client.reference;
        let call = Call {
            command,
            args: request.args,
            key: request.key.as_ref(),
            db: client.session.db,
            now,
            proto: client.session.proto,
            client: Some((executor.options.core, &reference)),
            path: Path::Local { may_block },
            modes,
            bump: request.bump,
        };
        let executed = executor.run(&call, output.replies.buffer_for(client, &mut output.unwanted));
        if let Some(cost) = executed.cost {
            self.finish_timed(at, request, cost);
        }
        if executed.has_notices {
            self.deliver_notices(Some(Origin { core: self.core(), client: self.clients[at].reference }));
        }
        if executed.outcome == Outcome::Blocked
            && let Some(block) = self.effects.block.take()
        {
            request.outcome.set(Outcome::Blocked);
            return self.block_locally(at, request, modes, block);
        }
        self.serve_ready(request.bump);
        Flow::Done
    }

    /// Applies the client's limit to a reply that several commands, or one without keys, are building.
    #[inline(always)]
    pub(crate) fn bound_output(&mut self, at: ClientSlot) {
        self.output.unwanted.clear();
        if self.output.replies.size() > chunk_size()
            && let Some(client) = self.clients.at_mut(at)
        {
            self.output.replies.bound(client, client.reply_limit(&self.settings));
        }
    }

    /// Outputs a long reply, and writes the command logs.
    #[inline(never)]
    fn finish_timed(&mut self, at: ClientSlot, request: &Request<'_>, cost: Cost) {
        request.outcome.set(Outcome::Later);
        let client = &mut self.clients[at];
        if !self.overflow.is_empty() {
            self.output.replies.append_reply(client, self.overflow.take());
        }
        let measures = Measures::new(Some(cost.microseconds), cost.reply_bytes);
        self.stats.complete(Issuer::Client(Some(client)), (request.admitted(), request.args), measures, self.now);
    }

    /// Delivers a command's invalidations and keyspace events. This must follow its reply.
    #[inline(never)]
    pub(crate) fn deliver_notices(&mut self, origin: Option<Origin>) {
        self.collect_invalidations(origin);
        let events = std::mem::take(&mut self.effects.events);
        let notify = self.settings.notify;
        self.messenger().announce(events, notify, origin);
    }

    /// Ends a group of client `at`'s requests that share one clock reading. A command that is alone in its group can enter the slow log.
    #[inline]
    pub(crate) fn record_time(&mut self, at: ClientSlot, requests: &[Request<'_>]) {
        if !requests.is_empty() {
            self.end_requests(at, requests);
        }
    }

    #[inline(never)]
    fn end_requests(&mut self, at: ClientSlot, requests: &[Request<'_>]) {
        if let Some(elapsed) = self.count(Some(at), requests)
            && let microseconds = elapsed / 1000
            && self.stats.is_slow(microseconds)
            && let [request] = requests
            && let Some(command) = request.command
        {
            let measures = Measures::new(Some(microseconds), 0);
            self.stats.complete(Issuer::Client(self.clients.at(at)), (command, request.args), measures, self.now);
        }
    }

    /// Ends a group of requests, and counts those that the executor has not run. Returns the elapsed nanoseconds if they all belong to
    /// one command.
    #[inline(always)]
    pub(crate) fn count(&mut self, client: Option<ClientSlot>, requests: &[Request<'_>]) -> Option<u64> {
        for request in requests {
            if let outcome @ (Outcome::Done | Outcome::Failed) = request.outcome.get()
                && let Some(command) = request.command
            {
                self.stats.defer(command.id(), outcome);
            }
        }
        if self.options.cores > 1 {
            self.stats.sampler.note(|| Some(self.clients.at(client?)?.reference), requests);
        }
        let last = requests.last()?;
        if last.outcome.get() == Outcome::Later {
            self.stats.count_deferred(&mut self.now);
            return None;
        }
        let elapsed = self.stats.share_time(&mut self.now, requests.len())?;
        if self.options.cores > 1 && !last.is_quick() {
            self.stats.sampler.spend(elapsed, || Some(last.key?.slot));
        }
        Some(elapsed)
    }
}
