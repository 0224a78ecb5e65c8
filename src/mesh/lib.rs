//! Messages between the cores of the process.
//!
//! In this module, a *node* is a data core or the bus core, not a cluster node. Each node has one inbox, and a [`parker`] that
//! shows whether it is asleep. [`Mesh`] creates them and gives each node its [`Endpoint`], which belongs to one thread. A sender
//! first *stages* messages, then publishes them together in a *flush*. Each flush has a sequence number, its *stamp*. The time and
//! memory of sending and receiving depend on the number of messages, not on the number of nodes.
//!
//! ```text
//!   node i                                       node j
//!   push(j, ..)*  --staged-->  [ inbox of j ]
//!   flush(wake)   publishes to all at once
//!                 asks parker j: wake(j) if j sleeps
//!                                                look()   polls for published messages
//!                                                take()*  oldest first, across all senders
//!                                                prepare_park: sets the flag, rechecks the inbox
//! ```
//!
//! # Causal order
//!
//! Messages are delivered in causal order. If node i sends *a* to node j, and that flush or a later flush of i causes any node to
//! send *b* to j, then j takes *a* before *b*. Causality includes paths through sockets, as when a client reads a reply and then
//! sends a request to another core. Three rules ensure this:
//!
//! 1. A flush becomes visible to all nodes through one atomic store of its stamp. Replies to clients are sent
//!    only after that store.
//! 2. A message carries its flush's stamp, which exceeds the stamp of every message the sender has taken, and is at least the
//!    time on the shared clock. An effect therefore has a higher stamp than its cause, by any path.
//! 3. [`Endpoint::look`] polls again until it finds nothing older than the newest message of its first poll. A cause is published
//!    before its effect, so this finds every cause of every message found. [`Endpoint::take`] returns them in stamp order.
//!
//! The *queue* from one node to another is the messages that the receiver has not taken yet, and has a limited capacity. A full
//! queue does not break causal order: [`Endpoint::push_all`] stages all messages or none, and a data core withholds its replies to
//! clients until those messages are published.
//!
//! # Total order
//!
//! Different nodes may take two concurrent flushes in different orders. Where that matters, the flushes are *ordered*
//! ([`Endpoint::order_next_flush`]): each stages its messages without a stamp, and then gets one by compare-and-swap on a shared
//! word. Before that, it publishes the previous ordered flush if necessary. That flush thus causally precedes it, and every node
//! takes them in the same order.
//!
//! # Cuts
//!
//! A [`Cut`] is a consistent point in time across the process. It is unrelated to the cut of a snapshot. A node obtains one by
//! reading the stamps of all nodes. Each core can then determine whether it has processed all its messages up to that point.
//!
//! Invariants:
//! - This is the only module with atomics. Messages are moved between threads, never shared.
//! - An endpoint never blocks: a full queue returns the message, and an empty one returns `None`. The caller makes the system calls
//!   to sleep and wake; the mesh only reports when they are needed.
//! - No wake-up is lost: see [`parker`].
//!
//! The memory orderings are checked by loom: `scripts/test loom`.
#![warn(missing_docs)]

mod hosting;
mod inbox;
pub mod intake;
#[doc(hidden)]
pub mod loan;
pub mod parker;
#[deprecated = "use the mesh's ports, or intake::Intake"]
pub mod queue;
pub mod shared_stats;
pub mod sleepers;
mod stamps;
mod sync;
pub mod tally;
pub mod watermark;

pub use stamps::Cut;

use crate::parker::{Flags, Published};
use inbox::{Inbox, Parcel};
use stamps::Stamps;
use std::any::Any;
use std::cmp::Reverse;
use std::collections::VecDeque;
use sync::{Arc, AtomicU64, Ordering, Padded};

const NODE_BITS: u32 = if cfg!(loom) { 2 } else { 8 };
const MAX_NODES: usize = 1 << NODE_BITS;

/// The maximum number of empty envelopes that a node keeps for its next messages.
const MAX_SPARE: usize = 256;

/// The initial capacity of a node's lists. A smaller allocation could share a cache line with those of another node.
const MIN_LIST: usize = 16;

/// The stamp of a message whose ordered flush has no stamp yet.
const NO_STAMP: u64 = u64::MAX;

/// Creates the endpoints of a process, at startup or later.
pub struct Mesh {
    /// A [`Link`] to each node.
    nodes: Vec<Box<dyn Any + Send + Sync>>,
    stamps: Arc<Stamps>,
    capacity: usize,
    clock: fn() -> u64,
}

