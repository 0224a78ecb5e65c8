//! Merges the delays that the cores observe into stalls, and keeps them for a day.
//!
//! One event is usually seen several times: a slow command is also a long turn, a lock on other cores and a wait of many clients.
//! A cause *explains* a delay if it [can](Cause::can_explain), and covers at least half of it.

use super::cause::Cause;
use super::{KEPT_SECONDS, SECOND};
use crate::holds::board::Source;
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

/// A stall can be explained for this long after its end, and is then archived.
const SETTLING_NS: u64 = 3 * SECOND;
const MAX_RECENT: usize = 256;
/// The archive has at most `PER_PERIOD` entries for each period, so that a storm cannot displace earlier stalls.
const PERIOD_SECONDS: u64 = 10;
const PER_PERIOD: usize = 4;

/// A delay, or the longest of several within a few seconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stall {
    /// When it happened.
    pub span: Range<u64>,
    /// Its root cause.
    pub cause: Cause,
    /// The number of delays that this entry stands for.
    pub count: u32,
    /// The ID of the command that was running.
    pub(super) command: Option<u16>,
    /// The cores that were affected, as far as known.
    pub(super) cores: u128,
    has_locked: bool,
}

impl Stall {
    pub(super) fn new(cause: Cause, end: u64, length: u64) -> Stall {
        Stall { span: end.saturating_sub(length)..end, cause, count: 1, command: None, cores: 0, has_locked: false }
    }

    /// Returns its duration in nanoseconds.
    pub fn length(&self) -> u64 {
        self.span.end - self.span.start
    }

    /// Describes its command, cores and repetitions. The text has nothing that a client has sent.
    pub fn detail(&self) -> String {
        let is_relevant = self.cause.name() == Cause::Command.name() || self.cause.source() == Some(Source::ShardLock);
        let spec =
            self.command.filter(|_| is_relevant).and_then(|id| coreslot_command::spec::all().get(usize::from(id)));
        let cores = match self.cores.count_ones() {
            0 => None,
            1 => Some(format!("core {}", self.cores.trailing_zeros())),
            count => Some(format!("{count} cores")),
        };
        let parts = [
            spec.map(|spec| spec.full_name().replace('|', " ").to_uppercase()),
            cores,
            (self.has_locked && self.cause == Cause::Command).then(|| "with shard_lock".into()),
            (self.count > 1).then(|| format!("longest of {}", self.count)),
        ];
        Vec::from_iter(parts.into_iter().flatten()).join(", ")
    }

    fn overlap(&self, span: &Range<u64>) -> u64 {
        self.span.end.min(span.end).saturating_sub(self.span.start.max(span.start))
    }

    fn explains(&self, other: &Stall) -> bool {
        self.cause.can_explain(other.cause)
            && other.overlap(&self.span) >= other.length() / 2
            && (self.cause != other.cause || self.length() >= other.length())
    }

    fn absorb(&mut self, other: &Stall) {
        self.cores |= other.cores;
        self.command = self.command.or(other.command);
        self.has_locked |= other.has_locked || other.cause.source() == Some(Source::ShardLock);
    }
}

#[derive(Default)]
pub(super) struct Stalls {
    recent: Vec<Stall>,
    evidence: VecDeque<(Cause, Range<u64>)>,
    archive: VecDeque<Stall>,
    /// The current period, and the number of entries that were archived in it.
    period: (u64, usize),
    /// The number and the nanoseconds of all stalls that were ever archived, by the name of their cause.
    totals: BTreeMap<&'static str, [u64; 2]>,
}

impl Stalls {
    const MAX_ARCHIVED: usize = (KEPT_SECONDS / PERIOD_SECONDS) as usize * PER_PERIOD;
    pub const MAX_BYTES: usize = (Stalls::MAX_ARCHIVED + 4 * MAX_RECENT) * size_of::<Stall>();

