//! A bounded single-producer single-consumer queue: a ring of slots and two counters. A pushed message is only *staged*: the
//! receiver cannot see it until a flush *publishes* it.
//!
//! ```text
//!   slots    . . . . [m][m][m][s][s] . . .      m: published, s: staged, .: free
//!                    ^head     ^tail  ^sender.next
//! ```
//!
//! `head` counts consumed messages and is written only by the receiver; `tail` counts published messages and is written only by
//! the sender. Both increase and wrap at 2^64; a slot's index is the counter modulo the capacity. Each end caches the other's
//! counter, and reloads it only when the queue appears full or empty. Apart from the slots, a sender with room and a receiver
//! with messages therefore touch no cache line that the other writes.
//!
//! Invariants: `head <= tail <= sender.next <= head + capacity`. The slots `head..sender.next` are
//! initialized; the receiver may access `head..tail`, the sender all others.
#![allow(unsafe_code, reason = "slots are handed from thread to thread by counters, which the compiler cannot follow")]

use super::sync::{Arc, AtomicUsize, Ordering, Padded, UnsafeCell};
use std::mem::MaybeUninit;

/// Creates a queue that holds `capacity` messages, rounded up to a power of two.
pub fn queue<T: Send>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    let capacity = capacity.next_power_of_two();
    let ring = Arc::new(Ring {
        head: Padded(AtomicUsize::new(0)),
        tail: Padded(AtomicUsize::new(0)),
        slots: (0..capacity).map(|_| UnsafeCell::new(MaybeUninit::uninit())).collect(),
    });
    (Sender { ring: ring.clone(), next: 0, published: 0, head: 0 }, Receiver { ring, next: 0, tail: 0 })
}

/// The state shared by both ends.
struct Ring<T> {
    /// The number of messages consumed. Written by the receiver.
    head: Padded<AtomicUsize>,
    /// The number of messages published. Written by the sender.
    tail: Padded<AtomicUsize>,
    slots: Box<[UnsafeCell<MaybeUninit<T>>]>,
}

// SAFETY:
// - There is one `Sender` and one `Receiver` (neither is Clone) and their methods that access slots
//   take `&mut self`, so at most two threads access a ring at a time, one from each end.
// - The counters restrict the two threads to different slots (the module's invariants), and hand slots over with
//   release and acquire.
// - Messages move between threads, hence `T: Send`. Only the receiver can borrow one, so `T: Sync` is not needed.
unsafe impl<T: Send> Sync for Ring<T> {}
// SAFETY: as above. Whichever thread drops the ring also drops the remaining messages, which `T: Send` allows.
unsafe impl<T: Send> Send for Ring<T> {}

impl<T> Ring<T> {
    #[inline]
    fn slot(&self, counter: usize) -> &UnsafeCell<MaybeUninit<T>> {
        &self.slots[counter & (self.slots.len() - 1)]
    }
}

impl<T> Drop for Ring<T> {
    fn drop(&mut self) {
        // Relaxed: both ends are gone, and `Arc` ordered their last accesses before this.
        let mut head = self.head.0.load(Ordering::Relaxed);
        let tail = self.tail.0.load(Ordering::Relaxed);
        while head != tail {
            // SAFETY: slots `head..tail` are initialized (the sender flushed when it was dropped), no other thread accesses them,
            // and each is visited once.
            self.slot(head).with_mut(|slot| unsafe { (*slot).assume_init_drop() });
            head = head.wrapping_add(1);
        }
    }
}

/// The sending end. Belongs to one thread.
pub struct Sender<T> {
    ring: Arc<Ring<T>>,
    /// The number of messages pushed.
    next: usize,
    /// A local copy of `ring.tail`.
    published: usize,
    /// The value last read from `ring.head`.
    head: usize,
}

impl<T> Sender<T> {
    /// Stages `message`, which the receiver sees after the next [`flush`](Sender::flush). Returns it if the queue is full.
    #[inline]
    pub fn push(&mut self, message: T) -> Result<(), T> {
        if !self.has_room(1) {
            return Err(message);
        }
        // SAFETY:
        // - `next < head + capacity`, so the slot is outside `head..next` and holds no message that the write would leak.
        // - It is outside `head..tail`, so the receiver does not access it. The receiver's read of the previous message happened
        //   before its store of `head`, which `has_room` has acquired.
        self.ring.slot(self.next).with_mut(|slot| unsafe {
            (*slot).write(message);
        });
        self.next = self.next.wrapping_add(1);
        Ok(())
    }

