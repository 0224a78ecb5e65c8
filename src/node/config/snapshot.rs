//! Builds the immutable settings snapshot that the data plane reads.

use super::value::Value;
use super::{Config, key};
use coreslot_base::double;
use coreslot_base::notify::Class;
use coreslot_cluster::options::EndpointType;
use coreslot_contract::ack_policy::AckPolicy;
use coreslot_contract::settings::ProxySettings;
use coreslot_contract::settings::{
    BloomSettings, EncodingLimits, EvictionPolicy, Fsync, IdempotencyLimits, LargeCommands, OutputLimit, Settings,
};

impl Config {
    /// Returns a snapshot of the current settings, for the data cores.
    pub fn settings(&self) -> Settings {
        let [output_limit_normal, output_limit_replica, output_limit_pubsub] = self.output_limits();
        Settings {
            cluster_enabled: self.flag(key!("cluster-enabled")),
            port: self.main_port(),
            databases: self.number(self.databases_key()),
            has_save_points: matches!(self.value(key!("save")), Value::Save(points) if !points.is_empty()),
            protected_mode: self.flag(key!("protected-mode")),
            maxclients: self.number(key!("maxclients")),
            timeout: self.number(key!("timeout")),
            tcp_keepalive: self.number(key!("tcp-keepalive")),
            proto_max_bulk_len: self.number(key!("proto-max-bulk-len")),
            client_query_buffer_limit: self.number(key!("client-query-buffer-limit")),
            output_limit_normal,
            output_limit_pubsub,
            output_limit_replica,
            maxmemory: self.maxmemory(),
            defrag: self.defrag(),
            maxmemory_policy: self.eviction_policy(),
            maxmemory_samples: self.number(key!("maxmemory-samples")),
            maxmemory_eviction_tenacity: self.number(key!("maxmemory-eviction-tenacity")),
            maxmemory_clients: self.maxmemory_clients(),
            lfu_log_factor: self.number(key!("lfu-log-factor")),
            lfu_decay_time: self.number(key!("lfu-decay-time")),
            hz: self.number(key!("hz")),
            active_expire_effort: self.number(key!("active-expire-effort")),
            lazyfree_user_flush: self.flag(key!("lazyfree-lazy-user-flush")),
            lazyfree_user_del: self.flag(key!("lazyfree-lazy-user-del")),
            lazyfree_server_del: self.flag(key!("lazyfree-lazy-server-del")),
            lazyfree_expire: self.flag(key!("lazyfree-lazy-expire")),
            lazyfree_eviction: self.flag(key!("lazyfree-lazy-eviction")),
            encodings: self.encodings(),
            small_set_entries: self.number(key!("set-max-listpack-entries")),
            small_set_value: self.number(key!("set-max-listpack-value")),
            bloom: self.bloom(),
            notify: self.notify(),
            slowlog_log_slower_than: self.number(key!("slowlog-log-slower-than")),
            slowlog_max_len: self.number(key!("slowlog-max-len")),
            large_requests: self.large_commands()[0],
            large_replies: self.large_commands()[1],
            slot_stats: ["cpu", "net"].map(|metric| self.has_slot_stats(metric)),
            latency_monitor_threshold: self.number(key!("latency-monitor-threshold")),
            latency_tracking: self.flag(key!("latency-tracking")),
            latency_percentiles: self.latency_percentiles(),
            busy_reply_threshold: self.number(key!("busy-reply-threshold")),
            lua_enable_deprecated_api: self.flag(key!("lua-enable-deprecated-api")),
            tracking_table_max_keys: self.number(key!("tracking-table-max-keys")),
            acllog_max_len: self.number(key!("acllog-max-len")),
            enable_debug_command: self.debug_command(),
            rdb_compression: self.flag(key!("rdbcompression")),
            rdb_checksum: self.flag(key!("rdbchecksum")),
            rdb_version: self.rdb_version(),
            server: self.server_settings(),
            rdb_any_version: self.choice(key!("rdb-version-check")) == "relaxed",
            rdb_skip_unsupported_keys: self.flag(key!("rdb-skip-unsupported-keys")),
            key_load_delay: self.number(key!("key-load-delay")),
            appendonly: self.flag(key!("appendonly")),
            appendfsync: self.appendfsync(),
            snapshot_memory_budget: self.number(key!("snapshot-memory-budget")),
            rdb_key_save_delay: self.number(key!("rdb-key-save-delay")),
            replica_read_only: self.flag(key!("replica-read-only")),
            replica_serve_stale_data: self.flag(key!("replica-serve-stale-data")),
            replica_ignore_maxmemory: self.flag(key!("replica-ignore-maxmemory")),
            min_replicas_to_write: self.number(key!("min-replicas-to-write")),
            min_replicas_max_lag: self.number(key!("min-replicas-max-lag")),
            proxy: self.proxy(),
            ack_policy: self.ack_policy(),
            reads_need_lease: self.choice(key!("read-policy")) == "lease",
            acks_in_mixed_cluster: self.choice(key!("ack-in-mixed-cluster")) == "try",
            core_balancing: self.balances_cores(),
            core_port_shards: self.flag(key!("core-port-shards")),
            hop_spin_us: self.number(key!("hop-spin-us")),
            batch_wait_us: self.number(key!("batch-wait-us")),
            busy_poll_us: self.number(key!("busy-poll-us")),
            cluster_require_full_coverage: self.flag(key!("cluster-require-full-coverage")),
            cluster_confine_scripts: self.flag(key!("cluster-confine-scripts")),
            cluster_allow_reads_when_down: self.flag(key!("cluster-allow-reads-when-down")),
            cluster_allow_pubsubshard_when_down: self.flag(key!("cluster-allow-pubsubshard-when-down")),
        }
    }

