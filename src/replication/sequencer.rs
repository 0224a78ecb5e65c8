//! Merges the logs of several cores into the order in which clients sent the commands. Wherever a crash or a failover truncates
//! the log, the remaining log contains a prefix of each client's commands.
//!
//! ```text
//! pipeline:  SET a  SET b  SET c       core 0 logs: a (7, 1)  c (7, 3)  x (8)       out: a b c x
//!            one round, with stamp 7   core 1 logs: b (7, 2)
//! ```
//!
//! **The rule.** Each command has a [`Place`](coreslot_contract::log::Place), which consists of a *stamp* (a node-wide sequence
//! number) and an index that orders the commands with that stamp. The diagram shows places in parentheses. Commands are released
//! to the log in order of their places, with ties in arrival order. A *round* is a sequence of commands sent to several cores at
//! once. Each core's part is a *share*. While any share of a round is missing, nothing at or after the round's stamp is released.
//!
//! **Why it holds.** Batches arrive in causal order, and a command never has a later place than a command that depends on it.
//! Sorting therefore preserves the order of commands on one key, and of two commands of which a client sent the second after
//! receiving the reply to the first. A client's concurrent in-flight commands are either on one core or in one round, whose
//! commands are numbered in the order they were read.
//!
//! A command can execute too late for its place if another core had locked its shard, or if it is a script that runs for several
//! turns. It then gets a later place, and its round is *tangled*: everything from the round's stamp to that place is released as
//! one transaction, so truncation cannot split it. `untangle.rs` restores each client's order within that transaction.
//!
//! **Cost.** On many cores, a share has about one command. The cores therefore collect their shares in the [`Round`], and the
//! sequencer hears only that it has opened and that it is complete. A share that is interrupted or late is sent as ordinary batches.
//!
//! **Limits.** The sequencer waits for a round without a time limit, and a log that closes leaves it out, with all that follows it.
//! While it buffers more than [`limits::SEQUENCER_BYTES`], new writes wait. It gives up only when the data is replaced.

pub mod assembly;
pub(crate) mod batch;
mod untangle;

use assembly::{Assembly, Released, Source};
use batch::Prepared;
use bytes::Bytes;
use coreslot_base::ids::Db;
use coreslot_base::limits;
use coreslot_contract::log::{Audience, Round};
use coreslot_mesh::tally::Stage;
use std::collections::VecDeque;
use std::sync::Arc;

/// A part of the log in its final order.
#[derive(Debug)]
pub enum Piece {
    /// Complete commands.
    Commands {
        /// Their database.
        db: Db,
        /// Their destination: the AOF, replicas or both.
        to: Audience,
        /// Whether a replica logged them for its own AOF.
        of_replica: bool,
        /// The commands in RESP.
        bytes: Bytes,
    },
    /// The result of the [`ExportFilter`](assembly::ExportFilter) for the preceding commands.
    Exported(Db, Option<Vec<u8>>),
    /// The cut (point in time) of the snapshot with this number.
    Cut(u64),
}

/// Identifies a batch or an announced round.
#[derive(Clone, Copy)]
pub(crate) struct Ticket {
    /// Its position in the commit log.
    pub position: u64,
    /// When it was submitted, in monotonic nanoseconds.
    pub made_ns: u64,
}

/// Orders rounds and *runs*: consecutive commands of a batch that have the same stamp. An [`Assembly`] then sorts the individual
/// commands within each stamp.
#[derive(Default)]
pub(crate) struct Sequencer {
    /// The positions after `released`. Concurrent ones can arrive out of order.
    positions: VecDeque<Position>,
    /// The position up to which everything is released.
    released: u64,
    /// The unreleased runs and rounds, by stamp and then by arrival.
    pending: VecDeque<Pending>,
    /// The size of those runs, and of those rounds that are complete.
    bytes: usize,
    /// The first and last stamps of tangled rounds that are complete.
    tangles: Vec<(u64, u64)>,
    /// The time of the last tick, in milliseconds.
    now: u64,
}

#[derive(Clone, Copy)]
struct Position {
    /// Its number of entries in `pending`, or `usize::MAX` if it has not arrived.
    waiting: usize,
    made_ns: u64,
    since: u64,
}

struct Pending {
    stamp: u64,
    /// 0 for a round that is only expected.
    position: u64,
    source: Source,
}

impl Pending {
    fn open_round(&self) -> Option<&Round> {
        if let Source::Round(round) = &self.source
            && round.is(Stage::Open)
        {
            Some(round)
        } else {
            None
        }
    }
}

impl Sequencer {
    /// Returns the position up to which everything is released.
    pub fn released(&self) -> u64 {
        self.released
    }

    /// Returns whether a new batch would be released at once.
    pub fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Records that a position has arrived, with this many runs or rounds. A batch that bypasses the sequencer has none.
    #[inline]
    pub fn arrive(&mut self, Ticket { position, made_ns }: Ticket, waiting: usize) {
        let index = (position - self.released - 1) as usize;
        while self.positions.len() <= index {
            self.positions.push_back(Position { waiting: usize::MAX, made_ns, since: self.now });
        }
        self.positions[index] = Position { waiting, made_ns, since: self.now };
    }

