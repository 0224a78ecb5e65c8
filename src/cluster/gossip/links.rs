//! Bus connections. Each peer has an outbound and an inbound link. A reply is sent on the link that carried the request; most
//! other packets use the outbound link.
//!
//! ```text
//!  none --connect--> dialing --opened: send PING or MEET--> open
//!    ^------------------+-----------failed or closed----------+
//! ```

use crate::nodes::{Dialing, Link, Node, NodeIx};
use crate::now::Now;
use crate::view::View;
use crate::wire::GossipKind;
use crate::{Action, LinkEnd, LinkId};
use coreslot_base::hash::RandomState;
use coreslot_base::limits::{MAX_UNIDENTIFIED_LINKS, STALL_TIMEOUT_MS};
use coreslot_contract::topology::NodeId;
use std::collections::{HashMap, VecDeque};

/// After this many failures, reconnect every [`SLOW_RETRY_MS`] instead of every tick.
const QUICK_RETRIES: u32 = 20;
const SLOW_RETRY_MS: u64 = 500;

/// The connect timeout is the node timeout divided by this, which leaves time for retries before PFAIL.
const DIALING_DIVISOR: u64 = 6;
const MIN_DIALING_MS: u64 = 500;

/// A link that closes sooner than this is reconnected on the next tick instead of immediately.
const SHORT_LIVED_MS: u64 = 1000;

/// How long a node is unreachable before its hostname is probed, and the timeout of each probe.
const PROBE_AFTER_MS: u64 = 500;
const PROBE_MS: u64 = 2000;

/// The other end of a link.
#[derive(Debug)]
pub enum Peer {
    Outbound(NodeIx),
    /// A temporary connection to a node's hostname; see [`Links::probe_hostname`].
    Probe,
    Inbound {
        /// `None` until a known node identifies itself.
        node: Option<NodeIx>,
        /// The local address of the connection, if known.
        local_ip: Option<String>,
        /// Whether the last ping announced support for gossip extensions.
        takes_extensions: bool,
    },
}

/// All links, including those that are still connecting.
#[derive(Debug, Default)]
pub struct Links {
    peers: HashMap<LinkId, Peer, RandomState>,
    /// The probes of the last [`PROBE_MS`], oldest first.
    probes: VecDeque<(NodeId, LinkId, Now)>,
    unidentified: usize,
    last: u64,
    pings: u64,
}

impl Links {
    pub fn peer(&self, link: LinkId) -> Option<&Peer> {
        self.peers.get(&link)
    }

    /// Returns the node at the other end of `link`, if it is identified.
    pub fn node(&self, link: LinkId) -> Option<NodeIx> {
        let (Peer::Outbound(node) | Peer::Inbound { node: Some(node), .. }) = self.peer(link)? else { return None };
        Some(*node)
    }

    fn add_outbound(&mut self, peer: Peer) -> LinkId {
        self.last += 1;
        let link = LinkId(self.last);
        self.peers.insert(link, peer);
        link
    }

    fn remove(&mut self, link: LinkId) -> Option<Peer> {
        let peer = self.peers.remove(&link)?;
        self.unidentified -= usize::from(matches!(peer, Peer::Inbound { node: None, .. }));
        Some(peer)
    }

    pub fn accept(&mut self, view: &mut View, link: LinkId) {
        if self.unidentified >= MAX_UNIDENTIFIED_LINKS {
            log::warn!("Too many cluster bus connections from unidentified peers: closing one");
            return view.pending.outgoing.push(Action::Close(link));
        }
        self.unidentified += 1;
        self.peers.insert(link, Peer::Inbound { node: None, local_ip: None, takes_extensions: false });
    }

    pub fn set_local_ip(&mut self, link: LinkId, ip: &str) {
        if let Some(Peer::Inbound { local_ip, .. }) = self.peers.get_mut(&link) {
            *local_ip = Some(ip.into());
        }
    }

    pub fn set_takes_extensions(&mut self, link: LinkId, value: bool) {
        if let Some(Peer::Inbound { takes_extensions, .. }) = self.peers.get_mut(&link) {
            *takes_extensions = value;
        }
    }

    /// Returns whether the other end is known to accept gossip extensions. A probed node has sent its hostname in one.
    pub fn takes_extensions(&self, link: LinkId) -> bool {
        matches!(self.peer(link), Some(Peer::Probe | Peer::Inbound { takes_extensions: true, .. }))
    }