    /// Returns the size threshold and maximum length of two COMMANDLOG logs: large requests, then large replies.
    fn large_commands(&self) -> [LargeCommands; 2] {
        let limits = |from, max_len| LargeCommands {
            from: usize::try_from(self.number::<i64>(from)).unwrap_or(usize::MAX),
            max_len: self.number(max_len),
        };
        [
            limits(key!("commandlog-request-larger-than"), key!("commandlog-large-request-max-len")),
            limits(key!("commandlog-reply-larger-than"), key!("commandlog-large-reply-max-len")),
        ]
    }

    /// Returns the key of the parameter that sets the number of databases, which depends on whether cluster mode is enabled.
    pub(crate) fn databases_key(&self) -> key::Number {
        if self.flag(key!("cluster-enabled")) { key!("cluster-databases") } else { key!("databases") }
    }

    fn has_slot_stats(&self, metric: &str) -> bool {
        self.flag(key!("cluster-enabled"))
            && self.words(key!("cluster-slot-stats-enabled")).iter().any(|word| ["yes", metric].contains(word))
    }

    /// Returns the RDB version to write. 0 means the oldest that can represent the data.
    pub fn rdb_version(&self) -> u16 {
        self.choice(key!("rdb-version")).parse().unwrap_or(0)
    }

    /// Returns the port that identifies the node: `port` if it is nonzero, otherwise `tls-port`.
    pub fn main_port(&self) -> u16 {
        match self.number(key!("port")) {
            0 => self.number(key!("tls-port")),
            port => port,
        }
    }

    /// Returns the first TLS or plaintext *core port*: data core `i` listens on this port plus `i`. Returns `None` if no base
    /// port is configured, or if the corresponding `tls-port` or `port` is 0.
    pub fn core_port_base(&self, tls: bool) -> Option<u16> {
        let (base, main) =
            if tls { (key!("tls-core-port-base"), key!("tls-port")) } else { (key!("core-port-base"), key!("port")) };
        Some(self.number(base)).filter(|base| *base != 0 && self.number::<u16>(main) != 0)
    }

    fn bloom(&self) -> BloomSettings {
        BloomSettings {
            error_rate: double::parse(self.value(key!("bf-error-rate")).bytes()).expect("the directive is validated"),
            capacity: self.number(key!("bf-initial-size")),
            expansion: self.number(key!("bf-expansion-factor")),
            usable_memory: super::memory::usable_memory(),
        }
    }

    fn proxy(&self) -> ProxySettings {
        ProxySettings {
            timeout_ms: self.number(key!("proxy-timeout")),
            closes_in_doubt: self.choice(key!("proxy-in-doubt")) == "close",
            max_links: self.number(key!("proxy-max-links")),
            max_lag_ms: (self.choice(key!("route-reads")) == "replica")
                .then(|| self.number(key!("route-reads-max-lag"))),
            tls: self.flag(key!("tls-cluster")),
        }
    }

    /// Returns the configured `ack-policy`, which applies to clients that have not set their own.
    pub fn ack_policy(&self) -> AckPolicy {
        if let Value::AckPolicy(policy) = self.value(key!("ack-policy")) { *policy } else { AckPolicy::default() }
    }

    /// Returns whether core ports are configured.
    pub fn has_core_ports(&self) -> bool {
        [key!("core-port-base"), key!("tls-core-port-base")].into_iter().any(|key| self.number::<u16>(key) != 0)
    }

    /// Returns whether slots and connections are moved between cores to balance the load. Core ports disable balancing, because
    /// clients then choose the core themselves.
    pub fn balances_cores(&self) -> bool {
        self.flag(key!("core-balancing")) && !self.has_core_ports()
    }

    fn encodings(&self) -> EncodingLimits {
        EncodingLimits {
            hash_entries: self.number(key!("hash-max-listpack-entries")),
            hash_value: self.number(key!("hash-max-listpack-value")),
            list_size: self.number(key!("list-max-listpack-size")),
            list_compress_depth: self.number(key!("list-compress-depth")),
            set_intset_entries: self.number(key!("set-max-intset-entries")),
            zset_entries: self.number(key!("zset-max-listpack-entries")),
            zset_value: self.number(key!("zset-max-listpack-value")),
            hll_sparse_bytes: self.number(key!("hll-sparse-max-bytes")),
            stream_node_bytes: self.number(key!("stream-node-max-bytes")),
            stream_node_entries: self.number(key!("stream-node-max-entries")),
            stream_idempotency: IdempotencyLimits {
                seconds: self.number(key!("stream-idmp-duration")),
                max_size: self.number(key!("stream-idmp-maxsize")),
            },
        }
    }

