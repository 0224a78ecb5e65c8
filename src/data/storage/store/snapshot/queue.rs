//! Queues the keys that a snapshot has *captured* but not yet output, and accounts for their memory. Capturing serializes a small
//! value immediately. It *freezes* a large value: it takes a copy-on-write clone, which is serialized later.

use super::notes::Original;
use crate::rdb::commands;
use crate::rdb::frozen::Frozen;
use crate::rdb::write::{self, Record, Style};
use crate::store::change::Extent;
use crate::store::contents::Contents;
use crate::types::value::{Kind, Value};
use coreslot_base::heap::thread_balance;
use coreslot_base::ids::Db;
use coreslot_base::simulation::{RarePath, Threshold};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

/// A value that is serialized in several steps.
struct Large {
    frame: Frame,
    value: Frozen,
    cell: u32,
    /// `size` is the value's memory usage. `unshared` is how much of it only the snapshot uses.
    size: usize,
    unshared: usize,
}

enum Frame {
    /// The bytes of the RDB record that precede the value. Empty once they have been written.
    Record(Vec<u8>),
    /// The database, key and expiry time, when the output is commands. Commands for other keys may come between this value's
    /// steps, so each step selects the database again.
    Commands(Db, Box<[u8]>, Option<u64>),
}

#[derive(Default)]
pub struct Queue {
    style: Style,
    /// Whether the output is commands rather than RDB records.
    as_commands: bool,
    /// The time of the snapshot, in Unix milliseconds.
    now: u64,
    /// Buffers of complete records: `sealed` has the full ones, and `open` is being filled. Each buffer begins by selecting its
    /// database. `selected` is the database in effect at the end of `open`.
    sealed: VecDeque<Vec<u8>>,
    sealed_bytes: usize,
    open: Vec<u8>,
    selected: Option<Db>,
    large: VecDeque<Large>,
    /// Maps the cell of each value in `large` to its sequence number. `first` is the sequence number of `large[0]`.
    numbers: BTreeMap<u32, usize>,
    first: usize,
    /// The total unshared bytes of the `large` values. `charged` is the total with each value capped at `max_charge`.
    unshared: usize,
    charged: usize,
    max_charge: usize,
    /// The number of keys captured since the last call to `take_key_count`.
    keys: usize,
    /// During a write to a `large` value: its index, and the thread's heap balance minus the live value's size. What the write adds
    /// to that difference is memory that only the snapshot uses.
    write: Option<(usize, isize)>,
}

impl Queue {
    /// Creates an empty queue. One large value is charged at most a quarter of `budget`,
    /// so that deleting one huge key does not stop all writes.
    pub fn new(style: Style, now: u64, budget: usize) -> Queue {
        Queue { style, now, max_charge: budget / 4, ..Queue::default() }
    }

    pub fn use_commands(&mut self) {
        self.as_commands = true;
    }

    pub fn bytes(&self) -> usize {
        self.sealed_bytes + self.open.capacity() + self.unshared
    }

    pub fn retained_bytes(&self) -> usize {
        self.sealed_bytes + self.open.len() + self.unshared
    }

    /// Returns the bytes that count toward the budget.
    pub fn charged_bytes(&self) -> usize {
        self.sealed_bytes + self.open.len() + self.charged
    }

    pub fn has_large(&self) -> bool {
        !self.large.is_empty()
    }

    /// Returns whether the output so far ends inside a record.
    pub fn is_in_record(&self) -> bool {
        matches!(self.large.front(), Some(Large { frame: Frame::Record(head), .. }) if head.is_empty())
    }

    pub fn take_key_count(&mut self) -> usize {
        std::mem::take(&mut self.keys)
    }

    /// Serializes or freezes an entry in the state that it had when the snapshot began. A collection is frozen if it
    /// has more than `max_serialized` bytes. Returns the work done, in bytes.
    pub fn capture(
        &mut self,
        contents: Contents<'_>,
        db: Db,
        cell: u32,
        original: Option<Original>,
        max_serialized: usize,
    ) -> usize {
        let Original { expiry, undo } =
            original.unwrap_or_else(|| Original { expiry: contents.expiry(cell), undo: None });
        let (idle, frequency) = contents.usage(cell, self.now);
        let (mut restored, mut balance, mut copy) = (Vec::new(), None, None);
        let mut record = Record {
            key: contents.key(cell),
            value: contents.value(cell, &mut copy),
            deadline: expiry,
            idle,
            frequency,
        };
        self.keys += 1;
        let frozen = match (contents.outside(cell), undo) {
            (None, _) => None,
            (Some(at), _) if at.kind != Kind::String => (record.value.heap_bytes() > max_serialized)
                .then(|| {
                    balance = Some(thread_balance());
                    Frozen::of_any_size(record.value)
                })
                .flatten(),
            (Some(at), None) => Frozen::of_string(contents.objects.string(at.number)),
            (Some(at), Some(undo)) if undo.length() > Threshold::WrittenAtOnce.get() => {
                Some(Frozen::of_edited(contents.objects.string(at.number), *undo))
            }
            (Some(at), Some(undo)) => {
                undo.restore(contents.objects.string(at.number), 0..undo.length(), &mut restored);
                record.value = Value::Bytes(&restored);
                None
            }
        };
        let Some(value) = frozen else { return self.serialize(db, &record) };
        let frame = if self.as_commands {
            Frame::Commands(db, record.key.into(), expiry)
        } else {
            let mut head = Vec::new();
            write::select(&mut head, db);
            write::record_head(&mut head, &record, self.style);
            Frame::Record(head)
        };
        let copied = balance.map_or(0, |before| size_of::<Large>().saturating_add_signed(thread_balance() - before));
        self.numbers.insert(cell, self.first + self.large.len());
        self.large.push_back(Large { frame, value, cell, size: contents.memory_usage(cell), unshared: 0 });
        self.set_unshared(self.large.len() - 1, copied);
        0
    }

