//! The node's replication and persistence state: an immutable snapshot that the bus core publishes to the data cores.

/// A persistence failure that causes writes to be rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskError {
    /// The last snapshot failed, and `stop-writes-on-bgsave-error` is on.
    Snapshot,
    /// The AOF cannot be written. Contains the error message.
    Log(String),
}

/// The clients that are paused until the next state is published.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum PausedClients {
    /// No clients.
    #[default]
    Nobody,
    /// Clients that send writes.
    Writers,
    /// All clients.
    Everybody,
}

/// The persistence state that the data cores need.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Disk {
    /// Whether writes must be logged for the AOF.
    pub logs: bool,
    /// Whether replies wait until the writes that they depend on are in the AOF.
    pub durable: bool,
    /// Whether the data is being loaded.
    pub loading: bool,
    /// Whether loading is taking too long to keep new connections waiting. If so, they are accepted and receive LOADING errors.
    pub loads_long: bool,
    /// The failure that causes writes to be rejected, if any.
    pub error: Option<DiskError>,
}

/// The node's role and status, as seen by the data cores.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeState {
    /// Whether the data cores must log their writes, for example for the AOF or for replicas.
    pub log: bool,
    /// Whether this node is a replica.
    pub replica: bool,
    /// On a replica, the primary's `host:port`.
    pub primary: Option<String>,
    /// Whether FAILOVER has demoted this node, and the failover's target (`primary`) has not yet accepted the promotion.
    pub handing_over: bool,
    /// On a replica, whether it is connected to its primary and synchronized.
    pub link_up: bool,
    /// On a replica, whether the replication stream originates from Valkey. This node forwards that stream to its own replicas.
    pub relays_valkey: bool,
    /// Whether the dataset is being loaded or replaced, and the old data must not be served.
    pub loading: bool,
    /// Whether a new dataset is being loaded while the old one is still served.
    pub loading_beside: bool,
    /// The persistence state.
    pub disk: Disk,
    /// Whether any replica receives the replication stream. If so, replies wait until the writes have been sent to the
    /// replicas.
    pub followed: bool,
    /// The number of replicas that have recently acknowledged the stream.
    pub good_replicas: usize,
    /// The clients that are paused.
    ///
    /// When a new state lifts a restriction, the affected clients stay paused until all cores have adopted that state.
    /// Otherwise a write could be forwarded to a core that is not yet logging writes, or a client could be served by one core
    /// and rejected by another.
    ///
    /// Writes are also paused during a promotion, while the replica drains its former primary's stream.
    pub waits: PausedClients,
}

impl NodeState {
    /// Returns the startup state, in which no client is served until the bus core has determined the node's role, replication
    /// offset and AOF state. All cores start in it, even if there is no data to load.
    pub fn of_start() -> NodeState {
        let disk = Disk { loading: true, ..Disk::default() };
        NodeState { loading: true, disk, ..NodeState::default() }
    }

    /// Returns whether this state can cause commands to be rejected.
    pub fn restricts(&self) -> bool {
        self.replica || self.loading || self.disk.error.is_some()
    }

    /// Returns whether new writes must wait for the next state before they are accepted or rejected. This node may be a replica
    /// that is about to be promoted, so the next state may accept writes that this one would reject. Commands that were already
    /// admitted for execution cannot wait, so they are checked against the current state.
    pub fn defers_writes(&self) -> bool {
        self.waits != PausedClients::Nobody
    }

    /// Returns the class of clients that were rejected in the state `before`, but are served in this state.
    pub fn opens_to(&self, before: &NodeState) -> PausedClients {
        if before.loading && !self.loading {
            PausedClients::Everybody
        } else if before.replica && !self.replica {
            PausedClients::Writers
        } else {
            PausedClients::Nobody
        }
    }
}
