//! Divides a command or transaction into parts, and sends them.

use crate::Plane;
use crate::message::hop::{HopCommand, Work};
use crate::message::part::{Extras, Part, Step, Watch};
use crate::request::{Command, Flow, Outcome, Request, Run, StallReason};
use bumpalo::Bump;
use bumpalo::collections::Vec as BumpVec;
use coreslot_base::ids::{ClientSlot, CoreId};
use coreslot_base::limits::MAX_CORES;
use coreslot_base::simulation::{RarePath, Threshold};
use coreslot_command::spec::{Combine, flag};
use coreslot_mesh::shared_stats::{Counts, Verdict};
use coreslot_resp::parse::Span;
use coreslot_slot::Slot;

/// Larger work takes shard locks, which need no copy of each step.
const MAX_STEPS: usize = 1 << 16;
const MAX_SUFFIX_BYTES: usize = 1 << 20;

/// The steps of a command or transaction that needs no shard locks.
pub(crate) struct Plan<'a> {
    steps: BumpVec<'a, (CoreId, Step, &'a [&'a [u8]])>,
    /// The bit set of their cores. Shifting a `u128` would take several times as many instructions.
    cores: [u64; 2],
    /// The index of each core's first step.
    firsts: BumpVec<'a, u32>,
    flags: u32,
    /// `None` for a transaction.
    combine: Option<Combine>,
}

impl<'a> Plan<'a> {
    /// Splits a separable command whose keys are on several cores. Returns `None` for any other, or if it needs shard locks.
    #[inline(never)]
    pub fn send_command(plane: &mut Plane, at: ClientSlot, request: &Request<'a>) -> Option<Flow> {
        let (command, args) = (request.admitted(), request.args);
        let layout = command.spec.separable(args.len())?;
        let (groups, suffix) = args[1..].split_at(args.len() - 1 - layout.suffix);
        let count = Some(groups.len() / layout.group).filter(|count| (2..=MAX_STEPS).contains(count))?;
        if suffix.iter().any(|arg| arg.len() * count > MAX_SUFFIX_BYTES) {
            return None;
        }
        let mut plan = Plan::new(count, Some(layout.combine), request.bump);
        for group in groups.chunks_exact(layout.group) {
            let own: &[&[u8]] = match (group, suffix) {
                ([key], []) => request.bump.alloc([args[0], key]),
                ([key, other], []) | ([key], [other]) => request.bump.alloc([args[0], key, other]),
                _ => request.bump.alloc_slice_copy(&[&args[..1], group, suffix].concat()),
            };
            plan.add(plane, command, own, 1)?;
        }
        (!plan.is_whole() && plan.is_allowed(plane, at)).then(|| plan.send(plane, at, request))
    }

