//! INCREX: a counter with bounds and a TTL, for rate limiting.

use super::{current, write};
use crate::exec::Exec;
use crate::expiry_args::{Expiry, deadline};
use coreslot_base::bytes::to_lower;
use coreslot_base::notify::Class;
use coreslot_base::number::{LongDouble, parse_i64};
use coreslot_resp::{Error, Proto, Reply};
use coreslot_storage::key::Key;
use coreslot_storage::store::Deadline;

/// The numeric type of a counter: integer or floating point.
trait Number: Copy {
    const ZERO: Self;
    const MIN_VALUE: Self;
    const MAX_VALUE: Self;
    const EVENT: &'static str;

    fn parse(text: &[u8]) -> Result<Self, Error>;
    /// Returns the sum, or `None` on overflow.
    fn plus(self, other: Self) -> Option<Self>;
    /// Returns the difference, or `None` on overflow.
    fn minus(self, other: Self) -> Option<Self>;
    fn is_below(self, other: Self) -> bool;
    fn text(self) -> Vec<u8>;
    fn write(self, reply: &mut Reply<'_>);
}

impl Number for i64 {
    const ZERO: i64 = 0;
    const MIN_VALUE: i64 = i64::MIN;
    const MAX_VALUE: i64 = i64::MAX;
    const EVENT: &'static str = "incrby";

    fn parse(text: &[u8]) -> Result<i64, Error> {
        parse_i64(text).ok_or_else(|| Error::NotAnInteger)
    }

    fn plus(self, other: i64) -> Option<i64> {
        self.checked_add(other)
    }

    fn minus(self, other: i64) -> Option<i64> {
        self.checked_sub(other)
    }

    fn is_below(self, other: i64) -> bool {
        self < other
    }

    fn text(self) -> Vec<u8> {
        self.to_string().into_bytes()
    }

    fn write(self, reply: &mut Reply<'_>) {
        reply.int(self);
    }
}

impl Number for LongDouble {
    const ZERO: LongDouble = LongDouble::ZERO;
    const MIN_VALUE: LongDouble = LongDouble::LEAST;
    const MAX_VALUE: LongDouble = LongDouble::GREATEST;
    const EVENT: &'static str = "incrbyfloat";

    fn parse(text: &[u8]) -> Result<LongDouble, Error> {
        let number = LongDouble::parse(text).ok_or_else(|| Error::NotAFloat)?;
        let finite = matches!(number, LongDouble::Finite { .. });
        finite.then_some(number).ok_or_else(|| Error::new("ERR value is NaN or Infinity"))
    }

    fn plus(self, other: LongDouble) -> Option<LongDouble> {
        self.checked_add(other)
    }

    fn minus(self, other: LongDouble) -> Option<LongDouble> {
        self.checked_add(other.negated())
    }

    fn is_below(self, other: LongDouble) -> bool {
        self.compare(other).is_lt()
    }

    fn text(self) -> Vec<u8> {
        LongDouble::write(self)
    }

    fn write(self, reply: &mut Reply<'_>) {
        let text = self.text();
        match reply.proto() {
            Proto::Resp2 => reply.bulk(&text),
            Proto::Resp3 => reply.raw(&[b",", &text[..], b"\r\n"].concat()),
        }
    }
}

/// The options of INCREX. Numbers are parsed later, once the numeric type is known.
#[derive(Default)]
struct Options<'a> {
    integer: Option<&'a [u8]>,
    float: Option<&'a [u8]>,
    low: Option<&'a [u8]>,
    high: Option<&'a [u8]>,
    saturate: bool,
    expiry: Expiry<'a>,
    /// ENX: set the TTL only if the key has none.
    only_if_no_ttl: bool,
}

