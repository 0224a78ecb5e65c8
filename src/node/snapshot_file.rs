//! Files of whole data, snapshots and bases of the append-only log: written and read beside the bus core's thread,
//! which must not wait for a disk.
//!
//! It is written under another name, and gets its own only when all of it is on the disk: whatever happens, there is
//! either the old snapshot or the new one.

use crate::contract::settings::Settings;
use crate::cores::unpinned;
use crate::cores::wake::Waker;
use crate::data::key::KeyHasher;
use crate::data::load::{Loaded, Plan};
use crate::data::rdb::checksum::Checksum;
use crate::data::rdb::rewrite::Rewriter;
use crate::data::rdb::write;
use crate::node::bulk_file::{BulkFile, Policy};
use crate::node::folder;
use crate::node::load::load_file;
pub use crate::node::load::microseconds;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

/// How the file is written.
#[derive(Clone, Copy)]
pub enum Format {
    /// As it comes, with a checksum or without.
    Snapshot {
        /// With one.
        checked: bool,
    },
    /// As commands.
    Commands {
        /// The process's key hash.
        hasher: KeyHasher,
        /// The time to begin with, Unix seconds.
        stamp: Option<u64>,
    },
}

/// Which file is written.
pub struct Destination {
    /// Its name while it is being written.
    pub unfinished: PathBuf,
    /// Its name.
    pub path: PathBuf,
    /// Whether it keeps that name, which has to be on the disk then. A base gets another in the log's folder.
    pub keeps_name: bool,
    /// How it is written.
    pub format: Format,
    /// How it is cached and fsynced.
    pub policy: Policy,
}

/// What is written next.
enum Next {
    /// These bytes.
    Bytes(Vec<u8>),
    /// That was all.
    End,
}

/// The bus core's end of a file that is being written. Dropping it before the end leaves no file.
pub struct SnapshotWriter {
    next: Sender<Next>,
    results: Receiver<io::Result<Written>>,
}

/// How far a file is.
pub enum Written {
    /// One more piece.
    Piece,
    /// All of it, under its name.
    All,
}

impl SnapshotWriter {
    /// Begins a file. Rings `waker` at every piece.
    ///
    /// # Errors
    /// When there is no thread to be had.
    pub fn start(destination: Destination, waker: Waker) -> io::Result<SnapshotWriter> {
        let (next, incoming) = channel();
        let (outgoing, results) = channel();
        // Here, not by the thread: who ends the node finds all files there that he has to remove.
        let file = File::create(&destination.unfinished);
        unpinned::spawn("snapshot", move || {
            let tell = |written| {
                let listened = outgoing.send(Ok(written)).is_ok();
                waker.ring();
                listened
            };
            let result = file.and_then(|file| write_file(file, &destination, &incoming, tell));
            if result.is_err() {
                // It may not even be there.
                let _ = fs::remove_file(&destination.unfinished);
            }
            let _ = outgoing.send(result.map(|()| Written::All));
            waker.ring();
        })?;
        Ok(SnapshotWriter { next, results })
    }

    /// Has these bytes written.
    pub fn push(&self, bytes: Vec<u8>) {
        // A thread that is gone has said why.
        let _ = self.next.send(Next::Bytes(bytes));
    }

    /// Has the end written, and the file given its name.
    pub fn end(&self) {
        let _ = self.next.send(Next::End);
    }

    /// Returns what came of it so far, if there is something new.
    pub fn result(&self) -> Option<io::Result<Written>> {
        self.results.try_recv().ok()
    }
}

fn write_file(
    file: File,
    destination: &Destination,
    incoming: &Receiver<Next>,
    tell: impl Fn(Written) -> bool,
) -> io::Result<()> {
    let Destination { unfinished, path, keeps_name, format, policy } = destination;
    let mut form = Form::new(*format);
    let mut file = BulkFile::new(file.into(), *policy);
    file.append(&form.beginning())?;
    loop {
        match incoming.recv() {
            Ok(Next::Bytes(bytes)) => file.append(&form.convert(bytes)?)?,
            Ok(Next::End) => break,
            Err(_) => return Err(ErrorKind::Interrupted.into()),
        }
        if !tell(Written::Piece) {
            return Err(ErrorKind::Interrupted.into());
        }
    }
    file.append(&form.end())?;
    file.finish()?;
    // One that was given up meanwhile is of data that is no more.
    if !tell(Written::Piece) {
        return Err(ErrorKind::Interrupted.into());
    }
    fs::rename(unfinished, path)?;
    path.parent().filter(|_| *keeps_name).map_or(Ok(()), folder::sync)
}

/// What becomes of a snapshot on its way to the file.
enum Form {
    Snapshot(bool, Checksum),
    Commands(Box<Rewriter>, Option<u64>),
}

