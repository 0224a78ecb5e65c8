//! Per-connection state: session, buffered input and pending replies. The data core's event loop owns the socket.
//!
//! Invariant: `Client::queue` is empty unless a reply is *pending*, that is, its position is reserved but its content has not
//! arrived. While the queue is empty, replies are written directly to the turn's output buffer.

pub mod awaited;
pub mod backlog;
#[doc(hidden)]
pub mod charge;
mod describe;
mod gaps;
pub mod long_argument;
pub(crate) mod placement;
pub mod session;
pub mod subscriptions;
pub mod table;
pub mod tracking;
pub mod transaction;
pub mod withheld;

use crate::client::backlog::Backlog;
use crate::client::long_argument::LongArgument;
use crate::client::session::{Debugging, Login, ReplyMode, Session};
use crate::client::tracking::Mode;
use crate::client::transaction::Transaction;
use crate::client::withheld::{Guard, Withheld};
use crate::message::hop::{RunAs, Waiting};
use crate::message::replication::ReplicaHandoff;
use crate::recorder::Wait;
use crate::request::StallReason;
use coreslot_base::ids::{ClientRef, ClientSlot, CoreId};
use coreslot_base::limits;
use coreslot_base::parcel::Parcel;
use coreslot_command::acl::User;
use coreslot_contract::settings::Settings;
use coreslot_resp::parse::{ParseState, Span};
use placement::Placement;
use std::collections::VecDeque;
use std::sync::Arc;

/// The index of the pseudo-client that executes the commands called by scripts. No real connection has this index.
pub const SCRIPT_CLIENT: ClientSlot = ClientSlot(u32::MAX);

/// An entry in a client's reply queue.
pub enum PendingReply {
    /// Completed replies that are queued behind a pending one.
    Ready(Vec<u8>),
    /// The reply of a command that is being executed on another core.
    Waiting,
    /// Like `Waiting`, but the reply is discarded.
    Unwanted,
    /// Marks the next reply as needing *confirmation* before it is sent: the fsync or the replica acknowledgements that its
    /// `ack-policy` requires. It also stands for a gap (`gaps.rs`).
    Guard(Guard),
}

/// One connection.
pub struct Client {
    /// The client's index in the core's client table, and the generation of that table entry.
    pub reference: ClientRef,
    /// Its session state.
    pub session: Session,
    /// Received bytes not yet executed.
    pub input: Vec<u8>,
    /// The long arguments of the first command in `input`, held in their own buffers.
    pub long_argument: Option<Box<LongArgument>>,
    /// Its read state.
    pub reading: Reading,
    /// The parser's state within `input`.
    pub parse: ParseState,
    /// Replies in order, starting at the first pending one.
    pub queue: VecDeque<PendingReply>,
    /// The sequence number of the entry at the front of `queue`.
    pub front: u32,
    /// Replies that are withheld until their `ack-policy` is satisfied.
    pub withheld: Option<Box<Withheld>>,
    /// Its most recent hops (commands forwarded to the core that owns their keys).
    pub hops: Hops,
    /// The core that most of its commands go to.
    pub affinity: Affinity,
    /// The reason why execution of the client's commands is suspended, if it is.
    pub stall: Option<StallReason>,
    /// Its blocked command, if any.
    pub waiting: Option<Box<Waiting>>,
    /// Whether commands can skip the checks for authentication, ACLs and special modes such as MULTI.
    pub fast_path: bool,
    /// The index of the client's segment in this turn's shared reply buffer, or [`NO_SEGMENT`].
    pub segment: u32,
    /// A monotonic time (ns) by which all writes acknowledged to this client had been logged. Used by WAIT and WAITAOF.
    /// `u64::MAX` means that no bound earlier than the current time is known.
    pub answered_ns: u64,
    /// Since when it has waited for replies.
    #[doc(hidden)]
    pub wait: Wait,
    /// Replies not yet written to the socket.
    pub backlog: Backlog,
    /// Its last measured memory usage.
    pub weight: MeasuredMemory,
    /// The memory of its queries and cursors.
    #[doc(hidden)]
    pub account: charge::Account,
    /// Whether the client's input has reached EOF. The connection may stay open to send outstanding replies.
    pub ended: bool,
    /// Set if the connection is to be handed over to the bus core for replication, once its replies are sent.
    pub handoff: Option<Box<ReplicaHandoff>>,
}

