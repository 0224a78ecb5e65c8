//! EXPIRE, PEXPIRE, EXPIREAT and PEXPIREAT: set a key's expiry time.
//!
//! They are replicated as PEXPIREAT, or as DEL if the time has passed, so that the result does not depend on a replica's clock.

use crate::exec::Exec;
use crate::expiry_args::{Base, Unit};
use coreslot_base::bytes::to_lower;
use coreslot_base::notify::Class;
use coreslot_base::number::parse_i64;
use coreslot_resp::Error;
use coreslot_storage::key::Key;
use smallvec::SmallVec;

/// `EXPIRE key seconds [NX|XX|GT|LT]`
pub fn expire(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    run(exec, args, Unit::Seconds, Base::Now, "expire")
}

/// `PEXPIRE key milliseconds [NX|XX|GT|LT]`
pub fn pexpire(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    run(exec, args, Unit::Milliseconds, Base::Now, "pexpire")
}

/// `EXPIREAT key unix-seconds [NX|XX|GT|LT]`
pub fn expireat(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    run(exec, args, Unit::Seconds, Base::Epoch, "expireat")
}

/// `PEXPIREAT key unix-milliseconds [NX|XX|GT|LT]`
pub fn pexpireat(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    run(exec, args, Unit::Milliseconds, Base::Epoch, "pexpireat")
}

fn run(exec: &mut Exec<'_>, args: &[&[u8]], unit: Unit, base: Base, name: &'static str) -> Result<(), Error> {
    let condition = Condition::parse(&args[3..])?;
    let number = parse_i64(args[2]).ok_or_else(|| Error::NotAnInteger)?;
    let deadline = deadline(number, unit, base, exec.unix_ms()).ok_or_else(|| Error::InvalidExpire(name.into()))?;
    let key = exec.key(args[1]);

    let (db, now) = (exec.db, exec.now);
    let store = exec.store(key.slot);
    let allowed = store.peek(db, &key, now).is_some_and(|handle| condition.allows(deadline, store.deadline(handle)));
    exec.reply.int(i64::from(allowed));
    if !allowed {
        return Ok(());
    }
    // A TTL of zero or less deletes the key at any time, so also when the command is replayed.
    let time = if base == Base::Now && number <= 0 { 0 } else { deadline.max(0) as u64 };
    if exec.expires_at_once(time) {
        remove(exec, &key);
    } else {
        set(exec, &key, deadline.max(1) as u64, &args[3..]);
    }
    exec.changed(1);
    Ok(())
}

fn set(exec: &mut Exec<'_>, key: &Key<'_>, deadline: u64, options: &[&[u8]]) {
    let (db, now) = (exec.db, exec.now);
    exec.store(key.slot).set_deadline(db, key, Some(deadline), now);
    exec.notify(Class::GENERIC, "expire", key);
    if exec.effects.logged {
        let mut digits = itoa::Buffer::new();
        let mut command =
            SmallVec::<[&[u8]; 5]>::from_slice(&[b"PEXPIREAT", key.bytes, digits.format(deadline).as_bytes()]);
        command.extend_from_slice(options);
        exec.replicate_as(&command);
    }
}

fn remove(exec: &mut Exec<'_>, key: &Key<'_>) {
    let (db, now) = (exec.db, exec.now);
    exec.store(key.slot).remove(db, key, now);
    exec.notify(Class::GENERIC, "del", key);
    exec.replicate_as(&[if exec.settings.lazyfree_expire { b"UNLINK" } else { b"DEL" }, key.bytes]);
}

/// Converts `number` to Unix milliseconds, which may be in the past or negative. Returns `None` on overflow.
fn deadline(number: i64, unit: Unit, base: Base, now: u64) -> Option<i64> {
    let scaled = match unit {
        Unit::Seconds => number.checked_mul(1000)?,
        Unit::Milliseconds => number,
    };
    match base {
        Base::Now => scaled.checked_add(now as i64),
        Base::Epoch => Some(scaled),
    }
}

/// The condition for setting an expiry time: `NX`, or any of `XX`, `GT`, `LT`.
#[derive(Default)]
struct Condition {
    absent: bool,
    present: bool,
    later: bool,
    sooner: bool,
}

impl Condition {
    fn parse(options: &[&[u8]]) -> Result<Condition, Error> {
        let mut condition = Condition::default();
        for option in options {
            match to_lower(option).as_slice() {
                b"nx" => condition.absent = true,
                b"xx" => condition.present = true,
                b"gt" => condition.later = true,
                b"lt" => condition.sooner = true,
                _ => return Err(Error::new(format!("ERR Unsupported option {}", String::from_utf8_lossy(option)))),
            }
        }
        if condition.absent && (condition.present || condition.later || condition.sooner) {
            return Err(Error::new("ERR NX and XX, GT or LT options at the same time are not compatible"));
        }
        if condition.later && condition.sooner {
            return Err(Error::new("ERR GT and LT options at the same time are not compatible"));
        }
        Ok(condition)
    }

    /// Returns whether the condition holds. A key without a TTL is treated as having an infinite TTL: LT holds, GT does not.
    fn allows(&self, deadline: i64, current: Option<u64>) -> bool {
        match current.map(|current| current as i64) {
            None => !self.present && !self.later,
            Some(current) => {
                !self.absent && (!self.later || deadline > current) && (!self.sooner || deadline < current)
            }
        }
    }
}
