//! PUBLISH, SPUBLISH and keyspace events: routes messages, in batches, to the cores that have subscribers and to other nodes.
//!
//! A publisher does not wait for delivery. The mesh has a message arrive before anything that follows from its reply.

use crate::base::ids::ClientSlot;
use crate::base::limits;
use crate::contract::publications::{Publications, Published};
use crate::data::exec::Event;
use crate::data::plane::Plane;
use crate::data::plane::message::query::Query;
use crate::data::plane::message::{Message, Notice, ThreadId};
use crate::data::plane::outbox::Outbox;
use crate::data::plane::request::{Done, Request};
use crate::data::subscribers::cores_in;
use crate::data::write_log::Publication;
use crate::resp::Error;
use std::sync::Arc;

/// What a message counts for backpressure, in addition to its bytes.
const OVERHEAD: usize = 64;

/// Messages that were published since the core last sent anything else.
#[derive(Default)]
pub struct Publisher {
    for_cores: Publications,
    cores: u128,
    for_nodes: Publications,
    /// Their place among the core's outgoing messages.
    position: usize,
    /// Bytes sent since a publisher last waited for the receivers, and the cores that got them.
    unconfirmed: (usize, u128),
}

impl Publisher {
    /// Prepares for a message that comes after all that this core has sent.
    fn open(&mut self, outbox: &mut Outbox, next: Published<'_>) -> &mut Publisher {
        outbox.flush_batches();
        let size = next.channel.len() + next.message.len() + OVERHEAD;
        if self.position != outbox.queue().len() || self.for_nodes.as_bytes().len() + size > limits::PUBLISH_AHEAD {
            self.flush(outbox);
        }
        self.position = outbox.queue().len();
        self.unconfirmed.0 += size;
        self
    }

    /// Adds a message for the set `cores`.
    fn send_to_cores(&mut self, outbox: &mut Outbox, cores: u128, published: Published<'_>) {
        self.open(outbox, published).for_cores.push(published);
        self.cores |= cores;
        self.unconfirmed.1 |= self.cores;
    }

    /// Moves the open batches to the outbox.
    #[inline]
    pub(crate) fn flush(&mut self, outbox: &mut Outbox) {
        if self.cores != 0 || !self.for_nodes.as_bytes().is_empty() {
            self.close(outbox.queue());
        }
    }

    fn close(&mut self, out: &mut Vec<(ThreadId, Message)>) {
        let batch = (self.cores != 0).then(|| Arc::new(std::mem::take(&mut self.for_cores)));
        let to_cores = cores_in(std::mem::take(&mut self.cores))
            .filter_map(|core| Some((core.into(), Notice::Publish(batch.clone()?))));
        let for_nodes = Some(std::mem::take(&mut self.for_nodes)).filter(|batch| !batch.as_bytes().is_empty());
        let notices = to_cores.chain(for_nodes.map(|batch| (ThreadId::BUS, Notice::Broadcast(batch))));
        out.splice(self.position..self.position, notices.map(|(to, notice)| (to, Message::Notice(notice))));
    }
}

pub(super) fn publish(plane: &mut Plane, at: ClientSlot, request: &Request<'_>, sharded: bool) -> Done {
    if sharded {
        plane.check_channels(at, &request.args[1..2])?;
    }
    let (channel, message) = (request.args[1], request.args[2]);
    if u32::try_from(channel.len().max(message.len())).is_err() {
        return Err(Error::new("ERR a published message must be shorter than 4 GiB"));
    }
    let published = Published { sharded, channel, message };
    let has_peers = plane.settings.cluster_enabled && plane.topology.nodes.len() > 1;
    if has_peers {
        plane.push.publisher.open(&mut plane.outbox, published).for_nodes.push(published);
    } else if !plane.settings.cluster_enabled {
        plane.log_as_sent(plane.clients[at].session.db, request.args);
    }
    let log = &plane.replication.log;
    let count = if log.is_in_unit() && plane.role.replies_wait() || !log.messages.is_empty() {
        // Subscribers must not learn of writes that the log does not have yet, and later messages keep their order.
        plane.replication.log.publish(Publication { channel: channel.into(), message: message.into(), sharded });
        plane.options.common.subscribers.of(channel, sharded).count
    } else {
        plane.deliver_everywhere(channel, message, sharded)
    } as i64;
    let (bytes, cores) = plane.push.publisher.unconfirmed;
    if bytes <= limits::PUBLISH_AHEAD {
        return plane.respond(at, |reply| reply.int(count));
    }
    // Backpressure: publishers wait until the receivers have taken everything so far.
    let receivers = cores_in(cores).map(ThreadId::from).chain(has_peers.then_some(ThreadId::BUS));
    plane.ask(at, receivers, Query::Ping, move |plane, _| {
        plane.push.publisher.unconfirmed = (0, 0);
        plane.respond(at, |reply| reply.int(count))
    })
}

impl Plane {
    /// Delivers a message to the subscribers of all cores. Returns how many there are.
    pub(crate) fn deliver_everywhere(&mut self, channel: &[u8], message: &[u8], sharded: bool) -> u64 {
        if self.options.cores == 1 {
            return self.deliver_message(channel, message, sharded) as u64;
        }
        let (receivers, here) = (self.options.common.subscribers.of(channel, sharded), 1 << self.core().0);
        if receivers.cores & !here != 0 {
            let published = Published { sharded, channel, message };
            self.push.publisher.send_to_cores(&mut self.outbox, receivers.cores & !here, published);
        }
        if receivers.cores & here != 0 {
            self.deliver_message(channel, message, sharded);
        }
        receivers.count
    }

    /// Publishes keyspace events.
    pub(crate) fn announce(&mut self, events: Vec<Event>) {
        let notify = self.settings.notify;
        for event in events {
            event.publish(notify, |channel, message| {
                self.deliver_everywhere(channel, message, false);
            });
        }
    }
}
