//! The [packed form](crate::types::packed) of a dict: all of its items in one bucket.
//!
//! A set's bucket can be *wide*: it has far more items than usual, and is searched with vector instructions. Only unpacking
//! creates a wide bucket, and it is split once the set is too large to be packed again.

use super::bucket::Bucket;
use super::{Dict, MAX_LOAD, Value};
use crate::types::packed::{DICT, Packer, Unpacker};
use crate::types::segments::Segments;
use smallvec::SmallVec;

/// The most items and bytes in a wide bucket.
const WIDE_ITEMS: usize = 128;
const WIDE_BYTES: usize = 2048;

impl<V: Value> Dict<V> {
    pub(crate) fn pack(&self, packer: &mut Packer<'_>) -> Option<&[u8]> {
        let has_few_items = if V::SIZE == Some(0) { self.len <= WIDE_ITEMS } else { self.len <= MAX_LOAD };
        // The byte count includes the spare capacity of the buckets.
        let is_small = has_few_items && self.bytes <= 2 * packer.limit && !self.has_large_items();
        if !is_small || !self.hasher.is(packer.hasher) {
            return None;
        }
        packer.head.extend([DICT, self.len as u8]);
        if self.buckets.len() == 1 {
            let (heads, bodies) = self.buckets[0].parts_of(self.len);
            packer.head.extend_from_slice(heads);
            return Some(bodies);
        }
        let parts = SmallVec::<[_; 16]>::from_iter(self.buckets.iter().map(Bucket::parts));
        for (heads, _) in &parts {
            packer.head.extend_from_slice(heads);
        }
        for (_, bodies) in parts.iter().rev() {
            packer.head.extend_from_slice(bodies);
        }
        Some(&[])
    }

    #[inline]
    pub(crate) fn unpack(mut unpacker: Unpacker<'_>) -> Dict<V> {
        let len = unpacker.bytes(2)[1].into();
        let (hasher, bytes) = (unpacker.hasher, unpacker.remaining());
        Dict { hasher, buckets: Segments::of(Bucket::new(unpacker.into_exact_block())), large: None, len, bytes }
    }

    /// Splits a wide bucket into ordinary ones if it has outgrown its limits.
    pub(super) fn split_unless_packable(&mut self) {
        if self.len > WIDE_ITEMS || self.bytes > WIDE_BYTES || self.has_large_items() {
            self.reserve(self.len);
        }
    }

    /// Returns whether the dict is a set with more than `items` small items in one bucket.
    #[inline(always)]
    pub(super) fn is_wide(&self, items: usize) -> bool {
        V::SIZE == Some(0) && self.buckets.len() == 1 && self.len > items && !self.has_large_items()
    }

    #[inline]
    fn has_large_items(&self) -> bool {
        self.large.as_ref().is_some_and(|large| large.len() > 0)
    }
}
