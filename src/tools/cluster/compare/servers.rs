//! `coreslot cluster compare`: compares the data of two servers or clusters. It changes nothing.

use super::identity::{check_distinct, whole_node};
use super::{Comparison, Difference};
use crate::base::escape;
use crate::slot::set::SlotSet;
use crate::tools::Result;
use crate::tools::access::{Access, option, switch};
use crate::tools::cluster::census::Selection;
use crate::tools::cluster::member::Member;
use crate::tools::cluster::router::Router;
use crate::tools::cluster::value;
use crate::tools::progress::{Progress, print};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, value_parser};
use std::collections::{BTreeMap, BTreeSet};

/// The comparison stops after this many differences, because confirming each batch of them takes `MAX_LAG`.
const MAX_DIFFERENCES: usize = 1000;
const MAX_LISTED: usize = 20;
/// The number of differing keys that are collected before they are confirmed together.
const CONFIRM_BATCH: usize = 200;

pub fn command() -> Command {
    let server = |name, help| Arg::new(name).value_name("HOST:PORT").required(true).help(help);
    Command::new("compare")
        .about("Compare the values, TTLs, functions and search indexes of two servers or clusters, in all databases")
        .after_help("Clients may keep writing. The exit status is 1 if the servers differ, or cannot be read.")
        .arg(server("original", "A Redis, Valkey or coreslot server, standalone or in a cluster"))
        .arg(server("copy", "Its replica, or another server that should have the same data"))
        .arg(switch("clusters", "Compare the whole clusters of the two nodes. Either may also be a standalone server"))
        .arg(
            option("db", "NUMBER", "Compare only this database, with database 0 of the copy")
                .value_parser(value_parser!(u32)),
        )
        .args(
            Access::source_arguments()
                .map(|it| it.help_heading("Connection options for the first server, if they differ")),
        )
}

pub fn run(options: &ArgMatches, access: &Access) -> Result {
    Progress::redirect_to_stderr();
    let is_given = |it: &Arg| options.value_source(it.get_id().as_str()) == Some(ValueSource::CommandLine);
    let own_access = Access::source_arguments().iter().any(is_given).then(|| Access::from_source_options(options));
    // Brackets are optional around any host, because the port always follows the last colon.
    let connect = |access: &Access, name| access.unidentified(&value::<String>(options, name).replace(['[', ']'], ""));
    let (original, copy) = (connect(own_access.as_ref().unwrap_or(access), "original")?, connect(access, "copy")?);
    let is_whole = options.get_flag("clusters");
    let side = |node| if is_whole { stable_cluster(node) } else { whole_node(node).map(|node| Router::single(&node)) };
    let sides = [side(&original)?, side(&copy)?];
    let selection = Selection { db: options.get_one("db").copied(), ..Selection::default() };
    check_distinct(&sides)?;
    let mut comparison = Comparison::new(sides.clone(), selection.clone())?;
    check_databases(&sides, &selection)?;
    if let Some(node) = [&original, &copy].into_iter().find(|node| !is_whole && may_have_other_shards(node)) {
        warn(&format!("only the shard of {node} is compared. To compare two whole clusters, use --clusters"));
    }
    let mut report = Report::default();
    let outcome = comparison.walk(|comparison, db, keys| report.add(comparison, db, &keys));
    let outcome = outcome.and_then(|_| report.confirm(&mut comparison));
    if report.differences.is_empty() {
        outcome.clone()?;
        if [layout(&side(&original)?), layout(&side(&copy)?)] != sides.each_ref().map(layout) {
            return Err("slots changed their owner meanwhile, so keys may have been missed: compare again".into());
        }
    }
    match comparison.node_with_other_functions() {
        Ok(None) => {}
        Ok(Some(node)) if is_whole => report.differences.push(format!("the functions of {node}")),
        Ok(Some(_)) => report.differences.push("the functions".into()),
        Err(error) => warn(&error),
    }
    match comparison.other_index() {
        Ok(name) => report.differences.extend(name.map(|name| format!("the search index \"{}\"", name.escape_ascii()))),
        Err(error) => warn(&error),
    }
    comparison.warnings().iter().for_each(|warning| warn(warning));
    report.print(comparison.unreadable);
    outcome?;
    match report.differences.is_empty() {
        true => Ok(()),
        false => Err(format!("{copy} differs from {original}. If it is a replica, check its lag or force a full sync")),
    }
}

