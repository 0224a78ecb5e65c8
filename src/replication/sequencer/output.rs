//! What leaves the sequencer: whole batches, and new ones made of the parts of others.

use crate::base::ids::Db;
use crate::contract::log::{Audience, LogBatch, LogPart, extend_parts};
use crate::resp::parse::{self, Args, Limits, ParseState, Parsed};
use std::collections::VecDeque;

const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

/// See the module's header.
#[derive(Default)]
pub struct Output {
    ready: VecDeque<Box<LogBatch>>,
    /// The batch that is being made; it comes behind those that are ready.
    open: LogBatch,
    /// The database of the last command, if that is in a transaction which has not ended.
    transaction: Option<Db>,
}

impl Output {
    /// Adds a batch as it is.
    pub fn pass(&mut self, batch: Box<LogBatch>) {
        self.close();
        self.ready.push_back(batch);
    }

    /// Returns the next batch.
    pub fn pop(&mut self) -> Option<Box<LogBatch>> {
        self.close();
        self.ready.pop_front()
    }

    /// Reserves capacity for parts of this total size.
    pub fn reserve(&mut self, bytes: usize) {
        self.open.bytes.reserve(bytes);
    }

    /// Adds the part of a batch whose bytes begin at `start`.
    pub fn copy(&mut self, from: &LogBatch, start: usize, part: LogPart, in_transaction: bool) {
        if from.of_replica != self.open.of_replica {
            self.close();
            self.open.of_replica = from.of_replica;
        }
        match part {
            LogPart::Commands { db, to, end } if in_transaction => {
                self.add_to_transaction(db, to, &from.bytes[start..end])
            }
            LogPart::Commands { db, to, end } => self.add(db, to, &from.bytes[start..end]),
            // The stores of a snapshot have caught up with each other: no round is half done at its cut.
            cut => {
                self.end_transaction();
                self.open.parts.push(cut);
            }
        }
    }

    /// Ends the transaction, if one has begun.
    pub fn end_transaction(&mut self) {
        if let Some(db) = self.transaction.take() {
            self.add(db, Audience::All, EXEC);
        }
    }

    /// Adds commands without their own MULTI and EXEC: transactions do not nest.
    fn add_to_transaction(&mut self, db: Db, to: Audience, mut commands: &[u8]) {
        if self.transaction.replace(db).is_none() {
            self.add(db, Audience::All, MULTI);
        }
        let (mut state, mut spans) = (ParseState::default(), Args::new());
        while !commands.is_empty() {
            spans.clear();
            let length = match parse::parse(commands, &mut state, &Limits::primary(), &mut spans) {
                Parsed::Command { consumed } => consumed,
                _ => commands.len(),
            };
            let (command, rest) = commands.split_at(length);
            if command != MULTI && command != EXEC {
                self.add(db, to, command);
            }
            commands = rest;
        }
    }

    fn add(&mut self, db: Db, to: Audience, commands: &[u8]) {
        self.open.bytes.extend_from_slice(commands);
        extend_parts(&mut self.open.parts, db, to, self.open.bytes.len());
    }

    fn close(&mut self) {
        self.end_transaction();
        if !self.open.parts.is_empty() {
            self.ready.push_back(Box::new(std::mem::take(&mut self.open)));
        }
    }
}
