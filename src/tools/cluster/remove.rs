//! `coreslot cluster remove`: removes live or dead nodes.

use super::compatibility::replica_problems;
use super::formats::check_promotions;
use super::member::{Access, Member};
use super::membership::{DECLARED_SIZE, remove_nodes};
use super::rebalance::{Rebalance, tuning};
use super::roles::take_over;
use super::survey::{Node, Survey};
use super::{Result, any_node, force, group, option, refuse, value};
use crate::tools::progress::print;
use clap::{Arg, ArgMatches, Command, value_parser};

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
