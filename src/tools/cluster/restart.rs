//! `coreslot cluster restart`: restarts one node at a time with the operator's command, and each only while it is a replica.

pub mod monitor;

use super::admin::Profile;
use super::capacity::lost_capacity;
use super::compatibility::user_problems;
use super::member::{Access, Member};
use super::roles::take_over;
use super::shard;
use super::survey::{Node, Survey, unmet_acknowledgements};
use super::{Result, any_node, force, option, refuse, seconds, switch, value};
use crate::tools::guard::{Permit, rejected_writes};
use crate::tools::progress::{POLL_INTERVAL, Progress, print, time, unix_ms, wait_at_most};
use clap::{ArgMatches, Command};
use monitor::Monitor;
use std::time::Duration;

const SYNC_TIMEOUT: Duration = Duration::from_secs(20);

pub fn command() -> Command {
    let non_blank =
        |text: &str| if text.trim().is_empty() { Err("expected a shell command") } else { Ok(text.to_owned()) };
    Command::new("restart")
        .about("Restart or upgrade every node in turn, without losing writes")
        .after_help(
            "COMMAND gets CORESLOT_HOST, CORESLOT_PORT, CORESLOT_NODE (both), CORESLOT_NODE_ID and CORESLOT_HOSTNAME.",
        )
        .arg(any_node())
        .arg(option("exec", "COMMAND", "A shell command that restarts one node").required(true).value_parser(non_blank))
        .arg(
            option("started-before", "TIME", "Skip the nodes that have started since, to resume a run")
                .value_parser(super::parse_time),
        )
        .arg(switch("no-failback", "Leave each former primary a replica"))
        .arg(seconds("wait", "120", "How long a node may be unhealthy without progress"))
        .arg(force())
}

pub fn run(options: &ArgMatches, access: &Access) -> Result {
    let (entry, since) =
        (access.member(&value::<String>(options, "cluster"))?, options.get_one::<u64>("started-before"));
    let (cluster, mut nodes) = (survey(options, &entry)?, Vec::new());
    let mut monitor = Monitor::new(&cluster, value(options, "wait"));
    for node in cluster.nodes() {
        let member = node
            .member
            .as_ref()
            .ok_or_else(|| format!("{node} is unreachable: start it, or use coreslot cluster remove"))?;
        node.row.check()?;
        // The uptime is rounded down, so a node that started just before that time must not be skipped.
        let started = (unix_ms() / 1000).saturating_sub(member.info()?.number("uptime_in_seconds") + 1);
        if since.is_none_or(|since| started < *since) {
            nodes.push(node)
        } else {
            print(format!("skipping {node}, which started at {}", time(started)))
        }
    }
    nodes.sort_by_key(|node| !node.row.slots.is_empty());
    refuse(options, nodes.iter().flat_map(|node| problems(&cluster, node)).collect())?;
    if options.get_flag("dry-run") {
        let manner = |node: &Node| if cluster.copies(&node.row.id).is_empty() { "" } else { "fail over and " };
        nodes.iter().for_each(|node| print(format!("would {}restart {node}", manner(node))));
        return Ok(());
    }
    let since = since.copied().unwrap_or(unix_ms() / 1000 + 1);
    print(format!("to resume after an interruption, add --started-before {}", time(since)));
    // A resumed run must see that the first node started after that time, despite the rounding.
    std::thread::sleep(Duration::from_millis(((since + 1) * 1000).saturating_sub(unix_ms())));
    for (done, node) in nodes.iter().enumerate() {
        print(format!("restarting {node} ({} of {})", done + 1, nodes.len()));
        roll(options, &mut monitor, &node.row.id)
            .map_err(|error| format!("stopped at {node}, after {done} of {} nodes: {error}", nodes.len()))?;
    }
    print(format!("restarted {} nodes", nodes.len()));
    Ok(())
}

/// Surveys the cluster after any sync that makes progress. An interrupted run may have just restarted a replica.
fn survey(options: &ArgMatches, entry: &Member) -> Result<Survey> {
    let cluster = Survey::take_settled(entry)?;
    let syncing = Vec::from_iter(cluster.nodes().iter().filter(|node| !node.has_data).flat_map(|node| &node.member));
    if syncing.is_empty() || options.get_flag("dry-run") {
        return Ok(cluster);
    }
    // A replica that stalls is reported with the other problems.
    _ = syncing
        .iter()
        .try_for_each(|node| wait_at_most(SYNC_TIMEOUT.min(value(options, "wait")), || node.sync_status()));
    Survey::take_settled(entry)
}

