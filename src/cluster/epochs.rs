//! Epochs: the logical clock by which nodes agree whose claim to a slot is the newer one.

use super::nodes::{NodeIx, NodeTable};

/// What this node knows of the cluster's time. Both only ever grow, but for CLUSTER RESET HARD.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Epochs {
    /// The greatest epoch this node has seen.
    pub current: u64,
    /// The epoch of the last election this node voted in.
    pub last_vote: u64,
}

impl Epochs {
    /// Catches up with the configuration epochs of `nodes`: a file edited by hand may be behind them.
    pub fn catch_up(&mut self, nodes: &NodeTable) {
        self.current = self.greatest(nodes);
    }

    /// Returns whether no configuration epoch is greater than that of `node`. Zero is no epoch.
    pub fn is_greatest(&self, nodes: &NodeTable, node: NodeIx) -> bool {
        nodes[node].config_epoch != 0 && nodes[node].config_epoch == self.greatest(nodes)
    }

    /// Gives `node` a configuration epoch greater than all that are known, without asking anybody.
    ///
    /// Two nodes that do this at once get the same epoch; the collision rule of the bus sorts them out.
    pub fn outbid(&mut self, nodes: &mut NodeTable, node: NodeIx) {
        self.current = self.greatest(nodes).saturating_add(1);
        nodes[node].config_epoch = self.current;
        log::warn!("New configEpoch set to {}", self.current);
    }

    fn greatest(&self, nodes: &NodeTable) -> u64 {
        nodes.iter().map(|(_, node)| node.config_epoch).fold(self.current, u64::max)
    }
}

#[cfg(test)]
mod tests {
    use super::super::nodes::Node;
    use super::*;
    use crate::contract::topology::{NodeFlags, NodeId};

    #[test]
    fn who_outbids_the_others_has_the_greatest_epoch() {
        let mut nodes = NodeTable::default();
        let a = nodes.insert(Node::new(NodeId::parse(&[b'a'; 40]).unwrap(), NodeFlags::PRIMARY)).unwrap();
        let b = nodes.insert(Node::new(NodeId::parse(&[b'b'; 40]).unwrap(), NodeFlags::PRIMARY)).unwrap();
        let mut epochs = Epochs::default();
        assert!(!epochs.is_greatest(&nodes, a), "zero is no epoch");
        for (node, other) in [(a, b), (b, a), (a, b)] {
            epochs.outbid(&mut nodes, node);
            assert!(epochs.is_greatest(&nodes, node) && !epochs.is_greatest(&nodes, other));
        }
        assert_eq!((nodes[a].config_epoch, nodes[b].config_epoch, epochs.current), (3, 2, 3));
    }
}
