//! One node's unanswered ping makes all voters ask: so that a majority's node timeouts are over at about the same time.
//!
//! By Redis's rules a node pings another one whose last answer is older than half the node timeout, and suspects it a node
//! timeout after that ping. When a machine is lost, some voters ask it at once and others half a node timeout later, and
//! until a majority suspects it one and a half node timeouts can pass. Here a node that waits for an answer for longer than
//! [`overdue_ms`](Cluster::overdue_ms) tells some voters, in gossip entries, which have a field for it. Those that have not
//! heard of the node lately ping it too, and if they get no answer either tell others. Nobody is suspected sooner than a
//! node timeout after it was last heard, nor for another node's word; and who answers is asked no more than it would have
//! been a little later anyway.
//!
//! The other side of a partition has to find out as soon: a node that hears nothing from anybody asks everybody.
//!
//! This is off with default settings: failing over seconds before Redis would loses writes in partitions that Redis survives.

use super::failure::DOWN;
use crate::cluster::nodes::{Node, NodeIx};
use crate::cluster::now::Now;
use crate::cluster::view::View;

/// An answer is overdue after this part of a node timeout, but not sooner or later than these.
const OVERDUE_PART: u64 = 30;
const OVERDUE_MS: std::ops::RangeInclusive<u64> = 100..=500;

/// Who answers at all has usually done so within this time.
const ANSWERED_MS: u64 = 50;

/// How many nodes are asked for another one's word between two ticks. Where answers take long everywhere, more questions
/// would not help; and who has not been asked yet is told of again.
const ASKED_A_TICK: usize = 32;

#[derive(Debug, Default)]
pub struct Inquiry {
    /// The nodes that owe an answer for a while, and some that did.
    overdue: Vec<NodeIx>,
    /// Nodes that have been asked, and of which other voters are told if they do not answer.
    inquired: Vec<NodeIx>,
    /// How many nodes were asked for another one's word since the last tick.
    asked: usize,
    /// When a packet of a known node last came.
    last_heard: Option<Now>,
}

impl Inquiry {
    pub fn packet_received(&mut self, now: Now) {
        self.last_heard = Some(now);
    }

    pub fn note_if_overdue(&mut self, view: &View, node: NodeIx, now: Now) {
        if may_inquire(view, node)
            && view.nodes[node].waiting_since().is_some_and(|since| now.since(since) > overdue_ms(view))
        {
            self.inquire(node);
        }
    }

    /// Handles a peer's report that `node` is overdue. Returns whether to ping it.
    pub fn reported(&mut self, view: &View, node: NodeIx, now: Now) -> bool {
        let is_quiet = view.nodes[node].data_received.is_none_or(|at| now.since(at) > overdue_ms(view));
        let may_ask = may_inquire(view, node) && self.asked < ASKED_A_TICK;
        let pings = may_ask && is_quiet && view.is_idle(node) && view.is_voter(view.me);
        if pings {
            self.asked += 1;
            self.inquire(node);
        }
        pings
    }

    /// Starts an inquiry about this replica's primary, and returns it, if its lease renewal is late.
    pub fn watch_primary(&mut self, view: &View, now: Now) -> Option<NodeIx> {
        let primary = view.myself().replicaof?;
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

    /// Returns who owes an answer and is not suspected yet.
    pub fn overdue(&mut self, view: &View) -> Vec<NodeIx> {
        let nodes = &view.nodes;
        self.overdue.retain(|ix| nodes.get(*ix).is_some_and(is_overdue));
        self.overdue.clone()
    }

    /// Returns the nodes that became overdue since the last tick.
    pub fn tick(&mut self, view: &View, now: Now) -> Vec<NodeIx> {
        self.asked = 0;
        let nodes = &view.nodes;
        self.inquired.retain(|ix| nodes.get(*ix).is_some_and(is_overdue));
        let has_waited = |ix: &NodeIx| nodes[*ix].waiting_since().is_some_and(|since| now.since(since) >= ANSWERED_MS);
        let (due, later): (Vec<NodeIx>, _) = self.inquired.iter().partition(|ix| has_waited(ix));
        self.inquired = later;
        self.overdue.extend(&due);
        due
    }

    /// Returns whether nothing was received since an overdue ping was sent, so this node may be the one that is partitioned.
    pub fn is_isolated(&mut self, view: &View) -> bool {
        let since = self.overdue(view).iter().filter_map(|ix| Some(view.nodes[*ix].ping_sent?.mono_ms)).min();
        since.is_some_and(|since| self.last_heard.is_none_or(|at| at.mono_ms < since))
    }
}

fn may_inquire(view: &View, node: NodeIx) -> bool {
    let is_requested = view.options.lease_time_ms > 0 || view.options.ack_replicas > 0;
    view.options.fast_failure_detection && (is_requested || view.nodes[node].terms().lapses)
}

fn overdue_ms(view: &View) -> u64 {
    (view.options.node_timeout_ms / OVERDUE_PART).clamp(*OVERDUE_MS.start(), *OVERDUE_MS.end())
}

fn is_overdue(node: &Node) -> bool {
    node.waiting_since().is_some() && !node.flags.any(DOWN)
}
