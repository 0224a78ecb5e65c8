//! A stage of a pipeline, and the table in which it groups or sorts its rows.

use super::expression::{Expression, Work};
use super::reducers::{Reducer, State};
use super::value::{Row, Value};
use crate::args::error;
use crate::budget::{Budget, LOOKUP, VISIT};
use crate::limits::{MAX_REPLY_BYTES, MAX_RESULTS};
use crate::wire::{Reader, Write};
use coreslot_base::simulation::Threshold;
use coreslot_resp::Error;
use std::collections::BTreeMap;

/// The most values of one reducer that are merged or encoded at once.
const PIECE: usize = 256;
/// The memory of an entry, besides its key, values and states.
const ENTRY_BYTES: usize = 160;

pub(super) enum Step {
    Apply(Expression, usize),
    Filter(Expression),
}

pub(super) enum Sink {
    /// `GROUPBY` with these columns. A row with a list is in the group of each element.
    Groups(Vec<usize>, Vec<Reducer>),
    /// `SORTBY` with these columns and directions, and `LIMIT`. Rows that tie keep their order.
    Rows { order: Vec<(usize, bool)>, offset: usize, limit: Option<usize> },
}

pub(crate) struct Stage {
    pub(super) steps: Vec<Step>,
    pub(super) sink: Sink,
}

impl Stage {
    fn reducers(&self) -> &[Reducer] {
        if let Sink::Groups(_, reducers) = &self.sink { reducers } else { &[] }
    }

    /// Returns how many of the first rows it needs.
    fn capacity(&self) -> usize {
        if let Sink::Rows { offset, limit: Some(limit), .. } = self.sink { offset + limit } else { usize::MAX }
    }

    /// Returns how many of the first rows it leaves out.
    pub fn offset(&self) -> usize {
        if let Sink::Rows { offset, .. } = self.sink { offset } else { 0 }
    }
}

/// A row or a group, or a part of a group.
struct Entry {
    values: Row,
    states: Vec<State>,
}

impl Entry {
    fn state_bytes(&self) -> usize {
        self.states.iter().map(State::bytes).sum()
    }

    fn bytes(&self, key: &[u8]) -> usize {
        ENTRY_BYTES + key.len() + self.values.iter().map(Value::bytes).sum::<usize>() + self.state_bytes()
    }

    fn encode(&self, key: &[u8], out: &mut Vec<u8>) {
        out.put_bytes(key);
        Value::encode_all(&self.values, out);
        for state in &self.states {
            state.encode(out);
        }
    }
}

#[derive(Default)]
pub(crate) struct Table {
    entries: BTreeMap<Box<[u8]>, Entry>,
    /// The rows that have passed the stage's filters.
    pub total: u64,
    bytes: usize,
    key: Vec<u8>,
}

impl Table {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    fn check_size(&self, stage: &Stage) -> Result<(), Error> {
        let limit = Threshold::ScriptReply.scale(MAX_REPLY_BYTES);
        if self.bytes > limit || self.entries.len() > MAX_RESULTS && stage.capacity() == usize::MAX {
            return Err(error(format_args!(
                "the results exceed {MAX_RESULTS} rows or groups, or {} MiB; add a LIMIT, or make the query more selective",
                limit >> 20
            )));
        }
        Ok(())
    }

    /// Runs a stage on a row. `id` is unique to the row, and gives its place among the others.
    pub fn add(&mut self, stage: &Stage, id: &[u8], mut row: Row, budget: &mut Budget) -> Result<(), Error> {
        let mut work = Work::default();
        let mut is_kept = true;
        for step in &stage.steps {
            match step {
                Step::Filter(condition) => is_kept = condition.evaluate(&row, &mut work)?.is_true(),
                Step::Apply(expression, column) => {
                    let value = expression.evaluate(&row, &mut work)?;
                    row.resize(row.len().max(column + 1), Value::Missing);
                    row[*column] = value;
                }
            }
            if !is_kept {
                break;
            }
        }
        let size: usize = row.iter().map(Value::bytes).sum();
        self.total += u64::from(is_kept);
        match &stage.sink {
            _ if !is_kept => {}
            Sink::Groups(columns, reducers) => self.group(columns, reducers, (id, &row, size), &mut work)?,
            Sink::Rows { order, .. } => {
                self.key.clear();
                for (column, is_descending) in order {
                    Value::of_column(&row, *column).push_key(*is_descending, &mut self.key);
                }
                self.key.extend_from_slice(id);
                let is_full = self.entries.len() == stage.capacity();
                if !is_full || self.entries.last_key_value().is_some_and(|(last, _)| self.key[..] < **last) {
                    budget.spend(LOOKUP);
                    self.insert(stage, self.key[..].into(), Entry { values: row, states: Vec::new() });
                }
            }
        }
        budget.spend(2 * VISIT + size / 2 + work.0);
        self.check_size(stage)
    }

