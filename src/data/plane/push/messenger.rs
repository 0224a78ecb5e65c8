//! Takes a published message or keyspace event to the subscribers of all cores.

use super::channels::PubSub;
use super::inbox::{Inbox, Item};
use super::publish::Publisher;
use crate::PlaneOptions;
use crate::client::table::Clients;
use crate::message::push::{Listeners, Source};
use crate::outbox::Outbox;
use crate::output::Out;
use crate::role::Role;
use crate::subscribers::Receivers;
use crate::write_log::{Log, Publication, Unit};
use coreslot_base::ids::ClientSlot;
use coreslot_base::notify::Class;
use coreslot_command::exec::Event;
use coreslot_contract::publications::{Publications, Published};
use coreslot_slot::Slot;
use coreslot_storage::origin::Origin;

/// Borrows what publishing needs.
pub(crate) struct Messenger<'p> {
    pub pubsub: &'p PubSub,
    pub publisher: &'p mut Publisher,
    pub inbox: &'p mut Inbox,
    pub clients: &'p mut Clients,
    pub out: &'p mut Out,
    pub outbox: &'p mut Outbox,
    pub log: &'p mut Log,
    /// Whether the running command comes from a stream.
    pub is_applying: bool,
    pub role: &'p Role,
    pub options: &'p PlaneOptions,
}

impl Messenger<'_> {
    /// Sends a message to the subscribers of all cores. Returns the number of matching subscriptions.
    pub fn publish(&mut self, source: Source, published: Published<'_>) -> u64 {
        let Published { sharded, channel, message } = published;
        // Defer the message until the transaction or script is logged, so that subscribers cannot learn of unlogged
        // writes. Once one message is deferred, later ones are too, to keep their order.
        let awaits_log = |unit: &&mut Unit| self.role.replies_wait() && !self.is_applying || !unit.messages.is_empty();
        let Some(unit) = self.log.unit.as_mut().filter(awaits_log) else { return self.send(source, published) };
        let count = self.options.common.subscribers.of(channel, sharded).count;
        if count > 0 {
            unit.shards |= source.shards;
            self.log.publish(Publication { channel: channel.into(), message: message.into(), sharded });
        }
        count
    }

    /// Sends a replicated message to the subscribers of this core only.
    pub fn publish_on_core(&mut self, published: Published<'_>) {
        self.publisher.add_listeners(Listeners { cores: 1 << self.options.core.0, bus: false });
        self.receive(&self.publisher.source(None, 0), published);
    }

    /// Publishes keyspace events that a command of `client` has caused.
    pub fn announce(&mut self, events: Vec<Event>, notify: Class, client: Option<Origin>) {
        for event in events {
            let source = self.publisher.source(client, 1 << self.options.owners.of(Slot::of_key(&event.key)).0);
            event.publish(notify, |channel, message| {
                self.publish(source, Published { sharded: false, channel, message });
            });
        }
    }

    /// Logs a transaction or script of `origin`, and publishes the messages that were deferred until it was logged.
    #[inline]
    pub fn end_unit(mut self, unit: Unit, origin: Origin) {
        let shards = unit.shards;
        self.log.end(unit);
        if !self.log.messages.is_empty() {
            let messages = std::mem::take(&mut self.log.messages);
            self.send_deferred(messages, origin, shards);
        }
    }

    fn send_deferred(&mut self, messages: Vec<Publication>, origin: Origin, shards: u128) {
        let source = self.publisher.source(Some(origin), shards);
        for Publication { channel, message, sharded } in &messages {
            self.send(source, Published { sharded: *sharded, channel, message });
        }
    }

    fn send(&mut self, source: Source, published: Published<'_>) -> u64 {
        if self.options.cores == 1 {
            return self.pubsub.deliver(self.clients, self.out, published) as u64;
        }
        let Receivers { count, cores } = self.options.common.subscribers.of(published.channel, published.sharded);
        let here = 1 << self.options.core.0;
        self.publisher.add_listeners(Listeners { cores, bus: false });
        if cores & !here != 0 {
            self.publisher.send_to_cores(self.outbox, cores & !here, source, published);
        }
        if cores & here != 0 {
            self.receive(&source, published);
        }
        count
    }

    /// Delivers a message to this core's subscribers, or holds it if other messages may have to be delivered first.
    pub fn receive(&mut self, source: &Source, published: Published<'_>) {
        if self.inbox.must_hold(source) {
            let bytes = published.channel.len() + published.message.len();
            self.inbox.hold(*source, Item::Message(Publications::from_iter([published])), bytes);
        } else {
            self.pubsub.deliver(self.clients, self.out, published);
        }
    }

    /// Ensures that earlier messages are delivered before a client's subscriptions change. Returns whether the client must wait
    /// and retry its command.
    pub fn awaits_earlier_messages(&mut self, at: ClientSlot) -> bool {
        let client = &mut self.clients[at];
        if !client.is_in_exec() {
            return client.has_hops() || self.inbox.delays(client);
        }
        let origin = Origin { core: self.options.core, client: client.reference };
        if let Some(unit) = &mut self.log.unit {
            let (messages, shards) = (std::mem::take(&mut unit.messages), unit.shards);
            self.send_deferred(messages, origin, shards);
        }
        false
    }
}
