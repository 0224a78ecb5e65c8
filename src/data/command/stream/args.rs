//! Argument parsing for the stream commands: IDs, intervals and trimming options.

use crate::exec::Exec;
use coreslot_base::bytes::to_lower;
use coreslot_base::number::parse_i64;
use coreslot_resp::Error;
use coreslot_storage::types::stream::{Id, Keep, References};

const BAD_ID: Error =
    Error::Other(std::borrow::Cow::Borrowed("ERR Invalid stream ID specified as stream command argument"));

fn parse_u64(text: &[u8]) -> Option<u64> {
    let add = |sum: u64, digit: &u8| sum.checked_mul(10)?.checked_add(char::from(*digit).to_digit(10)?.into());
    text.iter().try_fold(0, add).filter(|_| !text.is_empty())
}

/// Parses `ms-seq` or `ms`. The sequence number defaults to `default_seq`.
pub fn id(text: &[u8], default_seq: u64) -> Result<Id, Error> {
    let parsed = match memchr::memchr(b'-', text) {
        Some(at) => parse_u64(&text[..at]).zip(parse_u64(&text[at + 1..])),
        None => parse_u64(text).map(|ms| (ms, default_seq)),
    };
    parsed.filter(|_| text.len() < 128).map(|(ms, seq)| Id { ms, seq }).ok_or_else(|| BAD_ID)
}

/// Parses an ID, also accepting `-` for the minimum and `+` for the maximum.
pub fn id_or_end(text: &[u8], default_seq: u64) -> Result<Id, Error> {
    match text {
        b"-" => Ok(Id::ZERO),
        b"+" => Ok(Id::MAX),
        text => id(text, default_seq),
    }
}

/// Parses the start of an interval. A `(` prefix makes it exclusive.
pub fn start(text: &[u8]) -> Result<Id, Error> {
    match text.strip_prefix(b"(") {
        Some(text) => id(text, 0)?.next().ok_or_else(|| Error::new("ERR invalid start ID for the interval")),
        None => id_or_end(text, 0),
    }
}

/// Parses the end of an interval. A `(` prefix makes it exclusive.
pub fn end(text: &[u8]) -> Result<Id, Error> {
    match text.strip_prefix(b"(") {
        Some(text) => id(text, u64::MAX)?.previous().ok_or_else(|| Error::new("ERR invalid end ID for the interval")),
        None => id_or_end(text, u64::MAX),
    }
}

/// The ID argument of XADD.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewId {
    /// `*`: generate the whole ID.
    Auto,
    /// `ms-*`: generate the sequence number.
    InMillisecond(u64),
    /// An explicit ID.
    Given(Id),
}

/// The trimming options of XADD and XTRIM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trim {
    /// The MAXLEN or MINID threshold.
    pub keep: Keep,
    /// `~`: trim approximately, removing only whole stream nodes.
    pub about: bool,
    /// The maximum number of entries to remove, or 0 for no limit.
    pub limit: u64,
}

/// The parsed options of XADD or XTRIM. For XADD, they include the entry ID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Options<'a> {
    /// The trimming options.
    pub trim: Option<Trim>,
    /// NOMKSTREAM: do not create the stream if the key is missing.
    pub no_new: bool,
    /// KEEPREF, DELREF or ACKED, if given.
    pub references: Option<References>,
    /// The producer ID given with IDMP or IDMPAUTO.
    pub producer: Option<&'a [u8]>,
    /// The idempotent ID given with IDMP.
    pub iid: Option<&'a [u8]>,
    /// XADD's ID and its argument index.
    pub id: Option<(NewId, usize)>,
}

impl<'a> Options<'a> {
    fn set_producer(&mut self, producer: &'a [u8], iid: Option<&'a [u8]>) -> Result<(), Error> {
        self.iid = iid;
        Err(Error::new(match (self.producer.replace(producer), producer, iid) {
            (Some(_), ..) => "ERR syntax error, IDMP/IDMPAUTO specified multiple times",
            (_, [], None) => "ERR syntax error, IDMPAUTO requires a non-empty producer ID",
            (_, [], _) => "ERR syntax error, IDMP requires a non-empty producer ID",
            (_, _, Some([])) => "ERR syntax error, IDMP requires a non-empty idempotent ID",
            _ => return Ok(()),
        }))
    }
}

/// Parses KEEPREF, DELREF or ACKED. Returns `None` for any other argument.
pub fn references(keyword: &[u8]) -> Option<References> {
    match to_lower(keyword).as_slice() {
        b"keepref" => Some(References::Keep),
        b"delref" => Some(References::Delete),
        b"acked" => Some(References::Respect),
        _ => None,
    }
}

/// Parses the options of XADD (if `is_xadd`) or XTRIM. The default LIMIT is derived from `node_entries`, the capacity of a
/// stream node.
pub fn options<'a>(args: &[&'a [u8]], is_xadd: bool, node_entries: usize) -> Result<Options<'a>, Error> {
    let (options, limit) = parse_options(args, is_xadd)?;
    finish(options, limit, is_xadd, node_entries)
}

