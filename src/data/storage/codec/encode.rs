//! Encodes RDB lengths and strings.

use super::lzf::compress;

/// Length encodings, selected by the top two bits of the first byte. Source: Redis 7.0 `rdb.h`.
pub const BITS_6: u8 = 0;
pub const BITS_14: u8 = 1;
pub const BITS_32: u8 = 0x80;
pub const BITS_64: u8 = 0x81;
/// Marks one of the string encodings below instead of a length.
pub const ENCODED: u8 = 3;

/// String encodings.
pub const INT_8: u8 = 0;
pub const INT_16: u8 = 1;
pub const INT_32: u8 = 2;
pub const LZF: u8 = 3;

/// A string is compressed only if it is at least this long and compression saves at least `MIN_BYTES_SAVED` bytes. Redis
/// compresses strings of 21 bytes or more. The threshold is higher here because short strings rarely repay the time.
const MIN_LEN_TO_COMPRESS: usize = 1024;
const MIN_BYTES_SAVED: usize = 4;
/// The fixed cost of compressing a string, as the number of bytes that could be written in that time.
const COMPRESSION_COST: usize = 512;
/// The longest text that can be a 32-bit integer.
const MAX_INT_LEN: usize = 11;

/// Writes a length.
pub fn put_length(out: &mut Vec<u8>, length: u64) {
    match length {
        0..0x40 => out.push(BITS_6 << 6 | length as u8),
        0x40..0x4000 => out.extend([BITS_14 << 6 | (length >> 8) as u8, length as u8]),
        0x4000..=0xffff_ffff => {
            out.push(BITS_32);
            out.extend((length as u32).to_be_bytes());
        }
        _ => {
            out.push(BITS_64);
            out.extend(length.to_be_bytes());
        }
    }
}

/// Estimates the cost of writing several strings, as the number of uncompressed bytes that could be written in the same time.
/// `bytes` is the total length of the strings, and `longest` is the length of the longest one. The estimate ignores the output
/// size, because compression takes time even if its output is small.
pub fn estimate_write_cost(bytes: usize, longest: usize, compressed: bool) -> usize {
    if compressed && longest >= MIN_LEN_TO_COMPRESS {
        bytes + COMPRESSION_COST * bytes.div_ceil(longest)
    } else {
        bytes
    }
}

/// Writes a string, as an integer if possible. With `compressed`, a long string is compressed if that saves space.
pub fn put_string(out: &mut Vec<u8>, text: &[u8], compressed: bool) {
    if text.len() <= MAX_INT_LEN
        && let Some(value) = small_int(text)
    {
        return put_small_int(out, value);
    }
    if compressed && text.len() >= MIN_LEN_TO_COMPRESS && put_compressed(out, text) {
        return;
    }
    put_length(out, text.len() as u64);
    out.extend_from_slice(text);
}

/// Parses `text` if it is a 32-bit integer in canonical form.
fn small_int(text: &[u8]) -> Option<i32> {
    let value: i32 = std::str::from_utf8(text).ok()?.parse().ok()?;
    (itoa::Buffer::new().format(value).as_bytes() == text).then_some(value)
}

fn put_small_int(out: &mut Vec<u8>, value: i32) {
    let form = |form| ENCODED << 6 | form;
    if let Ok(value) = i8::try_from(value) {
        out.extend([form(INT_8), value as u8]);
    } else if let Ok(value) = i16::try_from(value) {
        out.push(form(INT_16));
        out.extend(value.to_le_bytes());
    } else {
        out.push(form(INT_32));
        out.extend(value.to_le_bytes());
    }
}

/// Writes `text` compressed. Returns false and writes nothing if that would save too little.
fn put_compressed(out: &mut Vec<u8>, text: &[u8]) -> bool {
    let mut buffer = Vec::with_capacity(text.len() + text.len() / 16);
    compress(text, &mut buffer);
    if buffer.len() + MIN_BYTES_SAVED > text.len() {
        return false;
    }
    put_lzf(out, &buffer, text.len());
    true
}

/// Writes LZF data whose uncompressed size is `length`.
pub fn put_lzf(out: &mut Vec<u8>, compressed: &[u8], length: usize) {
    out.push(ENCODED << 6 | LZF);
    put_length(out, compressed.len() as u64);
    put_length(out, length as u64);
    out.extend_from_slice(compressed);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compression_cost_ignores_output_size() {
        let text = [b'x'; 4096];
        let mut out = Vec::new();
        put_string(&mut out, &text, true);
        assert!(out.len() < 100 && estimate_write_cost(text.len(), text.len(), true) == text.len() + COMPRESSION_COST);
        assert_eq!(estimate_write_cost(4 * 4096, 4096, true), 4 * (4096 + COMPRESSION_COST));
        assert_eq!((estimate_write_cost(4096, 100, true), estimate_write_cost(4096, 4096, false)), (4096, 4096));
    }
}
