//! A rising position, and the threads that sleep until it reaches some value. As in [`parker`](crate::parker), each side writes,
//! issues a fence and then reads what the other side writes, so that no wake-up is lost.
//!
//! A thread wakes only a few sleepers. They are *relays*: each gets a share of the other sleepers, and wakes those in the same way.
//!
//! **Invariant:** while a sleeper is due, some thread is examining it, or has it as a duty and has not started other work. A thread
//! therefore calls [`Sleepers::end_wait`] right after each sleep. The loom tests check that no wake-up is lost.

use crate::sync::{AtomicU64, Ordering, Padded, fence};
use crate::watermark::Watermark;

/// The position and its sleepers.
pub struct Sleepers {
    position: Watermark,
    /// A bit for each thread that waits.
    waiting: Box<[Padded<AtomicU64>]>,
    threads: Box<[Padded<Sleeper>]>,
}

#[derive(Default)]
struct Sleeper {
    awaited: AtomicU64,
    /// The threads that it must wake if they are due, as bits of its word in `waiting`.
    duty: AtomicU64,
}

impl Sleepers {
    /// Starts at position 0, for this many threads.
    pub fn new(threads: usize) -> Sleepers {
        Sleepers {
            position: Watermark::default(),
            waiting: (0..threads.div_ceil(64)).map(|_| Padded::default()).collect(),
            threads: (0..threads).map(|_| Padded::default()).collect(),
        }
    }

    /// Returns the position.
    #[inline]
    pub fn position(&self) -> u64 {
        self.position.get()
    }

    /// Asks for a wake-up at `position`, in place of any earlier request. Returns false if that position has been reached. A
    /// wake-up can be early, so the thread must ask again before each sleep.
    pub fn wait_for(&self, thread: usize, position: u64) -> bool {
        if self.position() >= position {
            return false;
        }
        self.threads[thread].0.awaited.store(position, Ordering::Relaxed);
        self.waiting[thread / 64].0.fetch_or(1 << (thread % 64), Ordering::Relaxed);
        fence(Ordering::SeqCst);
        self.position() < position
    }

    /// Withdraws the request of [`wait_for`](Self::wait_for), whatever that returned. If the thread has become a relay, calls
    /// `wake` for up to `limit` others.
    #[inline]
    #[doc(hidden)]
    pub fn end_wait(&self, thread: usize, limit: usize, mut wake: impl FnMut(usize)) {
        let word = &self.waiting[thread / 64].0;
        let bit = 1 << (thread % 64);
        // Acquire: pairs with the claim in `wake_among`.
        if word.load(Ordering::Acquire) & bit != 0 {
            word.fetch_and(!bit, Ordering::Acquire);
        }
        let duty = &self.threads[thread].0.duty;
        if duty.load(Ordering::Relaxed) != 0 {
            let others = duty.swap(0, Ordering::Relaxed);
            fence(Ordering::SeqCst);
            self.wake_among(thread / 64, others, limit, &mut wake);
        }
    }

    /// Raises the position, and calls `wake` for each thread whose wait has ended.
    #[inline]
    pub fn raise(&self, position: u64, wake: impl FnMut(usize)) {
        self.raise_and_wake(position, usize::MAX, wake);
    }

    /// Raises the position, and calls `wake` for threads whose wait has ended: for up to `limit` of every 64. They wake the others.
    #[inline]
    #[doc(hidden)]
    pub fn raise_and_wake(&self, position: u64, limit: usize, mut wake: impl FnMut(usize)) {
        self.position.raise(position);
        fence(Ordering::SeqCst);
        (0..self.waiting.len()).for_each(|index| self.wake_among(index, u64::MAX, limit, &mut wake));
    }

    /// Divides the waiting threads among the bits `among` of word `index` into `limit` groups. In each, wakes the first thread that
    /// is due, and leaves it the rest of the group.
    #[inline]
    fn wake_among(&self, index: usize, among: u64, limit: usize, wake: &mut impl FnMut(usize)) {
        let word = &self.waiting[index].0;
        let mut left = word.load(Ordering::Relaxed) & among;
        if left == 0 {
            return;
        }
        let position = self.position();
        let size = (left.count_ones() as usize).div_ceil(limit);
        while left != 0 {
            let group = bits(left).take(size).fold(0, |group, bit| group | 1 << bit);
            left &= !group;
            let claims = |bit: &usize| {
                let sleeper = &self.threads[64 * index + bit].0;
                if sleeper.awaited.load(Ordering::Relaxed) > position {
                    return false;
                }
                // If the thread has just withdrawn, the duty only makes it examine these threads again.
                if let rest @ 1.. = group & !1 << bit {
                    sleeper.duty.fetch_or(rest, Ordering::Relaxed);
                }
                word.fetch_and(!(1 << bit), Ordering::Release) & 1 << bit != 0
            };
            bits(group).find(claims).into_iter().for_each(|bit| wake(64 * index + bit));
        }
    }
}

#[inline]
fn bits(mut word: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let bit = (word != 0).then(|| word.trailing_zeros() as usize)?;
        word &= word - 1;
        Some(bit)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::{Arc, model, thread};

    #[test]
    fn relays_wake_every_thread_that_is_due() {
        model(|| {
            let sleepers = Sleepers::new(128);
            let awaited = |thread: usize| if thread.is_multiple_of(5) { 9 } else { 2 };
            let threads = [0, 1, 2, 3, 4, 5, 63, 64, 65, 127];
            assert!(threads.iter().all(|thread| sleepers.wait_for(*thread, awaited(*thread))));
            sleepers.end_wait(1, 2, |_| unreachable!("it is no relay"));
            let mut woken = Vec::new();
            sleepers.raise_and_wake(2, 2, |thread| woken.push(thread));
            assert_eq!(woken, [2, 4, 64, 127]);
            let mut next = 0;
            while let Some(&relay) = woken.get(next) {
                sleepers.end_wait(relay, 1, |thread| woken.push(thread));
                next += 1;
            }
            assert_eq!(woken, [2, 4, 64, 127, 3, 63]);
        });
    }

    #[test]
    fn a_thread_that_wakes_by_itself_relays_or_is_passed_over() {
        model(|| {
            let sleepers = Arc::new(Sleepers::new(2));
            assert!(sleepers.wait_for(0, 1) && sleepers.wait_for(1, 1));
            let shared = sleepers.clone();
            let early = thread::spawn(move || {
                let mut woken = Vec::new();
                shared.end_wait(0, 1, |thread| woken.push(thread));
                woken
            });
            let mut woken = Vec::new();
            sleepers.raise_and_wake(1, 1, |thread| woken.push(thread));
            woken.extend(early.join().unwrap());
            assert_eq!(woken.iter().filter(|thread| **thread == 1).count(), 1);
        });
    }

    #[test]
    fn a_thread_that_may_sleep_is_woken() {
        model(|| {
            let sleepers = Arc::new(Sleepers::new(2));
            assert!(sleepers.wait_for(0, 3) && sleepers.wait_for(1, 9));
            let shared = sleepers.clone();
            let sleeper = thread::spawn(move || shared.wait_for(1, 2));
            let mut woken = Vec::new();
            (1..=2).for_each(|position| sleepers.raise(position, |thread| woken.push((thread, position))));
            assert!(!sleeper.join().unwrap() && woken.is_empty() || woken == [(1, 2)]);
        });
    }
}
