//! Per-core memory usage, published to enforce the node-wide `maxmemory` and `maxmemory-clients`.
//!
//! While a limit is set, each core publishes its usage at the end of every turn, and caches the other cores' usage for one turn.
//! The node can therefore exceed a limit by one turn's allocations. On many cores, the cache lasts several turns, unless a core
//! signals that its usage has changed by more than its part of 0.1% of the limit.

use super::allowance;
use super::defragmenter::HeapGauge;
use super::trackers::Connected;
use crate::Plane;
use crate::active_cores::ActiveCores;
use crate::admission_limits::AdmissionLimits;
use crate::busy_cores::BusyCores;
use crate::client::awaited::AwaitedSlots;
use crate::cross_core::split::SharedSplits;
use crate::deletions::Deletions;
use crate::discovery::Versions;
use crate::heartbeat::Heartbeat;
use crate::holds::board::HoldBoard;
use crate::message::push::FENCE_COUNTS;
use crate::recorder::Recorder;
use crate::round_lock::RoundLock;
use crate::subscribers::Subscribers;
use coreslot_base::ids::CoreId;
use coreslot_base::limits::MAX_CORES;
use coreslot_contract::settings::Settings;
use coreslot_mesh::shared_stats::Counts;
use coreslot_mesh::shared_stats::{Permit, Quota, Sequence, SharedStats};
use coreslot_script::texts::Texts;
use coreslot_storage::store::Rank;
use std::ops::Add;

/// State shared by all data cores.
#[derive(Clone)]
pub struct SharedState {
    /// ID sequences for the command logs.
    pub log_numbers: [Sequence; 3],
    /// IDs of ACL LOG entries.
    pub denial_numbers: Sequence,
    /// Sequence numbers that record the order in which commands blocked.
    pub waiters: Sequence,
    /// The slots that contain a key on which a multi-core command is blocked.
    pub awaited: AwaitedSlots,
    /// Approximate client count per core.
    pub clients: Counts,
    /// The clients that count toward `maxclients`.
    pub admitted: Quota,
    /// A counter that distributes the connections of shared ports round-robin across cores.
    pub connections: Sequence,
    /// The cores that have subscribers for each channel and pattern.
    pub subscribers: Subscribers,
    /// A permit that one script at a time can hold. That script may write even though it might still need to lock more shards
    /// (`scripts/late_lock.rs`).
    pub script_permit: Permit,
    /// What each core is waiting for.
    pub holds: HoldBoard,
    /// Which cores are in a long turn.
    #[doc(hidden)]
    pub busy: BusyCores,
    /// How many cores are active.
    #[doc(hidden)]
    pub active: ActiveCores,
    /// `search-default-dialect`, or 0 until the bus core sets it.
    #[doc(hidden)]
    pub dialect: Counts,
    /// Shows that the bus core is running.
    #[doc(hidden)]
    pub heartbeat: Heartbeat,
    /// The deletions that ASK has to wait for.
    #[doc(hidden)]
    pub deletions: Deletions,
    /// The limits on new connections.
    #[doc(hidden)]
    pub admission: AdmissionLimits,
    /// The versions of cached replies.
    #[doc(hidden)]
    pub versions: Versions,
    /// The flight recorder.
    #[doc(hidden)]
    pub recorder: Recorder,
    /// The state of the heap.
    pub heap: HeapGauge,
    pub(crate) scripts: Texts,
    pub(crate) splits: SharedSplits,
    pub(crate) rounds: RoundLock,
    /// Counts the late locks that were granted.
    pub(crate) late_locks: Sequence,
    pub(crate) fences: Counts,
    /// The number of search cursors, and their bytes.
    pub(crate) cursors: Counts,
    pub(super) trackers: Connected,
    /// Memory usage per core.
    usage: SharedStats<FIELDS>,
    /// The store and client memory of all cores, even if no limit is set.
    total_size: Counts,
    /// Counts the large changes in `usage`.
    changes: Sequence,
}

impl Default for SharedState {
    fn default() -> SharedState {
        let (log_numbers, waiters, awaited) = Default::default();
        SharedState {
            dialect: Counts::new(1),
            log_numbers,
            denial_numbers: Sequence::default(),
            versions: Versions::default(),
            admission: AdmissionLimits::default(),
            heartbeat: Heartbeat::default(),
            deletions: Deletions::default(),
            waiters,
            awaited,
            script_permit: Permit::default(),
            holds: HoldBoard::default(),
            busy: BusyCores::default(),
            active: ActiveCores::default(),
            recorder: Recorder::default(),
            splits: SharedSplits::default(),
            rounds: RoundLock::default(),
            late_locks: Sequence::default(),
            fences: Counts::new(FENCE_COUNTS),
            cursors: Counts::new(2),
            heap: HeapGauge::default(),
            subscribers: Subscribers::default(),
            admitted: Quota::default(),
            connections: Sequence::default(),
            clients: Counts::new(MAX_CORES),
            scripts: Texts::default(),
            trackers: Connected::default(),
            usage: SharedStats::new(MAX_CORES),
            changes: Sequence::default(),
            total_size: Counts::new(1),
        }
    }
}

