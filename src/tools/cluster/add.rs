//! `coreslot cluster add`: adds replicas or a new shard.

use super::admin::copy;
use super::compatibility::replica_problems;
use super::member::{Access, Member};
use super::membership::join;
use super::rebalance::{Rebalance, tuning};
use super::roles::attach_replicas;
use super::survey::{Node, Survey, spread};
use super::{Result, any_node, force, group, option, refuse, switch, value};
use crate::slot::set::SlotSet;
use crate::tools::progress::print;
use clap::{Arg, ArgMatches, Command};

pub fn command() -> Command {
    Command::new("add")
        .about("Add replicas where they are needed most, or a whole shard")
        .arg(any_node())
        .arg(Arg::new("NEW").num_args(1..).required(true).help("Empty nodes, as HOST:PORT"))
        .arg(option("replica-of", "NODE", "Add them to the shard of this node"))
        .arg(
            switch("shard", "Make the first a primary and the others its replicas, then rebalance")
                .conflicts_with("replica-of"),
        )
        .args(tuning())
        .args([copy::argument(), force()])
}

pub fn run(options: &ArgMatches, access: &Access) -> Result {
    let (entry, new) =
        (access.member(&value::<String>(options, "cluster"))?, copy::access(options, access).members(options, "NEW")?);
    group::check_same(&Vec::from_iter([&entry].into_iter().chain(&new)))?;
    if options.get_flag("shard") {
        group::reject(&entry, "omit --shard to add replicas, or import its data into a cluster")?;
    }
    let cluster = Survey::take_settled(&entry)?;
    if entry.is_group() {
        return group::change(options, cluster, &new, Vec::new());
    }
    new.iter().try_for_each(|member| cluster.check_new_node(member))?;
    let nodes = new.iter().map(Node::of).collect::<Result<Vec<_>>>()?;
    let is_new = |node: &Node| new.iter().any(|member| member.id == node.row.id);
    let (plan, rebalance) = if options.get_flag("shard") {
        super::indexes::warn_if_mixed(&entry, &[&new[0]])?;
        let plan = plan_shard(&cluster, nodes)?;
        let rebalance = Rebalance::plan(options, &plan, |node| !is_new(node) && node.row.slots.is_empty())?;
        (plan, Some(rebalance))
    } else {
        let chosen = options.get_one::<String>("replica-of").map(|name| cluster.find(name, &entry)).transpose()?;
        (plan_replicas(&cluster, nodes, chosen)?, None)
    };
    new.iter().try_for_each(|member| copy::run(options, &entry, member))?;
    // Their connections may be logged in as a user that the copy has restricted.
    plan.members().into_iter().filter(|member| cluster.get(&member.id).is_none()).for_each(Member::disconnect);
    let mut problems = plan.stolen_replicas(&cluster);
    for node in plan.nodes().iter().filter(|node| is_new(node) && node.row.primary.is_some()) {
        let primary = plan.get(node.shard()).ok_or_else(|| format!("{node} replicates an unknown node"))?;
        print(format!("{node}: replica of {primary}"));
        problems.extend(replica_problems(primary.live()?, node.live()?)?);
    }
    problems.extend(rebalance.as_ref().map(Rebalance::problems).transpose()?.into_iter().flatten());
    let outcome = rebalance.as_ref().map_or(&plan, Rebalance::outcome);
    outcome.warn(&cluster)?;
    problems.extend(outcome.missing_acknowledgers(&cluster));
    refuse(options, copy::remaining(options, problems))?;
    if options.get_flag("dry-run") {
        return Ok(());
    }
    join(&cluster, &new)?;
    attach_replicas(&plan, options.get_flag("force"), is_new)?;
    rebalance.map_or(Ok(()), |rebalance| rebalance.run())?;
    print(format!("{} nodes were added", new.len()));
    Ok(())
}

fn plan_shard(cluster: &Survey, nodes: Vec<Node>) -> Result<Survey> {
    // Prefer a node that already has slots as the primary: the shard may have failed over since an interrupted run.
    let primary = nodes.iter().find(|node| !node.row.slots.is_empty()).unwrap_or(&nodes[0]).row.id.clone();
    let mut plan = cluster.clone();
    for node in nodes {
        if node.shard() != primary && (node.row.primary.is_some() || !node.row.slots.is_empty()) {
            return Err(format!("{node} belongs to another shard: remove it first"));
        }
        let (is_replica, slots) = (node.row.id != primary, node.row.slots.clone());
        plan.plan(node, is_replica.then_some(&primary), slots);
    }
    Ok(plan)
}

fn plan_replicas(cluster: &Survey, mut nodes: Vec<Node>, chosen: Option<&Node>) -> Result<Survey> {
    if let Some(primary) = nodes.iter().find(|node| !node.row.slots.is_empty()) {
        return Err(format!("{primary} is already a primary of this cluster"));
    }
    // Skip nodes that an interrupted run has already made replicas, unless --replica-of is given.
    nodes.retain(|node| chosen.is_some() || node.row.primary.is_none());
    let (mut plan, mut shards) = (cluster.clone(), Vec::new());
    for node in &nodes {
        let shard = chosen.map_or_else(|| plan.best_primary_for(&node.place), Ok)?.shard().to_owned();
        if nodes.iter().any(|node| node.row.id == shard) {
            return Err("a node cannot replicate itself: name another one after --replica-of".into());
        }
        plan.plan(node.clone(), Some(&shard), SlotSet::default());
        shards.push(shard);
    }
    spread(&mut nodes, &shards, |node| &node.place, |shard, place| cluster.overlap(shard, place));
    nodes.into_iter().zip(shards).for_each(|(node, shard)| plan.plan(node, Some(&shard), SlotSet::default()));
    Ok(plan)
}
