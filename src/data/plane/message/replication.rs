//! Replication and snapshot messages between data cores and the bus core.

use bytes::Bytes;
use coreslot_base::ids::{ClientId, CoreId, Db};
use coreslot_command::acl::User;
use coreslot_contract::log::{AppliedStep, Share};
use coreslot_contract::replica_info::ReplicaInfo;
use coreslot_resp::parse::Span;
use coreslot_storage::store::Step;
use std::any::Any;
use std::os::fd::OwnedFd;
use std::sync::Arc;

/// Replicated commands to apply on one core, or with all shards locked.
#[derive(Default)]
pub struct ApplyBatch {
    /// The number of the replication stream window that the commands belong to.
    pub window: u64,
    /// Whether Valkey wrote the stream.
    pub from_valkey: bool,
    /// The part of the replication stream that contains the commands.
    pub stream: Bytes,
    /// Argument ranges in `stream`.
    pub spans: Vec<Span>,
    /// Each command's database, argument count, and whether it continues the previous command's transaction.
    pub commands: Vec<(Db, usize, bool)>,
    /// The commands that are steps of a write with other cores.
    pub steps: Vec<AppliedStep>,
    /// Identifies this batch's part of the window in the log. Set if the node keeps its own log and the window spans several
    /// cores.
    pub share: Option<Share>,
    /// A token shared by the batches of a few consecutive windows. To save wakeups, only the core that drops the last reference
    /// wakes the bus core.
    pub group: Option<Arc<()>>,
}

/// A replica's connection in transit to the bus core.
#[derive(Debug)]
pub struct ReplicaHandoff {
    /// Its client id.
    pub id: ClientId,
    /// Its ACL user.
    pub user: Arc<User>,
    /// The peer's address.
    pub addr: String,
    /// The local address.
    pub laddr: String,
    /// Its REPLCONF options.
    pub replica_info: ReplicaInfo,
    /// PSYNC with its arguments, or SYNC.
    pub command: Vec<Vec<u8>>,
    /// Input received after the command.
    pub input: Vec<u8>,
    /// The socket, once it is detached from the data core's I/O ring.
    pub fd: Option<OwnedFd>,
    /// Its TLS state, opaque to the plane.
    pub tls: Option<Box<dyn Any + Send>>,
}

/// A chunk of one core's snapshot data.
#[derive(Debug)]
pub struct SnapshotPart {
    /// The snapshot's number.
    pub number: u64,
    /// The originating core.
    pub core: CoreId,
    /// The serialized records.
    pub bytes: Vec<u8>,
    /// The checksum of `bytes`, or 0 if the data cores do not compute checksums for this snapshot.
    pub checksum: u64,
    /// The result of the snapshot step that produced `bytes`.
    pub step: Step,
}
