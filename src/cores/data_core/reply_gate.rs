//! Replies that may not leave a data core before the append-only log has what they are about, or the sockets of the replicas.
//! The same holds for what the core has said in the node's log ([`words`](crate::cores::log_barrier)): what follows leaves when
//! that is written. Messages to other data cores wait for words only; their receivers are told which batches to wait for.
//!
//! Everything waits for a batch of the core's log and for words, and both are awaited in order: so what is withheld leaves
//! in the order in which it came, and nothing overtakes it.

use crate::base::ids::ClientRef;
use crate::base::limits;
use crate::data::plane::message::{Message, ThreadId};
use crate::data::plane::output::Out;
use std::collections::VecDeque;
use std::time::Duration;

/// Of so many recent waits the mean is taken, about.
const RECENT: u64 = 8;

/// See the module's header.
#[derive(Default)]
pub(crate) struct ReplyGate {
    /// The last batch that the log has.
    logged: u64,
    /// How often the core has said something, and up to which time that is written.
    said: u64,
    written: u64,
    /// Replies, and what they wait for.
    replies: VecDeque<(Awaited, Out)>,
    messages: VecDeque<(u64, ThreadId, Message)>,
    bytes: usize,
    /// How long replies have lately waited.
    delay_ns: u64,
}

/// A batch of the core's log, and words of it.
#[derive(Clone, Copy)]
struct Awaited {
    batch: u64,
    words: u64,
    /// Since when, by the monotonic clock.
    since_ns: u64,
}

impl ReplyGate {
    /// The log has the batches up to this one.
    pub(crate) fn logged(&mut self, number: u64) {
        self.logged = self.logged.max(number);
    }

    /// The core has said something; its number.
    pub(crate) fn said(&mut self) -> u64 {
        self.said += 1;
        self.said
    }

    /// Notes that what the core said up to this number is written.
    pub(crate) fn written(&mut self, number: u64) {
        self.written = self.written.max(number);
    }

    /// Returns whether what is about batch `awaited`, or what the core has said, has to wait.
    pub(crate) fn must_wait(&self, awaited: u64) -> bool {
        awaited > self.logged || self.said > self.written
    }

    /// Returns whether this still has to wait, if batches are awaited at all.
    fn waits(&self, thing: Awaited, batches: bool) -> bool {
        thing.batch > self.logged && batches || thing.words > self.written
    }

    /// Returns whether there is one for this client.
    pub(crate) fn has_replies_for(&self, client: ClientRef) -> bool {
        self.replies.iter().any(|(_, out)| out.segments.iter().any(|segment| segment.client == client))
    }

    /// Returns for how many clients there are replies that can't leave yet.
    pub(crate) fn waiting_clients(&self) -> usize {
        self.replies.iter().filter(|(thing, _)| self.waits(*thing, true)).map(|(_, out)| out.segments.len()).sum()
    }

    /// Returns whether messages wait.
    pub(crate) fn has_messages(&self) -> bool {
        !self.messages.is_empty()
    }

