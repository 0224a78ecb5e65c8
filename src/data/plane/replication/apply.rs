//! Applies the replication stream, which other threads have parsed and routed.
//!
//! Commands run in stream order and without a client. Their lookups use a time of 0, so no key expires until the primary deletes
//! it. Relative TTLs, which Redis sent until 6.2, count from the real time. A transaction remains one atomic unit in this
//! node's log.

use crate::Now;
use crate::Plane;
use crate::catalogue::Edit;
use crate::commands::{function, slots};
use crate::completion::{Issuer, Measures};
use crate::executor::{self, Modes, Path};
use crate::holds::Reason;
use crate::message::push::{RoundId, RoundPosition, Source};
use crate::message::query::{BusCommand, Query};
use crate::message::replication::ApplyBatch;
use crate::message::{Message, Notice, ThreadId};
use crate::request::{Command, Outcome, Request, Run, owned};
use crate::role::Role;
use crate::scripts::job::{Call, Caller, Ended};
use crate::scripts::runtime::Attempt;
use crate::stats::Stats;
use crate::write_log::Unit;
use bumpalo::Bump;
use coreslot_base::ids::{Db, QueryId};
use coreslot_base::notify::Class;
use coreslot_base::user_data;
use coreslot_command::foreign::{self, Foreign};
use coreslot_command::keyspace;
use coreslot_command::spec::flag;
use coreslot_contract::log::{AppliedStep, Joint, Place};
use coreslot_contract::publications::Published;
use coreslot_contract::replica_info::FOR_SLOTS;
use coreslot_resp::parse::{self, Args, Limits, ParseState};
use coreslot_resp::{Error, Proto};
use coreslot_storage::rdb::shown;

/// The number of commands whose keys are prefetched together.
const PREFETCH_COMMANDS: usize = 16;

/// The initial size of the bump allocator that holds the requests of one group of `PREFETCH_COMMANDS` commands.
const ARENA_BYTES: usize = 16 * 1024;

fn joint_of(step: &AppliedStep, offset: usize) -> Joint {
    if step.in_transaction { Joint::Transaction(offset as u64) } else { Joint::Command(offset as u64) }
}

/// Shows a command to monitors, and to the log of large requests. A split command is shown whole, at its first step.
#[cold]
fn show(plane: &mut Plane, batch: &ApplyBatch, db: Db, request: &Request<'_>, step: Option<&AppliedStep>) {
    let args = match step.map(|step| step.command) {
        None => request.args,
        Some(Some(start)) => &command_at(batch, start),
        Some(None) => return,
    };
    let state = plane.role.state();
    let (Some(primary), Some(command), false) = (&state.primary, request.command, state.disk.loading) else { return };
    // Unless one core holds all shards, every core applies a replicated PUBLISH, so record it only on core 0.
    let is_copy =
        command.spec.full_name().ends_with("publish") && !plane.cross_core.lock.is_locked() && plane.core().0 != 0;
    if plane.push.monitors.is_on() && !is_copy && !command.spec.is(flag::SKIP_MONITOR | flag::ADMIN) {
        plane.push.monitors.record((plane.options.wall_clock)(), db, primary, (command, args));
        plane.push.monitors.keep();
    }
    plane.stats.complete(Issuer::Primary(primary), (command, args), Measures::of_request(args), plane.now);
}

/// Logs a command from the primary, if it was slow.
fn log_applied<'a>(
    (stats, role, now): (&mut Stats, &Role, Now),
    command: &Command,
    args: impl FnOnce() -> Vec<&'a [u8]>,
    microseconds: u64,
) {
    let (state, measures) = (role.state(), Measures::new(Some(microseconds), 0));
    if stats.is_logged(measures)
        && !state.disk.loading
        && let Some(primary) = &state.primary
    {
        stats.complete(Issuer::Primary(primary), (command, &args()), measures, now);
    }
}

