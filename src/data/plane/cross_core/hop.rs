//! Hops: commands forwarded to another core of this node.
//!
//! Commands forwarded to the same core in one event-loop turn are sent as one batch, which comes back with the replies. Batches
//! and queues are FIFO, so a client's commands for one core run in order. See [`round`](super::round) for ordering across cores.

use super::delivery::are_replies_pending;
use super::split::PartRun;
use crate::Plane;
use crate::admission::Candidate;
use crate::client::PendingReply;
use crate::executor::{Call, Executed, Modes, Path};
use crate::message::hop::{HopBatch, HopCommand, Keyed, Notable, Work};
use crate::message::push::RoundPosition;
use crate::message::{Message, ThreadId};
use crate::request::slots_of;
use crate::request::{Flow, Request, StallReason};
use crate::scripts::job::LockedShards;
use crate::shard_lock::Holder;
use crate::shard_lock::Purpose;
use crate::wakeups;
use bumpalo::Bump;
use coreslot_base::ids::{ClientSlot, CoreId};
use coreslot_base::simulation::{RarePath, Threshold};
use coreslot_command::route::SlotAccess;
use coreslot_command::spec::flag;
use coreslot_contract::log::Place;
use coreslot_resp::parse::Span;
use coreslot_storage::origin::Origin;
use coreslot_storage::waiter::WaiterId;

/// `hop_simple` does not read the clock for input of up to this many bytes, because that would cost more than forwarding the
/// commands. The time spent forwarding is then charged to the next command.
const UNTIMED_INPUT: usize = 256;

impl Plane {
    /// Forwards a command to `core` by adding it to this turn's batch for that core. Completes the payload of `work`.
    pub(crate) fn hop(
        &mut self,
        at: ClientSlot,
        request: &Request<'_>,
        slot_access: SlotAccess,
        core: CoreId,
        mut work: Work,
    ) -> Flow {
        let command = request.admitted();
        let client = &mut self.clients[at];
        if client.queue.len() >= Threshold::MaxOwedReplies.get() {
            RarePath::OwedRepliesFull.reached();
            return Flow::Retry(StallReason::Backlog);
        }
        let tracks = !client.fast_path && self.clients[at].session.tracks_reads();
        let Some(key) = &request.key else { return Flow::Retry(StallReason::Drain) };
        let awaited = &self.options.common.awaited;
        let may_wake = command.spec.is(flag::WRITE)
            && awaited.may_have(None)
            && slots_of(request, command).into_iter().any(|slot| awaited.may_have(Some(slot)));
        let client = &mut self.clients[at];
        // Another client can wake a blocked command before the other cores have run its round.
        let Some(order) = self.cross_core.round.add(client, core, may_wake || command.spec.is(flag::BLOCKING)) else {
            return Flow::Retry(StallReason::Drain);
        };
        client.hops.last = client.reserve_reply();
        let index = command.first_key(request.args).unwrap_or(1) as u32;
        let entry = HopCommand {
            client: client.reference,
            number: client.hops.last,
            order,
            command: command.id(),
            db: client.session.db,
            argc: request.args.len() as u32,
            slot: key.slot,
            hash: key.hash,
            key: index,
            proto: client.session.proto,
            tracks,
            slot_access,
        };
        let is_script = matches!(work, Work::Script(_));
        if !client.fast_path && client.session.tracking.is_some() {
            let keys = (!is_script).then(|| command.spec.keys_in(request.args));
            self.push.invalidations.forwarded(client, keys.as_deref());
        }
        if let Work::Command(keyed) = &mut work {
            let reply_limit = client.own_reply_limit(&self.settings);
            let grant = command.spec.is(flag::BLOCKING).then(|| self.access.grant(&client.session));
            if may_wake {
                work = Work::Wake(Box::new(Keyed { reply_limit, grant, ..Keyed::default() }));
            } else if reply_limit.is_some() || grant.is_some() {
                *keyed = Some(Box::new(Keyed { reply_limit, grant, ..Keyed::default() }));
            }
        }
        // Work that may wait for locks gets its own batch. It counts as a write, because a script may be one.
        let is_alone = is_script || may_wake;
        if is_alone {
            self.outbox.flush_batch(core);
        }
        let batch = self.outbox.batch_for(core, self.access.version(), &self.cross_core.gate);
        batch.envelope.flags |= if is_alone { flag::MAY_REPLICATE } else { command.spec.flags() };
        batch.push_work(entry, work, request.args, &self.stores.arguments);
        if is_alone {
            self.outbox.flush_batch(core);
        }
        if command.spec.is(flag::BLOCKING) { Flow::Blocked } else { Flow::Done }
    }

