//! Failure detection: from silence to suspicion (PFAIL, this node's own opinion), from suspicion to a quorum's agreement
//! (FAIL), and back.
//!
//! Reports and FAIL messages can wait in TCP buffers during a partition and arrive after it has healed. So, unlike in Redis:
//!
//! - A node that answers is not marked FAIL, and its first pong clears the flag. The exception is a replica's own primary while
//!   that reports the cluster as down: it may be cut off from the voters only, and has to be replaced.
//! - A node that could not reach a quorum gives its peers time to reconnect before it marks any of them FAIL.
//!
//! Redis's rules apply in a cluster with Redis or Valkey nodes, which keep the flag: there only a failover ends the outage soon.

use crate::cluster::Cluster;
use crate::cluster::nodes::{FailureReport, Link, Node, NodeIx, Reply};
use crate::cluster::now::Now;
use crate::cluster::wire::{Body, Contact, GossipKind, Header};
use crate::contract::topology::{NodeFlags, NodeId};

/// A primary that answers again, whose slots nobody took, has no longer failed after so many node timeouts. Source:
/// Redis 7.0 `CLUSTER_FAIL_UNDO_TIME_MULT`.
const UNDO_TIMEOUTS: u64 = 2;

/// A node that owes a reply for this long is not answering.
const UNANSWERED_MS: u64 = 1000;

/// All connections are back this soon after a partition heals: attempts are a second apart.
const RECONNECT_MS: u64 = 1200;

/// How long a FAIL message waits to be verified.
const VERIFY_MS: u64 = 5000;

/// How many primaries count new suspicions, beside the replicas of who is suspected.
const COUNTERS: usize = 4;

impl Cluster {
    /// A primary with slots.
    pub(in crate::cluster) fn is_voter(&self, node: NodeIx) -> bool {
        self.nodes[node].is_primary() && self.slots.count(node) > 0
    }

    /// Returns how many votes are a majority.
    pub(in crate::cluster) fn quorum(&self) -> usize {
        self.slots.owners().filter(|owner| self.nodes[*owner].is_primary()).count() / 2 + 1
    }

    /// A node that has not answered for longer than the node timeout, or its lease, is suspected.
    pub(super) fn suspect_if_silent(&mut self, node: NodeIx, now: Now) {
        let entry = &mut self.nodes[node];
        let silence = entry.silence_ms(now);
        let is_late = silence > self.options.node_timeout_ms;
        // Flags from nodes.conf or from gossip about a new node are of unknown age.
        let had_timed_out = entry.has_timed_out();
        entry.is_within_timeout = !is_late && (entry.data_received.is_some() || !had_timed_out);
        self.pending.look |= entry.has_timed_out() != had_timed_out;
        if is_late || self.has_outlasted_lease(node, silence, now) {
            self.suspect(node, now);
        }
    }

    /// Records whether this node reaches a quorum.
    pub(super) fn check_quorum_contact(&mut self, now: Now) {
        let (voters, silent) = self.slots.owners().fold((0, 0), |(voters, silent), voter| {
            (voters + 1, silent + usize::from(self.nodes[voter].silence_ms(now) > UNANSWERED_MS))
        });
        if silent > 0 && voters - silent <= voters / 2 {
            self.bus.cut_off_at = Some(now);
        } else if self.bus.cut_off_at.take_if(|at| now.since(*at) > RECONNECT_MS).is_some() {
            self.reset_election_backoff();
        }
    }

    /// Sends the cluster state to this primary's replicas, which do not replace it while it serves.
    pub(in crate::cluster) fn report_state_to_replicas(&mut self) {
        let me = Some(self.me);
        self.gossip_with(GossipKind::Pong, |node| node.replicaof == me && !node.is_foreign());
    }

    fn uses_redis_rules(&self) -> bool {
        !self.options.fast_failure_detection || self.lease.foreign_nodes > 0
    }

    fn awaits_reconnects(&self) -> bool {
        self.options.fast_failure_detection && self.bus.cut_off_at.is_some()
    }

    /// Returns whether `node` is this replica's primary and has stopped serving.
    fn is_down_primary(&self, node: NodeIx) -> bool {
        self.myself().replicaof == Some(node) && self.nodes[node].reports_down && !self.uses_redis_rules()
    }

