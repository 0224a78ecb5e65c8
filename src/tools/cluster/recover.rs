//! `coreslot cluster recover`: restores service after the loss of a majority of primaries or of a whole shard.

mod group;

use super::member::{Access, Info, Member, request};
use super::roles::{forget, wait_for_ownership};
use super::survey::{Node, Survey};
use super::{Result, any_node, lost, switch, value};
use crate::cluster::succession::Position;
use crate::slot::Slot;
use crate::slot::set::SlotSet;
use crate::tools::guard::Permit;
use crate::tools::progress::{print, wait_until};
use clap::{ArgMatches, Command};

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
    if entry.is_group() {
        return group::run(options, &entry);
    }
    let cluster = Survey::take(&entry)?;
    let (plan, consequences) = make_plan(&cluster)?;
    if plan == Plan::default() {
        print("every slot has a live primary: there is nothing to recover");
        return Ok(());
    }
    // The guard is asked again before each step. Here, it keeps the plan and the advice from giving up a live node.
    let dead = cluster.primaries().filter(|primary| primary.member.is_none());
    _ = lost::may_overrule(&entry, &Vec::from_iter(dead.map(|primary| &*primary.row.id)))?;
    let no_copy = lost::describe(&cluster, &plan.lost);
    if !plan.lost.is_empty() && plan.promoted.is_empty() {
        _ = lost::may_discard(&entry, &plan.lost, &[])?;
    }
    if plan.lost.len() == Slot::all().count() && plan.empty.is_empty() {
        return Err(format!("{no_copy}. If that data is gone for good, create a new cluster, and restore a backup"));
    }
    consequences.iter().for_each(print);
    print(
        "Make sure that the unreachable nodes are stopped. If they still serve clients, those writes will be lost too.",
    );
    if options.get_flag("dry-run") {
        return Ok(());
    }
    let discards = options.get_flag("discard-lost-slots");
    let still_lost = format!("{no_copy}. If that data is gone for good, use --discard-lost-slots");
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
        if let Err(error) = take_over_if_orphaned(replica, &cluster, &entry, plan.empty.contains(&replica.id))
            && replica.myself()?.primary.is_some()
        {
            return Err(error);
        }
        wait_for_ownership(replica, &members)?;
    }
    if !plan.lost.is_empty() {
        let abandoned = plan.abandoned.iter().filter_map(|id| cluster.get(id)).flat_map(|node| node.row.slots.iter());
        let permit = lost::may_discard(&entry, &unassigned(&cluster).iter().chain(abandoned).collect(), &[])?;
        if !discards {
            return Err(format!("the replicas were promoted, but {still_lost}"));
        }
        plan.abandoned.iter().try_for_each(|id| forget(&permit, id, &members))?;
        reassign(&permit, &Survey::take(&entry)?)?;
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
        let replicas = cluster.replicas(&dead.row.id).into_iter().map(|node| Ok((node, node.live()?.info()?)));
        let replicas = replicas.collect::<Result<Vec<_>>>()?.into_iter();
        let best = replicas.reduce(|best, next| if is_better(&next.1, &best.1) { next } else { best });
        let Some((replica, info)) = best else {
            plan.abandoned.push(dead.row.id.clone());
            plan.lost.extend(dead.row.slots.iter());
            continue;
        };
        if lost::has_no_data(&info) {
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
            "The slots {} have no live copy. If they are discarded, ALL THEIR KEYS ARE LOST.",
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

pub fn confirm() -> Result {
    print("Type yes to continue:");
    match std::io::stdin().lines().next() {
        Some(Ok(answer)) if answer.trim().eq_ignore_ascii_case("yes") => Ok(()),
        _ => Err("not confirmed, so nothing was changed. In scripts, use --yes".into()),
    }
}

/// Promotes a replica whose primary is still dead. If it `is_empty`, that discards the slots.
fn take_over_if_orphaned(replica: &Member, cluster: &Survey, entry: &Member, is_empty: bool) -> Result {
    let primary = replica.myself()?.primary.and_then(|id| cluster.get(&id));
    let Some(dead) = primary.filter(|primary| primary.member.is_none()) else { return Ok(()) };
    let permit = match is_empty {
        true => lost::may_discard(entry, &dead.row.slots, &[])?,
        false => lost::may_overrule(entry, &[&dead.row.id])?,
    };
    replica.call_permitted(&permit, "CLUSTER FAILOVER TAKEOVER")?;
    wait_until(&format!("{replica} takes over"), || Ok(replica.myself()?.primary.is_none()))
}

/// Assigns each unassigned slot to the primary that holds the most keys in it. Slots without keys are spread over all primaries.
fn reassign(permit: &Permit, cluster: &Survey) -> Result {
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
                primary.delete_slots(permit, &claimed)?;
            }
            primary.add_slots(&own)?;
            // Bump the config epoch, so that the slots' former owner cannot reclaim them if it restarts.
            primary.call("CLUSTER BUMPEPOCH")?;
            wait_for_ownership(primary, &cluster.members())?;
        }
    }
    Ok(())
}
