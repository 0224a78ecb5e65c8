//! The stores' side of a search. A round has one task for each store that has work left. A store keeps nothing between rounds, so
//! a search can be abandoned at any time.

use super::detached::{Detached, Step};
use super::hits::Hit;
use super::matcher::Reading;
use super::plan::Plan;
use super::rows::Row;
use super::scan::{self, Found};
use super::survey::{Cursor, NewTerms, Survey};
use crate::budget::{Budget, LOOKUP};
use crate::index::tables::Tables;
use crate::index::{Index, Ticket};
use crate::indexes::with_index;
use crate::limits::MAX_EXPANSIONS;
use crate::values::Source;
use coreslot_base::simulation::{SearchPath, Threshold};
use coreslot_storage::store::{Documents, Store};
use std::sync::{Arc, Mutex};

/// A scan stops waiting for a document, and takes a copy, once this many updates of large documents have begun.
const PATIENCE: usize = 3;

/// A hit whose row is needed.
pub(crate) struct Winner {
    /// Its position in the batch.
    pub position: usize,
    pub key: Box<[u8]>,
    pub fingerprint: u64,
}

#[derive(Clone)]
pub(crate) enum Task {
    Survey(Cursor),
    /// The first step of a survey. It also scans the store if hardly any document can match.
    Lookup,
    Scan(scan::Task),
    /// A scan that is busy with a copy of its next document. Only one step at a time takes the lock.
    Detached(scan::Task, Arc<Mutex<Detached>>),
    /// Loads the rows from this winner on.
    Load(Arc<[Winner]>, usize),
}

/// What a search knows of one store.
#[derive(Clone, Default)]
pub(crate) struct Progress {
    pub task: Option<Task>,
    ticket: Option<Ticket>,
    generation: Option<u64>,
    /// Only for a query with patterns.
    new_terms: Option<Box<NewTerms>>,
}

impl Progress {
    /// Returns the memory of its copy of a document.
    pub fn bytes(&self) -> usize {
        let Some(Task::Detached(_, copy)) = &self.task else { return 0 };
        copy.lock().expect("no step panics").bytes()
    }
}

pub(crate) enum Outcome {
    /// The index was not ready.
    Waited,
    /// The index will not be ready until memory is freed.
    NoRoom,
    Surveyed(Survey),
    /// The store has been surveyed, and has no other match than these, whose scores are void.
    LookedUp(Survey, Vec<Hit>),
    /// A step of a scan has found no match.
    Nothing,
    Found(Box<Found>),
    Loaded(Vec<(usize, Row)>),
    /// A winner has changed since it matched.
    WinnerChanged,
    /// Keys or terms have come or gone in bulk.
    StoreChanged,
    /// The index has been dropped or altered.
    NoIndex,
}

/// One step of a search in each of some stores.
pub struct Round {
    pub(super) plan: Arc<Plan>,
    pub(super) stores: Vec<Progress>,
}

/// The result of one store's step.
pub struct Output {
    pub(super) store: usize,
    pub(super) progress: Progress,
    pub(super) outcome: Outcome,
}

impl Output {
    /// Returns whether the step used up its budget, so that the store's core should serve other clients before the next.
    pub fn is_suspended(&self) -> bool {
        self.progress.task.is_some()
    }
}

impl Round {
    /// Returns the numbers of the stores that take part.
    pub fn stores(&self) -> impl Iterator<Item = usize> {
        (0..self.stores.len()).filter(|store| self.stores[*store].task.is_some())
    }

    /// Runs the step of one of them. `now` is the Unix time in milliseconds.
    pub fn run(&self, number: usize, store: &mut Store, now: u64) -> Output {
        let mut progress = self.stores[number].clone();
        let step =
            |index: &mut Index, documents: Documents<'_>| self.step(number, &mut progress, index, documents, now);
        let outcome = with_index(store, &self.plan.schema, step).unwrap_or(Outcome::NoIndex);
        Output { store: number, progress, outcome }
    }

