//! Queues between the cores of the process: how a core says something to another one.
//!
//! The mesh has one bounded single-producer single-consumer [`queue`] for each ordered pair of
//! nodes (data cores and the bus core), and one [`parker`] for each node, which tells the others
//! whether it sleeps. [`Mesh`] makes them all and gives each node its [`Endpoint`]; a port belongs
//! to one thread.
//!
//! ```text
//!   node i                                       node j
//!   push(j, ..)*  --staged-->  [ queue i -> j ]
//!   flush(wake)   publishes to all at once
//!                 asks parker j: wake(j) if j sleeps
//!                                                look()   what has been published?
//!                                                take()*  the oldest first, whoever it is from
//!                                                prepare_park: sets the flag, looks at all queues again
//! ```
//!
//! # Cause before effect
//!
//! Who acts because of something finds it done, on every core: if node i has sent *a* to node j, and anything that followed
//! from what i has published with *a* or later has sent *b* to j, then j takes *a* before *b*. "Followed" goes by messages
//! and by sockets: a client reads a reply and asks another core. It takes three things:
//!
//! 1. What a node flushes becomes visible to all others by one store, of its stamp in `published`; replies leave later.
//! 2. A message has the stamp of its flush, which is above those of all messages taken before it, and not below the clock,
//!    which all cores share: so an effect has a higher stamp than its cause, by whatever way it went.
//! 3. [`Endpoint::look`] reads how far each node has published, and then again those that were not yet as far as the newest
//!    message it found, until nobody has moved. What is taken then is closed: the cause of each of these messages was
//!    published before the message, so one of the readings behind it has seen it. [`Endpoint::take`] gives them by their stamps.
//!
//! A full queue does not weaken this: [`Endpoint::push_all`] stages all messages or none, and a data core withholds its
//! replies until they are published.
//!
//! # One order for all
//!
//! Two flushes of which neither follows from the other can be taken in one order here and in the other there. Where that
//! matters, they are *ordered* ([`Endpoint::order_next_flush`]): each stages its messages without a stamp, and then takes its
//! stamp and publishes it under a mutex. So the first is a cause of the second, and every node takes them in order.
//!
//! # Cuts
//!
//! The same readings of all nodes, whether they have sent anything to this one or not, are a [`Cut`]: a moment of the whole
//! node, of which each core can tell whether it has dealt with all that concerns it.
//!
//! Invariants:
//! - This is the only module with atomics and shared memory. What crosses it is moved, never shared, but for the figures
//!   of [`shared_stats`], on which nobody waits, and for a [`watermark`].
//! - Nothing waits here: a full queue gives the message back, an empty one gives `None`. Sleeping and
//!   waking are system calls and the caller's; the mesh only says when they are needed. The one exception is an ordered
//!   flush, which holds its mutex for a few stores. If the holder is descheduled there, the others sleep.
//! - No wake-up is lost: see [`parker`].
//!
//! The orderings are checked by loom: `scripts/test loom`.

pub mod parker;
pub mod queue;
pub mod shared_stats;
mod sync;
pub mod watermark;

use crate::mesh::parker::{Parker, Published, Unparker};
use queue::{Receiver, Sender};
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use sync::{Arc, AtomicU64, Mutex, Ordering, Padded};

/// The stamp of a message that is not there.
const NOTHING: u64 = u64::MAX;

/// What all nodes had published at one moment: of each, up to which stamp. It is closed: what follows from something outside
/// of it is outside, too.
#[derive(Clone, Debug)]
pub struct Cut(Box<[Progress<u64>]>);

/// How far a node has published.
#[derive(Clone, Copy, Debug, Default)]
struct Progress<S> {
    /// The stamp of its last flush.
    any: S,
    /// At least the stamp of its last flush that was not [passive](Endpoint::set_passive).
    active: S,
}

impl Cut {
    /// Returns whether a message of `node` with this stamp is part of it.
    pub fn has(&self, node: usize, stamp: u64) -> bool {
        self.0.get(node).is_some_and(|last| stamp <= last.any)
    }

