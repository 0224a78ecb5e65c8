//! Applies the `settings` rule to nodes that are about to take over the keys of others.

use super::Severity::Warning;
use super::drift::is_lower_limit;
use super::report::{Node, Report};
use super::{Finding, cli, list, shell_quote};
use std::collections::BTreeMap;

/// The weakest value of each setting that affects durability or consistency.
const WEAKEST: [(&str, &str); 4] =
    [("appendonly", "no"), ("save", ""), ("ack-policy", "memory"), ("read-policy", "local")];

/// A setting's name, old value and new value.
type Change = (&'static str, String, String);

/// Returns one finding for each distinct change of a setting. A pair is a node that has keys, and one that gets them.
#[doc(hidden)]
pub fn assess(pairs: &[(&Node, &Node)]) -> Vec<Finding> {
    let mut groups = BTreeMap::new();
    for &(old, new) in pairs {
        for change in old.report().zip(new.report()).into_iter().flat_map(|(old, new)| changes(old, new)) {
            groups.entry(change).or_insert((old, BTreeMap::new())).1.insert(&new.address, new);
        }
    }
    let findings = groups.into_iter().map(|((name, before, after), (old, new))| {
        let new = Vec::from_iter(new.into_values());
        let verb = if new.len() == 1 { "has" } else { "have" };
        let effect = if WEAKEST.contains(&(name, after.as_str())) { ", which guarantees less" } else { "" };
        let problem = format!("{old} has {name} \"{before}\", but {} {verb} \"{after}\"{effect}", list(&new));
        let fix = match name {
            "cluster-databases" => format!("restart with --{name} {}", shell_quote(&before)),
            _ => cli(new[0], &format!("config set {name} {}", shell_quote(&before))),
        };
        Finding::new(Warning, "settings", &new, problem, fix)
    });
    findings.collect()
}

fn changes(old: &Report, new: &Report) -> Vec<Change> {
    let values =
        old.settings.iter().filter_map(|(name, value)| Some((*name, value.clone(), new.settings.get(name)?.clone())));
    let mut changes = Vec::from_iter(values.filter(|(_, before, after)| before != after));
    let [before, after] = [old, new].map(|report| report.info.number("maxmemory"));
    // A higher limit is harmless, but without any, a cache no longer evicts.
    if is_lower_limit(after, before) || before > 0.0 && after == 0.0 {
        changes.push(("maxmemory", before.to_string(), after.to_string()));
    }
    changes
}
