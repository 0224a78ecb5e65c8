//! Produces this core's snapshot parts on request.
//!
//! The bus core requests several parts ahead ([`limits::PARTS_AHEAD`]) to avoid a round trip for each. One is produced
//! per turn, after the replies, which bounds the added latency and guarantees progress under load.
//!
//! Parts are small on an idle core, and grow with the time spent on clients so that the snapshot keeps up with writes.

use crate::base::limits;
use crate::contract::replica_info::snapshot_kind;
use crate::data::plane::Plane;
use crate::data::plane::message::replication::SnapshotPart;
use crate::data::plane::message::{Message, ThreadId};
use crate::data::store::Progress;

/// Outstanding requests for snapshot parts.
#[derive(Default)]
pub struct WantedParts {
    /// The snapshot ID.
    number: u64,
    count: usize,
    /// Whether this core has made the last one.
    over: bool,
    /// When the previous part was produced (ns), if the next was already requested.
    behind_since: Option<u64>,
}

/// Approximate worst-case cost per byte, with compression or page faults.
const BYTE_NS: u64 = 4;

impl WantedParts {
    /// Returns a part size that takes about as long as all other work since the previous part.
    fn size_at(&self, now: u64) -> usize {
        let others = self.behind_since.map_or(0, |since| now.saturating_sub(since));
        ((others / BYTE_NS) as usize).clamp(limits::SMALL_SNAPSHOT_PART, limits::SNAPSHOT_PART)
    }
}

impl Plane {
    /// Records a request for another part of snapshot `number`.
    pub(crate) fn want_part(&mut self, number: u64) {
        if self.replication.wanted_parts.number != number {
            self.replication.wanted_parts = WantedParts { number, ..WantedParts::default() };
        }
        if !self.replication.wanted_parts.over {
            self.replication.wanted_parts.count += 1;
        }
    }

    /// Abandons snapshot `number`. A newer one may already have started.
    pub(crate) fn end_snapshot(&mut self, number: u64) {
        self.stores.home_mut().snapshot_abandon(number);
        if self.replication.wanted_parts.number == number {
            self.replication.wanted_parts.count = 0;
        }
    }

    /// Returns whether part requests are outstanding.
    pub(crate) fn wants_parts(&self) -> bool {
        self.replication.wanted_parts.count > 0
    }

    /// Sends one requested part to the bus core, unless the shard is locked.
    pub(crate) fn make_part(&mut self) {
        if !self.wants_parts() || self.cross_core.lock.is_locked() {
            return;
        }
        let number = self.replication.wanted_parts.number;
        let mut bytes = std::mem::take(&mut self.replication.snapshot_functions);
        // With `rdb-key-save-delay`, use minimal parts so that progress is visible.
        let size = self.replication.wanted_parts.size_at((self.options.clock)());
        let budget = if self.settings.rdb_key_save_delay == 0 { size } else { 0 };
        let step = match number & snapshot_kind::NO_DATA {
            0 => self.stores.home_mut().snapshot_step(budget, &mut bytes),
            _ => Progress::Complete.into(),
        };
        let wanted = &mut self.replication.wanted_parts;
        wanted.over = step.progress != Progress::More;
        wanted.count = if wanted.over { 0 } else { wanted.count - 1 };
        wanted.behind_since = (wanted.count > 0).then(self.options.clock);
        self.outbox.send(ThreadId::BUS, Message::Snapshot(SnapshotPart { number, core: self.core(), bytes, step }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_grows_with_the_time_that_clients_take_and_not_with_a_wait_for_the_bus_core() {
        let behind = WantedParts { behind_since: Some(1000), ..WantedParts::default() };
        let sizes = [2000, 129_000, 5_000_000].map(|now| behind.size_at(now));
        assert_eq!(sizes, [limits::SMALL_SNAPSHOT_PART, 32_000, limits::SNAPSHOT_PART]);
        assert_eq!(WantedParts::default().size_at(5_000_000), limits::SMALL_SNAPSHOT_PART);
    }
}
