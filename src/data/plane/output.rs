//! The output of a turn: replies, and socket operations for the driver (the data core's event loop).
//!
//! Each client's replies form one segment of a shared buffer. Long output is attached by reference. While a client waits for a
//! reply, such as from another core, its later replies go to its own *reply queue* instead.

mod long;

pub use long::Attachments;

use super::client::table::Clients;
use super::client::withheld::Guard;
use super::client::{Client, NO_SEGMENT};
use crate::client::PendingReply;
use coreslot_base::hash::HashSet;
use coreslot_base::ids::{ClientRef, ClientSlot};
use coreslot_base::limits;
use coreslot_command::spec::flag;

use coreslot_resp::Reply;

/// How many buffers are kept for the replies that arrive before their turn, and the largest capacity of one.
const SPARE_BUFFERS: usize = 256;
const SPARE_BYTES: usize = 256;

/// Output for the driver to drain.
#[derive(Default)]
pub struct Output {
    /// Replies of this turn.
    pub replies: Out,
    /// Clients to close after their replies have been sent.
    pub closing: Vec<ClientRef>,
    /// Closed clients for which a reply was dropped. Later replies must not be sent, or they would be matched to the
    /// wrong command.
    pub truncated: HashSet<ClientRef>,
    /// Pending driver actions.
    pub actions: Vec<Action>,
    /// Sink for replies suppressed by CLIENT REPLY OFF and SKIP.
    pub unwanted: Vec<u8>,
}

impl Output {
    /// Returns a mark for `roll_back`.
    pub(crate) fn mark(&mut self, client: &mut Client) -> usize {
        self.replies.mark(client, &mut self.unwanted)
    }

    /// Discards the output written for the client since `mark`.
    pub(crate) fn roll_back(&mut self, client: &mut Client, mark: usize) {
        self.replies.roll_back(client, &mut self.unwanted, mark);
    }
}

/// A socket operation for the driver.
#[derive(Debug)]
pub enum Action {
    /// Close the socket. The client has already been removed from the table.
    Close(ClientRef),
    /// Stop or resume reading from the socket.
    SetReadPaused(ClientRef, bool),
}

/// One client's replies within the turn's output buffer.
#[derive(Clone, Copy, Debug)]
pub struct Segment {
    /// The recipient.
    pub client: ClientRef,
    /// The offset of the first byte in `Out::bytes`.
    pub start: usize,
    /// The offset just past the last byte.
    pub end: usize,
}

/// The replies of a turn.
#[derive(Default)]
pub struct Out {
    /// The concatenated replies.
    pub bytes: Vec<u8>,
    /// One range of `bytes` per client.
    pub segments: Vec<Segment>,
    /// The index of the segment being written, which extends to the end of `bytes`.
    open: Option<u32>,
    /// Long output, which precedes the segments.
    pub attachments: Attachments,
    /// The *spill* buffers, by segment index. Each holds output that has yet to be appended to its segment.
    spills: Vec<Vec<u8>>,
    /// The total size of `spills`, in bytes.
    spilled: usize,
    /// Empty buffers for the replies that arrive before their turn.
    spare: Vec<Vec<u8>>,
    /// The sizes of the *neutral* replies: those that neither show nor acknowledge a write.
    neutral: Vec<(ClientRef, usize)>,
}

impl Out {
    /// Returns the total size, including attachments.
    #[inline(always)]
    pub fn size(&self) -> usize {
        self.bytes.len() + self.attachments.bytes
    }

    /// Returns the size of a closed segment, including its attachments.
    #[inline]
    #[doc(hidden)]
    pub fn size_of(&self, segment: &Segment) -> usize {
        segment.end - segment.start + self.attachments.bytes_of(segment.client)
    }

    /// Returns the buffer for the client's next reply.
    #[inline(always)]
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

    /// Returns the length of the client's part of [`buffer_for`](Self::buffer_for). The length serves as a mark for `roll_back`.
    /// A position in that buffer would not work, because the client's segment can move after other clients get output.
    fn mark(&mut self, client: &mut Client, unwanted: &mut Vec<u8>) -> usize {
        self.buffer_for(client, unwanted).len() - self.start_of(client)
    }

    /// Discards the output written for the client since `mark`.
    fn roll_back(&mut self, client: &mut Client, unwanted: &mut Vec<u8>, mark: usize) {
        let written = self.mark(client, unwanted).saturating_sub(mark);
        let buffer = self.buffer_for(client, unwanted);
        buffer.truncate(buffer.len() - written);
    }

    /// Returns where the client's part of its reply buffer starts.
    fn start_of(&self, client: &Client) -> usize {
        let is_shared = !client.session.reply_mode.is_silent() && client.queue.is_empty();
        if is_shared { self.segments[client.segment as usize].start } else { 0 }
    }

