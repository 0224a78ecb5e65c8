//! A connection as the data plane sees it: who it is, what it sent, what it is owed.
//!
//! Owned by the core that accepted it. The driver (`cores`) owns the socket; here are only bytes.
//! Invariant: `queue` is empty unless a reply is owed by somebody else (another core, the bus core);
//! replies that can be written at once go straight to the turn's outbox and never pass through here.

pub mod awaited;
pub mod long_argument;
pub mod subscriptions;
pub mod table;
pub mod tracking;
pub mod transaction;
pub mod withheld;

use crate::base::ids::{ClientId, ClientRef, ClientSlot, CoreId, Db};
use crate::base::limits;
use crate::base::parcel::Parcel;
use crate::contract::ack_policy::AckPolicy;
use crate::contract::replica_info::ReplicaInfo;
use crate::data::acl::User;
use crate::data::command::spec::{Spec, flag};
use crate::data::exec::TimeoutReply;
use crate::data::plane::client::long_argument::LongArgument;
use crate::data::plane::client::subscriptions::Subscriptions;
use crate::data::plane::client::tracking::{Mode, Tracking};
use crate::data::plane::client::transaction::{Transaction, Watch};
use crate::data::plane::client::withheld::{Guard, Withheld};
use crate::data::plane::message::Ends;
use crate::data::plane::message::replication::ReplicaHandoff;
use crate::data::plane::request::{Command, StallReason};
use crate::data::route::SlotAccess;
use crate::resp::Proto;
use crate::resp::parse::ParseState;
use crate::slot::Slot;
use std::collections::VecDeque;
use std::sync::Arc;

/// The place of the client that executes the commands of a script, beyond all that sockets can have.
pub const SCRIPT_CLIENT: ClientSlot = ClientSlot(u32::MAX);

/// What CLIENT REPLY asked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplyMode {
    /// Every reply is sent.
    #[default]
    On,
    /// None is.
    Off,
    /// The reply of the next command is not sent.
    SkipNext,
    /// The reply of this command is not sent.
    Skip,
    /// None is, whatever is asked for: the client is gone.
    Nobody,
}

impl ReplyMode {
    /// The mode of the next command.
    pub fn of_next(self) -> ReplyMode {
        match self {
            ReplyMode::On | ReplyMode::Skip => ReplyMode::On,
            ReplyMode::SkipNext => ReplyMode::Skip,
            ReplyMode::Off => ReplyMode::Off,
            ReplyMode::Nobody => ReplyMode::Nobody,
        }
    }

    /// Returns whether replies made now are thrown away.
    pub fn is_silent(self) -> bool {
        matches!(self, ReplyMode::Off | ReplyMode::Skip | ReplyMode::Nobody)
    }
}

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

/// The user of a connection.
pub struct Login {
    /// As whom it acts.
    pub user: Arc<User>,
    /// Whether it has said so with a password, or needed none when it came.
    pub identified: bool,
    /// Whether it may use commands that need a password: it is identified, or the default user needs none now.
    pub authenticated: bool,
    /// In a cluster, the password that it has given: the proxy logs in with it at other nodes.
    pub password: Option<Arc<[u8]>>,
}

/// When a connection came, and what it does.
pub struct Activity {
    /// The descriptor number it was accepted with (shown only).
    pub fd: i32,
    /// Unix time of the connect, ms.
    pub created: u64,
    /// Unix time of the last command, ms.
    pub active: u64,
    /// The last command.
    pub last: Option<&'static Spec>,
    /// The session command being executed, which may wait.
    pub executing: Option<&'static Command>,
    /// Its command that waits for others, for the slow log.
    pub timer: Option<Box<CommandTimer>>,
}

/// What a client has said of itself and of what it can do.
#[derive(Clone, Debug, Default)]
pub struct Library {
    /// SETINFO LIB-NAME.
    pub name: Vec<u8>,
    /// SETINFO LIB-VER.
    pub version: Vec<u8>,
    /// CAPA REDIRECT: it wants to be sent to the primary by a replica that is no cluster node.
    pub redirects: bool,
    /// NO-TOUCH: its commands do not count as uses of their keys.
    pub no_touch: bool,
    /// ACK-POLICY.
    pub ack_policy: Option<AckPolicy>,
    /// ROUTE REPLICA: how many ms a replica may be behind and answer its reads.
    pub max_lag_ms: Option<u64>,
}

