//! Parts of strings: APPEND, STRLEN, GETRANGE (and its old name SUBSTR), SETRANGE.

use super::{announce_new, current, missed, read, write};
use crate::exec::Exec;
use coreslot_base::notify::Class;
use coreslot_base::number::parse_i64;
use coreslot_resp::Error;
use coreslot_storage::store::Deadline;

/// `APPEND key value`
pub fn append(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let key = exec.key(args[1]);
    let tail = args[2];
    let Some(length) = current(exec.stores, exec.db, &key, exec.now)?.map(<[u8]>::len) else {
        // On a missing key, APPEND acts like SET, so a number gets the integer encoding.
        write(exec, &key, tail, Deadline::Clear, "append");
        exec.reply.int(tail.len() as i64);
        return Ok(());
    };
    check_length(exec, length, tail.len())?;
    let (db, now) = (exec.db, exec.now);
    let length = exec.store(key.slot).append(db, &key, tail, now);
    exec.changed(1);
    exec.notify(Class::STRING, "append", &key);
    exec.reply.int(length as i64);
    Ok(())
}

/// `STRLEN key`
pub fn strlen(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let key = exec.key(args[1]);
    let value = read(exec.stores, exec.db, &key, exec.now)?;
    exec.reply.int(value.map_or(0, <[u8]>::len) as i64);
    if value.is_none() {
        missed(exec, &key);
    }
    Ok(())
}

/// `GETRANGE key start end`
pub fn getrange(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let start = parse_i64(args[2]).ok_or_else(|| Error::NotAnInteger)?;
    let end = parse_i64(args[3]).ok_or_else(|| Error::NotAnInteger)?;
    let key = exec.key(args[1]);
    match read(exec.stores, exec.db, &key, exec.now)? {
        Some(value) => exec.reply.bulk(slice(value, start, end)),
        None => {
            exec.reply.bulk(b"");
            missed(exec, &key);
        }
    }
    Ok(())
}

/// Returns the bytes in `start..=end`. Negative indexes count from the end, and out-of-range indexes are clamped.
fn slice(value: &[u8], start: i64, end: i64) -> &[u8] {
    let length = value.len() as i64;
    if start < 0 && end < 0 && start > end {
        return b"";
    }
    let from_front = |index: i64| if index < 0 { (length + index).max(0) } else { index };
    let (start, end) = (from_front(start), from_front(end).min(length - 1));
    if start > end { b"" } else { &value[start as usize..=end as usize] }
}

/// `SETRANGE key offset value`
pub fn setrange(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let offset = parse_i64(args[2]).ok_or_else(|| Error::NotAnInteger)?;
    let offset = usize::try_from(offset).map_err(|_| Error::OffsetOutOfRange)?;
    let part = args[3];
    let key = exec.key(args[1]);
    let length = current(exec.stores, exec.db, &key, exec.now)?.map_or(0, <[u8]>::len);
    if part.is_empty() {
        exec.reply.int(length as i64);
        return Ok(());
    }
    check_length(exec, offset, part.len())?;
    announce_new(exec, &key);
    let (db, now) = (exec.db, exec.now);
    let length = exec.store(key.slot).set_range(db, &key, offset, part, now);
    exec.changed(1);
    exec.notify(Class::STRING, "setrange", &key);
    exec.reply.int(length as i64);
    Ok(())
}

/// Fails if `length + more` exceeds the maximum string length.
fn check_length(exec: &Exec<'_>, length: usize, more: usize) -> Result<(), Error> {
    match (length as u64).checked_add(more as u64) {
        Some(total) if total <= exec.max_string_len() => Ok(()),
        _ => Err(Error::StringTooLong),
    }
}

#[cfg(test)]
mod tests {
    use super::slice;
    use proptest::prelude::*;

    #[test]
    fn extreme_indexes_are_clamped() {
        assert_eq!(slice(b"abc", i64::MIN, i64::MAX), b"abc");
        assert_eq!(slice(b"abc", i64::MAX, i64::MIN), b"");
        assert_eq!(slice(b"abc", i64::MIN, i64::MIN), b"a"); // as in Redis, both are clamped to the first byte
        assert_eq!(slice(b"abc", i64::MAX, i64::MAX), b"");
        assert_eq!(slice(b"", 0, -1), b"");
    }

    proptest! {
        #[test]
        fn slice_never_exceeds_value(value: Vec<u8>, start: i64, end: i64) {
            prop_assert!(slice(&value, start, end).len() <= value.len());
        }

        #[test]
        fn in_bounds_range(value in prop::collection::vec(any::<u8>(), 1..50), at in 0usize..50, more in 0usize..50) {
            let start = at % value.len();
            let end = (start + more).min(value.len() - 1);
            let length = value.len() as i64;
            prop_assert_eq!(slice(&value, start as i64, end as i64), &value[start..=end]);
            prop_assert_eq!(slice(&value, start as i64 - length, end as i64 - length), &value[start..=end]);
        }
    }
}
