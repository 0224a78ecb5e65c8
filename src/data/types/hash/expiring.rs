//! Hashes of which some fields have deadlines: a plain hash, and the deadlines beside it.
//!
//! A field past its deadline stays until `expire_some` comes to it. Whoever reads for a client asks
//! for a time ([`Hash::at`](super::Hash::at)) and does not see it. A hash without deadlines is a plain one again, so it pays
//! nothing.

use super::{Hash, Pair};
use crate::base::heap::{Defrag, Relocator};
use crate::data::key::KeyHasher;
use crate::data::types::dict::{Dict, Raw, Value};
use crate::data::types::listpack::Entry;

/// A point in time as the value of a dict: Unix milliseconds.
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

/// See the module's description.
#[derive(Clone, Debug)]
pub struct Expiring {
    /// All fields, as they would be without deadlines.
    pub(super) plain: Hash,
    deadlines: Dict<Moment>,
    /// No field has an earlier deadline.
    earliest: u64,
    /// How far the search for what is past its deadline has come, and the earliest that it has left.
    cursor: u64,
    left: u64,
}

impl Expiring {
    /// Of a hash that has no deadlines yet.
    pub(super) fn new(plain: Hash, hasher: KeyHasher) -> Expiring {
        Expiring { plain, deadlines: Dict::new(hasher), earliest: u64::MAX, cursor: 0, left: u64::MAX }
    }

    /// The fields and values without their deadlines.
    pub fn plain(&self) -> &Hash {
        &self.plain
    }

    /// A time that no field dies before.
    pub fn earliest(&self) -> u64 {
        self.earliest
    }

    /// Returns when `field` dies, if it does.
    pub fn deadline(&self, field: &[u8]) -> Option<u64> {
        self.deadlines.get(field)
    }

    /// The same of a field that was read from the hash.
    pub fn deadline_of(&self, field: Entry<'_>) -> Option<u64> {
        self.deadline(field.text(&mut itoa::Buffer::new()))
    }

    pub(super) fn set_deadline(&mut self, field: &[u8], deadline: u64) {
        self.deadlines.insert(field, deadline);
        (self.earliest, self.left) = (self.earliest.min(deadline), self.left.min(deadline));
    }

    /// Takes the deadline of `field` away; false: it had none.
    pub(super) fn clear_deadline(&mut self, field: &[u8]) -> bool {
        self.deadlines.remove(field)
    }

    /// Returns whether no field has a deadline any more.
    pub(super) fn is_plain(&self) -> bool {
        self.deadlines.is_empty()
    }

    /// Fields and values that are not past their deadline.
    pub(super) fn living(&self, now: u64) -> impl Iterator<Item = Pair<'_>> {
        self.plain.iter().filter(move |(field, _)| self.deadline_of(*field).is_none_or(|deadline| deadline > now))
    }

    /// Takes out fields past their deadline, of about `budget` that are looked at; returns their names, and how many it
    /// looked at.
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

    /// Bytes it has on the heap. O(1).
    pub(super) fn heap_bytes(&self) -> usize {
        size_of::<Expiring>() + self.plain.heap_bytes() + self.deadlines.heap_bytes()
    }

    /// Frees at most about `budget` elements; whether any are left.
    pub fn release(&mut self, budget: usize) -> bool {
        self.deadlines.release(budget) || self.plain.release(budget)
    }
}

impl Defrag for Expiring {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        self.plain.defrag(part, relocator) | self.deadlines.defrag(part, relocator)
    }
}
