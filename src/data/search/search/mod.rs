//! Runs FT.SEARCH over several stores. The client's core owns the [`Search`], and carries its rounds to the stores.
//!
//! 1. `survey`: the stores report the query's terms and their statistics, if scores or patterns need them.
//! 2. `scan`: they report their best matches, and count all.
//! 3. `page`: the stores of the hits on the page load their fields. If one has changed meanwhile, the search starts again, and loads the
//!    fields of each hit as it is found. That costs more, but cannot fail.
//!
//! Each round costs a message to every store. So a search for a rare term also scans in its first round, and skips the second phase
//! if it has found at most one match. All stores must have answered in that one round, which is ordered with writes to several.
//!
//! A search for a `Command` produces a *part* instead of a reply: all its best hits, or the table of a pipeline's first stage.
//!
//! No slot may move between stores during a search.

mod candidates;
mod ceilings;
mod detached;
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
mod scope;
mod survey;

pub(crate) use hits::{Best, Hit};
pub(crate) use page::Page;
pub(crate) use plan::Plan;
pub(crate) use reply::write_results;
pub use round::{Output, Round};
pub use scope::Scope;
pub(crate) use survey::Survey;

use crate::aggregate::Table;
use crate::budget::Budget;
use crate::limits::MAX_REPLY_BYTES;
use crate::request::Request;
use crate::schema::Schema;
use coreslot_base::simulation::{SearchPath, Threshold};
use coreslot_resp::{Error, Proto, Reply};
use round::{Outcome, Progress, Task, Winner};
use std::sync::Arc;
use survey::Vocabulary;

/// How often a search starts again because a store was flushed, swapped or reloaded.
const MAX_RESTARTS: u32 = 8;

/// Fails if rows of this size are too large for a reply.
pub(crate) fn check_reply_size(bytes: usize) -> Result<(), Error> {
    let limit = Threshold::ScriptReply.scale(MAX_REPLY_BYTES);
    if bytes > limit {
        return Err(Error::new(format!(
            "ERR the results exceed {} MiB; use a smaller LIMIT, or RETURN fewer fields",
            limit >> 20
        )));
    }
    Ok(())
}

/// What a search produces.
pub(crate) enum Goal {
    Reply,
    /// The sums of its survey.
    Statistics,
    /// A part, whose scores use these statistics of the cluster unless they are empty.
    Part(Survey),
}

enum Phase {
    Survey(Survey),
    Scan(Best, Table),
    Page(Page),
    /// It moves the entries of a table to the part.
    Encode(Table, Vec<u8>),
    Encoded(Vec<u8>),
}