/// The fields are in this order so that a small message shares one cache line with the others.
#[repr(C)]
struct Envelope<T> {
    stamp: u64,
    /// The stamp shared by the messages of an ordered flush. The receiver copies it to `stamp` once it is published.
    ordered: Option<Arc<AtomicU64>>,
    from: usize,
    /// The number of messages on this queue, up to this one.
    number: u64,
    tag: u64,
    message: Option<T>,
}

/// Lists of sleeping nodes that a node must run or wake.
type Duties = Inbox<Vec<usize>>;

type Letter<T> = Box<Parcel<Envelope<T>>>;

/// The part of a node that its peers access.
struct Mailbox<T> {
    /// The inbox, the sleep flags and the duties share a cache line, because the receiver reads all three in each turn.
    door: Padded<(Inbox<Envelope<T>>, Flags, Duties)>,
    loan: loan::Loan,
    /// How many messages the node has taken from each peer. A peer reads this only when its queue appears full.
    taken: [AtomicU64; MAX_NODES],
}

impl<T> Mailbox<T> {
    #[inline(always)]
    fn inbox(&self) -> &Inbox<Envelope<T>> {
        &self.door.0.0
    }

    #[inline(always)]
    fn flags(&self) -> &Flags {
        &self.door.0.1
    }

    #[inline(always)]
    fn duties(&self) -> &Duties {
        &self.door.0.2
    }
}

/// A node's connection to one peer.
pub struct Link<T> {
    mailbox: Arc<Mailbox<T>>,
    sent: u64,
    /// The value last read from `Mailbox::taken`.
    taken: u64,
    has_staged: bool,
}

impl<T> Link<T> {
    fn new(mailbox: &Arc<Mailbox<T>>) -> Link<T> {
        Link { mailbox: mailbox.clone(), sent: 0, taken: 0, has_staged: false }
    }

    /// Returns whether the queue from node `me` is shorter than `capacity`.
    #[inline]
    fn has_room(&mut self, me: usize, capacity: u64) -> bool {
        self.sent - self.taken < capacity || {
            // Relaxed: the count guards no memory.
            self.taken = self.mailbox.taken[me].load(Ordering::Relaxed);
            self.sent - self.taken < capacity
        }
    }
}

impl Mesh {
    /// Creates an empty mesh. Each queue holds `capacity` messages. `clock` must be monotonic across all threads.
    pub fn new(capacity: usize, clock: fn() -> u64) -> Mesh {
        Mesh { nodes: Vec::new(), stamps: Arc::new(Stamps::new()), capacity, clock }
    }

    /// Creates the endpoints of the initial nodes.
    pub fn begin<T: Send + 'static>(&mut self, nodes: usize) -> Vec<Endpoint<T>> {
        let mut endpoints: Vec<Endpoint<T>> = Vec::new();
        for _ in 0..nodes {
            let (endpoint, links) = self.add_node();
            endpoints.iter_mut().zip(links).for_each(|(endpoint, link)| endpoint.attach(link));
            endpoints.push(endpoint);
        }
        endpoints
    }

    /// Adds a node. Returns its endpoint, and the link that each existing node must [`attach`](Endpoint::attach).
    pub fn add_node<T: Send + 'static>(&mut self) -> (Endpoint<T>, Vec<Link<T>>) {
        assert!(self.nodes.len() < MAX_NODES);
        let taken = std::array::from_fn(|_| AtomicU64::new(0));
        let mailbox = Arc::new(Mailbox { door: Padded::default(), loan: Default::default(), taken });
        let links = Vec::from_iter(self.nodes.iter().map(|_| Link::new(&mailbox)));
        self.nodes.push(Box::new(Link::new(&mailbox)));
        let peers = self.nodes.iter().map(|node| node.downcast_ref::<Link<T>>().expect("all nodes have one type"));
        let endpoint = Endpoint {
            me: links.len(),
            peers: peers.map(|peer| Link::new(&peer.mailbox)).collect(),
            mailbox,
            stamps: self.stamps.clone(),
            capacity: self.capacity as u64,
            clock: self.clock,
            ordered_stamp: None,
            is_passive: false,
            stamp: None,
            tag: 0,
            staged: Vec::with_capacity(MIN_LIST),
            full: Vec::new(),
            latest: 0,
            unpublished: Vec::with_capacity(MIN_LIST),
            ready: Vec::with_capacity(MIN_LIST),
            horizon: 0,
            taken: (0, 0),
            spare: Vec::with_capacity(MIN_LIST),
        };
        (endpoint, links)
    }
}

