//! The cluster proxy: forwards commands from cluster-unaware clients to the nodes that own their slots.
//!
//! ```text
//! command -> dispatch: local, one slot, several slots or all nodes
//!         -> calls:    each part joins the client's wave and reserves its reply position
//!         -> links:    ordinary client connections, pooled per core by node and identity
//! reply   <- replies:  relayed, merged, or retried after a redirect
//! ```
//!
//! A *link* is a connection from the proxy to a node, which is called the *upstream* node. A *call* is a request sent on a link,
//! and a *wave* is a group of one client's calls that are in flight together. A client's *identity* is the session state that its
//! links must have, such as the user, database and protocol version.
//!
//! Even commands for this node's own slots are forwarded, over a link to the node itself, so migration and failover need no
//! special case. Clients that use blocking commands, WATCH or tracking get dedicated links. The `listen` module relays push
//! messages.

mod calls;
mod dispatch;
mod entry;
mod forwarder;
pub mod links;
mod listen;
mod merge;
mod replies;
pub(crate) mod subrequests;
mod transaction;

use crate::client::table::Clients;
use crate::message::stats::ProxyStats;
use crate::output::Out;
use crate::push::invalidation::Keys;
use coreslot_base::chain::chunk_size;
use coreslot_base::ids::{ClientRef, ClientSlot};
use coreslot_command::route::Routes;
use coreslot_contract::settings::ProxySettings;
use coreslot_contract::topology::Topology;
use coreslot_resp::Error;
use coreslot_script::known::Known;
use forwarder::Forwarder;
use links::Links;
use rand_xoshiro::Xoshiro256PlusPlus;
use std::sync::Arc;

/// One core's proxy state.
#[derive(Default)]
pub struct Proxy {
    /// This core's connections to upstream nodes.
    pub links: Links,
    /// The state of each proxied client, indexed by `ClientSlot`. An entry is taken out while it is in use.
    forwarders: Vec<Option<Box<Forwarder>>>,
    subrequests: subrequests::Subrequests,
    /// Incremented on each topology change.
    generation: u64,
    effects: Vec<Effect>,
    /// Clients whose calls have all completed.
    resumable: Vec<ClientRef>,
    stats: ProxyStats,
}

impl Proxy {
    /// Returns the metrics for INFO.
    pub(crate) fn stats(&self) -> ProxyStats {
        ProxyStats { links: self.links.all.len() as u64, ..self.stats }
    }

    /// Handles CONFIG RESETSTAT.
    pub(crate) fn reset_stats(&mut self) {
        self.stats = ProxyStats::default();
    }

    fn forwarder(&self, at: ClientSlot) -> Option<&Forwarder> {
        self.forwarders.get(at.0 as usize)?.as_deref()
    }

    fn take(&mut self, at: ClientSlot) -> Option<Box<Forwarder>> {
        self.forwarders.get_mut(at.0 as usize)?.take()
    }

    fn put(&mut self, forwarder: Box<Forwarder>) {
        let index = forwarder.client.index.0 as usize;
        if self.forwarders.len() <= index {
            self.forwarders.resize_with(index + 1, || None);
        }
        self.forwarders[index] = Some(forwarder);
    }

    /// Returns whether a client watches keys on an upstream node.
    pub(crate) fn watches(&self, at: ClientSlot) -> bool {
        self.forwarder(at).is_some_and(|forwarder| forwarder.watch.is_some())
    }

    /// Returns whether a client is blocked on an upstream node.
    pub(crate) fn is_blocked(&self, at: ClientSlot) -> bool {
        self.forwarder(at).is_some_and(|forwarder| forwarder.wave.is_blocked())
    }

    fn close_private_links(&mut self, forwarder: &mut Forwarder) {
        forwarder.routes.clear();
        if forwarder.identity.owner.is_some() {
            for link in self.links.select(|link| link.identity.owner == Some(forwarder.client)) {
                self.links.close(link);
            }
        }
    }

    /// Drops a client's proxy state and dedicated links.
    pub(crate) fn remove_client(&mut self, at: ClientSlot) {
        if let Some(mut forwarder) = self.take(at) {
            self.close_private_links(&mut forwarder);
        }
    }
}

