//! Message queues between the cores of the process.
//!
//! In this module, a *node* is a data core or the bus core, not a cluster node. The mesh has one bounded single-producer
//! single-consumer [`queue`] for each ordered pair of nodes, and one [`parker`] per node, which shows whether that node is
//! asleep. [`Mesh`] creates them and gives each node its [`Endpoint`], which belongs to one thread. A sender first *stages*
//! messages, then publishes them together in a *flush*. Each flush has a sequence number, its *stamp*.
//!
//! ```text
//!   node i                                       node j
//!   push(j, ..)*  --staged-->  [ queue i -> j ]
//!   flush(wake)   publishes to all at once
//!                 asks parker j: wake(j) if j sleeps
//!                                                look()   polls for published messages
//!                                                take()*  oldest first, across all senders
//!                                                prepare_park: sets the flag, rechecks all queues
//! ```
//!
//! # Causal order
//!
//! Messages are delivered in causal order. If node i sends *a* to node j, and that flush or a later flush of i causes any node to
//! send *b* to j, then j takes *a* before *b*. Causality includes paths through sockets, as when a client reads a reply and then
//! sends a request to another core. Three rules ensure this:
//!
//! 1. A flush becomes visible to all nodes through one atomic store of its stamp in `published`. Replies to clients are sent
//!    only after that store.
//! 2. A message carries its flush's stamp, which exceeds the stamp of every message the sender has taken, and is at least the
//!    time on the shared clock. An effect therefore has a higher stamp than its cause, by any path.
//! 3. [`Endpoint::look`] reads each node's published stamp, then rereads the stamps older than the newest message found, until
//!    none changes. A cause is published before its effect, so these rereads find every cause of every message found.
//!    [`Endpoint::take`] returns the messages in stamp order.
//!
//! A full queue does not break causal order: [`Endpoint::push_all`] stages all messages or none, and a data core withholds its
//! replies to clients until those messages are published.
//!
//! # Total order
//!
//! Different nodes may take two concurrent flushes in different orders. Where that matters, the flushes are *ordered*
//! ([`Endpoint::order_next_flush`]): each stages its messages without a stamp, then assigns and publishes the stamp under a
//! mutex. The flush that locks the mutex first thus causally precedes the other, and every node takes them in the same order.
//!
//! # Cuts
//!
//! A [`Cut`] is a consistent point in time across the process. It is unrelated to the cut of a snapshot. A node obtains one by
//! reading the stamps as in rule 3, but for all published messages, including messages to other nodes. Each core can then
//! determine whether it has processed all its messages up to that point.
//!
//! Invariants:
//! - This is the only module with atomics. Messages are moved between threads, never shared. The mesh shares only the counters
//!   in [`shared_stats`], on which no thread waits, and a [`watermark`].
//! - Nothing here blocks: a full queue returns the message, and an empty one returns `None`. The caller makes the system calls to
//!   sleep and wake; the mesh only reports when they are needed. The exception is an ordered flush, which holds its mutex for a
//!   few stores. If the holder is descheduled there, other ordered flushes block.
//! - No wake-up is lost: see [`parker`].
//!
//! The memory orderings are checked by loom: `scripts/test loom`.
#![warn(missing_docs)]

pub mod parker;
pub mod queue;
pub mod shared_stats;
mod sync;
pub mod watermark;

use crate::parker::{Parker, Published, Unparker};
use queue::{Receiver, Sender};
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use sync::{Arc, AtomicU64, Mutex, Ordering, Padded};

/// The stamp of an absent or unpublished message.
const NO_STAMP: u64 = u64::MAX;

/// A consistent cut: the stamp up to which each node had published. It is causally closed, so it contains every cause of each
/// message in it.
#[derive(Clone, Debug)]
pub struct Cut(Box<[Progress<u64>]>);

/// The stamps of a node's latest flushes.
#[derive(Clone, Copy, Debug, Default)]
struct Progress<S> {
    /// The stamp of its last flush.
    any: S,
    /// An upper bound on the stamp of its last flush that was not [passive](Endpoint::set_passive).
    active: S,
}

impl Cut {
    /// Returns whether the message that `node` sent with this stamp is part of the cut.
    pub fn has(&self, node: usize, stamp: u64) -> bool {
        self.0.get(node).is_some_and(|last| stamp <= last.any)
    }

