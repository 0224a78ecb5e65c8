//! Metrics that cores report for INFO and related commands.

use crate::holds::Hold;
use crate::holds::board::{ActiveHold, Source};
use crate::holds::totals::HoldTotals;
use coreslot_base::certificate::CertificateInfo;
use coreslot_base::ids::Db;
use coreslot_command::keyspace::KeyspaceCounts;
use coreslot_command::stats::{CommandStats, ErrorStats};
use coreslot_contract::settings::Settings;
use coreslot_contract::topology::Topology;
use coreslot_slot::owner::OwnerMap;
use coreslot_storage::store::{Store, StoreStats};
use std::sync::Arc;

/// Counters of one core since startup or the last CONFIG RESETSTAT.
#[derive(Clone, Debug, Default)]
pub struct Counters {
    /// Commands executed on this core, including those forwarded by other cores.
    pub commands: u64,
    /// Commands sent to other cores.
    pub hops: u64,
    /// Connections moved to this core from other cores.
    pub relocations: u64,
    /// Socket reads.
    pub reads: u64,
    /// Socket writes.
    pub writes: u64,
    /// Bytes received.
    pub net_input: u64,
    /// Bytes sent.
    pub net_output: u64,
    /// Connections accepted.
    pub connections: u64,
    /// Connections refused because `maxclients` was reached.
    pub rejected_connections: u64,
    /// Changes to the data set.
    pub changed: u64,
    /// ACL denials by reason.
    pub denied: [u64; 6],
    /// Clients closed for exceeding `client-query-buffer-limit`.
    pub query_buffer_limit_disconnections: u64,
    /// Clients closed for exceeding `client-output-buffer-limit`.
    pub output_buffer_limit_disconnections: u64,
    /// Clients closed to enforce `maxmemory-clients`.
    pub evicted_clients: u64,
    /// The longest turn in wall-clock nanoseconds, including preemption.
    pub longest_turn_ns: u64,
    /// The highest CPU time of a turn, in nanoseconds. Measured only if `latency-monitor-threshold` is nonzero.
    pub longest_turn_cpu_ns: u64,
    /// The longest maintenance step (expiry, eviction, freeing), in nanoseconds.
    pub longest_cron_ns: u64,
    /// Event loop iterations.
    pub turns: u64,
    /// The number of times that the I/O ring's submission queue was full.
    pub submission_overflows: u64,
    /// The number of times that the I/O ring's completion queue was full.
    pub completion_overflows: u64,
    /// Socket reads for which no receive buffer was free.
    pub receive_buffer_shortages: u64,
    /// Sends that a socket did not accept in full.
    pub short_sends: u64,
    /// The number of times that outgoing messages did not fit in a mesh queue.
    pub mesh_overflows: u64,
    /// The bytes that the mesh used at the last tick.
    pub mesh_bytes: u64,
    /// Script executions that made a call which `cluster-confine-scripts` rejected, or would reject if it were enabled.
    pub scripts_left_slot: u64,
    /// The turns that another core's thread has run.
    #[doc(hidden)]
    pub guest_turns: u64,
    /// The number of active cores, when the report was made.
    #[doc(hidden)]
    pub active_cores: usize,
    /// The search indexes of the core's store, when it was last available.
    #[doc(hidden)]
    pub search: coreslot_search::Totals,
    /// The holds that have ended.
    #[doc(hidden)]
    pub holds: HoldTotals,
}

impl Counters {
    pub(crate) fn add(&mut self, other: &Counters) {
        self.commands += other.commands;
        self.hops += other.hops;
        self.relocations += other.relocations;
        self.reads += other.reads;
        self.writes += other.writes;
        self.net_input += other.net_input;
        self.net_output += other.net_output;
        self.connections += other.connections;
        self.rejected_connections += other.rejected_connections;
        self.changed += other.changed;
        self.denied.iter_mut().zip(other.denied).for_each(|(sum, count)| *sum += count);
        self.query_buffer_limit_disconnections += other.query_buffer_limit_disconnections;
        self.output_buffer_limit_disconnections += other.output_buffer_limit_disconnections;
        self.evicted_clients += other.evicted_clients;
        self.longest_turn_ns = self.longest_turn_ns.max(other.longest_turn_ns);
        self.longest_turn_cpu_ns = self.longest_turn_cpu_ns.max(other.longest_turn_cpu_ns);
        self.longest_cron_ns = self.longest_cron_ns.max(other.longest_cron_ns);
        self.turns += other.turns;
        self.submission_overflows += other.submission_overflows;
        self.completion_overflows += other.completion_overflows;
        self.receive_buffer_shortages += other.receive_buffer_shortages;
        self.short_sends += other.short_sends;
        self.mesh_overflows += other.mesh_overflows;
        self.mesh_bytes += other.mesh_bytes;
        self.scripts_left_slot += other.scripts_left_slot;
        self.guest_turns += other.guest_turns;
        self.active_cores = self.active_cores.max(other.active_cores);
        self.search.merge(&other.search);
        self.holds.merge(&other.holds);
    }

