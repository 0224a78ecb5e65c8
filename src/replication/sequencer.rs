//! Merges the logs of several cores into the order in which clients sent the commands. Wherever a crash or a failover truncates
//! the log, the remaining log contains a prefix of each client's commands.
//!
//! ```text
//! pipeline:  SET a  SET b  SET c       core 0 logs: a (7, 1)  c (7, 3)  x (8)       out: a b c x
//!            one round, with stamp 7   core 1 logs: b (7, 2)
//! ```
//!
//! **The rule.** Each command has a [`Place`], which consists of a *stamp* (a node-wide sequence number) and an index that orders
//! the commands with that stamp. The diagram shows places in parentheses. Commands are released to the log in order of their
//! places, with ties in arrival order. A *round* is a sequence of commands sent to several cores at once. Each core's part is a
//! [`Share`]. While any share of a round is missing, nothing at or after the round's stamp is released.
//!
//! **Why it holds.** Batches arrive in causal order, and a command never has a later place than a command that depends on it.
//! Sorting therefore preserves the order of commands on one key, and of two commands of which a client sent the second after
//! receiving the reply to the first. A client's concurrent in-flight commands are either on one core or in one round, whose
//! commands are numbered in the order they were read.
//!
//! A command can execute too late for its place if another core had locked its shard, or if it is a script that runs for several
//! turns. It then gets a later place, and its round is *tangled*: everything from the round's stamp to that place is released as
//! one transaction, so truncation cannot split it.
//!
//! **Limits.** The sequencer stops waiting for a round after [`limits::SEQUENCER_WAIT_MS`], when it buffers more than
//! [`limits::SEQUENCER_BYTES`], or when the node changes its role or closes its log. It then releases the round's shares as they
//! arrive.

pub mod assembly;
pub mod batch;

use assembly::{Assembly, Group};
use batch::{Content, Prepared, Run, Step};
use bytes::Bytes;
use coreslot_base::ids::Db;
use coreslot_base::limits;
use coreslot_contract::log::{Audience, Place, Share};
use std::collections::{BTreeMap, VecDeque};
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
    /// The end of a batch that this node logged as a primary, with the batch's creation time in monotonic nanoseconds.
    BatchEnd(u64),
}

/// Orders *runs*: consecutive commands of a batch that have the same stamp. An [`Assembly`] then sorts the individual commands
/// within each stamp.
#[derive(Default)]
pub struct Sequencer {
    /// Unreleased batches, in arrival order.
    batches: VecDeque<PendingBatch>,
    /// The number of released batches.
    released: u64,
    /// The total size of `batches`.
    bytes: usize,
    /// Unreleased runs, by stamp.
    runs: BTreeMap<u64, Runs>,
    rounds: BTreeMap<Share, Round>,
    /// For each core, the shares that it has begun and not ended.
    begun: Vec<Vec<Share>>,
    /// The first and last stamps of tangled rounds that are complete.
    tangles: Vec<(u64, u64)>,
    /// The time of the last tick, in milliseconds.
    now: u64,
    output: Assembly,
}

struct PendingBatch {
    content: Arc<Content>,
    /// The number of runs in the batch that are not released yet.
    waiting: usize,
    since: u64,
}

type Runs = Vec<(Arc<Content>, Run)>;

/// A round with missing shares.
struct Round {
    missing: u32,
    /// Commands at or after this stamp wait for the round. `None` if the wait was abandoned.
    holds_from: Option<u64>,
    /// The round's stamp, or `None` until the start of one of its shares has arrived.
    stamp: Option<u64>,
    /// If the round is tangled, the highest stamp of the commands that executed late.
    tangled_to: Option<u64>,
}

impl Round {
    fn new(share: Share, stamp: u64) -> Round {
        Round { missing: share.of, holds_from: Some(stamp), stamp: None, tangled_to: None }
    }

    /// Records the stamp of a share. A share that was delayed by a full queue has a later stamp than the others.
    fn note_stamp(&mut self, stamp: u64) {
        let known = self.stamp.unwrap_or(stamp);
        if known != stamp {
            self.tangled_to = self.tangled_to.max(Some(known.max(stamp)));
        }
        self.stamp = Some(known.min(stamp));
        self.holds_from = self.holds_from.and(self.stamp);
    }

    /// Marks the round as tangled if `place` is outside the round. Called for the commands that a core logs between the start and
    /// the end of its share.
    fn note_place(&mut self, place: Place) {
        if Some(place.stamp) != self.stamp || place == Place::behind(place.stamp) {
            self.tangled_to = self.tangled_to.max(Some(place.stamp));
        }
    }
}

impl Sequencer {
    /// Returns the number of batches received.
    pub fn taken(&self) -> u64 {
        self.released + self.batches.len() as u64
    }

    /// Returns whether all batches have been released.
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Holds back commands at or after `stamp` until all shares of `share`'s round have arrived.
    pub fn expect(&mut self, share: Share, stamp: u64) {
        self.rounds.insert(share, Round::new(share, stamp));
    }

