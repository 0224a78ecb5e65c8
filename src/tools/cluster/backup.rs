//! `coreslot cluster backup`: saves all slots to RDB files.
//!
//! A snapshot is valid for a slot only if the node owned that slot, and was not migrating it key by key, from the snapshot
//! request until the snapshot was taken. Keys of other slots are omitted from the file, and further snapshots fetch the missing
//! slots.

use super::download::{Offer, request_snapshot};
use super::member::{Access, Member, Row};
use super::router::Router;
use super::{Result, any_node, value};
use crate::data::rdb::partition::Partition;
use crate::node::folder;
use crate::slot::Slot;
use crate::slot::set::SlotSet;
use crate::tools::archive::manifest::{self, Part};
use crate::tools::archive::{at, location, sources};
use crate::tools::progress::{POLL_INTERVAL, Progress, in_parallel, print, size, time, unix_ms};
use clap::{Arg, ArgMatches, Command, value_parser};
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The maximum number of snapshots requested from one node.
const MAX_ROUNDS: usize = 10;
const SAVE_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

pub fn command() -> Command {
    Command::new("backup")
        .about("Save every slot to RDB files with a manifest, while clients keep working")
        .arg(any_node())
        .arg(
            Arg::new("FOLDER")
                .required(true)
                .value_parser(value_parser!(PathBuf))
                .help("A new or empty local directory"),
        )
        .arg(super::seconds("wait", "60", "How long to wait for a failover or an open slot"))
}

pub fn run(options: &ArgMatches, access: &Access) -> Result {
    let (folder, timeout) = (value::<PathBuf>(options, "FOLDER"), value(options, "wait"));
    location::require_local(&folder)?;
    let entry = access.member(&value::<String>(options, "cluster"))?;
    leftovers(&folder)?;
    let mut router = retry(timeout, || Router::new(&entry))?;
    if options.get_flag("dry-run") {
        for (node, slots) in router.shards() {
            print(format!("would save {} slots with {} keys from {node}", slots.len(), node.info()?.keys()));
        }
        return Ok(());
    }
    let started = time(unix_ms() / 1000);
    let _lock = prepare(&folder, &started)?;
    let (mut parts, mut missing, mut files) = (Vec::<Part>::new(), SlotSet::from_iter(Slot::all()), 1..);
    for _ in 0..MAX_ROUNDS {
        let owners = retry(timeout, || router.refresh().and_then(|()| find_owners(&router, &missing)))?;
        let jobs = Vec::from_iter(owners.into_iter().zip(files.by_ref().map(manifest::part_name)));
        for part in in_parallel(&jobs, |(owner, name)| save(owner.clone(), &folder, name))?.into_iter().flatten() {
            print(format!("{}: {} slots with {} keys from {}", part.name, part.slots.len(), part.keys, part.node));
            assert!(part.slots.without(&missing).is_empty(), "a slot is saved once");
            missing = missing.without(&part.slots);
            parts.push(part);
        }
        if missing.is_empty() {
            in_parallel(&parts, |part| part.open(&folder).map(drop).map_err(at(&folder.join(&part.name))))?;
            manifest::write(&folder, &started, Some(&parts)).map_err(at(&folder))?;
            let (keys, bytes) = parts.iter().fold((0, 0), |(keys, bytes), part| (keys + part.keys, bytes + part.size));
            print(format!("the backup is complete: {keys} keys, {}, in {}", size(bytes), folder.display()));
            return Ok(());
        }
        print(format!("{} slots were moving or unavailable, and will be fetched again", missing.len()));
    }
    Err(format!("the slots {missing} are still missing after {MAX_ROUNDS} attempts: run coreslot cluster check"))
}

fn retry<T>(timeout: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let (started, mut progress) = (Instant::now(), Progress::start());
    loop {
        match attempt() {
            Err(error) if started.elapsed() < timeout => progress.report(&format!("waiting: {error}")),
            result => return result,
        }
        std::thread::sleep(4 * POLL_INTERVAL);
    }
}

/// Returns the RDB files left by an interrupted backup. Fails unless the directory is missing, is empty, or holds an unfinished
/// backup.
fn leftovers(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut paths = if folder.exists() { sources::list(folder)? } else { Vec::new() };
    paths.retain(|path| !path.ends_with("lost+found"));
    if !paths.is_empty() && !matches!(manifest::read_unchecked(folder), Ok(None)) {
        return Err(format!(
            "{} is not empty: choose a new directory, because a backup is never overwritten",
            folder.display()
        ));
    }
    paths.retain(|path| manifest::is_part(path));
    Ok(paths)
}

