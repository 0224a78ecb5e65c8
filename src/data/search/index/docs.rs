//! The documents of an index: their IDs, records and expiry times.
//!
//! A removed document leaves its ID *vacant*, and gets it back if it returns before the next background step. A key that a
//! transaction deletes and creates again thus keeps its ID, so that a search in progress visits it exactly once.
//!
//! A *gap* is the vacant ID of a document that has been replaced by one that is yet to be indexed. A search must not miss it.

use super::record::{Draft, Record};
use super::slab::{Slab, allocation_bytes, tree_bytes};
use super::window::{Bits, DocId, WINDOW};
use coreslot_base::prefetch::prefetch;
use coreslot_storage::key::Key;
use roaring::RoaringBitmap;
use std::collections::BTreeSet;
use std::num::NonZeroU64;

/// The most IDs that one call releases.
const RELEASED_PER_STEP: usize = 256;

#[derive(Default)]
struct Doc {
    record: Record,
    /// For a live document, the fingerprint of its values. For a vacant ID, the hash of its key.
    fingerprint: u64,
    /// The time at which it must be read again, because the key or a field expires.
    due: Option<NonZeroU64>,
}

#[derive(Default)]
pub(crate) struct Docs {
    docs: Slab<Doc>,
    /// The low half of each key's hash, with its ID.
    ids: BTreeSet<[u32; 2]>,
    /// The live documents of each window.
    live: Vec<Bits>,
    /// The IDs that may have become vacant since the last background step.
    removed: RoaringBitmap,
    /// The IDs whose keys have been written since they were last read.
    stale: RoaringBitmap,
    gaps: RoaringBitmap,
    /// The vacant ID whose update is in progress. The other tables have a part of that document.
    busy: Option<DocId>,
    due: BTreeSet<(u64, DocId)>,
    count: u64,
    total_length: u64,
    total_entries: u64,
    heap: usize,
}

impl Docs {
    /// Returns the number of live documents.
    pub fn count(&self) -> u64 {
        self.count
    }

    pub fn total_length(&self) -> u64 {
        self.total_length
    }

    pub fn total_entries(&self) -> u64 {
        self.total_entries
    }

    /// Returns an ID above all that are in use.
    pub fn end(&self) -> DocId {
        self.docs.end()
    }

    /// Returns the live documents of the window that has `doc`.
    pub fn window(&self, doc: DocId) -> &Bits {
        self.live.get((doc / WINDOW) as usize).unwrap_or(&Bits::EMPTY)
    }

    #[inline]
    pub fn record(&self, doc: DocId) -> &Record {
        &self.docs[doc].record
    }

    /// Prefetches records. Finding one is a cache miss too, so that comes first, for all.
    pub fn prefetch(&self, docs: &[DocId]) {
        for doc in docs {
            prefetch(self.record(*doc));
        }
        for doc in docs {
            self.record(*doc).prefetch();
        }
    }

    pub fn is_live(&self, doc: DocId) -> bool {
        self.window(doc).has(doc)
    }

    /// Iterates over the live documents.
    pub fn live(&self) -> impl Iterator<Item = DocId> {
        let starts = (0..self.end()).step_by(WINDOW as usize).filter(|start| !self.window(*start).is_empty());
        starts.flat_map(|start| start..start + WINDOW).filter(|doc| self.is_live(*doc))
    }

    /// Returns the fingerprint of a live document.
    pub fn fingerprint(&self, doc: DocId) -> u64 {
        self.docs[doc].fingerprint
    }

    /// Returns the ID of a key, which may be vacant.
    pub fn find(&self, key: &Key<'_>) -> Option<DocId> {
        let hash = key.hash as u32;
        let mut ids = self.ids.range([hash, 0]..=[hash, DocId::MAX]).map(|[_, doc]| *doc);
        ids.find(|doc| self.record(*doc).key() == key.bytes)
    }

    /// Gives a new key a vacant ID.
    pub fn reserve(&mut self, key: &Key<'_>) -> DocId {
        let doc = self.docs.insert(Doc { fingerprint: key.hash, ..Doc::default() });
        self.replace(doc, Draft::default().finish(key.bytes));
        self.ids.insert([key.hash as u32, doc]);
        if self.live.len() <= (doc / WINDOW) as usize {
            self.live.reserve_exact(1 + self.live.len() / 8);
            self.live.push(Bits::EMPTY);
        }
        doc
    }

    fn replace(&mut self, doc: DocId, record: Record) -> Record {
        self.heap += allocation_bytes(record.size());
        self.total_length += record.length();
        self.total_entries += record.entries() as u64;
        let old = std::mem::replace(&mut self.docs[doc].record, record);
        self.heap -= allocation_bytes(old.size());
        self.total_length -= old.length();
        self.total_entries -= old.entries() as u64;
        old
    }