    /// Fast path of [`hop`](Self::hop): forwards `requests` in order until one needs the general path. Returns the number
    /// forwarded.
    #[inline(never)]
    pub(crate) fn hop_simple<'a>(
        &mut self,
        at: ClientSlot,
        requests: &[Request<'_>],
        texts: impl Iterator<Item = (&'a [u8], &'a [Span])>,
    ) -> usize {
        let (client, cross_core) = (&mut self.clients[at], &mut self.cross_core);
        let has_room = client.queue.len() + requests.len() <= Threshold::MaxOwedReplies.get();
        let is_common = self.holds.is_empty()
            && !cross_core.lock.is_contended()
            && client.fast_path
            && !self.options.common.awaited.may_have(None);
        let Some(first) = requests[0].key.filter(|_| has_room && is_common) else { return 0 };
        if !client.has_hops() {
            cross_core.round.begin(&mut client.hops, self.routes.owners().of(first.slot));
        }
        let (number, mut count) = (client.front.wrapping_add(client.queue.len() as u32), 0);
        for (request, (text, spans)) in requests.iter().zip(texts) {
            let command = request.command.filter(|command| command.is_simple && command.spec.arity_fits(spans.len()));
            let (Some(command), Some(key)) = (command, &request.key) else { break };
            let Some(core) = self.routes.core(key.slot) else { break };
            let Some(order) = cross_core.round.join(&mut client.hops, core) else { break };
            let batch = self.outbox.batch_for(core, self.access.version(), &cross_core.gate);
            batch.envelope.flags |= command.spec.flags();
            batch.envelope.is_special |= !command.quick;
            let entry = HopCommand {
                client: client.reference,
                number: number.wrapping_add(count as u32),
                order,
                command: command.id(),
                db: client.session.db,
                argc: spans.len() as u32,
                slot: key.slot,
                hash: key.hash,
                key: command.single_key.into(),
                proto: client.session.proto,
                tracks: false,
                slot_access: client.session.plain_slot_access(command.spec),
            };
            batch.push_text(entry, text, spans);
            count += 1;
        }
        if let Some(last) = requests[..count].last() {
            client.queue.extend((0..count).map(|_| PendingReply::Waiting));
            client.hops.last = number.wrapping_add(count as u32 - 1);
            client.session.activity.last = last.command.map(|command| command.spec);
            self.stats.sampler.note(|| Some(client.reference), &requests[..count]);
        }
        if client.reading.bytes > UNTIMED_INPUT {
            self.read_clocks();
        }
        count
    }

    /// Handles [`Message::Hop`]. On many cores, most batches have one quick command, so that case skips all that it can.
    #[inline(always)]
    #[doc(hidden)]
    pub fn hop_received(&mut self, from: ThreadId, mut batch: Box<HopBatch>, bump: &Bump) {
        let is_new = batch.envelope.stamp.is_none();
        batch.envelope.stamp.get_or_insert(self.cross_core.stamp);
        let packed = batch.take_packed_commands();
        let is_plain = !batch.envelope.is_special
            && batch.envelope.acl_version >= self.access.version()
            && self.holds.is_empty()
            && !self.cross_core.lock.is_contended()
            && !self.scripts.is_busy()
            && !self.stats.times_each_command();
        if !is_plain {
            if is_new && batch.envelope.shares_time {
                self.splits.clock.arrive(self.cross_core.stamp);
            }
            self.stats.count_deferred(&mut self.now);
            batch.envelope.is_special = true;
            self.execute_batch(from, batch, bump);
            return self.serve_ready(bump);
        }
        self.begin_share(&mut batch);
        let mut copy = (packed > 0).then(|| self.cross_core.unpacked.take().unwrap_or_default());
        if let Some(copy) = &mut copy {
            batch.unpack_commands(packed, copy);
            copy.envelope.share = batch.envelope.share.take();
        }
        self.run_commands::<true>(from, copy.as_mut().unwrap_or(&mut batch), &[], bump);
        if let Some(mut copy) = copy {
            batch.envelope.share = copy.envelope.share.take();
            batch.pack_replies(&mut copy);
            self.cross_core.unpacked = Some(copy);
        }
        self.stats.count_deferred_if_many(&mut self.now);
        self.send_back(from, batch);
    }