    /// Returns false if it adds only [passive](Endpoint::set_passive) flushes to an `earlier` cut.
    pub fn is_ahead_of(&self, earlier: &Cut) -> bool {
        self.0.iter().enumerate().any(|(node, last)| !earlier.has(node, last.active))
    }
}

/// Makes the ports of a process, at its start or later.
pub struct Mesh {
    /// Of each node so far: how far it has published, and what wakes it.
    nodes: Vec<(Arc<Padded<Progress<AtomicU64>>>, Unparker)>,
    ordered: Arc<Padded<Mutex<u64>>>,
    capacity: usize,
    clock: fn() -> u64,
}

/// The stamp of a queued message.
enum Stamp {
    Known(u64),
    /// Shared by the messages of an ordered flush, and [`NOTHING`] until that is published.
    Ordered(Arc<AtomicU64>),
}

impl Stamp {
    #[inline(always)]
    fn get(&self) -> u64 {
        match self {
            Stamp::Known(stamp) => *stamp,
            // Relaxed: it counts only up to the sender's published stamp, which is stored later.
            Stamp::Ordered(stamp) => stamp.load(Ordering::Relaxed),
        }
    }
}

/// The content of one queue slot.
enum Entry<T> {
    One(T),
    /// The messages of one flush that outnumber the slots of the queue. Never empty.
    Many(VecDeque<T>),
}

/// What a node has of one peer.
pub struct Link<T> {
    sender: Sender<(Stamp, Entry<T>)>,
    receiver: Receiver<(Stamp, Entry<T>)>,
    peer: (Arc<Padded<Progress<AtomicU64>>>, Unparker),
}

impl Mesh {
    /// A mesh without nodes. Each queue holds `capacity` messages, rounded up to a power of two. `clock` is the same on all
    /// threads and never goes back.
    pub fn new(capacity: usize, clock: fn() -> u64) -> Mesh {
        Mesh { nodes: Vec::new(), ordered: Arc::new(Padded(Mutex::new(0))), capacity, clock }
    }

    /// Returns the ports of its first nodes.
    pub fn begin<T: Send>(&mut self, nodes: usize) -> Vec<Endpoint<T>> {
        let mut ports: Vec<Endpoint<T>> = Vec::new();
        for _ in 0..nodes {
            let (port, links) = self.add_node();
            ports.iter_mut().zip(links).for_each(|(port, link)| port.attach(link));
            ports.push(port);
        }
        ports
    }

    /// Returns the port of one more node, and what each earlier one has to [`attach`](Endpoint::attach).
    pub fn add_node<T: Send>(&mut self) -> (Endpoint<T>, Vec<Link<T>>) {
        let (parker, unparker) = parker::pair();
        let new = (Arc::new(Padded(Progress::default())), unparker);
        let mut port = Endpoint {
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
            port.attach(Link { sender: to_earlier, receiver: from_earlier, peer: earlier.clone() });
            links.push(Link { sender: to_new, receiver: from_new, peer: new.clone() });
        }
        let (sender, receiver) = queue::queue(self.capacity);
        port.attach(Link { sender, receiver, peer: new.clone() });
        self.nodes.push(new);
        (port, links)
    }
}

