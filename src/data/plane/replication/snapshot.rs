//! Serializes this core's share of a snapshot in chunks, called *parts*, which the bus core requests.
//!
//! The bus core requests several parts ahead ([`limits::PARTS_AHEAD`]) to avoid a round trip for each. A part is serialized in
//! many steps. One step runs per turn, after the replies, which bounds the added latency and guarantees progress under load.
//!
//! Steps are small on an idle core, and grow with the time spent on clients so that the snapshot keeps up with writes.

use super::snapshot_budget::SnapshotBudget;
use crate::PlaneOptions;
use crate::catalogue::Catalogue;
use crate::message::replication::SnapshotPart;
use coreslot_base::checksum::checksum;
use coreslot_base::limits;
use coreslot_base::simulation::Threshold;
use coreslot_contract::audit::{self, Event};
use coreslot_contract::replica_info::snapshot_kind;
use coreslot_contract::settings::{EvictionPolicy, Settings};
use coreslot_slot::set::SlotSet;
use coreslot_storage::rdb::write::{Style, Usage};
use coreslot_storage::store::{Progress, Step, Store, Stores};
use std::sync::Arc;

/// Outstanding requests for snapshot parts.
#[derive(Default)]
pub struct Snapshots {
    /// The snapshot ID.
    number: u64,
    /// The number of parts that have been requested and not yet produced.
    count: usize,
    /// The serialized catalogue, which goes into the first part. Only the core that started the snapshot has it.
    catalogue: Vec<u8>,
    /// Whether this core has produced its final part.
    is_finished: bool,
    /// The time (ns) at which the previous step ended, or `None` if no request was outstanding after that step.
    behind_since: Option<u64>,
    /// The bytes and the key count of the next part.
    part: (Vec<u8>, usize),
    /// Whether this core's previous part ended in the middle of an RDB record. If so, the other cores' parts wait until that
    /// record is complete.
    is_open: bool,
    budget: SnapshotBudget,
}

/// The approximate worst-case time to serialize one byte, allowing for compression or page faults.
const BYTE_NS: u64 = 4;

impl Snapshots {
    /// Returns the number of bytes to serialize in the next step, so that it takes about as long as all other work since the
    /// previous step.
    fn size_at(&self, now: u64) -> usize {
        let others = self.behind_since.map_or(0, |since| now.saturating_sub(since));
        ((others / BYTE_NS) as usize)
            .clamp(Threshold::SnapshotPart.scale(limits::SMALL_SNAPSHOT_PART), Threshold::SnapshotPart.get())
    }

    /// Starts a snapshot of all or some slots.
    pub(crate) fn begin(
        &mut self,
        stores: &mut Stores,
        catalogue: &Catalogue,
        settings: &Settings,
        now: u64,
        number: u64,
        slots: Option<Arc<SlotSet>>,
    ) {
        use EvictionPolicy::{AllKeysLfu, AllKeysLru, VolatileLfu, VolatileLru};
        let usage = match settings.maxmemory_policy {
            AllKeysLru | VolatileLru | EvictionPolicy::AllKeysLrm | EvictionPolicy::VolatileLrm => Usage::Idle,
            AllKeysLfu | VolatileLfu => Usage::Frequency,
            _ => Usage::None,
        };
        let mut style = Style { usage, ..Style::of(settings) };
        style.for_valkey |= number & snapshot_kind::FOR_VALKEY != 0;
        if number & snapshot_kind::NO_DATA == 0 {
            for (_, store) in stores.iter_mut() {
                store.snapshot_begin(number, style, now);
                if let Some(slots) = &slots {
                    store.snapshot_only(slots.clone());
                    store.snapshot_as_commands();
                }
            }
        }
        self.catalogue.clear();
        catalogue.write(&mut self.catalogue, number, style);
    }

    /// Records a request for another part of snapshot `number`.
    pub(crate) fn request(&mut self, number: u64) {
        if self.number != number {
            (self.number, self.count, self.is_finished, self.behind_since) = (number, 0, false, None);
            (self.part, self.is_open) = Default::default();
        }
        self.count += usize::from(!self.is_finished);
    }

    /// Abandons snapshot `number`. A newer one may already have started.
    pub(crate) fn abandon(&mut self, store: &mut Store, number: u64) {
        store.snapshot_abandon(number);
        if self.number == number {
            (self.count, self.part) = Default::default();
        }
    }

