//! The keys that an index has yet to read: those of a new index or of slots that have moved, and large documents.
//!
//! Scans come before the queue, because writers can keep that from ever being empty.

use super::docs::Docs;
use super::slab::{allocation_bytes, tree_bytes};
use super::window::DocId;
use crate::budget::{Budget, VISIT};
use crate::schema::Schema;
use coreslot_base::limits::SLOTS;
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;
use coreslot_storage::store::{Documents, Stretch, cursor_at};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// The keys or documents that one call examines.
const BATCH: usize = 32;

pub(crate) enum Work {
    Read(Arc<[u8]>),
    Scan,
    Nothing,
}

#[derive(Default)]
pub(crate) struct Backlog {
    /// The keys of the last batch of a scan that are still to be read.
    batch: Vec<Arc<[u8]>>,
    /// The keys of deferred writes, oldest first.
    queue: VecDeque<Arc<[u8]>>,
    /// Those that have not been read out of turn.
    queued: BTreeSet<Arc<[u8]>>,
    /// Those of them that may hold a document.
    written: BTreeSet<Arc<[u8]>>,
    key_bytes: usize,
    /// How many keys have left the queue.
    taken: u64,
    /// The parts of the store to scan for keys, each as a cursor and an end slot.
    unscanned: Vec<(u64, usize)>,
    /// How many keys that scan has visited.
    scanned: usize,
    /// The slots whose documents may have left the store, and the next ID to check for them.
    departed: Option<(Box<SlotSet>, DocId)>,
}

impl Backlog {
    /// Returns a backlog of the whole store.
    pub fn whole() -> Backlog {
        Backlog { unscanned: vec![(0, SLOTS)], ..Backlog::default() }
    }

    pub fn has(&self, key: &[u8]) -> bool {
        self.queued.contains(key)
    }

    pub fn push(&mut self, key: &[u8], is_document: bool) {
        let key = self.queued.get(key).cloned().unwrap_or_else(|| key.into());
        if self.queued.insert(key.clone()) {
            self.key_bytes += allocation_bytes(key.len() + 16);
            self.queue.push_back(key.clone());
        }
        if is_document {
            self.written.insert(key);
        } else {
            self.written.remove(&key);
        }
    }

    /// Notes that a key is being read. Returns whether it was queued.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        self.written.remove(key);
        self.queued.remove(key)
    }

    /// Removes one of the queued keys that may hold a document from that list, but not from the queue.
    pub fn take_written(&mut self, is_wanted: impl Fn(&[u8]) -> bool) -> Option<Arc<[u8]>> {
        self.written.extract_if(.., |key| is_wanted(key)).next()
    }

    /// Returns the next work. The store is scanned only if `has_room`.
    pub fn pop(&mut self, has_room: bool) -> Work {
        if let Some(key) = self.batch.pop() {
            return Work::Read(key);
        }
        if self.departed.is_some() || (has_room && !self.unscanned.is_empty()) {
            return Work::Scan;
        }
        self.pop_queued().filter(|key| self.remove(key)).map_or(Work::Nothing, Work::Read)
    }

    /// Frees one key of a discarded backlog. Returns false if there was none.
    pub fn free_one(&mut self) -> bool {
        self.pop_queued().inspect(|key| _ = self.remove(key)).is_some()
    }

    fn pop_queued(&mut self) -> Option<Arc<[u8]>> {
        let Some(key) = self.queue.pop_front() else {
            self.queue = VecDeque::new();
            return None;
        };
        self.key_bytes -= allocation_bytes(key.len() + 16);
        self.taken += 1;
        Some(key)
    }

    /// Notes that any document of a slot may have come or gone.
    pub fn push_slot(&mut self, slot: Slot) {
        let slot_set = self.departed.take().map(|(slots, _)| slots);
        self.departed.insert((slot_set.unwrap_or_default(), 0)).0.insert(slot);
        if self.unscanned.len() == SLOTS {
            self.unscanned = vec![(0, SLOTS)];
        }
        self.unscanned.push((cursor_at(slot.index()), slot.index() + 1));
    }

    /// Returns whether there are keys to read that are not in the queue.
    pub fn is_scanning(&self) -> bool {
        !self.unscanned.is_empty() || self.departed.is_some() || !self.batch.is_empty()
    }

    /// Returns whether the next work is to scan the store.
    pub fn has_only_unscanned(&self) -> bool {
        !self.unscanned.is_empty() && self.departed.is_none() && self.batch.is_empty() && self.queue.is_empty()
    }

    /// Returns the value that `taken` has once the keys now in the queue have left it.
    pub fn end(&self) -> u64 {
        self.taken + self.queue.len() as u64
    }

    pub fn taken(&self) -> u64 {
        self.taken
    }

    /// Estimates how many keys remain to be read.
    pub fn len(&self, documents: Documents<'_>) -> usize {
        let unscanned = if self.unscanned.is_empty() { 0 } else { documents.keys().saturating_sub(self.scanned) };
        unscanned + self.batch.len() + self.queue.len()
    }

    /// Scans a little further, for the next batch of keys.
    pub fn scan(&mut self, schema: &Schema, docs: &Docs, documents: Documents<'_>, budget: &mut Budget) {
        budget.spend(BATCH * 2 * VISIT);
        if let Some((slots, start)) = self.departed.take() {
            let end = (start + BATCH as DocId).min(docs.end());
            for doc in (start..end).filter(|doc| docs.is_live(*doc)) {
                let key = docs.record(doc).key();
                if slots.has(Slot::of_key(key)) {
                    self.batch.push(key.into());
                }
            }
            self.departed = (end < docs.end()).then_some((slots, end));
        } else if let Some((cursor, end)) = self.unscanned.pop() {
            let cursor = documents.scan(Stretch { cursor, end, count: BATCH }, |key, is_document| {
                self.scanned += 1;
                if is_document && schema.covers(key) && !self.has(key) {
                    self.batch.push(key.into());
                }
            });
            if cursor != 0 {
                self.unscanned.push((cursor, end));
            } else if self.unscanned.is_empty() {
                (self.unscanned, self.scanned) = (Vec::new(), 0);
            }
        }
    }

    pub fn bytes(&self) -> usize {
        self.key_bytes
            + self.queue.capacity() * size_of::<Arc<[u8]>>()
            + tree_bytes::<Arc<[u8]>>(self.queued.len() + self.written.len())
    }
}