/// Returns the arguments of the command at an offset of the batch's frame.
fn command_at(batch: &ApplyBatch, start: usize) -> Vec<&[u8]> {
    let text = &batch.stream[start..];
    let mut spans = Args::new();
    _ = parse::parse(text, &mut ParseState::default(), &Limits::primary(), &mut spans);
    spans.iter().map(|span| span.of(text)).collect()
}

/// A split command whose first step runs on this core. It is counted with the time of this core's steps.
struct SplitCommand {
    command: &'static Command,
    start: usize,
    began_ns: u64,
}

impl Plane {
    /// Executes a batch of commands from the stream, and sends the batch back to `from` to report that it was applied.
    pub(crate) fn apply(&mut self, from: ThreadId, mut batch: Box<ApplyBatch>) {
        let is_import = batch.window & FOR_SLOTS != 0;
        if is_import && (self.holds.has(Reason::ClientPause) || !self.replication.paused_applies.is_empty()) {
            // Only slot imports are paused here. A primary's stream is paused on the bus core. The commit log waits for every
            // core's share of a round, but must not wait for CLIENT PAUSE to end, so mark this batch's share as complete right
            // away.
            batch.share.take().into_iter().for_each(|share| self.replication.log.end_share(share));
            self.replication.paused_applies.push((from, batch));
            return;
        }
        if self.must_stall() {
            self.cross_core.stall(from, Message::Apply(batch));
            return;
        }
        self.replication.importing = is_import;
        if self.replication.importing && self.is_oom(flag::DENYOOM, &[self.core()]) {
            let notice = Notice::CannotApply(batch.window, Box::default(), Box::new(Error::OutOfMemory));
            self.outbox.notify(ThreadId::BUS, notice);
        }
        batch.share.iter().for_each(|share| self.replication.log.begin_share(share.clone(), self.cross_core.stamp));
        if is_import && self.role.state().replica {
            // The node was demoted during the import. Only its primary may change its data now.
            self.outbox
                .notify(ThreadId::BUS, Notice::CannotApply(batch.window, Box::default(), Box::new(Error::ReadOnly)));
        } else {
            self.apply_in_round(&batch);
        }
        batch.share.take().into_iter().for_each(|share| self.replication.log.end_share(share));
        self.replication.importing = false;
        self.outbox.send(from, Message::Applied(batch));
    }

    /// Executes a batch so that subscribers get the keyspace events of all cores in the order of the stream.
    fn apply_in_round(&mut self, batch: &ApplyBatch) {
        if self.options.cores > 1 {
            self.push.invalidations.fences.begin_write();
        }
        let round = RoundId::of_window(batch.window);
        let has_events =
            self.settings.notify != Class::default() && self.options.cores > 1 && !self.replication.importing;
        self.push.publisher.set_position(has_events.then_some(RoundPosition {
            stamp: self.cross_core.stamp,
            round,
            order: 0,
        }));
        self.apply_here(batch);
        self.push.publisher.set_position(None);
        if self.push.publisher.take_listeners(round).is_some_and(|listeners| listeners.cores != 0) {
            self.outbox.notify(ThreadId::BUS, Notice::RoundEnded(round));
        }
    }

    /// Executes the slot import batches that CLIENT PAUSE delayed, if the pause has ended.
    pub(crate) fn apply_after_pause(&mut self) {
        if !self.holds.has(Reason::ClientPause) {
            for (from, batch) in std::mem::take(&mut self.replication.paused_applies) {
                self.apply(from, batch);
            }
        }
    }

    /// Executes a batch on the stores that this core holds.
    pub(crate) fn apply_here(&mut self, batch: &ApplyBatch) {
        for (_, store) in self.stores.iter_mut() {
            store.clock.at_zero = self.now.unix_ms;
        }
        self.replication.applying = true;
        self.effects.from_valkey = batch.from_valkey;
        self.effects.from_aof = self.role.state().disk.loading;
        self.stats.end_group(&mut self.now);
        self.apply_commands(batch);
        self.replication.log.set_place(None);
        self.replication.log.set_joint(None);
        self.replication.applying = false;
    }

