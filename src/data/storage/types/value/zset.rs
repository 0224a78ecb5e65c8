//! The definition of the sorted set type.

use super::Object;
use super::decode::{Built, Decoder, counted_in_parts, packed, ziplist_entries};
use super::definition::{Pieces, PutString, ValueType};
use crate::codec::batch::Batch;
use crate::codec::encode::{put_length, put_string};
use crate::codec::version::Version;
use crate::codec::{Error, Style, kind};
use crate::types::EncodingConfig;
use crate::types::listpack::{Entry, Listpack};
use crate::types::packed::{Packer, Unpacker};
use crate::types::zset::{StoredElements, Zset};
use coreslot_base::digest::{Digest, of_pair, xor};
use coreslot_base::double;
use coreslot_base::limits::MAX_ZSET_MEMBERS;

impl ValueType for Zset {
    type Owned = Zset;
    type Stored = Zset;

    const NAME: &str = "zset";
    const REDIS_TYPE: u32 = 3;
    const PACKS: bool = true;

    fn encoding(&self) -> &'static str {
        Zset::encoding(self)
    }

    #[inline]
    fn size(&self) -> usize {
        self.heap_bytes()
    }

    fn free_some(zset: &mut Zset, budget: usize) -> bool {
        zset.release(budget)
    }

    #[inline]
    fn pack(&self, packer: &mut Packer<'_>) -> Option<&[u8]> {
        Some(self.listpack()?.pack(packer))
    }

    #[inline]
    fn unpack(unpacker: Unpacker<'_>) -> Zset {
        Zset::unpack(unpacker)
    }

    fn add_to_digest(&self, digest: &mut Digest) {
        for (member, score) in self.iter() {
            xor(digest, &of_pair(member.text(&mut itoa::Buffer::new()), double::Buffer::new().format(score)));
        }
    }

    fn rdb_type(&self, _: Style) -> (u8, Version) {
        (if self.listpack().is_some() { kind::ZSET_LISTPACK } else { kind::ZSET_2 }, Version::REDIS_7_0)
    }

    fn put_rdb(&self, out: &mut Vec<u8>, style: Style) {
        if let Some(listpack) = self.listpack() {
            return put_string(out, listpack.as_bytes(), style.compressed);
        }
        put_length(out, self.len() as u64);
        // As in Redis, the order is by descending score, which loads fastest.
        for (member, score) in self.range(0..self.len(), true) {
            put_string(out, member.text(&mut itoa::Buffer::new()), style.compressed);
            out.extend(score.to_le_bytes());
        }
    }

    fn put_commands(&self, batch: &mut Batch<'_>) {
        self.iter().for_each(|(member, score)| push_member(batch, member.text(&mut itoa::Buffer::new()), score));
    }

    fn freeze(&self) -> Option<Box<dyn Pieces>> {
        Some(Box::new(self.elements()?.clone()))
    }

    fn decoder(rdb_type: u8) -> Option<Decoder> {
        Some(match rdb_type {
            kind::ZSET | kind::ZSET_2 => counted_in_parts(finish, reserve, move |zset, input, encoding| {
                let member = input.string()?;
                let score = if rdb_type == kind::ZSET { input.float_text()? } else { input.float()? };
                add(zset, &member, score, encoding)?;
                Ok(true)
            }),
            kind::ZSET_ZIPLIST => packed(|bytes, encoding| zset_of_ziplist(&bytes, encoding)),
            kind::ZSET_LISTPACK => packed(zset_of_listpack),
            _ => return None,
        })
    }
}

/// Each element is one piece.
impl Pieces for StoredElements {
    fn put_head(&self, out: &mut Vec<u8>, _: Style) {
        put_length(out, self.len() as u64);
    }

    fn put_piece(&mut self, number: usize, out: &mut Vec<u8>, _: Style, put: PutString<'_>) -> bool {
        let Some(index) = self.len().checked_sub(number + 1) else { return false };
        let element = self.get(index as u32);
        put(out, element.member());
        out.extend(element.score.to_le_bytes());
        true
    }

    fn put_piece_commands(&mut self, number: usize, batch: &mut Batch<'_>) -> bool {
        if number >= self.len() {
            return false;
        }
        let element = self.get(number as u32);
        push_member(batch, element.member(), element.score);
        true
    }

    fn free_unshared(&mut self, budget: usize) -> bool {
        self.release(budget)
    }
}

fn push_member(batch: &mut Batch<'_>, member: &[u8], score: f64) {
    batch.push(b"ZADD", &[double::Buffer::new().format(score), member]);
}

fn reserve(zset: &mut Zset, count: usize, encoding: EncodingConfig<'_>) {
    zset.reserve(count, encoding.limits);
}

fn finish(zset: Zset) -> Built {
    if zset.is_empty() { Built::Empty } else { Built::Value(Object::Zset(zset)) }
}

fn zset_of_listpack(bytes: Vec<u8>, encoding: EncodingConfig<'_>) -> Result<Built, Error> {
    let listpack = Listpack::from_rdb(bytes)?;
    if listpack.is_empty() {
        return Ok(Built::Empty);
    }
    if listpack.len() / 2 <= encoding.limits.zset_entries {
        let zset = Zset::from_listpack(listpack).ok_or(Error::Corrupt("Zset listpack integrity check failed."))?;
        return Ok(Built::Value(Object::Zset(zset)));
    }
    zset_of_entries(listpack.iter(), encoding)
}

fn zset_of_ziplist(bytes: &[u8], encoding: EncodingConfig<'_>) -> Result<Built, Error> {
    zset_of_entries(ziplist_entries(bytes, "Zset ziplist integrity check failed.")?.into_iter(), encoding)
}

fn zset_of_entries<'e>(
    mut entries: impl Iterator<Item = Entry<'e>>,
    encoding: EncodingConfig<'_>,
) -> Result<Built, Error> {
    const CORRUPT: Error = Error::Corrupt("Zset ziplist integrity check failed.");
    let mut zset = Zset::default();
    while let Some(member) = entries.next() {
        let score = match entries.next().ok_or(CORRUPT)? {
            Entry::Int(score) => score as f64,
            Entry::Bytes(score) => double::parse(score).ok_or(CORRUPT)?,
        };
        add(&mut zset, member.text(&mut itoa::Buffer::new()), score, encoding)?;
    }
    Ok(finish(zset))
}

fn add(zset: &mut Zset, member: &[u8], score: f64, encoding: EncodingConfig<'_>) -> Result<(), Error> {
    if score.is_nan() {
        return Err(Error::Corrupt("Zset with NAN score detected"));
    }
    if zset.len() == MAX_ZSET_MEMBERS {
        return Err(Error::Corrupt("Zset with too many members"));
    }
    match zset.set(member, score, encoding.limits) {
        None => Ok(()),
        Some(_) => Err(Error::Corrupt("Duplicate zset fields detected")),
    }
}
