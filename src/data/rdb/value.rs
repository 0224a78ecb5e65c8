//! Decodes values element by element, so that input that arrives in chunks is not parsed twice.
//!
//! An encoding is either *packed* (one string with the in-memory representation) or *counted* (a count, then each element).
//! Packed encodings from before Redis 7 are converted to current ones. Everything is fully validated regardless of
//! `sanitize-dump-payload`, because that adds little to the cost of reading.

use super::input::{Fault, Input};
use super::template::Templates;
use super::{Error, kind, module_name, stream, template, ziplist, zipmap};
use crate::base::double;
use crate::base::limits::MAX_ZSET_MEMBERS;
use crate::data::types::EncodingConfig;
use crate::data::types::hash::Hash;
use crate::data::types::intset::Intset;
use crate::data::types::list::{End, LARGE, Limits, List};
use crate::data::types::listpack::{Entry, Listpack};
use crate::data::types::set::Set;
use crate::data::types::value::Object;
use crate::data::types::zset::Zset;

/// A partly read value.
pub struct Builder {
    kind: u8,
    /// The number of remaining elements, once the count has been read.
    left: Option<u64>,
    /// The base of the fields' relative expiry times.
    start: u64,
    /// The value so far.
    object: Object,
    /// Used instead of `object` for a stream.
    stream: Option<Box<stream::Builder>>,
    /// Used instead of `object` for a compact hash.
    compact: Option<template::Builder>,
}

/// The result of decoding a value.
#[derive(Clone, Debug, PartialEq)]
pub enum Built {
    /// A value.
    Value(Object),
    /// A collection without elements, which no key can hold: old versions of Redis wrote some by mistake.
    Empty,
}

const EMPTY: Result<Built, Error> = Ok(Built::Empty);

impl Builder {
    /// Creates a builder for RDB type `kind`.
    pub fn new(kind: u8) -> Result<Builder, Error> {
        let is_compact = matches!(
            kind,
            kind::HASH_TEMPLATE_LISTPACK
                | kind::HASH_TEMPLATE_LISTPACK_REF
                | kind::HASH_TEMPLATE_ARRAY
                | kind::HASH_TEMPLATE_ARRAY_REF
        );
        let object = match kind {
            _ if is_compact => Object::Hash(Hash::new()),
            kind::LIST | kind::QUICKLIST | kind::QUICKLIST_2 => Object::List(List::default()),
            kind::SET => Object::Set(Set::new()),
            kind::ZSET | kind::ZSET_2 => Object::Zset(Zset::default()),
            kind::HASH | kind::HASH_EXPIRING_EARLY | kind::HASH_EXPIRING => Object::Hash(Hash::new()),
            kind::VALKEY_HASH_2 => Object::Hash(Hash::new()),
            kind::HASH_LISTPACK_EXPIRING_EARLY | kind::HASH_LISTPACK_EXPIRING => Object::string(Vec::new()),
            kind::STRING | kind::MODULE | kind::MODULE_2 => Object::string(Vec::new()),
            kind::HASH_ZIPMAP | kind::LIST_ZIPLIST | kind::SET_INTSET => Object::string(Vec::new()),
            kind::ZSET_ZIPLIST | kind::HASH_ZIPLIST => Object::string(Vec::new()),
            kind::HASH_LISTPACK | kind::ZSET_LISTPACK | kind::SET_LISTPACK => Object::string(Vec::new()),
            kind::STREAM | kind::STREAM_2 | kind::STREAM_3 | kind::STREAM_4 | kind::STREAM_5 => {
                Object::string(Vec::new())
            }
            _ => return Err(Error::Corrupt("Unknown RDB encoding type")),
        };
        let is_stream =
            matches!(kind, kind::STREAM | kind::STREAM_2 | kind::STREAM_3 | kind::STREAM_4 | kind::STREAM_5);
        let stream = is_stream.then(|| Box::new(stream::Builder::new(kind)));
        Ok(Builder { kind, left: None, start: 0, object, stream, compact: is_compact.then(template::Builder::default) })
    }

    /// Continues reading. If the input is incomplete, keeps the finished parts and rewinds to the start of the unfinished one.
    pub(super) fn read(
        &mut self,
        input: &mut Input<'_>,
        templates: &Templates,
        encoding: EncodingConfig<'_>,
    ) -> Result<Built, Fault> {
        loop {
            let start = input.position();
            match self.part(input, templates, encoding) {
                Ok(Some(built)) => return Ok(built),
                Ok(None) => {}
                Err(fault) => {
                    input.rewind(start);
                    return Err(fault);
                }
            }
        }
    }

