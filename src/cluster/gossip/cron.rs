//! Runs the bus timers, and sends and handles failure detection packets.

use super::Bus;
use super::failure::{aggregators, check_silence, mark_failed, must_keep_fail_flag, record_pong, uses_redis_rules};
use super::links::link_is_stuck;
use super::send::{choose, random_index};
use crate::nodes::{Dialing, NodeIx};
use crate::now::Now;
use crate::view::View;
use crate::wire::{Body, GossipKind, Header};
use coreslot_contract::topology::NodeId;

/// At this interval, [`PING_SAMPLE_SIZE`] random nodes are sampled, and the one with the oldest pong is pinged. Source: Redis 7.0
/// `clusterCron`.
const RANDOM_PING_MS: u64 = 1000;
const PING_SAMPLE_SIZE: usize = 5;

/// The number of voters (primaries with slots) that receive a report of *overdue* nodes: nodes whose reply to a ping is late, but
/// that are not marked PFAIL yet (`inquiry.rs`).
const FANOUT: usize = 4;

impl Bus {
    /// Runs the bus-wide timers, before the per-peer ones. Returns true once after a partition has healed.
    pub fn begin_tick(&mut self, view: &mut View, peers: &[NodeIx], now: Now) -> bool {
        self.bans.refresh(&view.nodes, now);
        self.ping_a_random_node(view, peers, now);
        self.links.expire_probes(view, now);
        self.detector.check_quorum_contact(view, now)
    }

    fn ping_a_random_node(&mut self, view: &mut View, nodes: &[NodeIx], now: Now) {
        let is_due = self.last_random_ping.is_none_or(|last| now.since(last) >= RANDOM_PING_MS);
        if !is_due || nodes.is_empty() {
            return;
        }
        self.last_random_ping = Some(now);
        let chosen: Vec<NodeIx> =
            (0..PING_SAMPLE_SIZE).map(|_| nodes[random_index(&mut self.random, nodes.len())]).collect();
        let silent_longest = chosen
            .into_iter()
            .filter(|ix| view.is_idle(*ix) && !view.nodes[*ix].is_in_handshake())
            .min_by_key(|ix| view.nodes[*ix].pong_received.map(|pong| pong.mono_ms));
        if let Some(node) = silent_longest {
            self.ping(view, node, now);
        }
    }

    pub fn node_tick(&mut self, view: &mut View, node: NodeIx, now: Now) {
        self.links.expire_attempt(view, node, now);
        self.links.connect_if_due(view, node, now);
        self.links.probe_hostname(view, node, now);
        if view.nodes[node].has_no_address() {
            self.address_missing(view, node, now);
        }
        if !view.nodes[node].is_in_handshake() {
            self.check_health(view, node, now);
        }
    }

    fn check_health(&mut self, view: &mut View, node: NodeIx, now: Now) {
        let half_timeout = view.options().node_timeout_ms / 2;
        if link_is_stuck(view, node, half_timeout, now) {
            self.links.disconnect(view, node);
            self.links.connect_if_due(view, node, now);
        }
        let interval = Some(view.options().ping_interval_ms).filter(|ms| *ms != 0).unwrap_or(half_timeout);
        let pong_is_old = view.nodes[node].pong_received.is_none_or(|pong| now.since(pong) > interval);
        // Keep pinging a failed node, because only its own pong clears FAIL, not gossip about it.
        let may_be_back = view.nodes[node].has_failed()
            && (view.options().fast_failure_detection || !must_keep_fail_flag(view, node, now));
        // A node that was cut off has answered its last ping, so no pong is under way that could clear the suspicion.
        let entry = &view.nodes[node];
        let may_be_back = may_be_back || view.is_group() && (entry.is_cut_off() || entry.is_suspected());
        if view.is_idle(node) && (pong_is_old || may_be_back || view.must_confirm_restart(node)) {
            self.ping(view, node, now);
        }
        self.inquiry.check_overdue(view, node, now);
        self.detector.count_downtime(view, node, now);
        if check_silence(view, node, now) {
            self.detector.suspect(view, node);
        }
        self.fail_if_agreed(view, node, now);
        self.detector.fail_if_verified(view, node, now);
    }

