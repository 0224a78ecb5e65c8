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

use super::manual::{How, TIMEOUT_MS};
use crate::cluster::nodes::{Node, NodeIx};
use crate::cluster::now::Now;
use crate::cluster::wire::Body;
use crate::cluster::{Action, Cluster};

/// How long the replicas may take to tell their offsets: as long as a primary is down after its start.
const PATIENCE_MS: u64 = 2000;

/// For how long a replica is waited for whose machine refuses connections: it may be started again, too.
const REFUSED_MS: u64 = 500;

/// How long a replica that was asked may take to ask for votes.
const SILENT_MS: u64 = 1000;

/// A comparison under way.
#[derive(Clone, Copy, Debug)]
pub(super) struct Comparison {
    /// How much data this node has.
    offset: u64,
    began: Now,
    /// When a replica was asked to take over.
    asked: Option<Now>,
}

impl Cluster {
    /// Begins to compare the data that this node has loaded, which is of replication offset `offset`, with what its replicas
    /// have. The node is not to serve while [`compares_data`](Cluster::compares_data) says so.
    pub fn compare_data(&mut self, offset: u64, now: Now) -> Vec<Action> {
        self.failover.comparison = Some(Comparison { offset, began: now, asked: None });
        self.compare_further(now);
        self.settle(now)
    }

    /// Returns whether it is not known yet if a replica has more data than this primary.
    pub fn compares_data(&self) -> bool {
        self.failover.comparison.is_some()
    }

    /// Goes on with the comparison, as far as the replicas have answered.
    pub(super) fn compare_further(&mut self, now: Now) {
        let Some(comparison) = self.failover.comparison else { return };
        let Comparison { offset, began, asked } = comparison;
        let is_over = match asked {
            _ if !self.is_voter(self.me) => true,
            Some(at) => {
                let stands = self.failover.last_request.is_some_and(|request| request.is_to_succeed(self.my_id()));
                now.since(at) > if stands { TIMEOUT_MS } else { SILENT_MS }
            }
            None => now.since(began) > PATIENCE_MS,
        };
        if is_over {
            if asked.is_some() && self.is_voter(self.me) {
                log::warn!("No replica has taken my place: I serve what I have.");
            }
            self.failover.comparison = None;
        } else if asked.is_none() && !self.awaits_replicas(began, now) {
            self.failover.comparison =
                self.ask_to_take_over(offset).then_some(Comparison { asked: Some(now), ..comparison });
        }
    }

    /// Returns whether a replica that could take over has not told yet how much data it has.
    fn awaits_replicas(&self, began: Now, now: Now) -> bool {
        let is_gone = |node: &Node| node.dialing.refused.is_some() && now.since(began) > REFUSED_MS;
        self.heirs().any(|(_, node)| !has_told(node) && !is_gone(node))
    }

    /// Asks the replica with the most data to take over, if it has more than this node. Returns whether one does.
    fn ask_to_take_over(&mut self, offset: u64) -> bool {
        let ahead = self.heirs().filter(|(_, node)| has_told(node) && node.replication_offset > offset);
        let Some((heir, node)) = ahead.max_by_key(|(_, node)| (node.terms().is_heir, node.replication_offset)) else {
            return false;
        };
        log::warn!(
            "Replica {} has more data than I have (offset {}, mine is {offset}): asking it to take my place.",
            node.label(),
            node.replication_offset
        );
        self.send_to(heir, Body::TakeOver);
        true
    }

    fn heirs(&self) -> impl Iterator<Item = (NodeIx, &Node)> {
        self.nodes.replicas_of(self.me).filter(|(_, node)| node.is_electable())
    }

    /// Takes the place of this node's primary, which has less data than this node.
    pub(in crate::cluster) fn take_over_on_request(&mut self, primary: NodeIx, now: Now) {
        if self.replication.data_missing || self.failover.manual.is_some() || self.slots.count(primary) == 0 {
            return;
        }
        log::warn!("My master has started with less data than I have, and asks me to take its place.");
        self.begin_manual_failover(primary, How::Forced, now);
    }
}

fn has_told(node: &Node) -> bool {
    node.link.is_some() && node.data_received.is_some()
}
