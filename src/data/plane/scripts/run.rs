//! Runs scripts and functions in time slices, on the core that owns their keys.
//!
//! `run_until_suspended` drives the engine, which yields when:
//! - The script calls a command. The command usually runs at once. If it needs a shard that the script does not hold, the script
//!   restarts or requests a late lock. If it sends a query to another core, the script is suspended until the answer arrives.
//! - The time slice ends. The script locks its shard, and `continue_script` gives it another slice in each turn.
//! - The script finishes. It replies and releases its locks.
//!
//! A suspended script keeps exclusive access to its stores (`cross_core/suspension.rs`).
//! After `busy-reply-threshold`, other clients get BUSY.
//! Commands that need a connection, such as PUBLISH, run on a pseudo-client.
//!
//! Invariant: `Scripts::job` is set if and only if the engine is running a script.

use crate::Plane;
use crate::admission::Candidate;
use crate::client::SCRIPT_CLIENT;
use crate::client::transaction::WriteChecks;
use crate::completion::{Issuer, Measures};
use crate::message::hop::{ConfinedBy, HopBatch, Script, Work};
use crate::message::{Notice, ThreadId};
use crate::request::slots_of;
use crate::request::{Command, CommandLine, Flow, Outcome, Request, StallReason, borrowed, owned};
use crate::scripts::call::take_reply;
use crate::scripts::confinement::adopt_senders_proof;
use crate::scripts::debugger;
use crate::scripts::job::{Call, Caller, Ended, Job, LockedShards, Progress, Reach, Running, Session};
use crate::scripts::late_lock::restart_reply;
use crate::scripts::runtime::Prepared;
use crate::scripts::{only_slot, verbatim};
use crate::shard_lock::Holder;
use crate::shard_lock::Purpose;
use crate::stats::Stats;
use crate::subscribers::bits_of;
use crate::write_log::Unit;
use bumpalo::Bump;
use coreslot_base::chain::chunk_size;
use coreslot_base::ids::{ClientSlot, CoreId};
use coreslot_base::limits;
use coreslot_base::simulation::{RarePath, Threshold};
use coreslot_command::route::{Route, SlotAccess};
use coreslot_command::spec::flag;
use coreslot_resp::{Error, Reply};
use coreslot_script::registration::Flags;
use coreslot_script::{Invocation, Step, engine};
use coreslot_slot::Slot;
use std::sync::Arc;

/// The commands that run scripts.
pub const COMMANDS: &[&str] = &["eval", "eval_ro", "evalsha", "evalsha_ro", "fcall", "fcall_ro"];

impl Plane {
    /// Routes a script to the core that owns its keys. Instead runs it with all shards locked if it may need other keys, or
    /// may wake a command that is blocked on several cores.
    pub(crate) fn script(&mut self, at: ClientSlot, request: &Request<'_>, command: &'static Command) -> Flow {
        let (here, cores) = (self.core(), self.options.cores);
        let slot_access = self.scripts.slot_access(&self.clients[at].session, (command, request.args));
        let debugged = self.clients[at].debugging().is_some();
        if debugged && command.spec.full_name().starts_with("evalsha") {
            return self.refuse(at, request, Error::new("ERR Please use EVAL instead of EVALSHA for debugging"));
        }
        let awaited = &self.options.common.awaited;
        let needs_all = || {
            debugged
                || awaited.may_have(None) && slots_of(request, command).iter().any(|slot| awaited.may_have(Some(*slot)))
                || self.is_import_source(at)
                || self.scripts.needs_all_shards((command, request.args), &self.settings)
        };
        match self.routes.route(command.spec, request.args, request.key, slot_access, here, &self.topology) {
            Route::Rejected(error) => self.refuse(at, request, error),
            _ if cores > 1 && needs_all() => self.span(at, request, self.options.all_cores()),
            _ if cores > 1
                && let keys = self.scripts.undeclared_keys((command, request.args), &self.settings, request.bump)
                && !keys.is_empty() =>
            {
                self.script_with_keys(at, request, slot_access, &keys)
            }
            Route::Local(_) if self.clients[at].must_hop(request.key.is_some()) => {
                self.hop_script(at, request, slot_access, here)
            }
            Route::Local(_) => self.admit_and_run_script(at, request, slot_access),
            Route::Hop(core) => self.hop_script(at, request, slot_access, core),
            Route::MultiCore(mut cores) => {
                // The script runs in this core's interpreter, which requires this core's shard.
                if let Err(index) = cores.binary_search(&here) {
                    cores.insert(index, here);
                }
                self.span(at, request, cores)
            }
        }
    }

