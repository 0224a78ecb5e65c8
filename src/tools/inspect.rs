//! `coreslot check`: verifies data directories, backups and single files. It is read-only, and loads one key at a time.

use super::archive::fetch::{Fetcher, newest_of_series};
use super::archive::file::{DataFile, Entry};
use super::archive::location::Location;
use super::archive::renames::Renames;
use super::archive::sources::{aof_files, backup_folder, has_extension, list};
use super::archive::units::{self, Unit};
use super::archive::{manifest, series};
use crate::base::{escape, text_file};
use crate::cluster::nodes_conf::NodesConf;
use crate::contract::topology::NodeFlags;
use crate::data::plane::catalogue::search_commands;
use crate::data::rdb::keyless::Record;
use crate::data::rdb::read::Item;
use crate::data::rdb::reports_unsupported;
use crate::node::aof::directory::{Directory, Names};
use crate::node::config::{Config, key};
use clap::{Arg, Command, value_parser};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::{self, Display, Formatter};
use std::fs;
use std::io::{ErrorKind, Write};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The number of unrecognized files that a report names.
const MAX_UNCHECKED: usize = 10;

/// Runs the tool; the first argument is its name.
pub fn main(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let paths = Arg::new("PATH").num_args(1..).required(true).value_parser(value_parser!(PathBuf));
    let options = Command::new("coreslot check")
        .bin_name("coreslot check")
        .about("Verify files without changing them. Exits with 1 if any is damaged, unsupported or missing.")
        .after_help("For a running cluster, use coreslot cluster check HOST:PORT.")
        .arg(
            paths.help("A backup, a data or AOF directory, or an RDB, AOF or nodes.conf file; also s3:// or rclone://"),
        )
        .arg(
            super::access::option(
                "max-age",
                "AGE",
                "Only check that the newest complete backup is at most this old, such as 26h",
            )
            .value_parser(parse_age),
        )
        .arg(Renames::argument())
        .get_matches_from(arguments);
    let (mut status, renames) = (ExitCode::SUCCESS, Renames::from_options(&options));
    for path in options.get_many::<PathBuf>("PATH").into_iter().flatten() {
        let result = Location::parse(path).and_then(|location| match options.get_one("max-age") {
            Some(limit) => check_age(&location, *limit),
            None => check(location, &renames),
        });
        if result.inspect_err(|error| eprintln!("coreslot check: {}", escape::line(error))) != Ok(true) {
            status = ExitCode::FAILURE;
        }
    }
    status
}

/// Prints a report, and returns whether all files are valid. Of a remote series, it downloads only the newest backup.
fn check(mut location: Location, renames: &Renames) -> super::Result<bool> {
    if matches!(location, Location::Remote(..)) {
        location = newest_of_series(&location, series::Backup::is_finished)?.unwrap_or(location);
    }
    let mut fetcher = Fetcher::default();
    let path = fetcher.fetch(&location)?;
    let mut inspection = Inspection::start(&path);
    inspection.add_path(&path, renames);
    inspection.is_whole &=
        inspection.has_data || inspection.has_nodes || (!path.is_dir() && inspection.lines.len() > 1);
    let inspection = inspection.finish();
    // Ignore a closed pipe: the exit status still reports the result.
    _ = write!(std::io::stdout(), "{}", fetcher.with_urls(inspection.to_string()));
    Ok(inspection.is_whole)
}

fn parse_age(text: &str) -> Result<jiff::SignedDuration, &'static str> {
    let age = text.parse::<jiff::Span>().and_then(|span| span.to_duration(jiff::SpanRelativeTo::days_are_24_hours()));
    age.ok().filter(|age| age.is_positive()).ok_or("expected a duration such as 90m, 26h or 2d")
}

fn check_age(location: &Location, limit: jiff::SignedDuration) -> super::Result<bool> {
    let backup = series::newest(location, series::Backup::is_complete)?;
    let started = backup.manifest.started.parse().map_err(|_| backup.folder.explain("its start time is invalid"))?;
    let age = jiff::SignedDuration::from_secs(jiff::Timestamp::now().duration_since(started).as_secs());
    let verdict = if age.abs() > limit { ": check the job that makes the backups" } else { "" };
    super::progress::print(format!("the newest complete backup, {}, is {age:#} old{verdict}", backup.folder));
    Ok(verdict.is_empty())
}

