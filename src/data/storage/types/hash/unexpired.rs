//! Reads a hash as clients see it, without the fields that have expired.

use super::expiring::{Expiring, Finder};
use super::{Hash, Pair};
use crate::types::listpack::Entry;

/// A view of a hash that hides expired fields.
#[derive(Clone, Copy)]
pub struct HashAt<'h> {
    hash: &'h Hash,
    now: u64,
    /// Set only if some field may have expired.
    pub(super) expiring: Option<&'h Expiring>,
}

impl<'h> HashAt<'h> {
    #[inline]
    pub(super) fn new(hash: &'h Hash, now: u64) -> HashAt<'h> {
        HashAt { hash, now, expiring: hash.expiring().filter(|expiring| expiring.earliest() <= now) }
    }

    /// Returns the number of unexpired fields.
    pub fn len(self) -> usize {
        self.hash.len() - self.expiring.map_or(0, |expiring| expiring.expired(self.now))
    }

    /// Returns whether there are no unexpired fields.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Returns the value of `field`, or `None` if the field is missing or has expired.
    #[inline]
    pub fn get(self, field: &[u8]) -> Option<Entry<'h>> {
        if self.hides(field) { None } else { self.hash.get(field) }
    }

    /// Returns whether `field` exists and has not expired.
    pub fn contains(self, field: &[u8]) -> bool {
        !self.hides(field) && self.hash.contains(field)
    }

    /// Returns the expiry time of `field`, if it has one. Returns `None` if the field is missing or has expired.
    #[doc(hidden)]
    pub fn deadline(self, field: &[u8]) -> Option<Option<u64>> {
        self.deadlines([field]).next()?
    }

    /// Returns the `deadline` of each field. Fields that are named in their order need no search.
    #[doc(hidden)]
    pub fn deadlines<'f>(
        self,
        fields: impl IntoIterator<Item = &'f [u8]>,
    ) -> impl Iterator<Item = Option<Option<u64>>> {
        let mut finder = Finder::default();
        fields.into_iter().map(move |field| match self.hash.expiring() {
            Some(expiring) => expiring.find(field, &mut finder).filter(|time| time.is_none_or(|time| time > self.now)),
            None => self.hash.contains(field).then_some(None),
        })
    }

    /// Returns whether `field` has expired.
    #[inline]
    pub fn hides(self, field: &[u8]) -> bool {
        let deadline = self.expiring.and_then(|expiring| expiring.deadline(field));
        deadline.is_some_and(|deadline| deadline <= self.now)
    }

    /// Iterates over the unexpired fields and their values.
    pub fn iter(self) -> impl Iterator<Item = Pair<'h>> {
        let is_living = move |(index, (field, _)): &(usize, Pair<'h>)| {
            self.expiring.and_then(|expiring| expiring.deadline_at(*index, *field)).is_none_or(|time| time > self.now)
        };
        self.hash.iter().enumerate().filter(is_living).map(|(_, pair)| pair)
    }

    /// Collects the unexpired fields and values. Returns `None` if the hash is known to have no expired fields, in which case the
    /// caller can read it directly.
    pub fn living(self) -> Option<Vec<Pair<'h>>> {
        self.expiring.map(|expiring| expiring.unexpired(self.now).collect())
    }
}