    /// Routes a script on a standalone node as if it had also declared the `undeclared` keys.
    fn script_with_keys<'a>(
        &mut self,
        at: ClientSlot,
        request: &Request<'a>,
        slot_access: SlotAccess,
        undeclared: &[&'a [u8]],
    ) -> Flow {
        let mut slots = slots_of(request, request.admitted());
        slots.extend(undeclared.iter().map(|key| Slot::of_key(key)));
        if slots.iter().any(|slot| self.options.common.awaited.may_have(Some(*slot))) {
            return self.span(at, request, self.options.all_cores());
        }
        match self.routes.owners().of_all(&slots)[..] {
            // Deferred commands of other clients must run first, and `blocks` has checked only the declared keys.
            [core]
                if core == self.core() && !self.clients[at].must_hop(true) && !self.cross_core.lock.is_contended() =>
            {
                self.admit_and_run_script(at, request, slot_access)
            }
            [core] => {
                let key = request.key.or_else(|| Some(self.options.hasher.key(undeclared[0])));
                self.hop_script(at, &Request { key, outcome: Outcome::Not.into(), ..*request }, slot_access, core)
            }
            ref cores => self.span(at, request, self.options.cores_among(bits_of(cores) | 1 << self.core().0)),
        }
    }

    #[inline(always)]
    fn admit_and_run_script(&mut self, at: ClientSlot, request: &Request<'_>, slot_access: SlotAccess) -> Flow {
        let (line, slot) = ((request.admitted(), request.args), request.key.map(|key| (key.slot, slot_access)));
        match self.evict_and_admit(&[self.core()], Candidate::command(line, self.clients[at].session.db, slot)) {
            Ok(()) => self.execute_script(at, request, LockedShards::default()),
            Err(error) => self.refuse(at, request, error),
        }
    }

    /// Forwards a script to the core that owns its keys. A script that is not known to be confined to its slot may lock all
    /// shards or restart, so its client must have no other commands in flight. That also keeps MONITOR's lines in order.
    fn hop_script(&mut self, at: ClientSlot, request: &Request<'_>, slot_access: SlotAccess, core: CoreId) -> Flow {
        let command = request.admitted();
        let holds = |key: &[u8]| self.routes.owners().of(Slot::of_key(key)) == core;
        let confined_by = self.scripts.confined_by((command, request.args), &self.settings, holds);
        let is_known = confined_by != ConfinedBy::Nothing && !self.push.monitors.is_on();
        if !is_known && self.clients[at].has_hops() {
            return Flow::Retry(StallReason::Drain);
        }
        let script = Script { run_as: self.clients[at].run_as(self.now.unix_ms), confined_by, ..Script::default() };
        let flow = self.hop(at, request, slot_access, core, Work::Script(script));
        if !is_known {
            self.clients[at].hops.seal();
        }
        flow
    }

    /// Runs a local client's script. If the script suspends, it takes over `shards` and unlocks them when it finishes.
    pub(crate) fn execute_script(&mut self, at: ClientSlot, request: &Request<'_>, shards: LockedShards) -> Flow {
        let command = request.admitted();
        let client = &self.clients[at];
        let (caller, db, proto) = (Caller::Client(client.reference), client.session.db, client.session.proto);
        let slot_access = self.scripts.slot_access(&self.clients[at].session, (command, request.args));
        let (run_as, debugging) = (self.clients[at].run_as(self.now.unix_ms), self.clients[at].debugging());
        // `complete_script` counts it.
        request.outcome.set(Outcome::Later);
        let call = Call { caller, args: request.args, command, db, proto, slot_access, run_as, shards, debugging };
        let flow = self.run_script(call, request.key.map(|key| key.slot), request.bump);
        self.serve_ready(request.bump);
        flow
    }

