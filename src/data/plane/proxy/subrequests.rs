//! *Subrequests*: commands that this node sends to other nodes for a client, and whose replies it uses itself. They only read, or can be
//! repeated. A *batch* of them is sent at once, and completes with one reply for each.
//!
//! A subrequest may take long, so it has a link to itself until it is answered. The link logs in as the client.

use super::Relay;
use super::calls::{UNREACHABLE, is_unavailable};
use super::links::{Identity, Link, Purpose};
use coreslot_base::hash::HashMap;
use coreslot_base::ids::{ClientRef, ClientSlot, Db, QueryId};
use coreslot_contract::topology::{NodeFlags, NodeId};
use coreslot_resp::{Error, Proto, Reply};
use std::sync::Arc;

/// How long a subrequest may take once its client's input has ended.
const HALF_CLOSED_MS: u64 = 1000;

/// The replies to a batch, in its order.
pub(crate) type Replies = Vec<Vec<u8>>;

struct Batch {
    client: ClientRef,
    /// The monotonic time in milliseconds after which its subrequests are given up.
    deadline_ms: Option<u64>,
    replies: Replies,
    missing: usize,
}

/// One core's batches, by the query that waits for each.
#[derive(Default)]
pub(super) struct Subrequests {
    open: HashMap<QueryId, Batch>,
    complete: Vec<(QueryId, Replies)>,
}

impl Subrequests {
    pub fn complete(&mut self, (query, position): (QueryId, usize), reply: &[u8]) {
        let batch = self.open.get_mut(&query).expect("a batch stays open until its last reply");
        batch.replies[position] = reply.to_vec();
        batch.missing -= 1;
        if batch.missing == 0 {
            self.complete.extend(self.open.remove(&query).map(|batch| (query, batch.replies)));
        }
    }

    /// Completes the batches that had nothing to wait for.
    pub fn end_waits(&mut self) {
        let ended = self.open.extract_if(|_, batch| batch.missing == 0);
        self.complete.extend(ended.map(|(query, batch)| (query, batch.replies)));
    }

    pub fn take_complete(&mut self) -> Option<(QueryId, Replies)> {
        self.complete.pop()
    }
}

impl Relay<'_> {
    /// Sends encoded commands. If none can be sent, the batch completes at the next tick, so an empty one is a pause.
    pub(crate) fn send_subrequests(
        &mut self,
        (at, query): (ClientSlot, QueryId),
        subrequests: Vec<(NodeId, Vec<u8>)>,
        deadline_ms: Option<u64>,
    ) {
        let (client, login) = (self.clients[at].reference, &self.clients[at].session.login);
        let identity = Arc::new(Identity {
            user: login.user.name.clone(),
            password: login.password.clone(),
            name: Vec::new(),
            proto: Proto::Resp2,
            db: Db(0),
            ack_policy: None,
            no_touch: false,
            tracking: None,
            owner: None,
        });
        let mut batch = Batch { client, deadline_ms, replies: vec![Vec::new(); subrequests.len()], missing: 0 };
        for (position, (node, command)) in subrequests.into_iter().enumerate() {
            match self.link_for_subrequest(node, &identity) {
                Ok(Some(link)) => {
                    (link.output, link.subrequest) = (command, Some((query, position)));
                    batch.missing += 1;
                }
                Ok(None) => batch.replies[position] = UNREACHABLE.to_vec(),
                Err(error) => Reply::new(&mut batch.replies[position], Proto::Resp2).error(&error),
            }
        }
        self.proxy.subrequests.open.insert(query, batch);
    }

    /// Returns an idle link, or `None` if the node is unavailable.
    fn link_for_subrequest(&mut self, node: NodeId, identity: &Arc<Identity>) -> Result<Option<&mut Link>, Error> {
        let Some(index) = self.topology.nodes.iter().position(|view| view.id == node && !is_unavailable(view)) else {
            return Ok(None);
        };
        let links = &self.proxy.links;
        let candidates = (0..).map(Purpose::Subrequests).map(|purpose| (purpose, links.find(node, purpose, identity)));
        let mut usable = candidates.filter(|(_, id)| id.is_none_or(|id| links.all[&id].is_idle()));
        let id = match usable.next().expect("the number of links is finite") {
            (_, Some(id)) => id,
            (purpose, None) => self.open_link(index as u16, purpose, identity)?,
        };
        Ok(self.proxy.links.for_sending(id, self.now))
    }

    /// Returns whether a link's subrequest is no longer worth waiting for. Closing the link stops it on the other node.
    pub(super) fn is_abandoned(&self, link: &Link) -> bool {
        let Some((query, _)) = link.subrequest else { return false };
        let batch = &self.proxy.subrequests.open[&query];
        let node = self.topology.nodes.iter().find(|node| node.id == link.node);
        // A client that has only closed its sending side still gets a prompt answer.
        let is_late = self.now > link.active_at + HALF_CLOSED_MS;
        self.clients.get(batch.client).is_none_or(|client| client.session.closing || client.ended && is_late)
            || batch.deadline_ms.is_some_and(|deadline| self.now > deadline)
            || node.is_none_or(|node| node.flags.any(NodeFlags::PFAIL))
    }
}
