//! The pending output and expected replies of the proxy's *links*: its connections to the *upstream* nodes, to which it forwards
//! commands. A *call* is one or more commands that are sent on a link together, of which only the last reply is used. This module
//! does no I/O.
//!
//! Commands are sent only after the handshake, so if a link fails before its handshake completes, none of its commands can have
//! run.

use crate::links::{LinkId, Order};
use coreslot_base::hash::HashMap;
use coreslot_base::ids::{ClientRef, Db, QueryId};
use coreslot_contract::ack_policy::AckPolicy;
use coreslot_contract::topology::NodeId;
use coreslot_resp::frame::Framer;
use coreslot_resp::{Proto, Reply};
use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

/// The session settings of a link. Clients with equal identities share links.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Identity {
    pub user: Box<[u8]>,
    pub password: Option<Arc<[u8]>>,
    pub name: Vec<u8>,
    pub proto: Proto,
    pub db: Db,
    pub ack_policy: Option<AckPolicy>,
    pub no_touch: bool,
    /// `Some` if CLIENT TRACKING records the keys that the client reads. The value is the NOLOOP option.
    pub tracking: Option<bool>,
    /// The client to which the link is dedicated, if any.
    pub owner: Option<ClientRef>,
}

/// What a link is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Purpose {
    Commands,
    /// Reads from a replica in this node's zone. Holds the maximum replication lag, in milliseconds.
    NearReads(u64),
    /// Receiving pub/sub messages and tracking invalidations.
    Pushes,
    /// One subrequest at a time (`subrequests.rs`). The number tells the links of concurrent subrequests apart.
    Subrequests(u32),
}

/// An expected reply.
#[derive(Clone, Copy)]
pub(super) struct Expected {
    pub client: ClientRef,
    /// The sequence number of the call, among the calls of this client.
    pub call: u64,
    /// The number of replies to discard first: those to the commands before the call's last one.
    pub skip: u32,
}

/// A connection to an upstream node.
pub(super) struct Link {
    pub node: NodeId,
    pub address: SocketAddr,
    pub identity: Arc<Identity>,
    pub purpose: Purpose,
    /// Handshake commands that have not been sent yet.
    pub handshake: Vec<u8>,
    /// The number of handshake replies still expected. The link is established when this is 0.
    pub pending_handshake_replies: usize,
    /// The link's CLIENT ID on the upstream node.
    pub remote_id: Option<i64>,
    pub output: Vec<u8>,
    pub expected: VecDeque<Expected>,
    /// The batch of the subrequest in flight, and its position there.
    pub subrequest: Option<(QueryId, usize)>,
    /// The first retryable error among the current call's discarded replies.
    pub skipped_error: Option<Box<[u8]>>,
    pub input: Vec<u8>,
    pub framer: Framer,
    /// The time (ms) from which timeouts are measured: when the link last received input, or when a command was queued on it
    /// while it was idle.
    pub active_at: u64,
    /// The link's subscriptions, each as a command and a channel.
    pub subscribed: BTreeSet<(&'static str, Arc<[u8]>)>,
}

/// All links of a core.
#[derive(Default)]
pub struct Links {
    pub(super) all: HashMap<LinkId, Link>,
    by_use: HashMap<(NodeId, Purpose, Arc<Identity>), LinkId>,
    last: u64,
    /// The socket operations that the event loop has yet to perform, in order.
    pub orders: Vec<Order>,
}

/// Appends a command to `out` in RESP.
#[inline]
pub(super) fn encode(out: &mut Vec<u8>, args: &[impl AsRef<[u8]>]) {
    Reply::new(out, Proto::Resp2).bulks(args);
}

impl Link {
    /// Returns whether it expects no reply.
    pub fn is_idle(&self) -> bool {
        self.expected.is_empty() && self.subrequest.is_none()
    }

    /// Adds a command to the handshake.
    pub fn add_to_handshake(&mut self, args: &[impl AsRef<[u8]>]) {
        encode(&mut self.handshake, args);
        self.pending_handshake_replies += 1;
    }

