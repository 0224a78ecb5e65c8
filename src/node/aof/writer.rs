//! Writes the AOF on a background thread, because the bus core must not block on disk I/O.
//!
//! One thread owns the directory and the current file, and runs its tasks in order. A second thread does background fsyncs. As in
//! Redis, appends are buffered for up to two seconds while an fsync is in flight, because the write would block on it. A failed
//! write is retried; meanwhile, appends are buffered and the node rejects writes. With `appendfsync always`, a failure is fatal
//! and the process exits.
//!
//! The commit log supplies the *appends*: numbered chunks of commands. If the writer thread is idle, a data core writes a small
//! append itself (see `shared`).
//!
//! The AOF moves to another directory by means of a rewrite. Both AOFs receive writes until the new one has its base, so a
//! complete AOF exists at all times (`moving`).
//!
//! Invariant: a base is installed only if the incremental files that follow it begin exactly at the cut of its snapshot. The
//! switch to a new incremental file at the cut can fail, and the bus core may submit the base before it learns of that failure.
//! The writer thread therefore enforces the invariant itself.

mod buffer;
mod deferred;
mod shared;
mod thread;

use super::directory::{Directory, Names, Outcome};
use super::tickets::Unconfirmed;
use bytes::Bytes;
use coreslot_base::lock::lock;
use coreslot_contract::settings::Fsync;
use coreslot_cores::commit::GroupCommit;
use coreslot_cores::unpinned;
use coreslot_replication::commit::SharedLog;
use coreslot_replication::commit::disk::DiskSink;
use shared::Shared;
use std::cell::RefCell;
use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;
use thread::{SyncJob, Thread};

/// The ticket number for a `Task::Sync` whose answer is ignored.
pub const UNANSWERED: u64 = u64::MAX - 1;

/// A task for the writer thread.
pub enum Task {
    /// Set the fsync policy, and whether fsyncs are suspended because of a snapshot.
    Configure(Fsync, bool),
    /// Write and fsync everything so far before the next task, whatever the policy.
    Persist,
    /// Open the AOF at startup. A new AOF gets these bytes as its empty base; the flag is true for RDB format.
    Start(bool, Vec<u8>),
    /// Write these bytes, which may combine several appends. The number is the commit log's sequence number of the last one.
    Append(Vec<Bytes>, u64),
    /// Fsync the file at this path, and its directory entry. Used for the list of slots being imported, which a restart needs
    /// to interpret the appends that follow.
    Keep(PathBuf),
    /// Write everything so far, then report `Flushed`.
    Flush,
    /// Mark the cut of a rewrite: later appends are not in the new base. The fields are the rewrite's number, the kind of file
    /// that receives the later appends, and the location of the new AOF.
    Cut(u64, Incr, Names),
    /// Install this file as the new base; the flag is true for RDB format.
    Rewritten(PathBuf, bool),
    /// Abandon the rewrite and delete the temporary file.
    GiveUp,
    /// Replace the directory state with the one read from disk.
    Adopt(Box<Directory>),
    /// The directory was renamed from the first path to the second.
    Renamed(PathBuf, PathBuf),
    /// Enable or disable the deletion of history files (those that a rewrite has made obsolete). Enabling it also deletes
    /// existing ones.
    Collect(bool),
    /// Flush, fsync and close the file, then report `Closed`.
    Close,
    /// Sleep this long before each write, for tests.
    Sleep(Duration),
    /// Report whether all appends so far are on disk, in an `Event::Synced` that carries this *ticket* (request ID). If they are
    /// not, report again once they are.
    Sync(u64),
    /// The result of a background fsync, and the tickets that waited for it.
    Synced(io::Result<()>, Vec<u64>),
    /// Close the file and stop the thread.
    End,
}

/// The destination of writes after the cut of a rewrite.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Incr {
    /// None, because the AOF is disabled.
    None,
    /// A file that is added to the manifest together with the base, because there is no complete AOF yet.
    Temporary,
    /// A new file that is listed in the manifest at once.
    Listed,
}

