//! Ranks replica migrations by how well they spread each *shard* (here, a primary with its replicas) over *failure domains*:
//! first over zones, then over machines.
//!
//! Ties are broken by node IDs, never by table order, so nodes with the same information compute the same ranking.

use crate::attributes::MachineId;
use crate::nodes::{Node, NodeIx};
use crate::view::View;
use coreslot_contract::topology::{NodeFlags, NodeId};
use std::cmp::Reverse;

/// A possible move of a replica from its primary (the *donor*) to a primary without working replicas (the *orphan*). Moves are
/// compared field by field, and the lowest is the best.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Move {
    cost: Cost,
    donor_replicas: Reverse<usize>,
    pub replica: NodeId,
    orphan_id: NodeId,
    pub orphan: NodeIx,
}

/// The effect of a migration on zones (index 0) and on machines (index 1).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Cost {
    /// How many of the two shards (donor and orphan) the move confines to a single failure domain.
    confined_shards: [u8; 2],
    /// Whether the migrating replica is in a failure domain that has no other node of the donor's shard.
    narrows_donor: [bool; 2],
}

/// A node's zone and machine. An unknown failure domain differs from all others.
#[derive(Clone, Copy)]
struct Location([Option<u64>; 2]);

impl Location {
    fn of(node: &Node) -> Location {
        let machine = node.attributes.machine.or_else(|| MachineId::new(node.ip.as_bytes()));
        Location([(node.zone != 0).then_some(node.zone.into()), machine.map(|machine| machine.0)])
    }

    fn shares(self, other: Location, level: usize) -> bool {
        self.0[level].is_some() && self.0[level] == other.0[level]
    }
}

impl Cost {
    /// Computes the cost of moving `replica` to `orphan`. `remaining` holds the other nodes of the shard that it leaves.
    fn of(replica: Location, remaining: &[Location], orphan: Location) -> Cost {
        let narrows_donor = [0, 1].map(|level| !remaining.iter().any(|copy| copy.shares(replica, level)));
        let confined_shards = [0, 1].map(|level| {
            let confines_donor = narrows_donor[level] && remaining.iter().all(|copy| copy.shares(remaining[0], level));
            u8::from(confines_donor) + u8::from(replica.shares(orphan, level))
        });
        Cost { confined_shards, narrows_donor }
    }
}

/// Returns each spare replica's best move, best first. Returns `None` if all moves cost the same, or if any live node does not
/// support this ranking and would choose by Redis's rule.
pub fn rank(view: &View, orphans: &[NodeIx]) -> Option<Vec<Move>> {
    let absent = NodeFlags::FAIL.with(NodeFlags::HANDSHAKE).with(NodeFlags::NO_ADDRESS);
    let is_live = |node: &&Node| !node.flags().any(absent);
    let mut nodes = view.nodes.iter().map(|(_, node)| node).filter(is_live);
    if !nodes.all(|node| node.is_myself() || node.terms().spreads_replicas) {
        return None;
    }
    let (mut moves, mut worst) = (Vec::new(), None);
    for (donor, primary) in view.nodes.iter().filter(|(_, node)| node.is_primary() && is_live(node)) {
        let replicas: Vec<&Node> = view.nodes.replicas_of(donor).map(|(_, node)| node).filter(is_live).collect();
        if replicas.len() <= view.options().migration_barrier.max(1) {
            continue;
        }
        for replica in &replicas {
            let siblings = replicas.iter().copied().filter(|other| other.id != replica.id);
            let remaining: Vec<Location> = siblings.chain([primary]).map(Location::of).collect();
            let options = orphans.iter().map(|&orphan| Move {
                cost: Cost::of(Location::of(replica), &remaining, Location::of(&view.nodes[orphan])),
                donor_replicas: Reverse(replicas.len()),
                replica: replica.id,
                orphan_id: view.nodes[orphan].id,
                orphan,
            });
            moves.extend(options.inspect(|option| worst = worst.max(Some(option.cost))).min());
        }
    }
    moves.sort_unstable();
    (moves.first()?.cost < worst?).then_some(moves)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::view_of;
    use crate::wire::Terms;

    #[test]
    fn addresses_identify_machines_unless_cluster_is_mixed() {
        let mut view = view_of(3);
        for (number, host) in (0..).zip([1, 2, 3, 2, 3]) {
            let node = &mut view.nodes[NodeIx(number)];
            node.ip = format!("10.0.0.{host}");
            node.lease.terms = Some(Terms { spreads_replicas: true, ..Terms::default() });
        }
        let best = |view: &View| view.nodes.find(rank(view, &[NodeIx(1)])?[0].replica);
        assert_eq!(best(&view), Some(NodeIx(4)));
        for redis_or_earlier_release in [None, Some(Terms::default())] {
            view.nodes[NodeIx(4)].lease.terms = redis_or_earlier_release;
            assert_eq!(best(&view), None);
        }
    }
}