    fn serialize(&mut self, db: Db, record: &Record<'_>) -> usize {
        let (out, selects) = (&mut self.open, self.selected.replace(db) != Some(db));
        let before = out.len();
        if self.as_commands {
            if selects {
                commands::select(out, db);
            }
            commands::put_value(out, record.key, record.value);
            commands::put_expiry(out, record.key, record.deadline);
            return out.len() - before;
        }
        if selects {
            write::select(out, db);
        }
        write::record(out, record, self.style);
        (out.len() - before).max(write::work_of_value(record.value, self.style.compressed))
    }

    /// Accounts for a change to a captured entry: seals the `open` buffer if it is full and, if the entry is a queued large
    /// value, starts to measure what the change unshares.
    pub(super) fn record_change(&mut self, contents: Contents<'_>, cell: u32, extent: Extent<'_>) {
        if self.open.len() >= Threshold::SnapshotPart.get() {
            self.sealed_bytes += self.open.len();
            self.sealed.push_back(self.open.clone());
            self.open.clear();
            self.selected = None;
        }
        let Some(index) = self.numbers.get(&cell).map(|number| number - self.first) else { return };
        if extent == Extent::Whole || contents.kind(cell) == Kind::String {
            self.numbers.remove(&cell);
            self.set_unshared(index, self.large[index].size);
        } else {
            self.write = Some((index, thread_balance() - contents.memory_usage(cell) as isize));
        }
    }

    pub(super) fn end_change(&mut self, contents: Contents<'_>, cell: u32) {
        let Some((index, before)) = self.write.take() else { return };
        let (Large { size, unshared, .. }, after) =
            (&self.large[index], thread_balance() - contents.memory_usage(cell) as isize);
        self.set_unshared(index, unshared.saturating_add_signed(after - before).min(*size));
    }

    pub(super) fn relocate(&mut self, from: u32, to: u32) {
        if let Some(number) = self.numbers.remove(&from) {
            self.numbers.insert(to, number);
            self.large[number - self.first].cell = to;
        }
    }

    fn set_unshared(&mut self, index: usize, bytes: usize) {
        let before = std::mem::replace(&mut self.large[index].unshared, bytes);
        self.unshared = self.unshared - before + bytes;
        self.charged = self.charged - before.min(self.max_charge) + bytes.min(self.max_charge);
    }

    /// If `string` is being serialized, tries to save its `ranges` and drop the queue's reference, so that the caller can edit
    /// the string in place. Returns true on success, in which case `end_edit` must follow.
    pub fn begin_edit(&mut self, string: &Arc<Vec<u8>>, ranges: &[Range<usize>]) -> bool {
        let cost = self.large.front_mut().and_then(|large| large.value.begin_edit(string, ranges));
        cost.inspect(|bytes| self.set_unshared(0, *bytes)).is_some()
    }

    pub fn end_edit(&mut self, string: Arc<Vec<u8>>) {
        self.large[0].value.end_edit(string);
    }

    /// Appends the next buffer of complete records to `out`, and returns the number of bytes appended. Appends nothing while the
    /// record of a large value is partly written.
    pub fn deliver_records(&mut self, out: &mut Vec<u8>) -> usize {
        let before = out.len();
        if self.is_in_record() {
            return 0;
        }
        if let Some(run) = self.sealed.pop_front() {
            self.sealed_bytes -= run.len();
            out.extend(run);
        } else {
            out.append(&mut self.open);
            self.selected = None;
        }
        out.len() - before
    }

    /// Appends about `budget` bytes of the first large value to `out`. Once the value is fully written, returns the work done,
    /// and the value for the caller to free.
    pub fn deliver_large(&mut self, out: &mut Vec<u8>, budget: usize) -> Option<(usize, Frozen)> {
        let start = out.len();
        let Large { frame, value, .. } = self.large.front_mut()?;
        let (work, is_complete) = match frame {
            Frame::Record(head) => {
                out.append(head);
                value.write(out, budget, self.style)
            }
            Frame::Commands(db, key, expiry) => {
                commands::select(out, *db);
                let is_complete = value.write_commands(out, key, budget);
                commands::put_expiry(out, key, expiry.filter(|_| is_complete));
                (out.len() - start, is_complete)
            }
        };
        if !is_complete {
            RarePath::SnapshotValueInPieces.reached();
            return None;
        }
        self.set_unshared(0, 0);
        let large = self.large.pop_front()?;
        if self.numbers.get(&large.cell) == Some(&self.first) {
            self.numbers.remove(&large.cell);
        }
        self.first += 1;
        Some((work, large.value))
    }

    /// Returns the values that were not delivered, to be freed.
    pub fn into_frozen(self) -> impl Iterator<Item = Frozen> {
        self.large.into_iter().map(|large| large.value)
    }
}
