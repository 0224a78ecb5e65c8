//! One index of one store. Whoever holds the store owns it.
//!
//! A write updates the index at once, unless the document is large. Everything else goes through the backlog, which is read in
//! bounded steps by the core's background work, and by queries that wait for it.
//!
//! **Invariant:** each key is indexed as it is stored, or is in the backlog, or is due, or is the update in progress. A query runs
//! only while [`Index::catch_up`] returns true. The tests compare its answers with a naive scan's.
//!
//! **Invariant:** a query never reads a stored document whose record is *stale*, so it sees one version of it. `Matcher::read`
//! asserts that.

mod backlog;
pub(crate) mod docs;
pub(crate) mod postings;
mod recent;
pub(crate) mod record;
mod slab;
pub(crate) mod tables;
pub(crate) mod terms;
pub(crate) mod update;
pub(crate) mod window;

use crate::budget::{Budget, LOOKUP};
use crate::schema::{FieldId, Schema};
use crate::values::{Source, Unread, Values};
use backlog::Backlog;
use coreslot_base::simulation::{SearchPath, Threshold};
use coreslot_slot::Slot;
use coreslot_storage::key::Key;
use coreslot_storage::store::{Document, Documents};
use coreslot_storage::types::value::Value;
use std::sync::Arc;
use tables::Tables;
use update::{Update, Version};
use window::DocId;

/// A write indexes at most this many bytes of text itself. That takes about 1 ms.
const INLINE_BYTES: usize = 8 << 10;
/// The most bytes of a key that an error report keeps.
const REPORTED_KEY: usize = 256;

/// The changes that a query must see: those before its first step.
#[derive(Clone, Copy)]
pub(crate) struct Ticket {
    backlog_end: u64,
    time: u64,
}

/// The documents that were left out because of an invalid value.
#[derive(Clone, Default)]
pub(crate) struct Failures {
    pub count: u64,
    /// The last key, with its invalid field.
    pub last: Option<(Box<[u8]>, FieldId)>,
}

pub(crate) struct Index {
    schema: Arc<Schema>,
    tables: Tables,
    backlog: Backlog,
    /// The update of a large document.
    update: Option<Update>,
    /// Every query waits until the backlog has reached this point, which follows the last document that replaced an indexed one
    /// but was too large to take its place at once.
    required: u64,
    /// Changes whenever keys come or go without being reported one by one. A search in progress then starts again.
    generation: u64,
    failures: Failures,
    /// The Unix time in milliseconds of the last step.
    time: u64,
    /// While this is false, no further keys of the store are scanned.
    has_room: bool,
}

impl Index {
    /// Unless it `scans` the store, it covers only the keys that are written from now on.
    pub fn new(schema: Arc<Schema>, generation: u64, scans: bool) -> Index {
        let (tables, failures) = (Tables::new(&schema), Failures::default());
        let backlog = if scans { Backlog::whole() } else { Backlog::default() };
        Index { schema, tables, backlog, update: None, required: 0, generation, failures, time: 0, has_room: true }
    }

    pub fn schema(&self) -> &Arc<Schema> {
        &self.schema
    }

    pub fn tables(&self) -> &Tables {
        &self.tables
    }

    pub fn generation(&self) -> u64 {
        self.generation
    }

    pub fn failures(&self) -> &Failures {
        &self.failures
    }

    /// Estimates how many keys remain to be read.
    pub fn unread(&self, documents: Documents<'_>) -> usize {
        self.backlog.len(documents) + usize::from(self.update.is_some())
    }

    pub fn set_room(&mut self, has_room: bool) {
        self.has_room = has_room;
    }

    /// Returns whether its build cannot continue for lack of memory.
    pub fn is_paused(&self) -> bool {
        !self.has_room && self.update.is_none() && self.backlog.has_only_unscanned()
    }

    pub fn bytes(&self) -> usize {
        self.tables.bytes() + self.backlog.bytes()
    }

