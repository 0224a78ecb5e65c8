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

use crate::inbox::{Inbox, Parcel, Taken};
use crate::sync::{AtomicU64, Ordering, Padded, fence};

/// A queue from any thread to the holder of a lock. It shares its cache line only with its ticket counter.
#[repr(align(128))]
pub struct Intake<T> {
    inbox: Inbox<T>,
    tickets: AtomicU64,
    /// Items that the holder has finished with. Producers free them, because that would take the holder as long as its work.
    spent: Padded<Inbox<T>>,
}

/// Work that has left an [`Intake`].
#[doc(hidden)]
pub struct Items<T>(Taken<T>);

impl<T> Items<T> {
    /// Returns whether there are none.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Passes each item to `handle`, oldest first. Returns those for which that returns true, and frees the others.
    #[inline]
    pub fn handle(self, mut handle: impl FnMut(&mut T) -> bool) -> Items<T> {
        let mut kept = Taken::empty();
        for mut parcel in self.0.oldest_first() {
            if handle(&mut parcel.content) {
                kept.prepend(parcel);
            }
        }
        Items(kept)
    }
}

impl<T> Default for Intake<T> {
    fn default() -> Intake<T> {
        Intake { inbox: Inbox::default(), tickets: AtomicU64::new(0), spent: Padded::default() }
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

    /// Adds an item that `fill` completes in place, so that the unused part of a large item is never touched.
    #[inline]
    #[doc(hidden)]
    pub fn push_with(&self, fill: impl FnOnce(&mut T))
    where
        T: Default,
    {
        let mut parcel = Parcel::new(T::default());
        fill(&mut parcel.content);
        self.inbox.push(parcel);
    }

    /// Takes all work, to be handled in place.
    #[inline]
    #[doc(hidden)]
    pub fn take_items(&self) -> Items<T> {
        Items(self.inbox.take_all())
    }

    /// Leaves `items` to the next [`free_spent`](Self::free_spent), or frees them if earlier ones are still there.
    #[inline]
    #[doc(hidden)]
    pub fn leave_spent(&self, items: Items<T>) {
        if !items.is_empty() {
            self.spent.0.offer(items.0);
        }
    }

    /// Frees the items that the holder has left.
    #[inline]
    #[doc(hidden)]
    pub fn free_spent(&self) {
        drop(self.spent.0.take_all());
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
    fn spent_items_are_handled_and_freed_once() {
        model(|| {
            let intake = Arc::new(Intake::<Option<Arc<u64>>>::default());
            let items = [1, 2, 4].map(Arc::new);
            intake.push_with(|item| *item = Some(items[0].clone()));
            let producer = thread::spawn({
                let (intake, items) = (intake.clone(), items.clone());
                move || {
                    for next in &items[1..] {
                        intake.free_spent();
                        intake.push_with(|item| *item = Some(next.clone()));
                    }
                }
            });
            let mut seen = Vec::new();
            let mut handle = || {
                intake.leave_spent(intake.take_items().handle(|item| {
                    seen.extend(item.as_deref().copied());
                    true
                }));
            };
            handle();
            handle();
            producer.join().unwrap();
            handle();
            assert_eq!(seen, [1, 2, 4]);
            intake.free_spent();
            assert!(items.iter().all(|item| Arc::strong_count(item) == 1));
        });
    }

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