    /// Returns whether this cut may contain a flush that `earlier` lacks, ignoring [passive](Endpoint::set_passive) flushes.
    pub fn is_ahead_of(&self, earlier: &Cut) -> bool {
        self.0.iter().enumerate().any(|(node, last)| !earlier.has(node, last.active))
    }
}

/// Creates the endpoints of a process, at startup or later.
pub struct Mesh {
    /// Each node's published stamps and unparker.
    nodes: Vec<(Arc<Padded<Progress<AtomicU64>>>, Unparker)>,
    ordered: Arc<Padded<Mutex<u64>>>,
    capacity: usize,
    clock: fn() -> u64,
}

/// The stamp of a queued message.
enum Stamp {
    Known(u64),
    /// The stamp shared by the messages of an ordered flush. It is [`NO_STAMP`] until the flush is published.
    Ordered(Arc<AtomicU64>),
}

impl Stamp {
    #[inline(always)]
    fn get(&self) -> u64 {
        match self {
            Stamp::Known(stamp) => *stamp,
            // Relaxed: the sender stores this value before it publishes the flush, and the receiver takes the message only after
            // it has seen that the flush is published.
            Stamp::Ordered(stamp) => stamp.load(Ordering::Relaxed),
        }
    }
}

/// The content of one queue slot.
enum Entry<T> {
    One(T),
    /// Messages that share one slot because their number exceeds the queue's capacity. Never empty.
    Many(VecDeque<T>),
}

/// A node's connection to one peer.
pub struct Link<T> {
    sender: Sender<(Stamp, Entry<T>)>,
    receiver: Receiver<(Stamp, Entry<T>)>,
    peer: (Arc<Padded<Progress<AtomicU64>>>, Unparker),
}

impl Mesh {
    /// Creates an empty mesh. Each queue holds `capacity` messages, rounded up to a power of two. `clock` must be monotonic
    /// across all threads.
    pub fn new(capacity: usize, clock: fn() -> u64) -> Mesh {
        Mesh { nodes: Vec::new(), ordered: Arc::new(Padded(Mutex::new(0))), capacity, clock }
    }

    /// Creates the endpoints of the initial nodes.
    pub fn begin<T: Send>(&mut self, nodes: usize) -> Vec<Endpoint<T>> {
        let mut endpoints: Vec<Endpoint<T>> = Vec::new();
        for _ in 0..nodes {
            let (endpoint, links) = self.add_node();
            endpoints.iter_mut().zip(links).for_each(|(endpoint, link)| endpoint.attach(link));
            endpoints.push(endpoint);
        }
        endpoints
    }

    /// Adds a node. Returns its endpoint, and the link that each existing node must [`attach`](Endpoint::attach).
    pub fn add_node<T: Send>(&mut self) -> (Endpoint<T>, Vec<Link<T>>) {
        let (parker, unparker) = parker::pair();
        let new = (Arc::new(Padded(Progress::default())), unparker);
        let mut endpoint = Endpoint {
            me: self.nodes.len(),
            senders: Vec::new(),
            receivers: Vec::new(),
            published: Vec::new(),
            ordered: self.ordered.clone(),
            ordered_stamp: None,
            is_passive: false,
            clock: self.clock,
            stamp: None,
            latest: 0,
            seen: Vec::new(),
            heads: BinaryHeap::new(),
            horizon: 0,
            taken: 0,
            unparkers: Vec::new(),
            parker,
            staged: Vec::new(),
            counts: Vec::new(),
        };
        let mut links = Vec::new();
        for earlier in &self.nodes {
            let ((to_earlier, from_new), (to_new, from_earlier)) =
                (queue::queue(self.capacity), queue::queue(self.capacity));
            endpoint.attach(Link { sender: to_earlier, receiver: from_earlier, peer: earlier.clone() });
            links.push(Link { sender: to_new, receiver: from_new, peer: new.clone() });
        }
        let (sender, receiver) = queue::queue(self.capacity);
        endpoint.attach(Link { sender, receiver, peer: new.clone() });
        self.nodes.push(new);
        (endpoint, links)
    }
}

