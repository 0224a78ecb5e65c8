//! Single bits: SETBIT, GETBIT.

use super::{mask, parse_offset};
use crate::exec::Exec;
use crate::string::{announce_new, current, missed, read};
use coreslot_base::notify::Class;
use coreslot_base::number::parse_i64;
use coreslot_resp::Error;

/// `SETBIT key offset value`
pub fn setbit(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let offset = parse_offset(exec, args[2], None)?;
    let on = match parse_i64(args[3]) {
        Some(0) => false,
        Some(1) => true,
        _ => return Err(Error::new("ERR bit is not an integer or out of range")),
    };
    let key = exec.key(args[1]);
    let (byte, mask) = ((offset >> 3) as usize, mask(offset));
    let old = current(exec.stores, exec.db, &key, exec.now)?.and_then(|value| value.get(byte).copied());
    let was_on = old.is_some_and(|old| old & mask != 0);
    if old.is_none() || was_on != on {
        announce_new(exec, &key);
        let (db, now) = (exec.db, exec.now);
        let new = old.unwrap_or(0) & !mask | if on { mask } else { 0 };
        exec.store(key.slot).set_range(db, &key, byte, &[new], now);
        exec.changed(1);
        exec.notify(Class::STRING, "setbit", &key);
    }
    exec.reply.int(i64::from(was_on));
    Ok(())
}

/// `GETBIT key offset`
pub fn getbit(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let offset = parse_offset(exec, args[2], None)?;
    let key = exec.key(args[1]);
    let value = read(exec.stores, exec.db, &key, exec.now)?;
    let byte = value.and_then(|value| value.get((offset >> 3) as usize));
    exec.reply.int(i64::from(byte.is_some_and(|byte| byte & mask(offset) != 0)));
    if value.is_none() {
        missed(exec, &key);
    }
    Ok(())
}