/// The results of checking a set of files.
#[derive(Default)]
pub struct Inspection {
    lines: Vec<String>,
    /// Whether all files are valid, so that a node could start and load them.
    pub is_whole: bool,
    is_damaged: bool,
    /// Whether there is more than a valid nodes.conf and empty files without a manifest.
    has_data: bool,
    /// Whether there is a nodes.conf, which is all that the directory of a cache has.
    has_nodes: bool,
    /// The files and directories in which no data was recognized.
    unchecked: Vec<String>,
}

impl Display for Inspection {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        self.lines.iter().try_for_each(|line| writeln!(out, "{}", escape::line(line)))
    }
}

/// The result of checking one file: a summary of its contents, or an error message.
type Finding = Result<String, String>;

/// Checks all files that a node with this configuration would read at startup.
pub fn inspect(config: &Config, names: Names) -> Inspection {
    let mut inspection = Inspection::start(config.dir());
    let text = |key| String::from_utf8_lossy(config.text(key)).into_owned();
    inspection.add(config.dir(), &text(key!("dbfilename")), snapshot);
    inspection.add_log(names, &Renames::new(config.renames()));
    inspection.add(config.dir(), &text(key!("cluster-config-file")), nodes);
    inspection.finish()
}

impl Inspection {
    fn start(path: &Path) -> Inspection {
        Inspection { lines: vec![path.display().to_string()], is_whole: true, ..Inspection::default() }
    }

    fn finish(mut self) -> Inspection {
        let verdict = match self.is_whole {
            true if self.lines.len() == 1 => "  no data files: a node would start empty",
            false if !self.has_data => {
                "Found no data files, so a node would start empty. Check the path, and unpack any archive first."
            }
            true if !self.has_data && self.has_nodes => "All files are valid. Without data files, a node starts empty.",
            true => "All files are valid.",
            false if self.is_damaged => "Some files are damaged: see above.",
            false => "Some files are not supported: see above.",
        };
        if !self.unchecked.is_empty() {
            let (named, rest) = self.unchecked.split_at(self.unchecked.len().min(MAX_UNCHECKED));
            let rest = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
            self.lines.push(format!("  not checked: {}{rest}", named.join(", ")));
        }
        self.lines.push(verdict.into());
        self
    }

    fn add_path(&mut self, path: &Path, renames: &Renames) {
        let parent = path.parent().unwrap_or(path);
        match backup_folder(path) {
            Some(folder) => self.add_backup(folder),
            None if path.is_dir() => self.add_directory(path, path, renames),
            None if has_extension(path, "manifest") => self.add_aof(parent, path, renames),
            None if has_extension(path, "conf") => self.report(parent, path, nodes(path)),
            None => self.report(parent, path, any_file(path, renames)),
        }
    }

    /// Adds a file's result to the report. The path is shown relative to `root`.
    fn report(&mut self, root: &Path, path: &Path, finding: Finding) {
        let name = path.strip_prefix(root).unwrap_or(path).display().to_string();
        self.add_line(&name, path.metadata().map_or(0, |found| found.len()), finding);
    }

    fn add_backup(&mut self, folder: &Path) {
        let parts = manifest::read(folder);
        let keys = parts.iter().flatten().fold(0, |sum, part| part.keys.saturating_add(sum));
        let finding = parts.as_ref().map(|_| format!("a backup of all slots, with {keys} keys")).map_err(String::clone);
        self.report(folder, &folder.join(manifest::NAME), finding);
        for part in parts.into_iter().flatten() {
            let finding = part.open(folder).and_then(|file| read_snapshot(&file));
            self.report(folder, &folder.join(&part.name), finding.map(|(contents, _)| contents.to_string()));
        }
    }