    /// Records a turn's duration and, if measured, its CPU time.
    pub fn took_turn(&mut self, wall_ns: u64, cpu_ns: Option<u64>) {
        const UNRESPONSIVE_NS: u64 = 10_000_000;
        if wall_ns >= UNRESPONSIVE_NS {
            self.holds.record(Source::Tick, wall_ns);
        }
        self.turns += 1;
        self.longest_turn_ns = self.longest_turn_ns.max(wall_ns);
        self.longest_turn_cpu_ns = self.longest_turn_cpu_ns.max(cpu_ns.unwrap_or(0));
    }
}

/// Metrics of the cluster proxy.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProxyStats {
    /// Open connections from the proxy to nodes.
    pub links: u64,
    /// Completed requests from the proxy to nodes.
    pub requests: u64,
    /// Requests that were routed again.
    pub retries: u64,
    /// Requests that failed with an error generated by the proxy itself.
    pub errors: u64,
    /// Writes whose connection was lost before the reply.
    pub in_doubt: u64,
}

impl ProxyStats {
    fn add(&mut self, other: ProxyStats) {
        self.links += other.links;
        self.requests += other.requests;
        self.retries += other.retries;
        self.errors += other.errors;
        self.in_doubt += other.in_doubt;
    }
}

/// Metrics of replies that are withheld until they are confirmed, as `ack-policy` or `read-policy` requires. One *wait* covers
/// one client's replies from one turn.
#[derive(Clone, Copy, Debug, Default)]
pub struct AckStats {
    /// Waits in progress.
    pub waiting: u64,
    /// Completed waits.
    pub waits: u64,
    /// Total time of all waits.
    pub wait_us: u64,
    /// Replies that were replaced with an error because they could not be confirmed.
    pub unconfirmed: u64,
}

impl AckStats {
    fn add(&mut self, other: AckStats) {
        self.waiting += other.waiting;
        self.waits += other.waits;
        self.wait_us += other.wait_us;
        self.unconfirmed += other.unconfirmed;
    }
}

/// Metrics of atomic slot migrations.
#[derive(Clone, Copy, Debug, Default)]
pub struct MigrationStats {
    /// Running and queued exports.
    pub exports: u64,
    /// Running imports.
    pub imports: u64,
    /// Completed migrations.
    pub succeeded: u64,
    /// Failed migrations.
    pub failed: u64,
    /// Cancelled migrations.
    pub cancelled: u64,
    /// Slots of completed exports.
    pub slots_exported: u64,
    /// Slots of completed imports.
    pub slots_imported: u64,
    /// Total time for which exports paused writes.
    pub paused_us: u64,
}

/// Recent per-second rates.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rates {
    /// Commands.
    pub commands: u64,
    /// Bytes received.
    pub input: u64,
    /// Bytes sent.
    pub output: u64,
}

/// Metrics of one core, or the sum over several.
#[derive(Clone, Debug)]
pub struct StatsReport {
    /// Counters.
    pub counters: Counters,
    /// Recent per-second rates.
    pub rates: Rates,
    /// Connected clients.
    pub clients: u64,
    /// Blocked clients and buffer sizes.
    pub census: Census,
    /// Clients with tracking enabled.
    pub trackers: u64,
    /// Keys given a TTL by clients of a writable replica.
    pub local_ttls: u64,
    /// Cached MIGRATE connections.
    pub migrate_connections: u64,
    /// Proxy metrics.
    pub proxy: ProxyStats,
    /// Metrics of withheld replies.
    pub acks: AckStats,
    /// Scripting metrics.
    pub scripts: ScriptFacts,
    /// The highest observed memory usage of the node's data and clients, in bytes.
    pub peak_bytes: u64,
    /// Store metrics.
    pub store: StoreReport,
    /// Channels, patterns and shard channels with subscribers.
    pub pubsub: (usize, usize, usize),
    /// Calls by command.
    pub commands: CommandStats,
    /// Error replies by code.
    pub errors: ErrorStats,
    /// Metrics from the bus core.
    pub node: NodeReport,
    /// Persistence metrics.
    pub saves: SaveFacts,
    /// Per-core metrics.
    pub cores: Vec<CoreShare>,
    /// Node-wide state.
    pub state: NodeState,
}

