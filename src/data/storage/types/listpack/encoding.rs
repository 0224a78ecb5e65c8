//! Encoding and sizing of listpack entries. The parent module documents the format.

use coreslot_base::number::parse_i64;

/// Entry size including the back length, indexed by the first byte. Zero if the size depends on further bytes, or the byte
/// is invalid.
const SIZES: [u8; 256] = {
    let (mut sizes, mut first) = ([0; 256], 0);
    while first < sizes.len() {
        if !matches!(first, 0xE0..=0xF0 | 0xF5..) {
            sizes[first] = entry_length(&[first as u8]) as u8 + 1;
        }
        first += 1;
    }
    sizes
};

/// An encoded entry, ready to be written.
pub struct Encoded<'t> {
    /// The header bytes, in little-endian order.
    head: u128,
    head_len: usize,
    body: &'t [u8],
}

impl<'t> Encoded<'t> {
    /// Encodes a string, as an integer if possible.
    #[inline]
    pub fn text(text: &'t [u8]) -> Encoded<'t> {
        if let Some(value) = parse_i64(text) {
            return Encoded::int(value);
        }
        let (head, head_len) = match text.len() as u128 {
            length @ 0..64 => (0x80 | length, 1),
            length @ 64..4096 => (0xE0 | length >> 8 | (length & 0xFF) << 8, 2),
            length => (0xF0 | length << 8, 5),
        };
        Encoded { head, head_len, body: text }
    }

    /// Encodes an integer.
    #[inline]
    pub fn int(value: i64) -> Encoded<'t> {
        let bits = u128::from(value as u64);
        let (head, head_len) = match value {
            0..=127 => (bits, 1),
            -0x1000..0x1000 => (0xC0 | bits >> 8 & 0x1F | (bits & 0xFF) << 8, 2),
            -0x8000..0x8000 => (0xF1 | bits << 8, 3),
            -0x80_0000..0x80_0000 => (0xF2 | bits << 8, 4),
            -0x8000_0000..0x8000_0000 => (0xF3 | bits << 8, 5),
            _ => (0xF4 | bits << 8, 9),
        };
        Encoded { head, head_len, body: &[] }
    }

    /// Returns the size in bytes, including the back length.
    #[inline]
    pub fn size(&self) -> usize {
        let length = self.head_len + self.body.len();
        length + back_length_len(length)
    }

    /// Writes the entry to `out`, which must be exactly `self.size()` bytes long.
    #[inline]
    pub fn write(&self, out: &mut [u8]) {
        let (head, out) = out.split_at_mut(self.head_len);
        let (body, back) = out.split_at_mut(self.body.len());
        // The head, body and back length usually have at most one byte each, so handle the short cases without `memcpy`.
        match head {
            [only] => *only = self.head as u8,
            _ => head.copy_from_slice(&self.head.to_le_bytes()[..self.head_len]),
        }
        if !body.is_empty() {
            body.copy_from_slice(self.body);
        }
        match (back, self.head_len + self.body.len()) {
            ([only], length) => *only = length as u8,
            (back, length) => back.copy_from_slice(&back_length(length).0[..back.len()]),
        }
    }
}

/// Returns the size of the valid entry at the start of `bytes`, including the back length.
#[inline(always)]
pub fn entry_size(bytes: &[u8]) -> usize {
    match SIZES[usize::from(bytes[0])] {
        0 => {
            let length = entry_length(bytes);
            length + back_length_len(length)
        }
        size => usize::from(size),
    }
}

/// Returns the length of the valid entry at the start of `bytes`, excluding the back length.
#[inline]
pub const fn entry_length(bytes: &[u8]) -> usize {
    match bytes[0] {
        0..0x80 => 1,
        0x80..0xC0 => 1 + (bytes[0] & 0x3F) as usize,
        0xC0..0xE0 => 2,
        0xE0..0xF0 => 2 + (((bytes[0] & 0x0F) as usize) << 8 | bytes[1] as usize),
        0xF0 => 5 + u32::from_le_bytes([bytes[1], bytes[2], bytes[3], bytes[4]]) as usize,
        0xF1 => 3,
        0xF2 => 4,
        0xF3 => 5,
        _ => 9,
    }
}

/// Returns the size of an entry, including its back length of one byte, if its untrusted first byte determines that.
#[inline(always)]
pub fn short_size(first: u8) -> Option<usize> {
    Some(usize::from(SIZES[usize::from(first)])).filter(|size| *size > 0)
}

/// Like `entry_length`, for untrusted bytes. Returns `None` if the encoding is invalid or the entry is truncated.
pub fn checked_length(bytes: &[u8]) -> Option<usize> {
    let needed = match bytes.first()? {
        0xE0..0xF0 => 2,
        0xF0 => 5,
        0xF5.. => return None,
        _ => 1,
    };
    (bytes.len() >= needed).then(|| entry_length(bytes)).filter(|&length| length < bytes.len())
}

/// Encodes the back length that follows an entry, most significant bits first. Returns a buffer and the number of bytes used in
/// it.
pub fn back_length(length: usize) -> ([u8; 5], usize) {
    let size = back_length_len(length);
    let mut bytes = [0; 5];
    for (place, byte) in bytes[..size].iter_mut().enumerate() {
        let part = (length >> (7 * (size - 1 - place))) as u8 & 0x7F;
        *byte = if place == 0 { part } else { part | 0x80 };
    }
    (bytes, size)
}

/// Returns the size of an encoded back length. The thresholds match Redis's, which are one lower than necessary.
#[inline]
pub const fn back_length_len(length: usize) -> usize {
    match length {
        0..=127 => 1,
        128..16_383 => 2,
        16_383..2_097_151 => 3,
        2_097_151..268_435_455 => 4,
        _ => 5,
    }
}

/// Converts the back lengths at the offsets `narrow` to Redis 7.0's form. For lengths of exactly 2^14 - 1, 2^21 - 1 and 2^28 - 1,
/// Redis 8.8 and Valkey 9.1 omit the leading zero byte that Redis 7.0 writes.
#[cold]
pub fn widen_back_lengths(listpack: &[u8], narrow: &[usize]) -> Option<Vec<u8>> {
    let mut out = u32::try_from(listpack.len() + narrow.len()).ok()?.to_le_bytes().to_vec();
    let mut copied = out.len();
    for &at in narrow {
        out.extend_from_slice(&listpack[copied..at]);
        out.extend([0, 0xFF]);
        copied = at + 1;
    }
    out.extend_from_slice(&listpack[copied..]);
    Some(out)
}

pub fn sign_extended(value: u64, bits: u32) -> i64 {
    (value << (64 - bits)) as i64 >> (64 - bits)
}