    /// Removes a closed link. Returns the peer if it refused a connection attempt.
    pub fn closed(&mut self, view: &mut View, link: LinkId, end: LinkEnd, now: Now) -> Option<NodeIx> {
        let peer = self.remove(link)?;
        let (Peer::Outbound(node) | Peer::Inbound { node: Some(node), .. }) = peer else { return None };
        let entry = &mut view.nodes[node];
        entry.crash.has_closed |= end == LinkEnd::Closed;
        if matches!(peer, Peer::Inbound { .. }) {
            entry.inbound_link = None;
            return None;
        }
        let Some(link) = entry.link.take() else {
            record_failure(&mut entry.dialing, end, now);
            return (end == LinkEnd::Refused).then_some(node);
        };
        if now.since(link.created) >= SHORT_LIVED_MS {
            self.connect_if_due(view, node, now);
        }
        None
    }

    /// Connects to a disconnected node with a known address, subject to backoff.
    pub fn connect_if_due(&mut self, view: &mut View, node: NodeIx, now: Now) {
        let entry = &view.nodes[node];
        let is_linked = entry.link.is_some() || entry.dialing.attempt.is_some();
        if is_linked || entry.is_myself() || entry.has_no_address() || entry.ip.is_empty() || entry.bus_port == 0 {
            return;
        }
        let dialing = entry.dialing;
        let is_backing_off = dialing.last.is_some_and(|last| now.since(last) < SLOW_RETRY_MS);
        if dialing.failures <= QUICK_RETRIES || !is_backing_off {
            let link = self.add_outbound(Peer::Outbound(node));
            let entry = &mut view.nodes[node];
            entry.dialing.attempt = Some((link, now));
            entry.dialing.last = Some(now);
            entry.dialing.since.get_or_insert(now);
            view.pending.outgoing.push(Action::Connect { link, ip: entry.ip.clone(), port: entry.bus_port });
        }
    }

    /// Pings an unreachable node at its announced hostname. The peer learns this node's address from the ping, and reveals its
    /// own address by connecting back. This re-forms a cluster in which every IP address has changed.
    ///
    /// A hostname may lead to a load balancer or be out of date, so the outcome of a probe is ignored.
    pub fn probe_hostname(&mut self, view: &mut View, node: NodeIx, now: Now) {
        let entry = &view.nodes[node];
        let is_unreachable = entry.link.is_none()
            && (entry.has_no_address() || entry.dialing.since.is_some_and(|since| now.since(since) > PROBE_AFTER_MS));
        if !is_unreachable || entry.hostname.is_empty() || entry.bus_port == 0 {
            return;
        }
        if self.probes.iter().all(|(id, ..)| *id != entry.id) {
            let link = self.add_outbound(Peer::Probe);
            self.probes.push_back((entry.id, link, now));
            view.pending.outgoing.push(Action::Connect { link, ip: entry.hostname.clone(), port: entry.bus_port });
        }
    }

    pub fn expire_probes(&mut self, view: &mut View, now: Now) {
        while let Some((_, link, _)) = self.probes.pop_front_if(|(.., at)| now.since(*at) > PROBE_MS) {
            self.close_link(view, link);
        }
    }

    /// Aborts a connection attempt that has timed out. With TLS, only the socket layer applies a timeout, because aborting slow
    /// handshakes under load could prevent all of them from completing.
    pub fn expire_attempt(&mut self, view: &mut View, node: NodeIx, now: Now) {
        if view.options().tls_cluster {
            return;
        }
        let timeout_ms = MIN_DIALING_MS.max(view.options().node_timeout_ms / DIALING_DIVISOR);
        let Some((link, started)) = view.nodes[node].dialing.attempt else { return };
        if now.since(started) > timeout_ms {
            self.close_link(view, link);
            record_failure(&mut view.nodes[node].dialing, LinkEnd::Lost, now);
        }
    }

    pub fn disconnect(&mut self, view: &mut View, node: NodeIx) {
        outbound(&view.nodes[node]).for_each(|link| self.close_link(view, link));
        (view.nodes[node].link, view.nodes[node].dialing.attempt) = (None, None);
    }

    pub fn disconnect_inbound(&mut self, view: &mut View, node: NodeIx) {
        if let Some(link) = view.nodes[node].inbound_link.take() {
            self.close_link(view, link.id);
        }
    }

