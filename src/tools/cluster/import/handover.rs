//! What must hold, besides equal data, before clients switch to the target.

use crate::tools::Result;
use crate::tools::cluster::compatibility::{OTHER_PASSWORD, Users, lost_access, needs_no_password, users};
use crate::tools::cluster::member::{Info, Member};
use crate::tools::cluster::survey::Survey;
use crate::tools::progress::{in_parallel, print, wait_while};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// How long a disconnected replica gets to start a sync. This exceeds the default `repl-diskless-sync-delay`.
const RECONNECT_TIME: Duration = Duration::from_secs(6);

/// The reasons why clients of the source could be locked out of the target.
#[derive(Default)]
pub struct Lockouts {
    pub problems: Vec<String>,
    pub warnings: Vec<String>,
}

impl Lockouts {
    /// Compares the users of `sources` with those of all `targets`. `own_user` is the user that the import reads with.
    pub fn find(sources: &[Member], targets: &[&Member], own_user: Option<&String>) -> Lockouts {
        Lockouts::compare(sources, targets, own_user).unwrap_or_else(|error| Lockouts {
            problems: Vec::new(),
            warnings: vec![format!("the users were not compared: {error}. Check that the target has them")],
        })
    }

    fn compare(sources: &[Member], targets: &[&Member], own_user: Option<&String>) -> Result<Lockouts> {
        let old = in_parallel(sources, logins)?;
        let expected = BTreeSet::from_iter(old.iter().flat_map(|(users, _)| users));
        // The nodes to which each finding applies, by its severity, text and remedy.
        let mut findings = BTreeMap::<_, BTreeSet<String>>::new();
        for (node, (found, is_protected)) in targets.iter().zip(in_parallel(targets, |node| logins(node))?) {
            let mut add = |finding| findings.entry(finding).or_default().insert(node.to_string());
            for &(name, rules) in &expected {
                let Some((loss, is_certain)) = lost_access(rules, found.get(name)) else { continue };
                // A new cluster often has its own passwords, and the import's user may have no other purpose.
                let is_problem = is_certain
                    && loss != OTHER_PASSWORD
                    && name != "default"
                    && Some(name) != own_user
                    && is_application(rules);
                add((
                    is_problem,
                    format!("user {name} of the source {loss}"),
                    "copy it from ACL LIST with ACL SETUSER",
                ));
            }
            if is_protected && old.iter().any(|(_, is_protected)| !is_protected) {
                add((false, "remote clients would be rejected".into(), "set a password, or protected-mode no"));
            }
        }
        let mut lockouts = Lockouts::default();
        for ((is_problem, text, remedy), mut nodes) in findings {
            let first = nodes.pop_first().expect("a finding has a node");
            let others = if nodes.is_empty() { String::new() } else { format!(" and {} other nodes", nodes.len()) };
            let list = if is_problem { &mut lockouts.problems } else { &mut lockouts.warnings };
            list.push(format!("{text} on {first}{others}: {remedy}"));
        }
        Ok(lockouts)
    }
}

/// Returns whether a user can work with keys or channels, unlike one for replication or monitoring.
fn is_application(rules: &BTreeSet<String>) -> bool {
    let rules = || rules.iter().map(|rule| rule.trim_matches(['(', ')']));
    let grants = || rules().filter_map(|rule| rule.strip_prefix('+'));
    let is_for_replicas = |grant| ["psync", "sync", "replconf", "ping", "info"].contains(&grant);
    let is_for_channels = |grant: &str| {
        ["@all", "@pubsub", "@fast", "@slow", "publish", "subscribe"].iter().any(|end| grant.ends_with(end))
    };
    rules().any(|rule| rule.starts_with(['~', '%'])) && !grants().all(is_for_replicas)
        || rules().any(|rule| rule.starts_with('&')) && grants().any(is_for_channels)
}

/// Returns a node's users, and whether it accepts only local clients.
fn logins(node: &Member) -> Result<(Users, bool)> {
    let users = users(node)?;
    let is_protected = needs_no_password(&users) && node.setting("protected-mode").as_deref() == Some("yes");
    Ok((users, is_protected))
}

/// When the import waits for the target's replicas.
#[derive(Clone, Copy, PartialEq)]
pub enum Stage {
    /// The bulk of the data is copied, which may have forced the replicas into a full sync.
    Copied,
    /// The clients are stopped, so there is no time for a full sync.
    Cutover,
}

/// Waits until the replicas have the imported data, which a failover would otherwise lose. Warns of those that do not get it.
pub fn wait_for_replicas(target: &Survey, stage: Stage) -> Result {
    let replicas = target.nodes().iter().filter(|node| node.row.primary.is_some() && !node.row.is_witness());
    let pairs = Vec::from_iter(replicas.filter_map(|node| Some((node, target.primary_of(node)?))));
    let waits = in_parallel(&pairs, |(replica, primary)| {
        let goal = replication(primary.live()?)?.number("master_repl_offset");
        if let Err(reason) = replica.live().and_then(|replica| wait_for_offset(replica, goal, stage)) {
            print(format!("warning: the replica {} may lack the data: {reason}", replica.row.name()));
        }
        Ok(())
    });
    waits.map(drop)
}

fn replication(node: &Member) -> Result<Info> {
    node.call("INFO replication").map(Info::from)
}

fn wait_for_offset(replica: &Member, goal: u64, stage: Stage) -> Result {
    let start = Instant::now();
    wait_while(|| {
        let info = replication(replica)?;
        if info.text("master_link_status") == "up" {
            let lag = goal.saturating_sub(info.number("slave_repl_offset"));
            return Ok((lag > 0).then(|| format!("the replica {replica} is {lag} bytes behind")));
        }
        let may_sync = info.number("master_sync_in_progress") > 0 || start.elapsed() < RECONNECT_TIME;
        if stage == Stage::Cutover || !may_sync {
            return Err("its link to the primary is down. Check its log".into());
        }
        Ok(Some(format!("waiting for {replica} to sync: {} MiB", info.number("master_sync_read_bytes") >> 20)))
    })
}