/// One node's ends of the mesh. Peers are named by the order in which they were added. A node
/// is a peer of its own too, so that a message to oneself needs no special case.
pub struct Endpoint<T> {
    me: usize,
    senders: Vec<Sender<(Stamp, Entry<T>)>>,
    receivers: Vec<Receiver<(Stamp, Entry<T>)>>,
    /// The stamp of what each node published last.
    published: Vec<Arc<Padded<Progress<AtomicU64>>>>,
    /// The stamp of the last ordered flush of any node.
    ordered: Arc<Padded<Mutex<u64>>>,
    /// During an ordered flush: the stamp that its messages share.
    ordered_stamp: Option<Arc<AtomicU64>>,
    is_passive: bool,
    clock: fn() -> u64,
    /// The stamp of what is staged, or a lower bound during an ordered flush.
    stamp: Option<u64>,
    /// The highest stamp so far of what was published here, or taken.
    latest: u64,
    /// What `published` was when last looked at.
    seen: Vec<u64>,
    /// The stamps of the oldest messages of each peer that may be taken, as `stamp << 64 | peer`.
    heads: BinaryHeap<Reverse<u128>>,
    /// Up to this stamp messages may be taken.
    horizon: u64,
    /// The stamp of the message that was taken last.
    taken: u64,
    unparkers: Vec<Unparker>,
    parker: Parker,
    /// The peers for which something is staged.
    staged: Vec<usize>,
    /// Messages per peer in [`Endpoint::push_all`]: all zero between calls.
    counts: Vec<usize>,
}

impl<T: Send> Endpoint<T> {
    /// Adds the next node to the peers. What it has sent is seen by the next [`look`](Endpoint::look).
    pub fn attach(&mut self, Link { sender, receiver, peer: (published, unparker) }: Link<T>) {
        self.senders.push(sender);
        self.receivers.push(receiver);
        self.published.push(published);
        self.unparkers.push(unparker);
        self.seen.push(0);
        self.counts.push(0);
    }

    /// Returns how many nodes there are, this one included.
    pub fn nodes(&self) -> usize {
        self.senders.len()
    }

    /// Stages a message for `peer`, which sees it after the next [`flush`](Endpoint::flush).
    ///
    /// Gives it back when the queue is full: then flush, so that the peer can work it off, and take no
    /// more of such work from clients until it has.
    #[inline]
    pub fn push(&mut self, peer: usize, message: T) -> Result<(), T> {
        if !self.senders[peer].has_room(1) {
            return Err(message);
        }
        self.stage(peer, Entry::One(message));
        Ok(())
    }

    /// Stages all `messages`, or none if a queue lacks room: publishing only some would let an effect overtake its cause.
    /// More messages than a queue can ever hold wait until it is empty and then share one slot.
    ///
    /// Returns false if a queue overflowed in either way.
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

    /// Makes the next flush an ordered one. Nothing may be staged yet.
    pub fn order_next_flush(&mut self) {
        debug_assert!(self.stamp.is_none() && self.ordered_stamp.is_none());
        self.ordered_stamp = Some(Arc::new(AtomicU64::new(NOTHING)));
    }

    /// Sets whether the next flushes are *passive*, which [`Cut::is_ahead_of`] ignores.
    pub fn set_passive(&mut self, is_passive: bool) {
        self.is_passive = is_passive;
    }

    /// Returns a stamp for what happens here after the clock has shown `time`: it is above all that were taken, and not
    /// above that of the next flush.
    pub fn stamp_at(&mut self, time: u64) -> u64 {
        self.latest = self.latest.max(time);
        self.latest + 1
    }

    /// The stamp of the next flush.
    #[inline]
    fn next_stamp(&mut self) -> u64 {
        let (clock, latest) = (self.clock, self.latest);
        *self.stamp.get_or_insert_with(|| clock().max(latest + 1))
    }

    /// Publishes all that is staged and calls `wake` for each peer that was sent something and sleeps.
    ///
    /// `wake` must end that peer's sleep in the kernel, also if that sleep is only about to begin. With
    /// nothing staged this costs no fence.
    pub fn flush(&mut self, wake: impl FnMut(usize)) {
        self.flush_except(None, wake);
    }

    /// Returns whether the caller must wake `peer` for what has been published, because it sleeps and does not [poll](Self::set_polling).
    pub fn needs_lazy_wakeup(&self, peer: usize) -> bool {
        let (unparker, published) = (&self.unparkers[peer], Published::now());
        !unparker.is_polling(&published) && unparker.wake_needed(&published)
    }

