//! Messages between the threads of a node. Sending a message transfers ownership.
//!
//! A data core's *plane* holds its logic. Its *driver* is the event loop that does the plane's I/O.

pub mod client_filter;
pub mod hop;
pub(crate) mod part;
pub mod push;
pub mod query;
pub mod reassign;
pub mod replication;
pub mod script;
pub mod stats;

use crate::message::hop::{HopBatch, SlowCommand};
use crate::message::push::{Invalidation, Line, RoundId, Source, SourcedMessages};
use crate::message::query::{Answer, Query};
use crate::message::replication::{ApplyBatch, ReplicaHandoff, SnapshotPart};
use crate::message::script::{BusyStatus, Change, LateLock};
use coreslot_base::ids::{BorrowId, ClientId, ClientRef, CoreId, Db, QueryId};
use coreslot_command::acl::Denied;
use coreslot_contract::ack_policy::{AckPolicy, Shortfall};
use coreslot_contract::log::LogEnd;
use coreslot_contract::publications::Publications;
use coreslot_mesh::{Cut, Link};
use coreslot_resp::Error;
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;
use coreslot_storage::origin::Origin;
use coreslot_storage::store::{Prefixes, Store};
use coreslot_storage::waiter::{Waiter, WaiterId};
use std::any::Any;
use std::os::fd::{OwnedFd, RawFd};
use std::sync::Arc;

/// A thread of the node: a data core by its number, or the bus core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ThreadId(pub u16);

impl ThreadId {
    /// The bus core.
    pub const BUS: ThreadId = ThreadId(u16::MAX);

    /// Returns the thread at a mesh index. The bus core is first, so that data cores can be appended.
    pub fn at(index: usize) -> ThreadId {
        ThreadId((index as u16).wrapping_sub(1))
    }
}

impl From<CoreId> for ThreadId {
    fn from(core: CoreId) -> ThreadId {
        ThreadId(u16::from(core.0))
    }
}

impl From<ThreadId> for usize {
    fn from(thread: ThreadId) -> usize {
        thread.0.wrapping_add(1).into()
    }
}

/// A message between threads.
pub enum Message {
    /// Commands to execute for another core's clients.
    Hop(Box<HopBatch>),
    /// An executed `Hop` batch, with its replies.
    HopDone(Box<HopBatch>),
    /// A query. Its answer carries the same ID.
    Ask(QueryId, Query),
    /// The answer to a query.
    Answer(QueryId, Answer),
    /// Requests the receiver's shard lock.
    Lock(BorrowId),
    /// Requests the lock for a running script, ahead of the queue.
    LateLock {
        /// The request ID.
        number: BorrowId,
        /// Determines which script wins a lock conflict.
        priority: script::Priority,
    },
    /// Asks the receiver to release a shard that a running script needs.
    Recall {
        /// The receiver's request that holds the shard.
        request: BorrowId,
        /// The script's request.
        late: LateLock,
    },
    /// Denies a `LateLock` request that would deadlock two scripts.
    Denied(BorrowId),
    /// Grants a shard lock. The holder must return the store, and must order its log entries after the given log position. The
    /// `Cut`, if any, is the point in the mesh's message order up to which the shard's owner has processed its messages. It is
    /// unrelated to a snapshot's cut.
    Granted(BorrowId, Box<Store>, LogEnd, Option<Cut>),
    /// Temporarily returns a granted store to its owner. The owner executes the earlier work that is queued for the store, so
    /// that all locked shards reflect the same point in time.
    CatchUp(Box<CatchUp>),
    /// Answers `CatchUp` if the owner cannot grant the store again. The receiver must restart its lock request.
    RestartLock(BorrowId),
    /// Releases a shard lock and returns the store.
    Unlock(Box<Store>, LogEnd),
    /// A snapshot chunk for the bus core.
    Snapshot(SnapshotPart),
    /// Hands a replica's connection to the bus core.
    Depart(Box<ReplicaHandoff>),
    /// A task that routes part of a replicated command stream. Acknowledged with [`Notice::Routed`].
    Route(Box<dyn FnOnce() + Send>),
    /// Replicated commands for the receiver to execute.
    Apply(Box<ApplyBatch>),
    /// An executed `Apply` batch.
    Applied(Box<ApplyBatch>),
    /// An operation to run with all shards locked, answered like a query.
    GlobalOp(QueryId, Box<GlobalOp>),
    /// Asks the bus core to resolve a host name and port.
    Resolve(u64, Box<(String, u16)>),
    /// The result of the `Resolve` with this ID.
    Resolved(u64, Vec<std::net::SocketAddr>),
    /// A new connection for the receiver to serve. It has not been counted toward `maxclients` yet.
    Adopt(Box<NewClient>),
    /// A new connection for the receiver to serve. The sender has already counted it toward `maxclients`.
    Admitted(Box<NewClient>),
    /// Asks the receiver to help accept a burst of connections on this listener.
    Accept(Arc<OwnedFd>, ListenerKind),
    /// Transfers a connection from the sender.
    Relocate(Box<Relocated>),
    /// Replaces the receiver's listeners.
    Listen(Vec<ClientListener>),
    /// A step of slot reassignment between cores.
    Reassign(reassign::Step),
    /// Connects the receiver to a new data core. Carries the mesh link to that core and the file descriptor of its I/O ring.
    Attach(Box<Link<Message>>, RawFd),
    /// A one-way notice.
    Notice(Notice),
}