/// Deletes the files of an interrupted backup, and writes a manifest that marks the new backup as unfinished. Returns the handle
/// that holds the directory's lock.
fn prepare(directory: &Path, started: &str) -> Result<File> {
    directory.parent().map_or(Ok(()), fs::create_dir_all).map_err(at(directory))?;
    let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(directory);
    let lock = created.and_then(|()| File::open(directory)).map_err(at(directory))?;
    // Ignore other locking errors, because some network file systems cannot lock a directory.
    if let Err(fs::TryLockError::WouldBlock) = lock.try_lock() {
        return Err(at(directory)("another backup is writing there"));
    }
    leftovers(directory)?.iter().try_for_each(fs::remove_file).map_err(at(directory))?;
    manifest::write(directory, started, None).map_err(at(directory))?;
    directory.parent().map_or(Ok(()), folder::sync).map_err(at(directory))?;
    Ok(lock)
}

/// A node, and the slots that it has owned without interruption.
#[derive(Clone)]
struct Owner {
    node: Member,
    slots: SlotSet,
    last: Row,
}

impl Owner {
    fn poll(&mut self) -> Result {
        let row = self.node.myself()?;
        // If the node has a new config epoch but no new slots, some slots may have migrated away and back since the last poll. It
        // is unknown which ones, so treat all slots as lost.
        let is_unexplained = row.epoch != self.last.epoch && row.slots.without(&self.last.slots).is_empty();
        let lost = if is_unexplained { self.slots.clone() } else { self.slots.without(&row.slots) };
        (self.slots, self.last) = (self.slots.without(&lost).without(&row.open), row);
        Ok(())
    }

    /// Waits for a running snapshot to finish. The node might otherwise serve our request from that snapshot, whose data predates
    /// the request.
    fn wait_for_save(&mut self) -> Result {
        let (started, mut progress) = (Instant::now(), Progress::start());
        while self.node.field("INFO persistence", "rdb_bgsave_in_progress")? == "1" {
            if started.elapsed() > SAVE_TIMEOUT {
                return Err(format!("{} has not finished its snapshot: check its log", self.node));
            }
            progress.report(&format!("waiting for {} to finish another snapshot", self.node));
            std::thread::sleep(POLL_INTERVAL);
            self.poll()?;
        }
        Ok(())
    }
}

/// Returns the nodes that can supply some of the `missing` slots. Each slot is assigned to at most one node.
fn find_owners(router: &Router, missing: &SlotSet) -> Result<Vec<Owner>> {
    let rows = router.primaries().iter().map(Member::myself).collect::<Result<Vec<_>>>()?;
    // Skip slots that any node marks as migrating or importing: an importing node may hold keys even if the owner shows no
    // migration.
    let available = rows.iter().fold(missing.clone(), |slots, row| slots.without(&row.open));
    let owners = router.shards().zip(rows).map(|((node, slots), last)| {
        let slots = slots.iter().filter(|slot| available.has(*slot) && last.slots.has(*slot)).collect();
        Owner { node: node.clone(), slots, last }
    });
    let owners = Vec::from_iter(owners.filter(|owner| !owner.slots.is_empty()));
    if owners.is_empty() {
        return Err(format!("the slots {missing} are being migrated: finish that first (redis-cli --cluster fix)"));
    }
    Ok(owners)
}

/// Saves one snapshot. Returns `None` after a retryable failure.
fn save(mut owner: Owner, folder: &Path, name: &str) -> Result<Option<Part>> {
    let (node, path) = (owner.node.clone(), folder.join(name));
    let give_up = |error: String| {
        print(format!("warning: {error}"));
        Ok(None)
    };
    let download = match owner.wait_for_save().and_then(|()| request_snapshot(&node, false, || owner.poll())) {
        Ok(Offer::Forbidden(error)) => return Err(format!("{node}: {error}. A backup needs +psync and +replconf")),
        Ok(_) if owner.slots.is_empty() => return Ok(None),
        Ok(Offer::Snapshot(download)) => download,
        Err(error) => return give_up(error),
    };
    let mut file =
        File::options().read(true).write(true).create_new(true).mode(0o600).open(&path).map_err(at(&path))?;
    let (mut partition, mut stored) = (Partition::new(1, |slot| owner.slots.has(slot).then_some(0)), Ok(()));
    let unreadable = |error| format!("cannot read the snapshot of {node}: {error}");
    let received = download.receive(|bytes| {
        stored =
            partition.push(bytes).map_err(unreadable).and_then(|parts| file.write_all(&parts[0]).map_err(at(&path)));
        stored.clone()
    });
    if let Err(error) = received {
        return stored.and(fs::remove_file(&path).map_err(at(&path))).and_then(|()| give_up(error));
    }
    let (keys, size, mut checksum) =
        (partition.keys().map_err(unreadable)?, file.metadata().map_err(at(&path))?.len(), [0; 8]);
    file.read_exact_at(&mut checksum, size - 8).and_then(|()| file.sync_all()).map_err(at(&path))?;
    let checksum = u64::from_le_bytes(checksum);
    Ok(Some(Part {
        name: name.into(),
        node: node.to_string(),
        node_id: Some(node.id.clone()),
        slots: owner.slots,
        keys,
        size,
        checksum,
    }))
}