    /// Checks all data files in `directory` and its subdirectories, at most three levels below `root`.
    fn add_directory(&mut self, root: &Path, directory: &Path, renames: &Renames) {
        let paths = match list(directory) {
            Ok(paths) => paths,
            Err(_) if directory.ends_with("lost+found") => return,
            Err(error) => return self.report(root, directory, Err(error)),
        };
        let has_manifest = paths.iter().any(|path| has_extension(path, "manifest"));
        for path in &paths {
            let (name, before) = (path.file_name().unwrap_or_default().to_string_lossy(), self.lines.len());
            if has_extension(path, "manifest") {
                self.add_aof(root, path, renames);
            } else if [".incr.aof", ".base.aof", ".base.rdb"].iter().any(|end| name.ends_with(end)) {
                if has_manifest {
                    continue;
                }
                self.report(root, path, Err("the manifest of its AOF is missing".into()));
            } else if has_extension(path, "rdb") || has_extension(path, "aof") {
                self.report(root, path, any_file(path, renames));
            } else if name.starts_with("nodes") && has_extension(path, "conf") {
                self.report(root, path, nodes(path));
            } else if path.is_dir() && backup_folder(path).is_some() {
                self.lines.push(path.display().to_string());
                self.add_backup(path);
            } else if path.is_dir() && directory.ancestors().take(3).any(|above| above == root) {
                self.add_directory(root, path, renames);
            }
            if self.lines.len() == before {
                self.unchecked.push(path.strip_prefix(root).unwrap_or(path).display().to_string());
            }
        }
    }

    fn add_aof(&mut self, root: &Path, manifest: &Path, renames: &Renames) {
        let files = aof_files(manifest).unwrap_or_else(|error| {
            self.report(root, manifest, Err(error));
            Vec::new()
        });
        self.has_data |= !files.is_empty();
        for (index, path) in files.iter().enumerate() {
            let is_base = path.to_string_lossy().ends_with(".base.aof");
            let is_last =
                files[index + 1..].iter().all(|later| !is_base && later.metadata().is_ok_and(|found| found.len() == 0));
            let finding = if has_extension(path, "rdb") { snapshot(path) } else { log_file(path, is_last, renames) };
            self.report(root, path, finding);
        }
    }

    /// Checks a file if it exists.
    fn add(&mut self, folder: &Path, name: &str, check: impl FnOnce(&Path) -> Finding) {
        let path = folder.join(name);
        match fs::metadata(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => self.add_line(name, 0, Err(error.to_string())),
            Ok(found) => self.add_line(name, found.len(), check(&path)),
        }
    }

    fn add_line(&mut self, name: &str, size: u64, finding: Finding) {
        self.is_whole &= finding.is_ok();
        self.has_nodes |= has_extension(Path::new(name), "conf");
        self.has_data |= finding.is_err() || (size > 0 && !has_extension(Path::new(name), "conf"));
        let text = finding.unwrap_or_else(|error| {
            let is_damaged = !reports_unsupported(&error);
            self.is_damaged |= is_damaged;
            format!("{}: {error}", if is_damaged { "DAMAGED" } else { "UNSUPPORTED" })
        });
        self.lines.push(format!("  {name:<44} {size:>13} bytes   {text}"));
    }

    /// Checks the files of the AOF.
    fn add_log(&mut self, names: Names, renames: &Renames) {
        let directory = match Directory::open(names.clone()) {
            Ok(directory) => directory,
            Err(error) => return self.add_line(&names.folder, 0, Err(error)),
        };

        // Redis before 7.0 used a single file, which a node adopts on its first startup.
        self.add(&names.dir, &names.file, |path| log_file(path, true, renames));
        let parts = directory.parts();
        for (index, part) in parts.iter().enumerate() {
            let is_last = directory.is_last(index);
            let path = names.path(part);
            let size = fs::metadata(&path).map_or(0, |found| found.len());
            self.add_line(&format!("{}/{part}", names.folder), size, log_file(&path, is_last, renames));
        }
    }
}

/// A summary of a snapshot's contents.
#[derive(Default)]
struct Contents {
    version: String,
    created: String,
    functions: usize,
    indexes: usize,
    /// Why the node could not load an index.
    index_error: Option<String>,
    /// For each database, the total number of keys and the number of keys with a TTL.
    databases: BTreeMap<u32, (u64, u64)>,
    /// The number of keys of unsupported types.
    skipped: u64,
}

impl Contents {
    fn count(&mut self, entry: Entry<'_>) {
        match entry {
            Entry::Other(Item::Aux(name, value)) => match name.as_slice() {
                b"redis-ver" | b"valkey-ver" => self.version = String::from_utf8_lossy(&value).into_owned(),
                b"ctime" => self.created = time(&value),
                name => {
                    for command in Record::of_aux(name, &value).into_iter().flat_map(search_commands) {
                        match command {
                            Ok(command) => self.indexes += usize::from(command[0].eq_ignore_ascii_case(b"FT.CREATE")),
                            Err(error) => self.index_error = Some(error.to_string()),
                        }
                    }
                }
            },
            Entry::Other(Item::Function(_)) => self.functions += 1,
            Entry::Key(key) => {
                let (keys, volatile) = self.databases.entry(key.db).or_default();
                *keys += 1;
                *volatile += u64::from(key.expiry.is_some());
            }
            Entry::Other(Item::Skipped(..)) => self.skipped += 1,
            Entry::Other(_) => {}
        }
    }
}

