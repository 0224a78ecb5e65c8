//! Cluster-wide counts and checks that validate the source and the target of an import.

use crate::data::command::spec;
use crate::node::simple_client::Reply;
use crate::tools::Result;
use crate::tools::cluster::compare::dialect::all_libraries;
use crate::tools::cluster::formats::check_snapshots;
use crate::tools::cluster::member::{Member, keyed};
use crate::tools::cluster::router::{Batch, Router};
use crate::tools::progress::{in_parallel, print, unix_ms};
use std::collections::BTreeMap;

fn sum(side: &Router, count: impl Fn(&Member) -> Result<u64>) -> Result<u64> {
    side.primaries().iter().map(count).sum()
}

pub fn keys(side: &Router) -> Result<u64> {
    sum(side, |node| Ok(node.info()?.keys()))
}

pub fn evictions(side: &Router) -> Result<u64> {
    sum(side, |node| Ok(node.info()?.number("evicted_keys")))
}

/// Counts the keys without a TTL. Only these counts are comparable, because servers delete expired keys at different times.
pub fn permanent_keys(side: &Router, only_db: Option<u32>) -> Result<u64> {
    sum(side, |node| {
        let info = node.info()?;
        Ok(info
            .databases()
            .filter(|(db, _)| only_db.is_none_or(|only| only == *db))
            .map(|(db, _)| info.permanent_keys(db))
            .sum())
    })
}

/// Returns how many commands with each of the `flags` were executed, or `None` if a node refuses INFO commandstats.
pub fn calls<const N: usize>(side: &Router, flags: [u32; N]) -> Option<[u64; N]> {
    let count = |line: &str, flag| {
        let (name, rest) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
        // Redis 6.2 does not list subcommands.
        let name = if name == "xgroup" { "xgroup|create" } else { name };
        spec::find_full(name.as_bytes()).filter(|spec| spec.is(flag))?;
        rest.split(',').next()?.parse::<u64>().ok()
    };
    let texts = in_parallel(side.primaries(), |node| Ok(node.call("INFO commandstats")?.text())).ok()?;
    Some(flags.map(|flag| texts.iter().flat_map(|text| text.lines()).filter_map(|line| count(line, flag)).sum()))
}

/// Returns the reasons why values could not be copied with DUMP and RESTORE. An import by replication needs them too.
pub fn dump_problems(source: &Router, target: &Router) -> Result<Vec<String>> {
    let (mut problems, readers) = (Vec::new(), one_per_version(target)?);
    for (node, slots) in source.shards() {
        let key = format!("{{{}}}coreslot-import", slots.iter().next().expect("a primary has a slot").tag());
        // The user may be limited to the names of the existing keys.
        if let Reply::Error(error) = node.pipeline(&[keyed("DUMP", key.as_bytes(), "")])?.remove(0)
            && error.contains("command")
        {
            problems.push(format!("{node} refuses DUMP, which an import needs: {error}"));
        }
    }
    for writer in one_per_version(source)? {
        problems.extend(readers.iter().filter_map(|reader| check_snapshots(writer, reader).err()));
    }
    Ok(problems)
}

fn one_per_version(side: &Router) -> Result<Vec<&Member>> {
    let mut nodes = BTreeMap::new();
    for node in side.primaries() {
        let info = node.info()?;
        nodes.insert(["redis_version", "valkey_version", "coreslot_version"].map(|it| info.text(it).to_owned()), node);
    }
    Ok(nodes.into_values().collect())
}

/// Returns a problem for each function library that differs between the source's primaries. Warns of those that replace a
/// different one on the target.
pub fn library_problems(source: &Router, target: &Router) -> Result<Vec<String>> {
    let (mut libraries, mut problems) = (BTreeMap::new(), Vec::new());
    for node in source.primaries() {
        for (name, code) in all_libraries(node)? {
            let (first, expected) = libraries.entry(name.clone()).or_insert_with(|| (node, code.clone()));
            if *expected != code {
                problems.push(format!(
                    "function library {name} differs between {first} and {node}: load one version on both"
                ));
            }
        }
    }
    for (name, code) in target.primaries()[0].libraries().unwrap_or_default() {
        if libraries.get(&name).is_some_and(|(_, new)| *new != code) {
            print(format!("warning: the source's function library {name} replaces the target's"));
        }
    }
    Ok(problems)
}

/// Returns whether the source is a proxy in front of the target. Writes a temporary key to the target, and checks whether it
/// appears on the source.
pub fn is_alias(source: &Router, target: &Router) -> Result<bool> {
    let key = format!("coreslot-import:{}:{}", unix_ms(), std::process::id());
    let batch = |args: &[&str]| {
        let mut batch = Batch::default();
        batch.push(key.as_bytes(), args);
        batch
    };
    target.clone().write(0, &mut batch(&["SET", &key, "", "EX", "600"]))?;
    let found = source.clone().execute(0, &batch(&["EXISTS", &key]));
    target.clone().write(0, &mut batch(&["DEL", &key]))?;
    match found?.remove(0) {
        Reply::Error(error) => Err(format!("cannot read the source: {error}")),
        reply => Ok(reply != Reply::Number(0)),
    }
}
