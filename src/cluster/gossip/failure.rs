//! Failure detection. This node *suspects* a silent peer (PFAIL), and marks it FAIL once a quorum agrees.
//!
//! Reports and FAIL messages can wait in TCP buffers during a partition and arrive after it has healed. So, unlike in Redis:
//!
//! - A node that answers is not marked FAIL, and its first pong clears the flag. The exception is a replica's own primary, if it
//!   reports `cluster_state:fail`. That primary may reach its replica but not the voters, and must then be replaced.
//! - A node that could not reach a quorum gives its peers time to reconnect before it marks any of them FAIL.
//!
//! In a cluster with Redis or Valkey nodes, Redis's rules apply instead of these two. Those nodes keep a primary marked FAIL for
//! a while after it answers again, so only a failover ends the outage quickly.
//!
//! A group's primary that has stopped for lack of a majority is *cut off*, and says so in each packet. The voters that still hear it count
//! that time as silence. They would otherwise block its replacement, although it cannot serve.
//!
//! **Invariant:** a voter treats a primary that answers as down only after that primary has stopped. It then resumes only if a majority
//! confirms it, as after a complete partition, for which `tests/model` checks the election. `group/tests.rs` tries the partial ones.

use crate::lease::has_outlasted_lease;
use crate::nodes::{FailureReport, Link, Node, NodeIx, Reply, UNANSWERED_MS};
use crate::now::Now;
use crate::view::View;
use crate::wire::Contact;
use coreslot_contract::topology::{DownReason, NodeFlags, NodeId};

/// Node timeouts before FAIL is cleared on a reachable slot owner. Source: Redis 7.0 `CLUSTER_FAIL_UNDO_TIME_MULT`.
const UNDO_TIMEOUTS: u64 = 2;

/// The time allowed for all links to reconnect after a partition heals. A connecting node sends one SYN per second.
const RECONNECT_MS: u64 = 1200;

/// How long a received FAIL message stays valid while this node tries to confirm it.
const VERIFY_MS: u64 = 5000;

/// A longer gap between ticks means that this node was not running.
const MAX_TICK_MS: u64 = 500;

/// The number of primaries that aggregate failure reports.
const AGGREGATORS: usize = 4;

pub(super) const DOWN: NodeFlags = NodeFlags::PFAIL.with(NodeFlags::FAIL);

#[derive(Debug, Default)]
pub struct FailureDetector {
    /// Nodes marked PFAIL; pruned lazily.
    suspects: Vec<NodeIx>,
    /// Nodes marked PFAIL since the last tick.
    new_suspects: Vec<NodeIx>,
    /// When this node last could not reach a quorum.
    cut_off_at: Option<Now>,
    last_tick: Option<Now>,
    /// The part of the time since the previous tick in which a peer's silence was evidence of its failure.
    observed_ms: u64,
}

impl FailureDetector {
    pub fn new(view: &View) -> FailureDetector {
        let suspects = view.nodes.iter().filter(|(_, node)| node.is_suspected()).map(|(ix, _)| ix).collect();
        FailureDetector { suspects, ..FailureDetector::default() }
    }

    /// Records whether a quorum is reachable. Returns true once after a partition has healed.
    pub fn check_quorum_contact(&mut self, view: &mut View, now: Now) -> bool {
        let (voters, silent) = view.voters().fold((0, 0), |(voters, silent), voter| {
            (voters + 1, silent + usize::from(view.nodes[voter].silence_ms(now) > UNANSWERED_MS))
        });
        self.observed_ms = self.last_tick.replace(now).map_or(0, |last| now.since(last).min(MAX_TICK_MS));
        let lacks_quorum = silent > 0 && voters - silent <= voters / 2;
        if lacks_quorum {
            self.cut_off_at = Some(now);
            self.observed_ms = 0;
        }
        // A primary that reaches no other voter has nobody to tell, and its first packets after the partition must count.
        let is_cut_off = lacks_quorum && voters - silent > 1 && view.is_group() && view.leads(view.me());
        let is_cut_off = is_cut_off && view.state.down() == Some(DownReason::Minority);
        view.pending.announce |= std::mem::replace(&mut view.own.is_cut_off, is_cut_off) != is_cut_off;
        self.cut_off_at.take_if(|at| now.since(*at) > RECONNECT_MS).is_some()
    }

    /// Adds the last tick to the time for which `node` has been down, if it is silent.
    pub fn count_downtime(&self, view: &mut View, node: NodeIx, now: Now) {
        let timeout_ms = view.options().node_timeout_ms;
        let entry = &mut view.nodes[node];
        let before = entry.sync.down_ms;
        entry.sync.down_ms = before.saturating_add(self.observed_ms.min(entry.silence_ms(now)));
        view.pending.write_later |= (before..entry.sync.down_ms).contains(&timeout_ms);
    }