    /// Runs a script that arrived in a hop batch. The script is the only command in `batch`.
    pub(crate) fn execute_script_batch(
        &mut self,
        from: ThreadId,
        mut batch: Box<HopBatch>,
        shards: LockedShards,
        bump: &Bump,
    ) -> Flow {
        let entry = batch.commands[0];
        let args: &[&[u8]] =
            bump.alloc_slice_fill_iter(batch.args(bump).iter().map(|arg| &*bump.alloc_slice_copy(arg)));
        let command = self.registry.by_id(entry.command);
        if let Err(error) = self.evict_and_admit(&[self.core()], Candidate::forwarded(&entry, (command, args))) {
            let reply = self.stats.rejection(entry.command, &error);
            self.answer_script(Caller::Batch(from, batch), reply, false, bump);
            return Flow::Done;
        }
        self.read_clocks();
        let run_as = batch.work.script().and_then(|script| script.run_as.take());
        let call = Call::new(Caller::Batch(from, batch), (command, args), entry.db, entry.proto);
        self.run_script(Call { run_as, slot_access: entry.slot_access, shards, ..call }, Some(entry.slot), bump)
    }

    /// Runs a client's script. Completes it unless it suspends, which `finish_script` does later.
    #[inline(always)]
    fn run_script(&mut self, call: Call<'_>, slot: Option<Slot>, bump: &Bump) -> Flow {
        let (line, is_debugged, began_ns) = ((call.command, call.args), call.debugging.is_some(), self.now.mono_ns);
        let (mut caller, reply, failed) = match self.begin_script(call) {
            Ok(Some(ended)) => (ended.job.caller, ended.reply, ended.failed),
            Ok(None) => return Flow::Wait,
            Err((caller, error)) => {
                let debug_output = if is_debugged { debugger::no_session() } else { Vec::new() };
                (caller, [debug_output, self.stats.error_reply(&error)].concat(), true)
            }
        };
        self.complete_script(&mut caller, line, slot, began_ns, (reply.len(), failed));
        self.answer_script(caller, reply, is_debugged, bump);
        Flow::Done
    }

    /// Counts, profiles and logs a script that has ended. Its time includes that of its commands.
    #[inline(always)]
    fn complete_script(
        &mut self,
        caller: &mut Caller,
        line: CommandLine<'_>,
        slot: Option<Slot>,
        began_ns: u64,
        (reply_bytes, failed): (usize, bool),
    ) {
        self.read_clocks();
        let elapsed = self.now.mono_ns.saturating_sub(began_ns);
        self.stats.count(line.0.id(), 1, elapsed, failed);
        if self.stats.is_notable(reply_bytes) {
            self.stats.note_cost(line.0, line.1, began_ns, reply_bytes);
        }
        if self.options.cores > 1 {
            self.stats.sampler.spend(elapsed, || slot);
        }
        let microseconds = Some(elapsed / 1000);
        if let Some(script) = caller.forwarded() {
            script.result.microseconds = microseconds;
        } else if let Some(client) = caller.client() {
            let issuer = Issuer::Client(self.clients.get(client));
            self.stats.complete(issuer, line, Measures::new(microseconds, reply_bytes), self.now);
        }
    }

    /// Sends a script's reply to its caller.
    #[inline(always)]
    fn answer_script(&mut self, caller: Caller, reply: Vec<u8>, is_debugged: bool, bump: &Bump) {
        let is_long = reply.len() > chunk_size();
        match caller {
            Caller::Client(reference) if let Some(client) = self.clients.get_mut(reference) => {
                if is_long {
                    self.output.replies.append_reply(client, reply.into());
                } else {
                    self.reply(reference.index).raw(&reply);
                    self.scripts.runtime.engine().recycle(reply);
                }
                if is_debugged {
                    self.close_after_reply(reference.index);
                }
            }
            Caller::Batch(from, mut batch) => {
                // The commands that it has unblocked belong to its position in the round.
                self.serve_ready(bump);
                self.cross_core.script_reply_bytes += reply.len();
                match batch.work.script() {
                    Some(script) if is_long => script.result.long_reply = Some(Box::new(reply.into())),
                    _ => batch.replies.extend(reply),
                }
                batch.ends.push(batch.replies.len());
                self.send_back(from, batch);
            }
            Caller::Client(_) | Caller::Primary => {}
        }
    }

    /// Logs the command that the running script has just called, if it was slow or has a large reply.
    #[inline]
    pub(crate) fn log_call(&mut self, command: u16, microseconds: u64, reply_bytes: usize) {
        if self.stats.is_logged(Measures::new(Some(microseconds), reply_bytes))
            && let Some((client, call)) = self.scripts.note_call(command, microseconds, reply_bytes)
        {
            self.completion().complete_call(client, &call);
        }
    }

