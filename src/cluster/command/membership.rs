//! Subcommands that change membership and replication roles.

use super::{Call, Refusal, arity, find_node, format_arg, format_arg_truncated};
use crate::Cluster;
use crate::failover::manual::Mode;
use crate::options::BUS_PORT_OFFSET;
use coreslot_base::number::parse_i64;
use coreslot_contract::topology::NodeId;
use coreslot_resp::Error;
use std::net::IpAddr;

/// CLUSTER MEET ip port [bus-port]
pub(super) fn meet(cluster: &mut Cluster, call: &Call<'_>) -> Result<(), Error> {
    let (ip, port, bus_port) = match *call.parameters() {
        [ip, port] => (ip, port, None),
        [ip, port, bus_port] => (ip, port, Some(bus_port)),
        _ => return Err(Refusal::Grammar(format_arg_truncated(call.args[1])).into()),
    };
    let base = parse_i64(port).ok_or_else(|| Refusal::InvalidBasePort(format_arg(port)))?;
    let bus = match bus_port {
        Some(text) => parse_i64(text).ok_or_else(|| Refusal::InvalidBusPort(format_arg(text)))?,
        None => base.saturating_add(i64::from(BUS_PORT_OFFSET)),
    };
    let address: Option<IpAddr> = std::str::from_utf8(ip).ok().and_then(|ip| ip.parse().ok());
    let (Some(address), Some(base), Some(bus)) = (address, port_number(base), port_number(bus)) else {
        return Err(Refusal::InvalidAddress(format_arg(ip), format_arg(port)).into());
    };
    cluster.bus.start_handshake(&mut cluster.view, &address.to_string(), base, bus, true, call.now);
    Ok(())
}

/// CLUSTER FORGET id
pub(super) fn forget(cluster: &mut Cluster, call: &Call<'_>) -> Result<(), Error> {
    let id = call.parameters()[0];
    let node = match find_node(&cluster.view, id) {
        // Succeed if the node is already banned: tools send FORGET to every node, and gossip about the ban may arrive first.
        Err(_) if NodeId::parse(id).is_some_and(|id| cluster.bus.bans.holds(id, call.now)) => return Ok(()),
        found => found?,
    };
    if node == cluster.view.me() {
        return Err(Refusal::ForgetMyself.into());
    }
    if cluster.view.myself().replicaof() == Some(node) {
        return Err(Refusal::ForgetMyPrimary.into());
    }
    if cluster.view.is_group() && cluster.view.is_voter(node) {
        return Err(Refusal::ForgetVoter.into());
    }
    cluster.bus.bans.restart(cluster.view.nodes[node].id, cluster.view.options().ban_seconds, call.now);
    cluster.forget(node);
    cluster.bus.bans.refresh(&cluster.view.nodes, call.now);
    cluster.view.pending.announce = true;
    Ok(())
}

/// CLUSTER REPLICATE id | NO ONE
pub(super) fn replicate(cluster: &mut Cluster, call: &Call<'_>) -> Result<(), Error> {
    let primary = match call.parameters() {
        [id] => find_node(&cluster.view, id)?,
        [_, _] if cluster.is_group() => return Err(Refusal::NotGroupPrimary.into()),
        [_, _] if call.is(0, "no") && call.is(1, "one") => {
            if cluster.view.myself().is_replica() {
                log::info!("CLUSTER REPLICATE NO ONE: becoming an empty primary");
                cluster.leave_shard();
                cluster.view.pending.announce = true;
            }
            return Ok(());
        }
        _ => return Err(arity("replicate")),
    };
    if primary == cluster.view.me() {
        return Err(Refusal::ReplicateMyself.into());
    }
    if cluster.view.nodes[primary].is_replica() {
        return Err(Refusal::ReplicateReplica.into());
    }
    if cluster.is_group() && !cluster.view.leads(primary) {
        return Err(Refusal::NotGroupPrimary.into());
    }
    let is_in_use = cluster.view.slots.count(cluster.view.me()) != 0 || call.facts.keys != 0;
    if cluster.view.myself().is_primary() && is_in_use {
        return Err(Refusal::ReplicateWithData.into());
    }
    cluster.become_replica_of(primary);
    cluster.view.set_shard(cluster.view.nodes[primary].shard_id());
    // Announce the new role now, because voters deny a candidate that they still consider a primary.
    cluster.view.pending.announce = true;
    Ok(())
}

fn port_number(number: i64) -> Option<u16> {
    u16::try_from(number).ok().filter(|port| *port != 0)
}

/// CLUSTER FAILOVER [FORCE|TAKEOVER]
pub(super) fn failover(cluster: &mut Cluster, call: &Call<'_>) -> Result<(), Error> {
    let mode = match call.parameters().len() {
        0 => Mode::Coordinated,
        1 if call.is(0, "force") => Mode::Forced,
        1 if call.is(0, "takeover") => Mode::Takeover,
        1 => return Err(Error::Syntax),
        _ => return Err(Refusal::Grammar(format_arg_truncated(call.args[1])).into()),
    };
    let me = cluster.view.me();
    // A group's primary can be all that is left of it.
    let is_survivor = mode == Mode::Takeover && cluster.is_group() && cluster.view.leads(me);
    if cluster.view.myself().is_primary() && !is_survivor {
        return Err(Refusal::FailoverOfPrimary.into());
    }
    if cluster.view.myself().is_witness() || mode != Mode::Takeover && !cluster.view.may_stand(me) {
        return Err(Refusal::Unlisted.into());
    }
    let primary = cluster.view.myself().replicaof().or(is_survivor.then_some(me)).ok_or(Refusal::PrimaryUnknown)?;
    let node = &cluster.view.nodes[primary];
    if mode == Mode::Coordinated && (node.has_failed() || node.is_unreachable()) {
        return Err(Refusal::PrimaryIsDown.into());
    }
    if cluster.view.dataset.is_stopping() {
        return Err(Error::new("ERR This replica is shutting down. Promote another one, or run SHUTDOWN ABORT first"));
    }
    cluster.begin_manual_failover(primary, mode, call.now);
    Ok(())
}

/// CLUSTER VOTERS CREATE | ADD id | REMOVE id
pub(super) fn voters(cluster: &mut Cluster, call: &Call<'_>) -> Result<(), Error> {
    match call.parameters() {
        _ if !cluster.is_group() => Err(Refusal::NotInGroup.into()),
        [_] if call.is(0, "create") => cluster.found_group(),
        [_, id] if call.is(0, "add") || call.is(0, "remove") => {
            cluster.change_roster(find_node(&cluster.view, id)?, call.is(0, "add"), call.now)
        }
        _ => Err(Refusal::Grammar(format_arg_truncated(call.args[1])).into()),
    }
}
