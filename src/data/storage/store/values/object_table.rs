//! Storage for collections and for strings that are too large for a cell. Each value type has its own *slab*: an array with
//! stable indices, whose elements are exactly the size of that type. The elements need no type tag, because the key's entry
//! records the type. This minimizes the overhead of millions of small collections.

use crate::store::cells::slab::Slab;
use crate::types::hash::record::Schemas;
use crate::types::value::definition::{Owned, SlabEntry, ValueType};
use crate::types::value::{Kind, Object, Value, with_value_types};
use coreslot_base::heap::{Defrag, Relocator};
use std::sync::Arc;

const OCCUPIED: &str = "an entry refers to an occupied slab index";

/// The location of a value in the object table. Only entries with the [`OUTSIDE`](crate::store::entry::OUTSIDE) flag store
/// their value there.
#[derive(Clone, Copy)]
pub struct At {
    /// The value's type.
    pub kind: Kind,
    /// The value's index in the slab for that type.
    pub number: u32,
}

#[inline(always)]
fn get<T: ValueType + ?Sized>(slab: &Slab<T::Stored>, at: At) -> &Owned<T> {
    slab.get(at.number).owned().expect(OCCUPIED)
}

macro_rules! define_table {
    ($($kind:ident, $view:ident, $slab:ident, $type:ty;)*) => {
        /// One slab per value type. An index is unique only within its type.
        #[derive(Default)]
        pub struct ObjectTable {
            $(pub(super) $slab: Slab<<$type as ValueType>::Stored>,)*
            /// The field names that are shared between this table's hashes.
            pub(crate) schemas: Schemas,
        }

        $(const _: () = assert!(ObjectTable::place_bytes(Kind::$kind) <= 16, "box the owned form of this type");)*

        impl ObjectTable {
            /// Inserts `object` and returns its index.
            pub fn insert(&mut self, object: Object) -> u32 {
                match object { $(Object::$kind(owned) => self.$slab.insert(owned.into()),)* }
            }

            /// Removes a value and frees its index.
            pub fn remove(&mut self, at: At) -> Object {
                match at.kind { $(Kind::$kind => Object::$kind(self.$slab.remove(at.number).into_owned().expect(OCCUPIED)),)* }
            }

            /// Returns a reference to a value.
            #[inline]
            pub fn value(&self, at: At) -> Value<'_> {
                match at.kind { $(Kind::$kind => Value::$view(get::<$type>(&self.$slab, at)),)* }
            }

            /// Returns a copy of a value.
            pub fn copy(&self, at: At) -> Object {
                match at.kind { $(Kind::$kind => Object::$kind(get::<$type>(&self.$slab, at).clone()),)* }
            }

            /// Returns a value's heap usage in bytes. O(1).
            pub fn heap_bytes(&self, at: At) -> usize {
                match at.kind {$(
                    Kind::$kind => {
                        let owned = get::<$type>(&self.$slab, at);
                        <$type>::owned_size(owned, owned)
                    }
                )*}
            }

            /// Defragments part number `part` of a value. Returns whether more parts follow.
            pub fn defrag(&mut self, at: At, part: usize, relocator: &mut Relocator) -> bool {
                match at.kind { $(Kind::$kind => self.$slab.get_mut(at.number).defrag(part, relocator),)* }
            }

            /// Gives a value a lower index if that lets its slab shrink. Returns its index.
            pub fn renumber(&mut self, at: At) -> u32 {
                match at.kind { $(Kind::$kind => self.$slab.renumber(at.number),)* }
            }

            /// Shrinks the slabs by a bounded step. Returns whether more steps are needed.
            pub fn trim(&mut self) -> bool {
                $(self.$slab.trim())|*
            }

            /// Returns the bytes of the slabs' vacant entries.
            pub fn vacant_bytes(&self) -> usize {
                0 $(+ self.$slab.vacant_bytes())*
            }

            /// Returns the size of a slab entry for this kind.
            pub const fn place_bytes(kind: Kind) -> usize {
                match kind { $(Kind::$kind => size_of::<<$type as ValueType>::Stored>(),)* }
            }

            /// Returns the bytes of all slabs and shared hash schemas.
            pub fn overhead(&self) -> usize {
                self.schemas.heap_bytes() $(+ self.$slab.overhead())*
            }

            /// Removes the last entry of a non-empty slab. Returns `Some(None)` if that entry was vacant, and `None` if all slabs
            /// are empty. Use it only to tear down the table.
            pub fn pop(&mut self) -> Option<Option<Object>> {
                None$(.or_else(|| self.$slab.pop().map(|entry| entry.into_owned().map(Object::$kind))))*
            }

            /// Returns the number of slab entries, including vacant ones.
            pub fn places(&self) -> usize {
                0 $(+ self.$slab.places())*
            }
        }
    };
}
with_value_types!(define_table);

impl ObjectTable {
    /// Returns a long string.
    pub fn string(&self, number: u32) -> &Arc<Vec<u8>> {
        self.strings.get(number).as_ref().expect(OCCUPIED)
    }

    /// Returns a long string, mutably.
    pub fn string_mut(&mut self, number: u32) -> &mut Arc<Vec<u8>> {
        self.strings.get_mut(number).as_mut().expect(OCCUPIED)
    }
}
