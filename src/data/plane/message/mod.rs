//! What the cores of one node say to each other. Every message is a value that moves to its receiver.

pub mod client_filter;
pub mod hop;
pub mod push;
pub mod query;
pub mod reassign;
pub mod replication;
pub mod script;
pub mod stats;

use crate::base::ids::{BorrowId, ClientId, ClientRef, CoreId, Db, QueryId};
use crate::contract::ack_policy::{AckPolicy, Shortfall};
use crate::contract::log::{LogBatch, LogEnd};
use crate::contract::publications::Publications;
use crate::data::acl::Denied;
use crate::data::origin::Origin;
use crate::data::plane::message::hop::{HopBatch, SlowCommand};
use crate::data::plane::message::push::{Invalidation, Line};
use crate::data::plane::message::query::{Answer, Query};
use crate::data::plane::message::replication::{ApplyBatch, ReplicaHandoff, SnapshotPart};
use crate::data::plane::message::script::{Change, LateLock, News};
use crate::data::store::{Prefixes, Store};
use crate::data::waiter::{Waiter, WaiterId};
use crate::mesh::{Cut, Link};
use crate::resp::Error;
use crate::slot::Slot;
use crate::slot::set::SlotSet;
use std::any::Any;
use std::os::fd::{OwnedFd, RawFd};
use std::sync::Arc;

/// A thread of the node: a data core by its number, or the bus core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ThreadId(pub u16);

impl ThreadId {
    /// The bus core.
    pub const BUS: ThreadId = ThreadId(u16::MAX);

