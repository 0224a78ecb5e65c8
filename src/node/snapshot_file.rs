//! Writes and reads snapshots and AOF base files on background threads, because the bus core must not block on disk I/O.
//!
//! A file is written under a temporary name and renamed after its fsync, so a crash leaves either the old snapshot or the new
//! one.

use crate::bulk_file::{BulkFile, Policy};
use crate::folder;
pub use crate::load::microseconds;
use crate::load::{Snapshot, load_file};
use coreslot_contract::settings::Settings;
use coreslot_cores::unpinned;
use coreslot_cores::wake::Waker;
use coreslot_replication::lineage::Lineage;
use coreslot_storage::key::KeyHasher;
use coreslot_storage::load::{Loaded, Plan};
use coreslot_storage::rdb::checksum::Checksum;
use coreslot_storage::rdb::rewrite::Rewriter;
use coreslot_storage::rdb::write;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};

/// The format of the output file.
#[derive(Clone, Copy)]
pub enum Format {
    /// An RDB file.
    Snapshot {
        /// Whether to write a checksum.
        checked: bool,
    },
    /// A sequence of commands that rebuilds the dataset.
    Commands {
        /// The hasher that this process uses for keys.
        hasher: KeyHasher,
        /// The initial timestamp annotation, in Unix seconds.
        stamp: Option<u64>,
    },
}

/// The file to write.
pub struct Destination {
    /// The temporary path.
    pub unfinished: PathBuf,
    /// The path after completion.
    pub path: PathBuf,
    /// Whether `path` is the file's final name, in which case the rename must be fsynced. False for an AOF base, which is later
    /// moved into the AOF directory.
    pub keeps_name: bool,
    /// The format of the file.
    pub format: Format,
    /// How the file uses the page cache, and when it is fsynced.
    pub policy: Policy,
}

/// A message to the writer thread.
enum Request {
    /// Bytes to append.
    Bytes(Vec<u8>),
    /// The end of the snapshot.
    End,
}

/// The bus core's handle to a file being written. Dropping it before completion deletes the file.
pub struct SnapshotWriter {
    requests: Sender<Request>,
    results: Receiver<io::Result<Written>>,
}

/// The writer's progress.
pub enum Written {
    /// Another chunk was written.
    Piece,
    /// The file is complete and renamed.
    All,
}

impl SnapshotWriter {
    /// Starts writing a file. Signals `waker` after each chunk.
    ///
    /// # Errors
    /// If a thread cannot be spawned.
    pub fn start(destination: Destination, waker: Waker) -> io::Result<SnapshotWriter> {
        let (requests, incoming) = channel();
        let (outgoing, results) = channel();
        // Create the file before spawning the thread, so that the cleanup at shutdown cannot miss it.
        let file = File::create(&destination.unfinished);
        unpinned::spawn("snapshot", move || {
            let notify = |written| {
                let delivered = outgoing.send(Ok(written)).is_ok();
                waker.ring();
                delivered
            };
            let result = file.and_then(|file| write_file(file, &destination, &incoming, notify));
            if result.is_err() {
                // Ignore a failed removal: the file may never have been created.
                let _ = fs::remove_file(&destination.unfinished);
            }
            let _ = outgoing.send(result.map(|()| Written::All));
            waker.ring();
        })?;
        Ok(SnapshotWriter { requests, results })
    }

    /// Queues bytes for writing.
    pub fn push(&self, bytes: Vec<u8>) {
        // Ignore a failed send: a thread that has exited has already reported its error.
        let _ = self.requests.send(Request::Bytes(bytes));
    }

    /// Asks the thread to finish and rename the file.
    pub fn end(&self) {
        let _ = self.requests.send(Request::End);
    }

    /// Returns the next progress report or error, if any.
    pub fn result(&self) -> Option<io::Result<Written>> {
        self.results.try_recv().ok()
    }
}

fn write_file(
    file: File,
    destination: &Destination,
    incoming: &Receiver<Request>,
    notify: impl Fn(Written) -> bool,
) -> io::Result<()> {
    let Destination { unfinished, path, keeps_name, format, policy } = destination;
    let mut encoder = Encoder::new(*format);
    let mut file = BulkFile::new(file.into(), *policy);
    file.append(&encoder.header())?;
    loop {
        match incoming.recv() {
            Ok(Request::Bytes(bytes)) => file.append(&encoder.convert(bytes)?)?,
            Ok(Request::End) => break,
            Err(_) => return Err(ErrorKind::Interrupted.into()),
        }
        if !notify(Written::Piece) {
            return Err(ErrorKind::Interrupted.into());
        }
    }
    file.append(&encoder.trailer())?;
    file.finish()?;
    // Do not install a snapshot that was cancelled meanwhile: its data is obsolete.
    if !notify(Written::Piece) {
        return Err(ErrorKind::Interrupted.into());
    }
    fs::rename(unfinished, path)?;
    path.parent().filter(|_| *keeps_name).map_or(Ok(()), folder::sync)
}

/// Converts the snapshot stream to the output format.
enum Encoder {
    Snapshot(bool, Checksum),
    Commands(Box<Rewriter>, Option<u64>),
}

impl Encoder {
    fn new(format: Format) -> Encoder {
        match format {
            Format::Snapshot { checked } => Encoder::Snapshot(checked, Checksum::default()),
            Format::Commands { hasher, stamp } => Encoder::Commands(Box::new(Rewriter::new(hasher)), stamp),
        }
    }

    fn header(&self) -> Vec<u8> {
        match self {
            Encoder::Commands(_, Some(stamp)) => format!("#TS:{stamp}\r\n").into_bytes(),
            _ => Vec::new(),
        }
    }

