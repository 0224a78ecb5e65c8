//! The deployment that a seed selects: its topology, settings and *thresholds* (production limits that are shrunk so that rare
//! code paths run often). In this file, a *shard* is a primary and its replicas, and a *round* is a few seconds of client
//! traffic, faults and operator commands.

use super::fleet::CORE_PORT;
use super::focus::Focus;
use crate::chance::Chance;
use crate::kernel::US;
use coreslot::base::simulation::Threshold;
use std::fmt;
use std::ops::RangeInclusive;

/// The number of databases that the clients use.
pub const DATABASES: u64 = 3;

/// A node timeout that outlasts the faults of any round, including the TCP backoff that follows them.
const LONG_NODE_TIMEOUT_MS: u64 = 20_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Persistence {
    Snapshots,
    AofNoFsync,
    AofEverySecond,
    AofAlways,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckPolicy {
    Memory,
    Disk,
    Replica,
    ReplicaDisk,
}

impl AckPolicy {
    pub fn text(self) -> &'static str {
        match self {
            AckPolicy::Memory => "memory",
            AckPolicy::Disk => "disk",
            AckPolicy::Replica => "replicas 1",
            AckPolicy::ReplicaDisk => "replicas-disk 1",
        }
    }

    pub fn waits_for_replicas(self) -> bool {
        matches!(self, AckPolicy::Replica | AckPolicy::ReplicaDisk)
    }
}

/// Settings that affect no guarantee, with the values to choose from. The operator changes them at run time, too.
pub const TUNABLES: &[(&str, &[&str])] = &[
    ("data-cores", &["1", "2", "3", "4"]),
    ("hz", &["10", "4", "4"]),
    ("hop-spin-us", &["0", "0", "2"]),
    ("batch-wait-us", &["0", "500"]),
    ("cluster-confine-scripts", &["no", "no", "yes"]),
    ("core-balancing", &["yes", "yes", "no"]),
    ("core-packing", &["yes", "yes", "yes", "no"]),
    ("repl-backlog-ttl", &["3600", "3600", "1"]),
    ("aof-disable-auto-gc", &["no", "no", "yes"]),
    ("lazyfree-lazy-user-flush", &["no", "yes"]),
    ("repl-backlog-size", &["16kb", "1mb"]),
    ("repl-sync-spool-size", &["1gb", "64kb", "16kb", "16kb", "0"]),
    ("snapshot-memory-budget", &["0", "0", "1"]),
    ("repl-diskless-sync", &["yes", "no"]),
    ("repl-diskless-sync-delay", &["0", "0", "1"]),
    ("repl-diskless-load", &["disabled", "on-empty-db", "swapdb"]),
    ("repl-ping-replica-period", &["1", "2"]),
    (
        "client-output-buffer-limit",
        &["replica 256mb 0 0", "normal 4mb 0 0 replica 256mb 0 0", "replica 256mb 0 0", "replica 8kb 0 0"],
    ),
    ("aof-use-rdb-preamble", &["yes", "yes", "no"]),
    ("aof-timestamp-enabled", &["no", "yes"]),
    ("auto-aof-rewrite-min-size", &["64mb", "64mb", "16kb"]),
    ("rdbcompression", &["yes", "no"]),
    ("hash-max-listpack-entries", &["512", "2"]),
    ("zset-max-listpack-entries", &["128", "2"]),
    ("set-max-intset-entries", &["512", "2"]),
    ("list-max-listpack-size", &["-2", "3"]),
    ("stream-node-max-entries", &["100", "2"]),
    ("list-compress-depth", &["0", "1"]),
    ("tracking-table-max-keys", &["1000000", "3"]),
    ("replica-serve-stale-data", &["yes", "yes", "no"]),
    ("maxmemory-policy", &["volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl"]),
];

/// Settings that every simulated node needs. io_uring, CPU pinning and jemalloc's background thread are disabled because the
/// simulated kernel does not support them.
const BASE: &str = "io-backend epoll\npin-cores no\njemalloc-bg-thread no\nbind 0.0.0.0\nprotected-mode no\ndir /data\n\
    enable-debug-command yes\ntcp-keepalive 3\nshutdown-timeout 1\nproto-max-bulk-len 1mb\nnotify-keyspace-events K$\n";

