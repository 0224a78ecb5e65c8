//! The cluster bus protocol, compatible with Redis 7.0.
//!
//! This file routes connection events, `receive` routes packets, `cron` routes ticks, and `send` builds packets.
//!
//! Invariants:
//! - A packet from an unknown sender changes only this node's address and the pending handshakes.
//! - Nodes, handshakes, unidentified links, bans and failure reports are all bounded.

mod bans;
mod claims;
mod crash;
mod cron;
mod extensions;
mod failure;
mod handshake;
mod inquiry;
mod lag;
mod learn;
mod leases;
mod links;
mod ports;
mod publish;
mod receive;
mod send;

pub use super::nodes::LinkStats;
use super::nodes::{Dialing, Link, NodeIx};
use super::now::Now;
use super::stats::MessageKind;
use super::view::View;
use super::wire::GossipKind;
use super::{Action, Cluster, LinkEnd, LinkId, Replication};
use crate::contract::topology::{NodeFlags, NodeId};
use crate::resp::Error;
use links::{Links, Peer};

#[derive(Debug, Default)]
pub(super) struct Bus {
    pub links: Links,
    detector: failure::FailureDetector,
    inquiry: inquiry::Inquiry,
    lag: lag::LagProbe,
    pub bans: bans::Bans,
    last_random_ping: Option<Now>,
    /// Shuffled nodes for upcoming gossip sections. May include removed nodes.
    deck: Vec<NodeIx>,
    /// The kind of packets that is dropped unread, for tests.
    dropped_kind: Option<MessageKind>,
    /// Whether a known node has pinged this one since the process started.
    has_confirmed_address: bool,
}

impl Bus {
    pub fn new(view: &View) -> Bus {
        Bus { detector: failure::FailureDetector::new(view), ..Bus::default() }
    }
}

impl Cluster {
    /// Drops all packets of this kind from now on (DEBUG DROP-CLUSTER-PACKET-FILTER).
    pub fn drop_kind(&mut self, kind: Option<MessageKind>) {
        self.bus.dropped_kind = kind;
    }

    /// Updates the replication state. Call before [`tick`](Cluster::tick).
    pub fn replication(&mut self, replication: Replication) {
        self.view.replication = replication;
        self.view.nodes[self.view.me].replication_offset = replication.offset;
    }

    /// Takes the latest monotonic time up to which this replica is known to have all writes.
    pub fn take_level_time(&mut self) -> Option<u64> {
        self.bus.lag.take_result()
    }

    /// Handles an established connection, inbound or from [`Action::Connect`].
    pub fn opened(&mut self, link: LinkId, _ip: &str, now: Now) -> Vec<Action> {
        match self.bus.links.peer(link) {
            Some(Peer::Outbound(node)) => self.dialed(*node, link, now),
            Some(Peer::Probe) => self.send_gossip(link, GossipKind::Ping, None),
            None if link.is_inbound() => self.bus.links.accept(&mut self.pending, link),
            None | Some(Peer::Inbound { .. }) => {}
        }
        self.settle(now)
    }

    /// Pings over a new outbound link. An outstanding ping keeps its timestamp.
    fn dialed(&mut self, node: NodeIx, link: LinkId, now: Now) {
        let entry = &mut self.view.nodes[node];
        if entry.link.is_some() {
            return;
        }
        entry.dialing = Dialing::default();
        entry.link = Some(Link::new(link, now));
        let waiting = entry.ping_sent;
        let kind = if entry.flags.any(NodeFlags::MEET) { GossipKind::Meet } else { GossipKind::Ping };
        entry.flags = entry.flags.without(NodeFlags::MEET);
        self.send_gossip(link, kind, Some(node));
        self.view.nodes[node].ping_sent = waiting.or(Some(now));
        self.request_pause(node);
        self.sync_replicas();
    }

    /// Records the local address of an inbound link. Call after [`opened`](Cluster::opened).
    pub fn local_address(&mut self, link: LinkId, ip: &str) {
        self.bus.links.set_local_ip(link, ip);
    }

    /// Handles a closed connection or a failed connection attempt.
    pub fn closed(&mut self, link: LinkId, end: LinkEnd, now: Now) -> Vec<Action> {
        if let Some(node) = self.bus.links.closed(&mut self.view, &mut self.pending, link, end, now) {
            self.connection_refused(node, now);
        }
        self.settle(now)
    }

    /// Updates the statistics for CLUSTER LINKS.
    pub fn link_stats(&mut self, link: LinkId, stats: LinkStats) {
        let entry = match self.bus.links.peer(link) {
            Some(Peer::Outbound(node)) => self.view.nodes[*node].link.as_mut(),
            Some(Peer::Inbound { node: Some(node), .. }) => self.view.nodes[*node].inbound_link.as_mut(),
            _ => None,
        };
        if let Some(entry) = entry {
            entry.stats = stats;
        }
    }

    /// Counts a link that was closed for exceeding the send buffer limit.
    pub fn link_over_buffer_limit(&mut self) {
        self.stats.links_over_buffer_limit += 1;
    }

    /// Closes the links to a node, from it, or both (DEBUG CLUSTERLINK).
    pub fn kill_links(&mut self, id: &[u8], direction: &[u8], now: Now) -> Result<Vec<Action>, Error> {
        let node = NodeId::parse(id).and_then(|id| self.view.nodes.find(id));
        let node = node.ok_or_else(|| Error::new(format!("ERR Unknown node {}", String::from_utf8_lossy(id))))?;
        let (to, from) = match direction.to_ascii_lowercase().as_slice() {
            b"to" => (true, false),
            b"from" => (false, true),
            b"all" => (true, true),
            _ => {
                let direction = String::from_utf8_lossy(direction);
                return Err(Error::new(format!("ERR Unknown direction {direction}")));
            }
        };
        if to {
            self.bus.links.disconnect(&mut self.view, &mut self.pending, node);
        }
        if from {
            self.bus.links.disconnect_inbound(&mut self.view, &mut self.pending, node);
        }
        Ok(self.settle(now))
    }
}

#[cfg(test)]
mod tests;
