//! Writes RDB values, records and file framing, by default in the format of Redis 7.0.

use super::encode::{put_length, put_lzf, put_string, work_of};
use super::stream::{has_producers, put_stream, supplement};
use super::version::Version;
use super::{kind, opcode};
use crate::base::ids::Db;
pub use crate::data::codec::{Style, Usage};
use crate::data::types::hash::{Form, Hash, expiring::Expiring};
use crate::data::types::list::{List, NodeRef};
use crate::data::types::set::Set;
use crate::data::types::value::Value;
use crate::data::types::zset::Zset;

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
    /// Seconds since its last use. Written only with `Usage::Idle`.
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
    value(out, record.value, style);
}

/// Estimates the cost of writing a value, in uncompressed bytes.
pub fn work_of_value(value: Value<'_>, compressed: bool) -> usize {
    let (bytes, longest) = match value {
        Value::Bytes(bytes) => (bytes.len(), bytes.len()),
        value => (value.heap_bytes(), value.heap_bytes().min(NODE)),
    };
    work_of(bytes, longest, compressed)
}

/// Writes the part of a record that precedes its value.
pub fn record_head(out: &mut Vec<u8>, record: &Record<'_>, style: Style) {
    if let Value::Stream(stream) = record.value {
        supplement::put(out, stream, style.for_valkey);
    }
    if let Some(deadline) = record.deadline {
        out.push(opcode::DEADLINE_MS);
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
    out.push(kind_of(record.value, style));
    put_string(out, record.key, style.compressed);
}

/// Writes the EOF opcode. The caller must append the little-endian checksum of all bytes, including this one.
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

/// Returns the RDB type byte of a value.
pub(super) fn kind_of(value: Value<'_>, style: Style) -> u8 {
    match value {
        Value::Bytes(_) => kind::STRING,
        Value::List(_) => kind::QUICKLIST_2,
        Value::Set(Set::Intset(_)) => kind::SET_INTSET,
        Value::Set(Set::Dict(_)) => kind::SET,
        Value::Zset(zset) if zset.listpack().is_some() => kind::ZSET_LISTPACK,
        Value::Zset(_) => kind::ZSET_2,
        Value::Hash(hash) => match hash.form() {
            Form::Listpack(_) | Form::Record(_) => kind::HASH_LISTPACK,
            Form::Dict(_) => kind::HASH,
            Form::Expiring(_) if style.for_valkey => kind::VALKEY_HASH_2 & !kind::OF_VALKEY,
            Form::Expiring(_) => kind::HASH_EXPIRING,
        },
        Value::Stream(stream) if has_producers(stream, style.for_valkey) => kind::STREAM_4,
        Value::Stream(_) => kind::STREAM_2,
    }
}

/// The first version that can hold a value.
pub(super) fn version_of(value: Value<'_>, style: Style) -> Version {
    match value {
        Value::Hash(hash) if hash.expiring().is_some() => {
            if style.for_valkey {
                Version::VALKEY_9_0
            } else {
                Version::REDIS_7_4
            }
        }
        Value::Stream(stream) if has_producers(stream, style.for_valkey) => Version::REDIS_8_6,
        _ => Version::REDIS_7_0,
    }
}

/// Writes a value without its type byte.
pub(super) fn value(out: &mut Vec<u8>, value: Value<'_>, style: Style) {
    let compressed = style.compressed;
    match value {
        Value::Bytes(bytes) => put_string(out, bytes, compressed),
        Value::List(list) => put_list(out, list, compressed),
        Value::Set(Set::Intset(intset)) => put_string(out, intset.as_bytes(), compressed),
        Value::Set(Set::Dict(dict)) => {
            put_length(out, dict.len() as u64);
            dict.iter().for_each(|(member, ())| put_string(out, member, compressed));
        }
        Value::Zset(zset) => put_zset(out, zset, compressed),
        Value::Hash(hash) => put_hash(out, hash, style),
        Value::Stream(stream) => put_stream(out, stream, compressed, style.for_valkey),
    }
}

fn put_hash(out: &mut Vec<u8>, hash: &Hash, style: Style) {
    let put = &mut |out: &mut Vec<u8>, text: &[u8]| put_string(out, text, style.compressed);
    match hash.form() {
        Form::Listpack(listpack) => put(out, listpack.as_bytes()),
        Form::Record(record) => put(out, record.to_listpack().as_bytes()),
        Form::Dict(dict) => {
            put_length(out, dict.len() as u64);
            for (field, value) in dict.iter() {
                put(out, field);
                put(out, value);
            }
        }
        Form::Expiring(expiring) => {
            put_fields_start(out, expiring, style);
            let mut buffers = (itoa::Buffer::new(), itoa::Buffer::new());
            for (field, value) in hash.iter() {
                put_field(out, expiring, (field.text(&mut buffers.0), value.text(&mut buffers.1)), style, put);
            }
        }
    }
}

/// Writes the header of a hash with field TTLs.
pub(super) fn put_fields_start(out: &mut Vec<u8>, hash: &Expiring, style: Style) {
    if !style.for_valkey {
        out.extend(hash.earliest().to_le_bytes());
    }
    put_length(out, hash.plain().len() as u64);
}

/// Writes one field of a hash with field TTLs, using `put` for strings.
pub(super) fn put_field(
    out: &mut Vec<u8>,
    hash: &Expiring,
    (field, value): (&[u8], &[u8]),
    style: Style,
    put: &mut impl FnMut(&mut Vec<u8>, &[u8]),
) {
    let deadline = hash.deadline(field);
    if !style.for_valkey {
        // The offset from the earliest expiry time, plus one. 0 means no TTL.
        put_length(out, deadline.map_or(0, |deadline| deadline - hash.earliest() + 1));
    }
    put(out, field);
    put(out, value);
    if style.for_valkey {
        out.extend(deadline.map_or(-1, |deadline| deadline as i64).to_le_bytes());
    }
}

fn put_list(out: &mut Vec<u8>, list: &List, compressed: bool) {
    put_length(out, list.node_count() as u64);
    list.nodes().for_each(|node| put_node(out, node, &mut |out, text| put_string(out, text, compressed)));
}

/// Writes a list node, using `put` for strings.
pub(super) fn put_node(out: &mut Vec<u8>, node: NodeRef<'_>, put: &mut impl FnMut(&mut Vec<u8>, &[u8])) {
    put_length(out, if let NodeRef::Plain(_) = node { kind::PLAIN_NODE } else { kind::PACKED_NODE });
    match node {
        NodeRef::Plain(bytes) => put(out, bytes),
        NodeRef::Packed(pack) => put(out, pack.as_bytes()),
        // As in Redis, the node stays compressed regardless of `rdbcompression`.
        NodeRef::Compressed(pack) => put_lzf(out, pack.as_bytes(), pack.size()),
    }
}

/// Writes a sorted set. As in Redis, a large one is written in descending score order, which loads fastest.
fn put_zset(out: &mut Vec<u8>, zset: &Zset, compressed: bool) {
    if let Some(listpack) = zset.listpack() {
        return put_string(out, listpack.as_bytes(), compressed);
    }
    put_length(out, zset.len() as u64);
    let mut buffer = itoa::Buffer::new();
    for (member, score) in zset.range(0..zset.len(), true) {
        put_string(out, member.text(&mut buffer), compressed);
        out.extend(score.to_le_bytes());
    }
}