impl SharedState {
    /// Returns the dialect of a query that names none.
    pub(crate) fn default_dialect(&self) -> u8 {
        self.dialect.get(0).max(1) as u8
    }

    /// Publishes a store's size on behalf of its core, which is halted while slots move between cores.
    pub(crate) fn publish_store_size(&self, core: usize, bytes: u64) {
        let mut metrics = self.usage.see(core);
        // The store may have received evictable keys from another core, so set `EVICTABLE` if any core has that flag.
        metrics[0] = (0..MAX_CORES).fold(bytes, |word, other| word | self.usage.see(other)[0] & EVICTABLE);
        self.usage.show(core, metrics);
        self.changes.take();
    }
}

const FIELDS: usize = 6;

/// Up to this many cores read each other's usage in every turn that writes.
const FEW_CORES: usize = 8;

/// The part of a limit by which all cores together may change their usage without signalling it.
const UNSIGNALLED_PART: u64 = 1024;

/// A flag in a published store size, set if the store has evictable keys. The flag and the size share a word so that readers see
/// them change together.
const EVICTABLE: u64 = 1 << 63;

/// A core's memory usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Bytes used by the core's store.
    pub keys: u64,
    /// Bytes used by the core's clients, without the stored values that their replies refer to.
    pub clients: u64,
    /// The size [`class`](crate::memory_limit::client_eviction::class) of its largest evictable client.
    pub largest_client: u64,
    /// The rank of the core's eviction candidates (the lowest rank is evicted first), and the core's ID. `None` if no key is
    /// evictable. The sum of two `Usage` values has the lower of their ranks.
    pub coldest: Option<(Rank, CoreId)>,
}

impl Usage {
    /// Returns the total of store and client memory.
    pub fn bytes(self) -> u64 {
        self.keys + self.clients
    }
}

impl Add for Usage {
    type Output = Usage;

    fn add(self, other: Usage) -> Usage {
        Usage {
            keys: self.keys + other.keys,
            clients: self.clients + other.clients,
            largest_client: self.largest_client.max(other.largest_client),
            coldest: self.coldest.into_iter().chain(other.coldest).min(),
        }
    }
}

/// One core's view of the published usage.
pub struct NodeUsage {
    board: SharedStats<FIELDS>,
    pub(super) scripts: Texts,
    core: CoreId,
    /// The number of data cores.
    pub(crate) cores: usize,
    published: Usage,
    /// The bytes that count toward `maxmemory-clients` in addition to `published.clients`.
    referenced: u64,
    /// This core's store and client memory in bytes, as last passed to `publish_size`. Used to compute the peak usage and to
    /// schedule defragmentation.
    size: u64,
    total_size: Counts,
    peak: u64,
    /// The total usage of the other cores, cached for this turn.
    others: Option<Usage>,
    /// The last such total, the count of `changes` then, and for how many more turns it may be used.
    recent: (Usage, u64, usize),
    changes: Sequence,
    /// This core's bytes when it last signalled a change.
    signalled: u64,
}

impl NodeUsage {
    /// Creates the view for `core`.
    pub fn new(common: &SharedState, core: CoreId, cores: usize) -> NodeUsage {
        let (board, scripts) = (common.usage.clone(), common.scripts.clone());
        NodeUsage {
            board,
            scripts,
            core,
            cores,
            published: Usage::default(),
            referenced: 0,
            size: 0,
            total_size: common.total_size.clone(),
            peak: 0,
            others: None,
            recent: Default::default(),
            changes: common.changes.clone(),
            signalled: 0,
        }
    }

    /// Returns the usage published by `core`.
    pub fn of(&self, core: CoreId) -> Usage {
        let [keys, clients, largest_client, warmth, turnover, _] = self.board.see(core.index());
        let (keys, evictable) = (keys & !EVICTABLE, keys & EVICTABLE);
        Usage { keys, clients, largest_client, coldest: (evictable > 0).then_some((Rank { warmth, turnover }, core)) }
    }

    /// Returns the other cores and their usage.
    pub fn of_others(&self) -> impl Iterator<Item = (CoreId, Usage)> {
        self.cores_except(self.core).map(|core| (core, self.of(core)))
    }

    /// Returns the bytes that the other cores' clients only refer to.
    pub(super) fn referenced_by_others(&self) -> u64 {
        self.cores_except(self.core).map(|core| self.board.see(core.index())[FIELDS - 1]).sum()
    }

    #[inline]
    fn set_referenced(&mut self, bytes: u64) {
        if std::mem::replace(&mut self.referenced, bytes) != bytes {
            self.publish();
        }
    }

    /// Returns all data cores except `core`.
    pub fn cores_except(&self, core: CoreId) -> impl Iterator<Item = CoreId> + use<> {
        (0..self.cores as u8).map(CoreId).filter(move |other| *other != core)
    }

    /// Returns the total usage of the other cores, cached for this turn.
    #[inline]
    pub fn others(&mut self) -> Usage {
        match self.others {
            Some(others) => others,
            None if self.recent.2 > 0 && self.recent.1 == self.changes.peek() => {
                self.recent.2 -= 1;
                *self.others.insert(self.recent.0)
            }
            None => self.look(),
        }
    }

