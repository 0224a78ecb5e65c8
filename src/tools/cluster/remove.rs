//! `coreslot cluster remove`: removes live or dead nodes.

use super::compatibility::replica_problems;
use super::formats::check_promotions;
use super::member::{Access, Member, forget, take_over};
use super::rebalance::{Rebalance, tuning};
use super::survey::{Node, Survey};
use super::{Result, any_node, force, refuse, value};
use crate::slot::set::SlotSet;
use crate::tools::progress::{print, wait_until};
use clap::{Arg, ArgMatches, Command};

const STEPS: &str = "\
A primary first fails over to a replica that stays. If none stays, its slots move to the other shards.
Nodes that are alive are then reset, which deletes their copy of the data. Their rollback files
are kept, with a warning, because no other node has those writes.";

pub fn command() -> Command {
    Command::new("remove")
        .about("Remove live or dead nodes. To remove a shard, list all of its nodes")
        .after_help(STEPS)
        .arg(any_node())
        .arg(Arg::new("NODE").num_args(1..).required(true).help("Addresses or node IDs"))
        .args(tuning())
        .arg(force())
}

pub fn run(options: &ArgMatches, access: &Access) -> Result {
    let entry = access.member(&value::<String>(options, "cluster"))?;
    let cluster = Survey::take_settled(&entry)?;

    let names = options.get_many::<String>("NODE").into_iter().flatten();
    let mut leaving = Vec::<Node>::new();
    for name in names {
        let node = find_leaving(&cluster, name, &entry)?;
        if leaving.iter().any(|other| other.row.id == node.row.id) {
            print(format!("warning: {node} is listed twice"));
        } else {
            leaving.push(node);
        }
    }
    let is_leaving = |node: &Node| leaving.iter().any(|other| other.row.id == node.row.id);
    let (mut plan, mut successors, mut problems) = (cluster.clone(), Vec::new(), Vec::new());
    for primary in cluster.primaries().filter(|node| is_leaving(node)) {
        let staying = cluster.replicas(&primary.row.id).into_iter().filter(|node| !is_leaving(node));
        if let Some(successor) =
            staying.min_by_key(|node| (!node.has_data, plan.with_promoted(&node.row.id).risks().len()))
        {
            primary.row.check()?;
            if !successor.has_data {
                return Err(format!("{successor} cannot take over from {primary} until it is in sync: check its log"));
            }
            print(format!("{successor} takes over from {primary}"));
            problems.extend(replica_problems(primary.live()?, successor.live()?)?);
            plan = plan.with_promoted(&successor.row.id);
            successors.push(successor.live()?);
        }
    }
    let drains = plan.primaries().any(is_leaving);
    let rebalance =
        drains.then(|| Rebalance::plan(options, &plan, |node| is_leaving(node) || node.row.slots.is_empty()));
    let rebalance = rebalance.transpose()?;
    problems.extend(rebalance.as_ref().map(Rebalance::problems).transpose()?.into_iter().flatten());
    let mut outcome = rebalance.as_ref().map_or(&plan, Rebalance::outcome).clone();
    for node in &leaving {
        print(format!(
            "{node} is {}",
            if node.member.is_some() { "forgotten and reset" } else { "dead, and is forgotten" }
        ));
        outcome.remove(&node.row.id);
    }
    outcome.warn(&cluster)?;
    problems.extend(check_promotions(&cluster, &outcome).err());
    problems.extend(outcome.missing_acknowledgers(&cluster));
    refuse(options, problems)?;
    if options.get_flag("dry-run") {
        return Ok(());
    }
    for successor in successors {
        take_over(successor, &cluster.members())?;
    }
    if let Some(rebalance) = rebalance {
        // Remove the dead nodes first, because a slot migration would wait for a dead replica.
        let dead = Vec::from_iter(leaving.iter().filter(|node| node.member.is_none()).cloned());
        remove_nodes(&entry, &dead).and_then(|()| rebalance.run())?;
    }
    remove_nodes(outcome.members()[0], &leaving)?;
    print(format!("{} nodes were removed, and can be stopped", leaving.len()));
    Ok(())
}

/// Finds the node to remove by address or ID. Also accepts a node that is no longer a member because an interrupted run has
/// already made the cluster forget it, or has reset it.
pub fn find_leaving(cluster: &Survey, name: &str, entry: &Member) -> Result<Node> {
    cluster.find(name, entry).cloned().or_else(|error| {
        let Ok(member) = entry.access().member(name) else { return Err(error) };
        let (node, rows) = (Node::of(&member)?, member.rows()?);
        let was_member =
            rows.iter().any(|row| cluster.get(&row.id).is_some()) || rows.len() == 1 && !member.has_keys()?;
        if was_member && node.row.slots.is_empty() { Ok(node) } else { Err(error) }
    })
}

/// Makes the cluster of `entry` forget the `leaving` nodes, and resets the live ones. Fails if any of them has slots.
pub fn remove_nodes(entry: &Member, leaving: &[Node]) -> Result {
    let mut cluster = Survey::take(entry)?;
    if let Some(node) = cluster.primaries().find(|node| leaving.iter().any(|other| other.row.id == node.row.id)) {
        return Err(format!("{node} has slots again: run the command again"));
    }
    leaving.iter().for_each(|node| cluster.remove(&node.row.id));
    // A node cannot forget its own primary, so first attach the replicas of leaving nodes to other primaries.
    for orphan in Vec::from_iter(leaving.iter().flat_map(|node| cluster.replicas(&node.row.id)).cloned()) {
        let (id, primary) = (orphan.row.id.clone(), cluster.best_primary_for(&orphan.place)?.row.id.clone());
        cluster.plan(orphan, Some(&primary), SlotSet::default());
        cluster.attach_replicas(|node| node.row.id == id)?;
    }
    for node in leaving {
        for member in cluster.members() {
            wait_until(&format!("{member} knows that {node} has no slots"), || {
                Ok(member.row_of(&node.row.id)?.is_none_or(|row| row.slots.is_empty()))
            })?;
        }
    }
    leaving.iter().try_for_each(|node| forget(&node.row.id, &cluster.members()))?;
    leaving.iter().filter_map(|node| node.member.as_ref()).try_for_each(|member| {
        wait_until(&format!("{member} has deleted the keys of its former slots"), || {
            Ok(member.myself()?.primary.is_some() || !member.has_keys()?)
        })?;
        warn_of_rollback_files(member);
        member.call("CLUSTER RESET HARD").map(drop)
    })
}

/// Names the rollback files of a leaving node, which `cluster check` will no longer see. They may be the only copy of some
/// writes, so only the operator deletes them.
fn warn_of_rollback_files(member: &Member) {
    if member.info().is_ok_and(|info| info.number("rollback_files") > 0) {
        let dir = member.setting("dir").unwrap_or_else(|| "DIR".into());
        print(format!(
            "warning: {member} still has data in rollback files: recover what you need, then delete them from {dir}/rollback"
        ));
    }
}