    /// Sends the client's transaction to the owners of its keys. Returns `None` if EXEC has to handle it on this core.
    #[inline(never)]
    pub fn send_transaction(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Option<Flow> {
        let transaction =
            plane.clients[at].session.multi.as_mut().filter(|it| !it.broken && it.commands.len() <= MAX_STEPS)?;
        let queue = std::mem::take(&mut transaction.commands);
        let mut plan = Plan::new(queue.len(), None, request.bump);
        let fits = queue.iter().all(|(command, args)| {
            plan.add_queued(plane, at, command, request.bump.alloc_slice_fill_iter(args)).is_some()
        });
        plane.stores.arguments = queue.long_arguments();
        let flow = (fits && plan.suits_transaction(plane, at)).then(|| plan.send(plane, at, request));
        plane.stores.arguments = Default::default();
        drop(plan);
        if flow == Some(Flow::Done) {
            request.outcome.set(Outcome::Done);
            plane.end_transaction(at);
        } else {
            plane.clients[at].transaction().commands = queue;
        }
        flow
    }

    fn new(steps: usize, combine: Option<Combine>, bump: &'a Bump) -> Plan<'a> {
        let firsts = BumpVec::with_capacity_in(steps.min(MAX_CORES), bump);
        Plan { steps: BumpVec::with_capacity_in(steps, bump), cores: [0; 2], firsts, flags: 0, combine }
    }

    fn cores(&self) -> u128 {
        u128::from(self.cores[1]) << 64 | u128::from(self.cores[0])
    }

    fn is_whole(&self) -> bool {
        self.firsts.len() == 1
    }

    /// Returns the core for a key of `command`. Fails if its slot is not simply served, or it may wake a multi-core waiter.
    #[inline(always)]
    fn core_for(&self, plane: &Plane, command: &Command, slot: Slot) -> Option<CoreId> {
        let crosses_slots = plane.settings.cluster_enabled && self.steps.first().is_some_and(|it| it.1.slot != slot);
        let may_wake = command.spec.is(flag::WRITE) && plane.options.common.awaited.may_have(Some(slot));
        plane.routes.core(slot).filter(|_| !crosses_slots && !may_wake)
    }

    #[inline(always)]
    fn add(&mut self, plane: &Plane, command: &Command, args: &'a [&'a [u8]], key: usize) -> Option<CoreId> {
        let hashed = plane.options.hasher.key(args[key]);
        let core = self.core_for(plane, command, hashed.slot)?;
        let step = Step {
            index: self.steps.len() as u32,
            command: command.id(),
            argc: args.len() as u32,
            key: key as u32,
            slot: hashed.slot,
            hash: hashed.hash,
        };
        self.steps.push((core, step, args));
        self.flags |= command.spec.flags();
        let word = &mut self.cores[core.index() / 64];
        if *word >> (core.0 % 64) & 1 == 0 {
            *word |= 1 << (core.0 % 64);
            self.firsts.push(step.index);
        }
        Some(core)
    }

    /// Adds a command of a transaction, if it needs only one core and the client may still run it.
    fn add_queued(&mut self, plane: &Plane, at: ClientSlot, command: &Command, args: &'a [&'a [u8]]) -> Option<()> {
        let is_keyed =
            matches!(command.run, Run::Keyed(_)) && command.spec.has_keys() && !command.spec.reaches_any_key(args);
        let key = command.first_key(args).filter(|_| is_keyed)?;
        let core = self.add(plane, command, args, key)?;
        let is_there = |key: &&[u8]| self.core_for(plane, command, Slot::of_key(key)) == Some(core);
        let is_permitted = plane.access.permits(&plane.clients[at].session, command.spec, args);
        (is_permitted && (command.single_key > 0 || command.spec.keys_in(args).iter().all(is_there))).then_some(())
    }

    fn suits_transaction(&self, plane: &Plane, at: ClientSlot) -> bool {
        let (client, owners) = (&plane.clients[at], plane.routes.owners());
        let is_local = self.cores() == 0 || self.cores() == 1 << plane.core().0 && !client.must_hop(true);
        !is_local
            && client.session.watches.iter().all(|watch| self.cores() == 1 << owners.of(Slot::of_key(&watch.key)).0)
            && client.session.watches.iter().all(Watch::has_watcher)
            && !client.session.ends.is_proxied
            && !plane.push.monitors.is_on()
            && self.is_allowed(plane, at)
    }

    fn is_allowed(&self, plane: &Plane, at: ClientSlot) -> bool {
        let may_write = || !plane.role.state().replica && plane.splits.unready.get(0) == 0;
        !plane.is_import_source(at) && (!self.needs_verdict() || may_write())
    }

    fn needs_verdict(&self) -> bool {
        !self.is_whole() && self.flags & (flag::WRITE | flag::MAY_REPLICATE) != 0
    }

