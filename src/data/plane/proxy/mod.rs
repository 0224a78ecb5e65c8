//! One address for the whole cluster: commands of clients that know nothing of slots are sent on to the nodes that own them.
//!
//! ```text
//! command -> dispatch: here, to one slot, to several, to all nodes?
//!         -> calls:    each part is a call in its client's wave; its reply's place is kept
//!         -> links:    ordinary client connections, one for each node and login, which the core's clients share
//! reply   <- replies:  passed on as it is, merged with others, or its call is sent again where a redirection says
//! ```
//!
//! This node's own slots go the same way, over a link to itself: so a slot that moves or a failover is one case, wherever it happens.
//! A client that waits for keys, watches or tracks them has links of its own. What other nodes push: `listen`.

mod calls;
mod dispatch;
mod forwarder;
pub mod links;
mod listen;
mod merge;
mod replies;
mod transaction;

use crate::base::ids::ClientSlot;
use forwarder::Forwarder;
use links::Links;

/// What a core has for its proxied clients.
#[derive(Default)]
pub struct Proxy {
    /// Its connections to nodes.
    pub links: Links,
    /// By the places of their clients. One is taken out while it is worked on.
    forwarders: Vec<Option<Box<Forwarder>>>,
    /// How many topologies there have been.
    generation: u64,
}

impl Proxy {
    fn forwarder(&self, at: ClientSlot) -> Option<&Forwarder> {
        self.forwarders.get(at.0 as usize)?.as_deref()
    }

    fn take(&mut self, at: ClientSlot) -> Option<Box<Forwarder>> {
        self.forwarders.get_mut(at.0 as usize)?.take()
    }

    fn put(&mut self, forwarder: Box<Forwarder>) {
        let place = forwarder.client.index.0 as usize;
        if self.forwarders.len() <= place {
            self.forwarders.resize_with(place + 1, || None);
        }
        self.forwarders[place] = Some(forwarder);
    }

    /// Returns whether a client watches keys at other nodes.
    pub(crate) fn watches(&self, at: ClientSlot) -> bool {
        self.forwarder(at).is_some_and(|forwarder| forwarder.watch.is_some())
    }

    /// Returns whether a client waits at another node for something that may never come.
    pub(crate) fn is_blocked(&self, at: ClientSlot) -> bool {
        self.forwarder(at).is_some_and(|forwarder| forwarder.wave.is_blocked())
    }
}
