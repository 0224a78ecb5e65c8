//! The stores of the data cores: keys, values, expiry times and *access clocks* (each key's LRU time or LFU counter).
//!
//! A [`Store`] holds one data core's keys in all logical databases. One thread at a time accesses it: when another core locks the
//! shard, the whole store moves to that core. This module performs no I/O and reads no clock: callers pass the time as `now`, in
//! Unix milliseconds.
//!
//! ```text
//! Store ── Database ── a SlotTable per slot ── lines of handles ─┐
//!   │                                                            │ both in the Arena
//!   │          entry: header, expiry?, key, value  <─────────────┘
//!   └───────── objects, long keys: data too large for a cell
//! ```
//!
//! Suggested reading order: `arena` (memory), `entry` (byte layout), `table` (hash index), `split_table`, `database`, `lookup`,
//! `write`. Invariants: every entry is in exactly one table; an entry with a TTL records its position in its database's expiry
//! index (`volatile`); an object belongs to one entry. Data that is slow to free goes to the lazy free list, which
//! [`Store::reclaim`] drains in small steps.
//!
//! Every change passes through `seam`, which reports it to WATCH, tracking, blocked commands, the snapshot, the search indexes,
//! and the expiry indexes of hash fields and of streams' idempotent IDs (`XADD IDMP`).
//!
//! A replica applies the replication stream with `now` set to 0, so that no key appears expired.

mod cells;
mod entry;
mod interest;
mod split_table;
mod table;
mod values;

mod change;
mod clock;
mod contents;
mod database;
mod defrag;
mod directory;
mod eviction;
mod expiry;
mod expiry_index;
mod fields;
mod hidden;
mod idempotent_ids;
mod indexer;
#[cfg(debug_assertions)]
mod invariants;
mod keyspace;
mod lookahead;
mod lookup;
mod names;
mod observer;
mod part_expiry;
mod permission;
mod scan;
mod seam;
mod snapshot;
mod stores;
mod transfer;
mod write;

#[cfg(test)]
mod model_tests;
#[cfg(test)]
mod seam_tests;

pub use crate::store::interest::tracking::{Cause, Change, Changes, Prefixes};
pub use crate::store::values::objects::{Collection, OtherType};
use crate::types::value::{Kind, Value};
pub use clock::{AccessClock, Uses};
use coreslot_base::ids::Db;
pub use defrag::HeapCursor;
pub use eviction::{Rank, Victim};
#[doc(hidden)]
pub use indexer::{Coverage, Document, Documents, Indexer};
pub use scan::{Stretch, cursor_at, slot_of_cursor};
pub use snapshot::{Progress, Step};
pub use stores::{Stores, Withdrawn};
pub use write::DetachedValue;

use super::key::KeyHasher;
use crate::store::cells::arena::Arena;
use crate::store::cells::free_log::Epoch;
use crate::store::cells::slab::Slab;
use crate::store::values::lazy_free::LazyFree;
use crate::store::values::object_table::{At, ObjectTable};
use crate::store::values::packed::Packing;
use coreslot_base::notify::Class;
use coreslot_base::random::Random;
use coreslot_contract::settings::{EvictionPolicy, Settings};
use database::Database;
use entry::Header;
use eviction::Pool;
use seam::Observers;

/// A reference to an entry. It is valid until the entry is deleted or moved, and any write to the entry can move it. Debug builds
/// panic if a stale handle is used.
#[derive(Clone, Copy, Debug)]
pub struct Handle(u32, Epoch);

const _: () = assert!(cfg!(debug_assertions) || size_of::<Handle>() == size_of::<u32>());

impl PartialEq for Handle {
    fn eq(&self, other: &Handle) -> bool {
        self.0 == other.0
    }
}

impl Eq for Handle {}

/// How a write affects its key's expiry time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deadline {
    /// Keeps the current expiry time, if any.
    Keep,
    /// Removes the expiry time.
    Clear,
    /// Sets the expiry time to this Unix time in milliseconds.
    At(u64),
}

