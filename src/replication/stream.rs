//! The stream of this node: its length is the replication offset, and its end is kept for replicas, those that lag and
//! those that come back (the backlog).
//!
//! Invariant: a byte's place counts from 0, so `end` is both the offset and the place of the next byte. (PSYNC counts
//! bytes from 1.)

use crate::base::simulation::Threshold;
use std::borrow::Cow;
use std::collections::VecDeque;

#[inline(always)]
fn block_size() -> usize {
    Threshold::BacklogBlock.get()
}

/// See the module's header.
#[derive(Default)]
pub struct Stream {
    blocks: VecDeque<Vec<u8>>,
    start: u64,
    end: u64,
    /// Whether anything is kept.
    active: bool,
}

impl Stream {
    /// The replication offset.
    pub fn end(&self) -> u64 {
        self.end
    }

    /// The place of the first byte that is kept.
    pub fn start(&self) -> u64 {
        self.start
    }

    /// Bytes that are kept.
    pub fn kept(&self) -> u64 {
        self.end - self.start
    }

    /// Returns whether there is a backlog.
    pub fn is_active(&self) -> bool {
        self.active
    }

    /// Keeps what is appended from now on.
    pub fn activate(&mut self) {
        if !self.active {
            self.active = true;
            self.start = self.end;
        }
    }

    /// Lets go what is kept, and keeps no more.
    pub fn deactivate(&mut self) {
        *self = Stream { end: self.end, start: self.end, ..Stream::default() };
    }

    /// Goes on at place `end`, with nothing kept.
    pub fn restart(&mut self, end: u64) {
        *self = Stream { start: end, end, active: self.active, ..Stream::default() };
    }

    /// Adds bytes.
    pub fn append(&mut self, mut bytes: &[u8]) {
        self.end += bytes.len() as u64;
        if !self.active {
            self.start = self.end;
            return;
        }
        while !bytes.is_empty() {
            if self.blocks.back().is_none_or(|block| block.len() == block_size()) {
                self.blocks.push_back(Vec::with_capacity(block_size()));
            }
            let Some(block) = self.blocks.back_mut() else { return };
            let (now, later) = bytes.split_at(bytes.len().min(block_size() - block.len()));
            block.extend_from_slice(now);
            bytes = later;
        }
    }

    /// Lets go of whole blocks, but keeps `size` bytes and all from place `needed` on.
    pub fn trim(&mut self, size: u64, needed: u64) {
        let keep_from = self.end.saturating_sub(size).min(needed);
        while let Some(block) = self.blocks.front() {
            if self.blocks.len() == 1 || self.start + block.len() as u64 > keep_from {
                return;
            }
            self.start += block.len() as u64;
            self.blocks.pop_front();
        }
    }

    /// Panics unless the blocks hold exactly the bytes from `start` to `end`.
    pub(super) fn check_invariants(&self) {
        let bytes = self.blocks.back().map_or(0, |last| (self.blocks.len() - 1) * block_size() + last.len());
        assert_eq!(bytes as u64, self.kept(), "the backlog does not match its offsets");
        assert!(self.active || bytes == 0, "an inactive stream keeps bytes");
    }

    /// Returns whether the bytes from `place` on are there.
    pub fn has(&self, place: u64) -> bool {
        self.active && (self.start..=self.end).contains(&place)
    }

    /// Like [`copy`](Self::copy), but borrows bytes that are contiguous.
    pub fn read(&self, place: u64, most: usize) -> Cow<'_, [u8]> {
        let (at, count) = ((place - self.start) as usize, most.min((self.end - place) as usize));
        let contiguous = self
            .blocks
            .get(at / block_size())
            .and_then(|block| block.get(at % block_size()..at % block_size() + count));
        contiguous.map_or_else(|| self.copy(place, most).into(), Cow::Borrowed)
    }

    /// At most `most` bytes from `place` on, which is kept.
    pub fn copy(&self, place: u64, most: usize) -> Vec<u8> {
        let at = (place - self.start) as usize;
        let mut bytes = Vec::with_capacity(most.min((self.end - place) as usize));
        // All blocks but the last are full.
        let mut from = at % block_size();
        for block in self.blocks.iter().skip(at / block_size()) {
            let to = block.len().min(from.saturating_add(most - bytes.len()));
            bytes.extend_from_slice(&block[from..to]);
            if bytes.len() == most {
                break;
            }
            from = 0;
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::limits::BACKLOG_BLOCK as BLOCK;

    #[test]
    fn what_is_kept_can_be_read_from_any_place() {
        let mut stream = Stream::default();
        stream.append(b"before");
        assert!(!stream.has(6) && stream.end() == 6);
        stream.activate();
        let bytes: Vec<u8> = (0..300_000_u32).map(|number| number as u8).collect();
        bytes.chunks(777).for_each(|part| stream.append(part));
        assert_eq!(stream.read(6, 400_000), bytes);
        assert_eq!(*stream.read(100_006, 3), bytes[100_000..100_003]);
        stream.trim(100_000, u64::MAX);
        assert!(!stream.has(6) && stream.has(200_006) && stream.kept() < 100_000 + 2 * BLOCK as u64);
        assert_eq!(stream.copy(250_006, usize::MAX), bytes[250_000..]);
        stream.trim(0, 250_006);
        assert!(stream.has(250_006));
        stream.restart(7);
        assert!(stream.has(7) && stream.copy(7, 1).is_empty());
        stream.deactivate();
        assert!(!stream.has(7) && stream.end() == 7);
    }
}
