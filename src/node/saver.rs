//! Writes nodes.conf beside the bus core's thread, which must not wait for a disk: other nodes would take it for dead.
//!
//! One text at a time; whoever has the next waits for the result of the last. When the value is dropped, what was
//! handed over is still written.
//!
//! A text that need not outlive the machine costs a tenth of a millisecond, and the disk gets it when a second has
//! passed, together with all that came meanwhile. Those that follow it in that second, as in a reshard, cost one system call of the
//! bus core itself, which would wait longer for this thread to wake ([`Saver::overwrite`]).

use super::nodes_file::NodesFile;
use crate::cores::wake::Waker;
use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, TryRecvError, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// How long a text that was only written stays without the disk having it.
const SYNC_AFTER: Duration = Duration::from_secs(1);

/// How long the file that was prepared keeps its own name after it was filled: clients wait for other work in that moment.
const RENAME_AFTER: Duration = Duration::from_millis(20);

/// Whose end a text has to survive before it counts as saved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outlives {
    /// This process's: the system has it.
    Process,
    /// The machine's: the disk has it.
    Machine,
}

/// What the thread is to do.
enum Job {
    Save(String, Outlives),
    /// The sender is dropped when it is done.
    Prepare(Sender<()>),
    Move(PathBuf),
}

/// The bus core's end.
pub struct Saver {
    /// The thread has it while it writes or syncs; the bus core never waits for that.
    file: Arc<Mutex<NodesFile>>,
    jobs: Option<Sender<Job>>,
    results: Receiver<io::Result<()>>,
    preparation: Option<Receiver<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Saver {
    /// A writer of `file`, which rings `waker` whenever it has a result.
    ///
    /// # Errors
    /// When there is no thread to be had.
    pub fn start(file: NodesFile, waker: Waker) -> io::Result<Saver> {
        let (jobs, incoming) = channel();
        let (outgoing, results) = channel();
        let file = Arc::new(Mutex::new(file));
        let worker = Worker { file: file.clone(), sync_at: None, incoming, outgoing, waker };
        let thread = std::thread::Builder::new().name("nodes.conf".into()).spawn(move || worker.run())?;
        Ok(Saver { file, jobs: Some(jobs), results, preparation: None, thread: Some(thread) })
    }

    /// Has `text` written.
    pub fn save(&self, text: String, outlives: Outlives) {
        self.give(Job::Save(text, outlives));
    }

    /// Has the file kept at `path` from now on.
    pub fn move_to(&self, path: PathBuf) {
        self.give(Job::Move(path));
    }

    fn give(&self, job: Job) {
        if let Some(jobs) = &self.jobs {
            // Without the thread there is no result either, which nobody takes for success.
            let _ = jobs.send(job);
        }
    }

    /// Has the disk get ready for a text that clients will wait for. The waker rings when it is.
    pub fn prepare(&mut self) {
        let (done, preparation) = channel();
        self.preparation = Some(preparation);
        self.give(Job::Prepare(done));
    }

    /// Returns whether that is under way.
    pub fn is_preparing(&self) -> bool {
        self.preparation.as_ref().is_some_and(|done| done.try_recv() == Err(TryRecvError::Empty))
    }

    /// Puts `text` in the place of one that waits for the disk, if that can be done at once. Returns whether it outlives the
    /// process now. No other text may be under way.
    pub fn overwrite(&self, text: &str) -> bool {
        self.file.try_lock().is_ok_and(|mut file| file.overwrite(text))
    }

    /// Returns what came of a text, if it is known by now.
    pub fn result(&self) -> Option<io::Result<()>> {
        self.results.try_recv().ok()
    }
}

impl Drop for Saver {
    fn drop(&mut self) {
        drop(self.jobs.take());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// The thread's end.
struct Worker {
    file: Arc<Mutex<NodesFile>>,
    /// When the disk is to have what was only written.
    sync_at: Option<Instant>,
    incoming: Receiver<Job>,
    outgoing: Sender<io::Result<()>>,
    waker: Waker,
}

impl Worker {
    fn run(mut self) {
        loop {
            match self.next() {
                Ok(Job::Save(text, outlives)) => {
                    if self.file().is_filled() {
                        // The next text takes that name, and the disk must not lose this one before it has the next.
                        self.sync();
                    }
                    let is_filled = outlives == Outlives::Machine && self.file().fill(&text);
                    let result = if is_filled { Ok(()) } else { self.save(&text, outlives) };
                    if self.outgoing.send(result).is_err() {
                        break;
                    }
                    self.waker.ring();
                    if is_filled {
                        self.sync_at = Some(Instant::now() + RENAME_AFTER);
                    }
                }
                Ok(Job::Prepare(done)) => {
                    // If it fails, the next text goes the usual way, and that tells what is wrong.
                    let _ = self.file().prepare();
                    self.sync_at = Some(Instant::now() + SYNC_AFTER);
                    drop(done);
                    self.waker.ring();
                }
                Ok(Job::Move(path)) => {
                    if let Err(error) = self.file().move_to(&path) {
                        log::error!(
                            "Cannot move the cluster configuration file, so it stays in the former 'dir': {error}"
                        );
                    }
                }
                Err(RecvTimeoutError::Timeout) => self.sync(),
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        self.sync();
    }

    fn file(&self) -> MutexGuard<'_, NodesFile> {
        self.file.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The next job, unless the disk's turn comes first.
    fn next(&self) -> Result<Job, RecvTimeoutError> {
        match self.sync_at {
            None => self.incoming.recv().map_err(|_| RecvTimeoutError::Disconnected),
            // Also if it is over already: a stream of texts must not keep the disk from its turn.
            Some(at) => match at.saturating_duration_since(Instant::now()) {
                Duration::ZERO => Err(RecvTimeoutError::Timeout),
                left => self.incoming.recv_timeout(left),
            },
        }
    }

    fn save(&mut self, text: &str, outlives: Outlives) -> io::Result<()> {
        self.file().write(text)?;
        self.sync_at.get_or_insert_with(|| Instant::now() + SYNC_AFTER);
        if outlives == Outlives::Machine {
            self.file().sync()?;
            self.sync_at = None;
        }
        Ok(())
    }

    fn sync(&mut self) {
        if self.sync_at.take().is_none() {
            return;
        }
        let synced = self.file().sync();
        if let Err(error) = synced {
            log::error!("fsync of the cluster configuration file failed: {error}");
            self.sync_at = Some(Instant::now() + SYNC_AFTER);
        }
    }
}