    fn convert(&mut self, bytes: Vec<u8>) -> io::Result<Vec<u8>> {
        match self {
            Encoder::Snapshot(_, sum) => {
                sum.update(&bytes);
                Ok(bytes)
            }
            Encoder::Commands(rewriter, _) => {
                let mut commands = Vec::new();
                rewriter.push(bytes, &mut commands).map_err(io::Error::other)?;
                Ok(commands)
            }
        }
    }

    fn trailer(self) -> Vec<u8> {
        let mut end = Vec::new();
        if let Encoder::Snapshot(checked, mut sum) = self {
            write::end(&mut end);
            sum.update(&end);
            // 0 means no checksum.
            end.extend(if checked { sum.value() } else { 0 }.to_le_bytes());
        }
        end
    }
}

/// Loads a snapshot from the file's current position. Returns the data and the snapshot's length in bytes. Calls `progress` with
/// the number of bytes loaded so far.
///
/// # Errors
/// If the file is unreadable or invalid.
pub fn load_from(
    file: &mut File,
    plan: Plan,
    settings: &Settings,
    progress: impl Fn(u64),
) -> Result<(Loaded, u64), String> {
    load_snapshot(file, &plan, settings, progress).map(|(snapshot, end)| (snapshot.loaded, end))
}

/// Like [`load_from`], but returns all the metadata.
pub(crate) fn load_snapshot(
    file: &File,
    plan: &Plan,
    settings: &Settings,
    progress: impl Fn(u64),
) -> Result<(Snapshot, u64), String> {
    load_file(file, plan, settings, |bytes| {
        progress(bytes);
        Ok(())
    })
}

/// Deletes this process's temporary files in `dir`, including abandoned ones. Called at shutdown, because the process may exit
/// before the writer threads delete their files.
pub fn remove_unfinished(dir: &Path) {
    let pid = std::process::id().to_string();
    let files = fs::read_dir(dir).into_iter().flatten().flatten();
    for file in files.filter(|file| is_unfinished(&file.file_name().to_string_lossy(), &pid)) {
        let _ = fs::remove_file(file.path());
    }
}

/// Returns whether `name` is a temporary file of process `pid`: `temp-PID.rdb`, `temp-TIME.PID.rdb` or
/// `temp-rewriteaof-PID.1.aof`.
fn is_unfinished(name: &str, pid: &str) -> bool {
    // The PID is the first number with at most 7 digits. A timestamp has more, and a save's sequence number comes later.
    let may_be_pid = |part: &&str| part.len() <= 7 && part.parse::<u32>().is_ok();
    name.strip_prefix("temp-").is_some_and(|rest| rest.split(['-', '.']).find(may_be_pid) == Some(pid))
}

/// The reader's progress.
pub enum Read {
    /// The file size in bytes.
    Total(u64),
    /// The number of bytes read so far.
    Progress(u64),
    /// The loaded data, or `None` if the file does not exist.
    All(Option<Box<Loaded>>),
    /// Loading failed for this reason.
    Failed(String),
}

/// A file that is being loaded.
pub struct SnapshotReader {
    events: Receiver<Read>,
    lineage: Arc<OnceLock<(Lineage, bool)>>,
}

impl SnapshotReader {
    /// Starts loading `path` according to `plan`. Signals `waker` for each event.
    ///
    /// # Errors
    /// If a thread cannot be spawned.
    pub fn start(path: PathBuf, plan: Plan, settings: Arc<Settings>, waker: Waker) -> io::Result<SnapshotReader> {
        let (outgoing, events) = channel();
        let lineage = Arc::new(OnceLock::new());
        let reader = SnapshotReader { events, lineage: lineage.clone() };
        unpinned::spawn("loader", move || {
            let notify = |event| {
                // This only fails during shutdown.
                let _ = outgoing.send(event);
                waker.ring();
            };
            notify(read(&path, plan, &settings, &lineage, &notify));
        })?;
        Ok(reader)
    }

    /// Returns the next event, if any.
    pub fn event(&self) -> Option<Read> {
        self.events.try_recv().ok()
    }

    /// Returns the lineage of the loaded data, after [`Read::All`].
    pub(crate) fn lineage(&self) -> Option<&Lineage> {
        self.lineage.get().map(|(lineage, _)| lineage)
    }

    /// Returns whether a node saved the file for itself, rather than for a full sync.
    pub(crate) fn is_saved(&self) -> bool {
        self.lineage.get().is_some_and(|(_, is_saved)| *is_saved)
    }
}

fn read(
    path: &Path,
    plan: Plan,
    settings: &Settings,
    lineage: &OnceLock<(Lineage, bool)>,
    notify: &impl Fn(Read),
) -> Read {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Read::All(None),
        Err(error) => return Read::Failed(error.to_string()),
    };
    notify(Read::Total(file.metadata().map_or(0, |found| found.len())));
    match load_snapshot(&file, &plan, settings, |bytes| notify(Read::Progress(bytes))) {
        Ok((snapshot, _)) => {
            lineage.get_or_init(|| (snapshot.origin().into_lineage(), snapshot.extra.is_saved));
            Read::All(Some(Box::new(snapshot.loaded)))
        }
        Err(error) => Read::Failed(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_temporary_files_are_recognized() {
        for name in ["temp-71.rdb", "temp-71.2.rdb", "temp-1797818086.71.rdb", "temp-rewriteaof-bg-71.3.aof"] {
            assert!(is_unfinished(name, "71"), "{name}");
        }
        for name in ["dump.rdb", "temp-7.rdb", "temp-710.2.rdb", "temp-9.71.rdb", "temp-rewriteaof-9.71.aof", "71.rdb"]
        {
            assert!(!is_unfinished(name, "71"), "{name}");
        }
    }
}
