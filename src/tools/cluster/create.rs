//! `coreslot cluster create`: forms a cluster from empty nodes.

use super::compatibility::login_problem;
use super::formats::check_snapshots;
use super::lock::Lock;
use super::member::{Access, Member, wait_for_membership};
use super::roles::replicate;
use super::settings::warn_of_changes;
use super::survey::spread;
use super::{Result, group, option, seconds, value};
use crate::base::limits::SLOTS;
use crate::node::placement::{Place, risks};
use crate::slot::Slot;
use crate::tools::progress::{POLL_INTERVAL, Progress, print, wait_until};
use clap::{Arg, ArgMatches, Command, value_parser};
use std::time::{Duration, Instant};

pub fn command() -> Command {
    Command::new("create")
        .about("Form a cluster or a group from empty nodes. Does nothing if they already are one")
        .arg(
            Arg::new("nodes")
                .value_name("HOST:PORT")
                .num_args(1..)
                .required(true)
                .help("Nodes with cluster-enabled yes, or with the same group-name"),
        )
        .arg(
            option("replicas", "N", "Replicas per primary of a cluster")
                .default_value("0")
                .value_parser(value_parser!(u16)),
        )
        .arg(seconds("wait", "0", "How long to wait for nodes that are still starting"))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// The first and last slot.
    Primary(usize, usize),
    /// The index of the primary.
    Replica(usize),
}

pub fn run(options: &ArgMatches, access: &Access) -> Result {
    let members = connect(options, access)?;
    if members.iter().any(Member::is_group) {
        return group::create(options, access, &members);
    }
    let shard_size = usize::from(value::<u16>(options, "replicas")) + 1;
    let shards = members.len() / shard_size;
    if shards == 0 {
        return Err(format!("a shard needs {shard_size} nodes: add nodes, or lower --replicas"));
    }
    let lock = if exists(&members)? { None } else { Some(Lock::take("create", options, access)?) };
    if lock.is_none() || exists(&members)? {
        print("these nodes already form a cluster");
        let rows = members[0].rows()?;
        let actual = rows.iter().filter(|row| !row.slots.is_empty()).count();
        if rows.len() == members.len() && actual != shards {
            print(format!(
                "warning: it has {actual} primaries, not {shards}: change that with coreslot cluster remove and add"
            ));
        }
        return Ok(());
    }
    let places = members.iter().map(Member::place).collect::<Result<Vec<_>>>()?;
    let roles = plan(&places, shards);
    for (member, role) in members.iter().zip(&roles) {
        check_unused(member, *role, &members)?;
        if let Role::Replica(primary) = role {
            check_snapshots(&members[*primary], member)?;
            login_problem(&members[*primary], member).map_or(Ok(()), Err)?;
        }
        print(match role {
            Role::Primary(first, last) => format!("{member}: primary for slots {first}-{last}"),
            Role::Replica(primary) => format!("{member}: replica of {}", members[*primary]),
        });
    }
    if shards < 3 {
        print("warning: automatic failover needs at least 3 primaries");
    }
    risks(&places_by_shard(&places, &roles)).iter().for_each(|risk| print(format!("warning: {risk}")));
    warn_of_changes(&Vec::from_iter(members[1..].iter().map(|member| (&members[0], member))))?;
    if !options.get_flag("dry-run") {
        form(&members, &roles)?;
        print(format!("the cluster is ready: {shards} primaries, {} replicas", members.len() - shards));
    }
    Ok(())
}

fn connect(options: &ArgMatches, access: &Access) -> Result<Vec<Member>> {
    let (start, mut progress) = (Instant::now(), Progress::start());
    loop {
        match access.members(options, "nodes") {
            Err(error) if start.elapsed() < value::<Duration>(options, "wait") => progress.report(&error),
            result => return result,
        }
        std::thread::sleep(10 * POLL_INTERVAL);
    }
}

/// Returns whether all slots are assigned and every member has a role.
fn exists(members: &[Member]) -> Result<bool> {
    let rows = members[0].rows()?;
    let has_role =
        |member: &Member| rows.iter().any(|row| row.id == member.id && (row.is("slave") || !row.slots.is_empty()));
    Ok(members.iter().all(has_role) && rows.iter().map(|row| row.slots.len()).sum::<usize>() == SLOTS)
}

/// Fails unless the node is unused, or has only the slots and peers that an interrupted run of this command gave it.
fn check_unused(member: &Member, role: Role, members: &[Member]) -> Result {
    let knows_others =
        member.rows()?.iter().any(|row| !row.is("handshake") && members.iter().all(|own| own.id != row.id));
    let slots = member.myself()?.slots.ranges();
    let fits = slots.iter().all(|(first, last)| role == Role::Primary(first.index(), last.index()));
    if knows_others || !fits || member.has_keys()? {
        return Err(format!("{member} has keys, slots or other peers: {}", member.describe_use()?));
    }
    Ok(())
}

