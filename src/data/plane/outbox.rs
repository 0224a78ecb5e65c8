//! A core's outgoing messages. Forwarded commands are collected in one batch per destination core. Any other message is sent
//! after the commands that were forwarded before it. The exception is tracking invalidations, which precede everything else in
//! the turn.

use crate::message::hop::{HopBatch, MAX_RETAINED_BYTES};
use crate::message::query::Answer;
use crate::message::{Message, Notice, ThreadId};
use coreslot_base::gate::Gate;
use coreslot_base::ids::{CoreId, QueryId};
use coreslot_base::limits::MAX_CORES;

/// The capacity that all spare batches of a core share, for each kind of buffer.
const SPARE_BYTES: usize = 2 << 20;

/// The messages and hop batches of the current turn.
#[derive(Default)]
pub struct Outbox {
    core: CoreId,
    messages: Vec<(ThreadId, Message)>,
    /// Messages that precede all others of the turn.
    first: Vec<(ThreadId, Message)>,
    /// For each data core, the *open* batch: the one that is still collecting commands.
    batches: Vec<Option<Box<HopBatch>>>,
    /// The cores for which a batch was opened since all were last sent.
    opened: Vec<CoreId>,
    #[expect(clippy::vec_box, reason = "the boxes are reused")]
    spare: Vec<Box<HopBatch>>,
    /// One batch's share of `SPARE_BYTES`.
    keep: usize,
    /// The number of batches sent that have not returned.
    in_flight: usize,
    is_last_short: bool,
    /// Whether messages of earlier turns have yet to be published.
    is_backlogged: bool,
    forwarded: u64,
}

/// Returns a batch with room for a few short commands.
#[cold]
fn new_batch() -> Box<HopBatch> {
    let mut batch = Box::<HopBatch>::default();
    batch.arguments.bytes.reserve(256);
    batch.replies.reserve(256);
    batch.arguments.spans.reserve(8);
    batch
}

impl Outbox {
    /// Creates the empty outbox of one of `cores` data cores.
    pub fn new(core: CoreId, cores: usize) -> Outbox {
        // With these capacities, the lists share no cache line with those of another core.
        let batches = Vec::with_capacity(MAX_CORES);
        let mut outbox = Outbox { core, batches, opened: Vec::with_capacity(MAX_CORES), ..Outbox::default() };
        outbox.set_cores(cores);
        outbox
    }

    /// Sets the number of data cores.
    pub fn set_cores(&mut self, cores: usize) {
        self.batches.resize_with(cores, || None);
        self.keep = MAX_RETAINED_BYTES.min(SPARE_BYTES / (2 * cores.max(1)));
    }

    /// Drops the spare batches that exceed `room` bytes in total.
    pub(crate) fn trim(&mut self, mut room: usize) {
        self.spare.retain(|batch| room.checked_sub(batch.capacity()).inspect(|rest| room = *rest).is_some());
    }

    /// Sends all open batches and then `message`, which may depend on the commands in those batches.
    #[inline]
    pub fn send(&mut self, to: impl Into<ThreadId>, message: Message) {
        self.flush_batches();
        self.messages.push((to.into(), message));
    }

    /// Like `send` for a [`Message::HopDone`], which it builds in place.
    #[inline(always)]
    pub(crate) fn send_back(&mut self, to: ThreadId, batch: Box<HopBatch>) {
        self.flush_batches();
        self.messages.extend(std::iter::once(batch).map(|batch| (to, Message::HopDone(batch))));
    }

    /// Answers another thread's query. Earlier writes reach the commit log first.
    pub(crate) fn answer(&mut self, to: ThreadId, number: QueryId, answer: Answer) {
        self.send(to, Message::Answer(number, answer));
    }

    /// Sends a one-way message.
    pub fn notify(&mut self, to: impl Into<ThreadId>, notice: Notice) {
        self.send(to, Message::Notice(notice));
    }

    /// Sends a one-way message ahead of everything else in this turn. [`end_turn`](Self::end_turn) queues it.
    pub fn notify_first(&mut self, to: impl Into<ThreadId>, notice: Notice) {
        self.first.push((to.into(), Message::Notice(notice)));
    }

    /// Moves the messages from `notify_first` to the front of the queue.
    #[inline]
    pub fn end_turn(&mut self) {
        if !self.first.is_empty() {
            self.messages.splice(..0, self.first.drain(..));
        }
    }

    /// Sends a one-way message to every other data core.
    pub fn broadcast(&mut self, notice: impl Fn() -> Notice) {
        let own = self.core;
        (0..self.batches.len() as u8)
            .map(CoreId)
            .filter(|core| *core != own)
            .for_each(|core| self.notify(core, notice()));
    }

