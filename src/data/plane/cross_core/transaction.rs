//! MULTI, EXEC, DISCARD, WATCH and UNWATCH.
//!
//! Commands are queued on the client's core. If possible, EXEC [sends them](super::split) to the owners of their keys. Otherwise it
//! locks the shards of all queued and watched keys, checks the watched versions, runs the commands and unlocks.
//!
//! WATCH records the key's version, which the owning core increments on each change. A write therefore sends no messages to the
//! watching clients.

use super::locking::holds_stores;
use crate::Plane;
use crate::admission::Candidate;
use crate::client::transaction::{Watch, aborted};
use crate::request::{Command, Done, Flow, Request, Run, SessionHandler, StallReason};
use crate::scripts::job::LockedShards;
use crate::shard_lock::Purpose;
use arrayvec::ArrayVec;
use bumpalo::Bump;
use coreslot_base::ids::{ClientSlot, CoreId};
use coreslot_base::long_arguments::LongArguments;
use coreslot_base::simulation::RarePath;
use coreslot_command::spec::flag;
use coreslot_resp::Error;
use coreslot_slot::Slot;
use coreslot_storage::origin::Origin;

pub(crate) const WATCH_INSIDE_MULTI: &str = "ERR WATCH inside MULTI is not allowed";

/// The maximum number of `quick` commands (those with a short, roughly constant run time) that are timed together with a single
/// clock reading.
const MAX_TIMED_TOGETHER: usize = 16;

/// Handlers that run immediately on the client's core.
pub const HANDLERS: &[(&str, SessionHandler)] =
    &[("multi", multi), ("discard", discard), ("watch", watch), ("unwatch", unwatch)];

/// Handlers that wait for all earlier replies of their client.
pub const NODE_HANDLERS: &[(&str, SessionHandler)] = &[("exec", exec)];

fn multi(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    let client = &mut plane.clients[at];
    if client.session.multi.is_some() {
        return Err(Error::new("ERR MULTI calls can not be nested"));
    }
    client.session.multi = Some(Box::default());
    client.refresh_fast_path();
    plane.ok(at)
}

fn discard(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    if plane.clients[at].session.multi.is_none() {
        return Err(Error::new("ERR DISCARD without MULTI"));
    }
    if plane.clients[at].awaits_watch_reply() {
        return Ok(Flow::Retry(StallReason::Drain));
    }
    plane.discard_transaction(at);
    plane.ok(at)
}

fn unwatch(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    if plane.clients[at].awaits_watch_reply() {
        return Ok(Flow::Retry(StallReason::Drain));
    }
    plane.forget_watches(at);
    plane.ok(at)
}

fn watch(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    if plane.clients[at].session.multi.is_some() {
        return Err(Error::new(WATCH_INSIDE_MULTI));
    }
    plane.watch(at, request)
}

fn exec(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let Some(transaction) = &plane.clients[at].session.multi else {
        plane.monitor_exec(at, request.args[0]);
        return Err(Error::new("ERR EXEC without MULTI"));
    };
    if plane.clients[at].session.watches.iter().any(Watch::is_pending) {
        return Ok(Flow::Retry(StallReason::Drain));
    }
    if transaction.broken {
        plane.discard_transaction(at);
        plane.monitor_exec(at, request.args[0]);
        return Err(Error::new("EXECABORT Transaction discarded because of previous errors."));
    }
    let (cores, slot) = plane.cores_needed(at, request.bump).inspect_err(|_| plane.discard_transaction(at))?;
    let transaction = plane.clients[at].transaction();
    transaction.confines_scripts = plane.settings.confines_scripts();
    (transaction.slot, transaction.exec_name) = (slot, plane.push.monitors.is_on().then(|| request.args[0].to_vec()));
    Ok(plane.lock_for_exec(at, cores, request.bump))
}

impl Plane {
    /// Returns whether client `at` is executing a transaction, and so holds the stores it needs.
    pub fn transacting(&self, at: ClientSlot) -> bool {
        self.clients[at].is_in_exec()
    }