    /// Opens the client's segment for appending.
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

    /// Moves a segment that was written earlier in this turn to the end of `bytes`, where it can grow contiguously.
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

    /// Appends a published message. Only the segment at the end of `bytes` can grow, and deliveries alternate between
    /// subscribers. To avoid moving a segment there for each message, the message may go to a separate *spill* buffer.
    pub fn push_message(&mut self, client: &mut Client, message: &[u8]) {
        if let Some(transaction) = client.session.multi.as_mut().filter(|transaction| transaction.running.is_some()) {
            transaction.bytes += message.len();
            return transaction.messages.extend_from_slice(message);
        }
        if !client.takes_messages_at_once() {
            return client.tail().extend_from_slice(message);
        }
        self.push_ahead(client, message);
    }

    /// Appends a push message before the client's pending replies.
    #[inline]
    pub(crate) fn push_ahead(&mut self, client: &mut Client, message: &[u8]) {
        if client.segment == NO_SEGMENT || self.open == Some(client.segment) {
            self.open(client);
            return self.bytes.extend_from_slice(message);
        }
        self.spill(client.segment as usize, message);
    }

    /// Writes a client's first reply of the turn to a spill buffer if the open segment is longer than the reply. The open segment
    /// can then continue to grow without being moved. Returns whether the reply was written.
    pub fn try_spill(&mut self, client: &mut Client, reply: &[u8]) -> bool {
        let is_longer = |open: u32| self.bytes.len() > self.segments[open as usize].start + reply.len();
        let spills = client.segment == NO_SEGMENT && self.open.is_some_and(is_longer);
        if spills {
            client.segment = self.segments.len() as u32;
            self.segments.push(Segment { client: client.reference, start: 0, end: 0 });
            self.spill(client.segment as usize, reply);
        }
        spills
    }

    fn spill(&mut self, index: usize, message: &[u8]) {
        self.spills.resize_with(self.spills.len().max(index + 1), Vec::new);
        self.spills[index].extend_from_slice(message);
        self.spilled += message.len();
        if self.spilled > limits::SPILLED_OUTPUT {
            self.close();
        }
    }

    /// Returns the size of a client's replies, including attachments.
    pub fn bytes_of(&self, client: &Client) -> usize {
        self.length_of(client) + self.attachments.bytes_of(client.reference)
    }

    /// Like `bytes_of`, but returns 0 if the client has been removed.
    pub(crate) fn bytes_at(&self, clients: &Clients, at: ClientSlot) -> usize {
        clients.at(at).map_or(0, |client| self.bytes_of(client))
    }

    /// Returns the size of a client's replies, excluding attachments.
    fn length_of(&self, client: &Client) -> usize {
        let index = client.segment as usize;
        let end = |segment: &Segment| if self.open == Some(client.segment) { self.bytes.len() } else { segment.end };
        let spilled = self.spills.get(index).map_or(0, Vec::len);
        self.segments.get(index).map_or(0, |segment| end(segment).saturating_sub(segment.start) + spilled)
    }

    /// Withholds the client's next reply until the confirmation required by its `ack-policy` arrives.
    #[inline(never)]
    pub fn guard(&self, client: &mut Client, guard: Guard) {
        let preceding_bytes = self.bytes_of(client);
        client.withheld.get_or_insert_default().guard(preceding_bytes, guard);
    }

    /// Leaves a gap behind the client's last reply, which uses `keys`.
    pub(crate) fn leave_gap(&self, client: &mut Client, keys: Vec<u64>) {
        let preceding_bytes = self.bytes_of(client);
        if !client.queue.is_empty() {
            let number =
                client.push_pending(PendingReply::Guard(Guard { policy: Default::default(), is_write: false }));
            client.withheld.get_or_insert_default().gaps().open(keys, Some(number));
        } else if preceding_bytes + client.withheld_bytes() > 0 {
            let withheld = client.withheld.get_or_insert_default();
            withheld.gaps().open(keys, None);
            withheld.place_gap(preceding_bytes);
        }
    }

    #[inline(never)]
    fn dequeue_guard(&self, client: &mut Client, guard: Guard) {
        let preceding_bytes = self.bytes_of(client);
        client.withheld.get_or_insert_default().dequeue(client.front, preceding_bytes, guard);
    }

    /// Finalizes the segments and merges their spill buffers.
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

    /// Records the end of the segment being written.
    fn end_segment(&mut self) {
        if let Some(open) = self.open.take() {
            self.segments[open as usize].end = self.bytes.len();
        }
    }

