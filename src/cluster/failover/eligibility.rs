//! Election eligibility, and fencing under `ack-policy replicas N`.
//!
//! [`Evidence::check`] is the eligibility rule. A replica applies it to itself, and other nodes apply it to what they observe of
//! that replica. Manual failovers bypass it. Candidates are ranked using a different test, [`Node::is_electable`]: a replica is
//! *electable* if it has failover enabled and is not marked FAIL. A replica that is marked FAIL may still be eligible.
//!
//! A shard (here, a primary with its replicas) is *strict* once any of its nodes has used `ack-policy` or `read-policy`. The
//! winner of an election must then also have the highest offset among its *siblings*, the replicas of the same primary:
//!
//! 1. A write is confirmed only by acknowledgements from replicas with failover enabled. A replica that marks its primary FAIL is
//!    *fenced*: its acknowledgements stop confirming writes, and it reports the fence together with its offset.
//! 2. A replica requests votes only when every sibling is either marked FAIL, or fenced and not ahead.
//! 3. A candidate states in its vote request whether rule 2 holds. A voter (a primary with slots) denies the request if that
//!    statement is missing, or if the voter knows that a fenced sibling is ahead of the candidate.
//! 4. If the primary recovers, the fence stays until every sibling reports being unfenced or all votes have expired.
//!
//! Each confirmed write was acknowledged by N replicas before they were fenced (rule 1), and all replicas hold prefixes of one
//! stream. The winner is not behind any surviving replica (rule 2), so it has the write unless all N are lost. The proof does not
//! depend on clocks.
//!
//! A replica counts as lost while the majority cannot reach it, and after a restart that lost its position. If N
//! replicas become unreachable together with the primary, the election waits two more node timeouts for them.

use super::succession::{has_all_and_more, outranks};
use crate::Replication;
use crate::nodes::{Node, NodeIx};
use crate::now::Now;
use crate::position::Position;
use crate::view::View;
use coreslot_contract::topology::{NodeFlags, NodeId};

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
    pub is_enabled: bool,
    has_data: bool,
    is_fresh: bool,
}

impl Evidence {
    pub fn own(view: &View) -> Evidence {
        let Replication { data_missing, primary_silent_ms, .. } = view.replication;
        let is_fresh = max_data_age_ms(view).is_none_or(|max| primary_silent_ms.is_some_and(|age| age <= max))
            || view.qualifies_without_stream();
        Evidence { is_enabled: !view.options().replica_no_failover, has_data: !data_missing, is_fresh }
    }

