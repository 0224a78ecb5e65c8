//! Reads a file with several threads, and delivers its blocks in order.

use bytes::Bytes;
use coreslot_cores::unpinned;
use rustix::buffer::spare_capacity;
use rustix::io::{pread, read, retry_on_intr};
use std::fs::File;
use std::io::{self, Seek};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, sync_channel};

/// A parallel file reader. Each thread reads at most two blocks ahead, and exits when this value is dropped.
pub struct Blocks {
    readers: Vec<Receiver<io::Result<Bytes>>>,
    next: usize,
}

impl Blocks {
    /// Reads blocks of `size` bytes from the file's current position, with up to `threads` threads.
    pub fn start(mut file: &File, size: usize, threads: usize) -> io::Result<Blocks> {
        let threads = threads.min(file.metadata()?.len() as usize / size).max(1);
        // A pipe has no position, so `start` is `None` and the blocks are read sequentially.
        let (start, file) = (file.stream_position().ok(), Arc::new(file.try_clone()?));
        let spawn = |thread: usize| {
            let ((blocks, reader), file) = (sync_channel(1), file.clone());
            unpinned::spawn(&format!("read-{thread}"), move || {
                for number in (thread..).step_by(threads) {
                    let block = read_block(&file, start.map(|start| start + (number * size) as u64), size);
                    let is_last = block.as_ref().map_or(true, Bytes::is_empty);
                    if blocks.send(block).is_err() || is_last {
                        return;
                    }
                }
            })?;
            Ok(reader)
        };
        Ok(Blocks { readers: (0..threads).map(spawn).collect::<io::Result<_>>()?, next: 0 })
    }

    /// Returns the next block, which is empty at the end of the file.
    pub fn read(&mut self) -> io::Result<Bytes> {
        let reader = &self.readers[self.next];
        self.next = (self.next + 1) % self.readers.len();
        reader.recv().map_err(io::Error::other)?
    }
}

fn read_block(file: &File, position: Option<u64>, size: usize) -> io::Result<Bytes> {
    let mut block = Vec::with_capacity(size);
    let Some(position) = position else {
        retry_on_intr(|| read(file, spare_capacity(&mut block)))?;
        return Ok(block.into());
    };
    while block.len() < size {
        let offset = position + block.len() as u64;
        if retry_on_intr(|| pread(file, spare_capacity(&mut block), offset))? == 0 {
            break;
        }
    }
    block.truncate(size);
    Ok(block.into())
}
