//! Sizes the group of clients that share one fsync.
//!
//! An fsync costs as much as hundreds of writes. Without batching, the first few clients would get an fsync of their own and
//! delay the rest. A busy core therefore delays the fsync to let the clients that recently needed one send their next writes.

use coreslot_base::ids::ClientSlot;

/// The length of the periods in which clients are counted. A client is considered recent during the period in which it joined the
/// group, and during the next period.
const PERIOD_NS: u64 = 8_000_000;

/// The maximum group size. With more clients, one group executes commands while another waits for its fsync.
const MAX_GROUP_SIZE: usize = 64;

/// Counts clients that recently waited for the disk or replicas.
#[derive(Default)]
pub struct SyncGroup {
    period: u64,
    /// The client counts of the current and previous periods.
    counts: [usize; 2],
    /// The period in which each client was last counted, by client index.
    seen: Vec<u64>,
    is_for_disk: bool,
}

impl SyncGroup {
    /// Records that a client's reply awaits confirmation.
    pub fn join(&mut self, at: ClientSlot, is_for_disk: bool, now_ns: u64) {
        let (period, index) = (period_of(now_ns), at.0 as usize);
        if period != self.period {
            self.counts = [0, if period == self.period + 1 { self.counts[0] } else { 0 }];
        }
        self.seen.resize(self.seen.len().max(index + 1), 0);
        self.counts[0] += usize::from(std::mem::replace(&mut self.seen[index], period) != period);
        (self.period, self.is_for_disk) = (period, is_for_disk);
    }

    /// Returns whether any client joined recently.
    #[inline]
    pub fn is_active(&self, now_ns: u64) -> bool {
        period_of(now_ns) <= self.period + 1
    }

    /// Returns how many more clients to wait for, besides those already `waiting`. If replies wait only for replicas and not for
    /// an fsync, the result is at most a third of the recent clients. The clients then form three groups that overlap in time:
    /// while one group sends commands, this core executes the second group's commands, and the replicas acknowledge the third
    /// group's writes.
    pub fn expected(&self, waiting: usize) -> usize {
        let all = self.counts[0].max(self.counts[1]);
        all.saturating_sub(waiting).min(if self.is_for_disk { all } else { all / 3 }).min(MAX_GROUP_SIZE)
    }

    /// Returns how many more clients should join before an fsync.
    pub fn missing(&self, waiting: usize) -> usize {
        if self.is_for_disk { self.expected(0).saturating_sub(waiting) } else { 0 }
    }
}

/// Returns the period number. Numbering starts at 2, so that the period of a new `SyncGroup`, which is 0, is never the current or
/// the previous period.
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
    fn counts_clients_once_and_excludes_waiting_ones() {
        assert_eq!([0, 40, 50].map(|waiting| group(50, true).expected(waiting)), [50, 10, 0]);
        assert_eq!([0, 40].map(|waiting| group(50, false).expected(waiting)), [16, 10]);
        assert_eq!([group(50, true), group(50, false), group(500, true)].map(|group| group.missing(40)), [10, 0, 24]);
    }

    #[test]
    fn inactive_clients_leave_the_group() {
        let mut group = group(50, true);
        assert!(group.is_active(PERIOD_NS) && !group.is_active(2 * PERIOD_NS));
        group.join(ClientSlot(0), true, 2 * PERIOD_NS);
        assert_eq!(group.expected(0), 1);
    }
}
