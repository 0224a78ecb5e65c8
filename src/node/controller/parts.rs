//! Parts of a snapshot on their way from the cores to whoever gets them.
//!
//! A core that has begun with a large value has the *floor* until it is whole: parts of other cores wait here meanwhile,
//! no more of them than each core may make ahead. `rdb-key-save-delay`, which is for tests, holds parts up here as well:
//! no data core ever sleeps for it.

use crate::base::ids::CoreId;
use crate::data::plane::message::replication::SnapshotPart;
use crate::node::snapshot_file::microseconds;
use std::collections::VecDeque;

/// Milliseconds that a part may come too early: how often this is looked at.
const EARLY: u64 = 100;

/// Parts that are not to be there yet.
#[derive(Default)]
pub struct HeldParts {
    parts: VecDeque<(u64, SnapshotPart)>,
    /// Microseconds of the clock that never goes back, when the last one is to be there.
    due: u64,
    /// The snapshot and the core whose record is to be gone on with.
    floor: Option<(u64, CoreId)>,
}

impl HeldParts {
    /// The next part whose time has come by `until`, in milliseconds.
    pub fn next(&mut self, now: u64) -> Option<SnapshotPart> {
        let (over, until) = (self.due == 0, now + EARLY);
        let may_speak =
            |part: &SnapshotPart| self.floor.is_none_or(|(number, core)| number != part.number || core == part.core);
        let found = self.parts.iter().position(|(_, part)| may_speak(part));
        let (_, part) = found.filter(|at| over || self.parts[*at].0 <= until).and_then(|at| self.parts.remove(at))?;
        self.floor = part.step.is_open.then_some((part.number, part.core));
        Some(part)
    }

    /// Queues a chunk. `key_delay` is the value of `rdb-key-save-delay`.
    pub fn push(&mut self, part: SnapshotPart, key_delay: i64, now: u64) {
        self.due = self.due.max(now * 1000) + microseconds(part.step.keys, key_delay);
        self.parts.push_back((self.due / 1000, part));
    }

    pub fn clear_delay(&mut self) {
        self.due = 0;
    }
}
