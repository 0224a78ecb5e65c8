//! A connection as the data plane sees it: who it is, what it sent, what it is owed.
//!
//! Owned by the core that accepted it. The driver (`cores`) owns the socket; here are only bytes.
//! Invariant: `queue` is empty unless a reply is owed by somebody else (another core, the bus core);
//! replies that can be written at once go straight to the turn's outbox and never pass through here.

pub mod awaited;
pub mod backlog;
pub mod long_argument;
pub mod session;
pub mod subscriptions;
pub mod table;
pub mod tracking;
pub mod transaction;
pub mod withheld;

use crate::base::ids::{ClientRef, ClientSlot, CoreId};
use crate::data::exec::TimeoutReply;
use crate::data::plane::client::backlog::Backlog;
use crate::data::plane::client::long_argument::LongArgument;
use crate::data::plane::client::session::Session;
use crate::data::plane::client::tracking::Mode;
use crate::data::plane::client::withheld::{Guard, Withheld};
use crate::data::plane::message::replication::ReplicaHandoff;
use crate::data::plane::request::StallReason;
use crate::resp::parse::{ParseState, Span};
use crate::slot::Slot;
use std::collections::VecDeque;

/// The place of the client that executes the commands of a script, beyond all that sockets can have.
pub const SCRIPT_CLIENT: ClientSlot = ClientSlot(u32::MAX);

/// One place in the order of replies.
pub enum PendingReply {
    /// Bytes that wait for an earlier reply.
    Ready(Vec<u8>),
    /// The reply of a command that is being executed on another core.
    Waiting,
    /// The same, of a client that wants no reply to it.
    Unwanted,
    /// No reply: the next one is to be confirmed.
    Guard(Guard),
}

/// One connection.
pub struct Client {
    /// Its place and life.
    pub reference: ClientRef,
    /// Who it is.
    pub session: Session,
    /// Bytes that came and were not executed yet.
    pub input: Vec<u8>,
    /// An argument that belongs to `input`.
    pub long_argument: Option<Box<LongArgument>>,
    /// How its input is taken.
    pub reading: Reading,
    /// Where the parser stands in `input`.
    pub parse: ParseState,
    /// Replies owed in order, from the first that is not ready.
    pub queue: VecDeque<PendingReply>,
    /// The number of the reply at the front of `queue`.
    pub front: u32,
    /// Replies that are made, and wait to be confirmed.
    pub withheld: Option<Box<Withheld>>,
    /// Its last commands that have hopped.
    pub hops: Hops,
    /// The core that most of its commands go to.
    pub affinity: Affinity,
    /// Why its input waits, if it does.
    pub stall: Option<StallReason>,
    /// How its last command waits for a key, if it does.
    pub waiting: Option<Box<Waiting>>,
    /// Whether the common case holds: a command can be executed without looking at the session.
    pub fast_path: bool,
    /// Its part of this turn's outbox, by index; `u32::MAX`: none yet.
    pub segment: u32,
    /// When its last reply left: a time on the monotonic clock, in ns, by which all is logged that it is about.
    pub answered_ns: u64,
    /// Replies on their way to a slow socket.
    pub backlog: Backlog,
    /// Bytes of memory it took when it was last weighed.
    pub weight: Weight,
    /// Whether it will send no more, but is owed replies.
    pub ended: bool,
    /// Set when it is to leave for the bus core, as soon as it has its replies.
    pub handoff: Option<Box<ReplicaHandoff>>,
}

/// How a client's input is taken.
#[derive(Default)]
pub struct Reading {
    /// Bytes being executed, which are not in its `input` then.
    pub bytes: usize,
    /// Whether the driver was told to stop reading from it.
    pub is_paused: bool,
}

/// The commands of a client that have hopped since it last had none under way.
#[derive(Clone, Copy)]
pub struct Hops {
    /// The place of the last one's reply.
    pub last: u32,
    /// The core that has them all; none: they are on several.
    pub core: Option<CoreId>,
    /// The turn in which more may follow them to any core.
    pub turn: u64,
}

