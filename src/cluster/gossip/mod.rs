//! The cluster bus protocol, compatible with Redis 7.0.
//!
//! `Bus` owns the links and the failure detector. `learn` applies incoming gossip, `cron` runs the timers, and `send` builds
//! packets.
//!
//! Invariants:
//! - A packet from an unknown sender changes only this node's address and the pending handshakes.
//! - Nodes, handshakes, unidentified links, bans and failure reports are all bounded.

mod bans;
mod crash;
mod cron;
mod extensions;
pub(crate) mod failure;
mod handshake;
mod inquiry;
mod lag;
mod learn;
mod links;
mod ports;
mod send;

use super::LinkId;
pub use super::nodes::LinkStats;
use super::nodes::{Dialing, Link, NodeIx};
use super::now::Now;
use super::stats::BusStats;
use super::view::View;
use super::wire::{GossipKind, Header};
use coreslot_contract::topology::NodeFlags;
use links::{Links, Peer};
use rand_xoshiro::Xoshiro256PlusPlus;

/// The header and origin of a received packet.
pub(super) struct Incoming<'p> {
    pub link: LinkId,
    /// The sender's announced address, or else the remote address of the link.
    pub ip: &'p str,
    pub header: &'p Header,
    pub now: Now,
}

pub(super) struct Bus {
    pub links: Links,
    pub stats: BusStats,
    /// The only random generator of the control plane.
    pub random: Xoshiro256PlusPlus,
    detector: failure::FailureDetector,
    inquiry: inquiry::Inquiry,
    pub lag: lag::LagProbe,
    pub bans: bans::Bans,
    last_random_ping: Option<Now>,
    /// Shuffled nodes for upcoming gossip sections. May include removed nodes.
    deck: Vec<NodeIx>,
    /// Whether gossip packets omit their usual entries about a random sample of nodes. Only simulations set this.
    pub omits_sample: bool,
    /// Whether a known node has pinged this one since the process started.
    has_confirmed_address: bool,
    /// When this node last could not send, because it was suspended or was waiting for its disk.
    stalled_at: Option<Now>,
    clone_logged_at: Option<Now>,
}

impl Bus {
    pub fn new(view: &View, random: Xoshiro256PlusPlus) -> Bus {
        let (links, stats, inquiry, lag, bans, deck) = Default::default();
        let detector = failure::FailureDetector::new(view);
        Bus {
            links,
            stats,
            random,
            detector,
            inquiry,
            lag,
            bans,
            deck,
            omits_sample: false,
            last_random_ping: None,
            has_confirmed_address: false,
            stalled_at: None,
            clone_logged_at: None,
        }
    }

    /// Handles an established connection. Returns the node if this is its new outbound link.
    pub fn opened(&mut self, view: &mut View, link: LinkId, now: Now) -> Option<NodeIx> {
        match self.links.peer(link) {
            Some(&Peer::Outbound(node)) if view.nodes[node].link.is_none() => {
                let entry = &mut view.nodes[node];
                (entry.link, entry.dialing) = (Some(Link::new(link, now)), Dialing::default());
                let kind = if entry.flags().any(NodeFlags::MEET) { GossipKind::Meet } else { GossipKind::Ping };
                entry.set_flag(NodeFlags::MEET, false);
                self.send_gossip(view, &[link], kind, Some(node));
                // Keep the timestamp of an outstanding ping, so that reconnecting does not restart the node timeout.
                view.nodes[node].ping_sent.get_or_insert(now);
                return Some(node);
            }
            Some(Peer::Probe) => self.send_gossip(view, &[link], GossipKind::Ping, None),
            None if link.is_inbound() => self.links.accept(view, link),
            _ => {}
        }
        None
    }
}

#[cfg(test)]
mod tests;