    #[inline(always)]
    fn begin_share(&mut self, batch: &mut HopBatch) {
        if batch.envelope.round.is_some() && batch.envelope.flags & (flag::WRITE | flag::MAY_REPLICATE) != 0 {
            self.push.invalidations.fences.begin_write();
        }
        if let (Some(share), Some(stamp)) = (&batch.envelope.share, batch.envelope.stamp)
            && !std::mem::replace(&mut batch.envelope.has_begun, true)
        {
            self.replication.log.begin_share(share.clone(), stamp);
        }
    }

    /// Executes another core's batch and sends it back.
    #[inline(never)]
    pub(crate) fn execute_batch(&mut self, from: ThreadId, mut batch: Box<HopBatch>, bump: &Bump) {
        debug_assert!(batch.envelope.share.is_none() || batch.envelope.round.is_some(), "only a round has shares");
        if batch.is_remainder {
            return self.execute_remainder(from, batch, bump);
        }
        if self.scripts.refuses(from, &batch) {
            let Some(watches) = self.refuse_as_busy(from, batch, bump) else { return };
            batch = watches;
        }
        if self.must_stall() {
            self.cross_core.stall(from, Message::Hop(batch));
            return;
        }
        // The sender checks the batch again if the ACL users have changed since it did.
        if batch.envelope.acl_version < self.access.version() && !batch.is_done() {
            RarePath::HopRechecked.reached();
            return self.send_back(from, batch);
        }
        if self.cross_core.script_reply_bytes >= self.cross_core.max_reply_bytes && !batch.is_done() {
            // Each script has a batch of its own, so this is the backpressure of an unfinished batch for a pipeline of them.
            self.cross_core.script_reply_bytes = 0;
            return self.send_back(from, batch);
        }
        self.start_batch(from, batch, bump);
    }

    /// Executes the rest of a batch that is back from its sender, and then the work that was deferred meanwhile.
    #[cold]
    fn execute_remainder(&mut self, from: ThreadId, batch: Box<HopBatch>, bump: &Bump) {
        let holder = self.cross_core.lock.suspend();
        debug_assert_eq!(holder, Holder::Batch(from));
        // Do not recheck an empty batch: the sender would treat it as finished and never send it back.
        if batch.envelope.acl_version < self.access.version() && !batch.is_done() {
            RarePath::HopRechecked.reached();
            return self.send_back(from, batch);
        }
        self.start_batch(from, batch, bump);
        if !self.cross_core.lock.is_locked() {
            self.unlock();
            self.after_unlock(bump);
        }
    }

    fn start_batch(&mut self, from: ThreadId, mut batch: Box<HopBatch>, bump: &Bump) {
        self.begin_share(&mut batch);
        match (&batch.work[..], &batch.commands[..]) {
            ([Work::Script(_)], [entry]) => {
                self.note_store();
                self.set_position(batch.envelope.place_of(entry), batch.envelope.position_of(entry));
                self.execute_script_batch(from, batch, LockedShards::default(), bump);
                return self.set_position(None, None);
            }
            ([Work::Wake(_)], [entry]) => {
                let spec = self.registry.by_id(entry.command).spec;
                let needed =
                    wakeups::cores_to_wake(&mut self.stores, self.options.hasher, entry.db, spec, batch.args(bump));
                if needed != 0 {
                    self.lock_shards(self.options.cores_among(needed), Purpose::Batch(from, batch), bump);
                    return;
                }
            }
            _ => {}
        }
        if let Some(stamp) = batch.envelope.stamp.filter(|_| batch.envelope.shares_time) {
            self.splits.clock.enter(stamp);
        }
        self.run_batch(from, batch, &[], bump);
    }

    /// Executes a batch's remaining commands. `held` lists the shards locked for it, if any. Sends the batch back when
    /// it is done or its replies are large.
    pub(crate) fn run_batch(&mut self, from: ThreadId, mut batch: Box<HopBatch>, held: &[CoreId], bump: &Bump) {
        debug_assert!(held.is_empty() || held.contains(&self.core()), "a batch that locks shards locks its own");
        debug_assert!(
            batch.envelope.share.is_none() || batch.envelope.has_begun,
            "a share begins in the log before its writes"
        );
        self.stores.arguments = batch.arguments.long.clone();
        self.run_commands::<false>(from, &mut batch, held, bump);
        self.stores.arguments = Default::default();
        self.stats.count_deferred(&mut self.now);
        batch.steps.mean_ns = self.stats.mean_deferred_ns();
        self.send_back(from, batch);
    }