    /// Returns the fingerprint of a document, if it is indexed as it is stored.
    pub fn current_fingerprint(&self, key: &Key<'_>, now: u64) -> Option<u64> {
        let docs = &self.tables.docs;
        let doc = docs.find(key).filter(|doc| docs.is_live(*doc) && !docs.is_due(*doc, now))?;
        (!self.backlog.has(key.bytes)).then(|| docs.fingerprint(doc))
    }

    pub fn after_change(&mut self, key: &Key<'_>, document: Option<Document<'_>>) {
        // The time is not known here. With that of the last step, no write can make a document due for a query that is waiting.
        match self.start_update(key, document, self.time, Threshold::ExpirePerTurn.scale(INLINE_BYTES)) {
            Ok(Some(mut update)) => _ = update.run(&self.schema, &mut self.tables, &mut Budget::unlimited()),
            Ok(None) => {}
            Err(Deferred) => {
                SearchPath::Deferred.reached();
                self.backlog.push(key.bytes);
                let docs = &mut self.tables.docs;
                let is_busy = |doc| self.update.as_ref().is_some_and(|update| update.doc == doc);
                let Some(doc) = docs.find(key) else { return };
                docs.set_stale(doc, true);
                if !docs.is_live(doc) && !is_busy(doc) {
                    docs.keep(doc);
                    self.required = self.backlog.end();
                }
            }
        }
    }

    pub fn after_slot_change(&mut self, slot: Slot, generation: u64) {
        self.generation = generation;
        self.backlog.push_slot(slot);
        if let Some(update) = &self.update {
            // The scan for departed documents skips it, because its ID is vacant.
            self.backlog.push(self.tables.docs.record(update.doc).key());
        }
    }

    /// Reads a document, and begins its update if it has changed. Fails if its old or new values exceed `max_bytes`.
    fn start_update(
        &mut self,
        key: &Key<'_>,
        document: Option<Document<'_>>,
        now: u64,
        max_bytes: usize,
    ) -> Result<Option<Update>, Deferred> {
        let docs = &mut self.tables.docs;
        let found = docs.find(key);
        let is_busy = |doc| self.update.as_ref().is_some_and(|update| update.doc == doc);
        if found.is_some_and(|doc| is_busy(doc) || docs.record(doc).entries() > max_bytes / 4) {
            return Err(Deferred);
        }
        let source = Source::new(&self.schema, document, now);
        let new = match source.map(|source| Values::read(&self.schema, source, max_bytes)) {
            Some(Ok(values)) => Some(Version { fingerprint: values.fingerprint(key.hash), values }),
            Some(Err(Unread::TooLarge)) => return Err(Deferred),
            Some(Err(Unread::Invalid(field))) => {
                self.failures.count += 1;
                self.failures.last = Some((key.bytes[..key.bytes.len().min(REPORTED_KEY)].into(), field));
                None
            }
            None => None,
        };
        // An invalid document becomes valid if the offending field expires.
        let due = document.zip(source).and_then(|(document, source)| {
            let has_field_ttls = matches!(document.value, Value::Hash(hash) if hash.expiring().is_some());
            let fields = has_field_ttls.then(|| source.next_change(&self.schema)).flatten();
            let key = document.deadline.filter(|_| new.is_some()).map(|deadline| deadline.saturating_add(1));
            key.into_iter().chain(fields).min()
        });
        let Some(doc) = found.or_else(|| (new.is_some() || due.is_some()).then(|| docs.reserve(key))) else {
            return Ok(None);
        };
        docs.schedule(doc, due);
        docs.set_stale(doc, false);
        if new.as_ref().is_some_and(|new| docs.is_live(doc) && docs.fingerprint(doc) == new.fingerprint) {
            return Ok(None);
        }
        if new.is_none() {
            docs.release_later(doc);
        }
        Ok(Some(Update::new(doc, docs.vacate(doc, key).unwrap_or_default(), new)))
    }

