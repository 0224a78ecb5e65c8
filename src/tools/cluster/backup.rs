//! `coreslot cluster backup`: streams all slots to RDB files.
//!
//! A file omits the slots that moved while its snapshot was requested, and further snapshots fetch them.

mod destination;
mod owner;

use super::download::Offer;
use super::mark::Mark;
use super::member::{Access, Member};
use super::router::Router;
use super::{Result, any_node, option, switch, value};
use crate::data::rdb::partition::Partition;
use crate::slot::Slot;
use crate::slot::set::SlotSet;
use crate::tools::archive::location::Location;
use crate::tools::archive::manifest::{Manifest, Part};
use crate::tools::archive::{at, series};
use crate::tools::guard::{self, Step};
use crate::tools::progress::{POLL_INTERVAL, Progress, in_parallel, print, size, time};
use clap::builder::NonEmptyStringValueParser;
use clap::{Arg, ArgMatches, Command, value_parser};
use destination::Destination;
use owner::Owner;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The maximum number of snapshots requested from one node.
const MAX_ROUNDS: usize = 10;
/// Later rounds read from the primaries, in case the replicas are at fault.
const REPLICA_ROUNDS: usize = 3;
/// The pause after a round that saved nothing doubles from the first of these to the second.
const MIN_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

pub fn command() -> Command {
    Command::new("backup")
        .about("Save a cluster or a standalone server to RDB files with a manifest, while clients keep working")
        .arg(any_node())
        .arg(
            Arg::new("FOLDER")
                .required(true)
                .value_parser(value_parser!(PathBuf))
                .help("A new or empty directory: a local path, s3://BUCKET/PATH or rclone://REMOTE/PATH"),
        )
        .arg(
            option("keep", "N", "Save to a dated subdirectory, then delete all but this cluster's newest N")
                .value_parser(value_parser!(u32).range(1..)),
        )
        .arg(
            option("name", "NAME", "Recognize this cluster's backups by a name, instead of its node IDs")
                .value_parser(NonEmptyStringValueParser::new()),
        )
        .arg(switch("from-replicas", "Read each shard from a replica that is in sync, if it has one"))
        .arg(
            option("metrics-file", "FILE", "After a success, write its time and size for Prometheus")
                .value_parser(value_parser!(PathBuf)),
        )
        .arg(super::seconds("wait", "60", "How long to wait for a failover or an open slot"))
}

pub fn run(options: &ArgMatches, access: &Access) -> Result {
    let (root, keep) = (Location::parse(&value::<PathBuf>(options, "FOLDER"))?, options.get_one::<u32>("keep"));
    let (entry, started, metrics) =
        (access.entry(options)?, jiff::Timestamp::now(), options.get_one::<PathBuf>("metrics-file"));
    metrics.map(|path| temporary_beside(path)).transpose()?;
    if keep.is_some() && series::Backup::find(root.clone())?.is_some() {
        return Err(format!("{root} is a backup itself: with --keep, name a directory for all backups"));
    }
    let (name, origin) = (series::name(started), origin(options, &entry)?);
    let folder = if keep.is_some() { root.join(&name) } else { root.clone() };
    let obsolete = |keys| keep.map_or(Ok(Vec::new()), |keep| series::obsolete(&root, &name, keys, &origin, *keep));
    Destination::check(&folder)?;
    let router = retry(value(options, "wait"), || Router::new(&entry))?;
    if options.get_flag("dry-run") {
        let copy = if options.get_flag("from-replicas") { "a replica of " } else { "" };
        let mut total = 0;
        for (node, slots) in router.shards() {
            let keys = node.info()?.keys();
            print(format!("would save {} slots with {keys} keys from {copy}{node}", slots.len()));
            total += keys;
        }
        obsolete(total)?.iter().for_each(|backup| print(format!("would then delete {}", backup.folder)));
        return Ok(());
    }
    let started = started.as_second() as u64;
    let mut destination =
        Destination::begin(&folder, Manifest { started: time(started), origin: origin.clone(), parts: None })?;
    let saved = save_all(options, router, &folder, &mut destination)?;
    let is_restoring = saved.iter().any(|saved| saved.is_restoring);
    if is_restoring {
        print("warning: the cluster has an unfinished restore, so this backup lacks keys");
    }
    let parts = Vec::from_iter(saved.into_iter().map(|saved| saved.part));
    let (keys, bytes) = parts.iter().fold((0, 0), |(keys, bytes), part| (keys + part.keys, bytes + part.size));
    destination.complete(parts)?;
    print(format!("the backup is complete: {keys} keys, {}, in {folder}", size(bytes)));
    metrics.map_or(Ok(()), |path| write_metrics(path, &root, [started, keys, bytes]))?;
    // The oldest go first, because they may be recognized only through later ones.
    for backup in obsolete(keys)?.into_iter().rev() {
        let permit = guard::permit(false, || {
            let is_newer_complete = series::Backup::find(folder.clone())?.is_some_and(|new| new.is_complete());
            Ok(Step::Prune { is_newer_complete, is_restoring })
        })?;
        print(format!("deleting {}", backup.folder));
        backup.remove(permit)?;
    }
    Ok(())
}

/// Returns what identifies the source of a backup.
fn origin(options: &ArgMatches, entry: &Member) -> Result<Vec<String>> {
    Ok(match options.get_one::<String>("name") {
        Some(name) => vec![name.clone()],
        None if entry.is_cluster() => {
            entry.rows()?.into_iter().filter(|row| !row.is("handshake")).map(|row| row.id).collect()
        }
        None if entry.ip.is_loopback() => vec![format!("{}:{}", super::host_name(), entry.port())],
        None => vec![format!("{}:{}", entry.ip, entry.port())],
    })
}

