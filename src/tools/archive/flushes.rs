//! Records the flushes of an AOF, and decides which of them to undo.
//!
//! Flushes are numbered from the end of their AOF, starting at 1. Every FLUSHALL and FLUSHDB counts.

use super::distinct::Distinct;
use crate::slot::set::SlotSet;
use crate::tools::Result;
use crate::tools::progress::time;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::rc::Rc;

/// A flush may be a repetition if the one before it removed this many times as much.
const REPETITION_RATIO: u64 = 8;
/// Flushes count as unrelated if they are further apart than this, in seconds.
const MAX_SPREAD: u64 = 600;

/// A point of an AOF whose state is restored.
#[derive(Clone)]
pub struct Cut {
    /// An index into the AOF's files, and a byte offset in that file.
    pub position: (usize, u64),
    /// The slots whose keys belong to an unfinished import at that point.
    pub importing: Rc<SlotSet>,
    /// The databases to restore, or `None` for all.
    pub databases: Option<BTreeSet<u32>>,
}

pub struct Flush {
    cut: Cut,
    /// The database of a FLUSHDB.
    db: Option<u32>,
    time: Option<u64>,
    /// For each selected database that it emptied, the number of keys written since the flush before.
    keys: BTreeMap<u32, u64>,
}

impl Flush {
    fn size(&self) -> u64 {
        self.keys.values().sum()
    }

    fn shares_database(&self, other: &Flush) -> bool {
        self.db.zip(other.db).is_none_or(|(one, other)| one == other)
    }

    fn is_related(&self, newest: &Flush) -> bool {
        self.shares_database(newest)
            && self.time.zip(newest.time).is_none_or(|(old, new)| new.saturating_sub(old) <= MAX_SPREAD)
    }
}

impl fmt::Display for Flush {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.db.map_or("FLUSHALL".into(), |db| format!("FLUSHDB in database {db}"));
        write!(out, "{name}{}", self.time.map(|seconds| format!(" of {}", time(seconds))).unwrap_or_default())
    }
}

#[derive(Default)]
pub struct Flushes {
    /// If set, only this database is restored.
    only: Option<u32>,
    /// The most recent flushes, newest first.
    list: VecDeque<Flush>,
    /// When the AOF was rewritten, which dropped all earlier flushes.
    rewritten: Option<u64>,
    /// The keys written to each database since its last flush.
    writes: BTreeMap<u32, Distinct>,
    /// The position of each database's last SWAPDB.
    swaps: BTreeMap<u32, (usize, u64)>,
}

impl Flushes {
    pub fn new(only: Option<u32>) -> Flushes {
        Flushes { only, ..Flushes::default() }
    }

    pub fn on_snapshot(&mut self, created: u64) {
        self.rewritten = Some(created);
    }

    pub fn on_write(&mut self, db: u32, key: &[u8]) {
        self.writes.entry(db).or_default().insert(key);
    }

    pub fn on_swap(&mut self, one: u32, other: u32, position: (usize, u64)) {
        let moved = [(other, self.writes.remove(&one)), (one, self.writes.remove(&other))];
        self.writes.extend(moved.into_iter().filter_map(|(db, writes)| Some((db, writes?))));
        self.swaps.extend([(one, position), (other, position)]);
    }

    /// Records a flush of `db`, or of all databases.
    pub fn on_flush(&mut self, db: Option<u32>, time: Option<u64>, cut: Cut) {
        let is_selected = |db: u32| self.only.is_none_or(|only| only == db);
        let flushed = self.writes.extract_if(.., |written, _| db.is_none_or(|db| db == *written));
        let keys = flushed.filter(|(db, _)| is_selected(*db)).map(|(db, keys)| (db, keys.count())).collect();
        self.list.push_front(Flush { cut, db, time, keys });
        self.list.truncate(u16::MAX.into());
    }

    pub fn count(&self) -> usize {
        self.list.len()
    }

    pub fn get(&self, number: usize) -> Result<&Flush> {
        let flush = self.list.get(number - 1);
        flush.ok_or_else(|| format!("use --before-flush={} or less, or list one number per AOF", self.count()))
    }

