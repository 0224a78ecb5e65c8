//! Writes values as the commands that recreate them, for slot migrations and AOF rewrites. The commands are those of Redis.

use crate::base::double;
use crate::base::ids::Db;
use crate::data::types::hash::expiring::Expiring;
use crate::data::types::list::End;
use crate::data::types::stream::{Group, Id, Stream};
use crate::data::types::value::Value;
use crate::resp::{Proto, Reply};
use std::ops::{Bound, ControlFlow};

/// Elements that one command adds. Source: Redis 7.0 `AOF_REWRITE_ITEMS_PER_CMD`.
const ELEMENTS: usize = 64;

pub(super) fn command(out: &mut Vec<u8>, args: &[&[u8]]) {
    let mut reply = Reply::new(out, Proto::Resp2);
    reply.array(args.len());
    args.iter().for_each(|arg| reply.bulk(arg));
}

/// Writes SELECT.
pub fn select(out: &mut Vec<u8>, db: Db) {
    command(out, &[b"SELECT", itoa::Buffer::new().format(db.0).as_bytes()]);
}

/// Writes a key's expiry time, if it has one. It follows the value.
pub fn put_expiry(out: &mut Vec<u8>, key: &[u8], time: Option<u64>) {
    if let Some(time) = time {
        command(out, &[b"PEXPIREAT", key, itoa::Buffer::new().format(time).as_bytes()]);
    }
}

/// Writes a whole value.
pub fn put_value(out: &mut Vec<u8>, key: &[u8], value: Value<'_>) {
    let (first, second) = (&mut itoa::Buffer::new(), &mut itoa::Buffer::new());
    let mut batch = Batch::new(out, key);
    match value {
        Value::Bytes(bytes) => command(batch.out, &[b"SET", key, bytes]),
        Value::List(list) => list.each(End::Head, 0..list.len(), |element| batch.push_element(element.text(first))),
        Value::Set(set) => set.iter().for_each(|member| batch.push_member(member.text(first))),
        Value::Hash(hash) => {
            hash.iter()
                .for_each(|(field, value)| batch.push_field(field.text(first), value.text(second), hash.expiring()));
        }
        Value::Zset(zset) => zset.iter().for_each(|(member, score)| batch.push_scored(member.text(first), score)),
        Value::Stream(stream) => _ = StreamCursor::default().write(batch.out, key, stream, usize::MAX),
    }
    batch.flush();
}

/// Groups the elements of one collection into commands.
pub(super) struct Batch<'a> {
    out: &'a mut Vec<u8>,
    key: &'a [u8],
    name: &'static [u8],
    /// The encoded arguments after the key, and their number.
    arguments: Vec<u8>,
    count: usize,
    /// The HPEXPIREAT commands that follow this batch.
    expiries: Vec<u8>,
}

impl<'a> Batch<'a> {
    pub(super) fn new(out: &'a mut Vec<u8>, key: &'a [u8]) -> Batch<'a> {
        Batch { out, key, name: b"", arguments: Vec::new(), count: 0, expiries: Vec::new() }
    }

    /// Returns the approximate length of the output after a flush.
    pub(super) fn end(&self) -> usize {
        self.out.len() + self.arguments.len() + self.expiries.len()
    }

    pub(super) fn push_element(&mut self, element: &[u8]) {
        self.push(b"RPUSH", &[element]);
    }

    pub(super) fn push_member(&mut self, member: &[u8]) {
        self.push(b"SADD", &[member]);
    }

    pub(super) fn push_scored(&mut self, member: &[u8], score: f64) {
        self.push(b"ZADD", &[double::Buffer::new().format(score), member]);
    }

    pub(super) fn push_field(&mut self, field: &[u8], value: &[u8], ttls: Option<&Expiring>) {
        if let Some(time) = ttls.and_then(|ttls| ttls.deadline(field)) {
            command(
                &mut self.expiries,
                &[b"HPEXPIREAT", self.key, time.to_string().as_bytes(), b"FIELDS", b"1", field],
            );
        }
        self.push(b"HMSET", &[field, value]);
    }

    fn push(&mut self, name: &'static [u8], arguments: &[&[u8]]) {
        let mut encoder = Reply::new(&mut self.arguments, Proto::Resp2);
        arguments.iter().for_each(|argument| encoder.bulk(argument));
        (self.name, self.count) = (name, self.count + arguments.len());
        if self.count == ELEMENTS * arguments.len() {
            self.flush();
        }
    }

    pub(super) fn flush(&mut self) {
        if self.count > 0 {
            let mut encoder = Reply::new(self.out, Proto::Resp2);
            encoder.array(2 + std::mem::take(&mut self.count));
            encoder.bulk(self.name);
            encoder.bulk(self.key);
            self.out.append(&mut self.arguments);
            self.out.append(&mut self.expiries);
        }
    }
}

