//! Runs every keyed command: calls its handler, propagates its effects, tracks its reads, and counts and times it.
//!
//! **Invariant:** this bookkeeping does not depend on the [`Path`] that a command has taken. `tests/tidy` ensures that nothing else
//! can call a handler and that this module cannot see the plane. `scripts/check/paths` compares each path with Valkey.
//!
//! Reading the clock costs a tenth of a GET, so consecutive quick commands share one reading. A command is timed alone if its kind,
//! its arguments or its reply show that it can be slow.

mod call;
mod propagate;

pub(crate) use call::{Call, Cost, Executed, Modes, Path};
pub(crate) use propagate::{LocalTtls, track_local_ttl};

use crate::holds::Holds;
use crate::outbox::Outbox;
use crate::push::invalidation::Invalidations;
use crate::request::{CommandLine, Outcome, Run};
use crate::role::Role;
use crate::stats::Stats;
use crate::wakeups::Wakeups;
use crate::write_log::Log;
use crate::{Now, PlaneOptions};
use coreslot_command::exec::{Effects, Exec, Handler};
use coreslot_command::spec::flag;
use coreslot_contract::settings::Settings;
use coreslot_resp::overflow::Overflow;
use coreslot_resp::{Error, Reply};
use coreslot_storage::key::Key;
use coreslot_storage::store::Stores;
use std::sync::Arc;

/// Borrows what the execution of a command needs.
pub(crate) struct Executor<'p> {
    pub stores: &'p mut Stores,
    pub effects: &'p mut Effects,
    pub overflow: &'p mut Overflow,
    pub log: &'p mut Log,
    pub local_ttls: &'p mut LocalTtls,
    /// Whether the command, or its script, comes from a stream.
    pub applying: &'p bool,
    pub invalidations: &'p mut Invalidations,
    pub wakeups: &'p mut Wakeups,
    pub outbox: &'p mut Outbox,
    pub stats: &'p mut Stats,
    pub now: &'p mut Now,
    pub settings: &'p Arc<Settings>,
    pub options: &'p PlaneOptions,
    pub role: &'p Role,
    pub holds: &'p Holds,
}