/// One node's connection to the mesh. Peers are numbered in the order in which they were added. A node is also its own peer, so
/// that sending to itself needs no special case.
pub struct Endpoint<T> {
    me: usize,
    senders: Vec<Sender<(Stamp, Entry<T>)>>,
    receivers: Vec<Receiver<(Stamp, Entry<T>)>>,
    /// Each node's last published stamp.
    published: Vec<Arc<Padded<Progress<AtomicU64>>>>,
    /// The stamp of the last ordered flush of any node.
    ordered: Arc<Padded<Mutex<u64>>>,
    /// During an ordered flush: the stamp that its messages share.
    ordered_stamp: Option<Arc<AtomicU64>>,
    is_passive: bool,
    clock: fn() -> u64,
    /// The stamp of the staged messages, or a lower bound during an ordered flush.
    stamp: Option<u64>,
    /// The highest stamp that this node has published or observed.
    latest: u64,
    /// The values last read from `published`.
    seen: Vec<u64>,
    /// A min-heap of each peer's oldest message within `horizon`, encoded as `stamp << 64 | peer`.
    heads: BinaryHeap<Reverse<u128>>,
    /// `take` returns only messages with a stamp up to this value. Set by `look` and `cut`.
    horizon: u64,
    /// The stamp of the message that was taken last.
    taken: u64,
    unparkers: Vec<Unparker>,
    parker: Parker,
    /// The peers with staged messages.
    staged: Vec<usize>,
    /// Scratch space in which [`Endpoint::push_all`] counts the messages for each peer. All zero between calls.
    counts: Vec<usize>,
}

impl<T: Send> Endpoint<T> {
    /// Adds the next node as a peer. The next [`look`](Endpoint::look) finds any messages that it has already sent.
    pub fn attach(&mut self, Link { sender, receiver, peer: (published, unparker) }: Link<T>) {
        self.senders.push(sender);
        self.receivers.push(receiver);
        self.published.push(published);
        self.unparkers.push(unparker);
        self.seen.push(0);
        self.counts.push(0);
    }

    /// Returns the number of nodes, including this one.
    pub fn nodes(&self) -> usize {
        self.senders.len()
    }

    /// Stages a message for `peer`, which sees it after the next [`flush`](Endpoint::flush).
    ///
    /// Returns the message if the queue is full. The caller should then flush, and apply backpressure to clients until the peer
    /// has drained the queue.
    #[inline]
    pub fn push(&mut self, peer: usize, message: T) -> Result<(), T> {
        if !self.senders[peer].has_room(1) {
            return Err(message);
        }
        self.stage(peer, Entry::One(message));
        Ok(())
    }

    /// Stages all `messages`, or none if a queue lacks room: publishing only some would let an effect overtake its cause.
    /// If the messages for one peer exceed its queue's capacity, they wait until that queue is empty and then share one slot.
    ///
    /// Returns false if nothing was staged for lack of room, and also if messages had to share a slot. In the second case, they
    /// were all staged and `messages` is empty.
    pub fn push_all<P: Copy + Into<usize>>(&mut self, messages: &mut VecDeque<(P, T)>) -> bool {
        if messages.is_empty() {
            return true;
        }
        messages.iter().for_each(|(peer, _)| self.counts[(*peer).into()] += 1);
        let (mut oversized, mut has_room) = (Vec::new(), true);
        for peer in messages.iter().map(|(peer, _)| (*peer).into()) {
            let (count, sender) = (std::mem::take(&mut self.counts[peer]), &mut self.senders[peer]);
            has_room &= sender.has_room(count.min(sender.capacity()));
            if count > sender.capacity() {
                oversized.push((peer, VecDeque::new()));
            }
        }
        if !has_room {
            return false;
        }
        for (peer, message) in messages.drain(..) {
            match oversized.iter_mut().find(|(to, _)| *to == peer.into()) {
                Some((_, batch)) => batch.push_back(message),
                None => self.stage(peer.into(), Entry::One(message)),
            }
        }
        let fits = oversized.is_empty();
        oversized.into_iter().for_each(|(peer, batch)| self.stage(peer, Entry::Many(batch)));
        fits
    }

