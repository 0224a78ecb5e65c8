//! String commands. They run on the core that owns the key's slot.
//!
//! The hot path is [`set::set`] with three arguments and [`get::get`]: one lookup, no allocation.
//! A handler validates its arguments in Redis's order, since a client can see which error comes first.

pub mod condition;
pub mod counter;
pub mod get;
pub mod increx;
pub mod lcs;
pub mod multi;
pub mod range;
pub mod set;

#[cfg(test)]
mod tests;

use crate::exec::{Exec, Handler};
use coreslot_base::ids::Db;
use coreslot_base::notify::Class;
use coreslot_resp::Error;
use coreslot_storage::key::Key;
use coreslot_storage::store::{Deadline, Stores};
use coreslot_storage::types::value::{Kind, Object};

/// The string commands by name.
pub const HANDLERS: &[(&str, Handler)] = &[
    ("append", range::append),
    ("decr", counter::decr),
    ("decrby", counter::decrby),
    ("delex", condition::delex),
    ("delifeq", condition::delifeq),
    ("digest", condition::digest),
    ("get", get::get),
    ("getdel", get::getdel),
    ("getex", get::getex),
    ("getrange", range::getrange),
    ("getset", get::getset),
    ("incr", counter::incr),
    ("incrby", counter::incrby),
    ("incrbyfloat", counter::incrbyfloat),
    ("increx", increx::increx),
    ("lcs", lcs::lcs),
    ("mget", multi::mget),
    ("mset", multi::mset),
    ("msetex", multi::msetex),
    ("msetnx", multi::msetnx),
    ("psetex", set::psetex),
    ("set", set::set),
    ("setex", set::setex),
    ("setnx", set::setnx),
    ("setrange", range::setrange),
    ("strlen", range::strlen),
    ("substr", range::getrange),
];

/// Looks up a string for reading: counts a hit or a miss and updates the key's access clock. On a miss, the caller must
/// call [`missed`].
#[inline]
pub fn read<'s>(stores: &'s mut Stores, db: Db, key: &Key<'_>, now: u64) -> Result<Option<&'s [u8]>, Error> {
    let store = stores.of(key.slot);
    match store.find(db, key, now) {
        Some(entry) => store.string(entry).map(Some).ok_or_else(|| Error::WrongType),
        None => Ok(None),
    }
}

/// Looks up a string for writing. As in Redis, this does not count as a hit or a miss.
#[inline]
pub fn current<'s>(stores: &'s mut Stores, db: Db, key: &Key<'_>, now: u64) -> Result<Option<&'s [u8]>, Error> {
    let store = stores.of(key.slot);
    match store.peek(db, key, now) {
        Some(entry) => store.string(entry).map(Some).ok_or_else(|| Error::WrongType),
        None => Ok(None),
    }
}

/// Emits the `keymiss` event for `key`.
#[inline]
pub fn missed(exec: &mut Exec<'_>, key: &Key<'_>) {
    exec.notify(Class::KEY_MISS, "keymiss", key);
}

/// Returns whether `key` exists, without counting a hit or a miss.
fn exists(exec: &mut Exec<'_>, key: &Key<'_>) -> bool {
    let (db, now) = (exec.db, exec.now);
    exec.store(key.slot).peek(db, key, now).is_some()
}

/// Emits the `new` event if `key` is about to be created. The extra lookup happens only if that event is enabled.
#[inline]
pub fn announce_new(exec: &mut Exec<'_>, key: &Key<'_>) {
    if exec.settings.notify.contains(Class::NEW) && !exists(exec, key) {
        exec.notify(Class::NEW, "new", key);
    }
}

/// Replaces whatever `key` holds with the string `value`.
#[inline]
fn replace(exec: &mut Exec<'_>, key: &Key<'_>, value: &[u8], deadline: Deadline) {
    exec.notify_replacing(key, Kind::String);
    store(exec, key, value, deadline, "set");
}

/// Stores the result of modifying a string, as in INCR. Unlike `replace`, it does not emit the `overwritten` event.
#[inline]
fn write(exec: &mut Exec<'_>, key: &Key<'_>, value: &[u8], deadline: Deadline, event: &'static str) {
    announce_new(exec, key);
    store(exec, key, value, deadline, event);
}

/// Stores `value` at `key`, counts the change and emits `event`.
#[inline(always)]
fn store(exec: &mut Exec<'_>, key: &Key<'_>, value: &[u8], deadline: Deadline, event: &'static str) {
    let (db, now) = (exec.db, exec.now);
    match exec.stores.arguments.buffer_of(value).cloned() {
        Some(long) => exec.stores.of(key.slot).set_object(db, key, Object::String(long), deadline, now),
        _ => exec.store(key.slot).set_string(db, key, value, deadline, now),
    };
    exec.changed(1);
    exec.notify(Class::STRING, event, key);
}

/// Removes `key` and replicates the removal as `command`. Returns whether the key existed.
fn remove(exec: &mut Exec<'_>, key: &Key<'_>, command: &str) -> bool {
    let (db, now) = (exec.db, exec.now);
    let is_removed = exec.store(key.slot).remove(db, key, now);
    if is_removed {
        exec.changed(1);
        exec.notify(Class::GENERIC, "del", key);
        exec.replicate_as(&[command.as_bytes(), key.bytes]);
    }
    is_removed
}
