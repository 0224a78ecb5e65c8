//! Commands on keys of any type, such as EXISTS, EXPIRE and RENAME.
//!
//! Handlers run on the core that owns the key's slot. Multi-key commands look up each key's store by slot, because on a
//! standalone node the keys may belong to different cores.

pub mod copy;
pub mod delete;
pub mod dump;
pub mod expire;
pub mod object;
pub mod rename;
pub mod ttl;

use crate::exec::{Exec, Handler};
use coreslot_base::ids::Db;
use coreslot_base::notify::Class;
use coreslot_base::number::parse_i64;
use coreslot_resp::Error;
use coreslot_storage::key::Key;
use coreslot_storage::store::Handle;

/// The handlers by lower-case name. Subcommands are named `container|subcommand`.
pub const HANDLERS: &[(&str, Handler)] = &[
    ("copy", copy::copy),
    ("del", delete::del),
    ("dump", dump::dump),
    ("exists", delete::exists),
    ("expire", expire::expire),
    ("expireat", expire::expireat),
    ("expiretime", ttl::expiretime),
    ("move", rename::move_key),
    ("object|encoding", object::encoding),
    ("object|freq", object::freq),
    ("object|help", object::help),
    ("object|idletime", object::idletime),
    ("object|refcount", object::refcount),
    ("persist", ttl::persist),
    ("pexpire", expire::pexpire),
    ("pexpireat", expire::pexpireat),
    ("pexpiretime", ttl::pexpiretime),
    ("pttl", ttl::pttl),
    ("rename", rename::rename),
    ("renamenx", rename::renamenx),
    ("restore", dump::restore),
    ("restore-asking", dump::restore),
    ("touch", delete::touch),
    ("ttl", ttl::ttl),
    ("type", object::type_name),
    ("unlink", delete::unlink),
];

/// Looks up `key` for reading, and emits `keymiss` if it is missing.
fn read(exec: &mut Exec<'_>, key: &Key<'_>) -> Option<Handle> {
    let found = exec.find(key);
    if found.is_none() {
        exec.notify(Class::KEY_MISS, "keymiss", key);
    }
    found
}

/// Looks up `key` without updating its access clock. Counts a hit or a miss, and emits `keymiss` if it is missing.
fn read_no_touch(exec: &mut Exec<'_>, key: &Key<'_>) -> Option<Handle> {
    let found = inspect(exec, key);
    if found.is_none() {
        exec.notify(Class::KEY_MISS, "keymiss", key);
    }
    found
}

/// Like [`read_no_touch`], but does not emit `keymiss`.
fn inspect(exec: &mut Exec<'_>, key: &Key<'_>) -> Option<Handle> {
    let found = peek(exec, key);
    let stats = &mut exec.store(key.slot).stats;
    match found {
        Some(_) => stats.hits += 1,
        None => stats.misses += 1,
    }
    found
}

/// Looks up `key` for writing, without counting a hit or a miss.
fn peek(exec: &mut Exec<'_>, key: &Key<'_>) -> Option<Handle> {
    let (db, now) = (exec.db, exec.now);
    exec.store(key.slot).peek(db, key, now)
}

/// Like [`Exec::notify`], but for a key in `db` instead of the selected database.
fn notify_in(exec: &mut Exec<'_>, db: Db, class: Class, event: &'static str, key: &Key<'_>) {
    let selected = std::mem::replace(&mut exec.db, db);
    exec.notify(class, event, key);
    exec.db = selected;
}

/// Parses and range-checks the destination database of MOVE or COPY.
fn database(text: &[u8], databases: usize) -> Result<Db, Error> {
    Db::named(database_index(text)?, databases).ok_or_else(|| Error::NoSuchDatabase)
}

/// Parses a database index without checking that the database exists.
pub fn database_index(text: &[u8]) -> Result<i64, Error> {
    let index = parse_i64(text).ok_or_else(|| Error::NotAnInteger)?;
    if i32::try_from(index).is_err() {
        return Err(Error::new("ERR value is out of range, value must between -2147483648 and 2147483647"));
    }
    Ok(index)
}

#[cfg(test)]
mod tests;