/// One snapshot of a backup.
struct Saved {
    part: Part,
    /// Whether it has the [`Mark`] of an unfinished restore.
    is_restoring: bool,
}

fn save_all(
    options: &ArgMatches,
    mut router: Router,
    folder: &Location,
    destination: &mut Destination,
) -> Result<Vec<Saved>> {
    let (mut parts, mut missing) = (Vec::new(), SlotSet::from_iter(Slot::all()));
    let mut backoff = Duration::ZERO;
    for round in 0..MAX_ROUNDS {
        if !backoff.is_zero() {
            print(format!("the next attempt starts in {} s", backoff.as_secs_f64()));
            std::thread::sleep(backoff);
        }
        backoff = (2 * backoff).clamp(MIN_BACKOFF, MAX_BACKOFF).min(value(options, "wait"));
        let owners = retry(value(options, "wait"), || Owner::find_all(&mut router, &missing))?;
        let jobs = Vec::from_iter(owners.into_iter().map(|owner| (owner, destination.new_name())));
        let prefers_replica = options.get_flag("from-replicas") && round < REPLICA_ROUNDS;
        for saved in in_parallel(&jobs, |(owner, name)| save(owner.clone(), prefers_replica, folder, name))?
            .into_iter()
            .flatten()
        {
            let part = &saved.part;
            print(format!("{}: {} slots with {} keys from {}", part.name, part.slots.len(), part.keys, part.node));
            assert!(part.slots.without(&missing).is_empty(), "a slot is saved once");
            missing = missing.without(&part.slots);
            parts.push(saved);
            backoff = Duration::ZERO;
        }
        if missing.is_empty() {
            return Ok(parts);
        }
        print(format!("{} slots were moving or unavailable, and will be fetched again", missing.len()));
    }
    Err(format!("the slots {missing} are still missing after {MAX_ROUNDS} attempts: see the warnings above"))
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

/// Saves one snapshot. Returns `None` after a retryable failure.
fn save(mut owner: Owner, prefers_replica: bool, folder: &Location, name: &str) -> Result<Option<Saved>> {
    let give_up = |error: String| {
        print(format!("warning: {error}"));
        Ok(None)
    };
    let (file, memory) = (folder.join(name), owner.node.info().map_or(0, |info| info.number("used_memory")));
    let (node, download) = match owner.request(prefers_replica) {
        Ok((node, Offer::Forbidden(error))) => {
            return Err(format!("{node}: {error}. A backup needs +psync and +replconf"));
        }
        Ok(_) if owner.slots.is_empty() => return Ok(None),
        Ok((node, Offer::Snapshot(download))) => (node, download),
        Err(error) => return give_up(error),
    };
    // Packed JSON and shared field names can make a file several times larger than the data in memory.
    let (mut output, mut size, mut checksum) = (file.create(5 * memory)?, 0, 0_u64);
    let (mut partition, mut stored) = (Partition::new(1, |slot| owner.slots.has(slot).then_some(0)), Ok(()));
    let unreadable = |error| format!("cannot read the snapshot of {node}: {error}");
    let received = download.receive(|bytes| {
        stored = partition.push(bytes).map_err(unreadable).and_then(|parts| {
            size += parts[0].len() as u64;
            // The last 8 bytes of an RDB file are its checksum, in little endian.
            checksum = parts[0].iter().rev().take(8).rfold(checksum, |sum, byte| sum >> 8 | u64::from(*byte) << 56);
            output.write(&parts[0]).map_err(|error| file.explain(error))
        });
        stored.clone()
    });
    if let Err(error) = received {
        let freed = if let Location::Local(_) = file { file.remove() } else { Ok(()) };
        return stored.and(freed).and_then(|()| give_up(error));
    }
    let (keys, node_id) = (partition.keys().map_err(unreadable)?, node.is_cluster().then(|| node.id.clone()));
    output.finish().map_err(|error| file.explain(error))?;
    let is_restoring = partition.libraries().iter().any(|code| Mark::from_code(code).is_some());
    let part = Part { name: name.into(), node: node.to_string(), node_id, slots: owner.slots, keys, size, checksum };
    Ok(Some(Saved { part, is_restoring }))
}

fn temporary_beside(path: &Path) -> Result<tempfile::NamedTempFile> {
    let directory = path.parent().filter(|_| !path.is_dir()).ok_or_else(|| at(path)("expected the name of a file"))?;
    tempfile::NamedTempFile::new_in(directory).map_err(at(path))
}

fn write_metrics(path: &Path, root: &Location, values: [u64; 3]) -> Result {
    let label = crate::base::escape::line(&root.to_string()).replace('\\', "\\\\").replace('"', "\\\"");
    let metrics = [("timestamp_seconds", "Start time"), ("keys", "Keys"), ("bytes", "Size")].into_iter().zip(values);
    let text = String::from_iter(metrics.map(|((name, help), value)| {
        let name = format!("coreslot_backup_{name}");
        format!("# HELP {name} {help} of the last verified backup.\n# TYPE {name} gauge\n{name}{{folder=\"{label}\"}} {value}\n")
    }));
    let file = temporary_beside(path)?;
    std::fs::write(&file, text).map_err(at(path))?;
    std::fs::set_permissions(&file, PermissionsExt::from_mode(0o644)).map_err(at(path))?;
    file.persist(path).map(drop).map_err(at(path))
}
