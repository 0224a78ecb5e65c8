//! What goes between a data core and the bus core for replicas, the primary and snapshots.

use crate::base::ids::{ClientId, CoreId, Db};
use crate::contract::log::Share;
use crate::contract::replica_info::ReplicaInfo;
use crate::data::acl::User;
use crate::data::store::Step;
use crate::resp::parse::Span;
use std::any::Any;
use std::os::fd::OwnedFd;
use std::sync::Arc;

/// Commands for one core, or for all.
#[derive(Default)]
pub struct ApplyBatch {
    /// Which part of the stream they are of.
    pub window: u64,
    /// That part's bytes.
    pub stream: Arc<Vec<u8>>,
    /// Where the arguments of all commands lie in it.
    pub spans: Vec<Span>,
    /// For each command its database, how many arguments it has, and whether it is of one transaction with the command
    /// before it.
    pub commands: Vec<(Db, usize, bool)>,
    /// What the log is told of the window, if this node has one of its own and the window is for several cores.
    pub share: Option<Share>,
}

/// A connection on its way to the bus core: it is a replica's.
#[derive(Debug)]
pub struct ReplicaHandoff {
    /// Its client id.
    pub id: ClientId,
    /// As whom it acts.
    pub user: Arc<User>,
    /// The peer's address.
    pub addr: String,
    /// Our end's address.
    pub laddr: String,
    /// What the replica said of itself.
    pub replica_info: ReplicaInfo,
    /// PSYNC with its arguments, or SYNC.
    pub command: Vec<Vec<u8>>,
    /// What it said after that.
    pub said: Vec<u8>,
    /// The socket, once the ring has given it up.
    pub fd: Option<OwnedFd>,
    /// The state of its TLS, if it has one: for those who own sockets, not for the data plane.
    pub tls: Option<Box<dyn Any + Send>>,
}

/// A part of a core's share of a snapshot.
#[derive(Debug)]
pub struct SnapshotPart {
    /// Which snapshot.
    pub number: u64,
    /// Whose share.
    pub core: CoreId,
    /// Records.
    pub bytes: Vec<u8>,
    /// What they are.
    pub step: Step,
}