    /// Makes a vacant ID live.
    pub fn fill(&mut self, doc: DocId, record: Record, fingerprint: u64) {
        debug_assert!(!self.is_live(doc));
        self.replace(doc, record);
        self.docs[doc].fingerprint = fingerprint;
        self.live[(doc / WINDOW) as usize].insert(doc);
        self.gaps.remove(doc);
        self.count += 1;
    }

    /// Marks a vacant ID to be freed, unless it is live or due by then.
    pub fn release_later(&mut self, doc: DocId) {
        self.removed.insert(doc);
        self.gaps.remove(doc);
    }

    /// Makes an ID vacant. Returns its record, unless it was vacant already.
    pub fn vacate(&mut self, doc: DocId, key: &Key<'_>) -> Option<Record> {
        if !self.is_live(doc) {
            return None;
        }
        self.docs[doc].fingerprint = key.hash;
        self.live[(doc / WINDOW) as usize].remove(doc);
        self.count -= 1;
        Some(self.replace(doc, Draft::default().finish(key.bytes)))
    }

    /// Notes a write that is yet to be read. A vacant ID is kept for it.
    pub fn mark_stale(&mut self, doc: DocId) {
        self.stale.insert(doc);
        if !self.is_live(doc) && self.busy != Some(doc) {
            self.removed.remove(doc);
            self.gaps.insert(doc);
        }
    }

    pub fn mark_read(&mut self, doc: DocId) {
        self.stale.remove(doc);
    }

    pub fn busy(&self) -> Option<DocId> {
        self.busy
    }

    /// Notes that an update in steps begins. It leaves a gap if it `replaces` a live document with another.
    pub fn begin_update(&mut self, doc: DocId, replaces: bool) {
        self.busy = Some(doc);
        if replaces {
            self.gaps.insert(doc);
        }
    }

    pub fn end_update(&mut self) {
        self.busy = None;
    }

    /// Returns the first gap from `start` on.
    pub fn next_gap(&self, start: DocId) -> Option<DocId> {
        self.gaps.range(start..).next()
    }

    /// Returns whether the stored document may differ from its record.
    #[inline]
    pub fn is_stale(&self, doc: DocId) -> bool {
        !self.stale.is_empty() && self.stale.contains(doc)
    }

    pub fn schedule(&mut self, doc: DocId, time: Option<u64>) {
        let time = time.map(|time| NonZeroU64::new(time).unwrap_or(NonZeroU64::MIN));
        let old = std::mem::replace(&mut self.docs[doc].due, time);
        if old != time {
            if let Some(old) = old {
                self.due.remove(&(old.get(), doc));
            }
            self.due.extend(time.map(|time| (time.get(), doc)));
        }
    }

    pub fn is_due(&self, doc: DocId, now: u64) -> bool {
        self.docs[doc].due.is_some_and(|time| time.get() <= now)
    }

    /// Returns the last time up to `now` at which expiry had not changed what is indexed of a document.
    pub fn valid_until(&self, doc: DocId, now: u64) -> u64 {
        self.docs[doc].due.map_or(now, |due| now.min(due.get() - 1))
    }

    /// Returns a document that must be read again.
    pub fn due(&self, now: u64) -> Option<DocId> {
        self.due.first().filter(|(time, _)| *time <= now).map(|(_, doc)| *doc)
    }

    /// Frees some vacant IDs, except the busy one. Returns false if there was nothing to free.
    pub fn release_some(&mut self) -> bool {
        let released =
            Vec::from_iter(self.removed.iter().filter(|doc| Some(*doc) != self.busy).take(RELEASED_PER_STEP));
        for &doc in &released {
            self.removed.remove(doc);
            if self.is_live(doc) || self.docs[doc].due.is_some() {
                continue;
            }
            self.replace(doc, Record::default());
            self.mark_read(doc);
            let hash = self.docs.remove(doc).fingerprint;
            self.ids.remove(&[hash as u32, doc]);
        }
        !released.is_empty() || self.docs.trim()
    }

    pub fn bytes(&self) -> usize {
        let trees = tree_bytes::<[u32; 2]>(self.ids.len()) + tree_bytes::<(u64, DocId)>(self.due.len());
        trees + self.docs.bytes() + self.live.capacity() * size_of::<Bits>() + self.heap
    }

    /// Frees a bounded part of a discarded table. Returns false once it is empty.
    pub fn free_some(&mut self) -> bool {
        let end = self.end();
        let has_more = self.docs.drop_block();
        let dropped = (end - self.end()) as usize;
        self.heap -= (self.heap / end.max(1) as usize * dropped).min(self.heap);
        for _ in 0..dropped {
            self.ids.pop_last();
            self.due.pop_last();
        }
        has_more
    }
}
