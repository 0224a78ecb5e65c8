//! Per-connection state: session, buffered input and pending replies. The driver (`cores`) owns the socket.
//!
//! Invariant: `queue` is empty unless a reply is pending. While it is empty, replies go straight to the turn's output.

pub mod awaited;
pub mod backlog;
mod describe;
pub mod long_argument;
pub mod session;
pub mod subscriptions;
pub mod table;
pub mod tracking;
pub mod transaction;
pub mod withheld;

use crate::base::ids::{ClientRef, ClientSlot, CoreId};
use crate::base::limits;
use crate::contract::settings::Settings;
use crate::data::acl::User;
use crate::data::plane::client::backlog::Backlog;
use crate::data::plane::client::long_argument::LongArgument;
use crate::data::plane::client::session::{Debugging, Login, ReplyMode, Session};
use crate::data::plane::client::tracking::Mode;
use crate::data::plane::client::transaction::Transaction;
use crate::data::plane::client::withheld::{Guard, Withheld};
use crate::data::plane::message::hop::{RunAs, Waiting};
use crate::data::plane::message::replication::ReplicaHandoff;
use crate::data::plane::request::StallReason;
use crate::resp::parse::{ParseState, Span};
use std::collections::VecDeque;
use std::sync::Arc;

/// The index of the scripts' pseudo-client, outside the range of socket slots.
pub const SCRIPT_CLIENT: ClientSlot = ClientSlot(u32::MAX);

/// An entry in a client's reply queue.
pub enum PendingReply {
    /// Bytes that wait for an earlier reply.
    Ready(Vec<u8>),
    /// The reply of a command that is being executed on another core.
    Waiting,
    /// Like `Waiting`, but the reply is discarded.
    Unwanted,
    /// Marks the next reply as needing confirmation.
    Guard(Guard),
}

/// One connection.
pub struct Client {
    /// Its index and generation.
    pub reference: ClientRef,
    /// Its session state.
    pub session: Session,
    /// Received bytes not yet executed.
    pub input: Vec<u8>,
    /// A long argument of the first command in `input`, held in its own buffer.
    pub long_argument: Option<Box<LongArgument>>,
    /// Its read state.
    pub reading: Reading,
    /// The parser's state within `input`.
    pub parse: ParseState,
    /// Replies in order, starting at the first pending one.
    pub queue: VecDeque<PendingReply>,
    /// The number of the reply at the front of `queue`.
    pub front: u32,
    /// Replies awaiting confirmation.
    pub withheld: Option<Box<Withheld>>,
    /// Its most recent hops (commands forwarded to the core that owns their keys).
    pub hops: Hops,
    /// The core that most of its commands go to.
    pub affinity: Affinity,
    /// Why it is stalled, if it is.
    pub stall: Option<StallReason>,
    /// Its blocked command, if any.
    pub waiting: Option<Box<Waiting>>,
    /// Whether commands can skip the session checks.
    pub fast_path: bool,
    /// The index of its part of this turn's shared reply buffer, or [`NO_SEGMENT`].
    pub segment: u32,
    /// A monotonic time (ns) by which all writes acknowledged to this client had been logged.
    pub answered_ns: u64,
    /// Replies not yet written to the socket.
    pub backlog: Backlog,
    /// Its last measured memory usage.
    pub weight: MeasuredMemory,
    /// Whether it reached EOF with replies outstanding.
    pub ended: bool,
    /// Set if the connection is to be handed over to the bus core for replication, once its replies are sent.
    pub handoff: Option<Box<ReplicaHandoff>>,
}

/// A client's read state.
#[derive(Default)]
pub struct Reading {
    /// The size of the input being executed, which is not in `Client::input` during execution.
    pub bytes: usize,
    /// Whether reading is paused.
    pub is_paused: bool,
    /// The number of ticks for which reading has been paused during the current blocking command.
    pub blocked_ticks: u8,
}

/// The commands forwarded for a client since it last had none in flight.
#[derive(Clone, Copy)]
pub struct Hops {
    /// The last hop's reply number.
    pub last: u32,
    /// The destination core, or `None` if there are several.
    pub core: Option<CoreId>,
    /// The turn during which further commands may be forwarded to any core without waiting for these.
    pub turn: u64,
}

impl Hops {
    /// A value of `turn` that matches no turn.
    pub const NEVER: u64 = u64::MAX;

    /// Makes the client's next command wait for these hops.
    pub fn seal(&mut self) {
        (self.core, self.turn) = (None, Hops::NEVER);
    }
}

/// The core that owns most of a client's recently used keys.
#[derive(Clone, Copy, Default)]
pub struct Affinity {
    /// The core.
    pub core: CoreId,
    /// A score that rises with each sampled key that `core` owns, and falls with each key that another core owns.
    pub lead: u8,
    /// Whether the client must stay on this core, because it was chosen as a tracking REDIRECT target and is addressed here.
    pub is_pinned: bool,
}

