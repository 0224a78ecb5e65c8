//! The output of a turn: replies, messages to other threads, and what only the driver can do.
//!
//! Owned by the data core. A client's replies are one segment of one buffer, and the long strings that are attached to it.

use super::client::withheld::Guard;
use super::client::{Client, NO_SEGMENT};
use super::message::{Message, ThreadId};
use crate::base::ids::ClientRef;
use crate::base::limits;
use crate::base::parcel::{Parcel, interleave};
use crate::data::plane::message::replication::ReplicaHandoff;
use crate::resp::Reply;
use std::sync::Arc;

/// See the module's header.
#[derive(Default)]
pub struct Output {
    /// Replies of this turn.
    pub replies: Out,
    /// Messages to other threads, to be sent in this order.
    pub messages: Vec<(ThreadId, Message)>,
    /// Clients to close once they have their replies.
    pub closing: Vec<ClientRef>,
    /// What the driver is to do.
    pub actions: Vec<Action>,
    /// Replies nobody wants: CLIENT REPLY OFF and SKIP.
    pub unwanted: Vec<u8>,
}

/// Something only the driver can do.
#[derive(Debug)]
pub enum Action {
    /// Close the socket; `remove` was called already.
    Close(ClientRef),
    /// Take the socket from the ring and give it to the bus core; `depart` was called already.
    Depart(ClientRef, Box<ReplicaHandoff>),
    /// Stop reading from the socket.
    PauseReading(ClientRef),
    /// Read from it again.
    ResumeReading(ClientRef),
}

/// One client's replies within the outbox of a turn.
#[derive(Clone, Copy, Debug)]
pub struct Segment {
    /// Who gets them.
    pub client: ClientRef,
    /// First byte.
    pub start: usize,
    /// One past the last byte.
    pub end: usize,
}

/// The replies of a turn.
#[derive(Default)]
pub struct Out {
    /// All of them one after the other.
    pub bytes: Vec<u8>,
    /// Whose is what; one segment a client.
    pub segments: Vec<Segment>,
    /// The segment being written, whose end is the end of `bytes`.
    open: Option<u32>,
    /// Long strings that are a part of segments, though not of `bytes`.
    pub attachments: Attachments,
    /// By segment, messages that are to follow it; and their bytes in all.
    spills: Vec<Vec<u8>>,
    spilled: usize,
}

/// Long strings among the replies, each with its client and the place in that one's segment where it belongs.
#[derive(Default)]
pub struct Attachments {
    strings: Vec<(ClientRef, usize, Arc<Vec<u8>>)>,
    /// Of all strings.
    bytes: usize,
}

impl Attachments {
    /// Returns how many bytes of them are a client's.
    #[inline]
    pub fn bytes_of(&self, client: ClientRef) -> usize {
        self.strings.iter().filter(|(of, ..)| *of == client).map(|(.., string)| string.len()).sum()
    }

    /// Takes a client's strings out, each with its place. Its segment has `length` bytes: none if it was thrown away.
    pub fn take(&mut self, client: ClientRef, length: usize) -> impl Iterator<Item = (usize, Parcel)> {
        let taken = self.strings.extract_if(.., move |(of, ..)| *of == client);
        let counted = taken.inspect(|(.., string)| self.bytes -= string.len());
        counted.filter(move |(_, place, _)| *place <= length).map(|(_, place, string)| (place, string.into()))
    }

    /// Returns all that a client gets, in order: `bytes` of its segment, and its strings between them.
    pub fn take_parts(&mut self, client: ClientRef, bytes: &[u8]) -> Vec<Parcel> {
        interleave(bytes, self.take(client, bytes.len()))
    }
}

impl Out {
    /// Returns how many bytes there are, with those that are attached.
    #[inline(always)]
    pub fn size(&self) -> usize {
        self.bytes.len() + self.attachments.bytes
    }