/// Metrics that require a scan of all clients.
#[derive(Clone, Copy, Debug, Default)]
pub struct Census {
    /// Blocked or paused clients.
    pub blocked: u64,
    /// Clients with subscriptions.
    pub subscribed: u64,
    /// Clients that watch keys.
    pub watching: u64,
    /// Bytes of client buffers.
    pub bytes: u64,
    /// The size of the largest input buffer, in bytes.
    pub longest_input: u64,
    /// The size of the largest output buffer, in bytes.
    pub longest_output: u64,
}

impl Census {
    pub(crate) fn add(&mut self, other: Census) {
        self.blocked += other.blocked;
        self.subscribed += other.subscribed;
        self.watching += other.watching;
        self.bytes += other.bytes;
        self.longest_input = self.longest_input.max(other.longest_input);
        self.longest_output = self.longest_output.max(other.longest_output);
    }
}

/// A core's view of node-wide state.
#[derive(Clone, Debug)]
pub struct NodeState {
    /// Static information.
    pub facts: Arc<NodeFacts>,
    /// The settings.
    pub settings: Arc<Settings>,
    /// The cluster topology.
    pub topology: Arc<Topology>,
    /// The assignment of slots to cores.
    pub owners: OwnerMap,
    /// Unix time in microseconds.
    pub unix_us: u64,
    /// Monotonic time in milliseconds.
    pub mono_ms: u64,
    /// Whether data is being loaded.
    pub loading: bool,
    /// Whether the old data set is served during loading.
    pub async_loading: bool,
    /// The active node-wide pause. If there are several, CLIENT PAUSE takes precedence, then failover, then slot migration.
    pub pause: Option<Hold>,
    /// The number of prefixes that clients track in broadcast mode.
    pub prefixes: usize,
}

/// Static information about the node.
#[derive(Debug)]
pub struct NodeFacts {
    /// 40 hex digits that differ at every start.
    pub run_id: String,
    /// The operating system, from `uname`.
    pub os: String,
    /// Path of the program.
    pub executable: String,
    /// Path of the configuration file, empty without one.
    pub config_file: String,
    /// The process id.
    pub pid: u32,
    /// The Unix time of startup, in milliseconds.
    pub started: u64,
    /// Total memory of the machine in bytes.
    pub total_memory: u64,
}

/// A core's share of the node's clients, data and work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CoreShare {
    /// Connected clients.
    pub clients: u64,
    /// Commands executed.
    pub commands: u64,
    /// Keys.
    pub keys: u64,
    /// Bytes of data.
    pub bytes: u64,
    /// Event loop iterations.
    pub turns: u64,
    /// Commands sent to other cores.
    pub hops: u64,
    /// The CPU time of the core's thread, in nanoseconds.
    pub cpu_ns: u64,
    /// The number of entries in the core's slow log.
    pub slow_commands: usize,
    /// The ID and duration in microseconds of the latest slow log entry.
    pub last_slow: Option<(u64, u64)>,
}

impl StatsReport {
    /// Recomputes this core's entry in `cores`.
    pub(crate) fn update_core_share(&mut self) {
        let known = self.cores.first().copied().unwrap_or_default();
        let (clients, bytes) = (self.clients, self.store.used_bytes);
        let Counters { commands, turns, hops, .. } = self.counters;
        let keys = self.store.databases.iter().map(|database| database.keys).sum();
        self.cores = vec![CoreShare { clients, commands, keys, bytes, turns, hops, ..known }];
    }

    pub(crate) fn add(&mut self, other: StatsReport) {
        self.counters.add(&other.counters);
        self.rates.commands += other.rates.commands;
        self.rates.input += other.rates.input;
        self.rates.output += other.rates.output;
        self.clients += other.clients;
        self.census.add(other.census);
        self.proxy.add(other.proxy);
        self.acks.add(other.acks);
        self.local_ttls += other.local_ttls;
        self.migrate_connections += other.migrate_connections;
        // The script cache is shared, but each core has its own interpreter. Report the largest.
        self.scripts.interpreter_bytes = self.scripts.interpreter_bytes.max(other.scripts.interpreter_bytes);
        self.trackers += other.trackers;
        self.peak_bytes = self.peak_bytes.max(other.peak_bytes);
        self.store.add(&other.store);
        let (a, b, c) = other.pubsub;
        self.pubsub = (self.pubsub.0 + a, self.pubsub.1 + b, self.pubsub.2 + c);
        self.commands.merge(&other.commands);
        self.errors.merge(&other.errors);
        self.cores.extend(other.cores);
    }
}