/// One node's connection to the mesh. Peers are numbered in the order in which they were added. A node is also its own peer, so
/// that sending to itself needs no special case.
pub struct Endpoint<T> {
    me: usize,
    peers: Vec<Link<T>>,
    mailbox: Arc<Mailbox<T>>,
    stamps: Arc<Stamps>,
    capacity: u64,
    clock: fn() -> u64,
    /// During an ordered flush: the stamp that its messages share.
    ordered_stamp: Option<Arc<AtomicU64>>,
    is_passive: bool,
    /// The stamp of the staged messages, or a lower bound during an ordered flush.
    stamp: Option<u64>,
    tag: u64,
    /// The peers with staged messages.
    staged: Vec<usize>,
    /// The peers whose queues may be full.
    full: Vec<usize>,
    /// The highest stamp that this node has published or observed.
    latest: u64,
    /// Received messages whose flush is unfinished, or whose sender is not attached yet.
    unpublished: Vec<Letter<T>>,
    /// The published messages that `look` or `cut` has found, newest first.
    ready: Vec<Letter<T>>,
    /// `take` returns only messages with a stamp up to this value. Set by `look` and `cut`.
    horizon: u64,
    /// The stamp and the tag of the message that was taken last.
    taken: (u64, u64),
    spare: Vec<Letter<T>>,
}

impl<T> Envelope<T> {
    #[cold]
    fn empty() -> Letter<T> {
        Parcel::new(Envelope { stamp: 0, ordered: None, from: 0, number: 0, tag: 0, message: None })
    }

    /// Returns whether the message is published, and from one of the first `nodes` nodes. If so, `stamp` is final.
    #[inline(always)]
    fn is_published(&mut self, stamps: &Stamps, nodes: usize) -> bool {
        // Read in this order: the stamp of an ordered flush can change until it is published.
        let published = stamps.published(self.from);
        self.ordered.iter().for_each(|stamp| self.stamp = stamp.load(Ordering::Relaxed));
        self.stamp <= published && self.from < nodes
    }
}

impl<T: Send> Endpoint<T> {
    /// Adds the next node as a peer. The next [`look`](Endpoint::look) finds any messages that it has already sent.
    pub fn attach(&mut self, link: Link<T>) {
        self.peers.push(link);
    }

    /// Returns the number of nodes, including this one.
    pub fn nodes(&self) -> usize {
        self.peers.len()
    }

    /// Returns the bytes that this node uses for the mesh, without the heap memory that messages point to.
    pub fn memory(&self) -> usize {
        let list = |list: &Vec<Letter<T>>| {
            list.len() * size_of::<Parcel<Envelope<T>>>() + list.capacity() * size_of::<Letter<T>>()
        };
        let lists: usize = [&self.unpublished, &self.ready, &self.spare].map(list).iter().sum();
        lists + size_of::<Mailbox<T>>() + self.peers.capacity() * size_of::<Link<T>>()
    }

    /// Stages a message for `peer`, which sees it after the next [`flush`](Endpoint::flush).
    ///
    /// Returns the message if the queue is full. The caller should then flush, and apply backpressure to clients until the peer
    /// has drained the queue.
    #[inline]
    pub fn push(&mut self, peer: usize, message: T) -> Result<(), T> {
        if !self.peers[peer].has_room(self.me, self.capacity) {
            return Err(message);
        }
        let stamp = self.next_stamp();
        self.stage(peer, stamp, |slot| *slot = Some(message));
        Ok(())
    }

    /// Stages all `messages`, or none if one of their queues is full: publishing only some would let an effect overtake its cause.
    /// A queue can thus exceed its capacity by the messages of one call.
    ///
    /// Returns false if nothing was staged for lack of room, and also if a queue now exceeds its capacity. In the second case,
    /// `messages` is empty.
    #[inline]
    pub fn push_all<P: Copy + Into<usize>>(&mut self, messages: &mut VecDeque<(P, T)>) -> bool {
        let mut list = Vec::from(std::mem::take(messages));
        let fits = self.push_list(&mut list);
        *messages = list.into();
        fits
    }

    /// Like [`push_all`](Endpoint::push_all).
    #[inline]
    pub fn push_list<P: Copy + Into<usize>>(&mut self, messages: &mut Vec<(P, T)>) -> bool {
        self.push_list_with(messages, |slot, message| *slot = Some(message))
    }

