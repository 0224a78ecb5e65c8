//! Hashes with field TTLs.
//!
//! An expired field remains until `expire_some` removes it. Client reads use [`Hash::at`](super::Hash::at), which hides such
//! fields. A hash reverts to the plain form when its last TTL is removed, so hashes without TTLs have no overhead.

use super::{Hash, Pair};
use crate::base::heap::{Defrag, Relocator};
use crate::data::key::KeyHasher;
use crate::data::types::dict::{Dict, Raw, Value};
use crate::data::types::listpack::Entry;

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
    deadlines: Dict<Moment>,
    /// A lower bound on the expiry times.
    earliest: u64,
    /// The cursor of the expiry scan. `left` is the earliest expiry time among the fields that this pass has kept.
    cursor: u64,
    left: u64,
}

impl Expiring {
    /// Wraps a hash that has no TTLs yet.
    pub(super) fn new(plain: Hash, hasher: KeyHasher) -> Expiring {
        Expiring { plain, deadlines: Dict::new(hasher), earliest: u64::MAX, cursor: 0, left: u64::MAX }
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
        self.deadlines.get(field)
    }

    /// Like `deadline`, for a field that was read from the hash.
    pub fn deadline_of(&self, field: Entry<'_>) -> Option<u64> {
        self.deadline(field.text(&mut itoa::Buffer::new()))
    }

    pub(super) fn set_deadline(&mut self, field: &[u8], deadline: u64) {
        self.deadlines.insert(field, deadline);
        (self.earliest, self.left) = (self.earliest.min(deadline), self.left.min(deadline));
    }

    /// Removes the TTL of `field`. Returns false if it had none.
    pub(super) fn clear_deadline(&mut self, field: &[u8]) -> bool {
        self.deadlines.remove(field)
    }

    /// Returns whether no field has a TTL.
    pub(super) fn is_plain(&self) -> bool {
        self.deadlines.is_empty()
    }

    /// Iterates over the unexpired fields and their values.
    pub(super) fn living(&self, now: u64) -> impl Iterator<Item = Pair<'_>> {
        self.plain.iter().filter(move |(field, _)| self.deadline_of(*field).is_none_or(|deadline| deadline > now))
    }

    /// Examines about `budget` fields and removes the expired ones. Returns their names and the number examined.
    pub(super) fn expire_some(&mut self, now: u64, budget: usize) -> (Vec<Box<[u8]>>, usize) {
        let (mut dead, mut seen): (Vec<Box<[u8]>>, usize) = (Vec::new(), 0);
        while seen < budget && self.earliest <= now {
            if self.cursor == 0 {
                self.left = u64::MAX;
            }
            let (left, found) = (&mut self.left, dead.len());
            self.cursor = self.deadlines.scan(self.cursor, |field, deadline| {
                seen += 1;
                if deadline <= now {
                    dead.push(field.into());
                } else {
                    *left = deadline.min(*left);
                }
            });
            for field in &dead[found..] {
                self.plain.remove(field);
                self.deadlines.remove(field);
            }
            if self.cursor == 0 {
                self.earliest = self.left;
            }
        }
        (dead, seen)
    }

    /// Returns the heap usage in bytes. O(1).
    pub(super) fn heap_bytes(&self) -> usize {
        size_of::<Expiring>() + self.plain.heap_bytes() + self.deadlines.heap_bytes()
    }

    /// Frees up to about `budget` elements. Returns whether any remain.
    pub fn release(&mut self, budget: usize) -> bool {
        self.deadlines.release(budget) || self.plain.release(budget)
    }
}

impl Defrag for Expiring {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        self.plain.defrag(part, relocator) | self.deadlines.defrag(part, relocator)
    }
}
