//! The functions of expressions. Each returns `None`, which becomes null, for arguments that it cannot use. Times are in UTC.

use super::value::Value;
use crate::args::{error, is, parse_number, shown, unsupported};
use crate::geo;
use crate::limits::{MAX_NAME_LENGTH, MAX_TERMS};
use crate::words;
use coreslot_resp::Error;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::fmt::strtime;
use jiff::tz::{Offset, TimeZone};
use std::ops::RangeInclusive;

const TIME_FORMAT: &[u8] = b"%FT%TZ";

#[derive(Clone, Copy)]
pub(super) enum Function {
    OfNumber(fn(f64) -> f64),
    OfTime(fn(DateTime) -> i16),
    Other(fn(&[Value]) -> Option<Value>),
}

const fn unary(name: &'static str, function: Function) -> (&'static str, RangeInclusive<usize>, Function) {
    (name, 1..=1, function)
}

const FUNCTIONS: &[(&str, RangeInclusive<usize>, Function)] = {
    use Function::{OfNumber, OfTime, Other};
    &[
        unary("abs", OfNumber(f64::abs)),
        unary("ceil", OfNumber(f64::ceil)),
        unary("floor", OfNumber(f64::floor)),
        unary("exp", OfNumber(f64::exp)),
        unary("log", OfNumber(f64::ln)),
        unary("log2", OfNumber(f64::log2)),
        unary("sqrt", OfNumber(f64::sqrt)),
        unary("to_number", OfNumber(|number| number)),
        unary("minute", OfNumber(|time| (time / 60.0).floor() * 60.0)),
        unary("hour", OfNumber(|time| (time / 3600.0).floor() * 3600.0)),
        unary("day", OfNumber(|time| (time / 86400.0).floor() * 86400.0)),
        unary("month", Other(month)),
        unary("year", OfTime(|time| time.year())),
        unary("monthofyear", OfTime(|time| i16::from(time.month()) - 1)),
        unary("dayofmonth", OfTime(|time| time.day().into())),
        unary("dayofweek", OfTime(|time| time.weekday().to_sunday_zero_offset().into())),
        unary("dayofyear", OfTime(|time| time.day_of_year() - 1)),
        ("timefmt", 1..=2, Other(format_time)),
        ("parsetime", 1..=2, Other(parse_time)),
        unary("exists", Other(|it| Some((!it[0].is_absent()).into()))),
        ("case", 3..=3, Other(|it| Some(it[if it[0].is_true() { 1 } else { 2 }].clone()))),
        unary("to_str", Other(|it| Some(it[0].text()?[..].into()))),
        unary("strlen", Other(|it| Some(Value::Number(it[0].text()?.len() as f64)))),
        unary("lower", Other(lower)),
        unary("upper", Other(upper)),
        ("startswith", 2..=2, Other(|it| Some(it[0].text()?.starts_with(&it[1].text()?).into()))),
        ("contains", 2..=2, Other(contains)),
        ("substr", 3..=3, Other(substring)),
        ("split", 1..=3, Other(split)),
        ("format", 1..=MAX_TERMS, Other(format)),
        ("geodistance", 2..=4, Other(distance)),
    ]
};

impl Function {
    pub fn named(name: &[u8], arguments: usize) -> Result<Function, Error> {
        match FUNCTIONS.iter().find(|(known, ..)| is(name, known)) {
            Some((_, counts, function)) if counts.contains(&arguments) => Ok(*function),
            Some((name, counts, _)) => {
                let (least, most) = (counts.start(), counts.end());
                let counts = if least == most { least.to_string() } else { format!("{least} to {most}") };
                Err(error(format_args!("The function {name} takes {counts} arguments, not {arguments}")))
            }
            None if is(name, "matched_terms") => Err(unsupported("matched_terms")),
            None => Err(error(format_args!("Unknown function name '{}'", shown(name)))),
        }
    }

    pub fn call(self, arguments: &[Value]) -> Option<Value> {
        match self {
            Function::OfNumber(apply) => Some(Value::Number(apply(arguments[0].number()?))),
            Function::OfTime(apply) => Some(Value::Number(apply(Offset::UTC.to_datetime(time(&arguments[0])?)).into())),
            Function::Other(apply) => apply(arguments),
        }
    }
}

fn time(seconds: &Value) -> Option<Timestamp> {
    Timestamp::from_second(seconds.number().filter(|number| number.is_finite())?.floor() as i64).ok()
}

fn seconds(time: DateTime, offset: Offset) -> Option<Value> {
    Some(Value::Number(offset.to_timestamp(time).ok()?.as_second() as f64))
}

fn month(arguments: &[Value]) -> Option<Value> {
    seconds(Offset::UTC.to_datetime(time(&arguments[0])?).first_of_month().start_of_day(), Offset::UTC)
}