    fn send(&self, plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Flow {
        let (client, total, is_transaction) = (&mut plane.clients[at], self.steps.len() as u32, self.combine.is_none());
        if client.queue.len() >= Threshold::MaxOwedReplies.get() {
            return Flow::Retry(StallReason::Backlog);
        }
        let Some(order) = plane.cross_core.round.add_parts(client, self.cores(), total + 1) else {
            return Flow::Retry(StallReason::Drain);
        };
        RarePath::WriteSplit.reached_if(self.needs_verdict());
        client.hops.last = client.reserve_reply();
        client.hops.has_exec |= is_transaction;
        if client.session.tracking.is_some() {
            let keys =
                self.steps.iter().flat_map(|(_, step, args)| plane.registry.by_id(step.command).spec.keys_in(args));
            plane.push.invalidations.forwarded(client, Some(&Vec::from_iter(keys)));
        }
        let reply_limit = client.own_reply_limit(&plane.settings);
        let returns_steps = matches!(self.combine, None | Some(Combine::Values));
        let is_limited = reply_limit.unwrap_or(plane.overflow.limit()) < usize::MAX;
        let replied = (is_limited && returns_steps && !self.is_whole()).then(|| Counts::new(1));
        let (session, number) = (&mut client.session, client.hops.last);
        let verdict = self.needs_verdict().then(Verdict::default);
        let mut slot_access = if is_transaction { session.exec_slot_access() } else { Default::default() };
        slot_access.no_touch = session.library().no_touch;
        let gather = if self.is_whole() {
            0
        } else {
            plane.splits.gathers.start(request.args, &plane.stores.arguments, self.combine, self.steps.len())
        };
        for (core, step, _) in self.firsts.iter().map(|index| &self.steps[*index as usize]) {
            let batch = plane.outbox.batch_for(*core, plane.access.version(), &plane.cross_core.gate);
            let entry = HopCommand {
                client: client.reference,
                number,
                order,
                command: request.admitted().id(),
                db: session.db,
                argc: 0,
                slot: step.slot,
                hash: step.hash,
                key: 0,
                proto: session.proto,
                tracks: session.tracks_reads(),
                slot_access,
            };
            let extras = (is_transaction && !session.watches.is_empty() || reply_limit.is_some()).then(|| {
                let watches = if is_transaction { std::mem::take(&mut session.watches) } else { Default::default() };
                Box::new(Extras { watches, reply_limit, ..Extras::default() })
            });
            let (next, flags, verdict) = (batch.steps.list.len() as u32, self.flags, verdict.clone());
            let part = Part {
                steps: next..next,
                total,
                flags,
                is_transaction,
                returns_steps,
                replied: replied.clone(),
                verdict,
                gather,
                nanoseconds: 0,
                extras,
            };
            batch.push_work(entry, Work::Part(part), &[], &plane.stores.arguments);
            batch.envelope.flags |= self.flags;
            if !self.is_whole() && !std::mem::replace(&mut batch.envelope.shares_time, true) {
                plane.splits.clock.announce(*core);
            }
        }
        self.push_steps(plane);
        Flow::Done
    }

    /// Adds each step to the last part in its core's batch.
    #[inline(never)]
    fn push_steps(&self, plane: &mut Plane) {
        for (core, step, args) in &self.steps {
            let batch = plane.outbox.batch_for(*core, plane.access.version(), &plane.cross_core.gate);
            let entry = batch.commands.last_mut().expect("`send` has added it");
            let shares_name = entry.argc > 0 && self.combine.is_some();
            entry.argc += step.argc;
            let Some(Work::Part(part)) = batch.work.last_mut() else { unreachable!("`send` has added it") };
            part.steps.end += 1;
            batch.steps.list.push(*step);
            if let ([_, key, rest @ ..], true) = (args, shares_name) {
                let name = batch.arguments.spans[batch.arguments.spans.len() - args.len()];
                let start = batch.arguments.long.write(&mut batch.arguments.bytes, key, &plane.stores.arguments);
                batch.arguments.spans.extend([name, Span { start, len: key.len() }]);
                batch.arguments.extend(rest, &plane.stores.arguments);
            } else {
                batch.arguments.extend(args, &plane.stores.arguments);
            }
        }
    }
}