    /// Makes all staged messages visible to the receiver. Returns true if there were any, in which case the caller may have to
    /// wake the receiver.
    #[inline]
    pub fn flush(&mut self) -> bool {
        if !self.has_staged() {
            return false;
        }
        // Release: pairs with the load of `tail` in `Receiver::has_messages`, and makes the written slots visible.
        self.ring.tail.0.store(self.next, Ordering::Release);
        self.published = self.next;
        true
    }

    /// Returns whether messages were pushed since the last [`flush`](Sender::flush).
    pub fn has_staged(&self) -> bool {
        self.published != self.next
    }

    /// Returns how many messages the queue can hold.
    pub fn capacity(&self) -> usize {
        self.ring.slots.len()
    }

    /// Returns whether the next `count` pushes will succeed.
    #[inline]
    pub fn has_room(&mut self, count: usize) -> bool {
        let capacity = self.capacity();
        if count <= capacity - self.next.wrapping_sub(self.head) {
            return true;
        }
        // Acquire: pairs with the store of `head` in `Receiver::pop`: the slots before it have been read.
        self.head = self.ring.head.0.load(Ordering::Acquire);
        count <= capacity - self.next.wrapping_sub(self.head)
    }
}

impl<T> Drop for Sender<T> {
    /// Flushes, so that staged messages are dropped by the receiver or with the ring.
    fn drop(&mut self) {
        self.flush();
    }
}

/// The receiving end. Belongs to one thread.
pub struct Receiver<T> {
    ring: Arc<Ring<T>>,
    /// A local copy of `ring.head`.
    next: usize,
    /// The value last read from `ring.tail`.
    tail: usize,
}

impl<T> Receiver<T> {
    /// Takes the oldest message.
    #[inline]
    pub fn pop(&mut self) -> Option<T> {
        if !self.has_messages() {
            return None;
        }
        // SAFETY:
        // - `next < tail`, so the slot is initialized. The acquire load of `tail` in `has_messages` made the write visible.
        // - `head` advances past the slot below, before any other read, so the message is read only once.
        let message = self.ring.slot(self.next).with(|slot| unsafe { (*slot).assume_init_read() });
        self.next = self.next.wrapping_add(1);
        // Release: pairs with the load of `head` in `Sender::has_room`: the sender overwrites only what has been read.
        self.ring.head.0.store(self.next, Ordering::Release);
        Some(message)
    }

    /// Returns the oldest message without removing it.
    #[inline]
    pub fn peek(&mut self) -> Option<&T> {
        if !self.has_messages() {
            return None;
        }
        // SAFETY: `next < tail`, so the slot is initialized, as in `pop`. The sender does not write to it until `head` advances
        // past it. That requires `&mut self`, so it cannot happen while the reference lives.
        Some(self.ring.slot(self.next).with(|slot| unsafe { (*slot).assume_init_ref() }))
    }

    /// Like [`peek`](Receiver::peek), for modifying the message in place.
    #[inline]
    pub fn peek_mut(&mut self) -> Option<&mut T> {
        if !self.has_messages() {
            return None;
        }
        // SAFETY: as in `peek`; the sender does not read the slot either, so this reference is the only one.
        Some(self.ring.slot(self.next).with_mut(|slot| unsafe { (*slot).assume_init_mut() }))
    }

    /// Returns whether [`pop`](Receiver::pop) would return a message.
    #[inline]
    pub fn has_messages(&mut self) -> bool {
        if self.next == self.tail {
            // Acquire: pairs with the store of `tail` in `Sender::flush`.
            self.tail = self.ring.tail.0.load(Ordering::Acquire);
        }
        self.next != self.tail
    }
}

#[cfg(test)]
mod tests {
    use super::super::sync::{model, thread};
    use super::*;

    #[test]
    fn messages_come_out_in_order_and_only_after_a_flush() {
        model(|| {
            let (mut sender, mut receiver) = queue(4);
            for message in 0..3 {
                assert_eq!(sender.push(message), Ok(()));
            }
            assert_eq!(receiver.pop(), None);
            assert!(sender.flush());
            assert!(!sender.flush());
            assert_eq!(
                [receiver.pop(), receiver.pop(), receiver.pop(), receiver.pop()],
                [Some(0), Some(1), Some(2), None]
            );
        });
    }

    #[test]
    fn peek_returns_oldest_message() {
        model(|| {
            let (mut sender, mut receiver) = queue(2);
            assert_eq!(receiver.peek(), None);
            assert_eq!((sender.push('a'), sender.push('b'), sender.flush()), (Ok(()), Ok(()), true));
            assert_eq!(receiver.peek(), Some(&'a'));
            assert_eq!(receiver.pop(), Some('a'));
            assert_eq!(receiver.peek(), Some(&'b'));
            assert_eq!(receiver.pop(), Some('b'));
            assert_eq!(receiver.peek(), None);
        });
    }