    /// Returns the messages in sending order. A message pushed directly onto this queue is sent before the open batches.
    #[inline]
    pub fn queue(&mut self) -> &mut Vec<(ThreadId, Message)> {
        &mut self.messages
    }

    /// Returns whether there is nothing to send.
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.first.is_empty() && self.opened.is_empty()
    }

    /// Returns the open batch for `core`, creating it if needed. A new batch records the ACL version `acl_version`, and is counted
    /// by `gate` as work in flight.
    #[inline(always)]
    pub fn batch_for<W>(&mut self, core: CoreId, acl_version: u64, gate: &Gate<W>) -> &mut HopBatch {
        match &mut self.batches[core.index()] {
            Some(batch) => batch,
            place @ None => {
                let mut batch = self.spare.pop().unwrap_or_else(new_batch);
                (batch.envelope.acl_version, batch.pass) = (acl_version, Some(gate.enter()));
                self.opened.push(core);
                place.insert(batch)
            }
        }
    }

    /// Sends the open batch for `core`.
    #[inline]
    pub fn flush_batch(&mut self, core: CoreId) {
        if let Some(mut batch) = self.batches[core.index()].take() {
            if core != self.core {
                batch.pack_commands();
            }
            self.forwarded += batch.commands.len() as u64;
            (self.in_flight, self.is_last_short) = (self.in_flight + 1, batch.is_short());
            self.messages.extend(std::iter::once(batch).map(|batch| (core.into(), Message::Hop(batch))));
        }
    }

    /// Sends all open batches.
    #[inline(always)]
    pub fn flush_batches(&mut self) {
        if !self.opened.is_empty() {
            self.flush_opened();
        }
    }

    #[inline(never)]
    fn flush_opened(&mut self) {
        while let Some(core) = self.opened.pop() {
            self.flush_batch(core);
        }
    }

    /// Records that a batch has returned with all its replies, and keeps it for reuse unless there are enough spare batches.
    #[inline(always)]
    pub fn recycle(&mut self, mut batch: Box<HopBatch>) {
        (self.in_flight, batch.pass) = (self.in_flight - 1, None);
        if self.spare.len() < 2 * self.batches.len() {
            batch.reset_to(self.keep);
            self.spare.push(batch);
        }
    }

    /// Records that the receiver of a batch has divided it, so that one more will return.
    pub(crate) fn expect_batch(&mut self) {
        self.in_flight += 1;
    }

    /// Returns whether a batch is open or in flight.
    pub fn has_hops(&self) -> bool {
        !self.opened.is_empty() || self.in_flight > 0
    }

    /// Records whether the driver still has messages that it could not publish.
    #[doc(hidden)]
    #[inline]
    pub fn set_backlogged(&mut self, is_backlogged: bool) {
        self.is_backlogged = is_backlogged;
    }

    /// Returns whether a batch may not have been published yet, so that no cut includes it.
    pub(crate) fn has_unpublished_hops(&self) -> bool {
        !self.opened.is_empty()
            || self.messages.iter().any(|(_, message)| matches!(message, Message::Hop(_)))
            || self.is_backlogged && self.in_flight > 0
    }

    /// Returns whether batches are in flight and the last one sent was short. Its replies may then arrive in less time than this
    /// core would need to sleep and wake up.
    pub fn awaits_short_hop(&self) -> bool {
        self.in_flight > 0 && self.is_last_short
    }

    /// Returns the number of commands forwarded since the last call.
    pub fn take_forwarded(&mut self) -> u64 {
        std::mem::take(&mut self.forwarded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broadcast_follows_the_open_batches_and_skips_this_core() {
        let (mut outbox, gate) = (Outbox::new(CoreId(1), 3), Gate::<()>::default());
        outbox.batch_for(CoreId(2), 0, &gate);
        outbox.broadcast(|| Notice::EvictClients);
        let sent = outbox.queue().iter().map(|(to, message)| (to.0, matches!(message, Message::Hop(_))));
        assert_eq!(Vec::from_iter(sent), [(2, true), (0, false), (2, false)]);
    }

    #[test]
    fn a_batch_is_in_flight_until_it_is_recycled() {
        let (mut outbox, mut gate) = (Outbox::new(CoreId(0), 2), Gate::default());
        outbox.batch_for(CoreId(1), 0, &gate);
        gate.wait(());
        outbox.flush_batches();
        let Some((_, Message::Hop(batch))) = outbox.queue().pop() else { panic!("no batch was sent") };
        assert!(outbox.has_hops() && !gate.is_drained());
        outbox.recycle(batch);
        assert!(!outbox.has_hops() && gate.is_drained());
    }
}
