//! Orders the snapshot chunks of the data cores.
//!
//! A large value can span several chunks, which must stay contiguous in the output. Chunks from other cores wait here until the
//! value is complete. The queue is bounded, because only a few chunks are requested from each core at a time.
//! `rdb-key-save-delay` is also implemented here, by delaying chunks, so that no data core has to sleep.

use crate::snapshot_file::microseconds;
use coreslot_base::ids::CoreId;
use coreslot_plane::message::replication::SnapshotPart;
use std::collections::VecDeque;

/// How much earlier than its due time a delayed chunk may be released: one tick.
const SLACK_MS: u64 = 100;

#[derive(Default)]
pub struct ChunkQueue {
    chunks: VecDeque<(u64, SnapshotPart)>,
    /// The time until which `rdb-key-save-delay` holds the last queued chunk, in monotonic microseconds.
    due: u64,
    /// The snapshot number and core of the last released chunk, if that chunk ended in the middle of a value. Other cores'
    /// chunks must then wait.
    open_record: Option<(u64, CoreId)>,
}

impl ChunkQueue {
    /// Returns the next chunk that may be written. Discards any chunk whose snapshot number is not in `running`.
    pub fn next(&mut self, running: &[Option<u64>], key_delay: i64, now: u64) -> Option<SnapshotPart> {
        self.chunks.retain(|(_, chunk)| running.contains(&Some(chunk.number)));
        if key_delay == 0 {
            self.due = 0;
        }
        let (is_undelayed, until) = (self.due == 0, now + SLACK_MS);
        let is_eligible = |chunk: &SnapshotPart| {
            self.open_record.is_none_or(|(number, core)| number != chunk.number || core == chunk.core)
        };
        let found = self.chunks.iter().position(|(_, chunk)| is_eligible(chunk));
        let (_, chunk) =
            found.filter(|at| is_undelayed || self.chunks[*at].0 <= until).and_then(|at| self.chunks.remove(at))?;
        self.open_record = chunk.step.is_open.then_some((chunk.number, chunk.core));
        Some(chunk)
    }

    pub fn bytes(&self) -> usize {
        self.chunks.iter().map(|(_, chunk)| chunk.bytes.len()).sum()
    }

    /// Queues a chunk. `key_delay` is the value of `rdb-key-save-delay`.
    pub fn push(&mut self, chunk: SnapshotPart, key_delay: i64, now: u64) {
        self.due = self.due.max(now * 1000) + microseconds(chunk.step.keys, key_delay);
        self.chunks.push_back((self.due / 1000, chunk));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use coreslot_storage::store::{Progress, Step};

    #[test]
    fn a_chunk_of_an_abandoned_snapshot_does_not_close_an_open_record() {
        let mut queue = ChunkQueue::default();
        for (number, core, is_open) in [(2, 0, true), (1, 1, false), (2, 1, false), (2, 0, false)] {
            let step = Step { is_open, ..Progress::More.into() };
            queue.push(SnapshotPart { number, core: CoreId(core), bytes: Vec::new(), checksum: 0, step }, 0, 0);
        }
        let released = std::iter::from_fn(|| queue.next(&[Some(2)], 0, 0));
        assert_eq!(Vec::from_iter(released.map(|chunk| (chunk.number, chunk.core.0))), [(2, 0), (2, 0), (2, 1)]);
    }
}
