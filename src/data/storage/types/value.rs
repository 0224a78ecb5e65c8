//! The list of value types, and the borrowed and owned forms of a key's value.
//!
//! Each type implements `ValueType` in its own file of this module. The store, snapshots and RDB code use only that trait.

mod bloom;
pub(crate) mod decode;
pub(crate) mod definition;
mod hash;
mod json;
mod list;
mod set;
mod stream;
mod string;
pub(crate) mod views;
mod zset;

use crate::codec::Style;
use crate::codec::batch::Batch;
use crate::codec::module::ModuleId;
use crate::codec::version::Version;
use crate::types::packed::{Packer, Unpacker};
use coreslot_base::digest::{Digest, mix};
use decode::Decoder;
use definition::{Pieces, ValueType};
use std::sync::Arc;

/// Passes the list of types to `$callback`. A row has the variant of [`Kind`] and [`Object`], the variant of [`Value`], the
/// name of the store's slab, and the type.
macro_rules! with_value_types {
    ($callback:ident) => {
        $callback! {
            String, Bytes, strings, [u8];
            List, List, lists, $crate::types::list::List;
            Set, Set, sets, $crate::types::set::Set;
            Zset, Zset, zsets, $crate::types::zset::Zset;
            Hash, Hash, hashes, $crate::types::hash::Hash;
            Stream, Stream, streams, $crate::types::stream::Stream;
            Json, Json, documents, $crate::types::json::Json;
            Bloom, Bloom, filters, $crate::types::bloom::Bloom;
        }
    };
}
pub(crate) use with_value_types;

/// The bits of an entry's header that hold its [`Kind`].
pub(crate) const KIND: u64 = 0b1111;
const _: () = assert!(Kind::ALL.len() as u64 <= KIND + 1, "an entry's header has room for 16 types");

macro_rules! define_kind {
    ($($kind:ident, $view:ident, $slab:ident, $type:ty;)*) => {
        /// The type of a key's value.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        pub enum Kind {
            $(#[doc = concat!("The type ", stringify!($kind), ".")] $kind,)*
        }

        impl Kind {
            /// All types.
            pub const ALL: &[Kind] = &[$(Kind::$kind),*];

            /// Returns the name that TYPE reports.
            pub fn name(self) -> &'static str {
                match self { $(Kind::$kind => <$type>::NAME,)* }
            }

            /// Returns when a part of a packed collection of this type next expires.
            #[inline]
            pub(crate) fn packed_expiry(self, bytes: &[u8]) -> Option<u64> {
                match self { $(Kind::$kind => <$type>::packed_expiry(bytes),)* }
            }

            #[inline(always)]
            pub(crate) fn from_bits(bits: u64) -> Kind {
                match bits & KIND {
                    $(number if number == Kind::$kind as u64 => Kind::$kind,)*
                    _ => unreachable!("an entry has a known type"),
                }
            }
        }

        /// Returns the decoder for an RDB type byte, or `None` if no value type reads that encoding.
        pub(crate) fn decoder(rdb_type: u8) -> Option<Decoder> {
            None$(.or_else(|| <$type>::decoder(rdb_type)))*
        }

        /// Returns the decoder for a module type ID, or `None` if no value type supports that ID.
        pub(crate) fn module_decoder(id: ModuleId) -> Option<Decoder> {
            None$(.or_else(|| <$type>::module_decoder(id)))*
        }
    };
}
with_value_types!(define_kind);

