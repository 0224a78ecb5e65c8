//! Fails over at startup if another node of the shard has newer data than its restarted primary.
//!
//! A quick restart triggers no failure detection, so replicas would resynchronize from an empty or stale dataset. The primary
//! therefore neither serves nor feeds a sync until it has compared positions with the *members* of its shard: its replicas, the
//! primaries that it replaced, and their replicas. If one is ahead (`succession.rs`), the primary sends it TAKE_OVER, which starts a
//! manual failover.
//!
//! A member that does not answer is awaited briefly if it is unlikely to matter, and otherwise for `cluster-startup-wait`. In a strict
//! shard, a member that is known to be ahead is awaited without limit, because confirmed writes are at stake. So is one that only
//! this node cannot reach.

use super::succession::{self, Member, Restarted};
use crate::gossip::Bus;
use crate::nodes::{Node, NodeIx};
use crate::now::Now;
use crate::view::View;
use crate::view::dataset::Loaded;
use crate::view::tenure::Files;
use crate::wire::Body;
use coreslot_contract::topology::{NodeFlags, NodeId};

/// The brief wait. It equals the time for which a primary waits after startup before it serves clients.
const COLLECT_TIMEOUT_MS: u64 = 2000;
/// The brief wait for a member that refuses connections. It may be restarting too.
const REFUSED_TIMEOUT_MS: u64 = 500;
/// The interval between requests to take over.
const REQUEST_INTERVAL_MS: u64 = 1000;
const LOG_INTERVAL_MS: u64 = 5000;

#[derive(Debug)]
pub struct Comparison {
    own: Restarted,
    /// Whether the files can lack more than the latest writes.
    may_be_stale: bool,
    /// The predecessors at startup, including those that have become replicas since.
    predecessors: Vec<NodeId>,
    /// The members at startup.
    first_members: Vec<NodeId>,
    /// The members that did not take over in time.
    passed_over: Vec<NodeId>,
    began: Now,
    /// The member that should take over, and since when.
    chosen: Option<(NodeId, Now)>,
    requested: Option<Now>,
    next_log_ms: u64,
}

impl Comparison {
    /// Returns `None` if this node has loaded its own AOF, and no replica can have confirmed a write that the AOF lacks.
    pub fn begin(view: &mut View, loaded: Loaded<'_>, now: Now) -> Option<Comparison> {
        let own = Restarted { files: view.set_loaded(loaded), term: view.tenure.term() };
        let has_log = view.has_own_log(loaded);
        if has_log && (matches!(loaded, Loaded::Log(None)) || !view.is_in_strict_shard()) {
            return None;
        }
        let is_saved = view.tenure.files() == Files::Saved && own.files.is_some();
        let may_be_stale = !has_log && !is_saved;
        if may_be_stale {
            // An AOF that this startup has created must not be trusted after another restart.
            view.record_files(Files::Stale);
        }
        let predecessors = view.tenure.predecessors().to_vec();
        let next_log_ms = now.mono_ms + REFUSED_TIMEOUT_MS;
        Some(Comparison {
            own,
            may_be_stale,
            predecessors,
            first_members: view.shard_members().map(|ix| view.nodes[ix].id).collect(),
            passed_over: Vec::new(),
            began: now,
            chosen: None,
            requested: None,
            next_log_ms,
        })
    }

    /// Returns whether to keep waiting. `limit_ms` is `cluster-startup-wait`.
    pub fn poll(&mut self, view: &mut View, bus: &mut Bus, limit_ms: Option<u64>, now: Now) -> bool {
        let limit_ms = limit_ms.unwrap_or(view.vote_timeout_ms());
        if !view.is_voter(view.me()) || limit_ms == 0 {
            return false;
        }
        if let Some(awaited) = self.awaited(view, now) {
            let node = &view.nodes[awaited];
            if let left @ 1.. = limit_ms.saturating_sub(now.since(self.began)) {
                self.log(
                    format_args!("Waiting up to {left} ms for node {node}, which may have newer data. Start it"),
                    now,
                );
                return true;
            }
        }
        let cut_off = self.members(view).find(|member| view.nodes[*member].is_suspected());
        if let Some(cut_off) = cut_off.filter(|_| view.is_in_strict_shard()) {
            let node = &view.nodes[cut_off];
            self.log(
                format_args!("Node {node} may have confirmed writes. Make it or a majority of the primaries reachable"),
                now,
            );
            return true;
        }
        let ahead = self.reports(view).filter(|(_, member)| self.own.must_yield_to(*member));
        let ahead = ahead.filter(|(ix, _)| !self.passed_over.contains(&view.nodes[*ix].id));
        match succession::best(ahead.map(|(ix, member)| (ix, Some(member.position)))) {
            Some(successor) => {
                self.hand_over(view, bus, successor, limit_ms, now);
                true
            }
            None if self.may_be_electing(view, now) => true,
            None if let Some(silent) = self.lost_successor(view) => {
                self.log(format_args!("Replica {} is ahead, but no longer answers. Start it", view.nodes[silent]), now);
                true
            }
            None => {
                if let Some(silent) = self.awaited(view, now) {
                    log::warn!("Node {} did not report its data: serving the local dataset.", view.nodes[silent]);
                }
                false
            }
        }
    }

    /// Asks the members for their positions.
    pub fn tick(&self, view: &mut View, bus: &mut Bus, now: Now) {
        Vec::from_iter(self.members(view)).into_iter().for_each(|member| bus.ping_if_idle(view, member, now));
    }

