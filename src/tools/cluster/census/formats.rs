//! Decides in which form a value is sent, and tests whether a cluster accepts each form that a source needs.

use crate::data::rdb::commands::put_value;
use crate::data::rdb::dump::{dump, dump_packed};
use crate::data::rdb::write::Style;
use crate::data::types::value::Value;
use crate::node::simple_client::Reply;
use crate::slot::Slot;
use crate::tools::archive::file::Key;
use crate::tools::cluster::member::{Member, keyed, request};
use crate::tools::{Result, commands};
use std::collections::BTreeMap;

/// A collection above this size is built with many small commands. A single RESTORE would block the node, and could exceed
/// `proto-max-bulk-len`.
const LARGE_VALUE: usize = 16 << 20;
/// Replaces `LARGE_VALUE` for streams. It is higher because only RESTORE preserves consumer timestamps.
const LARGE_STREAM: usize = 400 << 20;
/// A larger sample is sent to only one node.
const SMALL_SAMPLE: u64 = 64 << 10;

/// How a value is sent.
pub enum Form<'a> {
    String(&'a [u8]),
    /// As the [`payload`] of a RESTORE.
    Dump,
    /// As many commands.
    Steps,
}

impl<'a> Form<'a> {
    pub fn of(key: Key<'a>) -> Form<'a> {
        let limit = if let Value::Stream(_) = key.value { LARGE_STREAM } else { LARGE_VALUE };
        match key.value {
            _ if key.packed.is_some() => Form::Dump,
            Value::Bytes(bytes) => Form::String(bytes),
            value if value.heap_bytes() > limit => Form::Steps,
            _ => Form::Dump,
        }
    }
}

pub fn payload(key: Key<'_>, style: Style) -> Vec<u8> {
    match (key.packed, key.value) {
        (Some(kind), Value::Bytes(bytes)) => dump_packed(kind, bytes),
        (_, value) => dump(value, style),
    }
}

/// Returns the size of the longest argument that is needed to send a key.
pub fn longest_argument(key: Key<'_>) -> Result<usize> {
    let (mut steps, mut longest) = (Vec::new(), 0);
    match Form::of(key) {
        Form::String(bytes) => return Ok(bytes.len()),
        Form::Dump => return Ok(payload(key, Style::default()).len()),
        Form::Steps => put_value(&mut steps, key.name, key.value),
    }
    commands::for_each(&steps, |step| {
        longest = step.args.iter().map(|arg| arg.len()).fold(longest, usize::max);
        Ok(())
    })?;
    Ok(longest)
}

struct Sample {
    key: Vec<u8>,
    size: u64,
    /// The value's payloads for Redis and for Valkey, if it is sent with RESTORE.
    payloads: Option<[Vec<u8>; 2]>,
}

/// A small value of each format. A format is an RDB type, and any command that only the servers with that type have.
#[derive(Default)]
pub struct Samples(BTreeMap<(u8, Option<&'static str>), Sample>);

impl Samples {
    pub fn add(&mut self, key: Key<'_>, size: u64) {
        let command = match key.value {
            Value::Bytes(_) if key.packed.is_none() => return,
            Value::Hash(hash) if hash.expiring().is_some() => Some("HPEXPIREAT"),
            Value::Json(_) => Some("JSON.SET"),
            Value::Bloom(_) => Some("BF.LOADCHUNK"),
            _ => None,
        };
        let format = (key.packed.unwrap_or_else(|| key.value.rdb_type(Style::default()).0), command);
        if self.0.get(&format).is_none_or(|old| size < old.size / 2) {
            let payloads = || [false, true].map(|for_valkey| payload(key, Style { for_valkey, ..Style::default() }));
            let payloads = matches!(Form::of(key), Form::Dump).then(payloads);
            self.0.insert(format, Sample { key: key.name.to_vec(), size, payloads });
        }
    }

    pub fn merge(&mut self, mut other: Samples) {
        other.0.retain(|format, new| self.0.get(format).is_none_or(|old| new.size < old.size));
        self.0.append(&mut other.0);
    }

    /// Returns why `node`, which owns `slot`, would reject keys. The commands that find this out change nothing: a SET XX of a
    /// missing key, and a RESTORE of an expired one. Large samples are sent only if `is_thorough` is set.
    pub fn rejections(&self, node: &Member, slot: Slot, for_valkey: bool, is_thorough: bool) -> Result<Vec<String>> {
        let name = format!("{{{}}}coreslot-restore-probe", slot.tag()).into_bytes();
        let mut probes = vec![("writes".to_owned(), keyed("SET", &name, "x XX"))];
        for ((_, command), sample) in &self.0 {
            let probe = match (&sample.payloads, command) {
                (Some(payloads), _) if is_thorough || sample.size <= SMALL_SAMPLE => {
                    let payload = payloads[usize::from(for_valkey)].clone();
                    [keyed("RESTORE", &name, "1"), vec![payload], request("ABSTTL")].concat()
                }
                (None, Some(command)) => request(command),
                _ => continue,
            };
            probes.push((format!("key \"{}\"", sample.key.escape_ascii()), probe));
        }
        let (subjects, probes): (Vec<_>, Vec<_>) = probes.into_iter().unzip();
        let explain = |(subject, reply)| match reply {
            Reply::Error(error) if is_rejection(&error) => Some(format!("{node} would reject {subject}: {error}")),
            _ => None,
        };
        Ok(subjects.into_iter().zip(node.pipeline(&probes)?).filter_map(explain).collect())
    }
}

/// Returns whether a real write would get this error too. Redirects pass, and so do errors about the probe's own arguments.
fn is_rejection(error: &str) -> bool {
    match error.split(' ').next() {
        Some("ERR") => !error.contains("wrong number of arguments"),
        Some("NOPERM") => error.contains("to run the"),
        code => matches!(code, Some("MISCONF" | "NOREPLICAS" | "OOM")),
    }
}
