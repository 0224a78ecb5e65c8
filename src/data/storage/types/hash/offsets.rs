//! The expiry times of a [packed](super::packed) hash's fields.

use crate::types::block::Block;

/// Stands for no TTL. Real times have at most 63 bits.
pub(super) const NEVER: u64 = u64::MAX;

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

    /// Returns the times of all `count` fields.
    pub fn decode(&self, count: usize, earliest: u64) -> Box<[u64]> {
        if self.width == 0 {
            return vec![earliest; count].into();
        }
        let time = |bytes| read_number(bytes).checked_sub(1).map_or(NEVER, |distance| earliest + distance);
        self.bytes.chunks_exact(self.width.into()).map(time).collect()
    }

    /// Returns the width that `count` fields need. Those beyond `times` have no TTL.
    pub fn width_of(times: &[u64], count: usize, earliest: u64) -> u8 {
        // Only the highest bit of any offset matters.
        let (mut bits, mut are_equal) = (1, times.len() == count);
        for time in times {
            bits |= offset(*time, earliest);
            are_equal &= *time == earliest;
        }
        if are_equal { 0 } else { bits.ilog2() as u8 / 8 + 1 }
    }

    /// Appends the offsets of those fields.
    pub fn encode(times: &[u64], count: usize, earliest: u64, width: u8, out: &mut Vec<u8>) {
        let (start, width) = (out.len(), usize::from(width));
        // Each offset is written as a whole word, whose zero bytes the next one overwrites.
        out.resize(start + count * width + size_of::<u64>(), 0);
        for (position, time) in times.iter().enumerate() {
            out[start + position * width..][..size_of::<u64>()].copy_from_slice(&offset(*time, earliest).to_le_bytes());
        }
        out.truncate(start + count * width);
    }
}

#[inline]
fn offset(time: u64, earliest: u64) -> u64 {
    if time == NEVER { 0 } else { time - earliest + 1 }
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
