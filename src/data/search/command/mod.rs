//! A command whose answer is merged from *parts*: FT.AGGREGATE and FT.HYBRID, and FT.SEARCH in a cluster.
//!
//! A command has one *pass* over the documents, or two for FT.HYBRID. Each node that takes part parses the same arguments, runs a
//! [`Search`] for the pass, and returns its part as bytes. A standalone node does so too. The client's core then merges the parts, in
//! bounded steps.

mod aggregate;
mod answer;
mod hybrid;
mod run;
#[cfg(test)]
mod tests;

pub use answer::{Answer, CursorOptions};

use crate::aggregate::{Pipeline, Table};
use crate::budget::{Budget, LOOKUP};
use crate::request::Request;
use crate::schema::Schema;
use crate::search::{Best, Goal, Hit, Page, Plan, Scope, Search, Survey, check_reply_size};
use crate::wire::Reader;
use coreslot_resp::{Error, Proto, Reply};
use hybrid::Fusion;
use run::Run;
use std::collections::VecDeque;
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    Search,
    Aggregate,
    Hybrid,
}

/// What a command depends on, besides its arguments.
#[derive(Clone, Copy)]
pub struct Context {
    /// The dialect in place of a missing `DIALECT`.
    pub dialect: u8,
    pub proto: Proto,
    /// For `RANDOM_SAMPLE`.
    pub seed: u64,
}

/// One pass, and the parts that have been merged so far.
struct Pass {
    plan: Arc<Plan>,
    statistics: Survey,
    best: Best,
    total: u64,
    highest_score: f64,
    table: Table,
}

impl Pass {
    fn new(plan: Plan) -> Pass {
        let (best, statistics, table) = (Best::new(plan.kept), Survey::default(), Table::default());
        Pass { plan: Arc::new(plan), statistics, best, total: 0, highest_score: 0.0, table }
    }

    fn take_hits(&mut self) -> Vec<Hit> {
        std::mem::take(&mut self.best).into_hits()
    }
}

/// A part, and how much of it has been merged.
struct Part {
    pass: usize,
    bytes: Vec<u8>,
    read: usize,
}

enum State {
    /// It turns the passes into this once all parts are merged.
    Merging(Next),
    Paging(Page),
    Running(Run),
    /// The hits of the text query and of the vector of `FT.HYBRID WITHCURSOR`.
    Listing(Box<[Run; 2]>),
}

enum Next {
    Page,
    Aggregate(Arc<Pipeline>),
    Hybrid(Fusion, Arc<Pipeline>),
}

pub struct Command {
    passes: Vec<Pass>,
    parts: VecDeque<Part>,
    state: State,
    cursor: Option<CursorOptions>,
}

impl Command {
    /// Parses the arguments that follow the name of the index.
    pub fn parse(verb: Verb, schema: &Arc<Schema>, args: &[&[u8]], context: Context) -> Result<Command, Error> {
        let plan = |request| Plan::new(schema.clone(), request, context.proto);
        let (plans, next, cursor) = match verb {
            Verb::Search => {
                (vec![plan(Request::parse_with_dialect(schema, args, context.dialect)?)?], Next::Page, None)
            }
            Verb::Aggregate => {
                let (request, pipeline, cursor) = aggregate::parse(schema, args, context)?;
                (vec![plan(request)?.feeding(&pipeline)], Next::Aggregate(pipeline), cursor)
            }
            Verb::Hybrid => {
                let ([text, vector], fusion, pipeline) = hybrid::parse(schema, args, context)?;
                let cursor = fusion.cursor;
                (vec![plan(text)?, plan(vector)?], Next::Hybrid(fusion, pipeline), cursor)
            }
        };
        let passes = plans.into_iter().map(Pass::new).collect();
        Ok(Command { passes, parts: VecDeque::new(), state: State::Merging(next), cursor })
    }

    pub fn passes(&self) -> usize {
        self.passes.len()
    }

    pub fn timeout_ms(&self) -> Option<u64> {
        self.passes[0].plan.request.timeout_ms
    }

    pub fn cursor(&self) -> Option<CursorOptions> {
        self.cursor
    }

    /// Returns whether the scores of a pass depend on all documents of the cluster.
    pub fn needs_statistics(&self, pass: usize) -> bool {
        self.passes[pass].plan.needs_statistics()
    }

    /// Begins a search whose part is this node's statistics.
    pub fn survey(&self, pass: usize, stores: usize) -> Search {
        Search::begin(self.passes[pass].plan.clone(), Goal::Statistics, None, stores)
    }

    /// Adds the result of one node's `survey`, or the sums of all.
    pub fn add_statistics(&mut self, pass: usize, bytes: &[u8]) -> Result<(), Error> {
        let Pass { plan, statistics, .. } = &mut self.passes[pass];
        statistics.merge(plan, Survey::decode(plan, &mut Reader(bytes))?)
    }

    /// Returns the sums of the statistics.
    pub fn statistics(&self, pass: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.passes[pass].statistics.encode(&mut bytes);
        bytes
    }

    /// Begins the search for this node's part. Without a scope, it covers all keys.
    pub fn search(&self, pass: usize, scope: Option<Scope>, stores: usize) -> Search {
        let Pass { plan, statistics, .. } = &self.passes[pass];
        Search::begin(plan.clone(), Goal::Part(statistics.clone()), scope.map(Arc::new), stores)
    }

