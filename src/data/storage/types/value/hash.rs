//! The definition of the hash type.

use super::Object;
use super::decode::{Built, Decoder, counted_in_parts, packed, with_header, ziplist_entries};
use super::definition::{Pieces, PutString, ValueType};
use crate::codec::batch::Batch;
use crate::codec::encode::{put_length, put_string};
use crate::codec::input::{Fault, Input};
use crate::codec::long_string::StringReader;
use crate::codec::version::Version;
use crate::codec::{Error, Style, kind};
use crate::types::EncodingConfig;
use crate::types::dict::{Bytes, Dict};
use crate::types::hash::expiring::Expiring;
use crate::types::hash::{Form, Hash, template};
use crate::types::listpack::{Entry, Listpack};
use crate::types::packed::{Packer, Unpacker};
use crate::types::zipmap;
use coreslot_base::digest::{Digest, of_pair, xor};

impl ValueType for Hash {
    type Owned = Hash;
    type Stored = Hash;

    const NAME: &str = "hash";
    const REDIS_TYPE: u32 = 4;
    const PACKS: bool = true;

    fn encoding(&self) -> &'static str {
        Hash::encoding(self)
    }

    #[inline]
    fn size(&self) -> usize {
        self.heap_bytes()
    }

    fn free_some(hash: &mut Hash, budget: usize) -> bool {
        hash.release(budget)
    }

    #[inline(always)]
    fn next_expiry(&self) -> Option<u64> {
        self.expiring().map(Expiring::earliest)
    }

    #[inline]
    fn pack(&self, packer: &mut Packer<'_>) -> Option<&[u8]> {
        Hash::pack(self, packer)
    }

    #[inline]
    fn unpack(unpacker: Unpacker<'_>) -> Hash {
        Hash::unpack(unpacker)
    }

    #[inline]
    fn packed_expiry(bytes: &[u8]) -> Option<u64> {
        Hash::packed_expiry(bytes)
    }

    fn add_to_digest(&self, digest: &mut Digest) {
        for_each_field(self, |(field, value, time)| {
            let mut element = of_pair(field, value);
            if time.is_some() {
                xor(&mut element, b"!!hexpire!!");
            }
            xor(digest, &element);
        });
    }

    fn rdb_type(&self, style: Style) -> (u8, Version) {
        match self.form() {
            Form::Listpack(_) | Form::Record(_) => (kind::HASH_LISTPACK, Version::REDIS_7_0),
            Form::Dict(_) => (kind::HASH, Version::REDIS_7_0),
            Form::Expiring(_) if style.for_valkey => (kind::VALKEY_HASH_2 & !kind::VALKEY_FLAG, Version::VALKEY_9_0),
            Form::Expiring(_) => (kind::HASH_EXPIRING, Version::REDIS_7_4),
        }
    }

    fn put_rdb(&self, out: &mut Vec<u8>, style: Style) {
        let put = &mut |out: &mut Vec<u8>, text: &[u8]| put_string(out, text, style.compressed);
        match self.form() {
            Form::Listpack(listpack) => put(out, listpack.as_bytes()),
            Form::Record(record) => put(out, record.to_listpack().as_bytes()),
            Form::Dict(_) | Form::Expiring(_) => {
                self.put_head(out, style);
                for_each_field(self, |field| put_field(out, self.next_expiry(), field, style, put));
            }
        }
    }

    fn put_commands(&self, batch: &mut Batch<'_>) {
        for_each_field(self, |field| push_field(batch, field));
    }

    fn freeze(&self) -> Option<Box<dyn Pieces>> {
        dict_of(self)?;
        Some(Box::new(self.clone()))
    }

    fn decoder(rdb_type: u8) -> Option<Decoder> {
        let fields = move |base| {
            let mut reader = FieldReader { rdb_type, base, ..FieldReader::default() };
            counted_in_parts(finish, Hash::reserve, move |hash, input, encoding| reader.read(hash, input, encoding))
        };
        let triples = || packed(|bytes, encoding| hash_of_triples(&Listpack::from_rdb(bytes)?, encoding));
        Some(match rdb_type {
            kind::HASH_LISTPACK => packed(|bytes, encoding| hash_of_listpack(Listpack::from_rdb(bytes)?, encoding)),
            kind::HASH_ZIPLIST => packed(|bytes, encoding| hash_of_ziplist(&bytes, encoding)),
            kind::HASH_ZIPMAP => packed(|bytes, encoding| hash_of_zipmap(&bytes, encoding)),
            kind::HASH | kind::HASH_EXPIRING_EARLY | kind::VALKEY_HASH_2 => fields(0),
            // Each expiry time is stored as its offset from the header's time plus 1 (0 means no TTL), so lower the base by 1.
            kind::HASH_EXPIRING => {
                with_header(move |input| Ok(fields(u64::from_le_bytes(input.array()?).saturating_sub(1))))
            }
            kind::HASH_LISTPACK_EXPIRING_EARLY => triples(),
            // Skip the header: it is the earliest expiry time, which the listpack also contains.
            kind::HASH_LISTPACK_EXPIRING => with_header(move |input| input.array::<8>().map(|_| triples())),
            kind::HASH_TEMPLATE_LISTPACK
            | kind::HASH_TEMPLATE_LISTPACK_REF
            | kind::HASH_TEMPLATE_ARRAY
            | kind::HASH_TEMPLATE_ARRAY_REF => {
                let mut builder = template::Builder::default();
                Box::new(move |input, templates, encoding| {
                    Ok(builder.part(rdb_type, input, templates, encoding)?.map(finish))
                })
            }
            _ => return None,
        })
    }
}