/// A client's read state.
#[derive(Default)]
pub struct Reading {
    /// The size of the input being executed. It is counted here because those bytes are not in `Client::input` during execution.
    pub bytes: usize,
    /// Whether reading is paused.
    pub is_paused: bool,
    /// The number of ticks for which reading has been paused during the current blocking command.
    pub blocked_ticks: u8,
}

/// A summary of a client's hops (commands forwarded to other cores). It is reset by a hop that starts while no other is in
/// flight.
#[derive(Clone, Copy)]
pub struct Hops {
    /// The sequence number of the last hop's reply.
    pub last: u32,
    /// The destination core, or `None` if there are several.
    pub core: Option<CoreId>,
    /// The turn in which the first of these hops started, or `NEVER`. During that turn, the client may forward more commands to
    /// any core. In any other turn, a command must wait for the hops in flight, unless it also goes to `core`.
    pub turn: u64,
    /// Whether one of them is a transaction.
    pub(crate) has_exec: bool,
    /// Whether the pipeline that is being run will return to this core's keys after a hop. Its earlier commands on them then hop
    /// too, so that no other client's command runs in between.
    pub(crate) returns_here: bool,
    /// Not reset by a hop. They are here because [`Client`] is exhaustive, and cannot gain fields.
    pub(crate) flags: ReplyFlags,
    pub(crate) placement: Placement,
}

/// The state of a client's outstanding replies.
#[derive(Clone, Copy, Default)]
pub(crate) struct ReplyFlags {
    /// Whether a reply to RESTORE-ASKING awaits confirmation.
    pub moves_keys: bool,
    /// Whether the first part of a reply may have been sent, so that nothing may be inserted before the rest.
    pub may_have_partial_reply: bool,
    /// Whether its input ended during a pause, so that it gets no replies to paused commands.
    pub has_left_in_pause: bool,
    /// The size of its replies that wait for a commit.
    pub gated_bytes: usize,
    /// The [referenced bytes](Client::referenced_bytes) of the last send.
    pub referenced_in_flight: u32,
}

impl Hops {
    /// A value of `turn` that matches no turn.
    pub const NEVER: u64 = u64::MAX;

    /// Makes the client's next command wait for these hops.
    pub fn seal(&mut self) {
        (self.core, self.turn) = (None, Hops::NEVER);
    }

    pub(crate) fn is_sealed(&self) -> bool {
        self.core.is_none() && self.turn == Hops::NEVER
    }
}

/// The core that owns most of a client's recently used keys.
#[derive(Clone, Copy, Default)]
pub struct Affinity {
    /// The core.
    pub core: CoreId,
    /// A score that rises with each sampled key that `core` owns, and falls with each key that another core owns.
    pub lead: u8,
    /// Whether the client must not be moved to another core. Set for the target of a CLIENT TRACKING REDIRECT: the redirecting
    /// client finds the target by its core and table index, which a move would change.
    pub is_pinned: bool,
}

/// The value of `segment` for a client with no output in this turn.
pub const NO_SEGMENT: u32 = u32::MAX;

