//! Conditions on a string's current value: SET's IFEQ family, DELEX and DELIFEQ. DIGEST lets a client compare without
//! sending the value. The digest is 64-bit XXH3, as in Redis 8.4.

use super::{current, exists, missed, read, remove};
use crate::exec::Exec;
use coreslot_base::bytes::to_lower;
use coreslot_resp::Error;
use coreslot_storage::key::Key;
use xxhash_rust::xxh3::xxh3_64;

/// The length of a digest in hexadecimal digits.
const DIGITS: usize = 16;

/// The precondition of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition<'a> {
    /// No condition.
    #[default]
    None,
    /// NX: the key must not exist.
    IfAbsent,
    /// XX: the key must exist.
    IfPresent,
    /// Compares the current value with the given one. The flag is true for IFEQ and false for IFNE.
    Value(&'a [u8], bool),
    /// Compares the current value's digest with the given one. The flag is true for IFDEQ and false for IFDNE.
    Digest(u64, bool),
}

impl<'a> Condition<'a> {
    /// Parses a condition at the start of `options`. Returns the number of arguments consumed, or 0 if there is no
    /// condition. A second condition is a syntax error, except for a repeated NX or XX.
    pub fn read(&mut self, options: &[&'a [u8]]) -> Result<usize, Error> {
        let (wanted, consumed) = match options {
            [option, ..] if option.eq_ignore_ascii_case(b"NX") => (Condition::IfAbsent, 1),
            [option, ..] if option.eq_ignore_ascii_case(b"XX") => (Condition::IfPresent, 1),
            _ => match Condition::on_value(options)? {
                Some(condition) => (condition, 2),
                None => return Ok(0),
            },
        };
        if *self != Condition::None && (*self != wanted || consumed == 2) {
            return Err(Error::Syntax);
        }
        *self = wanted;
        Ok(consumed)
    }

    /// Parses IFEQ, IFNE, IFDEQ or IFDNE. Returns `None` for any other option.
    fn on_value(options: &[&'a [u8]]) -> Result<Option<Condition<'a>>, Error> {
        let [option, rest @ ..] = options else { return Ok(None) };
        let (digest, equal) = match to_lower(option).as_slice() {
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

    /// Returns whether this is IFEQ, IFNE, IFDEQ or IFDNE. These options are not replicated, because Redis before 8.4 rejects
    /// them.
    pub fn is_on_value(self) -> bool {
        matches!(self, Condition::Value(..) | Condition::Digest(..))
    }

    /// Returns whether `key` meets the condition. Comparing a non-string value is an error.
    pub fn holds(self, exec: &mut Exec<'_>, key: &Key<'_>) -> Result<bool, Error> {
        // A missing key is unequal to every value.
        let mut value_matches = |predicate: &dyn Fn(&[u8]) -> bool| {
            current(exec.stores, exec.db, key, exec.now).map(|value| value.is_some_and(predicate))
        };
        match self {
            Condition::None => Ok(true),
            Condition::IfAbsent => Ok(!exists(exec, key)),
            Condition::IfPresent => Ok(exists(exec, key)),
            Condition::Value(wanted, equal) => Ok(value_matches(&|value| value == wanted)? == equal),
            Condition::Digest(wanted, equal) => Ok(value_matches(&|value| xxh3_64(value) == wanted)? == equal),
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
