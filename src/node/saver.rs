//! Writes nodes.conf on a background thread. If the bus core blocked on disk I/O, its peers would consider the node failed.
//!
//! One save is in flight at a time: the caller waits for its result before starting the next. Queued work is completed by
//! `Saver::finish` or on drop, unless the disk hangs.
//!
//! A save that need not survive a power failure takes about 0.1 ms, and is fsynced a second later together with any later
//! changes. Further saves within that second, as during resharding, take one system call on the bus core itself, which is faster
//! than waking the saver thread ([`Saver::overwrite`]).

use super::nodes_file::NodesFile;
use coreslot_cores::wake::Waker;
use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, TryRecvError, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The delay between a non-durable save and its fsync.
const SYNC_AFTER: Duration = Duration::from_secs(1);

/// The delay between filling a preallocated file and renaming it. The save is already durable, so the rename is postponed in
/// favor of the work that clients are waiting for.
const RENAME_AFTER: Duration = Duration::from_millis(20);

/// How long a stopping node waits for its queued saves.
const FINISH_TIMEOUT: Duration = Duration::from_secs(5);

/// The kind of failure that a save must survive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outlives {
    /// A process crash: the data is in the page cache.
    Process,
    /// A power failure: the data is on disk.
    Machine,
}

/// A job for the saver thread.
enum Job {
    Save(String, Outlives),
    /// Preallocate the file for the next save. Dropping the sender signals completion.
    Prepare(Sender<()>),
    Move(PathBuf),
}

/// The bus core's handle to the saver thread.
pub struct Saver {
    /// Locked by the thread while it writes or fsyncs. The bus core never blocks on this lock.
    file: Arc<Mutex<NodesFile>>,
    jobs: Option<Sender<Job>>,
    results: Receiver<io::Result<()>>,
    preparation: Option<Receiver<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Saver {
    /// Starts the thread that writes `file`. It signals `waker` for each result.
    ///
    /// # Errors
    /// If a thread cannot be spawned.
    pub fn start(file: NodesFile, waker: Waker) -> io::Result<Saver> {
        let (jobs, incoming) = channel();
        let (outgoing, results) = channel();
        let file = Arc::new(Mutex::new(file));
        let worker = Worker { file: file.clone(), sync_at: None, incoming, outgoing, waker };
        let thread = std::thread::Builder::new().name("nodes.conf".into()).spawn(move || worker.run())?;
        Ok(Saver { file, jobs: Some(jobs), results, preparation: None, thread: Some(thread) })
    }

    /// See [`NodesFile::durable_text`]. This blocks, so it is only for startup.
    pub(crate) fn durable_text(&self) -> Option<String> {
        self.file.lock().ok()?.durable_text()
    }

    /// Queues a save of `text`.
    pub fn save(&self, text: String, outlives: Outlives) {
        self.submit(Job::Save(text, outlives));
    }

    /// Queues a move of the file to `path`.
    pub fn move_to(&self, path: PathBuf) {
        self.submit(Job::Move(path));
    }

    fn submit(&self, job: Job) {
        if let Some(jobs) = &self.jobs {
            // If the thread is gone, no result arrives, so the job is never mistaken for a success.
            let _ = jobs.send(job);
        }
    }

    /// Preallocates the file for a save that clients will wait for. Signals the waker when done.
    pub fn prepare(&mut self) {
        let (done, preparation) = channel();
        self.preparation = Some(preparation);
        self.submit(Job::Prepare(done));
    }

    /// Returns whether preallocation is in progress.
    pub fn is_preparing(&self) -> bool {
        self.preparation.as_ref().is_some_and(|done| done.try_recv() == Err(TryRecvError::Empty))
    }

    /// Overwrites an unsynced save with `text`, if that is possible without waiting. Returns whether `text` now survives a
    /// process crash. No other save may be in flight.
    pub fn overwrite(&self, text: &str) -> bool {
        self.file.try_lock().is_ok_and(|mut file| file.overwrite(text))
    }

    /// Returns the result of the last save, if it has completed.
    pub fn result(&self) -> Option<io::Result<()>> {
        self.results.try_recv().ok()
    }

    /// Blocks until all queued jobs are complete and fsynced, for at most `FINISH_TIMEOUT`. Later jobs are ignored.
    pub(crate) fn finish(&mut self) {
        drop(self.jobs.take());
        let Some(thread) = self.thread.take() else { return };
        let deadline = Instant::now() + FINISH_TIMEOUT;
        // The channel disconnects when the thread ends, which is after its last fsync.
        loop {
            match self.results.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                Ok(Ok(())) => {}
                Ok(Err(error)) => log::error!("Writing the cluster configuration file failed: {error}"),
                Err(RecvTimeoutError::Disconnected) => return drop(thread.join()),
                Err(RecvTimeoutError::Timeout) => {
                    return log::error!("Writing the cluster configuration file takes too long: exiting without it.");
                }
            }
        }
    }
}

impl Drop for Saver {
    fn drop(&mut self) {
        self.finish();
    }
}

/// The state of the saver thread.
struct Worker {
    file: Arc<Mutex<NodesFile>>,
    /// When the next fsync is due.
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
                        // The next save reuses nodes.conf.new, so rename the durable version first to avoid losing it.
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
                    // On failure, the next save takes the normal path, which reports the error.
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

    /// Waits for the next job, or times out when an fsync is due.
    fn next(&self) -> Result<Job, RecvTimeoutError> {
        match self.sync_at {
            None => self.incoming.recv().map_err(|_| RecvTimeoutError::Disconnected),
            // An overdue fsync takes priority, so that a stream of saves cannot starve it.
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
