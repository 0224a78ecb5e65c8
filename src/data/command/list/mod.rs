//! The list commands. They run on the core that owns the key's slot.
//!
//! Handlers validate their arguments in the same order as Redis, so that a command with several errors gets the same reply.

mod blocking;
mod modify;
mod pop;
mod push;
mod read;
mod transfer;

#[cfg(test)]
mod tests;

use super::collection::{edit_or_create, remove_emptied};
use crate::exec::{Exec, Handler};
use coreslot_base::notify::Class;
use coreslot_resp::{Error, Reply};
use coreslot_storage::key::Key;
use coreslot_storage::types::list::{End, Limits, List};

/// The list commands by name.
pub const HANDLERS: &[(&str, Handler)] = &[
    ("blmove", blocking::blmove),
    ("blmpop", blocking::blmpop),
    ("blpop", blocking::blpop),
    ("brpop", blocking::brpop),
    ("brpoplpush", blocking::brpoplpush),
    ("lindex", read::lindex),
    ("linsert", modify::linsert),
    ("llen", read::llen),
    ("lmove", transfer::lmove),
    ("lmpop", pop::lmpop),
    ("lpop", pop::lpop),
    ("lpos", read::lpos),
    ("lpush", push::lpush),
    ("lpushx", push::lpushx),
    ("lrange", read::lrange),
    ("lrem", modify::lrem),
    ("lset", modify::lset),
    ("ltrim", modify::ltrim),
    ("rpop", pop::rpop),
    ("rpoplpush", transfer::rpoplpush),
    ("rpush", push::rpush),
    ("rpushx", push::rpushx),
];

type Done = Result<(), Error>;

/// Returns whether `key` holds a list, without counting a keyspace hit or miss.
fn exists(exec: &mut Exec<'_>, key: &Key<'_>) -> Result<bool, Error> {
    let (db, now) = (exec.db, exec.now);
    let store = exec.store(key.slot);
    let Some(handle) = store.peek(db, key, now) else { return Ok(false) };
    store.collection::<List>(handle)?;
    Ok(true)
}

/// Applies `change` to the list at `key`, or returns `None` if the key is missing. `change` may write a reply, and
/// returns its result and whether it modified the list.
fn edit<R>(
    exec: &mut Exec<'_>,
    key: &Key<'_>,
    change: impl FnOnce(&mut List, &mut Reply<'_>) -> (R, bool),
) -> Result<Option<R>, Error> {
    let (db, now, reply) = (exec.db, exec.now, &mut exec.reply);
    Ok(exec.stores.of(key.slot).edit(db, key, now, |list| change(list, reply))?)
}

/// Returns the configured limits for list nodes.
pub fn limits(exec: &mut Exec<'_>, key: &Key<'_>) -> Limits {
    let encodings = &exec.settings.encodings;
    let (fill, depth) = (encodings.list_size, encodings.list_compress_depth);
    Limits { fill, large: exec.store(key.slot).policy.large_element, depth }
}

/// Pushes elements onto the list at `key`, creating it if needed. Returns the new length.
fn push(exec: &mut Exec<'_>, key: &Key<'_>, end: End, elements: &[&[u8]]) -> Result<usize, Error> {
    let limits = limits(exec, key);
    let length = edit_or_create(exec, key, |list: &mut List| {
        elements.iter().for_each(|element| list.push(end, element, &limits));
        (list.len(), true)
    })?;
    exec.signal_ready(key);
    Ok(length)
}

/// Emits the pop event for `key`, and deletes the key if the list is now empty.
fn finish_pop(exec: &mut Exec<'_>, key: &Key<'_>, end: End, remaining: usize) {
    exec.notify(Class::LIST, if end == End::Head { "lpop" } else { "rpop" }, key);
    if remaining == 0 {
        remove_emptied(exec, key);
    }
}

/// Parses `LEFT` or `RIGHT`.
fn parse_end(arg: &[u8]) -> Result<End, Error> {
    if arg.eq_ignore_ascii_case(b"left") {
        Ok(End::Head)
    } else if arg.eq_ignore_ascii_case(b"right") {
        Ok(End::Tail)
    } else {
        Err(Error::Syntax)
    }
}

/// Returns the name of the command that replicates a pop from `end`.
fn pop_name(end: End) -> &'static [u8] {
    if end == End::Head { b"LPOP" } else { b"RPOP" }
}
