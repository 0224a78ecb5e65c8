//! Lists the nodes of this node's shard.

use crate::Cluster;
use coreslot_contract::topology::NodeId;

impl Cluster {
    /// Returns the shard's primary, followed by its replicas.
    #[doc(hidden)]
    pub fn shard_members(&self) -> Vec<NodeId> {
        let primary = self.view.myself().replicaof().unwrap_or(self.view.me());
        let replicas = self.view.nodes.replicas_of(primary).map(|(_, node)| node.id);
        std::iter::once(self.view.nodes[primary].id).chain(replicas).collect()
    }
}