    /// Reads the smallest possible next part. Returns the value after the last one.
    fn part(
        &mut self,
        input: &mut Input<'_>,
        templates: &Templates,
        encoding: EncodingConfig<'_>,
    ) -> Result<Option<Built>, Fault> {
        if let Some(stream) = &mut self.stream {
            return Ok(stream.part(input)?.map(|stream| Built::Value(Object::Stream(Box::new(stream)))));
        }
        if let Some(compact) = &mut self.compact {
            return Ok(compact
                .part(self.kind, input, templates, encoding)?
                .map(|hash| Built::Value(Object::Hash(hash))));
        }
        if let Object::String(_) = self.object {
            return Ok(Some(self.whole(input, encoding)?));
        }
        match self.left {
            None => {
                if self.kind == kind::HASH_EXPIRING {
                    // Relative expiry times start at 1, because 0 means no TTL.
                    self.start = u64::from_le_bytes(input.array()?).saturating_sub(1);
                }
                self.left = Some(input.length()?);
                Ok(None)
            }
            Some(0) => {
                let object = std::mem::replace(&mut self.object, Object::string(Vec::new()));
                let is_empty = match &object {
                    Object::List(list) => list.is_empty(),
                    Object::Set(set) => set.is_empty(),
                    Object::Zset(zset) => zset.is_empty(),
                    Object::Hash(hash) => hash.is_empty(),
                    Object::String(_) | Object::Stream(_) => false,
                };
                Ok(Some(if is_empty { Built::Empty } else { Built::Value(object) }))
            }
            Some(left) => {
                self.element(input, encoding)?;
                self.left = Some(left - 1);
                Ok(None)
            }
        }
    }

    /// Reads one element of a counted encoding.
    fn element(&mut self, input: &mut Input<'_>, encoding: EncodingConfig<'_>) -> Result<(), Fault> {
        match &mut self.object {
            Object::List(list) if self.kind == kind::LIST => {
                list.push(End::Tail, &input.string()?, &limits(encoding));
            }
            Object::List(list) => node(list, self.kind, input, encoding)?,
            Object::Set(set) => {
                if !set.insert(&input.string()?, encoding) {
                    return Err(Error::Corrupt("Duplicate set members detected").into());
                }
            }
            Object::Zset(zset) => {
                let member = input.string()?;
                let score = if self.kind == kind::ZSET { input.float_text()? } else { input.float()? };
                add(zset, &member, score, encoding)?;
            }
            Object::Hash(hash) => {
                let is_new = match self.kind {
                    kind::HASH => hash.set(&input.string()?, &input.string()?, encoding),
                    kind::VALKEY_HASH_2 => {
                        let (field, value) = (input.string()?, input.string()?);
                        // A field without a TTL has -1.
                        let deadline = u64::try_from(i64::from_le_bytes(input.array()?)).ok();
                        set_until(hash, &field, &value, deadline, encoding)
                    }
                    _ => {
                        let deadline = Some(input.length()?).filter(|deadline| *deadline > 0);
                        let deadline = deadline.map(|deadline| deadline.saturating_add(self.start));
                        set_until(hash, &input.string()?, &input.string()?, deadline, encoding)
                    }
                };
                if !is_new {
                    return Err(Error::Corrupt("Duplicate hash fields detected").into());
                }
            }
            Object::String(_) | Object::Stream(_) => {}
        }
        Ok(())
    }

    /// Reads a value that is encoded as one string.
    fn whole(&self, input: &mut Input<'_>, encoding: EncodingConfig<'_>) -> Result<Built, Fault> {
        if let kind::MODULE | kind::MODULE_2 = self.kind {
            return Err(Error::Module(module_name(input.length()?)).into());
        }
        if self.kind == kind::HASH_LISTPACK_EXPIRING {
            // Skip the earliest expiry time, which the listpack also contains.
            input.array::<8>()?;
        }
        let bytes = input.string()?;
        Ok(match self.kind {
            kind::HASH_LISTPACK_EXPIRING_EARLY | kind::HASH_LISTPACK_EXPIRING => {
                hash_of_triples(&Listpack::from_rdb(bytes.into_owned())?, encoding)
            }
            kind::HASH_ZIPMAP => hash_of_zipmap(&bytes, encoding),
            kind::LIST_ZIPLIST => list_of_ziplist(&bytes, encoding),
            kind::SET_INTSET => set_of_intset(bytes.into_owned(), encoding),
            kind::SET_LISTPACK => set_of_listpack(&Listpack::from_rdb(bytes.into_owned())?, encoding),
            kind::ZSET_ZIPLIST => zset_of_ziplist(&bytes, encoding),
            kind::ZSET_LISTPACK => zset_of_listpack(bytes.into_owned(), encoding),
            kind::HASH_ZIPLIST => hash_of_ziplist(&bytes, encoding),
            kind::HASH_LISTPACK => hash_of_listpack(Listpack::from_rdb(bytes.into_owned())?, encoding),
            _ => Ok(Built::Value(Object::string(bytes.into_owned()))),
        }?)
    }
}

fn limits(encoding: EncodingConfig<'_>) -> Limits {
    Limits { fill: encoding.limits.list_size, large: LARGE, depth: encoding.limits.list_compress_depth }
}