/// Returns the optional second argument. Its length is limited, because a few bytes of it can stand for hundreds.
fn time_format(arguments: &[Value]) -> Option<Vec<u8>> {
    let format = arguments.get(1).map_or(Some(TIME_FORMAT.into()), Value::text)?;
    (format.len() <= MAX_NAME_LENGTH).then(|| format.into_owned())
}

fn format_time(arguments: &[Value]) -> Option<Value> {
    let time = time(&arguments[0])?.to_zoned_datetime(TimeZone::UTC);
    Some(strtime::format(time_format(arguments)?, &time).ok()?.as_bytes().into())
}

fn parse_time(arguments: &[Value]) -> Option<Value> {
    let parsed = strtime::parse(time_format(arguments)?, &*arguments[0].text()?).ok()?;
    seconds(parsed.to_datetime().ok()?, parsed.offset().unwrap_or(Offset::UTC))
}

fn lower(arguments: &[Value]) -> Option<Value> {
    let mut text = Vec::new();
    words::fold(&arguments[0].text()?, &mut text);
    Some(text[..].into())
}

fn upper(arguments: &[Value]) -> Option<Value> {
    let mut text = Vec::new();
    for chunk in arguments[0].text()?.utf8_chunks() {
        text.extend_from_slice(chunk.valid().to_uppercase().as_bytes());
        text.extend_from_slice(chunk.invalid());
    }
    Some(text[..].into())
}

/// Counts the occurrences, which may overlap. With a long needle, that could take quadratic time, so those may not.
fn contains(arguments: &[Value]) -> Option<Value> {
    const LONGEST_OVERLAPPING: usize = 32;
    let (text, needle) = (arguments[0].text()?, arguments[1].text()?);
    let count = match needle.len() {
        0 => text.len() + 1,
        length @ ..=LONGEST_OVERLAPPING => text.windows(length).filter(|window| *window == &*needle).count(),
        _ => memchr::memmem::find_iter(&text, &*needle).count(),
    };
    Some(Value::Number(count as f64))
}

/// A negative offset counts from the end. A count of -1 means the rest, and -2 one byte less.
fn substring(arguments: &[Value]) -> Option<Value> {
    let (text, offset, count) = (arguments[0].text()?, arguments[1].number()?.trunc(), arguments[2].number()?.trunc());
    let length = text.len() as f64;
    let start = (if offset < 0.0 { length + offset } else { offset } as usize).min(text.len());
    let end = if count < 0.0 { length + count + 1.0 } else { start as f64 + count } as usize;
    Some(text[start..end.clamp(start, text.len())].into())
}

/// Returns the nonempty pieces. Like Redis, it stops after 1024.
fn split(arguments: &[Value]) -> Option<Value> {
    let set = |index: usize, default: &'static [u8]| {
        let mut has = [false; 256];
        for byte in arguments.get(index).map_or(Some(default.into()), Value::text)?.iter() {
            has[usize::from(*byte)] = true;
        }
        Some(has)
    };
    let (text, separators, stripped) = (arguments[0].text()?, set(1, b",")?, set(2, b" ")?);
    let is_kept = |byte: &u8| !stripped[usize::from(*byte)];
    let strip = |piece: &[u8]| Some(piece[piece.iter().position(is_kept)?..=piece.iter().rposition(is_kept)?].into());
    Some(Value::List(text.split(|byte| separators[usize::from(*byte)]).filter_map(strip).take(1024).collect()))
}

fn format(arguments: &[Value]) -> Option<Value> {
    let (pattern, mut values, mut text) = (arguments[0].text()?, arguments[1..].iter(), Vec::new());
    let mut bytes = pattern.iter();
    while let Some(&byte) = bytes.next() {
        match (byte == b'%').then(|| bytes.next()) {
            None | Some(Some(b'%')) => text.push(byte),
            Some(Some(b's')) => text.extend_from_slice(&values.next()?.text().unwrap_or(b"(null)".into())),
            Some(_) => return None,
        }
    }
    Some(text[..].into())
}

/// Returns the meters between two points. Each is `longitude,latitude`, or two arguments.
fn distance(arguments: &[Value]) -> Option<Value> {
    let mut degrees = Vec::new();
    for argument in arguments {
        if let Some(number) = argument.number() {
            degrees.push(number);
            continue;
        }
        let text = argument.text()?;
        let (longitude, latitude) = text.split_at(memchr::memchr2(b',', b' ', &text)?);
        degrees.extend([parse_number(longitude.trim_ascii())?, parse_number(latitude[1..].trim_ascii())?]);
    }
    let [longitude, latitude, other_longitude, other_latitude] = degrees[..] else { return None };
    let meters = geo::meters_between([longitude, latitude], [other_longitude, other_latitude]);
    Some(Value::Number((meters * 100.0).round() / 100.0))
}