/// The core that owns the keys of most of a client's commands lately.
#[derive(Clone, Copy, Default)]
pub struct Affinity {
    /// The core.
    pub core: CoreId,
    /// By how many samples it leads.
    pub lead: u8,
    /// Whether the client stays where it is: others know it by its place.
    pub is_pinned: bool,
}

/// `segment` of a client that has none.
pub const NO_SEGMENT: u32 = u32::MAX;

impl Client {
    /// Returns whether its transaction is executing.
    pub fn is_in_exec(&self) -> bool {
        self.session.multi.as_ref().is_some_and(|transaction| transaction.running.is_some())
    }

    /// A new connection.
    pub fn new(reference: ClientRef, session: Session) -> Client {
        let mut client = Client {
            reference,
            session,
            input: Vec::new(),
            long_argument: None,
            reading: Reading::default(),
            parse: ParseState::default(),
            queue: VecDeque::new(),
            front: 0,
            withheld: None,
            hops: Hops { last: u32::MAX, core: None, turn: 0 },
            affinity: Affinity::default(),
            stall: None,
            waiting: None,
            fast_path: false,
            segment: NO_SEGMENT,
            answered_ns: 0,
            backlog: Backlog::default(),
            weight: Weight::default(),
            ended: false,
            handoff: None,
        };
        client.refresh_fast_path();
        client
    }

    /// Recomputes `fast_path`; call after any change of the session that could touch it.
    pub fn refresh_fast_path(&mut self) {
        self.fast_path = self.session.is_plain() && !self.session.ends.is_proxied;
    }

    /// Returns how many bytes of its input are kept.
    pub fn input_bytes(&self) -> usize {
        self.input.len() + self.long_argument.as_ref().map_or(0, |long| long.received())
    }

    /// Keeps `bytes` as its input, for which `needed` are expected. It has none.
    pub fn keep_input(&mut self, bytes: &[u8], needed: usize) {
        let Some(argument) = self.find_long_argument() else {
            self.input.reserve(needed);
            return self.input.extend_from_slice(bytes);
        };
        let (head, came) = bytes.split_at(argument.start);
        self.input.extend_from_slice(head);
        self.begin_long_argument(argument, came);
    }

    /// Has a long argument that is on its way go to memory of its own, if it is the command's first.
    pub fn cut_out_long_argument(&mut self) {
        if let Some(argument) = self.find_long_argument() {
            let came = self.input.split_off(argument.start);
            self.begin_long_argument(argument, &came);
        }
    }

    fn find_long_argument(&self) -> Option<Span> {
        self.parse.large_argument().filter(|_| self.long_argument.is_none() && !self.session.closing)
    }

    fn begin_long_argument(&mut self, argument: Span, came: &[u8]) {
        self.long_argument = Some(Box::new(LongArgument::cut_out(&mut self.input, argument, came)));
        self.parse = ParseState::default();
    }

    /// Returns when all was done that it has been answered for; `u64::MAX`: just now.
    pub fn answered_at(&self) -> u64 {
        if self.segment == NO_SEGMENT { self.answered_ns } else { u64::MAX }
    }

    /// Takes the next place in the order of replies for a reply that others will make; its number.
    pub fn owe(&mut self) -> u32 {
        let silent = self.session.reply_mode.is_silent();
        if silent {
            self.answered_ns = u64::MAX;
        }
        self.take_place(if silent { PendingReply::Unwanted } else { PendingReply::Waiting })
    }

    /// Holds back all replies that are made from now on until others have answered under the returned number.
    pub fn hold_replies_back(&mut self) -> u32 {
        self.take_place(PendingReply::Unwanted)
    }

    fn take_place(&mut self, owed: PendingReply) -> u32 {
        self.queue.push_back(owed);
        self.front.wrapping_add(self.queue.len() as u32 - 1)
    }

