//! The node's settings as the data plane reads them: an immutable snapshot.
//!
//! After each change by CONFIG SET, the bus core sends every data core an `Arc` of a new snapshot, which the core reads without
//! synchronization. The snapshot omits directives that are needed only by the control plane or at startup. The config table
//! (`node::config`) contains and documents every directive.

use super::ack_policy::AckPolicy;
use super::server_settings::ServerSettings;
use coreslot_base::notify::Class;

/// Selects the keys to evict when memory is full. Source: redis.conf, `maxmemory-policy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EvictionPolicy {
    /// Refuse writes.
    #[default]
    NoEviction,
    /// Any key, least recently used.
    AllKeysLru,
    /// Any key, least frequently used.
    AllKeysLfu,
    /// Any key at random.
    AllKeysRandom,
    /// Keys with a TTL, least recently used.
    VolatileLru,
    /// Keys with a TTL, least frequently used.
    VolatileLfu,
    /// Keys with a TTL, at random.
    VolatileRandom,
    /// Keys with a TTL, earliest expiry time first.
    VolatileTtl,
    /// Any key, least recently modified.
    AllKeysLrm,
    /// Keys with a TTL, least recently modified.
    VolatileLrm,
}

/// `client-output-buffer-limit` of one client class; 0 means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutputLimit {
    /// The output buffer size in bytes at which the client is disconnected immediately.
    pub hard: u64,
    /// The client is also disconnected if its output buffer exceeds this many bytes for longer than `soft_seconds`.
    pub soft: u64,
    /// How long `soft` may be exceeded, in seconds.
    pub soft_seconds: u64,
}

/// When logged writes are synced to disk. Source: redis.conf, `appendfsync`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fsync {
    /// Once a second.
    #[default]
    EverySecond,
    /// Before the reply.
    Always,
    /// Left to the kernel.
    No,
}

/// The maximum sizes at which collections keep their compact encodings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EncodingLimits {
    /// Maximum number of fields in a listpack-encoded hash.
    pub hash_entries: usize,
    /// Maximum length in bytes of a field or value in a listpack-encoded hash.
    pub hash_value: usize,
    /// `list-max-listpack-size`: entries per list node if positive, a size class if negative.
    pub list_size: i32,
    /// Uncompressed nodes at each end of a list; 0 disables compression.
    pub list_compress_depth: usize,
    /// Maximum number of members in an intset-encoded set.
    pub set_intset_entries: usize,
    /// Maximum number of members in a listpack-encoded sorted set.
    pub zset_entries: usize,
    /// Maximum length in bytes of a member in a listpack-encoded sorted set.
    pub zset_value: usize,
    /// Maximum size in bytes of a sparse HyperLogLog.
    pub hll_sparse_bytes: usize,
    /// Maximum size in bytes of a stream node; 0: no limit.
    pub stream_node_bytes: usize,
    /// Maximum number of entries in a stream node; 0: no limit.
    pub stream_node_entries: usize,
    /// The limits that a stream gets when it first uses duplicate detection.
    pub stream_idempotency: IdempotencyLimits,
}

/// Limits on the idempotent IDs that a stream retains to detect duplicates in `XADD IDMP`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdempotencyLimits {
    /// The lifetime of an idempotent ID.
    pub seconds: u64,
    /// The maximum number of idempotent IDs per producer.
    pub max_size: u64,
}

impl IdempotencyLimits {
    /// The largest allowed values. The minimum for both fields is 1.
    pub const MAX: IdempotencyLimits = IdempotencyLimits { seconds: 86_400, max_size: 10_000 };
    /// The default values.
    pub const DEFAULT: IdempotencyLimits = IdempotencyLimits { seconds: 100, max_size: 100 };
}

impl Default for IdempotencyLimits {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// The default parameters of new Bloom filters, and the memory limit that bounds a filter's size.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct BloomSettings {
    /// `bf-error-rate`.
    pub error_rate: f64,
    /// `bf-initial-size`.
    pub capacity: u64,
    /// `bf-expansion-factor`; 0: filters do not scale.
    pub expansion: u32,
    /// Bytes of memory that the machine or the cgroup allows; 0: unknown.
    pub usable_memory: u64,
}

impl BloomSettings {
    /// The largest initial capacity, as in Redis.
    pub const MAX_CAPACITY: u64 = 1 << 30;
    /// The largest expansion factor, as in Redis.
    pub const MAX_EXPANSION: u32 = 32_768;
}

