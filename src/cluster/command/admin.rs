//! Subcommands that change this node's epoch, ID or nodes.conf.

use super::{Call, Refusal, format_arg_truncated};
use crate::Cluster;
use crate::nodes::random_id;
use crate::view::View;
use coreslot_base::number::parse_i64;
use coreslot_contract::topology::NodeId;
use coreslot_resp::{Error, Reply};

/// CLUSTER BUMPEPOCH
pub(super) fn bump_epoch(view: &mut View, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), Error> {
    if view.may_be_replaced(call.now) {
        return Err(Error::new("TRYAGAIN This master does not know yet whether it was replaced"));
    }
    let status = if view.bump_epoch(call.now)? { "BUMPED" } else { "STILL" };
    reply.simple(&format!("{status} {}", view.myself().config_epoch()));
    Ok(())
}

/// CLUSTER SET-CONFIG-EPOCH epoch
pub(super) fn set_config_epoch(view: &mut View, call: &Call<'_>) -> Result<(), Error> {
    let given = parse_i64(call.parameters()[0]).ok_or(Error::NotAnInteger)?;
    let epoch = u64::try_from(given).map_err(|_| Refusal::InvalidEpoch(given))?;
    if view.nodes.len() > 1 {
        return Err(Refusal::EpochWithOthers.into());
    }
    if view.myself().config_epoch() != 0 {
        return Err(Refusal::EpochAlreadySet.into());
    }
    view.raise_config_epoch(epoch);
    log::warn!("configEpoch set to {epoch} via CLUSTER SET-CONFIG-EPOCH");
    view.pending.config_changed();
    Ok(())
}

/// CLUSTER SAVECONFIG
pub(super) fn save_config(view: &mut View, _: &Call<'_>) -> Result<(), Error> {
    view.pending.save = true;
    Ok(())
}

/// CLUSTER RESET [HARD|SOFT]
pub(super) fn reset(cluster: &mut Cluster, call: &Call<'_>) -> Result<(), Error> {
    let hard = match call.parameters().len() {
        0 => false,
        1 if call.is(0, "hard") => true,
        1 if call.is(0, "soft") => false,
        1 => return Err(Error::Syntax),
        _ => return Err(Refusal::Grammar(format_arg_truncated(call.args[1])).into()),
    };
    if cluster.view.myself().is_primary() && call.facts.keys != 0 {
        return Err(Refusal::ResetWithKeys.into());
    }
    forget_the_cluster(cluster);
    // A member of a group forgets its votes, so it must not keep its seat.
    if hard || cluster.is_group() {
        reset_identity(&mut cluster.view, random_id(&mut cluster.bus.random));
    }
    cluster.view.pending.config_changed();
    Ok(())
}

fn forget_the_cluster(cluster: &mut Cluster) {
    if cluster.view.myself().is_replica() || cluster.view.nodes.replicas_of(cluster.view.me()).next().is_some() {
        cluster.leave_shard();
    }
    // Clear the CLUSTER FORGET bans, so that gossip does not spread them to the next cluster that this node joins.
    cluster.bus.bans = Default::default();
    cluster.view.own.is_strict = false;
    cluster.view.set_roster(None);
    cluster.view.slots.close_all();
    cluster.failover.manual.reset(&mut cluster.view);
    cluster.view.slots.unassign_all_of(cluster.view.me());
    for other in cluster.view.peers() {
        cluster.forget(other);
    }
}

fn reset_identity(view: &mut View, id: NodeId) {
    view.reset_identity(id);
    log::warn!("configEpoch set to 0 via CLUSTER RESET HARD");
    log::info!("Node hard reset, now I'm {id}");
}
