//! Writes a large file sequentially, at little CPU cost.
//!
//! Filling the page cache costs more CPU than serializing the data, and Linux allows only one buffered write per file at a time.
//! Only the start of the file therefore goes through the page cache. The rest is copied into aligned buffers, which a background
//! thread writes with `O_DIRECT` if the file system supports it.

use crate::config::memory::{free_memory, memory_reserve, takes_memory, usable_memory};
use coreslot_base::pages::Pages;
use coreslot_base::simulation::{RarePath, Threshold};
use coreslot_cores::unpinned;
use rustix::fs::{OFlags, fcntl_setfl};
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

/// Bytes between incremental fsyncs. Source: Redis 7.0 `REDIS_AUTOSYNC_BYTES`.
const SYNC_EVERY: usize = 4 << 20;
/// Bytes between incremental fsyncs with `O_DIRECT`. The fsyncs are still needed, because some file systems accept the flag but
/// ignore it.
const SYNC_DIRECT_EVERY: usize = 64 << 20;

/// How a file is written.
#[derive(Clone, Copy)]
pub struct Policy {
    /// Whether the file is fsynced incrementally.
    pub syncs: bool,
    /// Whether the file is about to be loaded. If so, its start goes through the page cache, up to an eighth of the usable
    /// memory.
    pub is_read_soon: bool,
}

/// A file that is being written.
pub struct BulkFile {
    output: Output,
    /// The number of bytes left to write through the page cache before switching to `O_DIRECT`.
    cached: usize,
    direct: Option<Direct>,
    /// If the file takes memory, the bytes that were appended since the free memory was last checked.
    unchecked: Option<usize>,
}

impl BulkFile {
    /// Starts writing an empty file.
    pub fn new(file: Arc<File>, policy: Policy) -> BulkFile {
        let cached = if policy.is_read_soon { usable_memory() as usize / 8 } else { 0 };
        let unchecked = rustix::fs::fstatfs(&file).is_ok_and(takes_memory).then_some(0);
        let output = Output { file, syncs: policy.syncs, unsynced: 0, is_direct: false };
        BulkFile {
            output,
            cached: cached.max(1).next_multiple_of(Threshold::DirectBlock.get()),
            direct: None,
            unchecked,
        }
    }

    /// Appends bytes.
    ///
    /// # Errors
    /// If this write or an earlier one has failed.
    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.check_memory(bytes.len())?;
        let (cached, rest) = bytes.split_at(self.cached.min(bytes.len()));
        self.cached -= cached.len();
        self.output.write(cached)?;
        match &mut self.direct {
            _ if rest.is_empty() => Ok(()),
            Some(direct) => direct.append(rest),
            None => self.direct.insert(Direct::start(self.output.clone())?).append(rest),
        }
    }

    /// Fails before a file in memory gets the process killed.
    fn check_memory(&mut self, added: usize) -> io::Result<()> {
        const CHECK_EVERY: usize = 1 << 20;
        let Some(unchecked) = &mut self.unchecked else { return Ok(()) };
        *unchecked += added;
        if *unchecked >= CHECK_EVERY {
            *unchecked = 0;
            if free_memory().is_some_and(|free| free < memory_reserve() / 2 + added as u64) {
                let reason =
                    "a file on tmpfs takes memory, which is nearly exhausted. Put 'dir' on a disk, or set save \"\"";
                return Err(io::Error::new(ErrorKind::StorageFull, reason));
            }
        }
        Ok(())
    }

    /// Writes any buffered bytes, and fsyncs the file.
    ///
    /// # Errors
    /// If a write or the fsync fails.
    pub fn finish(mut self) -> io::Result<()> {
        if let Some(direct) = self.direct {
            direct.free_buffer()?;
            self.output.set_direct(false);
            self.output.write(&direct.buffer[..direct.filled])?;
        }
        self.output.file.sync_all()
    }
}

#[derive(Clone)]
struct Output {
    file: Arc<File>,
    syncs: bool,
    unsynced: usize,
    is_direct: bool,
}

impl Output {
    fn set_direct(&mut self, is_direct: bool) {
        let flags = if is_direct { OFlags::DIRECT } else { OFlags::empty() };
        self.is_direct = fcntl_setfl(&self.file, flags).is_ok() && is_direct;
    }

    fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        self.unsynced += bytes.len();
        while self.is_direct && !bytes.is_empty() {
            match self.file.write(bytes) {
                Ok(count @ 1..) => bytes = &bytes[count..],
                Err(error) if !matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Interrupted) => {
                    return Err(error);
                }
                // Fall back to the page cache: the device needs a different alignment, or a short write has misaligned the rest.
                _ => self.set_direct(false),
            }
        }
        self.file.write_all(bytes)?;
        if self.syncs && self.unsynced > if self.is_direct { SYNC_DIRECT_EVERY } else { SYNC_EVERY } {
            self.unsynced = 0;
            self.file.sync_data()?;
        }
        Ok(())
    }
}

/// Double buffering for `O_DIRECT`: the caller fills one buffer while a background thread writes the other.
struct Direct {
    buffer: Pages,
    filled: usize,
    full: Sender<Pages>,
    free: Receiver<io::Result<Pages>>,
}

impl Direct {
    fn start(mut output: Output) -> io::Result<Direct> {
        RarePath::DirectWrite.reached();
        let allocate = || Pages::reserve(Threshold::DirectBlock.get(), Threshold::DirectBlock.get());
        let ((full, incoming), (written, free)) = (channel::<Pages>(), channel());
        _ = written.send(allocate());
        output.set_direct(true);
        unpinned::spawn("file-writer", move || {
            incoming.into_iter().for_each(|buffer| _ = written.send(output.write(&buffer).map(|()| buffer)));
        })?;
        Ok(Direct { buffer: allocate()?, filled: 0, full, free })
    }

    /// Waits for the write in flight to finish, and returns its buffer for reuse.
    fn free_buffer(&self) -> io::Result<Pages> {
        self.free.recv().map_err(io::Error::other)?
    }

    fn append(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let count = (&mut self.buffer[self.filled..]).write(bytes)?;
            (self.filled, bytes) = (self.filled + count, &bytes[count..]);
            if self.filled == self.buffer.len() {
                let next = self.free_buffer()?;
                // Ignore a failed send: if the writer thread has died, the next `free_buffer` call reports that.
                _ = self.full.send(std::mem::replace(&mut self.buffer, next));
                self.filled = 0;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_around_the_block_size_are_intact() {
        let block = Threshold::DirectBlock.get();
        let pattern = Vec::from_iter(0..251).repeat(4 * block / 251);
        for size in [0, block, block + 1, 2 * block, 3 * block + 777] {
            let named = tempfile::NamedTempFile::new().unwrap();
            let mut file = BulkFile::new(named.reopen().unwrap().into(), Policy { syncs: true, is_read_soon: false });
            pattern[..size].chunks(1_000_003).for_each(|chunk| file.append(chunk).unwrap());
            file.finish().unwrap();
            assert!(std::fs::read(named.path()).unwrap() == pattern[..size], "{size} bytes");
        }
    }
}
