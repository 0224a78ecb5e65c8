//! The definition of the set type.

use super::Object;
use super::decode::{Built, Decoder, counted_in_parts, packed};
use super::definition::{Pieces, PutString, ValueType};
use crate::codec::batch::Batch;
use crate::codec::encode::{put_length, put_string};
use crate::codec::version::Version;
use crate::codec::{Error, Style, kind};
use crate::types::EncodingConfig;
use crate::types::dict::Dict;
use crate::types::intset::Intset;
use crate::types::listpack::Listpack;
use crate::types::packed::{DICT, Packer, Unpacker};
use crate::types::set::Set;
use coreslot_base::digest::{Digest, xor};

impl ValueType for Set {
    type Owned = Set;
    type Stored = Set;

    const NAME: &str = "set";
    const REDIS_TYPE: u32 = 2;
    const PACKS: bool = true;

    fn encoding(&self) -> &'static str {
        Set::encoding(self)
    }

    #[inline]
    fn size(&self) -> usize {
        self.heap_bytes()
    }

    fn free_some(set: &mut Set, budget: usize) -> bool {
        set.release(budget)
    }

    #[inline]
    fn pack(&self, packer: &mut Packer<'_>) -> Option<&[u8]> {
        match self {
            Set::Intset(intset) => Some(intset.pack(packer)),
            Set::Dict(dict) => dict.pack(packer),
        }
    }

    #[inline]
    fn unpack(unpacker: Unpacker<'_>) -> Set {
        match unpacker.peek() {
            DICT => Set::Dict(Box::new(Dict::unpack(unpacker))),
            _ => Set::Intset(Intset::unpack(unpacker)),
        }
    }

    fn add_to_digest(&self, digest: &mut Digest) {
        self.iter().for_each(|member| xor(digest, member.text(&mut itoa::Buffer::new())));
    }

    fn rdb_type(&self, _: Style) -> (u8, Version) {
        match self {
            Set::Intset(_) => (kind::SET_INTSET, Version::REDIS_7_0),
            Set::Dict(_) => (kind::SET, Version::REDIS_7_0),
        }
    }

    fn put_rdb(&self, out: &mut Vec<u8>, style: Style) {
        match self {
            Set::Intset(intset) => put_string(out, intset.as_bytes(), style.compressed),
            Set::Dict(dict) => {
                dict.put_head(out, style);
                dict.iter().for_each(|(member, ())| put_string(out, member, style.compressed));
            }
        }
    }

    fn put_commands(&self, batch: &mut Batch<'_>) {
        self.iter().for_each(|member| batch.push(b"SADD", &[member.text(&mut itoa::Buffer::new())]));
    }

    fn freeze(&self) -> Option<Box<dyn Pieces>> {
        match self {
            Set::Intset(_) => None,
            Set::Dict(dict) => Some(dict.clone()),
        }
    }

    fn decoder(rdb_type: u8) -> Option<Decoder> {
        Some(match rdb_type {
            kind::SET => counted_in_parts(finish, Set::reserve, |set, input, encoding| {
                match set.insert(&input.string()?, encoding) {
                    true => Ok(true),
                    false => Err(Error::Corrupt("Duplicate set members detected").into()),
                }
            }),
            kind::SET_INTSET => packed(set_of_intset),
            kind::SET_LISTPACK => packed(|bytes, encoding| set_of_listpack(&Listpack::from_rdb(bytes)?, encoding)),
            _ => return None,
        })
    }
}

impl Pieces for Dict<()> {
    fn put_head(&self, out: &mut Vec<u8>, _: Style) {
        put_length(out, self.len() as u64);
    }

    fn put_piece(&mut self, number: usize, out: &mut Vec<u8>, _: Style, put: PutString<'_>) -> bool {
        if number >= self.pieces() {
            return false;
        }
        self.piece(number).for_each(|(member, ())| put(out, member));
        true
    }

    fn put_piece_commands(&mut self, number: usize, batch: &mut Batch<'_>) -> bool {
        if number >= self.pieces() {
            return false;
        }
        self.piece(number).for_each(|(member, ())| batch.push(b"SADD", &[member]));
        true
    }

    fn free_unshared(&mut self, budget: usize) -> bool {
        self.release(budget)
    }
}

fn finish(set: Set) -> Built {
    if set.is_empty() { Built::Empty } else { Built::Value(Object::Set(set)) }
}

fn set_of_intset(bytes: Vec<u8>, encoding: EncodingConfig<'_>) -> Result<Built, Error> {
    let intset = Intset::from_bytes(bytes).ok_or(Error::Corrupt("Intset integrity check failed."))?;
    let mut set = Set::Intset(intset);
    set.fit(encoding);
    Ok(Built::Value(Object::Set(set)))
}

/// Converts a listpack set of Redis 7.2, an encoding that coreslot does not use.
fn set_of_listpack(listpack: &Listpack, encoding: EncodingConfig<'_>) -> Result<Built, Error> {
    let mut set = Set::new();
    if !listpack.iter().all(|member| set.insert_entry(member, encoding)) {
        return Err(Error::Corrupt("Set listpack integrity check failed: a member twice"));
    }
    Ok(finish(set))
}
