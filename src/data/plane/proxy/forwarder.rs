//! What is kept for one proxied client: the calls that it has under way, and how it reaches nodes.
//!
//! # Order
//!
//! Calls that are under way together are a *wave*, and all go by one topology: so those of a slot share a link. When one is refused,
//! no more join, and when all others are answered the refused ones are sent again in their order. One that a later call for its slot
//! has overtaken is not: its client gets an error instead. Calls for different nodes are executed side by side.

use super::links::Identity;
use super::merge::Merge;
use crate::base::ids::ClientRef;
use crate::base::limits;
use crate::data::plane::links::LinkId;
use crate::slot::Slot;
use std::ops::Range;
use std::sync::Arc;

/// See the module's header.
pub(super) struct Forwarder {
    pub client: ClientRef,
    pub identity: Arc<Identity>,
    pub wave: Wave,
    /// The topology that the wave and `routes` are of.
    pub generation: u64,
    /// The link for the slots of each node, by its place in the topology, as far as it was needed.
    pub routes: Vec<(u16, LinkId)>,
    /// Whether the wave is of reads that replicas may answer.
    pub is_near: bool,
    /// The slot of its watched keys, and the link that watches them; none: they may have changed unseen.
    pub watch: Option<(Slot, Option<LinkId>)>,
    /// The links on which it hears pushes.
    pub listeners: Vec<LinkId>,
}

/// The calls of a client since it last had none under way.
#[derive(Default)]
pub(super) struct Wave {
    pub calls: Vec<Call>,
    /// The number of the first.
    pub first: u64,
    /// Their commands.
    pub text: Vec<u8>,
    pub gathers: Vec<Gather>,
    /// How many are [`State::Sent`], and how many are not [`State::Done`].
    pub sent: usize,
    pub open: usize,
    /// When it began, or a call was first refused, in ms; and how often refused ones were sent again.
    pub since: u64,
    pub tries: Option<u32>,
}

/// One or more commands for one node, of which the last reply counts.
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
    /// Whoever has this slot.
    Slot(Slot),
    /// This link, and no other.
    Link(LinkId),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// It can be repeated.
    Read,
    /// The same, and a tracking client does not want its keys remembered.
    UntrackedRead,
    Write,
    /// It may wait for ever, and is repeated: what it took is lost with its reply anyway.
    Blocking,
    /// It is not waited for long.
    Optional,
    Watch,
    /// A transaction that is not executed if its link is gone.
    WatchedExec,
}

/// Where the reply goes.
#[derive(Clone, Copy)]
pub(super) enum Sink {
    /// To this place in the client's order.
    Client(u32),
    /// To this part of that gather.
    Gather(u32, u32),
}

pub(super) enum State {
    Sent,
    /// It was not executed, for this error.
    Refused(Box<[u8]>),
    Done,
}

/// A command whose reply is made of several.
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
        self.tries.is_none() && self.calls.len() < limits::MAX_OWED_REPLIES && self.text.len() < limits::PAUSE_INPUT
    }

    pub fn is_blocked(&self) -> bool {
        self.calls.last().is_some_and(|call| call.kind == Kind::Blocking)
    }

    /// Returns the place of a call that waits for its reply.
    #[inline]
    pub fn place_of(&self, call: u64) -> Option<usize> {
        let place = call.checked_sub(self.first)? as usize;
        matches!(self.calls.get(place)?.state, State::Sent).then_some(place)
    }

    /// Begins the next wave.
    pub fn clear(&mut self) {
        const KEPT_CALLS: usize = 128;
        self.first += self.calls.len() as u64;
        self.calls.clear();
        self.calls.shrink_to(KEPT_CALLS);
        self.text.clear();
        self.text.shrink_to(limits::KEEP_INPUT);
        self.gathers.clear();
        self.tries = None;
    }
}
