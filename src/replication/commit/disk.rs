//! Turns the log into appends to the AOF: adds SELECT commands and annotations, and numbers the appends.

use super::Sink;
use crate::base::ids::Db;
use crate::contract::log::{OFFSET_ANNOTATION, select};
use bytes::Bytes;
use std::sync::Arc;

/// The writer of the AOF.
pub trait DiskSink: Sink {
    /// Queues `chunks` as the append with this `number`, followed by an fsync if `syncs`. The log is locked, so this does no I/O.
    fn push(&self, chunks: &mut Vec<Bytes>, number: u64, syncs: bool);
}

/// The state for appending to the current AOF file.
#[derive(Default)]
pub struct DiskFeed {
    /// The writer, while it accepts commands.
    sink: Option<Arc<dyn DiskSink>>,
    /// The database that is selected at the end of the file.
    selected: Option<Db>,
    /// The clock in Unix seconds, if AOF timestamps are enabled, and the last timestamp written.
    clock: Option<fn() -> u64>,
    timestamp: u64,
    /// Whether the AOF records replication offsets, and the last one in the current file.
    has_offsets: bool,
    offset: Option<u64>,
    /// The next append.
    chunks: Vec<Bytes>,
    /// The numbers of the last queued append and the last written append.
    appended: u64,
    written: u64,
    /// The bytes appended since the writer was last driven.
    undriven: usize,
    /// Whether the AOF is closed for shutdown.
    is_closed: bool,
}

impl DiskFeed {
    /// Starts a file. Without a `sink`, commands are dropped.
    pub fn begin_file(&mut self, sink: Option<Arc<dyn DiskSink>>) {
        (self.sink, self.selected, self.offset) = (sink.filter(|_| !self.is_closed), None, None);
        self.timestamp = 0;
    }

    /// Drops all further commands, and stops waiting for the writer.
    pub fn disable(&mut self) {
        self.begin_file(None);
        self.written = self.appended;
    }

    /// Drops all further commands, and never lets them be acknowledged.
    pub fn close(&mut self) {
        (self.sink, self.is_closed) = (None, true);
    }

    /// Makes the next command select its database.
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

    pub(super) fn set_offsets(&mut self, has_offsets: bool) {
        self.has_offsets = has_offsets;
    }

    pub(super) fn add(&mut self, db: Db, commands: Bytes) {
        if self.sink.is_none() {
            return;
        }
        if let Some(now) = self.clock.map(|clock| clock()).filter(|now| *now > self.timestamp) {
            self.timestamp = now;
            self.chunks.push(format!("#TS:{now}\r\n").into());
        }
        if self.selected.replace(db) != Some(db) {
            self.chunks.push(select(db).into());
        }
        self.chunks.push(commands);
    }

    /// Queues the buffered commands, which end at `offset` on a primary. Returns the append number that replies must wait for.
    pub(super) fn flush(&mut self, offset: Option<u64>) -> u64 {
        let Some(sink) = &self.sink else { return if self.is_closed { u64::MAX } else { self.appended } };
        let mut syncs = false;
        if let Some(offset) = offset.filter(|offset| self.has_offsets && self.offset != Some(*offset)) {
            self.chunks.push(format!("{OFFSET_ANNOTATION}{offset}\r\n").into());
            // Fsync the file's first offset. A node that restarts from an AOF without an offset would rank
            // below even a replica that is far behind.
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

    /// Returns the writer and the size of the new appends, if there are any. The caller must drive it.
    pub(super) fn take_due(&mut self) -> Option<(Arc<dyn Sink>, usize)> {
        let size = Some(std::mem::take(&mut self.undriven)).filter(|size| *size > 0)?;
        Some((self.sink.clone()?, size))
    }
}
