//! Hops: commands forwarded to another core of this node.
//!
//! Commands forwarded to the same core in one event-loop turn are sent as one batch, which comes back with the replies. Batches
//! and queues are FIFO, so a client's commands for one core run in order. See [`round`](super::round) for ordering across cores.

use super::recheck;
use super::split::{self, PartRun};
use crate::Plane;
use crate::client::PendingReply;
use crate::executor::{Call, Executed, Modes, Path};
use crate::message::hop::{ConfinedBy, HopBatch, HopCommand, detach_last};
use crate::message::push::RoundPosition;
use crate::message::{Message, ThreadId};
use crate::request::{Command, Flow, Request, Run, StallReason};
use crate::scripts::job::LockedShards;
use crate::scripts::late_lock::slots_of;
use crate::shard_lock::Holder;
use crate::shard_lock::Purpose;
use crate::wakeups;
use bumpalo::Bump;
use coreslot_base::ids::{ClientRef, ClientSlot, CoreId};
use coreslot_base::simulation::{RarePath, Threshold};
use coreslot_command::route::SlotAccess;
use coreslot_command::spec::flag;
use coreslot_contract::log::Place;
use coreslot_resp::Error;
use coreslot_resp::parse::Span;
use coreslot_storage::origin::Origin;
use coreslot_storage::waiter::{Grant, WaiterId};

/// `hop_simple` does not read the clock for input of up to this many bytes, because that would cost more than forwarding the
/// commands. The time spent forwarding is then charged to the next command.
const UNTIMED_INPUT: usize = 256;

impl Plane {
    /// Forwards a command to `core` by adding it to this turn's batch for that core.
    pub(crate) fn hop(&mut self, at: ClientSlot, request: &Request<'_>, slot_access: SlotAccess, core: CoreId) -> Flow {
        self.hop_confined(at, request, slot_access, core, ConfinedBy::Nothing)
    }

