//! Hashes with field TTLs.
//!
//! An expired field remains until `expire_some` removes it. Client reads use [`Hash::at`](super::Hash::at), which hides such
//! fields. A hash reverts to the plain form when its last TTL is removed, so hashes without TTLs have no overhead.

use super::{Hash, Pair};
use crate::key::KeyHasher;
use crate::types::dict::{Dict, Raw, Value};
use crate::types::listpack::Entry;
use coreslot_base::heap::{Defrag, Relocator};
use coreslot_base::shared_vec::SharedVec;

/// The approximate bytes of `Expiring::order`: its root, and each entry.
const ORDER_BYTES: (usize, usize) = (88, 24);
/// The entries of `Expiring::order` that one step of defragmentation visits.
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

/// A plain hash with a separate dict of field expiry times.
#[derive(Clone, Debug)]
pub struct Expiring {
    /// All fields, including expired ones.
    pub(super) plain: Hash,
    expiry_times: Dict<Moment>,
    /// The expiry time and hash of each field that has a TTL, sorted.
    order: SharedVec<(u64, u64)>,
    /// The first time in `order`.
    earliest: u64,
}

impl Expiring {
    /// Wraps a hash that has no TTLs yet.
    pub(super) fn new(plain: Hash, hasher: KeyHasher) -> Expiring {
        Expiring { plain, expiry_times: Dict::new(hasher), order: SharedVec::default(), earliest: u64::MAX }
    }

    /// Returns the underlying hash, including expired fields.
    pub fn plain(&self) -> &Hash {
        &self.plain
    }

    /// Returns the earliest expiry time.
    pub fn earliest(&self) -> u64 {
        self.earliest
    }

    /// Returns the expiry time of `field`, if it has one.
    pub fn deadline(&self, field: &[u8]) -> Option<u64> {
        self.expiry_times.get(field)
    }

    /// Like `deadline`, for a field that was read from the hash.
    pub fn deadline_of(&self, field: Entry<'_>) -> Option<u64> {
        self.deadline(field.text(&mut itoa::Buffer::new()))
    }

    pub(super) fn set_deadline(&mut self, field: &[u8], deadline: u64) {
        self.unlist(field);
        self.expiry_times.insert(field, deadline);
        let entry = (deadline, self.expiry_times.hash(field));
        self.order.insert(self.order.partition_point(|other| *other < entry), entry);
        self.earliest = self.earliest.min(deadline);
    }

    /// Removes `field` from `order`. Returns false if it has no TTL.
    fn unlist(&mut self, field: &[u8]) -> bool {
        let Some(deadline) = self.deadline(field) else { return false };
        let entry = (deadline, self.expiry_times.hash(field));
        let index =
            if self.order.first() == Some(&entry) { 0 } else { self.order.partition_point(|other| *other < entry) };
        let removed = self.order.remove(index);
        debug_assert_eq!(removed, entry, "each TTL is listed");
        self.earliest = self.order.first().map_or(u64::MAX, |(time, _)| *time);
        true
    }

    /// Returns the number of expired fields.
    pub(super) fn expired(&self, now: u64) -> usize {
        self.order.partition_point(|(time, _)| *time <= now)
    }

    /// Removes the TTL of `field`. Returns false if it had none.
    pub(super) fn clear_deadline(&mut self, field: &[u8]) -> bool {
        self.unlist(field) && self.expiry_times.remove(field)
    }

    /// Returns whether no field has a TTL.
    pub(super) fn is_plain(&self) -> bool {
        self.expiry_times.is_empty()
    }

    /// Iterates over the unexpired fields and their values.
    pub(super) fn unexpired(&self, now: u64) -> impl Iterator<Item = Pair<'_>> {
        self.plain.iter().filter(move |(field, _)| self.deadline_of(*field).is_none_or(|deadline| deadline > now))
    }

    /// Removes up to `budget` expired fields, oldest first. Returns their names and their number.
    pub(super) fn expire_some(&mut self, now: u64, budget: usize) -> (Vec<Box<[u8]>>, usize) {
        let mut expired: Vec<Box<[u8]>> = Vec::new();
        while let Some(&(time, hash)) = self.order.first().filter(|(time, _)| *time <= now && expired.len() < budget) {
            let found = self.expiry_times.with_hash(hash).find(|(_, deadline)| *deadline == time);
            let field: Box<[u8]> = found.expect("each listed field has its TTL").0.into();
            self.plain.remove(&field);
            self.clear_deadline(&field);
            expired.push(field);
        }
        let count = expired.len();
        (expired, count)
    }

    /// Returns the heap usage in bytes. O(1).
    pub(super) fn heap_bytes(&self) -> usize {
        let order = ORDER_BYTES.0 + self.order.len() * ORDER_BYTES.1;
        size_of::<Expiring>() + order + self.plain.heap_bytes() + self.expiry_times.heap_bytes()
    }

    /// Frees up to about `budget` elements. Returns whether any remain.
    pub fn release(&mut self, budget: usize) -> bool {
        self.order.release(&mut budget.saturating_mul(16), &|_, _| false)
            || self.expiry_times.release(budget)
            || self.plain.release(budget)
    }
}

impl Defrag for Expiring {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        let end = self.order.len().min((part + 1) * DEFRAG_ENTRIES);
        (part * DEFRAG_ENTRIES..end).for_each(|index| _ = self.order.defrag_path(index, relocator));
        (end < self.order.len()) | self.plain.defrag(part, relocator) | self.expiry_times.defrag(part, relocator)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::EncodingConfig;

    #[test]
    fn expiry_visits_only_the_expired_fields() {
        let (mut hash, hasher, limits) = (Hash::new(), KeyHasher::new(1), Default::default());
        for (number, time) in (0..3000_u64).map(|it| (it, 5)).chain((0..3000).map(|it| (it, 10 + it * 7 % 1000))) {
            hash.set(number.to_string().as_bytes(), b"v", EncodingConfig { limits: &limits, hasher });
            hash.set_deadline(number.to_string().as_bytes(), time, hasher);
        }
        let copy = hash.clone();
        for step in 0..1000 {
            let now = 10 + step as u64;
            assert!(!hash.has_dead(now - 1));
            assert_eq!([hash.at(now).len(), copy.at(now).len()], [2997 - 3 * step; 2]);
            assert_eq!([2, 2].map(|budget| hash.expire_some(now, budget).1), [2, 1]);
        }
        assert!(hash.is_empty());
    }
}