    /// Executes commands until the batch is done or its replies are large. `PLAIN` means that all took the fast path.
    #[inline(always)]
    fn run_commands<const PLAIN: bool>(&mut self, from: ThreadId, batch: &mut HopBatch, held: &[CoreId], bump: &Bump) {
        debug_assert!(batch.ends.is_empty(), "the sender removes the commands that were answered");
        if batch.commands.len() > 1 && (PLAIN || !batch.has_only_parts()) {
            self.stores.home().prefetch(batch.key_hashes());
        }
        let HopBatch { envelope, commands, arguments, replies, ends, work, steps, .. } = batch;
        let (mut spans, mut room, mut few) =
            (arguments.spans.as_slice(), self.cross_core.max_reply_bytes, [&[][..]; 3]);
        let read = |span: &Span| {
            if PLAIN { span.of(&arguments.bytes) } else { arguments.long.read(&arguments.bytes, span.start, span.len) }
        };
        for entry in &*commands {
            let own = spans.split_off(..entry.argc as usize).expect("each argument has a span");
            let args: &[&[u8]] = match few.get_mut(..own.len()) {
                Some(args) => {
                    args.iter_mut().zip(own).for_each(|(arg, span)| *arg = read(span));
                    args
                }
                None => bump.alloc_slice_fill_iter(own.iter().map(read)),
            };
            if self.replication.log.is_on() {
                self.replication.log.set_place(envelope.place_of(entry));
            }
            // A batch that waited for locks no longer runs at its round's position in the global order.
            if envelope.round.is_some() && held.is_empty() {
                self.push.publisher.set_position(envelope.position_of(entry));
            }
            let (home, index) = (CoreId(from.0 as u8), ends.len());
            match if PLAIN { None } else { work.get_mut(index) } {
                Some(Work::Part(part)) => {
                    let run = PartRun {
                        plane: self,
                        entry,
                        origin: Origin { core: home, client: entry.client },
                        envelope,
                        modes: Modes::of_hop(entry, part.extras.as_ref().and_then(|extras| extras.reply_limit)),
                        start: replies.len(),
                        replies,
                        long: None,
                        bump,
                    };
                    room = room.saturating_sub(run.run(part, steps, args));
                }
                Some(Work::Watch(watched)) => *watched = self.watch_for_hop(entry, args, replies),
                Some(Work::Script(_)) => unreachable!("a script is alone in its batch"),
                keyed => {
                    let limit = keyed.and_then(|work| work.reply_limit());
                    let modes = if PLAIN { Modes::default() } else { Modes::of_hop(entry, limit) };
                    if let Some(Executed { cost: Some(cost), .. }) =
                        self.execute_hop(home, entry, args, modes, replies, bump)
                        && (self.stats.is_slow(cost.microseconds) || !self.overflow.is_empty())
                    {
                        envelope.is_special = true;
                        room = room.saturating_sub(self.overflow.len());
                        let long_reply = (!self.overflow.is_empty()).then(|| Box::new(self.overflow.take()));
                        work.keyed(index).result = Notable { microseconds: Some(cost.microseconds), long_reply };
                    }
                    if !PLAIN && let Some(block) = self.effects.block.take() {
                        let id = WaiterId { home, client: entry.client, number: entry.number };
                        let (keyed, line) = (work.keyed(index), (self.registry.by_id(entry.command), args));
                        let grant = keyed.grant.expect("a command that may block has one");
                        keyed.waiting =
                            Some(self.enqueue_waiter(id, line, (entry.db, entry.proto, grant, modes), block));
                    }
                }
            }
            ends.push(replies.len());
            if !held.is_empty() {
                self.serve_held(held, bump);
            }
            self.serve_ready(bump);
            if replies.len() >= room.min(Threshold::FlushOutput.get()) {
                envelope.is_special = true;
                room = room.saturating_sub(work.detach_last(replies, ends));
                if replies.len() >= room {
                    break;
                }
            }
        }
    }

    /// Sets where the next writes go in the log (`place`), and how the next pub/sub messages are ordered in their round
    /// (`position`).
    #[inline]
    pub(crate) fn set_position(&mut self, place: Option<Place>, position: Option<RoundPosition>) {
        self.replication.log.set_place(place);
        self.push.publisher.set_position(position);
    }

