//! `coreslot cluster create`.

use super::member::{Access, Member, wait_for_membership};
use super::progress::{POLL_INTERVAL, Progress, print, wait_until};
use super::{Result, option, seconds, value};
use crate::base::limits::SLOTS;
use clap::{Arg, ArgMatches, Command, value_parser};
use std::net::IpAddr;
use std::time::{Duration, Instant};

pub fn command() -> Command {
    Command::new("create")
        .about("Form a cluster from empty nodes. Does nothing if they already are one")
        .arg(
            Arg::new("nodes")
                .value_name("HOST:PORT")
                .num_args(1..)
                .required(true)
                .help("Nodes with cluster-enabled yes"),
        )
        .arg(option("replicas", "N", "Replicas per primary").default_value("0").value_parser(value_parser!(u16)))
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
    let shard_size = usize::from(value::<u16>(options, "replicas")) + 1;
    let shards = members.len() / shard_size;
    if shards == 0 {
        return Err(format!("a shard needs {shard_size} nodes: add nodes, or lower --replicas"));
    }
    if exists(&members)? {
        print("these nodes already form a cluster");
        return Ok(());
    }
    let roles = plan(&members.iter().map(|member| member.ip).collect::<Vec<_>>(), shards);
    for (member, role) in members.iter().zip(&roles) {
        check_unused(member, *role, &members)?;
        print(match role {
            Role::Primary(first, last) => format!("{member}: primary for slots {first}-{last}"),
            Role::Replica(primary) => format!("{member}: replica of {}", members[*primary]),
        });
    }
    if shards < 3 {
        print("warning: automatic failover needs at least 3 primaries");
    }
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

/// Accepts a new node, or one that an interrupted run has configured.
fn check_unused(member: &Member, role: Role, members: &[Member]) -> Result {
    let knows_others =
        member.rows()?.iter().any(|row| !row.is("handshake") && members.iter().all(|own| own.id != row.id));
    let slots = member.myself()?.slots.ranges();
    let fits = slots.iter().all(|(first, last)| role == Role::Primary(first.index(), last.index()));
    if knows_others || !fits || member.has_keys()? {
        return Err(format!(
            "{member} has keys, slots or other peers. To erase them, run FLUSHALL and CLUSTER RESET HARD on it"
        ));
    }
    Ok(())
}

/// Spreads the primaries over the hosts, and keeps the nodes of a shard on different hosts where possible.
fn plan(hosts: &[IpAddr], shards: usize) -> Vec<Role> {
    let mut order: Vec<usize> = (0..hosts.len()).collect();
    order.sort_by_cached_key(|&node| hosts[..node].iter().filter(|host| **host == hosts[node]).count());
    // Position `i` of the order belongs to shard `i % shards`.
    let conflicts = |order: &[usize], at: usize| {
        order.iter().skip(at % shards).step_by(shards).filter(|&&node| hosts[node] == hosts[order[at]]).count()
    };
    for (one, other) in (shards..hosts.len()).flat_map(|one| (shards..hosts.len()).map(move |other| (one, other))) {
        let before = conflicts(&order, one) + conflicts(&order, other);
        order.swap(one, other);
        if conflicts(&order, one) + conflicts(&order, other) >= before {
            order.swap(one, other);
        }
    }
    let mut roles = vec![Role::Replica(0); hosts.len()];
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
            member.call(&format!("CLUSTER ADDSLOTSRANGE {first} {last}"))?;
        }
    }
    members.iter().try_for_each(|member| members[0].meet(member))?;
    wait_for_membership(&members.iter().collect::<Vec<_>>())?;
    print(format!("{} nodes have joined", members.len()));
    let mut replicas = 0;
    for (member, role) in members.iter().zip(roles) {
        if let Role::Replica(primary) = role {
            member.replicate(&members[*primary].id)?;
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
    fn no_replica_shares_a_host_with_its_primary() {
        for hosts in [&[1, 1, 2, 2, 3, 3][..], &[1, 2, 3, 1, 2, 3], &[1, 1, 1, 2, 2, 2], &[1, 1, 1, 2, 2, 2, 3, 3, 3]] {
            let roles = plan(&hosts.iter().map(|&host| IpAddr::from([10, 0, 0, host])).collect::<Vec<_>>(), 3);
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