impl Display for Contents {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        let keys: u64 = self.databases.values().map(|(keys, _)| keys).sum();
        write!(out, "snapshot{} by version {}: {keys} keys", self.created, self.version)?;
        for (db, (keys, volatile)) in &self.databases {
            write!(out, ", db{db}: {keys}, {volatile} with a TTL")?;
        }
        if self.functions > 0 {
            write!(out, ", {} function libraries", self.functions)?;
        }
        if self.indexes > 0 {
            write!(out, ", {} search indexes", self.indexes)?;
        }
        if let Some(error) = &self.index_error {
            write!(out, "; unsupported search indexes ({error})")?;
        }
        if self.skipped > 0 {
            write!(out, "; {} keys of unsupported types (see rdb-skip-unsupported-keys)", self.skipped)?;
        }
        Ok(())
    }
}

/// Formats Unix seconds as a suffix for the snapshot summary. Returns an empty string for an invalid time.
fn time(seconds: &[u8]) -> String {
    let seconds = std::str::from_utf8(seconds).ok().and_then(|text| text.parse().ok());
    let time = seconds.and_then(|seconds| jiff::Timestamp::from_second(seconds).ok());
    time.map(|time| format!(" of {}", time.strftime("%Y-%m-%d %H:%M:%S UTC"))).unwrap_or_default()
}

fn snapshot(path: &Path) -> Finding {
    let file = DataFile::open(path)?;
    read_snapshot(&file).and_then(|(contents, end)| file.check_end(end).map(|()| contents.to_string()))
}

fn any_file(path: &Path, renames: &Renames) -> Finding {
    if !has_extension(path, "rdb") && DataFile::open(path)?.is_aof() {
        log_file(path, true, renames)
    } else {
        snapshot(path)
    }
}

/// Returns a snapshot's summary and its end offset.
fn read_snapshot(file: &DataFile) -> Result<(Contents, u64), String> {
    let mut contents = Contents::default();
    let end = file.entries("verifying", |entry| {
        contents.count(entry);
        Ok(())
    })?;
    Ok((contents, end))
}

/// Checks one file of an AOF, which may start with a snapshot. An incomplete final command is accepted only if `is_last`.
fn log_file(path: &Path, is_last: bool, renames: &Renames) -> Finding {
    let (file, mut units) = (DataFile::open(path)?, 0);
    let (preamble, start) = match file.starts_with_snapshot().then(|| read_snapshot(&file)).transpose()? {
        Some((contents, end)) if end == file.size() => return Ok(contents.to_string()),
        Some((contents, end)) => (format!("{contents}, then "), end),
        None => (String::new(), 0),
    };
    let tail = units::read(&file, start, is_last, renames, |unit, _| {
        units += u64::from(matches!(unit, Unit::Commands(_)));
        Ok(ControlFlow::Continue(()))
    })?;
    let tail = tail.damage.map_or(Ok(tail.size), Err)?;
    let note = format!("; an incomplete tail of {tail} bytes is removed at startup (aof-load-truncated)");
    Ok(format!("{preamble}{units} commands and transactions{}", if tail > 0 { &note } else { "" }))
}

/// Checks nodes.conf.
fn nodes(path: &Path) -> Finding {
    let text = text_file::read_to_string(path).map_err(|error| error.to_string())?;
    if text.is_empty() {
        return Ok("empty: the node starts with a new ID".into());
    }
    let conf = NodesConf::parse(&text).map_err(|error| error.to_string())?;
    let myself = conf.nodes.iter().find(|node| node.flags.any(NodeFlags::MYSELF));
    let myself = myself.ok_or("no line has the myself flag")?;
    let slots: usize = myself.slots.iter().map(|(first, last)| last.index() + 1 - first.index()).sum();
    let role = match &myself.replicaof {
        Some(primary) => format!("a replica of {primary}"),
        None => format!("a primary with {slots} slots"),
    };
    Ok(format!("node {}, {role}, in a cluster of {}", myself.id, conf.nodes.len()))
}
