//! Fails over at startup if a replica has more data than its restarted primary.
//!
//! A quick restart triggers no failure detection, so replicas would resynchronize from an empty or stale dataset. The primary
//! therefore collects their offsets before serving, and sends TAKE_OVER to the one furthest ahead, which starts a forced manual
//! failover. The primary normally stops waiting after a timeout, because a replica that runs Redis ignores TAKE_OVER.
//!
//! A primary and its replicas form a *strict shard* once any of them has used `ack-policy` or `read-policy`. The replicas may
//! then hold writes that were confirmed to clients, and a replica may be silent only because the primary itself is partitioned.
//! The primary therefore keeps trying until the majority of primaries has either marked the replicas FAIL or had time to elect
//! one. Elections need that majority, so the primary restarts its timeout while a replica is known to be ahead and no majority is
//! reachable.

use crate::nodes::{Node, NodeIx};
use crate::now::Now;
use crate::view::View;

/// The timeout for collecting offsets. It equals the time for which a primary waits after startup before it serves clients.
const COLLECT_TIMEOUT_MS: u64 = 2000;

/// How long to wait for a replica that refuses connections. The replica may be restarting too.
const REFUSED_TIMEOUT_MS: u64 = 500;

/// The timeout for the chosen replica to request votes.
const VOTE_REQUEST_TIMEOUT_MS: u64 = 1000;

/// The data that a primary loaded at startup.
#[derive(Clone, Copy, Debug)]
pub enum Dataset {
    /// A snapshot at this offset, or an empty dataset.
    Snapshot(u64),
    /// An AOF that reaches at least this offset. Only the latest writes can be missing from it, so a replica may take over only
    /// if it has replicated from this primary. A higher offset from another primary's stream does not count.
    Log(u64),
}

#[derive(Debug, Default)]
pub enum OffsetComparison {
    #[default]
    Done,
    /// `requested` is when a replica was asked to take over. It is `None` while the offsets are being collected.
    Running { dataset: Dataset, began: Now, requested: Option<Now> },
}

impl OffsetComparison {
    /// Returns the replica to ask to take over, if any. `is_electing` is set once a replica has requested votes.
    pub fn poll(&mut self, view: &View, is_electing: bool, now: Now) -> Option<NodeIx> {
        let Self::Running { dataset, ref mut began, requested } = *self else { return None };
        if view.is_in_strict_shard() && replica_ahead_of(view, dataset).is_some() && !reaches_majority(view) {
            *began = now;
        }
        let began = *began;
        let keeps_trying =
            view.is_in_strict_shard() && now.since(began) <= view.options().node_timeout_ms + COLLECT_TIMEOUT_MS;
        let timeout_ms = if is_electing { view.options().manual_failover_timeout_ms } else { VOTE_REQUEST_TIMEOUT_MS };
        match requested {
            _ if !view.is_voter(view.me()) => *self = Self::Done,
            Some(at) if now.since(at) <= timeout_ms => {}
            Some(_) if !keeps_trying => {
                log::warn!("No replica took over: serving the local dataset.");
                *self = Self::Done;
            }
            _ if awaits_replicas(view, now.since(began), keeps_trying) => {}
            _ => {
                let replica = replica_ahead_of(view, dataset);
                *self = replica.map_or(Self::Done, |_| Self::Running { dataset, began, requested: Some(now) });
                let node = &view.nodes[replica?];
                let hint =
                    if reaches_majority(view) { "" } else { " That needs a majority of the primaries: start them." };
                log::warn!(
                    "Replica {node} is ahead (offset {}): requesting a failover.{hint}",
                    node.replication_offset
                );
                return replica;
            }
        }
        None
    }
}

fn awaits_replicas(view: &View, waited_ms: u64, keeps_trying: bool) -> bool {
    let max_wait_ms =
        |node: &Node| if node.dialing.refused.is_some() { REFUSED_TIMEOUT_MS } else { COLLECT_TIMEOUT_MS };
    candidates(view).any(|(_, node)| !has_reported(node) && (keeps_trying || waited_ms <= max_wait_ms(node)))
}

fn replica_ahead_of(view: &View, dataset: Dataset) -> Option<NodeIx> {
    let (Dataset::Snapshot(offset) | Dataset::Log(offset)) = dataset;
    let may_replace = |node: &Node| match dataset {
        Dataset::Snapshot(_) => true,
        // Earlier releases do not report `has_stream`, so also accept `is_eligible`, which implies it.
        Dataset::Log(_) => node.terms().has_stream || node.terms().is_eligible,
    };
    let ahead = candidates(view)
        .filter(|(_, node)| has_reported(node) && node.replication_offset > offset && may_replace(node));
    ahead.max_by_key(|(_, node)| (node.terms().is_eligible, node.replication_offset)).map(|(replica, _)| replica)
}

fn reaches_majority(view: &View) -> bool {
    let is_up = |node: &Node| node.is_myself() || has_reported(node) && !node.is_suspected() && !node.has_failed();
    view.slots.owners().filter(|ix| is_up(&view.nodes[*ix])).count() > view.slots.owners().count() / 2
}

fn candidates(view: &View) -> impl Iterator<Item = (NodeIx, &Node)> {
    view.nodes.replicas_of(view.me()).filter(|(_, node)| node.is_electable())
}

fn has_reported(node: &Node) -> bool {
    node.link.is_some() && node.data_received.is_some()
}