/// Options for creating a store.
#[derive(Clone, Copy)]
pub struct StoreOptions {
    /// The number of logical databases.
    pub databases: usize,
    /// The process-wide key hasher.
    pub hasher: KeyHasher,
    /// The seed of the random number generator.
    pub seed: u64,
}

impl Default for StoreOptions {
    fn default() -> Self {
        StoreOptions { databases: 16, hasher: KeyHasher::new(0), seed: 0 }
    }
}

/// A store's statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// Lookups that found a key.
    pub hits: u64,
    /// Lookups that found no key.
    pub misses: u64,
    /// Keys deleted because they expired.
    pub expired: u64,
    /// Hash fields deleted because they expired.
    pub expired_fields: u64,
    /// Keys evicted.
    pub evicted: u64,
    /// Defragmentation statistics.
    pub defrag: DefragStats,
}

/// The `active_defrag_*` fields of INFO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DefragStats {
    /// Allocations that were moved.
    pub hits: u64,
    /// Allocations that were checked and left in place.
    pub misses: u64,
    /// Keys that were moved.
    pub key_hits: u64,
    /// Keys that were checked and left in place.
    pub key_misses: u64,
    /// Total duration of the finished cycles.
    pub total_ms: u64,
    /// Duration of the running cycle.
    pub current_ms: u64,
    /// The percentage of CPU time that the running cycle may use.
    pub effort: u64,
}

impl DefragStats {
    /// Merges in the statistics of another core.
    pub fn merge(&mut self, other: &DefragStats) {
        self.hits += other.hits;
        self.misses += other.misses;
        self.key_hits += other.key_hits;
        self.key_misses += other.key_misses;
        self.total_ms = self.total_ms.max(other.total_ms);
        self.current_ms = self.current_ms.max(other.current_ms);
        self.effort = self.effort.max(other.effort);
    }
}

/// An expiry or eviction that has yet to be replicated and published as a keyspace notification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Removed {
    /// The key's database.
    pub db: Db,
    /// The key.
    pub key: Box<[u8]>,
    /// True if the key was evicted, false if it expired.
    pub evicted: bool,
    /// The hash fields that expired. Empty if the key itself expired or was evicted.
    pub fields: Vec<Box<[u8]>>,
    /// Whether the expiry of `fields` left the hash empty, so that the key was deleted too.
    pub emptied: bool,
}

/// One data core's shard of the keyspace, across all logical databases.
pub struct Store {
    arena: Arena,
    databases: Vec<Database>,
    objects: ObjectTable,
    packing: Packing,
    long_keys: Slab<Box<[u8]>>,
    used: Used,
    hasher: KeyHasher,
    random: Random,
    observers: Observers,
    lazy_free: LazyFree,
    removed: Vec<Removed>,
    pool: Pool,
    /// The next database that active expiry checks.
    expire_next: Db,
    /// Cumulative statistics.
    pub stats: StoreStats,
    /// How the keys' access clocks are interpreted (LRU, LFU, or LRM: least recently modified). As in Redis, changing this does
    /// not convert the clocks of existing keys.
    pub clock: AccessClock,
    /// Behavior set by the node or by DEBUG.
    pub policy: StorePolicy,
    /// While the store is locked, the earliest Unix time in milliseconds at which its holder may check expiry.
    #[doc(hidden)]
    pub lock_time: u64,
    #[cfg(debug_assertions)]
    checks: invariants::Schedule,
}

/// A store's memory usage outside its arena and tables, in bytes.
#[derive(Default)]
struct Used {
    /// Heap memory of objects and long keys.
    heap: usize,
    /// Memory of the databases' expiry indexes.
    bookkeeping: usize,
}

