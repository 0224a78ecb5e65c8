//! Collects the *shares* of one piece of work from the threads that execute them, so that a serial *reader* deals with the whole
//! instead of each share. The commit log uses it for rounds.

use crate::sync::{AtomicU64, Ordering};
use std::sync::OnceLock;

/// How far the reader has got. Only the reader uses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// It waits for shares.
    Open,
    /// It knows that all shares are finished.
    Complete,
    /// It has stopped waiting.
    Abandoned,
    /// It has passed the deposits on.
    Released,
}

/// The shared record of one piece of work.
#[derive(Debug)]
pub struct Tally<T> {
    missing: AtomicU64,
    /// The stamp of the first share that began, or `u64::MAX`.
    stamp: AtomicU64,
    /// The ticket with which the reader was told that stamp, or 0.
    ticket: AtomicU64,
    /// The lowest and the highest stamp of the shares that did not keep to one stamp.
    spread: [AtomicU64; 2],
    bytes: AtomicU64,
    stage: AtomicU64,
    is_indivisible: bool,
    /// `None` is the seal of an abandoned place.
    deposits: Box<[OnceLock<Option<T>>]>,
}

impl<T> Tally<T> {
    /// Creates the record for this many shares.
    pub fn new(shares: usize) -> Tally<T> {
        let [missing, stamp, ticket, bytes, stage] = [shares as u64, u64::MAX, 0, 0, 0].map(AtomicU64::new);
        let (spread, deposits) = ([u64::MAX, 0].map(AtomicU64::new), (0..shares).map(|_| OnceLock::new()).collect());
        Tally { missing, stamp, ticket, spread, bytes, stage, is_indivisible: false, deposits }
    }

    /// Sets whether some shares are wrong without the others.
    #[must_use]
    pub fn indivisible(self, is_indivisible: bool) -> Tally<T> {
        Tally { is_indivisible, ..self }
    }

    /// Returns whether the reader should wait for all shares, however long they take.
    pub fn is_indivisible(&self) -> bool {
        self.is_indivisible
    }

    /// Begins a share. Calls `announce`, which tells the reader and returns a ticket, unless another share has already done so for
    /// this stamp. Shares that begin at the same moment all announce, so that none waits for another.
    pub fn begin(&self, stamp: u64, announce: impl FnOnce() -> u64) {
        if self.ticket_for(stamp).is_some() {
            return;
        }
        match self.stamp.compare_exchange(u64::MAX, stamp, Ordering::Relaxed, Ordering::Relaxed) {
            Err(first) if first != stamp => {
                self.widen(first.min(stamp), first.max(stamp));
                announce();
            }
            // Release: a share that sees the ticket queues its own work after the announcement.
            _ => _ = self.ticket.swap(announce(), Ordering::Release),
        }
    }

    /// Returns the ticket of an announcement, if this is the stamp of the deposits.
    pub fn ticket_for(&self, stamp: u64) -> Option<u64> {
        Some(self.ticket.load(Ordering::Acquire)).filter(|ticket| *ticket > 0 && self.stamp() == stamp)
    }

    /// Returns the stamp of the deposits.
    pub fn stamp(&self) -> u64 {
        self.stamp.load(Ordering::Relaxed)
    }

    /// Records that the work has spread over these stamps.
    pub fn widen(&self, first: u64, last: u64) {
        self.spread[0].fetch_min(first, Ordering::Relaxed);
        self.spread[1].fetch_max(last, Ordering::Relaxed);
    }

    /// Returns the stamps over which the work has spread, if it has.
    pub fn spread(&self) -> Option<(u64, u64)> {
        Some(self.spread.each_ref().map(|it| it.load(Ordering::Relaxed)).into()).filter(|(first, last)| first <= last)
    }

    /// Stores the result of a share. Returns it if the work has been abandoned.
    pub fn deposit(&self, share: usize, result: T, bytes: usize) -> Option<T> {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.deposits[share].set(Some(result)).err().flatten()
    }

    /// Finishes a share. Returns whether it was the last. Its thread then sees what the others did before they finished.
    pub fn finish(&self) -> bool {
        self.missing.fetch_sub(1, Ordering::AcqRel) == 1
    }

    /// Returns the size of the deposits.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed) as usize
    }

    /// Returns the deposits.
    pub fn deposits(&self) -> impl Iterator<Item = &T> {
        self.deposits.iter().filter_map(|place| place.get()?.as_ref())
    }

    /// Rejects further deposits.
    pub fn abandon(&self) {
        self.deposits.iter().for_each(|place| _ = place.set(None));
        self.enter(Stage::Abandoned);
    }

    /// Returns whether the reader is at this stage.
    pub fn is(&self, stage: Stage) -> bool {
        self.stage.load(Ordering::Relaxed) == stage as u64
    }

    /// Sets the reader's stage.
    pub fn enter(&self, stage: Stage) {
        self.stage.store(stage as u64, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::intake::Intake;
    use crate::sync::{Arc, model, thread};

    #[test]
    fn the_reader_learns_of_the_work_first_and_of_its_end_last() {
        model(|| {
            let shared = Arc::new((Tally::new(2), Intake::default()));
            let threads = [0, 1].map(|share| {
                let shared = shared.clone();
                thread::spawn(move || {
                    let (tally, intake) = &*shared;
                    tally.begin(7, || (intake.push("open"), 1).1);
                    intake.push("write");
                    assert_eq!((tally.ticket_for(7), tally.deposit(share, share, 10)), (Some(1), None));
                    if tally.finish() {
                        assert_eq!((tally.bytes(), tally.deposits().count()), (20, 2));
                        intake.push("end");
                    }
                })
            });
            threads.into_iter().for_each(|thread| thread.join().unwrap());
            let items = Vec::from_iter(shared.1.take());
            assert_eq!((items[0], items.iter().position(|it| *it == "end")), ("open", Some(items.len() - 1)));
        });
    }
}