/// The configuration that a data core needs.
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// Whether this is a cluster node.
    pub cluster_enabled: bool,
    /// The port for clients.
    pub port: u16,
    /// The number of logical databases.
    pub databases: usize,
    /// Whether there are save points (`save`).
    pub has_save_points: bool,
    /// Reject non-local clients if the default user has no password.
    pub protected_mode: bool,
    /// The maximum number of clients, across all cores.
    pub maxclients: usize,
    /// Seconds after which an idle client is closed; 0: never.
    pub timeout: u64,
    /// Seconds between TCP keepalive probes; 0: off.
    pub tcp_keepalive: u32,
    /// The longest bulk string that a client may send, in bytes.
    pub proto_max_bulk_len: u64,
    /// The maximum size of a client's unparsed input, in bytes.
    pub client_query_buffer_limit: u64,
    /// Output limits of normal clients.
    pub output_limit_normal: OutputLimit,
    /// Output limits of subscribers.
    pub output_limit_pubsub: OutputLimit,
    /// Output limits of replicas.
    pub output_limit_replica: OutputLimit,
    /// The memory limit for data in bytes, across all cores; 0: no limit.
    pub maxmemory: u64,
    /// When and how fast memory is defragmented.
    pub defrag: DefragSettings,
    /// The policy that selects the keys to evict.
    pub maxmemory_policy: EvictionPolicy,
    /// Keys sampled per eviction.
    pub maxmemory_samples: usize,
    /// How long eviction may delay clients, 0..=100; 100: no limit.
    pub maxmemory_eviction_tenacity: u32,
    /// The memory limit in bytes for all clients combined; 0: no limit.
    pub maxmemory_clients: u64,
    /// Redis's `lfu-log-factor`.
    pub lfu_log_factor: u32,
    /// Redis's `lfu-decay-time`, minutes.
    pub lfu_decay_time: u32,
    /// Redis's `hz`: background task cycles per second.
    pub hz: u32,
    /// Redis's `active-expire-effort`, 1..=10.
    pub active_expire_effort: u32,
    /// FLUSHALL and FLUSHDB default to ASYNC.
    pub lazyfree_user_flush: bool,
    /// `lazyfree-lazy-user-del`: GETDEL is replicated as UNLINK rather than DEL.
    pub lazyfree_user_del: bool,
    /// `lazyfree-lazy-server-del`: implicit deletions are replicated as UNLINK rather than DEL.
    pub lazyfree_server_del: bool,
    /// `lazyfree-lazy-expire`: expiry is replicated as UNLINK rather than DEL.
    pub lazyfree_expire: bool,
    /// `lazyfree-lazy-eviction`: eviction is replicated as UNLINK rather than DEL.
    pub lazyfree_eviction: bool,
    /// The size limits of the compact encodings.
    pub encodings: EncodingLimits,
    /// SSCAN returns a small set in one reply, regardless of COUNT. This is the maximum number of members in a small set.
    pub small_set_entries: usize,
    /// The maximum length in bytes of a member of a small set (see `small_set_entries`).
    pub small_set_value: usize,
    /// The settings of Bloom filters.
    pub bloom: BloomSettings,
    /// The enabled classes of keyspace notifications.
    pub notify: Class,
    /// Commands slower than this many microseconds are logged; negative: none.
    pub slowlog_log_slower_than: i64,
    /// The maximum number of slow log entries.
    pub slowlog_max_len: usize,
    /// Which requests COMMANDLOG keeps.
    pub large_requests: LargeCommands,
    /// Which replies COMMANDLOG keeps.
    pub large_replies: LargeCommands,
    /// Whether CPU time and network bytes, respectively, are counted per slot.
    pub slot_stats: [bool; 2],
    /// The latency monitor's threshold in milliseconds; 0: off.
    pub latency_monitor_threshold: u64,
    /// Whether latencies are recorded for LATENCY HISTOGRAM.
    pub latency_tracking: bool,
    /// The percentiles that INFO latencystats reports.
    pub latency_percentiles: Box<[f64]>,
    /// Milliseconds that a script may run before clients receive BUSY; 0: no limit.
    pub busy_reply_threshold: u64,
    /// `lua-enable-deprecated-api`.
    pub lua_enable_deprecated_api: bool,
    /// The maximum number of keys in the tracking table; 0: no limit.
    pub tracking_table_max_keys: usize,
    /// The maximum number of ACL LOG entries.
    pub acllog_max_len: usize,
    /// Whether DEBUG may be used: 0 no, 1 from this machine, 2 yes.
    pub enable_debug_command: u8,
    /// Long strings are compressed when they are serialised.
    pub rdb_compression: bool,
    /// Whether snapshot checksums are written when saving and verified when loading.
    pub rdb_checksum: bool,
    /// The RDB version to write; 0: the oldest that can represent the data.
    pub rdb_version: u16,
    /// Options of authentication, diagnostics and data import.
    pub server: ServerSettings,
    /// Load snapshots of unknown RDB versions on a best-effort basis.
    pub rdb_any_version: bool,
    /// Skip keys of unsupported types when loading, instead of failing.
    pub rdb_skip_unsupported_keys: bool,
    /// `rdb-key-save-delay`, in microseconds per key. A value of -N means one microsecond per N keys.
    pub rdb_key_save_delay: i64,
    /// `snapshot-memory-budget`: the bytes that a snapshot may use to preserve old values; 0: a sixteenth of the data size.
    pub snapshot_memory_budget: usize,
    /// `key-load-delay`, in the same units as `rdb_key_save_delay`.
    pub key_load_delay: i64,
    /// Whether writes are logged to disk.
    pub appendonly: bool,
    /// When the AOF is fsynced.
    pub appendfsync: Fsync,
    /// Refuse clients' writes on a replica.
    pub replica_read_only: bool,
    /// Serve stale data while the link to the primary is down.
    pub replica_serve_stale_data: bool,
    /// Whether a replica ignores `maxmemory`, and relies on its primary to evict keys.
    pub replica_ignore_maxmemory: bool,
    /// Writes are rejected unless at least this many replicas are within `min_replicas_max_lag`; 0: off.
    pub min_replicas_to_write: usize,
    /// A replica counts toward `min_replicas_to_write` only if its last acknowledgment is at most this many seconds old.
    pub min_replicas_max_lag: u64,
    /// The proxy's settings.
    pub proxy: ProxySettings,
    /// `ack-policy`.
    pub ack_policy: AckPolicy,
    /// Whether `read-policy` is `lease`, under which a primary never returns stale data, or writes that have not yet met their
    /// `ack-policy`.
    pub reads_need_lease: bool,
    /// `ack-in-mixed-cluster try`: attempt `ack-policy` and `read-policy` even if the cluster has Redis or Valkey nodes.
    pub acks_in_mixed_cluster: bool,
    /// Whether connections move to the cores that own their keys.
    pub core_balancing: bool,
    /// Whether each data core's own port acts as a separate cluster node for SCAN, KEYS, DBSIZE and FUNCTION.
    pub core_port_shards: bool,
    /// Microseconds that a core with hops in flight polls its queues before it sleeps.
    pub hop_spin_us: u32,
    /// The maximum time in microseconds that a saturated core waits to collect more requests into a batch; 0: no waiting.
    pub batch_wait_us: u32,
    /// Microseconds that an idle core polls for socket I/O before it sleeps.
    pub busy_poll_us: u32,
    /// Reject data commands while any slot is uncovered.
    pub cluster_require_full_coverage: bool,
    /// Reject a script's accesses to keys outside its slot.
    pub cluster_confine_scripts: bool,
    /// Serve reads while the cluster is down.
    pub cluster_allow_reads_when_down: bool,
    /// Serve shard channels while the cluster is down.
    pub cluster_allow_pubsubshard_when_down: bool,
}

