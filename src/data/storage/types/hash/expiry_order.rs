//! The order in which the items of a dict expire. An item is identified by its time and part of its key's hash.

use coreslot_base::heap::{Defrag, Relocator};
use coreslot_base::shared_vec::SharedVec;

/// The approximate bytes of the root, and of each entry.
const BYTES: (usize, usize) = (88, 17);
/// The entries that one step of defragmentation visits.
const DEFRAG_ENTRIES: usize = 64;

/// An expiry time, and the low bits of a key's hash, which select its bucket. Equal entries stand for each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(C, packed(4))]
pub(crate) struct Due {
    pub time: u64,
    pub hash: u32,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ExpiryOrder(SharedVec<Due>);

impl ExpiryOrder {
    pub fn first(&self) -> Option<Due> {
        self.0.first().copied()
    }

    /// Records that the time of the key with this hash has changed.
    pub fn replace(&mut self, hash: u64, old: Option<u64>, new: Option<u64>) {
        if old == new {
            return;
        }
        let hash = hash as u32;
        if let Some(due) = old.map(|time| Due { time, hash }) {
            let index = if self.first() == Some(due) { 0 } else { self.0.partition_point(|other| *other < due) };
            let removed = self.0.remove(index);
            debug_assert_eq!(removed, due, "each time is listed");
        }
        if let Some(due) = new.map(|time| Due { time, hash }) {
            self.0.insert(self.0.partition_point(|other| *other < due), due);
        }
    }

    /// Returns the number of times up to `now`.
    pub fn expired(&self, now: u64) -> usize {
        self.0.partition_point(|due| due.time <= now)
    }

    pub fn heap_bytes(&self) -> usize {
        BYTES.0 + self.0.len() * BYTES.1
    }

    /// Frees up to about `budget` elements. Returns whether any remain.
    pub fn release(&mut self, budget: usize) -> bool {
        self.0.release(&mut budget.saturating_mul(16), &|_, _| false)
    }
}

impl Defrag for ExpiryOrder {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        let end = self.0.len().min((part + 1) * DEFRAG_ENTRIES);
        for index in part * DEFRAG_ENTRIES..end {
            self.0.defrag_path(index, relocator);
        }
        end < self.0.len()
    }
}
