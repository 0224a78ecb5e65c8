//! Writes a stream as the commands that recreate it.

use super::{Group, Id, Stream};
use crate::data::codec::batch::command;
use crate::resp::{Proto, Reply};
use std::ops::{Bound, ControlFlow};

/// The position at which writing a stream resumes.
#[derive(Default)]
pub struct StreamCursor {
    /// The name of the group being written. `None` until all entries and producers have been written.
    group: Option<Vec<u8>>,
    /// The ID of the next stream entry to write or, if `group` is set, of that group's next pending entry. `None` means start
    /// from the first entry.
    next: Option<Id>,
    /// The name of the last `XADD IDMP` producer written. Producers are written after the entries and before the groups.
    producer: Option<Vec<u8>>,
}

impl StreamCursor {
    /// Appends commands to `out`, and pauses once `out` has at least `end` bytes. Returns `Break` if it paused, or `Continue` if
    /// the whole stream has been written.
    pub fn write(&mut self, out: &mut Vec<u8>, key: &[u8], stream: &Stream, end: usize) -> ControlFlow<()> {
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
