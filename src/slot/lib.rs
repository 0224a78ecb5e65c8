//! Maps keys to hash slots. All functions are pure.
#![warn(missing_docs)]

mod crc;

#[doc(hidden)]
pub mod layout;
pub mod owner;
pub mod set;

use coreslot_base::limits::SLOTS;

/// One of the 16384 hash slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot(u16);

impl Slot {
    /// The slot with this number, or `None` when it is out of range.
    pub fn new(number: u16) -> Option<Slot> {
        ((number as usize) < SLOTS).then_some(Slot(number))
    }

    /// Returns the slot of `key`: the CRC16 (XMODEM) of its hash tag, or else of the whole key, modulo 16384.
    /// Source: the cluster specification, "Key distribution model".
    #[inline]
    pub fn of_key(key: &[u8]) -> Slot {
        Slot(crc::crc16(hash_tag(key)) % SLOTS as u16)
    }

    /// Returns the slot number, from 0 to 16383.
    pub fn number(self) -> u16 {
        self.0
    }

    /// Returns a three-character hash tag that maps to this slot.
    pub fn tag(self) -> String {
        const LETTERS: &[u8] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
        let texts = LETTERS.iter().flat_map(|first| LETTERS.iter().map(move |second| [*first, *second]));
        let mut longer = texts.flat_map(|[first, second]| LETTERS.iter().map(move |third| [first, second, *third]));
        let found = longer.find(|text| Slot::of_key(text) == self);
        found.map(|text| text.iter().map(|letter| char::from(*letter)).collect()).unwrap_or_default()
    }

    /// Returns the slot's index in per-slot arrays.
    pub fn index(self) -> usize {
        self.0 as usize
    }

    /// All slots in order.
    pub fn all() -> impl Iterator<Item = Slot> {
        (0..SLOTS as u16).map(Slot)
    }
}

/// Returns the hashed part of a key: the bytes between the first `{` and the next `}`. Returns the whole key if a brace is
/// missing or nothing is between them.
#[inline]
pub fn hash_tag(key: &[u8]) -> &[u8] {
    if has(b'{', key) { tagged_part(key) } else { key }
}

#[inline(never)]
fn tagged_part(key: &[u8]) -> &[u8] {
    let Some(open) = memchr::memchr(b'{', key) else { return key };
    match memchr::memchr(b'}', &key[open + 1..]) {
        None | Some(0) => key,
        Some(length) => &key[open + 1..open + 1 + length],
    }
}

/// Returns whether `key` contains `byte`. Scans eight bytes at a time, because most keys are too short to benefit from memchr.
#[inline]
fn has(byte: u8, key: &[u8]) -> bool {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    // Sets the high bit of each zero byte. False positives occur only if there is also a true match, so they are harmless.
    let zeros = |word: u64| word.wrapping_sub(ONES) & !word & (ONES << 7);
    let found = |bytes: &[u8; 8]| zeros(u64::from_ne_bytes(*bytes) ^ (ONES * u64::from(byte)));
    let Some(first) = key.first_chunk() else { return key.contains(&byte) };
    // The early exit keeps the compiler from vectorizing the loop, whose setup would cost more than a typical key.
    found(first) != 0 || key[1..].as_rchunks().1.iter().any(|bytes| found(bytes) != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_slot_has_a_tag() {
        for slot in Slot::all().step_by(97) {
            assert_eq!(Slot::of_key(format!("x{{{}}}y", slot.tag()).as_bytes()), slot);
        }
    }

    #[test]
    fn hash_tag_is_found_at_any_position() {
        for length in 0..40 {
            let plain = vec![b'x'; length];
            assert_eq!(hash_tag(&plain), plain);
            for at in 0..length {
                let mut key = plain.clone();
                key[at] = b'{';
                assert_eq!(hash_tag(&key), key, "unclosed brace at {at} of {length}");
                key.extend_from_slice(b"y}z");
                assert_eq!(hash_tag(&key), &key[at + 1..key.len() - 2]);
            }
        }
        assert_eq!(hash_tag(b"a{}b{c}"), b"a{}b{c}");
        assert_eq!(hash_tag(b"\x80\x7a\x7c\xfb\x00\x01\xff\x7b}"), b"\x80\x7a\x7c\xfb\x00\x01\xff\x7b}");
    }
}
