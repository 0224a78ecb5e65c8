//! Runs the stages of a pipeline that are left for the client's core, and encodes the rows of the last.

use super::answer::Answer;
use crate::aggregate::{Pipeline, Row, Table};
use crate::budget::Budget;
use coreslot_resp::Error;
use std::sync::Arc;

/// The rows that the first stage has yet to see, each with the bytes that give its place.
pub(super) type Rows = Box<dyn Iterator<Item = Result<(Vec<u8>, Row), Error>>>;

pub(super) struct Run {
    pipeline: Arc<Pipeline>,
    source: Rows,
    /// The stage whose table is being emptied, and how many rows have left it.
    stage: usize,
    table: Table,
    taken: usize,
    /// The table of the next stage.
    next: Table,
    answer: Answer,
}

impl Run {
    /// `table` has what the stores have put through the first stage.
    pub fn new(pipeline: Arc<Pipeline>, source: Rows, table: Table, answer: Answer) -> Run {
        Run { pipeline, source, stage: 0, table, taken: 0, next: Table::default(), answer }
    }

    pub fn bytes(&self) -> usize {
        self.table.bytes() + self.next.bytes() + self.answer.bytes()
    }

    /// Returns whether the answer is complete. Further steps then change nothing.
    pub fn step(&mut self, budget: &mut Budget) -> Result<bool, Error> {
        let stages = &self.pipeline.stages;
        loop {
            if let Some((id, row)) = self.source.next().transpose()? {
                self.table.add(&stages[0], &id, row, budget)?;
            } else if let Some(row) = self.table.pop_row(&stages[self.stage], budget) {
                self.taken += 1;
                match stages.get(self.stage + 1) {
                    _ if self.taken <= stages[self.stage].offset() => {}
                    Some(next) => self.next.add(next, &self.taken.to_be_bytes(), row, budget)?,
                    None => self.answer.push(&self.pipeline.columns, &row)?,
                }
            } else if self.stage + 1 < stages.len() {
                (self.stage, self.taken) = (self.stage + 1, 0);
                self.table = std::mem::take(&mut self.next);
            } else {
                self.answer.set_total(self.table.total);
                return Ok(true);
            }
            if budget.is_spent() {
                return Ok(false);
            }
        }
    }

    pub fn into_answer(self) -> Answer {
        self.answer
    }
}
