//! This core's share of a snapshot: parts of it, made when the bus core asks for them.
//!
//! Owned by the data core. The bus core allows several parts at a time ([`limits::PARTS_AHEAD`]), so that a core does not
//! wait a turn of another thread for each. Of these one is made a turn, after the clients' replies: a turn is longer
//! by a part at most, however many are wanted, and a core under load makes as many parts as it has turns.
//!
//! A part is small where clients ask for little, so that they hardly notice it. It grows with what they take of each turn, so that
//! a busy core's snapshot keeps up with its writes.

use crate::base::limits;
use crate::contract::replica_info::snapshot_kind;
use crate::data::plane::Plane;
use crate::data::plane::message::Message;
use crate::data::plane::message::replication::SnapshotPart;
use crate::data::store::Progress;

/// The parts that are wanted.
#[derive(Default)]
pub struct WantedParts {
    /// Of which snapshot.
    number: u64,
    /// How many.
    count: usize,
    /// Whether this core has made the last one.
    over: bool,
    /// When it made the one before, in ns, if the next was wanted by then.
    behind_since: Option<u64>,
}

/// Time that a byte of a part takes at most, about, in ns: with compression, or in memory that is new to the process.
const BYTE_NS: u64 = 4;

impl WantedParts {
    /// Returns the size of a part that takes about as long as all else has since the one before.
    fn size_at(&self, now: u64) -> usize {
        let others = self.behind_since.map_or(0, |since| now.saturating_sub(since));
        ((others / BYTE_NS) as usize).clamp(limits::SMALL_SNAPSHOT_PART, limits::SNAPSHOT_PART)
    }
}

impl Plane {
    /// One more part of snapshot `number` is wanted.
    pub(crate) fn want_part(&mut self, number: u64) {
        if self.replication.wanted_parts.number != number {
            self.replication.wanted_parts = WantedParts { number, ..WantedParts::default() };
        }
        if !self.replication.wanted_parts.over {
            self.replication.wanted_parts.count += 1;
        }
    }

    /// Forgets snapshot `number`, which is wanted no more. The next may have begun before this could be done.
    pub(crate) fn end_snapshot(&mut self, number: u64) {
        self.stores.home_mut().snapshot_abandon(number);
        if self.replication.wanted_parts.number == number {
            self.replication.wanted_parts.count = 0;
        }
    }

    /// Returns whether parts are wanted.
    pub(crate) fn wants_parts(&self) -> bool {
        self.replication.wanted_parts.count > 0
    }

    /// Makes a part if one is wanted and the store is here, for the bus core.
    pub(crate) fn make_part(&mut self) {
        if !self.wants_parts() || self.cross_core.lock.is_locked() {
            return;
        }
        let number = self.replication.wanted_parts.number;
        let mut bytes = std::mem::take(&mut self.replication.snapshot_functions);
        // Whoever wants it slow wants to see it go on, too.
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
        self.send(self.bus(), Message::Snapshot(SnapshotPart { number, core: self.core(), bytes, step }));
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
