//! Links: one that this node makes to every node whose address it knows, and those that others make to it.
//!
//! ```text
//!            connect                opened: PING or MEET
//!  (none) ------------> dialing --------------------------> open
//!     ^                    | closed: in vain                 | closed, cut
//!     +--------------------+<--------------------------------+
//! ```
//!
//! What a node says goes out over the links it made, but for answers, which go back where the question came from.

use crate::base::limits::{MAX_STRANGER_LINKS, STALL_TIMEOUT_MS};
use crate::cluster::nodes::{Dialing, Link, Node, NodeIx};
use crate::cluster::now::Now;
use crate::cluster::pending::Pending;
use crate::cluster::view::View;
use crate::cluster::wire::GossipKind;
use crate::cluster::{Action, LinkEnd, LinkId};
use crate::contract::topology::NodeId;
use foldhash::fast::RandomState;
use std::collections::{HashMap, VecDeque};

/// Attempts in vain up to which the next one is made at the next tick. After that, a node is tried every
/// [`SLOW_RETRY_MS`]: it comes back in its own time, and usually makes a link to this node first.
const QUICK_RETRIES: u32 = 20;
const SLOW_RETRY_MS: u64 = 500;

/// An attempt to connect may take this part of a node timeout, but at least so long. A stuck link is made anew after half
/// a node timeout; if that attempt is lost too, another one or two have to fit in before the node is suspected.
const DIALING_PART: u64 = 6;
const MIN_DIALING_MS: u64 = 500;

/// A link that was open for less is made again at the next tick, not at once.
const SHORT_LIVED_MS: u64 = 1000;

/// How long a node is unreachable before its hostname is probed, and how long each probe has.
const PROBE_AFTER_MS: u64 = 500;
const PROBE_MS: u64 = 2000;

/// The other end of a link.
#[derive(Debug)]
pub enum Peer {
    /// This node made the link, to that one.
    Outbound(NodeIx),
    /// This node made the link to a hostname, only to send one ping: see `Cluster::probe_hostname`.
    Probe,
    /// Another node made it.
    Inbound {
        /// Which, once it has said so and is known.
        node: Option<NodeIx>,
        /// The address of this node that it connected to, if known.
        local_ip: Option<String>,
    },
}

/// The links there are, those not yet open included.
#[derive(Debug, Default)]
pub struct Links {
    /// Looked up by link only: a hash map has no order.
    peers: HashMap<LinkId, Peer, RandomState>,
    /// The probes of the last [`PROBE_MS`], oldest first.
    probes: VecDeque<(NodeId, LinkId, Now)>,
    strangers: usize,
    last: u64,
    pings: u64,
}

impl Links {
    /// The other end of `link`.
    pub fn peer(&self, link: LinkId) -> Option<&Peer> {
        self.peers.get(&link)
    }

    fn add_outbound(&mut self, peer: Peer) -> LinkId {
        self.last += 1;
        let link = LinkId(self.last);
        self.peers.insert(link, peer);
        link
    }

    fn remove(&mut self, link: LinkId) -> Option<Peer> {
        let peer = self.peers.remove(&link)?;
        self.strangers -= usize::from(matches!(peer, Peer::Inbound { node: None, .. }));
        Some(peer)
    }

    /// Says whose an inbound link is. Returns whose it was.
    fn set_owner(&mut self, link: LinkId, owner: Option<NodeIx>) -> Option<NodeIx> {
        let Some(Peer::Inbound { node, .. }) = self.peers.get_mut(&link) else { return None };
        let before = std::mem::replace(node, owner);
        self.strangers = self.strangers + usize::from(owner.is_none()) - usize::from(before.is_none());
        before
    }

    pub fn accept(&mut self, pending: &mut Pending, link: LinkId) {
        if self.strangers >= MAX_STRANGER_LINKS {
            log::warn!("Too many cluster bus links of unknown nodes: closing one");
            return pending.outgoing.push(Action::Close(link));
        }
        self.strangers += 1;
        self.peers.insert(link, Peer::Inbound { node: None, local_ip: None });
    }

    pub fn set_local_ip(&mut self, link: LinkId, ip: &str) {
        if let Some(Peer::Inbound { local_ip, .. }) = self.peers.get_mut(&link) {
            *local_ip = Some(ip.into());
        }
    }

