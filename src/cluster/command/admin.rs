//! Subcommands that change this node's epoch, ID or nodes.conf.

use super::{Call, Refusal, parse_integer, shown_short};
use crate::cluster::Cluster;
use crate::cluster::epochs::Epochs;
use crate::cluster::nodes::random_id;
use crate::resp::{Error, Reply};

/// CLUSTER BUMPEPOCH
pub(super) fn bump_epoch(cluster: &mut Cluster, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), Error> {
    if cluster.view.may_be_replaced(call.now) {
        return Err(Error::new("TRYAGAIN This master does not know yet whether it was replaced"));
    }
    let word = if cluster.bump_epoch(call.now)? { "BUMPED" } else { "STILL" };
    reply.simple(&format!("{word} {}", cluster.myself().config_epoch));
    Ok(())
}

/// CLUSTER SET-CONFIG-EPOCH epoch
pub(super) fn set_config_epoch(cluster: &mut Cluster, call: &Call<'_>) -> Result<(), Error> {
    let given = parse_integer(call.parameters()[0]).ok_or(Error::NotAnInteger)?;
    let epoch = u64::try_from(given).map_err(|_| Refusal::InvalidEpoch(given))?;
    if cluster.view.nodes.len() > 1 {
        return Err(Refusal::EpochWithOthers.into());
    }
    if cluster.myself().config_epoch != 0 {
        return Err(Refusal::EpochAlreadySet.into());
    }
    cluster.view.nodes[cluster.view.me].config_epoch = epoch;
    cluster.view.epochs.current = cluster.view.epochs.current.max(epoch);
    log::warn!("configEpoch set to {epoch} via CLUSTER SET-CONFIG-EPOCH");
    cluster.pending.config_changed();
    Ok(())
}

/// CLUSTER SAVECONFIG
pub(super) fn save_config(cluster: &mut Cluster, _: &Call<'_>) -> Result<(), Error> {
    cluster.pending.save = true;
    Ok(())
}

/// CLUSTER RESET [HARD|SOFT]
pub(super) fn reset(cluster: &mut Cluster, call: &Call<'_>) -> Result<(), Error> {
    let hard = match call.parameters().len() {
        0 => false,
        1 if call.is(0, "hard") => true,
        1 if call.is(0, "soft") => false,
        1 => return Err(Error::Syntax),
        _ => return Err(Refusal::Grammar(shown_short(call.args[1])).into()),
    };
    if cluster.myself().is_primary() && call.facts.keys != 0 {
        return Err(Refusal::ResetWithKeys.into());
    }
    forget_the_cluster(cluster);
    if hard {
        reset_identity(cluster);
    }
    cluster.pending.config_changed();
    Ok(())
}

fn forget_the_cluster(cluster: &mut Cluster) {
    if cluster.myself().is_replica() || cluster.view.nodes.replicas_of(cluster.view.me).next().is_some() {
        cluster.leave_shard();
    }
    // The bans must not spread to the next cluster that this node joins.
    cluster.bus.bans = Default::default();
    cluster.view.slots.close_all();
    cluster.failover.manual.reset(&mut cluster.view, &mut cluster.pending);
    cluster.view.slots.unassign_all_of(cluster.view.me);
    let others: Vec<_> = cluster.view.nodes.iter().map(|(ix, _)| ix).filter(|ix| *ix != cluster.view.me).collect();
    for other in others {
        cluster.forget(other);
    }
}

fn reset_identity(cluster: &mut Cluster) {
    cluster.view.epochs = Epochs::default();
    cluster.view.nodes[cluster.view.me].config_epoch = 0;
    log::warn!("configEpoch set to 0 via CLUSTER RESET HARD");
    let id = random_id(&mut cluster.random);
    cluster.view.nodes.rename(cluster.view.me, id);
    cluster.set_shard(id);
    log::info!("Node hard reset, now I'm {id}");
}