    /// Handles a rejected command: marks the client's transaction as failed, or discards it if the command is EXEC. Returns the
    /// error to reply with.
    pub(crate) fn break_transaction(&mut self, at: ClientSlot, request: &Request<'_>, error: Error) -> Error {
        let is_exec = request.command.is_some_and(|command| command.spec.full_name() == "exec");
        let Some(transaction) = &mut self.clients[at].session.multi else {
            return if is_exec { aborted(&error) } else { error };
        };
        if !is_exec {
            transaction.broken = true;
            return error;
        }
        self.discard_transaction(at);
        self.monitor_exec(at, request.args[0]);
        aborted(&error)
    }

    fn discard_transaction(&mut self, at: ClientSlot) {
        self.end_transaction(at);
        self.forget_watches(at);
    }

    /// Queues a command of a client between MULTI and EXEC.
    pub(crate) fn queue_command(&mut self, at: ClientSlot, request: &Request<'_>, command: &'static Command) -> Flow {
        let limit = self.settings.client_query_buffer_limit as usize;
        let flags = self.scripts.runtime.flags_of(&self.clients[at].session, request.args, command);
        if let Err(error) =
            self.clients[at].transaction().push_from(command, request.args, &self.stores.arguments, flags, limit)
        {
            return self.refuse(at, request, error);
        }
        self.reply(at).simple("QUEUED");
        Flow::Done
    }

    /// Returns the cores whose shards the client's transaction needs, in ascending order. In cluster mode, also returns the
    /// transaction's slot.
    pub(crate) fn cores_needed(&self, at: ClientSlot, bump: &Bump) -> Result<(Vec<CoreId>, Option<Slot>), Error> {
        let session = &self.clients[at].session;
        let Some(transaction) = &session.multi else { return Ok((Vec::new(), None)) };
        let mut keys = bumpalo::collections::Vec::with_capacity_in(transaction.commands.len(), bump);
        let (mut needs_all, mut needs_own) = (false, false);
        for (command, mut args) in transaction.commands.iter() {
            if command.is_simple && command.quick {
                keys.extend(args.nth(command.single_key.into()));
                continue;
            }
            let args: &[&[u8]] = bump.alloc_slice_fill_iter(args);
            match (&command.run, usize::from(command.single_key)) {
                (Run::Session(_), _) => {}
                (Run::Node(_), _) => needs_all = true,
                (_, 0) => keys.extend(command.spec.keys_in(args)),
                (_, position) => keys.extend(args.get(position).copied()),
            }
            needs_all |= !self.settings.cluster_enabled && command.spec.reaches_any_key(args);
            if matches!(command.run, Run::Script) {
                // The script runs in this core's interpreter, which requires this core's shard.
                needs_own = true;
                needs_all |= self.scripts.needs_all_shards((command, args), &self.settings)
                    || !self.scripts.is_confined((command, args), &self.settings);
                keys.extend(self.scripts.undeclared_keys((command, args), &self.settings, bump));
            }
        }
        self.routes.one_slot(&keys, self.clients[at].session.exec_slot_access(), &self.topology)?;
        let slot = keys.first().filter(|_| self.settings.cluster_enabled).map(|key| Slot::of_key(key));
        // A script's writes are not known in advance, and may wake a command that is blocked on several cores.
        needs_all |= needs_own && keys.iter().any(|key| self.options.common.awaited.may_have(Some(Slot::of_key(key))));
        if needs_all || self.options.cores == 1 && !keys.is_empty() {
            return Ok((self.options.all_cores(), slot));
        }
        let keys = keys.iter().copied().chain(session.watches.iter().map(|watch| &*watch.key));
        let mut cores: Vec<CoreId> = keys.map(|key| self.routes.owners().of(Slot::of_key(key))).collect();
        cores.extend(needs_own.then(|| self.core()));
        cores.sort_unstable();
        cores.dedup();
        Ok((cores, slot))
    }

