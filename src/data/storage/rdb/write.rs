//! Writes RDB values, records and file framing, by default in the format of Redis 7.0.

use super::encode::{estimate_write_cost, put_length, put_string};
use super::opcode;
use super::stream::supplement;
use super::version::Version;
pub use crate::codec::{Style, Usage};
use crate::types::value::Value;
use coreslot_base::ids::Db;

/// The approximate size in bytes of a list or stream node.
const NODE: usize = 8 * 1024;

/// A key with its value and metadata.
pub struct Record<'r> {
    /// The key.
    pub key: &'r [u8],
    /// Its value.
    pub value: Value<'r>,
    /// The expiry time, in Unix milliseconds.
    pub deadline: Option<u64>,
    /// Seconds since the key was last accessed. Written only with `Usage::Idle`.
    pub idle: u64,
    /// The LFU counter. Written only with `Usage::Frequency`.
    pub frequency: u8,
}

/// Writes the header for `version`. 0 selects Redis 7.0's version.
pub fn header(out: &mut Vec<u8>, version: u16) {
    let version = if version == 0 { Version::REDIS_7_0 } else { Version(version) };
    let text = if version.is_valkey() { format!("VALKEY{:03}", version.0) } else { format!("REDIS{:04}", version.0) };
    out.extend_from_slice(text.as_bytes());
}

/// Writes an auxiliary field. Readers skip fields that they do not know.
pub fn aux(out: &mut Vec<u8>, name: &str, value: &[u8]) {
    out.push(opcode::AUX);
    put_string(out, name.as_bytes(), true);
    put_string(out, value, true);
}

/// Writes the source code of a function library.
pub fn function(out: &mut Vec<u8>, source: &[u8], style: Style) {
    out.push(opcode::FUNCTION2);
    put_string(out, source, style.compressed);
}

/// Selects the database of the following records.
pub fn select(out: &mut Vec<u8>, db: Db) {
    out.push(opcode::SELECT_DB);
    put_length(out, db.0.into());
}

/// Writes a sizing hint: the numbers of keys and of keys with a TTL in the database.
pub fn resize(out: &mut Vec<u8>, keys: usize, volatile: usize) {
    out.push(opcode::RESIZE_DB);
    put_length(out, keys as u64);
    put_length(out, volatile as u64);
}

/// Writes a key.
pub fn record(out: &mut Vec<u8>, record: &Record<'_>, style: Style) {
    record_head(out, record, style);
    record.value.put_rdb(out, style);
}

/// Estimates the cost of writing a value, in uncompressed bytes.
pub fn work_of_value(value: Value<'_>, compressed: bool) -> usize {
    let (bytes, longest) = match value {
        Value::Bytes(bytes) => (bytes.len(), bytes.len()),
        value => (value.heap_bytes(), value.heap_bytes().min(NODE)),
    };
    estimate_write_cost(bytes, longest, compressed)
}

/// Writes the part of a record that precedes its value.
pub fn record_head(out: &mut Vec<u8>, record: &Record<'_>, style: Style) {
    if let Value::Stream(stream) = record.value {
        supplement::put(out, stream, style.for_valkey);
    }
    if let Some(deadline) = record.deadline {
        out.push(opcode::EXPIRETIME_MS);
        out.extend(deadline.to_le_bytes());
    }
    match style.usage {
        Usage::None => {}
        Usage::Idle => {
            out.push(opcode::IDLE);
            put_length(out, record.idle);
        }
        Usage::Frequency => out.extend([opcode::FREQ, record.frequency]),
    }
    out.push(record.value.rdb_type(style).0);
    put_string(out, record.key, style.compressed);
}

/// Writes the EOF opcode. The caller must append the little-endian checksum of all bytes, including this opcode.
pub fn end(out: &mut Vec<u8>) {
    out.push(opcode::END);
}

/// Returns an empty RDB file with a zero checksum.
pub fn nothing() -> Vec<u8> {
    let mut bytes = Vec::new();
    header(&mut bytes, 0);
    end(&mut bytes);
    bytes.extend([0; 8]);
    bytes
}
