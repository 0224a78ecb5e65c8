//! Multi-key string commands: MGET, MSET, MSETNX and MSETEX.

use super::condition::Condition;
use super::set::write_with_expiry;
use super::{exists, missed, replace};
use crate::exec::Exec;
use crate::expiry_args::{Expiry, deadline};
use crate::key_batch::{BATCH, prefetch_keys};
use coreslot_base::number::parse_i64;
use coreslot_resp::Error;
use coreslot_storage::key::Key;
use coreslot_storage::store::Deadline;

/// `MGET key [key ...]`
pub fn mget(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    exec.reply.array(args.len() - 1);
    // A split command runs key by key.
    if let [_, key] = args {
        get_one(exec, &exec.key(key));
    } else {
        get_many(exec, &args[1..]);
    }
    Ok(())
}

#[inline(never)]
fn get_many(exec: &mut Exec<'_>, keys: &[&[u8]]) {
    for batch in keys.chunks(BATCH) {
        prefetch_keys(exec, batch.iter().copied()).iter().for_each(|key| get_one(exec, key));
    }
}

#[inline(always)]
fn get_one(exec: &mut Exec<'_>, key: &Key<'_>) {
    let store = exec.stores.of(key.slot);
    match store.find(exec.db, key, exec.now) {
        // A key of another type yields null instead of an error.
        Some(entry) => match store.string(entry) {
            Some(value) => super::get::write_string(&mut exec.reply, store, entry, value),
            None => exec.reply.null(),
        },
        None => {
            exec.reply.null();
            missed(exec, key);
        }
    }
}

/// `MSET key value [key value ...]`
pub fn mset(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let pairs = pairs(args, "mset")?;
    write_all(exec, pairs);
    exec.reply.ok();
    Ok(())
}

/// `MSETNX key value [key value ...]`: sets all keys, or none if any of them exists.
pub fn msetnx(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let pairs = pairs(args, "msetnx")?;
    let mut absent = true;
    for pair in pairs {
        let key = exec.key(pair[0]);
        if exists(exec, &key) {
            absent = false;
            break;
        }
    }
    if absent {
        write_all(exec, pairs);
    }
    exec.reply.int(i64::from(absent));
    Ok(())
}

/// `MSETEX count key value [key value ...] [NX | XX] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]`: sets all keys or none.
pub fn msetex(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let count = parse_i64(args[1]).and_then(|count| usize::try_from(count).ok());
    let count = count.filter(|count| (1..=i32::MAX as usize / 2).contains(count));
    let count = count.ok_or_else(|| Error::new("ERR invalid numkeys value or out of range"))?;
    let (pair_args, options) = args[2..].split_at_checked(count * 2).ok_or_else(|| Error::Syntax)?;
    let (condition, expiry) = msetex_options(options)?;
    let expires_at = match expiry {
        Expiry::At(number, unit, base) => Some(deadline(number, unit, base, exec.unix_ms(), "msetex")?),
        _ => None,
    };
    let (pairs, _) = pair_args.as_chunks();
    for [name, _] in pairs {
        let key = exec.key(name);
        if !condition.holds(exec, &key)? {
            exec.reply.int(0);
            return Ok(());
        }
    }
    match (expires_at, expiry) {
        (Some(expires_at), _) => {
            pairs.iter().for_each(|[name, value]| write_with_expiry(exec, &exec.key(name), value, expires_at))
        }
        (None, Expiry::Keep) => {
            for [name, value] in pairs {
                replace(exec, &exec.key(name), value, Deadline::Keep);
                exec.replicate_as(&[b"SET", name, value, b"KEEPTTL"]);
            }
        }
        _ => {
            write_all(exec, pairs);
            exec.replicate_as(&[&[&b"MSET"[..]], pair_args].concat());
        }
    }
    exec.reply.int(1);
    Ok(())
}

fn msetex_options<'a>(mut options: &[&'a [u8]]) -> Result<(Condition<'a>, Expiry<'a>), Error> {
    let (mut condition, mut expiry) = (Condition::default(), Expiry::default());
    while !options.is_empty() {
        let consumed = match condition.read(options)? {
            0 => expiry.read(options)?,
            consumed => consumed,
        };
        options = &options[consumed..];
    }
    if condition.is_on_value() || expiry == Expiry::Persist {
        return Err(Error::Syntax);
    }
    Ok((condition, expiry))
}

fn pairs<'a, 'b>(args: &'a [&'b [u8]], command: &'static str) -> Result<&'a [[&'b [u8]; 2]], Error> {
    match args[1..].as_chunks() {
        (pairs, []) => Ok(pairs),
        _ => Err(Error::Arity(command.into())),
    }
}

fn write_all(exec: &mut Exec<'_>, pairs: &[[&[u8]; 2]]) {
    if let [[key, value]] = pairs {
        replace(exec, &exec.key(key), value, Deadline::Clear);
        return;
    }
    for batch in pairs.chunks(BATCH) {
        let keys = prefetch_keys(exec, batch.iter().map(|pair| pair[0]));
        for (key, [_, value]) in keys.iter().zip(batch) {
            replace(exec, key, value, Deadline::Clear);
        }
    }
}
