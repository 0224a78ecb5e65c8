//! The bitmap commands, which treat a string as an array of bits. Bit 0 is the most significant bit of the first byte.
//! They run on the core that owns the key's slot.

pub mod bits;
pub mod combine;
pub mod count;
pub mod field;

#[cfg(test)]
mod tests;

use crate::exec::{Exec, Handler};
use coreslot_base::number::parse_i64;
use coreslot_resp::Error;

/// The bitmap commands by name.
pub const HANDLERS: &[(&str, Handler)] = &[
    ("bitcount", count::bitcount),
    ("bitfield", field::bitfield),
    ("bitfield_ro", field::bitfield_ro),
    ("bitop", combine::bitop),
    ("bitpos", count::bitpos),
    ("getbit", bits::getbit),
    ("setbit", bits::setbit),
];

/// Parses a bit offset. If `width` is given, also accepts `#n`, which means `n * width`.
fn parse_offset(exec: &Exec<'_>, text: &[u8], width: Option<u32>) -> Result<u64, Error> {
    let offset = match (text, width) {
        ([b'#', number @ ..], Some(width)) => parse_i64(number).and_then(|number| number.checked_mul(i64::from(width))),
        _ => parse_i64(text),
    };
    let offset = offset.and_then(|offset| u64::try_from(offset).ok());
    let offset = offset.filter(|offset| offset >> 3 < exec.max_string_len());
    offset.ok_or_else(|| Error::new("ERR bit offset is not an integer or out of range"))
}

/// Returns the mask that selects the bit at `offset` within its byte.
fn mask(offset: u64) -> u8 {
    0x80 >> (offset & 7)
}
