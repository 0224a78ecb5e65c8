//! The receiving side of pub/sub on a data core: delivers messages in [`order`](super::order).

use super::order::{MAX_BYTES, MessageOrder};
use crate::Plane;
use crate::message::Notice;
use crate::message::push::{RoundId, Source};
use coreslot_base::ids::{ClientRef, ClientSlot, CoreId};
use coreslot_base::simulation::Threshold;
use coreslot_contract::publications::{Publications, Published};
use coreslot_storage::origin::Origin;
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::iter::Peekable;

/// The most ticks over which a burst of released messages is spread.
const MAX_BURST_TICKS: usize = 10;

enum Item {
    Message(Publications),
    /// The reply to a blocked command.
    Answer(Box<Notice>),
    /// Stalls a client until all earlier messages have been delivered. Holds the client and the number of a placeholder in its
    /// reply queue. Completing the placeholder resumes the client.
    Barrier(ClientRef, u32),
}

/// Incoming messages that are held until the rounds that published them have ended.
#[derive(Default)]
pub(crate) struct Inbox {
    order: MessageOrder<Item>,
    /// Items in their final order, which were too many to deliver at once, and the bytes to deliver per tick.
    released: VecDeque<Item>,
    step_bytes: usize,
    /// The clients whose `Item::Barrier` was released in this turn. They may change their subscriptions without waiting again.
    passed: Vec<ClientRef>,
}

impl Item {
    fn bytes(&self) -> usize {
        if let Item::Message(one) = self { one.as_bytes().len() } else { 0 }
    }
}

impl Inbox {
    fn must_hold(&self, source: &Source) -> bool {
        self.order.must_hold(source) || !self.released.is_empty()
    }

    #[inline]
    pub(crate) fn end_turn(&mut self) {
        self.passed.clear();
    }
}

impl Notice {
    /// Returns the published messages for `core` in this notice. Those of other nodes have no source.
    #[doc(hidden)]
    pub fn messages(&self, core: CoreId) -> Peekable<impl Iterator<Item = (Option<&Source>, Published<'_>)>> {
        let remote = if let Notice::Publish(batch) = self { Some(batch.iter()) } else { None };
        let local = if let Notice::Published(batch) = self { Some(batch.iter(Some(core))) } else { None };
        let local = local.into_iter().flatten().map(|(source, one)| (Some(source), one));
        remote.into_iter().flatten().map(|one| (None, one)).chain(local).peekable()
    }
}

impl Plane {
    /// Delivers a message to this core's subscribers, or holds it if other messages may have to be delivered first.
    pub(crate) fn receive_message(&mut self, source: &Source, published: Published<'_>) {
        let Published { sharded, channel, message } = published;
        if self.push.inbox.must_hold(source) {
            self.hold_item(*source, Item::Message(Publications::from_iter([published])), channel.len() + message.len());
        } else {
            self.deliver_message(channel, message, sharded);
        }
    }