    /// Records that the client's last `bytes` are a neutral reply.
    pub(crate) fn mark_neutral(&mut self, client: ClientRef, bytes: usize) {
        match self.neutral.last_mut() {
            Some((last, sum)) if *last == client => *sum += bytes,
            _ => self.neutral.push((client, bytes)),
        }
    }

    /// Lets the reply to a command that does not concern the data pass a log that a busy script has blocked.
    pub(crate) fn mark_if_neutral(&mut self, client: Option<&Client>, bytes: usize) {
        if let Some(client) = client
            && let Some(command) = client.session.activity.executing
            && !command.spec.is(flag::WRITE | flag::READONLY | flag::MAY_REPLICATE)
            && !matches!(command.spec.full_name(), "exec" | "wait" | "waitaof" | "client|reply" | "debug")
        {
            self.mark_neutral(client.reference, bytes);
        }
    }

    pub(crate) fn neutral_bytes(&self, client: ClientRef) -> usize {
        self.neutral.iter().filter(|(other, _)| *other == client).map(|(_, size)| size).sum()
    }

    /// Returns whether a closed segment has only neutral replies, or only BUSY errors from other cores.
    #[doc(hidden)]
    pub fn is_neutral(&self, segment: &Segment) -> bool {
        let bytes = &self.bytes[segment.start..segment.end];
        if self.attachments.bytes_of(segment.client) > 0 {
            return false;
        }
        self.neutral_bytes(segment.client) == bytes.len()
            || bytes.split_inclusive(|byte| *byte == b'\n').all(|line| line.starts_with(b"-BUSY "))
    }

    /// Takes the replies so far.
    #[doc(hidden)]
    pub fn split_off(&mut self) -> Out {
        let rest = Out { spare: std::mem::take(&mut self.spare), ..Out::default() };
        std::mem::replace(self, rest)
    }

    /// Clears the buffer, retaining bounded capacity.
    pub fn clear(&mut self) {
        // Keep four times `FLUSH_OUTPUT` to avoid reallocating: the length exceeds that limit before a flush, and a `Vec`'s
        // capacity can be twice its length.
        const KEEP: usize = 4 * limits::FLUSH_OUTPUT;
        self.bytes.clear();
        self.bytes.shrink_to(KEEP);
        self.segments.clear();
        self.open = None;
        self.attachments.clear();
        self.spills.clear();
        self.neutral.clear();
        self.spilled = 0;
    }

    /// Stores `reply` at the reserved position `number` in the client's reply queue. Then outputs the completed replies at the
    /// front of the queue.
    #[inline(always)]
    pub fn deliver(&mut self, client: &mut Client, number: u32, reply: &[u8]) {
        let index = number.wrapping_sub(client.front) as usize;
        let Some(pending) = client.queue.get_mut(index) else { return };
        let reply = if matches!(pending, PendingReply::Unwanted) { b"" } else { reply };
        if index > 0 {
            let mut bytes = self.spare.pop().unwrap_or_default();
            bytes.extend_from_slice(reply);
            *pending = PendingReply::Ready(bytes);
            return;
        }
        self.open(client);
        self.bytes.extend_from_slice(reply);
        loop {
            client.queue.pop_front();
            client.front = client.front.wrapping_add(1);
            match client.queue.front_mut() {
                Some(PendingReply::Ready(bytes))
                    if bytes.capacity() > SPARE_BYTES || client.backlog.parcels.is_some() =>
                {
                    let bytes = std::mem::take(bytes);
                    self.dequeue_long(client, bytes);
                }
                Some(PendingReply::Ready(bytes)) => {
                    self.bytes.append(bytes);
                    if self.spare.len() < SPARE_BUFFERS {
                        self.spare.push(std::mem::take(bytes));
                    }
                }
                Some(&mut PendingReply::Guard(guard)) => self.dequeue_guard(client, guard),
                _ => break,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::table::Clients;

    #[test]
    fn rollback_keeps_other_clients_output() {
        let (mut out, mut clients, unwanted) = (Out::default(), Clients::default(), &mut Vec::new());
        let [one, other] = [(); 2].map(|()| clients.connect().index);
        out.buffer_for(&mut clients[one], unwanted).extend(b"+kept\r\n");
        let mark = out.mark(&mut clients[one], unwanted);
        out.buffer_for(&mut clients[one], unwanted).extend(b"*2\r\n");
        out.push_message(&mut clients[other], b">0\r\n");
        out.roll_back(&mut clients[one], unwanted, mark);
        out.buffer_for(&mut clients[one], unwanted).extend(b"-ERR\r\n");
        out.close();
        let sent: Vec<&[u8]> = out.segments.iter().map(|segment| &out.bytes[segment.start..segment.end]).collect();
        assert_eq!(sent, [&b"+kept\r\n-ERR\r\n"[..], b">0\r\n"]);
    }
}