/// Reads a quicklist node.
fn node(list: &mut List, kind: u8, input: &mut Input<'_>, encoding: EncodingConfig<'_>) -> Result<(), Fault> {
    const CORRUPT: Error = Error::Corrupt("Quicklist integrity check failed.");
    let container = if kind == kind::QUICKLIST_2 { input.length()? } else { kind::PACKED_NODE };
    let bytes = input.string()?;
    match container {
        _ if bytes.is_empty() => return Err(CORRUPT.into()),
        kind::PLAIN_NODE => list.push_plain(bytes.into_owned(), &limits(encoding)),
        kind::PACKED_NODE if kind == kind::QUICKLIST_2 => {
            list.push_packed(Listpack::from_rdb(bytes.into_owned())?, &limits(encoding));
        }
        kind::PACKED_NODE => push_ziplist(list, &bytes, encoding)?,
        _ => return Err(CORRUPT.into()),
    }
    Ok(())
}

/// Returns the entries of a ziplist. `problem` is the error message if it is corrupt.
fn entries<'z>(bytes: &'z [u8], problem: &'static str) -> Result<Vec<Entry<'z>>, Error> {
    ziplist::entries(bytes).ok_or(Error::Corrupt(problem))
}

fn push_ziplist(list: &mut List, bytes: &[u8], encoding: EncodingConfig<'_>) -> Result<(), Error> {
    let limits = limits(encoding);
    for entry in entries(bytes, "List ziplist integrity check failed.")? {
        list.push(End::Tail, entry.text(&mut itoa::Buffer::new()), &limits);
    }
    Ok(())
}

fn list_of_ziplist(bytes: &[u8], encoding: EncodingConfig<'_>) -> Result<Built, Error> {
    let mut list = List::default();
    push_ziplist(&mut list, bytes, encoding)?;
    if list.is_empty() { EMPTY } else { Ok(Built::Value(Object::List(list))) }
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
    if set.is_empty() { EMPTY } else { Ok(Built::Value(Object::Set(set))) }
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
    for entry in entries(bytes, "Hash ziplist integrity check failed.")? {
        match entry {
            Entry::Int(value) => listpack.push_back_int(value),
            Entry::Bytes(text) => listpack.push_back(text),
        }
    }
    hash_of_listpack(listpack, encoding)
}

/// Sets a field with an optional expiry time. Returns whether the field is new.
fn set_until(hash: &mut Hash, field: &[u8], value: &[u8], deadline: Option<u64>, encoding: EncodingConfig<'_>) -> bool {
    let is_new = hash.set(field, value, encoding);
    if let Some(deadline) = deadline {
        // Expiry times are limited to 63 bits everywhere.
        hash.set_deadline(field, deadline.min(i64::MAX as u64), encoding.hasher);
    }
    is_new
}

/// Builds a hash from triples of field, value and expiry time (0 for none).
fn hash_of_triples(listpack: &Listpack, encoding: EncodingConfig<'_>) -> Result<Built, Error> {
    const CORRUPT: Error = Error::Corrupt("Hash listpack integrity check failed.");
    let (mut hash, mut entries) = (Hash::new(), listpack.iter());
    while let Some(field) = entries.next() {
        let (value, deadline) = (entries.next().ok_or(CORRUPT)?, entries.next().ok_or(CORRUPT)?);
        let deadline = deadline.as_int().and_then(|deadline| u64::try_from(deadline).ok()).ok_or(CORRUPT)?;
        let deadline = Some(deadline).filter(|deadline| *deadline > 0);
        if !set_until(&mut hash, &field.to_vec(), &value.to_vec(), deadline, encoding) {
            return Err(CORRUPT);
        }
    }
    if hash.is_empty() { EMPTY } else { Ok(Built::Value(Object::Hash(hash))) }
}

fn hash_of_listpack(listpack: Listpack, encoding: EncodingConfig<'_>) -> Result<Built, Error> {
    if listpack.is_empty() {
        return EMPTY;
    }
    if listpack.len() % 2 == 1 {
        return Err(Error::Corrupt("Hash listpack integrity check failed: a field without value"));
    }
    let hash = Hash::from_listpack(listpack);
    let mut hash = hash.ok_or(Error::Corrupt("Hash listpack integrity check failed: listpack with dup elements"))?;
    hash.fit(encoding);
    Ok(Built::Value(Object::Hash(hash)))
}

fn zset_of_listpack(bytes: Vec<u8>, encoding: EncodingConfig<'_>) -> Result<Built, Error> {
    let listpack = Listpack::from_rdb(bytes)?;
    if listpack.is_empty() {
        return EMPTY;
    }
    if listpack.len() / 2 <= encoding.limits.zset_entries {
        let zset = Zset::from_listpack(listpack).ok_or(Error::Corrupt("Zset listpack integrity check failed."))?;
        return Ok(Built::Value(Object::Zset(zset)));
    }
    zset_of_entries(listpack.iter(), encoding)
}

fn zset_of_ziplist(bytes: &[u8], encoding: EncodingConfig<'_>) -> Result<Built, Error> {
    zset_of_entries(entries(bytes, "Zset ziplist integrity check failed.")?.into_iter(), encoding)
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
    if zset.is_empty() { EMPTY } else { Ok(Built::Value(Object::Zset(zset))) }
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