pub struct Plan {
    pub focus: Option<Focus>,
    pub is_cluster: bool,
    pub shards: usize,
    /// The number of replicas per shard.
    pub replicas: usize,
    pub persistence: Persistence,
    /// Whether a node without the AOF saves a second after each change.
    pub saves_often: bool,
    pub ack_policy: AckPolicy,
    pub has_lease_reads: bool,
    pub has_proxy: bool,
    pub has_core_ports: bool,
    pub fails_over_on_sigterm: bool,
    /// Whether clients define and query search indexes.
    pub has_indexes: bool,
    /// Whether buffers are small, and many rounds transfer a snapshot on a slow link.
    pub has_slow_links: bool,
    /// How long a core takes for one step of a snapshot. Other computation takes no simulated time.
    pub snapshot_step_time: u64,
    pub node_timeout_ms: u64,
    pub open_files: usize,
    pub socket_buffer: usize,
    pub rounds: usize,
    /// The value of each threshold, indexed by [`Threshold`].
    pub thresholds: Vec<u64>,
    /// The configuration file of each node.
    configs: Vec<String>,
}

impl Plan {
    pub fn choose(focus: Option<Focus>, chance: &mut Chance) -> Plan {
        use Persistence::{AofAlways, AofEverySecond, AofNoFsync, Snapshots};
        let (is_cluster, shards, replicas) = chance.pick(Focus::deployments(focus));
        let has_slow_links = shards + replicas > 1 && chance.once_in(2);
        let mut plan = Plan {
            focus,
            is_cluster,
            shards,
            replicas,
            persistence: chance.pick(&[Snapshots, AofNoFsync, AofEverySecond, AofEverySecond, AofAlways, AofAlways]),
            saves_often: chance.once_in(2),
            ack_policy: AckPolicy::Memory,
            has_lease_reads: false,
            has_proxy: is_cluster && chance.once_in(2),
            has_core_ports: is_cluster && chance.once_in(3),
            has_slow_links,
            fails_over_on_sigterm: is_cluster && chance.once_in(4),
            has_indexes: chance.below(4) < if shards > 1 { 1 } else { 2 },
            snapshot_step_time: chance.pick(&[0, 100 * US, 500 * US]),
            node_timeout_ms: if chance.once_in(3) { chance.pick(&[600, 1500]) } else { LONG_NODE_TIMEOUT_MS },
            open_files: chance.pick(&[400, 65_536]),
            socket_buffer: if has_slow_links { 2 << 10 } else { chance.pick(&[4 << 10, 64 << 10, 1 << 20]) },
            rounds: 4,
            thresholds: choose_thresholds(has_slow_links, chance),
            configs: Vec::new(),
        };
        if chance.once_in(if shards > 1 { 2 } else { 3 }) {
            plan.ack_policy = plan.any_ack_policy(chance);
            plan.has_lease_reads = shards > 1 && plan.ack_policy.waits_for_replicas() && chance.once_in(2);
        }
        if plan.has_indexes {
            // There are few documents, so a step must be short for a search to take several.
            plan.thresholds[Threshold::ExpirePerTurn as usize] = chance.pick(&[1, 2, 4, 16]);
        }
        let common = plan.common_config(chance);
        plan.configs = (0..plan.nodes()).map(|_| common.clone() + &choose_tunables(chance)).collect();
        if focus == Some(Focus::Cores) {
            plan.configs[0] += chance.pick(&["data-cores 4\n", "data-cores 4\n", "data-cores 1\n"]);
        }
        if chance.once_in(10) {
            let node = chance.below(plan.nodes() as u64) as usize;
            plan.configs[node] += "data-cores 16\n";
        }
        plan
    }

    pub fn nodes(&self) -> usize {
        self.shards * (1 + self.replicas)
    }

    pub fn config(&self, node: usize) -> String {
        format!("{BASE}{}", self.configs[node])
    }

    pub fn has_aof(&self) -> bool {
        self.persistence != Persistence::Snapshots
    }

    pub fn syncs_aof(&self) -> bool {
        matches!(self.persistence, Persistence::AofEverySecond | Persistence::AofAlways)
    }

    pub fn has_automatic_failover(&self) -> bool {
        self.shards > 2 && self.replicas > 0
    }

    /// Returns whether a round's faults can last long enough for an unreachable primary to be replaced. That is the case if the
    /// node timeout is short. It is also the case if the `ack-policy` waits for replicas, because the primary can then be
    /// replaced as soon as its short lease expires (`docs/failover.md`).
    pub fn times_out(&self) -> bool {
        self.node_timeout_ms < LONG_NODE_TIMEOUT_MS || self.ack_policy.waits_for_replicas()
    }

    /// Returns a policy that this deployment can satisfy.
    pub fn any_ack_policy(&self, chance: &mut Chance) -> AckPolicy {
        match (self.syncs_aof(), self.replicas > 0) {
            (false, false) => AckPolicy::Memory,
            (true, false) => AckPolicy::Disk,
            (false, true) => AckPolicy::Replica,
            (true, true) => {
                chance.pick(&[AckPolicy::Disk, AckPolicy::Replica, AckPolicy::Replica, AckPolicy::ReplicaDisk])
            }
        }
    }

