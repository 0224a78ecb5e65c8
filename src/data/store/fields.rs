//! Active expiry of fields: which keys have hashes with deadlines of their own, and the deletion of what is past them.
//!
//! A database keeps the names of those keys in a list that may have some that are gone: whoever deletes a key need not care.
//! [`Store::expire_fields`] walks over it, drops those, and deletes fields. It goes on while more than a tenth of what it
//! sees is one of the two.

use super::{Handle, Removed, Store};
use crate::base::ids::Db;
use crate::data::key::Key;
use crate::data::types::dict::Dict;
use crate::data::types::hash::{Hash, expiring::Expiring};
use crate::data::types::set::Set;
use crate::data::types::value::{Object, Value};

/// Keys looked at between two decisions, about.
const STRETCH: usize = 64;
/// The walk ends when at most one in this many had something to delete.
const ACCEPTED: usize = 10;

/// Names of keys, and how far the walk over them has come.
pub struct Names {
    names: Dict<()>,
    cursor: u64,
}

impl Names {
    /// Bytes it has on the heap.
    pub fn bytes(&self) -> usize {
        self.names.heap_bytes()
    }

    /// As something that is freed in steps.
    pub fn into_object(self) -> Object {
        Object::Set(Set::Dict(Box::new(self.names)))
    }

    /// The next stretch of them.
    fn next(&mut self) -> Vec<Box<[u8]>> {
        let mut found: Vec<Box<[u8]>> = Vec::new();
        loop {
            self.cursor = self.names.scan(self.cursor, |name, ()| found.push(name.into()));
            if self.cursor == 0 || found.len() >= STRETCH {
                return found;
            }
        }
    }
}

impl Store {
    /// Notes that the hash at the key `name` has fields with deadlines.
    #[cold]
    pub fn note_expiring(&mut self, db: Db, name: &[u8]) {
        let hasher = self.hasher;
        let names = self.databases[db.index()]
            .expiring
            .get_or_insert_with(|| Box::new(Names { names: Dict::new(hasher), cursor: 0 }));
        let before = names.bytes();
        names.names.insert(name, ());
        self.used.bookkeeping = self.used.bookkeeping + names.bytes() - before;
    }

    /// Returns how many hashes have fields with deadlines. One that was deleted counts until the walk has come to it.
    pub fn expiring_len(&self, db: Db) -> usize {
        self.databases[db.index()].expiring.as_ref().map_or(0, |names| names.names.len())
    }

    /// Notes that the key `name` has no fields with deadlines any more.
    #[cold]
    pub fn forget_expiring(&mut self, db: Db, name: &[u8]) {
        let Some(names) = &mut self.databases[db.index()].expiring else { return };
        let before = names.bytes();
        names.names.remove(name);
        let after = if names.names.is_empty() { 0 } else { names.bytes() };
        self.used.bookkeeping = self.used.bookkeeping + after - before;
        self.databases[db.index()].expiring.take_if(|_| after == 0);
    }

    /// Deletes fields past their deadline, and looks at about `budget` fields and keys at most. True: there is probably more.
    pub fn expire_fields(&mut self, now: u64, mut budget: usize) -> bool {
        for db in Db::all(self.databases.len()) {
            while let Some(names) = &mut self.databases[db.index()].expiring {
                let (found, mut busy) = (names.next(), 0);
                for name in &found {
                    if budget == 0 {
                        return true;
                    }
                    let work = self.expire_fields_of(db, name, now, budget);
                    busy += usize::from(work > 0);
                    budget = budget.saturating_sub(work.max(1));
                }
                if busy * ACCEPTED <= found.len() {
                    break;
                }
            }
        }
        false
    }

    /// Does so for one key; returns what that took, 0 if there was nothing to do.
    fn expire_fields_of(&mut self, db: Db, name: &[u8], now: u64, budget: usize) -> usize {
        let key = self.hasher.key(name);
        // Time 0: what is past its own deadline is for those to delete who look for keys.
        let found = self.peek(db, &key, 0);
        let earliest = found.and_then(|handle| match self.value(handle) {
            Value::Hash(hash) => hash.expiring().map(Expiring::earliest),
            _ => None,
        });
        let (Some(handle), Some(earliest)) = (found, earliest) else {
            self.forget_expiring(db, name);
            return 1;
        };
        if earliest > now || self.policy.keep_expired {
            return 0;
        }
        self.delete_fields(db, &key, handle, |hash| hash.expire_some(now, budget))
    }

