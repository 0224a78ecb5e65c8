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

mod output;

use crate::base::limits;
use crate::contract::log::{LogBatch, LogPart, Place, Share};
use output::Output;
use std::collections::{BTreeMap, VecDeque};

/// See the module's header.
#[derive(Default)]
pub struct Sequencer {
    /// Batches that have not left, in the order in which they came.
    batches: VecDeque<Held>,
    /// How many came before those.
    released: u64,
    /// Their bytes.
    bytes: usize,
    /// Their parts that have not left, by the stamps of their places.
    parts: BTreeMap<u64, Vec<Part>>,
    rounds: BTreeMap<Share, Round>,
    /// For each core, the shares that it has begun and not ended.
    begun: Vec<Vec<Share>>,
    /// The first and last stamps of tangled rounds that are complete.
    tangles: Vec<(u64, u64)>,
    /// The time in ms.
    now: u64,
    output: Output,
}

struct Held {
    batch: Box<LogBatch>,
    /// How many of its parts have not left.
    waiting: usize,
    came_at: u64,
}

/// A part of a batch that is held.
struct Part {
    order: u64,
    /// How many batches came before its own.
    batch: u64,
    /// Where its bytes begin.
    start: usize,
    part: LogPart,
}

impl Part {
    fn size(&self) -> usize {
        if let LogPart::Commands { end, .. } = self.part { end - self.start } else { 0 }
    }
}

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

    /// Returns how many of those have left, with all before them.
    pub fn released(&self) -> u64 {
        self.released
    }

    /// Has everything from `stamp` on wait for a round that is sent off now.
    pub fn expect(&mut self, share: Share, stamp: u64) {
        self.rounds.insert(share, Round::new(share, stamp));
    }

    /// Takes a batch, all of whose causes it has taken.
    pub fn push(&mut self, batch: Box<LogBatch>) {
        let has_shares = || batch.parts.iter().any(|part| matches!(part, LogPart::Begin(..) | LogPart::End(_)));
        if self.batches.is_empty() && self.rounds.is_empty() && !has_shares() {
            self.released += 1;
            return self.output.pass(batch);
        }
        let waiting = self.sort_in(&batch);
        self.bytes += batch.bytes.len();
        self.batches.push_back(Held { batch, waiting, came_at: self.now });
        if self.bytes > limits::SEQUENCER_BYTES { self.give_up() } else { self.release() }
    }

    /// Returns what is next in the one order. A batch whose parts have left in others follows these, empty, under its number.
    pub fn pop(&mut self) -> Option<Box<LogBatch>> {
        self.output.pop()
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

    /// Files the parts of the next batch under their places. Returns how many there are.
    fn sort_in(&mut self, batch: &LogBatch) -> usize {
        let (core, number) = (batch.core.index(), self.taken());
        self.begun.resize_with(self.begun.len().max(core + 1), Vec::new);
        let (mut place, mut start, mut count) = (Place::behind(0), 0, 0);
        // Consecutive parts usually share a stamp and their rounds, so look those up once per run.
        let (mut run, mut noted) = (None::<(u64, &mut Vec<Part>)>, None);
        for (index, part) in batch.parts.iter().copied().enumerate() {
            match part {
                LogPart::At(next) => place = next,
                LogPart::Begin(share, stamp) => {
                    self.rounds.entry(share).or_insert_with(|| Round::new(share, stamp)).note_stamp(stamp);
                    self.begun[core].push(share);
                    noted = None;
                }
                LogPart::End(share) => {
                    run = None;
                    self.end_share(core, share);
                }
                LogPart::Commands { .. } | LogPart::Cut(_) => {
                    let class = (place.stamp, place == Place::behind(place.stamp));
                    if noted.replace(class) != Some(class) {
                        for share in &self.begun[core] {
                            self.rounds.get_mut(share).into_iter().for_each(|round| round.note_place(place));
                        }
                    }
                    let parts = match run {
                        Some((stamp, parts)) if stamp == place.stamp => parts,
                        _ => self
                            .parts
                            .entry(place.stamp)
                            .or_insert_with(|| Vec::with_capacity((batch.parts.len() - index).min(64))),
                    };
                    parts.push(Part { order: place.order, batch: number, start, part });
                    run = Some((place.stamp, parts));
                    count += 1;
                    if let LogPart::Commands { end, .. } = part {
                        start = end;
                    }
                }
            }
        }
        count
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
        while let Some(Held { mut batch, .. }) = self.batches.pop_front_if(|held| held.waiting == 0) {
            self.released += 1;
            self.bytes -= std::mem::take(&mut batch.bytes).len();
            batch.parts.clear();
            self.output.pass(batch);
        }
    }

    /// Lets the parts before this stamp leave, each for itself or all as one transaction.
    fn release_before(&mut self, stamp: u64, as_one: bool) {
        while let Some(first) = self.parts.first_entry().filter(|first| *first.key() < stamp) {
            let mut parts = first.remove();
            parts.sort_by_key(|part| part.order);
            self.output.reserve(parts.iter().map(Part::size).sum());
            for Part { batch, start, part, .. } in parts {
                let held = &mut self.batches[(batch - self.released) as usize];
                held.waiting -= 1;
                self.output.copy(&held.batch, start, part, as_one);
            }
        }
        self.output.end_transaction();
    }
}

#[cfg(test)]
mod tests;
