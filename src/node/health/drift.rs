//! Rules about settings, users, function libraries, search indexes and versions that differ between nodes.

use super::Severity::Warning;
use super::report::{Node, Report};
use super::{Finding, cli, list, shell_quote};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// The lowest tolerated ratio of a replica's `maxmemory` to its primary's. The setting can be a percentage of RAM, and the amount
/// of RAM varies slightly between identical machines.
const MAXMEMORY_TOLERANCE: f64 = 0.95;

/// Nodes grouped by a value that they report, with the largest group first.
type Groups<'a, T> = Vec<(T, Vec<&'a Node>)>;

pub(super) fn assess(nodes: &[&Node]) -> Vec<Finding> {
    let reports = || nodes.iter().filter_map(|node| node.report());
    let settings = BTreeSet::from_iter(reports().flat_map(|report| report.settings.keys()));
    let users = BTreeSet::from_iter(reports().flat_map(|report| &report.users).flat_map(|users| users.keys()));
    let versions = group(nodes, |report| Some(report.version()));
    let mut findings = Vec::from_iter(settings.into_iter().filter_map(|name| setting(nodes, name)));
    findings.extend(masterauth(nodes));
    findings.extend(group_secret(nodes));
    findings.extend(nodes.iter().filter_map(|replica| maxmemory(nodes, replica)));
    findings.extend(users.into_iter().filter_map(|name| user(nodes, &versions, name)));
    findings.extend(libraries(nodes));
    findings.extend(indexes(nodes));
    findings.extend(minority(&versions).map(|others| {
        let entry = shell_quote(&versions[0].1[0].address);
        let fix = format!("upgrade the older nodes one at a time, or: coreslot cluster replace {entry} OLD NEW");
        Finding::new(Warning, "versions", &others, format!("versions differ: {}", describe(&versions)), fix)
    }));
    findings
}

/// Groups the nodes by `value`. Skips nodes whose value is unknown.
fn group<'a, T: PartialEq>(nodes: &[&'a Node], value: impl Fn(&Report) -> Option<T>) -> Groups<'a, T> {
    let mut groups: Groups<'a, T> = Vec::new();
    for (value, node) in nodes.iter().filter_map(|node| Some((value(node.report()?)?, *node))) {
        match groups.iter_mut().find(|(known, _)| *known == value) {
            Some((_, members)) => members.push(node),
            None => groups.push((value, vec![node])),
        }
    }
    groups.sort_by_key(|(_, members)| Reverse(members.len()));
    groups
}

/// Returns the nodes outside the largest group, if there are any.
fn minority<'a, T>(groups: &Groups<'a, T>) -> Option<Vec<&'a Node>> {
    (groups.len() > 1).then(|| groups[1..].iter().flat_map(|(_, members)| members).copied().collect())
}

/// Returns the nodes for which `has` is false, or `None` if all nodes agree.
fn lacking<'a>(nodes: &[&'a Node], has: impl Fn(&Report) -> Option<bool>) -> Option<Vec<&'a Node>> {
    let groups = Some(group(nodes, has)).filter(|groups| groups.len() > 1)?;
    groups.into_iter().find(|(has, _)| !has).map(|(_, members)| members)
}

fn describe(groups: &Groups<'_, String>) -> String {
    list(&Vec::from_iter(groups.iter().map(|(value, members)| format!("{value} ({})", list(members)))))
}

fn setting(nodes: &[&Node], name: &str) -> Option<Finding> {
    let groups = group(nodes, |report| report.settings.get(name).map(|value| shell_quote(value)));
    let (others, usual) = (minority(&groups)?, &groups[0].0);
    let fix = match name {
        "cluster-databases" | "databases" => format!("restart the nodes with one value, such as: --{name} {usual}"),
        _ => format!("use one value everywhere, such as: {}", cli(others[0], &format!("config set {name} {usual}"))),
    };
    Some(Finding::new(Warning, "settings", &others, format!("{name} differs: {}", describe(&groups)), fix))
}

fn masterauth(nodes: &[&Node]) -> Option<Finding> {
    let missing = lacking(nodes, |report| report.has_masterauth)?;
    let problem = format!("masterauth is missing on {}, and any node can become a replica", list(&missing));
    Some(Finding::new(Warning, "settings", &missing, problem, cli(missing[0], "config set masterauth PASSWORD")))
}

fn group_secret(nodes: &[&Node]) -> Option<Finding> {
    let others = minority(&group(nodes, |report| report.bus_key))?;
    let problem = format!("group-secret differs on {}, whose next bus connection will fail", list(&others));
    Some(Finding::new(Warning, "settings", &others, problem, cli(others[0], "config set group-secret SECRET")))
}

