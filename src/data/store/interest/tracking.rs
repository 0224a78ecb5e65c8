//! Which clients have read which keys, for client-side caching: they are told when such a key changes, once.
//!
//! The table belongs to the store, so it is where the keys are, also when the store is lent. A key stands for itself in
//! every database, as in Redis. A background sweep removes the clients that have disconnected.
//! Who wants to hear of every key that begins with some prefix is not known here, only the prefixes are.

use crate::base::heap::rounded;
use crate::data::origin::Origin;
use crate::slot::Slot;
use indexmap::IndexMap;
use std::sync::Arc;

/// What keys begin with that somebody wants to hear of.
pub type Prefixes = Arc<[Box<[u8]>]>;

/// Keys of a table that is no longer needed which are freed in one step.
const FREED: usize = 1000;

/// Approximate number of entries that one step of the sweep checks.
const SWEPT: usize = 512;

/// Returns the approximate bytes of a key and its readers.
fn entry_bytes(key: &[u8], readers: &Vec<Origin>) -> usize {
    const TABLE_ENTRY: usize = 80;
    TABLE_ENTRY + rounded(key.len()) + readers.capacity() * size_of::<Origin>()
}

/// For each key who has read it, ascending.
type Readers = IndexMap<Box<[u8]>, Vec<Origin>>;

/// The table of one store, and what has changed of late.
#[derive(Default)]
pub struct Tracking {
    /// By slot, since a slot can go to another store. None is empty.
    readers: IndexMap<Slot, Readers>,
    /// Keys in the table.
    keys: usize,
    /// Clients in the table, each as often as it is there.
    items: usize,
    /// The sum of [`entry_bytes`].
    bytes: usize,
    /// The position of the sweep: the indexes of a table and of a key in it.
    cursor: (usize, usize),
    prefixes: Prefixes,
    changes: Changes,
    /// Tables of keys that were all deleted, to be freed in small steps.
    old: Vec<Readers>,
}

/// What clients have to be told.
#[derive(Debug, Default)]
pub struct Changes {
    /// Keys, in order.
    pub keys: Vec<Change>,
    /// Whether all keys may have changed.
    pub all: bool,
}

/// A key that is not what it was.
#[derive(Debug, PartialEq, Eq)]
pub struct Change {
    /// The key.
    pub key: Arc<[u8]>,
    /// Who has read it since it changed last.
    pub readers: Vec<Origin>,
    /// Why they are told.
    pub cause: Cause,
}

/// Why clients are told of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A command changed it.
    Written,
    /// It expired, or was evicted.
    Gone,
    /// There is no room to remember who has read it.
    Forgotten,
}

impl Tracking {
    /// Returns whether anybody wants to hear of any key.
    pub fn is_active(&self) -> bool {
        !self.readers.is_empty() || !self.prefixes.is_empty()
    }

    /// Returns whether there is something to tell.
    #[inline(always)]
    pub fn has_changes(&self) -> bool {
        self.changes.all || !self.changes.keys.is_empty()
    }

    /// Returns how many keys are in the table, and how many clients, each as often as it is there.
    pub fn counts(&self) -> (usize, usize) {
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
        if let Err(place) = readers.binary_search(&reader) {
            self.bytes -= if readers.is_empty() { 0 } else { entry_bytes(key, readers) };
            readers.insert(place, reader);
            self.bytes += entry_bytes(key, readers);
            self.items += 1;
        }
    }

    /// Takes a key out of the table; returns its readers.
    fn forget(&mut self, key: &[u8]) -> Option<Vec<Origin>> {
        let (place, _, table) = self.readers.get_full_mut(&Slot::of_key(key))?;
        let readers = table.swap_remove(key)?;
        if table.is_empty() {
            self.readers.swap_remove_index(place);
        } else if table.len() < table.capacity() / 8 {
            table.shrink_to(2 * table.len());
        }
        self.bytes -= entry_bytes(key, &readers);
        (self.keys, self.items) = (self.keys - 1, self.items - readers.len());
        Some(readers)
    }

