//! Replica migration to orphaned primaries, which have lost all their replicas.
//!
//! Each replica decides for itself whether to migrate, by the same rule. The choice of replica may affect how a primary and its
//! replicas are spread over zones or machines. If so, candidates take turns in the order of [`spread::rank`], so a candidate that
//! fails to migrate only delays the next candidate. Otherwise Redis's rule applies: the primaries with the most healthy replicas
//! are selected, and of their replicas, the one with the lowest ID migrates. If nodes have different views of the cluster, two
//! replicas may migrate, which is harmless.

use super::spread;
use crate::nodes::{Node, NodeIx};
use crate::now::Now;
use crate::view::View;
use coreslot_contract::topology::NodeFlags;
use std::collections::BTreeMap;

/// How long a primary must be orphaned before a replica migrates to it. This gives its own replicas time to reattach after a
/// failover. Source: Redis 7.0 `CLUSTER_SLAVE_MIGRATION_DELAY`.
const DELAY_MS: u64 = 5000;
/// How long a candidate has to migrate and announce its new primary, before the next candidate in the ranking may migrate.
const TURN_MS: u64 = 5000;
/// The minimum interval between scans for orphans. It limits their cost, because each scan visits all nodes.
const SCAN_INTERVAL_MS: u64 = 500;

/// The number of healthy replicas per primary.
type HealthyReplicas = BTreeMap<NodeIx, usize>;

#[derive(Debug, Default)]
pub struct Orphans {
    last_scan: Option<Now>,
    /// The orphans that can be given a replica now.
    waiting: Vec<NodeIx>,
    /// When `waiting` last changed. The first candidate's turn starts at that time.
    waiting_since: Now,
}

impl Orphans {
    /// Returns the orphaned primary that this replica should migrate to, if any.
    pub fn poll(&mut self, view: &mut View, now: Now) -> Option<NodeIx> {
        if self.last_scan.is_some_and(|at| now.since(at) < SCAN_INTERVAL_MS) {
            return None;
        }
        self.last_scan = Some(now);
        let healthy = healthy_replicas(view);
        mark_orphans(view, &healthy, now);
        let may_migrate = view.options().allow_replica_migration && view.state.down().is_none();
        let orphans = if may_migrate { find_orphans(view, now) } else { Vec::new() };
        if orphans != self.waiting {
            (self.waiting, self.waiting_since) = (orphans, now);
        }
        let first = *self.waiting.first().filter(|_| is_spare(view))?;
        let Some(moves) = spread::rank(view, &self.waiting) else {
            return is_redis_choice(view, &healthy).then_some(first);
        };
        let turn = (now.since(self.waiting_since) / TURN_MS) as usize;
        moves.iter().take(turn + 1).find(|candidate| candidate.replica == view.myself().id).map(|own| own.orphan)
    }
}

fn healthy_replicas(view: &View) -> HealthyReplicas {
    let mut healthy = HealthyReplicas::new();
    for (_, node) in view.nodes.iter().filter(|(_, node)| node.is_replica() && !node.has_failed()) {
        if let Some(primary) = node.replicaof() {
            *healthy.entry(primary).or_default() += 1;
        }
    }
    healthy
}

fn mark_orphans(view: &mut View, healthy: &HealthyReplicas, now: Now) {
    for ix in view.peers().into_iter().chain([view.me()]) {
        let node = &mut view.nodes[ix];
        let had_replicas = node.flags().any(NodeFlags::MIGRATE_TO);
        let is_orphan = node.is_primary() && !node.has_failed() && had_replicas && !healthy.contains_key(&ix);
        node.orphaned_since = is_orphan.then(|| node.orphaned_since.unwrap_or(now));
    }
}

/// Returns the slot owners that have been orphaned for [`DELAY_MS`].
fn find_orphans(view: &View, now: Now) -> Vec<NodeIx> {
    let is_past_delay = |node: &Node| node.orphaned_since.is_some_and(|since| now.since(since) > DELAY_MS);
    view.nodes.iter().filter(|(ix, node)| is_past_delay(node) && view.slots.count(*ix) > 0).map(|(ix, _)| ix).collect()
}

/// Returns whether this node's primary keeps enough replicas if this node migrates away.
fn is_spare(view: &View) -> bool {
    let Some(primary) = view.myself().replicaof() else { return false };
    let failure_flags = NodeFlags::FAIL.with(NodeFlags::PFAIL);
    let left = view.nodes.replicas_of(primary).filter(|(_, node)| !node.flags().any(failure_flags)).count();
    left > view.options().migration_barrier
}

/// Returns whether Redis's rule selects this node.
fn is_redis_choice(view: &View, healthy: &HealthyReplicas) -> bool {
    let max_replicas = healthy.values().copied().max().unwrap_or(0);
    let is_candidate = |node: &Node| {
        let siblings = node.replicaof().and_then(|primary| healthy.get(&primary));
        node.is_replica() && !node.has_failed() && siblings == Some(&max_replicas)
    };
    let first = view.nodes.iter().filter(|(_, node)| is_candidate(node)).map(|(_, node)| node.id).min();
    max_replicas >= 2 && first == Some(view.myself().id)
}