    /// Attributes an inbound link to `node` and closes the node's previous inbound link. Returns whether to ping the node again.
    pub fn identify(&mut self, view: &mut View, link: LinkId, node: NodeIx, now: Now) -> bool {
        if view.nodes[node].inbound_link.is_some_and(|known| known.id == link) {
            return false;
        }
        self.disconnect_inbound(view, node);
        if let Some(Peer::Inbound { node: owner, .. }) = self.peers.get_mut(&link) {
            match owner.replace(node) {
                Some(before) => view.nodes[before].inbound_link = None,
                None => self.unidentified -= 1,
            }
        }
        view.nodes[node].inbound_link = Some(Link::new(link, now));
        // The node is up, so reset the backoff.
        view.nodes[node].dialing.failures = 0;
        self.connect_if_due(view, node, now);
        // If a ping has long been unanswered, repeat it. The peer has just reconnected, so it may also have dropped this node's
        // outbound link, and only sending on that link reveals whether it has.
        view.nodes[node].ping_sent.is_some_and(|sent| now.since(sent) >= STALL_TIMEOUT_MS)
    }

    pub fn close_link(&mut self, view: &mut View, link: LinkId) {
        let Some(peer) = self.remove(link) else { return };
        if let Peer::Inbound { node: Some(node), .. } = peer {
            view.nodes[node].inbound_link.take_if(|known| known.id == link);
        }
        view.pending.outgoing.push(Action::Close(link));
    }

    /// Numbers an outgoing ping so that its pong can be matched.
    pub fn count_ping(&mut self, view: &mut View, link: LinkId, kind: GossipKind) {
        if let (GossipKind::Ping | GossipKind::Meet, Some(Peer::Outbound(node))) = (kind, self.peer(link))
            && let Some(link) = &mut view.nodes[*node].link
        {
            link.pings += 1;
            self.pings += 1;
            link.tracked_ping.get_or_insert((link.pings, self.pings));
        }
    }

    /// Returns the sequence number of the last ping on any link. If a [`Node::reply`] later has a higher ping number, the peer
    /// sent that reply after this call.
    pub fn last_ping(&self) -> u64 {
        self.pings
    }

    pub fn check_invariants(&self, view: &View) {
        let (mut attributed, mut unidentified) = (0, 0);
        for (id, peer) in &self.peers {
            let recorded = match *peer {
                Peer::Outbound(node) => outbound(&view.nodes[node]).next(),
                Peer::Inbound { node: Some(node), .. } => view.nodes[node].inbound_link.map(|link| link.id),
                Peer::Inbound { node: None, .. } => {
                    unidentified += 1;
                    continue;
                }
                Peer::Probe => continue,
            };
            assert_eq!(recorded, Some(*id), "a node does not record its link");
            attributed += 1;
        }
        let recorded = view.nodes.iter().map(|(_, node)| outbound(node).count() + node.inbound_link.iter().len());
        assert_eq!(recorded.sum::<usize>(), attributed, "a node records a closed link");
        assert_eq!(unidentified, self.unidentified, "wrong count of unidentified links");
    }
}

fn outbound(node: &Node) -> impl Iterator<Item = LinkId> + use<> {
    node.link.map(|link| link.id).into_iter().chain(node.dialing.attempt.map(|(link, _)| link))
}

fn record_failure(dialing: &mut Dialing, end: LinkEnd, now: Now) {
    dialing.attempt = None;
    dialing.failures = dialing.failures.saturating_add(1);
    let (times, first) = dialing.refused.unwrap_or((0, now));
    dialing.refused = (end == LinkEnd::Refused).then_some((times.saturating_add(1), first));
}

/// Returns whether the outbound link to `node` is unresponsive and must be reconnected. Unlike in Redis, this can be true while
/// packets still arrive on the inbound link.
pub fn link_is_stuck(view: &View, node: NodeIx, half_timeout: u64, now: Now) -> bool {
    let (entry, timeout) = (&view.nodes[node], view.options().node_timeout_ms);
    let (Some(link), Some(ping)) = (entry.link, entry.ping_sent) else { return false };
    let is_silent = entry.data_received.is_none_or(|at| now.since(at) > half_timeout);
    let unanswered = now.since(ping);
    now.since(link.created) > timeout && (unanswered > half_timeout && is_silent || unanswered > timeout)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{at, view_of};

    #[test]
    #[should_panic(expected = "a node records a closed link")]
    fn the_invariant_check_detects_a_dangling_link() {
        let (mut view, mut links) = (view_of(0), Links::default());
        let link = LinkId(LinkId::INBOUND);
        links.accept(&mut view, link);
        links.identify(&mut view, link, NodeIx(1), at(0));
        links.remove(link);
        links.check_invariants(&view);
    }
}