    #[inline]
    fn insert(&mut self, pending: Pending) {
        if self.pending.back().is_none_or(|last| last.stamp <= pending.stamp) {
            return self.pending.push_back(pending);
        }
        self.pending.insert(self.pending.partition_point(|other| other.stamp <= pending.stamp), pending);
    }

    /// Adds a batch. Everything that it depends on must already have been added.
    pub fn push(&mut self, ticket: Ticket, batch: &Arc<Prepared>) {
        self.arrive(ticket, batch.runs.len());
        for (index, run) in (0..).zip(&batch.runs) {
            self.bytes += run.size;
            self.insert(Pending {
                stamp: run.place.stamp,
                position: ticket.position,
                source: Source::Run(batch.clone(), index),
            });
        }
    }

    /// Holds back the commands at or after `stamp` until `round` is complete. A round can be opened several times.
    pub fn open(&mut self, ticket: Option<Ticket>, round: Round, stamp: u64) {
        ticket.into_iter().for_each(|ticket| self.arrive(ticket, 1));
        self.insert(Pending { stamp, position: ticket.map_or(0, |it| it.position), source: Source::Round(round) });
    }

    /// Records that all shares of a round have arrived.
    pub fn complete(&mut self, round: &Round) {
        if round.is(Stage::Open) {
            round.enter(Stage::Complete);
            self.bytes += round.bytes();
            round.spread().into_iter().for_each(|tangle| self.add_tangle(tangle));
        }
    }

    #[cold]
    fn add_tangle(&mut self, tangle: (u64, u64)) {
        self.tangles.insert(self.tangles.partition_point(|other| *other < tangle), tangle);
        self.tangles.dedup_by(|next, joined| {
            let overlaps = next.0 <= joined.1;
            joined.1 = if overlaps { joined.1.max(next.1) } else { joined.1 };
            overlaps
        });
    }

    /// Updates the time (ms). Returns true once for a position that is overdue.
    pub fn tick(&mut self, now: u64) -> bool {
        // If the process was suspended, the data cores did not run either, so restart the timeouts.
        if now.saturating_sub(std::mem::replace(&mut self.now, now)) > limits::STOP_NS / 1_000_000 {
            self.positions.iter_mut().for_each(|position| position.since = now);
        }
        let overdue =
            self.positions.front_mut().filter(|first| now.saturating_sub(first.since) > limits::SEQUENCER_WAIT_MS);
        overdue.map(|first| first.since = u64::MAX).is_some()
    }

    pub fn is_full(&self) -> bool {
        self.bytes > limits::SEQUENCER_BYTES
    }

    /// Stops waiting for missing shares, and returns whether any were missing. A core may have deposited a share just before, so
    /// the caller must add what has been submitted meanwhile before the next release.
    pub fn abandon_rounds(&mut self) -> bool {
        let open = self.pending.iter().filter_map(Pending::open_round);
        open.inspect(|round| round.abandon()).count() > 0
    }

    /// Releases what no open round holds back.
    pub fn release(&mut self) -> Assembly {
        let mut out = Assembly { made_ns: u64::MAX, ..Assembly::default() };
        if !self.pending.is_empty() {
            let limit = self.pending.iter().find(|it| it.open_round().is_some()).map_or(u64::MAX, |it| it.stamp);
            while let Some((first, last)) = self.tangles.first().copied().filter(|(_, last)| *last < limit) {
                self.tangles.remove(0);
                self.release_before(first, false, &mut out);
                self.release_before(last + 1, true, &mut out);
            }
            self.release_before(self.tangles.first().map_or(limit, |(first, _)| limit.min(*first)), false, &mut out);
        }
        while let Some(position) = self.positions.pop_front_if(|position| position.waiting == 0) {
            (out.positions, out.made_ns) = (out.positions + 1, out.made_ns.min(position.made_ns));
        }
        self.released += out.positions;
        out
    }

    /// Releases the commands with stamps below `end`. If `in_transaction` is set, they are wrapped in one transaction.
    fn release_before(&mut self, end: u64, in_transaction: bool, out: &mut Assembly) {
        while let Some(Pending { stamp, position, source }) = self.pending.pop_front_if(|it| it.stamp < end) {
            if position > 0 {
                self.positions[(position - self.released - 1) as usize].waiting -= 1;
            }
            match &source {
                Source::Run(batch, index) => self.bytes -= batch.runs[*index as usize].size,
                Source::Round(round) if round.stamp() != stamp || round.is(Stage::Released) => continue,
                Source::Round(round) => {
                    self.bytes -= if round.is(Stage::Complete) { round.bytes() } else { 0 };
                    round.enter(Stage::Released);
                }
            }
            out.released.push(Released { stamp, source, in_transaction });
        }
    }
}

#[cfg(test)]
mod tests;
