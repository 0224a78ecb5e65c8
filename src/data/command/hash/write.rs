//! Writing hashes: HSET, HSETNX, HMSET, HDEL, HINCRBY and HINCRBYFLOAT.

use super::expiry::{imply_expiry, report_expired};
use crate::collection::{edit_or_create, remove_emptied};
use crate::exec::Exec;
use coreslot_base::number::{LongDouble, parse_i64};
use coreslot_resp::Error;
use coreslot_storage::types::hash::Hash;
use smallvec::SmallVec;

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

/// Sets the field-value pairs of HSET or HMSET. Returns how many fields were new.
fn set_all(exec: &mut Exec<'_>, args: &[&[u8]], name: &'static str) -> Result<i64, Error> {
    if args.len() % 2 == 1 {
        return Err(Error::Arity(name.into()));
    }
    let (key, encoding) = (exec.key(args[1]), exec.encoding());
    let (pairs, now) = (args[2..].as_chunks::<2>().0, exec.field_clock());
    let mut expired = Vec::new();
    let created = edit_or_create(exec, &key, |hash: &mut Hash| {
        let mut created = 0;
        for pair in pairs {
            if hash.drop_dead(pair[0], now) {
                expired.push(pair[0]);
            }
            created += i64::from(hash.set(pair[0], pair[1], encoding));
        }
        (created, true)
    })?;
    report_expired(exec, &key, &expired);
    exec.notify_fields("hset", &key, pairs.iter().map(|[field, _]| field));
    exec.changed(pairs.len() as u64);
    Ok(created)
}

/// `HSETNX key field value`
pub fn hsetnx(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (key, encoding, now) = (exec.key(args[1]), exec.encoding(), exec.field_clock());
    let mut was_expired = false;
    let is_new = edit_or_create(exec, &key, |hash: &mut Hash| {
        was_expired = hash.drop_dead(args[2], now);
        let is_new = !hash.contains(args[2]);
        if is_new {
            hash.set(args[2], args[3], encoding);
        }
        (is_new, is_new)
    })?;
    if was_expired {
        report_expired(exec, &key, &args[2..3]);
        // Replicate as HSET, because the expired field still exists on replicas, where HSETNX would do nothing.
        exec.replicate_as(&[b"HSET", args[1], args[2], args[3]]);
    }
    if is_new {
        exec.notify_fields("hset", &key, &args[2..3]);
        exec.changed(1);
    }
    exec.reply.int(i64::from(is_new));
    Ok(())
}

/// `HDEL key field [field ...]`
pub fn hdel(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let removed = delete_fields(exec, args[1], &args[2..], |_, _| {})?;
    exec.reply.int(removed as i64);
    Ok(())
}

/// Deletes `fields`, calling `inspect` just before each deletion. Returns the number of fields that existed and had not expired.
pub(super) fn delete_fields(
    exec: &mut Exec<'_>,
    key: &[u8],
    fields: &[&[u8]],
    mut inspect: impl FnMut(&Hash, &[u8]),
) -> Result<usize, Error> {
    let (key, db, now) = (exec.key(key), exec.db, exec.field_clock());
    let (mut removed, mut expired) = (SmallVec::<[&[u8]; 8]>::new(), Vec::new());
    let is_empty = exec.store(key.slot).edit(db, &key, now, |hash: &mut Hash| {
        for field in fields {
            if hash.drop_dead(field, now) {
                expired.push(*field);
            }
            inspect(hash, field);
            if hash.remove(field) {
                removed.push(*field);
            }
        }
        (hash.is_empty(), removed.len() + expired.len() > 0)
    })?;
    if !removed.is_empty() {
        exec.notify_fields("hdel", &key, &removed);
    }
    if !expired.is_empty() {
        imply_expiry(exec, &key, &expired);
    }
    exec.changed((removed.len() + expired.len()) as u64);
    if is_empty == Some(true) {
        remove_emptied(exec, &key);
    }
    Ok(removed.len())
}

/// `HINCRBY key field increment`
pub fn hincrby(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let increment = parse_i64(args[3]).ok_or_else(|| Error::NotAnInteger)?;
    let (key, encoding, now) = (exec.key(args[1]), exec.encoding(), exec.field_clock());
    let mut was_expired = false;
    let sum = edit_or_create(exec, &key, |hash: &mut Hash| {
        was_expired = hash.drop_dead(args[2], now);
        let old = match hash.get(args[2]) {
            Some(value) => value.as_int().ok_or_else(|| Error::new("ERR hash value is not an integer")),
            None => Ok(0),
        };
        let sum = old.and_then(|old| old.checked_add(increment).ok_or_else(|| Error::Overflow));
        if let Ok(sum) = sum {
            hash.set_keeping(args[2], itoa::Buffer::new().format(sum).as_bytes(), encoding);
        }
        let changed = sum.is_ok();
        (sum, changed)
    })??;
    if was_expired {
        report_expired(exec, &key, &args[2..3]);
        // Replicate as HSET, because replicas still have the expired field: HINCRBY would add to its old value and keep its TTL.
        exec.replicate_as(&[b"HSET", args[1], args[2], itoa::Buffer::new().format(sum).as_bytes()]);
    }
    exec.notify_fields("hincrby", &key, &args[2..3]);
    exec.changed(1);
    exec.reply.int(sum);
    Ok(())
}

/// `HINCRBYFLOAT key field increment`
pub fn hincrbyfloat(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let increment = LongDouble::parse(args[3]).ok_or_else(|| Error::NotAFloat)?;
    if matches!(increment, LongDouble::Infinite { .. }) {
        return Err(Error::new("ERR value is NaN or Infinity"));
    }
    let (key, encoding, now) = (exec.key(args[1]), exec.encoding(), exec.field_clock());
    let (mut has_ttl, mut was_expired) = (false, false);
    let text = edit_or_create(exec, &key, |hash: &mut Hash| {
        was_expired = hash.drop_dead(args[2], now);
        has_ttl = hash.deadline(args[2]).is_some();
        let sum = sum_with(hash, args[2], increment);
        if let Ok(text) = &sum {
            hash.set_keeping(args[2], text, encoding);
        }
        let changed = sum.is_ok();
        (sum, changed)
    })??;
    if was_expired {
        report_expired(exec, &key, &args[2..3]);
    }
    exec.notify_fields("hincrbyfloat", &key, &args[2..3]);
    exec.changed(1);
    // Replicate the result, so that floating-point differences cannot make a replica diverge.
    match has_ttl {
        true => exec.replicate_as(&[b"HSETEX", args[1], b"KEEPTTL", b"FIELDS", b"1", args[2], &text]),
        false => exec.replicate_as(&[b"HSET", args[1], args[2], &text]),
    }
    exec.reply.bulk(&text);
    Ok(())
}

/// Returns the sum of a field's value and `increment`, as a string.
fn sum_with(hash: &Hash, field: &[u8], increment: LongDouble) -> Result<Vec<u8>, Error> {
    let old = match hash.get(field) {
        Some(value) => LongDouble::parse(value.text(&mut itoa::Buffer::new()))
            .ok_or_else(|| Error::new("ERR hash value is not a float"))?,
        None => LongDouble::ZERO,
    };
    let sum = old.checked_add(increment);
    Ok(sum.ok_or_else(|| Error::new("ERR increment would produce NaN or Infinity"))?.write().to_vec())
}
