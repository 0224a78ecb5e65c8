//! XLEN, XRANGE and XREVRANGE.

use super::{Done, args};
use crate::collection;
use crate::exec::Exec;
use coreslot_base::number::parse_i64;
use coreslot_resp::Error;
use coreslot_storage::types::stream::Stream;

/// `XLEN key`
pub fn xlen(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let key = exec.key(args[1]);
    let found = collection::read::<Stream>(exec.stores, exec.db, &key, exec.now)?;
    let length = found.map(Stream::len);
    exec.reply.int(length.unwrap_or_default() as i64);
    if length.is_none() {
        collection::missed(exec, &key);
    }
    Ok(())
}

/// `XRANGE key start end [COUNT count]`
pub fn xrange(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    range(exec, args, false)
}

/// `XREVRANGE key end start [COUNT count]`
pub fn xrevrange(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    range(exec, args, true)
}

fn range(exec: &mut Exec<'_>, args: &[&[u8]], reverse: bool) -> Done {
    let (from, to) = if reverse { (args[3], args[2]) } else { (args[2], args[3]) };
    let bounds = (args::start(from)?, args::end(to)?);
    let mut count = None;
    for option in args[4..].chunks(2) {
        match option {
            [name, number] if name.eq_ignore_ascii_case(b"count") => {
                count = Some(parse_i64(number).ok_or_else(|| Error::NotAnInteger)?.max(0) as usize);
            }
            _ => return Err(Error::Syntax),
        }
    }
    let key = exec.key(args[1]);
    match collection::read::<Stream>(exec.stores, exec.db, &key, exec.now)? {
        None => {
            exec.reply.array(0);
            collection::missed(exec, &key);
        }
        Some(_) if count == Some(0) => exec.reply.null_array(),
        Some(stream) => super::write_array(&mut exec.reply, stream, bounds, count.unwrap_or(0), reverse),
    }
    Ok(())
}