    /// Pings this replica's primary if its lease renewal is late, or to measure the replication lag.
    pub fn probe_primary(&mut self, view: &mut View, now: Now) {
        // Only a pong clears the FAIL flag, and so ends an election against a primary that has recovered.
        let may_be_back = |primary: &NodeIx| view.is_fenced() && !view.nodes[*primary].reports_down;
        if let Some(primary) = self.inquiry.watch_primary(view, now).or(view.myself().replicaof().filter(may_be_back)) {
            self.ping_if_idle(view, primary, now);
        }
        if let Some(primary) = self.lag.poll(view, now) {
            self.ping(view, primary, now);
        }
    }

    /// Reports overdue and newly suspected nodes.
    pub fn report_failures(&mut self, view: &mut View, now: Now) {
        if self.inquiry.is_isolated(view) {
            let voters: Vec<NodeIx> = view.voters().filter(|ix| *ix != view.me() && view.is_idle(*ix)).collect();
            voters.into_iter().for_each(|voter| self.ping(view, voter, now));
        }
        let due = self.inquiry.tick(view, now);
        if !due.is_empty() {
            let voters = view.voters().filter(|ix| *ix != view.me() && !due.contains(ix)).collect();
            let recipients = choose(&mut self.random, voters, FANOUT);
            self.send_reports(view, &due, &recipients);
        }
        self.report_new_suspects(view);
    }

    /// Reports newly suspected nodes to their replicas and to a few primaries that aggregate reports. A recipient broadcasts FAIL
    /// once it has reports from a quorum. This is faster than gossip and avoids all-to-all traffic.
    fn report_new_suspects(&mut self, view: &mut View) {
        let suspects = self.detector.take_new_suspects(view);
        if suspects.is_empty() || !view.is_voter(view.me()) {
            return;
        }
        let aggregators = aggregators(view);
        self.send_reports(view, &suspects, &aggregators);
        // A replica aggregates reports only for its own primary, to limit broadcasts.
        let candidates = view.nodes.iter().filter_map(|(ix, node)| Some((node.replicaof()?, ix)));
        let candidates: Vec<_> = candidates.filter(|(primary, _)| suspects.contains(primary)).collect();
        for (primary, candidate) in candidates {
            self.send_reports(view, &[primary], &[candidate]);
        }
    }

    pub(super) fn fail_if_agreed(&mut self, view: &mut View, node: NodeIx, now: Now) {
        if self.detector.has_quorum(view, node, now) {
            let entry = &view.nodes[node];
            log::info!("Marking node {} as failing (quorum reached).", entry);
            let packet = view.packet(Body::Fail(entry.id));
            mark_failed(view, node, now);
            self.broadcast(view, packet);
        }
    }

    pub fn fail_received(&mut self, view: &mut View, sender: NodeIx, failed: NodeId, now: Now) {
        let Some(node) = view.nodes.find(failed).filter(|node| *node != view.me()) else { return };
        let entry = &view.nodes[node];
        if !entry.has_failed() && !entry.is_in_handshake() {
            log::info!("FAIL message received from {} about {}", view.nodes[sender], entry);
            if uses_redis_rules(view) {
                return mark_failed(view, node, now);
            }
            view.nodes[node].fail_received = Some(now);
            self.ping_if_idle(view, node, now);
            self.detector.fail_if_verified(view, node, now);
        }
    }

    /// Handles a pong on the outbound link. Returns false if the pong may predate a known epoch or slot change (see
    /// `Link::stale_pings`).
    pub fn pong_received(&mut self, view: &mut View, node: NodeIx, header: &Header, now: Now) -> bool {
        let is_fresh = record_pong(view, node, now);
        let takes_batches = header.extras.is_some() && header.message_flags.batches;
        view.nodes[node].link.iter_mut().for_each(|link| link.takes_batches = takes_batches);
        self.lag.record_offset(view, node, header.offset);
        is_fresh
    }

    /// Resets links and timeouts after this process was suspended, because silence during that time does not mean that peers
    /// failed.
    pub fn reset_links(&mut self, view: &mut View, now: Now) {
        for ix in view.nodes.iter().map(|(ix, _)| ix).collect::<Vec<_>>() {
            self.links.disconnect(view, ix);
            let node = &mut view.nodes[ix];
            node.ping_sent = node.ping_sent.map(|_| now);
            node.dialing = Dialing::default();
        }
    }

    /// Sends `cluster_state` to this primary's replicas. They need it because they replace a reachable primary only if it has
    /// stopped serving.
    pub fn report_state_to_replicas(&mut self, view: &mut View) {
        let me = Some(view.me());
        self.gossip_with(view, GossipKind::Pong, |node| node.replicaof() == me && !node.is_foreign());
    }
}
