//! CLUSTER FAILOVER.

use super::{Call, Refusal, shown_short};
use crate::cluster::Cluster;
use crate::cluster::failover::manual::Mode;
use crate::resp::Error;

/// CLUSTER FAILOVER [FORCE|TAKEOVER]
pub(super) fn failover(cluster: &mut Cluster, call: &Call<'_>) -> Result<(), Error> {
    let mode = match call.parameters().len() {
        0 => Mode::Coordinated,
        1 if call.is(0, "force") => Mode::Forced,
        1 if call.is(0, "takeover") => Mode::Takeover,
        1 => return Err(Error::Syntax),
        _ => return Err(Refusal::Grammar(shown_short(call.args[1])).into()),
    };
    if cluster.myself().is_primary() {
        return Err(Refusal::FailoverOfPrimary.into());
    }
    let primary = cluster.myself().replicaof.ok_or(Refusal::PrimaryUnknown)?;
    let node = &cluster.view.nodes[primary];
    if mode == Mode::Coordinated && (node.has_failed() || node.is_unreachable()) {
        return Err(Refusal::PrimaryIsDown.into());
    }
    cluster.begin_manual_failover(primary, mode, call.now);
    Ok(())
}
