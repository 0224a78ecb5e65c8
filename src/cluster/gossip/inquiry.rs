//! Cooperative probing, which makes all *voters* (primaries with slots) start their timeouts for an unresponsive node at about
//! the same time.
//!
//! Redis pings are up to half a node timeout apart, so reaching a quorum can take 1.5 node timeouts. Here, a node whose ping is
//! overdue reports the silent peer to a few voters. They ping that peer, and forward the report if they get no reply either. Each
//! node still waits for its own timeout before it suspects the peer. A node that receives no packets at all pings every voter, to
//! detect its own isolation equally fast.
//!
//! This is off by default: failing over earlier than Redis would lose writes in partitions that Redis survives.

use super::failure::DOWN;
use crate::nodes::{Node, NodeIx};
use crate::now::Now;
use crate::view::View;

/// A reply is overdue after the node timeout divided by this, clamped to the range below.
const OVERDUE_DIVISOR: u64 = 30;
const OVERDUE_MS: std::ops::RangeInclusive<u64> = 100..=500;

/// The expected upper bound of a round trip.
const MAX_ROUND_TRIP_MS: u64 = 50;

/// The limit on pings triggered by reports. Without it, these pings would worsen a cluster-wide overload.
const MAX_PINGS_PER_TICK: usize = 32;

#[derive(Debug, Default)]
pub struct Inquiry {
    /// Nodes already reported as overdue; pruned lazily.
    overdue: Vec<NodeIx>,
    /// Nodes to report unless they reply.
    inquired: Vec<NodeIx>,
    /// Report-triggered pings since the last tick.
    triggered_pings: usize,
    /// The time of the last packet from any known node.
    last_received: Option<Now>,
}

impl Inquiry {
    pub fn packet_received(&mut self, now: Now) {
        self.last_received = Some(now);
    }

    pub fn check_overdue(&mut self, view: &View, node: NodeIx, now: Now) {
        if may_inquire(view, node)
            && view.nodes[node].waiting_since().is_some_and(|since| now.since(since) > overdue_ms(view))
        {
            self.inquire(node);
        }
    }

    /// Handles a peer's report that `node` is overdue. Returns whether to ping it.
    pub fn reported(&mut self, view: &View, node: NodeIx, now: Now) -> bool {
        let is_quiet = view.nodes[node].data_received.is_none_or(|at| now.since(at) > overdue_ms(view));
        let may_ping = may_inquire(view, node) && self.triggered_pings < MAX_PINGS_PER_TICK;
        let pings = may_ping && is_quiet && view.is_idle(node) && view.is_voter(view.me());
        if pings {
            self.triggered_pings += 1;
            self.inquire(node);
        }
        pings
    }

    /// Returns this replica's primary if its lease renewal is late. The primary is then reported as overdue unless it replies.
    pub fn watch_primary(&mut self, view: &View, now: Now) -> Option<NodeIx> {
        let primary = view.myself().replicaof()?;
        let (node, terms) = (&view.nodes[primary], view.nodes[primary].terms());
        node.data_received.filter(|at| terms.lapses && now.since(*at) > u64::from(terms.lease_ms) / 4)?;
        self.inquire(primary);
        Some(primary)
    }

    fn inquire(&mut self, node: NodeIx) {
        if !self.overdue.contains(&node) && !self.inquired.contains(&node) {
            self.inquired.push(node);
        }
    }

    /// Returns the overdue nodes that are not suspected yet.
    pub fn overdue(&mut self, view: &View) -> Vec<NodeIx> {
        self.overdue.retain(|ix| view.nodes.get(*ix).is_some_and(is_overdue));
        self.overdue.clone()
    }

    /// Returns the nodes that became overdue since the last tick.
    pub fn tick(&mut self, view: &View, now: Now) -> Vec<NodeIx> {
        self.triggered_pings = 0;
        let nodes = &view.nodes;
        self.inquired.retain(|ix| nodes.get(*ix).is_some_and(is_overdue));
        let has_waited =
            |ix: &NodeIx| nodes[*ix].waiting_since().is_some_and(|since| now.since(since) >= MAX_ROUND_TRIP_MS);
        let (due, later): (Vec<NodeIx>, _) = self.inquired.iter().partition(|ix| has_waited(ix));
        self.inquired = later;
        self.overdue.extend(&due);
        due
    }

    /// Returns whether this node may itself be partitioned: it has received no packet since it sent its oldest overdue ping.
    pub fn is_isolated(&mut self, view: &View) -> bool {
        let since = self.overdue(view).iter().filter_map(|ix| Some(view.nodes[*ix].ping_sent?.mono_ms)).min();
        since.is_some_and(|since| self.last_received.is_none_or(|at| at.mono_ms < since))
    }
}

fn may_inquire(view: &View, node: NodeIx) -> bool {
    let is_requested = view.options().lease_time_ms > 0 || view.options().ack_replicas > 0;
    view.options().fast_failure_detection && (is_requested || view.nodes[node].terms().lapses)
}

fn overdue_ms(view: &View) -> u64 {
    (view.options().node_timeout_ms / OVERDUE_DIVISOR).clamp(*OVERDUE_MS.start(), *OVERDUE_MS.end())
}

fn is_overdue(node: &Node) -> bool {
    node.waiting_since().is_some() && !node.flags().any(DOWN)
}