    /// Removes disconnected readers from the next entries. Returns whether they were more than a tenth.
    fn sweep(&mut self, is_connected: impl Fn(&Origin) -> bool) -> bool {
        let (mut seen, before) = (0, self.items);
        while seen < SWEPT {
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
                // Another key takes its index.
                let key = key.clone();
                self.forget(&key);
            } else {
                self.cursor.1 += 1;
            }
        }
        debug_assert!(self.keys > 0 || (self.items, self.bytes) == (0, 0));
        (before - self.items) * 10 > seen
    }

    /// Gives the readers of a slot to a table that has none of them.
    pub fn give_slot(&mut self, slot: Slot, to: &mut Tracking) {
        let Some(table) = self.readers.swap_remove(&slot) else { return };
        let items: usize = table.values().map(Vec::len).sum();
        (self.keys, self.items) = (self.keys - table.len(), self.items - items);
        (to.keys, to.items) = (to.keys + table.len(), to.items + items);
        let bytes: usize = table.iter().map(|(key, readers)| entry_bytes(key, readers)).sum();
        (self.bytes, to.bytes) = (self.bytes - bytes, to.bytes + bytes);
        to.readers.insert(slot, table);
    }

    /// Notes that a key changes. What it is remembered for is over with that.
    pub fn changed(&mut self, key: &[u8], cause: Cause) {
        let heard = self.prefixes.iter().any(|prefix| key.starts_with(prefix));
        let readers = self.forget(key).unwrap_or_default();
        if heard || !readers.is_empty() {
            self.changes.keys.push(Change { key: key.into(), readers, cause });
        }
    }

    /// Notes that every key may have changed.
    pub fn all_changed(&mut self) {
        (self.keys, self.items, self.bytes) = (0, 0, 0);
        self.changes.keys.clear();
        self.changes.all = true;
        self.old.extend(std::mem::take(&mut self.readers).into_values());
    }

    /// Frees a part of what is no longer needed; false: there is nothing.
    pub fn free_some(&mut self) -> bool {
        let mut left = FREED;
        while let Some(table) = self.old.pop_if(|table| table.len() <= left) {
            left -= table.len();
        }
        self.old.last_mut().map(|table| table.truncate(table.len() - left)).is_some() || left < FREED
    }
}

impl crate::data::store::Store {
    /// Remembers that a client has read `key`, and is to be told when it changes.
    pub fn remember_reader(&mut self, key: &[u8], reader: Origin) {
        self.tracking.remember(key, reader);
        self.refresh_observed();
    }

    /// Takes note of what keys begin with that anybody wants to hear of.
    pub fn set_heard_prefixes(&mut self, prefixes: &Prefixes) {
        self.tracking.prefixes = prefixes.clone();
        self.refresh_observed();
    }

    /// Returns how many keys have readers, and how many readers they have.
    pub fn read_counts(&self) -> (usize, usize) {
        self.tracking.counts()
    }

    /// Returns the tracking table's part of [`used_bytes`](Self::used_bytes).
    pub fn tracking_bytes(&self) -> usize {
        self.tracking.bytes
    }

    /// Takes one step of removing disconnected readers. Returns whether another step is worthwhile.
    pub fn sweep_readers(&mut self, is_connected: impl Fn(&Origin) -> bool) -> bool {
        let has_more = self.tracking.sweep(is_connected);
        self.refresh_observed();
        has_more
    }

    /// Forgets who has read some keys, drawn by lot, and has their readers told.
    pub fn forget_readers(&mut self, keys: usize) {
        for _ in 0..keys.min(self.tracking.keys) {
            let table = &self.tracking.readers[self.random.index(self.tracking.readers.len())];
            let Some((key, _)) = table.get_index(self.random.index(table.len())) else { break };
            let key: Arc<[u8]> = Arc::from(&**key);
            let readers = self.tracking.forget(&key).unwrap_or_default();
            self.tracking.changes.keys.push(Change { key, readers, cause: Cause::Forgotten });
        }
        self.refresh_observed();
    }

    /// Returns whether there is something to tell to those who have read keys.
    #[inline(always)]
    pub fn has_changes(&self) -> bool {
        self.tracking.has_changes()
    }

    /// Returns what is to be told to those who have read keys, since last asked.
    pub fn take_changes(&mut self) -> Changes {
        let changes = std::mem::take(&mut self.tracking.changes);
        self.refresh_observed();
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::Db;
    use crate::base::ids::{ClientRef, ClientSlot, CoreId};
    use crate::data::store::Deadline;
    use crate::data::store::model_tests::store;

    fn reader(index: u32) -> Origin {
        Origin { core: CoreId(0), client: ClientRef { index: ClientSlot(index), generation: 1 } }
    }

    #[test]
    fn those_who_read_a_key_hear_of_its_next_change_only() {
        let (mut store, hasher) = store(1);
        let key = hasher.key(b"k");
        for who in [2, 1, 2] {
            store.remember_reader(b"k", reader(who));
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
    fn keys_are_heard_of_by_prefix() {
        let (mut store, hasher) = store(1);
        store.set_heard_prefixes(&Arc::from([Box::from(&b"a:"[..])]));
        for key in ["a:1", "b:1", "a:2"] {
            store.set_string(Db(0), &hasher.key(key.as_bytes()), b"v", Deadline::Clear, 1);
        }
        let keys: Vec<_> = store.take_changes().keys.into_iter().map(|change| change.key).collect();
        assert_eq!(keys, [Arc::from(&b"a:1"[..]), Arc::from(&b"a:2"[..])]);
    }

    #[test]
    fn a_flush_is_one_change_and_the_table_goes_step_by_step() {
        let (mut store, _) = store(1);
        (0..5000_u32).for_each(|key| store.remember_reader(&key.to_le_bytes(), reader(1)));
        store.forget_readers(10);
        assert_eq!((store.read_counts(), store.take_changes().keys.len()), ((4990, 4990), 10));
        store.flush(None);
        assert_eq!(store.read_counts(), (0, 0));
        let changes = store.take_changes();
        assert!(changes.all && changes.keys.is_empty());
        let mut steps = 0;
        while store.tracking.free_some() {
            steps += 1;
        }
        assert_eq!(steps, 5);
    }
}