    /// The thread at a place of the mesh. The bus core has the first, so that data cores can be added.
    pub fn at(place: usize) -> ThreadId {
        ThreadId((place as u16).wrapping_sub(1))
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

/// One message.
pub enum Message {
    /// Commands to execute for another core's clients.
    Hop(Box<HopBatch>),
    /// The same batch, executed.
    HopDone(Box<HopBatch>),
    /// A question; the answer carries the same number.
    Ask(QueryId, Query),
    /// The answer to question number `.0`.
    Answer(QueryId, Answer),
    /// Wants to borrow the receiver's store.
    Lock(BorrowId),
    /// The same, of a script that runs already: before everybody else.
    LateLock {
        /// The number under which it is asked for.
        number: BorrowId,
        /// Decides a conflict.
        priority: script::Priority,
    },
    /// This late borrow waits for a store that the receiver has for the borrow of this number.
    Recall {
        /// The receiver's borrow.
        request: BorrowId,
        /// The late borrow.
        late: LateLock,
    },
    /// The late borrow of this number comes to nothing: two scripts want each other's stores.
    Denied(BorrowId),
    /// The store asked for under this number. It must come back. What its borrower logs comes after the mark.
    Granted(BorrowId, Box<Store>, LogEnd, Option<Cut>),
    /// A store that the receiver has lent to the sender, and that is behind others.
    CatchUp(Box<Behind>),
    /// The receiver does not get a store back that had to catch up: it is to ask for all again.
    RestartLock(BorrowId),
    /// A borrowed store comes home.
    Unlock(Box<Store>, LogEnd),
    /// A part of the sender's share of a snapshot, for the bus core.
    Snapshot(SnapshotPart),
    /// A connection that is a replica's, for the bus core.
    Depart(Box<ReplicaHandoff>),
    /// What the sender logged in this turn, for the bus core.
    Log(Box<LogBatch>),
    /// Commands of this node's primary to execute.
    Apply(Box<ApplyBatch>),
    /// The same, executed.
    Applied(Box<ApplyBatch>),
    /// To be carried out when the stores of all cores are at the receiver; answered under this number.
    GlobalOp(QueryId, Box<GlobalOp>),
    /// A host name and port for the bus core to look up, under this number.
    Resolve(u64, Box<(String, u16)>),
    /// The addresses that were found for this number.
    Resolved(u64, Vec<std::net::SocketAddr>),
    /// An accepted connection for the receiver to serve.
    Adopt(Box<NewClient>),
    /// A connection that the sender has served so far.
    Relocate(Box<Relocated>),
    /// What the receiver is to accept connections on from now on.
    Listen(Vec<ClientListener>),
    /// A step by which slots go from core to core.
    Reassign(reassign::Step),
    /// There is one more data core: the receiver's link to it, and its ring.
    Attach(Box<Link<Message>>, RawFd),
    /// Something to deliver or do; no answer.
    Tell(Notice),
}

/// A message that waits for this core's store.
pub(crate) struct Stalled {
    pub(crate) from: ThreadId,
    /// Its stamp in the mesh.
    pub(crate) stamp: u64,
    pub(crate) message: Message,
}

/// A store that is lent, and sent home to catch up.
pub struct Behind {
    /// The number under which it is lent.
    pub(crate) number: BorrowId,
    pub(crate) store: Box<Store>,
    pub(crate) mark: LogEnd,
    /// Up to where.
    pub(crate) cut: Cut,
}

/// A listener on its way to the core that will accept on it.
pub struct ClientListener {
    /// The socket.
    pub listener: OwnedFd,
    /// What becomes of its connections.
    pub way: Way,
}

/// What becomes of the connections of a listener.
#[derive(Clone, Copy, Debug, Default)]
pub struct Way {
    /// Whether they are handed out to all cores.
    pub handed_out: bool,
    /// Whether they speak TLS.
    pub tls: bool,
    /// Whether they are [proxied](crate::data::plane::proxy).
    pub is_proxied: bool,
}

/// An accepted connection on its way to the core that will serve it.
pub struct NewClient {
    /// The socket.
    pub fd: OwnedFd,
    /// What is known of it.
    pub ends: Ends,
}

/// A connection on its way from one data core to another.
pub struct Relocated {
    /// The socket.
    pub fd: OwnedFd,
    /// Its TLS session, which only the drivers know.
    pub tls: Option<Box<dyn Any + Send>>,
    /// Its session and input, which only the planes know.
    pub client: Box<dyn Any + Send>,
    /// Its place on the sender.
    pub former: ClientRef,
}

/// The two ends of a client's connection.
#[derive(Clone, Debug, Default)]
pub struct Ends {
    /// The peer's address.
    pub addr: String,
    /// Our end's address.
    pub laddr: String,
    /// Whether it speaks TLS.
    pub tls: bool,
    /// Whether the peer is on this machine.
    pub local: bool,
    /// Whether it has come by the port of the core that serves it.
    pub is_core_port: bool,
    /// Whether its commands are sent on to the nodes that own their slots.
    pub is_proxied: bool,
}

/// What the bus core wants done at one point in time for the whole node.
pub enum GlobalOp {
    /// Begin the snapshot with this number, and say so in the log.
    Cut(u64),
    /// The same for a snapshot of these slots alone.
    CutSlots(u64, Arc<SlotSet>),
    /// Put these stores in the place of those of the cores, in their order, and these libraries of functions in the
    /// place of all.
    Replace(Vec<Box<Store>>, Vec<Vec<u8>>),
    /// Add what is in these stores, and these libraries of functions, to what there is (DEBUG RELOAD NOFLUSH). What is
    /// there already is replaced if that is said; if not, nothing is changed.
    Add {
        /// The stores, in the order of the cores.
        stores: Vec<Box<Store>>,
        /// The sources of the libraries.
        functions: Vec<Vec<u8>>,
        /// Whether what is there is replaced.
        replaces: bool,
    },
    /// Delete all keys, and log that as FLUSHALL.
    FlushAll,
    /// Execute commands of the primary whose keys lie on several cores.
    Apply(Box<ApplyBatch>),
}

/// Something told without an answer.
pub enum Notice {
    /// Reference counts of watched keys to take back.
    Unwatch(Vec<(Db, Box<[u8]>)>),
    /// Messages of which some have subscribers on the receiver.
    Publish(Arc<Publications>),
    /// What clients of the receiver are to be told of keys that have changed.
    Invalidate(Box<Invalidation>),
    /// Keys (none: all) have changed of which another client is to be told in the place of one of the sender's.
    Redirected {
        /// The client that has named the other.
        from: Origin,
        /// The other.
        to: ClientRef,
        /// The keys.
        keys: Option<Vec<Arc<[u8]>>>,
    },
    /// That client has named one to be told in its place which is gone.
    RedirectionBroke(ClientRef),
    /// How many keys of the sender's store have readers.
    Readers(usize),
    /// The answer to this question of the receiver depends on stores that the asking transaction has: they are to go home
    /// until then.
    LetGo(QueryId),
    /// This question of the receiver changes the node's role: the transaction that asks it is not to stand in the way.
    ChangesRole(QueryId),
    /// The node is above `maxmemory`: the sender wants the receiver to evict keys, and to be told.
    MakeRoom,
    /// Whether there is room now, or some more.
    RoomMade(bool),
    /// The node is above `maxmemory-clients`, and the receiver has the largest clients.
    EvictClients,
    /// What keys begin with that the sender's clients want to hear of from now on.
    HearOf(Prefixes),
    /// A change of the libraries of functions, made by the sender.
    Functions(Change),
    /// Make the next part of the snapshot with this number.
    MakePart(u64),
    /// FLUSHALL was executed: the bus core may want to save that.
    FlushedAll,
    /// FLUSHALL was executed where there are save points: what has changed is counted from now on. For the bus core, the
    /// client of the sender that is to be answered when that is saved, and the place of its reply.
    CountAnew(Option<(ClientRef, u32)>),
    /// The snapshot with this number is wanted no more.
    EndSnapshot(u64),
    /// The sender could not execute this command of the piece with that number, and why; for the bus core.
    CannotApply(u64, Box<str>, Box<Error>),
    /// The sender dropped this replicated command because of `rdb-skip-unsupported-keys`; for the bus core.
    SkippedWrite(Box<str>),
    /// That client does not wait for replicas any more, for the bus core.
    WaitNoMore(ClientId),
    /// Word of a busy script.
    BusyScript(News),
    /// Ends the wait of a client for replicas: with this error, or with how many have what it wrote.
    EndWait(ClientId, Option<Error>),
    /// A script that the sender has compiled.
    Script(Arc<[u8]>),
    /// A script or function that uses keys of several cores without naming them.
    MultiCoreScript(Box<[u8]>),
    /// One that has kept to the keys that it names.
    NarrowScript(Box<[u8]>),
    /// Messages that clients of the sender published, for the other nodes of the cluster.
    Broadcast(Publications),
    /// The append-only log has what the receiver logged up to the batch with this number.
    Logged(u64),
    /// Log batches wait for this core to commit them.
    LeadCommit,
    /// This replica has all that its primary had at this time, in ms of the monotonic clock.
    LevelAt(u64),
    /// The sender wants to hear under this ticket when all that was logged so far meets a policy, for the bus core.
    Confirm(u64, AckPolicy),
    /// The answer.
    Confirmed(u64, Result<(), Shortfall>),
    /// The sender's next messages may show changes up to these batches of all cores, which the log may not have yet.
    Unconfirmed(Arc<[u64]>),
    /// The sender has said something in the log, for the bus core: it wants to be told when that is written, under this
    /// number.
    Said(u64),
    /// What the receiver said up to this number is written.
    Written(u64),
    /// The sender did not run for a while, for the bus core; and its answer, which comes behind what follows from that.
    WasStopped(u64),
    /// The slots of some of the commands that the sender has read lately, for the bus core.
    Load(Vec<Slot>),
    /// DEBUG PAUSE-CRON, for the bus core.
    PauseCron(bool),
    /// Whether writes have to wait: the append-only log does not take them as fast as they come.
    HoldWrites(bool),
    /// Stop serving; answered to nobody.
    Stop,
    /// The number of clients of the whole node, for `maxclients`.
    Clients(usize),
    /// The sender's commands, for clients who monitor.
    Lines(Arc<[Line]>),
    /// That core has no clients who monitor any more.
    MonitorsNoMore(CoreId),
    /// A client, to be closed.
    Close(ClientRef),
    /// The sender serves this client of the receiver now.
    Relocated(ClientRef),
    /// A client that the sender has sent, to be closed.
    CloseRelocated(ClientId),
    /// The reply of a command that waited for a key of the sender.
    Answered {
        /// Whose command it was.
        client: ClientRef,
        /// The place of its reply.
        number: u32,
        /// The reply.
        reply: Vec<u8>,
        /// The command, if it was slow.
        slow: Option<SlowCommand>,
    },
    /// A blocked command that its user may no longer run. It has left the queues, and is owed the error.
    Revoked(Arc<Waiter>, Denied),
    /// A command that is to wait no longer, and the reply it then gets; none: its client has one, or is gone.
    Cancel(WaiterId, Option<Vec<u8>>),
}