/// What a client is that has said nothing.
pub static UNKNOWN: Library = Library {
    name: Vec::new(),
    version: Vec::new(),
    redirects: false,
    no_touch: false,
    ack_policy: None,
    max_lag_ms: None,
};

/// What a connection says of itself and is told by CLIENT LIST.
pub struct Session {
    /// CLIENT ID.
    pub id: ClientId,
    /// CLIENT SETNAME.
    pub name: Vec<u8>,
    /// What its library says of itself, if anything.
    pub library: Option<Box<Library>>,
    /// The two ends of its connection.
    pub ends: Ends,
    /// The selected database.
    pub db: Db,
    /// RESP2 or RESP3.
    pub proto: Proto,
    /// As whom it acts.
    pub login: Login,
    /// When it came, and what it does.
    pub activity: Activity,
    /// CLIENT REPLY.
    pub reply_mode: ReplyMode,
    /// CLIENT NO-EVICT.
    pub no_evict: bool,
    /// MONITOR was said.
    pub monitors: bool,
    /// READONLY was said.
    pub readonly: bool,
    /// ASKING was said for the next command.
    pub asking: bool,
    /// Whether it is to be closed once its replies are sent.
    pub closing: bool,
    /// Its transaction, from MULTI to EXEC.
    pub multi: Option<Box<Transaction>>,
    /// Keys it watches.
    pub watches: Vec<Watch>,
    /// What it has said of itself as a replica.
    pub replica_info: Option<Box<ReplicaInfo>>,
    /// Channels and patterns it listens to.
    pub subscriptions: Option<Box<Subscriptions>>,
    /// How it tracks keys.
    pub tracking: Option<Box<Tracking>>,
    /// How its scripts are debugged, if they are.
    pub debugging: Option<Debugging>,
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

/// Replies of a client that may leave, and have not.
#[derive(Default)]
pub struct Backlog {
    /// Bytes that its socket did not take yet, or that wait to leave with more.
    pub unsent: Vec<u8>,
    /// Bytes of replies in flight to its slow socket, beyond `unsent`.
    pub in_flight: usize,
    /// Replies with long strings, and all behind them. They follow `unsent` piece by piece, and are not encrypted yet.
    pub parcels: Option<Box<Parcels>>,
    /// Unix time, ms, since which the soft output limit is exceeded; 0: it is not.
    pub over_soft_since: u64,
}

/// See [`Backlog::parcels`].
#[derive(Default)]
pub struct Parcels {
    queue: VecDeque<Parcel>,
    bytes: usize,
}

impl Backlog {
    /// Adds parcels behind all else.
    pub fn add_parcels(&mut self, more: Vec<Parcel>) {
        for parcel in more.into_iter().filter(|parcel| !parcel.is_empty()) {
            let parcels = self.parcels.get_or_insert_default();
            parcels.bytes += parcel.len();
            parcels.queue.push_back(parcel);
        }
    }

    /// Takes the next piece of the parcels.
    pub fn take_piece(&mut self) -> Option<Parcel> {
        let parcels = self.parcels.as_mut()?;
        let piece = parcels.queue.front_mut()?.take_front(limits::ATTACHMENT_PIECE);
        parcels.bytes -= piece.len();
        parcels.queue.pop_front_if(|rest| rest.is_empty());
        self.parcels.take_if(|parcels| parcels.bytes == 0);
        Some(piece)
    }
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

impl Session {
    /// A session that has said nothing yet.
    pub fn new(id: ClientId, now: u64, user: Arc<User>) -> Session {
        let open = user.is_open();
        Session {
            id,
            name: Vec::new(),
            library: None,
            ends: Ends { local: true, ..Ends::default() },
            db: Db(0),
            proto: Proto::default(),
            login: Login { user, identified: open, authenticated: open, password: None },
            activity: Activity { fd: -1, created: now, active: now, last: None, executing: None, timer: None },
            reply_mode: ReplyMode::default(),
            no_evict: false,
            monitors: false,
            readonly: false,
            asking: false,
            closing: false,
            multi: None,
            watches: Vec::new(),
            replica_info: None,
            subscriptions: None,
            tracking: None,
            debugging: None,
        }
    }

