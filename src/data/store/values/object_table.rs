//! Storage for collections and for strings that are too large for a cell. An entry records its value's type, so each type has its
//! own slab with elements of exactly its size. This minimizes the overhead of millions of small collections.

use crate::base::heap::{Defrag, Relocator, shared_bytes};
use crate::data::store::cells::slab::Slab;
use crate::data::types::hash::record::Schemas;
use crate::data::types::value::{Kind, Object, Value};
use crate::data::types::{hash::Hash, list::List, set::Set, stream::Stream, zset::Zset};
use std::sync::Arc;

/// One slab per value type. An index is unique only within its type.
#[derive(Default)]
pub struct ObjectTable {
    strings: Slab<Option<Arc<Vec<u8>>>>,
    pub(crate) lists: Slab<List>,
    pub(crate) sets: Slab<Set>,
    pub(crate) zsets: Slab<Zset>,
    pub(crate) hashes: Slab<Hash>,
    pub(crate) streams: Slab<Option<Box<Stream>>>,
    /// The fields that its hashes share.
    pub(crate) schemas: Schemas,
}

/// The location of the value of an entry with [`OUTSIDE`](crate::data::store::entry::OUTSIDE).
#[derive(Clone, Copy)]
pub struct At {
    /// Its kind.
    pub kind: Kind,
    /// Its index in the slab for that kind.
    pub number: u32,
}

impl ObjectTable {
    /// Inserts `object` and returns its index.
    pub fn insert(&mut self, object: Object) -> u32 {
        match object {
            Object::String(bytes) => self.strings.insert(Some(bytes)),
            Object::List(list) => self.lists.insert(list),
            Object::Set(set) => self.sets.insert(set),
            Object::Zset(zset) => self.zsets.insert(zset),
            Object::Hash(hash) => self.hashes.insert(hash),
            Object::Stream(stream) => self.streams.insert(Some(stream)),
        }
    }

    /// Takes a value out, and leaves an empty one.
    pub fn take(&mut self, at: At) -> Object {
        match at.kind {
            Kind::String => Object::String(std::mem::take(self.string_mut(at.number))),
            Kind::List => Object::List(std::mem::take(self.lists.get_mut(at.number))),
            Kind::Set => Object::Set(std::mem::take(self.sets.get_mut(at.number))),
            Kind::Zset => Object::Zset(std::mem::take(self.zsets.get_mut(at.number))),
            Kind::Hash => Object::Hash(std::mem::take(self.hashes.get_mut(at.number))),
            Kind::Stream => Object::Stream(self.streams.get_mut(at.number).replace(Box::default()).expect(THERE)),
        }
    }

    /// Removes a value and frees its index.
    pub fn remove(&mut self, at: At) -> Object {
        match at.kind {
            Kind::String => Object::String(self.strings.remove(at.number).unwrap_or_default()),
            Kind::List => Object::List(self.lists.remove(at.number)),
            Kind::Set => Object::Set(self.sets.remove(at.number)),
            Kind::Zset => Object::Zset(self.zsets.remove(at.number)),
            Kind::Hash => Object::Hash(self.hashes.remove(at.number)),
            Kind::Stream => Object::Stream(self.streams.remove(at.number).unwrap_or_default()),
        }
    }

