//! The texts of a node's cached scripts, stored once for all cores.
//!
//! A mutex protects the texts. To run a script, a core locks it only if the core has not compiled the script, or if the set of
//! texts has changed since the core last ran the script.

use super::registration::Flags;
use crate::engine::Shared;
use coreslot_base::heap::rounded_arc;
use coreslot_base::limits;
use coreslot_mesh::shared_stats::Counts;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A script's SHA-1, in 40 lower-case hex digits.
pub type Sha = [u8; 40];

/// The approximate size of one script's entries in the maps of `Table`, in bytes.
const INDEX_BYTES: usize = 200;

/// One script.
#[derive(Clone)]
pub struct Script {
    /// Its text.
    pub body: Arc<[u8]>,
    /// The flags of its shebang line.
    pub flags: Flags,
}

impl Script {
    fn bytes(&self) -> i64 {
        (rounded_arc(self.body.len()) + INDEX_BYTES) as i64
    }
}

/// The counters that can be read without locking the table of scripts.
#[derive(Clone, Copy)]
#[doc(hidden)]
pub enum Gauge {
    /// Bytes of all scripts.
    Bytes,
    /// Bytes of the scripts that may be evicted because they are not pinned.
    EvictableBytes,
    /// Bytes of the function libraries, summed over the cores.
    LibraryBytes,
    /// A counter that is incremented whenever a script is added or evicted.
    Version,
    /// The number of times that the script cache has been flushed.
    Flushes,
}

#[derive(Default)]
struct Table {
    /// Each script with its key in `by_use`, or `None` if it is pinned (exempt from eviction).
    scripts: BTreeMap<Sha, (Script, Option<u64>)>,
    by_use: BTreeMap<u64, Sha>,
}

#[derive(Default)]
struct Inner {
    table: Mutex<Table>,
    shared: Shared,
}

/// A shared handle to the node's script texts.
#[derive(Clone)]
#[doc(hidden)]
pub struct Texts {
    inner: Arc<Inner>,
    gauges: Counts,
}

impl Default for Texts {
    fn default() -> Texts {
        Texts { inner: Arc::default(), gauges: Counts::new(Gauge::Flushes as usize + 1) }
    }
}

impl Texts {
    fn lock(&self) -> MutexGuard<'_, Table> {
        self.inner.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the node's Lua state.
    pub fn shared(&self) -> &Shared {
        &self.inner.shared
    }

    #[inline]
    pub fn gauge(&self, gauge: Gauge) -> u64 {
        self.gauges.get(gauge as usize)
    }

    fn add(&self, gauge: Gauge, change: i64) {
        self.gauges.add(gauge as usize, change);
    }

    /// Returns the bytes that count towards `maxmemory`.
    #[inline]
    pub fn used_bytes(&self) -> u64 {
        self.gauge(Gauge::Bytes) + self.gauge(Gauge::LibraryBytes)
    }

    /// Records a change in the size of one core's libraries.
    pub fn resize_libraries(&self, before: usize, after: usize) {
        self.add(Gauge::LibraryBytes, after as i64 - before as i64);
    }

    pub fn count(&self) -> usize {
        self.lock().scripts.len()
    }

    pub fn bodies(&self) -> Vec<Arc<[u8]>> {
        self.lock().scripts.values().map(|(script, _)| script.body.clone()).collect()
    }

    pub fn get(&self, sha: &Sha) -> Option<Script> {
        self.lock().scripts.get(sha).map(|(script, _)| script.clone())
    }

    /// Adds a script, or marks it as the most recently used. `pin` exempts it from eviction. Returns a value of `Gauge::Version`
    /// at which the script was cached. Evicts other scripts to stay within [`limits::EVAL_TEXTS`].
    ///
    /// Does nothing and returns `None` if [`Gauge::Flushes`] no longer equals `flushes`. The caller's command is then ordered
    /// before a concurrent flush, and must not add the script back.
    pub fn put(&self, sha: Sha, script: &Script, pin: bool, flushes: u64) -> Option<u64> {
        let version = self.insert(sha, script, pin, flushes);
        while self.evict_one(limits::EVAL_TEXTS as u64) {}
        version
    }

    fn insert(&self, sha: Sha, script: &Script, pin: bool, flushes: u64) -> Option<u64> {
        let Table { scripts, by_use } = &mut *self.lock();
        if flushes != self.gauge(Gauge::Flushes) {
            return None;
        }
        let newest = by_use.last_key_value().map_or(0, |(last, _)| last + 1);
        let (_, used) = scripts.entry(sha).or_insert_with(|| {
            self.record_change(script.bytes());
            (script.clone(), Some(newest))
        });
        if let Some(previous) = used.take() {
            by_use.remove(&previous);
            if pin {
                self.add(Gauge::EvictableBytes, -script.bytes());
            } else {
                by_use.insert(*used.insert(newest), sha);
            }
        }
        Some(self.gauge(Gauge::Version))
    }

    fn record_change(&self, evictable_bytes: i64) {
        self.add(Gauge::Bytes, evictable_bytes);
        self.add(Gauge::EvictableBytes, evictable_bytes);
        self.add(Gauge::Version, 1);
    }

    /// Evicts the least recently used unpinned script if the unpinned scripts exceed `allowance` bytes. The last unpinned script
    /// is always kept. Returns whether a script was evicted.
    pub fn evict_one(&self, allowance: u64) -> bool {
        if self.gauge(Gauge::EvictableBytes) <= allowance {
            return false;
        }
        let Table { scripts, by_use } = &mut *self.lock();
        if by_use.len() < 2 {
            return false;
        }
        let (script, _) =
            by_use.pop_first().and_then(|(_, sha)| scripts.remove(&sha)).expect("the script is in both maps");
        self.record_change(-script.bytes());
        true
    }

    /// Drops all scripts and their `cjson` settings, which also invalidates the compiled scripts of every core.
    pub fn flush(&self) {
        self.shared().ambient.reset_json(false);
        let mut table = self.lock();
        let _freed_after_unlock = std::mem::take(&mut *table);
        for gauge in [Gauge::Bytes, Gauge::EvictableBytes] {
            self.add(gauge, -(self.gauge(gauge) as i64));
        }
        self.add(Gauge::Flushes, 1);
        drop(table);
    }
}