/// Store behavior that is set by the node or by DEBUG.
#[derive(Clone, Copy)]
pub struct StorePolicy {
    /// Expired keys are treated as absent but not deleted. Set on replicas and while clients are paused.
    pub keep_expired: bool,
    /// Expired keys are treated as live. Set during each command from a client that has enabled CLIENT IMPORT-SOURCE.
    pub ignore_expiry: bool,
    /// No key is evicted, regardless of `maxmemory-policy`.
    pub forbid_eviction: bool,
    /// Whether to record expired and evicted keys for [`take_removed`](Store::take_removed).
    pub record_removed: bool,
    /// A list element of at least this many bytes is stored in its own list node. Set by DEBUG QUICKLIST-PACKED-THRESHOLD.
    pub large_element: usize,
    /// RESTORE skips checksum validation. Set by DEBUG SET-SKIP-CHECKSUM-VALIDATION, for tests of corrupt payloads.
    pub trusts_checksums: bool,
}

impl Default for StorePolicy {
    fn default() -> Self {
        let large_element = crate::types::list::LARGE;
        StorePolicy {
            keep_expired: false,
            ignore_expiry: false,
            forbid_eviction: false,
            record_removed: false,
            large_element,
            trusts_checksums: false,
        }
    }
}

impl Store {
    /// Creates an empty store. It reserves address space, and commits memory only as it fills.
    pub fn new(options: StoreOptions) -> Store {
        Store {
            arena: Arena::new(),
            databases: (0..options.databases).map(|_| Database::default()).collect(),
            objects: ObjectTable::default(),
            packing: Packing::default(),
            long_keys: Slab::new(),
            used: Used::default(),
            hasher: options.hasher,
            random: Random::new(options.seed),
            observers: Observers::new(options.hasher),
            lazy_free: LazyFree::default(),
            removed: Vec::new(),
            pool: Pool::default(),
            expire_next: Db(0),
            stats: StoreStats::default(),
            clock: AccessClock::default(),
            policy: StorePolicy::default(),
            lock_time: 0,
            #[cfg(debug_assertions)]
            checks: invariants::Schedule::default(),
        }
    }

    /// Applies the settings for access clocks and keyspace notifications.
    pub fn configure(&mut self, settings: &Settings) {
        use EvictionPolicy::*;
        self.clock = AccessClock {
            uses: match settings.maxmemory_policy {
                AllKeysLfu | VolatileLfu => Uses::Counted,
                AllKeysLrm | VolatileLrm => Uses::LastWrite,
                _ => Uses::Last,
            },
            log_factor: settings.lfu_log_factor,
            decay_minutes: settings.lfu_decay_time,
            at_zero: self.clock.at_zero,
        };
        self.policy.record_removed =
            [Class::EXPIRED, Class::EVICTED, Class::HASH].iter().any(|class| settings.notify.contains(*class));
    }

    /// Returns an independent random number generator, which a command can use while it borrows the store.
    pub fn fork_random(&mut self) -> Random {
        self.random.fork()
    }

    /// The kind of an entry's value.
    #[inline]
    pub fn kind(&self, handle: Handle) -> Kind {
        self.header(handle).kind()
    }

    /// Returns a database's hash table statistics. Element `n` is the number of buckets that hold `n` entries. One extra element
    /// at the end is the number of keys with a TTL.
    pub fn table_lines(&self, db: Db) -> Vec<u64> {
        let database = &self.databases[db.index()];
        let mut counts = database.line_counts(self.arena.memory()).to_vec();
        counts.push(database.volatile.len() as u64);
        counts
    }

    /// An entry's key.
    #[inline]
    pub fn key_of(&self, handle: Handle) -> &[u8] {
        self.assert_live(handle);
        self.contents().key(handle.0)
    }

