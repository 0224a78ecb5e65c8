//! `coreslot cluster recover`: restores service after the loss of a majority of primaries or of a whole shard.

use super::member::{Access, Info, Member, forget, request, wait_for_ownership};
use super::survey::{Node, Survey};
use super::{Result, any_node, switch, value};
use crate::cluster::succession::Position;
use crate::slot::Slot;
use crate::slot::set::SlotSet;
use crate::tools::progress::{print, wait_until};
use clap::{ArgMatches, Command};
use std::collections::HashSet;

pub fn command() -> Command {
    Command::new("recover")
        .about("Bring a cluster back without its dead primaries, after it has lost its majority or a whole shard")
        .arg(any_node())
        .arg(switch("discard-lost-slots", "Reassign slots that have no live copy, without their keys"))
        .arg(switch("yes", "Do not ask for confirmation"))
}

/// The recovery plan. Nodes are identified by ID.
#[derive(Default, PartialEq)]
struct Plan {
    promoted: Vec<String>,
    /// Replicas that are the best candidate of their shard, but have never received its data.
    empty: Vec<String>,
    /// Dead primaries without a live replica.
    abandoned: Vec<String>,
    /// The slots without a live copy. They are unassigned, or belong to the shard of an `empty` or `abandoned` node.
    lost: SlotSet,
}

pub fn run(options: &ArgMatches, access: &Access) -> Result {
    let entry = access.member(&value::<String>(options, "cluster"))?;
    let cluster = Survey::take(&entry)?;
    let (plan, consequences) = make_plan(&cluster)?;
    if plan == Plan::default() {
        print("every slot has a live primary: there is nothing to recover");
        return Ok(());
    }
    check_complete(&cluster, &entry)?;
    if plan.lost.len() == Slot::all().count() && plan.empty.is_empty() {
        return Err("no slot has a live copy: create a new cluster, and restore a backup".into());
    }
    consequences.iter().for_each(print);
    print(
        "Make sure that the unreachable nodes are stopped. If they still serve clients, those writes will be lost too.",
    );
    if options.get_flag("dry-run") {
        return Ok(());
    }
    let discards = options.get_flag("discard-lost-slots");
    let still_lost =
        format!("the slots {} have no live copy: start one of their nodes, or use --discard-lost-slots", plan.lost);
    if plan.promoted.is_empty() && !discards {
        return Err(still_lost);
    }
    if !options.get_flag("yes") {
        confirm()?;
        if make_plan(&Survey::take(&entry)?)?.0 != plan {
            return Err("the cluster changed in the meantime, so nothing was done: run the command again".into());
        }
    }
    let members = cluster.members();
    for replica in members
        .iter()
        .filter(|member| plan.promoted.contains(&member.id) || discards && plan.empty.contains(&member.id))
    {
        // Ignore an error if the replica has become a primary anyway. An earlier promotion may have restored the quorum, so that
        // this replica won an ordinary election.
        if let Err(error) = take_over_if_orphaned(replica, &cluster)
            && replica.myself()?.primary.is_some()
        {
            return Err(error);
        }
        wait_for_ownership(replica, &members)?;
    }
    if !plan.lost.is_empty() {
        if !discards {
            return Err(format!("the replicas were promoted, but {still_lost}"));
        }
        plan.abandoned.iter().try_for_each(|id| forget(id, &members))?;
        reassign(&Survey::take(&entry)?)?;
        print(format!(
            "to refill the lost slots: coreslot cluster restore {entry} BACKUP --slots {}",
            plan.lost.to_string().replace(' ', ",")
        ));
    }
    members.iter().try_for_each(|member| wait_until(&format!("{member} serves"), || member.is_cluster_ok()))?;
    print(format!("the cluster serves all slots. To restore its redundancy, see: coreslot cluster check {entry}"));
    Ok(())
}

fn unassigned(cluster: &Survey) -> SlotSet {
    cluster.primaries().fold(Slot::all().collect(), |rest, node| rest.without(&node.row.slots))
}

/// Returns the plan, and a description of the possible data loss.
fn make_plan(cluster: &Survey) -> Result<(Plan, Vec<String>)> {
    let (mut plan, mut lines) = (Plan { lost: unassigned(cluster), ..Plan::default() }, Vec::new());
    for dead in cluster.primaries().filter(|primary| primary.member.is_none()) {
        check_dead(cluster, dead)?;
        let replicas = cluster.replicas(&dead.row.id).into_iter().map(|node| Ok((node, node.live()?.info()?)));
        let replicas = replicas.collect::<Result<Vec<_>>>()?.into_iter();
        let best = replicas.reduce(|best, next| if is_better(&next.1, &best.1) { next } else { best });
        let Some((replica, info)) = best else {
            plan.abandoned.push(dead.row.id.clone());
            plan.lost.extend(dead.row.slots.iter());
            continue;
        };
        if info.keys() == 0 && info.number("slave_repl_offset") <= 1 && info.text("master_link_status") != "up" {
            lines.push(format!("{replica} has no data of {dead}."));
            plan.empty.push(replica.row.id.clone());
            plan.lost.extend(dead.row.slots.iter());
            continue;
        }
        let state = match info.text("master_link_down_since_seconds").parse::<u64>() {
            _ if info.number("replica_diverged") > 0 => "It has diverged, so older writes are missing too".into(),
            Ok(seconds) if seconds + 1 < info.number("uptime_in_seconds") => {
                format!("Its link has been down for {seconds} s")
            }
            _ if info.text("master_link_status") == "up" => {
                format!("It last received data {} s ago", info.number("master_last_io_seconds_ago"))
            }
            _ => "IT HAS NOT SYNCHRONIZED SINCE IT STARTED, so it may lack any of the data".into(),
        };
        lines.push(format!(
            "{replica} takes over {} slots from {dead}, with {} keys.",
            dead.row.slots.len(),
            info.keys()
        ));
        lines.push(format!("  Writes that did not reach it are lost. {state}."));
        plan.promoted.push(replica.row.id.clone());
    }
    if !plan.lost.is_empty() {
        lines.push(format!(
            "The slots {} have no live copy. With --discard-lost-slots, ALL THEIR KEYS ARE LOST.",
            plan.lost
        ));
    }
    Ok((plan, lines))
}