impl Pieces for Hash {
    fn put_head(&self, out: &mut Vec<u8>, style: Style) {
        if let Some(ttls) = self.expiring().filter(|_| !style.for_valkey) {
            out.extend(ttls.earliest().to_le_bytes());
        }
        put_length(out, self.expiring().map_or(self, Expiring::plain).len() as u64);
    }

    fn put_piece(&mut self, number: usize, out: &mut Vec<u8>, style: Style, mut put: PutString<'_>) -> bool {
        let Some(dict) = dict_of(self).filter(|dict| number < dict.pieces()) else { return false };
        for field in dict.timed_items(number) {
            put_field(out, self.next_expiry(), field, style, &mut put);
        }
        true
    }

    fn put_piece_commands(&mut self, number: usize, batch: &mut Batch<'_>) -> bool {
        let Some(dict) = dict_of(self).filter(|dict| number < dict.pieces()) else { return false };
        for field in dict.timed_items(number) {
            push_field(batch, field);
        }
        true
    }

    fn free_unshared(&mut self, budget: usize) -> bool {
        self.release(budget)
    }
}

fn dict_of(hash: &Hash) -> Option<&Dict<Bytes>> {
    match hash.form() {
        Form::Dict(dict) => Some(dict),
        Form::Expiring(hash) => dict_of(hash.plain()),
        Form::Listpack(_) | Form::Record(_) => None,
    }
}

/// A field's name, value and expiry time.
type Field<'h> = (&'h [u8], &'h [u8], Option<u64>);

