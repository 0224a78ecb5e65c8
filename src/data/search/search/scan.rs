//! The second phase of a search: a store visits its documents in the order of their IDs, and reports the best of each step.
//! A step keeps nothing but the next ID, and a key keeps its ID, so a document that matches throughout is visited exactly once.
//! A scan stops at a gap and, if it reads stored documents, at a stale one. It continues when that document has been indexed,
//! or else has been visited as a `detached` copy.

use super::candidates::{Bound, Candidates};
use super::ceilings::Ceilings;
use super::hits::{Best, Hit, Place, Rank};
use super::matcher::{Matcher, Reading};
use super::plan::{Order, Plan};
use super::rows::Row;
use super::scope::{self, Scope};
use super::survey::Vocabulary;
use crate::aggregate::{self, Pipeline, Table};
use crate::budget::{Budget, LOOKUP, VISIT};
use crate::index::record::Record;
use crate::index::tables::Tables;
use crate::index::window::{self, Bits, DocId, WINDOW};
use crate::schema::FieldKind;
use crate::values::unordered;
use coreslot_resp::Error;
use coreslot_storage::store::Documents;
use std::sync::Arc;

/// The consecutive IDs whose vector codes are scanned together.
const CODES_AT_ONCE: usize = 512;
/// The candidates whose records are prefetched together.
const PREFETCHED: usize = 64;

/// What the next step of one store does.
#[derive(Clone)]
pub(crate) struct Task {
    pub vocabulary: Arc<Vocabulary>,
    pub start: DocId,
    /// Later IDs were unused at some step, so their documents have not matched throughout. Writers could add them for ever.
    pub end: DocId,
    /// If the last step stopped to wait for that document, the number of the index's updates then.
    pub waits_since: Option<u64>,
    /// The place that a hit must beat, according to the earlier steps of all stores.
    pub last: Option<Arc<Place>>,
    /// Whether hits get their rows at once.
    pub loads_rows: bool,
    pub scope: Option<Arc<Scope>>,
}

impl Task {
    pub fn first(vocabulary: Arc<Vocabulary>) -> Task {
        Task { vocabulary, start: 0, end: DocId::MAX, waits_since: None, last: None, loads_rows: false, scope: None }
    }

    /// Returns the task that continues after the document that this one waits for.
    pub fn skip(self) -> Task {
        Task { start: self.start + 1, waits_since: None, ..self }
    }

    pub fn reads_documents(&self, plan: &Plan) -> bool {
        self.loads_rows || plan.scans_documents()
    }
}

/// The result of one step.
pub(crate) struct Found {
    /// The number of matches. KNN does not count them.
    pub count: u64,
    pub highest_score: f64,
    pub hits: Vec<Hit>,
    /// The matches, if the plan has a pipeline.
    pub table: Result<Table, Error>,
    /// The matches in the scope's tracked slots.
    pub tracked: Vec<Box<[u8]>>,
    pub next: Option<DocId>,
    /// Whether the step stopped to wait for that document.
    pub awaits_next: bool,
}

impl Found {
    pub fn is_empty(&self) -> bool {
        let has_no_rows = self.table.as_ref().is_ok_and(|table| table.total == 0 && table.bytes() == 0);
        self.count == 0 && self.hits.is_empty() && self.tracked.is_empty() && has_no_rows
    }
}

struct Scan<'s> {
    plan: &'s Plan,
    task: &'s Task,
    store: usize,
    bound: &'s Bound<'s>,
    matcher: Matcher<'s>,
    ceilings: Option<Ceilings>,
    /// `None` if it includes all documents of this store.
    scope: Option<&'s Scope>,
    best: Best,
    table: Result<Table, Error>,
    tracked: Vec<Box<[u8]>>,
    count: u64,
    highest_score: f64,
    reads_documents: bool,
    awaits_next: bool,
}

