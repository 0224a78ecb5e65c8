//! Buffers output in temporary files until a peer has caught up. A full sync has two spools, which share one limit: one for the
//! snapshot (`backlog.rs`), and one for the replication stream.
//!
//! The [commit log](coreslot_replication::commit) keeps unsent bytes in memory until they are in a spool file. It later tells the
//! writer thread of the replica's connection which ranges to read back from the files. Nothing is fsynced, because the files are
//! deleted when the connection closes.
//!
//! Invariant: spooling never fails a transfer whose output would have fit in memory. A spool leaves room for a save for as long
//! as memory lasts, and moves back to memory if the disk fails or fills up.

use crate::commit::GroupCommit;
use bytes::Bytes;
use coreslot_base::lock::lock;
use coreslot_base::simulation::{RarePath, Threshold};
use coreslot_replication::LinkId;
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The approximate number of files in a full spool. Each is deleted once it has been sent.
const SEGMENTS: u64 = 8;

/// Where and how much to spool.
#[derive(Clone, Debug)]
pub struct SpoolOptions {
    /// The directory of the files.
    pub dir: PathBuf,
    /// The maximum total size of the files in bytes.
    pub disk: u64,
    /// The number of unsent bytes that may stay in memory before they are spooled.
    pub memory: u64,
    /// The bytes of disk space to leave for a save.
    pub reserved: u64,
}

impl SpoolOptions {
    /// Returns the bytes to append at once.
    pub(super) fn step(&self) -> usize {
        (4 * Threshold::LinkOutput.get()).min(self.disk.div_ceil(SEGMENTS) as usize)
    }

    /// Returns the size to which a peer's spools may grow, if they have `used` bytes. Fails if they must be deleted.
    pub(super) fn limit(&self, used: u64) -> io::Result<u64> {
        Ok(self.disk.min(disk_share(used, free_space(self)?, self.reserved)?))
    }

    /// Returns the most that a spool may keep in memory instead. `memory` is a quarter of the lowest limit on buffered output.
    fn max_memory(&self) -> u64 {
        4 * self.memory
    }

    /// Says how to raise that limit.
    pub(super) fn remedy(&self, limit: u64) -> &'static str {
        if limit < self.disk {
            "It may use half of the free disk space: free some"
        } else {
            "Raise repl-sync-spool-size"
        }
    }
}

/// A range of the stream.
#[derive(Clone)]
struct Segment {
    offsets: Range<u64>,
    content: Content,
}

#[derive(Clone)]
enum Content {
    File(Arc<File>),
    Memory(Bytes),
}

impl Segment {
    fn file(&self) -> Option<&Arc<File>> {
        if let Content::File(file) = &self.content { Some(file) } else { None }
    }

    /// Reads as much of `offsets` as this segment has.
    fn read(&self, offsets: Range<u64>) -> io::Result<Bytes> {
        let start = offsets.start - self.offsets.start;
        let size = (offsets.end.min(self.offsets.end) - offsets.start) as usize;
        match &self.content {
            Content::Memory(bytes) => Ok(bytes.slice(start as usize..start as usize + size)),
            Content::File(file) => {
                let mut bytes = vec![0; size];
                file.read_exact_at(&mut bytes, start).map(|()| bytes.into())
            }
        }
    }
}

/// The spool files of one replica. One thread appends and deletes, and another reads. The lock is not held during I/O.
#[derive(Default)]
pub(super) struct Spool(Mutex<VecDeque<Segment>>);