    /// Deletes those of `fields` that are past their deadline, as a command has come upon them; with none named, a stretch of any.
    #[cold]
    pub fn expire_lazily(&mut self, db: Db, key: &Key<'_>, fields: &[&[u8]], now: u64) {
        let Some(handle) = self.peek(db, key, now).filter(|_| !self.policy.keep_expired) else { return };
        self.delete_fields(db, key, handle, |hash| match fields {
            [] => hash.expire_some(now, STRETCH),
            _ => (
                fields.iter().filter(|field| hash.drop_dead(field, now)).map(|field| Box::from(*field)).collect(),
                fields.len(),
            ),
        });
    }

    /// Lets `delete` take fields out of a hash, and reports them as expired. Returns how many it has looked at.
    fn delete_fields(
        &mut self,
        db: Db,
        key: &Key<'_>,
        handle: Handle,
        delete: impl FnOnce(&mut Hash) -> (Vec<Box<[u8]>>, usize),
    ) -> usize {
        let clock = self.header(handle).clock();
        let edited = self.edit(db, key, 0, |hash: &mut Hash| {
            let (fields, seen) = delete(hash);
            let is_changed = !fields.is_empty();
            ((fields, seen, hash.is_empty()), is_changed)
        });
        let Ok(Some((fields, seen, emptied))) = edited else { return 1 };
        // That was no use of it.
        self.header(handle).with_clock(clock).write(self.arena.memory_mut(), handle.0);
        if emptied {
            self.remove(db, key, 0);
        }
        self.stats.expired_fields += fields.len() as u64;
        if self.policy.record_removed && !fields.is_empty() {
            self.removed.push(Removed { db, key: key.bytes.into(), evicted: false, fields, emptied });
        }
        seen.max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::super::Deadline;
    use super::super::model_tests::store;
    use crate::base::ids::Db;
    use crate::contract::settings::EncodingLimits;
    use crate::data::types::EncodingConfig;
    use crate::data::types::hash::Hash;
    use crate::data::types::value::Object;

    #[test]
    fn fields_past_their_deadline_are_deleted_and_reported_with_keys_that_have_no_others() {
        let (mut store, hasher) = store(1);
        let limits = EncodingLimits::default();
        let encoding = EncodingConfig { limits: &limits, hasher };
        store.policy.record_removed = true;
        for (name, fields) in [("all", &["a"][..]), ("some", &["a", "b"]), ("gone", &["a"])] {
            let mut hash = Hash::new();
            fields.iter().for_each(|field| _ = hash.set(field.as_bytes(), b"1", encoding));
            hash.set_deadline(b"a", 50, hasher);
            store.set_object(Db(0), &hasher.key(name.as_bytes()), Object::Hash(hash), Deadline::Clear, 1);
        }
        store.remove(Db(0), &hasher.key(b"gone"), 1);
        let used = store.used_bytes();
        store.expire_fields(49, 1000);
        assert_eq!((store.len(Db(0)), store.take_removed().len()), (2, 0));
        store.policy.keep_expired = true;
        store.expire_fields(50, 1000);
        assert_eq!(store.len(Db(0)), 2);
        store.policy.keep_expired = false;
        store.expire_fields(50, 1000);
        let mut removed = store.take_removed();
        removed.sort_by(|one, other| one.key.cmp(&other.key));
        let told: Vec<_> =
            removed.iter().map(|removed| (&*removed.key, removed.fields.len(), removed.emptied)).collect();
        assert_eq!(told, [(&b"all"[..], 1, true), (b"some", 1, false)]);
        let handle = store.peek(Db(0), &hasher.key(b"some"), 50).unwrap();
        assert_eq!(store.collection::<Hash>(handle).unwrap().expiring().map(|_| ()), None);
        store.expire_fields(50, 1000);
        assert!(store.databases[0].expiring.is_none() && store.used_bytes() < used);
    }
}
