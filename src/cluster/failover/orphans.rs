//! Replica migration: a primary that had replicas and has none left gets one from a primary that can spare it.
//!
//! Every replica decides for itself, by rules that choose the same one everywhere if all know the same: of the
//! replicas of the primaries that have the most working ones, the one with the smallest id moves. Two may move where
//! views differ for a moment, which does no harm.

use crate::cluster::nodes::{Node, NodeIx};
use crate::cluster::now::Now;
use crate::cluster::view::View;
use crate::contract::topology::NodeFlags;
use std::collections::BTreeMap;

/// How long a primary must have been an orphan: after a failover, its own replicas are given this time to follow.
/// Source: Redis 7.0 `CLUSTER_SLAVE_MIGRATION_DELAY`.
const DELAY_MS: u64 = 5000;
/// How often orphans are looked for: it is a walk over all nodes, for something that takes seconds anyway.
const LOOK_EVERY_MS: u64 = 500;

/// How many replicas that have not failed each primary has.
type Working = BTreeMap<NodeIx, usize>;

#[derive(Debug, Default)]
pub struct Orphans {
    last_scan: Option<Now>,
}

impl Orphans {
    /// Returns the orphaned primary that this replica should migrate to, if any.
    pub fn poll(&mut self, view: &mut View, now: Now) -> Option<NodeIx> {
        if self.last_scan.is_some_and(|at| now.since(at) < LOOK_EVERY_MS) {
            return None;
        }
        self.last_scan = Some(now);
        let working = working_replicas(view);
        note_orphans(view, &working, now);
        let may_migrate = view.options.allow_replica_migration && view.state.down().is_none();
        longest_orphan(view, now).filter(|_| may_migrate && is_to_spare(view, &working))
    }
}

fn working_replicas(view: &View) -> Working {
    let mut working = Working::new();
    for (_, node) in view.nodes.iter().filter(|(_, node)| node.is_replica() && !node.has_failed()) {
        if let Some(primary) = node.replicaof {
            *working.entry(primary).or_default() += 1;
        }
    }
    working
}

fn note_orphans(view: &mut View, working: &Working, now: Now) {
    let is_orphan = |ix: NodeIx, node: &Node| {
        let had_replicas = node.flags.any(NodeFlags::MIGRATE_TO);
        node.is_primary() && !node.has_failed() && had_replicas && !working.contains_key(&ix)
    };
    let orphans: Vec<_> = view.nodes.iter().map(|(ix, node)| (ix, is_orphan(ix, node))).collect();
    for (ix, is_orphan) in orphans {
        let since = &mut view.nodes[ix].orphaned_since;
        *since = if is_orphan { Some(since.unwrap_or(now)) } else { None };
    }
}

/// An orphan with slots that has been one for long enough.
fn longest_orphan(view: &View, now: Now) -> Option<NodeIx> {
    let lasting = |node: &Node| node.orphaned_since.is_some_and(|since| now.since(since) > DELAY_MS);
    view.nodes.iter().find(|(ix, node)| lasting(node) && view.slots.count(*ix) > 0).map(|(ix, _)| ix)
}

/// Returns whether this node is the replica that moves.
fn is_to_spare(view: &View, working: &Working) -> bool {
    let Some(primary) = view.myself().replicaof else { return false };
    let doubtful = NodeFlags::FAIL.with(NodeFlags::PFAIL);
    let left = view.nodes.replicas_of(primary).filter(|(_, node)| !node.flags.any(doubtful)).count();
    let most = working.values().copied().max().unwrap_or(0);
    let is_candidate = |node: &Node| {
        let siblings = node.replicaof.and_then(|primary| working.get(&primary));
        node.is_replica() && !node.has_failed() && siblings == Some(&most)
    };
    let first = view.nodes.iter().filter(|(_, node)| is_candidate(node)).map(|(_, node)| node.id).min();
    left > view.options.migration_barrier && most >= 2 && first == Some(view.myself().id)
}
