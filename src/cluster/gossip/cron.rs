//! Periodic bus work, and routing of failure detection events.

use super::failure::check_silence;
use super::failure::{aggregators, holds_failure, mark_failed, uses_redis_rules};
use super::links::link_is_stuck;
use super::send::{choose, draw};
use crate::cluster::Cluster;
use crate::cluster::nodes::{Dialing, NodeIx};
use crate::cluster::now::Now;
use crate::cluster::wire::{Body, GossipKind};
use crate::contract::topology::NodeId;

/// The interval for pinging the stalest of [`CHOICES`] random nodes. Source: Redis 7.0 `clusterCron`.
const RANDOM_PING_MS: u64 = 1000;
const CHOICES: usize = 5;

/// The number of voters that receive a report of overdue nodes.
const FANOUT: usize = 4;

impl Cluster {
    pub(in crate::cluster) fn gossip_tick(&mut self, now: Now) {
        let nodes: Vec<NodeIx> = self.view.nodes.iter().map(|(ix, _)| ix).filter(|ix| *ix != self.view.me).collect();
        self.bus.bans.refresh(&self.view.nodes, now);
        self.ping_a_random_node(&nodes, now);
        if self.bus.detector.check_quorum_contact(&self.view, now) {
            self.failover.election.reset_backoff();
        }
        self.bus.links.expire_probes(&mut self.pending, now);
        // Visit each node once, because a large table exceeds the L1 cache.
        for node in nodes {
            self.node_tick(node, now);
        }
        if let Some(primary) = self.bus.inquiry.watch_primary(&self.view, now) {
            self.ping_if_idle(primary, now);
        }
        if let Some(primary) = self.bus.lag.poll(&self.view, now) {
            self.ping(primary, now);
        }
        self.announce_if_due(now);
        self.query_sources(now);
        if self.bus.inquiry.is_isolated(&self.view) {
            let voters: Vec<NodeIx> =
                self.view.slots.owners().filter(|ix| *ix != self.view.me && self.view.is_idle(*ix)).collect();
            voters.into_iter().for_each(|voter| self.ping(voter, now));
        }
        let due = self.bus.inquiry.tick(&self.view, now);
        if !due.is_empty() {
            let voters = self.view.slots.owners().filter(|ix| *ix != self.view.me && !due.contains(ix)).collect();
            let recipients = choose(&mut self.random, voters, FANOUT);
            self.send_reports(&due, &recipients);
        }
        self.report_new_suspects();
    }

    /// Resets links and timeouts after a process suspension, which is no evidence that peers have failed.
    pub(in crate::cluster) fn reset_links(&mut self, now: Now) {
        for ix in self.view.nodes.iter().map(|(ix, _)| ix).collect::<Vec<_>>() {
            self.bus.links.disconnect(&mut self.view, &mut self.pending, ix);
            let node = &mut self.view.nodes[ix];
            node.ping_sent = node.ping_sent.map(|_| now);
            node.dialing = Dialing::default();
        }
    }

    fn ping_a_random_node(&mut self, nodes: &[NodeIx], now: Now) {
        let is_due = self.bus.last_random_ping.is_none_or(|last| now.since(last) >= RANDOM_PING_MS);
        if !is_due || nodes.is_empty() {
            return;
        }
        self.bus.last_random_ping = Some(now);
        let chosen: Vec<NodeIx> = (0..CHOICES).map(|_| nodes[draw(&mut self.random, nodes.len())]).collect();
        let silent_longest = chosen
            .into_iter()
            .filter(|ix| self.view.is_idle(*ix) && !self.view.nodes[*ix].is_in_handshake())
            .min_by_key(|ix| self.view.nodes[*ix].pong_received.map(|pong| pong.mono_ms));
        if let Some(node) = silent_longest {
            self.ping(node, now);
        }
    }

