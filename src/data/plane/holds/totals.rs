//! Counts the holds that have ended, however short they were.

use super::board::{CAUSES, COUNT, Source};
use super::lockers::Lockers;

/// How often one kind of hold has occurred, and for how long.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Total {
    pub count: u64,
    pub total_ns: u64,
    pub longest_ns: u64,
}

/// A total for each of the [`CAUSES`].
#[derive(Clone, Debug, Default)]
pub struct HoldTotals {
    totals: [Total; COUNT],
    /// The causes of the store locks.
    pub(crate) lockers: Lockers,
}

impl HoldTotals {
    /// Records a hold, and returns its name. Ignores those that delay nothing.
    #[inline]
    pub(crate) fn record(&mut self, source: Source, nanoseconds: u64) -> Option<&'static str> {
        let (total, cause) = self.totals.iter_mut().zip(&CAUSES).find(|(_, cause)| cause.source == source)?;
        *total = Total {
            count: total.count + 1,
            total_ns: total.total_ns + nanoseconds,
            longest_ns: total.longest_ns.max(nanoseconds),
        };
        Some(cause.name)
    }

    pub(crate) fn of(&self, source: Source) -> Total {
        CAUSES.iter().position(|cause| cause.source == source).map_or_else(Total::default, |index| self.totals[index])
    }

    /// Adds another core's totals. A hold that all cores have together counts once.
    pub(crate) fn merge(&mut self, other: &HoldTotals) {
        self.lockers.merge(&other.lockers);
        for ((own, other), cause) in self.totals.iter_mut().zip(other.totals).zip(&CAUSES) {
            let combine = if cause.is_node_wide() { u64::max } else { u64::saturating_add };
            *own = Total {
                count: combine(own.count, other.count),
                total_ns: combine(own.total_ns, other.total_ns),
                longest_ns: own.longest_ns.max(other.longest_ns),
            };
        }
    }

    /// Returns each name with its count, total microseconds and longest microseconds.
    pub(crate) fn rows(&self) -> impl ExactSizeIterator<Item = (&'static str, [u64; 3])> {
        CAUSES
            .iter()
            .zip(self.totals)
            .map(|(cause, it)| (cause.name, [it.count, it.total_ns / 1000, it.longest_ns / 1000]))
    }
}
