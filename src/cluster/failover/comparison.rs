//! A primary that starts with less data than its replicas has one of them take its place.
//!
//! A primary that is started again at once after a crash is missed by nobody. If it keeps nothing on its disk, or only an
//! old snapshot, its replicas have writes that it has not, and would lose them by copying it. So it serves nobody before it
//! has heard how much its replicas have, and asks the one with the most to take over. That one does so as in a forced manual
//! failover: nobody writes meanwhile.
//!
//! ```text
//!  primary that starts                replica
//!  PING        ------------------>
//!              <------------------    PONG with its offset
//!  has less: TAKE_OVER  --------->    election with `forceack`
//!              <------------------    wins, PONG: the primary becomes its replica
//! ```
//!
//! The wait is bounded: by the first seconds of a primary, in which it takes no writes anyway, and, if a replica was asked,
//! by the time that a manual failover may take. Replicas of Redis pass over the request: who does not ask for votes soon is
//! not waited for.

use super::manual::TIMEOUT_MS;
use crate::cluster::nodes::{Node, NodeIx};
use crate::cluster::now::Now;
use crate::cluster::view::View;

/// How long the replicas may take to tell their offsets: as long as a primary is down after its start.
const PATIENCE_MS: u64 = 2000;

/// For how long a replica is waited for whose machine refuses connections: it may be started again, too.
const REFUSED_MS: u64 = 500;

/// How long a replica that was asked may take to ask for votes.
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
        match *self {
            _ if !view.is_voter(view.me) => *self = Self::Done,
            Self::Requested(at) if now.since(at) > if is_electing { TIMEOUT_MS } else { SILENT_MS } => {
                log::warn!("No replica has taken my place: I serve what I have.");
                *self = Self::Done;
            }
            Self::Collecting { began, .. } if now.since(began) > PATIENCE_MS => *self = Self::Done,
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
    heirs(view).any(|(_, node)| !has_told(node) && !is_gone(node))
}

fn replica_ahead_of(view: &View, offset: u64) -> Option<NodeIx> {
    let ahead = heirs(view).filter(|(_, node)| has_told(node) && node.replication_offset > offset);
    let (replica, node) = ahead.max_by_key(|(_, node)| (node.terms().is_heir, node.replication_offset))?;
    log::warn!(
        "Replica {} has more data than I have (offset {}, mine is {offset}): asking it to take my place.",
        node,
        node.replication_offset
    );
    Some(replica)
}

fn heirs(view: &View) -> impl Iterator<Item = (NodeIx, &Node)> {
    view.nodes.replicas_of(view.me).filter(|(_, node)| node.is_electable())
}

fn has_told(node: &Node) -> bool {
    node.link.is_some() && node.data_received.is_some()
}
