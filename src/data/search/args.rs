//! A cursor over a command's arguments, and the errors that all parsers of this crate share.

use crate::limits::{MAX_NAME_LENGTH, MAX_RESULTS};
use coreslot_base::double;
use coreslot_resp::Error;
use smallvec::SmallVec;
use std::borrow::Cow;
use std::fmt::Display;

/// The most bytes of a client's input that an error repeats.
const MAX_SHOWN: usize = 128;

/// Returns the start of `text`, for an error message.
pub fn shown(text: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&text[..text.len().min(MAX_SHOWN)])
}

pub fn error(message: impl Display) -> Error {
    Error::new(format!("ERR {message}"))
}

pub fn unsupported(feature: impl Display) -> Error {
    error(format_args!("{feature} is not supported"))
}

/// Compares an argument with a keyword, in any letter case.
pub fn is(arg: &[u8], keyword: &str) -> bool {
    arg.eq_ignore_ascii_case(keyword.as_bytes())
}

/// Returns `arg` in upper case, for a `match`. An argument that is longer than any keyword is cut short.
pub fn keyword(arg: &[u8]) -> SmallVec<[u8; 32]> {
    arg.iter().take(32).map(u8::to_ascii_uppercase).collect()
}

/// Returns the value that `table` has for the keyword `arg`.
pub fn lookup<T: Copy>(table: &[(&str, T)], arg: &[u8]) -> Option<T> {
    table.iter().find(|(keyword, _)| is(arg, keyword)).map(|(_, value)| *value)
}

pub fn parse_integer<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    // The length check keeps a huge argument from being scanned.
    (text.len() <= 32).then(|| std::str::from_utf8(text).ok()?.parse().ok()).flatten()
}

/// Parses a number, which may be infinite but is never NaN.
pub fn parse_number(text: &[u8]) -> Option<f64> {
    (text.len() <= MAX_NAME_LENGTH).then(|| double::parse(text)).flatten()
}

/// Copies a name, path, prefix or stop word.
pub fn name(text: &[u8]) -> Result<Box<[u8]>, Error> {
    checked_name(text).map(Box::from)
}

pub fn checked_name(text: &[u8]) -> Result<&[u8], Error> {
    if text.len() > MAX_NAME_LENGTH {
        return Err(error(format_args!("`{}...` is longer than the limit of {MAX_NAME_LENGTH} bytes", shown(text))));
    }
    Ok(text)
}

/// The arguments that have not been read. Methods take the name of the current option, for their errors.
#[derive(Clone, Copy)]
pub struct Args<'a>(pub &'a [&'a [u8]]);

impl<'a> Args<'a> {
    pub fn take(&mut self) -> Option<&'a [u8]> {
        self.0.split_off_first().copied()
    }

    /// Skips the next argument if it is `keyword`.
    pub fn accept(&mut self, keyword: &str) -> bool {
        self.0.first().is_some_and(|arg| is(arg, keyword)) && self.take().is_some()
    }

    pub fn value(&mut self, option: &str) -> Result<&'a [u8], Error> {
        self.take().ok_or_else(|| error(format_args!("Bad arguments for {option}: an argument is missing")))
    }

    pub fn unsigned(&mut self, option: &str) -> Result<u64, Error> {
        let value = self.value(option)?;
        parse_integer(value).ok_or_else(|| bad_value(option, "a non-negative integer", value))
    }

    pub fn positive(&mut self, option: &str) -> Result<u64, Error> {
        let value = self.value(option)?;
        parse_integer(value).filter(|&number| number > 0).ok_or_else(|| bad_value(option, "a positive integer", value))
    }

    /// Reads a finite number that is not negative.
    pub fn factor(&mut self, option: &str) -> Result<f64, Error> {
        let value = self.value(option)?;
        parse_factor(value).ok_or_else(|| bad_value(option, "a non-negative number", value))
    }

    /// Reads the offset and the count of `LIMIT`.
    pub fn limit(&mut self) -> Result<(usize, usize), Error> {
        let (offset, count) = (self.unsigned("LIMIT")?, self.unsigned("LIMIT")?);
        if offset.max(count) > MAX_RESULTS as u64 {
            return Err(error(format_args!("LIMIT exceeds maximum of {MAX_RESULTS} for its offset or its count")));
        }
        if count == 0 && offset > 0 {
            return Err(error("LIMIT with a count of 0 needs an offset of 0"));
        }
        Ok((offset as usize, count as usize))
    }

    /// Reads a count of at most `limit`, and then that many arguments.
    pub fn list(&mut self, option: &str, limit: usize) -> Result<&'a [&'a [u8]], Error> {
        let count = self.unsigned(option)?;
        if count > limit as u64 {
            return Err(error(format_args!("{option} is limited to {limit} arguments")));
        }
        let left = self.0.len();
        self.0.split_off(..count as usize).ok_or_else(|| {
            error(format_args!("Bad arguments for {option}: the count is {count}, but only {left} arguments follow"))
        })
    }
}

/// Checks a number of rows.
pub fn rows(option: &str, count: u64) -> Result<usize, Error> {
    let count = usize::try_from(count).ok().filter(|count| *count <= MAX_RESULTS);
    count.ok_or_else(|| error(format_args!("{option} exceeds maximum of {MAX_RESULTS}")))
}

/// Parses a finite number that is not negative.
pub fn parse_factor(text: &[u8]) -> Option<f64> {
    parse_number(text).filter(|number| number.is_finite() && *number >= 0.0)
}

pub fn bad_value(option: &str, expected: &str, value: &[u8]) -> Error {
    error(format_args!("Bad arguments for {option}: expected {expected}, but got `{}`", shown(value)))
}