    /// Checks the watched keys and executes the transaction. The shards must be locked, and are released afterwards if
    /// `unlocks` is set.
    pub(crate) fn begin_transaction(&mut self, at: ClientSlot, cores: &[CoreId], unlocks: bool, bump: &Bump) -> Flow {
        debug_assert!(!self.transacting(at), "a transaction begins once");
        debug_assert!(!self.clients[at].has_hops(), "EXEC waits for the earlier commands of its client");
        debug_assert!(holds_stores(&mut self.stores, cores), "a transaction begins with its shards locked");
        // Stop timing EXEC here, because the queued commands are timed separately.
        self.stats.stop_timer(self.clients.at_mut(at), 0, self.now);
        let now = self.lock_time(cores);
        let changed = self.clients[at].session.watches.iter().any(|watch| {
            let key = self.options.hasher.key(&watch.key);
            !watch.has_watcher() || self.stores.of(key.slot).watch_version(watch.db, &key, now) + 1 != watch.version
        });
        self.forget_watches(at);
        let flags = self.clients[at].transaction().flags;
        // Evict now, and never between the transaction's commands or in its scripts: a key read by one command must still exist
        // for the next.
        let takes_memory = flags & (flag::DENYOOM | flag::MAY_REPLICATE) != 0;
        let is_full = takes_memory && self.is_oom(flag::DENYOOM, cores);
        let exec = self.registry.find_original(&[b"exec"]).expect("EXEC is in the command table");
        let waited = self.waited(at, (exec, &[b"exec"]));
        let session = &self.clients[at].session;
        let (db, slot_access) = (session.db, session.exec_slot_access());
        let transaction = self.clients[at].transaction();
        let (slot, queue) =
            (transaction.slot.map(|slot| (slot, slot_access)), std::mem::take(&mut transaction.commands));
        let calls = queue.iter().map(|(command, args)| (command, &*bump.alloc_slice_fill_iter(args)));
        let admitted = self.admission().admit(Candidate { calls, flags, db, slot, waited }, is_full);
        self.clients[at].transaction().commands = queue;
        let user = self.clients[at].session.login.user.clone();
        let write_checks = self.role.write_checks(is_full);
        let transaction = self.clients[at].transaction();
        transaction.user = Some(user);
        let running = if unlocks { cores.to_vec() } else { Vec::new() };
        (transaction.running, transaction.began_ms, transaction.write_checks) = (Some(running), now, write_checks);
        let (error, count) = (admitted.err().map(|refusal| aborted(&refusal.error)), transaction.commands.len());
        if error.is_some() || changed {
            transaction.commands.clear();
        }
        match error {
            Some(error) => self.reply_error(at, &error),
            None if changed => self.reply(at).null_array(),
            None => self.reply(at).array(count),
        }
        self.continue_transaction(at, bump)
    }

    /// Executes the rest of a transaction, first reacquiring its locks if it released them so that the bus core could answer one
    /// of its commands (see `quiesce.rs`).
    pub(crate) fn continue_transaction(&mut self, at: ClientSlot, bump: &Bump) -> Flow {
        let transaction = self.clients[at].transaction();
        if std::mem::take(&mut transaction.is_unlocked) {
            transaction.interrupted = true;
            let cores = transaction.running.clone().unwrap_or_default();
            return self.lock_shards(cores, Purpose::Transaction(self.clients[at].reference), bump);
        }
        self.replication.log.resume(std::mem::take(&mut transaction.unit));
        let (before, began_ms) = (self.now, transaction.began_ms);
        self.cross_core.quiesce.resume(self.clients[at].reference);
        self.restore_stores(at);
        debug_assert!(
            {
                let cores = self.clients[at].transaction().running.clone();
                cores.is_some_and(|cores| holds_stores(&mut self.stores, &cores))
            },
            "a transaction continues with its shards locked"
        );
        let long = self.clients[at].transaction().commands.long_arguments();
        self.stores.arguments = long.clone();
        let flow = self.execute_transaction(at, began_ms, &long, bump);
        self.stores.arguments = LongArguments::default();
        self.now.unix_ms = self.stats.unix_time_at(self.now.mono_ns, before);
        let unit = self.replication.log.suspend();
        if let Some(transaction) = &mut self.clients[at].session.multi {
            transaction.unit = unit;
        }
        if flow == Flow::Wait {
            let transaction = self.clients[at].transaction();
            self.stores.withdraw(transaction.running.iter().flatten().copied(), &mut transaction.stores);
            RarePath::TransactionSuspended.reached();
            self.cross_core.quiesce.suspend(self.clients[at].reference);
        } else {
            if let Some(spelling) = self.clients[at].session.multi.as_mut().and_then(|multi| multi.exec_name.take()) {
                self.monitor_exec(at, &spelling);
            }
            self.end_transaction(at);
            self.serve_ready(bump);
        }
        flow
    }

