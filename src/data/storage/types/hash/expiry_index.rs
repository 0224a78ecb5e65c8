//! Expiry times, by name and by time. The names are the fields of a large hash, or the keys of hashes with field TTLs.

use crate::key::KeyHasher;
use crate::types::dict::{Dict, Raw, Value};
use coreslot_base::heap::{Defrag, Relocator};
use coreslot_base::shared_vec::SharedVec;

/// The approximate bytes of `ExpiryIndex::order`: its root, and each entry.
const ORDER_BYTES: (usize, usize) = (88, 24);
/// The entries of `ExpiryIndex::order` that one step of defragmentation visits.
const DEFRAG_ENTRIES: usize = 64;

/// A dict value that holds a Unix time in milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct Moment;

impl Value for Moment {
    type Of<'v> = u64;
    const SIZE: Option<usize> = Some(8);

    fn read(bytes: &[u8]) -> u64 {
        bytes.try_into().map_or(u64::MAX, u64::from_le_bytes)
    }
}

impl Raw for u64 {
    type Bytes = [u8; 8];

    fn raw(self) -> [u8; 8] {
        self.to_le_bytes()
    }
}

#[derive(Clone, Debug)]
pub(crate) struct ExpiryIndex {
    times: Dict<Moment>,
    /// The expiry time and hash of each field that has a TTL, sorted.
    order: SharedVec<(u64, u64)>,
}

impl ExpiryIndex {
    pub fn new(hasher: KeyHasher) -> ExpiryIndex {
        ExpiryIndex { times: Dict::new(hasher), order: SharedVec::default() }
    }

    pub fn get(&self, field: &[u8]) -> Option<u64> {
        self.times.get(field)
    }

    pub fn names(&self) -> &Dict<Moment> {
        &self.times
    }

    pub fn earliest(&self) -> Option<u64> {
        self.order.first().map(|(time, _)| *time)
    }

    /// Returns the field that expires first.
    pub fn first(&self) -> Option<&[u8]> {
        let (time, hash) = *self.order.first()?;
        Some(self.times.with_hash(hash).find(|(_, other)| *other == time).expect("each listed field has its TTL").0)
    }

    /// Sets or removes the expiry time of `field`, and returns the previous one.
    pub fn replace(&mut self, field: &[u8], time: Option<u64>) -> Option<u64> {
        let old = self.get(field);
        if old == time {
            return old;
        }
        let hash = self.times.hash(field);
        if let Some(entry) = old.map(|old| (old, hash)) {
            let is_first = self.order.first() == Some(&entry);
            let removed =
                self.order.remove(if is_first { 0 } else { self.order.partition_point(|other| *other < entry) });
            debug_assert_eq!(removed, entry, "each TTL is listed");
        }
        match time {
            Some(time) => {
                self.times.insert(field, time);
                self.order.insert(self.order.partition_point(|other| *other < (time, hash)), (time, hash));
            }
            None => _ = self.times.remove(field),
        }
        old
    }

    /// Returns the number of expired fields.
    pub fn expired(&self, now: u64) -> usize {
        self.order.partition_point(|(time, _)| *time <= now)
    }

    pub fn heap_bytes(&self) -> usize {
        size_of::<ExpiryIndex>() + ORDER_BYTES.0 + self.order.len() * ORDER_BYTES.1 + self.times.heap_bytes()
    }

    /// Frees up to about `budget` elements. Returns whether any remain.
    pub fn release(&mut self, budget: usize) -> bool {
        self.order.release(&mut budget.saturating_mul(16), &|_, _| false) || self.times.release(budget)
    }
}

impl Defrag for ExpiryIndex {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        let end = self.order.len().min((part + 1) * DEFRAG_ENTRIES);
        (part * DEFRAG_ENTRIES..end).for_each(|index| _ = self.order.defrag_path(index, relocator));
        (end < self.order.len()) | self.times.defrag(part, relocator)
    }
}