    /// Orders the next command by its `offset` in the stream, because windows that arrive together have the same stamp.
    #[inline]
    fn set_offset(&mut self, window: u64, offset: usize, step: Option<&AppliedStep>) {
        self.push.publisher.set_order(offset as u32);
        if self.replication.log.is_on() {
            let order = window << 32 | step.map_or(offset, |step| step.unit) as u64;
            self.replication.log.set_place(Some(Place { stamp: self.cross_core.stamp, order }));
            self.replication.log.set_joint(step.map(|step| joint_of(step, offset)));
        }
    }

    fn apply_commands(&mut self, batch: &ApplyBatch) {
        let (mut spans, mut number, mut first) = (batch.spans.as_slice(), 0, 0);
        let mut steps = batch.steps.iter().peekable();
        let mut split = None;
        let mut transactions = 0;
        let mut arena = Bump::with_capacity(ARENA_BYTES);
        for commands in batch.commands.chunks(PREFETCH_COMMANDS) {
            arena.reset();
            let bump = &arena;
            let requests = bump.alloc_slice_fill_iter(commands.iter().map(|(_, count, _)| {
                let (args, rest) = spans.split_at(*count);
                spans = rest;
                let args: &[&[u8]] = bump.alloc_slice_fill_iter(args.iter().map(|span| span.of(&batch.stream)));
                self.request(self.registry.find_logged(args), args, bump)
            }));
            let db = commands[0].0;
            if requests.len() > 1 && !self.cross_core.lock.is_locked() && db.index() < self.settings.databases {
                self.prefetch(db, requests);
            }
            let mut timed = 0;
            for (index, (request, (db, _, follows))) in requests.iter().zip(commands).enumerate() {
                let step = steps.next_if(|step| step.index == number);
                first += request.args.len();
                self.set_offset(batch.window, batch.spans[first - 1].start, step);
                number += 1;
                let unit_continues = batch.commands.get(number).is_some_and(|(.., follows)| *follows);
                if unit_continues && !follows {
                    self.replication.log.resume(Unit::default());
                }
                let begins_split = step.is_some_and(|step| step.in_transaction && step.command == Some(step.unit));
                transactions += usize::from(unit_continues && !follows || begins_split);
                let is_timed_separately = !request.is_keyed() && !request.is_quick();
                if is_timed_separately {
                    self.count(None, &requests[timed..index]);
                    timed = index;
                }
                if self.push.monitors.is_on() || batch.stream.len() >= self.settings.large_requests.from {
                    show(self, batch, *db, request, step);
                }
                let separable =
                    request.command.filter(|it| step.is_some() && it.spec.separable(request.args.len()).is_some());
                if let Some((command, start)) = separable.zip(step.and_then(|step| step.command)) {
                    split = Some(SplitCommand { command, start, began_ns: (self.options.clock)() });
                }
                self.apply_or_report(batch.window, *db, request, separable.is_some());
                let continues =
                    |next: &&AppliedStep| next.command.is_none() && step.is_some_and(|it| it.unit == next.unit);
                if let Some(split) = split.take_if(|_| !steps.peek().is_some_and(continues)) {
                    self.count_split(batch, &split);
                }
                if is_timed_separately {
                    if let Some((elapsed, command)) = self.count(None, &requests[timed..=index]).zip(request.command) {
                        log_applied(
                            (&mut self.stats, &self.role, self.now),
                            command,
                            || request.args.to_vec(),
                            elapsed / 1000,
                        );
                    }
                    timed = index + 1;
                }
                if !unit_continues && step.is_none_or(|step| steps.peek().is_none_or(|next| next.unit != step.unit)) {
                    self.replication.log.end_unit();
                    self.serve_between_units(bump);
                }
            }
            self.count(None, &requests[timed..]);
        }
        self.count_transactions(transactions);
    }