/// Runs one step in the store with the number `store`.
pub(crate) fn step(
    plan: &Plan,
    task: &Task,
    store: usize,
    (tables, documents): (&Tables, Documents<'_>),
    reading: Reading<'_>,
    budget: &mut Budget,
) -> Found {
    let bound = &Bound::new(plan, &task.vocabulary, tables);
    let matcher = Matcher::new(bound, documents, reading);
    let mut scan = Scan {
        plan,
        task,
        store,
        bound,
        matcher,
        ceilings: Ceilings::new(bound),
        scope: task.scope.as_deref().filter(|scope| scope.restricts(documents)),
        best: Best::new(plan.kept),
        table: Ok(Table::default()),
        tracked: Vec::new(),
        count: 0,
        highest_score: 0.0,
        reads_documents: task.reads_documents(plan),
        awaits_next: false,
    };
    let keys = plan
        .request
        .keys
        .as_ref()
        .map(|keys| Vec::from_iter(keys.iter().filter_map(|key| tables.docs.find(&documents.key(key)))));
    let (mut next, mut docs) = (task.start, Vec::new());
    let scan_end = task.end.min(tables.docs.end());
    let gap = tables.docs.next_gap(next).filter(|gap| *gap < scan_end);
    let end = gap.unwrap_or(scan_end);
    while next < end {
        let start = next - next % WINDOW;
        let mut among = tables.docs.window(start).clone();
        among.start_at(next);
        if end < start + WINDOW {
            among.end_at(end);
        }
        if let Some(keys) = &keys {
            let mut named = Bits::EMPTY;
            for doc in keys.iter().filter(|doc| (start..start + WINDOW).contains(doc)) {
                named.insert(*doc);
            }
            budget.spend(keys.len());
            among.combine(&named, |a, b| a & b);
        }
        next = scan.window(start, &among, &mut docs, budget).unwrap_or(start + WINDOW).min(end);
        if budget.is_spent() || scan.awaits_next {
            break;
        }
    }
    Found {
        count: scan.count,
        highest_score: scan.highest_score,
        hits: scan.best.into_hits(),
        table: scan.table,
        tracked: scan.tracked,
        next: (next < scan_end).then_some(next),
        awaits_next: scan.awaits_next || gap == Some(next),
    }
}

/// The next step would find these candidates again, so this one must get further than one of them.
fn renew_if_spent(budget: &mut Budget, candidates: usize) {
    if budget.is_spent() && candidates > 1 {
        *budget = Budget::step();
    }
}

impl Scan<'_> {
    /// Visits the documents `among` of the window at `start`. Returns the next ID if the budget ends before the window.
    fn window(&mut self, start: DocId, among: &Bits, docs: &mut Vec<DocId>, budget: &mut Budget) -> Option<DocId> {
        let mut candidates = self.bound.candidates(&self.plan.root, start, among, budget);
        if let Some(nearest) = self.plan.nearest {
            return self.neighbors(nearest, start, candidates, docs, budget);
        }
        let may_skip_records = candidates.is_exact && self.scope.is_none();
        if self.plan.kept == 0 && may_skip_records {
            self.count += candidates.docs.len() as u64;
            return None;
        }
        let mut outscored =
            if may_skip_records { self.outscored(start, &candidates.docs, budget) } else { Bits::EMPTY };
        candidates.docs.combine(&outscored, |all, outscored| all & !outscored);
        self.count += outscored.len() as u64;
        candidates.docs.list(start, docs);
        renew_if_spent(budget, docs.len());
        for (index, doc) in docs.iter().enumerate() {
            if (index > 0 && budget.is_spent()) || self.must_await(*doc) {
                // The next step counts the rest.
                outscored.start_at(*doc);
                self.count -= outscored.len() as u64;
                return Some(*doc);
            }
            if index % PREFETCHED == 0 {
                self.bound.tables.docs.prefetch(&docs[index..docs.len().min(index + PREFETCHED)]);
            }
            self.visit(*doc, candidates.is_exact, budget);
        }
        None
    }

    /// Returns whether the step must end before a candidate, because its record and its stored version could be mixed.
    fn must_await(&mut self, doc: DocId) -> bool {
        self.awaits_next = self.reads_documents && self.bound.tables.docs.is_stale(doc);
        self.awaits_next
    }

    /// Like `window`, for KNN. It reads only the vectors that neither their sketches nor their codes rule out.
    fn neighbors(
        &mut self,
        nearest: usize,
        start: DocId,
        candidates: Candidates,
        docs: &mut Vec<DocId>,
        budget: &mut Budget,
    ) -> Option<DocId> {
        if self.plan.kept == 0 {
            return None;
        }
        let mut with_vector = self.bound.with_vector(nearest, start, &candidates.docs, budget);
        renew_if_spent(budget, with_vector.len());
        let mut bounds = Vec::new();
        for (first, words) in (start..).step_by(CODES_AT_ONCE).zip(with_vector.words().chunks_mut(CODES_AT_ONCE / 64)) {
            if let Some(farthest) = self.farthest() {
                self.bound.skip_distant(nearest, first, words, farthest, budget);
            }
            window::list(words, first, docs);
            self.bound.lower_bounds(nearest, docs, &mut bounds, budget);
            let mut farthest = self.farthest();
            for (doc, bound) in docs.iter().zip(&bounds) {
                if farthest.is_none_or(|farthest| f64::from(*bound) <= farthest) {
                    if self.must_await(*doc) {
                        return Some(*doc);
                    }
                    self.visit(*doc, candidates.is_exact, budget);
                    farthest = self.farthest();
                    if budget.is_spent() {
                        return Some(doc + 1);
                    }
                }
            }
            if budget.is_spent() && !docs.is_empty() {
                return Some(first + CODES_AT_ONCE as DocId);
            }
        }
        None
    }

    /// Returns the distance that a neighbor must not exceed, once there are enough.
    fn farthest(&self) -> Option<f64> {
        self.last()?.rank.number()
    }

    /// Returns those of a window's matches that cannot be among the best.
    fn outscored(&mut self, start: DocId, matches: &Bits, budget: &mut Budget) -> Bits {
        let threshold = self.last().and_then(|last| last.rank.number());
        let Some((ceilings, threshold)) = self.ceilings.as_ref().zip(threshold) else { return Bits::EMPTY };
        let Some(mut docs) = ceilings.contenders(self.bound, threshold, start, budget) else { return Bits::EMPTY };
        docs.combine(matches, |contenders, all| all & !contenders);
        if cfg!(debug_assertions) {
            for doc in (start..start + WINDOW).filter(|doc| docs.has(*doc)) {
                self.matcher.begin(doc);
                let score = self.matcher.score(self.bound.tables.docs.record(doc));
                assert!(score.is_some_and(|score| score < threshold), "{score:?} is not below {threshold}");
            }
            self.matcher.charge(&mut Budget::unlimited());
        }
        docs
    }

    fn last(&self) -> Option<&Place> {
        self.best.last().or(self.task.last.as_deref())
    }

    fn visit(&mut self, doc: DocId, is_match: bool, budget: &mut Budget) {
        self.matcher.begin(doc);
        let hit = self.hit(doc, is_match, budget);
        self.matcher.charge(budget);
        budget.spend(VISIT);
        if let Some(hit) = hit {
            budget.spend(LOOKUP + hit.row.as_ref().map_or(0, Row::work));
            self.best.offer(hit);
        }
    }

    /// Counts a candidate if it matches. Returns it if it is among the best.
    fn hit(&mut self, doc: DocId, is_match: bool, budget: &mut Budget) -> Option<Hit> {
        let (plan, docs) = (self.plan, &self.bound.tables.docs);
        let record = docs.record(doc);
        let place = self.scope.map_or(scope::Place::Inside, |scope| scope.place_of(record.key()));
        if place == scope::Place::Outside {
            return None;
        }
        // An optional VECTOR_RANGE does not narrow the matches, but yields a distance.
        let has_ranges = plan.distances.len() > usize::from(plan.nearest.is_some());
        let score = if is_match && !has_ranges && !plan.needs_scores() { 0.0 } else { self.matcher.score(record)? };
        if place == scope::Place::Tracked {
            budget.spend(VISIT);
            self.tracked.push(record.key().into());
        }
        if let Some(pipeline) = &plan.pipeline {
            self.feed(pipeline, record, score, budget);
            return None;
        }
        self.count += 1;
        self.highest_score = self.highest_score.max(score);
        let rank = match plan.nearest {
            _ if plan.kept == 0 => return None,
            Some(nearest) => Rank::of_number(Some(self.matcher.distance(nearest, record)?), false),
            None => self.rank(record, score),
        };
        if self.last().is_some_and(|last| (&rank, record.key()) >= (&last.rank, &last.key)) {
            return None;
        }
        let mut row = None;
        if self.task.loads_rows {
            row = self.matcher.row(record);
            if row.is_none() {
                // It expired during the search.
                self.count -= 1;
                return None;
            }
        }
        Some(Hit {
            place: Place { rank, key: record.key().into() },
            final_rank: plan.nearest.map(|_| self.rank(record, score)),
            score,
            distances: self.matcher.distances().into(),
            store: self.store,
            fingerprint: docs.fingerprint(doc),
            row,
        })
    }

    /// Puts a match through the first stage of a pipeline.
    fn feed(&mut self, pipeline: &Pipeline, record: &Record, score: f64, budget: &mut Budget) {
        let (plan, origins) = (self.plan, &pipeline.origins);
        let row = if plan.needs_content() { self.matcher.values(record) } else { Some(Vec::new()) };
        // A document without a row has expired during the search.
        let (Some(mut row), Ok(table)) = (row, &mut self.table) else { return };
        aggregate::fill(origins, &mut row, record.key(), &plan.figures(score, self.matcher.distances()));
        budget.spend(origins.len() * 3 * VISIT);
        if let Err(error) = table.add(&pipeline.stages[0], record.key(), row, budget) {
            self.table = Err(error);
        }
    }

    /// Returns a match's rank in the reply.
    fn rank(&mut self, record: &Record, score: f64) -> Rank {
        let plan = self.plan;
        let number = match plan.order {
            Order::Score => Some(score),
            Order::Distance(index) => self.matcher.distances()[index],
            Order::Field(id) if plan.schema.fields[id].kind == FieldKind::Numeric => {
                record.numbers_of(id).next().map(unordered)
            }
            Order::Field(_) => return Rank::of_text(self.matcher.sort_text(record), plan.is_descending),
        };
        Rank::of_number(number, plan.is_descending)
    }
}