    /// Returns whether commands that have hopped may be under way.
    #[inline(always)]
    pub fn has_hops(&self) -> bool {
        !self.queue.is_empty() && (self.hops.last.wrapping_sub(self.front) as usize) < self.queue.len()
    }

    /// Returns whether all that it has sent is of one round, which is still under way.
    #[inline]
    pub fn gets_more_soon(&self) -> bool {
        self.has_hops() && self.hops.core.is_none() && self.stall.is_none()
    }

    /// Returns whether reply number `number` is still owed by others.
    pub fn is_owed(&self, number: u32) -> bool {
        let place = number.wrapping_sub(self.front) as usize;
        matches!(self.queue.get(place), Some(PendingReply::Waiting | PendingReply::Unwanted))
    }

    /// Returns whether a message need not wait for replies: none is owed, or only one that waits for a key, which may take long.
    pub fn takes_messages_at_once(&self) -> bool {
        self.queue.is_empty() || self.waiting.is_some() && self.queue.len() == 1
    }

    /// The buffer for a reply that is ready but has earlier ones to wait for.
    pub fn tail(&mut self) -> &mut Vec<u8> {
        if !matches!(self.queue.back(), Some(PendingReply::Ready(_))) {
            self.queue.push_back(PendingReply::Ready(Vec::new()));
        }
        match self.queue.back_mut() {
            Some(PendingReply::Ready(bytes)) => bytes,
            _ => unreachable!("pushed above"),
        }
    }

    /// Bytes of memory it takes, about.
    pub fn memory(&self) -> usize {
        let session = &self.session;
        let queued = session.multi.as_ref().map_or(0, |transaction| transaction.bytes);
        let watched: usize = session.watches.iter().map(|watch| size_of_val(watch) + watch.key.len()).sum();
        let heard = session.subscriptions.as_ref().map_or(0, |subscriptions| subscriptions.memory());
        let prefixes = match session.tracking.as_deref().map(|tracking| &tracking.mode) {
            // Once here, once for all of its core's clients, and its part of what every core knows.
            Some(Mode::Broadcast(prefixes)) => {
                prefixes.iter().map(|prefix| 3 * (size_of_val(prefix) + prefix.len())).sum()
            }
            _ => 0,
        };
        let input = self.input_bytes() + self.reading.bytes;
        let library = session.library.as_deref();
        let library = library.map_or(0, |library| size_of_val(library) + library.name.len() + library.version.len());
        size_of_val(self)
            + library
            + session.name.len()
            + input
            + self.output_bytes()
            + queued
            + watched
            + heard
            + prefixes
    }

    /// Bytes of replies that wait for the socket or for earlier replies.
    pub fn output_bytes(&self) -> usize {
        let queued: usize =
            self.queue.iter().map(|owed| if let PendingReply::Ready(bytes) = owed { bytes.len() } else { 0 }).sum();
        self.backlog.bytes() + queued + self.withheld_bytes()
    }

    /// Returns how many bytes of replies wait to be confirmed.
    pub fn withheld_bytes(&self) -> usize {
        self.withheld.as_ref().map_or(0, |withheld| withheld.bytes())
    }
}

/// How a client's command waits, as its home core knows it.
pub struct Waiting {
    /// The place of its reply.
    pub(crate) number: u32,
    /// The cores whose stores it needs, in whose queues it is.
    pub(crate) cores: Vec<CoreId>,
    /// The slots of its keys: of the first at least, of all if they lie on several cores.
    pub(crate) slots: Vec<Slot>,
    pub(crate) deadline: Option<u64>,
    pub(crate) timeout_reply: TimeoutReply,
}

/// What a client weighed when it was last weighed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Weight {
    /// Its bytes of memory.
    pub bytes: u64,
    /// Whether it counts among those that may be evicted.
    pub(crate) evictable: bool,
}