    /// Starts a script. Returns its result, or `None` if it suspends.
    pub(crate) fn begin_script(&mut self, call: Call<'_>) -> Result<Option<Ended>, (Caller, Error)> {
        // Never evict a replicated script from the script cache, because a primary or an AOF cannot resend it after NOSCRIPT.
        let pin = self.replication.applying;
        let prepared = match self.scripts.runtime.prepare((call.command, call.args), &self.settings, pin) {
            Ok(prepared) => prepared,
            Err(error) => return Err((call.caller, error)),
        };
        let Prepared { function, flags, name, keys, argv, read_only, is_function } = prepared;
        let client_in_exec = matches!(&call.caller, Caller::Client(client) if self.transacting(client.index));
        let in_transaction = client_in_exec || self.replication.applying && self.replication.log.is_in_unit();
        let (origin, tracks) = call.caller.origin(&self.clients, self.core(), self.scripts.begun);
        let write_checks = self.write_checks_for(&call, client_in_exec);
        if !self.replication.applying
            && let Err(error) = self.role.admit_script(flags, read_only, &write_checks)
        {
            return Err((call.caller, error));
        }
        // `now` is current, because the clock was read after the previous command.
        let began_ns = self.now.mono_ns;
        let read_only = read_only || !flags.any(Flags::COMPATIBLE) && flags.any(Flags::NO_WRITES);
        let (slot, is_cluster) = (only_slot(keys), self.settings.cluster_enabled);
        let is_confined = call.caller.is_confined(&self.clients, &self.settings)
            && !flags.any(Flags::ALLOW_CROSS_SLOT)
            && (is_cluster || slot.is_some());
        let held = call.shards_held(&self.clients) | 1 << self.core().0;
        let holds = |key: &[u8]| held & 1 << self.routes.owners().of(Slot::of_key(key)).0 != 0;
        let reach = match self.options.cores > 1 && !self.replication.applying && !is_confined {
            true => self.scripts.initial_reach((call.command, call.args), name.bytes(), keys, &self.settings, holds),
            false => Reach::Known,
        };
        let (declares_keys, began_ms) = (!keys.is_empty(), time_for(self, &call, in_transaction));
        let mut job = Job {
            held,
            stores: Default::default(),
            caller: call.caller,
            cores: call.shards.cores,
            pass: call.shards.pass.unwrap_or_else(|| self.cross_core.gate.enter()),
            locked: false,
            db: call.db,
            proto: call.proto,
            slot_access: call.slot_access,
            run_as: call.run_as,
            script: Running { name, is_function, read_only, flags, is_confined, declares_keys, in_transaction },
            progress: Progress { reach, _no_rounds: call.shards.no_rounds, ..Progress::default() },
            origin,
            tracks,
            slot,
            command: call.command.id(),
            began_ns,
            began_ms,
            args: Vec::new(),
            unit: (!in_transaction).then(Unit::default),
            write_checks,
            session: call.debugging.map(Session::new),
        };
        adopt_senders_proof(&mut job, &self.scripts.runtime, is_cluster);
        let engine = self.scripts.runtime.engine();
        if job.session.is_some() {
            let threshold = self.settings.busy_reply_threshold;
            let limit = if threshold > 0 { threshold } else { limits::DEBUGGER_LIMIT_MS };
            if let Err(error) = engine.begin_debugging(call.args[1], limit) {
                return Err((job.caller, Error::new(format!("ERR {error}"))));
            }
            log::warn!("Lua debugging session started");
        }
        if self.replication.applying {
            engine.begin_replay();
        }
        self.scripts.begun = self.scripts.begun.wrapping_add(1);
        let slice_ends =
            if self.replication.applying { u64::MAX } else { began_ns + Threshold::ScriptSliceNs.get() as u64 };
        let invocation = Invocation { function, is_function, keys, args: argv, proto: job.proto, slice_ends };
        let step = self.scripts.runtime.start(invocation, &mut job, self.options.cores);
        self.scripts.job = Some(Box::new(job));
        let ended = self.run_until_suspended(step);
        if ended.is_none() {
            self.scripts.job_mut().args = owned(call.args);
        }
        Ok(ended)
    }