    fn awaits_reconnects(&self, view: &View) -> bool {
        view.options().fast_failure_detection && self.cut_off_at.is_some()
    }

    /// Marks `node` PFAIL, unless it is already down.
    pub fn suspect(&mut self, view: &mut View, node: NodeIx) {
        let entry = &mut view.nodes[node];
        if entry.flags().any(DOWN) {
            return;
        }
        log::debug!("*** NODE {} possibly failing", entry.id);
        entry.mark_suspected();
        if !self.suspects.contains(&node) {
            self.suspects.push(node);
        }
        self.new_suspects.push(node);
        view.pending.health_changed();
    }

    pub fn suspects(&mut self, view: &View) -> Vec<NodeIx> {
        self.suspects.retain(|ix| view.nodes.get(*ix).is_some_and(Node::is_suspected));
        self.suspects.clone()
    }

    pub fn take_new_suspects(&mut self, view: &View) -> Vec<NodeIx> {
        self.new_suspects.drain(..).filter(|ix| view.nodes.get(*ix).is_some_and(Node::is_suspected)).collect()
    }

    /// Returns whether this node and a quorum of voters suspect `node`.
    pub fn has_quorum(&self, view: &View, node: NodeIx, now: Now) -> bool {
        let entry = &view.nodes[node];
        if !entry.is_suspected() || entry.has_failed() || self.awaits_reconnects(view) {
            return false;
        }
        // Fast path: there are too few reports for a quorum, judging by the cached number of voters.
        if entry.failure_reports.len() < view.state.size() / 2 {
            return false;
        }
        let reporters = entry.recent_failure_reports(now, view.options().node_timeout_ms);
        // A report from before the node's last packet is about an earlier fault.
        let last_packet = entry.cut_off_since.or(entry.data_received).map_or(0, |at| at.mono_ms);
        let reporters = reporters.filter(|report| report.at.mono_ms >= last_packet && view.is_voter(report.reporter));
        reporters.count() + usize::from(view.is_voter(view.me())) >= view.quorum()
    }

    /// Applies a FAIL message if this node's own observations agree with it.
    pub fn fail_if_verified(&mut self, view: &mut View, node: NodeIx, now: Now) {
        let entry = &view.nodes[node];
        if entry.fail_received.is_none_or(|at| now.since(at) > VERIFY_MS) || entry.has_failed() {
            return;
        }
        let is_silent = entry.is_suspected() || entry.silence_ms(now) > UNANSWERED_MS;
        if view.contact(node) == Contact::Closed
            || (is_silent || is_down_primary(view, node)) && !self.awaits_reconnects(view)
        {
            mark_failed(view, node, now);
        }
    }
}

/// Updates whether `node` has timed out. Returns whether it has been silent for the node timeout, or for so long that its leader
/// lease has expired and it must have stopped serving (`lease.rs`).
pub fn check_silence(view: &mut View, node: NodeIx, now: Now) -> bool {
    let silence = view.nodes[node].silence_ms(now);
    let is_late = silence > view.options().node_timeout_ms;
    let entry = &mut view.nodes[node];
    // A PFAIL or FAIL flag is of unknown age if it came from nodes.conf, or from the gossip that introduced the node. A node with
    // such a flag therefore counts as timed out until it sends a packet.
    let had_timed_out = entry.has_timed_out();
    entry.sync.has_timed_out |= is_late;
    entry.is_within_timeout = !is_late && (entry.data_received.is_some() || !had_timed_out);
    view.pending.evaluate |= entry.has_timed_out() != had_timed_out;
    is_late || has_outlasted_lease(view, node, silence)
}

pub fn uses_redis_rules(view: &View) -> bool {
    !view.options().fast_failure_detection || view.foreign_nodes() > 0
}

/// Returns whether `node` is this replica's primary and has stopped serving. A group's primary cannot resume while its replicas
/// mark it FAIL, because they are its voters.
fn is_down_primary(view: &View, node: NodeIx) -> bool {
    !view.is_group()
        && view.myself().replicaof() == Some(node)
        && view.nodes[node].reports_down
        && !uses_redis_rules(view)
}

/// Returns the nodes that aggregate failure reports: the healthy primaries with the lowest IDs.
pub fn aggregators(view: &View) -> Vec<NodeIx> {
    let up = |node: &Node| node.is_primary() && !node.flags().any(DOWN.with(NodeFlags::HANDSHAKE));
    let mut first: Vec<(NodeId, NodeIx)> =
        view.nodes.iter().filter(|(_, node)| up(node)).map(|(ix, node)| (node.id, ix)).collect();
    if first.len() > AGGREGATORS {
        first.select_nth_unstable(AGGREGATORS);
        first.truncate(AGGREGATORS);
    }
    first.into_iter().map(|(_, ix)| ix).collect()
}