fn for_each_field(hash: &Hash, mut visit: impl FnMut(Field<'_>)) {
    for (index, (field, value)) in hash.iter().enumerate() {
        let time = hash.expiring().and_then(|ttls| ttls.deadline_at(index, field));
        visit((field.text(&mut itoa::Buffer::new()), value.text(&mut itoa::Buffer::new()), time));
    }
}

fn push_field(batch: &mut Batch<'_>, (field, value, time): Field<'_>) {
    if let Some(time) = time {
        batch.follow_with(&[b"HPEXPIREAT", batch.key(), time.to_string().as_bytes(), b"FIELDS", b"1", field]);
    }
    batch.push(b"HMSET", &[field, value]);
}

/// Writes one field in RDB format, with its expiry time if the hash has an `earliest` one.
fn put_field(
    out: &mut Vec<u8>,
    earliest: Option<u64>,
    (field, value, time): Field<'_>,
    style: Style,
    put: &mut impl FnMut(&mut Vec<u8>, &[u8]),
) {
    if let Some(earliest) = earliest.filter(|_| !style.for_valkey) {
        // The offset from the earliest expiry time, plus one. 0 means no TTL.
        put_length(out, time.map_or(0, |time| time - earliest + 1));
    }
    put(out, field);
    put(out, value);
    if earliest.is_some() && style.for_valkey {
        out.extend(time.map_or(-1, |time| time as i64).to_le_bytes());
    }
}

/// Reads the fields of a counted hash. A long value is built as it arrives.
#[derive(Default)]
struct FieldReader {
    rdb_type: u8,
    /// The time that expiry times are relative to.
    base: u64,
    value: StringReader,
    /// The name and expiry time of the field with a long value.
    long: Option<(Vec<u8>, Option<u64>)>,
}

impl FieldReader {
    /// Returns whether a field was completed.
    fn read(&mut self, hash: &mut Hash, input: &mut Input<'_>, encoding: EncodingConfig<'_>) -> Result<bool, Fault> {
        const DUPLICATE: Fault = Fault::Bad(Error::Corrupt("Duplicate hash fields detected"));
        if let Some((field, expiry)) = &self.long {
            if self.value.is_open() {
                let is_new = self.value.read(input)?.is_none_or(|value| hash.add_owned(field, value, encoding));
                return if is_new { Ok(false) } else { Err(DUPLICATE) };
            }
            set_expiry(hash, field, expiry.or(self.trailing_expiry(input)?), encoding);
            self.long = None;
            return Ok(true);
        }
        let (expiry, field, start) = (self.leading_expiry(input)?, input.string()?, input.position());
        let value = match input.string() {
            Err(Fault::Short(_)) => {
                input.rewind(start);
                self.value.read(input)?;
                self.long = Some((field.into_owned(), expiry));
                return Ok(false);
            }
            value => value?,
        };
        let expiry = expiry.or(self.trailing_expiry(input)?);
        if set_with_expiry(hash, &field, &value, expiry, encoding) { Ok(true) } else { Err(DUPLICATE) }
    }

    fn leading_expiry(&self, input: &mut Input<'_>) -> Result<Option<u64>, Fault> {
        let offset = if matches!(self.rdb_type, kind::HASH | kind::VALKEY_HASH_2) { 0 } else { input.length()? };
        Ok((offset > 0).then(|| offset.saturating_add(self.base)))
    }

    fn trailing_expiry(&self, input: &mut Input<'_>) -> Result<Option<u64>, Fault> {
        let time = if self.rdb_type == kind::VALKEY_HASH_2 { i64::from_le_bytes(input.array()?) } else { -1 };
        Ok(time.try_into().ok())
    }
}

fn finish(hash: Hash) -> Built {
    if hash.is_empty() { Built::Empty } else { Built::Value(Object::Hash(hash)) }
}

fn hash_of_zipmap(bytes: &[u8], encoding: EncodingConfig<'_>) -> Result<Built, Error> {
    let pairs = zipmap::pairs(bytes).ok_or(Error::Corrupt("Zipmap integrity check failed."))?;
    let mut hash = Hash::new();
    if pairs.iter().any(|(field, value)| !hash.set(field, value, encoding)) {
        return Err(Error::Corrupt("Hash zipmap with dup elements, or big length"));
    }
    Ok(Built::Value(Object::Hash(hash)))
}

fn hash_of_ziplist(bytes: &[u8], encoding: EncodingConfig<'_>) -> Result<Built, Error> {
    let mut listpack = Listpack::new();
    for entry in ziplist_entries(bytes, "Hash ziplist integrity check failed.")? {
        match entry {
            Entry::Int(value) => listpack.push_back_int(value),
            Entry::Bytes(text) => listpack.push_back(text),
        }
    }
    hash_of_listpack(listpack, encoding)
}

/// Sets a field with an optional expiry time. Returns whether the field is new.
fn set_with_expiry(
    hash: &mut Hash,
    field: &[u8],
    value: &[u8],
    expiry: Option<u64>,
    encoding: EncodingConfig<'_>,
) -> bool {
    let is_new = hash.set(field, value, encoding);
    set_expiry(hash, field, expiry, encoding);
    is_new
}

fn set_expiry(hash: &mut Hash, field: &[u8], expiry: Option<u64>, encoding: EncodingConfig<'_>) {
    if let Some(expiry) = expiry {
        // Expiry times are limited to 63 bits everywhere.
        hash.set_deadline(field, expiry.min(i64::MAX as u64), encoding.hasher);
    }
}

/// Builds a hash from triples of field, value and expiry time (0 for none).
fn hash_of_triples(listpack: &Listpack, encoding: EncodingConfig<'_>) -> Result<Built, Error> {
    const CORRUPT: Error = Error::Corrupt("Hash listpack integrity check failed.");
    let (mut hash, mut entries) = (Hash::new(), listpack.iter());
    while let Some(field) = entries.next() {
        let (value, expiry) = (entries.next().ok_or(CORRUPT)?, entries.next().ok_or(CORRUPT)?);
        let expiry = expiry.as_int().and_then(|expiry| u64::try_from(expiry).ok()).ok_or(CORRUPT)?;
        let expiry = Some(expiry).filter(|expiry| *expiry > 0);
        if !set_with_expiry(&mut hash, &field.to_vec(), &value.to_vec(), expiry, encoding) {
            return Err(CORRUPT);
        }
    }
    Ok(finish(hash))
}

fn hash_of_listpack(listpack: Listpack, encoding: EncodingConfig<'_>) -> Result<Built, Error> {
    if listpack.is_empty() {
        return Ok(Built::Empty);
    }
    if listpack.len() % 2 == 1 {
        return Err(Error::Corrupt("Hash listpack integrity check failed: a field without value"));
    }
    let hash = Hash::from_listpack(listpack);
    let mut hash = hash.ok_or(Error::Corrupt("Hash listpack integrity check failed: listpack with dup elements"))?;
    hash.fit(encoding);
    Ok(Built::Value(Object::Hash(hash)))
}