    pub fn add(&mut self, mut stall: Stall) {
        for cause in [Cause::Fsync, Cause::Paused, Cause::Throttling] {
            let spans = self.evidence.iter().filter(|(own, _)| *own == cause);
            if cause.can_explain(stall.cause)
                && spans.map(|(_, span)| stall.overlap(span)).sum::<u64>() > stall.length() / 2
            {
                stall.cause = cause;
            }
        }
        if let Some(root) = self.recent.iter_mut().rev().find(|known| known.explains(&stall)) {
            return root.absorb(&stall);
        }
        let root = stall.clone();
        self.recent.extract_if(.., |known| root.explains(known)).for_each(|symptom| stall.absorb(&symptom));
        self.recent.push(stall);
        if self.recent.len() > MAX_RECENT {
            let oldest = self.recent.remove(0);
            self.archive(oldest);
        }
    }

    pub fn add_evidence(&mut self, cause: Cause, span: Range<u64>) {
        let affected = Vec::from_iter(self.recent.extract_if(.., |stall| stall.overlap(&span) > 0));
        self.evidence.truncate(MAX_RECENT - 1);
        self.evidence.push_front((cause, span));
        affected.into_iter().for_each(|stall| self.add(stall));
    }

    /// Archives the stalls that have settled, and drops those of more than a day ago.
    pub fn age(&mut self, now_ns: u64) {
        while self.archive.pop_front_if(|old| old.span.end + KEPT_SECONDS * SECOND < now_ns).is_some() {}
        let period = now_ns / SECOND / PERIOD_SECONDS;
        if period != self.period.0 {
            self.period = (period, 0);
        }
        let settled = Vec::from_iter(self.recent.extract_if(.., |stall| stall.span.end + SETTLING_NS < now_ns));
        settled.into_iter().for_each(|stall| self.archive(stall));
    }

    /// Adds an entry. If the period has too many, merges a short one into a longer one, preferably of its kind.
    fn archive(&mut self, stall: Stall) {
        let [count, ns] = self.totals.entry(stall.cause.name()).or_default();
        *count += u64::from(stall.count);
        *ns += stall.length();
        let mut entries =
            Vec::from_iter(self.archive.drain(self.archive.len().saturating_sub(self.period.1)..).chain([stall]));
        if entries.len() > PER_PERIOD {
            entries.sort_by_key(Stall::length);
            let kind =
                |at: usize| (entries[at].cause, entries[at].command.filter(|_| entries[at].cause >= Cause::Command));
            let mut pairs = (0..PER_PERIOD).flat_map(|short| (short + 1..=PER_PERIOD).map(move |long| (short, long)));
            let (short, long) = pairs
                .find(|(short, long)| kind(*short) == kind(*long) && entries[*short].length() < 4 * entries[0].length())
                .unwrap_or((0, 1));
            entries[long].count += entries[short].count;
            entries.remove(short);
        }
        self.period.1 = entries.len();
        self.archive.drain(..(self.archive.len() + entries.len()).saturating_sub(Stalls::MAX_ARCHIVED));
        if self.archive.len() + entries.len() > self.archive.capacity() {
            self.archive.reserve_exact(MAX_RECENT);
        }
        self.archive.extend(entries);
    }

    pub fn totals(&self) -> BTreeMap<&'static str, [u64; 2]> {
        let mut totals = self.totals.clone();
        Cause::all().for_each(|cause| _ = totals.entry(cause.name()).or_default());
        totals
    }

    pub fn read(&self, span: &Range<u64>, limit: usize) -> (u64, Vec<Stall>) {
        let mut found = Vec::from_iter(self.archive.iter().chain(&self.recent).filter(|stall| stall.overlap(span) > 0));
        let total = found.iter().map(|stall| u64::from(stall.count)).sum();
        if found.len() > limit {
            found.select_nth_unstable_by_key(limit / 2, |stall| Reverse(stall.span.start));
            found[limit / 2..].select_nth_unstable_by_key(limit - limit / 2, |stall| Reverse(stall.length()));
            found.truncate(limit);
        }
        found.sort_by_key(|stall| Reverse(stall.span.start));
        (total, found.into_iter().cloned().collect())
    }
}