    /// Returns whether there is so much that no more is to be made.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes > limits::GATED_REPLIES
    }

    /// Returns how long replies have lately waited.
    pub(crate) fn delay(&self) -> Duration {
        Duration::from_nanos(self.delay_ns)
    }

    /// Keeps replies until the log has batch `awaited`.
    pub(crate) fn replies(&mut self, awaited: u64, out: Out, now_ns: u64) {
        if !out.segments.is_empty() {
            self.bytes += out.size();
            self.replies.push_back((Awaited { batch: awaited, words: self.said, since_ns: now_ns }, out));
        }
    }

    /// Replies that may leave now: those the log has, or all if nothing is awaited any more.
    pub(crate) fn next_ready(&mut self, awaited: u64, now_ns: u64) -> Option<Out> {
        let (thing, _) = self.replies.front()?;
        if self.waits(*thing, awaited > 0) {
            return None;
        }
        let (Awaited { since_ns, .. }, out) = self.replies.pop_front()?;
        self.delay_ns = (self.delay_ns * (RECENT - 1) + now_ns.saturating_sub(since_ns)) / RECENT;
        self.bytes -= out.size();
        Some(out)
    }

    /// Moves messages that may leave to `leaving`: earlier ones, then `new` ones, unless they have to wait for words.
    /// The bus core waits for nothing: it is what the log goes through.
    pub(crate) fn messages(
        &mut self,
        new: impl Iterator<Item = (ThreadId, Message)>,
        bus: ThreadId,
        leaving: &mut VecDeque<(ThreadId, Message)>,
    ) {
        while self.messages.front().is_some_and(|(words, ..)| *words <= self.written) {
            leaving.extend(self.messages.pop_front().map(|(_, peer, message)| (peer, message)));
        }
        let waits = self.said > self.written;
        for (peer, message) in new {
            if waits && peer != bus {
                self.messages.push_back((self.said, peer, message));
            } else {
                leaving.push_back((peer, message));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::{ClientId, ClientSlot};
    use crate::data::plane::message::Notice;
    use crate::data::plane::output::Segment;

    fn out(byte: u8) -> Out {
        let client = ClientRef { index: ClientSlot(0), generation: 0 };
        let mut out = Out::default();
        out.bytes.push(byte);
        out.segments.push(Segment { client, start: 0, end: 1 });
        out
    }

    fn peers(reply_gate: &mut ReplyGate, new: &[u16]) -> Vec<u16> {
        let mut leaving = VecDeque::new();
        let message = |peer: &u16| (ThreadId(*peer), Message::Tell(Notice::WaitNoMore(ClientId(0))));
        reply_gate.messages(new.iter().map(message), ThreadId(9), &mut leaving);
        leaving.into_iter().map(|(peer, _)| peer.0).collect()
    }

    #[test]
    fn replies_leave_in_order_when_the_log_has_their_batch() {
        let mut reply_gate = ReplyGate::default();
        assert!(!reply_gate.must_wait(0) && reply_gate.must_wait(1));
        reply_gate.replies(1, out(1), 0);
        reply_gate.replies(3, out(3), 0);
        assert!(reply_gate.next_ready(3, 0).is_none());
        reply_gate.logged(2);
        assert_eq!(reply_gate.next_ready(3, 0).unwrap().bytes, [1]);
        let client = |index| ClientRef { index: ClientSlot(index), generation: 0 };
        assert!(reply_gate.next_ready(3, 0).is_none() && reply_gate.has_replies_for(client(0)));
        assert!(!reply_gate.has_replies_for(client(1)));
        assert_eq!(reply_gate.next_ready(0, 0).unwrap().bytes, [3]);
    }

    #[test]
    fn the_delay_is_that_of_recent_replies() {
        let (mut reply_gate, mut now) = (ReplyGate::default(), 0);
        for (delay_us, batches) in [(5000, 1..50), (200, 50..120)] {
            for batch in batches {
                reply_gate.replies(batch, out(1), now);
                now += delay_us * 1000;
                reply_gate.logged(batch);
                reply_gate.next_ready(batch, now).unwrap();
            }
            assert!((reply_gate.delay().as_micros() as u64).abs_diff(delay_us) < delay_us / 100);
        }
    }

    #[test]
    fn what_follows_from_words_leaves_when_they_are_written() {
        let mut reply_gate = ReplyGate::default();
        reply_gate.replies(0, out(1), 0);
        assert_eq!((reply_gate.said(), reply_gate.must_wait(0)), (1, true));
        reply_gate.replies(0, out(2), 0);
        assert_eq!(reply_gate.next_ready(0, 0).unwrap().bytes, [1]);
        assert_eq!(peers(&mut reply_gate, &[1, 9]), [9]);
        assert!(reply_gate.next_ready(0, 0).is_none());
        reply_gate.written(1);
        assert_eq!((reply_gate.next_ready(0, 0).unwrap().bytes, peers(&mut reply_gate, &[2])), (vec![2], vec![1, 2]));
        assert!(!reply_gate.must_wait(0));
    }
}