    /// Returns where the client's next reply goes.
    #[inline]
    pub fn buffer_for<'o>(&'o mut self, client: &'o mut Client, unwanted: &'o mut Vec<u8>) -> &'o mut Vec<u8> {
        if client.session.reply_mode.is_silent() {
            return unwanted;
        }
        if !client.queue.is_empty() {
            return client.tail();
        }
        self.open(client);
        &mut self.bytes
    }

    /// Makes the end of `bytes` a part of the client's segment.
    #[inline(always)]
    pub fn open(&mut self, client: &mut Client) {
        if self.open != Some(client.segment) {
            self.switch_to(client);
        }
    }

    fn switch_to(&mut self, client: &mut Client) {
        self.end_segment();
        if client.segment == NO_SEGMENT {
            client.segment = self.segments.len() as u32;
            let start = self.bytes.len();
            self.segments.push(Segment { client: client.reference, start, end: start });
        } else {
            self.move_to_end(client.segment as usize);
        }
        self.open = Some(client.segment);
    }

    /// Moves a segment that was written earlier in this turn to the end, where it can grow in one piece.
    fn move_to_end(&mut self, index: usize) {
        let (segment, start) = (&mut self.segments[index], self.bytes.len());
        self.bytes.extend_from_within(segment.start..segment.end);
        if let Some(spill) = self.spills.get_mut(index) {
            self.spilled -= spill.len();
            self.bytes.append(spill);
        }
        (segment.start, segment.end) = (start, self.bytes.len());
    }

    /// Returns a writer for a push message, which CLIENT REPLY does not silence.
    pub fn message_to<'o>(&'o mut self, client: &'o mut Client) -> Reply<'o> {
        let proto = client.session.proto;
        if client.takes_messages_at_once() {
            self.open(client);
            return Reply::new(&mut self.bytes, proto);
        }
        Reply::new(client.tail(), proto)
    }

    /// Adds a published message to what a client gets. Subscribers get theirs in turns, so it waits beside the segment, which
    /// would otherwise move for each.
    pub fn push_message(&mut self, client: &mut Client, message: &[u8]) {
        if !client.takes_messages_at_once() {
            return client.tail().extend_from_slice(message);
        }
        if client.segment == NO_SEGMENT || self.open == Some(client.segment) {
            self.open(client);
            return self.bytes.extend_from_slice(message);
        }
        let index = client.segment as usize;
        self.spills.resize_with(self.spills.len().max(index + 1), Vec::new);
        self.spills[index].extend_from_slice(message);
        self.spilled += message.len();
        if self.spilled > limits::SPILLED_OUTPUT {
            self.close();
        }
    }

    /// Goes on with a reply that is the head of `string` so far: without a copy if nothing holds up the client's replies.
    #[cold]
    pub fn attach(&mut self, client: &mut Client, string: Arc<Vec<u8>>) {
        if !client.queue.is_empty() {
            let tail = client.tail();
            tail.extend_from_slice(&string);
            return tail.extend_from_slice(b"\r\n");
        }
        self.attach_in_place(client, string);
    }

    /// The same, where that head is the last of the client's segment.
    pub fn attach_in_place(&mut self, client: &mut Client, string: Arc<Vec<u8>>) {
        self.open(client);
        self.attachments.bytes += string.len();
        self.attachments.strings.push((client.reference, self.length_of(client), string));
        self.bytes.extend_from_slice(b"\r\n");
    }

    /// Returns how many bytes a client has of these replies.
    pub fn bytes_of(&self, client: &Client) -> usize {
        self.length_of(client) + self.attachments.bytes_of(client.reference)
    }

    /// The same without its attachments.
    fn length_of(&self, client: &Client) -> usize {
        let index = client.segment as usize;
        let end = |segment: &Segment| if self.open == Some(client.segment) { self.bytes.len() } else { segment.end };
        let spilled = self.spills.get(index).map_or(0, Vec::len);
        self.segments.get(index).map_or(0, |segment| end(segment).saturating_sub(segment.start) + spilled)
    }

    /// Has the next reply that is written here for a client wait to be confirmed.
    #[inline(never)]
    pub fn guard(&self, client: &mut Client, guard: Guard) {
        let made = self.bytes_of(client);
        client.withheld.get_or_insert_default().guard(made, guard);
    }

    /// Makes the segments tell all that was written.
    pub fn close(&mut self) {
        self.end_segment();
        while self.spilled > 0
            && let Some(spill) = self.spills.last()
        {
            if !spill.is_empty() {
                self.move_to_end(self.spills.len() - 1);
            }
            self.spills.pop();
        }
    }

    /// Fixes the end of the segment being written.
    fn end_segment(&mut self) {
        if let Some(open) = self.open.take() {
            self.segments[open as usize].end = self.bytes.len();
        }
    }

    /// Forgets all of it, keeping a bounded amount of memory.
    pub fn clear(&mut self) {
        // A turn that is cut short has more than the limit, and room for twice that.
        const KEEP: usize = 4 * limits::FLUSH_OUTPUT;
        self.bytes.clear();
        self.bytes.shrink_to(KEEP);
        self.segments.clear();
        self.open = None;
        self.attachments = Attachments::default();
        self.spills.clear();
        self.spilled = 0;
    }
}