    /// Returns the cuts that undo the last `number` flushes. Each database gets its state before the first that applied to it.
    pub fn cuts(&self, number: usize) -> Vec<Cut> {
        let (mut cuts, mut seen) = (Vec::new(), BTreeSet::new());
        for flush in self.list.iter().take(number).rev() {
            let databases = BTreeSet::from_iter(flush.keys.keys().copied().filter(|db| !seen.contains(db)));
            if !databases.is_empty() {
                cuts.push(Cut { databases: Some(databases), ..flush.cut.clone() });
            }
            let Some(db) = flush.db else { break };
            seen.insert(db);
        }
        cuts
    }

    /// Returns a database of `cut` that SWAPDB has replaced since.
    pub fn swapped_after(&self, cut: &Cut) -> Option<u32> {
        cut.databases.iter().flatten().copied().find(|db| self.swaps.get(db).is_some_and(|at| *at >= cut.position))
    }
}

/// One flush of each shard.
pub struct Choice {
    pub numbers: Vec<usize>,
    /// An estimate of the keys that these flushes removed.
    keys: u64,
}

impl Choice {
    fn new(shards: &[&Flushes], numbers: Vec<usize>) -> Choice {
        let flushes = shards.iter().zip(&numbers).filter_map(|(shard, number)| shard.list.get(number - 1));
        Choice { keys: flushes.map(Flush::size).sum(), numbers }
    }

    /// Chooses the last flush, but skips repetitions that removed nothing from any shard.
    pub fn last(shards: &[&Flushes]) -> Choice {
        let effective = shards.iter().filter_map(|shard| {
            let index = shard.list.iter().position(|flush| flush.size() > 0)?;
            Some((index + 1, shard.only.is_none() && !shard.list[index].shares_database(&shard.list[0])))
        });
        let number = effective.min().map_or(1, |(number, is_other_db)| if is_other_db { 1 } else { number });
        Choice::new(shards, shards.iter().map(|shard| shard.count().clamp(1, number)).collect())
    }

    /// Returns earlier flushes that these may only have repeated. The AOFs cannot prove that, so the user has to decide.
    pub fn earlier(&self, shards: &[&Flushes]) -> Option<Choice> {
        let chosen = || shards.iter().zip(self.numbers.iter().copied());
        let flushes = chosen().filter_map(|(shard, number)| shard.list.get(number - 1));
        let newest = flushes.filter(|flush| flush.size() > 0).max_by_key(|flush| flush.time)?;
        // Some AOF lacks the flushes before this time, so those are no sign that a shard was flushed more often.
        let rewritten = shards.iter().filter_map(|shard| shard.rewritten).max();
        let is_candidate = |flush: &Flush| {
            flush.is_related(newest)
                && (flush.time.is_none() || flush.time >= rewritten || flush.size() > REPETITION_RATIO * self.keys)
        };
        let candidates = Vec::from_iter(chosen().map(|(shard, first)| {
            let all = shard.list.iter().zip(1..).skip(first - 1);
            let related = all.filter(|(flush, number)| *number == first || is_candidate(flush));
            Vec::from_iter(related.map(|(flush, number)| (Reverse(flush.size()), number)))
        }));
        // In each round, every shard was flushed. A shard with surplus flushes has several that could be in it: take the largest.
        let rounds = candidates.iter().map(Vec::len).filter(|count| *count > 0).min()?;
        let choices = (0..rounds).map(|round| {
            let largest = candidates.iter().map(|list| list.iter().skip(round).rev().skip(rounds - round - 1).min());
            Choice::new(shards, largest.map(|flush| flush.map_or(1, |(_, number)| *number)).collect())
        });
        let likely = choices.reduce(|best, next| if next.keys > REPETITION_RATIO * best.keys { next } else { best });
        likely.filter(|likely| likely.numbers != self.numbers)
    }
}

impl fmt::Display for Choice {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let numbers = Vec::from_iter(self.numbers.iter().map(usize::to_string)).join(",");
        write!(out, "--before-flush={numbers} (about {} keys)", self.keys)
    }
}

/// Returns two of the shards' chosen flushes that seem to belong to different incidents.
pub fn mismatch<'a>(chosen: &[&'a Flush]) -> Option<(&'a Flush, &'a Flush)> {
    let newest = *chosen.iter().max_by_key(|flush| flush.time)?;
    chosen.iter().copied().find(|flush| flush.size() > 0 && !flush.is_related(newest)).map(|other| (other, newest))
}
