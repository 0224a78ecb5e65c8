//! Which replica may succeed a primary that has confirmed writes under `ack-policy replicas N`.
//!
//! # The rule
//!
//! 1. A primary counts only the acknowledgements of *heirs*: replicas that may stand for election. A replica that takes its primary
//!    for failed is *fenced*: it gives no more of those, and says so with its offset.
//! 2. A replica asks for votes when each fellow is fenced and not ahead of it, or has failed by the majority's word.
//! 3. A voter denies a replica that does not say so, or of which it knows better.
//! 4. If the primary comes back, a replica resumes those acknowledgements only after each sibling has replied that it is not fenced
//!    either, or any votes have expired. So no election still relies on the offset that it reported.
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
//! If the node's own `ack-policy` could have been met by replicas that fell silent with the primary, the election waits two more
//! node timeouts for them. `CLUSTER FAILOVER FORCE` and `TAKEOVER` are an operator's word, and pass the rule by.
//!
//! It holds in shards that are *strict*: a node is from its first question about a policy, and its shard learns that from it.

use crate::cluster::Cluster;
use crate::cluster::nodes::{Node, NodeIx};
use crate::cluster::now::Now;
use crate::cluster::wire::{Body, GossipKind, Terms};
use crate::contract::topology::NodeId;

/// A replica's primary is no longer marked FAIL, but its siblings may not know yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unfencing {
    primary: NodeId,
    last_ping: u64,
    began: Now,
}

impl Cluster {
    /// Returns whether this replica's acknowledgements count for `ack-policy`.
    pub fn acknowledges_as_heir(&self) -> bool {
        let is_fenced = self.is_fenced() || self.failover.unfencing.is_some();
        self.is_replica() && !self.options.replica_no_failover && !is_fenced && !self.manual_failover_may_start()
    }

    /// Starts rule 4.
    pub(in crate::cluster) fn begin_unfencing(&mut self, now: Now) {
        self.failover.unfencing = self.myself().replicaof.map(|primary| Unfencing {
            primary: self.nodes[primary].id,
            last_ping: self.last_ping(),
            began: now,
        });
    }

    /// Ends rule 4 if it is met.
    pub(super) fn finish_unfencing(&mut self, now: Now) {
        let Some(Unfencing { primary, last_ping, began }) = self.failover.unfencing else { return };
        let primary = self.myself().replicaof.filter(|current| self.nodes[*current].id == primary);
        let is_unfenced = |node: &Node| node.reply.ping > last_ping && !node.reply.terms.is_fenced;
        if now.since(began) > self.vote_timeout_ms()
            || primary.is_none_or(|primary| self.fellows(self.me, primary).all(is_unfenced))
        {
            self.failover.unfencing = None;
        }
    }

    /// Returns whether this replica has the stream of its present primary, and may stand for election.
    pub(in crate::cluster) fn is_heir(&self) -> bool {
        let has_stream = self.replication.primary_silent_ms.is_some() && self.check_data().is_ok();
        self.is_replica() && has_stream && !self.options.replica_no_failover
    }

    /// Returns whether this primary may have a successor that it has not heard of. A new epoch would win that one's slots back,
    /// without their keys.
    pub(in crate::cluster) fn may_be_replaced(&self, now: Now) -> bool {
        let has_replicas = self.nodes.replicas_of(self.me).next().is_some();
        self.is_voter(self.me) && has_replicas && !self.state.knows_its_role(&self.options, now)
    }

    pub(in crate::cluster) fn is_fenced(&self) -> bool {
        self.myself().replicaof.is_some_and(|primary| self.nodes[primary].has_failed())
    }

    /// Returns whether this candidate knows that no fellow has acknowledged more.
    pub(in crate::cluster) fn is_foremost(&self) -> bool {
        let (Some(election), Some(primary)) = (&self.failover.election, self.myself().replicaof) else { return false };
        !self.awaits_lost_siblings(primary)
            && self.fellows(self.me, primary).all(|Node { reply, .. }| {
                let is_ahead = is_ahead((reply.terms, reply.offset), self.is_heir(), self.replication.offset);
                reply.ping > election.last_ping && reply.terms.is_fenced && !is_ahead
            })
    }

    /// Returns whether enough siblings to confirm a write fell silent with the primary, and the partition may still heal.
    fn awaits_lost_siblings(&self, primary: NodeIx) -> bool {
        let heard = self.nodes[primary].data_received.map_or(0, |at| at.mono_ms);
        let is_recent = |at: Now| at.mono_ms > heard && self.lease.last_clock().since(at) < self.vote_timeout_ms();
        let may_have_writes =
            |(ix, node): &(NodeIx, &Node)| node.failed_at.is_some_and(is_recent) && !self.looks_crashed(*ix);
        (1..=self.nodes.replicas_of(primary).filter(may_have_writes).count())
            .contains(&self.options.ack_replicas.into())
    }

    /// Returns whether a voter may believe that of a candidate whose request it has just read.
    pub(super) fn may_be_foremost(&self, candidate: NodeIx, primary: NodeIx) -> bool {
        let (node, is_strict) = (&self.nodes[candidate], self.nodes[primary].terms().is_strict);
        let Some(terms) = node.lease.terms.filter(|terms| terms.is_strict || is_strict) else { return true };
        let is_better = |fellow: &Node| {
            fellow.terms().is_fenced
                && is_ahead((fellow.terms(), fellow.replication_offset), terms.is_heir, node.replication_offset)
        };
        terms.is_foremost && !self.fellows(candidate, primary).any(is_better)
    }

    /// Has the fellows that this candidate waits for hear of the failure, and tell again how far they are.
    pub(super) fn ask_fellows(&mut self, now: Now) {
        let waits = self.failover.election.is_some() && self.lease.is_strict && !self.is_foremost();
        let waits = waits && self.is_fenced() || self.failover.unfencing.is_some();
        let Some(primary) = self.myself().replicaof.filter(|_| waits) else { return };
        if self.nodes[primary].failed_at.is_some_and(|at| now.since(at) <= self.options.node_timeout_ms) {
            let untold = self.nodes.replicas_of(primary).filter(|(_, node)| !node.terms().is_fenced);
            for fellow in untold.map(|(fellow, _)| fellow).collect::<Vec<_>>() {
                self.send_to(fellow, Body::Fail(self.nodes[primary].id));
            }
        }
        let siblings: Vec<NodeId> = self.fellows(self.me, primary).map(|node| node.id).collect();
        self.gossip_with(GossipKind::Ping, |node| siblings.contains(&node.id));
    }

    /// Returns the other replicas of `primary` that count. Those of Redis and Valkey do not. Who was last heard of as a replica of
    /// one of these does: it may have followed `primary` since.
    fn fellows(&self, replica: NodeIx, primary: NodeIx) -> impl Iterator<Item = &Node> {
        let follows = move |its: NodeIx| its == primary || self.nodes[its].replicaof == Some(primary);
        let is_fellow = move |(other, node): &(NodeIx, &Node)| *other != replica && node.replicaof.is_some_and(follows);
        let others = self.nodes.iter().filter(is_fellow).map(|(_, node)| node);
        others.filter(|node| node.is_electable() && !node.has_failed() && !node.is_foreign())
    }
}

/// Returns whether a sibling has more than a replica with this offset. Only an heir's offset is of the primary's stream.
fn is_ahead((terms, its_offset): (Terms, u64), is_heir: bool, offset: u64) -> bool {
    terms.is_heir && (!is_heir || its_offset > offset)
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
