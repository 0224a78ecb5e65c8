//! The receiving side of pub/sub on a data core: delivers messages in [`order`](super::order).

use super::order::{MAX_BYTES, MessageOrder};
use crate::Plane;
use crate::client::Client;
use crate::client::table::Clients;
use crate::message::Notice;
use crate::message::push::{RoundId, Source};
use coreslot_base::ids::{ClientRef, CoreId};
use coreslot_base::simulation::Threshold;
use coreslot_contract::publications::{Publications, Published};
use coreslot_contract::settings::Settings;
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::iter::Peekable;

/// The most ticks over which a burst of released messages is spread.
const MAX_BURST_TICKS: usize = 10;

pub(super) enum Item {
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
    /// Items in their final order, which were too many to deliver at once, and the least bytes to deliver per step.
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
    pub(super) fn must_hold(&self, source: &Source) -> bool {
        self.order.must_hold(source) || !self.released.is_empty()
    }

    /// Returns whether nothing waits for delivery.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        !self.must_hold(&Source::default())
    }

    pub(super) fn hold(&mut self, source: Source, item: Item, bytes: usize) {
        if self.order.must_hold(&source) { self.order.push(source, item, bytes) } else { self.released.push_back(item) }
    }

    /// Returns whether earlier messages have yet to be delivered. If so, the client's replies wait for them.
    pub(super) fn delays(&mut self, client: &mut Client) -> bool {
        let waits = !self.is_empty() && !self.passed.contains(&client.reference);
        if waits {
            self.hold(Source::default(), Item::Barrier(client.reference, client.delay_replies()), 0);
        }
        waits
    }

    /// Releases the items that waited for `round`. Returns whether no earlier ones are still being delivered.
    pub(crate) fn end_round(&mut self, round: RoundId) -> bool {
        let (items, was_idle) = (self.order.end_round(round), self.released.is_empty());
        self.step_bytes += items.iter().map(Item::bytes).sum::<usize>() / MAX_BURST_TICKS;
        self.released.extend(items);
        was_idle
    }

    /// Returns whether items are released, and the subscribers have room for more. `unsent` counts output that is still in `Out`.
    #[inline]
    pub(crate) fn may_deliver(
        &self,
        clients: &Clients,
        settings: &Settings,
        unsent: impl Fn(&Client) -> usize,
    ) -> bool {
        let has_room = |client: &Client| {
            client.session.subscriptions.is_none()
                || client.output_bytes() + client.hops.flags.gated_bytes + unsent(client) <= max_held_bytes(settings)
        };
        !self.released.is_empty() && clients.iter().all(has_room)
    }

    /// Returns whether so many messages wait that publishers have to wait too.
    pub(crate) fn is_full(&self, settings: &Settings) -> bool {
        self.order.bytes() > max_held_bytes(settings) || !self.released.is_empty()
    }

    #[inline]
    pub(crate) fn end_turn(&mut self) {
        self.passed.clear();
    }
}

fn max_held_bytes(settings: &Settings) -> usize {
    match settings.output_limit_pubsub.hard as usize {
        0 => MAX_BYTES,
        hard => MAX_BYTES.min(hard / 4),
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
            self.messenger().receive(source, first);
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
                self.push.inbox.hold(source, Item::Answer(Box::new(answer)), bytes);
            }
            _ => self.handle_notice(answer),
        }
    }

    /// Delivers as many released items as a subscriber can take at once. Called whenever the subscribers have read
    /// the last ones, and on every tick, so that a slow one cannot delay the others for long.
    pub(crate) fn deliver_released(&mut self) {
        let mut room = max_held_bytes(&self.settings).max(self.push.inbox.step_bytes).max(1);
        while room > 0
            && let Some(item) = self.push.inbox.released.pop_front()
        {
            room = room.saturating_sub(item.bytes());
            match item {
                Item::Message(messages) => {
                    for message in messages.iter() {
                        self.push.pubsub.deliver(&mut self.clients, &mut self.output.replies, message);
                    }
                }
                Item::Answer(answer) => self.handle_notice(*answer),
                Item::Barrier(client, number) => {
                    self.push.inbox.passed.push(client);
                    self.completion().answer_waiting(client, number, b"", None);
                }
            }
        }
        if self.push.inbox.released.is_empty() {
            self.push.inbox.released = VecDeque::new();
            self.push.inbox.step_bytes = 0;
        }
    }
}
