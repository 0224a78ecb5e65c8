//! SHUTDOWN FAILOVER: a primary asks its replicas, one at a time, to start a manual failover, which loses no write.
//!
//! The primary keeps serving until a replica starts the failover. Replicas that run Redis, Valkey or an older release ignore the
//! request.

use crate::now::Now;
use crate::succession::outranks;
use crate::wire::Body;
use crate::{Action, Cluster};
use coreslot_contract::topology::NodeId;

/// How long a replica has to start the failover before the next one is asked.
const RESPONSE_MS: u64 = 1000;
/// After this time, no further replica is asked.
const TOTAL_MS: u64 = 5000;
/// How long the former primary stays up to redirect its clients.
const REDIRECT_MS: u64 = 200;

/// One attempt to give up the primary role.
#[derive(Debug, Default)]
pub struct StepDown {
    asked: Vec<(NodeId, Now)>,
    demoted: Option<Now>,
}

impl StepDown {
    /// Takes the next step. Returns `None` when the attempt is over, whether or not it succeeded.
    pub fn advance(&mut self, cluster: &mut Cluster, now: Now) -> Option<Vec<Action>> {
        if !cluster.is_voting_primary() {
            let is_redirecting = !self.asked.is_empty() && now.since(*self.demoted.get_or_insert(now)) < REDIRECT_MS;
            return is_redirecting.then(Vec::new);
        }
        let replicas = cluster.view.nodes.replicas_of(cluster.view.me());
        let mut replicas =
            Vec::from_iter(replicas.filter(|(ix, node)| node.link.is_some() && cluster.view.may_stand(*ix)));
        let awaits_response = self.asked.last().is_some_and(|(_, at)| now.since(*at) < RESPONSE_MS);
        if !replicas.is_empty() && (awaits_response || cluster.is_in_manual_failover()) {
            return Some(Vec::new());
        }
        let has_time = self.asked.first().is_none_or(|(_, at)| now.since(*at) < TOTAL_MS);
        replicas.retain(|(_, node)| has_time && self.asked.iter().all(|(id, _)| *id != node.id));
        let position = |ix| cluster.view.position_of(ix).filter(|_| cluster.view.nodes[ix].is_electable());
        let best = replicas
            .into_iter()
            .reduce(|best, next| if outranks(position(next.0), position(best.0)) { next } else { best });
        let Some((replica, node)) = best else {
            log::warn!("Unable to find a replica to perform the auto failover on shutdown.");
            return None;
        };
        log::info!("Perform auto failover to replica {} on shutdown.", node);
        self.asked.push((node.id, now));
        cluster.bus.send_to(&mut cluster.view, replica, Body::StepDown);
        Some(cluster.settle(now))
    }
}