    #[inline]
    fn stage(&mut self, peer: usize, entry: Entry<T>) {
        let stamp = Stamp::Known(self.next_stamp());
        let stamp = self.ordered_stamp.clone().map_or(stamp, Stamp::Ordered);
        if !self.senders[peer].has_staged() {
            self.staged.push(peer);
        }
        let pushed = self.senders[peer].push((stamp, entry));
        assert!(pushed.is_ok(), "the caller checked for room");
    }

    /// Makes the next flush an ordered one. Must be called before any message is staged.
    pub fn order_next_flush(&mut self) {
        debug_assert!(self.stamp.is_none() && self.ordered_stamp.is_none());
        self.ordered_stamp = Some(Arc::new(AtomicU64::new(NO_STAMP)));
    }

    /// Sets whether the next flushes are *passive*: they carry no commands, only messages such as lock requests and grants.
    /// [`Cut::is_ahead_of`] ignores passive flushes.
    pub fn set_passive(&mut self, is_passive: bool) {
        self.is_passive = is_passive;
    }

    /// Returns a stamp for a local event, such as client input, that is handled after clock time `time`. The result is higher
    /// than the stamp of every message taken so far, and no higher than the stamp of the next flush.
    pub fn stamp_at(&mut self, time: u64) -> u64 {
        self.latest = self.latest.max(time);
        self.latest + 1
    }

    /// Returns the stamp of the next flush.
    #[inline]
    fn next_stamp(&mut self) -> u64 {
        let (clock, latest) = (self.clock, self.latest);
        *self.stamp.get_or_insert_with(|| clock().max(latest + 1))
    }

    /// Publishes all staged messages and calls `wake` for each sleeping recipient.
    ///
    /// `wake` must interrupt the peer's sleep in the kernel, even if that sleep has not begun yet. An empty flush costs no fence.
    pub fn flush(&mut self, wake: impl FnMut(usize)) {
        self.flush_except(None, wake);
    }

    /// Returns whether the caller must wake `peer` after a flush, because it is asleep and not [polling](Self::set_polling).
    pub fn needs_lazy_wakeup(&self, peer: usize) -> bool {
        let (unparker, published) = (&self.unparkers[peer], Published::now());
        !unparker.is_polling(&published) && unparker.wake_needed(&published)
    }

    /// Like [`flush`](Endpoint::flush), but does not wake `deferred_peer`. The caller decides when to wake that peer.
    pub fn flush_except(&mut self, deferred_peer: Option<usize>, mut wake: impl FnMut(usize)) {
        let ordered_stamp = self.ordered_stamp.take();
        let Some(earliest) = self.stamp.take() else { return };
        self.staged.iter().for_each(|peer| _ = self.senders[*peer].flush());
        self.latest = match ordered_stamp {
            None => self.publish(earliest),
            Some(stamp) => {
                let mut last = self.ordered.0.lock().expect("nothing under this lock panics");
                *last = earliest.max(*last + 1);
                stamp.store(*last, Ordering::Relaxed);
                self.publish(*last)
            }
        };
        let published = Published::now();
        for peer in self.staged.drain(..) {
            if deferred_peer != Some(peer) && self.unparkers[peer].wake_needed(&published) {
                wake(peer);
            }
        }
    }

    fn publish(&self, stamp: u64) -> u64 {
        if !self.is_passive {
            self.published[self.me].0.active.store(stamp, Ordering::Relaxed);
        }

        // Release: pairs with the load in `refresh`, which then finds the messages in all queues.
        self.published[self.me].0.any.store(stamp, Ordering::Release);
        stamp
    }

    /// Returns whether [`look`](Endpoint::look) will find a message. An unfinished flush is ignored, because its sender may be
    /// descheduled. The sender wakes this node when it finishes the flush.
    pub fn has_messages(&mut self) -> bool {
        self.receivers.iter_mut().zip(&self.published).any(|(receiver, published)| {
            receiver.peek().is_some_and(|(stamp, _)| published.0.any.load(Ordering::Acquire) >= stamp.get())
        })
    }

    /// Polls for published messages. Until the next poll, [`take`](Endpoint::take) returns only the messages found by this call.
    pub fn look(&mut self) {
        self.horizon = 0;
        if !self.has_messages() {
            return;
        }
        for peer in 0..self.nodes() {
            self.refresh(peer);
            if self.seen[peer] > self.horizon && self.head(peer) != NO_STAMP {
                self.horizon = self.seen[peer];
            }
        }
        self.refresh_dependencies();
    }