    /// Removes a closed link. Returns its node if that refused a connection attempt.
    pub fn closed(
        &mut self,
        view: &mut View,
        pending: &mut Pending,
        link: LinkId,
        end: LinkEnd,
        now: Now,
    ) -> Option<NodeIx> {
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
            self.connect_if_due(view, pending, node, now);
        }
        None
    }

    /// Connects to a node if there is neither a link nor an attempt, the last attempt is long enough ago, and its
    /// address is known.
    pub fn connect_if_due(&mut self, view: &mut View, pending: &mut Pending, node: NodeIx, now: Now) {
        let entry = &view.nodes[node];
        let is_linked = entry.link.is_some() || entry.dialing.attempt.is_some();
        if is_linked || entry.is_myself() || entry.has_no_address() || entry.ip.is_empty() || entry.bus_port == 0 {
            return;
        }
        let dialing = entry.dialing;
        let rests = dialing.last.is_some_and(|last| now.since(last) < SLOW_RETRY_MS);
        if dialing.in_vain <= QUICK_RETRIES || !rests {
            let link = self.add_outbound(Peer::Outbound(node));
            let entry = &mut view.nodes[node];
            entry.dialing.attempt = Some((link, now));
            entry.dialing.last = Some(now);
            entry.dialing.since.get_or_insert(now);
            pending.outgoing.push(Action::Connect { link, ip: entry.ip.clone(), port: entry.bus_port });
        }
    }

    /// Pings an unreachable node at its announced hostname. It learns this node's address from the ping, and reveals its own by
    /// connecting back. This re-forms a cluster in which every IP address has changed.
    ///
    /// A hostname may lead to a load balancer or be out of date, so the outcome of a probe is ignored.
    pub fn probe_hostname(&mut self, view: &View, pending: &mut Pending, node: NodeIx, now: Now) {
        let entry = &view.nodes[node];
        let is_unreachable = entry.link.is_none()
            && (entry.has_no_address() || entry.dialing.since.is_some_and(|since| now.since(since) > PROBE_AFTER_MS));
        if !is_unreachable || entry.hostname.is_empty() || entry.bus_port == 0 {
            return;
        }
        if self.probes.iter().all(|(id, ..)| *id != entry.id) {
            let link = self.add_outbound(Peer::Probe);
            self.probes.push_back((entry.id, link, now));
            pending.outgoing.push(Action::Connect { link, ip: entry.hostname.clone(), port: entry.bus_port });
        }
    }

    pub fn expire_probes(&mut self, pending: &mut Pending, now: Now) {
        while let Some((_, link, _)) = self.probes.pop_front_if(|(.., at)| now.since(*at) > PROBE_MS) {
            self.cut(pending, link);
        }
    }

    /// Gives up an attempt to connect that takes too long, so that the next one is made. Where links have TLS, only the
    /// owner of the sockets knows whether the other side has answered: if nodes that are short of time gave each other up
    /// halfway, each attempt would cost them more, and none succeed.
    pub fn give_up_slow_attempt(&mut self, view: &mut View, pending: &mut Pending, node: NodeIx, now: Now) {
        if view.options.tls_cluster {
            return;
        }
        let longest = MIN_DIALING_MS.max(view.options.node_timeout_ms / DIALING_PART);
        let Some((link, started)) = view.nodes[node].dialing.attempt else { return };
        if now.since(started) > longest {
            self.cut(pending, link);
            record_failure(&mut view.nodes[node].dialing, LinkEnd::Lost, now);
        }
    }

    /// Closes the link, or gives up the attempt to make one, from this node to `node`.
    pub fn disconnect(&mut self, view: &mut View, pending: &mut Pending, node: NodeIx) {
        let entry = &mut view.nodes[node];
        outbound(entry).for_each(|link| self.cut(pending, link));
        (entry.link, entry.dialing.attempt) = (None, None);
    }

    /// Closes the link that `node` made to this one.
    pub fn disconnect_inbound(&mut self, view: &mut View, pending: &mut Pending, node: NodeIx) {
        if let Some(link) = view.nodes[node].inbound_link.take() {
            self.cut(pending, link.id);
        }
    }

    /// Attributes an inbound link to `node` and closes its previous one. Returns whether to ping the node again.
    pub fn identify(&mut self, view: &mut View, pending: &mut Pending, link: LinkId, node: NodeIx, now: Now) -> bool {
        if view.nodes[node].inbound_link.is_some_and(|known| known.id == link) {
            return false;
        }
        self.disconnect_inbound(view, pending, node);
        if let Some(before) = self.set_owner(link, Some(node)) {
            view.nodes[before].inbound_link = None;
        }
        view.nodes[node].inbound_link = Some(Link::new(link, now));
        // It is up: no reason to wait until it is tried again.
        view.nodes[node].dialing.in_vain = 0;
        self.connect_if_due(view, pending, node, now);
        // It may have dropped the other connection too, which only sending reveals.
        view.nodes[node].ping_sent.is_some_and(|sent| now.since(sent) >= STALL_TIMEOUT_MS)
    }

    fn cut(&mut self, pending: &mut Pending, link: LinkId) {
        if self.remove(link).is_some() {
            pending.outgoing.push(Action::Close(link));
        }
    }

    /// Counts what is going to be answered over the link that it is sent over.
    pub fn count_ping(&mut self, view: &mut View, link: LinkId, kind: GossipKind) {
        if let (GossipKind::Ping | GossipKind::Meet, Some(Peer::Outbound(node))) = (kind, self.peer(link))
            && let Some(link) = &mut view.nodes[*node].link
        {
            link.pings += 1;
            self.pings += 1;
            link.tracked_ping.get_or_insert((link.pings, self.pings));
        }
    }

    /// Returns the number of the last ping. A [`Node::reply`] with a higher number was sent after this call.
    pub fn last_ping(&self) -> u64 {
        self.pings
    }

    pub fn check_invariants(&self, view: &View) {
        let (mut attributed, mut strangers) = (0, 0);
        for (id, peer) in &self.peers {
            let recorded = match *peer {
                Peer::Outbound(node) => outbound(&view.nodes[node]).next(),
                Peer::Inbound { node: Some(node), .. } => view.nodes[node].inbound_link.map(|link| link.id),
                Peer::Inbound { node: None, .. } => {
                    strangers += 1;
                    continue;
                }
                Peer::Probe => continue,
            };
            assert_eq!(recorded, Some(*id), "a node does not record its link");
            attributed += 1;
        }
        let recorded = view.nodes.iter().map(|(_, node)| outbound(node).count() + node.inbound_link.iter().len());
        assert_eq!(recorded.sum::<usize>(), attributed, "a node records a closed link");
        assert_eq!(strangers, self.strangers, "wrong count of unidentified links");
    }
}