    fn step(
        &self,
        store: usize,
        progress: &mut Progress,
        index: &mut Index,
        documents: Documents<'_>,
        now: u64,
    ) -> Outcome {
        let budget = &mut Budget::step();
        if progress.generation.is_some_and(|generation| generation != index.generation()) {
            return Outcome::StoreChanged;
        }
        if !matches!(progress.task, Some(Task::Load(..)))
            && let Err(outcome) = self.prepare(progress, index, documents, now, budget)
        {
            return outcome;
        }
        let (plan, tables) = (&*self.plan, index.tables());
        match progress.task.take().expect("the store takes part") {
            Task::Lookup => {
                let (survey, cursor) = Survey::step(plan, tables, Cursor::default(), budget);
                progress.task = cursor.map(Task::Survey);
                let is_complete = progress.task.is_none() && tables.docs.next_gap(0).is_none();
                match is_complete.then(|| self.look_up(&survey, store, (tables, documents), now, budget)).flatten() {
                    Some(hits) => Outcome::LookedUp(survey, hits),
                    None => Outcome::Surveyed(survey),
                }
            }
            Task::Survey(cursor) => {
                let (survey, cursor) = Survey::step(plan, tables, cursor, budget);
                progress.task = cursor.map(Task::Survey);
                Outcome::Surveyed(survey)
            }
            Task::Scan(mut task) => {
                if let Some(new) = &mut progress.new_terms
                    && let Some(vocabulary) = new.extend(&task.vocabulary, plan, &tables.terms)
                {
                    SearchPath::NewTerm.reached();
                    if vocabulary.terms.len() > plan.lookups.len() + MAX_EXPANSIONS {
                        return Outcome::StoreChanged;
                    }
                    task.vocabulary = Arc::new(vocabulary);
                }
                let found = scan::step(plan, &task, store, (tables, documents), Reading::Store(now), budget);
                task.end = task.end.min(tables.docs.end());
                let waits_since = found.awaits_next.then(|| index.updates());
                progress.task = found.next.map(|start| Task::Scan(scan::Task { start, waits_since, ..task }));
                if found.is_empty() { Outcome::Nothing } else { Outcome::Found(Box::new(found)) }
            }
            Task::Detached(task, copy) => {
                let step = copy.lock().expect("no step panics").step(plan, &task, (store, documents), budget);
                let is_freed = matches!(step, Step::Freed);
                progress.task = Some(if is_freed { Task::Scan(task.skip()) } else { Task::Detached(task, copy) });
                match step {
                    Step::Scanned(found) => Outcome::Found(found),
                    Step::TooManyTerms => Outcome::StoreChanged,
                    Step::Busy | Step::Freed => Outcome::Nothing,
                }
            }
            Task::Load(winners, start) => {
                let Some(rows) = self.load(&winners[start..], index, documents, now, budget) else {
                    return Outcome::WinnerChanged;
                };
                let next = start + rows.len();
                progress.task = (next < winners.len()).then_some(Task::Load(winners, next));
                Outcome::Loaded(rows)
            }
        }
    }

    /// Brings the index, and the new terms that the query's patterns select, up to date. Fails with the step's outcome.
    fn prepare(
        &self,
        progress: &mut Progress,
        index: &mut Index,
        documents: Documents<'_>,
        now: u64,
        budget: &mut Budget,
    ) -> Result<(), Outcome> {
        let is_ready = index.catch_up(documents, now, &mut progress.ticket, budget);
        progress.generation = progress.ticket.map(|_| index.generation());
        let is_settled = is_ready && self.settle(progress, index, documents, now, budget);
        let terms = &index.tables().terms;
        if is_ready && self.plan.has_patterns() {
            progress.new_terms.get_or_insert_with(|| Box::new(NewTerms::starting_now(terms)));
        }
        // The log of new terms is short, so a step that waits must read it too.
        let has_terms = match &mut progress.new_terms {
            Some(new) => new.update(&self.plan, terms, budget).ok_or(Outcome::StoreChanged)?,
            None => true,
        };
        if is_settled && has_terms {
            Ok(())
        } else {
            Err(if !is_ready && index.is_paused() { Outcome::NoRoom } else { Outcome::Waited })
        }
    }

    /// Works on the document that a scan waits for, or gives up and copies it. Returns whether the task can go on.
    fn settle(
        &self,
        progress: &mut Progress,
        index: &mut Index,
        documents: Documents<'_>,
        now: u64,
        budget: &mut Budget,
    ) -> bool {
        let Some(Task::Scan(task @ scan::Task { waits_since: Some(since), .. })) = &progress.task else { return true };
        SearchPath::Stale.reached();
        if index.settle((task.start, task.reads_documents(&self.plan)), documents, now, budget) {
            return true;
        }
        if index.updates() - since >= Threshold::ExpirePerTurn.scale(PATIENCE) as u64 {
            SearchPath::Detached.reached();
            let key = index.tables().docs.record(task.start).key();
            progress.task = Some(match Detached::new(&self.plan, task, key, documents, now) {
                Some(copy) => Task::Detached(task.clone(), Arc::new(Mutex::new(copy))),
                None => Task::Scan(task.clone().skip()),
            });
        }
        false
    }

    /// Returns all matches of a store, if its `survey` allows hardly any and the budget suffices.
    fn look_up(
        &self,
        survey: &Survey,
        store: usize,
        data: (&Tables, Documents<'_>),
        now: u64,
        budget: &mut Budget,
    ) -> Option<Vec<Hit>> {
        // A document has both a word and its stem.
        match survey.most_matches(&self.plan) {
            0 => Some(Vec::new()),
            1 | 2 => {
                let vocabulary = Arc::new(survey.clone().finish(&self.plan));
                let found =
                    scan::step(&self.plan, &scan::Task::first(vocabulary), store, data, Reading::Store(now), budget);
                (found.next.is_none() && found.count == found.hits.len() as u64).then_some(found.hits)
            }
            _ => None,
        }
    }

    /// Loads the rows of the first winners. Returns `None` if one of them may no longer match.
    fn load(
        &self,
        winners: &[Winner],
        index: &Index,
        documents: Documents<'_>,
        now: u64,
        budget: &mut Budget,
    ) -> Option<Vec<(usize, Row)>> {
        let mut rows = Vec::new();
        for winner in winners {
            let key = documents.key(&winner.key);
            if index.current_fingerprint(&key, now) != Some(winner.fingerprint) {
                return None;
            }
            let row = documents.read(&key, |document| {
                let source = Source::new(&self.plan.schema, document, now)?;
                budget.spend(source.lookup_work());
                Some(Row::load(&self.plan, source))
            })?;
            budget.spend(3 * LOOKUP + row.work());
            rows.push((winner.position, row));
            if budget.is_spent() {
                break;
            }
        }
        Some(rows)
    }
}
