//! Work for whichever thread holds a lock, so that other threads need not wait for that lock (flat combining).
//!
//! ```text
//!   producer                             holder
//!   push                                 take, do the work, unlock
//!   has_pending (a fence)                has_pending (a fence)
//!   try to lock; on failure, go on       if so, try to lock again
//! ```
//!
//! The fences are totally ordered, so either the producer finds the lock free, or the holder finds the work.

use crate::inbox::{Inbox, Parcel};
use crate::sync::{AtomicU64, Ordering, fence};

/// A queue from any thread to the holder of a lock. It shares its cache line only with its ticket counter.
#[repr(align(128))]
pub struct Intake<T> {
    inbox: Inbox<T>,
    tickets: AtomicU64,
}

impl<T> Default for Intake<T> {
    fn default() -> Intake<T> {
        Intake { inbox: Inbox::default(), tickets: AtomicU64::new(0) }
    }
}

impl<T> Intake<T> {
    /// Returns the next number, starting at 1. It is higher than any that causally precedes it.
    pub fn take_ticket(&self) -> u64 {
        self.tickets.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Returns the last ticket taken.
    pub fn last_ticket(&self) -> u64 {
        self.tickets.load(Ordering::Relaxed)
    }

    /// Adds work.
    pub fn push(&self, item: T) {
        self.inbox.push(Parcel::new(item));
    }

    /// Returns whether there is work. Call it between a push or an unlock and the next attempt to lock.
    pub fn has_pending(&self) -> bool {
        fence(Ordering::SeqCst);
        !self.inbox.is_empty()
    }

    /// Takes all work, oldest first.
    #[inline]
    pub fn take(&self) -> impl Iterator<Item = T> + use<T> {
        self.inbox.take_all().oldest_first().map(|parcel| parcel.content)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::{Arc, AtomicBool, model, thread};

    #[test]
    fn no_work_is_left_although_nobody_waits_for_the_lock() {
        model(|| {
            let shared = Arc::new((Intake::default(), AtomicBool::new(false)));
            let threads = [shared.clone(), shared].map(|shared| {
                thread::spawn(move || {
                    let ((intake, lock), mut sum) = (&*shared, 0);
                    intake.push(intake.take_ticket());
                    while intake.has_pending() && !lock.load(Ordering::Relaxed) && !lock.swap(true, Ordering::Acquire) {
                        sum += intake.take().sum::<u64>();
                        lock.swap(false, Ordering::Release);
                    }
                    sum
                })
            });
            assert_eq!(threads.map(|thread| thread.join().unwrap()).iter().sum::<u64>(), 1 + 2);
        });
    }
}
