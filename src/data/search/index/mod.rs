//! One index of one store. Whoever holds the store owns it.
//!
//! A write updates the index at once, unless the document is large. Everything else goes through the backlog, which is read in
//! bounded steps by the core's background work, and by queries that wait for it.
//!
//! **Invariant:** each key is indexed as it is stored, or is in the backlog, or is due, or is the update in progress. A query
//! first waits for the work that precedes it ([`Index::catch_up`]). The tests compare its answers with a naive scan's.
//!
//! **Invariant:** a query passes no [gap](docs), and reads no stored document whose record is *stale*, which `Matcher::read` asserts.
//! It waits a while for each such document alone ([`Index::settle`]), and then uses a copy, so no writer can starve it. The tests
//! rewrite documents after each step.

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

use crate::budget::{Budget, LOOKUP, VISIT};
use crate::schema::{FieldId, Schema};
use crate::values::{Source, Unread, Values};
use backlog::{Backlog, Work};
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
    /// The number of updates that had begun when the last of them was read.
    updates: Option<u64>,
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
    /// How many of those have begun.
    updates: u64,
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
        Index { schema, tables, backlog, update: None, updates: 0, generation, failures, time: 0, has_room: true }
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

    pub fn updates(&self) -> u64 {
        self.updates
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
                self.backlog.push(key.bytes, document.is_some());
                if let Some(doc) = self.tables.docs.find(key) {
                    self.tables.docs.mark_stale(doc);
                }
            }
        }
    }

    pub fn after_slot_change(&mut self, slot: Slot, generation: u64) {
        self.generation = generation;
        self.backlog.push_slot(slot);
        if let Some(update) = &self.update {
            // The scan for departed documents skips it, because its ID is vacant.
            self.backlog.push(self.tables.docs.record(update.doc).key(), true);
            self.tables.docs.mark_stale(update.doc);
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
        if found.is_some_and(|doc| docs.busy() == Some(doc) || docs.record(doc).entries() > max_bytes / 4) {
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
        docs.mark_read(doc);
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
            if ticket.is_none() && !self.backlog.is_scanning() {
                *ticket = Some(Ticket { backlog_end: self.backlog.end(), time: now, updates: None });
            }
            let due = self.tables.docs.due(ticket.map_or(now, |ticket| ticket.time.min(now)));
            if let Some(ticket) = ticket.as_mut().filter(|it| due.is_none() && it.backlog_end <= self.backlog.taken())
                && (*ticket.updates.get_or_insert(self.updates) < self.updates || self.update.is_none())
            {
                return true;
            }
            if budget.is_spent() || self.is_paused() {
                return false;
            }
            if self.continue_update(budget) {
                continue;
            }
            match due.map_or_else(
                || self.backlog.pop(self.has_room),
                |doc| Work::Read(self.tables.docs.record(doc).key().into()),
            ) {
                Work::Read(key) => self.read(&documents.key(&key), documents, now, budget),
                Work::Scan => self.backlog.scan(&self.schema, &self.tables.docs, documents, budget),
                Work::Nothing => budget.spend(VISIT),
            }
        }
    }

    /// Updates one document ahead of the backlog. Returns whether it is no gap and, if it `must_be_current`, not stale.
    pub fn settle(
        &mut self,
        (doc, must_be_current): (DocId, bool),
        documents: Documents<'_>,
        now: u64,
        budget: &mut Budget,
    ) -> bool {
        while self.tables.docs.next_gap(doc) == Some(doc) || (must_be_current && self.tables.docs.is_stale(doc)) {
            if budget.is_spent() {
                return false;
            }
            if !self.continue_update(budget) {
                let key = Box::<[u8]>::from(self.tables.docs.record(doc).key());
                self.backlog.remove(&key);
                self.read(&documents.key(&key), documents, now, budget);
            }
        }
        true
    }

    /// Returns false if no update was in progress.
    fn continue_update(&mut self, budget: &mut Budget) -> bool {
        let Some(update) = &mut self.update else { return false };
        if update.run(&self.schema, &mut self.tables, budget) {
            self.update = None;
            self.tables.docs.end_update();
        }
        true
    }

    fn read(&mut self, key: &Key<'_>, documents: Documents<'_>, now: u64, budget: &mut Budget) {
        let update = documents.read(key, |document| self.start_update(key, document, now, usize::MAX));
        self.update = update.expect("no update is in progress, and there is no limit");
        if let Some(update) = &self.update {
            self.updates += 1;
            self.tables.docs.begin_update(update.doc, update.replaces());
        }
        budget.spend(4 * LOOKUP + self.update.as_ref().map_or(0, |update| update.size() / 4));
    }

    /// Returns up to `limit` wanted keys with documents, which the caller must delete, or `None` if there are no more. It does not
    /// wait for the queue, which writers can keep full.
    pub fn keys_to_delete(
        &mut self,
        is_wanted: impl Fn(&[u8]) -> bool,
        documents: Documents<'_>,
        now: u64,
        limit: usize,
    ) -> Option<Vec<Box<[u8]>>> {
        let budget = &mut Budget::step();
        self.catch_up(documents, now, &mut None, budget);
        if self.backlog.is_scanning() || self.tables.docs.due(now).is_some() {
            return Some(Vec::new());
        }
        let docs = &self.tables.docs;
        let key_of = |doc| docs.record(doc).key();
        let indexed = docs.live().filter(|doc| !docs.is_stale(*doc)).map(key_of).filter(|key| is_wanted(key));
        let mut keys = Vec::from_iter(indexed.take(limit).map(Box::from));
        let mut busy = docs.busy().map(key_of).filter(|key| is_wanted(key)).map(Arc::from);
        *budget = Budget::step();
        while keys.is_empty() && !budget.is_spent() {
            let key = busy.take().or_else(|| self.backlog.take_written(&is_wanted))?;
            let is_valid = documents.read(&documents.key(&key), |document| {
                let source = Source::new(&self.schema, document, now);
                source.is_some_and(|source| Values::read(&self.schema, source, usize::MAX).is_ok())
            });
            budget.spend(4 * LOOKUP);
            keys.extend(is_valid.then(|| Box::from(&*key)));
        }
        Some(keys)
    }

    /// Frees a little of what removed documents have left. Returns false if there was nothing.
    pub fn release_some(&mut self) -> bool {
        self.tables.docs.release_some() || self.tables.terms.trim()
    }

    /// Frees a bounded part of a discarded index. Returns false once it is empty.
    pub fn free_some(&mut self) -> bool {
        (0..512).take_while(|_| self.backlog.free_one()).count() > 0 || self.tables.free_some()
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
        assert_eq!(docs.next_gap(0), None);
    }
}

/// The document must go through the backlog.
#[derive(Debug)]
struct Deferred;