/// The value of `segment` for a client with no output in this turn.
pub const NO_SEGMENT: u32 = u32::MAX;

impl Client {
    /// Returns whether its transaction is executing.
    pub fn is_in_exec(&self) -> bool {
        self.session.multi.as_ref().is_some_and(|transaction| transaction.running.is_some())
    }

    /// Creates the state of a new connection.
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
            weight: MeasuredMemory::default(),
            ended: false,
            handoff: None,
        };
        client.refresh_fast_path();
        client
    }

    /// Recomputes `fast_path`. Call this after any session change that could affect it.
    pub fn refresh_fast_path(&mut self) {
        self.fast_path = self.session.is_plain() && !self.session.ends.is_proxied;
    }

    /// Returns the size of the buffered input.
    pub fn input_bytes(&self) -> usize {
        self.input.len() + self.long_argument.as_ref().map_or(0, |long| long.received())
    }

    /// Stores `bytes` in the empty input buffer, reserving `needed` bytes.
    pub fn keep_input(&mut self, bytes: &[u8], needed: usize) {
        let Some(argument) = self.find_long_argument() else {
            self.input.reserve(needed);
            return self.input.extend_from_slice(bytes);
        };
        let (head, came) = bytes.split_at(argument.start);
        self.input.extend_from_slice(head);
        self.begin_long_argument(argument, came);
    }

    /// Moves the command's first long argument, if incomplete, to its own buffer.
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

    /// Returns a monotonic time (ns) by which all of the client's answered commands had completed. `u64::MAX` means now.
    pub fn answered_at(&self) -> u64 {
        if self.segment == NO_SEGMENT { self.answered_ns } else { u64::MAX }
    }

    /// Reserves a queue entry for an asynchronous reply, and returns its number.
    pub fn reserve_reply(&mut self) -> u32 {
        let silent = self.session.reply_mode.is_silent();
        if silent {
            self.answered_ns = u64::MAX;
        }
        self.push_pending(if silent { PendingReply::Unwanted } else { PendingReply::Waiting })
    }

    /// Delays all later replies until the returned reply number is delivered.
    pub fn delay_replies(&mut self) -> u32 {
        self.push_pending(PendingReply::Unwanted)
    }

    fn push_pending(&mut self, owed: PendingReply) -> u32 {
        self.queue.push_back(owed);
        self.front.wrapping_add(self.queue.len() as u32 - 1)
    }

    /// Returns whether hops may be in flight.
    #[inline(always)]
    pub fn has_hops(&self) -> bool {
        !self.queue.is_empty() && (self.hops.last.wrapping_sub(self.front) as usize) < self.queue.len()
    }

    /// Returns whether all its outstanding commands belong to one round in flight.
    #[inline]
    pub fn awaits_round(&self) -> bool {
        self.has_hops() && self.hops.core.is_none() && self.stall.is_none()
    }

    /// Returns whether reply `number` is still pending.
    pub fn is_pending(&self, number: u32) -> bool {
        let place = number.wrapping_sub(self.front) as usize;
        matches!(self.queue.get(place), Some(PendingReply::Waiting | PendingReply::Unwanted))
    }

    /// Returns whether a push message may bypass the reply queue: it is empty, or has only a blocked command.
    pub fn takes_messages_at_once(&self) -> bool {
        self.queue.is_empty() || self.waiting.is_some() && self.queue.len() == 1
    }

    /// Returns the buffer for a reply that is ready but must wait for earlier replies.
    pub fn tail(&mut self) -> &mut Vec<u8> {
        if !matches!(self.queue.back(), Some(PendingReply::Ready(_))) {
            self.queue.push_back(PendingReply::Ready(Vec::new()));
        }
        match self.queue.back_mut() {
            Some(PendingReply::Ready(bytes)) => bytes,
            _ => unreachable!("pushed above"),
        }
    }

    /// Returns its approximate memory usage in bytes.
    pub fn memory(&self) -> usize {
        let session = &self.session;
        let queued = session.multi.as_ref().map_or(0, |transaction| transaction.bytes);
        // Each watch counts twice, because the store also has an entry for it.
        let watched: usize = session.watches.iter().map(|watch| 2 * (size_of_val(watch) + watch.key.len())).sum();
        let subscribed = session.subscriptions.as_ref().map_or(0, |subscriptions| subscriptions.memory());
        let prefixes = match session.tracking.as_deref().map(|tracking| &tracking.mode) {
            // Each prefix is stored three times: per client, per core and node-wide.
            Some(Mode::Broadcast(prefixes)) => {
                prefixes.iter().map(|prefix| 3 * (size_of_val(prefix) + prefix.len())).sum()
            }
            _ => 0,
        };
        let input = self.input_bytes() + self.reading.bytes + self.parse.heap_bytes();
        let library = session.library.as_deref();
        let library = library.map_or(0, |library| size_of_val(library) + library.name.len() + library.version.len());
        size_of_val(self)
            + library
            + session.name.len()
            + session.login.password.as_ref().map_or(0, |password| password.len())
            + self.waiting.as_ref().map_or(0, |waiting| waiting.bytes)
            + input
            + self.output_bytes()
            + queued
            + watched
            + subscribed
            + prefixes
    }

    /// Returns the size of the replies waiting for the socket, for earlier replies or for confirmation.
    pub fn output_bytes(&self) -> usize {
        let queued: usize =
            self.queue.iter().map(|owed| if let PendingReply::Ready(bytes) = owed { bytes.len() } else { 0 }).sum();
        self.backlog.bytes() + queued + self.withheld_bytes()
    }

    /// Returns how many bytes of replies wait to be confirmed.
    pub fn withheld_bytes(&self) -> usize {
        self.withheld.as_ref().map_or(0, |withheld| withheld.bytes())
    }

    /// Discards the client's pending and future replies.
    pub fn silence(&mut self) {
        self.session.reply_mode = ReplyMode::Discard;
        self.refresh_fast_path();
        (self.backlog.unsent, self.backlog.parcels) = (Vec::new(), None);
        for owed in &mut self.queue {
            *owed = match owed {
                PendingReply::Ready(_) | PendingReply::Guard(_) => PendingReply::Ready(Vec::new()),
                PendingReply::Waiting | PendingReply::Unwanted => PendingReply::Unwanted,
            };
        }
    }

    /// Returns whether a client exceeds `client-output-buffer-limit`, and logs it if so. `fresh` counts reply bytes
    /// about to be sent.
    #[inline]
    pub fn exceeds_output_limit(&mut self, mut fresh: usize, settings: &Settings, now: u64) -> bool {
        let mut limit =
            if self.session.is_listening() { settings.output_limit_pubsub } else { settings.output_limit_normal };
        if limit.hard == 0 && limit.soft == 0 && self.session.login.authenticated {
            return false;
        }
        if !self.session.login.authenticated {
            limit.hard = limits::MAX_STRANGER_OUTPUT;
            if self.backlog.in_flight == 0 {
                // Count only what remains unsent: the socket may accept all of it.
                fresh = 0;
            }
        }
        let bytes = (self.output_bytes() + fresh) as u64;
        let over_hard = limit.hard > 0 && bytes > limit.hard;
        let over_soft = limit.soft > 0 && bytes > limit.soft;
        if !over_soft {
            self.backlog.over_soft_since = 0;
        } else if self.backlog.over_soft_since == 0 {
            self.backlog.over_soft_since = now;
        }
        let too_long = over_soft && now.saturating_sub(self.backlog.over_soft_since) > limit.soft_seconds * 1000;
        if over_hard || too_long {
            self.backlog.in_flight += fresh;

            let line = self.describe_for_log(now);
            log::warn!("Client {line} scheduled to be closed ASAP for overcoming of output buffer limits.");
        }
        over_hard || too_long
    }

    /// Returns whether it is blocked in WAIT or WAITAOF.
    pub fn waits_for_replicas(&self) -> bool {
        let command = self.session.activity.executing.map(|command| command.spec.full_name());
        matches!(command, Some("wait" | "waitaof")) && self.stall == Some(StallReason::Answer)
    }

    /// Clears ASKING, which lasts for one command or transaction.
    pub fn forget_asking(&mut self) {
        if self.session.multi.is_none() && std::mem::take(&mut self.session.asking) {
            self.refresh_fast_path();
        }
    }

    /// Authenticates it as `user`.
    pub fn log_in(&mut self, user: Arc<User>, password: Option<Arc<[u8]>>) {
        self.session.login = Login { user, identified: true, authenticated: true, password };
        self.session.renew_acting_user();
        self.refresh_fast_path();
    }

    /// Returns the ACL identity for its script, or `None` if unrestricted.
    pub fn run_as(&self, now: u64) -> Option<Box<RunAs>> {
        let user = self.session.acting_user();
        (!user.is_unrestricted()).then(|| Box::new(RunAs { user: user.clone(), client: self.describe(now) }))
    }

    /// Leaves MULTI.
    pub fn take_transaction(&mut self) -> Option<Box<Transaction>> {
        let transaction = self.session.multi.take();
        self.session.asking = false;
        self.refresh_fast_path();
        transaction
    }

    /// Returns the debug mode for the client's next script, if any.
    pub fn debugging(&self) -> Option<Debugging> {
        self.session.debugging.filter(|_| !self.is_in_exec())
    }

    /// Returns the transaction of a client that is in MULTI or EXEC.
    #[inline]
    pub fn transaction(&mut self) -> &mut Transaction {
        self.session.multi.as_deref_mut().expect("the client has a transaction")
    }
}

/// A client's last measured memory usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MeasuredMemory {
    /// The usage in bytes.
    pub bytes: u64,
    /// Whether the client may be evicted.
    pub(crate) evictable: bool,
}