    fn may_be_electing(&self, view: &View, now: Now) -> bool {
        self.requested.is_some_and(|at| now.since(at) <= view.options().manual_failover_timeout_ms)
    }

    /// Returns the member of a strict shard that was asked to take over, if it has gone silent since.
    fn lost_successor(&self, view: &View) -> Option<NodeIx> {
        let (id, _) = self.chosen.filter(|_| view.is_in_strict_shard())?;
        let member = self.members(view).find(|member| view.nodes[*member].id == id)?;
        (!view.nodes[member].is_foreign() && !has_reported(view, member)).then_some(member)
    }

    fn hand_over(&mut self, view: &mut View, bus: &mut Bus, successor: NodeIx, limit_ms: u64, now: Now) {
        let node = &view.nodes[successor];
        let position = view.position_at(successor, node.replication_offset);
        let keeps_waiting = view.is_in_strict_shard() && !node.is_foreign();
        self.chosen.take_if(|(id, _)| *id != node.id || keeps_waiting);
        let (_, since) = *self.chosen.get_or_insert((node.id, now));
        if now.since(since) > limit_ms.max(2 * COLLECT_TIMEOUT_MS) {
            if !self.may_be_electing(view, now) {
                log::warn!("Replica {node} did not take over: continuing without its data.");
                self.passed_over.push(node.id);

                self.requested = None;
            }
            return;
        }
        if node.is_foreign() {
            self.log(format_args!("Replica {node} is ahead ({position}). Run CLUSTER FAILOVER FORCE on it"), now);
            return;
        }
        let advice = match reaches_majority(view) {
            true => "has not taken over. Check its log",
            false => "needs a majority of the primaries. Start them",
        };
        self.log(format_args!("Replica {node} is ahead, but {advice}"), now);
        if self.requested.is_none() {
            log::warn!("Replica {node} is ahead ({position}): requesting a failover.");
        }
        if self.requested.is_none_or(|at| now.since(at) > REQUEST_INTERVAL_MS) {
            self.requested = Some(now);
            bus.send_to(view, successor, Body::TakeOver);
        }
    }

    fn log(&mut self, message: std::fmt::Arguments<'_>, now: Now) {
        if now.mono_ms > self.next_log_ms {
            self.next_log_ms = now.mono_ms + LOG_INTERVAL_MS;
            log::warn!("{message}, or run CONFIG SET cluster-startup-wait 0 here to serve the local dataset.");
        }
    }

    /// Returns a member whose report is missing and needed.
    fn awaited(&self, view: &View, now: Now) -> Option<NodeIx> {
        // A replica that was following this node when it stopped is as good a successor as in any failover.
        let has_successor = self.reports(view).any(|(_, member)| member.has_stream && self.own.was_followed_by(member));
        self.members(view).filter(|member| !has_reported(view, *member)).find(|member| {
            let node = &view.nodes[*member];
            let may_have_confirmed = view.is_in_strict_shard() && !(node.has_failed() && has_successor);
            let brief_ms = if node.dialing.refused.is_some() { REFUSED_TIMEOUT_MS } else { COLLECT_TIMEOUT_MS };
            let may_be_ahead = node.replicaof() == Some(view.me()) || self.own.files_predate_role();
            self.may_be_stale && may_be_ahead && !has_successor
                || may_have_confirmed
                || now.since(self.began) <= brief_ms
        })
    }

    fn reports(&self, view: &View) -> impl Iterator<Item = (NodeIx, Member)> {
        self.members(view).filter(|member| has_reported(view, *member)).map(|ix| {
            let node = &view.nodes[ix];
            let member = Member {
                position: view.position_at(ix, node.replication_offset),
                // Earlier releases do not report `has_stream`, so also accept `is_eligible`, which implies it. Redis and Valkey
                // report neither, but only an operator can promote them.
                has_stream: node.terms().has_stream
                    || node.terms().is_eligible
                    || node.is_foreign() && self.may_be_stale,
                is_predecessor: self.predecessors.contains(&node.id),
                is_whole: node.report.is_some_and(|report| report.is_whole),
            };
            (ix, member)
        })
    }

    /// Returns the other nodes that may have this shard's data and may be promoted.
    fn members(&self, view: &View) -> impl Iterator<Item = NodeIx> {
        // A rival for this node's slots, and its replicas, are about to follow this node.
        let is_returning = |ix: &NodeIx| !view.is_voter(view.shard_of(*ix)) && view.nodes[*ix].disjoint_in.is_none();
        let returning = self.first_members.iter().filter_map(|id| view.find_peer(*id)).filter(is_returning);
        view.shard_members().chain(returning).filter(|ix| !view.nodes[*ix].flags().any(NodeFlags::NO_FAILOVER))
    }
}

/// Returns whether `member` has loaded its data, and has reported its position as a replica of this node.
fn has_reported(view: &View, member: NodeIx) -> bool {
    let node = &view.nodes[member];
    is_up(node) && node.replicaof() == Some(view.me()) && node.report.is_none_or(|report| !report.is_loading)
}

fn is_up(node: &Node) -> bool {
    node.link.is_some_and(|link| link.pongs > 0) && !node.is_suspected()
}

fn reaches_majority(view: &View) -> bool {
    view.slots.owners().filter(|ix| *ix == view.me() || is_up(&view.nodes[*ix])).count() >= view.quorum()
}