impl Spool {
    /// Spools for the replica on `link` until it has caught up or is gone.
    ///
    /// If this returns an error, the caller must close the connection, which frees the disk space.
    pub fn run(&self, snapshot: &Spool, link: LinkId, options: &SpoolOptions, commit: &GroupCommit) -> io::Result<()> {
        if let Err(error) = self.follow(snapshot, link, options, commit) {
            self.leave_disk(error, options)?;
            while let Some(unsent) = commit.update(|log| log.read_for_spool(link, u64::MAX, 0, &mut VecDeque::new())) {
                self.delete_before(unsent.start);
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        self.delete_before(u64::MAX);
        Ok(())
    }

    fn follow(&self, snapshot: &Spool, link: LinkId, options: &SpoolOptions, commit: &GroupCommit) -> io::Result<()> {
        let mut chunks = VecDeque::new();
        let mut has_warned = false;
        let unreserved = SpoolOptions { reserved: 0, ..options.clone() };
        while let Some((unsent, end)) = commit.update(|log| {
            log.read_for_spool(link, options.memory, options.step(), &mut chunks).zip(Some(log.stream().end()))
        }) {
            let used = self.delete_before(unsent.start) + snapshot.delete_before(0);
            let size = chunks.iter().map(|it| it.len() as u64).sum::<u64>();
            let options = if end - unsent.end > options.max_memory() / 4 * 3 { &unreserved } else { options };
            let limit = if used + size > 0 { options.limit(used)? } else { 0 };
            if size > 0 && used + size <= limit {
                RarePath::StreamSpooled.reached();
                self.append(unsent.end..unsent.end + size, chunks.drain(..), limit, options)?;
                commit.update(|log| log.mark_spooled(link, unsent.end + size));
                continue;
            }
            if size > 0 && !std::mem::replace(&mut has_warned, true) {
                let remedy = options.remedy(limit);
                log::warn!(
                    "The spool of a full sync is full at {used} bytes, so further writes are buffered in memory. {remedy}."
                );
            }
            chunks.clear();
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Moves the spool to memory because of `error`, or returns that error if it is too large. Nothing may be appended afterwards.
    pub fn leave_disk(&self, error: io::Error, options: &SpoolOptions) -> io::Result<()> {
        if self.delete_before(0) > options.max_memory() {
            return Err(error);
        }
        let count = lock(&self.0).len();
        for index in 0..count {
            let segment = lock(&self.0)[index].clone();
            let bytes = segment.read(segment.offsets.clone())?;
            lock(&self.0)[index].content = Content::Memory(bytes);
        }
        log::warn!("Cannot spool a transfer, so it is buffered in memory: {error}. Check the disk of 'dir'.");
        Ok(())
    }

    /// Reads a range of the stream.
    pub fn read(&self, mut offsets: Range<u64>, out: &mut VecDeque<Bytes>) -> io::Result<()> {
        while !offsets.is_empty() {
            let segment = lock(&self.0).iter().find(|segment| segment.offsets.contains(&offsets.start)).cloned();
            let segment = segment.ok_or_else(|| io::Error::other("the replica was removed"))?;
            let read = segment.read(offsets.clone());
            let bytes = read.inspect_err(|error| log::warn!("Reading the spool of a full sync failed: {error}"))?;
            offsets.start += bytes.len() as u64;
            out.push_back(bytes);
        }
        Ok(())
    }

    /// Deletes the files that end at or before `offset`. Returns the total size of the remaining files.
    pub fn delete_before(&self, offset: u64) -> u64 {
        let pop = || lock(&self.0).pop_front_if(|segment| segment.offsets.end <= offset);
        std::iter::from_fn(pop).for_each(drop);
        lock(&self.0).iter().filter(|it| it.file().is_some()).map(|it| it.offsets.end - it.offsets.start).sum()
    }

    /// Appends a range of the stream to a spool that may grow to `limit` bytes.
    pub fn append(
        &self,
        offsets: Range<u64>,
        mut chunks: impl Iterator<Item = Bytes>,
        limit: u64,
        options: &SpoolOptions,
    ) -> io::Result<()> {
        let fits =
            |last: &Segment| last.offsets.end == offsets.start && offsets.start - last.offsets.start < limit / SEGMENTS;
        let last = lock(&self.0).back().cloned().filter(fits);
        let file = match last.as_ref().and_then(Segment::file) {
            Some(file) => file.clone(),
            None => tempfile::tempfile_in(&options.dir)?.into(),
        };
        let mut writer = BufWriter::with_capacity(64 * 1024, &*file);
        chunks.try_for_each(|chunk| writer.write_all(&chunk))?;
        writer.into_inner()?;
        let mut segments = lock(&self.0);
        match segments.back_mut().filter(|last| last.file().is_some_and(|last| Arc::ptr_eq(last, &file))) {
            Some(last) => last.offsets.end = offsets.end,
            None => segments.push_back(Segment { offsets, content: Content::File(file) }),
        }
        Ok(())
    }
}

fn free_space(options: &SpoolOptions) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(&options.dir)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Returns the size to which a spool of `used` bytes may grow, given `free` bytes of disk space. Fails if the disk is so full
/// that the spool must be deleted, because the AOF may need the space.
fn disk_share(used: u64, free: u64, reserved: u64) -> io::Result<u64> {
    if free < used / 2 {
        return Err(io::Error::other(format!("the disk is filling up, and the spool uses {used} bytes")));
    }
    Ok((used + free).saturating_sub(reserved) / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spool_leaves_disk_space_for_other_files() {
        let shares =
            [(0, 0), (0, 200), (100, 100), (100, 50), (100, 49)].map(|(used, free)| disk_share(used, free, 0).ok());
        assert_eq!(shares, [Some(0), Some(100), Some(100), Some(75), None]);
        // A save that takes its reserved space stops the spool's growth, but not the transfer.
        assert_eq!([(0, 200), (25, 25)].map(|(used, free)| disk_share(used, free, 150).ok()), [Some(25), Some(0)]);
    }
}