/// A report from the writer to the bus core.
#[derive(Debug)]
pub enum Event {
    /// The result of opening the AOF.
    Started(Outcome<Sizes>),
    /// The appends up to this number could not be written, and stay buffered for a retry. The bus core releases their replies
    /// once all data cores have started to reject new writes.
    Unwritten(u64),
    /// Writes are failing for this reason. `None` means that they have recovered.
    Failing(Option<String>),
    /// The disk may have lost AOF data. Only a rewrite repairs this.
    Damaged,
    /// The rewrite with this number could not switch to a new incremental file at its cut. The string gives the reason. The
    /// rewrite's base will be rejected.
    Uncut(u64, String),
    /// The result of installing a new base.
    Rewritten(Outcome<()>),
    /// A `Flush` has completed.
    Flushed,
    /// The answer to the `Task::Sync` requests with these tickets. The flag is true if all earlier appends are on disk. If it is
    /// false, another event follows once they are.
    Synced(Vec<u64>, bool),
    /// The file is closed.
    Closed,
}

/// AOF sizes and write statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sizes {
    /// The size of the base in bytes.
    pub base: u64,
    /// The size of the current incremental file in bytes.
    pub incr: u64,
    /// The number of writes that went ahead during an fsync, because the fsync took too long.
    pub delayed: u64,
    /// Bytes buffered in memory.
    pub waiting: u64,
    /// Whether an fsync is in flight.
    pub syncing: bool,
}

/// The bus core's handle to the writer. Dropping it stops the thread after the queued tasks.
pub struct LogWriter {
    shared: Arc<Shared>,
    events: Receiver<Event>,
    unconfirmed: RefCell<Unconfirmed>,
    sizes: Arc<Mutex<Sizes>>,
    thread: Option<JoinHandle<()>>,
}

impl LogWriter {
    /// Starts the writer of the AOF in `directory`. The writer reports completed appends to `commit`, and wakes the bus core when
    /// there are events.
    ///
    /// # Errors
    /// If a thread cannot be spawned.
    pub fn start(directory: Directory, commit: Arc<GroupCommit>) -> io::Result<LogWriter> {
        let sizes = Arc::<Mutex<Sizes>>::default();
        let (outgoing, events) = channel();
        let (files, to_sync) = channel::<SyncJob>();
        let shared =
            Arc::new(Shared::new(Thread::new(directory, files, outgoing, sizes.clone(), commit.clone()), commit));
        let (synced, worker) = (Arc::downgrade(&shared), shared.clone());
        unpinned::spawn_light("aof-sync", move || {
            for (files, tickets) in to_sync {
                let began = std::time::Instant::now();
                let result = files.iter().try_for_each(|file| file.sync_data());
                let Some(shared) = synced.upgrade() else { break };
                shared.record_io(began.elapsed());
                shared.enqueue(Task::Synced(result, tickets));
            }
        })?;
        let thread = std::thread::Builder::new().name("aof".into()).spawn(move || {
            let _assignment = unpinned::enter();
            worker.run();
        })?;
        Ok(LogWriter { shared, events, unconfirmed: RefCell::default(), sizes, thread: Some(thread) })
    }

    /// Makes the writer report slow I/O.
    pub(crate) fn reporting_to(self, recorder: &coreslot_plane::recorder::Recorder) -> LogWriter {
        self.shared.set_recorder(recorder.clone());
        self
    }

    /// Queues a task.
    pub fn give(&self, task: Task) {
        if let Task::Sync(ticket) = task {
            self.unconfirmed.borrow_mut().add(ticket);
        }
        self.shared.enqueue(task);
    }

    /// Returns the commit log whose appends this writer receives.
    pub fn log(&self) -> SharedLog {
        self.shared.log()
    }

    /// Returns the sink through which the commit log passes appends to this writer.
    pub fn sink(&self) -> Arc<dyn DiskSink> {
        self.shared.clone()
    }

    /// Returns the total size of the appends that are still in the task queue.
    pub fn queued_bytes(&self) -> usize {
        self.shared.queued_bytes()
    }

    /// Returns whether so much AOF data is unwritten that client writes have to wait. The bus core is woken when that changes.
    pub fn is_behind(&self) -> bool {
        self.shared.is_behind()
    }

    /// Returns the sizes after the last write or event.
    pub fn sizes(&self) -> Sizes {
        *lock(&self.sizes)
    }

    /// Returns the next event, if any.
    pub fn event(&self) -> Option<Event> {
        let mut event = self.events.try_recv().ok()?;
        if let Event::Synced(tickets, true) = &mut event {
            tickets.retain(|ticket| self.unconfirmed.borrow_mut().confirm(*ticket));
        }
        Some(event)
    }
}

impl Drop for LogWriter {
    fn drop(&mut self) {
        self.give(Task::End);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests;
