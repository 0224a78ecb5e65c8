//! Routes lease requests and grants between the bus and [`lease`](crate::cluster::lease).

use crate::cluster::lease::{Tenure, count_foreign_nodes};
use crate::cluster::nodes::NodeIx;
use crate::cluster::now::Now;
use crate::cluster::wire::{GossipKind, Header, Terms};
use crate::cluster::{Action, Cluster, LinkId};
use crate::contract::topology::NodeId;

impl Cluster {
    /// Records that a reply needs a lease. Returns whether to call [`renew_lease_now`](Self::renew_lease_now).
    pub fn want_lease(&mut self, now: Now) -> bool {
        self.lease.want(now)
    }

    /// Requests a lease without waiting for the next tick.
    pub fn renew_lease_now(&mut self, now: Now) -> Vec<Action> {
        self.check_suspension(now);
        self.renew_lease(now);
        self.settle(now)
    }

    /// Returns the status of this node's lease.
    pub fn tenure(&mut self, now: Now) -> Tenure {
        self.lease.check_clocks(&self.view, now);
        self.lease.status(&self.view, now)
    }

    /// Returns whether a node has confirmed replies under a policy.
    pub fn is_strict(&self, id: NodeId) -> bool {
        self.view.nodes.find(id).is_some_and(|node| self.view.nodes[node].terms().is_strict)
    }

    pub(super) fn terms(&self) -> Terms {
        Terms {
            lease_ms: self.view.options.lease_ms() as u32,
            is_strict: self.lease.is_strict(),
            lapses: self.lease.lapses(),
            is_eligible: self.view.is_eligible(),
            is_fenced: self.view.is_fenced(),
            is_freshest: self.is_freshest(),
            is_candidate: self.failover.election.is_requesting(),
            has_arrivals: self.view.slots.arrivals().next().is_some(),
            confirms: true,
        }
    }

    pub(in crate::cluster) fn lease_tick(&mut self, now: Now) {
        count_foreign_nodes(&mut self.view, &mut self.pending);
        if let Some(primary) = self.lease.primary_to_notify(&self.view) {
            self.gossip_with(GossipKind::Pong, |node| node.id == primary && !node.is_foreign());
        }
        if self.lease.tick(&self.view, &mut self.pending, now) {
            self.renew_lease(now);
        }
    }

    fn renew_lease(&mut self, now: Now) {
        let Some(links) = self.lease.renew(&mut self.view, now) else { return };
        self.send_lease(&links, GossipKind::Ping, now.mono_ms);
        let me = self.view.me;
        self.lease.record_grant(&mut self.view, &mut self.pending, me, now.mono_ms, now);
    }

    /// Grants or denies a lease request.
    pub(super) fn grant_lease(&mut self, primary: NodeIx, link: LinkId, header: &Header, now: Now) {
        let extras = header.extras.unwrap_or_default();
        // A partitioned primary may have lost only some of its slots.
        let is_current =
            self.view.is_voter(primary) && (!header.down || self.view.newer_owners(primary, header).is_empty());
        let is_granted = is_current
            && !self.view.nodes[primary].has_failed()
            && !self.failover.voter.has_voted_against(&self.view, primary, now);
        if is_granted && (extras.terms.lapses || !self.is_replica()) {
            let promised = &mut self.view.nodes[primary].lease.promised_until;
            *promised = (now.mono_ms + u64::from(extras.terms.lease_ms)).max(*promised);
        }
        self.send_lease(&[link], GossipKind::Pong, if is_granted { extras.stamp } else { 0 });
    }
}
