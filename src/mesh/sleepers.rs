//! A rising position, and the threads that sleep until it reaches some value. As in [`parker`](crate::parker), each side writes,
//! issues a fence and then reads what the other side writes, so that no wake-up is lost.

use crate::sync::{AtomicU64, Ordering, Padded, fence};
use crate::watermark::Watermark;

/// The position and its sleepers.
pub struct Sleepers {
    position: Watermark,
    /// A bit for each thread that waits.
    waiting: Box<[Padded<AtomicU64>]>,
    awaited: Box<[Padded<AtomicU64>]>,
}

impl Sleepers {
    /// Starts at position 0, for this many threads.
    pub fn new(threads: usize) -> Sleepers {
        let words = |count| (0..count).map(|_| Padded::default()).collect();
        Sleepers { position: Watermark::default(), waiting: words(threads.div_ceil(64)), awaited: words(threads) }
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
        self.awaited[thread].0.store(position, Ordering::Relaxed);
        self.waiting[thread / 64].0.fetch_or(1 << (thread % 64), Ordering::Relaxed);
        fence(Ordering::SeqCst);
        self.position() < position
    }

    /// Raises the position, and calls `wake` for each thread whose wait has ended.
    #[inline]
    pub fn raise(&self, position: u64, mut wake: impl FnMut(usize)) {
        self.position.raise(position);
        fence(Ordering::SeqCst);
        for (index, word) in self.waiting.iter().enumerate() {
            let is_due = |bit: &usize| self.awaited[64 * index + bit].0.load(Ordering::Relaxed) <= position;
            let due = bits(word.0.load(Ordering::Relaxed)).filter(is_due).fold(0, |due, bit| due | 1 << bit);
            if due != 0 {
                bits(word.0.fetch_and(!due, Ordering::Relaxed) & due).for_each(|bit| wake(64 * index + bit));
            }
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
