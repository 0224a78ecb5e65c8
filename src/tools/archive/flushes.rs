//! Records the flushes of an AOF, and decides which of them to undo.

use crate::slot::set::SlotSet;
use crate::tools::Result;
use crate::tools::progress::time;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::rc::Rc;

/// A flush may be a repetition if the one before it removed this many times as much.
const REPETITION_RATIO: u64 = 8;
/// Flushes of different shards count as unrelated if they are further apart than this, in seconds.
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
    /// The number of writes that it discarded, by database.
    writes: BTreeMap<u32, u64>,
}

impl fmt::Display for Flush {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.db.map_or("FLUSHALL".into(), |db| format!("FLUSHDB in database {db}"));
        write!(out, "{name}{}", self.time.map(|seconds| format!(" of {}", time(seconds))).unwrap_or_default())
    }
}

#[derive(Default)]
pub struct Flushes {
    /// If set, only the flushes that affect this database count.
    only: Option<u32>,
    /// The most recent flushes, newest first.
    list: VecDeque<Flush>,
    /// The number of flushes that were not listed, because they only repeated the one before.
    repetitions: usize,
    /// The number of writes to each database since its last flush.
    writes: BTreeMap<u32, u64>,
    /// The position of each database's last SWAPDB.
    swaps: BTreeMap<u32, (usize, u64)>,
}

impl Flushes {
    pub fn new(only: Option<u32>) -> Flushes {
        Flushes { only, ..Flushes::default() }
    }

    pub fn on_write(&mut self, db: u32, keys: usize) {
        *self.writes.entry(db).or_default() += keys as u64;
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
        let writes = BTreeMap::from_iter(flushed.filter(|(db, _)| is_selected(*db)));
        if writes.is_empty() && self.list.front().is_some_and(|last| last.db == db || self.writes.is_empty()) {
            self.repetitions += 1;
        } else if db.is_none_or(is_selected) {
            self.list.push_front(Flush { cut, db, time, writes });
            self.list.truncate(u16::MAX.into());
        }
    }

    pub fn count(&self) -> usize {
        self.list.len()
    }

    /// Returns flush `number` from the end. 1 is the last one.
    pub fn get(&self, number: usize) -> Result<&Flush> {
        match self.list.get(number - 1) {
            Some(flush) => Ok(flush),
            // A number that includes the repetitions is unambiguous if there is only one flush.
            None if self.count() == 1 && number <= 1 + self.repetitions => Ok(&self.list[0]),
            None => Err(format!("use --before-flush={} or less, or list one number per AOF", self.count())),
        }
    }

    /// Returns the cuts that undo the last `number` flushes. Each database gets its state before the first that emptied it.
    pub fn cuts(&self, number: usize) -> Vec<Cut> {
        let mut seen = BTreeSet::new();
        let cut = |flush: &Flush| {
            let databases = BTreeSet::from_iter(flush.writes.keys().copied().filter(|db| seen.insert(*db)));
            (!databases.is_empty()).then(|| Cut { databases: Some(databases), ..flush.cut.clone() })
        };
        self.list.iter().take(number).rev().filter_map(cut).collect()
    }

    /// Returns a database of `cut` that SWAPDB has replaced since.
    pub fn swapped_after(&self, cut: &Cut) -> Option<u32> {
        cut.databases.iter().flatten().copied().find(|db| self.swaps.get(db).is_some_and(|at| *at >= cut.position))
    }

    /// Returns the number of writes that each of the latest flushes of the same data discarded, newest first.
    fn series(&self) -> impl Iterator<Item = u64> {
        let is_related =
            |flush: &&Flush| flush.db == self.list[0].db || flush.writes.keys().eq(self.list[0].writes.keys());
        self.list.iter().take_while(is_related).map(|flush| flush.writes.values().sum()).take_while(|sum| *sum > 0)
    }
}

/// Returns, for each shard, how many flushes probably belong to the last incident. That is more than one if the last flushes
/// removed little, or if the shard was flushed more often than the others.
pub fn likely_numbers(shards: &[&Flushes]) -> Vec<usize> {
    let fewest = shards.iter().map(|shard| shard.series().count()).filter(|count| *count > 0).min().unwrap_or(1);
    let number = |shard: &&Flushes| {
        let (mut number, mut later) = (1 + shard.series().count().saturating_sub(fewest), 0);
        for (writes, index) in shard.series().zip(1..) {
            if writes > REPETITION_RATIO * later {
                number = number.max(index);
            }
            later += writes;
        }
        number
    };
    shards.iter().map(number).collect()
}

/// Returns two of the shards' chosen flushes that seem to belong to different incidents.
pub fn mismatch<'a>(chosen: &[&'a Flush]) -> Option<(&'a Flush, &'a Flush)> {
    let newest = *chosen.iter().max_by_key(|flush| flush.time)?;
    let differs = |flush: &&Flush| {
        flush.db.zip(newest.db).is_some_and(|(one, other)| one != other)
            || flush.time.zip(newest.time).is_some_and(|(old, new)| new - old > MAX_SPREAD)
    };
    chosen.iter().copied().filter(|flush| !flush.writes.is_empty()).find(differs).map(|other| (other, newest))
}