fn warn(message: &str) {
    eprintln!("warning: {}", escape::line(message));
}

fn may_have_other_shards(node: &Member) -> bool {
    node.is_cluster() && node.field("CLUSTER INFO", "cluster_size").as_deref() != Ok("1")
}

/// Connects to all primaries. Fails if a slot is migrating, because a scan can miss the keys that move.
fn stable_cluster(entry: &Member) -> Result<Router> {
    let router = Router::new(entry)?;
    router.primaries().iter().filter(|node| node.is_cluster()).try_for_each(|node| node.myself()?.check())?;
    Ok(router)
}

fn layout(side: &Router) -> Vec<(String, SlotSet)> {
    side.shards().map(|(node, slots)| (node.id.clone(), slots)).collect()
}

/// Fails if a database exists on only one side. The router would retry the failed SELECT until it times out.
fn check_databases(sides: &[Router; 2], selection: &Selection) -> Result {
    let select = |node: &Member, db| node.with_client(db, |_| Ok(()));
    if let Some(db) = selection.db {
        return sides[0].primaries().iter().try_for_each(|node| select(node, db));
    }
    let (mut nodes, mut highest) = (sides.iter().flat_map(Router::primaries), 0);
    for node in nodes.clone() {
        highest = node.info()?.databases().map(|(db, _)| db).fold(highest, u32::max);
    }
    nodes.try_for_each(|node| select(node, highest))
}

#[derive(Default)]
struct Report {
    keys: usize,
    /// The keys that differed when they were first read, by database.
    suspects: BTreeMap<u32, BTreeSet<Vec<u8>>>,
    /// The number of keys that changed too quickly to be verified.
    changing: usize,
    differences: Vec<String>,
}

impl Report {
    fn add(&mut self, comparison: &mut Comparison, db: u32, keys: &[&[u8]]) -> Result {
        self.keys += keys.len();
        let suspects = self.suspects.entry(db).or_default();
        suspects.extend(comparison.differences(db, keys)?.into_iter().map(<[u8]>::to_vec));
        if suspects.len() < CONFIRM_BATCH { Ok(()) } else { self.confirm(comparison) }
    }

    /// Reads the suspects again, allowing for replication lag.
    fn confirm(&mut self, comparison: &mut Comparison) -> Result {
        std::mem::take(&mut self.suspects).into_iter().try_for_each(|(db, keys)| {
            self.record(comparison.lasting_differences(db, keys.iter().map(Vec::as_slice).collect())?)
        })
    }

    /// Fails once there are too many differences to continue.
    fn record(&mut self, differences: Vec<Difference<'_>>) -> Result {
        for difference in differences {
            let Difference { db, key, is_changing } = difference;
            if is_changing {
                self.changing += 1;
                if self.changing <= MAX_LISTED {
                    warn(&format!("{difference} changes too quickly to be verified"));
                }
            } else {
                let name = str::from_utf8(key).map_or_else(|_| key.escape_ascii().to_string(), Into::into);
                self.differences.push(format!("{name} in database {db}"));
            }
        }
        match self.differences.len() {
            ..MAX_DIFFERENCES => Ok(()),
            count => {
                Err(format!("stopped after {count} differences: check that the second server is a copy of the first"))
            }
        }
    }

    /// Prints the summary and the first differences. Programs parse this text, so its wording must not change.
    fn print(&self, unreadable: usize) {
        let differing = if self.differences.is_empty() { "none".into() } else { self.differences.len().to_string() };
        let mut summary = format!("{} keys were compared, value by value: {differing} differ", self.keys);
        for (count, remark) in
            [(self.changing, "were being written all the time"), (unreadable, "are of types that can't be read")]
        {
            if count > 0 {
                summary += &format!("; {count} {remark}");
            }
        }
        print(summary);
        self.differences.iter().take(MAX_LISTED).for_each(|name| print(format!("  differs: {name}")));
    }
}
