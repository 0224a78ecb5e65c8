//! Counters: INCR, INCRBY, DECR, DECRBY and INCRBYFLOAT.

use super::{current, write};
use crate::exec::Exec;
use coreslot_base::notify::Class;
use coreslot_base::number::{LongDouble, parse_i64};
use coreslot_resp::Error;
use coreslot_storage::store::Deadline;

/// `INCR key`
pub fn incr(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    add(exec, args[1], 1)
}

/// `DECR key`
pub fn decr(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    add(exec, args[1], -1)
}

/// `INCRBY key increment`
pub fn incrby(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    add(exec, args[1], parse_i64(args[2]).ok_or_else(|| Error::NotAnInteger)?)
}

/// `DECRBY key decrement`
pub fn decrby(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let decrement = parse_i64(args[2]).ok_or_else(|| Error::NotAnInteger)?;
    add(exec, args[1], decrement.checked_neg().ok_or_else(|| Error::new("ERR decrement would overflow"))?)
}

fn add(exec: &mut Exec<'_>, key: &[u8], increment: i64) -> Result<(), Error> {
    let key = exec.key(key);
    let (db, now, mut digits) = (exec.db, exec.now, itoa::Buffer::new());
    let store = exec.store(key.slot);
    let Some(entry) = store.peek(db, &key, now) else {
        write(exec, &key, digits.format(increment).as_bytes(), Deadline::Keep, "incrby");
        exec.reply.int(increment);
        return Ok(());
    };
    let value = parse_i64(store.string(entry).ok_or_else(|| Error::WrongType)?).ok_or_else(|| Error::NotAnInteger)?;
    let value = value.checked_add(increment).ok_or_else(|| Error::Overflow)?;
    store.replace_string(db, &key, entry, digits.format(value).as_bytes(), now);
    exec.changed(1);
    exec.notify(Class::STRING, "incrby", &key);
    exec.reply.int(value);
    Ok(())
}

/// `INCRBYFLOAT key increment`
pub fn incrbyfloat(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let key = exec.key(args[1]);
    let value = match current(exec.stores, exec.db, &key, exec.now)? {
        Some(text) => LongDouble::parse(text).ok_or_else(|| Error::NotAFloat)?,
        None => LongDouble::ZERO,
    };
    let increment = LongDouble::parse(args[2]).ok_or_else(|| Error::NotAFloat)?;
    let sum = value.checked_add(increment);
    let text = sum.ok_or_else(|| Error::new("ERR increment would produce NaN or Infinity"))?.write();
    write(exec, &key, &text, Deadline::Keep, "incrbyfloat");
    // Replicate the result, so that floating-point differences cannot make a replica diverge.
    exec.replicate_as(&[b"SET", args[1], &text, b"KEEPTTL"]);
    exec.reply.bulk(&text);
    Ok(())
}