fn outbound(node: &Node) -> impl Iterator<Item = LinkId> + use<> {
    node.link.map(|link| link.id).into_iter().chain(node.dialing.attempt.map(|(link, _)| link))
}

fn record_failure(dialing: &mut Dialing, end: LinkEnd, now: Now) {
    dialing.attempt = None;
    dialing.in_vain = dialing.in_vain.saturating_add(1);
    let (times, first) = dialing.refused.unwrap_or((0, now));
    dialing.refused = (end == LinkEnd::Refused).then_some((times.saturating_add(1), first));
}

/// Returns whether nothing has come from a node for so long that the fault may be the link's. It surely is where
/// the node is heard, over the link that it made, but does not answer over this one: Redis waits for that answer
/// for ever.
pub fn link_is_stuck(view: &View, node: NodeIx, half_timeout: u64, now: Now) -> bool {
    let (entry, timeout) = (&view.nodes[node], view.options.node_timeout_ms);
    let (Some(link), Some(ping)) = (entry.link, entry.ping_sent) else { return false };
    let is_silent = entry.data_received.is_none_or(|at| now.since(at) > half_timeout);
    let unanswered = now.since(ping);
    now.since(link.created) > timeout && (unanswered > half_timeout && is_silent || unanswered > timeout)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::testing::{at, view_of};

    #[test]
    #[should_panic(expected = "a node records a closed link")]
    fn the_invariant_check_detects_a_dangling_link() {
        let (mut view, mut links, mut pending) = (view_of(0), Links::default(), Pending::default());
        let link = LinkId(LinkId::INBOUND);
        links.accept(&mut pending, link);
        links.identify(&mut view, &mut pending, link, NodeIx(1), at(0));
        links.remove(link);
        links.check_invariants(&view);
    }
}
