//! The clusters that the sweep runs on. Each has three shards: the *home* shard, in which the scenario plays, a *neighbor* that
//! exchanges replicas and slots with it, and a lone primary that only votes.

use crate::kernel::{HostId, MS, SECOND};
use crate::nodes::fleet::Node;
use coreslot::slot::Slot;
use std::ops::Range;
use std::sync::OnceLock;

/// The nodes, by their first roles. Further replicas follow: those of the home shard, then the neighbor's.
pub const PRIMARY: Node = 0;
pub const NEIGHBOR: Node = 1;
pub const VOTER: Node = 2;
pub const REPLICA: Node = 3;
pub const MAX_NODES: usize = 7;

/// The timeouts are shorter than the defaults, because a case costs CPU time in proportion to its simulated time.
pub const NODE_TIMEOUT: u64 = 2 * SECOND;
pub const MANUAL_FAILOVER_TIMEOUT: u64 = 1500 * MS;
pub const SLOW_FSYNC: u64 = 15 * MS;

/// A hash tag, whose keys are in one slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tag {
    /// In the home shard, until a scenario moves it.
    Main,
    /// In the home shard, until that is emptied.
    Resident,
    Neighbor,
}

impl Tag {
    pub const ALL: [Tag; 3] = [Tag::Main, Tag::Resident, Tag::Neighbor];

    pub fn text(self) -> &'static str {
        ["b", "f", "c"][self as usize]
    }

    pub fn slot(self) -> usize {
        Slot::of_key(self.text().as_bytes()).index()
    }

    pub fn first_owner(self) -> Node {
        if self == Tag::Neighbor { NEIGHBOR } else { PRIMARY }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Persistence {
    None,
    Snapshots,
    EverySecond,
    Always,
}

pub struct Setup {
    pub name: &'static str,
    pub persistence: Persistence,
    /// The replicas of the home shard.
    pub replicas: usize,
    /// Whether it has `ack-policy "replicas 1"` and `read-policy lease`.
    pub is_strict: bool,
    /// The primary whose replication offset is far ahead of the others.
    pub busy: Node,
    directives: &'static str,
}

const fn setup(
    name: &'static str,
    persistence: Persistence,
    replicas: usize,
    busy: Node,
    directives: &'static str,
) -> Setup {
    Setup { name, persistence, replicas, is_strict: false, busy, directives }
}

const fn strict(setup: Setup) -> Setup {
    Setup { is_strict: true, ..setup }
}

/// Any two values of persistence, replicas, policy and offsets occur together.
pub static SETUPS: [Setup; 8] = [
    setup("snapshots-1", Persistence::Snapshots, 1, NEIGHBOR, ""),
    strict(setup("always-2-strict", Persistence::Always, 2, PRIMARY, "")),
    setup("everysec-2", Persistence::EverySecond, 2, PRIMARY, "repl-diskless-sync no"),
    strict(setup("none-1-strict", Persistence::None, 1, PRIMARY, "data-cores 2")),
    setup("always-1", Persistence::Always, 1, NEIGHBOR, "data-cores 2\nrepl-diskless-sync-delay 3"),
    strict(setup("snapshots-2-strict", Persistence::Snapshots, 2, PRIMARY, "")),
    setup("none-2", Persistence::None, 2, NEIGHBOR, "repl-diskless-load swapdb"),
    strict(setup("everysec-1-strict", Persistence::EverySecond, 1, NEIGHBOR, "")),
];

impl Setup {
    pub fn has_aof(&self) -> bool {
        matches!(self.persistence, Persistence::EverySecond | Persistence::Always)
    }

    /// Returns the configuration file. Snapshots are not compressed, so that the ledger can find the writes in them.
    pub fn config(&self, node: Node) -> String {
        let persistence = match self.persistence {
            // Here, a primary that gave up waiting for a late replica would lose everything.
            Persistence::None => "save \"\"\ncluster-startup-wait 9000",
            Persistence::Snapshots => "save 3600 1",
            Persistence::EverySecond => "appendonly yes\nappendfsync everysec",
            Persistence::Always => "appendonly yes\nappendfsync always\nsave \"\"",
        };
        let policy = if self.is_strict { "ack-policy \"replicas 1\"\nread-policy lease\nack-timeout 500" } else { "" };
        // Machines differ, so that one node's save can outlast another's shutdown and failover.
        let save_delay = if node == REPLICA { 130_000 } else { 20_000 };
        format!(
            "io-backend epoll\npin-cores no\njemalloc-bg-thread no\nbind 0.0.0.0\nprotected-mode no\ndir /data\n\
            enable-debug-command yes\ntcp-keepalive 3\ndata-cores 1\nhop-spin-us 0\nrdbcompression no\n\
            rdb-key-save-delay {save_delay}\nrepl-diskless-sync-delay 1\nrepl-ping-replica-period 2\nrepl-timeout 8\n\
            shutdown-timeout 1\ncluster-enabled yes\ncluster-node-timeout {}\ncluster-manual-failover-timeout {}\n\
            {persistence}\n{policy}\n{}\n",
            NODE_TIMEOUT / MS,
            MANUAL_FAILOVER_TIMEOUT / MS,
            self.directives
        )
    }
}

/// The nodes that a scenario needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// The neighbor has no replica, and only votes.
    OneShard,
    /// As `OneShard`, but [`REPLICA`] starts as an empty primary.
    Newcomer,
    /// The neighbor has a replica.
    TwoShards,
    /// The home shard has one replica and the neighbor two, whatever the setup.
    SpareReplica,
}

pub struct Deployment {
    pub setup: &'static Setup,
    pub shape: Shape,
    pub home_replicas: Range<Node>,
    pub neighbor_replicas: Range<Node>,
}

static DEPLOYMENT: OnceLock<Deployment> = OnceLock::new();

pub fn deployment() -> &'static Deployment {
    DEPLOYMENT.get().expect("installed before the simulation starts")
}

impl Deployment {
    pub fn install(setup: &'static Setup, shape: Shape) {
        let (home, neighbor) = match shape {
            Shape::OneShard | Shape::Newcomer => (setup.replicas, 0),
            Shape::TwoShards => (setup.replicas, 1),
            Shape::SpareReplica => (1, 2),
        };
        let home_replicas = REPLICA..REPLICA + home;
        let neighbor_replicas = home_replicas.end..home_replicas.end + neighbor;
        DEPLOYMENT.get_or_init(|| Deployment { setup, shape, home_replicas, neighbor_replicas });
    }

    pub fn nodes(&self) -> Range<Node> {
        0..self.neighbor_replicas.end
    }

    pub fn home(&self) -> Vec<Node> {
        [PRIMARY].into_iter().chain(self.home_replicas.clone()).collect()
    }

    /// Returns whether a node does more than vote.
    pub fn takes_part(&self, node: Node) -> bool {
        node != VOTER && (node != NEIGHBOR || !self.neighbor_replicas.is_empty())
    }
}

/// Host 0 runs the clients and the operator.
pub fn host_of(node: Node) -> HostId {
    node + 1
}

pub fn node_of(host: HostId) -> Option<Node> {
    host.checked_sub(1)
}
