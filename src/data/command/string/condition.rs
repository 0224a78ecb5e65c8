//! Conditions on a string's present value: SET's IFEQ and its kin, DELEX, DELIFEQ, and DIGEST, by which a client can
//! compare without sending the value. The digest is XXH3 with 64 bits, as Redis 8.4 tells it.

use super::{current, exists, missed, read, remove};
use crate::base::bytes::to_lower;
use crate::data::exec::Exec;
use crate::data::key::Key;
use crate::resp::Error;
use xxhash_rust::xxh3::xxh3_64;

/// Hexadecimal digits of a digest.
const DIGITS: usize = 16;

/// What must be true of a key for a command to change it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition<'a> {
    /// Nothing.
    #[default]
    None,
    /// NX: it does not exist.
    IfAbsent,
    /// XX: it exists.
    IfPresent,
    /// IFEQ and IFNE: whether its value is this one.
    Value(&'a [u8], bool),
    /// IFDEQ and IFDNE: whether the digest of its value is this one.
    Digest(u64, bool),
}

impl<'a> Condition<'a> {
    /// Reads the option at the head of `options` if it is a condition, and returns how many arguments it took.
    /// Two conditions are a syntax error, but for NX or XX said twice.
    pub fn read(&mut self, options: &[&'a [u8]]) -> Result<usize, Error> {
        let (wanted, taken) = match options {
            [word, ..] if word.eq_ignore_ascii_case(b"NX") => (Condition::IfAbsent, 1),
            [word, ..] if word.eq_ignore_ascii_case(b"XX") => (Condition::IfPresent, 1),
            _ => match Condition::on_value(options)? {
                Some(condition) => (condition, 2),
                None => return Ok(0),
            },
        };
        if *self != Condition::None && (*self != wanted || taken == 2) {
            return Err(Error::Syntax);
        }
        *self = wanted;
        Ok(taken)
    }

    /// Reads a condition on the value; `None`: the first option is none.
    fn on_value(options: &[&'a [u8]]) -> Result<Option<Condition<'a>>, Error> {
        let [word, rest @ ..] = options else { return Ok(None) };
        let (digest, equal) = match to_lower(word).as_slice() {
            b"ifeq" => (false, true),
            b"ifne" => (false, false),
            b"ifdeq" => (true, true),
            b"ifdne" => (true, false),
            _ => return Ok(None),
        };
        let operand = *rest.first().ok_or_else(|| Error::Syntax)?;
        Ok(Some(if digest {
            Condition::Digest(parse_digest(operand)?, equal)
        } else {
            Condition::Value(operand, equal)
        }))
    }

    /// Returns whether it compares the value: servers before Redis 8.4 do not know such an option.
    pub fn is_on_value(self) -> bool {
        matches!(self, Condition::Value(..) | Condition::Digest(..))
    }

    /// Returns whether `key` is as it says. A value that is no string is an error where it is to be compared.
    pub fn holds(self, exec: &mut Exec<'_>, key: &Key<'_>) -> Result<bool, Error> {
        // An absent key has another value than any.
        let mut is_value = |same: &dyn Fn(&[u8]) -> bool| {
            current(exec.stores, exec.db, key, exec.now).map(|value| value.is_some_and(same))
        };
        match self {
            Condition::None => Ok(true),
            Condition::IfAbsent => Ok(!exists(exec, key)),
            Condition::IfPresent => Ok(exists(exec, key)),
            Condition::Value(wanted, equal) => Ok(is_value(&|value| value == wanted)? == equal),
            Condition::Digest(wanted, equal) => Ok(is_value(&|value| xxh3_64(value) == wanted)? == equal),
        }
    }
}

fn parse_digest(text: &[u8]) -> Result<u64, Error> {
    let digits = std::str::from_utf8(text).ok().filter(|text| text.len() == DIGITS && !text.starts_with('+'));
    let digest = digits.and_then(|digits| u64::from_str_radix(digits, 16).ok());
    digest.ok_or_else(|| Error::new("ERR must be exactly 16 hexadecimal characters"))
}

/// `DIGEST key`
pub fn digest(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let key = exec.key(args[1]);
    match read(exec.stores, exec.db, &key, exec.now)? {
        Some(value) => exec.reply.bulk(format!("{:0DIGITS$x}", xxh3_64(value)).as_bytes()),
        None => {
            exec.reply.null();
            missed(exec, &key);
        }
    }
    Ok(())
}

/// `DELIFEQ key value`
pub fn delifeq(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    delete_if(exec, args[1], Condition::Value(args[2], true))
}

/// `DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]`
pub fn delex(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let condition = match &args[2..] {
        [] => Condition::None,
        options @ [_, _] => Condition::on_value(options)?.ok_or_else(|| Error::Syntax)?,
        _ => return Err(Error::Arity("delex".into())),
    };
    delete_if(exec, args[1], condition)
}

fn delete_if(exec: &mut Exec<'_>, key: &[u8], condition: Condition<'_>) -> Result<(), Error> {
    let key = exec.key(key);
    let is_deleted = condition.holds(exec, &key)? && remove(exec, &key, "DEL");
    exec.reply.int(i64::from(is_deleted));
    Ok(())
}
