//! Turns the log into appends to the AOF: adds SELECT commands and annotations, and numbers the appends.
//!
//! An *append* is a chunk of commands queued for the AOF's writer. An *annotation* is a comment line in the AOF, which records a
//! timestamp, a replication offset or the slots that are being imported.

use super::Sink;
use bytes::Bytes;
use coreslot_base::ids::Db;
use coreslot_contract::log::{IMPORTS_ANNOTATION, OFFSET_ANNOTATION, UNTIMED_ANNOTATION, select};
use coreslot_slot::set::SlotSet;
use std::sync::Arc;

/// The writer of the AOF.
pub trait DiskSink: Sink {
    /// Queues `chunks` as append number `number`, followed by an fsync if `syncs` is set. This is called with the log locked, so
    /// it must not do I/O.
    fn push(&self, chunks: &mut Vec<Bytes>, number: u64, syncs: bool);
}

/// The state for appending to the current AOF file.
#[derive(Default)]
pub struct DiskFeed {
    /// The AOF writer, or `None` if commands are being dropped.
    sink: Option<Arc<dyn DiskSink>>,
    /// The database that is selected at the end of the file.
    selected: Option<Db>,
    /// The source of the Unix time in seconds, or `None` if AOF timestamps are disabled.
    clock: Option<fn() -> u64>,
    /// The last timestamp written to the current file, or 0 if none applies.
    timestamp: u64,
    /// Whether the AOF records replication offsets.
    has_offsets: bool,
    /// The last replication offset recorded in the current file.
    offset: Option<u64>,
    /// The slots that are being imported, if any.
    imports: Option<SlotSet>,
    /// The data buffered for the next append.
    chunks: Vec<Bytes>,
    /// The numbers of the last queued append and the last written append.
    appended: u64,
    written: u64,
    /// The number of bytes queued since `take_due` was last called.
    undriven: usize,
    /// Whether the AOF is closed for shutdown.
    is_closed: bool,
    pub(super) lineage: crate::lineage::Tracker,
}

impl DiskFeed {
    /// Starts appending to a new file. Without a `sink`, commands are dropped.
    pub fn begin_file(&mut self, sink: Option<Arc<dyn DiskSink>>) {
        (self.sink, self.selected, self.offset) = (sink.filter(|_| !self.is_closed), None, None);
        self.timestamp = 0;
        self.lineage.begin_file();
    }

    /// Drops all further commands, and stops waiting for the writer.
    pub fn disable(&mut self) {
        self.begin_file(None);
        self.written = self.appended;
    }

    /// Drops all further commands, and never reports them as written, so that their clients get no reply.
    pub fn close(&mut self) {
        (self.sink, self.is_closed) = (None, true);
    }

    /// Forces a SELECT before the next command.
    pub fn forget_db(&mut self) {
        self.selected = None;
    }

    /// Turns timestamps on or off.
    pub fn set_clock(&mut self, unix_seconds: Option<fn() -> u64>) {
        self.clock = unix_seconds;
    }

    /// Returns whether the current file records a replication offset.
    pub fn has_offset(&self) -> bool {
        self.offset.is_some()
    }

    /// Records that the writer has processed the appends up to `number`.
    pub fn mark_written(&mut self, number: u64) {
        self.written = self.written.max(number);
    }

    /// Records which slots are being imported, so that a restore can ignore their incomplete data. Returns the writer, which the
    /// caller must drive.
    #[doc(hidden)]
    pub fn record_imports(&mut self, slots: Option<SlotSet>) -> Option<Arc<dyn DiskSink>> {
        self.imports = slots;
        let sink = self.sink.clone()?;
        self.add_timestamp();
        let ranges = self.imports.iter().flat_map(SlotSet::ranges);
        let lines = ranges.map(|(first, last)| format!("{IMPORTS_ANNOTATION}{}-{}\r\n", first.number(), last.number()));
        self.chunks.push(format!("{IMPORTS_ANNOTATION}\r\n{}", String::from_iter(lines)).into());
        self.flush(None);
        Some(sink)
    }

    /// Returns the slots that were last recorded as being imported.
    #[doc(hidden)]
    pub fn imports(&self) -> Option<SlotSet> {
        self.imports.clone()
    }

    fn add_timestamp(&mut self) {
        let (timestamp, line) = match self.clock.map(|clock| clock()) {
            Some(now) if now > self.timestamp => (now, format!("#TS:{now}\r\n")),
            None if self.timestamp > 0 => (0, format!("{UNTIMED_ANNOTATION}\r\n")),
            _ => return,
        };
        self.timestamp = timestamp;
        self.chunks.push(line.into());
    }

    pub(super) fn set_offsets(&mut self, has_offsets: bool) {
        self.has_offsets = has_offsets;
    }

    pub(super) fn record_applied(&mut self, id: &str, written: Option<u64>, end: u64, is_primary: bool) {
        self.lineage.set_id(id);
        self.lineage.applied(written, end);
        if self.has_offsets {
            self.add_lineage(is_primary, false);
            self.flush(None);
        }
    }

    pub(super) fn add(&mut self, db: Db, commands: Bytes) {
        if self.sink.is_none() {
            return;
        }
        self.add_timestamp();
        if self.selected.replace(db) != Some(db) {
            let command = select(db);
            self.lineage.count(command.len());
            self.chunks.push(command.into());
        }
        self.lineage.count(commands.len());
        self.chunks.push(commands);
    }

    #[inline]
    pub(super) fn add_lineage(&mut self, is_primary: bool, follows_commands: bool) {
        if self.sink.is_some() && follows_commands != self.chunks.is_empty() {
            self.chunks.extend(self.lineage.annotation(is_primary, follows_commands).map(Bytes::from));
        }
    }

    /// Queues the buffered commands as one append. `offset` is the replication offset after them, or `None` on a replica. Returns
    /// the append number that replies must wait for.
    pub(super) fn flush(&mut self, offset: Option<u64>) -> u64 {
        let Some(sink) = &self.sink else { return if self.is_closed { u64::MAX } else { self.appended } };
        let mut syncs = false;
        if let Some(offset) = offset.filter(|offset| self.has_offsets && self.offset != Some(*offset)) {
            self.chunks.push(format!("{OFFSET_ANNOTATION}{offset}\r\n").into());
            // Fsync the file's first offset annotation. If a crash lost it, the node would restart without an offset, and even a
            // replica that is far behind would appear more up to date.
            syncs = self.offset.replace(offset).is_none();
        }
        if !self.chunks.is_empty() {
            self.appended += 1;
            self.undriven += self.chunks.iter().map(Bytes::len).sum::<usize>();
            sink.push(&mut self.chunks, self.appended, syncs);
        }
        self.appended
    }

    pub(super) fn written(&self) -> u64 {
        self.written
    }

    /// If data was queued since the last call, returns the writer and the size of that data in bytes. The caller must then call
    /// `Sink::drive`.
    pub(super) fn take_due(&mut self) -> Option<(Arc<dyn Sink>, usize)> {
        let size = Some(std::mem::take(&mut self.undriven)).filter(|size| *size > 0)?;
        Some((self.sink.clone()?, size))
    }
}