    /// Executes queued commands until one has to wait. Consecutive `quick` commands are timed together, as in a pipeline.
    fn execute_transaction(&mut self, at: ClientSlot, began_ms: u64, long: &LongArguments, bump: &Bump) -> Flow {
        let mut untimed = ArrayVec::<Request<'_>, MAX_TIMED_TOGETHER>::new();
        while let Some((command, args)) =
            self.clients[at].session.multi.as_mut().and_then(|it| it.commands.pop_sharing(long, bump))
        {
            let is_alone = !matches!(command.run, Run::Keyed(_)) && (self.stats.times_each_command() || !command.quick);
            if is_alone || untimed.is_full() {
                self.record_time(at, &untimed);
                untimed.clear();
            }
            // Give every command the transaction's start time, so that no key expires during the transaction.
            self.now.unix_ms = began_ms;
            let request = self.request(Some(command), args, bump);
            // The node may have been demoted while the locks were released.
            let client = &mut self.clients[at];
            let admitted =
                match self.role.is_read_only() && command.spec.is(flag::WRITE) && client.transaction().interrupted {
                    true => Err(Error::ReadOnly),
                    false => self.access.admit_queued(client, command.spec, args, self.now),
                };
            if let Err(error) = admitted {
                self.reply_error(at, &error);
                continue;
            }
            if self.push.monitors.is_on() {
                self.push.monitors.record_client(
                    (self.options.wall_clock)(),
                    &self.clients[at].session,
                    (command, request.args),
                );
                self.push.monitors.keep();
            }
            let flow = match &command.run {
                Run::Keyed(_) => self.execute_for(at, &request, began_ms),
                Run::Script => self.execute_script(at, &request, LockedShards::default()),
                Run::Session(handler) | Run::Node(handler) => self.session(at, &request, *handler),
            };
            untimed.push(request);
            self.bound_output(at);
            if is_alone || flow == Flow::Wait {
                self.record_time(at, &untimed);
                untimed.clear();
            }
            if flow == Flow::Wait {
                return Flow::Wait;
            }
        }
        self.record_time(at, &untimed);
        Flow::Done
    }

    /// Ends the transaction and releases its locks.
    pub(crate) fn end_transaction(&mut self, at: ClientSlot) {
        let client = &mut self.clients[at];
        if let Some(mut transaction) = client.take_transaction() {
            debug_assert!(
                !self.cross_core.quiesce.is_suspended(client.reference),
                "a suspended transaction runs to its end"
            );
            self.stores.restore(&mut transaction.stores);
            if !transaction.messages.is_empty() {
                self.output.replies.push_message(client, &transaction.messages);
            }
            let origin = Origin { core: self.options.core, client: client.reference };
            self.messenger().end_unit(transaction.unit, origin);
            // Unlock only if the transaction ran. `unlock_shards` can emit push messages, which must not end up inside the error
            // reply of a rejected transaction.
            if let Some(cores) = transaction.running {
                self.unlock_shards(&cores);
                self.apply_deferred_changes();
            }
        }
    }

    /// Removes all of the client's watches.
    pub(crate) fn forget_watches(&mut self, at: ClientSlot) {
        if self.proxy.watches(at) {
            self.with_relay(|relay| relay.unwatch(at));
        }
        let watches = std::mem::take(&mut self.clients[at].session.watches);
        if !watches.is_empty() {
            self.completion()
                .unwatch(watches.into_iter().filter(Watch::has_watcher).map(|watch| (watch.db, watch.key)));
        }
    }
}
