//! The [packed form](crate::types::packed) of a hash. Field TTLs come before the listpack or dict.
//!
//! ```text
//! TIMED + width | earliest time: u48 | count | offset ... | listpack      without count and offsets if the width is 0
//! TIMED_DICT    | earliest time: u48 | dict
//! ```

use super::expiring::Expiring;
use super::offsets::{Offsets, read_number};
use super::{Form, Hash, Large};
use crate::types::dict::Dict;
use crate::types::listpack::Listpack;
use crate::types::packed::{DICT, Packer, TIMED, Unpacker};

const TIMED_DICT: u8 = DICT - 1;
const TIME_BYTES: usize = 6;

impl Hash {
    /// A record is not packed, because sharing its field names saves more.
    #[inline]
    pub(crate) fn pack(&self, packer: &mut Packer<'_>) -> Option<&[u8]> {
        match self.form() {
            Form::Listpack(listpack) => Some(listpack.pack(packer)),
            Form::Dict(dict) => dict.pack(packer),
            Form::Expiring(expiring) => pack_expiring(expiring, packer),
            Form::Record(_) => None,
        }
    }

    #[inline]
    pub(crate) fn unpack(unpacker: Unpacker<'_>) -> Hash {
        let large = match unpacker.peek() {
            ..TIMED => return Hash::Listpack(Listpack::unpack(unpacker)),
            DICT => Large::Dict(Dict::unpack(unpacker)),
            _ => Large::Expiring(Box::new(unpack_expiring(unpacker))),
        };
        Hash::Large(Box::new(large))
    }

    /// Returns the earliest expiry time of a packed hash's fields.
    #[inline]
    pub(crate) fn packed_expiry(bytes: &[u8]) -> Option<u64> {
        (TIMED..DICT).contains(&bytes[0]).then(|| read_number(&bytes[1..=TIME_BYTES]))
    }
}

fn pack_expiring<'h>(expiring: &'h Expiring, packer: &mut Packer<'_>) -> Option<&'h [u8]> {
    let (plain, earliest) = (expiring.plain(), expiring.earliest());
    if earliest >> (8 * TIME_BYTES) != 0 {
        return None;
    }
    let first = packer.head.len();
    packer.head.push(TIMED_DICT);
    packer.head.extend_from_slice(&earliest.to_le_bytes()[..TIME_BYTES]);
    if plain.is_small() {
        let width = expiring.pack_times(u8::try_from(plain.len()).ok()?, packer.head);
        packer.head[first] = TIMED + width;
    }
    plain.pack(packer)
}

#[inline]
fn unpack_expiring(mut unpacker: Unpacker<'_>) -> Expiring {
    let first = unpacker.byte();
    let earliest = read_number(unpacker.bytes(TIME_BYTES));
    if first == TIMED_DICT {
        return Expiring::of_dict(Dict::unpack(unpacker), earliest);
    }
    let width = first - TIMED;
    let count = if width > 0 { usize::from(unpacker.byte()) } else { 0 };
    let offsets = Offsets { bytes: unpacker.block(count * usize::from(width)), width };
    Expiring::of_listpack(Listpack::unpack(unpacker), earliest, offsets)
}