    /// Adds a part, which starts at the offset `start` of `bytes`.
    pub fn add_part(&mut self, pass: usize, bytes: Vec<u8>, start: usize) -> Result<(), Error> {
        let (own, reader) = (&mut self.passes[pass], &mut Reader(&bytes[start..]));
        let total = reader.integer()?;
        // The hits of KNN have yet to pass the first stage, which counts them.
        let sum = if own.plan.pipeline.is_some() { &mut own.table.total } else { &mut own.total };
        *sum = sum.saturating_add(total);
        own.highest_score = own.highest_score.max(reader.number()?);
        let read = bytes.len() - reader.0.len();
        self.parts.push_back(Part { pass, bytes, read });
        Ok(())
    }

    /// Estimates its memory.
    pub fn bytes(&self) -> usize {
        let passes: usize = self.passes.iter().map(|pass| pass.best.bytes() + pass.table.bytes()).sum();
        let parts: usize = self.parts.iter().map(|part| part.bytes.len()).sum();
        let rows = match &self.state {
            State::Running(run) => run.bytes(),
            State::Listing(runs) => runs.iter().map(Run::bytes).sum(),
            State::Merging(_) | State::Paging(_) => 0,
        };
        passes + parts + rows
    }

    /// Merges parts. Returns whether none is left.
    fn merge_within(&mut self, budget: &mut Budget) -> Result<bool, Error> {
        while let Some(part) = self.parts.front_mut() {
            let (pass, reader) = (&mut self.passes[part.pass], &mut Reader(&part.bytes[part.read..]));
            let size = reader.0.len();
            if size == 0 {
                self.parts.pop_front();
                continue;
            }
            match &pass.plan.pipeline {
                Some(pipeline) => pass.table.decode_one(&pipeline.stages[0], reader)?,
                None => pass.best.offer(Hit::decode(&pass.plan, reader)?),
            }
            check_reply_size(pass.best.row_bytes())?;
            part.read += size - reader.0.len();
            budget.spend(2 * LOOKUP + 2 * (size - reader.0.len()));
            if budget.is_spent() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Works on the answer for one step, once all parts have been added. Returns whether it is complete.
    pub fn step(&mut self) -> Result<bool, Error> {
        let budget = &mut Budget::step();
        if !self.merge_within(budget)? {
            return Ok(false);
        }
        if let State::Merging(next) = &self.state {
            self.state = match (next, &mut self.passes[..]) {
                (Next::Page, [pass]) => {
                    let hits = pass.take_hits();
                    State::Paging(Page::new(&pass.plan, hits, pass.total, pass.highest_score))
                }
                (Next::Aggregate(pipeline), [pass]) => {
                    let source = aggregate::rows(pass.plan.clone(), pipeline.clone(), pass.take_hits());
                    State::Running(Run::new(
                        pipeline.clone(),
                        source,
                        std::mem::take(&mut pass.table),
                        Answer::of_aggregate(pass.plan.proto),
                    ))
                }
                (Next::Hybrid(fusion, pipeline), [text, vector]) if fusion.cursor.is_some() => {
                    let lists = [(text.take_hits(), Vec::new()), (Vec::new(), vector.take_hits())];
                    State::Listing(Box::new(lists.map(|(text_hits, vector_hits)| {
                        let source = fusion.rows(pipeline.clone(), text_hits, vector_hits);
                        Run::new(pipeline.clone(), source, Table::default(), Answer::of_aggregate(text.plan.proto))
                    })))
                }
                (Next::Hybrid(fusion, pipeline), [text, vector]) => {
                    let source = fusion.rows(pipeline.clone(), text.take_hits(), vector.take_hits());
                    State::Running(Run::new(
                        pipeline.clone(),
                        source,
                        Table::default(),
                        Answer::of_hybrid(text.plan.proto),
                    ))
                }
                _ => unreachable!("each command has its number of passes"),
            };
        }
        match &mut self.state {
            State::Merging(_) => unreachable!("it has just been replaced"),
            State::Running(run) => run.step(budget),
            State::Listing(runs) => Ok(runs[0].step(budget)? && runs[1].step(budget)?),
            State::Paging(page) => {
                page.step(&self.passes[0].plan);
                if !page.has_more() {
                    page.step(&self.passes[0].plan);
                }
                Ok(page.is_complete())
            }
        }
    }

    /// Writes the complete answer, which has taken this many milliseconds.
    pub fn reply(self, milliseconds: f64, reply: &mut Reply<'_>) {
        match &self.state {
            State::Paging(page) => page.reply(&self.passes[0].plan, reply),
            _ => self.into_answer().reply(usize::MAX, milliseconds, reply),
        }
    }

    /// Returns the complete answers of a command with [cursors](Self::cursor): one for FT.AGGREGATE, and two for FT.HYBRID.
    pub fn into_cursors(self) -> Vec<Answer> {
        match self.state {
            State::Listing(runs) => Vec::from(runs.map(Run::into_answer)),
            _ => vec![self.into_answer()],
        }
    }

    /// Returns the complete answer of FT.AGGREGATE or FT.HYBRID.
    pub fn into_answer(self) -> Answer {
        let State::Running(run) = self.state else { unreachable!("the command has a pipeline, which has ended") };
        run.into_answer()
    }
}