impl Message {
    /// Moves `message` into an empty `slot`. For a hop, this writes only the first cache line.
    #[inline(always)]
    #[doc(hidden)]
    pub fn put(slot: &mut Option<Message>, message: Message) {
        match message {
            Message::Hop(batch) => *slot = Some(Message::Hop(batch)),
            Message::HopDone(batch) => *slot = Some(Message::HopDone(batch)),
            other => *slot = Some(other),
        }
    }

    /// Returns whether this message does no more than request a shard lock, pass a store or report log positions. These messages
    /// carry no commands, so they never make a `CatchUp` necessary.
    pub fn is_passive(&self) -> bool {
        use Message::{CatchUp, Granted, Lock, Unlock};
        matches!(self, Lock(_) | Granted(..) | CatchUp(_) | Unlock(..))
    }
}

/// A message deferred until this core's shard is available.
pub(crate) struct Stalled {
    pub(crate) from: ThreadId,
    /// Its stamp (the mesh's sequence number).
    pub(crate) stamp: u64,
    pub(crate) message: Message,
}

/// The payload of `Message::CatchUp`.
pub struct CatchUp {
    /// The lock request.
    pub(crate) number: BorrowId,
    pub(crate) store: Box<Store>,
    pub(crate) mark: LogEnd,
    /// The point in the mesh's message order up to which the owner must process its messages.
    pub(crate) cut: Cut,
    /// The Unix time of that point, in milliseconds.
    pub(crate) time: u64,
}

/// A listener for a core to accept on.
pub struct ClientListener {
    /// The socket.
    pub listener: OwnedFd,
    /// Its connection options.
    pub kind: ListenerKind,
}

/// Options for a listener's connections.
#[derive(Clone, Copy, Debug, Default)]
pub struct ListenerKind {
    /// Whether the connections are distributed across all cores.
    pub is_shared: bool,
    /// Whether the connections use TLS.
    pub tls: bool,
    /// Whether the connections are [proxied](crate::proxy).
    pub is_proxied: bool,
}

/// An accepted connection in transit to its core.
pub struct NewClient {
    /// The socket.
    pub fd: OwnedFd,
    /// Its endpoints.
    pub ends: Ends,
}

/// A connection in transit between data cores.
pub struct Relocated {
    /// The socket.
    pub fd: OwnedFd,
    /// Its TLS session, opaque to the plane.
    pub tls: Option<Box<dyn Any + Send>>,
    /// Its session and input, opaque to the driver.
    pub client: Box<dyn Any + Send>,
    /// The reference that the client had on the sending core.
    pub former: ClientRef,
}

