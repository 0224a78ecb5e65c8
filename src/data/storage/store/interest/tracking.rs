//! The tracking table for client-side caching. A client that has read a key gets one invalidation when the key changes.
//!
//! The table is part of the store, so it moves with the keys under a shard lock. As in Redis, keys are tracked by name,
//! regardless of database. A background sweep removes disconnected clients. For broadcast mode (CLIENT TRACKING BCAST), the store
//! knows only the prefixes, not their subscribers.

use crate::origin::Origin;
use crate::store::change::{Flush, Outcome, Removal};
use crate::store::contents::Contents;
use crate::store::observer::{Interest, Observer, Target};
use coreslot_base::heap::rounded;
use coreslot_base::ids::Db;
use coreslot_slot::Slot;
use indexmap::IndexMap;
use std::sync::Arc;

/// The key prefixes tracked in broadcast mode.
pub type Prefixes = Arc<[Box<[u8]>]>;

/// Keys freed per step from a discarded table.
const FREE_STEP_KEYS: usize = 1000;

/// The approximate number of (key, client) pairs that one step of the sweep checks.
const SWEEP_STEP_ENTRIES: usize = 512;

/// Returns the approximate bytes of a key and its readers.
fn entry_bytes(key: &[u8], readers: &Vec<Origin>) -> usize {
    const TABLE_ENTRY: usize = 80;
    TABLE_ENTRY + rounded(key.len()) + readers.capacity() * size_of::<Origin>()
}

/// Maps each key to the sorted list of clients that have read it.
type Readers = IndexMap<Box<[u8]>, Vec<Origin>>;

/// A store's tracking table and pending invalidations.
#[derive(Default)]
pub struct Tracking {
    /// The tracked keys and their readers. They are grouped by slot, because a slot can move to another store. No inner map is
    /// empty.
    readers: IndexMap<Slot, Readers>,
    /// The number of tracked keys.
    keys: usize,
    /// The number of (key, client) pairs.
    items: usize,
    /// The sum of [`entry_bytes`] over all tracked keys.
    bytes: usize,
    /// The position of the sweep: the index of a slot in `readers`, and the index of a key in that slot's map.
    cursor: (usize, usize),
    prefixes: Prefixes,
    changes: Changes,
    /// Tables that were discarded when all keys were invalidated. They are freed in small steps.
    discarded: Vec<Readers>,
}

/// Pending invalidations.
#[derive(Debug, Default)]
pub struct Changes {
    /// The invalidations of individual keys, oldest first.
    pub keys: Vec<Change>,
    /// Whether all keys may have changed.
    pub all: bool,
}

/// The invalidation of one key.
#[derive(Debug, PartialEq, Eq)]
pub struct Change {
    /// The key.
    pub key: Arc<[u8]>,
    /// The clients that have read it since its last change.
    pub readers: Vec<Origin>,
    /// The reason for the invalidation.
    pub cause: Cause,
}

/// The reason why a key is invalidated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A command changed it.
    Written,
    /// It expired, or was evicted.
    Gone,
    /// It is no longer tracked, because the tracking table was full.
    Forgotten,
}

impl Tracking {
    /// Returns whether any key or prefix is tracked.
    fn is_active(&self) -> bool {
        !self.readers.is_empty() || !self.prefixes.is_empty()
    }

    /// Returns whether invalidations are pending.
    #[inline(always)]
    pub fn has_changes(&self) -> bool {
        self.changes.all || !self.changes.keys.is_empty()
    }

    /// Returns the number of keys and of (key, client) pairs.
    fn counts(&self) -> (usize, usize) {
        (self.keys, self.items)
    }

