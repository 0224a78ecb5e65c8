//! A sleep flag for each *node* of the mesh (a data core or the bus core), and the protocol that prevents lost wake-ups. A
//! producer publishes messages by raising its stamp.
//!
//! ```text
//!   sleeper (Parker)                       producer (Unparker)
//!   S1  asleep = true                      P1  publish     (Endpoint::flush)
//!   S2  fence SeqCst                       P2  fence SeqCst
//!   S3  recheck the inbox                  P3  if asleep: asleep = false, wake the sleeper
//!   S4  sleep in the kernel
//! ```
//!
//! The fences S2 and P2 are totally ordered. If S2 is first, P3 sees the flag set by S1, unless another producer has cleared it
//! and wakes the sleeper instead. If P2 is first, S3 sees the messages of P1. So either the sleeper is woken or it does not
//! sleep. A producer that loses the race for the flag is covered too: the sleeper repeats S1 to S3 before its next sleep, and by
//! the same argument S3 sees that producer's messages.
//!
//! All writes to the flag are swaps, although plain stores would suffice for the sleeper. A producer's swap is atomic: no write
//! can come between its read and its write, so it cannot overwrite an S1 that it has not seen. However, the loom model checker
//! does not model this for plain stores, and would report a stale flag.
//!
//! A wake-up can arrive when the sleeper is already awake; callers treat it as spurious. The kernel must retain a wake-up that
//! arrives between S3 and S4, as it does for both an io_uring completion and an eventfd.
//!
//! A sleeper with a short timer can announce that it is *polling*. Producers then skip P3 for messages that are not urgent.
//! When the sleeper stops polling, it issues a fence and rechecks its inbox, as in S2 and S3, so it misses no message.

use crate::sync::{Arc, AtomicBool, Ordering, Padded, fence};

/// The flags of one sleeper. Only that thread may call the methods that [`Parker`] has.
#[derive(Default)]
pub(crate) struct Flags {
    asleep: AtomicBool,
    polling: AtomicBool,
}

impl Flags {
    pub fn set_polling(&self, is_polling: bool) {
        self.polling.store(is_polling, Ordering::Relaxed);
        // Pairs with the fence in `Published::now`.
        fence(Ordering::SeqCst);
    }

    #[inline]
    pub fn prepare_park(&self) {
        // Relaxed: the fence below orders this swap, and the flag publishes no data.
        self.asleep.swap(true, Ordering::Relaxed);
        // Pairs with the fence in `Published::now`.
        fence(Ordering::SeqCst);
    }

    #[inline]
    pub fn end_park(&self) {
        // Relaxed: a stale read only causes a spurious wake-up. Load first, so that a busy node's cache line stays shared.
        if self.is_asleep() {
            self.asleep.swap(false, Ordering::Relaxed);
        }
    }

    #[inline]
    fn is_asleep(&self) -> bool {
        self.asleep.load(Ordering::Relaxed)
    }

    pub fn is_polling(&self, _published: &Published) -> bool {
        self.polling.load(Ordering::Relaxed)
    }

    #[inline]
    pub fn wake_needed(&self, _published: &Published) -> bool {
        // Relaxed: `Published` proves that fence P2 was issued. Load first, so that an awake node's cache line stays shared.
        self.is_asleep() && self.asleep.swap(false, Ordering::Relaxed)
    }
}

/// Creates a node's parker, and the unparker that other nodes use to wake it.
pub fn pair() -> (Parker, Unparker) {
    let flags = Arc::new(Padded::default());
    (Parker(flags.clone()), Unparker(flags))
}

/// The handle with which a node announces that it sleeps. Belongs to one thread.
pub struct Parker(Arc<Padded<Flags>>);

impl Parker {
    /// Starts or stops polling.
    pub fn set_polling(&mut self, is_polling: bool) {
        self.0.0.set_polling(is_polling);
    }

    /// Announces that this node is about to sleep (S1, S2). It must recheck its inbox before sleeping.
    #[inline]
    pub fn prepare_park(&mut self) {
        self.0.0.prepare_park();
    }

    /// Announces that this node is awake. It must poll its inbox for messages published while it slept.
    #[inline]
    pub fn end_park(&mut self) {
        self.0.0.end_park();
    }
}

/// The handle with which producers check whether a node must be woken.
#[derive(Clone)]
pub struct Unparker(Arc<Padded<Flags>>);

impl Unparker {
    /// Returns whether the node is polling, in which case it will soon find the published messages without being woken.
    pub fn is_polling(&self, published: &Published) -> bool {
        self.0.0.is_polling(published)
    }

    /// Returns whether the caller must wake the node (P3). Only one of several competing producers gets true.
    #[inline]
    pub fn wake_needed(&self, published: &Published) -> bool {
        self.0.0.wake_needed(published)
    }

    /// Returns whether the node was recently asleep. This is only a hint.
    #[inline]
    #[doc(hidden)]
    pub fn seems_asleep(&self) -> bool {
        self.0.0.is_asleep()
    }
}

/// Proof that a fence (P2) separates publishing from checking the unparkers. One fence covers all earlier flushes.
pub struct Published(());

impl Published {
    /// Issues the fence. Call it after the last `flush`.
    #[inline]
    pub fn now() -> Published {
        // Pairs with the fence in `Parker::prepare_park`.
        fence(Ordering::SeqCst);
        Published(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::model;

    #[test]
    fn a_message_is_not_missed_when_polling_stops() {
        model(|| {
            let ((mut parker, unparker), tail) = (pair(), Arc::new(AtomicBool::new(false)));
            parker.set_polling(true);
            let sent = tail.clone();
            let producer = crate::sync::thread::spawn(move || {
                sent.store(true, Ordering::Relaxed);
                !unparker.is_polling(&Published::now())
            });
            parker.set_polling(false);
            let is_seen = tail.load(Ordering::Relaxed);
            assert!(producer.join().unwrap() || is_seen);
        });
    }

    #[test]
    fn only_a_sleeper_is_woken_and_only_once() {
        model(|| {
            let (mut parker, unparker) = pair();
            assert!(!unparker.wake_needed(&Published::now()));
            parker.prepare_park();
            assert!(unparker.wake_needed(&Published::now()));
            assert!(!unparker.clone().wake_needed(&Published::now()));
            parker.prepare_park();
            parker.end_park();
            assert!(!unparker.wake_needed(&Published::now()));
        });
    }
}
