//! TTL, PTTL, EXPIRETIME and PEXPIRETIME read a key's expiry time. PERSIST removes it.

use super::{peek, read_no_touch};
use crate::exec::Exec;
use crate::expiry_args::{Base, Unit};
use coreslot_base::notify::Class;
use coreslot_resp::Error;

/// `TTL key`
pub fn ttl(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    reply_expiry(exec, args, Unit::Seconds, Base::Now)
}

/// `PTTL key`
pub fn pttl(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    reply_expiry(exec, args, Unit::Milliseconds, Base::Now)
}

/// `EXPIRETIME key`
pub fn expiretime(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    reply_expiry(exec, args, Unit::Seconds, Base::Epoch)
}

/// `PEXPIRETIME key`
pub fn pexpiretime(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    reply_expiry(exec, args, Unit::Milliseconds, Base::Epoch)
}

/// `PERSIST key`
pub fn persist(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let key = exec.key(args[1]);
    let (db, now) = (exec.db, exec.now);
    let volatile = peek(exec, &key).is_some_and(|handle| exec.store(key.slot).deadline(handle).is_some());
    exec.reply.int(i64::from(volatile));
    if volatile {
        exec.store(key.slot).set_deadline(db, &key, None, now);
        exec.notify(Class::GENERIC, "persist", &key);
        exec.changed(1);
    }
    Ok(())
}

/// Replies with a key's TTL or expiry time. Results in seconds are rounded to the nearest second.
fn reply_expiry(exec: &mut Exec<'_>, args: &[&[u8]], unit: Unit, base: Base) -> Result<(), Error> {
    const NO_KEY: i64 = -2;
    const NO_TTL: i64 = -1;
    let key = exec.key(args[1]);
    let now = exec.unix_ms();
    let answer = match read_no_touch(exec, &key).map(|handle| exec.store(key.slot).deadline(handle)) {
        None => NO_KEY,
        Some(None) => NO_TTL,
        Some(Some(deadline)) => {
            let milliseconds = match base {
                Base::Now => deadline.saturating_sub(now),
                Base::Epoch => deadline,
            };
            match unit {
                // Add before casting, because the sum may exceed `i64::MAX`.
                Unit::Seconds => ((milliseconds + 500) / 1000) as i64,
                Unit::Milliseconds => milliseconds as i64,
            }
        }
    };
    exec.reply.int(answer);
    Ok(())
}
