//! State that mesh nodes share without messages: a global [`Sequence`], shared [`Counts`], and per-node [`SharedStats`]. A
//! *node* here is a data core or the bus core, not a cluster node.
//!
//! These types do not order other memory accesses. A node that must act on a change is sent a message.

use crate::sync::{Arc, AtomicU64, Ordering, Padded};

/// A generator of unique numbers across nodes. For infrequent use, because each call contends for one cache line.
#[derive(Clone)]
pub struct Sequence(Arc<Padded<AtomicU64>>);

impl Default for Sequence {
    fn default() -> Sequence {
        Sequence(Arc::new(Padded(AtomicU64::new(0))))
    }
}

impl Sequence {
    /// Returns the next number, starting at 0. A call that causally follows another returns a higher number.
    pub fn take(&self) -> u64 {
        // Relaxed: a single atomic has one modification order, which is consistent with the order of messages.
        self.0.0.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the next number without taking it.
    #[inline]
    pub fn peek(&self) -> u64 {
        self.0.0.load(Ordering::Relaxed)
    }
}

/// A permit that at most one node can hold at a time. It guards no memory.
#[derive(Clone)]
pub struct Permit(Arc<Padded<AtomicU64>>);

/// Holds a [`Permit`] until it is dropped.
pub struct HeldPermit(Permit);

impl Default for Permit {
    fn default() -> Permit {
        Permit(Arc::new(Padded(AtomicU64::new(0))))
    }
}

impl Permit {
    /// Takes the permit, or returns `None` if it is already held.
    pub fn try_take(&self) -> Option<HeldPermit> {
        let word = &self.0.0;
        (word.load(Ordering::Relaxed) == 0 && word.swap(1, Ordering::Relaxed) == 0).then(|| HeldPermit(self.clone()))
    }
}

impl Drop for HeldPermit {
    fn drop(&mut self) {
        self.0.0.0.store(0, Ordering::Relaxed);
    }
}

/// Counters that any node may increment or decrement. For values that are read far more often than written.
#[derive(Clone)]
pub struct Counts(Arc<Box<[AtomicU64]>>);

impl Counts {
    /// Creates `count` counters, all zero.
    pub fn new(count: usize) -> Counts {
        Counts(Arc::new((0..count).map(|_| AtomicU64::new(0)).collect()))
    }

    /// Adds to a counter. Any read that causally follows this call, for example by way of a mesh message, sees the change.
    pub fn add(&self, index: usize, change: i64) {
        self.0[index].fetch_add(change as u64, Ordering::Relaxed);
    }

    /// Replaces a counter's value with what `change` returns, unless that is `None`. Returns the new value. The caller then also sees
    /// all that preceded the earlier updates.
    #[doc(hidden)]
    pub fn update(&self, index: usize, change: impl Fn(u64) -> Option<u64>) -> Option<u64> {
        self.0[index].try_update(Ordering::AcqRel, Ordering::Acquire, &change).ok().and_then(change)
    }

    /// Returns a counter's value.
    #[inline]
    pub fn get(&self, index: usize) -> u64 {
        self.0[index].load(Ordering::Relaxed)
    }
}

/// `N` statistics per node. Each node writes only its own row, which has its own cache lines, and may read all rows.
#[derive(Clone)]
pub struct SharedStats<const N: usize>(Arc<Box<[Padded<[AtomicU64; N]>]>>);

impl<const N: usize> SharedStats<N> {
    /// Creates `rows` rows, all zero.
    pub fn new(rows: usize) -> SharedStats<N> {
        SharedStats(Arc::new((0..rows).map(|_| Padded(std::array::from_fn(|_| AtomicU64::new(0)))).collect()))
    }

    /// Publishes a row's values.
    pub fn show(&self, row: usize, values: [u64; N]) {
        for (place, value) in self.0[row].0.iter().zip(values) {
            // Relaxed: the values are independent and approximate.
            place.store(value, Ordering::Relaxed);
        }
    }

    /// Reads a row. The read is not atomic, so some values may be newer than others.
    pub fn see(&self, row: usize) -> [u64; N] {
        std::array::from_fn(|place| self.0[row].0[place].load(Ordering::Relaxed))
    }
}

/// A number or a refusal, which the first node to propose one decides for all.
#[derive(Clone, Default)]
pub struct Verdict(Arc<AtomicU64>);

impl Verdict {
    /// Returns the decision.
    pub fn propose(&self, proposal: Option<u64>) -> Option<u64> {
        match self.0.compare_exchange(0, proposal.map_or(1, |number| number + 2), Ordering::Relaxed, Ordering::Relaxed)
        {
            Ok(_) => proposal,
            Err(decided) => decided.checked_sub(2),
        }
    }
}

/// A shared counter that enforces a limit across threads.
#[derive(Clone, Default)]
pub struct Quota(Arc<AtomicU64>);

impl Quota {
    /// Adds one, unless that would exceed `limit`. Returns whether it did.
    pub fn try_take(&self, limit: usize) -> bool {
        self.0
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |count| (count < limit as u64).then(|| count + 1))
            .is_ok()
    }

    /// Returns a recent count.
    #[inline]
    #[doc(hidden)]
    pub fn count(&self) -> usize {
        self.0.load(Ordering::Relaxed) as usize
    }

    /// Changes the caller's contribution to the count from `old` to `new`, without checking the limit.
    #[inline]
    pub fn replace(&self, old: usize, new: usize) {
        if old != new {
            let total = self.0.fetch_add((new as u64).wrapping_sub(old as u64), Ordering::Relaxed);
            debug_assert!(total >= old as u64, "the old value exceeds the total");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::{model, thread};

    #[test]
    fn two_nodes_are_never_given_the_same_number() {
        model(|| {
            let sequence = Sequence::default();
            let other = sequence.clone();
            let theirs = thread::spawn(move || other.take());
            let mine = sequence.take();
            let mut numbers = [mine, theirs.join().unwrap(), sequence.take()];
            numbers[..2].sort_unstable();
            assert_eq!(numbers, [0, 1, 2]);
        });
    }

    #[test]
    fn published_row_is_readable() {
        model(|| {
            let stats: SharedStats<2> = SharedStats::new(2);
            stats.show(1, [3, 4]);
            assert_eq!((stats.see(0), stats.see(1)), ([0, 0], [3, 4]));
        });
    }
}
