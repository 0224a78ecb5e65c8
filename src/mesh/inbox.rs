//! A lock-free list to which any thread can add, and from which any thread can take everything at once.
//!
//! An empty inbox is one word, and its [`Parcel`]s can be reused. Its users bound its length. No thread follows a pointer to a
//! parcel that it does not own, so reuse cannot cause an ABA problem.
#![allow(unsafe_code, reason = "parcels are handed from thread to thread through an atomic pointer")]

use crate::sync::{AtomicPtr, Ordering};
use std::marker::PhantomData;
use std::ptr::null_mut;

/// An element of an inbox. Its link shares a cache line with the start of its content.
#[repr(C)]
pub struct Parcel<T> {
    /// The parcel that was added before this one. It is valid only within an [`Inbox`] or a [`Taken`].
    next: *mut Parcel<T>,
    /// The payload.
    pub content: T,
}

// SAFETY: a parcel outside a list never uses `next`, so it is just a `T`.
unsafe impl<T: Send> Send for Parcel<T> {}

impl<T> Parcel<T> {
    /// Allocates a parcel.
    #[inline]
    pub fn new(content: T) -> Box<Parcel<T>> {
        Box::new(Parcel { next: null_mut(), content })
    }
}

/// The list. It owns its parcels.
pub struct Inbox<T> {
    newest: AtomicPtr<Parcel<T>>,
    owned: PhantomData<Box<Parcel<T>>>,
}

// SAFETY: a shared inbox only moves parcels between threads, which `T: Send` allows. It never lends one.
unsafe impl<T: Send> Sync for Inbox<T> {}

impl<T> Default for Inbox<T> {
    fn default() -> Inbox<T> {
        Inbox { newest: AtomicPtr::new(null_mut()), owned: PhantomData }
    }
}

impl<T> Inbox<T> {
    /// Adds a parcel. It retries only if another thread has changed the inbox.
    #[inline]
    pub fn push(&self, parcel: Box<Parcel<T>>) {
        // Assume that the inbox is empty. A load would fetch the cache line twice: first shared, then exclusive.
        let (parcel, mut newest) = (Box::into_raw(parcel), null_mut());
        loop {
            // SAFETY: the pointer comes from a box, and no other thread has it until the exchange succeeds.
            unsafe { (*parcel).next = newest };
            // Release: pairs with the swap in `take_all`. Later exchanges continue the release sequence.
            match self.newest.compare_exchange(newest, parcel, Ordering::Release, Ordering::Relaxed) {
                Ok(_) => return,
                Err(actual) => newest = actual,
            }
        }
    }

    /// Adds all of `parcels` at once if the inbox is empty, and otherwise drops them.
    pub fn offer(&self, parcels: Taken<T>) {
        // Release: pairs with the swap in `take_all`.
        if self.newest.compare_exchange(null_mut(), parcels.0, Ordering::Release, Ordering::Relaxed).is_ok() {
            std::mem::forget(parcels);
        }
    }

    /// Returns whether the inbox is empty.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.newest.load(Ordering::Relaxed).is_null()
    }

    /// Takes all parcels, newest first.
    #[inline]
    pub fn take_all(&self) -> Taken<T> {
        Taken(if self.is_empty() { null_mut() } else { self.newest.swap(null_mut(), Ordering::Acquire) })
    }
}

impl<T> Drop for Inbox<T> {
    fn drop(&mut self) {
        drop(self.take_all());
    }
}

/// Parcels that have left an inbox. The iterator owns them.
pub struct Taken<T>(*mut Parcel<T>);

impl<T> Taken<T> {
    /// Returns an empty list.
    #[inline]
    pub fn empty() -> Taken<T> {
        Taken(null_mut())
    }

    /// Returns whether the list is empty.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_null()
    }

    /// Adds a parcel at the front.
    #[inline]
    pub fn prepend(&mut self, mut parcel: Box<Parcel<T>>) {
        parcel.next = self.0;
        self.0 = Box::into_raw(parcel);
    }

    /// Reverses the order.
    #[inline]
    pub fn oldest_first(self) -> Taken<T> {
        let mut reversed = Taken::empty();
        self.for_each(|parcel| reversed.prepend(parcel));
        reversed
    }
}

impl<T> Iterator for Taken<T> {
    type Item = Box<Parcel<T>>;

    #[inline]
    fn next(&mut self) -> Option<Box<Parcel<T>>> {
        // SAFETY: each pointer in the list comes from `Box::into_raw`. The swap in `take_all` has made this iterator its only
        // owner, and has made its contents visible. The next line removes it from the list.
        let parcel = (!self.0.is_null()).then(|| unsafe { Box::from_raw(self.0) })?;
        self.0 = parcel.next;
        Some(parcel)
    }
}

impl<T> Drop for Taken<T> {
    #[inline]
    fn drop(&mut self) {
        self.for_each(drop);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::{Arc, AtomicU64, model, thread};

    #[test]
    fn parcels_arrive_once_in_order_and_with_earlier_writes() {
        model(|| {
            let shared = Arc::new((Inbox::default(), [(); 4].map(|()| AtomicU64::new(0))));
            let senders = [[0_usize, 1], [2, 3]].map(|numbers| {
                let shared = shared.clone();
                thread::spawn(move || {
                    for number in numbers {
                        shared.1[number].store(1, Ordering::Relaxed);
                        shared.0.push(Parcel::new(number));
                    }
                })
            });
            let take = || shared.0.take_all().oldest_first().map(|parcel| parcel.content);
            let mut taken = Vec::from_iter(take());
            assert!(taken.iter().all(|number| shared.1[*number].load(Ordering::Relaxed) == 1));
            senders.into_iter().for_each(|sender| sender.join().unwrap());
            taken.extend(take());
            taken.sort_by_key(|number| number / 2);
            assert_eq!(taken, [0, 1, 2, 3]);
        });
    }

    #[test]
    fn parcels_that_nobody_takes_are_dropped() {
        model(|| {
            let (inbox, content) = (Inbox::default(), std::rc::Rc::new(()));
            (0..3).for_each(|_| inbox.push(Parcel::new(content.clone())));
            inbox.push(inbox.take_all().next().unwrap());
            drop(inbox);
            assert_eq!(std::rc::Rc::strong_count(&content), 1);
        });
    }
}
