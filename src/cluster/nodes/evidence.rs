//! What leases, crash detection and failover have learned about one peer.

use crate::wire::Terms;
use coreslot_contract::topology::NodeId;

/// Lease state for one peer, in local monotonic time.
#[derive(Clone, Copy, Debug, Default)]
pub struct NodeLease {
    /// The peer's announced lease and election state. `None` before its first packet, and for Redis and Valkey.
    pub terms: Option<Terms>,
    /// The timestamp of the latest lease request that the peer granted.
    pub granted_from: u64,
    /// When this node's promise not to help replace the peer expires.
    pub promised_until: u64,
}

/// Evidence of a peer's crash, collected since its last packet. The *witnesses* are the nodes of the peer's cluster shard and a
/// few random *voters* (primaries with slots). `gossip/crash.rs` explains the rules.
#[derive(Clone, Debug, Default)]
pub struct CrashEvidence {
    /// Whether the peer closed a connection with this node or with a witness.
    pub(crate) has_closed: bool,
    /// The witnesses that are still connected to the peer.
    pub(crate) connected: Vec<NodeId>,
}

/// What this node knows about a peer's replication stream. `failover/in_sync.rs` explains the rules.
#[derive(Clone, Copy, Debug, Default)]
pub struct SyncEvidence {
    /// If the peer is a primary, the last offset that it sent on the inbound link (`announced`) and on the outbound link
    /// (`replied`). They are kept separately because packets can be reordered between the two links.
    pub(crate) announced: Option<u64>,
    pub(crate) replied: Option<u64>,
    /// Whether the peer is a primary that went down, and whose replacement must wait because a candidate may lack some of its
    /// writes. If so, the failover ends when the peer returns.
    pub(crate) is_awaited: bool,
    /// Whether the peer has been silent for the node timeout, when it was last marked FAIL or since.
    pub(crate) has_timed_out: bool,
    /// For how long the peer has been silent while this node was running and reached a majority. It outlives a restart.
    pub(crate) down_ms: u64,
    /// Whether the peer is a replica that has been silent since its primary restarted.
    pub(crate) missed_restart: bool,
    /// The replication offset that this node last reported to the peer, if the peer is a voter.
    pub(crate) sent: u64,
}

/// A pong. A pong is known to be newer than its ping, whereas any other packet may have waited
/// in a TCP buffer indefinitely.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reply {
    /// The node-wide sequence number of a ping that was sent before the pong.
    pub ping: u64,
}

/// A replica's latest confirmation; see `migration/replica_sync.rs`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Confirmed {
    /// The version of the primary's migration state that the replica confirmed.
    pub version: u64,
    /// The replica's current epoch when it confirmed.
    pub epoch: u64,
}