/// Returns why clients would notice the absence of `node`.
pub fn problems(cluster: &Survey, node: &Node) -> Vec<String> {
    let Some(primary) = cluster.primary_of(node).filter(|_| node.row.is_electable()) else { return Vec::new() };
    let Some(others) = cluster.copies(&primary.row.id).len().checked_sub(1) else {
        return vec![format!(
            "{primary} has no replica in sync: its slots would be unavailable, and unsaved keys lost"
        )];
    };
    // What counts is the setting of the node that accepts the writes meanwhile.
    let replicas = Vec::from_iter(cluster.copies(&primary.row.id).into_iter().flat_map(|copy| &copy.member));
    let writer = if primary.row.id == node.row.id { choose_heir(replicas) } else { primary.member.as_ref() };
    let unmet = writer.into_iter().flat_map(|writer| unmet_acknowledgements(writer, others));
    unmet.map(|setting| rejected_writes(&primary.to_string(), setting)).collect()
}

fn choose_heir<'a>(replicas: impl IntoIterator<Item = &'a Member>) -> Option<&'a Member> {
    let electable = replicas.into_iter().filter(|it| !it.is_group() || it.myself().is_ok_and(|row| row.is_electable()));
    electable.min_by_key(|replica| replica.setting("cluster-replica-no-failover").as_deref() == Some("yes"))
}

/// Makes a node a replica, once its shard is healthy. Returns it, and whether that took a failover.
pub fn step_down(options: &ArgMatches, monitor: &mut Monitor, id: &str) -> Result<(Member, bool)> {
    let (node, peers) = monitor.healthy_shard(id, None)?;
    let is_primary = !node.myself()?.slots.is_empty();
    let heir = choose_heir(peers.iter().filter(|_| is_primary));
    if let Some(heir) = heir {
        // An earlier run may have stopped at this replica.
        refuse(options, user_problems(&node, heir)?.into_iter().chain(lost_capacity(&node.info()?, heir)?).collect())?;
        promote(monitor, heir, &node, &peers)?;
    }
    Ok((node, heir.is_some()))
}

fn roll(options: &ArgMatches, monitor: &mut Monitor, id: &str) -> Result {
    let (node, was_primary) = step_down(options, monitor, id)?;
    let info = node.info()?;
    let before = Profile::read(&node);
    execute(shard::may_restart(&node, options.get_flag("force"))?, &value::<String>(options, "exec"), &node)?;
    let (node, peers) = monitor.healthy_shard(id, Some(info.text("run_id")))?;
    let [users, others] = before.changes(&Profile::read(&node));
    if !others.is_empty() {
        print(format!("warning: the restart has changed {}", others.join(", ")));
    }
    let lost = |name| format!("the restart has removed or changed the user {name}: save it with coreslot cluster acl");
    refuse(options, users.iter().map(lost).chain(lost_capacity(&info, &node)?).collect())?;
    if was_primary && !options.get_flag("no-failback") {
        promote(monitor, &node, &node, &peers)?;
        monitor.healthy_shard(id, None)?;
    }
    Ok(())
}

/// Fails over to `heir` in the shard of `node` and `peers`.
fn promote(monitor: &Monitor, heir: &Member, node: &Member, peers: &[Member]) -> Result {
    print(format!("  {heir} takes over"));
    take_over(heir, &Vec::from_iter(peers.iter().chain([node]).chain(monitor.witnesses())))
}

fn execute(_: Permit, script: &str, node: &Member) -> Result {
    let address = node.to_string();
    let host = address.rsplit_once(':').map_or("", |(host, _)| host);
    let hostname = node.setting("cluster-announce-hostname").filter(|name| !name.is_empty());
    let mut command = std::process::Command::new("sh");
    command.args(["-c", script]).envs([
        ("CORESLOT_NODE", &*address),
        ("CORESLOT_HOST", host),
        ("CORESLOT_PORT", &node.port().to_string()),
        ("CORESLOT_NODE_ID", &node.id),
        ("CORESLOT_HOSTNAME", hostname.as_deref().unwrap_or(host)),
    ]);
    let explain = |error| format!("cannot run sh: {error}");
    let (mut child, mut progress) = (command.spawn().map_err(explain)?, Progress::start());
    loop {
        match child.try_wait().map_err(explain)? {
            Some(status) if status.success() => return Ok(()),
            Some(status) => return Err(format!("the command failed ({status})")),
            None => progress.report("waiting for the command to exit"),
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
