//! How the node stands in replication, as far as its data cores must know: an immutable snapshot that the bus core makes.

/// Why nothing can be saved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskError {
    /// The last snapshot failed, and `stop-writes-on-bgsave-error` is on.
    Snapshot,
    /// The append-only log can't be written, for this reason.
    Log(String),
}

/// Whose commands wait for the node's next state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum PausedClients {
    /// Nobody's.
    #[default]
    Nobody,
    /// Those that write.
    Writers,
    /// All.
    Everybody,
}

/// What this node's own disk means for its data cores.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Disk {
    /// Whether the append-only log wants to know what changes.
    pub logs: bool,
    /// Whether replies wait until the append-only log has what they are about.
    pub durable: bool,
    /// Whether the data is being loaded.
    pub loading: bool,
    /// Whether that takes long: clients are let in, and told of it.
    pub loads_long: bool,
    /// Why writes are refused, if they are.
    pub error: Option<DiskError>,
}

/// What the data cores go by.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeState {
    /// Whether somebody wants the log of what commands change.
    pub log: bool,
    /// Whether this node copies another.
    pub replica: bool,
    /// A replica's: where its primary is, `host:port`.
    pub primary: Option<String>,
    /// Whether FAILOVER has demoted this node, and `primary` has yet to accept its new role.
    pub handing_over: bool,
    /// A replica's: whether it is connected to its primary and has its data.
    pub link_up: bool,
    /// Whether the data is being loaded or replaced by a snapshot, and nothing is to be answered from the old.
    pub loading: bool,
    /// Whether it is being replaced while the old serves.
    pub loading_beside: bool,
    /// This node's own disk.
    pub disk: Disk,
    /// Whether replicas get the stream: replies wait until it has been sent to them.
    pub followed: bool,
    /// Replicas that have lately acknowledged the stream.
    pub good_replicas: usize,
    /// Who waits. A state that allows more than the one before has those wait who profit, until all cores go by it:
    /// what one core would have another do already, that one would not log yet, and a client that was served by one
    /// would be refused by another. Writers wait, too, while a replica that is to be a primary hears its former one out.
    pub waits: PausedClients,
}

impl NodeState {
    /// Returns the state of a node that starts: no client is served until the bus core has settled the node's role, its
    /// place in the stream and its append-only log. Data cores and bus core begin with it, whether there is data to load or
    /// not.
    pub fn of_start() -> NodeState {
        let disk = Disk { loading: true, ..Disk::default() };
        NodeState { loading: true, disk, ..NodeState::default() }
    }

    /// Returns whether there are commands that may not be executed now.
    pub fn restricts(&self) -> bool {
        self.replica || self.loading || self.disk.error.is_some()
    }

    /// Returns whether a write that arrives now waits for the next state, and is judged by that: a replica may be about to be none.
    /// What is past its admission can't wait, and goes by this one.
    pub fn defers_writes(&self) -> bool {
        self.waits != PausedClients::Nobody
    }

    /// Returns who profits from this state in the place of `before`.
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