/// Metrics of a store.
#[derive(Clone, Debug, Default)]
pub struct StoreReport {
    /// Bytes of data, according to the store's own accounting.
    pub used_bytes: u64,
    /// Bytes of the arena that defragmentation would release.
    pub fragmented_bytes: u64,
    /// Bytes that a running snapshot holds.
    pub snapshot_bytes: u64,
    /// The store's counters, such as hits, misses, and expired and evicted keys.
    pub stats: StoreStats,
    /// The number of tracked keys, and the number of tracking entries (pairs of a key and a client).
    pub read: (usize, usize),
    /// The number of values that are waiting to be freed lazily, and the number freed lazily so far.
    pub freed_later: (usize, u64),
    /// Keys that are watched.
    pub watched: usize,
    /// The number of keys with blocked clients, and how many of these keys would unblock a client if deleted.
    pub awaited: (usize, usize),
    /// Sizes of the databases.
    pub databases: Vec<KeyspaceCounts>,
}

impl StoreReport {
    /// Updates all metrics from `store`.
    pub(crate) fn update(&mut self, store: &Store) {
        self.fragmented_bytes = store.arena_fragmented() as u64;
        self.update_counts(store, usize::MAX);
    }

    /// Updates only the metrics that are cheap enough to refresh for every script and shard lock: the counters, and the sizes of
    /// the first `databases` databases.
    pub(crate) fn update_counts(&mut self, store: &Store, databases: usize) {
        self.used_bytes = store.used_bytes() as u64;
        self.snapshot_bytes = store.snapshot_bytes() as u64;
        self.stats = store.stats;
        self.read = store.read_counts();
        self.watched = store.watched_keys();
        self.awaited = store.awaited_keys();
        self.freed_later = store.freed_later();
        self.databases.resize_with(store.databases(), KeyspaceCounts::default);
        for (db, counts) in Db::all(databases).zip(&mut self.databases) {
            if counts.keys > 0 || store.len(db) > 0 {
                *counts = KeyspaceCounts::of(store, db);
            }
        }
    }

    pub(crate) fn add(&mut self, other: &StoreReport) {
        self.used_bytes += other.used_bytes;
        self.watched += other.watched;
        self.awaited = (self.awaited.0 + other.awaited.0, self.awaited.1 + other.awaited.1);
        self.fragmented_bytes += other.fragmented_bytes;
        self.snapshot_bytes += other.snapshot_bytes;
        self.stats.defrag.merge(&other.stats.defrag);
        self.read = (self.read.0 + other.read.0, self.read.1 + other.read.1);
        let (waiting, freed) = other.freed_later;
        self.freed_later = (self.freed_later.0 + waiting, self.freed_later.1 + freed);
        self.stats.hits += other.stats.hits;
        self.stats.misses += other.stats.misses;
        self.stats.expired += other.stats.expired;
        self.stats.expired_fields += other.stats.expired_fields;
        self.stats.evicted += other.stats.evicted;
        for (mine, theirs) in self.databases.iter_mut().zip(&other.databases) {
            mine.merge(*theirs);
        }
    }
}

/// A core's scripting metrics.
#[derive(Clone, Copy, Debug, Default)]
pub struct ScriptFacts {
    /// The number of cached scripts.
    pub scripts: u64,
    /// The size of the cached scripts' source code, in bytes.
    pub bytes: u64,
    /// Bytes of the node's function libraries.
    pub library_bytes: u64,
    /// Bytes used by the core's Lua interpreter.
    pub interpreter_bytes: u64,
    /// The number of function libraries.
    pub libraries: u64,
    /// The number of functions.
    pub functions: u64,
}

