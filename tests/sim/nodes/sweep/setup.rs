//! The clusters that the sweep runs on. Each has three shards: the *home* shard, in which the scenario plays, a *neighbor* that
//! exchanges replicas and slots with it, and a lone primary that only votes. One setup has the home shard alone, and others
//! make it a group, whose third voter is a witness or a second replica.

use crate::kernel::{HostId, MS, SECOND, US};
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
/// A machine for processes that are not part of the deployment. No checker watches it.
pub const SPARE: Node = MAX_NODES;

/// The timeouts are shorter than the defaults, because a case costs CPU time in proportion to its simulated time.
pub const NODE_TIMEOUT: u64 = 2 * SECOND;
pub const MANUAL_FAILOVER_TIMEOUT: u64 = 1500 * MS;
pub const SHORT_LEASE: u64 = SECOND;
pub const ACK_TIMEOUT: u64 = 500 * MS;
pub const SLOW_FSYNC: u64 = 15 * MS;
/// What a slow node takes to load a key. The keys of a shard then take longer than the node timeout.
pub const SLOW_KEY_LOAD: u64 = 450 * MS;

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
        if self == Tag::Neighbor && !deployment().setup.is_single_shard { NEIGHBOR } else { PRIMARY }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Persistence {
    None,
    Snapshots,
    EverySecond,
    Always,
}

/// The node-wide `ack-policy`. Those that wait for a replica come with `read-policy lease`.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Policy {
    Memory,
    Disk,
    Replicas,
    ReplicasDisk,
}

/// Why a replica is behind its primary all the time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Lag {
    /// Its stream arrives late.
    Latency(Node),
    /// More data is pending for it than a socket holds.
    Backlog(Node),
}

pub struct Setup {
    pub name: &'static str,
    pub persistence: Persistence,
    /// The replicas of the home shard.
    pub replicas: usize,
    pub policy: Policy,
    /// The primary whose replication offset is far ahead of the others.
    pub busy: Node,
    pub lag: Option<Lag>,
    /// Whether [`REPLICA`] loads slowly.
    pub has_slow_load: bool,
    pub has_short_lease: bool,
    /// Whether the home shard has all slots. Outside a group, its primary is then the only voter.
    pub is_single_shard: bool,
    pub is_group: bool,
    /// Whether a client searches the cluster.
    pub has_index: bool,
    /// An explicit `cluster-startup-wait`.
    pub startup_wait: Option<u64>,
    directives: &'static str,
}

const fn setup(name: &'static str, persistence: Persistence, replicas: usize, policy: Policy, busy: Node) -> Setup {
    Setup {
        name,
        persistence,
        replicas,
        policy,
        busy,
        lag: None,
        has_slow_load: false,
        has_short_lease: false,
        is_single_shard: false,
        is_group: false,
        has_index: false,
        startup_wait: None,
        directives: "",
    }
}

const fn group(name: &'static str, persistence: Persistence, replicas: usize, policy: Policy) -> Setup {
    Setup { is_single_shard: true, is_group: true, ..setup(name, persistence, replicas, policy, PRIMARY) }
}

/// In the first eight, any two values of persistence, replicas, policy and offsets occur together. The others each have a standing
/// condition, without which some bugs take several faults to show.
pub static SETUPS: [Setup; 21] = {
    use Persistence::{Always, EverySecond, Snapshots};
    use Policy::{Disk, Memory, Replicas, ReplicasDisk};
    [
        setup("snapshots-1", Snapshots, 1, Memory, NEIGHBOR),
        setup("always-2-strict", Always, 2, Replicas, PRIMARY),
        Setup { directives: "repl-diskless-sync no", ..setup("everysec-2", EverySecond, 2, Memory, PRIMARY) },
        Setup {
            directives: "data-cores 2",
            startup_wait: Some(9 * SECOND),
            ..setup("none-1-strict", Persistence::None, 1, Replicas, PRIMARY)
        },
        Setup {
            directives: "data-cores 2\nrepl-diskless-sync-delay 3",
            ..setup("always-1", Always, 1, Memory, NEIGHBOR)
        },
        setup("snapshots-2-strict", Snapshots, 2, Replicas, PRIMARY),
        Setup { directives: "repl-diskless-load swapdb", ..setup("none-2", Persistence::None, 2, Memory, NEIGHBOR) },
        setup("everysec-1-strict", EverySecond, 1, Replicas, NEIGHBOR),
        Setup { lag: Some(Lag::Latency(REPLICA)), ..setup("everysec-2-lag", EverySecond, 2, Memory, NEIGHBOR) },
        Setup {
            lag: Some(Lag::Latency(REPLICA)),
            ..setup("everysec-2-replicas-disk-lag", EverySecond, 2, ReplicasDisk, PRIMARY)
        },
        Setup { lag: Some(Lag::Backlog(REPLICA)), ..setup("snapshots-1-backlog", Snapshots, 1, Memory, PRIMARY) },
        Setup { has_slow_load: true, ..setup("snapshots-1-slow", Snapshots, 1, Memory, PRIMARY) },
        Setup {
            has_slow_load: true,
            lag: Some(Lag::Latency(REPLICA + 1)),
            ..setup("always-2-strict-slow", Always, 2, Replicas, NEIGHBOR)
        },
        Setup { has_short_lease: true, ..setup("none-2-strict-lease", Persistence::None, 2, Replicas, NEIGHBOR) },
        Setup { has_short_lease: true, ..setup("everysec-1-disk-lease", EverySecond, 1, Disk, PRIMARY) },
        Setup { is_single_shard: true, ..setup("snapshots-2-single", Snapshots, 2, Memory, PRIMARY) },
        Setup { has_index: true, directives: "data-cores 2", ..setup("always-1-search", Always, 1, Memory, PRIMARY) },
        Setup { directives: "data-cores 2", ..group("group-snapshots-1", Snapshots, 1, Memory) },
        group("group-everysec-1-strict", EverySecond, 1, Replicas),
        Setup { lag: Some(Lag::Latency(REPLICA + 1)), ..group("group-always-2-strict-lag", Always, 2, Replicas) },
        Setup { has_short_lease: true, ..group("group-none-2-strict-lease", Persistence::None, 2, Replicas) },
    ]
};

