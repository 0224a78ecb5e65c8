//! The bus's conversation: links, pings and pongs, gossip, handshakes, failure detection, slot claims, messages of
//! publishers. Part of the sans-I/O control plane; the facts are Redis 7.0's (`cluster.c`).
//!
//! ```text
//! opened, closed -> links     connecting, the first packet of a link, trying again; crash: why it fails
//! received       -> receive   who sends; then by kind: handshake, claims (roles, epochs, slots), failure, learn
//! tick           -> cron      whom to ping, who is silent for too long; inquiry: who asks when one is not answered
//! all of them    -> send      headers, gossip sections, broadcasts
//! ```
//!
//! Invariants:
//! - A packet changes nothing but this node's own address and the table of handshakes, unless its sender is known by
//!   name. What contradicts itself is counted and dropped.
//! - A link that is in the table of links belongs to the node that it names, and the node names it.
//! - Nothing here grows without bound: nodes, handshakes, links of strangers and bans have each their limit, and a
//!   node has one report of failure from each other at most.

mod bans;
mod claims;
mod crash;
mod cron;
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
    bans: bans::Bans,
    /// When a node chosen at random was last pinged.
    last_random_ping: Option<Now>,
    /// The nodes that gossip sections will tell of next, the last one first, be it that they are gone meanwhile.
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

    /// Takes note of the data's state; to be called before [`tick`](Cluster::tick).
    pub fn replication(&mut self, replication: Replication) {
        self.view.replication = replication;
        self.view.nodes[self.view.me].replication_offset = replication.offset;
    }

    /// Returns a time, in ms of the monotonic clock, of which this replica has all that its primary had, if there is a new one.
    pub fn take_level_time(&mut self) -> Option<u64> {
        self.bus.lag.take_result()
    }

    /// A link is open: one this node asked for ([`Action::Connect`]) or one that another made from address `ip`.
    pub fn opened(&mut self, link: LinkId, _ip: &str, now: Now) -> Vec<Action> {
        match self.bus.links.peer(link) {
            Some(Peer::Outbound(node)) => self.dialed(*node, link, now),
            Some(Peer::Probe) => self.send_gossip_to(link, GossipKind::Ping, None),
            None if link.is_inbound() => self.bus.links.accept(&mut self.pending, link),
            None | Some(Peer::Inbound { .. }) => {}
        }
        self.settle(now)
    }

    /// The first packet goes out at once, lest the node be taken for silent. A ping that waited before keeps its time.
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
        self.send_gossip_to(link, kind, Some(node));
        self.view.nodes[node].ping_sent = waiting.or(Some(now));
        self.brief_replicas();
    }

    /// Tells by which address of this node the other end of an inbound link reached it: to be called after
    /// [`opened`](Cluster::opened). A node without an announced address takes its own from there.
    pub fn local_address(&mut self, link: LinkId, ip: &str) {
        self.bus.links.set_local_ip(link, ip);
    }

    /// A link is gone, or could not be made.
    pub fn closed(&mut self, link: LinkId, end: LinkEnd, now: Now) -> Vec<Action> {
        if let Some(node) = self.bus.links.closed(&mut self.view, &mut self.pending, link, end, now) {
            self.connection_refused(node, now);
        }
        self.settle(now)
    }

    /// Takes note of a link's figures, for CLUSTER LINKS.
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

    /// Counts a link that the owner of the sockets cut because too much waited to be sent over it.
    pub fn link_over_buffer_limit(&mut self) {
        self.stats.links_over_buffer_limit += 1;
    }

    /// Closes the links with the node of this name (DEBUG CLUSTERLINK): the one to it, the one from it, or all.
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
