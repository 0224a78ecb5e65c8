//! Tracks the progress and backpressure of the running snapshot, which may be for a file, a replica or a slot export.
//! Backpressure delays client writes while the old values that a core preserves for the snapshot exceed their memory budget.

use crate::progress::ProgressLog;
use coreslot_base::silence::Silence;
use coreslot_base::simulation::RarePath;
use coreslot_plane::message::ThreadId;

/// A snapshot is aborted if it blocks writes and its receiver makes no progress for this long.
const STALL_MS: u64 = 5000;

/// The progress of the running snapshot. Times are monotonic milliseconds.
#[derive(Default)]
pub struct SnapshotMonitor {
    /// The cores that exceed their snapshot memory budget.
    full: Vec<ThreadId>,
    /// The time under backpressure since the last chunk.
    silence: Silence,
    has_advanced: bool,
    number: u64,
    keys: u64,
    /// The number of keys to write, or 0 if unknown.
    total_keys: u64,
    log: Option<ProgressLog>,
}

impl SnapshotMonitor {
    pub fn begin(&mut self, number: u64) {
        (self.number, self.keys, self.total_keys, self.log) = (number, 0, 0, Some(ProgressLog::start()));
    }

    pub fn set_key_count(&mut self, number: u64, keys: u64) {
        if number == self.number {
            self.total_keys = keys;
        }
    }

    pub fn record_chunk(&mut self, number: u64, keys: usize) {
        let Some(log) = self.log.as_mut().filter(|_| number == self.number) else { return };
        (self.keys, self.has_advanced) = (self.keys + keys as u64, true);
        self.silence.reset();
        log.report("Snapshot in progress", self.keys, self.total_keys, "keys");
    }

    /// Returns whether a chunk has arrived since the last call.
    pub fn take_progress(&mut self) -> bool {
        std::mem::take(&mut self.has_advanced)
    }

    pub fn applies_backpressure(&self) -> bool {
        !self.full.is_empty()
    }

    /// Records whether a core exceeds its budget. Returns whether this starts or ends backpressure.
    pub fn set_full(&mut self, core: ThreadId, is_full: bool) -> bool {
        let before = self.applies_backpressure();
        if !before {
            RarePath::SnapshotBackpressure.reached_if(is_full);
            self.silence.reset();
        }
        self.full.retain(|other| *other != core);
        self.full.extend(is_full.then_some(core));
        before != self.applies_backpressure()
    }

    /// Returns the snapshot's number if it has stalled and must be aborted.
    pub fn take_stalled(&mut self, now: u64) -> Option<u64> {
        self.silence.tick(self.applies_backpressure(), now);
        if !self.silence.exceeds(STALL_MS) {
            return None;
        }
        self.silence.reset();
        Some(self.number)
    }
}
