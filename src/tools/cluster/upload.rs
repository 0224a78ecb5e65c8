//! Writes the keys of snapshots to a cluster. Each key appears atomically, so an interrupted run can be repeated.

use super::Result;
use super::capacity::Watch;
use super::census::formats::{Form, payload};
use super::census::{Census, Selection};
use super::router::{Batch, Router};
use crate::base::lock::lock;
use crate::data::rdb::commands::put_value;
use crate::data::rdb::write::Style;
use crate::node::simple_client::{Reply, write_command};
use crate::resp::{self, Proto};
use crate::slot::Slot;
use crate::tools::archive::file::{DataFile, Key};
use crate::tools::commands;
use crate::tools::progress::{in_parallel, unix_ms};
use std::sync::Mutex;

/// How far a node's clock may be ahead of this machine's, in milliseconds.
const CLOCK_TOLERANCE: u64 = 300_000;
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
        match Form::of(key) {
            Form::String(value) if key.expiry.is_none() => {
                if self.group.slot != Some(slot) || self.group.arguments.len() + value.len() > GROUP_BYTES {
                    self.end_group();
                }
                (self.group.slot, self.group.count) = (Some(slot), self.group.count + 1);
                let mut encoder = resp::Reply::new(&mut self.group.arguments, Proto::Resp2);
                encoder.bulk(key.name);
                encoder.bulk(value);
            }
            Form::String(value) => {
                let args = [b"SET", key.name, value, b"PXAT", expiry, b"NX"];
                self.batch.push_with(slot, |bytes| write_command(bytes, &args[..6 - usize::from(self.replaces)]));
            }
            Form::Dump => {
                let args = [b"RESTORE", key.name, expiry, &payload(key, self.style), b"ABSTTL", b"REPLACE"];
                self.batch.push_with(slot, |bytes| write_command(bytes, &args[..5 + usize::from(self.replaces)]));
            }
            Form::Steps => {
                self.flush()?;
                self.add_in_steps(key, slot).map_err(|error| explain(self.db, key.name, &error))?
            }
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
            if exists(reply) {
                self.kept += 1
            } else if let Err(error) = self.router.check(&singles, index, reply) {
                commands::for_each(singles.command(index), |command| Err(explain(self.db, command.args[1], &error)))?;
            }
        }
        self.batch.clear();
        (self.poll)()
    }

    /// Builds a large collection under a temporary key, and then renames it. The temporary key has a TTL, so that it expires if
    /// the run is interrupted.
    fn add_in_steps(&mut self, key: Key<'_>, slot: Slot) -> Result {
        let temporary = [format!("{{{}}}coreslot-restore:", slot.tag()).as_bytes(), key.name].concat();
        let (temporary, mut batch, mut steps) = (&temporary[..], Batch::default(), Vec::new());
        batch.push(key.name, &[b"EXISTS", key.name]);
        if self.router.execute(self.db, &std::mem::take(&mut batch))? == [Reply::Number(1)] && !self.replaces {
            self.kept += 1;
            return Ok(());
        }
        // These commands are not idempotent, so they are never retried.
        let check = |batch: &Batch, replies: Vec<Reply>| {
            replies.iter().enumerate().try_for_each(|(index, reply)| self.router.check(batch, index, reply))?;
            (self.poll)()
        };
        batch.push(temporary, &[b"UNLINK", temporary]);
        put_value(&mut steps, temporary, key.value);
        commands::for_each(&steps, |step| {
            batch.push(temporary, &step.args);
            if batch.is_full() || step.end == steps.len() {
                batch.push(temporary, &[b"EXPIRE", temporary, b"3600"]);
                check(&batch, self.router.attempt(self.db, &batch))?;
                batch.clear();
            }
            Ok(())
        })?;
        match key.expiry {
            Some(expiry) => batch.push(temporary, &[b"PEXPIREAT", temporary, expiry.to_string().as_bytes()]),
            None => batch.push(temporary, &[b"PERSIST", temporary]),
        }
        batch.push(temporary, &[if self.replaces { &b"RENAME"[..] } else { b"RENAMENX" }, temporary, key.name]);
        batch.push(temporary, &[b"UNLINK", temporary]);
        let mut replies = self.router.attempt(self.db, &batch);
        match &replies[1] {
            Reply::Number(0) => self.kept += 1,
            // The key, or its last field, has expired since it was read.
            Reply::Error(error) if error == "ERR no such key" && key.is_expired(unix_ms() + CLOCK_TOLERANCE) => {
                (replies[1], self.keys) = (Reply::Number(0), self.keys - 1)
            }
            _ => {}
        }
        check(&batch, replies)
    }
}

fn explain(db: u32, key: &[u8], error: &str) -> String {
    format!("key \"{}\" in database {db}: {error}", key.escape_ascii())
}
