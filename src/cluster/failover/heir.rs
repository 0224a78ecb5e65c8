//! Which replica may succeed a primary that has confirmed writes under `ack-policy replicas N`.
//!
//! # The rule
//!
//! 1. A primary counts only the acknowledgements of *heirs*: replicas that may stand for election. A replica that takes its primary
//!    for failed is *fenced*: it gives no more of those, and says so with its offset.
//! 2. A replica asks for votes when each fellow is fenced and not ahead of it, or has failed by the majority's word.
//! 3. A voter denies a replica that does not say so, or of which it knows better.
//!
//! # Why no confirmed write is lost
//!
//! N heirs have acknowledged the write, each before it was fenced (1). All heirs have beginnings of one stream, so who is at least
//! as far as one of them when it is fenced has the write. The winner is as far as every heir that has not failed (2). So it has the
//! write unless all N have failed. No clock has a part in this.
//!
//! # Limits
//!
//! `replicas N` bears the loss of the primary and N - 1 replicas. A replica counts as lost while the majority can't reach it, and
//! from its start until it has been linked to its primary. Where N is all replicas, whichever is elected has every write.
//! `CLUSTER FAILOVER FORCE` and `TAKEOVER` are an operator's word, and pass the rule by.
//!
//! It holds in shards that are *strict*: a node is from its first question about a policy, and its shard learns that from it.

use super::delay::may_stand;
use crate::cluster::Cluster;
use crate::cluster::nodes::{Node, NodeIx};
use crate::cluster::now::Now;
use crate::cluster::wire::{Body, GossipKind};

impl Cluster {
    /// Returns whether this replica's acknowledgements count for `ack-policy`.
    pub fn acknowledges_as_heir(&self) -> bool {
        self.is_replica() && !self.options.replica_no_failover && !self.is_fenced() && !self.manual_failover_may_start()
    }

    /// Returns whether this replica has the stream of its present primary, and may stand for election.
    pub(in crate::cluster) fn is_heir(&self) -> bool {
        let has_stream = self.replication.primary_silent_ms.is_some() && self.check_data().is_ok();
        self.is_replica() && has_stream && !self.options.replica_no_failover
    }

    /// Returns whether a replica of `primary` may be elected, by what it has last said. Those of Redis and Valkey do not say.
    pub(in crate::cluster) fn has_heir(&self, primary: NodeIx) -> bool {
        let is_heir = |(ix, node): (NodeIx, &Node)| match ix == self.me {
            true => self.is_heir(),
            false => may_stand(node) && (node.is_foreign() || node.terms().is_heir),
        };
        self.nodes.replicas_of(primary).any(is_heir)
    }

    /// Returns whether this primary may have a successor that it has not heard of. A new epoch would win that one's slots back,
    /// without their keys.
    pub(in crate::cluster) fn may_be_replaced(&self, now: Now) -> bool {
        let has_replicas = self.nodes.replicas_of(self.me).next().is_some();
        self.is_voter(self.me) && has_replicas && !self.state.is_in_touch(&self.options, now)
    }

    pub(in crate::cluster) fn is_fenced(&self) -> bool {
        self.myself().replicaof.is_some_and(|primary| self.nodes[primary].has_failed())
    }

    /// Returns whether this candidate knows that no fellow has acknowledged more.
    pub(in crate::cluster) fn is_foremost(&self) -> bool {
        let (Some(election), Some(primary)) = (&self.failover.election, self.myself().replicaof) else { return false };
        let has_told = |node: &Node| node.data_received.is_some_and(|at| at.mono_ms >= election.began.mono_ms);
        self.fellows(self.me, primary).all(|node| {
            has_told(node) && node.terms().is_fenced && !is_ahead(node, self.is_heir(), self.replication.offset)
        })
    }

    /// Returns whether a voter may believe that of a candidate whose request it has just read.
    pub(super) fn may_be_foremost(&self, candidate: NodeIx, primary: NodeIx) -> bool {
        let (node, is_strict) = (&self.nodes[candidate], self.nodes[primary].terms().is_strict);
        let Some(terms) = node.lease.terms.filter(|terms| terms.is_strict || is_strict) else { return true };
        let is_better =
            |fellow: &Node| fellow.terms().is_fenced && is_ahead(fellow, terms.is_heir, node.replication_offset);
        terms.is_foremost && !self.fellows(candidate, primary).any(is_better)
    }

    /// Has the fellows that this candidate waits for hear of the failure, and tell again how far they are.
    pub(super) fn ask_fellows(&mut self, now: Now) {
        let waits = self.failover.election.is_some() && self.lease.is_strict && !self.is_foremost();
        let Some(primary) = self.myself().replicaof.filter(|_| waits && self.is_fenced()) else { return };
        if self.nodes[primary].failed_at.is_some_and(|at| now.since(at) <= self.options.node_timeout_ms) {
            let untold = self.nodes.replicas_of(primary).filter(|(_, node)| !node.terms().is_fenced);
            for fellow in untold.map(|(fellow, _)| fellow).collect::<Vec<_>>() {
                self.send_to(fellow, Body::Fail(self.nodes[primary].id));
            }
        }
        self.gossip_with(GossipKind::Ping, |node| node.replicaof == Some(primary) && !node.has_failed());
    }

    /// Returns the other replicas of `primary` that count. Those of Redis and Valkey do not. Who was last heard of as a replica of
    /// one of these does: it may have followed `primary` since.
    fn fellows(&self, replica: NodeIx, primary: NodeIx) -> impl Iterator<Item = &Node> {
        let follows = move |its: NodeIx| its == primary || self.nodes[its].replicaof == Some(primary);
        let is_fellow = move |(other, node): &(NodeIx, &Node)| *other != replica && node.replicaof.is_some_and(follows);
        let others = self.nodes.iter().filter(is_fellow).map(|(_, node)| node);
        others.filter(|node| may_stand(node) && !node.has_failed() && !node.is_foreign())
    }
}

/// Returns whether `fellow` has more than a replica with this offset. Only an heir's offset is of the primary's stream.
fn is_ahead(fellow: &Node, is_heir: bool, offset: u64) -> bool {
    fellow.terms().is_heir && (!is_heir || fellow.replication_offset > offset)
}

#[cfg(test)]
mod tests {
    use crate::cluster::options::Options;
    use crate::cluster::testing::Network;

    /// As a former primary knows its shard when it has heard its successor, and nobody else yet.
    #[test]
    fn a_candidate_counts_who_was_last_heard_of_as_its_own_replica() {
        let mut network = Network::cluster(3, 2, Options::default());
        let ids = [0, 6].map(|member| network.id(member));
        let cluster = &mut network.members[3].cluster;
        let [primary, fellow] = ids.map(|id| cluster.nodes.find(id).unwrap());
        cluster.nodes[fellow].replicaof = Some(cluster.me);
        assert_eq!(cluster.fellows(cluster.me, primary).map(|node| node.id).collect::<Vec<_>>(), [ids[1]]);
    }
}