/// Returns whether one replica is a better successor than another, by the rule of an election.
fn is_better(one: &Info, other: &Info) -> bool {
    let reported = |info: &Info| Position::parse(info.text("shard_position"));
    // Redis, Valkey and earlier releases report only the stream. Without its keys, a replica can still show their offset.
    let in_stream = |info: &Info| Position::of_stream(info.text("master_replid"), info.number("slave_repl_offset"));
    let state = |info: &Info| (info.keys() > 0, info.number("replica_diverged") == 0);
    match reported(one).zip(reported(other)) {
        Some((one, other)) if one.is_ahead_of(other) || other.is_ahead_of(one) => one.is_ahead_of(other),
        _ if state(one) != state(other) => state(one) > state(other),
        _ => in_stream(one).is_ahead_of(in_stream(other)),
    }
}

/// Fails if a live node is in contact with a node that `entry` does not know. That node may have the slots that seem lost.
fn check_complete(cluster: &Survey, entry: &Member) -> Result {
    let known = HashSet::<&String>::from_iter(cluster.nodes().iter().map(|node| &node.row.id));
    for member in cluster.members() {
        let rows = member.rows()?;
        if let Some(row) =
            rows.iter().find(|row| row.is_connected() && !row.is("handshake") && !known.contains(&row.id))
        {
            return Err(format!(
                "{entry} does not know the live node {}, so nothing was done: name {member} instead",
                row.address
            ));
        }
    }
    Ok(())
}

/// Fails if any live node is in contact with `node`.
fn check_dead(cluster: &Survey, node: &Node) -> Result {
    for member in cluster.members() {
        if member.row_of(&node.row.id)?.is_some_and(|row| row.is_connected()) {
            return Err(format!(
                "{member} has not lost contact with {node}: wait for the node timeout, or repair the network"
            ));
        }
    }
    Ok(())
}

pub fn confirm() -> Result {
    print("Type yes to continue:");
    match std::io::stdin().lines().next() {
        Some(Ok(answer)) if answer.trim().eq_ignore_ascii_case("yes") => Ok(()),
        _ => Err("not confirmed, so nothing was changed. In scripts, use --yes".into()),
    }
}

fn take_over_if_orphaned(replica: &Member, cluster: &Survey) -> Result {
    if replica.myself()?.primary.and_then(|id| cluster.get(&id)).is_some_and(|primary| primary.member.is_none()) {
        replica.call("CLUSTER FAILOVER TAKEOVER")?;
        wait_until(&format!("{replica} takes over"), || Ok(replica.myself()?.primary.is_none()))?;
    }
    Ok(())
}

/// Assigns each unassigned slot to the primary that holds the most keys in it. Slots without keys are spread over all primaries.
fn reassign(cluster: &Survey) -> Result {
    let lost = unassigned(cluster);
    let primaries = cluster.primaries().map(Node::live).collect::<Result<Vec<_>>>()?;
    let queries =
        Vec::from_iter(lost.iter().map(|slot| request(&format!("CLUSTER COUNTKEYSINSLOT {}", slot.number()))));
    // For each slot, the highest key count so far, and the index of the primary that reported it.
    let mut owners = Vec::from_iter((0..queries.len()).map(|index| (0, index * primaries.len() / queries.len())));
    for (index, primary) in primaries.iter().enumerate() {
        for (owner, count) in owners.iter_mut().zip(primary.pipeline(&queries)?) {
            *owner = count
                .text()
                .parse::<u64>()
                .ok()
                .filter(|count| *count > owner.0)
                .map_or(*owner, |count| (count, index));
        }
    }
    for (index, primary) in primaries.iter().enumerate() {
        let own =
            SlotSet::from_iter(lost.iter().zip(&owners).filter(|(_, owner)| owner.1 == index).map(|(slot, _)| slot));
        if !own.is_empty() {
            // This primary may still map the slots to a former owner. Unassign those first, or ADDSLOTS would fail.
            let claimed = SlotSet::from_iter(
                primary.all_rows()?.iter().flat_map(|row| row.slots.iter()).filter(|it| own.has(*it)),
            );
            if !claimed.is_empty() {
                primary.change_slots("DELSLOTS", &claimed)?;
            }
            primary.change_slots("ADDSLOTS", &own)?;
            // Bump the config epoch, so that the slots' former owner cannot reclaim them if it restarts.
            primary.call("CLUSTER BUMPEPOCH")?;
            wait_for_ownership(primary, &cluster.members())?;
        }
    }
    Ok(())
}