    /// Returns a session that looks like this plain one in CLIENT LIST.
    pub fn copy_for_listing(&self) -> Session {
        Session {
            name: self.name.clone(),
            library: self.library.clone(),
            ends: self.ends.clone(),
            db: self.db,
            proto: self.proto,
            activity: Activity { timer: None, ..self.activity },
            no_evict: self.no_evict,
            readonly: self.readonly,
            ..Session::new(self.id, 0, self.login.user.clone())
        }
    }

    /// Returns how it says its next command, as far as that is up to the session.
    pub fn slot_access(&self) -> SlotAccess {
        SlotAccess {
            readonly: self.readonly,
            asking: self.asking,
            tls: self.ends.tls,
            no_touch: self.library().no_touch,
            ..SlotAccess::default()
        }
    }

    /// The same with a command, of a client on the fast path, whose library asks for nothing.
    #[inline]
    pub fn plain_slot_access(&self, command: &Spec) -> SlotAccess {
        SlotAccess {
            write: command.is(flag::WRITE),
            readonly: self.readonly,
            asking: command.is(flag::ASKING),
            tls: self.ends.tls,
            ..SlotAccess::default()
        }
    }

    /// Returns what its library says of itself.
    pub fn library(&self) -> &Library {
        self.library.as_deref().unwrap_or(&UNKNOWN)
    }

    /// Returns whether its commands need no look at it.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.multi.is_none() && self.is_plain_but_for_multi()
    }

    /// Returns the same, but that its commands may have to be queued.
    #[inline]
    pub fn is_plain_but_for_multi(&self) -> bool {
        self.login.authenticated
            && !self.closing
            && !self.asking
            && self.reply_mode == ReplyMode::On
            && self.subscriptions.is_none()
            && self.tracking.is_none()
            && !self.monitors
            && !self.library().no_touch
            && !self.library().redirects
            && !self.ack_policy().is_some_and(AckPolicy::is_strict)
            && self.login.user.is_unrestricted()
    }

    /// Returns its own policy, or its user's.
    pub fn ack_policy(&self) -> Option<AckPolicy> {
        self.library().ack_policy.or(self.login.user.ack_policy)
    }

    /// Sets what CLIENT REPLY asks for, unless nobody is there any more.
    pub fn set_reply_mode(&mut self, mode: ReplyMode) {
        if self.reply_mode != ReplyMode::Nobody {
            self.reply_mode = mode;
        }
    }

    /// Returns the user whose rights its next command has.
    pub fn acting_user(&self) -> &Arc<User> {
        self.multi.as_ref().and_then(|transaction| transaction.user.as_ref()).unwrap_or(&self.login.user)
    }

    /// Makes it act as this user from now on.
    pub fn become_user(&mut self, user: Arc<User>) {
        self.login = Login { user, identified: true, authenticated: true, password: None };
    }
}

impl Client {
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
        self.input.len() + self.long_argument.as_ref().map_or(0, |long| long.bytes.len())
    }

    /// Has a long argument that is on its way go to memory of its own, if it is the command's first.
    pub fn cut_out_long_argument(&mut self) {
        if let Some(argument) =
            self.parse.large_argument().filter(|_| self.long_argument.is_none() && !self.session.closing)
        {
            self.long_argument = Some(Box::new(LongArgument::cut_out(&mut self.input, argument)));
            self.parse = ParseState::default();
        }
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
        let parcels = self.backlog.parcels.as_ref().map_or(0, |parcels| parcels.bytes);
        self.backlog.unsent.len() + self.backlog.in_flight + parcels + queued + self.withheld_bytes()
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

/// A command that waits for others.
pub struct CommandTimer {
    pub(crate) command: &'static Command,
    pub(crate) args: Vec<Vec<u8>>,
    /// When it began.
    pub(crate) began_ns: u64,
}

/// What a client weighed when it was last weighed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Weight {
    /// Its bytes of memory.
    pub bytes: u64,
    /// Whether it counts among those that may be evicted.
    pub(crate) evictable: bool,
}

/// How the scripts of a client are debugged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Debugging {
    /// YES: what they change is undone.
    Undone,
    /// SYNC: it stays.
    Kept,
}
