//! Withholds replies until two conditions hold. First, the *log batch* with their writes has reached the AOF and the replicas'
//! sockets. Second, the lines that this core previously sent to the server log are written. To wait for those lines, the core
//! issues a *log barrier* ([`log_barrier`](crate::log_barrier)), which the bus core completes once they are written.
//!
//! Messages to other data cores wait only for the server log lines, not for the writes. Instead, each receiving core is
//! told the position that its own replies must wait for. Batches and barriers complete in the order of their sequence
//! numbers, so output is released in FIFO order.
//!
//! A busy script can block the log forever. **Invariant:** an administrator still gets replies, but no reply shows an uncommitted write or
//! overtakes one of its own client. `tests/server/cores/ordering/one_server.rs` checks that.

use coreslot_base::ids::ClientRef;
use coreslot_base::limits;
use coreslot_base::simulation::{RarePath, Threshold};
use coreslot_plane::message::{Message, ThreadId};
use coreslot_plane::output::{Out, Segment};
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// The smoothing factor of `delay_ns`: each new sample has a weight of one divided by this.
const DELAY_SMOOTHING: u64 = 8;

/// One core's withheld replies and messages.
#[derive(Default)]
pub(crate) struct ReplyGate {
    /// The committed position of the log.
    logged: u64,
    /// The number of the last log barrier issued.
    issued: u64,
    /// The number of the last log barrier completed.
    written: u64,
    /// The withheld replies, oldest first, each with the condition for its release.
    replies: VecDeque<(Awaited, Out)>,
    messages: VecDeque<(u64, ThreadId, Message)>,
    bytes: usize,
    /// Moving average of the reply delay.
    delay_ns: u64,
}

/// The log position and the log barrier that replies wait for.
#[derive(Clone, Copy)]
struct Awaited {
    position: u64,
    barrier: u64,
    /// Monotonic time at which the wait started.
    since_ns: u64,
}

impl ReplyGate {
    /// Records that positions up to `number` are committed.
    pub(crate) fn logged(&mut self, number: u64) {
        self.logged = self.logged.max(number);
    }

    /// Issues a log barrier and returns its number.
    pub(crate) fn issue_barrier(&mut self) -> u64 {
        self.issued += 1;
        self.issued
    }

    /// Records that log barriers up to `number` have completed.
    pub(crate) fn written(&mut self, number: u64) {
        self.written = self.written.max(number);
    }

    /// Returns whether position `awaited` or a log barrier is outstanding.
    pub(crate) fn must_wait(&self, awaited: u64) -> bool {
        awaited > self.logged || self.issued > self.written
    }

    /// Returns whether replies must still wait for `target`. If `check_position` is false, only its log barrier is checked.
    fn waits(&self, target: Awaited, check_position: bool) -> bool {
        target.position > self.logged && check_position || target.barrier > self.written
    }

    /// Returns whether this client has withheld replies.
    pub(crate) fn has_replies_for(&self, client: ClientRef) -> bool {
        self.replies.iter().any(|(_, out)| out.segments.iter().any(|segment| segment.client == client))
    }

    /// Returns the clients whose replies have waited for a commit since before `time_ns`.
    pub(crate) fn stuck_since(&self, time_ns: u64) -> impl Iterator<Item = ClientRef> {
        let stuck = self.replies.iter().filter(move |(target, _)| target.position > 0 && target.since_ns < time_ns);
        stuck.flat_map(|(_, out)| &out.segments).map(|segment| segment.client)
    }

    /// Returns the number of clients whose replies cannot be released yet.
    pub(crate) fn waiting_clients(&self) -> usize {
        self.replies.iter().filter(|(target, _)| self.waits(*target, true)).map(|(_, out)| out.segments.len()).sum()
    }

    /// Returns the monotonic time since which the oldest reply has been withheld.
    pub(crate) fn oldest_ns(&self) -> Option<u64> {
        self.replies.front().map(|(target, _)| target.since_ns)
    }

    /// Returns the lowest uncommitted position that replies wait for. `newest` is that of the replies which are not withheld yet.
    pub(crate) fn next_position(&self, newest: Option<u64>) -> Option<u64> {
        self.replies.iter().map(|(target, _)| target.position).chain(newest).find(|position| *position > self.logged)
    }

    /// Returns whether any messages are withheld.
    pub(crate) fn has_messages(&self) -> bool {
        !self.messages.is_empty()
    }

    /// Returns whether the withheld replies exceed their size limit, in which case the core stops processing client input.
    pub(crate) fn is_full(&self) -> bool {
        let is_full = self.bytes > Threshold::GatedReplies.get();
        RarePath::ReplyGateFull.reached_if(is_full);
        is_full
    }

    /// Returns the moving average of the time for which replies were withheld.
    pub(crate) fn delay(&self) -> Duration {
        Duration::from_nanos(self.delay_ns)
    }

    /// Withholds replies until position `awaited` is committed.
    pub(crate) fn replies(&mut self, awaited: u64, out: Out, now_ns: u64) {
        if !out.segments.is_empty() {
            self.bytes += out.size();
            self.replies.push_back((Awaited { position: awaited, barrier: self.issued, since_ns: now_ns }, out));
        }
    }

