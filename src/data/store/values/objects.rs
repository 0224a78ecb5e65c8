//! Reading and changing collections in place.

use crate::base::ids::Db;
use crate::data::key::Key;
use crate::data::store::values::object_table::{At, ObjectTable};
use crate::data::store::{Handle, Store};
use crate::data::types::value::{Kind, Object, Value};
use crate::data::types::{hash::Hash, list::List, set::Set, stream::Stream, zset::Zset};

/// A type of collection.
pub trait Collection: Sized {
    /// `value`, if it is of this type.
    fn of(value: Value<'_>) -> Option<&Self>;
    /// Returns the value at `at` mutably, if it is of this type.
    fn of_mut(outside: &mut ObjectTable, at: At) -> Option<&mut Self>;
    /// Converts the collection into a storable object.
    fn into_object(self) -> Object;
    /// Returns the bytes that it has on the heap.
    fn heap_bytes(&self) -> usize;
    /// Returns whether it is a hash with field TTLs.
    fn has_field_ttls(&self) -> bool;
}

macro_rules! collections {
    ($($name:ident: $find:expr;)*) => {$(
        impl Collection for $name {
            fn of(value: Value<'_>) -> Option<&Self> {
                if let Value::$name(value) = value { Some(value) } else { None }
            }

            fn of_mut(outside: &mut ObjectTable, at: At) -> Option<&mut Self> {
                let find: fn(&mut ObjectTable, u32) -> Option<&mut Self> = $find;
                if at.kind == Kind::$name { find(outside, at.number) } else { None }
            }

            fn into_object(self) -> Object {
                Object::$name(self.into())
            }

            #[inline]
            fn heap_bytes(&self) -> usize {
                $name::heap_bytes(self)
            }

            #[inline]
            fn has_field_ttls(&self) -> bool {
                matches!(Value::$name(self), Value::Hash(hash) if hash.expiring().is_some())
            }
        }
    )*};
}

collections! {
    List: |outside, number| Some(outside.lists.get_mut(number));
    Hash: |outside, number| Some(outside.hashes.get_mut(number));
    Set: |outside, number| Some(outside.sets.get_mut(number));
    Zset: |outside, number| Some(outside.zsets.get_mut(number));
    Stream: |outside, number| outside.streams.get_mut(number).as_deref_mut();
}

/// The key holds another type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OtherType;

impl Store {
    /// An entry's value as a collection of type `C`.
    pub fn collection<C: Collection>(&self, handle: Handle) -> Result<&C, OtherType> {
        C::of(self.value(handle)).ok_or(OtherType)
    }

    /// Runs `edit` on the collection at `key` and updates its access clock. `edit` also returns whether it changed anything.
    /// Returns `None` if the key does not exist. The caller must remove a collection that becomes empty.
    pub fn edit<C: Collection, R>(
        &mut self,
        db: Db,
        key: &Key<'_>,
        now: u64,
        edit: impl FnOnce(&mut C) -> (R, bool),
    ) -> Result<Option<R>, OtherType> {
        let Some((_, handle)) = self.locate_live(db, key, now) else { return Ok(None) };
        let at = self.outside(self.handle(handle)).ok_or(OtherType)?;
        self.before_edit(db, key);
        let collection = C::of_mut(&mut self.objects, at).ok_or(OtherType)?;
        let (before, had_field_ttls) = (collection.heap_bytes(), collection.has_field_ttls());
        let (result, changed) = edit(collection);
        self.used.heap = self.used.heap - before + collection.heap_bytes();
        if had_field_ttls && !collection.has_field_ttls() {
            self.forget_expiring(db, key.bytes);
        }
        self.record_access(self.handle(handle), now, changed);
        if changed {
            self.edited(db, key);
        }
        Ok(Some(result))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::store::Deadline;
    use crate::data::store::model_tests::store;

    #[test]
    fn in_place_edit_updates_memory_usage() {
        let (mut store, hasher) = store(1);
        let limits = crate::contract::settings::EncodingLimits::default();
        let encoding = crate::data::types::EncodingConfig { limits: &limits, hasher };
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
