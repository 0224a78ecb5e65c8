//! Election eligibility.
//!
//! A replica is *eligible* if it has failover enabled, and data of its shard that is recent enough. Manual failovers bypass that.
//! Other nodes know less, and treat it as *electable* if it has failover enabled and is not marked FAIL (`Node::is_electable`).

use crate::nodes::NodeIx;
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
    #[error("This node is a witness, or is not among the group's voters.")]
    Unlisted,
    #[error("The master's dataset is not loaded.")]
    NoData,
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
    (wanted && view.may_stand(view.me()) && !view.dataset.is_stopping() && view.slots.count(primary) > 0)
        .then_some(primary)
}

impl View {
    /// Checks whether this node could lead if its data were recent enough.
    pub fn check_data(&self) -> Result<(), Ineligible> {
        if self.options().replica_no_failover {
            return Err(Ineligible::Disabled);
        }
        if !self.may_stand(self.me()) {
            return Err(Ineligible::Unlisted);
        }
        // Without a stream from its current primary, a replica needs a position that can be ranked. As in Redis, a
        // validity factor of 0 prefers even an empty replica to an outage.
        let is_ranked =
            || self.position().is_some_and(|own| own.term.is_some() || matches!(own.writes, Writes::Last(_)));
        let has_data = self.has_stream() || is_ranked() || self.options().max_data_age_ms().is_none();
        if has_data && !self.replication.data_missing { Ok(()) } else { Err(Ineligible::NoData) }
    }

    pub fn check_eligibility(&self) -> Result<(), Ineligible> {
        self.check_data()?;
        if self.own.is_age_excused || is_recent(self, 0) { Ok(()) } else { Err(Ineligible::DataAge) }
    }

    /// Returns whether this replica is eligible, and has either replicated from its primary or marked it FAIL.
    pub fn is_eligible(&self) -> bool {
        (self.has_stream() || self.is_fenced()) && !self.dataset.is_stopping() && self.check_eligibility().is_ok()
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

    /// Returns whether `node` could be elected without further contact with its primary. That is assumed without evidence to the
    /// contrary, because an unreachable peer may be on the majority side of a partition.
    pub fn may_be_elected(&self, node: NodeIx, now: Now) -> bool {
        let (replica, max_age_ms) = (&self.nodes[node], self.options().max_data_age_ms().unwrap_or(0));
        let is_stale = replica.has_failed() && replica.waiting_since().is_some_and(|at| now.since(at) >= max_age_ms);
        let is_gone = self.looks_crashed(node) || replica.has_no_address();
        !replica.flags().any(NodeFlags::NO_FAILOVER) && !is_gone && !is_stale
    }

    /// Returns whether this replica has marked its primary FAIL. Its acknowledgements then confirm no writes.
    pub fn is_fenced(&self) -> bool {
        self.myself().replicaof().is_some_and(|primary| self.nodes[primary].has_failed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::view_of;

    #[test]
    fn a_replica_needs_fresh_data_and_failover_enabled() {
        let mut view = view_of(3);
        assert_eq!(view.check_eligibility(), Err(Ineligible::NoData));
        view.replication.primary_silent_ms = view.options().max_data_age_ms().map(|max| max + 1);
        assert_eq!(view.check_eligibility(), Err(Ineligible::DataAge));
        view.replication.primary_silent_ms = view.options().max_data_age_ms();
        assert!(view.is_eligible());
        view.replication.data_missing = true;
        assert_eq!(view.check_eligibility(), Err(Ineligible::NoData));
        view.options_mut().replica_no_failover = true;
        assert_eq!(view.check_eligibility(), Err(Ineligible::Disabled));
    }

    #[test]
    fn a_demoted_primary_counts_its_former_replicas_as_siblings() {
        let mut view = view_of(3);
        view.nodes.set_replicaof(NodeIx(4), Some(view.me()));
        assert!(view.shard_members().eq([NodeIx(4)]));
    }
}