/// How much of a stream has been written.
#[derive(Default)]
pub(super) struct StreamCursor {
    /// The current group, once the entries are done.
    group: Option<Vec<u8>>,
    /// The next entry, or the group's next pending entry. `None` at the start of either.
    next: Option<Id>,
    /// The last producer written. Producers come between the entries and the groups.
    producer: Option<Vec<u8>>,
}

impl StreamCursor {
    /// Continues until `out` has `end` bytes, or the stream is complete.
    pub(super) fn write(&mut self, out: &mut Vec<u8>, key: &[u8], stream: &Stream, end: usize) -> ControlFlow<()> {
        if self.group.is_none() {
            if self.producer.is_none() {
                self.write_entries(out, key, stream, end)?;
            }
            self.write_producers(out, key, stream, end)?;
        }
        let first = self.group.take().map_or(Bound::Unbounded, Bound::Included);
        stream.groups.range((first, Bound::Unbounded)).try_for_each(|(name, group)| {
            self.group = Some(name.clone());
            if out.len() >= end { ControlFlow::Break(()) } else { self.write_group(out, key, name, group, end) }
        })
    }

    fn pause_at(&mut self, id: Id, is_full: bool) -> ControlFlow<()> {
        self.next = is_full.then_some(id);
        if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    fn write_entries(&mut self, out: &mut Vec<u8>, key: &[u8], stream: &Stream, end: usize) -> ControlFlow<()> {
        stream.each(self.next.take().unwrap_or(Id::ZERO), Id { ms: u64::MAX, seq: u64::MAX }, false, |entry| {
            self.pause_at(entry.id, out.len() >= end)?;
            let mut encoder = Reply::new(out, Proto::Resp2);
            encoder.array(3 + entry.texts().count());
            [b"XADD", key, &text(entry.id)].into_iter().for_each(|argument| encoder.bulk(argument));
            entry.texts().for_each(|argument| encoder.bulk(argument.text(&mut itoa::Buffer::new())));
            ControlFlow::Continue(())
        });
        if self.next.is_some() {
            return ControlFlow::Break(());
        }
        if stream.is_empty() {
            command(out, &[b"XADD", key, b"MAXLEN", b"0", b"0-1", b"x", b"y"]);
        }
        let (last, added, deleted) = (text(stream.last_id), text(stream.entries_added), text(stream.max_deleted_id));
        command(out, &[b"XSETID", key, &last, b"ENTRIESADDED", &added, b"MAXDELETEDID", &deleted]);
        ControlFlow::Continue(())
    }

    fn write_producers(&mut self, out: &mut Vec<u8>, key: &[u8], stream: &Stream, end: usize) -> ControlFlow<()> {
        let Some(state) = &stream.idempotency else { return ControlFlow::Continue(()) };
        if self.producer.is_none() {
            let (seconds, max_size) = (text(state.limits().seconds), text(state.limits().max_size));
            command(out, &[b"XCFGSET", key, b"IDMP-DURATION", &seconds, b"IDMP-MAXSIZE", &max_size]);
        }
        while let Some((name, producer)) = state.producer_after(self.producer.as_deref()) {
            producer.iids().for_each(|(iid, id)| command(out, &[b"XIDMPRECORD", key, name, iid, &text(id)]));
            self.producer = Some(name.to_vec());
            if out.len() >= end {
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    }

    fn write_group(
        &mut self,
        out: &mut Vec<u8>,
        key: &[u8],
        name: &[u8],
        group: &Group,
        end: usize,
    ) -> ControlFlow<()> {
        if self.next.is_none() {
            let read = group.entries_read.map_or(text(-1), text);
            command(out, &[b"XGROUP", b"CREATE", key, name, &text(group.last_id), b"ENTRIESREAD", &read]);
            for consumer in group.consumers().filter(|consumer| consumer.pending.is_empty()) {
                command(out, &[b"XGROUP", b"CREATECONSUMER", key, name, &consumer.name]);
            }
        }
        for (id, pending) in group.pending().range(self.next.take().unwrap_or(Id::ZERO)..) {
            self.pause_at(*id, out.len() >= end)?;
            let claim: [&[u8]; 6] = [b"XCLAIM", key, name, &group.consumer(pending.consumer).name, b"0", &text(id)];
            let options: [&[u8]; 6] =
                [b"TIME", &text(pending.delivered), b"RETRYCOUNT", &text(pending.count), b"JUSTID", b"FORCE"];
            command(out, [claim, options].as_flattened());
        }
        ControlFlow::Continue(())
    }
}

fn text(value: impl ToString) -> Vec<u8> {
    value.to_string().into_bytes()
}