    /// Returns the conditions that reject a script's writes. A transaction uses those captured at EXEC.
    fn write_checks_for(&mut self, call: &Call<'_>, client_in_exec: bool) -> WriteChecks {
        let is_oom = match &call.caller {
            Caller::Primary => return WriteChecks::default(),
            Caller::Client(client) if client_in_exec => {
                let transaction = self.clients[client.index].session.multi.as_ref();
                return transaction.map(|transaction| transaction.write_checks.clone()).unwrap_or_default();
            }
            _ if call.shards.cores.is_empty() => self.is_oom(flag::DENYOOM, &[self.core()]),
            _ => self.is_oom(flag::DENYOOM, &call.shards.cores),
        };
        self.role.write_checks(is_oom)
    }

    /// Drives the script until it finishes or suspends.
    fn run_until_suspended(&mut self, mut step: Step) -> Option<Ended> {
        if let Some(unit) = self.scripts.job_mut().unit.take() {
            self.replication.log.resume(unit);
        }
        let outcome = loop {
            step = match step {
                Step::Done(outcome) => break outcome,
                Step::Slice => return self.suspend(),
                Step::Stop if let Some((client, output)) = self.scripts.stop_in_debugger(&self.clients) => {
                    self.reply(client).raw(&output);
                    return self.suspend();
                }
                Step::Stop => {
                    self.scripts.runtime.engine().go_on((self.options.clock)() + Threshold::ScriptSliceNs.get() as u64)
                }
                Step::Check | Step::Call => {
                    let reply =
                        if matches!(step, Step::Call) { self.call_from_script() } else { Some(self.check_call()) };
                    let Some(mut reply) = reply else { return self.suspend() };
                    if self.replication.applying {
                        verbatim::sort_unordered(self.scripts.runtime.engine(), &mut reply);
                    }
                    self.scripts.runtime.engine().reply(reply)
                }
            };
        };
        let mut job = self.scripts.job.take().expect("a script is running");
        job.progress.permit = None;
        if job.progress.left_slot && !job.progress.restarts {
            self.stats.counters.scripts_left_slot += 1;
            self.scripts.confinement.log_left_slot(&job);
        }
        let debug_output = self.scripts.end_session(&mut job, &mut self.stores, self.options.hasher, self.now.unix_ms);
        if self.scripts.confinement.classify(&job, &self.scripts.runtime) {
            self.outbox.broadcast(|| Notice::ScriptReach(job.name().into(), true));
        }
        if !job.script.in_transaction {
            let unit = self.replication.log.suspend();
            self.messenger().end_unit(unit, job.origin);
        }
        self.clients.remove_script_client();
        let (reply, failed) =
            if job.progress.restarts { (Vec::new(), false) } else { script_reply(&mut self.stats, &job, outcome) };
        let reply = if debug_output.is_empty() { reply } else { [debug_output, reply].concat() };
        Some(Ended { job, reply, failed })
    }

    /// Suspends the script with its shards locked.
    fn suspend(&mut self) -> Option<Ended> {
        RarePath::ScriptSuspended.reached();
        let job = self.scripts.job_mut();
        job.unit = Some(self.replication.log.suspend());
        if !self.cross_core.lock.is_locked() {
            job.locked = true;
            self.lock_own_shard(Holder::Script);
        }
        self.scripts.job_mut().withdraw(&mut self.stores);
        None
    }

    /// Gives the running script another slice of time.
    pub(crate) fn continue_script(&mut self, bump: &Bump) {
        if std::mem::take(&mut self.scripts.job_mut().progress.is_aborting_call) {
            return self.answer_call(restart_reply(), bump);
        }
        if self.scripts.job().progress.permit_waits > 0 {
            return self.resume_script(Step::Call, bump);
        }
        self.check_busy_script(bump);
        let step = self.scripts.runtime.engine().go_on((self.options.clock)() + Threshold::ScriptSliceNs.get() as u64);
        self.resume_script(step, bump);
    }

