//! Writes the keys of snapshots to a cluster. Each key appears atomically, so an interrupted run can be repeated.

use super::Result;
use super::capacity::Watch;
use super::census::{Census, Selection};
use super::router::{Batch, Router};
use crate::base::lock::lock;
use crate::data::rdb::commands::put_value;
use crate::data::rdb::dump::{dump, dump_packed};
use crate::data::rdb::write::Style;
use crate::data::types::value::Value;
use crate::node::simple_client::{Reply, write_command};
use crate::resp::{self, Proto};
use crate::slot::Slot;
use crate::tools::archive::file::{DataFile, Key};
use crate::tools::commands;
use crate::tools::progress::in_parallel;
use std::sync::Mutex;

/// A collection above this size is built with many small commands. A single RESTORE would block the node, and could exceed
/// `proto-max-bulk-len`.
const LARGE_VALUE: usize = 16 << 20;
/// Replaces `LARGE_VALUE` for streams. It is higher because only RESTORE preserves consumer timestamps.
const LARGE_STREAM: usize = 400 << 20;
/// The approximate size limit of one MSET.
const GROUP_BYTES: usize = 16 << 10;

/// Uploads the selected keys. Returns the number written, and the number of existing keys that were kept.
pub fn upload(
    files: &[DataFile],
    census: &Census,
    selection: &Selection,
    target: &Router,
    replaces: bool,
    watch: &mut Watch,
) -> Result<(u64, u64)> {
    let style = Style { for_valkey: target.primaries()[0].info()?.is_valkey(), ..Style::default() };
    let mut files = Vec::from_iter(files);
    if replaces {
        // The last write wins when replacing, so reverse the order to give the first file precedence.
        files.reverse();
    }
    let queues = Vec::from_iter(files.chunks(if census.overlaps() { files.len() } else { 1 }));
    let watch = Mutex::new(watch);
    let poll = || lock(&watch).poll();
    let counts = in_parallel(&queues, |files| {
        let (router, batch, group) = (target.clone(), Batch::default(), Group::default());
        let mut writer = Writer { router, replaces, style, db: 0, batch, group, keys: 0, kept: 0, poll: &poll };
        for file in *files {
            selection.read(file, "copying", |key, slot| writer.add(key, slot))?;
            writer.flush()?;
        }
        Ok((writer.keys - writer.kept, writer.kept))
    })?;
    Ok(counts.into_iter().fold((0, 0), |sum, more| (sum.0 + more.0, sum.1 + more.1)))
}

/// Consecutive string keys of one slot, which are written with a single MSET or MSETNX.
#[derive(Default)]
struct Group {
    slot: Option<Slot>,
    count: usize,
    arguments: Vec<u8>,
}

struct Writer<'a> {
    router: Router,
    replaces: bool,
    style: Style,
    db: u32,
    batch: Batch,
    group: Group,
    keys: u64,
    kept: u64,
    poll: &'a dyn Fn() -> Result,
}

