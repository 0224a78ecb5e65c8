//! The expiry times of a [packed](super::packed) hash's fields.

use crate::types::block::Block;

/// For each field, 0 if it has no TTL, and otherwise 1 more than its distance from the earliest time.
#[derive(Clone)]
pub struct Offsets {
    pub bytes: Block,
    /// The bytes of each offset. A width of 0 means that all fields expire together.
    pub width: u8,
}

impl Offsets {
    /// Returns the time of the field at `position`, which must exist.
    #[inline]
    pub fn time_at(&self, position: usize, earliest: u64) -> Option<u64> {
        let width = usize::from(self.width);
        if width == 0 {
            return Some(earliest);
        }
        Some(earliest + read_number(&self.bytes[position * width..][..width]).checked_sub(1)?)
    }
}

impl std::fmt::Debug for Offsets {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.bytes.chunks(self.width.max(1).into()).map(read_number)).finish()
    }
}

/// Reads a little-endian number of up to 8 bytes.
#[inline]
pub fn read_number(bytes: &[u8]) -> u64 {
    bytes.iter().rfold(0, |number, byte| number << 8 | u64::from(*byte))
}