impl Form {
    fn new(format: Format) -> Form {
        match format {
            Format::Snapshot { checked } => Form::Snapshot(checked, Checksum::default()),
            Format::Commands { hasher, stamp } => Form::Commands(Box::new(Rewriter::new(hasher)), stamp),
        }
    }

    fn beginning(&self) -> Vec<u8> {
        match self {
            Form::Commands(_, Some(stamp)) => format!("#TS:{stamp}\r\n").into_bytes(),
            _ => Vec::new(),
        }
    }

    fn convert(&mut self, bytes: Vec<u8>) -> io::Result<Vec<u8>> {
        match self {
            Form::Snapshot(_, sum) => {
                sum.update(&bytes);
                Ok(bytes)
            }
            Form::Commands(rewriter, _) => {
                let mut commands = Vec::new();
                rewriter.push(bytes, &mut commands).map_err(io::Error::other)?;
                Ok(commands)
            }
        }
    }

    fn end(self) -> Vec<u8> {
        let mut end = Vec::new();
        if let Form::Snapshot(checked, mut sum) = self {
            write::end(&mut end);
            sum.update(&end);
            // 0 says that there is none.
            end.extend(if checked { sum.value() } else { 0 }.to_le_bytes());
        }
        end
    }
}

/// Loads a file from where it is; `progress` hears how many bytes were loaded. The end of the snapshot, from there.
///
/// # Errors
/// Says why it can't be read.
pub fn load_from(
    file: &mut File,
    plan: Plan,
    settings: &Settings,
    progress: impl Fn(u64),
) -> Result<(Loaded, u64), String> {
    load_file(file, &plan, settings, |bytes| {
        progress(bytes);
        Ok(())
    })
}

/// Deletes the files in `dir` that this process has begun and not ended, also those that it has given up: it ends, and the
/// threads that would see to that with it.
pub fn remove_unfinished(dir: &Path) {
    let own = std::process::id().to_string();
    let files = fs::read_dir(dir).into_iter().flatten().flatten();
    for file in files.filter(|file| is_unfinished(&file.file_name().to_string_lossy(), &own)) {
        let _ = fs::remove_file(file.path());
    }
}

/// Returns whether a file is called as those are that process `own` has not ended: `temp-OWN.rdb`, `temp-TIME.OWN.rdb`,
/// `temp-rewriteaof-OWN.1.aof`.
fn is_unfinished(name: &str, own: &str) -> bool {
    name.strip_prefix("temp-").is_some_and(|rest| rest.split(['-', '.']).any(|part| part == own))
}

/// How far a file is read.
pub enum Read {
    /// It has so many bytes.
    Total(u64),
    /// So many of them were read.
    Progress(u64),
    /// All of it; none: there is no such file.
    All(Option<Box<Loaded>>),
    /// It can't be read, for this reason.
    Failed(String),
}

/// A file that is being loaded.
pub struct SnapshotReader(Receiver<Read>);

impl SnapshotReader {
    /// Starts to load `path` by `plan`; `waker` rings at every event.
    ///
    /// # Errors
    /// When there is no thread to be had.
    pub fn start(path: PathBuf, plan: Plan, settings: Arc<Settings>, waker: Waker) -> io::Result<SnapshotReader> {
        let (outgoing, events) = channel();
        unpinned::spawn("loader", move || {
            let tell = |event| {
                // Nobody listens any more when the node ends.
                let _ = outgoing.send(event);
                waker.ring();
            };
            tell(read(&path, plan, &settings, &tell));
        })?;
        Ok(SnapshotReader(events))
    }

    /// Returns what came of it, if there is something new.
    pub fn event(&self) -> Option<Read> {
        self.0.try_recv().ok()
    }
}

fn read(path: &Path, plan: Plan, settings: &Settings, tell: &impl Fn(Read)) -> Read {
    let mut file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Read::All(None),
        Err(error) => return Read::Failed(error.to_string()),
    };
    tell(Read::Total(file.metadata().map_or(0, |found| found.len())));
    match load_from(&mut file, plan, settings, |bytes| tell(Read::Progress(bytes))) {
        Ok((loaded, _)) => Read::All(Some(Box::new(loaded))),
        Err(error) => Read::Failed(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_that_this_process_has_not_ended_are_known_by_their_names() {
        for name in ["temp-71.rdb", "temp-71.2.rdb", "temp-1797818086.71.rdb", "temp-rewriteaof-bg-71.3.aof"] {
            assert!(is_unfinished(name, "71"), "{name}");
        }
        for name in ["dump.rdb", "temp-7.rdb", "temp-710.2.rdb", "71.rdb"] {
            assert!(!is_unfinished(name, "71"), "{name}");
        }
    }
}