    /// Returns the approximate bytes of the table.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    fn remember(&mut self, key: &[u8], reader: Origin) {
        let table = self.readers.entry(Slot::of_key(key)).or_default();
        let readers = match table.get_mut(key) {
            Some(readers) => readers,
            None => table.entry(key.into()).or_default(),
        };
        self.keys += usize::from(readers.is_empty());
        if let Err(index) = readers.binary_search(&reader) {
            self.bytes -= if readers.is_empty() { 0 } else { entry_bytes(key, readers) };
            readers.insert(index, reader);
            self.bytes += entry_bytes(key, readers);
            self.items += 1;
        }
    }

    /// Removes a key from the table, and returns its readers.
    fn forget(&mut self, key: &[u8]) -> Option<Vec<Origin>> {
        let (index, _, table) = self.readers.get_full_mut(&Slot::of_key(key))?;
        let readers = table.swap_remove(key)?;
        if table.is_empty() {
            self.readers.swap_remove_index(index);
        } else if table.len() < table.capacity() / 8 {
            table.shrink_to(2 * table.len());
        }
        self.bytes -= entry_bytes(key, &readers);
        (self.keys, self.items) = (self.keys - 1, self.items - readers.len());
        Some(readers)
    }

    /// Removes disconnected readers from a batch of keys, starting at `cursor`. Returns whether more than a tenth of the checked
    /// readers were removed.
    fn sweep(&mut self, is_connected: impl Fn(&Origin) -> bool) -> bool {
        let (mut seen, before) = (0, self.items);
        while seen < SWEEP_STEP_ENTRIES {
            let Some((_, table)) = self.readers.get_index_mut(self.cursor.0) else {
                self.cursor = (0, 0);
                break;
            };
            let Some((key, readers)) = table.get_index_mut(self.cursor.1) else {
                self.cursor = (self.cursor.0 + 1, 0);
                continue;
            };
            let (count, bytes) = (readers.len(), entry_bytes(key, readers));
            readers.retain(&is_connected);
            readers.shrink_to(4 * readers.len());
            seen += count;
            self.items -= count - readers.len();
            self.bytes -= bytes - entry_bytes(key, readers);
            if readers.is_empty() {
                // Do not advance the cursor, because removing this key moves another key to its index.
                let key = key.clone();
                self.forget(&key);
            } else {
                self.cursor.1 += 1;
            }
        }
        debug_assert!(self.keys > 0 || (self.items, self.bytes) == (0, 0));
        (before - self.items) * 10 > seen
    }

    /// Queues an invalidation for `key` and stops tracking it.
    fn invalidate(&mut self, key: &[u8], cause: Cause) {
        let matches_prefix = self.prefixes.iter().any(|prefix| key.starts_with(prefix));
        let readers = self.forget(key).unwrap_or_default();
        if matches_prefix || !readers.is_empty() {
            self.changes.keys.push(Change { key: key.into(), readers, cause });
        }
    }

    /// Invalidates all keys.
    fn invalidate_all(&mut self) {
        (self.keys, self.items, self.bytes) = (0, 0, 0);
        self.changes.keys.clear();
        self.changes.all = true;
        self.discarded.extend(std::mem::take(&mut self.readers).into_values());
    }

    /// Frees part of the discarded tables. Returns false if there was nothing to free.
    pub fn free_some(&mut self) -> bool {
        let mut left = FREE_STEP_KEYS;
        while let Some(table) = self.discarded.pop_if(|table| table.len() <= left) {
            left -= table.len();
        }
        self.discarded.last_mut().map(|table| table.truncate(table.len() - left)).is_some() || left < FREE_STEP_KEYS
    }
}

impl Observer for Tracking {
    fn interest(&self) -> Interest {
        if self.is_active() { Interest::Writes } else { Interest::default() }
    }

    fn after_write(&mut self, target: &Target<'_>, outcome: Outcome) {
        if outcome != Outcome::Unchanged && self.is_active() {
            self.invalidate(target.key().bytes, Cause::Written);
        }
    }

    fn before_removal(&mut self, target: &Target<'_>, reason: Removal) {
        if self.is_active() {
            self.invalidate(target.key().bytes, if reason == Removal::Deleted { Cause::Written } else { Cause::Gone });
        }
    }

    fn after_flush(&mut self, _: Flush) {
        self.invalidate_all();
    }

    fn after_swap(&mut self, _: Contents<'_>, _: Db, _: Db, _: u64) {
        self.invalidate_all();
    }

    /// Moves a slot's readers to `to`, which must have none for that slot.
    fn after_slot_move(&mut self, slot: Slot, _: Contents<'_>, to: &mut Tracking) {
        let Some(table) = self.readers.swap_remove(&slot) else { return };
        let items: usize = table.values().map(Vec::len).sum();
        (self.keys, self.items) = (self.keys - table.len(), self.items - items);
        (to.keys, to.items) = (to.keys + table.len(), to.items + items);
        let bytes: usize = table.iter().map(|(key, readers)| entry_bytes(key, readers)).sum();
        (self.bytes, to.bytes) = (self.bytes - bytes, to.bytes + bytes);
        to.readers.insert(slot, table);
    }
}

impl crate::store::Store {
    /// Records that a tracking client has read `key`.
    pub fn remember_reader(&mut self, key: &[u8], reader: Origin) {
        self.observers.tracking.remember(key, reader);
        self.observers.refresh();
    }

