//! Writes a stream as the commands that recreate it.
//!
//! XCLAIM cannot create a pending entry for a message that has been trimmed or deleted. Such a message is therefore added as a
//! *placeholder*, and removed again after the groups. The stream's counters are raised until then, so that no command is rejected.

use super::{Group, Id, Stream};
use crate::codec::batch::command;
use coreslot_resp::{Proto, Reply};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::ops::{Bound, ControlFlow};

/// The parts of the output, in order.
#[derive(Clone, Copy, Default)]
enum Stage {
    #[default]
    Start,
    Entries,
    /// The placeholders after the last entry.
    Tail,
    Producers,
    Groups,
    Cleanup,
}

/// The position at which writing a stream resumes.
#[derive(Default)]
pub struct StreamCursor {
    stage: Stage,
    /// The name of the group being written.
    group: Option<Vec<u8>>,
    /// The ID of the next stream entry to write or, if `group` is set, of that group's next pending entry. `None` means start
    /// from the first entry.
    next: Option<Id>,
    /// The name of the last `XADD IDMP` producer written.
    producer: Option<Vec<u8>>,
    /// Each group's lowest pending ID that may still need a placeholder, with the group's name.
    pending: BinaryHeap<Reverse<(Id, Vec<u8>)>>,
    /// The ID of the last entry or placeholder written.
    last_added: Id,
    placeholders: u64,
    /// The placeholders that follow an entry, and so cannot be removed by trimming.
    to_delete: Vec<Id>,
}

impl StreamCursor {
    /// Appends commands to `out`, and pauses once `out` has at least `end` bytes. Returns `Break` if it paused, or `Continue` if
    /// the whole stream has been written.
    pub fn write(&mut self, out: &mut Vec<u8>, key: &[u8], stream: &Stream, end: usize) -> ControlFlow<()> {
        loop {
            self.stage = match self.stage {
                Stage::Start => {
                    for (name, group) in stream.groups.iter() {
                        self.pending.extend(group.pending().keys(..).next().map(|id| Reverse((*id, name.clone()))));
                    }
                    Stage::Entries
                }
                Stage::Entries => {
                    self.write_entries(out, key, stream, end)?;
                    Stage::Tail
                }
                Stage::Tail => {
                    self.write_placeholders(out, key, stream, None, end)?;
                    self.write_counters(out, key, stream);
                    Stage::Producers
                }
                Stage::Producers => {
                    self.write_producers(out, key, stream, end)?;
                    Stage::Groups
                }
                Stage::Groups => {
                    for (name, group) in stream.groups.range(self.group.take().unwrap_or_default()..) {
                        self.group = Some(name.clone());
                        pause_if(out.len() >= end)?;
                        self.write_group(out, key, name, group, end)?;
                    }
                    Stage::Cleanup
                }
                Stage::Cleanup => return self.clean_up(out, key, stream, end),
            };
        }
    }

    fn pause_at(&mut self, id: Id, is_full: bool) -> ControlFlow<()> {
        self.next = is_full.then_some(id);
        pause_if(is_full)
    }

    fn write_entries(&mut self, out: &mut Vec<u8>, key: &[u8], stream: &Stream, end: usize) -> ControlFlow<()> {
        stream.each(self.next.take().unwrap_or(Id::ZERO), Id::MAX, false, |entry| {
            let has_paused = self.write_placeholders(out, key, stream, Some(entry.id), end).is_break();
            self.pause_at(entry.id, has_paused || out.len() >= end)?;
            let mut encoder = Reply::new(out, Proto::Resp2);
            encoder.array(3 + entry.texts().count());
            [b"XADD", key, &text(entry.id)].into_iter().for_each(|argument| encoder.bulk(argument));
            entry.texts().for_each(|argument| encoder.bulk(argument.text(&mut itoa::Buffer::new())));
            self.last_added = entry.id;
            ControlFlow::Continue(())
        });
        pause_if(self.next.is_some())
    }