/// Reports a replica whose `maxmemory` is too low for its primary's data. Other nodes are not compared:
/// shards may differ in size.
fn maxmemory(nodes: &[&Node], replica: &Node) -> Option<Finding> {
    let primary = nodes.iter().find(|node| Some(&node.id) == replica.primary.as_ref() && !replica.is("witness"))?;
    let (own, needed) = (replica.report()?.info.number("maxmemory"), primary.report()?.info.number("maxmemory"));
    is_lower_limit(own, needed).then(|| {
        let problem = format!("replica {replica} has a lower maxmemory than its primary {primary}");
        Finding::new(Warning, "settings", &[replica], problem, cli(replica, &format!("config set maxmemory {needed}")))
    })
}

/// Compares two values of `maxmemory`, where 0 means no limit.
pub(super) fn is_lower_limit(own: f64, needed: f64) -> bool {
    own > 0.0 && (needed == 0.0 || own < MAXMEMORY_TOLERANCE * needed)
}

fn user(nodes: &[&Node], versions: &Groups<'_, String>, name: &str) -> Option<Finding> {
    let find = |report: &Report| report.users.as_ref()?.get(name).copied();
    let (state, others) = if let Some(missing) =
        lacking(nodes, |report| Some(report.users.as_ref()?.contains_key(name)))
    {
        ("is missing", missing)
    } else if let Some(others) = minority(&group(nodes, |report| Some(find(report)?.access))) {
        ("has different flags, passwords, keys or channels", others)
    } else {
        let commands = |report: &Report| Some(find(report)?.commands);
        ("has different command permissions", versions.iter().find_map(|(_, same)| minority(&group(same, commands)))?)
    };
    let name = shell_quote(name);
    let command = cli(others[0], &format!("acl setuser {name} reset RULES..."));
    let fix = format!("copy its rules from ACL LIST on another node: {command}");
    Some(Finding::new(Warning, "users", &others, format!("user {name} {state} on {}", list(&others)), fix))
}

/// Compares the libraries of the nodes that serve slots. A replica that is not in sync is reported by another rule.
fn libraries(nodes: &[&Node]) -> Vec<Finding> {
    let mut serving = Vec::from_iter(nodes.iter().copied().filter(|node| !node.slots.is_empty()));
    let owners = BTreeSet::from_iter(serving.iter().copied().map(|node| &node.id));
    serving.extend(nodes.iter().filter(|node| {
        node.primary.as_ref().is_some_and(|id| owners.contains(id))
            && node.report().is_some_and(|report| report.info.text("master_link_status") == "up")
    }));
    let names = serving.iter().filter_map(|node| node.report()?.libraries.as_ref()).flat_map(|all| all.keys());
    BTreeSet::from_iter(names).into_iter().filter_map(|name| library(&serving, name)).collect()
}

/// Compares the search indexes of the primaries that serve slots.
fn indexes(nodes: &[&Node]) -> Option<Finding> {
    let serving = Vec::from_iter(nodes.iter().copied().filter(|node| !node.slots.is_empty()));
    let mut names = serving.iter().filter_map(|node| node.report()?.indexes.as_ref()).flatten();
    let (name, missing) =
        names.find_map(|name| Some((name, lacking(&serving, |it| Some(it.indexes.as_ref()?.contains(name)))?)))?;
    let problem = format!("search index {} is missing on {}, so its queries fail", shell_quote(name), list(&missing));
    let fix = format!(
        "definitions spread between coreslot primaries, so check the bus: {}",
        cli(missing[0], "cluster links")
    );
    Some(Finding::new(Warning, "indexes", &missing, problem, fix))
}

fn library(nodes: &[&Node], name: &str) -> Option<Finding> {
    let versions = group(nodes, |report| report.libraries.as_ref()?.get(name).copied());
    let (state, others) = match lacking(nodes, |report| Some(report.libraries.as_ref()?.contains_key(name))) {
        Some(missing) => ("is missing", missing),
        None => ("has different code", minority(&versions)?),
    };
    let primary = nodes.iter().find(|node| Some(&node.id) == others[0].primary.as_ref()).unwrap_or(&others[0]);
    let command = cli(primary, "function load replace CODE");
    let fix = format!("copy its code from FUNCTION LIST WITHCODE on {}: {command}", versions[0].1[0]);
    let problem = format!("function library {} {state} on {}", shell_quote(name), list(&others));
    Some(Finding::new(Warning, "functions", &others, problem, fix))
}