    /// Returns a reference to a value.
    #[inline]
    pub fn value(&self, at: At) -> Value<'_> {
        match at.kind {
            Kind::String => Value::Bytes(self.strings.get(at.number).as_deref().map_or(&[], Vec::as_slice)),
            Kind::List => Value::List(self.lists.get(at.number)),
            Kind::Set => Value::Set(self.sets.get(at.number)),
            Kind::Zset => Value::Zset(self.zsets.get(at.number)),
            Kind::Hash => Value::Hash(self.hashes.get(at.number)),
            Kind::Stream => Value::Stream(self.streams.get(at.number).as_deref().expect(THERE)),
        }
    }

    /// A long string.
    pub fn string(&self, number: u32) -> &Arc<Vec<u8>> {
        self.strings.get(number).as_ref().expect(THERE)
    }

    /// Returns a long string, mutably.
    pub fn string_mut(&mut self, number: u32) -> &mut Arc<Vec<u8>> {
        self.strings.get_mut(number).as_mut().expect(THERE)
    }

    /// A copy of a value.
    pub fn copy(&self, at: At) -> Object {
        match at.kind {
            Kind::String => Object::String(self.string(at.number).clone()),
            Kind::List => Object::List(self.lists.get(at.number).clone()),
            Kind::Set => Object::Set(self.sets.get(at.number).clone()),
            Kind::Zset => Object::Zset(self.zsets.get(at.number).clone()),
            Kind::Hash => Object::Hash(self.hashes.get(at.number).clone()),
            Kind::Stream => Object::Stream(self.streams.get(at.number).clone().expect(THERE)),
        }
    }

    /// Returns a value's heap usage in bytes. O(1).
    pub fn heap_bytes(&self, at: At) -> usize {
        match at.kind {
            Kind::String => shared_bytes(self.string(at.number)),
            _ => self.value(at).heap_bytes(),
        }
    }

    /// Relocates a part of a value, and returns whether there is a next one.
    pub fn defrag(&mut self, at: At, part: usize, relocator: &mut Relocator) -> bool {
        match at.kind {
            Kind::String => self.strings.get_mut(at.number).defrag(part, relocator),
            Kind::List => self.lists.get_mut(at.number).defrag(part, relocator),
            Kind::Set => self.sets.get_mut(at.number).defrag(part, relocator),
            Kind::Zset => self.zsets.get_mut(at.number).defrag(part, relocator),
            Kind::Hash => self.hashes.get_mut(at.number).defrag(part, relocator),
            Kind::Stream => self.streams.get_mut(at.number).defrag(part, relocator),
        }
    }

    /// Gives a value a lower number if that lets its slab shrink. Returns its number.
    pub fn renumber(&mut self, at: At) -> u32 {
        match at.kind {
            Kind::String => self.strings.renumber(at.number),
            Kind::List => self.lists.renumber(at.number),
            Kind::Set => self.sets.renumber(at.number),
            Kind::Zset => self.zsets.renumber(at.number),
            Kind::Hash => self.hashes.renumber(at.number),
            Kind::Stream => self.streams.renumber(at.number),
        }
    }

    /// Shrinks the slabs by a bounded step. Returns whether more steps are needed.
    pub fn trim(&mut self) -> bool {
        self.strings.trim()
            | self.lists.trim()
            | self.sets.trim()
            | self.zsets.trim()
            | self.hashes.trim()
            | self.streams.trim()
    }

    /// Returns the bytes of the slabs' vacant entries.
    pub fn vacant_bytes(&self) -> usize {
        self.strings.vacant_bytes()
            + self.lists.vacant_bytes()
            + self.sets.vacant_bytes()
            + self.zsets.vacant_bytes()
            + self.hashes.vacant_bytes()
            + self.streams.vacant_bytes()
    }

    /// Returns the size of a slab entry for this kind.
    pub fn place_bytes(kind: Kind) -> usize {
        match kind {
            Kind::String | Kind::Stream => size_of::<Option<Arc<Vec<u8>>>>(),
            Kind::List => size_of::<List>(),
            Kind::Set => size_of::<Set>(),
            Kind::Zset => size_of::<Zset>(),
            Kind::Hash => size_of::<Hash>(),
        }
    }

    /// Returns the bytes of all slabs and shared hash schemas.
    pub fn overhead(&self) -> usize {
        let plain = self.lists.overhead() + self.sets.overhead() + self.zsets.overhead() + self.hashes.overhead();
        plain + self.strings.overhead() + self.streams.overhead() + self.schemas.heap_bytes()
    }

    /// Removes the last entry, vacant or not, of any non-empty slab. Only for tearing down the table.
    pub fn pop(&mut self) -> Option<Object> {
        let string = |bytes: Option<Arc<Vec<u8>>>| Object::String(bytes.unwrap_or_default());
        let stream = |stream: Option<Box<Stream>>| Object::Stream(stream.unwrap_or_default());
        (self.strings.pop().map(string))
            .or_else(|| self.lists.pop().map(Object::List))
            .or_else(|| self.sets.pop().map(Object::Set))
            .or_else(|| self.zsets.pop().map(Object::Zset))
            .or_else(|| self.hashes.pop().map(Object::Hash))
            .or_else(|| self.streams.pop().map(stream))
    }

    /// Returns the number of slab entries, including vacant ones.
    pub fn places(&self) -> usize {
        let plain = self.lists.places() + self.sets.places() + self.zsets.places() + self.hashes.places();
        plain + self.strings.places() + self.streams.places()
    }
}

const THERE: &str = "an entry's value is there as long as it is";

// Every collection takes two words: its encoding and a pointer.
const _: () = assert!(size_of::<List>() == 16 && size_of::<Set>() == 16 && size_of::<Zset>() == 16);
const _: () = assert!(size_of::<Hash>() == 16 && size_of::<Option<Box<Stream>>>() == 8);
