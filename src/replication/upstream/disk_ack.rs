//! Tracks the offset that a replica has fsynced to its AOF, which it reports to its primary in the `FACK` field of REPLCONF ACK.

/// The fsynced offset. At most one fsync is in flight.
#[derive(Default)]
pub(super) struct DiskAck {
    synced: Option<u64>,
    in_flight: Option<u64>,
    /// Whether another fsync was requested while one was in flight.
    requested_again: bool,
}

/// What the caller must do after an fsync.
pub(super) enum AfterFsync {
    Ignore,
    Acknowledge,
    AcknowledgeAndFsync,
}

impl DiskAck {
    pub fn offset(&self) -> Option<u64> {
        self.synced
    }

    /// Requests an fsync up to `offset`. Returns whether the caller must start one.
    pub fn request(&mut self, offset: u64) -> bool {
        self.requested_again = self.in_flight.is_some();
        let starts = self.in_flight.is_none() && self.synced != Some(offset);
        if starts {
            self.in_flight = Some(offset);
        }
        starts
    }

    /// Records that the fsync up to `offset` has completed. Ignores a stale result that does not match the fsync in flight.
    pub fn complete(&mut self, offset: u64) -> AfterFsync {
        if self.in_flight != Some(offset) {
            return AfterFsync::Ignore;
        }
        self.synced = self.in_flight.take();
        if self.requested_again { AfterFsync::AcknowledgeAndFsync } else { AfterFsync::Acknowledge }
    }
}