fn places_by_shard(places: &[Place], roles: &[Role]) -> Vec<Vec<Place>> {
    let shard = |primary: usize| {
        let replicas = (0..roles.len()).filter(|node| roles[*node] == Role::Replica(primary));
        [primary].into_iter().chain(replicas).map(|node| places[node].clone()).collect()
    };
    (0..roles.len()).filter(|node| matches!(roles[*node], Role::Primary(..))).map(shard).collect()
}

/// Spreads the primaries, and the nodes of each shard, over the zones and then over the machines.
fn plan(places: &[Place], shards: usize) -> Vec<Role> {
    let (mut rest, mut order) = (Vec::from_iter(places.iter().enumerate()), Vec::new());
    // Each node's penalty for sharing a zone or machine with the primaries chosen so far.
    let mut overlaps = vec![0; places.len()];
    while let Some(next) = (0..rest.len()).min_by_key(|at| overlaps[rest[*at].0]).filter(|_| order.len() < shards) {
        let (node, place) = rest.remove(next);
        overlaps.iter_mut().zip(places).for_each(|(sum, other)| *sum += place.overlap(other));
        order.push(node);
    }
    let primaries = Vec::from_iter(order.iter().copied().cycle().take(rest.len()));
    spread(&mut rest, &primaries, |(_, place)| place, |primary, place| places[*primary].overlap(place));
    order.extend(rest.into_iter().map(|(node, _)| node));
    let mut roles = vec![Role::Replica(0); places.len()];
    for (at, &node) in order.iter().enumerate() {
        roles[node] = match at < shards {
            true => Role::Primary(SLOTS * at / shards, SLOTS * (at + 1) / shards - 1),
            false => Role::Replica(order[at % shards]),
        };
    }
    roles
}

fn form(members: &[Member], roles: &[Role]) -> Result {
    for (epoch, (member, role)) in (1..).zip(members.iter().zip(roles)) {
        let myself = member.myself()?;
        if myself.epoch == 0 && member.rows()?.len() == 1 {
            member.call(&format!("CLUSTER SET-CONFIG-EPOCH {epoch}"))?;
        }
        if let Role::Primary(first, last) = role
            && myself.slots.is_empty()
        {
            member.add_slots(&Slot::all().take(last + 1).skip(*first).collect())?;
        }
    }
    members.iter().try_for_each(|member| members[0].meet(member))?;
    wait_for_membership(&members.iter().collect::<Vec<_>>())?;
    print(format!("{} nodes have joined", members.len()));
    let mut replicas = 0;
    for (member, role) in members.iter().zip(roles) {
        if let Role::Replica(primary) = role {
            replicate(member, &members[*primary].id, false)?;
            replicas += 1;
        }
    }
    members.iter().try_for_each(|member| {
        member.wait_for_sync()?;
        wait_until(&format!("{member} knows all replicas"), || {
            Ok(member.rows()?.iter().filter(|row| row.is("slave")).count() == replicas)
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_zones_in_any_order_survive_the_loss_of_one() {
        for count in [6, 9] {
            for number in 0..3_usize.pow(count) {
                let zones = Vec::from_iter((0..count).map(|node| number / 3_usize.pow(node) % 3));
                if (0..3).all(|zone| zones.iter().filter(|own| **own == zone).count() * 3 == zones.len()) {
                    let places =
                        Vec::from_iter(zones.iter().map(|zone| Place { zone: zone.to_string(), machine: "m".into() }));
                    let shards = places_by_shard(&places, &plan(&places, 3));
                    let is_spread = |shard: &Vec<Place>| (1..shard.len()).all(|at| !shard[..at].contains(&shard[at]));
                    assert!(risks(&shards).is_empty() && shards.iter().all(is_spread), "{zones:?}: {shards:?}");
                }
            }
        }
    }

    #[test]
    fn no_replica_shares_a_host_with_its_primary() {
        for hosts in [&[1, 1, 2, 2, 3, 3][..], &[1, 2, 3, 1, 2, 3], &[1, 1, 1, 2, 2, 2], &[1, 1, 1, 2, 2, 2, 3, 3, 3]] {
            let roles = plan(
                &hosts.iter().map(|host| Place { zone: String::new(), machine: format!("{host}") }).collect::<Vec<_>>(),
                3,
            );
            let mut slots = 0;
            for (node, role) in roles.iter().enumerate() {
                match *role {
                    Role::Primary(first, last) => slots += last + 1 - first,
                    Role::Replica(primary) => assert_ne!(hosts[primary], hosts[node], "{hosts:?}: {roles:?}"),
                }
            }
            assert_eq!(slots, SLOTS);
        }
    }
}
