//! `coreslot cluster restore`: loads a backup, RDB files or AOFs into a running cluster.

mod rewind;

use super::capacity::Watch;
use super::census::{Census, Selection};
use super::mark::Mark;
use super::member::{Access, keyed};
use super::router::Router;
use super::upload::upload;
use super::{Result, any_node, force, option, parse_time, refuse, switch, value};
use crate::slot::set::SlotSet;
use crate::slot::{Slot, hash_tag};
use crate::tools::archive::cut::Aof;
use crate::tools::archive::fetch::{Fetcher, newest_of_series};
use crate::tools::archive::file::DataFile;
use crate::tools::archive::location::Location;
use crate::tools::archive::manifest::{self, Part};
use crate::tools::archive::renames::Renames;
use crate::tools::archive::series::Backup;
use crate::tools::archive::sources::{self, Source};
use crate::tools::progress::{in_parallel, print};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use rewind::Rewind;
use std::ffi::OsString;
use std::path::PathBuf;

pub fn command() -> Command {
    Command::new("restore")
        .about("Load a backup, RDB files or AOFs into a running cluster of any size")
        .arg(any_node())
        .arg(
            Arg::new("SOURCE")
                .num_args(1..)
                .required(true)
                .value_parser(value_parser!(PathBuf))
                .help("A backup, RDB files, or the AOF directory of one node per shard; also s3:// or rclone://"),
        )
        .arg(switch("replace", "Overwrite existing keys, instead of keeping them"))
        .arg(
            option("slots", "RANGES", "Only these slots, such as 0-99,5000")
                .action(ArgAction::Append)
                .value_parser(str::parse::<SlotSet>),
        )
        .arg(
            option("match", "PATTERN", "Only keys that match one of these patterns")
                .action(ArgAction::Append)
                .value_parser(value_parser!(OsString)),
        )
        .arg(option("until", "TIME", "Replay AOFs up to and including this second").value_parser(parse_time))
        .arg(switch("allow-idle", "Do not warn of AOFs that end before --until").requires("until"))
        .arg(
            option("before-flush", "N", "Undo the last FLUSHALL or FLUSHDB, or the last N. Also one N per AOF: 2,1,0")
                .num_args(0..=1)
                .require_equals(true)
                .default_missing_value("last")
                .value_parser(parse_flushes),
        )
        .arg(
            option("replay-memory", "MIB", "Replay about this much of an AOF at a time")
                .default_value("256")
                .value_parser(value_parser!(u32).range(1..)),
        )
        .arg(Renames::argument())
        .args(Selection::arguments())
        .arg(switch("yes", "Has no effect").hide(true))
        .arg(force())
}

fn parse_flushes(text: &str) -> Result<Vec<usize>> {
    let parse = |number: &str| number.parse::<u16>().ok().map(usize::from);
    let numbers = if text == "last" { Some(Vec::new()) } else { text.split(',').map(parse).collect() };
    numbers
        .filter(|numbers| numbers[..] != [0])
        .ok_or_else(|| "expected a number from 1 to 65535, or a list such as 2,1,0".into())
}

pub fn run(options: &ArgMatches, access: &Access) -> Result {
    let locations = options.get_many::<PathBuf>("SOURCE").into_iter().flatten().map(|path| Location::parse(path));
    let (locations, mut fetcher) = (locations.collect::<Result<Vec<_>>>()?, Fetcher::default());
    let mut target = Router::new(&access.entry(options)?)?;
    let fetch = |location: &Location| match newest_of_series(location, Backup::is_complete)? {
        Some(newest) => Err(format!("{location} is a series of backups: name one, such as the newest, {newest}")),
        None => fetcher.fetch(location),
    };
    let paths = locations.iter().map(fetch).collect::<Result<Vec<_>>>()?;
    if locations.iter().any(|location| matches!(location, Location::Remote(..))) {
        // The download may have taken long.
        target = Router::new(&access.entry(options)?)?;
    }
    restore(options, &paths, target).map_err(|error| fetcher.with_urls(error))
}

