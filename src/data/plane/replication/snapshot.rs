//! This core's share of a snapshot: parts of it, made when the bus core asks for them.
//!
//! Owned by the data core. The bus core allows several parts at a time ([`limits::PARTS_AHEAD`]), so that a core does not
//! wait a turn of another thread for each. Of these one is made a turn, after the clients' replies: a turn is longer
//! by a part at most, however many are wanted, and a core under load makes as many parts as it has turns.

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
        if !self.wants_parts() || self.cross_core.locked {
            return;
        }
        let number = self.replication.wanted_parts.number;
        let mut bytes = std::mem::take(&mut self.replication.snapshot_functions);
        // Whoever wants it slow wants to see it go on, too.
        let budget = if self.settings.rdb_key_save_delay == 0 { limits::SNAPSHOT_PART } else { 0 };
        let step = match number & snapshot_kind::NO_DATA {
            0 => self.stores.home_mut().snapshot_step(budget, &mut bytes),
            _ => Progress::Complete.into(),
        };
        self.replication.wanted_parts.over = step.progress != Progress::More;
        self.replication.wanted_parts.count =
            if self.replication.wanted_parts.over { 0 } else { self.replication.wanted_parts.count - 1 };
        self.send(self.bus(), Message::Snapshot(SnapshotPart { number, core: self.core(), bytes, step }));
    }
}