impl<'a> Options<'a> {
    fn parse(mut args: &[&'a [u8]]) -> Result<Self, Error> {
        let mut options = Options::default();
        while let [option, rest @ ..] = args {
            let field = match to_lower(option).as_slice() {
                b"byint" => &mut options.integer,
                b"byfloat" => &mut options.float,
                b"lbound" => &mut options.low,
                b"ubound" => &mut options.high,
                b"saturate" | b"enx" => {
                    let is_saturate = option.len() == b"saturate".len();
                    *if is_saturate { &mut options.saturate } else { &mut options.only_if_no_ttl } = true;
                    args = rest;
                    continue;
                }
                _ => {
                    args = &args[options.expiry.read(args)?..];
                    continue;
                }
            };
            let [number, rest @ ..] = rest else { return Err(Error::Syntax) };
            if field.replace(number).is_some() {
                return Err(Error::Syntax);
            }
            args = rest;
        }
        match options.expiry {
            Expiry::Keep => Err(Error::Syntax),
            Expiry::Persist if options.only_if_no_ttl => Err(Error::Syntax),
            Expiry::Unsaid if options.only_if_no_ttl => Err(Error::new("ERR ENX flag requires an expiration")),
            _ if options.integer.is_some() && options.float.is_some() => Err(Error::Syntax),
            _ => Ok(options),
        }
    }

    /// Parses LBOUND and UBOUND, which default to the limits of `N`.
    fn bounds<N: Number>(&self) -> Result<(N, N), Error> {
        let low = self.low.map_or(Ok(N::MIN_VALUE), N::parse)?;
        let high = self.high.map_or(Ok(N::MAX_VALUE), N::parse)?;
        let in_order = !high.is_below(low);
        in_order.then_some((low, high)).ok_or_else(|| Error::new("ERR LBOUND can't be greater than UBOUND"))
    }
}

/// `INCREX key [BYINT number | BYFLOAT number] [LBOUND number] [UBOUND number] [SATURATE]
/// [EX s | PX ms | EXAT s | PXAT ms | PERSIST] [ENX]`
pub fn increx(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let options = Options::parse(&args[2..])?;
    let key = exec.key(args[1]);
    match options.float {
        Some(increment) => add(exec, &key, <LongDouble as Number>::parse(increment)?, &options),
        None => add(exec, &key, options.integer.map_or(Ok(1), <i64 as Number>::parse)?, &options),
    }
}

fn add<N: Number>(exec: &mut Exec<'_>, key: &Key<'_>, increment: N, options: &Options<'_>) -> Result<(), Error> {
    let (low, high) = options.bounds::<N>()?;
    let expires_at = match options.expiry {
        Expiry::At(number, unit, base) => Some(deadline(number, unit, base, exec.unix_ms(), "increx")?),
        _ => None,
    };
    let old = current(exec.stores, exec.db, key, exec.now)?.map_or(Ok(N::ZERO), N::parse)?;
    let sum = old.plus(increment);
    let is_low = sum.map_or(increment.is_below(N::ZERO), |sum| sum.is_below(low));
    let is_high = sum.map_or(!is_low, |sum| high.is_below(sum));
    let new = match sum {
        Some(sum) if !is_low && !is_high => sum,
        _ if options.saturate => {
            if is_low {
                low
            } else {
                high
            }
        }
        _ => {
            reply(exec, old, N::ZERO);
            return Ok(());
        }
    };
    let added = new.minus(old).ok_or_else(|| Error::Overflow)?;
    store(exec, key, new, options, expires_at);
    reply(exec, new, added);
    Ok(())
}

fn reply<N: Number>(exec: &mut Exec<'_>, value: N, added: N) {
    exec.reply.array(2);
    value.write(&mut exec.reply);
    added.write(&mut exec.reply);
}

/// Stores the value and applies the expiry options. Replicates the result as SET.
fn store<N: Number>(exec: &mut Exec<'_>, key: &Key<'_>, value: N, options: &Options<'_>, expires_at: Option<u64>) {
    let (db, now) = (exec.db, exec.now);
    let store = exec.store(key.slot);
    let has_ttl = store.peek(db, key, now).is_some_and(|entry| store.deadline(entry).is_some());
    let expires_at = expires_at.filter(|_| !(options.only_if_no_ttl && has_ttl));
    let deadline = match expires_at {
        Some(expires_at) => Deadline::At(expires_at),
        None if options.expiry == Expiry::Persist => Deadline::Clear,
        None => Deadline::Keep,
    };
    let text = value.text();
    write(exec, key, &text, deadline, N::EVENT);
    match expires_at {
        Some(expires_at) => {
            exec.notify(Class::GENERIC, "expire", key);
            exec.replicate_as(&[b"SET", key.bytes, &text, b"PXAT", expires_at.to_string().as_bytes()]);
        }
        None if options.expiry == Expiry::Persist => {
            if has_ttl {
                exec.notify(Class::GENERIC, "persist", key);
            }
            exec.replicate_as(&[b"SET", key.bytes, &text]);
        }
        None => exec.replicate_as(&[b"SET", key.bytes, &text, b"KEEPTTL"]),
    }
}