/// The addresses and transport of a client's connection.
#[derive(Clone, Debug, Default)]
pub struct Ends {
    /// The peer's address.
    pub addr: String,
    /// The local address.
    pub laddr: String,
    /// Whether the connection uses TLS.
    pub tls: bool,
    /// Whether the connection uses IPv6.
    pub ipv6: bool,
    /// Whether the peer is on this machine.
    pub local: bool,
    /// Whether the client connected to the dedicated port of a core.
    pub is_core_port: bool,
    /// Whether the client's commands are forwarded to the nodes that own their slots.
    pub is_proxied: bool,
}

/// An operation that the bus core requests, and that a data core runs atomically with all shards locked.
pub enum GlobalOp {
    /// Start the snapshot with this number, and mark its cut in the log. It covers the given slots, or all slots if `None`.
    Cut(u64, Option<Arc<SlotSet>>),
    /// Replace all stores, in core order, and all function libraries.
    Replace(Vec<Box<Store>>, Vec<Vec<u8>>),
    /// Merge in stores and function libraries (DEBUG RELOAD NOFLUSH). Without `replaces`, a conflict leaves everything
    /// unchanged.
    Add {
        /// The stores, in the order of the cores.
        stores: Vec<Box<Store>>,
        /// The source code of each function library.
        functions: Vec<Vec<u8>>,
        /// Whether to overwrite existing entries.
        replaces: bool,
    },
    /// Delete all keys, and log that as FLUSHALL.
    FlushAll,
    /// Execute replicated commands whose keys belong to several cores.
    Apply(Box<ApplyBatch>),
}

