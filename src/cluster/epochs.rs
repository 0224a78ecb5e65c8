//! Epochs: the logical clock that orders slot claims.

use super::nodes::{NodeIx, NodeTable};

/// The current epoch and the epoch of the last vote. Neither decreases, except on CLUSTER RESET HARD.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Epochs {
    current: u64,
    /// The epoch of the last election this node voted in.
    last_vote: u64,
}

impl Epochs {
    /// Restores saved epochs. Raises the current epoch to the highest config epoch, in case nodes.conf was edited.
    pub fn restore(current: u64, last_vote: u64, nodes: &NodeTable) -> Epochs {
        let saved = Epochs { current, last_vote };
        Epochs { current: saved.greatest(nodes), ..saved }
    }

    pub fn current(&self) -> u64 {
        self.current
    }

    pub fn last_vote(&self) -> u64 {
        self.last_vote
    }

    /// Raises the current epoch. Returns whether it changed.
    pub fn raise(&mut self, epoch: u64) -> bool {
        let is_newer = epoch > self.current;
        self.current = self.current.max(epoch);
        is_newer
    }

    /// Records a vote in the current epoch.
    pub fn record_vote(&mut self) {
        debug_assert!(self.last_vote < self.current, "two votes in one epoch");
        self.last_vote = self.current;
    }

    /// Returns whether `node` has a nonzero config epoch that no known epoch exceeds.
    pub fn is_greatest(&self, nodes: &NodeTable, node: NodeIx) -> bool {
        nodes[node].config_epoch() != 0 && nodes[node].config_epoch() == self.greatest(nodes)
    }

    /// Gives `node` the highest config epoch without an election. Gossip resolves collisions.
    pub fn bump(&mut self, nodes: &mut NodeTable, node: NodeIx) {
        self.current = self.greatest(nodes).saturating_add(1);
        nodes[node].learn_epoch(self.current);
        log::warn!("New configEpoch set to {}", self.current);
    }

    fn greatest(&self, nodes: &NodeTable) -> u64 {
        nodes.iter().map(|(_, node)| node.config_epoch()).fold(self.current, u64::max)
    }
}

#[cfg(test)]
mod tests {
    use super::super::nodes::Node;
    use super::*;
    use coreslot_contract::topology::{NodeFlags, NodeId};

    #[test]
    fn bump_yields_greatest_epoch() {
        let mut nodes = NodeTable::default();
        let a = nodes.insert(Node::new(NodeId::parse(&[b'a'; 40]).unwrap(), NodeFlags::PRIMARY)).unwrap();
        let b = nodes.insert(Node::new(NodeId::parse(&[b'b'; 40]).unwrap(), NodeFlags::PRIMARY)).unwrap();
        let mut epochs = Epochs::default();
        assert!(!epochs.is_greatest(&nodes, a), "epoch 0 is never the greatest");
        for (node, other) in [(a, b), (b, a), (a, b)] {
            epochs.bump(&mut nodes, node);
            assert!(epochs.is_greatest(&nodes, node) && !epochs.is_greatest(&nodes, other));
        }
        assert_eq!((nodes[a].config_epoch(), nodes[b].config_epoch(), epochs.current()), (3, 2, 3));
    }
}
