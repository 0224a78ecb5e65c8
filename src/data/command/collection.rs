//! Helpers for the collection commands: lookup, modification and keyspace events.

use crate::exec::Exec;
use coreslot_base::hash::HashMap;
use coreslot_base::ids::Db;
use coreslot_base::notify::Class;
use coreslot_resp::{Error, Reply};
use coreslot_slot::Slot;
use coreslot_storage::key::Key;
use coreslot_storage::store::{Collection, Deadline, Handle, Store, Stores};
use coreslot_storage::types::listpack::Entry;

/// The most inputs of a set operation for which repetitions are not worth a search.
const FEW_INPUTS: usize = 16;

/// Looks up a collection for reading: counts a hit or a miss and updates the key's access clock. On a miss, the caller
/// must call [`missed`].
pub fn read<'s, C: Collection>(
    stores: &'s mut Stores,
    db: Db,
    key: &Key<'_>,
    now: u64,
) -> Result<Option<&'s C>, Error> {
    let store = stores.of(key.slot);
    match store.find(db, key, now) {
        Some(handle) => Ok(Some(store.collection(handle)?)),
        None => Ok(None),
    }
}

/// Reads the values of entries with `read`. In a long list, a repeated entry yields the same value, because each view of a small
/// collection takes memory, and the set operations skip an input that they have seen at the same address.
pub(crate) fn read_each<'s, T: Copy>(
    stores: &'s Stores,
    entries: &[Option<(Slot, Handle)>],
    read: impl Fn(&'s Store, Handle) -> Option<T>,
) -> impl Iterator<Item = Option<T>> {
    let mut seen = (entries.len() > FEW_INPUTS).then(HashMap::default);
    entries.iter().map(move |entry| {
        let (slot, handle) = (*entry)?;
        let store = stores.see(slot);
        match &mut seen {
            Some(seen) => *seen.entry(store.key_of(handle)).or_insert_with(|| read(store, handle)),
            None => read(store, handle),
        }
    })
}

/// Returns whether a blocked command is being retried for a key that holds no `C`. Redis would not wake the command, so it must
/// block again without examining its keys.
pub(crate) fn is_spurious_wakeup<C: Collection>(exec: &mut Exec<'_>) -> bool {
    let Some(bytes) = exec.woken else { return false };
    let key = exec.key(bytes);
    let store = exec.stores.of(key.slot);
    store.peek(exec.db, &key, exec.now).is_none_or(|handle| store.collection::<C>(handle).is_err())
}

/// Emits the `keymiss` event for `key`.
pub fn missed(exec: &mut Exec<'_>, key: &Key<'_>) {
    exec.notify(Class::KEY_MISS, "keymiss", key);
}

/// Applies `edit` to the collection at `key`, or to a new one if the key is missing. `edit` returns its result and
/// whether it changed anything. A new collection is stored only if it was changed.
pub fn edit_or_create<C: Collection + Default, R>(
    exec: &mut Exec<'_>,
    key: &Key<'_>,
    edit: impl FnOnce(&mut C) -> (R, bool),
) -> Result<R, Error> {
    let (db, now) = (exec.db, exec.now);
    let store = exec.store(key.slot);
    let mut edit = Some(edit);
    if let Some(result) = store.edit(db, key, now, |collection| edit.take().expect("called once")(collection))? {
        return Ok(result);
    }
    let mut collection = C::default();
    let (result, keep) = edit.take().expect("not called for a missing key")(&mut collection);
    if keep {
        store.set_object(db, key, collection.into_object(), Deadline::Clear, now);
        exec.notify(Class::NEW, "new", key);
    }
    Ok(result)
}

/// Deletes `key`, whose collection has become empty.
pub fn remove_emptied(exec: &mut Exec<'_>, key: &Key<'_>) {
    let (db, now) = (exec.db, exec.now);
    exec.store(key.slot).remove(db, key, now);
    exec.notify(Class::GENERIC, "del", key);
}

/// Writes an entry as a bulk string.
#[inline]
pub fn write_entry(reply: &mut Reply<'_>, entry: Entry<'_>) {
    reply.bulk(entry.text(&mut itoa::Buffer::new()));
}