    fn build_handshake(&mut self, identity: &Identity) {
        let is_resp3 = identity.proto == Proto::Resp3 || self.purpose == Purpose::Pushes;
        let mut hello: Vec<&[u8]> = vec![b"HELLO", if is_resp3 { b"3" } else { b"2" }];
        hello.extend(identity.password.iter().flat_map(|password| [&b"AUTH"[..], &identity.user, password]));
        if !identity.name.is_empty() {
            hello.extend([&b"SETNAME"[..], &identity.name]);
        }
        self.add_to_handshake(&hello);
        if identity.db != Db(0) {
            self.add_to_handshake(&["SELECT", &identity.db.to_string()]);
        }
        if identity.no_touch {
            self.add_to_handshake(&["CLIENT", "NO-TOUCH", "ON"]);
        }
        match (self.purpose, identity.ack_policy) {
            (Purpose::NearReads(lag), _) => self.add_to_handshake(&["CLIENT", "ROUTE", "REPLICA", &lag.to_string()]),
            (Purpose::Commands, Some(policy)) => {
                self.add_to_handshake(&format!("CLIENT ACK-POLICY {policy}").split(' ').collect::<Vec<_>>())
            }
            _ => {}
        }
    }
}

impl Links {
    pub(super) fn find(&self, node: NodeId, purpose: Purpose, identity: &Arc<Identity>) -> Option<LinkId> {
        self.by_use.get(&(node, purpose, identity.clone())).copied()
    }

    pub(super) fn open(
        &mut self,
        (node, address): (NodeId, SocketAddr),
        purpose: Purpose,
        identity: &Arc<Identity>,
        now: u64,
    ) -> LinkId {
        self.last += 1;
        let id = LinkId(self.last);
        let mut link = Link {
            node,
            address,
            identity: identity.clone(),
            purpose,
            handshake: Vec::new(),
            pending_handshake_replies: 0,
            remote_id: None,
            output: Vec::new(),
            expected: VecDeque::new(),
            subrequest: None,
            skipped_error: None,
            input: Vec::new(),
            framer: Framer::default(),
            active_at: now,
            subscribed: BTreeSet::new(),
        };
        link.build_handshake(identity);
        self.all.insert(id, link);
        self.by_use.insert((node, purpose, identity.clone()), id);
        self.orders.extend([Order::Dial(id, address), Order::Send(id)]);
        id
    }

    /// Returns a link and schedules a send of its output.
    #[inline]
    pub(super) fn for_sending(&mut self, id: LinkId, now: u64) -> Option<&mut Link> {
        let link = self.all.get_mut(&id)?;
        if link.output.is_empty() {
            self.orders.push(Order::Send(id));
            if link.expected.is_empty() {
                link.active_at = now;
            }
        }
        Some(link)
    }

    pub(super) fn close(&mut self, id: LinkId) -> Option<Link> {
        let link = self.all.remove(&id)?;
        self.by_use.remove(&(link.node, link.purpose, link.identity.clone()));
        self.orders.push(Order::Close(id));
        Some(link)
    }

    /// Returns the links for which `wanted` holds.
    pub(super) fn select(&self, wanted: impl Fn(&Link) -> bool) -> Vec<LinkId> {
        self.all.iter().filter(|(_, link)| wanted(link)).map(|(id, _)| *id).collect()
    }

    /// Takes the bytes that are ready to send.
    pub fn take_output(&mut self, id: LinkId) -> Vec<u8> {
        const RESERVED: usize = 16 * 1024;
        match self.all.get_mut(&id) {
            Some(link) if link.pending_handshake_replies > 0 => std::mem::take(&mut link.handshake),
            Some(link) if !link.output.is_empty() => {
                let next = Vec::with_capacity(link.output.len().min(RESERVED));
                std::mem::replace(&mut link.output, next)
            }
            _ => Vec::new(),
        }
    }
}
