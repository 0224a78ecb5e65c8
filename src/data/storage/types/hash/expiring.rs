//! Hashes with field TTLs.
//!
//! An expired field remains until `expire_some` removes it. Client reads use [`Hash::at`](super::Hash::at), which hides such
//! fields. A hash reverts to the plain form when its last TTL is removed, so hashes without TTLs have no overhead.

use super::{Hash, Pair};
use crate::key::KeyHasher;
use crate::types::dict::{Dict, Raw, Value};
use crate::types::listpack::Entry;
use coreslot_base::heap::{Defrag, Relocator};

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
    /// A lower bound on the expiry times.
    earliest: u64,
    /// The cursor at which `expire_some` resumes its scan of `expiry_times`.
    cursor: u64,
    /// The earliest expiry time that was retained or set during the current scan. It replaces `earliest` when the scan completes.
    next_earliest: u64,
}

impl Expiring {
    /// Wraps a hash that has no TTLs yet.
    pub(super) fn new(plain: Hash, hasher: KeyHasher) -> Expiring {
        Expiring { plain, expiry_times: Dict::new(hasher), earliest: u64::MAX, cursor: 0, next_earliest: u64::MAX }
    }

    /// Returns the underlying hash, including expired fields.
    pub fn plain(&self) -> &Hash {
        &self.plain
    }

    /// Returns a lower bound on the expiry times.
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
        self.expiry_times.insert(field, deadline);
        (self.earliest, self.next_earliest) = (self.earliest.min(deadline), self.next_earliest.min(deadline));
    }

    /// Removes the TTL of `field`. Returns false if it had none.
    pub(super) fn clear_deadline(&mut self, field: &[u8]) -> bool {
        self.expiry_times.remove(field)
    }

    /// Returns whether no field has a TTL.
    pub(super) fn is_plain(&self) -> bool {
        self.expiry_times.is_empty()
    }

    /// Iterates over the unexpired fields and their values.
    pub(super) fn unexpired(&self, now: u64) -> impl Iterator<Item = Pair<'_>> {
        self.plain.iter().filter(move |(field, _)| self.deadline_of(*field).is_none_or(|deadline| deadline > now))
    }

    /// Examines about `budget` fields and removes the expired ones. Returns the names of the removed fields and the number of
    /// fields examined.
    pub(super) fn expire_some(&mut self, now: u64, budget: usize) -> (Vec<Box<[u8]>>, usize) {
        let (mut expired, mut examined): (Vec<Box<[u8]>>, usize) = (Vec::new(), 0);
        while examined < budget && self.earliest <= now {
            if self.cursor == 0 {
                self.next_earliest = u64::MAX;
            }
            let (next_earliest, batch_start) = (&mut self.next_earliest, expired.len());
            self.cursor = self.expiry_times.scan(self.cursor, |field, deadline| {
                examined += 1;
                if deadline <= now {
                    expired.push(field.into());
                } else {
                    *next_earliest = deadline.min(*next_earliest);
                }
            });
            for field in &expired[batch_start..] {
                self.plain.remove(field);
                self.expiry_times.remove(field);
            }
            if self.cursor == 0 {
                self.earliest = self.next_earliest;
            }
        }
        (expired, examined)
    }

    /// Returns the heap usage in bytes. O(1).
    pub(super) fn heap_bytes(&self) -> usize {
        size_of::<Expiring>() + self.plain.heap_bytes() + self.expiry_times.heap_bytes()
    }

    /// Frees up to about `budget` elements. Returns whether any remain.
    pub fn release(&mut self, budget: usize) -> bool {
        self.expiry_times.release(budget) || self.plain.release(budget)
    }
}

impl Defrag for Expiring {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        self.plain.defrag(part, relocator) | self.expiry_times.defrag(part, relocator)
    }
}