    /// Like [`hop`](Self::hop), and tells the receiver what confines a script.
    pub(crate) fn hop_confined(
        &mut self,
        at: ClientSlot,
        request: &Request<'_>,
        slot_access: SlotAccess,
        core: CoreId,
        confined_by: ConfinedBy,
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
        // A command gets its own batch if the receiver must handle it specially: a script, or a write that
        // may wake a command blocked on keys of several cores. That batch is flagged as a possible write, because a script may
        // write.
        let is_script = matches!(command.run, Run::Script);
        if !client.fast_path && client.session.tracking.is_some() {
            let keys = (!is_script).then(|| command.spec.keys_in(request.args));
            self.push.invalidations.forwarded(client, keys.as_deref());
        }
        let is_alone = is_script || may_wake;
        let (run_as, grant) = (
            is_script.then(|| self.clients[at].run_as(self.now.unix_ms)).flatten(),
            self.acl_grant_if_blocking(&entry),
        );
        if is_alone {
            self.outbox.flush_batch(core);
        }
        let batch = self.outbox.batch_for(core, self.access.version(), &self.cross_core.gate);
        batch.flags |= command.spec.flags();
        batch.grants.extend(grant);
        batch.has_watch |= matches!(command.run, Run::Node(_));
        batch.reply_limits.extend(self.clients[at].own_reply_limit(&self.settings).map(|limit| (entry.client, limit)));
        batch.push_from(entry, request.args, &self.stores.arguments);
        if is_alone {
            (batch.run_as, batch.flags, batch.may_wake) = (run_as, flag::MAY_REPLICATE, may_wake);
            batch.confined_by = confined_by;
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
            batch.flags |= command.spec.flags();
            batch.is_special |= !command.quick;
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
        let is_new = batch.stamp.is_none();
        batch.stamp.get_or_insert(self.cross_core.stamp);
        let packed = batch.take_packed_commands();
        let is_plain = !batch.is_special
            && batch.acl_version >= self.access.version()
            && self.holds.is_empty()
            && !self.cross_core.lock.is_contended()
            && !self.scripts.is_busy()
            && !self.role.state().loading
            && !self.stats.times_each_command();
        if !is_plain {
            if is_new && batch.shares_time {
                self.splits.clock.arrive(self.cross_core.stamp);
            }
            self.stats.count_deferred(&mut self.now);
            batch.is_special = true;
            self.execute_batch(from, batch, bump);
            return self.serve_ready(bump);
        }
        self.begin_share(&mut batch);
        let mut copy = (packed > 0).then(|| self.cross_core.unpacked.take().unwrap_or_default());
        if let Some(copy) = &mut copy {
            batch.unpack_commands(packed, copy);
            copy.share = batch.share.take();
        }
        self.run_commands::<true>(from, copy.as_mut().unwrap_or(&mut batch), &[], bump);
        if let Some(mut copy) = copy {
            batch.share = copy.share.take();
            batch.pack_replies(&mut copy);
            self.cross_core.unpacked = Some(copy);
        }
        self.stats.count_deferred_if_many(&mut self.now);
        self.send_back(from, batch);
    }

    #[inline(always)]
    fn begin_share(&mut self, batch: &mut HopBatch) {
        if batch.round.is_some() && batch.flags & (flag::WRITE | flag::MAY_REPLICATE) != 0 {
            self.push.invalidations.fences.begin_write();
        }
        if let (Some(share), Some(stamp)) = (&batch.share, batch.stamp)
            && !std::mem::replace(&mut batch.has_begun, true)
        {
            self.replication.log.begin_share(share.clone(), stamp);
        }
    }

    /// Executes another core's batch and sends it back.
    #[inline(never)]
    pub(crate) fn execute_batch(&mut self, from: ThreadId, mut batch: Box<HopBatch>, bump: &Bump) {
        debug_assert!(!batch.may_wake || batch.commands.len() <= 1, "a command that may wake a waiter is sent alone");
        debug_assert!(batch.share.is_none() || batch.round.is_some(), "only a round has shares");
        if batch.is_remainder {
            return self.execute_remainder(from, batch, bump);
        }
        if self.scripts.refuses(from, &batch) {
            let Some(watches) = self.refuse_all_but_watches(from, batch, bump) else { return };
            batch = watches;
        }
        if self.must_stall() {
            self.cross_core.stall(from, Message::Hop(batch));
            return;
        }
        if batch.acl_version < self.access.version() && !batch.is_done() {
            return self.request_acl_recheck(from, batch);
        }
        if self.cross_core.script_reply_bytes >= self.cross_core.max_reply_bytes && !batch.is_done() {
            // Each script has a batch of its own, so this is the backpressure of an unfinished batch for a pipeline of them.
            self.cross_core.script_reply_bytes = 0;
            return self.send_back(from, batch);
        }
        self.execute_admitted(from, batch, bump);
    }

    /// Sends a batch back for an ACL recheck, because the ACL users have changed since the sender checked it.
    #[cold]
    fn request_acl_recheck(&mut self, from: ThreadId, batch: Box<HopBatch>) {
        RarePath::HopRechecked.reached();
        self.send_back(from, batch);
    }

    /// Executes the rest of a batch that is back from its sender, and then the work that was deferred meanwhile.
    #[cold]
    fn execute_remainder(&mut self, from: ThreadId, batch: Box<HopBatch>, bump: &Bump) {
        let holder = self.cross_core.lock.suspend();
        debug_assert_eq!(holder, Holder::Batch(from));
        // Do not recheck an empty batch: the sender would treat it as finished and never send it back.
        if batch.acl_version < self.access.version() && !batch.is_done() {
            return self.request_acl_recheck(from, batch);
        }
        self.execute_admitted(from, batch, bump);
        if !self.cross_core.lock.is_locked() {
            self.unlock();
            self.after_unlock(bump);
        }
    }

    fn execute_admitted(&mut self, from: ThreadId, mut batch: Box<HopBatch>, bump: &Bump) {
        if self.role.state().loading {
            // The sender did not know yet that loading had begun. Reject the batch, because the data may already be flushed.
            return self.refuse_batch(from, batch, &Error::Loading, bump);
        }
        self.begin_share(&mut batch);
        if let [entry] = batch.commands.as_slice()
            && matches!(self.registry.by_id(entry.command).run, Run::Script)
        {
            self.note_store();
            self.set_position(batch.place_of(entry), batch.position_of(entry));
            self.execute_script_batch(from, batch, LockedShards::default(), bump);
            return self.set_position(None, None);
        }
        if let [entry] = batch.commands.as_slice()
            && batch.may_wake
            && let spec = self.registry.by_id(entry.command).spec
            && let needed @ 1.. =
                wakeups::cores_to_wake(&mut self.stores, self.options.hasher, entry.db, spec, batch.args(bump))
        {
            self.lock_shards(self.cores_among(needed), Purpose::Batch(from, batch), bump);
            return;
        }
        if let Some(stamp) = batch.stamp.filter(|_| batch.shares_time) {
            self.splits.clock.enter(stamp);
        }
        self.run_batch(from, batch, &[], bump);
    }

    /// Executes a batch's remaining commands. `held` lists the shards locked for it, if any. Sends the batch back when
    /// it is done or its replies are large.
    pub(crate) fn run_batch(&mut self, from: ThreadId, mut batch: Box<HopBatch>, held: &[CoreId], bump: &Bump) {
        debug_assert!(held.is_empty() || held.contains(&self.core()), "a batch that locks shards locks its own");
        debug_assert!(batch.share.is_none() || batch.has_begun, "a share begins in the log before its writes");
        self.stores.arguments = batch.long_arguments.clone();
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
        if batch.commands.len() > 1 && (PLAIN || batch.parts.len() < batch.commands.len()) {
            self.stores.home().prefetch(batch.key_hashes());
        }
        let (mut spans, mut room, mut few) = (batch.spans.as_slice(), self.cross_core.max_reply_bytes, [&[][..]; 3]);
        let mut parts = 0;
        let read = |span: &Span| {
            if PLAIN { span.of(&batch.bytes) } else { batch.long_arguments.read(&batch.bytes, span.start, span.len) }
        };
        for entry in &batch.commands {
            let own = spans.split_off(..entry.argc as usize).expect("each argument has a span");
            let args: &[&[u8]] = match few.get_mut(..own.len()) {
                Some(args) => {
                    args.iter_mut().zip(own).for_each(|(arg, span)| *arg = read(span));
                    args
                }
                None => bump.alloc_slice_fill_iter(own.iter().map(read)),
            };
            let command = self.registry.by_id(entry.command);
            if self.replication.log.is_on() {
                self.replication.log.set_place(batch.place_of(entry));
            }
            // A batch that waited for locks no longer runs at its round's position in the global order.
            if batch.round.is_some() && held.is_empty() {
                self.push.publisher.set_position(batch.position_of(entry));
            }
            let limit = || batch.reply_limits.get(&entry.client).copied();
            let modes = if PLAIN { Modes::default() } else { Modes::of_hop(entry, limit()) };
            if !PLAIN && entry.is_part() {
                let run = PartRun {
                    plane: self,
                    entry,
                    origin: Origin { core: CoreId(from.0 as u8), client: entry.client },
                    position: batch.position_of(entry),
                    has_share: batch.share.is_some(),
                    modes,
                    start: batch.replies.len(),
                    replies: &mut batch.replies,
                    long: None,
                    bump,
                };
                if let Some(reply) = run.run(&mut batch.parts[parts], &mut batch.steps, args) {
                    room = room.saturating_sub(reply.len());
                    batch.chains.push((batch.ends.len(), *reply));
                }
                parts += 1;
            } else if !PLAIN && batch.has_watch && command.is_watch() {
                batch.versions.extend(Some(batch.ends.len()).zip(self.watch_for_hop(entry, args, &mut batch.replies)));
            } else if let Some(Executed { cost: Some(cost), .. }) =
                self.execute_hop(from, entry, (command, args), modes, &mut batch.replies, bump)
            {
                batch.is_special = true;
                batch
                    .slow
                    .extend(self.stats.is_slow(cost.microseconds).then_some((batch.ends.len(), cost.microseconds)));
                if !self.overflow.is_empty() {
                    room = room.saturating_sub(self.overflow.len());
                    batch.chains.push((batch.ends.len(), self.overflow.take()));
                }
            }
            batch.ends.push(batch.replies.len());
            if !PLAIN && let Some(block) = self.effects.block.take() {
                let id = WaiterId { home: CoreId(from.0 as u8), client: entry.client, number: entry.number };
                let session = (entry.db, entry.proto, batch.grants[&entry.client]);
                batch.deferred.push((batch.ends.len() - 1, self.enqueue_waiter(id, (command, args), session, block)));
            }
            if !held.is_empty() {
                self.serve_held(held, bump);
            }
            self.serve_ready(bump);
            if batch.replies.len() >= room.min(Threshold::FlushOutput.get()) {
                batch.is_special = true;
                room = room.saturating_sub(detach_last(entry, &mut batch.replies, &mut batch.ends, &mut batch.chains));
                if batch.replies.len() >= room {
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
        if let Some(listeners) = batch.round.and_then(|round| self.push.publisher.take_listeners(round)) {
            batch.listeners = listeners;
        }
        if let Some(share) = batch.share.take_if(|_| is_done) {
            self.replication.log.end_share(share);
        }
        if batch.shares_time && is_done {
            batch.shares_time = false;
            self.splits.clock.leave(batch.stamp);
        }
        self.outbox.send_back(from, batch);
        if !is_done {
            self.lock_own_shard(Holder::Batch(from));
        }
    }

    /// Checks a forwarded command against the slot's current state and `maxmemory`.
    #[inline(always)]
    pub(crate) fn admit_hop(&mut self, entry: &HopCommand, command: &Command, args: &[&[u8]]) -> Result<(), Error> {
        if self.routes.core(entry.slot) != Some(self.options.core) {
            // The slot is migrating or importing, or it moved while the command was in flight.
            let service = self.routes.service(entry.slot, entry.slot_access, &self.topology)?;
            self.check_command(service, entry.db, command, args)?;
        }
        if command.spec.is(flag::WRITE) && self.role.is_read_only() {
            // The node was demoted while the command was in flight.
            return Err(Error::ReadOnly);
        }
        if self.is_oom(command.spec.flags(), &[self.core()]) {
            return Err(Error::OutOfMemory);
        }
        Ok(())
    }

    #[inline(always)]
    fn execute_hop(
        &mut self,
        from: ThreadId,
        entry: &HopCommand,
        (command, args): (&'static Command, &[&[u8]]),
        modes: Modes,
        replies: &mut Vec<u8>,
        bump: &Bump,
    ) -> Option<Executed> {
        if let Err(error) = self.admit_hop(entry, command, args) {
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
            client: Some((CoreId(from.0 as u8), &entry.client)),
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
        debug_assert!(self.are_replies_pending(&batch), "each command is answered once");
        self.cross_core.round.returned(&mut batch, &mut self.outbox);
        if let [entry] = batch.commands.as_slice()
            && !batch.is_special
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
        if batch.has_watch {
            self.settle_watches(&batch, bump);
        }
        let is_large = batch.replies.len() >= self.settings.large_replies.from || !batch.chains.is_empty();
        if !batch.slow.is_empty() || is_large || !batch.calls.is_empty() {
            self.log_hops(&batch, bump);
        }
        if self.output.replies.deliver_batch(&mut self.clients, &mut batch) {
            if !batch.parts.is_empty() {
                split::collect(self, &mut batch, bump);
            }
            self.stats.count_deferred(&mut self.now);
            for (index, waiting) in batch.deferred.drain(..) {
                self.deferred(from, &batch.commands[index], waiting);
            }
            for of_one_client in batch.commands.chunk_by(|one, next| one.client == next.client) {
                self.resume_if_drained(of_one_client[0].client, bump);
            }
        }
        if !batch.is_done() {
            batch.forget_answered();
            // The writes of a closed client must still run, because its later commands may have run on other cores.
            batch.drop_commands(|entry| {
                let flags = self.registry.by_id(entry.command).spec.flags();
                self.clients.get(entry.client).is_none()
                    && flags & (flag::READONLY | flag::MAY_REPLICATE | flag::BLOCKING) == flag::READONLY
            });
            if batch.acl_version < self.access.version() {
                batch = recheck::admit_batch(self, batch, bump);
            }
            self.outbox.send(from, Message::Hop(batch));
            return;
        }
        self.outbox.recycle(batch);
    }

    /// Returns whether the clients of a returned batch still await its replies. Ignores commands that blocked, because their
    /// replies arrive separately.
    fn are_replies_pending(&self, batch: &HopBatch) -> bool {
        batch.commands[..batch.ends.len()].iter().enumerate().all(|(index, entry)| {
            self.clients.get(entry.client).is_none_or(|client| client.is_pending(entry.number))
                || batch.deferred.iter().any(|(blocked, _)| *blocked == index)
        })
    }

    /// Logs the commands of a batch that were slow or have large replies.
    #[cold]
    fn log_hops(&mut self, batch: &HopBatch, bump: &Bump) {
        batch.calls.iter().for_each(|call| self.log_call_of(Some(batch.commands[0].client), call));
        let (mut rest, mut start) = (batch.args(bump), 0);
        let mut slow = batch.slow.iter().peekable();
        let mut chains = batch.chains.iter().peekable();
        for (index, (entry, end)) in batch.commands.iter().zip(&batch.ends).enumerate() {
            let args = rest.split_off(..entry.argc as usize).unwrap_or_default();
            let (slow, bytes) = (slow.next_if(|(slow, _)| *slow == index), end - std::mem::replace(&mut start, *end));
            let bytes = bytes + chains.next_if(|(long, _)| *long == index).map_or(0, |(_, chain)| chain.len());
            let (client, call) = (self.clients.get(entry.client), (self.registry.by_id(entry.command), args));
            slow.into_iter().for_each(|(_, took)| self.stats.log_if_slow(client, call, *took, self.now));
            self.stats.log_if_large(client.filter(|_| !entry.is_part()), call, bytes, self.now);
        }
    }

    /// If a forwarded command may block, returns its client and the record of its ACL check. The core that wakes the command uses
    /// the record to recheck permissions.
    pub(super) fn acl_grant_if_blocking(&self, entry: &HopCommand) -> Option<(ClientRef, Grant)> {
        let may_block = self.registry.by_id(entry.command).spec.is(flag::BLOCKING);
        may_block.then(|| (entry.client, self.access.grant(&self.clients[entry.client.index].session)))
    }
}
