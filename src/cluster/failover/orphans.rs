//! Replica migration to orphaned primaries, which have lost all their replicas.
//!
//! Each replica applies the same rule. Where zones or machines make a difference, candidates take turns in the order of
//! [`spread::rank`], so a candidate that fails to migrate only delays the next candidate. Otherwise Redis's rule applies: among
//! the shards with the most healthy replicas, the lowest ID migrates. If views differ, two may migrate, which is harmless.

use super::spread;
use crate::cluster::nodes::{Node, NodeIx};
use crate::cluster::now::Now;
use crate::cluster::view::View;
use crate::contract::topology::NodeFlags;
use std::collections::BTreeMap;

/// Time for replicas to reattach after a failover. Source: Redis 7.0 `CLUSTER_SLAVE_MIGRATION_DELAY`.
const DELAY_MS: u64 = 5000;
/// Time for a ranked candidate to migrate and announce it before the next one does.
const TURN_MS: u64 = 5000;
/// Limits the cost of scanning all nodes.
const SCAN_INTERVAL_MS: u64 = 500;

/// The number of healthy replicas per primary.
type Working = BTreeMap<NodeIx, usize>;

#[derive(Debug, Default)]
pub struct Orphans {
    last_scan: Option<Now>,
    /// The orphans that can be given a replica now.
    waiting: Vec<NodeIx>,
    /// When `waiting` last changed, which starts the first turn.
    waiting_since: Now,
}

impl Orphans {
    /// Returns the orphaned primary that this replica should migrate to, if any.
    pub fn poll(&mut self, view: &mut View, now: Now) -> Option<NodeIx> {
        if self.last_scan.is_some_and(|at| now.since(at) < SCAN_INTERVAL_MS) {
            return None;
        }
        self.last_scan = Some(now);
        let working = working_replicas(view);
        mark_orphans(view, &working, now);
        let may_migrate = view.options().allow_replica_migration && view.state.down().is_none();
        let orphans = if may_migrate { find_orphans(view, now) } else { Vec::new() };
        if orphans != self.waiting {
            (self.waiting, self.waiting_since) = (orphans, now);
        }
        let first = *self.waiting.first().filter(|_| is_spare(view))?;
        let Some(moves) = spread::rank(view, &self.waiting) else {
            return is_redis_choice(view, &working).then_some(first);
        };
        let turn = (now.since(self.waiting_since) / TURN_MS) as usize;
        moves.iter().take(turn + 1).find(|candidate| candidate.replica == view.myself().id).map(|own| own.orphan)
    }
}

fn working_replicas(view: &View) -> Working {
    let mut working = Working::new();
    for (_, node) in view.nodes.iter().filter(|(_, node)| node.is_replica() && !node.has_failed()) {
        if let Some(primary) = node.replicaof() {
            *working.entry(primary).or_default() += 1;
        }
    }
    working
}

fn mark_orphans(view: &mut View, working: &Working, now: Now) {
    for ix in view.peers().into_iter().chain([view.me()]) {
        let node = &mut view.nodes[ix];
        let had_replicas = node.flags().any(NodeFlags::MIGRATE_TO);
        let is_orphan = node.is_primary() && !node.has_failed() && had_replicas && !working.contains_key(&ix);
        node.orphaned_since = is_orphan.then(|| node.orphaned_since.unwrap_or(now));
    }
}

/// Returns the slot owners that have been orphaned for [`DELAY_MS`].
fn find_orphans(view: &View, now: Now) -> Vec<NodeIx> {
    let lasting = |node: &Node| node.orphaned_since.is_some_and(|since| now.since(since) > DELAY_MS);
    view.nodes.iter().filter(|(ix, node)| lasting(node) && view.slots.count(*ix) > 0).map(|(ix, _)| ix).collect()
}

/// Returns whether this node's primary keeps enough replicas without it.
fn is_spare(view: &View) -> bool {
    let Some(primary) = view.myself().replicaof() else { return false };
    let doubtful = NodeFlags::FAIL.with(NodeFlags::PFAIL);
    let left = view.nodes.replicas_of(primary).filter(|(_, node)| !node.flags().any(doubtful)).count();
    left > view.options().migration_barrier
}

/// Returns whether Redis's rule selects this node.
fn is_redis_choice(view: &View, working: &Working) -> bool {
    let most = working.values().copied().max().unwrap_or(0);
    let is_candidate = |node: &Node| {
        let siblings = node.replicaof().and_then(|primary| working.get(&primary));
        node.is_replica() && !node.has_failed() && siblings == Some(&most)
    };
    let first = view.nodes.iter().filter(|(_, node)| is_candidate(node)).map(|(_, node)| node.id).min();
    most >= 2 && first == Some(view.myself().id)
}