/// A one-way message.
pub enum Notice {
    /// Releases references to watched keys.
    Unwatch(Vec<(Db, Box<[u8]>)>),
    /// Pub/sub messages from other nodes. At least one has a subscriber on the receiver.
    Publish(Arc<Publications>),
    /// Pub/sub messages published on the sending core. At least one has a subscriber on the receiver.
    Published(Arc<SourcedMessages>),
    /// All commands of this round have run, so the receiver has all the pub/sub messages that they published. For a window of a
    /// stream, a data core sends it to the bus core, which passes it on once the window is applied.
    RoundEnded(RoundId),
    /// Invalidations for the receiver's clients.
    Invalidate(Box<Invalidation>),
    /// An invalidation sent through CLIENT TRACKING REDIRECT.
    Redirected {
        /// The tracking client.
        from: Origin,
        /// The redirect target.
        to: ClientRef,
        /// The changed keys, or `None` for all.
        keys: Option<Vec<Arc<[u8]>>>,
    },
    /// This client's redirect target has disconnected.
    RedirectionBroke(ClientRef),
    /// The number of tracked keys in the sender's store.
    Readers(usize),
    /// The transaction that sent this query must release its shard locks until the query is answered.
    ReleaseLocks(QueryId),
    /// The query with this ID changes the node's role. The transaction that sent the query must let the new role take effect
    /// instead of deferring it.
    ChangesRole(QueryId),
    /// Asks the receiver to evict keys for `maxmemory` and report back.
    Evict,
    /// Answers `Evict`. The flag is false if the sender failed to evict, so that asking it again is pointless.
    Evicted(bool),
    /// The node is above `maxmemory-clients`, and the receiver has the largest clients.
    EvictClients,
    /// Replaces the sender's broadcast tracking prefixes.
    TrackPrefixes(Prefixes),
    /// Changes the receiver's compiled function libraries. Unused: a change travels with the catalogue.
    Functions(Change),
    /// Requests the next chunk of the snapshot with this number.
    MakePart(u64),
    /// Reports a FLUSHALL to the bus core, which may start a save.
    FlushedAll,
    /// Resets the change counter after FLUSHALL, if save points are configured. When sent to the bus core, the notice may carry a
    /// client and the sequence number of its pending reply. The bus core sends that reply after the save that FLUSHALL triggers.
    ResetChangeCount(Option<(ClientRef, u32)>),
    /// Cancels the snapshot with this number.
    EndSnapshot(u64),
    /// Reports to the bus core that a replicated command failed. Carries the window number, the command name and the error.
    CannotApply(u64, Box<str>, Box<Error>),
    /// Reports to the bus core that this replicated command was skipped because of `rdb-skip-unsupported-keys`.
    SkippedWrite(Box<str>),
    /// Notifies the bus core that a client stopped waiting for replicas.
    CancelWait(ClientId),
    /// A busy script's status.
    BusyScript(BusyStatus),
    /// Ends a client's wait for replicas. The reply is this error or, if `None`, the current number of acknowledgements.
    EndWait(ClientId, Option<Error>),
    /// A script that the sender has compiled.
    Script(Arc<[u8]>),
    /// Reports which keys the named script or function accesses: only keys in its own slot (true), or undeclared keys on several
    /// cores (false).
    ScriptReach(Box<[u8]>, bool),
    /// Asks the bus core to send these pub/sub messages, which were published on the sender, to the other nodes.
    Broadcast(Box<SourcedMessages>),
    /// Reports to the bus core that clients are reading from this replica.
    ReplicaInUse,
    /// A client of this writable replica set a TTL on one of the receiver's keys, while the sender had that shard locked.
    LocalTtl(Db, Box<[u8]>),
    /// The sender has run a [`Message::Route`].
    Routed,
    /// This replica has caught up with its primary as of this monotonic time in milliseconds.
    CaughtUpAt(u64),
    /// Asks the bus core to send `Confirmed` with this ticket number once all writes so far satisfy the policy. The sender's
    /// driver submits the request to the commit log, unless the ticket has the `FOR_SLOTS` bit. That marks replies to
    /// RESTORE-ASKING, whose keys the bus core makes durable even if the policy does not require it.
    Confirm(u64, AckPolicy),
    /// The result of `Confirm`.
    Confirmed(u64, Result<(), Shortfall>),
    /// Asks the bus core to send `Written` with this number once it has written the sender's pending server log lines.
    LogBarrier(u64),
    /// Answers `LogBarrier`: the server log lines that preceded the barrier with this number have been written.
    Written(u64),
    /// Reports to the bus core that the sender's thread was suspended, so another node may have taken over meanwhile. The bus
    /// core first sends any resulting state changes and then returns the notice, which lets the data core resume writes.
    WasStopped(u64),
    /// The slots of a sample of recent commands. The bus core uses them to balance the load across the data cores.
    Load(Vec<Slot>),
    /// DEBUG PAUSE-CRON, for the bus core.
    PauseCron(bool),
    /// Turns AOF backpressure on or off.
    HoldWrites(bool),
    /// From a data core to the bus core: whether that data core's snapshot exceeds its memory budget. From the bus core to a data
    /// core: whether the budget is exceeded on any core.
    SnapshotFull(bool),
    /// Stops the receiver.
    Stop,
    /// The sender's MONITOR output.
    Lines(Arc<[Line]>),
    /// The given core has no MONITOR clients left.
    MonitorsGone(CoreId),
    /// Confirms that the sender has taken over this client from the receiver.
    Relocated(ClientRef),
    /// Closes a client that the sender relocated to the receiver.
    CloseRelocated(ClientId),
    /// The reply to a command that blocked on the sender's shard.
    Answered {
        /// The issuing client.
        client: ClientRef,
        /// The reply's sequence number.
        number: u32,
        /// The reply.
        reply: Vec<u8>,
        /// The command, if it was slow.
        slow: Option<SlowCommand>,
    },
    /// An [`Answered`](Notice::Answered) notice for a blocked command that was woken by a command in a round. A tracking client
    /// gets the reply only after the round has ended, so that the round's invalidations arrive first.
    WokenInRound(Box<(Source, Notice)>),
    /// A blocked command whose ACL permission was revoked. It has been dequeued, and the receiver must send the error reply.
    Revoked(Arc<Waiter>, Denied),
    /// Cancels a blocked command. Carries the reply to send, or `None` if the client already has a reply or has disconnected.
    Cancel(WaiterId, Option<Vec<u8>>),
}