    pub(super) fn suspect(&mut self, node: NodeIx, now: Now) {
        let entry = &mut self.nodes[node];
        if entry.flags.any(DOWN) {
            return;
        }
        log::debug!("*** NODE {} possibly failing", entry.id);
        entry.flags = entry.flags.with(NodeFlags::PFAIL);
        if !self.bus.suspects.contains(&node) {
            self.bus.suspects.push(node);
        }
        self.bus.new_suspects.push(node);
        self.health_changed();
        self.fail_if_agreed(node, now);
    }

    /// Has a new suspicion counted without waiting for gossip to spread it. One node that knows of a majority's suspicion
    /// is enough: it tells everybody. So a voter's word goes to a few that are the same for all voters: the replicas of the
    /// suspects, which have an election to win, and the first [`COUNTERS`] primaries that are up. Told to all, it would
    /// be a packet from everybody to everybody.
    pub(super) fn tell_failure_news(&mut self) {
        let mut suspects = std::mem::take(&mut self.bus.new_suspects);
        suspects.retain(|ix| self.nodes.get(*ix).is_some_and(Node::is_suspected));
        if suspects.is_empty() || !self.is_voter(self.me) {
            return;
        }
        let counters = self.counters();
        self.tell_suspicion(&suspects, &counters);
        // Whoever counts tells everybody: of all that fail at once, a replica counts for its own primary only.
        let heirs = self.nodes.iter().filter_map(|(ix, node)| Some((node.replicaof?, ix)));
        let heirs: Vec<_> = heirs.filter(|(primary, _)| suspects.contains(primary)).collect();
        for (primary, heir) in heirs {
            self.tell_suspicion(&[primary], &[heir]);
        }
    }

    /// The primaries that count the words of all others: of those that are up, the ones with the smallest names.
    fn counters(&self) -> Vec<NodeIx> {
        let up = |node: &Node| node.is_primary() && !node.flags.any(DOWN.with(NodeFlags::HANDSHAKE));
        let mut first: Vec<(NodeId, NodeIx)> =
            self.nodes.iter().filter(|(_, node)| up(node)).map(|(ix, node)| (node.id, ix)).collect();
        if first.len() > COUNTERS {
            first.select_nth_unstable(COUNTERS);
            first.truncate(COUNTERS);
        }
        first.into_iter().map(|(_, ix)| ix).collect()
    }

    /// A primary's word on whether a node is up.
    pub(super) fn note_report(&mut self, reporter: NodeIx, node: NodeIx, is_up: bool, now: Now) {
        let node_timeout_ms = self.options.node_timeout_ms;
        let reports = &mut self.nodes[node].failure_reports;
        let is_news = match (reports.binary_search_by_key(&reporter, |report| report.reporter), is_up) {
            (Ok(place), true) => {
                reports.remove(place);
                false
            }
            (Err(_), true) => false,
            (Ok(place), false) => {
                let before = std::mem::replace(&mut reports[place].at, now);
                !FailureReport { reporter, at: before }.counts(now, node_timeout_ms)
            }
            (Err(place), false) => {
                reports.insert(place, FailureReport { reporter, at: now });
                true
            }
        };
        if is_news {
            self.fail_if_agreed(node, now);
        }
    }

    /// Declares a node failed if this node suspects it and a majority of the voters says so.
    pub(super) fn fail_if_agreed(&mut self, node: NodeIx, now: Now) {
        let entry = &self.nodes[node];
        if !entry.is_suspected() || entry.has_failed() || self.awaits_reconnects() {
            return;
        }
        // By what there was at the last look, too few have said so: nothing to count for each of a thousand words.
        if entry.failure_reports.len() < self.state.size() / 2 {
            return;
        }
        let reporters = entry.recent_failure_reports(now, self.options.node_timeout_ms);
        // A report from before the node's last packet is about an earlier fault.
        let heard = entry.data_received.map_or(0, |at| at.mono_ms);
        let reporters = reporters.filter(|report| report.at.mono_ms >= heard && self.is_voter(report.reporter));
        let votes = reporters.count() + usize::from(self.is_voter(self.me));
        if votes < self.quorum() {
            return;
        }
        log::info!("Marking node {} as failing (quorum reached).", entry.label());
        let packet = self.packet(Body::Fail(entry.id));
        self.mark_failed(node, now);
        self.broadcast(packet);
    }