    fn node_tick(&mut self, node: NodeIx, now: Now) {
        if self.handshake_is_stale(node, now) {
            return self.forget(node);
        }
        self.bus.links.expire_attempt(&mut self.view, &mut self.pending, node, now);
        self.bus.links.connect_if_due(&mut self.view, &mut self.pending, node, now);
        self.bus.links.probe_hostname(&self.view, &mut self.pending, node, now);
        if !self.view.nodes[node].is_in_handshake() && !self.view.nodes[node].has_no_address() {
            self.check_health(node, now);
        }
    }

    fn check_health(&mut self, node: NodeIx, now: Now) {
        let half_timeout = self.view.options.node_timeout_ms / 2;
        if link_is_stuck(&self.view, node, half_timeout, now) {
            self.bus.links.disconnect(&mut self.view, &mut self.pending, node);
            self.bus.links.connect_if_due(&mut self.view, &mut self.pending, node, now);
        }
        let interval = Some(self.view.options.ping_interval_ms).filter(|ms| *ms != 0).unwrap_or(half_timeout);
        let pong_is_old = self.view.nodes[node].pong_received.is_none_or(|pong| now.since(pong) > interval);
        // Only a direct pong clears FAIL.
        let may_be_back = self.view.nodes[node].has_failed() && !holds_failure(&self.view, node, now);
        if self.view.is_idle(node) && (pong_is_old || may_be_back) {
            self.ping(node, now);
        }
        self.bus.inquiry.check_overdue(&self.view, node, now);
        if check_silence(&mut self.view, &mut self.pending, &self.lease, node, now) {
            self.bus.detector.suspect(&mut self.view, &mut self.pending, node);
        }
        self.fail_if_agreed(node, now);
        self.bus.detector.fail_if_verified(&mut self.view, &mut self.pending, node, now);
    }

    /// Reports new suspicions to the aggregators and to the suspects' replicas. Any of them broadcasts FAIL on reaching a quorum,
    /// which is faster than gossip and avoids all-to-all traffic.
    pub(super) fn report_new_suspects(&mut self) {
        let suspects = self.bus.detector.take_new_suspects(&self.view);
        if suspects.is_empty() || !self.view.is_voter(self.view.me) {
            return;
        }
        let aggregators = aggregators(&self.view);
        self.send_reports(&suspects, &aggregators);
        // A replica aggregates reports only for its own primary, to limit broadcasts.
        let candidates = self.view.nodes.iter().filter_map(|(ix, node)| Some((node.replicaof?, ix)));
        let candidates: Vec<_> = candidates.filter(|(primary, _)| suspects.contains(primary)).collect();
        for (primary, candidate) in candidates {
            self.send_reports(&[primary], &[candidate]);
        }
    }

    pub(super) fn fail_if_agreed(&mut self, node: NodeIx, now: Now) {
        if self.bus.detector.has_quorum(&self.view, node, now) {
            let entry = &self.view.nodes[node];
            log::info!("Marking node {} as failing (quorum reached).", entry);
            let packet = self.packet(Body::Fail(entry.id));
            mark_failed(&mut self.view, &mut self.pending, node, now);
            self.broadcast(packet);
        }
    }

    pub(super) fn fail_received(&mut self, sender: NodeIx, failed: NodeId, now: Now) {
        let Some(node) = self.view.nodes.find(failed).filter(|node| *node != self.view.me) else { return };
        let entry = &self.view.nodes[node];
        if !entry.has_failed() && !entry.is_in_handshake() {
            log::info!("FAIL message received from {} about {}", self.view.nodes[sender], entry);
            if uses_redis_rules(&self.view) {
                return mark_failed(&mut self.view, &mut self.pending, node, now);
            }
            self.view.nodes[node].fail_received = Some(now);
            self.ping_if_idle(node, now);
            self.bus.detector.fail_if_verified(&mut self.view, &mut self.pending, node, now);
        }
    }

    /// Sends the cluster state to this primary's replicas, which do not replace it while it serves.
    pub(in crate::cluster) fn report_state_to_replicas(&mut self) {
        let me = Some(self.view.me);
        self.gossip_with(GossipKind::Pong, |node| node.replicaof == me && !node.is_foreign());
    }
}