    /// An entry's value. A small collection takes some memory for each call, until the next lookup of a key.
    #[inline]
    pub fn value(&self, handle: Handle) -> Value<'_> {
        self.assert_live(handle);
        self.contents().view(handle.0, &self.packing.views)
    }

    /// Passes an entry's value to `read`. Unlike `value`, it keeps no memory, and so suits a loop over many entries.
    #[doc(hidden)]
    pub fn with_value<R>(&self, handle: Handle, read: impl FnOnce(Value<'_>) -> R) -> R {
        self.assert_live(handle);
        read(self.contents().value(handle.0, &mut None))
    }

    /// Returns the location of an entry's value in the object table, or `None` if the value is stored inline.
    fn outside(&self, handle: Handle) -> Option<At> {
        self.assert_live(handle);
        self.contents().outside(handle.0)
    }

    /// An entry's value if it is a string.
    #[inline]
    pub fn string(&self, handle: Handle) -> Option<&[u8]> {
        self.assert_live(handle);
        self.contents().string(handle.0)
    }

    /// Returns an entry's expiry time, in Unix milliseconds.
    #[inline]
    pub fn deadline(&self, handle: Handle) -> Option<u64> {
        self.assert_live(handle);
        self.contents().expiry(handle.0)
    }

    /// Seconds since an entry was last used.
    pub fn idle_seconds(&self, handle: Handle, now: u64) -> u64 {
        self.clock.idle_seconds(self.header(handle).clock(), now)
    }

    /// Returns how often an entry was used, on Redis's logarithmic scale; 0 unless the policy is LFU.
    pub fn frequency(&self, handle: Handle, now: u64) -> u8 {
        self.clock.frequency(self.header(handle).clock(), now)
    }

    /// Sets an entry's idle time.
    pub fn set_idle_seconds(&mut self, handle: Handle, seconds: u64, now: u64) {
        let clock = self.clock.idle_since(seconds, now);
        self.header(handle).with_clock(clock).write(self.arena.memory_mut(), handle.0);
    }

    /// Sets an entry's LFU counter.
    pub fn set_frequency(&mut self, handle: Handle, frequency: u8, now: u64) {
        let clock = self.clock.with_frequency(frequency, now);
        self.header(handle).with_clock(clock).write(self.arena.memory_mut(), handle.0);
    }

    /// Returns the bytes that an entry uses, including its table overhead and heap allocations.
    pub fn memory_usage(&self, handle: Handle) -> usize {
        self.assert_live(handle);
        self.contents().memory_usage(handle.0)
    }

    /// Returns the bytes that count toward `maxmemory`, in O(1). Entries of flushed slots and databases count until they are
    /// freed, so call [`reclaim`](Store::reclaim) before evicting.
    pub fn used_bytes(&self) -> usize {
        let slabs = self.objects.overhead() + self.long_keys.overhead();
        let outside = slabs + self.used.heap + self.used.bookkeeping + self.observers.bytes();
        (self.arena.live() + self.arena.overhead() + outside).saturating_sub(self.lazy_free.uncounted())
    }

    /// Returns whether the arena's address space (32 GiB, or as much as the OS granted) is used up except for a reserve. Ordinary
    /// writes are then rejected, because exhausting the arena aborts the process.
    #[inline]
    pub fn is_nearly_full(&self) -> bool {
        self.arena.is_nearly_full()
    }

    /// Returns whether any expiries, evictions or tracking invalidations are pending.
    #[inline(always)]
    pub fn has_pending_events(&self) -> bool {
        !self.removed.is_empty() | self.has_changes()
    }

    #[doc(hidden)]
    #[deprecated = "renamed to has_pending_events"]
    pub fn has_news(&self) -> bool {
        self.has_pending_events()
    }

    /// Returns the keys that expired or were evicted since the last call, oldest first.
    pub fn take_removed(&mut self) -> Vec<Removed> {
        std::mem::take(&mut self.removed)
    }

    /// Returns a handle for the entry that is in `cell` now.
    #[inline(always)]
    fn handle(&self, cell: u32) -> Handle {
        Handle(cell, self.arena.free_log().epoch())
    }

    #[inline(always)]
    fn assert_live(&self, handle: Handle) {
        self.arena.free_log().assert_live(handle.0, handle.1);
    }

    #[inline(always)]
    fn header(&self, handle: Handle) -> Header {
        self.assert_live(handle);
        Header::read(self.arena.memory(), handle.0)
    }
}