/// Like [`options`], for a command that may be replayed. Redis and Valkey replicate an approximate trim as an exact one, but leave
/// in its LIMIT, which then has no effect.
pub(super) fn options_for<'a>(exec: &Exec<'_>, args: &[&'a [u8]], is_xadd: bool) -> Result<Options<'a>, Error> {
    let (options, limit) = parse_options(args, is_xadd)?;
    let limit = limit.filter(|_| !exec.is_applying() || options.trim.is_some_and(|trim| trim.about));
    finish(options, limit, is_xadd, exec.settings.encodings.stream_node_entries)
}

/// Returns the options and the argument of LIMIT.
fn parse_options<'a>(args: &[&'a [u8]], is_xadd: bool) -> Result<(Options<'a>, Option<u64>), Error> {
    let mut options = Options::default();
    let mut limit = None;
    let mut index = 2;
    while index < args.len() {
        let remaining = args.len() - 1 - index;
        match to_lower(args[index]).as_slice() {
            b"*" if is_xadd => {
                options.id = Some((NewId::Auto, index));
                break;
            }
            keyword @ (b"maxlen" | b"minid") if remaining > 0 => {
                if options.trim.is_some() {
                    return Err(Error::new(
                        "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
                    ));
                }
                let operator = args[index + 1];
                let has_operator = remaining >= 2 && matches!(operator, b"~" | b"=");
                index += 1 + usize::from(has_operator);
                let keep = if keyword == b"maxlen" {
                    let length = parse_i64(args[index]).ok_or_else(|| Error::NotAnInteger)?;
                    let length = u64::try_from(length);
                    Keep::Length(length.map_err(|_| Error::new("ERR The MAXLEN argument must be >= 0."))?)
                } else {
                    Keep::From(id(args[index], 0)?)
                };
                options.trim = Some(Trim { keep, about: has_operator && operator == b"~", limit: 0 });
            }
            b"limit" if remaining > 0 => {
                index += 1;
                let number = parse_i64(args[index]).ok_or_else(|| Error::NotAnInteger)?;
                let number = u64::try_from(number);
                limit = Some(number.map_err(|_| Error::new("ERR The LIMIT argument must be >= 0."))?);
            }
            b"idmp" if is_xadd && remaining > 1 => {
                options.set_producer(args[index + 1], Some(args[index + 2]))?;
                index += 2;
            }
            b"idmpauto" if is_xadd && remaining > 0 => {
                options.set_producer(args[index + 1], None)?;
                index += 1;
            }
            b"nomkstream" if is_xadd => options.no_new = true,
            keyword if references(keyword).is_some() => {
                if std::mem::replace(&mut options.references, references(keyword)).is_some() {
                    return Err(Error::Syntax);
                }
            }
            _ if is_xadd => {
                let text = args[index];
                let new = match text.strip_suffix(b"-*") {
                    Some(ms) => NewId::InMillisecond(parse_u64(ms).ok_or_else(|| BAD_ID)?),
                    None => NewId::Given(id(text, 0)?),
                };
                options.id = Some((new, index));
                break;
            }
            _ => return Err(Error::Syntax),
        }
        index += 1;
    }
    Ok((options, limit))
}

fn finish(
    mut options: Options<'_>,
    limit: Option<u64>,
    is_xadd: bool,
    node_entries: usize,
) -> Result<Options<'_>, Error> {
    match &mut options.trim {
        None if limit.is_some_and(|limit| limit > 0) => {
            Err(Error::new("ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"))
        }
        None if !is_xadd => Err(Error::new("ERR syntax error, XTRIM must be called with a trimming strategy")),
        None => Ok(options),
        Some(trim) => {
            match limit {
                Some(_) if !trim.about => {
                    return Err(Error::new("ERR syntax error, LIMIT cannot be used without the special ~ option"));
                }
                Some(limit) => trim.limit = limit,
                // By default, limit the work to 100 stream nodes.
                None if trim.about => {
                    trim.limit = match node_entries as u64 * 100 {
                        0 => 10_000,
                        limit => limit.min(1_000_000),
                    };
                }
                None => {}
            }
            Ok(options)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_parsing() {
        assert_eq!(id(b"5", 7).unwrap(), Id { ms: 5, seq: 7 });
        assert_eq!(id(b"5-1", 7).unwrap(), Id { ms: 5, seq: 1 });
        for bad in [&b""[..], b"-", b"5-", b"-5", b"a", b"1-2-3", b"+1", b"18446744073709551616"] {
            assert!(id(bad, 0).is_err(), "{}", bad.escape_ascii());
        }
        assert_eq!(start(b"(5-1").unwrap(), Id { ms: 5, seq: 2 });
        assert!(end(b"(0-0").is_err() && start(b"(18446744073709551615-18446744073709551615").is_err());
    }

    #[test]
    fn options_end_at_the_id() {
        let args: Vec<&[u8]> = vec![b"xadd", b"k", b"maxlen", b"~", b"10", b"limit", b"5", b"7-*", b"a", b"b"];
        let options = options(&args, true, 100).unwrap();
        assert_eq!(options.id, Some((NewId::InMillisecond(7), 7)));
        assert_eq!(options.trim, Some(Trim { keep: Keep::Length(10), about: true, limit: 5 }));
    }
}
