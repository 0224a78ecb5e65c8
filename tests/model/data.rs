//! The writes of a run, and the positions that copies report for them.
//!
//! A copy's data is a set of writes, numbered in the order in which they were made. Write 0 is the data that the run starts with.

use crate::state::{bit, elements};
use coreslot_cluster::succession::Position;
use std::cell::RefCell;
use std::collections::BTreeMap;

const MAX_WRITES: usize = 3;

/// One primary's time in office, from its election or restart. Epoch 0 stands for a foreign file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct History {
    pub epoch: u8,
    pub restarts: u8,
    pub owner: u8,
}

/// The history of each write that has been made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Writes {
    histories: [History; MAX_WRITES],
    count: u8,
}

impl Writes {
    pub fn new(is_foreign: bool) -> Writes {
        let mut histories = [History::default(); MAX_WRITES];
        histories[0].epoch = u8::from(!is_foreign);
        Writes { histories, count: 1 }
    }

    /// Makes a write, and returns the set that has only it.
    pub fn add(&mut self, history: History) -> u8 {
        let index = usize::from(self.count);
        self.histories[index] = history;
        self.count += 1;
        bit(index)
    }

    /// Forgets the histories of the other writes.
    pub fn retain(&mut self, writes: u8) {
        for write in elements(self.all() & !writes) {
            self.histories[write] = History::default();
        }
    }

    pub fn all(&self) -> u8 {
        bit(self.count.into()) - 1
    }

    pub fn of_epoch(&self, epoch: u8) -> u8 {
        elements(self.all()).filter(|write| self.histories[*write].epoch == epoch).map(bit).sum()
    }

    /// Returns the writes that are later than all of `data`: by their epoch, and then by the time at which they were made. The
    /// properties use this order, which does not depend on `Position`.
    pub fn later_than(&self, data: u8) -> u8 {
        let rank = |write: usize| (self.histories[write].epoch, write);
        let last = elements(data).map(rank).max();
        elements(self.all()).filter(|write| Some(rank(*write)) > last).map(bit).sum()
    }

    pub fn position(&self, data: u8) -> Position {
        thread_local! {
            static PARSED: RefCell<BTreeMap<(u8, Writes), Position>> = RefCell::default();
        }
        let parse = || Position::parse(&self.describe(data)).expect("a valid position");
        PARSED.with_borrow_mut(|parsed| *parsed.entry((data, *self)).or_insert_with(parse))
    }

    fn describe(&self, data: u8) -> String {
        let mut lineage = Vec::from_iter(elements(data).map(|write| self.histories[write]));
        // Each write takes 100 bytes of the stream, and a PING follows it.
        let written = 100 * lineage.len();
        let end = written + 14;
        lineage.dedup();
        let Some(last) = lineage.last() else { return "1.0/14/-".into() };
        let term = format!("{}.{}", last.epoch, last.restarts);
        let mut text = format!("{term}/{end}/{term}/{written}");
        for history in lineage.iter().rev().filter(|history| history.epoch > 0) {
            text += &format!("/{:x}:{end}", u32::from_be_bytes([history.epoch, history.restarts, history.owner, 1]));
        }
        text
    }
}
