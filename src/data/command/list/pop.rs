//! LPOP, RPOP, LMPOP.

use super::read::{not_negative, write};
use super::{Done, edit, exists, finish_pop, parse_end, pop_name};
use crate::exec::Exec;
use coreslot_base::number::parse_i64;
use coreslot_resp::Error;
use coreslot_storage::key::Key;
use coreslot_storage::types::list::End;
use coreslot_storage::types::value::Object;

/// `LPOP key [count]`
pub fn lpop(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    pop(exec, args, End::Head, "lpop")
}

/// `RPOP key [count]`
pub fn rpop(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    pop(exec, args, End::Tail, "rpop")
}

fn pop(exec: &mut Exec<'_>, args: &[&[u8]], end: End, name: &'static str) -> Done {
    let count = match args {
        [_, _] => None,
        [_, _, count] => Some(not_negative(count, "ERR value is out of range, must be positive")?),
        _ => return Err(Error::Arity(name.into())),
    };
    let key = exec.key(args[1]);
    match count {
        None if take_one(exec, &key, end)? => {}
        None => exec.reply.null(),
        Some(0) if exists(exec, &key)? => exec.reply.array(0),
        Some(count) if take_some(exec, &key, end, count)?.is_some() => {}
        Some(_) => exec.reply.null_array(),
    }
    Ok(())
}

/// Pops one element and writes it to the reply. Returns false if the key is missing.
pub(super) fn take_one(exec: &mut Exec<'_>, key: &Key<'_>, end: End) -> Result<bool, Error> {
    let remaining = edit(exec, key, |list, reply| {
        list.pop(end, |element| write(reply, element));
        (list.len(), true)
    })?;
    if let Some(remaining) = remaining {
        finish_pop(exec, key, end, remaining);
        exec.changed(1);
    }
    Ok(remaining.is_some())
}

/// Pops up to `count` elements and writes them as an array. Returns the number popped, or `None` if the key is missing.
pub(super) fn take_some(exec: &mut Exec<'_>, key: &Key<'_>, end: End, count: u64) -> Result<Option<usize>, Error> {
    let taken = edit(exec, key, |list, reply| {
        let length = list.len();
        let count = length.min(usize::try_from(count).unwrap_or(usize::MAX));
        reply.array(count);
        let removed_nodes = match end {
            End::Head => {
                list.each(end, 0..count, |element| write(reply, element));
                list.delete(0, count)
            }
            End::Tail => {
                list.each(end, 0..count, |element| write(reply, element));
                list.delete(length - count, count)
            }
        };
        ((count, list.len(), removed_nodes), true)
    })?;
    let Some((taken, remaining, removed_nodes)) = taken else { return Ok(None) };
    exec.store(key.slot).free_later(Object::List(removed_nodes));
    finish_pop(exec, key, end, remaining);
    exec.changed(taken as u64);
    Ok(Some(taken))
}

/// The parsed arguments of LMPOP and BLMPOP.
pub(super) struct MultiPop<'a> {
    pub keys: &'a [&'a [u8]],
    pub end: End,
    pub count: u64,
}

impl<'a> MultiPop<'a> {
    /// `numkeys key [key ...] LEFT|RIGHT [COUNT count]`
    pub fn parse(args: &'a [&'a [u8]]) -> Result<MultiPop<'a>, Error> {
        let at_least_one = |text: &[u8], error| match parse_i64(text) {
            Some(number @ 1..) => Ok(number as u64),
            _ => Err(Error::new(error)),
        };
        let number = at_least_one(args[0], "ERR numkeys should be greater than 0")?;
        let keys =
            usize::try_from(number).ok().and_then(|number| args.get(1..1 + number)).ok_or_else(|| Error::Syntax)?;
        let (direction, mut options) = args[1 + keys.len()..].split_first().ok_or_else(|| Error::Syntax)?;
        let end = parse_end(direction)?;
        let mut count = None;
        while let [option, value, rest @ ..] = options
            && count.is_none()
            && option.eq_ignore_ascii_case(b"count")
        {
            count = Some(at_least_one(value, "ERR count should be greater than 0")?);
            options = rest;
        }
        if options.is_empty() { Ok(MultiPop { keys, end, count: count.unwrap_or(1) }) } else { Err(Error::Syntax) }
    }

    /// Pops from `key`, and replies with the key and the elements. Returns false if the key is missing.
    pub fn take(&self, exec: &mut Exec<'_>, key: &Key<'_>) -> Result<bool, Error> {
        let start = exec.reply.position();
        exec.reply.array(2);
        exec.reply.bulk(key.bytes);
        let Some(taken) = take_some(exec, key, self.end, self.count)? else {
            exec.reply.truncate(start);
            return Ok(false);
        };
        exec.replicate_as(&[pop_name(self.end), key.bytes, itoa::Buffer::new().format(taken).as_bytes()]);
        Ok(true)
    }
}

/// `LMPOP numkeys key [key ...] LEFT|RIGHT [COUNT count]`
pub fn lmpop(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let request = MultiPop::parse(&args[1..])?;
    for bytes in request.keys {
        let key = exec.key(bytes);
        if request.take(exec, &key)? {
            return Ok(());
        }
    }
    exec.reply.null_array();
    Ok(())
}
