//! A directory, shared by all cores, of the number of subscribers that each core has for each channel and pattern. A publisher
//! looks up its receiver count here instead of querying the other cores, and sends the message only to cores with subscribers.
//!
//! A subscription is recorded here before the client gets its confirmation, so every later publisher finds it. A lookup takes a
//! read lock only on non-empty tables, so a channel without subscribers usually needs no lock.

use coreslot_base::glob::{self, Case};
use coreslot_base::hash::HashMap;
use coreslot_base::heap;
use coreslot_base::ids::CoreId;
use coreslot_base::limits::MAX_CORES;
use coreslot_mesh::shared_stats::Counts;
use smallvec::SmallVec;
use std::sync::{Arc, PoisonError, RwLock};
use xxhash_rust::xxh3::xxh3_64;

/// The number of tables that channels are hashed into. Shard channels have another `TABLES` tables, and one final table holds all
/// patterns.
const TABLES: usize = 128;
const PATTERNS: usize = 2 * TABLES;

const _: () = assert!(MAX_CORES <= u128::BITS as usize);

type Table = HashMap<Arc<[u8]>, SmallVec<[(CoreId, u32); 2]>>;

/// The receivers of a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Receivers {
    /// How many subscriptions match.
    pub count: u64,
    /// A bitmap of the cores with a matching subscription.
    pub cores: u128,
}

/// Returns the cores whose bits are set.
pub fn cores_in(mut bits: u128) -> impl Iterator<Item = CoreId> {
    std::iter::from_fn(move || {
        let core = CoreId(bits.trailing_zeros() as u8);
        bits &= bits.checked_sub(1)?;
        Some(core)
    })
}

/// Returns `cores` as a bit set.
pub(crate) fn bits_of(cores: &[CoreId]) -> u128 {
    cores.iter().fold(0, |bits, core| bits | 1 << core.0)
}

/// The node-wide directory of subscription counts, by channel or pattern and by core.
#[derive(Clone)]
pub struct Subscribers {
    tables: Arc<[RwLock<Table>]>,
    /// The number of subscriptions in each table, readable without a lock.
    sizes: Counts,
}

impl Default for Subscribers {
    fn default() -> Subscribers {
        Subscribers { tables: (0..=PATTERNS).map(|_| RwLock::default()).collect(), sizes: Counts::new(PATTERNS + 1) }
    }
}

impl Subscribers {
    /// Adds `change`, which may be negative, to the number of subscriptions that `core` has for a channel.
    pub fn count_channel(&self, channel: &Arc<[u8]>, sharded: bool, core: CoreId, change: i32) {
        self.count(table_of(channel, sharded), channel, core, change);
    }

    /// Adds `change`, which may be negative, to the number of subscriptions that `core` has for a pattern.
    pub fn count_pattern(&self, pattern: &Arc<[u8]>, core: CoreId, change: i32) {
        self.count(PATTERNS, pattern, core, change);
    }

    fn count(&self, index: usize, name: &Arc<[u8]>, core: CoreId, change: i32) {
        let mut table = self.tables[index].write().unwrap_or_else(PoisonError::into_inner);
        let cores = table.entry(name.clone()).or_default();
        let before = cores.iter().position(|(other, _)| *other == core).map_or(0, |at| cores.swap_remove(at).1);
        debug_assert!(before.checked_add_signed(change).is_some(), "a subscription count is out of range");
        cores.extend(Some((core, before.saturating_add_signed(change))).filter(|(_, count)| *count > 0));
        if cores.is_empty() {
            table.remove(name);
            if heap::is_sparse(table.len(), table.capacity()) {
                table.shrink_to_fit();
            }
        }
        self.sizes.add(index, change.into());
    }

    /// Returns the number of distinct patterns with subscribers.
    pub fn patterns(&self) -> usize {
        self.names_in(PATTERNS)
    }

    /// Returns the numbers of distinct channels, patterns and shard channels with subscribers.
    pub fn counts(&self) -> (usize, usize, usize) {
        let channels = |first| (first..first + TABLES).map(|index| self.names_in(index)).sum();
        (channels(0), self.patterns(), channels(TABLES))
    }

    fn names_in(&self, index: usize) -> usize {
        match self.sizes.get(index) {
            0 => 0,
            _ => self.tables[index].read().unwrap_or_else(PoisonError::into_inner).len(),
        }
    }

    /// Returns the receivers of a message on `channel`.
    pub fn of(&self, channel: &[u8], sharded: bool) -> Receivers {
        let mut receivers = Receivers::default();
        let mut add = |(core, count): &(CoreId, u32)| {
            receivers.count += u64::from(*count);
            receivers.cores |= 1 << core.0;
        };
        let read = |index: usize| {
            (self.sizes.get(index) > 0).then(|| self.tables[index].read().unwrap_or_else(PoisonError::into_inner))
        };
        if let Some(table) = read(table_of(channel, sharded)) {
            table.get(channel).into_iter().flatten().for_each(&mut add);
        }
        if !sharded && let Some(table) = read(PATTERNS) {
            let matching = table.iter().filter(|(pattern, _)| glob::matches(pattern, channel, Case::Sensitive));
            matching.flat_map(|(_, cores)| cores).for_each(add);
        }
        receivers
    }
}

fn table_of(channel: &[u8], sharded: bool) -> usize {
    xxh3_64(channel) as usize % TABLES + usize::from(sharded) * TABLES
}
