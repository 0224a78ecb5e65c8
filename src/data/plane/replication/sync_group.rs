//! Group commit: how many clients one sync should serve.
//!
//! A sync costs as much as some hundred writes. Taken as they come, the first few clients that are back would have one to themselves,
//! and the others wait behind it. So a busy core waits for those who have lately had to wait for one.

use crate::base::ids::ClientSlot;

/// This period and the one before are lately.
const PERIOD_NS: u64 = 8_000_000;

/// The most clients that are waited for. With more, one group is executed while the other is synced.
const LARGEST: usize = 64;

/// Counts the clients whose replies have lately waited for a disk or for replicas.
#[derive(Default)]
pub struct SyncGroup {
    period: u64,
    /// In that period, and the one before.
    counts: [usize; 2],
    /// The period in which each was last counted.
    seen: Vec<u64>,
    is_for_disk: bool,
}

impl SyncGroup {
    /// Notes that a client's reply waits.
    pub fn join(&mut self, at: ClientSlot, is_for_disk: bool, now_ns: u64) {
        let (period, place) = (period_of(now_ns), at.0 as usize);
        if period != self.period {
            self.counts = [0, if period == self.period + 1 { self.counts[0] } else { 0 }];
        }
        self.seen.resize(self.seen.len().max(place + 1), 0);
        self.counts[0] += usize::from(std::mem::replace(&mut self.seen[place], period) != period);
        (self.period, self.is_for_disk) = (period, is_for_disk);
    }

    /// Returns whether anybody has joined lately.
    #[inline]
    pub fn is_active(&self, now_ns: u64) -> bool {
        period_of(now_ns) <= self.period + 1
    }

    /// Returns how many clients are worth waiting for, beside those that are `waiting` themselves. For replicas it is a third of
    /// all: clients, this core and replicas each work on one.
    pub fn expected(&self, waiting: usize) -> usize {
        let all = self.counts[0].max(self.counts[1]);
        all.saturating_sub(waiting).min(if self.is_for_disk { all } else { all / 3 }).min(LARGEST)
    }

    /// Returns how many more should join before a disk is asked.
    pub fn missing(&self, waiting: usize) -> usize {
        if self.is_for_disk { self.expected(0).saturating_sub(waiting) } else { 0 }
    }
}

/// The first is far enough from that of a new group.
#[inline]
fn period_of(now_ns: u64) -> u64 {
    now_ns / PERIOD_NS + 2
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(clients: u32, is_for_disk: bool) -> SyncGroup {
        let mut group = SyncGroup::default();
        assert!(!group.is_active(0));
        (0..3 * clients).for_each(|turn| group.join(ClientSlot(turn % clients), is_for_disk, 0));
        group
    }

    #[test]
    fn each_client_counts_once_and_none_is_expected_that_waits() {
        assert_eq!([0, 40, 50].map(|waiting| group(50, true).expected(waiting)), [50, 10, 0]);
        assert_eq!([0, 40].map(|waiting| group(50, false).expected(waiting)), [16, 10]);
        assert_eq!([group(50, true), group(50, false), group(500, true)].map(|group| group.missing(40)), [10, 0, 24]);
    }

    #[test]
    fn who_has_not_written_for_a_while_is_forgotten() {
        let mut group = group(50, true);
        assert!(group.is_active(PERIOD_NS) && !group.is_active(2 * PERIOD_NS));
        group.join(ClientSlot(0), true, 2 * PERIOD_NS);
        assert_eq!(group.expected(0), 1);
    }
}
