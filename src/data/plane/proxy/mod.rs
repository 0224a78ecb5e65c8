//! The cluster proxy: forwards commands from cluster-unaware clients to the nodes that own their slots.
//!
//! ```text
//! command -> dispatch: local, one slot, several slots or all nodes
//!         -> calls:    each part joins the client's wave and reserves its reply position
//!         -> links:    ordinary client connections, pooled per core by node and identity
//! reply   <- replies:  relayed, merged, or retried after a redirect
//! ```
//!
//! Local slots use a loopback link, so migration and failover need no special case. Clients that use blocking commands,
//! WATCH or tracking get dedicated links. `listen` relays push messages.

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

/// One core's proxy state.
#[derive(Default)]
pub struct Proxy {
    /// Its connections to nodes.
    pub links: Links,
    /// Indexed by client slot. An entry is taken out while in use.
    forwarders: Vec<Option<Box<Forwarder>>>,
    /// Incremented on each topology change.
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

    /// Returns whether a client is blocked on an upstream node.
    pub(crate) fn is_blocked(&self, at: ClientSlot) -> bool {
        self.forwarder(at).is_some_and(|forwarder| forwarder.wave.is_blocked())
    }
}