/// An action that the proxy requests from another subsystem.
enum Effect {
    Invalidate(ClientRef, Keys),
    Close(ClientRef),
    CountError(Error),
    CacheScript(Arc<[u8]>),
}

/// The proxy's context while it handles one event. It writes replies directly, and records other actions as an [`Effect`].
pub(crate) struct Relay<'a> {
    proxy: &'a mut Proxy,
    clients: &'a mut Clients,
    out: &'a mut Out,
    random: &'a mut Xoshiro256PlusPlus,
    settings: &'a ProxySettings,
    topology: &'a Topology,
    routes: &'a Routes,
    scripts: &'a Known,
    /// Monotonic time in milliseconds.
    now: u64,
}

impl Relay<'_> {
    fn invalidate(&mut self, client: ClientRef, keys: Keys) {
        self.proxy.effects.push(Effect::Invalidate(client, keys));
    }

    fn deliver(&mut self, to: ClientRef, number: u32, reply: &[u8]) {
        if reply.len() > chunk_size() {
            return self.out.deliver_chain(&mut self.clients[to.index], number, reply.to_vec().into());
        }
        self.out.deliver(&mut self.clients[to.index], number, reply);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::links::{LinkId, Order};
    use crate::registry::Registry;
    use crate::request::Outcome;
    use crate::request::Request;
    use crate::testing::topology;
    use bumpalo::Bump;
    use coreslot_contract::settings::Settings;
    use coreslot_slot::owner::OwnerMap;
    use coreslot_storage::key::KeyHasher;
    use rand_xoshiro::rand_core::SeedableRng;
    use std::sync::LazyLock;

    /// Forwards a command on an established link, then runs `check`.
    fn forwarded(args: &[&[u8]], check: impl FnOnce(&mut Relay<'_>, LinkId)) {
        static REGISTRY: LazyLock<Registry> = LazyLock::new(Registry::new);
        let (mut settings, topology, mut clients) = (Settings::default(), topology(), Clients::default());
        settings.proxy.closes_in_doubt = true;
        let (at, bump, key) = (clients.connect().index, &Bump::new(), Some(KeyHasher::new(0).key(args[1])));
        let relay = &mut Relay {
            proxy: &mut Proxy::default(),
            clients: &mut clients,
            out: &mut Out::default(),
            random: &mut Xoshiro256PlusPlus::seed_from_u64(1),
            settings: &settings.proxy,
            topology: &topology,
            routes: &Routes::new(&settings, &topology, OwnerMap::even(1)),
            scripts: &Known::default(),
            now: 0,
        };
        let request = Request { command: REGISTRY.find(args), args, key, bump, outcome: Outcome::Not.into() };
        assert_eq!(relay.forward_simple(at, &[request]), 1);
        let link = accept(relay);
        check(relay, link);
    }

    fn accept(relay: &mut Relay<'_>) -> LinkId {
        let Some(Order::Send(link)) = relay.proxy.links.orders.pop() else { panic!("nothing was sent") };
        relay.received(link, b"%0\r\n");
        link
    }

    #[test]
    fn a_read_on_a_lost_link_is_retried() {
        forwarded(&[b"GET", b"k"], |relay, lost| {
            relay.link_lost(lost);
            let link = accept(relay);
            assert_eq!(relay.proxy.links.take_output(link), b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n");
            relay.received(link, b"$1\r\nv\r\n");
            assert_eq!((&relay.out.bytes[..], relay.proxy.resumable.len()), (&b"$1\r\nv\r\n"[..], 1));
            assert!(matches!(relay.proxy.stats(), ProxyStats { requests: 1, retries: 1, in_doubt: 0, .. }));
        });
    }

    #[test]
    fn a_write_on_a_lost_link_closes_its_client_and_is_not_repeated() {
        forwarded(&[b"INCR", b"k"], |relay, link| {
            relay.link_lost(link);
            assert!(matches!(relay.proxy.effects[..], [Effect::Close(_)]));
            assert!(matches!(relay.proxy.stats(), ProxyStats { retries: 0, in_doubt: 1, .. }));
            assert!(relay.proxy.links.all.is_empty() && relay.out.bytes.is_empty() && relay.proxy.resumable.is_empty());
        });
    }
}