    /// If the batch needs no reordering, counts it as released and returns true. Otherwise the caller must pass it to `push`.
    pub fn bypass(&mut self, batch: &Prepared) -> bool {
        let bypasses = self.batches.is_empty() && self.rounds.is_empty() && batch.is_plain();
        self.released += u64::from(bypasses);
        bypasses
    }

    /// Adds a batch. All batches that it depends on must already have been added.
    pub fn push(&mut self, batch: Prepared) {
        let (core, number) = (batch.core().index(), self.taken());
        let (content, mut waiting) = (Arc::new(batch.content), 0);
        self.begun.resize_with(self.begun.len().max(core + 1), Vec::new);
        for step in batch.steps {
            match step {
                Step::Begin(share, stamp) => {
                    self.rounds.entry(share).or_insert_with(|| Round::new(share, stamp)).note_stamp(stamp);
                    self.begun[core].push(share);
                }
                Step::End(share) => self.end_share(core, share),
                Step::Run(run) => {
                    for share in &self.begun[core] {
                        self.rounds.get_mut(share).into_iter().for_each(|round| round.note_place(run.place));
                    }
                    waiting += 1;
                    self.runs.entry(run.place.stamp).or_default().push((content.clone(), Run { batch: number, ..run }));
                }
            }
        }
        self.bytes += content.bytes.len();
        self.batches.push_back(PendingBatch { content, waiting, since: self.now });
        if self.bytes > limits::SEQUENCER_BYTES { self.give_up() } else { self.release() }
    }

    /// Returns the commands that have been released since the last call.
    pub fn pop(&mut self) -> Option<Assembly> {
        (!self.output.groups.is_empty() || !self.output.completed.is_empty()).then(|| std::mem::take(&mut self.output))
    }

    /// Updates the time (ms), and stops waiting for missing shares if the oldest batch has timed out.
    pub fn tick(&mut self, now: u64) {
        // If the process was suspended, the data cores did not run either, so restart the timeouts.
        let stopped = now.saturating_sub(std::mem::replace(&mut self.now, now)) > limits::STOP_NS / 1_000_000;
        if stopped {
            self.batches.iter_mut().for_each(|batch| batch.since = now);
        } else if self.batches.front().is_some_and(|batch| now.saturating_sub(batch.since) > limits::SEQUENCER_WAIT_MS)
        {
            log::warn!(
                "A data core has delayed its part of a pipeline for {} ms. Replicas and the AOF will receive later \
                 commands of that pipeline first.",
                limits::SEQUENCER_WAIT_MS
            );
            self.give_up();
        }
    }

    /// Releases all batches without waiting for missing shares.
    pub fn give_up(&mut self) {
        self.rounds.values_mut().for_each(|round| round.holds_from = None);
        self.release();
    }

    fn end_share(&mut self, core: usize, share: Share) {
        if let Some(place) = self.begun[core].iter().position(|begun| *begun == share) {
            self.begun[core].swap_remove(place);
        }
        // A core that rejects a share logs only the share's end, so the round may not be registered yet. In that case, the stamp
        // `u64::MAX` registers it without holding back any commands.
        let round = self.rounds.entry(share).or_insert_with(|| Round::new(share, u64::MAX));
        round.missing -= 1;
        if round.missing == 0 {
            self.tangles.extend(round.holds_from.zip(round.tangled_to));
            self.rounds.remove(&share);
        }
    }

    /// Releases the runs that no incomplete round holds back.
    fn release(&mut self) {
        let limit = self.rounds.values().filter_map(|round| round.holds_from).min().unwrap_or(u64::MAX);
        self.tangles.sort_unstable();
        self.tangles.dedup_by(|next, joined| {
            let overlaps = next.0 <= joined.1;
            joined.1 = if overlaps { joined.1.max(next.1) } else { joined.1 };
            overlaps
        });
        while let Some((first, last)) = self.tangles.first().copied().filter(|(_, last)| *last < limit) {
            self.tangles.remove(0);
            self.release_before(first, false);
            self.release_before(last + 1, true);
        }
        self.release_before(self.tangles.first().map_or(limit, |(first, _)| limit.min(*first)), false);
        while let Some(batch) = self.batches.pop_front_if(|batch| batch.waiting == 0) {
            self.released += 1;
            self.bytes -= batch.content.bytes.len();
            self.output.completed.push(batch.content);
        }
    }

    /// Releases the runs with stamps below `stamp`. If `in_transaction` is set, they are wrapped in one transaction.
    fn release_before(&mut self, stamp: u64, in_transaction: bool) {
        while let Some(first) = self.runs.first_entry().filter(|first| *first.key() < stamp) {
            let runs = first.remove();
            runs.iter().for_each(|(_, run)| self.batches[(run.batch - self.released) as usize].waiting -= 1);
            self.output.groups.push(Group { runs, in_transaction });
        }
    }
}

#[cfg(test)]
mod tests;
