//! Writes the append-only log beside the bus core's thread, which must not wait for a disk.
//!
//! One thread owns the log's folder and the file that is being written, and does its tasks in order; another one syncs
//! for it when that is not urgent. As in Redis, what comes while a sync is under way waits in memory, for two seconds at
//! most: writing would wait for the sync. A write that fails is tried again; what comes meanwhile waits as well, and the
//! node refuses writes. With `appendfsync always` there is no way on after a failure: the program ends.
//!
//! Appends come from the commit log. While that thread is idle, a data core writes a small one itself (`shared`).
//!
//! A log whose folder is to be another one moves with a rewrite. Until the new one has its base, both get what changes: so
//! there is a whole log at any time (`moving`).
//!
//! Invariant: a base gets into the log only if the files behind it begin exactly at its cut. The thread sees to that itself: the
//! bus core may hear of a failure after it has handed over the base.

mod deferred;
mod shared;
mod thread;

use super::directory::{Directory, Names, Outcome};
use crate::base::lock::lock;
use crate::contract::settings::Fsync;
use crate::cores::commit::GroupCommit;
use crate::cores::unpinned;
use crate::replication::commit::SharedLog;
use crate::replication::commit::disk::DiskSink;
use bytes::Bytes;
use shared::Shared;
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;
use thread::Thread;

/// The sync ticket that nobody waits for.
pub const UNANSWERED: u64 = u64::MAX - 1;

/// What the thread is to do.
pub enum Task {
    /// Go by this from now on: when to sync, and whether not to, because of a snapshot.
    Configure(Fsync, bool),
    /// Write and fsync everything so far before the next task, whatever the policy.
    Persist,
    /// Open the log at the node's start; if it is empty, its base says so in these bytes (true: a snapshot).
    Start(bool, Vec<u8>),
    /// Write these bytes, which complete the commit log's appends up to this number.
    Append(Vec<Bytes>, u64),
    /// Bring this file to the disk, with its name: a start needs it to understand what comes next.
    Keep(PathBuf),
    /// Answer when all before it is written.
    Flush,
    /// The rewrite with this number, of the log with these names, has its point in time here: what comes next is not in its base.
    Cut(u64, Incr, Names),
    /// The log was rewritten, to this file (true: a snapshot).
    Rewritten(PathBuf, bool),
    /// It will not be rewritten: forget the temporary file.
    GiveUp,
    /// Go on with the folder as it was found on the disk.
    Adopt(Box<Directory>),
    /// The first folder has the second name now.
    Renamed(PathBuf, PathBuf),
    /// Delete what is history, from now on too or not.
    Collect(bool),
    /// Close the file, with all in it on the disk; answer.
    Close,
    /// Sleep so long before each write, for tests.
    Sleep(Duration),
    /// Report under this ticket whether everything so far is on the disk and, if not, when it is.
    Sync(u64),
    /// A sync came to this; whoever has these numbers waited for it.
    Synced(io::Result<()>, Vec<u64>),
    /// End.
    End,
}

/// Where that goes which changes behind the cut of a rewrite.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Incr {
    /// Nowhere: the log is off.
    None,
    /// To a file that the manifest gets with the base: there is no whole log yet.
    Temporary,
    /// To one more file of the log.
    Listed,
}

/// What has happened.
#[derive(Debug)]
pub enum Event {
    /// The log is open, with these sizes; or it can't be had.
    Started(Outcome<Sizes>),
    /// The appends up to this number could not be written. Their replies leave once the data cores refuse further writes.
    Unwritten(u64),
    /// Writing fails, for this reason; none: no longer.
    Failing(Option<String>),
    /// The disk has lost something of the log: only a rewrite brings it back.
    Damaged,
    /// The rewrite with this number has no file for what comes behind its cut, for this reason: its base will be refused.
    Uncut(u64, String),
    /// The log was rewritten, or is what it was.
    Rewritten(Outcome<()>),
    /// All is written that was to be.
    Flushed,
    /// Whether all is on the disk that came before these numbers; if not, this is told again when it is.
    Synced(Vec<u64>, bool),
    /// The file is closed.
    Closed,
}

/// How large the log is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sizes {
    /// Its base.
    pub base: u64,
    /// The file that is being written.
    pub incr: u64,
    /// Writes that could not wait for a sync.
    pub delayed: u64,
    /// Bytes that wait in memory.
    pub waiting: u64,
    /// Whether a sync is under way.
    pub syncing: bool,
}

/// The bus core's end. Dropping it ends the thread, which first writes what it was handed.
pub struct LogWriter {
    shared: Arc<Shared>,
    events: Receiver<Event>,
    sizes: Arc<Mutex<Sizes>>,
    thread: Option<JoinHandle<()>>,
}

impl LogWriter {
    /// Starts the writer of the AOF in `directory`. It reports appends to `commit`, and wakes the bus core for events.
    ///
    /// # Errors
    /// When there is no thread to be had.
    pub fn start(directory: Directory, commit: Arc<GroupCommit>) -> io::Result<LogWriter> {
        let sizes = Arc::<Mutex<Sizes>>::default();
        let (outgoing, events) = channel();
        let (files, to_sync) = channel::<(Arc<File>, Vec<u64>)>();
        let shared =
            Arc::new(Shared::new(Thread::new(directory, files, outgoing, sizes.clone(), commit.clone()), commit));
        let (synced, worker) = (Arc::downgrade(&shared), shared.clone());
        unpinned::spawn("aof-sync", move || {
            for (file, tickets) in to_sync {
                let result = file.sync_data();
                let Some(shared) = synced.upgrade() else { break };
                shared.give(Task::Synced(result, tickets));
            }
        })?;
        let thread = std::thread::Builder::new().name("aof".into()).spawn(move || {
            unpinned::enter();
            worker.run();
        })?;
        Ok(LogWriter { shared, events, sizes, thread: Some(thread) })
    }

    /// Has something done.
    pub fn give(&self, task: Task) {
        self.shared.give(task);
    }

    /// Returns the commit log that feeds it.
    pub fn log(&self) -> SharedLog {
        self.shared.log()
    }

    /// Returns the handle for the commit log.
    pub fn sink(&self) -> Arc<dyn DiskSink> {
        self.shared.clone()
    }

    /// Returns how many bytes the thread has not taken yet.
    pub fn queued_bytes(&self) -> usize {
        self.shared.queued_bytes()
    }

    /// Returns whether so much is unwritten that writes have to wait. The bus core is woken when that changes.
    pub fn is_behind(&self) -> bool {
        self.shared.is_behind()
    }

    /// Returns the sizes after the last write or event.
    pub fn sizes(&self) -> Sizes {
        *lock(&self.sizes)
    }

    /// Returns what has happened, if there is something new.
    pub fn event(&self) -> Option<Event> {
        self.events.try_recv().ok()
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