impl Writer<'_> {
    fn add(&mut self, key: Key<'_>, slot: Slot) -> Result {
        if key.db != self.db || self.batch.is_full() {
            self.flush()?;
        }
        (self.db, self.keys) = (key.db, self.keys + 1);
        let mut digits = itoa::Buffer::new();
        let expiry = digits.format(key.expiry.unwrap_or(0)).as_bytes();
        let mut restore = |payload: Vec<u8>| {
            let args = [b"RESTORE", key.name, expiry, &payload, b"ABSTTL", b"REPLACE"];
            self.batch.push_with(slot, |bytes| write_command(bytes, &args[..5 + usize::from(self.replaces)]));
        };
        match key.value {
            Value::Bytes(bytes) if let Some(kind) = key.packed => restore(dump_packed(kind, bytes)),
            Value::Bytes(value) if key.expiry.is_none() => {
                if self.group.slot != Some(slot) || self.group.arguments.len() + value.len() > GROUP_BYTES {
                    self.end_group();
                }
                (self.group.slot, self.group.count) = (Some(slot), self.group.count + 1);
                let mut encoder = resp::Reply::new(&mut self.group.arguments, Proto::Resp2);
                encoder.bulk(key.name);
                encoder.bulk(value);
            }
            Value::Bytes(value) => {
                let args = [b"SET", key.name, value, b"PXAT", expiry, b"NX"];
                self.batch.push_with(slot, |bytes| write_command(bytes, &args[..6 - usize::from(self.replaces)]));
            }
            value if value.heap_bytes() > if let Value::Stream(_) = value { LARGE_STREAM } else { LARGE_VALUE } => {
                self.add_in_steps(key, slot)?
            }
            value => restore(dump(value, self.style)),
        }
        Ok(())
    }

    fn end_group(&mut self) {
        let Some(slot) = self.group.slot.take() else { return };
        self.batch.push_with(slot, |bytes| {
            let mut encoder = resp::Reply::new(bytes, Proto::Resp2);
            encoder.array(1 + 2 * self.group.count);
            encoder.bulk(match (std::mem::take(&mut self.group.count), self.replaces) {
                (1, true) => b"SET",
                (1, false) => b"SETNX",
                (_, true) => b"MSET",
                (_, false) => b"MSETNX",
            });
            bytes.append(&mut self.group.arguments);
        });
    }

    fn flush(&mut self) -> Result {
        self.end_group();
        let mut singles = Batch::default();
        let exists = |reply: &Reply| match reply {
            Reply::Error(error) => error.starts_with("BUSYKEY"),
            Reply::Text(nil) => nil.is_empty(),
            other => *other == Reply::Number(0),
        };
        for (index, reply) in self
            .router
            .attempt(self.db, &self.batch)
            .iter()
            .enumerate()
            .filter(|(_, it)| exists(it) || matches!(it, Reply::Error(_)))
        {
            commands::for_each(self.batch.command(index), |command| {
                match command.name() {
                    // Retry key by key: some of the keys exist, or their slot is being migrated.
                    "mset" | "msetnx" => command.args[1..]
                        .chunks(2)
                        .for_each(|pair| singles.push(pair[0], &[&command.args[0][1..], pair[0], pair[1]])),
                    _ if exists(reply) => self.kept += 1,
                    _ => singles.push(command.args[1], &command.args),
                }
                Ok(())
            })?;
        }
        for (index, reply) in self.router.execute(self.db, &singles)?.iter().enumerate() {
            if exists(reply) { self.kept += 1 } else { self.router.check(&singles, index, reply)? }
        }
        self.batch.clear();
        (self.poll)()
    }

    /// Builds a large collection under a temporary key, and then renames it. The temporary key has a TTL, so that it expires if
    /// the run is interrupted.
    fn add_in_steps(&mut self, key: Key<'_>, slot: Slot) -> Result {
        self.flush()?;
        let temporary = [format!("{{{}}}coreslot-restore:", slot.tag()).as_bytes(), key.name].concat();
        let (temporary, mut batch, mut steps) = (&temporary[..], Batch::default(), Vec::new());
        batch.push(key.name, &[b"EXISTS", key.name]);
        if self.router.execute(self.db, &std::mem::take(&mut batch))? == [Reply::Number(1)] && !self.replaces {
            self.kept += 1;
            return Ok(());
        }
        // These commands are not idempotent, so they are never retried.
        let send = |batch: Batch| {
            let replies = self.router.attempt(self.db, &batch);
            replies.iter().enumerate().try_for_each(|(index, reply)| self.router.check(&batch, index, reply))?;
            (self.poll)().map(|()| replies)
        };
        batch.push(temporary, &[b"UNLINK", temporary]);
        put_value(&mut steps, temporary, key.value);
        commands::for_each(&steps, |step| {
            batch.push(temporary, &step.args);
            if batch.is_full() || step.end == steps.len() {
                batch.push(temporary, &[b"EXPIRE", temporary, b"3600"]);
                send(std::mem::take(&mut batch))?;
            }
            Ok(())
        })?;
        match key.expiry {
            Some(expiry) => batch.push(temporary, &[b"PEXPIREAT", temporary, expiry.to_string().as_bytes()]),
            None => batch.push(temporary, &[b"PERSIST", temporary]),
        }
        batch.push(temporary, &[if self.replaces { &b"RENAME"[..] } else { b"RENAMENX" }, temporary, key.name]);
        batch.push(temporary, &[b"UNLINK", temporary]);
        self.kept += u64::from(send(batch)?[1] == Reply::Number(0));
        Ok(())
    }
}