impl Default for EncodingLimits {
    fn default() -> Self {
        EncodingLimits {
            hash_entries: 512,
            hash_value: 64,
            list_size: -2,
            list_compress_depth: 0,
            set_intset_entries: 512,
            zset_entries: 128,
            zset_value: 64,
            hll_sparse_bytes: 3000,
            stream_node_bytes: 4096,
            stream_node_entries: 100,
            stream_idempotency: IdempotencyLimits::DEFAULT,
        }
    }
}

impl Settings {
    /// Returns whether `cluster-confine-scripts` is in effect.
    pub fn confines_scripts(&self) -> bool {
        self.cluster_confine_scripts
    }

    /// Returns whether this is a cluster node with one database, which rejects other database numbers as Redis Cluster does.
    pub fn has_one_database_for_cluster(&self) -> bool {
        self.cluster_enabled && self.databases == 1
    }
}

/// The limits of COMMANDLOG's log of large requests or replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LargeCommands {
    /// The minimum size to log, in bytes.
    pub from: usize,
    /// The maximum number of entries.
    pub max_len: usize,
}

/// `activedefrag` and the `active-defrag-*` directives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DefragSettings {
    /// `activedefrag`.
    pub enabled: bool,
    /// Defragmentation does not start while fewer than this many bytes are fragmented.
    pub ignore_bytes: u64,
    /// The fragmentation percentages at which the minimum and the maximum effort apply.
    pub thresholds: [u64; 2],
    /// The minimum and maximum effort, as CPU percentages.
    pub efforts: [u64; 2],
    /// The maximum duration of one defragmentation step, in microseconds.
    pub step_us: u64,
}

