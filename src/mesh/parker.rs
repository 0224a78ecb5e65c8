//! Sleeping nodes: one flag for each, and the protocol by which no wake-up is lost.
//!
//! ```text
//!   sleeper (Parker)                       producer (Unparker)
//!   S1  asleep = true                      P1  tail = ..   (Sender::flush)
//!   S2  fence SeqCst                       P2  fence SeqCst
//!   S3  look at all queues again           P3  if asleep: asleep = false, wake the sleeper
//!   S4  sleep in the kernel
//! ```
//!
//! The fences S2 and P2 have one order. If S2 is first, P3 sees the flag of S1 (or that another
//! producer has taken it since, who wakes the sleeper instead). If P2 is first, S3 sees the tail of P1.
//! So either the producer wakes or the sleeper does not sleep. A producer that loses the flag to
//! another one is served as well: the sleeper does S1 to S3 again before it sleeps again, and by the
//! same argument its S3 sees what that producer published.
//!
//! All writes of the flag are swaps. Stores would do for the sleeper's (a producer's swap follows what
//! it has read immediately, so it cannot come after a later S1), but loom does not follow that
//! argument and would report a stale flag.
//!
//! A wake-up can come too late, when the sleeper is up again: callers take it as a spurious one. The kernel
//! must keep a wake-up that comes between S3 and S4 (a ring's completion and an eventfd both do).
//!
//! A sleeper with a short timer can announce that it is *polling*. Producers then skip P3 for messages that are not urgent.
//! Clearing that flag is followed by a fence and a look at the queues, so the same argument applies.

use crate::mesh::sync::{Arc, AtomicBool, Ordering, Padded, fence};

/// Makes the two ends of a node: its own, and the one by which others wake it.
pub fn pair() -> (Parker, Unparker) {
    let asleep = Arc::new(Padded(AtomicBool::new(false)));
    let polling = Arc::new(AtomicBool::new(false));
    (Parker { asleep: asleep.clone(), polling: polling.clone() }, Unparker { asleep, polling })
}

/// The sleeper's end. Belongs to one thread.
pub struct Parker {
    asleep: Arc<Padded<AtomicBool>>,
    polling: Arc<AtomicBool>,
}

impl Parker {
    /// Starts or stops polling.
    pub fn set_polling(&mut self, is_polling: bool) {
        self.polling.store(is_polling, Ordering::Relaxed);
        // Pairs with the fence in `Published::now`.
        fence(Ordering::SeqCst);
    }

    /// Says that this node is going to sleep (S1, S2). It must look at all its queues again before it does.
    pub fn prepare_park(&mut self) {
        // Relaxed: the fence orders it; no data is handed over by it.
        self.asleep.0.swap(true, Ordering::Relaxed);
        // Pairs with the fence in `Published::now`.
        fence(Ordering::SeqCst);
    }

    /// Says that this node is awake. What was published while it slept is found by looking at the queues.
    pub fn end_park(&mut self) {
        // Relaxed: seen late, it costs a spurious wake-up.
        self.asleep.0.swap(false, Ordering::Relaxed);
    }
}

/// The producers' end.
#[derive(Clone)]
pub struct Unparker {
    asleep: Arc<Padded<AtomicBool>>,
    polling: Arc<AtomicBool>,
}

impl Unparker {
    /// Returns whether the node will soon find what was published without a wake-up.
    pub fn is_polling(&self, _published: &Published) -> bool {
        self.polling.load(Ordering::Relaxed)
    }

    /// Returns whether the caller must wake the node (P3). Of several producers only one is told to.
    pub fn wake_needed(&self, _published: &Published) -> bool {
        // Relaxed: `Published` has fenced. The load first, so that an awake node's line stays shared.
        self.asleep.0.load(Ordering::Relaxed) && self.asleep.0.swap(false, Ordering::Relaxed)
    }
}

/// The proof that a fence (P2) lies between publishing and looking at unparkers. One serves for all
/// that was published before it.
pub struct Published(());

impl Published {
    /// Fences. To be called after the last `flush`.
    pub fn now() -> Published {
        // Pairs with the fence in `Parker::prepare_park`.
        fence(Ordering::SeqCst);
        Published(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mesh::sync::model;

    #[test]
    fn a_message_is_not_missed_when_polling_stops() {
        model(|| {
            let ((mut parker, unparker), tail) = (pair(), Arc::new(AtomicBool::new(false)));
            parker.set_polling(true);
            let sent = tail.clone();
            let producer = crate::mesh::sync::thread::spawn(move || {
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
