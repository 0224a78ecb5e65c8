//! `coreslot cluster function`: compares or changes function libraries. They are data, so replicas get them from their primaries.

use super::report::{self, Item, Listing};
use super::{Rollout, call, words};
use crate::base::checksum::checksum;
use crate::data::script::Engine;
use crate::data::script::functions::Libraries;
use crate::tools::Result;
use crate::tools::cluster::member::{Access, Member};
use crate::tools::cluster::roster::Roster;
use crate::tools::progress::{print, unix_ms, wait_at_most, wait_until};
use clap::{ArgMatches, Command};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const ACTIONS: &str = "diff          List the libraries that differ [default]
list          List all libraries
load FILE     Load or replace a library on every node; - is stdin
delete NAME   Delete a library on every node";

const MAX_CODE: u64 = 16 << 20;
const MAX_LAG: Duration = Duration::from_secs(10);

pub fn command() -> Command {
    super::subcommand("function", "Compare the nodes' function libraries, or change one everywhere", ACTIONS)
}

pub fn run(options: &ArgMatches, access: &Access) -> Result {
    let (action, arguments) = words::action(options);
    let copies = || Roster::connect(&access.entry(options)?).map(Roster::without_witness);
    let code = match (action.as_str(), &arguments[..]) {
        ("diff", []) => return report::run_on(copies()?, options, Listing::Differences, items),
        ("list", []) => return report::run_on(copies()?, options, Listing::All, items),
        ("load", [path]) => Some(words::read(path, MAX_CODE)?),
        ("delete", [_]) => None,
        _ => return Err("expected diff, list, load FILE, or delete NAME".into()),
    };
    let mut rollout = Rollout::begin("function", options, access)?;
    rollout.roster = rollout.roster.without_witness();
    let (existing, mut name) = (BTreeSet::from_iter(rollout.roster.each(Member::libraries)?), arguments[0].clone());
    match &code {
        Some(code) => name = validate(code, &existing).map_err(|error| format!("{name}: {error}"))?,
        None if existing.iter().all(|own| !own.contains_key(&name)) => {
            print(format!("warning: no node has the library {name}"))
        }
        None => {}
    }
    let is_done = |node: &Member| node.libraries().map(|own| own.get(&name) == code.as_ref());
    if !options.get_flag("dry-run") {
        rollout.roster.each(|node| match &code {
            _ if node.is_cluster() && node.myself()?.primary.is_some() => Ok(()),
            Some(code) => node.load_library(code, true),
            None if is_done(node)? => Ok(()),
            None => call(node, "FUNCTION DELETE", &arguments),
        })?;
        rollout.roster.each(|node| {
            wait_at_most(MAX_LAG, || {
                Ok((!is_done(node)?).then(|| format!("waiting for {node} to replicate the change")))
            })?;
            if options.get_flag("no-persist") { Ok(()) } else { save(node) }
        })?;
    }
    rollout.finish(&format!("library {name}"))
}

fn items(node: &Member) -> Result<BTreeMap<String, Item>> {
    let item =
        |code: &[u8]| Item { text: format!("{} bytes, CRC {:016x}", code.len(), checksum(code)), secrets: [].into() };
    Ok(node.libraries()?.into_iter().map(|(name, code)| (name, item(&code))).collect())
}

/// Loads `code` locally, next to each set of `existing` libraries. Returns its name.
fn validate(code: &[u8], existing: &BTreeSet<BTreeMap<String, Vec<u8>>>) -> Result<String> {
    let (engine, mut name) =
        (Engine::new(|| unix_ms() * 1_000_000, true).map_err(|error| error.to_string())?, Vec::new());
    for others in existing {
        let mut libraries = Libraries::default();
        others.values().for_each(|other| _ = libraries.load(&engine, other, true));
        name = libraries.load(&engine, code, true).map_err(|error| error.to_string())?;
    }
    Ok(String::from_utf8_lossy(&name).into())
}

/// Starts a snapshot if the node relies on save points, the next of which can be an hour away.
fn save(node: &Member) -> Result {
    if node.field("INFO persistence", "aof_enabled")? == "1"
        || node.setting("save").is_none_or(|points| points.is_empty())
    {
        return Ok(());
    }
    wait_until(&format!("{node} can start a snapshot"), || match node.call("BGSAVE SCHEDULE") {
        Err(error) if error.contains("in progress") => Ok(false),
        result => result.map(|_| true),
    })
}