    /// Works on the backlog. Returns whether the index is ready for the query that holds `ticket`, which begins as `None`.
    pub fn catch_up(
        &mut self,
        documents: Documents<'_>,
        now: u64,
        ticket: &mut Option<Ticket>,
        budget: &mut Budget,
    ) -> bool {
        self.time = now;
        loop {
            if let Some(update) = &mut self.update {
                if !update.run(&self.schema, &mut self.tables, budget) {
                    return false;
                }
                self.update = None;
            }
            if ticket.is_none() && !self.backlog.is_scanning() {
                *ticket = Some(Ticket { backlog_end: self.backlog.end(), time: now });
            }
            let due = self.tables.docs.due(ticket.map_or(now, |ticket| ticket.time.min(now)));
            if due.is_none()
                && ticket.is_some_and(|ticket| ticket.backlog_end.max(self.required) <= self.backlog.taken())
            {
                return true;
            }
            if budget.is_spent() || self.is_paused() {
                return false;
            }
            match due.map(|doc| self.tables.docs.record(doc).key().into()).or_else(|| self.backlog.pop(self.has_room)) {
                Some(key) => self.read(&documents.key(&key), documents, now, budget),
                None => self.backlog.scan(&self.schema, &self.tables.docs, documents, budget),
            }
        }
    }

    /// Begins the update of a stale document, ahead of the backlog. `catch_up` must have returned true, and completes it.
    pub fn refresh(&mut self, doc: DocId, documents: Documents<'_>, now: u64) {
        assert!(self.update.is_none(), "one update runs at a time");
        let key = Box::<[u8]>::from(self.tables.docs.record(doc).key());
        self.read(&documents.key(&key), documents, now, &mut Budget::unlimited());
    }

    fn read(&mut self, key: &Key<'_>, documents: Documents<'_>, now: u64, budget: &mut Budget) {
        let update = documents.read(key, |document| self.start_update(key, document, now, usize::MAX));
        self.update = update.expect("no update is in progress, and there is no limit");
        budget.spend(4 * LOOKUP + self.update.as_ref().map_or(0, |update| update.size() / 4));
    }

    /// Frees a little of what removed documents have left. Returns false if there was nothing.
    pub fn release_some(&mut self) -> bool {
        self.tables.docs.release_some(self.update.as_ref().map(|update| update.doc)) || self.tables.terms.trim()
    }

    /// Frees a bounded part of a discarded index. Returns false once it is empty.
    pub fn free_some(&mut self) -> bool {
        std::iter::from_fn(|| self.backlog.pop_queued()).take(512).count() > 0 || self.tables.free_some()
    }

    /// Panics unless the postings and numbers are exactly those of the records.
    #[cfg(test)]
    pub fn check(&self) {
        use record::{SCORE_FIELD, Token};
        use std::collections::BTreeSet;
        let Tables { docs, terms, numbers, .. } = &self.tables;
        let (mut posted, mut stems, mut sorted) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        for doc in (0..docs.end()).filter(|doc| docs.is_live(*doc)) {
            for token in docs.record(doc).tokens() {
                if let Token::Term(term) = Token::decode(*token) {
                    posted.insert((term, doc));
                    stems.extend(terms.stem_of(term));
                }
            }
            let indexed =
                docs.record(doc).numbers().filter(|(id, _)| *id != SCORE_FIELD && self.schema.fields[*id].is_indexed);
            sorted.extend(indexed.map(|number| (number, doc)));
        }
        let used = BTreeSet::from_iter(posted.iter().map(|(term, _)| *term));
        assert_eq!(terms.len(), used.len() + stems.len());
        assert_eq!(used.iter().map(|term| terms.docs(*term).len()).sum::<usize>(), posted.len());
        assert_eq!(numbers.len(), sorted.len());
        assert!(!(0..docs.end()).any(|doc| docs.is_stale(doc)));
    }
}

/// The document must go through the backlog.
#[derive(Debug)]
struct Deferred;
