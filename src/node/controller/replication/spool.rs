//! Spools a primary's snapshot to a temporary file, for replicas that need its length in advance. A background thread does the
//! I/O.

use bytes::Bytes;
use coreslot_cores::unpinned;
use coreslot_cores::wake::Waker;
use coreslot_replication::LinkId;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::mpsc::{Receiver, SendError, Sender, channel};

/// A task for the spool thread. Tasks run in order, and replication bounds the bytes in flight.
pub enum Task {
    Append(Bytes),
    /// Read a range, given as position and length, for this replica.
    Read(LinkId, u64, usize),
}

/// The result of a task.
pub enum Event {
    /// An `Append` of this many bytes has finished, and its buffer is freed. A failed write is not reported here, but makes all
    /// later reads fail.
    Appended(usize),
    Read(LinkId, io::Result<Bytes>),
}

/// The bus core's handle to the spool thread. Dropping the handle deletes the file.
pub struct Spool {
    tasks: Sender<Task>,
    results: Sender<Event>,
    events: Receiver<Event>,
}

impl Spool {
    /// Creates the file in `dir`. Each event triggers `waker`.
    pub fn start(dir: &Path, waker: &Waker) -> Spool {
        let ((tasks, incoming), (results, events)) = (channel(), channel());
        let (dir, outgoing) = (dir.to_owned(), results.clone());
        let started = waker.try_clone().and_then(|waker| {
            unpinned::spawn("sync-spool", move || {
                let mut file = tempfile::tempfile_in(dir).inspect_err(log_failure).ok();
                for task in incoming {
                    if outgoing.send(run(task, &mut file)).is_err() {
                        return;
                    }
                    waker.ring();
                }
            })
        });
        started.unwrap_or_else(|error| log_failure(&error));
        Spool { tasks, results, events }
    }

    pub fn submit(&self, task: Task, waker: &Waker) {
        if let Err(SendError(task)) = self.tasks.send(task) {
            // The thread is not running, so handle the task as if the file could not be created.
            _ = self.results.send(run(task, &mut None));
            waker.ring();
        }
    }

    pub fn event(&self) -> Option<Event> {
        self.events.try_recv().ok()
    }
}

fn log_failure(error: &io::Error) {
    log::warn!("Spooling the snapshot for a replica failed: {error}");
}

fn run(task: Task, file: &mut Option<File>) -> Event {
    match task {
        Task::Append(bytes) => {
            file.take_if(|file| file.write_all(&bytes).inspect_err(log_failure).is_err());
            Event::Appended(bytes.len())
        }
        Task::Read(link, from, count) => {
            let (mut bytes, file) = (vec![0; count], file.as_ref().ok_or(io::Error::other("it could not be written")));
            Event::Read(link, file.and_then(|file| file.read_exact_at(&mut bytes, from)).map(|()| bytes.into()))
        }
    }
}