    /// Like [`flush`](Endpoint::flush), but leaves it to the caller when to wake the peer `silent`.
    pub fn flush_except(&mut self, silent: Option<usize>, mut wake: impl FnMut(usize)) {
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
            if silent != Some(peer) && self.unparkers[peer].wake_needed(&published) {
                wake(peer);
            }
        }
    }

    fn publish(&self, stamp: u64) -> u64 {
        if !self.is_passive {
            self.published[self.me].0.active.store(stamp, Ordering::Relaxed);
        }

        // Release: pairs with the load in `see`, which then finds the messages in all queues.
        self.published[self.me].0.any.store(stamp, Ordering::Release);
        stamp
    }

    /// Returns whether [`look`](Endpoint::look) will find a message. A flush in progress does not count: its sender may be
    /// descheduled, and will wake this node.
    pub fn has_messages(&mut self) -> bool {
        self.receivers.iter_mut().zip(&self.published).any(|(receiver, published)| {
            receiver.peek().is_some_and(|(stamp, _)| published.0.any.load(Ordering::Acquire) >= stamp.get())
        })
    }

    /// Looks at what has been published: [`take`](Endpoint::take) gives that, and nothing else until the next look.
    pub fn look(&mut self) {
        self.horizon = 0;
        if !self.has_messages() {
            return;
        }
        for peer in 0..self.nodes() {
            self.see(peer);
            if self.seen[peer] > self.horizon && self.head(peer) != NOTHING {
                self.horizon = self.seen[peer];
            }
        }
        self.see_causes();
    }

    /// Looks at all that anybody has published, to whomever. [`take`](Endpoint::take) gives what is left of it for this node, and
    /// the cut is complete here when there is nothing more.
    pub fn cut(&mut self) -> Cut {
        (0..self.nodes()).for_each(|peer| _ = self.see(peer));
        self.horizon = self.seen.iter().copied().max().unwrap_or(0);
        self.see_causes();
        self.latest = self.latest.max(self.horizon);
        let nodes = self.seen.iter().map(|seen| self.horizon.min(*seen)).zip(&self.published);
        // Relaxed: it is stored before the stamp that `see` has acquired.
        Cut(nodes.map(|(any, node)| Progress { any, active: node.0.active.load(Ordering::Relaxed).min(any) }).collect())
    }

    /// Reads again how far those have published that had not come as far as the horizon: it may be a cause of what was found
    /// behind them.
    fn see_causes(&mut self) {
        while (0..self.nodes()).filter(|peer| self.seen[*peer] < self.horizon && self.see(*peer)).count() > 0 {}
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

    /// Reads how far a peer has published. Returns whether that has moved.
    fn see(&mut self, peer: usize) -> bool {
        // Acquire: pairs with the store in `publish`.
        let stamp = self.published[peer].0.any.load(Ordering::Acquire);
        std::mem::replace(&mut self.seen[peer], stamp) != stamp
    }

    /// The stamp of the oldest message of a peer, if that was seen to be published.
    #[inline(always)]
    fn head(&mut self, peer: usize) -> u64 {
        let seen = self.seen[peer];
        self.receivers[peer].peek().map(|(stamp, _)| stamp.get()).filter(|stamp| *stamp <= seen).unwrap_or(NOTHING)
    }

    /// The next message and whose it is, the oldest first.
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

    /// Announces that this node is going to sleep in the kernel; from now on peers wake it. Returns
    /// false when a message has come meanwhile: then the node is up again and must not sleep.
    ///
    /// Flush before: a message that is still staged would sleep too.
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

    /// Announces whether a timer is about to wake this node. After turning that off, check for messages.
    pub fn set_polling(&mut self, is_polling: bool) {
        self.parker.set_polling(is_polling);
    }

    /// Announces that this node is awake. To be called after each sleep, whatever ended it.
    pub fn end_park(&mut self) {
        self.parker.end_park();
    }
}

#[cfg(test)]
mod tests;