    /// Like [`push_list`](Endpoint::push_list). `put` moves a message into its empty envelope, and so can write a small variant of
    /// a large type alone.
    #[inline]
    #[doc(hidden)]
    pub fn push_list_with<P: Copy + Into<usize>>(
        &mut self,
        messages: &mut Vec<(P, T)>,
        put: impl Fn(&mut Option<T>, T),
    ) -> bool {
        if messages.is_empty() {
            return true;
        }
        if !self.full.is_empty() {
            self.full.retain(|peer| !self.peers[*peer].has_room(self.me, self.capacity));
            if messages.iter().any(|(peer, _)| self.full.contains(&(*peer).into())) {
                return false;
            }
        }
        let (stamp, known) = (self.next_stamp(), self.full.len());
        for (peer, message) in messages.drain(..) {
            self.stage(peer.into(), stamp, |slot| put(slot, message));
        }
        self.full[known..].iter().all(|peer| self.peers[*peer].sent - self.peers[*peer].taken <= self.capacity)
    }

    #[inline(always)]
    fn stage(&mut self, peer: usize, stamp: u64, put: impl FnOnce(&mut Option<T>)) {
        let link = &mut self.peers[peer];
        if !std::mem::replace(&mut link.has_staged, true) {
            self.staged.push(peer);
        }
        link.sent += 1;
        if !link.has_room(self.me, self.capacity) && !self.full.contains(&peer) {
            self.full.push(peer);
        }
        let mut letter = self.spare.pop().unwrap_or_else(Envelope::empty);
        let envelope = &mut letter.content;
        (envelope.stamp, envelope.from, envelope.number, envelope.tag) = (stamp, self.me, link.sent, self.tag);
        envelope.ordered = self.ordered_stamp.clone();
        // The assertion also saves the code that would drop an earlier message.
        assert!(envelope.message.is_none(), "a spare envelope is empty");
        put(&mut envelope.message);
        link.mailbox.inbox().push(letter);
    }

    /// Sets a number that accompanies all later messages. Receivers read it with [`tag`](Endpoint::tag).
    pub fn set_tag(&mut self, tag: u64) {
        self.tag = tag;
    }

    /// Makes the next flush an ordered one. Must be called before any message is staged.
    pub fn order_next_flush(&mut self) {
        debug_assert!(self.stamp.is_none() && self.ordered_stamp.is_none());
        self.ordered_stamp = Some(Arc::new(AtomicU64::new(NO_STAMP)));
    }

    /// Makes an empty ordered flush. Any other ordered flush is then either published, or gets a stamp after the current time.
    pub fn fence(&mut self) {
        self.order_next_flush();
        self.is_passive = true;
        self.next_stamp();
        self.flush(|_| {});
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
        let flags = self.peers[peer].mailbox.flags();
        let published = Published::now();
        !flags.is_polling(&published) && flags.wake_needed(&published)
    }

    /// Like [`flush`](Endpoint::flush), but does not wake `deferred_peer`. The caller decides when to wake that peer.
    pub fn flush_except(&mut self, deferred_peer: Option<usize>, mut wake: impl FnMut(usize)) {
        let ordered_stamp = self.ordered_stamp.take();
        let Some(earliest) = self.stamp.take() else { return };
        let prepare = |stamp| {
            ordered_stamp.iter().for_each(|shared| shared.store(stamp, Ordering::Relaxed));
            if !self.is_passive {
                self.stamps.set_active(self.me, stamp);
            }
        };
        self.latest = if ordered_stamp.is_some() {
            self.stamps.order(self.me, earliest, prepare)
        } else {
            prepare(earliest);
            earliest
        };
        self.stamps.publish(self.me, self.latest);
        let published = Published::now();
        for &peer in &self.staged {
            let link = &mut self.peers[peer];
            link.has_staged = false;
            if deferred_peer != Some(peer) && link.mailbox.flags().wake_needed(&published) {
                wake(peer);
            }
        }
        self.staged.clear();
    }

    /// Returns whether [`look`](Endpoint::look) will find a message. An unfinished flush is ignored, because its sender may be
    /// descheduled. The sender wakes this node when it finishes the flush.
    #[inline]
    pub fn has_messages(&mut self) -> bool {
        !self.ready.is_empty() || self.may_have_new() && self.has_new()
    }

    #[inline]
    fn may_have_new(&self) -> bool {
        !self.mailbox.inbox().is_empty() || !self.unpublished.is_empty()
    }

    fn has_new(&mut self) -> bool {
        self.unpublished.extend(self.mailbox.inbox().take_all());
        self.unpublished.iter_mut().any(|letter| letter.content.is_published(&self.stamps, self.peers.len()))
    }

