//! Fails over at startup if a replica has more data than its restarted primary.
//!
//! A quick restart triggers no failure detection, so replicas would resynchronize from an empty or stale dataset. The primary
//! therefore collects their offsets before serving, and sends TAKE_OVER to the one furthest ahead, which starts a forced manual
//! failover. All waits are bounded, because Redis replicas ignore the request.

use crate::cluster::nodes::{Node, NodeIx};
use crate::cluster::now::Now;
use crate::cluster::view::View;

/// The timeout for collecting offsets. Equals a primary's startup delay.
const COLLECT_TIMEOUT_MS: u64 = 2000;

/// How long to wait for a replica that refuses connections, which may also be restarting.
const REFUSED_MS: u64 = 500;

/// The timeout for the chosen replica to request votes.
const SILENT_MS: u64 = 1000;

#[derive(Debug, Default)]
pub enum OffsetComparison {
    #[default]
    Done,
    /// Waiting for the replicas' offsets; `offset` is this node's own.
    Collecting { offset: u64, began: Now },
    /// A replica was asked to take over.
    Requested(Now),
}

impl OffsetComparison {
    /// Returns the replica to ask to take over, if any. `is_electing` is set once a replica has requested votes.
    pub fn poll(&mut self, view: &View, is_electing: bool, now: Now) -> Option<NodeIx> {
        let timeout_ms = if is_electing { view.options.manual_failover_timeout_ms } else { SILENT_MS };
        match *self {
            _ if !view.is_voter(view.me) => *self = Self::Done,
            Self::Requested(at) if now.since(at) > timeout_ms => {
                log::warn!("No replica took over: serving the local dataset.");
                *self = Self::Done;
            }
            Self::Collecting { began, .. } if now.since(began) > COLLECT_TIMEOUT_MS => *self = Self::Done,
            Self::Collecting { offset, began } if !awaits_replicas(view, began, now) => {
                let replica = replica_ahead_of(view, offset);
                *self = replica.map_or(Self::Done, |_| Self::Requested(now));
                return replica;
            }
            _ => {}
        }
        None
    }
}

fn awaits_replicas(view: &View, began: Now, now: Now) -> bool {
    let is_gone = |node: &Node| node.dialing.refused.is_some() && now.since(began) > REFUSED_MS;
    candidates(view).any(|(_, node)| !has_reported(node) && !is_gone(node))
}

fn replica_ahead_of(view: &View, offset: u64) -> Option<NodeIx> {
    let ahead = candidates(view).filter(|(_, node)| has_reported(node) && node.replication_offset > offset);
    let (replica, node) = ahead.max_by_key(|(_, node)| (node.terms().is_eligible, node.replication_offset))?;
    log::warn!("Replica {} is ahead (offset {} > {offset}): requesting a failover.", node, node.replication_offset);
    Some(replica)
}

fn candidates(view: &View) -> impl Iterator<Item = (NodeIx, &Node)> {
    view.nodes.replicas_of(view.me).filter(|(_, node)| node.is_electable())
}

fn has_reported(node: &Node) -> bool {
    node.link.is_some() && node.data_received.is_some()
}
