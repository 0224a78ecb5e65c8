//! Relays invalidations, keyspace events and shard channel messages to proxied clients.
//!
//! A proxied client's subscriptions and tracking are registered on this node, and messages sent with PUBLISH arrive over the
//! cluster bus. Invalidations, keyspace events and shard channel messages arrive over *listeners*: RESP3 connections (*links*)
//! from the proxy to the nodes that produce them. If an invalidation may have been lost, the client's whole cache is invalidated.

use super::Relay;
use super::calls::is_unavailable;
use super::dispatch::Part;
use super::forwarder::{Forwarder, Kind, Target};
use super::links::{Purpose, encode};
use super::merge::Merge;
use crate::client::tracking::Mode;
use crate::links::{LinkId, Order};
use coreslot_base::ids::ClientRef;
use coreslot_contract::topology::Topology;
use coreslot_resp::frame::{content, elements};
use coreslot_slot::Slot;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The prefixes of keyspace event channels.
const EVENT_PREFIXES: [&[u8]; 2] = [b"__key", b"__subkey"];

fn is_event_channel(name: &[u8]) -> bool {
    EVENT_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// A subscribe command and its channel or pattern. For BCAST tracking, `PREFIX` and a key prefix.
type Subscription = (&'static str, Arc<[u8]>);

/// Returns whether a pattern may match a keyspace event channel.
fn may_match_events(pattern: &[u8]) -> bool {
    let literal = pattern.iter().take_while(|byte| !b"*?[\\".contains(byte));
    EVENT_PREFIXES.iter().any(|prefix| literal.clone().zip(*prefix).all(|(one, other)| one == other))
}

impl Relay<'_> {
    /// Prepares for a topology change.
    pub(crate) fn reroute(&mut self, topology: &Topology) {
        self.proxy.generation += 1;
        let tracking = self.proxy.forwarders.iter().flatten().filter(|forwarder| forwarder.identity.tracking.is_some());
        let clients: Vec<ClientRef> = tracking.map(|forwarder| forwarder.client).collect();
        if !clients.is_empty() && topology.owners != self.topology.owners {
            clients.into_iter().for_each(|client| self.invalidate(client, None));
        }
    }

    /// Returns the subscriptions that a client needs on each node. Omits this node and its primary, because their events are
    /// delivered locally.
    fn wanted_subscriptions(&self, client: ClientRef) -> BTreeMap<u16, BTreeSet<Subscription>> {
        let (session, topology) = (&self.clients[client.index].session, self.topology);
        let (mut everywhere, mut wanted) = (BTreeSet::new(), BTreeMap::new());
        if let Some(Mode::Broadcast(prefixes)) = session.tracking.as_ref().map(|tracking| &tracking.mode) {
            everywhere.extend(prefixes.iter().map(|prefix| ("PREFIX", Arc::from(&**prefix))));
        }
        if let Some(subscribed) = &session.subscriptions {
            everywhere.extend(
                subscribed
                    .channels
                    .iter()
                    .filter(|name| is_event_channel(name))
                    .map(|name| ("SUBSCRIBE", name.clone())),
            );
            everywhere.extend(
                subscribed
                    .patterns
                    .iter()
                    .filter(|name| may_match_events(name))
                    .map(|name| ("PSUBSCRIBE", name.clone())),
            );
        }
        if !everywhere.is_empty() {
            let primaries = topology.nodes.iter().zip(0..).filter(|(node, _)| !node.is_replica());
            wanted.extend(primaries.map(|(_, index)| (index, everywhere.clone())));
        }
        for channel in session.subscriptions.iter().flat_map(|subscribed| &subscribed.shards) {
            wanted
                .entry(topology.owners[Slot::of_key(channel).index()])
                .or_default()
                .insert(("SSUBSCRIBE", channel.clone()));
        }
        let own = [topology.me, topology.myself().replicaof];
        wanted.retain(|node, _| {
            session.ends.is_proxied
                && !own.contains(node)
                && topology.nodes.get(usize::from(*node)).is_some_and(|node| !is_unavailable(node))
        });
        wanted
    }

    /// Updates a client's listeners to match its subscriptions and the topology.
    pub(super) fn renew_listeners(&mut self, forwarder: &mut Forwarder) {
        let wanted = self.wanted_subscriptions(forwarder.client);
        if !wanted.is_empty() && forwarder.identity.owner.is_none() {
            if forwarder.wave.open > 0 {
                return;
            }
            self.renew_identity(forwarder, true);
        }
        let before = std::mem::take(&mut forwarder.listeners);
        for (node, subscriptions) in wanted {
            if let Ok(link) = self.link_to(forwarder, node, Purpose::Pushes) {
                self.subscribe_link(forwarder.client, link, subscriptions);
                forwarder.listeners.push(link);
            }
        }
        for link in before.into_iter().filter(|link| !forwarder.listeners.contains(link)) {
            match forwarder.identity.tracking {
                Some(_) => self.subscribe_link(forwarder.client, link, BTreeSet::new()),
                None => drop(self.proxy.links.close(link)),
            }
        }
    }

    fn subscribe_link(&mut self, client: ClientRef, id: LinkId, wanted: BTreeSet<Subscription>) {
        let is_new = self.proxy.links.all.get(&id).is_some_and(|link| link.subscribed != wanted);
        let now = self.now;
        let Some(link) = is_new.then(|| self.proxy.links.for_sending(id, now)).flatten() else { return };
        for (command, name) in link.subscribed.symmetric_difference(&wanted) {
            let is_wanted = wanted.contains(&(*command, name.clone()));
            match *command {
                "PREFIX" if is_wanted && (link.pending_handshake_replies > 0 || link.expected.is_empty()) => {
                    encode(&mut link.handshake, &[&b"CLIENT"[..], b"TRACKING", b"ON", b"BCAST", b"PREFIX", name]);
                    link.pending_handshake_replies += 1;
                }
                // Reconnect to change the prefixes. The new link's handshake includes all of them.
                "PREFIX" => {
                    self.proxy.links.close(id);
                    return self.invalidate(client, None);
                }
                _ if is_wanted => encode(&mut link.output, &[command.as_bytes(), name]),
                _ => encode(&mut link.output, &[command.replace("SUB", "UNSUB").as_bytes(), name]),
            }
        }
        link.subscribed = wanted;
    }

    /// Releases the client's replies once its listeners have subscribed. Until then, the replies are queued behind a placeholder
    /// with the reply number `number`. Each listener sends HELLO after its subscribe commands, so the reply to HELLO shows that
    /// they have run.
    pub(super) fn await_subscriptions(&mut self, forwarder: &mut Forwarder, number: u32) {
        let ask = |link: &LinkId| (Target::Link(*link), Kind::Optional, vec![&b"HELLO"[..]]);
        let parts: Vec<Part<'_>> = forwarder.listeners.iter().map(ask).collect();
        match !parts.is_empty() && self.join_wave(forwarder, Kind::Optional, true) {
            true => self.gather_into(forwarder, number, Merge::First, &parts),
            false => self.deliver(forwarder.client, number, b""),
        }
    }

    /// Delays the commands on the new link `id` until its tracking invalidations have been redirected to `listener`. To do so,
    /// makes the link's handshake wait for one more reply: that to the CLIENT TRACKING command which `listener_is_up` sends.
    pub(super) fn await_listener(&mut self, id: LinkId, listener: LinkId) {
        self.proxy.links.all.get_mut(&id).into_iter().for_each(|link| link.pending_handshake_replies += 1);
        if self.proxy.links.all.get(&listener).is_some_and(|listener| listener.pending_handshake_replies == 0) {
            self.listener_is_up(listener);
        }
    }

    /// Resumes work that waited for a listener's handshake.
    pub(super) fn listener_is_up(&mut self, id: LinkId) {
        let links = &mut self.proxy.links;
        let Some(listener) = links.all.get(&id) else { return };
        let Some(no_loop) = listener.identity.tracking else {
            // A BCAST client may have missed changes while this listener was not connected, so invalidate its cache. Skip that if
            // the client is still waiting for the reply to its CLIENT TRACKING command.
            let (owner, awaited) = (listener.identity.owner, listener.expected.front().copied());
            let is_awaited = awaited.is_some_and(|expected| self.kind_of_call(expected).is_some());
            return owner.into_iter().filter(|_| !is_awaited).for_each(|client| self.invalidate(client, None));
        };
        let remote_id = listener.remote_id.unwrap_or(0).to_string();
        let Some(tracked) = links.find(listener.node, Purpose::Commands, &listener.identity) else { return };
        let arguments = ["CLIENT", "TRACKING", "ON", "OPTOUT", "REDIRECT", &remote_id, "NOLOOP"];
        links
            .all
            .get_mut(&tracked)
            .into_iter()
            .for_each(|link| encode(&mut link.handshake, &arguments[..6 + usize::from(no_loop)]));
        links.orders.push(Order::Send(tracked));
    }

    /// Relays a push message if the client is still subscribed.
    pub(super) fn relay_push(&mut self, client: ClientRef, frame: &[u8]) {
        let parts: Vec<&[u8]> = elements(frame).collect();
        let element = |index: usize| parts.get(index).and_then(|part| content(part)).unwrap_or_default();
        if let (b"invalidate", [_, keys]) = (element(0), &parts[..]) {
            return self.invalidate(
                client,
                keys.starts_with(b"*").then(|| elements(keys).filter_map(content).map(Arc::from).collect()),
            );
        }
        let Some(subscribed) = self.clients.get(client).and_then(|client| client.session.subscriptions.as_ref()) else {
            return;
        };
        let is_wanted = match element(0) {
            b"message" => subscribed.channels.contains(element(1)),
            b"pmessage" => subscribed.patterns.contains(element(1)) && is_event_channel(element(2)),
            b"smessage" => {
                subscribed.shards.contains(element(1))
                    && !self.routes.has_channels(Slot::of_key(element(1)), self.topology)
            }
            _ => false,
        };
        if is_wanted {
            let mut message = self.out.message_to(&mut self.clients[client.index]);
            message.push(parts.len());
            parts.iter().for_each(|part| message.raw(part));
        }
    }
}
