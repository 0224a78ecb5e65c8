//! One version of a document, which a search has copied because writers replace it faster than the store can index it.
//!
//! The search indexes the copy in tables of its own, scans those, and frees them, all in bounded steps. No write can affect that.

use super::matcher::{Contents, Reading};
use super::plan::Plan;
use super::scan::{self, Found};
use super::survey::NewTerms;
use crate::budget::{Budget, LOOKUP};
use crate::index::record::Record;
use crate::index::tables::Tables;
use crate::index::update::{Update, Version};
use crate::values::{Source, Values};
use coreslot_storage::store::Documents;
use std::sync::Arc;

pub(crate) struct Detached {
    tables: Tables,
    /// `None` once the copy is indexed.
    update: Option<Update>,
    new_terms: NewTerms,
    /// `None` once the copy has been scanned.
    contents: Option<Contents>,
}

/// The result of one step.
pub(crate) enum Step {
    Busy,
    Scanned(Box<Found>),
    /// The query's patterns select too many of its terms.
    TooManyTerms,
    Freed,
}

impl Detached {
    /// Copies what the scan needs of a key's document. Returns `None` if the index would leave it out.
    pub fn new(plan: &Plan, task: &scan::Task, key: &[u8], documents: Documents<'_>, now: u64) -> Option<Detached> {
        let key = documents.key(key);
        let (values, contents) = documents.read(&key, |document| {
            let source = Source::new(&plan.schema, document, now)?;
            let values = Values::read(&plan.schema, source, usize::MAX).ok()?;
            Some((values, Contents::read(plan, task.loads_rows, source)))
        })?;
        let mut tables = Tables::new(&plan.schema);
        let version = Version { fingerprint: values.fingerprint(key.hash), values };
        let update = Update::new(tables.docs.reserve(&key), Record::default(), Some(version));
        let new_terms = NewTerms::starting_now(&tables.terms);
        Some(Detached { tables, update: Some(update), new_terms, contents: Some(contents) })
    }

    pub fn bytes(&self) -> usize {
        self.tables.bytes()
            + self.update.as_ref().map_or(0, Update::size)
            + self.contents.as_ref().map_or(0, Contents::bytes)
    }

    /// `task` is the scan of the store with the number `store`, which has stopped at this document.
    pub fn step(
        &mut self,
        plan: &Plan,
        task: &scan::Task,
        (store, documents): (usize, Documents<'_>),
        budget: &mut Budget,
    ) -> Step {
        let Some(contents) = &self.contents else {
            while self.tables.free_some() {
                budget.spend(256 * LOOKUP);
                if budget.is_spent() {
                    return Step::Busy;
                }
            }
            return Step::Freed;
        };
        self.update.take_if(|update| update.run(&plan.schema, &mut self.tables, budget));
        let Some(has_all_terms) = self.new_terms.update(plan, &self.tables.terms, budget) else {
            return Step::TooManyTerms;
        };
        if self.update.is_some() || !has_all_terms {
            return Step::Busy;
        }
        let vocabulary = self.new_terms.extend(&task.vocabulary, plan, &self.tables.terms);
        let task = scan::Task {
            vocabulary: vocabulary.map_or_else(|| task.vocabulary.clone(), Arc::new),
            start: 0,
            ..task.clone()
        };
        let found = scan::step(plan, &task, store, (&self.tables, documents), Reading::Copy(contents), budget);
        // A step visits at least one document.
        self.contents = None;
        Step::Scanned(Box::new(found))
    }
}