macro_rules! define_value {
    ($($kind:ident, $view:ident, $slab:ident, $type:ty;)*) => {
        /// A read-only view of a key's value.
        #[derive(Clone, Copy, Debug, PartialEq)]
        pub enum Value<'s> {
            $(#[doc = concat!("A value of type ", stringify!($kind), ".")] $view(&'s $type),)*
        }

        impl<'s> Value<'s> {
            #[inline(always)]
            pub(crate) fn pack(self, packer: &mut Packer<'_>) -> Option<&'s [u8]> {
                match self { $(Value::$view(value) => ValueType::pack(value, packer),)* }
            }

            /// Returns the name that OBJECT ENCODING reports. Strings yield `raw`: only the store knows their actual encoding.
            pub fn encoding(self) -> &'static str {
                match self { $(Value::$view(value) => ValueType::encoding(value),)* }
            }

            /// Returns a collection's heap usage in bytes, or 0 for a string. O(1).
            pub fn heap_bytes(self) -> usize {
                match self { $(Value::$view(value) => ValueType::size(value),)* }
            }

            #[inline]
            pub(crate) fn next_expiry(self) -> Option<u64> {
                match self { $(Value::$view(value) => value.next_expiry(),)* }
            }

#[doc(hidden)]
            pub fn add_to_digest(self, digest: &mut Digest) {
                match self {$(
                    Value::$view(value) => {
                        mix(digest, &<$type>::REDIS_TYPE.to_be_bytes());
                        value.add_to_digest(digest);
                    }
                )*}
            }

            #[inline]
#[doc(hidden)]
            pub fn rdb_type(self, style: Style) -> (u8, Version) {
                match self { $(Value::$view(value) => value.rdb_type(style),)* }
            }

            #[inline]
            pub(crate) fn put_rdb(self, out: &mut Vec<u8>, style: Style) {
                match self { $(Value::$view(value) => value.put_rdb(out, style),)* }
            }

            pub(crate) fn put_commands(self, batch: &mut Batch<'_>) {
                match self { $(Value::$view(value) => value.put_commands(batch),)* }
            }

            pub(crate) fn freeze(self) -> Option<Box<dyn Pieces>> {
                match self { $(Value::$view(value) => value.freeze(),)* }
            }
        }
    };
}
with_value_types!(define_value);

macro_rules! define_object {
    ($($kind:ident, $view:ident, $slab:ident, $type:ty;)*) => {
        /// An owned collection or long string, as passed into or out of a store.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Object {
            $(#[doc = concat!("A value of type ", stringify!($kind), ".")] $kind(<$type as ValueType>::Owned),)*
        }

        impl Object {
            /// Returns the value's type.
            pub fn kind(&self) -> Kind {
                match self { $(Object::$kind(_) => Kind::$kind,)* }
            }

            /// Returns a read-only view.
            pub fn value(&self) -> Value<'_> {
                match self { $(Object::$kind(owned) => Value::$view(owned),)* }
            }

            /// Returns the heap usage in bytes. O(1).
            pub fn heap_bytes(&self) -> usize {
                match self { $(Object::$kind(owned) => <$type>::owned_size(owned, owned),)* }
            }

            pub(crate) fn is_slow_to_free(&self) -> bool {
                match self { $(Object::$kind(owned) => <$type>::is_slow_to_free(owned, self.heap_bytes()),)* }
            }

            pub(crate) fn free_some(&mut self, budget: usize) -> bool {
                match self { $(Object::$kind(owned) => <$type>::free_some(owned, budget),)* }
            }
        }
    };
}
with_value_types!(define_object);

macro_rules! define_unpack {
    (String, Bytes, strings, $string:ty; $($kind:ident, $view:ident, $slab:ident, $type:ty;)*) => {
        impl Object {
            #[inline(always)]
            pub(crate) fn unpack(kind: Kind, unpacker: Unpacker<'_>) -> Object {
                match kind {
                    $(Kind::$kind if <$type>::PACKS => Object::$kind(<$type as ValueType>::unpack(unpacker).into()),)*
                    _ => unreachable!("the type has no packed form"),
                }
            }
        }
    };
}
with_value_types!(define_unpack);

impl Object {
    /// Creates a long string.
    pub fn string(bytes: Vec<u8>) -> Object {
        Object::String(Arc::new(bytes))
    }
}
