//! Connects a store to its search indexes, which another crate implements. They cover the *documents*: the hashes and JSON values
//! of database 0. They belong to the store, so they move with it when it is locked, and count toward its memory.

use super::Store;
use super::change::{Extent, Flush, Outcome, Removal};
use super::contents::Contents;
use super::observer::{Interest, Observer, Target};
use crate::key::Key;
use crate::types::value::{Kind, Value};
use coreslot_base::ids::Db;
use coreslot_slot::Slot;
use std::any::Any;

/// The database that has the documents.
const INDEXED: Db = Db(0);

/// A hash or JSON value, which may have expired.
#[derive(Clone, Copy)]
pub struct Document<'s> {
    /// The hash or JSON value.
    pub value: Value<'s>,
    /// The key's expiry time, in Unix milliseconds.
    pub deadline: Option<u64>,
}

/// How a key's name relates to an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coverage {
    /// It has none of the index's prefixes.
    Outside,
    /// The key is a document of the index if it has this type.
    Inside(Kind),
}

/// Receives every change to a store's documents.
pub trait Indexer: Any + Send {
    /// Returns whether it needs the changes to this key.
    fn covers(&self, key: &[u8]) -> bool;

    /// Returns whether the index with this name or alias covers a key, or `None` if there is no such index.
    fn coverage(&self, index: &[u8], key: &[u8]) -> Option<Coverage>;

    /// Called with the new state of a key: `None` if it is no longer a document.
    fn after_change(&mut self, key: &Key<'_>, document: Option<Document<'_>>);

    /// Called when any document of a slot may have come or gone.
    fn after_slot_change(&mut self, slot: Slot);

    /// Called when all documents have been replaced.
    fn after_reset(&mut self);

    /// Returns its heap usage, in O(1).
    fn bytes(&self) -> usize;

    /// Frees a bounded part of what it no longer needs. Returns false if there was none. Never called during a transaction.
    fn free_some(&mut self) -> bool;
}

/// Returns whether the entry in `cell` has the type of a document.
#[inline(always)]
pub(super) fn is_document(contents: Contents<'_>, cell: u32) -> bool {
    matches!(contents.kind(cell), Kind::Hash | Kind::Json)
}

fn covering<'i>(indexer: &'i mut Option<Box<dyn Indexer>>, target: &Target<'_>) -> Option<&'i mut Box<dyn Indexer>> {
    indexer.as_mut().filter(|indexer| {
        target.at.db == INDEXED && is_document(target.contents, target.at.cell) && indexer.covers(target.key().bytes)
    })
}

impl Observer for Option<Box<dyn Indexer>> {
    fn interest(&self) -> Interest {
        if self.is_some() { Interest::Documents } else { Interest::default() }
    }

    fn before_write(&mut self, target: &Target<'_>, extent: Extent<'_>) {
        // If the new value is no document, nothing else reports that the old one has gone.
        if matches!(extent, Extent::Whole) {
            self.before_removal(target, Removal::Deleted);
        }
    }

    fn after_write(&mut self, target: &Target<'_>, _: Outcome) {
        if let Some(indexer) = covering(self, target) {
            let (contents, cell) = (target.contents, target.at.cell);
            let mut copy = None;
            let document = Document { value: contents.value(cell, &mut copy), deadline: contents.expiry(cell) };
            indexer.after_change(&target.key(), Some(document));
        }
    }

    fn before_removal(&mut self, target: &Target<'_>, _: Removal) {
        if let Some(indexer) = covering(self, target) {
            indexer.after_change(&target.key(), None);
        }
    }

    fn after_flush(&mut self, flush: Flush) {
        match (self, flush) {
            (Some(indexer), Flush::Slot(slot)) => indexer.after_slot_change(slot),
            (Some(indexer), _) if flush.covers(INDEXED) => indexer.after_reset(),
            _ => {}
        }
    }

    fn after_swap(&mut self, _: Contents<'_>, a: Db, b: Db, _: u64) {
        if a == INDEXED || b == INDEXED {
            self.after_flush(Flush::Database(INDEXED));
        }
    }

    fn after_load(&mut self, _: &mut Self) {
        self.after_flush(Flush::All);
    }

    fn after_slot_move(&mut self, slot: Slot, contents: Contents<'_>, to: &mut Self) {
        if contents.cells(INDEXED, slot).next().is_some() {
            self.after_flush(Flush::Slot(slot));
            to.after_flush(Flush::Slot(slot));
        }
    }
}

/// Read access to a store's documents. It has no side effects.
#[derive(Clone, Copy)]
pub struct Documents<'s>(&'s Store);

impl Documents<'_> {
    /// Returns `bytes` with its slot and hash.
    pub fn key(self, bytes: &[u8]) -> Key<'_> {
        self.0.hasher.key(bytes)
    }

    /// Passes the document at `key` to `read`.
    pub fn read<R>(self, key: &Key<'_>, read: impl FnOnce(Option<Document<'_>>) -> R) -> R {
        let contents = self.0.contents();
        let cell = self.0.locate(INDEXED, key).map(|(_, cell)| cell).filter(|cell| is_document(contents, *cell));
        let mut copy = None;
        read(cell.map(|cell| Document { value: contents.value(cell, &mut copy), deadline: contents.expiry(cell) }))
    }

    /// Returns the number of keys of any type that a scan of all slots visits.
    pub fn keys(self) -> usize {
        self.0.databases[INDEXED.index()].len()
    }

    /// Returns the first slot from `start` on that has a key of any type.
    pub fn next_slot(self, start: usize) -> Option<usize> {
        self.0.databases[INDEXED.index()].next_slot(start)
    }

    /// Visits some keys, and says whether each is a document. Returns the next cursor, or 0 at the end of the stretch.
    pub fn scan(self, stretch: super::Stretch, mut visit: impl FnMut(&[u8], bool)) -> u64 {
        let contents = self.0.contents();
        self.0.scan(INDEXED, stretch, 0, &mut Vec::new(), |key, handle| visit(key, is_document(contents, handle.0)))
    }
}

impl Store {
    /// Returns the indexer.
    #[doc(hidden)]
    #[inline]
    pub fn indexer(&self) -> Option<&dyn Indexer> {
        self.observers.indexer.as_deref()
    }

    /// Returns read access to the documents.
    #[doc(hidden)]
    pub fn documents(&self) -> Documents<'_> {
        Documents(self)
    }

    /// Runs `work`, which may use, add or remove the indexer. Its scans include hidden slots.
    #[doc(hidden)]
    pub fn with_indexer<R>(&mut self, work: impl FnOnce(&mut Option<Box<dyn Indexer>>, Documents<'_>) -> R) -> R {
        let (mut indexer, hidden) = (self.observers.indexer.take(), self.observers.hidden.take());
        let result = work(&mut indexer, Documents(self));
        (self.observers.indexer, self.observers.hidden) = (indexer, hidden);
        self.observers.refresh();
        result
    }
}
