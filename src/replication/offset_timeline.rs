//! Maps times to replication offsets, so that WAIT does not wait for later writes by other clients.
//!
//! Each data core timestamps the batches of writes that it submits to the commit log. If a client received the reply to a write
//! by time T, the write is in a batch that was created by time T. Batches that have been evicted from the timeline are treated as
//! older than any queried time. This can make a client wait longer than necessary, but never ends its wait too early.

use coreslot_base::simulation::Threshold;
use std::collections::VecDeque;

/// Batches created within this many nanoseconds share one entry, with the earliest timestamp.
const RESOLUTION: u64 = 1_000_000;

/// A bounded history of batch creation times and stream offsets.
#[derive(Debug, Default)]
pub struct OffsetTimeline {
    /// The creation times and end offsets of recent batches, both ascending.
    known: VecDeque<(u64, u64)>,
    /// The end offset of all batches older than those in `known`.
    before: u64,
}

impl OffsetTimeline {
    /// Creates an empty timeline for a stream that is at `offset`.
    pub fn from(offset: u64) -> OffsetTimeline {
        OffsetTimeline { known: VecDeque::new(), before: offset }
    }

    /// Records a batch that was created at `created_ns` and ends at offset `end`.
    pub fn record(&mut self, created_ns: u64, end: u64) {
        // Batches of different cores can arrive out of time order. To keep the times ascending, merge entries with later times
        // into the new entry, whose end offset includes their batches.
        let mut created_ns = created_ns;
        while let Some((last, _)) = self.known.back()
            && created_ns < last + RESOLUTION
        {
            created_ns = created_ns.min(*last);
            self.known.pop_back();
        }
        self.known.push_back((created_ns, end));
        if self.known.len() > Threshold::Timeline.get() {
            self.before = self.known.pop_front().map_or(self.before, |(_, end)| end);
        }
    }

    /// Returns the end offset of the batches created up to `time`.
    pub fn offset_at(&self, time: u64) -> u64 {
        let count = self.known.partition_point(|(created_ns, _)| *created_ns <= time);
        count.checked_sub(1).map_or(self.before, |last| self.known[last].1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use coreslot_base::limits;

    const MS: u64 = 1_000_000;

    #[test]
    fn offset_excludes_later_batches() {
        let mut timeline = OffsetTimeline::from(5);
        timeline.record(10 * MS, 100);
        timeline.record(20 * MS, 200);
        assert_eq!(timeline.offset_at(9 * MS), 5);
        assert_eq!(timeline.offset_at(10 * MS), 100);
        assert_eq!(timeline.offset_at(19 * MS), 100);
        assert_eq!(timeline.offset_at(u64::MAX), 200);
    }

    #[test]
    fn delayed_batch_uses_creation_time() {
        let mut timeline = OffsetTimeline::default();
        timeline.record(10 * MS, 100);
        timeline.record(30 * MS, 200);
        timeline.record(20 * MS, 300);
        assert_eq!(timeline.offset_at(15 * MS), 100);
        assert_eq!(timeline.offset_at(20 * MS), 300, "the offset includes all preceding batches");
    }

    #[test]
    fn evicted_entries_overestimate_offset() {
        let mut timeline = OffsetTimeline::default();
        (1..=2 * limits::TIMELINE as u64).for_each(|number| timeline.record(number * 2 * MS, number));
        assert_eq!(timeline.known.len(), limits::TIMELINE);
        assert_eq!(timeline.offset_at(2 * MS), limits::TIMELINE as u64);
    }
}
