//! LMOVE and RPOPLPUSH: move an element between two lists, or within one list.

use super::{Done, edit, exists, finish_pop, parse_end, push};
use crate::exec::Exec;
use coreslot_base::notify::Class;
use coreslot_resp::Error;
use coreslot_storage::key::Key;
use coreslot_storage::types::list::End;

/// The end to pop from and the end to push to.
#[derive(Clone, Copy)]
pub(super) struct Ends {
    pub from: End,
    pub to: End,
}

impl Ends {
    /// Tail to head, as in RPOPLPUSH.
    pub const RPOPLPUSH: Ends = Ends { from: End::Tail, to: End::Head };

    /// `LEFT|RIGHT LEFT|RIGHT`
    pub fn parse(from: &[u8], to: &[u8]) -> Result<Ends, Error> {
        Ok(Ends { from: parse_end(from)?, to: parse_end(to)? })
    }
}

/// `LMOVE source destination LEFT|RIGHT LEFT|RIGHT`
pub fn lmove(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let ends = Ends::parse(args[3], args[4])?;
    transfer_or_null(exec, args, ends)
}

/// `RPOPLPUSH source destination`
pub fn rpoplpush(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    transfer_or_null(exec, args, Ends::RPOPLPUSH)
}

fn transfer_or_null(exec: &mut Exec<'_>, args: &[&[u8]], ends: Ends) -> Done {
    if !transfer(exec, &exec.key(args[1]), &exec.key(args[2]), ends)? {
        exec.reply.null();
    }
    Ok(())
}

/// Moves an element from `source` to `target` and replies with it. Returns false if `source` is missing.
pub(super) fn transfer(exec: &mut Exec<'_>, source: &Key<'_>, target: &Key<'_>, ends: Ends) -> Result<bool, Error> {
    if !exists(exec, source)? {
        return Ok(false);
    }
    exists(exec, target)?;
    let taken = edit(exec, source, |list, _| ((list.pop(ends.from, |element| element.to_vec()), list.len()), true))?;
    let Some((Some(element), mut remaining)) = taken else { return Ok(false) };
    let length = push(exec, target, ends.to, &[&element])?;
    if source.bytes == target.bytes {
        remaining = length;
    }
    exec.notify(Class::LIST, if ends.to == End::Head { "lpush" } else { "rpush" }, target);
    exec.reply.bulk(&element);
    finish_pop(exec, source, ends.from, remaining);
    exec.changed(1);
    Ok(true)
}
