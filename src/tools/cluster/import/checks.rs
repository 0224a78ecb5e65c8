//! Cluster-wide counts and checks that validate the source and the target of an import.

use crate::data::command::spec::{self, flag};
use crate::node::simple_client::Reply;
use crate::tools::Result;
use crate::tools::cluster::member::Member;
use crate::tools::cluster::router::{Batch, Router};
use crate::tools::progress::unix_ms;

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

/// Returns the number of write commands executed, from INFO commandstats. A server on which that command fails contributes 0.
pub fn write_calls(side: &Router) -> Result<u64> {
    let calls = |line: &str| {
        let (name, rest) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
        spec::find_full(name.as_bytes()).filter(|spec| spec.is(flag::WRITE))?;
        rest.split(',').next()?.parse::<u64>().ok()
    };
    sum(side, |node| Ok(node.call("INFO commandstats").map_or(0, |text| text.text().lines().filter_map(calls).sum())))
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
