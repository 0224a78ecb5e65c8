//! The single-value payload of DUMP, RESTORE and MIGRATE.

use super::checksum::checksum;
use super::input::{Fault, Input};
use super::stream::supplement;
use super::template::Templates;
use super::value::{Builder, Built};
use super::version::Version;
use super::write::Style;
use super::{Error, VERSION, kind, opcode, parser, write};
use crate::types::EncodingConfig;
use crate::types::value::{Object, Value};

/// The size in bytes of a payload's footer: the version and the checksum.
const FOOTER: usize = 10;

/// Serializes a value as a DUMP payload.
pub fn dump(value: Value<'_>, style: Style) -> Vec<u8> {
    let (kind, version) = value.rdb_type(style);
    let mut out = vec![kind];
    value.put_rdb(&mut out, style);
    if let Value::Stream(stream) = value {
        supplement::put(&mut out, stream, style.for_valkey);
    }
    out.extend(version.0.to_le_bytes());
    let sum = checksum(&out);
    out.extend(sum.to_le_bytes());
    out
}

/// Wraps an encoded listpack or intset of RDB type `kind` in a DUMP payload.
#[doc(hidden)]
pub fn dump_packed(kind: u8, bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(bytes.len() + 2 * FOOTER);
    out.push(kind);
    Value::Bytes(bytes).put_rdb(&mut out, Style::default());
    out.extend(VERSION.to_le_bytes());
    out.extend(checksum(&out).to_le_bytes());
    out
}

/// Returns whether a value must be serialized differently for Redis and for Valkey.
pub fn depends_on_server(value: Value<'_>) -> bool {
    value.rdb_type(Style::default()).1 != Version::REDIS_7_0
}

/// Returns whether every supported server accepts the payload's version.
#[doc(hidden)]
pub fn is_portable(payload: &[u8]) -> bool {
    payload.last_chunk::<FOOTER>().is_some_and(|&[low, high, ..]| u16::from_le_bytes([low, high]) <= VERSION)
}

/// Serializes function libraries for FUNCTION DUMP.
pub fn dump_libraries<'c>(sources: impl Iterator<Item = &'c [u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    sources.for_each(|source| write::function(&mut out, source, Style::default()));
    out.extend(VERSION.to_le_bytes());
    let sum = checksum(&out);
    out.extend(sum.to_le_bytes());
    out
}

/// Returns the library sources in a FUNCTION DUMP payload. The caller verifies the footer.
pub fn restore_libraries(payload: &[u8]) -> Result<Vec<Vec<u8>>, Error> {
    let mut input = Input::new(&payload[..payload.len().saturating_sub(FOOTER)]);
    let mut sources = Vec::new();
    while !input.is_at_end() {
        match input.byte() {
            Ok(opcode::FUNCTION2) => {}
            Ok(opcode::FUNCTION) => return Err(Error::Corrupt("Pre-release function format not supported.")),
            _ => return Err(Error::Corrupt("given type is not a function")),
        }
        let source = input.string().map_err(|_| Error::Corrupt("Failed loading library code"))?;
        sources.push(source.into_owned());
    }
    Ok(sources)
}

/// Returns whether `payload` has a supported version and a valid checksum. A checksum of 0 means that none was computed, and is
/// accepted because Redis 8 uses it when propagating imported slots. If `trusted` is set, the checksum is not verified.
pub fn is_intact(payload: &[u8], trusted: bool) -> bool {
    let Some(&[low, high, ..]) = payload.last_chunk::<FOOTER>() else { return false };
    Version(u16::from_le_bytes([low, high])).is_known() && has_valid_checksum(payload, trusted)
}

/// Like [`is_intact`], but accepts any version.
pub fn has_valid_checksum(payload: &[u8], trusted: bool) -> bool {
    let Some((rest, &[_, _, ref sum @ ..])) = payload.split_last_chunk::<FOOTER>() else { return false };
    let sum = u64::from_le_bytes(*sum);
    trusted || sum == 0 || sum == checksum(&payload[..rest.len() + 2])
}

/// Returns the payload's version if it is newer than the supported versions and the checksum is valid.
pub fn newer_version(payload: &[u8]) -> Option<u16> {
    let &[low, high, ..] = payload.last_chunk::<FOOTER>()?;
    let version = Version(u16::from_le_bytes([low, high]));
    (version.0 > 0 && !version.is_known() && has_valid_checksum(payload, false)).then_some(version.0)
}

/// Returns a description of the payload's value type, if coreslot does not support that type.
pub fn unsupported_type(payload: &[u8]) -> Option<String> {
    let (body, &[low, high, ..]) = payload.split_last_chunk::<FOOTER>()?;
    let (byte, value) = body.split_first()?;
    parser::unsupported(kind::of(*byte, Version(u16::from_le_bytes([low, high]))), &mut Input::new(value)).ok()?
}

/// Deserializes a DUMP payload. The caller verifies the footer.
pub fn restore(payload: &[u8], encoding: EncodingConfig<'_>) -> Result<Object, Error> {
    const CORRUPT: Error = Error::Corrupt("Bad data format");
    let (&[byte, ref value @ ..], &[low, high, ..]) = payload.split_last_chunk::<FOOTER>().ok_or(CORRUPT)? else {
        return Err(CORRUPT);
    };
    let kind = kind::of(byte, Version(u16::from_le_bytes([low, high])));
    let mut input = Input::new(value);
    let mut built = Builder::new(kind)?.read(&mut input, &Templates::default(), encoding);
    if let Ok(Built::Value(Object::Stream(stream))) = &mut built {
        supplement::read_trailer(stream, &mut input).map_err(|_| CORRUPT)?;
    }
    match built {
        Ok(Built::Value(object)) => Ok(object),
        Ok(Built::Empty) => Err(CORRUPT),
        Err(Fault::Short(_)) => Err(Error::Truncated),
        Err(Fault::Bad(error)) => Err(error),
    }
}