    /// A majority was found by another node.
    pub(super) fn fail_received(&mut self, sender: NodeIx, failed: NodeId, now: Now) {
        let Some(node) = self.nodes.find(failed).filter(|node| *node != self.me) else { return };
        let entry = &self.nodes[node];
        if !entry.has_failed() && !entry.is_in_handshake() {
            log::info!("FAIL message received from {} about {}", self.nodes[sender].label(), entry.label());
            if self.uses_redis_rules() {
                return self.mark_failed(node, now);
            }
            self.nodes[node].fail_received = Some(now);
            if self.is_idle(node) {
                self.ping(node, now);
            }
            self.fail_if_verified(node, now);
        }
    }

    /// Applies a FAIL message if this node's own observations agree with it.
    pub(super) fn fail_if_verified(&mut self, node: NodeIx, now: Now) {
        let entry = &self.nodes[node];
        if entry.fail_received.is_none_or(|at| now.since(at) > VERIFY_MS) || entry.has_failed() {
            return;
        }
        let is_silent = entry.is_suspected() || entry.silence_ms(now) > UNANSWERED_MS;
        if self.contact(node) == Contact::Closed
            || (is_silent || self.is_down_primary(node)) && !self.awaits_reconnects()
        {
            self.mark_failed(node, now);
        }
    }

    fn mark_failed(&mut self, node: NodeIx, now: Now) {
        let entry = &mut self.nodes[node];
        entry.flags = entry.flags.without(NodeFlags::PFAIL).with(NodeFlags::FAIL);
        entry.failed_at = Some(now);
        self.failure_changed();
    }

    /// A pong came from `node`, over this node's own link to it. Returns whether its ping was sent since the node's
    /// configuration epoch is known.
    pub(super) fn answered(&mut self, node: NodeIx, header: &Header, now: Now) -> bool {
        let is_my_primary = self.myself().replicaof == Some(node);
        let entry = &mut self.nodes[node];
        entry.pong_received = Some(now);
        entry.ping_sent = None;
        let is_fresh = entry.link.as_mut().is_some_and(Link::answered);
        if let Some(link) = &mut entry.link
            && let Some((_, ping)) = link.tracked_ping.take_if(|(number, _)| *number <= link.answers)
        {
            entry.reply = Reply { ping, terms: entry.terms(), offset: header.offset };
        }
        // This replica's primary may be about to notice that it has lost the quorum.
        entry.fail_received.take_if(|_| !is_my_primary);
        if entry.is_suspected() {
            entry.flags = entry.flags.without(NodeFlags::PFAIL);
            self.health_changed();
        } else if entry.has_failed() && !self.holds_failure(node, now) && !self.is_down_primary(node) {
            self.clear_failure(node, now);
        }
        is_fresh
    }

    /// Returns whether Redis's rules keep the FAIL flag of a primary that answers, so that its failover can finish.
    pub(super) fn holds_failure(&self, node: NodeIx, now: Now) -> bool {
        let undo_after = self.options.node_timeout_ms.saturating_mul(UNDO_TIMEOUTS);
        self.uses_redis_rules()
            && self.is_voter(node)
            && self.nodes[node].failed_at.is_some_and(|at| now.since(at) <= undo_after)
            && (!self.options.fast_failure_detection
                || self.nodes.replicas_of(node).any(|(_, node)| node.is_electable()))
    }

    fn clear_failure(&mut self, node: NodeIx, now: Now) {
        let role = match self.nodes[node].is_replica() {
            true => "replica ",
            false if self.is_voter(node) => "",
            false => "master without slots ",
        };
        log::info!("Clear FAIL state for node {}: {role}is reachable again.", self.nodes[node].label());
        if self.myself().replicaof == Some(node) {
            self.begin_unfencing(now);
        }
        let entry = &mut self.nodes[node];
        entry.flags = entry.flags.without(NodeFlags::FAIL);
        (entry.failed_at, entry.fail_received) = (None, None);
        self.failure_changed();
    }
}

/// Suspected or failed.
pub(super) const DOWN: NodeFlags = NodeFlags::PFAIL.with(NodeFlags::FAIL);