    /// Returns a cut of all published messages, for any recipient. This node has processed its part of the cut once
    /// [`take`](Endpoint::take) returns `None`.
    pub fn cut(&mut self) -> Cut {
        (0..self.nodes()).for_each(|peer| _ = self.refresh(peer));
        self.horizon = self.seen.iter().copied().max().unwrap_or(0);
        self.refresh_dependencies();
        self.latest = self.latest.max(self.horizon);
        let nodes = self.seen.iter().map(|seen| self.horizon.min(*seen)).zip(&self.published);
        // Relaxed: `active` is stored before `any`, which `refresh` has loaded with Acquire.
        Cut(nodes.map(|(any, node)| Progress { any, active: node.0.active.load(Ordering::Relaxed).min(any) }).collect())
    }

    /// Rereads every published stamp that is below `horizon`, until none changes. A peer may publish a message just after this
    /// node has read that peer's stamp. The message may cause a second peer to send one, which this node does find. Without the
    /// reread, this node would take the effect before its cause.
    fn refresh_dependencies(&mut self) {
        while (0..self.nodes()).filter(|peer| self.seen[*peer] < self.horizon && self.refresh(*peer)).count() > 0 {}
        self.heads.clear();
        (0..self.nodes()).for_each(|peer| self.push_head(peer));
    }

    #[inline]
    fn push_head(&mut self, peer: usize) {
        let stamp = self.head(peer);
        if stamp <= self.horizon {
            self.heads.push(Reverse(u128::from(stamp) << 64 | peer as u128));
        }
    }

    /// Reads a peer's published stamp. Returns whether it has changed.
    fn refresh(&mut self, peer: usize) -> bool {
        // Acquire: pairs with the store in `publish`.
        let stamp = self.published[peer].0.any.load(Ordering::Acquire);
        std::mem::replace(&mut self.seen[peer], stamp) != stamp
    }

    /// Returns the stamp of a peer's oldest message, or `NO_STAMP` if none is known to be published.
    #[inline(always)]
    fn head(&mut self, peer: usize) -> u64 {
        let seen = self.seen[peer];
        self.receivers[peer].peek().map(|(stamp, _)| stamp.get()).filter(|stamp| *stamp <= seen).unwrap_or(NO_STAMP)
    }

    /// Returns the next message in stamp order, with its sender.
    #[inline]
    pub fn take(&mut self) -> Option<(usize, T)> {
        if self.horizon == 0 {
            return None;
        }
        let Reverse(head) = self.heads.pop()?;
        let (stamp, peer) = ((head >> 64) as u64, head as u64 as usize);
        let receiver = &mut self.receivers[peer];
        let message = match receiver.peek_mut()? {
            (_, Entry::Many(messages)) if messages.len() > 1 => messages.pop_front()?,
            _ => match receiver.pop()?.1 {
                Entry::One(message) => message,
                Entry::Many(mut last) => last.pop_front()?,
            },
        };
        self.latest = self.latest.max(stamp);
        self.taken = stamp;
        self.push_head(peer);
        Some((peer, message))
    }

    /// Returns the stamp of the message that was taken last.
    pub fn stamp(&self) -> u64 {
        self.taken
    }

    /// Announces that this node is about to sleep, so that peers wake it. Returns false if a message has arrived, in which case
    /// the node is marked awake again and must not sleep.
    ///
    /// Flush first, or staged messages stay undelivered during the sleep.
    #[must_use]
    pub fn prepare_park(&mut self) -> bool {
        debug_assert!(!self.senders.iter().any(Sender::has_staged));
        self.parker.prepare_park();
        let idle = !self.has_messages();
        if !idle {
            self.parker.end_park();
        }
        idle
    }

    /// Announces whether this node is *polling*: a short timer will wake it, so peers need not wake it for non-urgent messages.
    /// After turning polling off, the caller must check for messages.
    pub fn set_polling(&mut self, is_polling: bool) {
        self.parker.set_polling(is_polling);
    }

    /// Announces that this node is awake. Call it after every sleep, regardless of what ended it.
    pub fn end_park(&mut self) {
        self.parker.end_park();
    }
}

#[cfg(test)]
mod tests;
