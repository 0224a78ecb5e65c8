//! Long text is stored with a trailer, so that the length of a string is known without reading it.
//!
//! ```text
//! text | the bytes by which decoding its escapes would shorten it: usize
//! ```

use super::text::escape_overhead;

/// The longest text without a trailer.
pub const MAX_SHORT: usize = 2032;
pub const TRAILER: usize = size_of::<usize>();

/// Returns whether text has a trailer. `length` may include it. Such text is a whole document, or the only member of its chunk.
#[inline]
pub fn is_long(length: usize) -> bool {
    length > MAX_SHORT
}

/// Returns the trailer that `text` must be stored with, if any.
#[inline]
pub fn trailer(text: &[u8]) -> Option<[u8; TRAILER]> {
    is_long(text.len()).then(|| escape_overhead(text).to_le_bytes())
}

/// Splits stored bytes into the text and the value of its trailer.
#[inline]
pub fn split(stored: &[u8]) -> (&[u8], Option<usize>) {
    match stored.split_last_chunk() {
        Some((text, trailer)) if is_long(stored.len()) => (text, Some(usize::from_le_bytes(*trailer))),
        _ => (stored, None),
    }
}
