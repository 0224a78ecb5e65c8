//! Runs FT.SEARCH over several stores. The client's core owns the [`Search`], and carries its rounds to the stores.
//!
//! 1. `survey`: the stores report the query's terms and their statistics, if scores or patterns need them.
//! 2. `scan`: they report their best matches, and count all.
//! 3. `page`: the stores of the hits on the page load their fields. If one has changed meanwhile, the search starts again, and loads the
//!    fields of each hit as it is found. That costs more, but cannot fail.
//!
//! No slot may move between stores during a search.

mod candidates;
mod ceilings;
mod hits;
mod matcher;
mod page;
mod pattern;
mod plan;
mod proximity;
mod reply;
mod round;
mod rows;
mod scan;
mod survey;

pub use round::{Output, Round};

use crate::limits::MAX_REPLY_BYTES;
use crate::request::Request;
use crate::schema::Schema;
use coreslot_base::simulation::{SearchPath, Threshold};
use coreslot_resp::{Error, Proto, Reply};
use hits::{Best, Hit};
use page::Page;
use plan::Plan;
use round::{Outcome, Progress, Task, Winner};
use std::sync::Arc;
use survey::{Survey, Vocabulary};

/// How often a search starts again because a store was flushed, swapped or reloaded.
const MAX_RESTARTS: u32 = 8;

enum Phase {
    Survey(Survey),
    Scan(Best),
    Page(Page),
}

pub struct Search {
    plan: Arc<Plan>,
    stores: Vec<Progress>,
    phase: Phase,
    total: u64,
    highest_score: f64,
    /// The size of the rows that it holds.
    row_bytes: usize,
    loads_eagerly: bool,
    restarts: u32,
}

impl Search {
    /// Begins a search of the stores that are numbered from 0 to `stores`.
    pub fn new(schema: Arc<Schema>, request: Request, proto: Proto, stores: usize) -> Result<Search, Error> {
        let (plan, stores) = (Arc::new(Plan::new(schema, request, proto)?), vec![Progress::default(); stores]);
        let mut search = Search {
            plan,
            stores,
            phase: Phase::Page(Page::default()),
            total: 0,
            highest_score: 0.0,
            row_bytes: 0,
            loads_eagerly: false,
            restarts: 0,
        };
        search.start();
        Ok(search)
    }

    pub fn index_name(&self) -> &[u8] {
        &self.plan.schema.name
    }

    fn start(&mut self) {
        self.stores.fill(Progress::default());
        (self.total, self.highest_score, self.row_bytes) = (0, 0.0, 0);
        if self.plan.needs_survey() {
            self.begin(Phase::Survey(Survey::default()), &Task::Survey(Default::default()));
        } else {
            self.begin_scan(Vocabulary::literal(&self.plan));
        }
    }

    fn begin(&mut self, phase: Phase, task: &Task) {
        self.phase = phase;
        for store in &mut self.stores {
            store.task = Some(task.clone());
        }
    }

    fn begin_scan(&mut self, vocabulary: Vocabulary) {
        let task =
            scan::Task { vocabulary: Arc::new(vocabulary), start: 0, last: None, loads_rows: self.loads_eagerly };
        self.begin(Phase::Scan(Best::new(self.plan.kept)), &Task::Scan(task));
    }

    /// Asks the stores for the rows of a batch of the page.
    fn begin_load(stores: &mut [Progress], batch: &[Hit]) {
        let mut winners = Vec::from_iter(stores.iter().map(|_| Vec::new()));
        for (position, hit) in batch.iter().enumerate() {
            winners[hit.store].push(Winner { position, key: hit.place.key.clone(), fingerprint: hit.fingerprint });
        }
        for (store, winners) in stores.iter_mut().zip(winners).filter(|(_, winners)| !winners.is_empty()) {
            store.task = Some(Task::Load(winners.into(), 0));
        }
    }

