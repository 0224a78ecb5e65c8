//! LSET, LINSERT, LREM, LTRIM.

use super::read::range;
use super::{Done, edit, limits};
use crate::collection::remove_emptied;
use crate::exec::Exec;
use coreslot_base::notify::Class;
use coreslot_base::number::parse_i64;
use coreslot_resp::Error;
use coreslot_storage::types::list::End;
use coreslot_storage::types::value::Object;

/// `LSET key index element`
pub fn lset(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let key = exec.key(args[1]);
    let limits = limits(exec, &key);
    let index = parse_i64(args[2]).ok_or_else(|| Error::NotAnInteger);
    let set = edit(exec, &key, |list, _| {
        let set = index.map(|index| list.set(index, args[3], &limits));
        let changed = matches!(set, Ok(true));
        (set, changed)
    })?;
    if !set.ok_or_else(|| Error::NoSuchKey)?? {
        return Err(Error::IndexOutOfRange);
    }
    exec.changed(1);
    exec.notify(Class::LIST, "lset", &key);
    exec.reply.ok();
    Ok(())
}

/// `LINSERT key BEFORE|AFTER pivot element`
pub fn linsert(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let offset = match args[2] {
        arg if arg.eq_ignore_ascii_case(b"after") => 1,
        arg if arg.eq_ignore_ascii_case(b"before") => 0,
        _ => return Err(Error::Syntax),
    };
    let key = exec.key(args[1]);
    let limits = limits(exec, &key);
    let length = edit(exec, &key, |list, _| {
        let Some(pivot) = list.find(args[3]) else { return (-1, false) };
        list.insert(pivot + offset, args[4], &limits);
        (list.len() as i64, true)
    })?
    .unwrap_or(0);
    if length > 0 {
        exec.changed(1);
        exec.notify(Class::LIST, "linsert", &key);
    }
    exec.reply.int(length);
    Ok(())
}

/// `LREM key count element`. A negative `count` removes from the tail, and 0 removes all matches.
pub fn lrem(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let count = parse_i64(args[2]).ok_or_else(|| Error::NotAnInteger)?;
    let key = exec.key(args[1]);
    let from = if count < 0 { End::Tail } else { End::Head };
    let limit = if count == 0 { usize::MAX } else { count.unsigned_abs() as usize };
    let (removed, remaining) = edit(exec, &key, |list, _| {
        let removed = list.delete_equal(from, args[3], limit);
        ((removed, list.len()), removed > 0)
    })?
    .unwrap_or_default();
    if removed > 0 {
        exec.changed(removed as u64);
        exec.notify(Class::LIST, "lrem", &key);
        if remaining == 0 {
            remove_emptied(exec, &key);
        }
    }
    exec.reply.int(removed as i64);
    Ok(())
}

/// `LTRIM key start stop`
pub fn ltrim(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let start = parse_i64(args[2]).ok_or_else(|| Error::NotAnInteger)?;
    let stop = parse_i64(args[3]).ok_or_else(|| Error::NotAnInteger)?;
    let key = exec.key(args[1]);
    let trimmed = edit(exec, &key, |list, _| {
        let length = list.len();
        let (first, count) = range(start, stop, length);
        let removed_nodes = [list.delete(first + count, length), list.delete(0, first)];
        ((length - count, count, removed_nodes), true)
    })?;
    if let Some((deleted, remaining, removed_nodes)) = trimmed {
        removed_nodes.into_iter().for_each(|list| exec.store(key.slot).free_later(Object::List(list)));
        exec.changed(deleted as u64);
        exec.notify(Class::LIST, "ltrim", &key);
        if remaining == 0 {
            remove_emptied(exec, &key);
        }
    }
    exec.reply.ok();
    Ok(())
}
