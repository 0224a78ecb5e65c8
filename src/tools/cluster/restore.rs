//! `coreslot cluster restore`: loads a backup, RDB files or AOFs into a running cluster.

use super::capacity::Watch;
use super::census::{Census, Selection};
use super::member::Access;
use super::router::Router;
use super::upload::upload;
use super::{Result, any_node, force, option, refuse, switch, value};
use crate::slot::set::SlotSet;
use crate::tools::archive::cut::{Aof, Stop};
use crate::tools::archive::file::DataFile;
use crate::tools::archive::replay::replay;
use crate::tools::archive::sources::{self, Source};
use crate::tools::progress::{print, time, unix_ms};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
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
                .help("A backup directory, RDB files, or the AOF directory of one node per shard"),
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
        .arg(
            option("before-flush", "N", "Replay AOFs up to their last FLUSHALL or FLUSHDB, or the Nth from the end")
                .num_args(0..=1)
                .require_equals(true)
                .default_missing_value("1")
                .value_parser(value_parser!(u16).range(1..)),
        )
        .arg(
            option("replay-memory", "MIB", "Replay about this much of an AOF at a time")
                .default_value("256")
                .value_parser(value_parser!(u32).range(1..)),
        )
        .args(Selection::arguments())
        .arg(force())
}

fn parse_time(text: &str) -> Result<u64> {
    let seconds = text.parse().ok().or_else(|| text.parse::<jiff::Timestamp>().ok()?.as_second().try_into().ok());
    match seconds.ok_or("expected Unix seconds, or a time with its offset, such as 2026-12-31T14:05:00Z")? {
        seconds if seconds > unix_ms() / 1000 + 60 => {
            Err(format!("that is in the future: it is now {}", time(unix_ms() / 1000)))
        }
        seconds => Ok(seconds),
    }
}

pub fn run(options: &ArgMatches, access: &Access) -> Result {
    let mut target = Router::new(&access.member(&value::<String>(options, "cluster"))?)?;
    let patterns = options.get_many::<OsString>("match").into_iter().flatten();
    let selection = Selection {
        slots: options.get_many::<SlotSet>("slots").map(|sets| sets.flat_map(SlotSet::iter).collect()),
        patterns: patterns.map(|pattern| pattern.as_encoded_bytes().to_vec()).collect(),
        ..Selection::from_options(options)
    };
    let is_partial = selection.slots.is_some() || !selection.patterns.is_empty() || selection.db.is_some();
    let (files, replaces) = (open(options)?, options.get_flag("replace"));
    let mut census = Census::take(&files, &selection)?;
    if census.keys() == 0 && (is_partial || census.libraries().next().is_none()) {
        return Err("there are no keys to restore: check the source and the options".into());
    }
    if census.overlaps() {
        print("warning: several files have keys in the same slots. If a key repeats, the first file wins");
    }
    if !census.problems(&target, false)?.is_empty() {
        census.discount_existing(&files, &selection, &mut target, replaces)?;
        refuse(options, census.problems(&target, false)?)?;
    }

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
    let (written, kept) = upload(&files, &census, &selection, &target, replaces, &mut watch)?;
    watch.finish()?;
    print(format!("restored {written} keys"));
    if kept > 0 {
        print(format!("{kept} keys already existed, and were kept. Use --replace to overwrite them"));
    }
    Ok(())
}

/// Opens the sources as snapshots. Snapshots converted from AOFs come first.
fn open(options: &ArgMatches) -> Result<Vec<DataFile>> {
    let before_flush = options.get_one::<u16>("before-flush").map(|number| usize::from(*number));
    let stop = Stop { until: options.get_one("until").copied(), before_flush };
    let (mut snapshots, mut aofs) = (Vec::new(), Vec::new());
    for path in options.get_many::<PathBuf>("SOURCE").into_iter().flatten() {
        for source in sources::open(path)? {
            match source {
                Source::Snapshot(file) if stop.until.is_some() || before_flush.is_some() => {
                    return Err(file.explain("--until and --before-flush need an AOF, but this is a snapshot"));
                }
                Source::Snapshot(file) => snapshots.push(file),
                Source::Aof(files) => aofs.push(Aof::verify(files, stop)?),
            }
        }
    }
    if before_flush.is_some() && !aofs.iter().any(|aof| aof.stops_at_flush) {
        return Err("no FLUSHALL or FLUSHDB was found. If the AOF was rewritten since, try a replica's".into());
    }
    let unflushed = aofs.iter().filter(|aof| before_flush.is_some() && !aof.stops_at_flush);
    let problem =
        "its AOF has no flush. If it was rewritten since, use a replica's. If its shard was not flushed, omit it";
    refuse(options, unflushed.map(|aof| aof.files[0].explain(problem)).collect())?;
    if !aofs.is_empty() {
        snapshots.splice(..0, replay(aofs, u64::from(value::<u32>(options, "replay-memory")) << 20)?);
    }
    Ok(snapshots)
}