    #[test]
    fn full_queue_returns_message() {
        model(|| {
            let (mut sender, mut receiver) = queue(2);
            assert_eq!([sender.push('a'), sender.push('b'), sender.push('c')], [Ok(()), Ok(()), Err('c')]);
            sender.flush();
            assert_eq!(receiver.pop(), Some('a'));
            assert_eq!([sender.push('c'), sender.push('d')], [Ok(()), Err('d')]);
        });
    }

    #[test]
    fn counters_wrap() {
        model(|| {
            let (mut sender, mut receiver) = queue(2);
            let start = usize::MAX - 1;
            (sender.next, sender.published, sender.head, receiver.next, receiver.tail) =
                (start, start, start, start, start);
            sender.ring.head.0.store(start, Ordering::Relaxed);
            sender.ring.tail.0.store(start, Ordering::Relaxed);
            for round in 0..4 {
                assert_eq!([sender.push(round), sender.push(round + 10), sender.push(99)], [Ok(()), Ok(()), Err(99)]);
                sender.flush();
                assert_eq!([receiver.pop(), receiver.pop(), receiver.pop()], [Some(round), Some(round + 10), None]);
            }
        });
    }

    #[test]
    fn unreceived_messages_are_dropped_once() {
        model(|| {
            let probe = Arc::new(());
            let (mut sender, mut receiver) = queue(4);
            for _ in 0..3 {
                assert!(sender.push(probe.clone()).is_ok());
            }
            sender.flush();
            assert!(sender.push(probe.clone()).is_ok());
            drop(receiver.pop());
            assert_eq!(Arc::strong_count(&probe), 4);
            drop(receiver);
            drop(sender);
            assert_eq!(Arc::strong_count(&probe), 1);
        });
    }

    /// Pushes the numbers `0..count`, and flushes after every `batch` messages.
    fn produce(mut sender: Sender<Box<usize>>, count: usize, batch: usize) {
        for number in 0..count {
            let mut message = Box::new(number);
            while let Err(rejected) = sender.push(message) {
                message = rejected;
                sender.flush();
                thread::yield_now();
            }
            if number % batch == batch - 1 {
                sender.flush();
            }
        }
    }

    /// Pops `count` messages, and asserts that they arrive in order.
    fn consume(mut receiver: Receiver<Box<usize>>, count: usize) {
        for number in 0..count {
            let message = loop {
                match receiver.pop() {
                    Some(message) => break message,
                    None => thread::yield_now(),
                }
            };
            assert_eq!(*message, number);
        }
    }

    #[test]
    fn slots_are_reused_by_two_threads() {
        model(|| {
            let (sender, receiver) = queue(1);
            let producer = thread::spawn(move || produce(sender, 3, 1));
            consume(receiver, 3);
            producer.join().unwrap();
        });
    }

    #[test]
    fn batches_are_published_whole() {
        model(|| {
            let (sender, receiver) = queue(2);
            let producer = thread::spawn(move || produce(sender, 4, 2));
            consume(receiver, 4);
            producer.join().unwrap();
        });
    }

    #[test]
    fn ends_drop_in_any_order() {
        model(|| {
            let probe = Arc::new(());
            let (mut sender, mut receiver) = queue(2);
            let message = probe.clone();
            let producer = thread::spawn(move || assert!(sender.push(message).is_ok()));
            drop(receiver.pop());
            drop(receiver);
            producer.join().unwrap();
            assert_eq!(Arc::strong_count(&probe), 1);
        });
    }

    #[cfg(not(loom))]
    proptest::proptest! {
        #[test]
        fn behaves_as_a_bounded_list(capacity in 1usize..9, operations in proptest::collection::vec(0u8..4, 0..200)) {
            let (mut sender, mut receiver) = queue(capacity);
            let (mut staged, mut published) = (std::collections::VecDeque::new(), std::collections::VecDeque::new());
            for (number, operation) in operations.into_iter().enumerate() {
                match operation {
                    0 | 1 => {
                        let full = staged.len() + published.len() == capacity.next_power_of_two();
                        proptest::prop_assert_eq!(sender.push(Box::new(number)).is_err(), full);
                        if !full {
                            staged.push_back(Box::new(number));
                        }
                    }
                    2 => {
                        proptest::prop_assert_eq!(sender.flush(), !staged.is_empty());
                        published.append(&mut staged);
                    }
                    _ => proptest::prop_assert_eq!(receiver.pop(), published.pop_front()),
                }
            }
        }
    }
}
