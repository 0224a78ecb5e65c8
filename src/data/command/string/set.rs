//! SET and its older variants SETNX, SETEX and PSETEX.

use super::condition::Condition;
use super::get::reply_value;
use super::{exists, replace};
use crate::exec::Exec;
use crate::expiry_args::{Base, Expiry, Unit, deadline};
use coreslot_base::notify::Class;
use coreslot_resp::Error;
use coreslot_storage::key::Key;
use coreslot_storage::store::Deadline;

/// `SET key value [NX | XX | IFEQ value | IFNE value | IFDEQ digest | IFDNE digest] [GET]
/// [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]`
pub fn set(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    if args.len() > 3 {
        return set_with_options(exec, args);
    }
    let key = exec.key(args[1]);
    replace(exec, &key, args[2], Deadline::Clear);
    exec.reply.ok();
    Ok(())
}

/// `SETNX key value`
pub fn setnx(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let key = exec.key(args[1]);
    let absent = !exists(exec, &key);
    if absent {
        replace(exec, &key, args[2], Deadline::Clear);
    }
    exec.reply.int(i64::from(absent));
    Ok(())
}

/// `SETEX key seconds value`
pub fn setex(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    set_with_ttl(exec, args, Unit::Seconds, "setex")
}

/// `PSETEX key milliseconds value`
pub fn psetex(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    set_with_ttl(exec, args, Unit::Milliseconds, "psetex")
}

fn set_with_ttl(exec: &mut Exec<'_>, args: &[&[u8]], unit: Unit, command: &'static str) -> Result<(), Error> {
    let deadline = deadline(args[2], unit, Base::Now, exec.unix_ms(), command)?;
    let key = exec.key(args[1]);
    write_with_expiry(exec, &key, args[3], deadline);
    exec.reply.ok();
    Ok(())
}

#[cold]
fn set_with_options(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let options = Options::parse(&args[3..])?;
    let expires_at = match options.expiry {
        Expiry::At(number, unit, base) => Some(deadline(number, unit, base, exec.unix_ms(), "set")?),
        _ => None,
    };
    let key = exec.key(args[1]);
    if options.get {
        reply_value(exec, &key)?;
    }
    if !options.condition.holds(exec, &key)? {
        if !options.get {
            exec.reply.null();
        }
        return Ok(());
    }
    match expires_at {
        Some(expires_at) => write_with_expiry(exec, &key, args[2], expires_at),
        None => {
            let deadline = if options.expiry == Expiry::Keep { Deadline::Keep } else { Deadline::Clear };
            replace(exec, &key, args[2], deadline);
            if options.condition.is_on_value() {
                let keep: &[&[u8]] = if options.expiry == Expiry::Keep { &[b"KEEPTTL"] } else { &[] };
                exec.replicate_as(&[&[b"SET", key.bytes, args[2]], keep].concat());
            } else if options.get {
                replicate_without_get(exec, args);
            }
        }
    }
    if !options.get {
        exec.reply.ok();
    }
    Ok(())
}

/// Sets `key` with an absolute expiry time. If `expires_at` is in the past, the key expires on its next lookup. Replicates the
/// absolute time, so that replication lag does not extend the TTL.
pub(super) fn write_with_expiry(exec: &mut Exec<'_>, key: &Key<'_>, value: &[u8], expires_at: u64) {
    replace(exec, key, value, Deadline::At(expires_at));
    exec.notify(Class::GENERIC, "expire", key);
    let mut digits = itoa::Buffer::new();
    exec.replicate_as(&[b"SET", key.bytes, value, b"PXAT", digits.format(expires_at).as_bytes()]);
}

/// Replicates SET without its GET option, because a replica does not need the old value.
fn replicate_without_get(exec: &mut Exec<'_>, args: &[&[u8]]) {
    let (command, options) = args.split_at(3);
    let kept = options.iter().filter(|option| !option.eq_ignore_ascii_case(b"GET"));
    let rewritten: Vec<&[u8]> = command.iter().chain(kept).copied().collect();
    exec.replicate_as(&rewritten);
}

/// The options of SET.
struct Options<'a> {
    condition: Condition<'a>,
    get: bool,
    expiry: Expiry<'a>,
}

impl<'a> Options<'a> {
    fn parse(mut options: &[&'a [u8]]) -> Result<Self, Error> {
        let mut parsed = Options { condition: Condition::default(), get: false, expiry: Expiry::default() };
        while let Some(option) = options.first() {
            let consumed = if option.eq_ignore_ascii_case(b"GET") {
                parsed.get = true;
                1
            } else {
                match parsed.condition.read(options)? {
                    0 => parsed.expiry.read(options)?,
                    consumed => consumed,
                }
            };
            options = &options[consumed..];
        }
        if parsed.expiry == Expiry::Persist {
            return Err(Error::Syntax);
        }
        Ok(parsed)
    }
}