    /// Collects what this node has observed of a peer. Without evidence to the contrary, the peer is considered eligible, because
    /// an unreachable peer may be on the majority side of a partition.
    fn of_peer(view: &View, node: NodeIx, now: Now) -> Evidence {
        let replica = &view.nodes[node];
        let is_silent_for = |ms: u64| replica.waiting_since().is_some_and(|since| now.since(since) >= ms);
        Evidence {
            is_enabled: !replica.flags().any(NodeFlags::NO_FAILOVER),
            has_data: !view.looks_crashed(node) && !replica.has_no_address(),
            is_fresh: !(replica.has_failed() && is_silent_for(max_data_age_ms(view).unwrap_or(0))),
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

/// Returns how long a replica stays eligible without contact with its primary; `None` means unlimited.
pub fn max_data_age_ms(view: &View) -> Option<u64> {
    let (factor, timeout) = (view.options().replica_validity_factor, view.options().node_timeout_ms);
    let oldest = view.options().repl_ping_period_ms.saturating_add(timeout.saturating_mul(factor));
    // Add one node timeout, because detecting the primary's failure takes that long.
    (factor > 0).then_some(oldest.saturating_add(timeout))
}

pub fn primary_to_replace(view: &View) -> Option<NodeIx> {
    let primary = view.myself().replicaof()?;
    let wanted = view.own.force_ack || view.is_fenced() && Evidence::own(view).is_enabled;
    (view.myself().is_replica() && wanted && !view.dataset.is_stopping() && view.slots.count(primary) > 0)
        .then_some(primary)
}

impl View {
    /// Returns whether this replica is eligible, with data that can be ranked.
    pub fn is_eligible(&self) -> bool {
        (self.has_stream() || self.qualifies_without_stream())
            && !self.dataset.is_stopping()
            && Evidence::own(self).check().is_ok()
    }

    /// Returns whether this replica may replace a primary that has failed before they were connected. As in Redis, it may if it
    /// recently followed the shard's previous primary. It also may if a sibling with older data would win otherwise.
    fn qualifies_without_stream(&self) -> bool {
        let Some(own) = self.is_fenced().then(|| self.position()).flatten().filter(|own| own.term().is_some()) else {
            return false;
        };
        let is_worse = |(ix, sibling): (NodeIx, &Node)| {
            sibling.terms().is_eligible && self.position_of(ix).is_some_and(|theirs| has_all_and_more(own, theirs))
        };
        self.data_age_ms().is_some_and(|age| age <= max_data_age_ms(self).unwrap_or(u64::MAX))
            || self.siblings(self.me(), self.shard_of(self.me())).any(is_worse)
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

    /// Returns whether every sibling is fenced and not ahead (rule 2). Uses only replies to pings of the current election
    /// attempt.
    pub fn is_freshest(&self) -> bool {
        let Some((primary, last_ping)) = self.myself().replicaof().zip(self.own.election_ping) else { return false };
        !awaits_lost_siblings(self, primary, self.own.clock.unwrap_or_default())
            && self.siblings(self.me(), primary).all(|(sibling, Node { reply, .. })| {
                let theirs = reply.terms.is_eligible.then(|| self.position_at(sibling, reply.offset));
                let is_ahead = outranks(theirs, self.position().filter(|_| self.is_eligible()));
                reply.ping > last_ping && reply.terms.is_fenced && !is_ahead
            })
    }

    /// Returns whether the election must wait because a sibling may have a higher offset.
    pub fn must_yield(&self) -> bool {
        self.own.is_strict && !self.is_freshest()
    }

    pub fn is_fenced(&self) -> bool {
        self.myself().replicaof().is_some_and(|primary| self.nodes[primary].has_failed())
    }

    /// Returns the other electable coreslot replicas of `primary`. Includes replicas of those replicas, because this node's
    /// record of their primary may be stale.
    pub fn siblings(&self, replica: NodeIx, primary: NodeIx) -> impl Iterator<Item = (NodeIx, &Node)> {
        let follows = move |upstream: NodeIx| upstream == primary || self.nodes[upstream].replicaof() == Some(primary);
        let is_sibling =
            move |(other, node): &(NodeIx, &Node)| *other != replica && node.replicaof().is_some_and(follows);
        self.nodes.iter().filter(is_sibling).filter(|(_, node)| node.is_electable() && !node.is_foreign())
    }
}

/// Keeps a replica fenced after its primary recovers (rule 4). Holds the primary's ID, the number of the last ping sent before
/// the recovery, and the time of the recovery.
#[derive(Debug, Default)]
pub struct Fence(Option<(NodeId, u64, Now)>);

impl Fence {
    pub fn is_lifting(&self) -> bool {
        self.0.is_some()
    }

    pub fn begin_unfencing(&mut self, primary: NodeId, last_ping: u64, now: Now) {
        self.0 = Some((primary, last_ping, now));
    }

    pub fn finish_unfencing(&mut self, view: &View, now: Now) {
        let Some((primary, last_ping, began)) = self.0 else { return };
        let primary = view.myself().replicaof().filter(|current| view.nodes[*current].id == primary);
        let is_unfenced = |(_, node): (NodeIx, &Node)| node.reply.ping > last_ping && !node.reply.terms.is_fenced;
        if now.since(began) > view.vote_timeout_ms()
            || primary.is_none_or(|primary| view.siblings(view.me(), primary).all(is_unfenced))
        {
            self.0 = None;
        }
    }
}

/// Returns whether to wait for siblings that became unreachable together with the primary. The wait applies if they are numerous
/// enough to have confirmed a write on their own. It lasts for a limited time, to give the partition a chance to heal.
fn awaits_lost_siblings(view: &View, primary: NodeIx, now: Now) -> bool {
    let last_packet = view.nodes[primary].data_received.map_or(0, |at| at.mono_ms);
    let is_recent = |at: Now| at.mono_ms > last_packet && now.since(at) < view.vote_timeout_ms();
    let may_have_writes =
        |(ix, node): &(NodeIx, &Node)| node.failed_at.is_some_and(is_recent) && !view.looks_crashed(*ix);
    (1..=view.nodes.replicas_of(primary).filter(may_have_writes).count()).contains(&view.options().ack_replicas.into())
}

/// Returns whether a voter can accept `candidate` as the most up-to-date replica (rule 3).
pub fn may_be_freshest(view: &View, candidate: NodeIx, primary: NodeIx) -> bool {
    let (node, is_strict) = (&view.nodes[candidate], view.nodes[primary].terms().is_strict);
    let Some(terms) = node.lease.terms.filter(|terms| terms.is_strict || is_strict) else { return true };
    let position =
        |ix: NodeIx| -> Option<Position> { view.position_of(ix).filter(|_| view.nodes[ix].terms().is_eligible) };
    let is_better =
        |(ix, sibling): (NodeIx, &Node)| sibling.terms().is_fenced && outranks(position(ix), position(candidate));
    terms.is_freshest && !view.siblings(candidate, primary).any(is_better)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::view_of;

    #[test]
    fn a_replica_needs_fresh_data_and_failover_enabled() {
        let mut view = view_of(3);
        assert_eq!(Evidence::own(&view).check(), Err(Ineligible::DataAge));
        view.replication.primary_silent_ms = max_data_age_ms(&view);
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
