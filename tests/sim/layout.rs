//! The initial configuration of a simulated cluster.

use crate::chance::Chance;
use crate::host::{PORT, address};
use crate::world::{Shape, share};
use coreslot::contract::topology::NodeId;

/// Returns each node's ID and nodes.conf: first the primaries, with equal slot ranges, then the replicas, and last the *spares*,
/// which are primaries without slots.
pub fn nodes_confs(shape: &Shape, chance: &mut Chance) -> Vec<(NodeId, String)> {
    let members = shape.primaries * (1 + shape.replicas);
    let count = members + shape.spares;
    let mut random = chance.fork();
    let ids: Vec<NodeId> = (0..count).map(|_| coreslot::cluster::random_id(&mut random)).collect();
    let line = |ix: usize, me: bool| {
        let (address, myself) = (address(ix), if me { "myself," } else { "" });
        let primary = ix % shape.primaries;
        let head = format!("{} {address}:{PORT}@{}", ids[ix], PORT + 10000);
        if ix < shape.primaries {
            let (start, end) = share(primary, shape.primaries);
            format!("{head} {myself}master - 0 1 {} connected {start}-{end}\n", primary + 1)
        } else if ix >= members {
            format!("{head} {myself}master - 0 1 0 connected\n")
        } else {
            format!("{head} {myself}slave {} 0 1 {} connected\n", ids[primary], primary + 1)
        }
    };
    let text = |me: usize| {
        let lines: String = (0..count).map(|ix| line(ix, ix == me)).collect();
        format!("{lines}vars currentEpoch {} lastVoteEpoch 0\n", shape.primaries)
    };
    (0..count).map(|me| (ids[me], text(me))).collect()
}