    /// Rereads the usage that the other cores have published. Caches and returns its total.
    pub fn look(&mut self) -> Usage {
        let changes = self.changes.peek();
        let total = self.of_others().fold(Usage::default(), |sum, (_, usage)| sum + usage);
        self.recent = (total, changes, self.cores.saturating_sub(FEW_CORES));
        *self.others.insert(total)
    }

    /// Makes the other cores reread this core's usage, if it has changed much relative to the lower of the two limits.
    fn signal_change(&mut self, settings: &Settings) {
        let limit =
            || [settings.maxmemory, settings.maxmemory_clients].into_iter().filter(|it| *it > 0).min().unwrap_or(0);
        let bytes = self.published.bytes();
        if self.cores > FEW_CORES && bytes.abs_diff(self.signalled) > limit() / UNSIGNALLED_PART / self.cores as u64 {
            self.signalled = bytes;
            self.changes.take();
        }
    }

    pub(super) fn set_usage(&mut self, usage: Usage) {
        self.others = None;
        // `self.published` is only a local copy. Also compare with the value in `board`, which `publish_store_size` may have
        // changed.
        if usage != self.published || usage != self.of(self.core) {
            self.published = usage;
            self.publish();
        }
    }

    /// Publishes this core's store and client memory in bytes, even if no limit is set. Returns the sum over all cores.
    pub(super) fn publish_size(&mut self, bytes: u64) -> u64 {
        if bytes != self.size {
            self.total_size.add(0, bytes.wrapping_sub(std::mem::replace(&mut self.size, bytes)) as i64);
        }
        self.total_size.get(0)
    }

    /// Returns the bytes that were last passed to `publish_size`.
    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    fn publish(&self) {
        let Usage { keys, clients, largest_client, coldest } = self.published;
        let Rank { warmth, turnover } = coldest.map(|(rank, _)| rank).unwrap_or_default();
        let report =
            [keys | coldest.map_or(0, |_| EVICTABLE), clients, largest_client, warmth, turnover, self.referenced];
        self.board.show(self.core.index(), report);
    }

    /// Returns the peak node-wide data and client memory that this core has observed.
    pub fn peak(&self) -> u64 {
        self.peak
    }
}

impl Plane {
    /// Publishes this core's usage. Called at the end of every turn.
    #[inline]
    pub fn publish_usage(&mut self) {
        if self.memory.clients.is_enabled() {
            self.memory.has_measured_clients = false;
            let (core, policy) = (self.core(), self.settings.maxmemory_policy);
            let clients = self.memory.clients.allocated();
            self.memory.usage.set_referenced(self.memory.clients.total() - clients);
            let largest_client = self.memory.clients.largest();
            // While this core's store is granted to another core, publish its last known size.
            let Usage { keys, coldest, .. } = self.memory.usage.published;
            let (keys, coldest) = self.stores.at(core).map_or((keys, coldest), |store| {
                // If the tracking table is larger than it may be at `maxmemory`, publish the lowest rank, so that other cores ask
                // this core to evict first.
                let has_excess =
                    store.tracking_bytes() as u64 > allowance::tracking(self.settings.maxmemory, self.options.cores);
                let rank = has_excess.then(Rank::default).or_else(|| store.eviction_rank(policy));
                (store.used_bytes() as u64, rank.zip(Some(core)))
            });
            self.memory.usage.set_usage(Usage { keys, clients, largest_client, coldest });
            self.memory.usage.signal_change(&self.settings);
        }
    }

    /// Updates the node's peak memory, and lets the cached usage expire. `clients` is this core's client memory in bytes.
    pub(crate) fn update_peak_memory(&mut self, clients: u64) {
        if let Some(store) = self.stores.at(self.options.core) {
            let usage = &mut self.memory.usage;
            usage.recent.2 = 0;
            usage.peak = usage.peak.max(usage.publish_size(store.used_bytes() as u64 + clients));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_of_other_cores_is_cached_per_turn() {
        let common = SharedState::default();
        let mut cores: Vec<NodeUsage> = (0..3).map(|core| NodeUsage::new(&common, CoreId(core), 3)).collect();
        let coldest = Some((Rank { warmth: 3, turnover: 4 }, CoreId(2)));
        let usage =
            |keys, evictable| Usage { keys, clients: 1, largest_client: keys, coldest: coldest.filter(|_| evictable) };
        cores[1].set_usage(usage(10, false));
        cores[2].set_usage(usage(20, true));
        let both = Usage { keys: 30, clients: 2, largest_client: 20, coldest };
        assert_eq!((cores[0].others(), cores[0].others().bytes()), (both, 32));
        cores[1].set_usage(usage(15, false));
        assert_eq!((cores[0].others().keys, cores[0].look().keys), (30, 35));
        cores[2].set_usage(usage(21, true));
        cores[0].set_usage(usage(1, true));
        assert_eq!((cores[0].others().keys, cores[0].of(CoreId(0)).keys), (36, 1));
    }
}