pub struct Search {
    plan: Arc<Plan>,
    goal: Goal,
    scope: Option<Arc<Scope>>,
    /// The matches in the scope's tracked slots, and their memory.
    tracked: (Vec<Box<[u8]>>, usize),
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
        Ok(Search::begin(Arc::new(Plan::new(schema, request, proto)?), Goal::Reply, None, stores))
    }

    pub(crate) fn begin(plan: Arc<Plan>, goal: Goal, scope: Option<Arc<Scope>>, stores: usize) -> Search {
        let mut search = Search {
            plan,
            goal,
            scope,
            tracked: Default::default(),
            stores: vec![Progress::default(); stores],
            phase: Phase::Encoded(Vec::new()),
            total: 0,
            highest_score: 0.0,
            row_bytes: 0,
            loads_eagerly: false,
            restarts: 0,
        };
        search.start();
        search
    }

    /// Estimates its memory.
    pub fn bytes(&self) -> usize {
        let phase = match &self.phase {
            Phase::Scan(best, table) => best.bytes() + table.bytes(),
            Phase::Encode(table, part) => table.bytes() + part.len(),
            _ => self.row_bytes,
        };
        phase + self.tracked.1 + self.stores.iter().map(Progress::bytes).sum::<usize>()
    }

    pub fn index_name(&self) -> &[u8] {
        &self.plan.schema.name
    }

    fn start(&mut self) {
        self.stores.fill(Progress::default());
        (self.total, self.highest_score, self.row_bytes) = (0, 0.0, 0);
        self.tracked = Default::default();
        if self.plan.needs_survey() || matches!(self.goal, Goal::Statistics) {
            let may_look_up = matches!(self.goal, Goal::Reply) && self.plan.hides_scores() && !self.loads_eagerly;
            let task = if may_look_up { Task::Lookup } else { Task::Survey(Default::default()) };
            self.begin_phase(Phase::Survey(Survey::default()), &task);
        } else {
            self.begin_scan(Vocabulary::literal(&self.plan));
        }
    }

    fn begin_phase(&mut self, phase: Phase, task: &Task) {
        self.phase = phase;
        for store in &mut self.stores {
            store.task = Some(task.clone());
        }
    }

    fn begin_scan(&mut self, vocabulary: Vocabulary) {
        let (vocabulary, scope) = (Arc::new(vocabulary), self.scope.clone());
        let task = scan::Task { loads_rows: self.loads_eagerly, scope, ..scan::Task::first(vocabulary) };
        self.begin_phase(Phase::Scan(Best::new(self.plan.kept), Table::default()), &Task::Scan(task));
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
        matches!(&self.phase, Phase::Page(page) if page.has_more()) || matches!(self.phase, Phase::Encode(..))
    }

    /// Adds a round without work, so that other clients run before the next step.
    fn pause(&mut self) {
        self.stores[0].task.get_or_insert_with(|| Task::Load(Arc::default(), 0));
    }

    /// Returns the next round, or `None` once the reply is ready.
    pub fn next_round(&mut self) -> Option<Round> {
        while self.stores.iter().all(|store| store.task.is_none()) {
            match &mut self.phase {
                Phase::Survey(survey) => {
                    let mut survey = std::mem::take(survey);
                    match &self.goal {
                        Goal::Reply => {}
                        Goal::Part(cluster) => survey.adopt(cluster),
                        Goal::Statistics => {
                            let mut bytes = Vec::new();
                            survey.encode(&mut bytes);
                            self.phase = Phase::Encoded(bytes);
                            continue;
                        }
                    }
                    self.begin_scan(survey.finish(&self.plan));
                }
                Phase::Scan(_, table) if self.plan.pipeline.is_some() => {
                    let header = page::part_header(table.total, 0.0);
                    self.phase = Phase::Encode(std::mem::take(table), header);
                }
                Phase::Scan(best, _) => {
                    let page = Page::new(&self.plan, std::mem::take(best).into_hits(), self.total, self.highest_score);
                    self.phase = Phase::Page(if matches!(self.goal, Goal::Reply) { page } else { page.for_part() });
                }
                Phase::Encode(table, part) => match table.encode_some(part, &mut Budget::step()) {
                    true => self.phase = Phase::Encoded(std::mem::take(part)),
                    false => self.pause(),
                },
                Phase::Encoded(_) => return None,
                Phase::Page(page) if page.is_complete() => return None,
                Phase::Page(page) => {
                    page.step(&self.plan);
                    if self.plan.needs_content() && !self.loads_eagerly {
                        Search::begin_load(&mut self.stores, page.batch());
                    }
                    if page.has_more() {
                        self.pause();
                    }
                }
            }
        }
        // `absorb` brings back the progress of each store that takes part.
        let take =
            |store: &mut Progress| if store.task.is_some() { std::mem::take(store) } else { Progress::default() };
        let mut stores = Vec::from_iter(self.stores.iter_mut().map(take));
        if let Phase::Scan(best, _) = &self.phase {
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
        let (mut looked_up, mut matches) = (0, Vec::new());
        for Output { store, progress, outcome } in outputs {
            self.stores[store] = progress;
            match (outcome, &mut self.phase) {
                (Outcome::Waited | Outcome::Nothing, _) => {}
                (Outcome::LookedUp(part, hits), Phase::Survey(survey)) => {
                    survey.merge(&self.plan, part)?;
                    looked_up += 1;
                    matches.extend(hits);
                }
                (Outcome::Surveyed(part), Phase::Survey(survey)) => survey.merge(&self.plan, part)?,
                (Outcome::Found(found), Phase::Scan(best, table)) => {
                    if let Some(pipeline) = &self.plan.pipeline {
                        table.merge(&pipeline.stages[0], found.table?)?;
                    }
                    self.tracked.1 += found.tracked.iter().map(|key| size_of_val(key) + key.len()).sum::<usize>();
                    self.tracked.0.extend(found.tracked);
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
                (Outcome::Loaded(_), Phase::Encode(..)) => {}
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
                    return Err(Error::new("TRYAGAIN Too much data was replaced during the search"));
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
        if looked_up == self.stores.len() && matches.len() <= 1 {
            SearchPath::LookedUp.reached();
            let total = matches.len() as u64;
            self.phase = Phase::Page(Page::new(&self.plan, matches, total, 0.0));
        }
        check_reply_size(self.row_bytes)
    }

    /// Returns the part or the statistics, once there is no further round, and the matching keys of the scope's tracked slots.
    pub fn into_part(self) -> (Vec<u8>, Vec<Box<[u8]>>) {
        match self.phase {
            Phase::Page(page) => (page.into_part(), self.tracked.0),
            Phase::Encoded(bytes) => (bytes, self.tracked.0),
            _ => unreachable!("the search has ended"),
        }
    }

    /// Writes the reply, once there is no further round.
    pub fn reply(&self, reply: &mut Reply<'_>) {
        let Phase::Page(page) = &self.phase else { unreachable!("the search has ended") };
        page.reply(&self.plan, reply);
    }
}