impl Setup {
    pub fn is_strict(&self) -> bool {
        self.policy != Policy::Memory
    }

    pub fn has_one_voter(&self) -> bool {
        self.is_single_shard && !self.is_group
    }

    /// Returns whether [`VOTER`] is a group's witness.
    pub fn has_witness(&self) -> bool {
        self.is_group && self.replicas == 1
    }

    pub fn waits_for_replica(&self) -> bool {
        matches!(self.policy, Policy::Replicas | Policy::ReplicasDisk)
    }

    pub fn has_aof(&self) -> bool {
        matches!(self.persistence, Persistence::EverySecond | Persistence::Always)
    }
}

/// The nodes that a scenario needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// The neighbor has no replica, and only votes.
    OneShard,
    /// As `OneShard`, but [`REPLICA`] starts as an empty primary.
    Newcomer,
    /// As `OneShard`, but the home shard has never had a write.
    Unused,
    /// The neighbor has a replica.
    TwoShards,
    /// As `TwoShards`, but these shards serve without the third.
    TwoSites,
    /// The home shard has one replica and the neighbor two, whatever the setup.
    SpareReplica,
    /// A group has one more replica, which does not vote at first.
    Apprentice,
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
            Shape::OneShard | Shape::Newcomer | Shape::Unused => (setup.replicas, 0),
            Shape::TwoShards | Shape::TwoSites => (setup.replicas, 1),
            Shape::SpareReplica => (1, 2),
            Shape::Apprentice => (setup.replicas + 1, 0),
        };
        let home_replicas = REPLICA..REPLICA + home;
        let neighbor_replicas = home_replicas.end..home_replicas.end + neighbor;
        DEPLOYMENT.get_or_init(|| Deployment { setup, shape, home_replicas, neighbor_replicas });
    }

    pub fn nodes(&self) -> impl Iterator<Item = Node> + Clone + use<> {
        let voters = if self.setup.is_single_shard { PRIMARY + 1 } else { REPLICA };
        (PRIMARY..voters).chain(self.setup.has_witness().then_some(VOTER)).chain(REPLICA..self.neighbor_replicas.end)
    }

    pub fn home(&self) -> Vec<Node> {
        [PRIMARY].into_iter().chain(self.home_replicas.clone()).collect()
    }

    /// Returns whether a node does more than vote.
    pub fn takes_part(&self, node: Node) -> bool {
        node != VOTER && (node != NEIGHBOR || !self.neighbor_replicas.is_empty())
    }

    /// Returns the configuration file. Snapshots are not compressed, so that the ledger can find the writes in them.
    pub fn config(&self, node: Node) -> String {
        let setup = self.setup;
        let persistence = match setup.persistence {
            Persistence::None => "save \"\"",
            Persistence::Snapshots => "save 3600 1",
            Persistence::EverySecond => "appendonly yes\nappendfsync everysec",
            Persistence::Always => "appendonly yes\nappendfsync always\nsave \"\"",
        };
        let policy = match setup.policy {
            Policy::Memory => "",
            Policy::Disk => "ack-policy disk",
            Policy::Replicas => "ack-policy \"replicas 1\"\nread-policy lease",
            Policy::ReplicasDisk => "ack-policy \"replicas-disk 1\"\nread-policy lease",
        };
        // Machines differ, so that one node's save can outlast another's shutdown and failover.
        let save_delay = if node == REPLICA { 130_000 } else { 20_000 };
        let mut config = format!(
            "io-backend epoll\npin-cores no\njemalloc-bg-thread no\nbind 0.0.0.0\nprotected-mode no\ndir /data\n\
            enable-debug-command yes\ntcp-keepalive 3\ndata-cores 1\nhop-spin-us 0\nrdbcompression no\n\
            rdb-key-save-delay {save_delay}\nrepl-diskless-sync-delay 1\nrepl-ping-replica-period 2\nrepl-timeout 8\n\
            shutdown-timeout 1\ncluster-enabled yes\ncluster-node-timeout {}\ncluster-manual-failover-timeout {}\n\
            ack-timeout {}\n{persistence}\n{policy}\n{}\n",
            NODE_TIMEOUT / MS,
            MANUAL_FAILOVER_TIMEOUT / MS,
            ACK_TIMEOUT / MS,
            setup.directives
        );
        if let Some(wait) = setup.startup_wait {
            config += &format!("cluster-startup-wait {}\n", wait / MS);
        }
        if setup.has_slow_load && node == REPLICA {
            config += &format!("key-load-delay {}\n", SLOW_KEY_LOAD / US);
        }
        if setup.has_short_lease {
            config += &format!("cluster-lease-time {}\n", SHORT_LEASE / MS);
        }
        if setup.is_group {
            config += "cluster-enabled no\ngroup-name home\ngroup-secret hush\n";
        }
        if setup.is_group && node == VOTER {
            config += "group-witness yes\n";
        }
        if self.shape == Shape::TwoSites {
            config += "cluster-require-full-coverage no\n";
        }
        config
    }
}

/// Host 0 runs the clients and the operator.
pub fn host_of(node: Node) -> HostId {
    node + 1
}

pub fn node_of(host: HostId) -> Option<Node> {
    host.checked_sub(1).filter(|node| *node != SPARE)
}