    /// Completes a script that was suspended.
    pub(crate) fn finish_script(&mut self, ended: Ended, bump: &Bump) {
        let Ended { mut job, reply, failed } = ended;
        if self.stores.restore(&mut job.stores) {
            self.sync_store();
        }
        self.answer_early_kills();
        if !job.progress.restarts {
            let line = (self.registry.by_id(job.command), &borrowed(&job.args)[..]);
            let slot = line.0.first_key(line.1).map(|index| Slot::of_key(line.1[index]));
            self.complete_script(&mut job.caller, line, slot, job.began_ns, (reply.len(), failed));
        }
        self.unlock_shards(&job.cores);
        if job.locked {
            self.unlock();
        }
        if !job.script.in_transaction {
            self.apply_deferred_changes();
        }
        self.serve_ready(bump);
        if job.progress.restarts {
            if let Some(script) = job.caller.forwarded() {
                script.run_as = job.run_as.take();
            }
            let no_rounds = job.progress.awaits_rounds.map(Arc::new);
            let awaits_rounds = no_rounds.is_some();
            let purpose = match job.caller {
                Caller::Client(client) => Purpose::Script(client, job.args, no_rounds),
                Caller::Batch(from, batch) => Purpose::ScriptBatch(from, batch, no_rounds),
                Caller::Primary => return,
            };
            if awaits_rounds {
                let request = self.cross_core.requests.start(vec![self.core()], (purpose, job.pass));
                self.scripts.behind_rounds.push(request);
            } else {
                self.request_shards(self.options.all_cores(), (purpose, job.pass), bump);
            }
            return;
        }
        let client = job.caller.client().filter(|client| self.clients.get(*client).is_some());
        self.answer_script(job.caller, reply, job.session.is_some(), bump);
        if let Some(client) = client {
            self.resume_client(client.index, bump);
        }
    }

    /// Resumes the script after an asynchronous command.
    pub(crate) fn script_answered(&mut self, bump: &Bump) {
        let Some(command) = self.scripts.job.as_mut().and_then(|job| job.progress.awaits.take()) else { return };
        // Check `busy-reply-threshold` here too. The usual check follows the end of a time slice, which a script never reaches if
        // it keeps suspending to query other cores.
        self.check_busy_script(bump);
        let reply = take_reply(&mut self.clients[SCRIPT_CLIENT], command);
        self.answer_call(reply, bump);
    }

    /// Resumes a suspended script with the reply to its call.
    pub(crate) fn answer_call(&mut self, reply: Vec<u8>, bump: &Bump) {
        let step = self.scripts.runtime.engine().reply(reply);
        self.resume_script(step, bump);
    }

    pub(crate) fn resume_script(&mut self, step: Step, bump: &Bump) {
        self.restore_stores(SCRIPT_CLIENT);
        if let Job { caller: Caller::Batch(_, batch), cores, .. } = self.scripts.job()
            && cores.is_empty()
        {
            self.set_position(
                batch.envelope.place_of(&batch.commands[0]),
                batch.envelope.position_of(&batch.commands[0]),
            );
        }
        if let Some(ended) = self.run_until_suspended(step) {
            self.end_suspended_script(ended, bump);
        }
        self.set_position(None, None);
    }

    fn end_suspended_script(&mut self, ended: Ended, bump: &Bump) {
        if ended.job.script.in_transaction {
            let unit = self.replication.log.suspend();
            match ended.job.caller.client() {
                Some(client) => self.clients[client.index].transaction().unit = unit,
                None => self.messenger().end_unit(unit, ended.job.origin),
            }
        }
        if ended.job.progress.busy { self.busy_script_done(ended, bump) } else { self.finish_script(ended, bump) }
    }
}

/// Returns the time that all commands of a script see. Replicated commands run at time 0, so that nothing expires.
fn time_for(plane: &mut Plane, call: &Call<'_>, in_transaction: bool) -> u64 {
    match plane.replication.applying {
        true => 0,
        false if in_transaction => plane.now.unix_ms,
        false if !call.shards.cores.is_empty() => plane.lock_time(&call.shards.cores),
        false => plane.key_time(),
    }
}

/// Encodes a script's result and updates the error statistics. Also returns whether the result is an error.
fn script_reply(stats: &mut Stats, job: &Job, outcome: engine::Outcome) -> (Vec<u8>, bool) {
    let (text, position, counted) = match outcome {
        engine::Outcome::Reply(reply) => {
            // A replayed script that chooses to return an error has still had its full effect.
            let failed = reply.first() == Some(&b'-') && !matches!(job.caller, Caller::Primary);
            if let (true, Some(text)) = (failed, reply.strip_prefix(b"-")) {
                stats.errors.replied(text);
            }
            return (reply, failed);
        }
        engine::Outcome::Error { text, position, counted } => (text, position, counted),
    };
    let place =
        position.map(|(source, line)| format!(" script: {}, on {source}:{line}.", String::from_utf8_lossy(job.name())));
    if !counted {
        stats.errors.replied(&text);
    }
    let text = [&*text, place.unwrap_or_default().as_bytes()].concat();
    let mut reply = Vec::new();
    Reply::new(&mut reply, job.proto).error(&Error::Bytes(text));
    (reply, true)
}
