//! The intset: a sorted array of integers in a single allocation, in Redis's format.
//!
//! ```text
//! width in bytes (2, 4 or 8): u32 | count: u32 | integer ...     all little-endian
//! ```
//!
//! All integers have the width of the widest one ever inserted. As in Redis, the width never shrinks.

use super::block::Block;
use super::packed::{Packer, Unpacker, WHOLE};
use coreslot_base::heap::{Defrag, Relocator};

const HEADER: usize = 8;
/// The encoding of an empty intset.
const EMPTY: [u8; HEADER] = [2, 0, 0, 0, 0, 0, 0, 0];

/// A sorted array of distinct integers. It does not allocate until the first insertion.
#[derive(Clone, Default)]
pub struct Intset {
    bytes: Block,
}

impl std::fmt::Debug for Intset {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl PartialEq for Intset {
    fn eq(&self, other: &Self) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Intset {
    /// Creates an empty intset.
    pub fn new() -> Intset {
        Intset::default()
    }

    /// Validates untrusted bytes as a non-empty, strictly ascending intset.
    pub fn from_bytes(bytes: Vec<u8>) -> Option<Intset> {
        let read_u32 = |at: usize| Some(u32::from_le_bytes(bytes.get(at..at + 4)?.try_into().ok()?) as usize);
        let (width, count) = (read_u32(0)?, read_u32(4)?);
        if !matches!(width, 2 | 4 | 8) || count == 0 || Some(bytes.len() - HEADER) != count.checked_mul(width) {
            return None;
        }
        let body = &bytes[HEADER..];
        let is_ascending = match width {
            2 => body.as_chunks().0.is_sorted_by(|a, b| i16::from_le_bytes(*a) < i16::from_le_bytes(*b)),
            4 => body.as_chunks().0.is_sorted_by(|a, b| i32::from_le_bytes(*a) < i32::from_le_bytes(*b)),
            _ => body.as_chunks().0.is_sorted_by(|a, b| i64::from_le_bytes(*a) < i64::from_le_bytes(*b)),
        };
        is_ascending.then(|| Intset { bytes: Block::of(bytes) })
    }

    /// Returns the encoded bytes, in Redis's format.
    pub fn as_bytes(&self) -> &[u8] {
        if self.bytes.is_empty() { &EMPTY } else { &self.bytes[..self.offset(self.len())] }
    }

    /// Returns the heap usage in bytes.
    pub fn heap_bytes(&self) -> usize {
        self.bytes.heap_bytes()
    }

    /// Returns the number of integers.
    pub fn len(&self) -> usize {
        self.bytes
            .get(4..HEADER)
            .map_or(0, |count| u32::from_le_bytes([count[0], count[1], count[2], count[3]]) as usize)
    }

    /// Returns whether the intset is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the integer at `index`. Index 0 is the smallest.
    pub fn get(&self, index: usize) -> Option<i64> {
        (index < self.len()).then(|| self.at(index))
    }

    /// Iterates over the integers in ascending order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = i64> + ExactSizeIterator + Clone + '_ {
        (0..self.len()).map(|index| self.at(index))
    }

    /// Returns whether the intset contains `value`.
    pub fn contains(&self, value: i64) -> bool {
        self.search(value).is_ok()
    }

    /// Inserts `value`. Returns false if it was already present.
    pub fn insert(&mut self, value: i64) -> bool {
        if width_of(value) > self.width() {
            self.widen(width_of(value));
        }
        let Err(index) = self.search(value) else { return false };
        let (count, width) = (self.len(), self.width());
        if self.bytes.is_empty() {
            self.bytes = Block::with_room(HEADER + width);
            self.bytes[..HEADER].copy_from_slice(&EMPTY);
        }
        self.bytes.splice(self.offset(count), self.offset(index), 0, width);
        self.write(index, value);
        self.write_count(count + 1);
        true
    }

    /// Removes `value`. Returns whether it was present.
    pub fn remove(&mut self, value: i64) -> bool {
        let Ok(index) = self.search(value) else { return false };
        let (count, width) = (self.len(), self.width());
        self.bytes.splice(self.offset(count), self.offset(index), width, 0);
        self.write_count(count - 1);
        true
    }

    pub(crate) fn pack(&self, packer: &mut Packer<'_>) -> &[u8] {
        let bytes = self.as_bytes();
        let (first, rest) = if packer.is_short(bytes.len()) { (bytes[0], &bytes[HEADER..]) } else { (WHOLE, bytes) };
        packer.head.push(first);
        rest
    }

    #[inline]
    pub(crate) fn unpack(mut unpacker: Unpacker<'_>) -> Intset {
        let width = unpacker.byte();
        if width == WHOLE {
            return Intset { bytes: unpacker.into_block(&[], &[]) };
        }
        let count = (unpacker.remaining() >> width.trailing_zeros()) as u64;
        Intset { bytes: unpacker.into_block(&(count << 32 | u64::from(width)).to_le_bytes(), &[]) }
    }

