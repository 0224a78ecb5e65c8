//! The blocking list commands: BLPOP, BRPOP, BLMPOP, BLMOVE and BRPOPLPUSH.
//!
//! As in Redis 7.2, a woken command runs again as a whole, and examines its keys in argument order. It stays blocked if the key
//! that woke it holds another type.

use super::pop::{MultiPop, take_one};
use super::transfer::{Ends, transfer};
use super::{Done, exists, pop_name};
use crate::collection::is_spurious_wakeup;
use crate::exec::{Block, Exec, TimeoutReply};
use crate::timeout;
use coreslot_resp::Error;
use coreslot_storage::key::Key;
use coreslot_storage::types::list::{End, List};

/// `BLPOP key [key ...] timeout`
pub fn blpop(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    pop(exec, args, End::Head)
}

/// `BRPOP key [key ...] timeout`
pub fn brpop(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    pop(exec, args, End::Tail)
}

fn pop(exec: &mut Exec<'_>, args: &[&[u8]], end: End) -> Done {
    let keys = &args[1..args.len() - 1];
    let deadline = timeout::in_seconds(args[args.len() - 1], exec.now)?;
    match first_list(exec, keys)? {
        Some(key) => {
            exec.reply.array(2);
            exec.reply.bulk(key.bytes);
            take_one(exec, &key, end)?;
            exec.replicate_as(&[pop_name(end), key.bytes]);
        }
        None if exec.may_block => exec.block(Block::on(keys, deadline, TimeoutReply::NullArray)),
        None => exec.reply.null_array(),
    }
    Ok(())
}

/// `BLMPOP timeout numkeys key [key ...] LEFT|RIGHT [COUNT count]`
pub fn blmpop(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let request = MultiPop::parse(&args[2..])?;
    let deadline = timeout::in_seconds(args[1], exec.now)?;
    match first_list(exec, request.keys)? {
        Some(key) => drop(request.take(exec, &key)?),
        None if exec.may_block => exec.block(Block::on(request.keys, deadline, TimeoutReply::NullArray)),
        None => exec.reply.null_array(),
    }
    Ok(())
}

/// Returns the first key that holds a list.
fn first_list<'k>(exec: &mut Exec<'_>, keys: &[&'k [u8]]) -> Result<Option<Key<'k>>, Error> {
    if is_spurious_wakeup::<List>(exec) {
        return Ok(None);
    }
    for bytes in keys {
        let key = exec.key(bytes);
        if exists(exec, &key)? {
            return Ok(Some(key));
        }
    }
    Ok(None)
}

/// `BLMOVE source destination LEFT|RIGHT LEFT|RIGHT timeout`
pub fn blmove(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let ends = Ends::parse(args[3], args[4])?;
    wait_and_transfer(exec, args, ends, &[b"LMOVE", args[1], args[2], args[3], args[4]])
}

/// `BRPOPLPUSH source destination timeout`
pub fn brpoplpush(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    wait_and_transfer(exec, args, Ends::RPOPLPUSH, &[b"RPOPLPUSH", args[1], args[2]])
}

fn wait_and_transfer(exec: &mut Exec<'_>, args: &[&[u8]], ends: Ends, replicated: &[&[u8]]) -> Done {
    let deadline = timeout::in_seconds(args[args.len() - 1], exec.now)?;
    let (source, target) = (exec.key(args[1]), exec.key(args[2]));
    if !is_spurious_wakeup::<List>(exec) && exists(exec, &source)? {
        transfer(exec, &source, &target, ends)?;
        exec.replicate_as(replicated);
    } else if exec.may_block {
        exec.block(Block::on(&args[1..2], deadline, TimeoutReply::NullArray));
    } else {
        exec.reply.null();
    }
    Ok(())
}