fn restore(options: &ArgMatches, paths: &[PathBuf], mut target: Router) -> Result {
    let patterns = options.get_many::<OsString>("match").into_iter().flatten();
    let selection = Selection {
        slots: options.get_many::<SlotSet>("slots").map(|sets| sets.flat_map(SlotSet::iter).collect()),
        patterns: patterns.map(|pattern| pattern.as_encoded_bytes().to_vec()).collect(),
        ..Selection::from_options(options)
    };
    let is_partial = selection.slots.is_some()
        || !selection.patterns.is_empty()
        || selection.db.is_some()
        || options.contains_id("before-flush");
    let ignored = ignored_slots(&selection);
    let ((files, rewind), replaces) = (open(options, paths, &target, &ignored)?, options.get_flag("replace"));
    let mut census = Census::take(&files, &selection)?;
    if census.keys() == 0 && (is_partial || census.libraries().next().is_none() && !census.has_indexes()) {
        return Err("there are no keys to restore: check the source and the options".into());
    }
    if let Some(Mark { folder, .. }) = census.mark() {
        refuse(
            options,
            vec![format!("the source was saved during an unfinished restore of {folder}: restore that instead")],
        )?;
    }
    let doubts = rewind.check_slots(census.populated(), &ignored);
    if rewinds(options) {
        rewind.report_uncovered(&target, &ignored);
        refuse(options, doubts)?;
    } else {
        // The sources may be unrelated servers that are being merged.
        doubts.iter().for_each(|doubt| print(format!("warning: {doubt}")));
        if census.overlaps() {
            print("warning: several files have keys in the same slots. If a key repeats, the first file wins");
        }
    }
    if !census.problems(&target, false)?.is_empty() {
        census.discount_existing(&files, &selection, &mut target, replaces)?;
        refuse(options, census.problems(&target, false)?)?;
    }
    refuse(options, census.rejections(&files, &selection, &target)?)?;
    describe_target(options, paths, &target)?;

    if options.get_flag("dry-run") {
        let (shards, existing) = (target.primaries().len(), if replaces { "overwrite" } else { "keep" });
        print(format!("would restore {} keys to {shards} shards, and {existing} existing keys", census.keys()));
        return Ok(());
    }
    let mut watch = Watch::start(target.primaries(), options.get_flag("force"))?;
    for node in target.primaries() {
        census.libraries().try_for_each(|code| node.load_library(code, replaces && !is_partial))?;
        if node.libraries().is_ok_and(|own| census.libraries().any(|code| own.values().all(|other| other != code))) {
            print(format!("warning: {node} keeps its own version of a function library"));
        }
    }
    let (written, kept) = upload(&files, &census, &selection, &target, replaces, &mut watch)
        .inspect_err(|_| print("the restore is incomplete: some keys may have been written"))?;
    watch.finish()?;
    super::indexes::define(target.primaries(), &census.definitions())?;
    print(format!("restored {written} keys"));
    if kept > 0 {
        print(format!("{kept} keys already existed, and were kept. Use --replace to overwrite them"));
    }
    Ok(())
}

/// Returns the slots that cannot have selected keys.
fn ignored_slots(selection: &Selection) -> SlotSet {
    let matched = Option::<SlotSet>::from_iter(selection.patterns.iter().map(|pattern| {
        let literal = pattern.split(|byte| b"*?[\\".contains(byte)).next()?;
        (literal.len() == pattern.len() || hash_tag(literal) != literal).then(|| Slot::of_key(literal))
    }));
    let limits = [selection.slots.as_ref(), matched.as_ref().filter(|slots| !slots.is_empty())];
    Slot::all().filter(|slot| limits.iter().flatten().any(|slots| !slots.has(*slot))).collect()
}

/// Opens the sources as snapshots. Snapshots converted from AOFs come first.
fn open(
    options: &ArgMatches,
    paths: &[PathBuf],
    target: &Router,
    ignored: &SlotSet,
) -> Result<(Vec<DataFile>, Rewind)> {
    let node = target.primaries()[0].clone();
    let renames = Renames::from_options(options).or_ask(move |name| {
        let reply = node.pipeline(&[keyed("COMMAND INFO", name, "")]).ok()?.pop()?;
        Some(reply.list().first()?.list().first()?.bytes().to_vec())
    });
    let (until, db) = (options.get_one("until").copied(), options.get_one("db").copied());
    let (mut snapshots, mut aofs) = (Vec::new(), Vec::new());
    for path in paths {
        for source in sources::open(path)? {
            match source {
                Source::Snapshot(file) if rewinds(options) => {
                    return Err(file.explain("--until and --before-flush need an AOF, but this is a snapshot"));
                }
                Source::Snapshot(file) => snapshots.push(file),
                Source::Aof(files) => aofs.push(Aof::verify(files, until, db, &renames)?),
            }
        }
    }
    let mut doubts = Vec::from_iter(aofs.iter().filter_map(|aof| aof.damage.clone()));
    let mut rewind = Rewind::new(aofs);
    doubts.extend(rewind.check_times(target, ignored, options.get_flag("allow-idle")));
    if let Some(numbers) = options.get_one::<Vec<usize>>("before-flush") {
        doubts.extend(rewind.undo_flushes(numbers)?);
    }
    refuse(options, doubts)?;
    snapshots.splice(..0, rewind.replay(u64::from(value::<u32>(options, "replay-memory")) << 20, &renames)?);
    Ok((snapshots, rewind))
}

/// Returns whether an earlier state of the AOFs is requested.
fn rewinds(options: &ArgMatches) -> bool {
    options.contains_id("until") || options.contains_id("before-flush")
}

/// Prints the size of the target. Warns if the keys may be going to the wrong database or cluster.
fn describe_target(options: &ArgMatches, paths: &[PathBuf], target: &Router) -> Result {
    let keys: u64 = in_parallel(target.primaries(), |node| Ok(node.info()?.keys()))?.iter().sum();
    print(format!("the target has {keys} keys in {} shards", target.primaries().len()));
    if let Some(db @ 1..) = options.get_one::<u32>("db").copied().filter(|_| keys > 0 && rewinds(options)) {
        print(format!(
            "warning: --db writes the keys of database {db} into database 0. Omit it to restore them in place"
        ));
        return Ok(());
    }
    let node = &target.primaries()[0];
    let rows = if node.is_cluster() { node.rows()? } else { Vec::new() };
    let is_member = |part: &Part| {
        !node.is_cluster() && part.node == node.to_string()
            || rows.iter().any(|row| part.node_id.as_ref().map_or(row.address == part.node, |id| row.id == *id))
    };
    for folder in paths.iter().filter_map(|path| sources::backup_folder(path)).filter(|_| keys > 0) {
        let parts = manifest::read(folder)?;
        if !parts.iter().any(is_member) {
            let (folder, origin) = (folder.display(), &parts[0].node);
            print(format!("warning: {folder} is a backup of another cluster ({origin}), and the target is not empty"));
            return Ok(());
        }
    }
    Ok(())
}
