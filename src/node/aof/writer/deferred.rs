//! Tracks the *appends* (numbered chunks of commands for the AOF) that wait for the fsync thread under `appendfsync always`.
//!
//! A small append is written and fsynced on the same thread, which is fastest. A large append is fsynced on the fsync thread, so
//! that the next append can be written in parallel.

/// The appends that are written but not yet durable.
#[derive(Default)]
pub(super) struct Deferred {
    /// The number of the last append that awaits the next fsync.
    written: Option<u64>,
    /// The number of the last append that the running fsync covers.
    syncing: Option<u64>,
}

impl Deferred {
    pub fn is_empty(&self) -> bool {
        self.written.is_none() && self.syncing.is_none()
    }

    /// Records that the appends up to `number` are in the file.
    pub fn push(&mut self, number: u64) {
        self.written = Some(number);
    }

    /// Records the start of an fsync. No other fsync may be running.
    pub fn begin_sync(&mut self) {
        debug_assert!(self.syncing.is_none());
        self.syncing = self.written.take();
    }

    /// Records the end of an fsync. Returns the number of the last append that it made durable.
    pub fn end_sync(&mut self) -> Option<u64> {
        self.syncing.take()
    }
}