    fn eviction_policy(&self) -> EvictionPolicy {
        match self.choice(key!("maxmemory-policy")) {
            "allkeys-lru" => EvictionPolicy::AllKeysLru,
            "allkeys-lfu" => EvictionPolicy::AllKeysLfu,
            "allkeys-random" => EvictionPolicy::AllKeysRandom,
            "volatile-lru" => EvictionPolicy::VolatileLru,
            "volatile-lfu" => EvictionPolicy::VolatileLfu,
            "volatile-random" => EvictionPolicy::VolatileRandom,
            "allkeys-lrm" => EvictionPolicy::AllKeysLrm,
            "volatile-lrm" => EvictionPolicy::VolatileLrm,
            "volatile-ttl" => EvictionPolicy::VolatileTtl,
            _ => EvictionPolicy::NoEviction,
        }
    }

    /// Returns `maxmemory-clients` in bytes. A percentage is relative to `maxmemory`.
    fn maxmemory_clients(&self) -> u64 {
        match self.value(key!("maxmemory-clients")) {
            Value::Percent(percent) => self.maxmemory() / 100 * u64::from(*percent),
            Value::Number(bytes) => *bytes as u64,
            other => unreachable!("maxmemory-clients is {other:?}"),
        }
    }

    fn debug_command(&self) -> u8 {
        match self.choice(key!("enable-debug-command")) {
            "yes" => 2,
            "local" => 1,
            _ => 0,
        }
    }

    fn appendfsync(&self) -> Fsync {
        match self.choice(key!("appendfsync")) {
            "always" => Fsync::Always,
            "no" => Fsync::No,
            _ => Fsync::EverySecond,
        }
    }

    /// Returns the type of node address that redirections and CLUSTER SLOTS report.
    pub fn endpoint_type(&self) -> EndpointType {
        match self.choice(key!("cluster-preferred-endpoint-type")) {
            "hostname" => EndpointType::Hostname,
            "unknown-endpoint" => EndpointType::Unknown,
            _ => EndpointType::Ip,
        }
    }

    pub(super) fn output_limits(&self) -> [OutputLimit; 3] {
        match self.value(key!("client-output-buffer-limit")) {
            Value::OutputLimits(limits) => *limits,
            _ => Default::default(),
        }
    }

    fn notify(&self) -> Class {
        match self.value(key!("notify-keyspace-events")) {
            Value::Notify(classes) => *classes,
            _ => Class::default(),
        }
    }

    fn latency_percentiles(&self) -> Box<[f64]> {
        match self.value(key!("latency-tracking-info-percentiles")) {
            Value::Percentiles(percentiles) => percentiles.as_slice().into(),
            _ => Box::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_of_table_and_settings_are_the_same() {
        let mut settings = Config::default().settings();
        settings.bloom.usable_memory = 0;
        assert_eq!(settings, Settings::default());
    }

    #[test]
    fn each_value_kind_reaches_settings() {
        let mut config = Config::default();
        let text = "cluster-enabled yes\nmaxmemory 200\nmaxmemory-clients 50%\n\
                    maxmemory-policy volatile-ttl\nenable-debug-command local\nnotify-keyspace-events Kx\n\
                    client-output-buffer-limit pubsub 3 2 1\nappendfsync always\n\
                    cluster-preferred-endpoint-type hostname\nslowlog-log-slower-than -1";
        config.load_text(text.as_bytes()).unwrap();
        let settings = config.settings();
        assert_eq!(settings.databases, 1);
        assert_eq!((settings.maxmemory_clients, settings.enable_debug_command), (100, 1));
        assert_eq!(settings.maxmemory_policy, EvictionPolicy::VolatileTtl);
        assert!(settings.notify.contains(Class::EXPIRED) && !settings.notify.contains(Class::KEYEVENT));
        assert_eq!(settings.output_limit_pubsub, OutputLimit { hard: 3, soft: 2, soft_seconds: 1 });
        assert_eq!((settings.appendfsync, settings.slowlog_log_slower_than), (Fsync::Always, -1));
        assert_eq!(config.endpoint_type(), EndpointType::Hostname);
    }

    #[test]
    fn the_largest_values_the_table_allows_fit() {
        let mut config = Config::default();
        config.load_text(b"group-name g\ngroup-secret s").unwrap();
        for row in super::super::table::all() {
            use crate::config::value::Kind;
            if let Kind::Number(min, max) | Kind::Memory(min, max) = row.kind {
                for bound in [min, max] {
                    let line = format!("{} {bound}", row.name);
                    config.load_text(line.as_bytes()).expect(&line);
                    config.settings();
                    config.tls_options();
                }
            }
        }
    }
}