    /// Counts MULTI and EXEC, which the router has removed.
    fn count_transactions(&mut self, count: usize) {
        for name in [&b"multi"[..], b"exec"].into_iter().filter(|_| count > 0) {
            self.registry
                .find_original(&[name])
                .into_iter()
                .for_each(|command| self.stats.count(command.id(), count, 0, false));
        }
    }

    fn count_split(&mut self, batch: &ApplyBatch, split: &SplitCommand) {
        let elapsed = (self.options.clock)().saturating_sub(split.began_ns);
        self.stats.count(split.command.id(), 1, elapsed, false);
        log_applied(
            (&mut self.stats, &self.role, self.now),
            split.command,
            || command_at(batch, split.start),
            elapsed / 1000,
        );
    }

    /// Serves the clients that are blocked in a read, such as XREAD, after each command or transaction. If they were served only
    /// after the batch, they could miss an entry that a later command removes.
    fn serve_between_units(&mut self, bump: &Bump) {
        if !self.replication.importing && self.stores.iter_mut().any(|(_, store)| store.has_ready()) {
            let held: Vec<_> = self.stores.iter_mut().map(|(core, _)| core).collect();
            self.replication.applying = false;
            self.serve_held(&held, bump);
            self.replication.applying = true;
        }
    }

    /// Executes a command, reporting any failure to the bus core.
    fn apply_or_report(&mut self, window: u64, db: Db, request: &Request<'_>, is_step: bool) {
        let result = self.apply_command(db, request, is_step);
        if !request.is_keyed() {
            request.outcome.set(if result.is_ok() { Outcome::Done } else { Outcome::Failed });
        }
        if let Err(error) = result {
            let name = shown(request.args[0]);
            let key =
                request.key.map(|key| format!(" on key '{}'", user_data::show(shown(key.bytes)))).unwrap_or_default();
            let source = if self.replication.importing {
                "a slot migration"
            } else if self.role.state().disk.loading {
                "the AOF"
            } else {
                "the primary"
            };
            log::warn!(
                "== CRITICAL == Cannot apply '{name}'{key} in DB {} from {source}: {}",
                db.0,
                user_data::show(&error)
            );
            self.outbox.notify(ThreadId::BUS, Notice::CannotApply(window, name.into(), Box::new(error)));
        }
    }

    fn apply_command(&mut self, db: Db, request: &Request<'_>, is_step: bool) -> Result<(), Error> {
        let args = request.args;
        match request.command {
            _ if db.index() >= self.settings.databases => Err(Error::NoSuchDatabase),
            Some(command) if !command.spec.arity_fits(args.len()) => Err(Error::Arity(command.spec.full_name().into())),
            Some(command) => match &command.run {
                Run::Keyed(_) => self.apply_keyed(db, request, is_step),
                Run::Session(_) | Run::Node(_) => self.apply_to_node(db, args, command),
                Run::Script => self.apply_script(db, args, command),
            },
            None => match Foreign::of(args[0]) {
                Some(_) if self.settings.rdb_skip_unsupported_keys => {
                    self.outbox.notify(ThreadId::BUS, Notice::SkippedWrite(shown(args[0]).into()));
                    Ok(())
                }
                Some(_) => Err(Error::new(format!("ERR unknown command{}", foreign::explain(args)))),
                None => Err(self.registry.refusal(args)),
            },
        }
    }

    fn apply_keyed(&mut self, db: Db, request: &Request<'_>, is_step: bool) -> Result<(), Error> {
        let mut reply = std::mem::take(&mut self.output.unwanted);
        reply.clear();
        let call = executor::Call {
            command: request.admitted(),
            args: request.args,
            key: request.key.as_ref(),
            db,
            now: 0,
            proto: Proto::Resp2,
            client: None,
            path: Path::Stream { is_step, is_import: self.replication.importing },
            modes: Modes::default(),
            bump: request.bump,
        };
        let executed = self.execute_into(&call, &mut reply);
        self.output.unwanted = reply;
        if let Some(cost) = executed.cost {
            log_applied(
                (&mut self.stats, &self.role, self.now),
                call.command,
                || request.args.to_vec(),
                cost.microseconds,
            );
        }
        executed.error.map_or(Ok(()), |error| Err(*error))
    }

