//! Reading and changing collections in place.

use crate::key::Key;
use crate::store::change::Extent;
use crate::store::table::Place;
use crate::store::values::object_table::{At, ObjectTable};
use crate::store::{Handle, Store};
use crate::types::packed::Unpacker;
use crate::types::value::definition::{Owned, SlabEntry, ValueType};
use crate::types::value::{Kind, Object, Value, with_value_types};
use coreslot_base::ids::Db;

/// A value type that can be edited in place with `Store::edit`. Every type except strings implements it.
pub trait Collection: ValueType + Sized {
    /// The kind that identifies this type.
    const KIND: Kind;
    /// Returns `value` if it is of this type.
    fn of(value: Value<'_>) -> Option<&Self>;
    /// Returns the value at `at` mutably, if it is of this type.
    fn of_mut(outside: &mut ObjectTable, at: At) -> Option<&mut Self>;
    /// Converts the collection into a storable object.
    fn into_object(self) -> Object;
    /// Returns the heap usage in bytes.
    fn heap_bytes(&self) -> usize;
}

macro_rules! define_collections {
    (String, Bytes, strings, $string:ty; $($kind:ident, $view:ident, $slab:ident, $type:ty;)*) => {$(
        impl Collection for $type {
            const KIND: Kind = Kind::$kind;

            fn of(value: Value<'_>) -> Option<&Self> {
                if let Value::$view(value) = value { Some(value) } else { None }
            }

            fn of_mut(objects: &mut ObjectTable, at: At) -> Option<&mut Self> {
                let owned: &mut Owned<Self> = (at.kind == Kind::$kind).then(|| objects.$slab.get_mut(at.number))?.owned_mut()?;
                Some(owned)
            }

            fn into_object(self) -> Object {
                Object::$kind(self.into())
            }

            #[inline]
            fn heap_bytes(&self) -> usize {
                self.size()
            }
        }
    )*};
}
with_value_types!(define_collections);

/// The error for a key that holds a different type than the one requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OtherType;

impl From<OtherType> for coreslot_resp::Error {
    fn from(_: OtherType) -> Self {
        Self::WrongType
    }
}

impl Store {
    /// An entry's value as a collection of type `C`.
    pub fn collection<C: Collection>(&self, handle: Handle) -> Result<&C, OtherType> {
        if self.kind(handle) != C::KIND {
            return Err(OtherType);
        }
        C::of(self.value(handle)).ok_or(OtherType)
    }

    /// Runs `edit` on the collection at `key` and updates its *access clock* (LRU time or LFU counter). The closure returns its
    /// result and whether it changed anything. This method returns that result, or `None` if the key does not exist. The caller
    /// must remove a collection that becomes empty.
    pub fn edit<C: Collection, R>(
        &mut self,
        db: Db,
        key: &Key<'_>,
        now: u64,
        edit: impl FnOnce(&mut C) -> (R, bool),
    ) -> Result<Option<R>, OtherType> {
        let Some(entry) = self.locate_live(db, key, now) else { return Ok(None) };
        let (result, is_changed, cell) = self.edit_entry(db, key, entry, edit)?;
        self.record_access(self.handle(cell), now, is_changed);
        Ok(Some(result))
    }

    /// Edits a collection without updating its access clock. Also returns the entry's cell, which may have changed.
    #[inline(always)]
    pub(in crate::store) fn edit_entry<C: Collection, R>(
        &mut self,
        db: Db,
        key: &Key<'_>,
        (place, mut cell): (Place, u32),
        edit: impl FnOnce(&mut C) -> (R, bool),
    ) -> Result<(R, bool, u32), OtherType> {
        if self.contents().kind(cell) != C::KIND {
            return Err(OtherType);
        }
        self.before_edit(db, key, cell, Extent::Part);
        // The closure can keep or replace what it is given, so it gets a copy of a packed collection.
        let packed = self.contents().packed(cell).filter(|_| C::PACKS);
        let mut copy = packed.map(|(_, bytes)| C::unpack(Unpacker::new(bytes, self.hasher)));
        let collection = match &mut copy {
            Some(copy) => copy,
            None => {
                let at = self.contents().outside(cell).expect("a collection is packed or outside");
                C::of_mut(&mut self.objects, at).expect("the type was checked")
            }
        };
        let (size, expiry) = (collection.size(), collection.next_expiry());
        let (result, is_changed) = edit(collection);
        let (new_size, reschedules) = (collection.size(), collection.next_expiry() != expiry);
        match copy {
            Some(copy) => cell = self.repack(db, key, (place, cell), copy.into_object()),
            None => self.used.heap = self.used.heap - size + new_size,
        }
        self.after_edit(db, key, cell, is_changed, reschedules);
        Ok((result, is_changed, cell))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Deadline;
    use crate::store::model_tests::store;
    use crate::types::{hash::Hash, set::Set};

    #[test]
    fn in_place_edit_updates_memory_usage() {
        let (mut store, hasher) = store(1);
        let limits = coreslot_contract::settings::EncodingLimits::default();
        let encoding = crate::types::EncodingConfig { limits: &limits, hasher };
        let (key, text) = (hasher.key(b"k"), hasher.key(b"text"));
        store.set_string(Db(0), &text, b"v", Deadline::Clear, 1);
        assert_eq!(store.edit(Db(0), &key, 1, |_: &mut Hash| ((), true)), Ok(None));
        assert_eq!(store.edit(Db(0), &text, 1, |_: &mut Hash| ((), true)), Err(OtherType));
        store.set_object(Db(0), &key, Hash::new().into_object(), Deadline::Clear, 1);
        assert_eq!(store.edit(Db(0), &key, 1, |_: &mut Set| ((), true)), Err(OtherType));
        let set = |hash: &mut Hash| (hash.set(b"field", &[b'x'; 1000], encoding), true);
        assert_eq!(store.edit(Db(0), &key, 1, set), Ok(Some(true)));
        let handle = store.peek(Db(0), &key, 1).unwrap();
        let hash: &Hash = store.collection(handle).unwrap();
        assert!(hash.heap_bytes() > 1000 && store.used.heap == hash.heap_bytes());
        store.remove(Db(0), &key, 1);
        assert_eq!(store.used.heap, 0);
    }
}
