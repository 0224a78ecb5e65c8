//! Lets a simulator run thousands of nodes in one process, by omitting work that grows with the cluster. A real server never uses
//! these shortcuts.

use super::Cluster;
use super::nodes::NodeIx;
use super::view::View;
use coreslot_contract::topology::DownReason;

/// Suppresses topology snapshots unless this node's primary or the cluster state has changed.
#[derive(Default)]
pub struct TopologyFilter {
    published: Option<(Option<NodeIx>, Option<DownReason>)>,
}

impl TopologyFilter {
    pub fn admits(&mut self, view: &View) -> bool {
        let status = (view.myself().replicaof(), view.state.down());
        self.published.replace(status) != Some(status)
    }
}

impl Cluster {
    /// For simulations: publishes a topology only when this node's primary or the cluster state changes.
    #[doc(hidden)]
    pub fn filter_topologies(&mut self) {
        self.topology_filter = Some(TopologyFilter::default());
    }

    /// For simulations: sets whether gossip omits the random sample of nodes.
    #[doc(hidden)]
    pub fn omit_gossip_sample(&mut self, omits: bool) {
        self.bus.omits_sample = omits;
    }

    /// For simulations: saves memory by sharing identical slot bitmaps with `other`.
    #[doc(hidden)]
    pub fn share_slot_bitmaps(&mut self, other: &Cluster) {
        self.view.slots.share_bitmaps(&other.view.slots);
    }
}