    /// Runs a script that an older server has replicated or logged verbatim, instead of as its effects. The script never yields,
    /// because it must finish before the next command. The caller must hold all shard locks.
    fn apply_script(&mut self, db: Db, args: &[&[u8]], command: &'static Command) -> Result<(), Error> {
        let call = Call::new(Caller::Primary, (command, args), db, Proto::Resp2);
        match self.begin_script(call) {
            Ok(Some(Ended { reply, failed: true, .. })) => Err(Error::Bytes(reply.trim_ascii_end()[1..].to_vec())),
            Ok(_) => Ok(()),
            Err((_, error)) => Err(error),
        }
    }

    /// Runs FLUSHALL without a client. The caller must hold all shard locks.
    pub(super) fn apply_flushall(&mut self) {
        self.flush_stores(None);
        if self.settings.has_save_points && !self.role.state().disk.loading {
            self.reset_change_count(None);
        }
    }

    /// Executes a node-wide command and logs it verbatim. The caller holds all shards, which orders the command against every
    /// core's writes. PUBLISH is an exception: it is not logged, and it may also run without the shard locks, in which case every
    /// core executes it for its own subscribers. SCRIPT LOAD needs no locks either.
    fn apply_to_node(&mut self, db: Db, args: &[&[u8]], command: &Command) -> Result<(), Error> {
        match command.spec.full_name() {
            name @ ("publish" | "spublish") => {
                let (channel, message, sharded) = (args[1], args[2], name == "spublish");
                if self.cross_core.lock.is_locked() {
                    // With all shards locked, only this core executes the command, so it publishes to every core.
                    self.messenger().publish(Source::default(), Published { sharded, channel, message });
                } else {
                    self.messenger().publish_on_core(Published { sharded, channel, message });
                }
                return Ok(());
            }
            "flushall" => self.apply_flushall(),
            "trimslots" | "cluster|flushslot" => {
                let slots = slots::slots_to_empty(command, args)?;
                self.options.all_cores().into_iter().for_each(|core| self.drop_slots(core, &slots));
                return Ok(());
            }
            // The query precedes the batch's completion, so the control plane knows every step that this node has acknowledged.
            "cluster|setslot" | "cluster|syncslots" => {
                let query = Query::Command(Box::new(BusCommand::replicated(owned(args))));
                self.outbox.send(ThreadId::BUS, Message::Ask(QueryId::UNANSWERED, query));
                return Ok(());
            }
            // Redis propagated these until 6.2. They are not logged, because this node logs the effects of scripts.
            "script|load" => return self.scripts.runtime.load(args[2], &self.settings).map(drop),
            "script|flush" => {
                self.scripts.runtime.known.texts().flush();
                self.scripts.flush();
                return Ok(());
            }
            "flushdb" => self.flush_stores(Some(db)),
            "swapdb" => {
                let (first, second) = keyspace::parse_databases(args[1], args[2], &self.settings)?;
                self.swap_databases(first, second);
            }
            name if name.starts_with("function|") => {
                self.edit_catalogue(Edit::Libraries(function::change_of(args)?, Attempt::Replay))?;
                self.stats.counters.changed += 1;
            }
            _ if command.spec.group() == "search" && command.spec.is(flag::WRITE) => {
                return match self.change_indexes(None, (command, args)) {
                    // The index needs a feature that is not supported, or was skipped for that reason.
                    Err(_) if self.settings.rdb_skip_unsupported_keys => {
                        self.outbox.notify(ThreadId::BUS, Notice::SkippedWrite(shown(args[0]).into()));
                        Ok(())
                    }
                    result => result,
                };
            }
            _ => return Err(Error::new("ERR it is not a command for replicas")),
        }
        self.replication.log.command_if_on(db, args);
        Ok(())
    }
}
