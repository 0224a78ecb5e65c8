//! Appends that wait for the fsync thread under `appendfsync always`.
//!
//! A small append is written and fsynced by one thread, which is fastest. The fsync of a large one runs on the fsync thread, so that
//! the next append is written meanwhile.

/// The number of the last append that awaits the next fsync (`written`), and of the last one in the running fsync (`syncing`).
#[derive(Default)]
pub(super) struct Deferred {
    written: Option<u64>,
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

    /// Records the start of an fsync, while no other is running.
    pub fn begin_sync(&mut self) {
        debug_assert!(self.syncing.is_none());
        self.syncing = self.written.take();
    }

    /// Returns the last append that the completed fsync has made durable.
    pub fn end_sync(&mut self) -> Option<u64> {
        self.syncing.take()
    }
}
