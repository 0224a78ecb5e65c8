//! Builds the execution context for the handlers of commands that access keys.

use super::Plane;
use super::request::Command;
use crate::request::{Outcome, Request};
use bumpalo::Bump;
use coreslot_base::ids::{ClientSlot, CoreId, Db};
use coreslot_command::exec::{Effects, Exec, Handler};
use coreslot_command::spec::flag;
use coreslot_contract::settings::Settings;
use coreslot_resp::{Error, Proto, Reply};
use coreslot_storage::key::{Key, KeyHasher};
use coreslot_storage::store::Stores;

/// Per-call handler context.
pub(crate) struct Call<'c> {
    /// The command whose handler runs.
    #[cfg_attr(not(debug_assertions), expect(dead_code, reason = "only assertions read it"))]
    pub command: Option<&'c Command>,
    /// The selected database.
    pub db: Db,
    /// The command's Unix time in milliseconds.
    pub now: u64,
    /// The reply protocol.
    pub proto: Proto,
    /// The command's first key if routing has hashed it already.
    pub key: Option<&'c Key<'c>>,
    /// The bump allocator for the turn's temporary data.
    pub bump: &'c Bump,
    /// Whether the command may block.
    pub may_block: bool,
    /// The ready key that woke a blocked command.
    pub woken: Option<&'c [u8]>,
    /// Whether to delete expired keys even in a store that retains them. See [`Plane::deletes_expired`].
    pub deletes_expired: bool,
}

impl<'c> Call<'c> {
    /// Returns a RESP2 call that cannot block.
    #[inline(always)]
    pub fn new(command: Option<&'c Command>, db: Db, now: u64, bump: &'c Bump) -> Call<'c> {
        let proto = Proto::Resp2;
        Call { command, db, now, proto, key: None, bump, may_block: false, woken: None, deletes_expired: false }
    }
}

/// Per-core handler context, borrowed from the [`Plane`].
pub(crate) struct HandlerContext<'p> {
    /// The stores held by this core.
    pub stores: &'p mut Stores,
    /// Collects the command's side effects.
    pub effects: &'p mut Effects,
    /// The settings of this turn.
    pub settings: &'p Settings,
    /// The process-wide key hasher.
    pub hasher: KeyHasher,
}

impl HandlerContext<'_> {
    /// Runs a handler and appends its reply to `out`. An error replaces any partial reply.
    #[inline(always)]
    pub fn run(self, handler: Handler, args: &[&[u8]], call: Call<'_>, out: &mut Vec<u8>) -> Result<(), Error> {
        let start = out.len();
        let mut exec = Exec {
            stores: self.stores,
            db: call.db,
            now: call.now,
            reply: Reply::new(out, call.proto),
            settings: self.settings,
            hasher: self.hasher,
            effects: self.effects,
            scratch: call.bump,
            may_block: call.may_block,
            woken: call.woken,
            routed: call.key,
            #[cfg(debug_assertions)]
            assert_declared: &coreslot_command::declared_keys::assertion(
                call.command.expect("a handler has a command").spec,
                args,
            ),
        };
        let result = if call.deletes_expired && exec.stores.keeps_expired() {
            run_deleting_expired(handler, &mut exec, args)
        } else {
            handler(&mut exec, args)
        };
        if let Err(error) = &result {
            exec.reply.truncate(start);
            exec.reply.error(error);
        }
        result
    }
}

/// Runs a handler with `keep_expired` temporarily disabled in all held stores.
#[inline(never)]
fn run_deleting_expired(handler: Handler, exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let stores = exec.stores.iter_mut();
    let keeping: Vec<CoreId> =
        stores.filter_map(|(core, store)| std::mem::take(&mut store.policy.keep_expired).then_some(core)).collect();
    let result = handler(exec, args);
    for core in keeping {
        exec.stores.at(core).into_iter().for_each(|store| store.policy.keep_expired = true);
    }
    result
}

impl Plane {
    /// Returns whether this is a write on a primary that may reach a store which retains expired keys.
    ///
    /// While writes are paused (for example, by CLIENT PAUSE), a store treats expired keys as absent but does not delete them.
    /// Cores enter and leave a pause at different times, so a write can still reach such a store. The write must then delete the
    /// expired keys that it finds. Otherwise replicas would apply the write to keys that the primary treats as absent.
    #[inline(always)]
    pub(crate) fn deletes_expired(&self, command: &Command) -> bool {
        (!self.holds.is_empty() || self.stores.has_lent())
            && command.spec.flags() & (flag::WRITE | flag::MAY_REPLICATE) != 0
            && !self.role.state().replica
    }

    /// Calls [`HandlerContext::run`] with the stores held by this core.
    #[inline(always)]
    pub(crate) fn run_handler(
        &mut self,
        handler: Handler,
        args: &[&[u8]],
        call: Call<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Error> {
        let Plane { stores, effects, settings, options, .. } = self;
        HandlerContext { stores, effects, settings, hasher: options.hasher }.run(handler, args, call, out)
    }

    /// Records the call counts and durations of `requests`, which client `at` has just run. A command can enter the slow log only
    /// if it was timed alone.
    #[inline]
    pub(crate) fn record_time(&mut self, at: ClientSlot, requests: &[Request<'_>]) {
        if requests.is_empty() {
            return;
        }
        let elapsed = self.count(Some(at), requests);
        if let [request] = requests
            && let Some(command) = request.command
            && matches!(request.outcome.get(), Outcome::Done | Outcome::Failed)
            && self.stats.is_slow(elapsed / 1000)
        {
            self.stats.log_if_slow(self.clients.at(at), (command, request.args), elapsed / 1000, self.now);
        }
    }

    /// Records the commands executed since the clock was last read, in the statistics and in the load sampler. Returns the
    /// elapsed nanoseconds.
    pub(crate) fn count(&mut self, client: Option<ClientSlot>, requests: &[Request<'_>]) -> u64 {
        let elapsed =
            self.stats.count_all(requests, |it| (it.command.map(Command::id), it.outcome.get()), &mut self.now);
        if self.options.cores > 1 {
            self.stats.sampler.note(|| Some(self.clients.at(client?)?.reference), requests);
            if let [request] = requests
                && !request.is_quick()
                && request.outcome.get() == Outcome::Done
            {
                self.stats.sampler.spend(elapsed, || Some(request.key?.slot));
            }
        }
        elapsed
    }
}
