//! The output of a turn: replies, messages to other threads, and what only the driver can do.

use super::client::withheld::Guard;
use super::client::{Client, NO_SEGMENT};
use super::message::{Message, ThreadId};
use crate::base::ids::ClientRef;
use crate::data::plane::message::replication::ReplicaHandoff;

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
}

impl Out {
    /// Returns where the client's next reply goes.
    #[inline]
    pub fn buffer_for<'o>(&'o mut self, client: &'o mut Client, unwanted: &'o mut Vec<u8>) -> &'o mut Vec<u8> {
        if client.session.reply_mode.is_silent() { unwanted } else { self.ordered_buffer_for(client) }
    }

    /// Straight to the turn's replies, or behind those still owed to the client.
    #[inline]
    pub fn ordered_buffer_for<'o>(&'o mut self, client: &'o mut Client) -> &'o mut Vec<u8> {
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
        self.close();
        if client.segment == NO_SEGMENT {
            client.segment = self.segments.len() as u32;
            let start = self.bytes.len();
            self.segments.push(Segment { client: client.reference, start, end: start });
        } else {
            // It wrote earlier in this turn: its bytes move to the end, to stay in one piece.
            let segment = &mut self.segments[client.segment as usize];
            let start = self.bytes.len();
            self.bytes.extend_from_within(segment.start..segment.end);
            segment.start = start;
        }
        self.open = Some(client.segment);
    }

    /// Returns how many bytes a client has of these replies.
    pub fn bytes_of(&self, client: &Client) -> usize {
        let end = |segment: &Segment| if self.open == Some(client.segment) { self.bytes.len() } else { segment.end };
        self.segments.get(client.segment as usize).map_or(0, |segment| end(segment).saturating_sub(segment.start))
    }

    /// Has the next reply that is written here for a client wait to be confirmed.
    #[inline(never)]
    pub fn guard(&self, client: &mut Client, guard: Guard) {
        let made = self.bytes_of(client);
        client.withheld.get_or_insert_default().guard(made, guard);
    }

    /// Fixes the end of the segment being written.
    pub fn close(&mut self) {
        if let Some(open) = self.open.take() {
            self.segments[open as usize].end = self.bytes.len();
        }
    }

    /// Forgets all of it, keeping a bounded amount of memory.
    pub fn clear(&mut self) {
        // A turn that is cut short has more than the limit, and room for twice that.
        const KEEP: usize = 4 * crate::base::limits::FLUSH_OUTPUT;
        self.bytes.clear();
        self.bytes.shrink_to(KEEP);
        self.segments.clear();
        self.open = None;
    }
}