    fn common_config(&self, chance: &mut Chance) -> String {
        let mut lines = vec![
            format!("ack-policy \"{}\"", self.ack_policy.text()),
            format!("ack-timeout {}", chance.pick(&[200, 2000])),
            match self.persistence {
                Persistence::Snapshots => format!("save {} 1", if self.saves_often { 1 } else { 3600 }),
                Persistence::AofNoFsync => "appendonly yes\nappendfsync no\nsave \"\"".into(),
                Persistence::AofEverySecond => "appendonly yes\nappendfsync everysec".into(),
                Persistence::AofAlways => "appendonly yes\nappendfsync always".into(),
            },
        ];
        let mut add_if = |condition: bool, line: &str| lines.extend(condition.then(|| line.to_owned()));
        add_if(chance.once_in(6), "debug-tiny-io yes");
        add_if(chance.once_in(2), "replica-ignore-disk-write-errors yes");
        add_if(chance.once_in(3), "repl-timeout 4");
        add_if(self.has_lease_reads, "read-policy lease");
        add_if(self.has_proxy, "proxy-port 6380\nproxy-timeout 3000");
        if self.is_cluster {
            // Disable replica migration, because the checker relies on each node staying in its shard.
            add_if(true, "cluster-enabled yes\ncluster-allow-replica-migration no");
            add_if(true, &format!("cluster-databases {DATABASES}"));
            add_if(self.has_core_ports, &format!("core-port-base {CORE_PORT}"));
            add_if(true, &format!("cluster-node-timeout {}", self.node_timeout_ms));
            add_if(chance.once_in(2), "cluster-require-full-coverage no");
            add_if(self.fails_over_on_sigterm, "shutdown-on-sigterm failover");
        }
        lines.join("\n") + "\n"
    }
}

fn choose_tunables(chance: &mut Chance) -> String {
    let line = |(name, values): &(&str, &[&str])| format!("{name} {}\n", chance.pick(values));
    // Omit `batch-wait-us 0`. It is the default, but setting it explicitly stops a standby (a replica that clients do not use)
    // from batching its reads of the replication stream.
    TUNABLES.iter().map(line).filter(|line| line != "batch-wait-us 0\n").collect()
}

/// With these snapshot budgets, an arena counts as crowded a little above the size that a store reaches.
pub const SMALL_ARENA: RangeInclusive<u64> = 64..=160;

/// Shrinks some thresholds, mostly to near their minimum.
fn choose_thresholds(has_slow_links: bool, chance: &mut Chance) -> Vec<u64> {
    let once_in = chance.pick(&[1, 2, 4, 8]);
    let choose = |threshold: &Threshold| {
        // Always shrink the script thresholds: computation takes no simulated time, so a script's default time slice would never
        // expire.
        match threshold {
            Threshold::ScriptSliceNs => return chance.pick(&[1, 300, 1000]),
            Threshold::ScriptInstructions => return chance.pick(&[20, 100, 1000]),
            Threshold::HopReplies => {
                return if chance.once_in(3) { chance.within(16..=200) } else { threshold.standard() };
            }
            // The data is small, so these must be too for a snapshot to take many steps, or to wait for its receiver.
            Threshold::SnapshotPart
            | Threshold::RelocationLead
            | Threshold::BusyCore
            | Threshold::LongTurnNs
            | Threshold::LayoutSlack
                if !chance.once_in(4) =>
            {
                return threshold.minimum();
            }
            Threshold::SnapshotBudget if chance.once_in(10) => return chance.within(SMALL_ARENA),
            Threshold::WrittenAtOnce if chance.once_in(2) => return chance.within(64..=1000),
            Threshold::SnapshotChunk | Threshold::LinkOutput | Threshold::SpoolFrom if has_slow_links => {
                return chance.within(128..=1024);
            }
            Threshold::ExportWindow | Threshold::PartsAhead if has_slow_links => return threshold.minimum(),
            _ => {}
        }
        let (minimum, standard) = (threshold.minimum(), threshold.standard());
        let doublings = u64::from((standard / minimum).ilog2());
        let value = minimum << chance.below(doublings + 1).min(chance.below(doublings + 1));
        if chance.once_in(once_in) { chance.within(value..=2 * value).min(standard) } else { standard }
    };
    Threshold::ALL.iter().map(choose).collect()
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Plan { shards, replicas, open_files, socket_buffer, .. } = self;
        write!(
            f,
            "{shards} shards with {replicas} replicas, {open_files} open files, socket buffers of {socket_buffer}"
        )?;
        for (node, config) in self.configs.iter().enumerate() {
            write!(f, "\n  node{node}: {}", config.replace('\n', "; "))?;
        }
        let shrunk = Threshold::ALL.iter().zip(&self.thresholds).filter(|(it, value)| it.standard() != **value);
        write!(f, "\n  thresholds: {:?}", shrunk.collect::<Vec<_>>())
    }
}