    /// Returns a batch with its replies to core `from`. If the batch is unfinished, that core delivers the replies before it
    /// resends the remaining commands, which bounds reply memory and detects clients that read slowly. The shard stays locked
    /// meanwhile, so that no later work overtakes them.
    #[inline(always)]
    pub(crate) fn send_back(&mut self, from: ThreadId, mut batch: Box<HopBatch>) {
        let is_done = batch.has_packed_replies() || batch.is_done();
        self.set_position(None, None);
        // The sender has cleared the listeners. Writing only if there are any saves a cache line.
        if let Some(listeners) = batch.envelope.round.and_then(|round| self.push.publisher.take_listeners(round)) {
            batch.listeners = listeners;
        }
        if let Some(share) = batch.envelope.share.take_if(|_| is_done) {
            self.replication.log.end_share(share);
        }
        if batch.envelope.shares_time && is_done {
            batch.envelope.shares_time = false;
            self.splits.clock.leave(batch.envelope.stamp);
        }
        self.outbox.send_back(from, batch);
        if !is_done {
            self.lock_own_shard(Holder::Batch(from));
        }
    }

    #[inline(always)]
    fn execute_hop(
        &mut self,
        home: CoreId,
        entry: &HopCommand,
        args: &[&[u8]],
        modes: Modes,
        replies: &mut Vec<u8>,
        bump: &Bump,
    ) -> Option<Executed> {
        let command = self.registry.by_id(entry.command);
        if let Err(error) = self.evict_and_admit(&[self.core()], Candidate::forwarded(entry, (command, args))) {
            replies.extend(self.stats.rejection(entry.command, &error));
            return None;
        }
        debug_assert!(
            command.single_key == 0 || self.routes.owners().of(entry.slot) == self.core(),
            "no slot changes cores while a hop is in flight"
        );
        let call = Call {
            command,
            args,
            key: Some(&HopBatch::key(entry, args)),
            db: entry.db,
            now: self.key_time(),
            proto: entry.proto,
            client: Some((home, &entry.client)),
            path: Path::Forwarded { may_block: true },
            modes,
            bump,
        };
        Some(self.execute_into(&call, replies))
    }

    /// Handles [`Message::HopDone`].
    #[inline(always)]
    #[doc(hidden)]
    pub fn hop_returned(&mut self, from: ThreadId, mut batch: Box<HopBatch>, bump: &Bump) {
        batch.unpack_replies();
        debug_assert!(batch.pass.is_some(), "a batch counts as in flight until it is done");
        debug_assert!(are_replies_pending(&self.clients, &batch), "each command is answered once");
        self.cross_core.round.returned(&mut batch, &mut self.outbox);
        if let [entry] = batch.commands.as_slice()
            && !batch.envelope.is_special
            && batch.replies.len() < self.settings.large_replies.from
            && let Some(client) = self.clients.get_mut(entry.client).filter(|client| client.stall.is_none())
        {
            self.output.replies.deliver(client, entry.number, &batch.replies);
            return self.outbox.recycle(batch);
        }
        self.deliver_replies(from, batch, bump);
        self.serve_ready(bump);
    }

    /// Delivers the replies of a returned batch, and resends any unexecuted commands.
    #[inline(never)]
    fn deliver_replies(&mut self, from: ThreadId, mut batch: Box<HopBatch>, bump: &Bump) {
        if self.completion().complete_batch(CoreId(from.0 as u8), &mut batch, bump) {
            self.stats.count_deferred(&mut self.now);
            for of_one_client in batch.commands.chunk_by(|one, next| one.client == next.client) {
                self.resume_if_drained(of_one_client[0].client, bump);
            }
        }
        if batch.is_done() {
            return self.outbox.recycle(batch);
        }
        // The writes of a closed client must still run, because its later commands may have run on other cores.
        let is_due = |(index, entry): (usize, &HopCommand)| {
            let flags = self.registry.by_id(entry.command).spec.flags();
            let only_reads = flags & (flag::READONLY | flag::MAY_REPLICATE | flag::BLOCKING) == flag::READONLY
                && !matches!(batch.work.get(index), Some(Work::Part(_)));
            index >= batch.ends.len() && !(only_reads && self.clients.get(entry.client).is_none())
        };
        let keeps = Vec::from_iter(batch.commands.iter().enumerate().map(is_due));
        batch.retain(&keeps);
        batch.is_remainder = true;
        batch.envelope.is_special = true;
        if batch.envelope.acl_version < self.access.version() {
            self.recheck_batch(&mut batch, bump);
        }
        self.outbox.send(from, Message::Hop(batch));
    }
}
