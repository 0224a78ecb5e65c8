//! PUBLISH, SPUBLISH and keyspace events: routes messages, in batches, to the cores that have subscribers and to other nodes.
//!
//! A publisher does not wait for delivery. The mesh guarantees that a message arrives before anything that causally
//! follows the PUBLISH reply. Receivers restore the [`order`](super::order) of a pipeline that ran on several cores.

use crate::Plane;
use crate::client::SCRIPT_CLIENT;
use crate::message::push::{Listeners, RoundId, RoundPosition, Source, SourcedMessages};
use crate::message::query::Query;
use crate::message::{Message, Notice, ThreadId};
use crate::outbox::Outbox;
use crate::request::{Done, Request};
use crate::subscribers::cores_in;
use crate::write_log::Author;
use coreslot_base::ids::ClientSlot;
use coreslot_base::simulation::Threshold;
use coreslot_contract::log::Audience;
use coreslot_contract::publications::Published;
use coreslot_resp::Error;
use coreslot_storage::origin::Origin;
use std::sync::Arc;

/// The per-message overhead in bytes, counted for backpressure.
const OVERHEAD: usize = 64;

/// Batches consecutive published messages. Any other mesh message from this core ends the batch, which preserves the order.
#[derive(Default)]
pub struct Publisher {
    for_cores: SourcedMessages,
    cores: u128,
    for_nodes: SourcedMessages,
    /// The index in the outbox at which the batch will be inserted.
    position: usize,
    /// The number of bytes published since the last backpressure wait, and the bitmask of the cores that they were sent to.
    unconfirmed: (usize, u128),
    /// The running command's position in the total order of rounds, or `None` if the command belongs to no round.
    in_round: Option<RoundPosition>,
    /// For each round that is executing commands on this core, the threads to notify when the round ends.
    listeners: Vec<(RoundId, Listeners)>,
}

impl Publisher {
    /// Returns the running command's client, shards and round position. Receivers use these to order the command's messages.
    /// `shards` must not include a store that is on this core for other work, because it can be at another point in the order of rounds.
    #[inline]
    pub(crate) fn source(&self, client: Option<Origin>, shards: u128) -> Source {
        Source { client, shards, position: self.in_round }
    }

    #[inline]
    pub(crate) fn set_position(&mut self, position: Option<RoundPosition>) {
        self.in_round = position;
    }

    /// Sets the running command's number within its round, if it has one.
    #[inline(always)]
    pub(crate) fn set_order(&mut self, order: u32) {
        if let Some(position) = &mut self.in_round {
            position.order = order;
        }
    }

    /// Records that these threads must be notified when the running command's round ends.
    pub(crate) fn add_listeners(&mut self, more: Listeners) {
        let Some(RoundPosition { round, .. }) = self.in_round else { return };
        match self.listeners.iter_mut().find(|(id, _)| *id == round) {
            Some((_, listeners)) => listeners.add(more),
            None => self.listeners.push((round, more)),
        }
    }

    #[inline]
    pub(crate) fn take_listeners(&mut self, round: RoundId) -> Option<Listeners> {
        let index = self.listeners.iter().position(|(id, _)| *id == round)?;
        Some(self.listeners.swap_remove(index).1)
    }

    /// Prepares to add a message, which must be ordered after everything that this core has sent.
    fn open(&mut self, outbox: &mut Outbox, next: Published<'_>) -> &mut Publisher {
        outbox.flush_batches();
        let size = next.channel.len() + next.message.len() + OVERHEAD;
        if self.position != outbox.queue().len()
            || self.for_nodes.messages().as_bytes().len() + size > Threshold::PublishAhead.get()
        {
            self.flush(outbox);
        }
        self.position = outbox.queue().len();
        self.unconfirmed.0 += size;
        self
    }

    /// Adds a message to the batch. `cores` is the bitmask of the cores that must receive it.
    pub(super) fn send_to_cores(&mut self, outbox: &mut Outbox, cores: u128, source: Source, published: Published<'_>) {
        self.open(outbox, published).for_cores.push(source, cores, published);
        self.cores |= cores;
        self.unconfirmed.1 |= self.cores;
    }

    /// Moves the open batches to the outbox.
    #[inline]
    pub(crate) fn flush(&mut self, outbox: &mut Outbox) {
        if self.cores != 0 || !self.for_nodes.messages().as_bytes().is_empty() {
            self.close(outbox.queue());
        }
    }

    fn close(&mut self, out: &mut Vec<(ThreadId, Message)>) {
        let batch = (self.cores != 0).then(|| Arc::new(std::mem::take(&mut self.for_cores).indexed(self.cores)));
        let to_cores = cores_in(std::mem::take(&mut self.cores))
            .filter_map(|core| Some((core.into(), Notice::Published(batch.clone()?))));
        let for_nodes =
            Some(std::mem::take(&mut self.for_nodes)).filter(|batch| !batch.messages().as_bytes().is_empty());
        let notices = to_cores.chain(for_nodes.map(|batch| (ThreadId::BUS, Notice::Broadcast(Box::new(batch)))));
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
    let origin = match at {
        SCRIPT_CLIENT => plane.scripts.job().origin,
        _ => Origin { core: plane.core(), client: plane.clients[at].reference },
    };
    let shards = match plane.clients[at].session.multi.as_ref().and_then(|multi| multi.running.as_ref()) {
        _ if at == SCRIPT_CLIENT => plane.scripts.job().held,
        cores => cores.into_iter().flatten().fold(0, |bits, core| bits | 1 << core.0),
    };
    let source = plane.push.publisher.source(Some(origin), shards);
    if has_peers {
        plane.push.publisher.add_listeners(Listeners { cores: 0, bus: true });
        plane.push.publisher.open(&mut plane.outbox, published).for_nodes.push(source, 0, published);
    } else if !plane.settings.cluster_enabled && plane.replication.log.reaches_replicas() {
        // Log the command for replicas only. If it were in the AOF, loading the AOF would publish the message again.
        let log = &mut plane.replication.log;
        log.author = Author { client: Some(origin), stores: shards, is_woken: false };
        log.command_for(Audience::Replicas, plane.clients[at].session.db, request.args);
        log.author = Author::UNKNOWN;
    }
    let count = plane.messenger().publish(source, published) as i64;
    let (bytes, cores) = plane.push.publisher.unconfirmed;
    if bytes <= Threshold::PublishAhead.get() {
        return plane.respond(at, |reply| reply.int(count));
    }
    // Backpressure: the publisher waits until the receivers have processed all messages sent so far.
    let receivers = cores_in(cores).map(ThreadId::from).chain(has_peers.then_some(ThreadId::BUS));
    plane.ask(at, receivers, Query::Ping, move |plane, _| {
        plane.push.publisher.unconfirmed = (0, 0);
        plane.respond(at, |reply| reply.int(count))
    })
}