/// Adds or removes a primary's failure report about `node`. Returns whether the number of valid reports grew.
pub fn record_report(view: &mut View, reporter: NodeIx, node: NodeIx, is_up: bool, now: Now) -> bool {
    let node_timeout_ms = view.options().node_timeout_ms;
    let reports = &mut view.nodes[node].failure_reports;
    let report = FailureReport { reporter, at: now };
    match reports.binary_search_by_key(&reporter, |report| report.reporter) {
        Ok(index) if is_up => _ = reports.remove(index),
        Ok(index) => return !std::mem::replace(&mut reports[index], report).counts(now, node_timeout_ms),
        Err(_) if is_up => {}
        Err(index) => reports.insert(index, report),
    }
    !is_up
}

pub fn mark_failed(view: &mut View, node: NodeIx, now: Now) {
    let is_late = view.nodes[node].silence_ms(now) > view.options().node_timeout_ms;
    let entry = &mut view.nodes[node];
    entry.sync.has_timed_out = is_late || entry.sync.has_timed_out && entry.has_failed();
    entry.mark_failed(now);
    view.pending.failure_changed();
}

/// Handles a pong on the outbound link. Returns false if the pong may predate a known epoch or slot change (see
/// [`Link::stale_pings`]).
pub fn record_pong(view: &mut View, node: NodeIx, now: Now) -> bool {
    let is_my_primary = view.myself().replicaof() == Some(node);
    let entry = &mut view.nodes[node];
    entry.pong_received = Some(now);
    entry.ping_sent = None;
    let is_fresh = entry.link.as_mut().is_some_and(Link::record_pong);
    if let Some(link) = &mut entry.link
        && let Some((_, ping)) = link.tracked_ping.take_if(|(number, _)| *number <= link.pongs)
    {
        entry.reply = Reply { ping };
    }
    if entry.is_cut_off() {
        return is_fresh;
    }
    // A pong refutes an unverified FAIL message. Keep the message if it is about this replica's primary, which may be about to
    // notice that it has lost the quorum.
    entry.fail_received.take_if(|_| !is_my_primary);
    if entry.is_suspected() {
        entry.clear_suspicion();
        view.pending.health_changed();
    } else if entry.has_failed() && !must_keep_fail_flag(view, node, now) && !is_down_primary(view, node) {
        clear_failure(view, node);
    }
    is_fresh
}

/// Returns whether `node` must stay marked FAIL even if it answers. Under Redis's rules, a primary keeps the flag for a while so
/// that its failover can finish.
pub fn must_keep_fail_flag(view: &View, node: NodeIx, now: Now) -> bool {
    let undo_after = view.options().node_timeout_ms.saturating_mul(UNDO_TIMEOUTS);
    uses_redis_rules(view)
        && view.leads(node)
        && !view.nodes[node].sync.is_awaited
        && view.nodes[node].failed_at.is_some_and(|at| now.since(at) <= undo_after)
        && (!view.options().fast_failure_detection || view.nodes.replicas_of(node).any(|(_, node)| node.is_electable()))
        && !has_returned_early(view, node, now)
}

/// Returns whether `primary` serves, and its last outage was too short for Redis to flag it. Only crash detection can
/// have started its failover, which would now discard writes that Redis keeps.
pub fn has_returned_early(view: &View, primary: NodeIx, now: Now) -> bool {
    let node = &view.nodes[primary];
    view.options().fast_failure_detection
        && node.link.is_some()
        && node.silence_ms(now) <= view.options().node_timeout_ms / 4
        && !node.reports_down
        && !node.report.is_some_and(|report| report.is_loading)
        && !node.sync.has_timed_out
}

fn clear_failure(view: &mut View, node: NodeIx) {
    let role = match view.nodes[node].is_replica() {
        true => "replica ",
        false if view.leads(node) => "",
        false => "master without slots ",
    };
    log::info!("Clear FAIL state for node {}: {role}is reachable again.", view.nodes[node]);
    view.nodes[node].clear_failure();
    view.pending.failure_changed();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{at, view_of};

    #[test]
    fn only_voters_reports_since_the_last_packet_count() {
        let (mut view, mut detector, node) = (view_of(0), FailureDetector::default(), NodeIx(2));
        detector.suspect(&mut view, node);
        for (reporter, has_quorum) in [(3, false), (1, true)] {
            assert!(record_report(&mut view, NodeIx(reporter), node, false, at(10)));
            assert_eq!(detector.has_quorum(&view, node, at(10)), has_quorum);
        }
        view.nodes[node].data_received = Some(at(11));
        assert!(!detector.has_quorum(&view, node, at(12)));
    }
}
