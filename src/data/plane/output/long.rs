//! Long output, which bypasses the turn's shared buffer. A client's output of a turn is its [`Chain`] and then its segment.

use super::Out;
use crate::client::{Client, NO_SEGMENT, PendingReply};
use coreslot_base::chain::{Chain, chunk_size};
use coreslot_base::ids::ClientRef;
use coreslot_base::parcel::{Parcel, interleave};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The output that precedes each client's segment, and is sent without being copied.
#[derive(Default)]
pub struct Attachments {
    #[expect(clippy::box_collection, reason = "most turns create and drop this unused")]
    chains: Option<Box<BTreeMap<ClientRef, Chain>>>,
    /// The total size of `chains`.
    pub(super) bytes: usize,
}

impl Attachments {
    #[inline(always)]
    pub(super) fn clear(&mut self) {
        if self.chains.is_some() {
            self.chains = None;
        }
        self.bytes = 0;
    }

    /// Returns the size of a client's attachments.
    #[inline]
    pub fn bytes_of(&self, client: ClientRef) -> usize {
        self.chains.as_ref().and_then(|chains| chains.get(&client)).map_or(0, Chain::len)
    }

    #[doc(hidden)]
    pub fn take_chain(&mut self, client: ClientRef) -> Chain {
        let chain = self.chains.as_mut().and_then(|chains| chains.remove(&client)).unwrap_or_default();
        self.bytes -= chain.len();
        chain
    }

    /// Takes a client's attachments and their offsets in its segment.
    pub fn take(&mut self, client: ClientRef, _length: usize) -> impl Iterator<Item = (usize, Parcel)> {
        self.take_chain(client).into_parcels().into_iter().map(|parcel| (0, parcel))
    }

    /// Takes a client's attachments and joins them with its segment `bytes`.
    pub fn take_parts(&mut self, client: ClientRef, bytes: &[u8]) -> Vec<Parcel> {
        interleave(bytes, self.take(client, bytes.len()))
    }
}

impl Out {
    /// Appends output ahead of the client's pending replies. Returns all of its output of this turn.
    pub(crate) fn append_ahead(&mut self, client: &mut Client, more: Chain) -> &mut Chain {
        self.open(client);
        let start = self.segments[client.segment as usize].start;
        self.attachments.bytes += self.bytes.len() - start + more.len();
        let chain = self.attachments.chains.get_or_insert_default().entry(client.reference).or_default();
        chain.take_end_of(&mut self.bytes, start);
        chain.append(more);
        chain
    }

    /// Appends the client's next reply.
    pub(crate) fn append_reply(&mut self, client: &mut Client, reply: Chain) {
        match client.queue.is_empty() {
            _ if client.session.reply_mode.is_silent() => {}
            true => _ = self.append_ahead(client, reply),
            false => {
                let number = client.push_pending(PendingReply::Ready(Vec::new()));
                client.backlog.enqueue(number, reply);
            }
        }
    }

    /// Like [`push_message`](Self::push_message), for a message that its subscribers share.
    pub(crate) fn share_message(&mut self, client: &mut Client, message: &Parcel) {
        if client.is_in_exec() || !client.takes_messages_at_once() {
            return self.push_message(client, message);
        }
        self.append_ahead(client, Chain::default()).push(message.clone());
        self.attachments.bytes += message.len();
    }

    /// Like [`deliver`](Self::deliver), for a long reply.
    pub(crate) fn deliver_chain(&mut self, client: &mut Client, number: u32, reply: Chain) {
        match client.queue.get(number.wrapping_sub(client.front) as usize) {
            Some(PendingReply::Waiting) if number == client.front => _ = self.append_ahead(client, reply),
            Some(PendingReply::Waiting) => client.backlog.enqueue(number, reply),
            _ => {}
        }
        self.deliver(client, number, b"");
    }

    /// Outputs a reply that has reached the front of the queue, and may be long.
    #[inline(never)]
    pub(super) fn dequeue_long(&mut self, client: &mut Client, bytes: Vec<u8>) {
        if let Some(chain) = client.backlog.dequeue(client.front) {
            self.append_ahead(client, chain);
        }
        if self.bytes.len() + bytes.len() > 4 * chunk_size() && bytes.len() > super::SPARE_BYTES {
            self.append_ahead(client, Parcel::from(bytes).into());
        } else {
            self.bytes.extend(bytes);
        }
    }

    /// Moves a long segment out of the shared buffer, and cuts the client's output of this turn if it exceeds `limit`.
    #[cold]
    pub(crate) fn bound(&mut self, client: &mut Client, limit: usize) {
        if client.segment != NO_SEGMENT && (self.length_of(client) > chunk_size() || self.bytes_of(client) > limit) {
            self.append_ahead(client, Chain::default()).cut_above(limit);
        }
    }

    /// Completes a bulk reply whose header has already been written.
    #[deprecated = "long replies are attached whole"]
    pub fn attach(&mut self, client: &mut Client, string: Arc<Vec<u8>>) {
        self.append_reply(client, bulk_body(string));
    }

    /// Attaches `string` after the bulk header that ends the client's segment.
    #[deprecated = "long replies are attached whole"]
    pub fn attach_in_place(&mut self, client: &mut Client, string: Arc<Vec<u8>>) {
        self.append_ahead(client, bulk_body(string));
    }
}

fn bulk_body(string: Arc<Vec<u8>>) -> Chain {
    let mut body = Chain::from(Parcel::from(string));
    body.extend(b"\r\n");
    body
}
