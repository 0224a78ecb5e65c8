//! The output that the bus core has queued for a connection. If the peer is slow, its oldest part moves to a [spool](super::spool),
//! so that a snapshot does not wait for its receiver.
//!
//! ```text
//! offset:  ...taken by the writer | in the spool | in memory...
//! ```

use bytes::Bytes;
use coreslot_base::simulation::Threshold;
use coreslot_replication::stream::MAX_CHUNKS;
use std::collections::VecDeque;
use std::ops::Range;

/// A peer is slow if output has waited for `PATIENCE_MS` at under `SLOW_BYTES_PER_MS`, or for `MAX_PATIENCE_MS` at any rate. A short
/// transfer to a fast peer thus does not touch the disk.
const PATIENCE_MS: usize = 200;
const MAX_PATIENCE_MS: usize = 5000;
const SLOW_BYTES_PER_MS: u64 = 50_000;

#[derive(Default)]
pub(super) struct Backlog {
    spooled: Range<u64>,
    memory: VecDeque<Bytes>,
    /// Since when output has waited without interruption, and the writer's offset at that time.
    waiting: Option<(u64, u64)>,
}

impl Backlog {
    pub fn push(&mut self, bytes: Bytes) {
        self.memory.push_back(bytes);
    }

    pub fn is_empty(&self) -> bool {
        self.spooled.is_empty() && self.memory.is_empty()
    }

    /// Returns whether all output is in memory, and has at most `bytes` bytes.
    pub fn is_within(&self, bytes: usize) -> bool {
        self.spooled.is_empty() && self.memory.iter().map(Bytes::len).sum::<usize>() <= bytes
    }

    pub fn has_memory(&self) -> bool {
        !self.memory.is_empty()
    }

    pub fn spooled(&self) -> Range<u64> {
        self.spooled.clone()
    }

    /// Takes about `max_bytes`, and returns their offsets. If it adds nothing to `wire`, they must be read from the spool.
    pub fn take(&mut self, max_bytes: usize, wire: &mut VecDeque<Bytes>) -> Range<u64> {
        let (start, limit) = (self.spooled.start, self.spooled.start + max_bytes as u64);
        if self.spooled.is_empty() {
            while let Some(bytes) = self.memory.pop_front_if(|_| self.spooled.end < limit && wire.len() < MAX_CHUNKS) {
                self.spooled.end += bytes.len() as u64;
                wire.push_back(bytes);
            }
        }
        self.spooled.start = if wire.is_empty() { self.spooled.end.min(limit) } else { self.spooled.end };
        start..self.spooled.start
    }

    /// Records that the writer has run out of output.
    pub fn mark_idle(&mut self) {
        self.waiting = None;
    }

    /// Returns about `max_bytes` to append to the spool, if the peer is slow. The writer can still take them meanwhile.
    pub fn overflow(&mut self, max_bytes: usize, now_ms: u64) -> Vec<Bytes> {
        if self.memory.is_empty() {
            return Vec::new();
        }
        let (since, offset) = *self.waiting.get_or_insert((now_ms, self.spooled.start));
        let is_slow = self.spooled.start - offset < (now_ms - since) * SLOW_BYTES_PER_MS;
        let patience = Threshold::SpoolFrom.scale(if is_slow { PATIENCE_MS } else { MAX_PATIENCE_MS }) as u64;
        let mut room = if self.spooled.is_empty() && now_ms - since < patience { 0 } else { max_bytes };
        let fits = |bytes: &&Bytes| {
            let left = room.saturating_sub(bytes.len());
            std::mem::replace(&mut room, left) > 0
        };
        self.memory.iter().take_while(fits).cloned().collect()
    }

    /// Frees the memory of the output before `end`, which the spool now has.
    pub fn mark_spooled(&mut self, end: u64) {
        // If the writer has sent it all meanwhile, the disk is slower than the peer.
        self.waiting.take_if(|_| self.spooled.start >= end);
        while let Some(bytes) = self.memory.pop_front_if(|_| self.spooled.end < end) {
            self.spooled.end += bytes.len() as u64;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backlog(size: usize) -> Backlog {
        Backlog { memory: vec![Bytes::from(vec![0; size]); 5].into(), ..Backlog::default() }
    }

    #[test]
    fn output_stays_in_order_if_the_writer_overtakes_the_disk() {
        let mut backlog = backlog(10);
        let take = |backlog: &mut Backlog, max_bytes| {
            let mut wire = VecDeque::new();
            (backlog.take(max_bytes, &mut wire), wire.len())
        };
        assert_eq!([0, 199, 200].map(|now| backlog.overflow(25, now).len()), [0, 0, 3]);
        assert_eq!(take(&mut backlog, 1), (0..10, 1));
        backlog.mark_spooled(30);
        assert_eq!(
            [15; 4].map(|bytes| take(&mut backlog, bytes)),
            [(10..25, 0), (25..30, 0), (30..50, 2), (50..50, 0)]
        );
    }

    #[test]
    fn a_fast_peer_gets_more_time() {
        let mut backlog = backlog(100 << 20);
        assert!(backlog.overflow(1, 0).is_empty());
        backlog.take(300 << 20, &mut VecDeque::new());
        assert_eq!([4999, 5000].map(|now| backlog.overflow(1, now).len()), [0, 1]);
    }
}