/// The directives of the proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProxySettings {
    /// `proxy-timeout`.
    pub timeout_ms: u64,
    /// `proxy-in-doubt close`: if a proxied write's outcome is unknown, close the connection instead of replying UNCONFIRMED.
    pub closes_in_doubt: bool,
    /// `proxy-max-links`.
    pub max_links: usize,
    /// `route-reads-max-lag`, if reads go to replicas.
    pub max_lag_ms: Option<u64>,
    /// `tls-cluster`.
    pub tls: bool,
}

impl Default for DefragSettings {
    fn default() -> Self {
        DefragSettings { enabled: true, ignore_bytes: 1 << 20, thresholds: [10, 100], efforts: [1, 25], step_us: 500 }
    }
}

impl Default for ProxySettings {
    fn default() -> Self {
        ProxySettings { timeout_ms: 30_000, closes_in_doubt: true, max_links: 4096, max_lag_ms: None, tls: false }
    }
}

impl Default for Settings {
    /// Returns the config table's defaults. A test checks that the two match.
    fn default() -> Self {
        const MIB: u64 = 1024 * 1024;
        Settings {
            cluster_enabled: false,
            port: 6379,
            databases: 16,
            has_save_points: true,
            protected_mode: true,
            maxclients: 10_000,
            timeout: 0,
            tcp_keepalive: 300,
            proto_max_bulk_len: 512 * MIB,
            client_query_buffer_limit: 1024 * MIB,
            output_limit_normal: OutputLimit::default(),
            output_limit_pubsub: OutputLimit { hard: 32 * MIB, soft: 8 * MIB, soft_seconds: 60 },
            output_limit_replica: OutputLimit { hard: 256 * MIB, soft: 64 * MIB, soft_seconds: 60 },
            maxmemory: 0,
            defrag: DefragSettings::default(),
            maxmemory_policy: EvictionPolicy::NoEviction,
            maxmemory_samples: 5,
            maxmemory_eviction_tenacity: 10,
            maxmemory_clients: 0,
            lfu_log_factor: 10,
            lfu_decay_time: 1,
            hz: 10,
            active_expire_effort: 1,
            lazyfree_user_flush: false,
            lazyfree_user_del: false,
            lazyfree_server_del: false,
            lazyfree_expire: false,
            lazyfree_eviction: false,
            encodings: EncodingLimits::default(),
            small_set_entries: 128,
            small_set_value: 64,
            bloom: BloomSettings { error_rate: 0.01, capacity: 100, expansion: 2, usable_memory: 0 },
            notify: Class::default(),
            slowlog_log_slower_than: 10_000,
            slowlog_max_len: 128,
            large_requests: LargeCommands { from: 1 << 20, max_len: 128 },
            large_replies: LargeCommands { from: 1 << 20, max_len: 128 },
            slot_stats: [false; 2],
            latency_monitor_threshold: 0,
            latency_tracking: true,
            latency_percentiles: Box::new([50.0, 99.0, 99.9]),
            busy_reply_threshold: 5000,
            lua_enable_deprecated_api: false,
            tracking_table_max_keys: 1_000_000,
            acllog_max_len: 128,
            enable_debug_command: 0,
            rdb_compression: true,
            rdb_version: 0,
            server: ServerSettings::default(),
            rdb_any_version: false,
            rdb_skip_unsupported_keys: false,
            rdb_checksum: true,
            rdb_key_save_delay: 0,
            snapshot_memory_budget: 0,
            key_load_delay: 0,
            appendonly: false,
            appendfsync: Fsync::EverySecond,
            replica_read_only: true,
            replica_serve_stale_data: true,
            replica_ignore_maxmemory: true,
            min_replicas_to_write: 0,
            min_replicas_max_lag: 10,
            proxy: ProxySettings::default(),
            ack_policy: AckPolicy::default(),
            reads_need_lease: false,
            acks_in_mixed_cluster: false,
            core_balancing: true,
            core_port_shards: false,
            hop_spin_us: 5,
            batch_wait_us: 0,
            busy_poll_us: 0,
            cluster_require_full_coverage: true,
            cluster_confine_scripts: false,
            cluster_allow_reads_when_down: false,
            cluster_allow_pubsubshard_when_down: true,
        }
    }
}