    fn width(&self) -> usize {
        usize::from(*self.bytes.first().unwrap_or(&EMPTY[0]))
    }

    fn offset(&self, index: usize) -> usize {
        HEADER + index * self.width()
    }

    fn at(&self, index: usize) -> i64 {
        let (at, width) = (self.offset(index), self.width());
        let mut bytes = [0; 8];
        bytes[8 - width..].copy_from_slice(&self.bytes[at..at + width]);
        i64::from_le_bytes(bytes) >> (64 - 8 * width)
    }

    /// Returns the index of `value`, or its insertion point as the error.
    fn search(&self, value: i64) -> Result<usize, usize> {
        fn search_in<const WIDTH: usize>(
            bytes: &[u8],
            value: i64,
            read: impl Fn([u8; WIDTH]) -> i64,
        ) -> Result<usize, usize> {
            let integers = bytes.as_chunks().0;
            // Fast path: integers are often inserted in ascending order.
            if integers.last().is_none_or(|last| read(*last) < value) {
                return Err(integers.len());
            }
            integers.binary_search_by_key(&value, |integer| read(*integer))
        }
        let bytes = self.bytes.get(HEADER..self.offset(self.len())).unwrap_or_default();
        match self.width() {
            2 => search_in(bytes, value, |bytes| i16::from_le_bytes(bytes).into()),
            4 => search_in(bytes, value, |bytes| i32::from_le_bytes(bytes).into()),
            _ => search_in(bytes, value, i64::from_le_bytes),
        }
    }

    fn write(&mut self, index: usize, value: i64) {
        let (at, width) = (self.offset(index), self.width());
        self.bytes[at..at + width].copy_from_slice(&value.to_le_bytes()[..width]);
    }

    fn write_count(&mut self, count: usize) {
        self.bytes[4..HEADER].copy_from_slice(&(count as u32).to_le_bytes());
    }

    /// Re-encodes all integers at `width`, and reserves space for one more.
    fn widen(&mut self, width: usize) {
        let mut wide = Intset { bytes: Block::with_room(HEADER + (self.len() + 1) * width) };
        wide.bytes[0] = width as u8;
        wide.write_count(self.len());
        self.iter().enumerate().for_each(|(index, value)| wide.write(index, value));
        *self = wide;
    }
}

/// Returns the width in bytes that `value` needs.
fn width_of(value: i64) -> usize {
    if i16::try_from(value).is_ok() {
        2
    } else if i32::try_from(value).is_ok() {
        4
    } else {
        8
    }
}

impl Defrag for Intset {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        self.bytes.defrag(part, relocator)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    #[test]
    fn encoding_matches_redis() {
        let mut set = Intset::new();
        [5, -1, 300].into_iter().for_each(|value| assert!(set.insert(value)));
        assert_eq!(set.as_bytes(), b"\x02\0\0\0\x03\0\0\0\xff\xff\x05\0\x2c\x01");
        assert!(set.insert(70_000));
        assert_eq!(&set.as_bytes()[..12], b"\x04\0\0\0\x04\0\0\0\xff\xff\xff\xff");
    }

    #[test]
    fn invalid_intset_is_rejected() {
        for bytes in [
            &b""[..],
            b"\x02\0\0\0\0\0\0",
            b"\x02\0\0\0\0\0\0\0",
            b"\x03\0\0\0\x01\0\0\0\x01\0\0",
            b"\x02\0\0\0\x02\0\0\0\x01\0",
            b"\x02\0\0\0\x02\0\0\0\x01\0\x01\0",
            b"\x02\0\0\0\x02\0\0\0\x02\0\x01\0",
            b"\x02\0\0\0\x01\0\0\0\x01\0\0",
        ] {
            assert_eq!(Intset::from_bytes(bytes.to_vec()), None, "{bytes:?}");
        }
    }

    proptest! {
        #[test]
        fn matches_btree_set(steps in proptest::collection::vec((any::<bool>(), prop_oneof![
            -20i64..20, any::<i16>().prop_map(i64::from), any::<i32>().prop_map(i64::from), any::<i64>()
        ]), 0..200)) {
            let (mut set, mut model) = (Intset::new(), BTreeSet::new());
            for (insert, value) in steps {
                if insert {
                    prop_assert_eq!(set.insert(value), model.insert(value));
                } else {
                    prop_assert_eq!(set.remove(value), model.remove(&value));
                }
                prop_assert_eq!(set.contains(value), model.contains(&value));
                prop_assert_eq!(set.len(), model.len());
            }
            prop_assert!(set.iter().eq(model.iter().copied()));
            if !model.is_empty() {
                prop_assert_eq!(Intset::from_bytes(set.as_bytes().to_vec()), Some(set));
            }
        }
    }
}
