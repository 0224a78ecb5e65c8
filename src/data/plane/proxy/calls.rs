//! Link selection and retries for proxied calls.
//!
//! A *link* is a connection from the proxy to a node, and a *call* is a request sent on a link. A *wave* is a group of one
//! client's calls that are in flight together. A client's *forwarder* holds its proxy state, including its wave.

use super::Relay;
use super::forwarder::{Call, Forwarder, Kind, Sink, State, Target, Wave};
use super::links::{Expected, Identity, Purpose, encode};
use crate::client::tracking::Mode;
use crate::links::LinkId;
use coreslot_base::hash::HashMap;
use coreslot_base::ids::ClientSlot;
use coreslot_base::limits;
use coreslot_base::simulation::RarePath;
use coreslot_contract::topology::{NO_NODE, NodeFlags, NodeView};
use coreslot_resp::Error;
use coreslot_slot::Slot;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

/// The error for a call whose node is unreachable.
pub(super) const UNREACHABLE: &[u8] = b"-CLUSTERDOWN The node that has the slot can't be reached\r\n";

impl Relay<'_> {
    /// Runs `work` with the client's forwarder, creating it if needed.
    #[inline(always)]
    pub(super) fn with_forwarder<T>(&mut self, at: ClientSlot, work: impl FnOnce(&mut Self, &mut Forwarder) -> T) -> T {
        let mut forwarder = self.proxy.take(at).unwrap_or_else(|| self.new_forwarder(at));
        let result = work(self, &mut forwarder);
        if forwarder.wave.open == 0 {
            self.proxy.stats.requests += forwarder.wave.calls.len() as u64;
            forwarder.wave.clear();
        }
        self.proxy.put(forwarder);
        result
    }

    #[cold]
    fn new_forwarder(&self, at: ClientSlot) -> Box<Forwarder> {
        Box::new(Forwarder {
            client: self.clients[at].reference,
            identity: Arc::new(self.identity_of(at, false)),
            wave: Wave::default(),
            generation: self.proxy.generation,
            routes: Vec::new(),
            is_near: false,
            watch: None,
            listeners: Vec::new(),
            is_flooding: false,
        })
    }

    fn identity_of(&self, at: ClientSlot, is_private: bool) -> Identity {
        let (client, session) = (&self.clients[at], &self.clients[at].session);
        let tracking = session.tracking.as_deref();
        Identity {
            user: session.login.user.name.clone(),
            password: session.login.password.clone(),
            name: session.name.clone(),
            proto: session.proto,
            db: session.db,
            ack_policy: session.library().ack_policy,
            no_touch: session.library().no_touch,
            tracking: tracking
                .filter(|tracking| matches!(tracking.mode, Mode::Reads(_)))
                .map(|tracking| tracking.no_loop),
            owner: (is_private || tracking.is_some()).then_some(client.reference),
        }
    }

    /// Switches an idle client to links that match its session settings. If `is_private` is true, the links are dedicated to the
    /// client.
    pub(super) fn renew_identity(&mut self, forwarder: &mut Forwarder, is_private: bool) {
        let identity = self.identity_of(forwarder.client.index, is_private || forwarder.identity.owner.is_some());
        if identity != *forwarder.identity {
            if forwarder.identity.tracking.is_some() {
                self.invalidate(forwarder.client, None);
            }
            self.proxy.close_private_links(forwarder);
            forwarder.identity = Arc::new(identity);
        }
    }

    /// Applies session changes made while the client was not proxied.
    pub(crate) fn renew(&mut self, at: ClientSlot) {
        if self.proxy.forwarder(at).is_some() {
            self.with_forwarder(at, |relay, forwarder| relay.renew_identity(forwarder, false));
        }
    }

    /// Returns the client's link to the node at this topology index, creating it if needed.
    pub(super) fn link_to(&mut self, forwarder: &mut Forwarder, index: u16, purpose: Purpose) -> Result<LinkId, Error> {
        let node = &self.topology.nodes[usize::from(index)];
        if let Some(link) = self.proxy.links.find(node.id, purpose, &forwarder.identity) {
            return Ok(link);
        }
        let is_tracked = purpose == Purpose::Commands && forwarder.identity.tracking.is_some();
        let listener = is_tracked.then(|| self.link_to(forwarder, index, Purpose::Pushes)).transpose()?;
        let link = self.open_link(index, purpose, &forwarder.identity)?;
        listener.into_iter().for_each(|listener| self.await_listener(link, listener));
        Ok(link)
    }

    /// Opens a link to the node at this topology index. At `proxy-max-links`, it closes an idle one first.
    pub(super) fn open_link(
        &mut self,
        index: u16,
        purpose: Purpose,
        identity: &Arc<Identity>,
    ) -> Result<LinkId, Error> {
        let node = &self.topology.nodes[usize::from(index)];
        let ip = if node.ip.is_empty() && index == self.topology.me {
            Ok(Ipv4Addr::LOCALHOST.into())
        } else {
            node.ip.parse()
        };
        let ip =
            ip.map_err(|_| Error::new(format!("ERR Node {} announces no IP address, which the proxy needs", node.id)))?;
        if self.proxy.links.all.len() >= self.settings.max_links {
            let idle = self.proxy.links.select(|link| link.identity.owner.is_none() && link.is_idle());
            let full = Error::new("ERR The proxy has as many connections to nodes as it may: raise proxy-max-links");
            self.proxy.links.close(*idle.first().ok_or(full)?);
        }
        Ok(self.proxy.links.open((node.id, SocketAddr::new(ip, node.port)), purpose, identity, self.now))
    }

    /// Sends a call, and adds it to the client's wave. The call's encoded commands are `wave.text[start..]`. The replies to the
    /// first `skip` commands are not passed on.
    #[inline(always)]
    pub(super) fn call(
        &mut self,
        forwarder: &mut Forwarder,
        (start, skip): (usize, u32),
        target: Target,
        kind: Kind,
        sink: Sink,
    ) {
        let wave = &mut forwarder.wave;
        wave.calls.push(Call { text: start..wave.text.len(), skip, target, kind, sink, state: State::Sent });
        (wave.sent, wave.open) = (wave.sent + 1, wave.open + 1);
        let index = wave.calls.len() - 1;
        match target {
            Target::Slot(slot) => self.send_to_node(forwarder, index, self.topology.owners[slot.index()], false),
            Target::Link(link) => self.send_call(forwarder, index, link, false),
        }
    }

    #[inline(always)]
    fn send_to_node(&mut self, forwarder: &mut Forwarder, index: usize, node: u16, is_asking: bool) {
        let known = forwarder.routes.iter().find(|(known, _)| *known == node).map(|(_, link)| *link);
        match known.map_or_else(|| self.find_route(forwarder, node), |link| Ok(Some(link))) {
            Ok(Some(link)) => self.send_call(forwarder, index, link, is_asking),
            Ok(None) => self.refuse_call(forwarder, index, UNREACHABLE),
            Err(error) => self.fail_call(forwarder, index, &error),
        }
    }

    #[cold]
    fn find_route(&mut self, forwarder: &mut Forwarder, node: u16) -> Result<Option<LinkId>, Error> {
        if node == NO_NODE || is_unavailable(&self.topology.nodes[usize::from(node)]) {
            return Ok(None);
        }
        let link = match forwarder.is_near.then(|| self.link_to_near_replica(forwarder, node)).flatten() {
            Some(link) => link,
            None => self.link_to(forwarder, node, Purpose::Commands)?,
        };
        forwarder.routes.push((node, link));
        Ok(Some(link))
    }

    /// Returns an established link to a replica of `primary` in this node's zone. Returns `None` if there is no such link, or if
    /// the primary itself is in this zone.
    fn link_to_near_replica(&mut self, forwarder: &mut Forwarder, primary: u16) -> Option<LinkId> {
        let (nodes, zone) = (&self.topology.nodes, self.topology.myself().zone);
        let is_near = |node: &NodeView| node.replicaof == primary && node.zone == zone && !is_unavailable(node);
        let replica =
            nodes.iter().position(is_near).filter(|_| zone != 0 && nodes[usize::from(primary)].zone != zone)?;
        let link = self.link_to(forwarder, replica as u16, Purpose::NearReads(self.settings.max_lag_ms?)).ok()?;
        (self.proxy.links.all.get(&link)?.pending_handshake_replies == 0).then_some(link)
    }

    #[inline(always)]
    fn send_call(&mut self, forwarder: &mut Forwarder, index: usize, id: LinkId, is_asking: bool) {
        let Some(link) = self.proxy.links.for_sending(id, self.now) else {
            return self.refuse_call(forwarder, index, UNREACHABLE);
        };
        if link.output.len() > limits::PROXY_LINK_OUTPUT || link.expected.len() > limits::PROXY_LINK_CALLS {
            let error = Error::new(format!("TRYAGAIN Too many commands wait for the node at {}", link.address));
            return self.fail_call(forwarder, index, &error);
        }
        let (wave, call) = (&forwarder.wave, &forwarder.wave.calls[index]);
        let has_prefix = is_asking || call.kind == Kind::UntrackedRead;
        if has_prefix {
            encode(&mut link.output, if is_asking { &["ASKING"][..] } else { &["CLIENT", "CACHING", "NO"] });
        }
        link.output.extend_from_slice(&wave.text[call.text.clone()]);
        let skip = call.skip + u32::from(has_prefix);
        link.expected.push_back(Expected { client: forwarder.client, call: wave.first + index as u64, skip });
    }

    /// Retries a wave's rejected calls once all its other calls have been answered. The first few retries are immediate, and
    /// later ones happen once per tick.
    #[inline]
    pub(super) fn retry_if_due(&mut self, forwarder: &mut Forwarder, is_tick: bool) {
        const IMMEDIATE_RETRIES: u32 = 3;
        let wave = &forwarder.wave;
        if wave.retries.is_some_and(|retries| is_tick || retries < IMMEDIATE_RETRIES) && wave.sent == 0 && wave.open > 0
        {
            self.retry(forwarder);
        }
    }

    #[cold]
    fn retry(&mut self, forwarder: &mut Forwarder) {
        let has_timed_out = self.now > forwarder.wave.since + self.settings.timeout_ms;
        forwarder.wave.retries = forwarder.wave.retries.map(|retries| retries + 1);
        (forwarder.generation, forwarder.is_near) = (self.proxy.generation, false);
        forwarder.routes.clear();
        let last_done = last_done_by_slot(&forwarder.wave);
        let mut chosen = HashMap::default();
        for index in 0..forwarder.wave.calls.len() {
            let call = &mut forwarder.wave.calls[index];
            let (State::Refused(error), Target::Slot(slot)) = (&call.state, call.target) else { continue };
            let error = String::from_utf8_lossy(error[1..].trim_ascii_end()).into_owned();
            call.state = State::Sent;
            forwarder.wave.sent += 1;
            let (code, rest) = error.split_once(' ').unwrap_or_default();
            // A retry must not run after a later call that conflicts with it. That cannot happen to a redirected call: its keys
            // had already left the node, so any later call that completed there used other keys.
            let is_redirected = matches!(code, "ASK" | "MOVED");
            let conflicting =
                last_done.get(&slot).map_or(0, |[any, write]| if call.kind == Kind::Read { *write } else { *any });
            if has_timed_out {
                let text = format!("CLUSTERDOWN Slot {} was not served within proxy-timeout: {rest}", slot.number());
                self.fail_call(forwarder, index, &Error::new(text));
            } else if conflicting > index && !is_redirected {
                self.fail_call(
                    forwarder,
                    index,
                    &Error::new(format!("TRYAGAIN Later commands went ahead of this one: {rest}")),
                );
            } else {
                let is_named = |node: &NodeView| is_redirected && node.is_target_of(rest, slot, self.settings.tls);
                let named = || self.topology.nodes.iter().position(is_named).map(|node| node as u16);
                let node = *chosen.entry(slot).or_insert_with(|| named().unwrap_or(self.topology.owners[slot.index()]));
                self.proxy.stats.retries += 1;
                RarePath::ProxyRedirected.reached_if(is_redirected);
                self.send_to_node(forwarder, index, node, code == "ASK");
            }
        }
    }
}

/// Returns whether a node is failed, has no address or is still in its handshake.
pub(super) fn is_unavailable(node: &NodeView) -> bool {
    node.flags.any(NodeFlags::FAIL.with(NodeFlags::NO_ADDRESS).with(NodeFlags::HANDSHAKE))
}

/// Returns, per slot, the indexes of the last completed call and the last completed call that may have written.
fn last_done_by_slot(wave: &Wave) -> HashMap<Slot, [usize; 2]> {
    let mut last: HashMap<Slot, [usize; 2]> = HashMap::default();
    for (index, call) in wave.calls.iter().enumerate() {
        if let (State::Done, Target::Slot(slot)) = (&call.state, call.target) {
            let [any, write] = last.entry(slot).or_default();
            (*any, *write) = (index, if call.kind == Kind::Read { *write } else { index });
        }
    }
    last
}
