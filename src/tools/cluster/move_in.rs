//! `coreslot cluster move-in`: moves a live cluster to new nodes through replication and failover.

use super::capacity::{Watch, memory_shortfall};
use super::compare::compare;
use super::compatibility::{login_problem, replica_problems};
use super::formats::check_promotions;
use super::member::{Access, Member};
use super::membership::{join, remove_nodes};
use super::remove::find_leaving;
use super::roles::{attach_replicas, take_over};
use super::survey::{Node, Survey, spread};
use super::{Result, any_node, force, option, refuse, seconds, switch, value};
use crate::slot::set::SlotSet;
use crate::tools::progress::{print, wait_until};
use clap::{ArgMatches, Command};

const STEPS: &str = "\
Steps:
  1. The new nodes join and replicate the old primaries. Every key is compared.
  2. Each new primary takes over with CLUSTER FAILOVER, which loses no write.
  3. The old nodes keep redirecting clients for --linger seconds.
  4. The old nodes are reset, which deletes their data, and can be stopped. With --keep-old, they stay as replicas.

If the old nodes have a password, the new ones need masterauth.";

pub fn command() -> Command {
    Command::new("move-in")
        .about("Move a live cluster to other nodes: from Redis or Valkey to coreslot, back, or between machines")
        .after_help(STEPS)
        .arg(any_node())
        .arg(
            option("to", "HOST:PORT", "Empty cluster nodes: one per primary in slot order, then their replicas")
                .num_args(1..)
                .required(true),
        )
        .arg(seconds("linger", "10", "How long the old nodes keep redirecting clients"))
        .arg(switch("no-compare", "Do not read and compare all keys"))
        .arg(switch("keep-old", "Keep the old nodes as replicas, so that you can move back to them"))
        .arg(force())
}

pub fn run(options: &ArgMatches, access: &Access) -> Result {
    let (entry, new) = (access.member(&value::<String>(options, "cluster"))?, access.members(options, "to")?);
    for node in [&entry].into_iter().chain(&new) {
        super::group::reject(node, "use coreslot cluster import to move data, or replace to move a member")?;
    }
    // Once a new node has taken over, an interrupted run may have begun to remove the old ones, whose views are then outdated.
    let rows = entry.rows()?;
    let has_taken_over = |member: &&Member| rows.iter().any(|row| row.id == member.id && !row.slots.is_empty());
    let cluster = survey(new.iter().find(has_taken_over).unwrap_or(&entry), &new)?;
    let is_new = |node: &Node| new.iter().any(|member| member.id == node.row.id);
    let mut old = Vec::from_iter(cluster.nodes().iter().filter(|it| !is_new(it)).cloned());
    if cluster.get(&entry.id).is_none() {
        old.push(find_leaving(&cluster, &entry.to_string(), &new[0])?);
    }
    let primaries = Vec::from_iter(cluster.primaries());
    let (plan, successors) = (plan(&cluster, &new)?, &new[..primaries.len()]);
    print(format!("from {}", list(&old)));
    let mut outcome = successors.iter().fold(plan.clone(), |plan, member| plan.with_promoted(&member.id));
    old.iter().filter(|_| !options.get_flag("keep-old")).for_each(|node| outcome.remove(&node.row.id));
    let alternative = if options.get_flag("keep-old") { ", or move in without --keep-old" } else { "" };
    check_promotions(&cluster, &outcome).map_err(|error| error + alternative)?;
    outcome.warn(&cluster)?;
    if primaries.len() > 1 {
        super::indexes::warn_if_mixed(primaries[0].live()?, &Vec::from_iter(successors))?;
    }
    refuse(options, [problems(options, &plan, &new)?, outcome.missing_acknowledgers(&cluster)].concat())?;
    if options.get_flag("dry-run") {
        for (member, primary) in successors.iter().zip(&primaries) {
            print(format!("{member} would replace {primary} for slots {}", primary.row.slots));
            outcome
                .replicas(&member.id)
                .iter()
                .for_each(|replica| print(format!("{replica} would replicate {member}")));
        }
        return Ok(());
    }
    join(&cluster, &new)?;
    print(format!("{} new nodes have joined", new.len()));
    attach_replicas(&plan, options.get_flag("force"), is_new)?;
    print("the new nodes have the data");
    let (mut compared, mut shortfalls) = (0, Vec::new());
    for (member, primary) in successors.iter().zip(&primaries).filter(|(member, old)| member.id != old.row.id) {
        compared += if options.get_flag("no-compare") { 0 } else { compare(primary.live()?, member)? };
        // Check the actual memory usage before the failover, because a replica ignores `maxmemory` until it is promoted.
        shortfalls.extend(memory_shortfall(member, &member.info()?, 0));
    }
    refuse(options, shortfalls)?;
    let watch = Watch::start(successors, true)?;
    for (member, primary) in successors.iter().zip(&primaries) {
        take_over(member, &plan.members())?;
        print(format!("{member} serves {}", primary.row.slots));
    }
    attach_replicas(&outcome, options.get_flag("force"), |_| true)?;
    if options.get_flag("keep-old") {
        watch.finish()?;
        print(format!("the cluster is at {}; the old nodes are its replicas", list(&new)));
        print(format!(
            "to go back: coreslot cluster move-in {} --to {}",
            new[0],
            rollback_nodes(&outcome, &primaries, successors, &old)
        ));
        print("to remove the old nodes: run this command again without --keep-old");
    } else {
        std::thread::sleep(value(options, "linger"));
        watch.finish()?;
        // The named node goes last, so that the same command can resume until then.
        old.sort_by_key(|node| node.row.id == entry.id);
        remove_nodes(options, &new[0], &old, &outcome)?;
        print(format!("the cluster is at {}; the old nodes are empty and can be stopped", list(&new)));
    }
    if compared > 0 {
        print(format!(
            "all {compared} keys were compared before the switch, value by value: the new nodes had the same"
        ));
    }
    Ok(())
}

