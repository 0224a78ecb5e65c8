//! Puts what several cores have logged into the order in which clients have sent it: wherever a crash or a failover cuts the
//! log, it has no command of a client without those before it.
//!
//! ```text
//! pipeline:  SET a  SET b  SET c       core 0 logs: a (7, 1)  c (7, 3)  x (8)       out: a b c x
//!            one round, with stamp 7   core 1 logs: b (7, 2)
//! ```
//!
//! **The rule.** Commands leave by their [`Place`]s, equal ones as they came. Nothing leaves from the stamp of a round on while a
//! [`Share`] of that round is missing.
//!
//! **Why it holds.** Batches come with causes first, and a cause never has a later place than its effect. So sorting keeps the order
//! of all commands on one key, and of all that a client has sent after it was answered. What a client has under way at once is on
//! one core, or of one round, whose commands are numbered as they were read.
//!
//! A command can be too late for its place: its store was lent meanwhile, or it is a script of many turns. It has a later place
//! then, and its round is *tangled*: all from the round's stamp up to that place leaves as one transaction, which nothing cuts.
//!
//! **Limits.** A round is given up, and its shares leave as they come, after [`limits::SEQUENCER_WAIT_MS`], beyond
//! [`limits::SEQUENCER_BYTES`], and when the node changes its role or closes its log.

pub mod assembly;
pub mod batch;

use crate::base::ids::Db;
use crate::base::limits;
use crate::contract::log::{Audience, Place, Share};
use assembly::{Assembly, Group};
use batch::{Content, Prepared, Run, Step};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// A part of the log in its final order.
#[derive(Debug)]
pub enum Piece {
    /// Whole commands.
    Commands {
        /// Their database.
        db: Db,
        /// Who gets them.
        to: Audience,
        /// Whether a replica logged them for its own AOF.
        of_replica: bool,
        /// The commands in RESP.
        bytes: Bytes,
    },
    /// The result of the [`ExportFilter`](assembly::ExportFilter) for the preceding commands.
    Exported(Db, Option<Vec<u8>>),
    /// The point in time of the snapshot with this number.
    Cut(u64),
    /// A primary's batch, made at this monotonic time in nanoseconds, is complete.
    BatchEnd(u64),
}

/// Decides the order of runs of commands. An [`Assembly`] then sorts the commands of each stamp.
#[derive(Default)]
pub struct Sequencer {
    /// Batches that have not left, in the order in which they came.
    batches: VecDeque<Held>,
    /// How many came before those.
    released: u64,
    /// Their bytes.
    bytes: usize,
    /// Their runs that have not left, by stamp.
    runs: BTreeMap<u64, Runs>,
    rounds: BTreeMap<Share, Round>,
    /// For each core, the shares that it has begun and not ended.
    begun: Vec<Vec<Share>>,
    /// The first and last stamps of tangled rounds that are complete.
    tangles: Vec<(u64, u64)>,
    /// The time in ms.
    now: u64,
    output: Assembly,
}

struct Held {
    content: Arc<Content>,
    /// How many of its runs have not left.
    waiting: usize,
    came_at: u64,
}

type Runs = Vec<(Arc<Content>, Run)>;

/// A round of which shares are missing.
struct Round {
    missing: u32,
    /// From which stamp on commands wait for it; none: it was given up.
    holds_from: Option<u64>,
    /// Its stamp, when a share has told it.
    stamp: Option<u64>,
    /// The last stamp of commands that were too late for their places.
    tangled_to: Option<u64>,
}

impl Round {
    fn new(share: Share, stamp: u64) -> Round {
        Round { missing: share.of, holds_from: Some(stamp), stamp: None, tangled_to: None }
    }

    /// Notes the stamp of a share. Those that found a full queue have later ones than the rest.
    fn note_stamp(&mut self, stamp: u64) {
        let known = self.stamp.unwrap_or(stamp);
        if known != stamp {
            self.tangled_to = self.tangled_to.max(Some(known.max(stamp)));
        }
        self.stamp = Some(known.min(stamp));
        self.holds_from = self.holds_from.and(self.stamp);
    }

    /// Notes the place of what a core has logged while it had a share.
    fn note_place(&mut self, place: Place) {
        if Some(place.stamp) != self.stamp || place == Place::behind(place.stamp) {
            self.tangled_to = self.tangled_to.max(Some(place.stamp));
        }
    }
}

impl Sequencer {
    /// Returns how many batches it has taken.
    pub fn taken(&self) -> u64 {
        self.released + self.batches.len() as u64
    }

    /// Returns whether no batch waits.
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Has everything from `stamp` on wait for a round that is sent off now.
    pub fn expect(&mut self, share: Share, stamp: u64) {
        self.rounds.insert(share, Round::new(share, stamp));
    }

    /// Counts a batch as released if nothing has to be reordered, and returns whether so. Otherwise it must be pushed.
    pub fn bypass(&mut self, batch: &Prepared) -> bool {
        let bypasses = self.batches.is_empty() && self.rounds.is_empty() && batch.is_plain();
        self.released += u64::from(bypasses);
        bypasses
    }

    /// Takes a batch, all of whose causes it has taken.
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
        self.batches.push_back(Held { content, waiting, came_at: self.now });
        if self.bytes > limits::SEQUENCER_BYTES { self.give_up() } else { self.release() }
    }

    /// Returns what has been released since the last call.
    pub fn pop(&mut self) -> Option<Assembly> {
        (!self.output.groups.is_empty() || !self.output.completed.is_empty()).then(|| std::mem::take(&mut self.output))
    }

    /// Notes the time in ms, and gives up what has taken too long.
    pub fn tick(&mut self, now: u64) {
        // While this thread was stopped, the data cores were, too.
        let stopped = now.saturating_sub(std::mem::replace(&mut self.now, now)) > limits::STOP_NS / 1_000_000;
        if stopped {
            self.batches.iter_mut().for_each(|held| held.came_at = now);
        } else if self.batches.front().is_some_and(|held| now.saturating_sub(held.came_at) > limits::SEQUENCER_WAIT_MS)
        {
            log::warn!(
                "A data core has delayed its part of a pipeline for {} ms. Replicas and the AOF will receive later \
                 commands of that pipeline first.",
                limits::SEQUENCER_WAIT_MS
            );
            self.give_up();
        }
    }

    /// Lets everything leave that has come, whatever is missing.
    pub fn give_up(&mut self) {
        self.rounds.values_mut().for_each(|round| round.holds_from = None);
        self.release();
    }

    fn end_share(&mut self, core: usize, share: Share) {
        if let Some(place) = self.begun[core].iter().position(|begun| *begun == share) {
            self.begun[core].swap_remove(place);
        }
        // One that was refused has not begun, and nothing waits for its round yet.
        let round = self.rounds.entry(share).or_insert_with(|| Round::new(share, u64::MAX));
        round.missing -= 1;
        if round.missing == 0 {
            self.tangles.extend(round.holds_from.zip(round.tangled_to));
            self.rounds.remove(&share);
        }
    }

    /// Lets leave what waits for nothing any more.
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
        while let Some(held) = self.batches.pop_front_if(|held| held.waiting == 0) {
            self.released += 1;
            self.bytes -= held.content.bytes.len();
            self.output.completed.push(held.content);
        }
    }

    /// Releases the runs before this stamp, separately or as one transaction.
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