    /// Adds a row of this size to each of its groups.
    fn group(
        &mut self,
        columns: &[usize],
        reducers: &[Reducer],
        (id, row, size): (&[u8], &[Value], usize),
        work: &mut Work,
    ) -> Result<(), Error> {
        let choices = |column: &usize| match Value::of_column(row, *column).elements() {
            [] | [Value::Missing] => &[Value::Null],
            elements => elements,
        };
        let groups = columns.iter().fold(1, |groups: usize, column| groups.saturating_mul(choices(column).len()));
        work.add(groups.saturating_mul(LOOKUP / 2 + size / 4 + reducers.len() * VISIT))?;
        for number in 0..groups {
            // The digits of `number` choose one element of each column.
            let values = columns.iter().map(choices).scan(number, |rest, choices| {
                let digit = *rest % choices.len();
                *rest /= choices.len();
                Some(&choices[digit])
            });
            self.key.clear();
            for value in values.clone() {
                value.push_key(false, &mut self.key);
            }
            let entry = match self.entries.get_mut(&self.key[..]) {
                Some(entry) => entry,
                None => {
                    let entry = Entry {
                        values: values.cloned().collect(),
                        states: reducers.iter().map(Reducer::start).collect(),
                    };
                    self.bytes += entry.bytes(&self.key);
                    self.entries.entry(self.key[..].into()).or_insert(entry)
                }
            };
            let before = entry.state_bytes();
            for (reducer, state) in reducers.iter().zip(&mut entry.states) {
                reducer.add(state, row, id, &mut self.key);
            }
            let after = entry.state_bytes();
            self.bytes = self.bytes + after - before;
            work.add(2 * after.saturating_sub(before))?;
        }
        Ok(())
    }

    fn insert(&mut self, stage: &Stage, key: Box<[u8]>, entry: Entry) {
        if let Some(own) = self.entries.get_mut(&key) {
            self.bytes -= own.state_bytes();
            for ((reducer, state), other) in stage.reducers().iter().zip(&mut own.states).zip(entry.states) {
                reducer.merge(state, other);
            }
            self.bytes += own.state_bytes();
            return;
        }
        self.bytes += entry.bytes(&key);
        self.entries.insert(key, entry);
        if self.entries.len() > stage.capacity()
            && let Some((key, last)) = self.entries.pop_last()
        {
            self.bytes -= last.bytes(&key);
        }
    }

    /// Adds the table of one store's step.
    pub fn merge(&mut self, stage: &Stage, other: Table) -> Result<(), Error> {
        self.total += other.total;
        for (key, entry) in other.entries {
            self.insert(stage, key, entry);
        }
        self.check_size(stage)
    }

    fn pop_first(&mut self) -> Option<(Box<[u8]>, Entry)> {
        self.entries.pop_first().inspect(|(key, entry)| self.bytes -= entry.bytes(key))
    }

    /// Removes the first row, or the first group with the results of its reducers.
    pub fn pop_row(&mut self, stage: &Stage, budget: &mut Budget) -> Option<Row> {
        let (key, entry) = self.pop_first()?;
        budget.spend(entry.bytes(&key));
        let results = stage.reducers().iter().zip(entry.states).map(|(reducer, state)| reducer.finish(state));
        Some(entry.values.into_iter().chain(results).collect())
    }

    /// Moves entries to `out` until the budget is spent. A large group takes several pieces. Returns whether the table is empty.
    pub fn encode_some(&mut self, out: &mut Vec<u8>, budget: &mut Budget) -> bool {
        let piece = Threshold::ExpirePerTurn.scale(PIECE);
        while let Some(mut first) = self.entries.first_entry() {
            let start = out.len();
            if first.get().states.iter().any(|state| state.len() > piece) {
                let entry = first.get_mut();
                self.bytes -= entry.state_bytes();
                let states = entry.states.iter_mut().map(|state| state.split_off(piece)).collect();
                self.bytes += entry.state_bytes();
                Entry { values: entry.values.clone(), states }.encode(first.key(), out);
            } else if let Some((key, entry)) = self.pop_first() {
                entry.encode(&key, out);
            }
            budget.spend(LOOKUP + 4 * (out.len() - start));
            if budget.is_spent() {
                break;
            }
        }
        self.entries.is_empty()
    }

    /// Adds the next of the entries that `encode_some` has written.
    pub fn decode_one(&mut self, stage: &Stage, reader: &mut Reader<'_>) -> Result<(), Error> {
        let (key, values) = (reader.bytes()?.into(), Value::decode_all(reader)?);
        let states = stage.reducers().iter().map(|reducer| reducer.decode(reader)).collect::<Result<_, _>>()?;
        self.insert(stage, key, Entry { values, states });
        self.check_size(stage)
    }
}