    /// Moves the newly published messages to `ready`. Returns the lowest of their stamps.
    fn poll(&mut self) -> u64 {
        let (stamps, nodes, known) = (&*self.stamps, self.peers.len(), self.ready.len());
        for mut letter in self.mailbox.inbox().take_all() {
            if letter.content.is_published(stamps, nodes) { &mut self.ready } else { &mut self.unpublished }
                .push(letter);
        }
        if !self.unpublished.is_empty() {
            self.ready.extend(self.unpublished.extract_if(.., |letter| letter.content.is_published(stamps, nodes)));
        }
        let Some(oldest) = self.ready[known..].iter().map(|letter| letter.content.stamp).min() else { return NO_STAMP };
        self.ready.sort_by_key(|letter| Reverse((letter.content.stamp, letter.content.from, letter.content.number)));
        oldest
    }

    /// Polls for published messages. Until the next poll, [`take`](Endpoint::take) returns only the messages found by this call.
    #[inline]
    pub fn look(&mut self) {
        if self.spare.len() > MAX_SPARE {
            self.spare.truncate(MAX_SPARE);
            [&mut self.spare, &mut self.ready].into_iter().for_each(|list| list.shrink_to(2 * MAX_SPARE));
        }
        if self.may_have_new() {
            self.poll();
        }
        self.horizon = self.ready.first().map_or(0, |newest| newest.content.stamp);
        // Each sender's stamps rise, so this ends.
        while self.horizon > 0 && self.may_have_new() && self.poll() <= self.horizon {}
    }

    /// Returns a cut of all published messages, for any recipient. This node has processed its part of the cut once
    /// [`take`](Endpoint::take) returns `None`.
    pub fn cut(&mut self) -> Cut {
        let (cut, horizon) = self.stamps.cut(self.nodes());
        self.poll();
        // The poll can find newer messages, whose causes it has missed.
        let is_newer = |letter: &mut Letter<T>| !cut.has(letter.content.from, letter.content.stamp);
        self.unpublished.extend(self.ready.extract_if(.., is_newer));
        (self.horizon, self.latest) = (horizon, self.latest.max(horizon));
        cut
    }

    /// Returns the next message in stamp order, with its sender.
    #[inline(always)]
    pub fn take(&mut self) -> Option<(usize, T)> {
        let from = self.advance()?;
        Some((from, self.current().take()?))
    }

    /// Returns the message that [`advance`](Endpoint::advance) has reached, which the caller must take.
    #[inline(always)]
    pub fn current(&mut self) -> &mut Option<T> {
        &mut self.spare.last_mut().expect("a message was reached").content.message
    }

    /// Like [`take`](Endpoint::take), but leaves the message in place, so that a small part of a large type can be moved alone.
    #[inline(always)]
    pub fn advance(&mut self) -> Option<usize> {
        let mut letter = self.ready.pop_if(|letter| letter.content.stamp <= self.horizon)?;
        let Envelope { stamp, from, number, tag, .. } = letter.content;
        let taken = &self.mailbox.taken[from % MAX_NODES];
        debug_assert_eq!(taken.load(Ordering::Relaxed) + 1, number, "a sender's messages keep their order");
        taken.store(number, Ordering::Relaxed);
        (self.latest, self.taken, letter.content.ordered) = (self.latest.max(stamp), (stamp, tag), None);
        self.spare.push(letter);
        Some(from)
    }

    /// Returns the stamp of the message that was taken last.
    pub fn stamp(&self) -> u64 {
        self.taken.0
    }

    /// Returns the tag of the message that was taken last.
    pub fn tag(&self) -> u64 {
        self.taken.1
    }

    /// Announces that this node is about to sleep, so that peers wake it. Returns false if a message has arrived, in which case
    /// the node is marked awake again and must not sleep.
    ///
    /// Flush first, or staged messages stay undelivered during the sleep.
    #[must_use]
    pub fn prepare_park(&mut self) -> bool {
        debug_assert!(self.staged.is_empty());
        self.mailbox.flags().prepare_park();
        let idle = !self.has_messages();
        if !idle {
            self.mailbox.flags().end_park();
        }
        idle
    }

    /// Announces whether this node is *polling*: a short timer will wake it, so peers need not wake it for non-urgent messages.
    /// After turning polling off, the caller must check for messages.
    pub fn set_polling(&mut self, is_polling: bool) {
        self.mailbox.flags().set_polling(is_polling);
    }

    /// Announces that this node is awake. Call it after every sleep, regardless of what ended it.
    pub fn end_park(&mut self) {
        self.mailbox.flags().end_park();
    }
}

#[cfg(test)]
mod tests;
