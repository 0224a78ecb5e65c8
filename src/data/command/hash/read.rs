//! Reading hashes: HGET, HMGET, HGETALL, HKEYS, HVALS, HLEN, HSTRLEN and HEXISTS.

use super::expiry::expire_lazily;
use crate::collection::{missed, read, write_entry};
use crate::exec::Exec;
use coreslot_resp::{Error, Reply};
use coreslot_storage::types::hash::Hash;
use coreslot_storage::types::listpack::Entry;

/// `HGET key field`
pub fn hget(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (key, now) = (exec.key(args[1]), exec.field_clock());
    match read::<Hash>(exec.stores, exec.db, &key, now)? {
        Some(hash) => match hash.at(now).get(args[2]) {
            Some(value) => write_entry(&mut exec.reply, value),
            None => {
                exec.reply.null();
                if hash.has_dead(now) {
                    expire_lazily(exec, &key, &args[2..]);
                }
            }
        },
        None => {
            exec.reply.null();
            missed(exec, &key);
        }
    }
    Ok(())
}

/// `HMGET key field [field ...]`
pub fn hmget(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let key = exec.key(args[1]);
    let now = exec.field_clock();
    let hash = read::<Hash>(exec.stores, exec.db, &key, now)?;
    let is_missing = hash.is_none();
    let (has_expired, hash) = (hash.is_some_and(|hash| hash.has_dead(now)), hash.map(|hash| hash.at(now)));
    exec.reply.array(args.len() - 2);
    for field in &args[2..] {
        write_or_null(&mut exec.reply, hash.and_then(|hash| hash.get(field)));
    }
    if is_missing {
        missed(exec, &key);
    } else if has_expired {
        expire_lazily(exec, &key, &args[2..]);
    }
    Ok(())
}

/// `HGETALL key`
pub fn hgetall(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let key = exec.key(args[1]);
    let now = exec.field_clock();
    match read::<Hash>(exec.stores, exec.db, &key, now)? {
        Some(hash) => {
            let hash = hash.at(now);
            exec.reply.map(hash.len());
            hash.iter().for_each(|(field, value)| {
                write_entry(&mut exec.reply, field);
                write_entry(&mut exec.reply, value);
            });
        }
        None => {
            exec.reply.map(0);
            missed(exec, &key);
        }
    }
    Ok(())
}

/// `HKEYS key`
pub fn hkeys(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    reply_fields_or_values(exec, args[1], |(field, _)| field)
}

/// `HVALS key`
pub fn hvals(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    reply_fields_or_values(exec, args[1], |(_, value)| value)
}

fn reply_fields_or_values(
    exec: &mut Exec<'_>,
    key: &[u8],
    choose: for<'h> fn((Entry<'h>, Entry<'h>)) -> Entry<'h>,
) -> Result<(), Error> {
    let key = exec.key(key);
    let now = exec.field_clock();
    match read::<Hash>(exec.stores, exec.db, &key, now)? {
        Some(hash) => {
            let hash = hash.at(now);
            exec.reply.array(hash.len());
            hash.iter().for_each(|pair| write_entry(&mut exec.reply, choose(pair)));
        }
        None => {
            exec.reply.array(0);
            missed(exec, &key);
        }
    }
    Ok(())
}

/// `HLEN key`
pub fn hlen(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    // As in Redis and Valkey, the count includes expired fields that are not yet deleted.
    reply_number(exec, args, Hash::len)
}

/// `HSTRLEN key field`
pub fn hstrlen(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let now = exec.field_clock();
    reply_number(exec, args, |hash| hash.at(now).get(args[2]).map_or(0, Entry::text_len))
}

/// `HEXISTS key field`
pub fn hexists(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let now = exec.field_clock();
    reply_number(exec, args, |hash| usize::from(hash.at(now).contains(args[2])))
}

/// Replies with `number(hash)`, or 0 if the key is missing.
fn reply_number(exec: &mut Exec<'_>, args: &[&[u8]], number: impl FnOnce(&Hash) -> usize) -> Result<(), Error> {
    let key = exec.key(args[1]);
    let now = exec.field_clock();
    let hash = read::<Hash>(exec.stores, exec.db, &key, now)?;
    let is_missing = hash.is_none();
    let has_expired = args.len() > 2 && hash.is_some_and(|hash| hash.has_dead(now));
    exec.reply.int(hash.map_or(0, number) as i64);
    if is_missing {
        missed(exec, &key);
    } else if has_expired {
        expire_lazily(exec, &key, &args[2..]);
    }
    Ok(())
}

fn write_or_null(reply: &mut Reply<'_>, entry: Option<Entry<'_>>) {
    match entry {
        Some(entry) => write_entry(reply, entry),
        None => reply.null(),
    }
}
