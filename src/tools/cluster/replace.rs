//! `coreslot cluster replace`: replaces a live or dead node with an empty one.

use super::admin::copy;
use super::capacity::memory_shortfall;
use super::compatibility::replica_problems;
use super::formats::check_promotions;
use super::member::{Access, Member};
use super::membership::{join, remove_nodes};
use super::remove::find_leaving;
use super::roles::{attach_replicas, take_over};
use super::survey::{Node, Survey};
use super::{Result, any_node, force, group, refuse, value};
use crate::node::simple_client::Reply;
use crate::slot::set::SlotSet;
use crate::tools::progress::print;
use clap::{Arg, ArgMatches, Command};
use std::slice::from_ref;

pub fn command() -> Command {
    Command::new("replace")
        .about("Replace a live or dead node with an empty one, which gets the data first")
        .arg(any_node())
        .arg(Arg::new("OLD").required(true).help("An address or a node ID. If it is alive, it is reset at the end"))
        .arg(Arg::new("NEW").required(true).help("An empty node, as HOST:PORT"))
        .args([copy::argument(), force()])
}

pub fn run(options: &ArgMatches, access: &Access) -> Result {
    let (entry, new) = (
        access.member(&value::<String>(options, "cluster"))?,
        copy::access(options, access).member(&value::<String>(options, "NEW"))?,
    );
    group::check_same(&[&entry, &new])?;
    let (cluster, node) = (Survey::take_settled(&entry)?, Node::of(&new)?);

    cluster.check_new_node(&new)?;
    let old = find_old(&cluster, &value::<String>(options, "OLD"), &entry, &new)?;
    // A repeated command looks the same as one with swapped arguments, so neither may cause a failover.
    if cluster.get(&old.row.id).is_none() && old.live()?.rows()?.len() == 1 {
        print(format!("nothing was changed: {new} is already a member, and {old} is an empty node"));
        print(format!("to replace {new} instead: coreslot cluster replace {entry} {new} {old}"));
        return Ok(());
    }
    if entry.is_group() {
        return group::change(options, cluster, &[new], vec![old]);
    }
    let mut plan = cluster.clone();
    let primary = choose_primary(&cluster, &old, &node, &entry)?;
    copy::run(options, &entry, &new)?;
    let mut problems = Vec::new();
    if primary.row.id != new.id {
        print(format!("{new}: replica of {primary}"));
        problems = replica_problems(primary.live()?, &new)?;
        plan.plan(node, Some(&primary.row.id), SlotSet::default());
    }
    let [as_replica, as_primary] = [plan.clone(), plan.with_promoted(&new.id)].map(|mut outcome| {
        outcome.remove(&old.row.id);
        outcome
    });
    let restores_quorum = as_primary.quorum_excess() < as_replica.quorum_excess();
    let takes_over = primary.row.id == old.row.id || restores_quorum;
    if takes_over {
        primary.row.check()?;
        let reason = if primary.row.id == old.row.id { "" } else { ", to spread the primaries" };
        print(format!("{new} then takes over from {primary}{reason}"));
    }
    let outcome = if takes_over { as_primary } else { as_replica };
    outcome.warn(&cluster)?;
    problems.extend(outcome.missing_acknowledgers(&cluster));
    problems.extend(check_promotions(&cluster, &outcome).err());
    refuse(options, copy::remaining(options, problems))?;
    if options.get_flag("dry-run") {
        return Ok(());
    }
    join(&cluster, from_ref(&new))?;
    attach_replicas(&plan, options.get_flag("force"), |node| node.row.id == new.id)?;
    refuse(options, Vec::from_iter(memory_shortfall(&new, &new.info()?, 0)))?;
    if takes_over {
        take_over(&new, &plan.members())?;
        cluster
            .nodes()
            .iter()
            .filter(|node| node.shard() == primary.row.id)
            .flat_map(|node| &node.member)
            .try_for_each(Member::wait_for_sync)?;
    }
    remove_nodes(options, &new, from_ref(&old), &outcome)?;
    print(format!("{new} has replaced {old}"));
    Ok(())
}

/// Returns the primary of the shard that `new` joins.
fn choose_primary<'a>(cluster: &'a Survey, old: &Node, new: &Node, entry: &Member) -> Result<&'a Node> {
    Ok(match (former_primary(cluster, old, entry), cluster.primary_of(new)) {
        (former, Some(own))
            if former.is_none_or(|it| it.row.id != own.row.id)
                && cluster.get(&old.row.id).is_some()
                && (old.member.is_some() || own.row.id == new.row.id) =>
        {
            return Err(format!("{new} belongs to another shard: name an empty node, or use coreslot cluster remove"));
        }
        (_, Some(primary)) => primary,
        // If the old node is dead, the new node joins the same shard only if no other shard has fewer replicas. Replica migration
        // may already have replaced the dead node with another shard's replica.
        (Some(primary), None) if old.member.is_some() || has_fewest_replicas(cluster, primary) => primary,
        _ => cluster.best_primary_for(&new.place)?,
    })
}

/// Finds the node to replace. If `new` has reused the old node's address, returns the only node flagged `noaddr`.
fn find_old(cluster: &Survey, name: &str, entry: &Member, new: &Member) -> Result<Node> {
    let old = find_leaving(cluster, name, entry)?;
    match &Vec::from_iter(cluster.nodes().iter().filter(|node| node.row.is("noaddr")))[..] {
        _ if old.row.id != new.id && cluster.get(&old.row.id).or(cluster.get(&new.id)).is_none() => {
            Err(format!("{name} is not a member of this cluster: give the ID from CLUSTER NODES"))
        }
        _ if old.row.id != new.id => Ok(old),
        [only] => Ok((*only).clone()),
        _ => Err(format!("{name} is the new node: name the old one by its ID from CLUSTER NODES")),
    }
}

/// Returns the primary of the shard that `old` belongs to, or belonged to before it failed.
fn former_primary<'a>(cluster: &'a Survey, old: &Node, entry: &Member) -> Option<&'a Node> {
    cluster.primary_of(old).or_else(|| {
        let ids = |shard: &Reply| {
            Some(Vec::from_iter(shard.field("nodes")?.list().iter().filter_map(|node| Some(node.field("id")?.text()))))
        };
        let shard =
            entry.call("CLUSTER SHARDS").ok()?.list().iter().filter_map(ids).find(|ids| ids.contains(&old.row.id))?;
        cluster.primaries().find(|primary| shard.contains(&primary.row.id))
    })
}

/// Returns whether `primary` has the fewest replicas, including ties.
fn has_fewest_replicas(cluster: &Survey, primary: &Node) -> bool {
    cluster.primaries().all(|other| cluster.replicas(&other.row.id).len() >= cluster.replicas(&primary.row.id).len())
}
