//! GET, and the commands that read a string and change or remove it: GETSET, GETDEL, GETEX.

use super::{missed, remove, replace};
use crate::exec::Exec;
use crate::expiry_args::{Base, Expiry, deadline};
use coreslot_base::notify::Class;
use coreslot_base::simulation::Threshold;
use coreslot_resp::{Error, Reply};
use coreslot_storage::key::Key;
use coreslot_storage::store::{Deadline, Handle, Store};

/// `GET key`
pub fn get(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    reply_value(exec, &exec.key(args[1]))
}

/// Replies with a key's string, or with null.
#[inline(always)]
pub(super) fn reply_value(exec: &mut Exec<'_>, key: &Key<'_>) -> Result<(), Error> {
    reply_value_if(exec, key, || Ok(())).map(drop)
}

/// Like [`reply_value`], but if the string exists, first calls `check` and returns its result.
#[inline(always)]
fn reply_value_if<T>(
    exec: &mut Exec<'_>,
    key: &Key<'_>,
    check: impl FnOnce() -> Result<T, Error>,
) -> Result<Option<T>, Error> {
    let store = exec.stores.of(key.slot);
    let Some(entry) = store.find(exec.db, key, exec.now) else {
        exec.reply.null();
        missed(exec, key);
        return Ok(None);
    };
    let Some(value) = store.string(entry) else { return Err(Error::WrongType) };
    let checked = check()?;
    write_string(&mut exec.reply, store, entry, value);
    Ok(Some(checked))
}

/// Writes `value`, which is the string of `entry`. A long one is not copied.
#[inline(always)]
pub(super) fn write_string(reply: &mut Reply<'_>, store: &Store, entry: Handle, value: &[u8]) {
    if value.len() >= Threshold::AttachedFrom.get()
        && let Some(shared) = store.share_string(entry)
    {
        reply.shared_bulk(shared);
    } else {
        reply.bulk(value);
    }
}

/// `GETSET key value`
pub fn getset(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let key = exec.key(args[1]);
    reply_value(exec, &key)?;
    replace(exec, &key, args[2], Deadline::Clear);
    exec.replicate_as(&[b"SET", args[1], args[2]]);
    Ok(())
}

/// `GETDEL key`
pub fn getdel(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let key = exec.key(args[1]);
    reply_value(exec, &key)?;
    let command = if exec.settings.lazyfree_user_del { "UNLINK" } else { "DEL" };
    remove(exec, &key, command);
    Ok(())
}

/// `GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]`
pub fn getex(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let expiry = getex_options(&args[2..])?;
    let (key, time) = (exec.key(args[1]), exec.unix_ms());
    let expires_at = || match expiry {
        Expiry::At(number, unit, base) => Ok(Some((deadline(number, unit, base, time, "getex")?, base))),
        _ => Ok(None),
    };
    let Some(expires_at) = reply_value_if(exec, &key, expires_at)? else { return Ok(()) };
    match expires_at {
        Some((expires_at, Base::Epoch)) if exec.expires_at_once(expires_at) => {
            remove(exec, &key, if exec.settings.lazyfree_expire { "UNLINK" } else { "DEL" });
        }
        Some((expires_at, _)) => set_expiry(exec, &key, expires_at),
        None if expiry == Expiry::Persist => persist(exec, &key),
        None => {}
    }
    Ok(())
}

fn getex_options<'a>(mut options: &[&'a [u8]]) -> Result<Expiry<'a>, Error> {
    let mut expiry = Expiry::default();
    while !options.is_empty() {
        options = &options[expiry.read(options)?..];
    }
    match expiry {
        Expiry::Keep => Err(Error::Syntax),
        expiry => Ok(expiry),
    }
}

fn set_expiry(exec: &mut Exec<'_>, key: &Key<'_>, expires_at: u64) {
    let (db, now) = (exec.db, exec.now);
    exec.store(key.slot).set_deadline(db, key, Some(expires_at), now);
    exec.changed(1);
    exec.notify(Class::GENERIC, "expire", key);
    let mut digits = itoa::Buffer::new();
    exec.replicate_as(&[b"PEXPIREAT", key.bytes, digits.format(expires_at).as_bytes()]);
}

fn persist(exec: &mut Exec<'_>, key: &Key<'_>) {
    let (db, now) = (exec.db, exec.now);
    let store = exec.store(key.slot);
    if store.peek(db, key, now).is_none_or(|entry| store.deadline(entry).is_none()) {
        return;
    }
    store.set_deadline(db, key, None, now);
    exec.changed(1);
    exec.notify(Class::GENERIC, "persist", key);
    exec.replicate_as(&[b"PERSIST", key.bytes]);
}