    /// Returns the current size, in bytes, of the part that is being serialized.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.part.0.len()
    }

    /// Returns whether requests are outstanding.
    pub(crate) fn has_requests(&self) -> bool {
        self.count > 0
    }

    /// Updates write backpressure for the snapshot. Returns `Some(true)` if write commands must start waiting, `Some(false)` if
    /// they may resume, and `None` if nothing has changed.
    #[inline]
    pub(crate) fn update_backpressure(
        &mut self,
        store: &Store,
        settings: &Settings,
        options: &PlaneOptions,
        now_ns: u64,
    ) -> Option<bool> {
        let share = |bytes: usize| bytes / options.owners.active();
        match settings.snapshot_memory_budget {
            0 if !store.has_snapshot() => self.budget.update_unbudgeted(0, None, now_ns),
            0 => self.budget.update_unbudgeted(
                store.snapshot_growth(),
                options.common.heap.shortage().map(|bytes| share(bytes as usize)),
                now_ns,
            ),
            bytes => self.budget.update(store.snapshot_waiting(), share(bytes), now_ns),
        }
    }

    /// Runs one step on this core's store. Returns a requested part once it is complete.
    pub(crate) fn step(
        &mut self,
        stores: &mut Stores,
        settings: &Settings,
        clock: fn() -> u64,
    ) -> Option<SnapshotPart> {
        // With `rdb-key-save-delay`, use minimal parts so that progress is visible.
        let (budget, size) = if settings.rdb_key_save_delay == 0 {
            (self.size_at(clock()), Threshold::SnapshotChunk.get())
        } else {
            (0, 0)
        };
        let ((bytes, keys), store) = (&mut self.part, stores.home_mut());
        if bytes.is_empty() {
            *bytes = std::mem::take(&mut self.catalogue);
            bytes.reserve(size + size / 4);
        }
        let waiting = store.snapshot_waiting();
        let step = match self.number & snapshot_kind::NO_DATA {
            0 => store.snapshot_step(budget, bytes),
            _ => Progress::Complete.into(),
        };
        audit::report(|| Event::Serialized);
        let now = clock();
        if store.snapshot_waiting() < waiting {
            self.budget.record_progress(waiting, now);
        }
        *keys += step.keys;
        (self.is_finished, self.behind_since) = (step.progress != Progress::More, Some(now));
        let is_complete = if step.is_open && !self.is_open {
            bytes.len() >= 2 * size
        } else {
            bytes.len() >= size || self.is_open && !step.is_open
        };
        if !is_complete && !self.is_finished {
            return None;
        }
        let (bytes, keys) = std::mem::take(&mut self.part);
        let checksum = if self.number & snapshot_kind::CHECKSUMMED != 0 { checksum(&bytes) } else { 0 };
        self.count = if self.is_finished { 0 } else { self.count - 1 };
        (self.is_open, self.behind_since) = (step.is_open, (self.count > 0).then_some(now));
        Some(SnapshotPart {
            number: self.number,
            core: stores.home_core(),
            bytes,
            checksum,
            step: Step { keys, ..step },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_catalogue_of_an_abandoned_snapshot_stays_out_of_the_next() {
        let mut node = crate::testing::Node::new(1, 1, Settings::default());
        let (stores, settings) = (&mut node.planes[0].stores, Settings::default());
        let mut snapshots = Snapshots { catalogue: b"left over".to_vec(), ..Snapshots::default() };
        let number = snapshot_kind::NO_FUNCTIONS | snapshot_kind::NO_DATA;
        snapshots.begin(stores, &Catalogue::default(), &settings, 0, number, None);
        snapshots.request(number);
        assert_eq!(snapshots.step(stores, &settings, || 0).unwrap().bytes, b"");
    }

    #[test]
    fn part_size_grows_only_with_client_time() {
        let behind = Snapshots { behind_since: Some(1000), ..Snapshots::default() };
        let sizes = [2000, 129_000, 5_000_000].map(|now| behind.size_at(now));
        assert_eq!(sizes, [limits::SMALL_SNAPSHOT_PART, 32_000, limits::SNAPSHOT_PART]);
        assert_eq!(Snapshots::default().size_at(5_000_000), limits::SMALL_SNAPSHOT_PART);
    }
}