impl Client {
    /// Returns whether the client's transaction is executing.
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
            hops: Hops {
                last: u32::MAX,
                core: None,
                turn: 0,
                has_exec: false,
                returns_here: false,
                flags: ReplyFlags::default(),
                placement: Placement::default(),
            },
            affinity: Affinity::default(),
            stall: None,
            waiting: None,
            fast_path: false,
            segment: NO_SEGMENT,
            answered_ns: 0,
            wait: Wait::default(),
            backlog: Backlog::default(),
            weight: MeasuredMemory::default(),
            account: charge::Account::default(),
            ended: false,
            handoff: None,
        };
        client.refresh_fast_path();
        client
    }

    /// Returns whether the client is waiting for this node to produce or release a reply.
    #[inline(always)]
    pub(crate) fn awaits_reply(&self) -> bool {
        self.stall.is_some() || !self.queue.is_empty() || self.withheld.is_some() || self.segment != NO_SEGMENT
    }

    /// Recomputes `fast_path`. Call this after any session change that could affect it.
    pub fn refresh_fast_path(&mut self) {
        self.fast_path = self.session.is_plain() && !self.session.ends.is_proxied && !self.session.no_evict;
    }

    /// Returns the size of the buffered input.
    pub fn input_bytes(&self) -> usize {
        self.input.len() + self.long_argument.as_ref().map_or(0, |long| long.total())
    }

    /// Saves unexecuted `bytes` in the input buffer, which must be empty. If they end in an incomplete long argument, that
    /// argument gets its own buffer. Otherwise, reserves a capacity of `needed` bytes.
    pub fn keep_input(&mut self, bytes: &[u8], needed: usize) {
        let Some(argument) = self.find_long_argument() else {
            self.input.reserve(needed);
            return self.input.extend_from_slice(bytes);
        };
        let (head, received) = bytes.split_at(argument.start);
        self.input.extend_from_slice(head);
        self.begin_long_argument(argument, received);
    }

    /// Returns whether new input must be appended to `input`.
    #[inline(always)]
    pub(crate) fn buffers_input(&self) -> bool {
        self.stall.is_some() || !self.input.is_empty()
    }

    /// If `input` ends in an incomplete long argument, moves that argument to its own buffer.
    pub fn cut_out_long_argument(&mut self) {
        if let Some(argument) = self.find_long_argument() {
            let received = self.input.split_off(argument.start);
            self.begin_long_argument(argument, &received);
        }
    }

    fn find_long_argument(&self) -> Option<Span> {
        self.parse.large_argument().filter(|_| !self.session.closing)
    }

    fn begin_long_argument(&mut self, argument: Span, received: &[u8]) {
        let mut long = Box::new(LongArgument::cut_out(&mut self.input, argument, received));
        self.long_argument.take().into_iter().for_each(|previous| long.follow(*previous));
        self.parse.skip_argument(long.place.start);
        self.long_argument = Some(long);
    }

    /// Returns an upper bound on the completion time (monotonic ns) of the commands that the client has received replies to.
    /// `u64::MAX` means that no bound earlier than the current time is known.
    pub fn answered_at(&self) -> u64 {
        if self.segment == NO_SEGMENT { self.answered_ns } else { u64::MAX }
    }

    /// Reserves a queue entry for an asynchronous reply, and returns its sequence number.
    pub fn reserve_reply(&mut self) -> u32 {
        let silent = self.session.reply_mode.is_silent();
        if silent {
            self.answered_ns = u64::MAX;
        }
        self.push_pending(if silent { PendingReply::Unwanted } else { PendingReply::Waiting })
    }

    /// Queues a placeholder reply and returns its sequence number. All later replies wait until a reply is delivered for that
    /// number.
    pub fn delay_replies(&mut self) -> u32 {
        self.push_pending(PendingReply::Unwanted)
    }

    pub(crate) fn push_pending(&mut self, entry: PendingReply) -> u32 {
        self.queue.push_back(entry);
        self.front.wrapping_add(self.queue.len() as u32 - 1)
    }

    /// Returns whether hops may be in flight.
    #[inline(always)]
    pub fn has_hops(&self) -> bool {
        !self.queue.is_empty() && (self.hops.last.wrapping_sub(self.front) as usize) < self.queue.len()
    }

    /// Returns whether even a command on this core's keys has to be a hop. A command without keys cannot be one.
    #[inline(always)]
    pub(crate) fn must_hop(&self, has_keys: bool) -> bool {
        self.hops.returns_here && has_keys || self.has_hops()
    }

    /// Returns whether the client's next keyed command is a hop that needs no checks, whichever core has its key.
    pub(crate) fn forwards_plainly(&self) -> bool {
        self.fast_path && self.has_hops()
    }

    /// Returns whether the client is waiting only for the replies of one round (the hops that it sent to several cores in one
    /// turn), or of a transaction. Its earlier replies can then be sent together with those.
    #[inline]
    pub fn awaits_round(&self) -> bool {
        self.has_hops()
            && (self.hops.core.is_none() || self.hops.has_exec)
            && self.stall.is_none()
            && self.withheld.is_none()
    }

    /// Returns whether reply `number` is still pending.
    pub fn is_pending(&self, number: u32) -> bool {
        let index = number.wrapping_sub(self.front) as usize;
        matches!(self.queue.get(index), Some(PendingReply::Waiting | PendingReply::Unwanted))
    }

    /// Returns whether a WATCH has no reply yet. Its watches must then stay, so that a busy script does not delay that reply.
    pub(crate) fn awaits_watch_reply(&self) -> bool {
        self.session.watches.iter().filter_map(transaction::Watch::reply_number).any(|number| self.is_pending(number))
    }

    /// Returns whether a push message may bypass the reply queue. It may if the queue is empty, or holds only the pending reply
    /// of a blocked command.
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

    /// Returns the client's approximate memory usage in bytes.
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
            + self.queue.capacity() * size_of::<PendingReply>()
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
            + self.account.bytes()
    }

    /// Returns the part of [`memory`](Self::memory) that only refers to a stored value, or to a message that other clients share. It
    /// counts toward the client's limits, but not toward the node's memory.
    pub(crate) fn referenced_bytes(&self) -> usize {
        self.backlog.in_flight.min(self.hops.flags.referenced_in_flight as usize)
            + self.backlog.referenced_bytes()
            + self.withheld.as_ref().map_or(0, |withheld| withheld.referenced_bytes())
    }

    /// Records that `bytes` are being sent.
    #[doc(hidden)]
    pub fn begin_send(&mut self, bytes: &Parcel) {
        self.backlog.in_flight = bytes.len();
        self.hops.flags.referenced_in_flight = bytes.referenced_bytes().try_into().unwrap_or(u32::MAX);
    }

    /// Returns the size of the replies waiting for the socket, for earlier replies or for confirmation.
    pub fn output_bytes(&self) -> usize {
        let queued: usize =
            self.queue.iter().map(|entry| if let PendingReply::Ready(bytes) = entry { bytes.len() } else { 0 }).sum();
        self.backlog.bytes() + self.backlog.queued_bytes() + queued + self.withheld_bytes()
    }

    /// Returns the size of the replies that are withheld until their `ack-policy` is satisfied.
    pub fn withheld_bytes(&self) -> usize {
        self.withheld.as_ref().map_or(0, |withheld| withheld.bytes())
    }

    /// Discards the client's pending and future replies.
    pub fn silence(&mut self) {
        self.session.reply_mode = ReplyMode::Discard;
        self.refresh_fast_path();
        (self.backlog.unsent, self.backlog.parcels) = (Vec::new(), None);
        self.withheld.iter_mut().for_each(|withheld| withheld.retract_asks());
        for entry in &mut self.queue {
            *entry = match entry {
                PendingReply::Ready(_) | PendingReply::Guard(_) => PendingReply::Ready(Vec::new()),
                PendingReply::Waiting | PendingReply::Unwanted => PendingReply::Unwanted,
            };
        }
    }

    /// Returns whether the client exceeds `client-output-buffer-limit`, and logs a warning if so. `new_bytes` is the size of the
    /// replies that are about to be sent, which `output_bytes` does not include yet.
    #[inline]
    pub fn exceeds_output_limit(&mut self, mut new_bytes: usize, settings: &Settings, now: u64) -> bool {
        let mut limit =
            if self.session.is_listening() { settings.output_limit_pubsub } else { settings.output_limit_normal };
        if limit.hard == 0 && limit.soft == 0 && self.session.login.authenticated {
            return false;
        }
        if !self.session.login.authenticated {
            limit.hard = limits::MAX_UNAUTHENTICATED_OUTPUT;
            if self.backlog.in_flight == 0 {
                // No send is in flight, so the socket may accept all of the new replies. Do not count them against the limit yet.
                new_bytes = 0;
            }
        }
        let bytes = (self.output_bytes() + new_bytes) as u64;
        let over_hard = limit.hard > 0 && bytes > limit.hard;
        let over_soft = limit.soft > 0 && bytes > limit.soft;
        if !over_soft {
            self.backlog.over_soft_since = 0;
        } else if self.backlog.over_soft_since == 0 {
            self.backlog.over_soft_since = now;
        }
        let too_long = over_soft && now.saturating_sub(self.backlog.over_soft_since) > limit.soft_seconds * 1000;
        if over_hard || too_long {
            self.backlog.in_flight += new_bytes;

            let line = self.describe_for_log(now);
            log::warn!("Client {line} scheduled to be closed ASAP for overcoming of output buffer limits.");
        }
        over_hard || too_long
    }

    /// Returns the size above which one reply closes this client.
    pub(crate) fn reply_limit(&self, settings: &Settings) -> usize {
        reply_limit(settings, self.session.is_listening(), self.session.no_evict)
    }

    /// Returns that limit, unless it is that of all ordinary clients.
    #[inline]
    pub(crate) fn own_reply_limit(&self, settings: &Settings) -> Option<usize> {
        (!self.fast_path && (self.session.is_listening() || self.session.no_evict)).then(|| self.reply_limit(settings))
    }

    /// Returns whether the client is blocked in WAIT or WAITAOF.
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

    /// Authenticates the client as `user`.
    pub fn log_in(&mut self, user: Arc<User>, password: Option<Arc<[u8]>>) {
        self.session.login = Login { user, identified: true, authenticated: true, password };
        self.session.renew_acting_user();
        self.refresh_fast_path();
    }

    /// Returns the ACL identity under which the client's scripts run, or `None` if its user is unrestricted.
    pub fn run_as(&self, now: u64) -> Option<Box<RunAs>> {
        let user = self.session.acting_user();
        (!user.is_unrestricted()).then(|| Box::new(RunAs { user: user.clone(), client: self.describe(now) }))
    }

    /// Ends the MULTI state, clears ASKING, and returns the transaction, if any.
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

/// Returns the lower of the hard output limit and `maxmemory-clients`.
pub(crate) fn reply_limit(settings: &Settings, is_listening: bool, no_evict: bool) -> usize {
    let class = if is_listening { settings.output_limit_pubsub } else { settings.output_limit_normal };
    /// Source: Valkey's `getClientEvictionLimit`.
    const MIN_EVICTED: u64 = 128 << 10;
    let evicts = !no_evict && settings.maxmemory_clients > 0;
    let limits = [class.hard, if evicts { settings.maxmemory_clients.max(MIN_EVICTED) } else { 0 }];
    limits.into_iter().filter(|limit| *limit > 0).min().unwrap_or(u64::MAX) as usize
}

/// A client's last measured memory usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MeasuredMemory {
    /// The usage in bytes.
    pub bytes: u64,
    /// The part of `bytes` that takes no memory on its account.
    pub(crate) referenced: u64,
    /// Whether the client may be evicted.
    pub(crate) evictable: bool,
}