impl Executor<'_> {
    /// Runs a command, and appends its reply to `out`. A long reply is left in `overflow` instead, if its path allows that.
    #[inline(always)]
    pub fn run(mut self, call: &Call<'_>, out: &mut Vec<u8>) -> Executed {
        let Call { command, args, path, .. } = *call;
        let began_ns = self.start_timer(call);
        let start = out.len();
        let mut executed = Executed { outcome: Outcome::Done, has_notices: false, cost: None, error: None };
        let usual_limit = call.modes.reply_limit.map(|limit| self.overflow.replace_limit(limit));
        if let Err(error) = self.call_handler(call, out) {
            out.truncate(start);
            self.overflow.take();
            Reply::new(out, call.proto).error(&error);
            executed.outcome = Outcome::Failed;
            match path {
                Path::Step => {}
                Path::Stream { .. } => executed.error = Some(Box::new(error)),
                _ => self.stats.count_error(&error),
            }
        }
        executed.has_notices = self.record_effects(call);
        let mut reply_bytes = out.len() - start;
        let has_overflowed = path.may_overflow() && !self.overflow.is_empty();
        if has_overflowed {
            self.overflow.flush(out, start);
            reply_bytes = self.overflow.len();
        }
        if let Some(limit) = usual_limit {
            self.overflow.replace_limit(limit);
        }
        if let Path::Stream { is_step: true, .. } = path {
            self.stats.defer(command.id(), Outcome::Not);
        } else if let Path::Step = path {
            began_ns.into_iter().for_each(|began_ns| self.stats.note_cost(command, args, began_ns, reply_bytes));
        } else if path.may_block() && self.effects.block.is_some() {
            executed.outcome = Outcome::Blocked;
        } else if began_ns.is_some() || self.stats.is_long(reply_bytes) || has_overflowed {
            executed.cost = Some(self.measure((command, args), call.key, path, executed.outcome, reply_bytes));
        } else {
            self.stats.defer(command.id(), executed.outcome);
        }
        executed
    }

    /// Returns a copy for a function that is not inlined, so that the fast path never builds an executor in memory.
    #[inline(always)]
    fn reborrow(&mut self) -> Executor<'_> {
        let Executor {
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
        } = self;
        Executor {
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
        }
    }

    /// Returns the start time of a command that is timed alone.
    #[inline(always)]
    fn start_timer(&mut self, call: &Call<'_>) -> Option<u64> {
        match call.path {
            Path::Step => return self.stats.times_each_command().then(self.options.clock),
            Path::Stream { is_step: true, .. } => return None,
            Path::Woken | Path::Script { .. } => self.stats.end_group(self.now),
            _ if !self.stats.times_each_command() && call.command.is_quick_with(call.args) => return None,
            // Here, only commands have run since the clock was read.
            Path::Local { .. } | Path::Stream { .. } => self.stats.count_deferred(self.now),
            Path::Forwarded { .. } => self.stats.end_group(self.now),
        }
        Some(self.now.mono_ns)
    }

    /// Counts a command with all the time since the clock was read.
    #[inline(always)]
    fn measure(
        &mut self,
        (command, args): CommandLine<'_>,
        key: Option<&Key<'_>>,
        path: Path,
        outcome: Outcome,
        reply_bytes: usize,
    ) -> Cost {
        let began_ns = self.now.mono_ns;
        let elapsed = self.stats.count_alone(command.id(), outcome, self.now);
        if self.stats.times_each_command() && !matches!(path, Path::Script { .. } | Path::Stream { .. }) {
            self.stats.note_cost(command, args, began_ns, reply_bytes);
        }
        if self.options.cores > 1 && !command.quick && !matches!(path, Path::Script { .. }) {
            self.stats.sampler.spend(elapsed, || Some(key?.slot));
        }
        Cost { microseconds: elapsed / 1000, reply_bytes }
    }

    #[inline(always)]
    fn call_handler(&mut self, call: &Call<'_>, out: &mut Vec<u8>) -> Result<(), Error> {
        let Run::Keyed(handler) = call.command.run else { unreachable!("only keyed commands are executed") };
        let deletes_expired = self.must_delete_expired(call);
        let mut exec = Exec {
            stores: self.stores,
            db: call.db,
            now: call.now,
            reply: if call.path.may_overflow() {
                Reply::with_overflow(out, call.proto, self.overflow)
            } else {
                Reply::new(out, call.proto)
            },
            settings: self.settings,
            hasher: self.options.hasher,
            effects: self.effects,
            scratch: call.bump,
            may_block: call.path.may_block(),
            woken: call.key.filter(|_| matches!(call.path, Path::Woken)).map(|key| key.bytes),
            routed: call.key,
            #[cfg(debug_assertions)]
            assert_declared: &coreslot_command::declared_keys::assertion(call.command.spec, call.args),
        };
        if deletes_expired || call.modes.no_touch || call.modes.sees_expired {
            let modes =
                Modes { no_touch: call.modes.no_touch && call.command.spec.full_name() != "touch", ..call.modes };
            return call_in_modes(handler, &mut exec, call.args, modes, deletes_expired);
        }
        handler(&mut exec, call.args)
    }

    /// Returns whether a write on a primary may reach a store that retains expired keys.
    ///
    /// During a pause, a store treats expired keys as absent but does not delete them. Cores enter and leave a pause at different
    /// times, so a write can still reach such a store. It must delete the expired keys that it finds, or replicas would apply it to them.
    #[inline(always)]
    fn must_delete_expired(&self, call: &Call<'_>) -> bool {
        !matches!(call.path, Path::Stream { .. })
            && (!self.holds.is_empty() || self.stores.has_lent())
            && call.command.spec.is(flag::WRITE | flag::MAY_REPLICATE)
            && !self.role.state().replica
            && self.stores.keeps_expired()
    }

    /// Returns whether there may be notices to deliver.
    #[inline(always)]
    fn record_effects(&mut self, call: &Call<'_>) -> bool {
        let Call { command, args, db, path, modes, .. } = *call;
        match path {
            Path::Script { is_undone: true } => {
                self.effects.changed = 0;
                self.effects.events.clear();
                self.effects.implied_expiry = None;
            }
            Path::Stream { is_import: true, .. } => self.effects.events.clear(),
            _ if self.effects.changed != 0 && self.role.state().replica && !*self.applying => {
                self.reborrow().record_local_ttls(db, command, args)
            }
            _ => {}
        }
        let has_notices = self.propagate(db, args, Some(call));
        if modes.tracks
            && command.spec.is(flag::READONLY)
            && let Some(reader) = call.origin()
        {
            self.reborrow().remember_reader(reader, command.spec.keys_in(args).into_iter());
        }
        has_notices
    }
}

/// Calls a handler with the policies of all held stores temporarily changed.
#[inline(never)]
fn call_in_modes(
    handler: Handler,
    exec: &mut Exec<'_>,
    args: &[&[u8]],
    modes: Modes,
    deletes_expired: bool,
) -> Result<(), Error> {
    let mut keeping = 0u128;
    for (core, store) in exec.stores.iter_mut() {
        keeping |= u128::from(store.policy.keep_expired) << core.0;
        store.policy.keep_expired &= !deletes_expired;
        store.clock.pause(modes.no_touch);
        if modes.sees_expired {
            store.policy.ignore_expiry = true;
            store.clock.at_zero = exec.now;
        }
    }
    let result = handler(exec, args);
    for (core, store) in exec.stores.iter_mut() {
        store.policy.keep_expired = keeping & 1 << core.0 != 0;
        store.policy.ignore_expiry = false;
        store.clock.pause(false);
    }
    result
}
