//! `coreslot cluster remove`: removes live or dead nodes.

use super::compatibility::replica_problems;
use super::formats::check_promotions;
use super::member::{Access, Member};
use super::rebalance::{Rebalance, tuning};
use super::roles::{attach_replicas, forget, take_over};
use super::shard::{self, Staying};
use super::survey::{Node, Survey};
use super::{Result, any_node, force, group, option, refuse, value};
use crate::slot::set::SlotSet;
use crate::tools::progress::{print, wait_until};
use clap::{Arg, ArgMatches, Command, value_parser};

const STEPS: &str = "\
A primary first fails over to a replica that stays. If none stays, its slots move to the other shards.
Nodes that are alive are then reset, which deletes their copy of the data. Their rollback files
are kept, with a warning, because no other node has those writes.";

/// An option for `apply`, whose shape holds even if a node fails before this command looks at the cluster.
pub const DECLARED_SIZE: &str = "shard-size";

pub fn command() -> Command {
    Command::new("remove")
        .about("Remove live or dead nodes. To remove a shard, list all of its nodes")
        .after_help(STEPS)
        .arg(any_node())
        .arg(Arg::new("NODE").num_args(1..).required(true).help("Addresses or node IDs"))
        .args(tuning())
        .arg(
            option(DECLARED_SIZE, "N", "The nodes that each shard must keep")
                .value_parser(value_parser!(usize))
                .hide(true),
        )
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
    if entry.is_group() {
        return group::change(options, cluster, &[], leaving);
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
        remove_nodes(options, &entry, &dead, &outcome).and_then(|()| rebalance.run())?;
    }
    remove_nodes(options, outcome.members()[0], &leaving, &outcome)?;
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

/// Makes the cluster of `entry` forget the `leaving` nodes, and resets the live ones. `outcome` is the planned cluster.
pub fn remove_nodes(options: &ArgMatches, entry: &Member, leaving: &[Node], outcome: &Survey) -> Result {
    let (before, is_forced) = (Survey::take(entry)?, options.get_flag("force"));
    let mut cluster = before.clone();
    for node in leaving {
        cluster.remove(&node.row.id);
    }
    let permit = |node: &Node| {
        let current = before.get(&node.row.id).unwrap_or(node);
        let slots = before.primary_of(current).map(|primary| &primary.row.slots);
        let planned = outcome.primaries().find(|it| slots.is_some_and(|slots| it.row.slots.overlaps(slots)));
        let mut staying = Staying::of(planned.map_or(Vec::new(), |primary| outcome.shard_members(&primary.row.id)));
        staying.count = staying.count.max(options.try_get_one(DECLARED_SIZE).ok().flatten().copied().unwrap_or(0));
        staying.leaving = leaving.iter().map(|node| &*node.row.id).collect();
        shard::may_remove(entry, &node.row, node.member.as_ref(), &staying, is_forced)
    };
    if let Some(node) = before.primaries().find(|node| cluster.get(&node.row.id).is_none()) {
        return Err(format!("{node} has slots again: run the command again"));
    }
    // A node cannot forget its own primary, so first attach the replicas of leaving nodes to other primaries.
    for orphan in Vec::from_iter(leaving.iter().flat_map(|node| cluster.replicas(&node.row.id)).cloned()) {
        let (id, primary) = (orphan.row.id.clone(), cluster.best_primary_for(&orphan.place)?.row.id.clone());
        cluster.plan(orphan, Some(&primary), SlotSet::default());
        attach_replicas(&cluster, is_forced, |node| node.row.id == id)?;
    }
    for node in leaving {
        for member in cluster.members() {
            wait_until(&format!("{member} knows that {node} has no slots"), || {
                Ok(member.row_of(&node.row.id)?.is_none_or(|row| row.slots.is_empty()))
            })?;
        }
    }
    for node in leaving {
        forget(&permit(node)?, &node.row.id, &cluster.members())?;
        let Some(member) = &node.member else { continue };
        wait_until(&format!("{member} has deleted the keys of its former slots"), || {
            Ok(member.myself()?.primary.is_some() || !member.has_keys()?)
        })?;
        warn_of_rollback_files(member);
        member.call_permitted(&permit(node)?, "CLUSTER RESET HARD")?;
    }
    Ok(())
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
