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
    /// The files that were deleted before their age limit.
    pub evicted: Vec<PathBuf>,
    /// Whether the disk is short although no rollback file is left.
    pub is_short: bool,
    pub lacks_room_to_save: bool,
}

/// What else needs the disk.
#[derive(Clone, Copy)]
pub struct Demand {
    /// Whether a load or a full sync is replacing the data. No save is due then.
    pub is_loading: bool,
    /// The bytes that are spooled for replicas.
    pub spooled: u64,
    /// The size of the AOF's base.
    pub aof_base: u64,
    /// Whether the last save or AOF rewrite has failed.
    pub has_failed: bool,
}

/// Estimates the size of the next save: that of the last one, plus the memory that the process has gained since. The resident
/// memory alone would also count buffers and free pages, and ignore compression.
#[derive(Default)]
struct SaveEstimate {
    /// The sizes of the snapshots on disk, and the lowest resident memory since they have had those sizes.
    reference: Option<([u64; 3], u64)>,
}

impl SaveEstimate {
    fn update(&mut self, snapshots: [u64; 3], resident: u64, demand: Demand) -> u64 {
        if demand.is_loading {
            self.reference = None;
            return 0;
        }
        let unchanged = self.reference.filter(|(sizes, _)| *sizes == snapshots);
        let lowest = unchanged.map_or(resident, |(_, lowest)| lowest.min(resident));
        self.reference = Some((snapshots, lowest));
        let largest = snapshots.into_iter().max().unwrap_or(0);
        // A failure may mean that the estimate was too low.
        if demand.has_failed { resident.max(largest) } else { (largest + resident - lowest).min(resident) }
    }
}

pub struct Request {
    number: u64,
    dir: PathBuf,
    snapshot: PathBuf,
    suffix: String,
    max_age: Duration,
    max_size: u64,
    is_in_memory: bool,
    creates_folder: bool,
    demand: Demand,
    /// The files of rollbacks that discarded nothing.
    cancelled: Vec<PathBuf>,
}

impl Request {
    pub fn new(number: u64, config: &Config, creates_folder: bool, demand: Demand, cancelled: Vec<PathBuf>) -> Request {
        Request {
            number,
            dir: config.dir().to_owned(),
            snapshot: config.dir().join(&*String::from_utf8_lossy(config.text(key!("dbfilename")))),
            suffix: suffix(config),
            max_age: Duration::from_secs(config.number(key!("rollback-max-age"))),
            max_size: config.number(key!("rollback-max-size")),
            is_in_memory: config.is_dir_in_memory(),
            creates_folder,
            demand,
            cancelled,
        }
    }

    fn run(&self, estimate: &mut SaveEstimate) -> Survey {
        if self.creates_folder {
            // The save reports a missing folder.
            _ = fs::create_dir(self.dir.join(FOLDER)).and_then(|()| folder::sync(&self.dir));
        }
        for path in &self.cancelled {
            // The save may not have finished.
            _ = fs::remove_file(path);
        }
        let files = self.list();
        let (free, margin) = self.space().unwrap_or((u64::MAX / 2, 0));
        let Demand { is_loading, spooled, aof_base, .. } = self.demand;
        let resident = if is_loading { 0 } else { memory_monitor::resident() };
        let snapshot = fs::metadata(&self.snapshot).map_or(0, |found| found.len());
        let newest = files.first().map_or(0, |(.., size)| *size);
        let save = estimate.update([snapshot, aof_base, newest], resident, self.demand);
        // Spools take at most half of the free space, so they need as much again.
        let room = (free + files.iter().map(|(.., size)| size).sum::<u64>()).saturating_sub(margin + save + spooled);
        let mut survey = Survey {
            number: self.number,
            is_short: room == 0,
            // Postponing a save loses nothing, so this assumes the worst.
            lacks_room_to_save: spooled > 0 && free < resident + spooled / 2,
            ..Survey::default()
        };
        for (path, modified, size) in files {
            let is_expired = modified.elapsed().unwrap_or_default() >= self.max_age;
            let limits = [
                (is_expired, "it is older than rollback-max-age"),
                (survey.bytes + size > self.max_size, "the files exceed rollback-max-size"),
                (survey.bytes + size > room, "the disk is nearly full"),
                (survey.files.len() >= MAX_FILES, "there are too many"),
            ];
            match limits.into_iter().find(|(is_exceeded, _)| *is_exceeded) {
                Some((_, reason)) if fs::remove_file(&path).is_ok() => {
                    log::warn!("Deleted the rollback file {}, because {reason}.", path.display());
                    // A limit of 0 is the operator's request to delete the files.
                    if !is_expired && self.max_size > 0 {
                        survey.evicted.push(path);
                    }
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
            let mut estimate = SaveEstimate::default();
            for request in incoming {
                _ = outgoing.send(request.run(&mut estimate));
            }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_save_is_estimated_from_the_last_one_and_the_growth_since() {
        let idle = Demand { is_loading: false, spooled: 0, aof_base: 0, has_failed: false };
        let mut estimate = SaveEstimate::default();
        for (snapshot, resident, demand, expected) in [
            (2, 20, Demand { is_loading: true, ..idle }, 0),
            (2, 76, idle, 2),
            (2, 60, idle, 2),
            (2, 70, idle, 12),
            (5, 70, idle, 5),
            (5, 70, Demand { has_failed: true, ..idle }, 70),
        ] {
            assert_eq!(estimate.update([snapshot, 0, 1], resident, demand), expected);
        }
    }
}