    /// Lets the neutral replies pass the log, unless their client has an earlier reply that must wait. If the replies which stay behind for
    /// that reason exceed the size limit, returns their clients.
    pub(crate) fn expedite_neutral(&mut self) -> Vec<ClientRef> {
        let mut waiting = BTreeSet::new();
        let mut passing = VecDeque::new();
        let mut piling = Vec::new();
        let mut piled_bytes = 0;
        for (target, out) in &mut self.replies {
            let mut neutral = Out::default();
            for segment in std::mem::take(&mut out.segments) {
                let is_neutral =
                    target.position == 0 && out.attachments.bytes_of(segment.client) == 0 || out.is_neutral(&segment);
                if is_neutral && !waiting.contains(&segment.client) {
                    let start = neutral.bytes.len();
                    neutral.bytes.extend_from_slice(&out.bytes[segment.start..segment.end]);
                    neutral.segments.push(Segment { client: segment.client, start, end: neutral.bytes.len() });
                    continue;
                }
                if is_neutral {
                    piling.push(segment.client);
                    piled_bytes += segment.end - segment.start;
                }
                waiting.insert(segment.client);
                out.segments.push(segment);
            }
            passing.push_back((Awaited { position: 0, ..*target }, neutral));
        }
        passing.append(&mut self.replies);
        passing.retain(|(_, out)| !out.segments.is_empty());
        self.bytes = passing.iter().map(|(_, out)| out.size()).sum();
        self.replies = passing;
        if piled_bytes > limits::GATED_REPLIES { piling } else { Vec::new() }
    }

    /// Takes the oldest withheld replies, if they can be released. `awaited` is the position that new replies must wait for. If it
    /// is 0, replies no longer depend on commits, so only their log barrier is checked.
    pub(crate) fn next_ready(&mut self, awaited: u64, now_ns: u64) -> Option<Out> {
        let (target, _) = self.replies.front()?;
        if self.waits(*target, awaited > 0) {
            return None;
        }
        let (Awaited { since_ns, .. }, out) = self.replies.pop_front()?;
        self.delay_ns = (self.delay_ns * (DELAY_SMOOTHING - 1) + now_ns.saturating_sub(since_ns)) / DELAY_SMOOTHING;
        self.bytes -= out.size();
        Some(out)
    }

    /// Moves the withheld messages, then the `new` ones, to `outgoing`, unless a log barrier delays them. Messages to the bus
    /// core never wait, because that core completes the barriers.
    pub(crate) fn messages(
        &mut self,
        new: &mut Vec<(ThreadId, Message)>,
        bus: ThreadId,
        outgoing: &mut Vec<(ThreadId, Message)>,
    ) {
        while self.messages.front().is_some_and(|(barrier, ..)| *barrier <= self.written) {
            outgoing.extend(self.messages.pop_front().map(|(_, peer, message)| (peer, message)));
        }
        let waits = self.issued > self.written;
        if !waits && outgoing.is_empty() {
            return std::mem::swap(new, outgoing);
        }
        for (peer, message) in new.drain(..) {
            if waits && peer != bus {
                self.messages.push_back((self.issued, peer, message));
            } else {
                outgoing.push((peer, message));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use coreslot_base::ids::{ClientId, ClientSlot};
    use coreslot_plane::message::Notice;
    use coreslot_plane::output::Segment;

    fn out(byte: u8) -> Out {
        let client = ClientRef { index: ClientSlot(0), generation: 0 };
        let mut out = Out::default();
        out.bytes.push(byte);
        out.segments.push(Segment { client, start: 0, end: 1 });
        out
    }

    fn peers(reply_gate: &mut ReplyGate, new: &[u16]) -> Vec<u16> {
        let mut outgoing = Vec::new();
        let message = |peer: &u16| (ThreadId(*peer), Message::Notice(Notice::CancelWait(ClientId(0))));
        reply_gate.messages(&mut new.iter().map(message).collect(), ThreadId(9), &mut outgoing);
        outgoing.into_iter().map(|(peer, _)| peer.0).collect()
    }

    #[test]
    fn releases_replies_in_order_after_commit() {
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
    fn delay_tracks_recent_replies() {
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
    fn log_barrier_delays_later_output() {
        let mut reply_gate = ReplyGate::default();
        reply_gate.replies(0, out(1), 0);
        assert_eq!((reply_gate.issue_barrier(), reply_gate.must_wait(0)), (1, true));
        reply_gate.replies(0, out(2), 0);
        assert_eq!(reply_gate.next_ready(0, 0).unwrap().bytes, [1]);
        assert_eq!(peers(&mut reply_gate, &[1, 9]), [9]);
        assert!(reply_gate.next_ready(0, 0).is_none());
        reply_gate.written(1);
        assert_eq!((reply_gate.next_ready(0, 0).unwrap().bytes, peers(&mut reply_gate, &[2])), (vec![2], vec![1, 2]));
        assert!(!reply_gate.must_wait(0));
    }
}
