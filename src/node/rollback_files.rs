//! Lists the rollback files and deletes those beyond the limits, on a background thread.
//!
//! Invariant: only files with the name that [`file_path`] gives are deleted.

use crate::config::memory::{free_memory, memory_reserve};
use crate::config::{Config, key};
use crate::{folder, memory_monitor};
use coreslot_cores::unpinned;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, SystemTime};
use std::{fs, io};

const FOLDER: &str = "rollback";
const TIME_FORMAT: &str = "%Y%m%dT%H%M%S%.3fZ";
/// Rollback files leave a tenth of the disk free, or else this many bytes.
const MAX_MARGIN: u64 = 1 << 30;
/// Bounds the work of a survey.
const MAX_FILES: usize = 32;

/// Returns the path of the rollback file for a time. It ends in `dbfilename`, because several nodes can share a directory.
pub fn file_path(config: &Config, unix_ms: u64) -> PathBuf {
    let time = jiff::Timestamp::from_millisecond(unix_ms as i64).unwrap_or_default();
    config.dir().join(FOLDER).join(format!("{}{}", time.strftime(TIME_FORMAT), suffix(config)))
}

fn suffix(config: &Config) -> String {
    format!("-{}", String::from_utf8_lossy(config.text(key!("dbfilename"))))
}

/// The state of the folder and its disk, after the deletions.
#[derive(Default)]
pub struct Survey {
    pub number: u64,
    pub files: Vec<PathBuf>,
    pub bytes: u64,
    /// Whether the disk is short although no rollback file is left.
    pub is_short: bool,
    pub lacks_room_to_save: bool,
}

pub struct Request {
    number: u64,
    dir: PathBuf,
    suffix: String,
    max_age: Duration,
    max_size: u64,
    is_in_memory: bool,
    creates_folder: bool,
    /// Whether a received snapshot takes the place of the next save.
    is_syncing: bool,
    spooled: u64,
}

impl Request {
    pub fn new(number: u64, config: &Config, creates_folder: bool, is_syncing: bool, spooled: u64) -> Request {
        Request {
            number,
            dir: config.dir().to_owned(),
            suffix: suffix(config),
            max_age: Duration::from_secs(config.number(key!("rollback-max-age"))),
            max_size: config.number(key!("rollback-max-size")),
            is_in_memory: config.is_dir_in_memory(),
            creates_folder,
            is_syncing,
            spooled,
        }
    }

    fn run(&self) -> Survey {
        if self.creates_folder {
            // The save reports a missing folder.
            _ = fs::create_dir(self.dir.join(FOLDER)).and_then(|()| folder::sync(&self.dir));
        }
        let files = self.list();
        let (free, margin) = self.space().unwrap_or((u64::MAX / 2, 0));
        let save = if self.is_syncing { 0 } else { memory_monitor::resident() };
        // Spools take at most half of the free space, so they need as much again.
        let room =
            (free + files.iter().map(|(.., size)| size).sum::<u64>()).saturating_sub(margin + save + self.spooled);
        let mut survey = Survey {
            number: self.number,
            is_short: room == 0,
            lacks_room_to_save: self.spooled > 0 && free < save + self.spooled / 2,
            ..Survey::default()
        };
        for (path, modified, size) in files {
            let limits = [
                (modified.elapsed().unwrap_or_default() >= self.max_age, "it is older than rollback-max-age"),
                (survey.bytes + size > self.max_size, "the files exceed rollback-max-size"),
                (survey.bytes + size > room, "the disk is nearly full"),
                (survey.files.len() >= MAX_FILES, "there are too many"),
            ];
            match limits.into_iter().find(|(is_exceeded, _)| *is_exceeded) {
                Some((_, reason)) if fs::remove_file(&path).is_ok() => {
                    log::warn!("Deleted the rollback file {}, because {reason}.", path.display())
                }
                _ => {
                    survey.bytes += size;
                    survey.files.push(path);
                }
            }
        }
        survey
    }

    /// Returns the files with their times and sizes, newest first.
    fn list(&self) -> Vec<(PathBuf, SystemTime, u64)> {
        let describe = |path: &Path| {
            let time = path.file_name()?.to_str()?.strip_suffix(&self.suffix)?;
            jiff::civil::DateTime::strptime(TIME_FORMAT, time).ok()?;
            let found = fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
            Some((path.to_owned(), found.modified().ok()?, found.len()))
        };
        let entries = fs::read_dir(self.dir.join(FOLDER)).into_iter().flatten().flatten();
        let mut files = Vec::from_iter(entries.filter_map(|entry| describe(&entry.path())));
        files.sort_by(|one, other| other.cmp(one));
        files
    }

    /// Returns the free bytes, and how many must stay free.
    fn space(&self) -> Option<(u64, u64)> {
        let disk = rustix::fs::statvfs(&self.dir).ok()?;
        let memory = self.is_in_memory.then(free_memory).flatten().map(|free| free.saturating_sub(memory_reserve()));
        let free = disk.f_bavail.saturating_mul(disk.f_frsize).min(memory.unwrap_or(u64::MAX / 2));
        Some((free, (disk.f_blocks.saturating_mul(disk.f_frsize) / 10).min(MAX_MARGIN)))
    }
}

/// The handle of the thread, which ends when this is dropped.
pub struct Janitor {
    requests: Sender<Request>,
    surveys: Receiver<Survey>,
}

impl Janitor {
    pub fn start() -> io::Result<Janitor> {
        let (requests, incoming) = channel::<Request>();
        let (outgoing, surveys) = channel();
        unpinned::spawn_light("rollback", move || {
            incoming.iter().for_each(|request| _ = outgoing.send(request.run()))
        })?;
        Ok(Janitor { requests, surveys })
    }

    pub fn request(&self, request: Request) {
        // The thread outlives this handle.
        _ = self.requests.send(request);
    }

    pub fn poll(&self) -> Option<Survey> {
        self.surveys.try_recv().ok()
    }
}