    /// Returns whether its own work is not done yet, so that its core should serve other clients before the next round.
    pub fn is_suspended(&self) -> bool {
        matches!(&self.phase, Phase::Page(page) if page.has_more())
    }

    /// Returns the next round, or `None` once the reply is ready.
    pub fn next_round(&mut self) -> Option<Round> {
        while self.stores.iter().all(|store| store.task.is_none()) {
            match &mut self.phase {
                Phase::Survey(survey) => {
                    let vocabulary = std::mem::take(survey).finish(&self.plan);
                    self.begin_scan(vocabulary);
                }
                Phase::Scan(best) => {
                    let hits = std::mem::take(best).into_hits();
                    self.phase = Phase::Page(Page::new(&self.plan, hits, self.total, self.highest_score));
                }
                Phase::Page(page) if page.is_complete() => return None,
                Phase::Page(page) => {
                    page.step(&self.plan);
                    if self.plan.needs_content() && !self.loads_eagerly {
                        Search::begin_load(&mut self.stores, page.batch());
                    }
                    if page.has_more() {
                        // Even with nothing to load, there must be a round before the next step.
                        self.stores[0].task.get_or_insert_with(|| Task::Load(Arc::default(), 0));
                    }
                }
            }
        }
        let mut stores = self.stores.clone();
        if let Phase::Scan(best) = &self.phase {
            let last = best.last().cloned().map(Arc::new);
            for store in &mut stores {
                if let Some(Task::Scan(task)) = &mut store.task {
                    task.last.clone_from(&last);
                }
            }
        }
        Some(Round { plan: self.plan.clone(), stores })
    }

    /// Takes the outputs of all stores of the last round.
    pub fn absorb(&mut self, outputs: Vec<Output>) -> Result<(), Error> {
        for Output { store, progress, outcome } in outputs {
            self.stores[store] = progress;
            match (outcome, &mut self.phase) {
                (Outcome::Waited, _) => {}
                (Outcome::Surveyed(part), Phase::Survey(survey)) => survey.merge(&self.plan, part)?,
                (Outcome::Found(found), Phase::Scan(best)) => {
                    self.total += found.count;
                    self.highest_score = self.highest_score.max(found.highest_score);
                    for hit in found.hits {
                        best.offer(hit);
                    }
                    self.row_bytes = best.row_bytes();
                }
                (Outcome::Loaded(rows), Phase::Page(page)) => {
                    for (position, row) in rows {
                        self.row_bytes += row.bytes.len();
                        page.batch()[position].row = Some(row);
                    }
                }
                (Outcome::WinnerChanged, _) => {
                    SearchPath::Repeated.reached();
                    self.loads_eagerly = true;
                    self.start();
                    break;
                }
                (Outcome::StoreChanged, _) if self.restarts < MAX_RESTARTS => {
                    self.restarts += 1;
                    self.start();
                    break;
                }
                (Outcome::StoreChanged, _) => {
                    return Err(Error::new("TRYAGAIN The data was replaced during the search"));
                }
                (Outcome::NoRoom, _) => {
                    return Err(Error::new(
                        "OOM The index does not fit: raise maxmemory, delete keys or drop the index",
                    ));
                }
                (Outcome::NoIndex, _) => {
                    return Err(Error::new("TRYAGAIN The index was dropped or altered during the search"));
                }
                _ => unreachable!("all stores are in the same phase"),
            }
        }
        let limit = Threshold::ScriptReply.scale(MAX_REPLY_BYTES);
        if self.row_bytes > limit {
            return Err(Error::new(format!(
                "ERR the results exceed {} MiB; use a smaller LIMIT, or RETURN fewer fields",
                limit >> 20
            )));
        }
        Ok(())
    }

    /// Writes the reply, once there is no further round.
    pub fn reply(&self, reply: &mut Reply<'_>) {
        let Phase::Page(page) = &self.phase else { unreachable!("the search has ended") };
        page.reply(&self.plan, reply);
    }
}
