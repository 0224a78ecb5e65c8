//! Writing hashes: HSET, HSETNX, HMSET, HDEL, HINCRBY and HINCRBYFLOAT.

use crate::base::notify::Class;
use crate::base::number::{LongDouble, parse_i64};
use crate::data::command::collection::{edit_or_create, remove_emptied};
use crate::data::exec::Exec;
use crate::data::types::hash::Hash;
use crate::resp::Error;

/// `HSET key field value [field value ...]`
pub fn hset(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let created = set_all(exec, args, "hset")?;
    exec.reply.int(created);
    Ok(())
}

/// `HMSET key field value [field value ...]`
pub fn hmset(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    set_all(exec, args, "hmset")?;
    exec.reply.ok();
    Ok(())
}

/// Returns how many fields were new.
fn set_all(exec: &mut Exec<'_>, args: &[&[u8]], name: &'static str) -> Result<i64, Error> {
    if args.len() % 2 == 1 {
        return Err(Error::Arity(name.into()));
    }
    let (key, encoding) = (exec.key(args[1]), exec.encoding());
    let (pairs, now) = (args[2..].chunks_exact(2), exec.now);
    let created = edit_or_create(exec, &key, |hash: &mut Hash| {
        let mut set = |pair: &[&[u8]]| hash.drop_dead(pair[0], now) | hash.set(pair[0], pair[1], encoding);
        let created = pairs.map(|pair| i64::from(set(pair))).sum();
        (created, true)
    })?;
    exec.notify(Class::HASH, "hset", &key);
    exec.changed((args.len() as u64 - 2) / 2);
    Ok(created)
}

/// `HSETNX key field value`
pub fn hsetnx(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (key, encoding, now) = (exec.key(args[1]), exec.encoding(), exec.now);
    let mut was_dead = false;
    let is_new = edit_or_create(exec, &key, |hash: &mut Hash| {
        was_dead = hash.drop_dead(args[2], now);
        let is_new = !hash.contains(args[2]);
        if is_new {
            hash.set(args[2], args[3], encoding);
        }
        (is_new, is_new)
    })?;
    if was_dead {
        // For a replica the field is still there.
        exec.replicate_as(&[b"HSET", args[1], args[2], args[3]]);
    }
    if is_new {
        exec.notify(Class::HASH, "hset", &key);
        exec.changed(1);
    }
    exec.reply.int(i64::from(is_new));
    Ok(())
}

/// `HDEL key field [field ...]`
pub fn hdel(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let key = exec.key(args[1]);
    let (db, now) = (exec.db, exec.now);
    let removed = exec.store(key.slot).edit(db, &key, now, |hash: &mut Hash| {
        let had_deadlines = hash.expiring().is_some();
        let dead = args[2..].iter().filter(|field| hash.drop_dead(field, now)).count() as u64;
        let removed = args[2..].iter().filter(|field| hash.remove(field)).count() as u64;
        ((removed, dead, hash.is_empty(), had_deadlines && hash.expiring().is_none()), removed + dead > 0)
    })?;
    let (removed, dead, is_empty, has_lost_deadlines) = removed.unwrap_or_default();
    if has_lost_deadlines {
        exec.store(key.slot).forget_expiring(db, key.bytes);
    }
    if removed > 0 {
        exec.notify(Class::HASH, "hdel", &key);
    }
    exec.changed(removed + dead);
    if is_empty {
        remove_emptied(exec, &key);
    }
    exec.reply.int(removed as i64);
    Ok(())
}

/// `HINCRBY key field increment`
pub fn hincrby(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let increment = parse_i64(args[3]).ok_or(Error::NotAnInteger)?;
    let (key, encoding, now) = (exec.key(args[1]), exec.encoding(), exec.now);
    let mut was_dead = false;
    let sum = edit_or_create(exec, &key, |hash: &mut Hash| {
        was_dead = hash.drop_dead(args[2], now);
        let old = match hash.get(args[2]) {
            Some(value) => value.as_int().ok_or_else(|| Error::new("ERR hash value is not an integer")),
            None => Ok(0),
        };
        let sum = old.and_then(|old| old.checked_add(increment).ok_or(Error::Overflow));
        if let Ok(sum) = sum {
            hash.set_keeping(args[2], itoa::Buffer::new().format(sum).as_bytes(), encoding);
        }
        let changed = sum.is_ok();
        (sum, changed)
    })??;
    if was_dead {
        // For a replica the field is still there, with its old value and deadline.
        exec.replicate_as(&[b"HSET", args[1], args[2], itoa::Buffer::new().format(sum).as_bytes()]);
    }
    exec.notify(Class::HASH, "hincrby", &key);
    exec.changed(1);
    exec.reply.int(sum);
    Ok(())
}

/// `HINCRBYFLOAT key field increment`
pub fn hincrbyfloat(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let increment = LongDouble::parse(args[3]).ok_or(Error::NotAFloat)?;
    if matches!(increment, LongDouble::Infinite { .. }) {
        return Err(Error::new("ERR value is NaN or Infinity"));
    }
    let (key, encoding, now) = (exec.key(args[1]), exec.encoding(), exec.now);
    let mut keeps = false;
    let text = edit_or_create(exec, &key, |hash: &mut Hash| {
        hash.drop_dead(args[2], now);
        keeps = hash.deadline(args[2]).is_some();
        let sum = sum_with(hash, args[2], increment);
        if let Ok(text) = &sum {
            hash.set_keeping(args[2], text, encoding);
        }
        let changed = sum.is_ok();
        (sum, changed)
    })??;
    exec.notify(Class::HASH, "hincrbyfloat", &key);
    exec.changed(1);
    // By its result, so that no difference in arithmetic can part a replica from us.
    match keeps {
        true => exec.replicate_as(&[b"HSETEX", args[1], b"KEEPTTL", b"FIELDS", b"1", args[2], &text]),
        false => exec.replicate_as(&[b"HSET", args[1], args[2], &text]),
    }
    exec.reply.bulk(&text);
    Ok(())
}

/// The text of a field's value and `increment` together.
fn sum_with(hash: &Hash, field: &[u8], increment: LongDouble) -> Result<Vec<u8>, Error> {
    let old = match hash.get(field) {
        Some(value) => LongDouble::parse(value.text(&mut itoa::Buffer::new()))
            .ok_or_else(|| Error::new("ERR hash value is not a float"))?,
        None => LongDouble::ZERO,
    };
    let sum = old.checked_add(increment);
    Ok(sum.ok_or_else(|| Error::new("ERR increment would produce NaN or Infinity"))?.write().to_vec())
}
