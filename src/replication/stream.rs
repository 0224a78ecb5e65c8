//! The replication stream: its length is the replication offset, and its tail is retained as the backlog.
//!
//! The stream shares large buffers with the AOF and the replicas' writers instead of copying them. Small buffers are copied into
//! blocks, because tracking each one separately would take more memory than its contents.
//!
//! Offsets count from 0, so `end` is also the offset of the next byte. PSYNC counts from 1.

use bytes::Bytes;
use coreslot_base::simulation::Threshold;
use std::collections::VecDeque;

/// If the backlog needs less than a quarter of a buffer larger than this, it copies the needed part and drops the buffer.
pub(super) const LARGE_BUFFER: usize = 8 << 20;

/// The maximum number of buffers in one vectored write (`IOV_MAX`).
pub const MAX_CHUNKS: usize = 1024;

/// The replication offset and the backlog.
#[derive(Default)]
pub struct Stream {
    /// Buffers, each with the offset of its first byte. The first may begin before `start`.
    chunks: VecDeque<(u64, Bytes)>,
    /// The newest bytes of the stream, which follow `chunks`. Small appends accumulate here.
    block: Vec<u8>,
    start: u64,
    end: u64,
    /// Whether the backlog is enabled.
    active: bool,
}

impl Stream {
    /// Returns the replication offset.
    pub fn end(&self) -> u64 {
        self.end
    }

    /// Returns the offset of the first byte that is kept.
    pub fn start(&self) -> u64 {
        self.start
    }

    /// Returns the number of bytes that are kept.
    pub fn kept(&self) -> u64 {
        self.end - self.start
    }

    /// Returns whether there is a backlog.
    pub fn is_active(&self) -> bool {
        self.active
    }

    /// Enables the backlog for subsequent appends.
    pub fn activate(&mut self) {
        self.active = true;
    }

    /// Frees and disables the backlog.
    pub fn deactivate(&mut self) {
        *self = Stream { end: self.end, start: self.end, ..Stream::default() };
    }

    /// Continues at offset `end`, with an empty backlog.
    pub fn restart(&mut self, end: u64) {
        *self = Stream { start: end, end, active: self.active, ..Stream::default() };
    }

    /// Appends a copy of `bytes`.
    pub fn append(&mut self, bytes: &[u8]) {
        if !self.active {
            return self.restart(self.end + bytes.len() as u64);
        }
        if self.block.len() + bytes.len() > Threshold::BacklogBlock.get() {
            self.seal_block();
        }
        self.block.extend_from_slice(bytes);
        self.end += bytes.len() as u64;
    }

    /// Appends `bytes`, without copying them unless they are small.
    pub fn share(&mut self, bytes: &Bytes) {
        if !self.active || bytes.len() < Threshold::SharedFrom.get() {
            return self.append(bytes);
        }
        self.seal_block();
        self.chunks.push_back((self.end, bytes.clone()));
        self.end += bytes.len() as u64;
    }

    fn seal_block(&mut self) {
        if !self.block.is_empty() {
            self.chunks.push_back((self.block_start(), Bytes::copy_from_slice(&self.block)));
            self.block.clear();
        }
    }

    fn block_start(&self) -> u64 {
        self.end - self.block.len() as u64
    }

    /// Frees the oldest data. Keeps the last `size` bytes, and everything from offset `needed` on.
    pub fn trim(&mut self, size: u64, needed: u64) {
        self.start = self.end.saturating_sub(size).min(needed).max(self.start);
        while let Some((offset, chunk)) = self.chunks.front_mut() {
            let remainder = (*offset + chunk.len() as u64).saturating_sub(self.start) as usize;
            if remainder > 0 {
                if chunk.len() > LARGE_BUFFER && remainder < chunk.len() / 4 {
                    (*offset, *chunk) = (self.start, Bytes::copy_from_slice(&chunk[chunk.len() - remainder..]));
                }
                return;
            }
            self.chunks.pop_front();
        }
    }

    /// Panics unless the chunks and the block cover the bytes from `start` to `end`.
    pub(super) fn check_invariants(&self) {
        let first = self.chunks.front().map_or(self.block_start(), |(offset, _)| *offset);
        let last = self.chunks.back().map_or(first, |(offset, chunk)| offset + chunk.len() as u64);
        assert!(first <= self.start && last == self.block_start(), "the backlog does not match its offsets");
        assert!(self.active || first == self.end, "an inactive stream keeps bytes");
    }

    /// Returns whether the stream can be read from `offset`.
    pub fn has(&self, offset: u64) -> bool {
        self.active && (self.start..=self.end).contains(&offset)
    }

    /// Appends up to `max_bytes` bytes to `out`, starting at `offset`. Returns the byte count.
    pub fn read(&self, offset: u64, max_bytes: usize, out: &mut VecDeque<Bytes>) -> usize {
        debug_assert!(self.has(offset));
        let (mut at, end) = (offset, self.end.min(offset.saturating_add(max_bytes as u64)));
        let first = self.chunks.partition_point(|(start, chunk)| start + chunk.len() as u64 <= offset);
        for (start, chunk) in self.chunks.range(first..).take(MAX_CHUNKS).take_while(|(start, _)| *start < end) {
            let to = chunk.len().min((end - start) as usize);
            out.push_back(chunk.slice((at - start) as usize..to));
            at = start + to as u64;
        }
        if (self.block_start()..end).contains(&at) {
            let start = self.block_start();
            out.push_back(Bytes::copy_from_slice(&self.block[(at - start) as usize..(end - start) as usize]));
            at = end;
        }
        (at - offset) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(stream: &Stream, offset: u64, max_bytes: usize) -> Vec<u8> {
        let mut out = VecDeque::new();
        let count = stream.read(offset, max_bytes, &mut out);
        let bytes: Vec<u8> = out.into_iter().flatten().collect();
        assert_eq!(bytes.len(), count);
        bytes
    }

    #[test]
    fn the_backlog_can_be_read_from_any_offset() {
        let mut stream = Stream::default();
        stream.append(b"before");
        assert!(!stream.has(6) && stream.end() == 6);
        stream.activate();
        let bytes: Bytes = (0..300_000_u32).map(|number| (number % 251) as u8).collect();
        let (mut rest, mut sizes) = (bytes.clone(), [777, 5000, 1, 900].into_iter().cycle());
        while !rest.is_empty() {
            stream.share(&rest.split_to(sizes.next().unwrap().min(rest.len())));
        }
        stream.append(b"end");
        assert_eq!(read(&stream, 6, 300_000), bytes);
        for at in (0..299_000).step_by(613) {
            assert_eq!(read(&stream, 6 + at as u64, 1000), bytes[at..at + 1000]);
        }
        stream.trim(100_000, u64::MAX);
        assert!(!stream.has(200_008) && stream.has(200_009));
        stream.trim(0, 250_006);
        stream.check_invariants();
        assert_eq!(read(&stream, 250_006, usize::MAX), [&bytes[250_000..], b"end"].concat());
        stream.restart(7);
        assert!(stream.has(7) && read(&stream, 7, 1).is_empty());
        stream.deactivate();
        assert!(!stream.has(7) && stream.end() == 7);
    }

    #[test]
    fn large_value_is_shared_until_mostly_trimmed() {
        let (mut stream, value) = (Stream::default(), Bytes::from(vec![b'x'; 20 << 20]));
        stream.activate();
        stream.share(&value);
        assert!(!value.is_unique());
        stream.trim(4 << 20, u64::MAX);
        assert!(value.is_unique());
        assert_eq!(read(&stream, 16 << 20, usize::MAX), value[..4 << 20]);
    }
}