    /// Sets the prefixes tracked in broadcast mode.
    pub fn set_heard_prefixes(&mut self, prefixes: &Prefixes) {
        // All cores share the reference count of the empty list.
        if !prefixes.is_empty() || !self.observers.tracking.prefixes.is_empty() {
            self.observers.tracking.prefixes = prefixes.clone();
        }
        self.observers.refresh();
    }

    /// Returns the number of tracked keys and the number of (key, client) pairs.
    pub fn read_counts(&self) -> (usize, usize) {
        self.observers.tracking.counts()
    }

    /// Returns the tracking table's part of [`used_bytes`](Self::used_bytes).
    pub fn tracking_bytes(&self) -> usize {
        self.observers.tracking.bytes
    }

    /// Takes one step of removing disconnected readers. Returns whether another step is worthwhile.
    pub fn sweep_readers(&mut self, is_connected: impl Fn(&Origin) -> bool) -> bool {
        let has_more = self.observers.tracking.sweep(is_connected);
        self.observers.refresh();
        has_more
    }

    /// Evicts up to `keys` random keys from the tracking table and invalidates them.
    pub fn forget_readers(&mut self, keys: usize) {
        for _ in 0..keys.min(self.observers.tracking.keys) {
            let table = &self.observers.tracking.readers[self.random.index(self.observers.tracking.readers.len())];
            let Some((key, _)) = table.get_index(self.random.index(table.len())) else { break };
            let key: Arc<[u8]> = Arc::from(&**key);
            let readers = self.observers.tracking.forget(&key).unwrap_or_default();
            self.observers.tracking.changes.keys.push(Change { key, readers, cause: Cause::Forgotten });
        }
        self.observers.refresh();
    }

    /// Returns whether tracking invalidations are pending.
    #[inline(always)]
    pub fn has_changes(&self) -> bool {
        self.observers.tracking.has_changes()
    }

    /// Takes the pending invalidations.
    pub fn take_changes(&mut self) -> Changes {
        let changes = std::mem::take(&mut self.observers.tracking.changes);
        self.observers.refresh();
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Deadline;
    use crate::store::model_tests::store;
    use coreslot_base::ids::Db;
    use coreslot_base::ids::{ClientRef, ClientSlot, CoreId};

    fn reader(index: u32) -> Origin {
        Origin { core: CoreId(0), client: ClientRef { index: ClientSlot(index), generation: 1 } }
    }

    #[test]
    fn readers_are_invalidated_once() {
        let (mut store, hasher) = store(1);
        let key = hasher.key(b"k");
        for client in [2, 1, 2] {
            store.remember_reader(b"k", reader(client));
        }
        assert_eq!(store.read_counts(), (1, 2));
        for _ in 0..2 {
            store.set_string(Db(0), &key, b"v", Deadline::At(5), 1);
        }
        store.remember_reader(b"k", reader(3));
        assert!(store.peek(Db(0), &key, 6).is_none());
        let changes = store.take_changes();
        let found: Vec<_> = changes.keys.iter().map(|change| (change.readers.clone(), change.cause)).collect();
        assert_eq!(found, [(vec![reader(1), reader(2)], Cause::Written), (vec![reader(3)], Cause::Gone)]);
        assert!(!store.has_changes() && store.read_counts() == (0, 0));
    }

    #[test]
    fn prefixes_select_invalidations() {
        let (mut store, hasher) = store(1);
        store.set_heard_prefixes(&Arc::from([Box::from(&b"a:"[..])]));
        for key in ["a:1", "b:1", "a:2"] {
            store.set_string(Db(0), &hasher.key(key.as_bytes()), b"v", Deadline::Clear, 1);
        }
        let keys: Vec<_> = store.take_changes().keys.into_iter().map(|change| change.key).collect();
        assert_eq!(keys, [Arc::from(&b"a:1"[..]), Arc::from(&b"a:2"[..])]);
    }

    #[test]
    fn flush_invalidates_once_and_frees_incrementally() {
        let (mut store, _) = store(1);
        (0..5000_u32).for_each(|key| store.remember_reader(&key.to_le_bytes(), reader(1)));
        store.forget_readers(10);
        assert_eq!((store.read_counts(), store.take_changes().keys.len()), ((4990, 4990), 10));
        store.flush(None);
        assert_eq!(store.read_counts(), (0, 0));
        let changes = store.take_changes();
        assert!(changes.all && changes.keys.is_empty());
        let mut steps = 0;
        while store.observers.tracking.free_some() {
            steps += 1;
        }
        assert_eq!(steps, 5);
    }
}