/// Metrics from the bus core.
#[derive(Clone, Debug, Default)]
pub struct NodeReport {
    /// The conditions (*holds*) that currently delay commands.
    pub holds: Vec<ActiveHold>,
    /// Whether any hold has reached `stuck-hold-threshold`.
    pub is_stuck: bool,
    /// The name of the data cores' I/O backend.
    pub io_backend: &'static str,
    /// Slots awaiting reassignment between cores.
    pub slots_to_move: usize,
    /// Slots reassigned.
    pub slots_moved: u64,
    /// The longest time for which a slot reassignment halted the data cores.
    pub longest_halt_ns: u64,
    /// The fields of INFO replication.
    pub replication: String,
    /// The numbers of full syncs, accepted partial syncs and refused partial syncs.
    pub syncs: [u64; 3],
    /// Bytes of the replication stream that are retained for replicas.
    pub stream_bytes: u64,
    /// The backlog's part of `stream_bytes`.
    pub backlog_bytes: u64,
    /// Unsent bytes in replica connections.
    pub replica_bytes: u64,
    /// Bytes that wait to be sent to other nodes of the cluster.
    pub link_bytes: u64,
    /// Clients that wait for replicas.
    pub waiting: u64,
    /// Commands from the primary or the AOF that could not be executed.
    pub unexpected_errors: u64,
    /// Milliseconds until a pending shutdown stops waiting for replicas.
    pub ends_in: Option<u64>,
    /// Resident bytes of the process before any data was loaded.
    pub own_memory: u64,
    /// The last measurement of the heap.
    pub heap: coreslot_base::heap::HeapStats,
    /// Atomic slot migrations.
    pub migrations: MigrationStats,
    /// Bytes buffered by slot imports and by slot exports.
    pub migration_bytes: [u64; 2],
    /// Bytes of snapshot chunks that have not been written to a file or sent to a replica yet.
    pub snapshot_bytes: u64,
    /// The cgroup's memory limit, or 0.
    pub cgroup_limit: u64,
    /// Peak size of the bus core's buffers.
    pub peak_buffers: u64,
    /// The server, client and CA certificates.
    pub certificates: [Option<CertificateInfo>; 3],
    /// Process resource usage.
    pub process: ProcessFacts,
}

/// Process resource usage. The bus core collects it, because that takes system calls.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProcessFacts {
    /// Resident bytes.
    pub resident: u64,
    /// System and user CPU seconds.
    pub cpu: (f64, f64),
    /// System and user CPU seconds of the main thread.
    pub main_thread: (f64, f64),
}

/// Metrics for INFO persistence.
#[derive(Clone, Copy, Debug, Default)]
pub struct SaveFacts {
    /// Whether an RDB save is in progress.
    pub in_progress: bool,
    /// Whether a save is scheduled.
    pub scheduled: bool,
    /// Whether the last save failed.
    pub failed: bool,
    /// The number of saves.
    pub saves: u64,
    /// The Unix time in seconds of the last save, or of startup if there was none.
    pub last: u64,
    /// The change counter at the last save.
    pub changed: u64,
    /// The duration of the last save in seconds, or -1 if there was none.
    pub took: i64,
    /// Progress of the current RDB save or AOF base, if any.
    pub progress: Option<SaveProgress>,
    /// Keys loaded and keys expired during the last load.
    pub loaded: (u64, u64),
    /// The number of snapshot files that the node has started to write.
    pub begun: u64,
    /// AOF metrics.
    pub log: LogFacts,
    /// Progress of the current load from disk, if any.
    pub loading: Option<LoadFacts>,
}

/// Progress of a snapshot file.
#[derive(Clone, Copy, Debug)]
pub struct SaveProgress {
    /// Whether the file is an AOF base.
    pub for_log: bool,
    /// The Unix start time in seconds.
    pub began: u64,
    /// Keys written.
    pub keys: u64,
    /// The total number of keys when the snapshot started.
    pub of: u64,
}

/// AOF metrics.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogFacts {
    /// Whether the AOF is enabled, even if its first base is still being written.
    pub enabled: bool,
    /// Whether a rewrite is scheduled.
    pub scheduled: bool,
    /// Whether a rewritten base is being installed.
    pub placing: bool,
    /// Whether the last rewrite failed.
    pub failed: bool,
    /// Rewrite attempts.
    pub rewrites: u64,
    /// Consecutive rewrite failures.
    pub failures: u64,
    /// The duration of the last rewrite in seconds, or -1 if there was none.
    pub took: i64,
    /// Whether writes to the AOF are currently failing.
    pub write_failed: bool,
    /// The current AOF size in bytes.
    pub current: u64,
    /// The AOF size after the last rewrite.
    pub base: u64,
    /// Bytes that are not written yet.
    pub buffer: u64,
    /// Whether an fsync is in progress.
    pub syncing: bool,
    /// Writes that proceeded without waiting for a slow fsync (`aof_delayed_fsync`).
    pub delayed: u64,
}

/// Loading progress.
#[derive(Clone, Copy, Debug, Default)]
pub struct LoadFacts {
    /// The Unix start time in seconds.
    pub began: u64,
    /// Total bytes to load.
    pub total: u64,
    /// Bytes loaded.
    pub loaded: u64,
}