fn list(nodes: &[impl ToString]) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Returns the --to list for moving back: one old node per shard (preferably its former primary), then the other old nodes.
fn rollback_nodes(outcome: &Survey, primaries: &[&Node], successors: &[Member], old: &[Node]) -> String {
    let first = successors.iter().zip(primaries).filter_map(|(member, primary)| {
        let own = old.iter().filter(|node| outcome.get(&node.row.id).is_some_and(|node| node.shard() == member.id));
        own.min_by_key(|node| node.row.id != primary.row.id)
    });
    let names = first.chain(old).filter(|node| node.member.is_some()).map(Node::to_string);
    Vec::from_iter(indexmap::IndexSet::<String>::from_iter(names)).join(" ")
}

fn survey(entry: &Member, new: &[Member]) -> Result<Survey> {
    if entry.rows()?.iter().all(|row| row.slots.is_empty()) {
        return Err(format!(
            "{entry} is not in a cluster with slots: name a node of the live cluster first, and the empty nodes after --to"
        ));
    }
    if !entry.is_cluster_ok()? {
        return Err(format!("{entry} reports that the cluster is down: see CLUSTER INFO"));
    }
    wait_until("no node is in handshake", || Ok(entry.rows()?.iter().all(|row| !row.is("handshake"))))?;
    let cluster = Survey::take_settled(entry)?;
    cluster.nodes().iter().filter(|node| node.member.is_some()).try_for_each(|node| node.row.check())?;
    new.iter().try_for_each(|member| cluster.check_new_node(member))?;
    match cluster.primaries().count() {
        count if count > new.len() => {
            Err(format!("the cluster has {count} primaries with slots: list at least as many nodes after --to"))
        }
        _ => Ok(cluster),
    }
}

/// Returns the planned cluster, with each new node assigned to a shard.
fn plan(cluster: &Survey, new: &[Member]) -> Result<Survey> {
    let (primaries, mut plan) = (Vec::from_iter(cluster.primaries()), cluster.clone());
    let mut nodes = new.iter().map(Node::of).collect::<Result<Vec<_>>>()?;
    // Assign shards only to the extra nodes that have none yet. Those that already belong to a shard stay there.
    let (mut unplaced, mut shards) = (Vec::new(), Vec::new());
    for (index, node) in nodes.split_off(primaries.len()).into_iter().enumerate() {
        if cluster.primary_of(&node).is_none() {
            unplaced.push(node);
            shards.push(index % primaries.len());
        }
    }
    spread(&mut unplaced, &shards, |node| &node.place, |shard, place| nodes[*shard].place.overlap(place));
    for (shard, node) in nodes.into_iter().enumerate().chain(shards.into_iter().zip(unplaced)) {
        if node.row.slots.is_empty() {
            plan.plan(node, Some(&primaries[shard].row.id), SlotSet::default());
        } else if node.row.id != primaries[shard].row.id {
            return Err(format!(
                "{node} does not serve the same slots as {}: list the nodes in slot order",
                primaries[shard]
            ));
        }
    }
    Ok(plan)
}

fn problems(options: &ArgMatches, plan: &Survey, new: &[Member]) -> Result<Vec<String>> {
    let mut problems = Vec::new();
    for member in new {
        let Some(primary) = plan.get(&member.id).and_then(|node| plan.primary_of(node)) else { continue };
        if primary.row.id != member.id {
            problems.extend(replica_problems(primary.live()?, member)?);
        }
        if primary.row.id != member.id && options.get_flag("keep-old") {
            problems.extend(login_problem(member, primary.live()?));
        }
    }
    Ok(problems)
}
