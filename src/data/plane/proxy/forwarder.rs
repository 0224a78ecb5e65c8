//! Per-client proxy state: routes, and the calls in flight. A *call* is a request that the proxy sends on a *link*, which is a
//! connection to a node.
//!
//! # Ordering
//!
//! Calls in flight together form a *wave*. A wave uses one topology, so calls for a slot share a link. Once a node has rejected a
//! call, no new calls join the wave. When the other calls have been answered, the rejected calls are retried in order. If a
//! later, conflicting call for the same slot has already completed, a retry would reorder the two, so the rejected call fails
//! instead (unless it was redirected). Calls to different nodes run concurrently.

use super::links::Identity;
use super::merge::Merge;
use crate::links::LinkId;
use coreslot_base::ids::ClientRef;
use coreslot_base::limits;
use coreslot_base::simulation::Threshold;
use coreslot_slot::Slot;
use std::ops::Range;
use std::sync::Arc;

/// The lower bound on a wave's call limit.
const MIN_CALLS: usize = 16;

/// The state of one proxied client.
pub(super) struct Forwarder {
    pub client: ClientRef,
    pub identity: Arc<Identity>,
    pub wave: Wave,
    /// The version of the topology (`Proxy::generation`) for which the wave and `routes` are valid.
    pub generation: u64,
    /// The cached link to each node, with the node's index in the topology.
    pub routes: Vec<(u16, LinkId)>,
    /// Whether the wave consists of reads that a replica in this node's availability zone may serve.
    pub is_near: bool,
    /// The slot of the watched keys, and the link on which WATCH was sent. If there is no link, the keys may have changed
    /// undetected, so EXEC aborts.
    pub watch: Option<(Slot, Option<LinkId>)>,
    /// The links on which push messages for this client arrive.
    pub listeners: Vec<LinkId>,
    /// Whether the client's input buffer is filling up. The client might not read replies until it has sent everything, so
    /// backpressure could deadlock it. Its commands are therefore forwarded even while it has unread output.
    pub is_flooding: bool,
}

/// A group of one client's calls that are in flight together. The wave ends when all of them have completed.
#[derive(Default)]
pub(super) struct Wave {
    pub calls: Vec<Call>,
    /// The sequence number of the first call.
    pub first: u64,
    /// The encoded commands of all calls.
    pub text: Vec<u8>,
    pub gathers: Vec<Gather>,
    /// The number of calls in [`State::Sent`].
    pub sent: usize,
    /// The number of calls that are not in [`State::Done`].
    pub open: usize,
    /// The time (ms) at which the wave started or, after a rejection, the time of the first rejection.
    pub since: u64,
    /// The number of retries so far, or `None` if no call has been rejected.
    pub retries: Option<u32>,
    pub reply_bytes: usize,
    /// The wave's call limit: the number of calls whose replies would fill [`limits::PROXY_WINDOW`], estimated from the previous
    /// wave. The limit can at most double from one wave to the next.
    window: usize,
}

/// One or more commands sent to one node. Only the last reply is used.
pub(super) struct Call {
    pub text: Range<usize>,
    pub skip: u32,
    pub target: Target,
    pub kind: Kind,
    pub sink: Sink,
    pub state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    /// The owner of this slot.
    Slot(Slot),
    /// This link, and no other.
    Link(LinkId),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// Safe to retry.
    Read,
    /// Like `Read`, but excluded from tracking.
    UntrackedRead,
    Write,
    /// May block indefinitely. The call is retried after a link failure: if it had already popped an element, that element was
    /// lost with the reply in any case.
    Blocking,
    /// A call whose reply is not essential, so it is abandoned after a short timeout.
    Optional,
    Watch,
    /// A transaction after WATCH. It is aborted if the link that holds the watches is lost.
    WatchedExec,
}

/// Where the reply goes.
#[derive(Clone, Copy)]
pub(super) enum Sink {
    /// To the client, as this reply number.
    Client(u32),
    /// Into a merged reply: the index in `Wave::gathers`, and the part's index.
    Gather(u32, u32),
}

pub(super) enum State {
    Sent,
    /// Rejected with this error, without being executed.
    Refused(Box<[u8]>),
    Done,
}

/// A command whose reply is merged from several upstream replies.
pub(super) struct Gather {
    pub merge: Merge,
    pub number: u32,
    pub parts: Vec<Vec<u8>>,
    pub missing: usize,
}

impl Wave {
    /// Returns whether another call may join.
    #[inline]
    pub fn has_room(&self) -> bool {
        self.retries.is_none()
            && self.calls.len() < self.window.max(MIN_CALLS)
            && self.text.len() < Threshold::PauseInput.get()
    }

    pub fn is_blocked(&self) -> bool {
        self.calls.last().is_some_and(|call| call.kind == Kind::Blocking)
    }

    /// Returns the index in `calls` of the call with sequence number `call`, if that call is still awaiting its reply.
    #[inline]
    pub fn index_of(&self, call: u64) -> Option<usize> {
        let index = call.checked_sub(self.first)? as usize;
        matches!(self.calls.get(index)?.state, State::Sent).then_some(index)
    }

    /// Begins the next wave.
    pub fn clear(&mut self) {
        const KEPT_CALLS: usize = 128;
        if let Some(calls) =
            (Threshold::ProxyWindow.get() * self.calls.len()).checked_div(std::mem::take(&mut self.reply_bytes))
        {
            self.window = calls.min(self.window.max(2 * self.calls.len())).min(Threshold::MaxOwedReplies.get());
        }
        self.first += self.calls.len() as u64;
        self.calls.clear();
        self.calls.shrink_to(KEPT_CALLS);
        self.text.clear();
        self.text.shrink_to(limits::KEEP_INPUT);
        self.gathers.clear();
        self.retries = None;
    }
}
