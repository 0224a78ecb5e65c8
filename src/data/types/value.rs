//! Borrowed and owned forms of a key's value.

use crate::base::heap::shared_bytes;
use crate::data::types::{hash::Hash, list::List, set::Set, stream::Stream, zset::Zset};
use std::sync::Arc;

/// A read-only view of a key's value.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Value<'s> {
    /// A string's bytes, short or long.
    Bytes(&'s [u8]),
    /// A list.
    List(&'s List),
    /// A set.
    Set(&'s Set),
    /// A sorted set.
    Zset(&'s Zset),
    /// A hash.
    Hash(&'s Hash),
    /// A stream.
    Stream(&'s Stream),
}

/// An owned collection or long string, as passed into or out of a store.
#[derive(Clone, Debug, PartialEq)]
pub enum Object {
    /// A long string.
    String(Arc<Vec<u8>>),
    /// A list.
    List(List),
    /// A set.
    Set(Set),
    /// A sorted set.
    Zset(Zset),
    /// A hash.
    Hash(Hash),
    /// A stream.
    Stream(Box<Stream>),
}

impl Value<'_> {
    /// Returns the name that OBJECT ENCODING reports for a collection. Strings yield `raw`; their actual encoding needs more
    /// context.
    pub fn encoding(self) -> &'static str {
        match self {
            Value::Bytes(_) => "raw",
            Value::List(list) => list.encoding(),
            Value::Set(set) => set.encoding(),
            Value::Zset(zset) => zset.encoding(),
            Value::Hash(hash) => hash.encoding(),
            Value::Stream(stream) => stream.encoding(),
        }
    }

    /// Returns a collection's heap usage in bytes, or 0 for a string. O(1).
    pub fn heap_bytes(self) -> usize {
        match self {
            Value::Bytes(_) => 0,
            Value::List(list) => list.heap_bytes(),
            Value::Set(set) => set.heap_bytes(),
            Value::Zset(zset) => zset.heap_bytes(),
            Value::Hash(hash) => hash.heap_bytes(),
            Value::Stream(stream) => size_of::<Stream>() + stream.heap_bytes(),
        }
    }
}

impl Object {
    /// A long string.
    pub fn string(bytes: Vec<u8>) -> Object {
        Object::String(Arc::new(bytes))
    }

    /// Returns what kind of value it is.
    pub fn kind(&self) -> Kind {
        match self {
            Object::String(_) => Kind::String,
            Object::List(_) => Kind::List,
            Object::Set(_) => Kind::Set,
            Object::Zset(_) => Kind::Zset,
            Object::Hash(_) => Kind::Hash,
            Object::Stream(_) => Kind::Stream,
        }
    }

    /// Returns a read-only view.
    pub fn value(&self) -> Value<'_> {
        match self {
            Object::String(bytes) => Value::Bytes(bytes),
            Object::List(list) => Value::List(list),
            Object::Set(set) => Value::Set(set),
            Object::Zset(zset) => Value::Zset(zset),
            Object::Hash(hash) => Value::Hash(hash),
            Object::Stream(stream) => Value::Stream(stream),
        }
    }

    /// Returns the heap usage in bytes. O(1).
    pub fn heap_bytes(&self) -> usize {
        match self {
            Object::String(bytes) => shared_bytes(bytes),
            collection => collection.value().heap_bytes(),
        }
    }
}

/// What kind of value a key holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// Bytes.
    String = 0,
    /// A list.
    List = 1,
    /// A set.
    Set = 2,
    /// A sorted set.
    Zset = 3,
    /// A hash.
    Hash = 4,
    /// A stream.
    Stream = 5,
}

impl Kind {
    /// Returns the name that TYPE reports.
    pub fn name(self) -> &'static str {
        match self {
            Kind::String => "string",
            Kind::List => "list",
            Kind::Set => "set",
            Kind::Zset => "zset",
            Kind::Hash => "hash",
            Kind::Stream => "stream",
        }
    }

    pub(crate) fn from_bits(bits: u64) -> Kind {
        match bits & KIND {
            0 => Kind::String,
            1 => Kind::List,
            2 => Kind::Set,
            3 => Kind::Zset,
            4 => Kind::Hash,
            _ => Kind::Stream,
        }
    }
}

pub(crate) const KIND: u64 = 0b111;
