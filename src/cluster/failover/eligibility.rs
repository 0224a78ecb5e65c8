//! Election eligibility.
//!
//! [`Evidence::check`] is the eligibility rule. A replica applies it to itself, and other nodes apply it to what they observe of
//! that replica. Manual failovers bypass it. Candidates are ranked using a different test, [`Node::is_electable`]: a replica is
//! *electable* if it has failover enabled and is not marked FAIL. A replica that is marked FAIL may still be eligible.

use crate::nodes::{Node, NodeIx};
use crate::now::Now;
use crate::position::Writes;
use crate::view::View;
use coreslot_contract::topology::NodeFlags;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Ineligible {
    #[error("cluster-replica-no-failover is set.")]
    Disabled,
    #[error(
        "Disconnected from master for longer than allowed. Please check the 'cluster-replica-validity-factor' \
         configuration option."
    )]
    DataAge,
    #[error("The master's dataset is not loaded.")]
    NoData,
}

/// The inputs to the eligibility rule.
pub struct Evidence {
    is_enabled: bool,
    has_data: bool,
    is_fresh: bool,
}

impl Evidence {
    pub fn own(view: &View) -> Evidence {
        // Without a stream from its current primary, a replica needs a position that can be ranked. As in Redis, a
        // validity factor of 0 prefers even an empty replica to an outage.
        let is_ranked =
            || view.position().is_some_and(|own| own.term.is_some() || matches!(own.writes, Writes::Last(_)));
        Evidence {
            is_enabled: !view.options().replica_no_failover,
            has_data: !view.replication.data_missing
                && (view.has_stream() || is_ranked() || view.options().max_data_age_ms().is_none()),
            is_fresh: view.own.is_age_excused || is_recent(view, 0),
        }
    }

    /// Returns whether the node could lead if its data were recent enough.
    pub fn can_lead(&self) -> bool {
        self.is_enabled && self.has_data
    }

    /// Collects what this node has observed of a peer. Without evidence to the contrary, the peer is considered eligible, because
    /// an unreachable peer may be on the majority side of a partition.
    fn of_peer(view: &View, node: NodeIx, now: Now) -> Evidence {
        let replica = &view.nodes[node];
        let is_silent_for = |ms: u64| replica.waiting_since().is_some_and(|since| now.since(since) >= ms);
        Evidence {
            is_enabled: !replica.flags().any(NodeFlags::NO_FAILOVER),
            has_data: !view.looks_crashed(node) && !replica.has_no_address(),
            is_fresh: !(replica.has_failed() && is_silent_for(view.options().max_data_age_ms().unwrap_or(0))),
        }
    }

    pub fn check(self) -> Result<(), Ineligible> {
        match self {
            Evidence { is_enabled: false, .. } => Err(Ineligible::Disabled),
            Evidence { has_data: false, .. } => Err(Ineligible::NoData),
            Evidence { is_fresh: false, .. } => Err(Ineligible::DataAge),
            _ => Ok(()),
        }
    }
}

/// Returns whether this node's data was recent enough `earlier_ms` ago.
pub fn is_recent(view: &View, earlier_ms: u64) -> bool {
    let age_ms = view.replication.primary_silent_ms.or_else(|| view.data_age_ms());
    view.options().max_data_age_ms().is_none_or(|max| age_ms.is_some_and(|age| age.saturating_sub(earlier_ms) <= max))
}

/// Returns the primary whose role this node stands for. That is this node itself if it needs an election to keep its slots.
pub fn primary_to_replace(view: &View) -> Option<NodeIx> {
    let wanted = match view.myself().replicaof() {
        Some(_) if !view.myself().is_replica() => false,
        Some(_) => view.own.force_ack || view.is_fenced() && !view.options().replica_no_failover,
        None => view.own.may_lead,
    };
    let primary = view.myself().replicaof().unwrap_or(view.me());
    (wanted && !view.dataset.is_stopping() && view.slots.count(primary) > 0).then_some(primary)
}

impl View {
    /// Returns whether this replica is eligible, and has either replicated from its primary or marked it FAIL.
    pub fn is_eligible(&self) -> bool {
        (self.has_stream() || self.is_fenced()) && !self.dataset.is_stopping() && Evidence::own(self).check().is_ok()
    }

    /// Returns whether this replica has replicated from its current primary, however long ago.
    pub fn has_stream(&self) -> bool {
        self.myself().replicaof().is_some() && self.replication.primary_silent_ms.is_some()
    }

    /// Returns whether a node of this shard has used `ack-policy` or `read-policy`, or this node is configured to wait for
    /// replicas.
    pub fn is_in_strict_shard(&self) -> bool {
        self.own.is_strict || self.options().ack_replicas > 0
    }

    /// Returns whether `node` could be elected without further contact with its primary.
    pub fn may_be_elected(&self, node: NodeIx, now: Now) -> bool {
        Evidence::of_peer(self, node, now).check().is_ok()
    }

    /// Returns whether this replica has marked its primary FAIL. Its acknowledgements then confirm no writes.
    pub fn is_fenced(&self) -> bool {
        self.myself().replicaof().is_some_and(|primary| self.nodes[primary].has_failed())
    }

    /// Returns the other replicas of `primary` that have failover enabled. Includes replicas of those replicas, because this node's
    /// record of their primary may be stale.
    pub fn siblings(&self, replica: NodeIx, primary: NodeIx) -> impl Iterator<Item = (NodeIx, &Node)> {
        let replicas = self.nodes.replicas_of(primary).flat_map(|(ix, _)| self.with_replicas(ix));
        let others = replicas.filter(move |ix| *ix != replica && *ix != primary).map(|ix| (ix, &self.nodes[ix]));
        others.filter(|(_, node)| !node.flags().any(NodeFlags::NO_FAILOVER))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::view_of;

    #[test]
    fn a_replica_needs_fresh_data_and_failover_enabled() {
        let mut view = view_of(3);
        assert_eq!(Evidence::own(&view).check(), Err(Ineligible::NoData));
        view.replication.primary_silent_ms = view.options().max_data_age_ms().map(|max| max + 1);
        assert_eq!(Evidence::own(&view).check(), Err(Ineligible::DataAge));
        view.replication.primary_silent_ms = view.options().max_data_age_ms();
        assert!(view.is_eligible());
        view.replication.data_missing = true;
        assert_eq!(Evidence::own(&view).check(), Err(Ineligible::NoData));
        view.options_mut().replica_no_failover = true;
        assert_eq!(Evidence::own(&view).check(), Err(Ineligible::Disabled));
    }

    #[test]
    fn a_demoted_primary_counts_its_former_replicas_as_siblings() {
        let mut view = view_of(3);
        view.nodes.set_replicaof(NodeIx(4), Some(view.me()));
        assert!(view.siblings(view.me(), NodeIx(0)).map(|(_, node)| node.id).eq([view.nodes[NodeIx(4)].id]));
    }
}