    /// Receives the next messages of [`Notice::messages`]: one, or a run on one channel. Returns false if there are none. The caller
    /// can send the output in between.
    #[doc(hidden)]
    pub fn receive_run<'b>(
        &mut self,
        batch: &mut Peekable<impl Iterator<Item = (Option<&'b Source>, Published<'b>)>>,
    ) -> bool {
        let Some((source, first)) = batch.next() else { return false };
        let inbox = &self.push.inbox;
        if let Some(source) = source.filter(|source| inbox.must_hold(source)) {
            self.receive_message(source, first);
            return true;
        }
        let mut messages = SmallVec::<[_; 8]>::from_elem(first.message, 1);
        let mut bytes = first.message.len();
        let continues = |(source, next): &(Option<&Source>, Published<'_>)| {
            (next.sharded, next.channel) == (first.sharded, first.channel)
                && source.is_none_or(|it| !inbox.must_hold(it))
        };
        while bytes < Threshold::AttachedFrom.get()
            && let Some((_, next)) = batch.next_if(continues)
        {
            bytes += next.channel.len() + next.message.len();
            messages.push(next.message);
        }
        let out = &mut self.output.replies;
        self.push.pubsub.deliver_run(&mut self.clients, out, first.sharded, first.channel, &messages);
        true
    }

    /// Delivers the reply to a blocked command. For a tracking client, the reply is held until the round that unblocked the
    /// command has ended, so that the round's invalidations arrive first.
    pub(crate) fn woken_in_round(&mut self, source: Source, answer: Notice) {
        match &answer {
            Notice::Answered { client, reply, .. }
                if self.clients.get(*client).is_some_and(|it| it.session.tracking.is_some()) =>
            {
                let bytes = reply.len();
                self.hold_item(source, Item::Answer(Box::new(answer)), bytes);
            }
            _ => self.handle_notice(answer),
        }
    }

    /// Handles the end of a round: delivers the messages that no longer need to be held.
    pub(crate) fn round_ended(&mut self, round: RoundId) {
        let items = self.push.inbox.order.end_round(round);
        let inbox = &mut self.push.inbox;
        let was_idle = inbox.released.is_empty();
        inbox.step_bytes += items.iter().map(Item::bytes).sum::<usize>() / MAX_BURST_TICKS;
        inbox.released.extend(items);
        if was_idle {
            self.deliver_released();
        }
    }

    /// Delivers as many released items as a subscriber can take at once. Also called on every tick.
    pub(crate) fn deliver_released(&mut self) {
        let mut room = self.max_held_bytes().max(self.push.inbox.step_bytes).max(1);
        while room > 0
            && let Some(item) = self.push.inbox.released.pop_front()
        {
            room = room.saturating_sub(item.bytes());
            self.deliver_item(item);
        }
        if self.push.inbox.released.is_empty() {
            self.push.inbox.released = VecDeque::new();
            self.push.inbox.step_bytes = 0;
        }
    }

    /// Ensures that earlier messages are delivered before a client's subscriptions change. Returns whether the client must wait
    /// and retry its command.
    pub(crate) fn awaits_earlier_messages(&mut self, at: ClientSlot) -> bool {
        if self.transacting(at) {
            let shards = self.replication.log.unit.as_ref().map_or(0, |unit| unit.shards);
            let messages = self.replication.log.unit.as_mut().map(|unit| std::mem::take(&mut unit.messages));
            let origin = Origin { core: self.core(), client: self.clients[at].reference };
            self.publish_deferred(messages.unwrap_or_default(), origin, shards);
            return false;
        }
        let (inbox, client) = (&self.push.inbox, &mut self.clients[at]);
        if client.has_hops() {
            return true;
        }
        let waits = inbox.must_hold(&Source::default()) && !inbox.passed.contains(&client.reference);
        if waits {
            let barrier = Item::Barrier(client.reference, client.delay_replies());
            self.hold_item(Source::default(), barrier, 0);
        }
        waits
    }

    fn hold_item(&mut self, source: Source, item: Item, bytes: usize) {
        let inbox = &mut self.push.inbox;
        if inbox.order.must_hold(&source) {
            inbox.order.push(source, item, bytes)
        } else {
            inbox.released.push_back(item)
        }
        self.throttle.schedule_update();
    }

    /// Returns whether so many messages wait for a round that publishers have to wait too.
    pub(crate) fn holds_too_many_messages(&self) -> bool {
        self.push.inbox.order.bytes() > self.max_held_bytes() || !self.push.inbox.released.is_empty()
    }

    fn max_held_bytes(&self) -> usize {
        match self.settings.output_limit_pubsub.hard as usize {
            0 => MAX_BYTES,
            hard => MAX_BYTES.min(hard / 4),
        }
    }

    fn deliver_item(&mut self, item: Item) {
        match item {
            Item::Message(one) => {
                one.iter().for_each(|it| _ = self.deliver_message(it.channel, it.message, it.sharded))
            }
            Item::Answer(answer) => self.handle_notice(*answer),
            Item::Barrier(client, number) => {
                self.push.inbox.passed.push(client);
                self.completion().answer_waiting(client, number, b"", None);
            }
        }
    }
}