    /// Writes the placeholders that precede the entry `before`, or all that remain.
    fn write_placeholders(
        &mut self,
        out: &mut Vec<u8>,
        key: &[u8],
        stream: &Stream,
        before: Option<Id>,
        end: usize,
    ) -> ControlFlow<()> {
        while let Some(mut lowest) = self.pending.peek_mut() {
            let Reverse((id, name)) = &mut *lowest;
            if before.is_some_and(|before| *id >= before) {
                break;
            }
            if *id > self.last_added {
                pause_if(out.len() >= end)?;
                command(out, &[b"XADD", key, &text(*id), b"x", b"y"]);
                (self.last_added, self.placeholders) = (*id, self.placeholders + 1);
                self.to_delete.extend(Some(*id).filter(|id| !stream.is_empty() && *id > stream.first_id()));
            }
            match stream.groups[&*name].pending().range((Bound::Excluded(*id), Bound::Unbounded)).next() {
                Some((next, _)) => *id = *next,
                None => drop(PeekMut::pop(lowest)),
            }
        }
        ControlFlow::Continue(())
    }

    /// Returns the last ID and the count of added entries that hold while the groups are written. XSETID may have set the real
    /// values below the greatest deleted ID and below a group's read counter.
    fn raised_counters(&self, stream: &Stream) -> (Id, u64) {
        let added = stream.entries_added.max(stream.len() + self.placeholders);
        let added = stream.groups.values().filter_map(|group| group.entries_read).fold(added, u64::max);
        (stream.last_id.max(stream.max_deleted_id).max(self.last_added), added)
    }

    fn write_counters(&self, out: &mut Vec<u8>, key: &[u8], stream: &Stream) {
        if self.last_added == Id::ZERO {
            command(out, &[b"XADD", key, b"MAXLEN", b"0", b"0-1", b"x", b"y"]);
        }
        set_id(out, key, self.raised_counters(stream), stream.max_deleted_id);
    }

    /// Removes the placeholders, and restores the counters.
    fn clean_up(&mut self, out: &mut Vec<u8>, key: &[u8], stream: &Stream, end: usize) -> ControlFlow<()> {
        while let Some(id) = self.to_delete.pop() {
            command(out, &[b"XDEL", key, &text(id)]);
            pause_if(out.len() >= end)?;
        }
        let (raised, counters) = (self.raised_counters(stream), (stream.last_id, stream.entries_added));
        if self.placeholders > 0 {
            command(out, &[b"XTRIM", key, b"MAXLEN", &text(stream.len())]);
            set_id(out, key, raised, stream.max_deleted_id);
        }
        if raised != counters {
            set_id(out, key, counters, Id::ZERO);
        }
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
            let read = group.entries_read.map_or(text(-1), counter);
            command(out, &[b"XGROUP", b"CREATE", key, name, &text(group.last_id), b"ENTRIESREAD", &read]);
            for consumer in group.consumers().filter(|consumer| consumer.pending.is_empty()) {
                command(out, &[b"XGROUP", b"CREATECONSUMER", key, name, &consumer.name]);
            }
        }
        for (id, pending) in group.pending().range(self.next.take().unwrap_or(Id::ZERO)..) {
            self.pause_at(*id, out.len() >= end)?;
            let claim: [&[u8]; 6] = [b"XCLAIM", key, name, &group.consumer(pending.consumer).name, b"0", &text(id)];
            let options: [&[u8]; 6] =
                [b"TIME", &text(pending.delivered), b"RETRYCOUNT", &counter(pending.count), b"JUSTID", b"FORCE"];
            command(out, [claim, options].as_flattened());
        }
        ControlFlow::Continue(())
    }
}

/// Writes XSETID. A `max_deleted` of zero leaves that ID unchanged.
fn set_id(out: &mut Vec<u8>, key: &[u8], (last, added): (Id, u64), max_deleted: Id) {
    command(out, &[b"XSETID", key, &text(last), b"ENTRIESADDED", &counter(added), b"MAXDELETEDID", &text(max_deleted)]);
}

fn pause_if(is_full: bool) -> ControlFlow<()> {
    if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
}

/// Formats a counter, limited to what commands accept.
fn counter(value: u64) -> Vec<u8> {
    text(value.min(i64::MAX as u64))
}

fn text(value: impl ToString) -> Vec<u8> {
    value.to_string().into_bytes()
}
