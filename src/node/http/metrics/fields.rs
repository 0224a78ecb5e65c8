//! The INFO and CLUSTER INFO fields that are exported as metrics, with the metrics' names and descriptions.

use super::Kind;

/// A metric that exports the value of one INFO or CLUSTER INFO field.
pub(super) struct Field {
    /// The name of the field.
    pub source: &'static str,
    /// The name of the metric, without the prefix `redis_`.
    pub name: &'static str,
    pub kind: Kind,
    /// The metric's HELP text, including its unit.
    pub help: &'static str,
}

impl Field {
    const fn named(self, name: &'static str) -> Field {
        Field { name, ..self }
    }
}

const fn gauge(source: &'static str, help: &'static str) -> Field {
    Field { source, name: source, kind: Kind::Gauge, help }
}

const fn counter(source: &'static str, help: &'static str) -> Field {
    Field { kind: Kind::Counter, ..gauge(source, help) }
}

/// Fields of INFO and CLUSTER INFO, under redis_exporter's names.
pub(super) const FIELDS: &[Field] = &[
    gauge("uptime_in_seconds", "Seconds since the node started."),
    gauge("process_id", "Process ID of the node."),
    gauge("hz", "Frequency of background tasks, in hertz."),
    gauge("configured_hz", "The hz setting, in hertz."),
    gauge("io_threads_active", "Always 0: data cores do their own I/O."),
    // Clients.
    gauge("connected_clients", "Open client connections."),
    gauge("blocked_clients", "Clients that wait in a blocking command or a pause."),
    gauge("maxclients", "Maximum number of client connections.").named("max_clients"),
    gauge("maxclients", "Maximum number of client connections.").named("config_maxclients"),
    gauge("tracking_clients", "Clients with CLIENT TRACKING enabled."),
    gauge("clients_in_timeout_table", "Always 0: clients with a timeout are not counted separately."),
    gauge("client_recent_max_output_buffer", "Largest client output buffer, in bytes.")
        .named("client_recent_max_output_buffer_bytes"),
    gauge("client_recent_max_input_buffer", "Largest client input buffer, in bytes.")
        .named("client_recent_max_input_buffer_bytes"),
    // Memory.
    gauge("allocator_active", "Bytes allocated, plus those that defragmentation could release.")
        .named("allocator_active_bytes"),
    gauge("allocator_allocated", "Bytes allocated, including the process's baseline.")
        .named("allocator_allocated_bytes"),
    gauge("allocator_resident", "Resident memory of the process, in bytes.").named("allocator_resident_bytes"),
    gauge("allocator_frag_ratio", "Ratio of active to allocated memory."),
    gauge("allocator_frag_bytes", "Bytes that defragmentation could release."),
    gauge("allocator_rss_ratio", "Ratio of resident to active memory."),
    gauge("allocator_rss_bytes", "Resident minus active memory, in bytes."),
    gauge("used_memory", "Bytes used by data, scripts and buffers.").named("memory_used_bytes"),
    gauge("used_memory_rss", "Resident memory of the process, in bytes.").named("memory_used_rss_bytes"),
    gauge("used_memory_peak", "Highest observed memory use, in bytes.").named("memory_used_peak_bytes"),
    gauge("used_memory_lua", "Bytes of the largest Lua interpreter; 0 if only functions are loaded.")
        .named("memory_used_lua_bytes"),
    gauge("used_memory_vm_eval", "Bytes of the largest Lua interpreter; 0 if only functions are loaded.")
        .named("memory_used_vm_eval_bytes"),
    gauge("used_memory_scripts_eval", "Bytes of cached script sources.").named("memory_used_scripts_eval_bytes"),
    gauge("used_memory_overhead", "Bytes used by scripts and buffers.").named("memory_used_overhead_bytes"),
    gauge("used_memory_startup", "Always 0: used memory excludes the bytes needed at startup.")
        .named("memory_used_startup_bytes"),
    gauge("used_memory_dataset", "Bytes used by keys and values.").named("memory_used_dataset_bytes"),
    gauge("number_of_cached_scripts", "Scripts in the script cache."),
    gauge("number_of_functions", "Loaded functions."),
    gauge("number_of_libraries", "Loaded function libraries."),
    gauge(
        "used_memory_vm_functions",
        "Bytes of the largest Lua interpreter if only functions are loaded, otherwise 0.",
    )
    .named("memory_used_vm_functions_bytes"),
    gauge("used_memory_scripts", "Bytes of cached scripts and function libraries.").named("memory_used_scripts_bytes"),
    gauge("used_memory_functions", "Bytes of function libraries.").named("memory_used_functions_bytes"),
    gauge("used_memory_vm_total", "Bytes of the largest Lua interpreter among the data cores.")
        .named("memory_used_vm_total"),
    gauge("maxmemory", "The maxmemory limit in bytes; 0 if there is none.").named("memory_max_bytes"),
    gauge("maxmemory", "The maxmemory limit in bytes; 0 if there is none.").named("config_maxmemory"),
    gauge("total_system_memory", "Memory of the machine, in bytes.").named("total_system_memory_bytes"),
    gauge("mem_fragmentation_ratio", "Ratio of resident to allocated memory."),
    gauge("mem_fragmentation_bytes", "Resident minus allocated memory, in bytes."),
    gauge("mem_clients_slaves", "Unsent bytes in connections to replicas."),
    gauge("mem_clients_normal", "Bytes of client buffers."),
    gauge("mem_cluster_links", "Bytes of cluster bus send buffers.").named("mem_cluster_links_bytes"),
    gauge("mem_aof_buffer", "Bytes not yet written to the AOF.").named("mem_aof_buffer_bytes"),
    gauge("mem_replication_backlog", "Bytes used by the replication backlog.").named("mem_replication_backlog_bytes"),
    gauge("mem_not_counted_for_evict", "Bytes of buffers that do not count toward maxmemory.")
        .named("mem_not_counted_for_eviction_bytes"),
    gauge("mem_total_replication_buffers", "Bytes of the replication stream in memory, including the backlog.")
        .named("mem_total_replication_buffers_bytes"),
    gauge("lazyfree_pending_objects", "Values waiting to be freed in the background."),
    gauge("lazyfreed_objects", "Values freed in the background."),
    gauge("active_defrag_running", "CPU budget of running defragmentation, in percent; 0 if idle."),
    gauge("migrate_cached_sockets", "Connections kept open for MIGRATE.").named("migrate_cached_sockets_total"),
    // Search.
    gauge("search_number_of_indexes", "Search indexes."),
    gauge("search_total_num_docs_in_indexes", "Indexed documents, counted once for each index."),
    gauge("search_used_memory_indexes", "Bytes used by search indexes.").named("search_used_memory_indexes_bytes"),
    gauge(
        "search_errors_indexing_failures",
        "Writes that left a document out of a current index, because of a bad value.",
    ),
    gauge("search_indexing_backlog", "Estimated number of keys that search indexes have yet to read."),
    // Persistence.
    gauge("loading", "1 while the node loads data.").named("loading_dump_file"),
    gauge("async_loading", "1 while a replica loads a snapshot and serves its previous data."),
    gauge("rdb_changes_since_last_save", "Changes to the data since the last RDB save."),
    gauge("rdb_bgsave_in_progress", "1 during an RDB save."),
    gauge("rdb_last_save_time", "Unix time of the last successful RDB save, or of startup, in seconds.")
        .named("rdb_last_save_timestamp_seconds"),
    gauge("rdb_last_bgsave_status", "0 if the last RDB save failed, otherwise 1."),
    gauge("rdb_last_bgsave_time_sec", "Duration of the last RDB save in seconds; -1 if there was none.")
        .named("rdb_last_bgsave_duration_sec"),
    gauge("rdb_current_bgsave_time_sec", "Seconds since the running RDB save began; -1 if there is none.")
        .named("rdb_current_bgsave_duration_sec"),
    counter("rdb_saves", "RDB saves since startup.").named("rdb_saves_total"),
    gauge("rdb_last_load_keys_expired", "Expired keys skipped by the last RDB load.")
        .named("rdb_last_load_expired_keys"),
    gauge("rdb_last_load_keys_loaded", "Keys read by the last RDB load.").named("rdb_last_load_loaded_keys"),
    gauge("aof_enabled", "1 if the AOF is enabled."),
    gauge("aof_rewrite_in_progress", "1 during an AOF rewrite."),
    gauge("aof_rewrite_scheduled", "1 if an AOF rewrite is waiting to start."),
    gauge("aof_last_rewrite_time_sec", "Duration of the last AOF rewrite in seconds; -1 if there was none.")
        .named("aof_last_rewrite_duration_sec"),
    gauge("aof_current_rewrite_time_sec", "Seconds since the running AOF rewrite began; -1 if there is none.")
        .named("aof_current_rewrite_duration_sec"),
    gauge("aof_current_size", "Size of the AOF, in bytes.").named("aof_current_size_bytes"),
    gauge("aof_base_size", "Size of the AOF after its last rewrite, in bytes.").named("aof_base_size_bytes"),
    gauge("aof_pending_rewrite", "1 if an AOF rewrite is waiting to start."),
    gauge("aof_buffer_length", "Bytes not yet written to the AOF."),
    gauge("aof_pending_bio_fsync", "1 during an fsync of the AOF."),
    gauge("aof_delayed_fsync", "AOF writes that could not wait for a slow fsync."),
    gauge("aof_last_bgrewrite_status", "0 if the last AOF rewrite failed, otherwise 1."),
    gauge("aof_last_write_status", "0 while AOF writes fail, otherwise 1."),
    // Stats.
    counter("total_connections_received", "Client connections accepted.").named("connections_received_total"),
    counter("total_commands_processed", "Commands executed.").named("commands_processed_total"),
    counter("rejected_connections", "Connections rejected because of maxclients.").named("rejected_connections_total"),
    counter("total_net_input_bytes", "Bytes received from clients.").named("net_input_bytes_total"),
    counter("total_net_output_bytes", "Bytes sent to clients.").named("net_output_bytes_total"),
    counter("expired_keys", "Keys deleted because their TTL elapsed.").named("expired_keys_total"),
    counter("evicted_keys", "Keys evicted because of maxmemory.").named("evicted_keys_total"),
    counter("evicted_clients", "Clients disconnected because of maxmemory-clients.").named("evicted_clients_total"),
    counter("keyspace_hits", "Lookups that found their key.").named("keyspace_hits_total"),
    counter("keyspace_misses", "Lookups of keys that did not exist.").named("keyspace_misses_total"),
    gauge("pubsub_channels", "Channels with subscribers."),
    gauge("pubsub_patterns", "Patterns with subscribers."),
    gauge("pubsubshard_channels", "Shard channels with subscribers."),
    gauge("tracking_total_keys", "Keys tracked for client-side caching."),
    gauge("tracking_total_items", "Pairs of a tracked key and a client that read it."),
    gauge("tracking_total_prefixes", "Key prefixes tracked in broadcast mode."),
    counter("unexpected_error_replies", "Commands from the primary or the AOF that failed."),
    counter("total_error_replies", "Error replies sent."),
    counter("total_reads_processed", "Reads from client sockets."),
    counter("total_writes_processed", "Writes to client sockets."),
    counter("client_query_buffer_limit_disconnections", "Clients disconnected because of client-query-buffer-limit.")
        .named("client_query_buffer_limit_disconnections_total"),
    counter("client_output_buffer_limit_disconnections", "Clients disconnected because of client-output-buffer-limit.")
        .named("client_output_buffer_limit_disconnections_total"),
    counter("acl_access_denied_auth", "Failed authentication attempts.").named("acl_access_denied_auth_total"),
    counter("acl_access_denied_cmd", "Commands denied by an ACL command rule.").named("acl_access_denied_cmd_total"),
    counter("acl_access_denied_key", "Commands denied access to a key.").named("acl_access_denied_key_total"),
    counter("acl_access_denied_channel", "Commands denied access to a channel.")
        .named("acl_access_denied_channel_total"),
    counter("acl_access_denied_db", "Commands denied access to a database.").named("acl_access_denied_db_total"),
    counter("acl_access_denied_tls_cert", "Client certificates that did not authenticate a user.")
        .named("acl_access_denied_tls_cert_total"),
    // Replication.
    gauge("connected_slaves", "Connected replicas."),
    gauge("repl_backlog_size", "Capacity of the replication backlog, in bytes.").named("replication_backlog_bytes"),
    gauge("repl_backlog_active", "1 if the node keeps a replication backlog.").named("repl_backlog_is_active"),
    gauge("repl_backlog_first_byte_offset", "Replication offset at which the backlog starts, in bytes."),
    gauge("repl_backlog_histlen", "Bytes available for partial resynchronization.").named("repl_backlog_history_bytes"),
    gauge("master_repl_offset", "Replication offset of this node, in bytes."),
    gauge(
        "second_repl_offset",
        "Offset in bytes up to which the previous replication ID is valid; -1 if there is none.",
    ),
    gauge("slave_expires_tracked_keys", "Keys given a TTL by clients of this writable replica."),
    gauge("slave_priority", "Priority for promotion by Sentinel: the lowest wins, and 0 means never."),
    gauge("sync_full", "Full synchronizations served to replicas.").named("replica_resyncs_full"),
    gauge("sync_partial_ok", "Partial resynchronization requests accepted.").named("replica_partial_resync_accepted"),
    gauge("sync_partial_err", "Partial resynchronization requests denied.").named("replica_partial_resync_denied"),
    // CPU.
    counter("used_cpu_sys", "Kernel CPU time of the process, in seconds.").named("cpu_sys_seconds_total"),
    counter("used_cpu_user", "User CPU time of the process, in seconds.").named("cpu_user_seconds_total"),
    counter("used_cpu_sys_main_thread", "Kernel CPU time of the main thread, in seconds.")
        .named("cpu_sys_main_thread_seconds_total"),
    counter("used_cpu_user_main_thread", "User CPU time of the main thread, in seconds.")
        .named("cpu_user_main_thread_seconds_total"),
    // Cluster.
    gauge("cluster_enabled", "1 in cluster mode."),
    counter("cluster_stats_messages_sent", "Cluster bus messages sent.").named("cluster_messages_sent_total"),
    counter("cluster_stats_messages_received", "Cluster bus messages received.")
        .named("cluster_messages_received_total"),
    gauge("cluster_state", "1 if this node considers the cluster up, 0 if down."),
    gauge("cluster_slots_assigned", "Slots that have an owner."),
    gauge("cluster_slots_ok", "Slots whose owner is neither suspected nor failed."),
    gauge("cluster_slots_pfail", "Slots whose owner this node suspects of having failed."),
    gauge("cluster_slots_fail", "Slots whose owner has failed."),
    gauge("cluster_known_nodes", "Known nodes, including this one."),
    gauge("cluster_size", "Primaries that own slots."),
    gauge("cluster_current_epoch", "Highest epoch that this node has seen."),
    gauge("cluster_my_epoch", "Configuration epoch of this node or its primary."),
    gauge("cluster_stats_messages_ignored", "Cluster bus messages ignored as invalid or from unknown senders."),
    gauge(
        "total_cluster_links_buffer_limit_exceeded",
        "Cluster bus links closed because of cluster-link-sendbuf-limit.",
    ),
];

/// Fields that Redis does not have.
pub(super) const OWN_FIELDS: &[Field] = &[
    gauge("data_cores", "Data cores that own slots.").named("coreslot_data_cores"),
    gauge("active_cores", "Data cores that the current load needs.").named("coreslot_active_cores"),
    counter("guest_turns", "Event loop iterations that ran on another core's thread.")
        .named("coreslot_guest_turns_total"),
    counter("hops", "Commands forwarded between data cores.").named("coreslot_hops_total"),
    counter("scripts_left_slot", "Script runs with a call that cluster-confine-scripts rejects or would reject.")
        .named("coreslot_scripts_left_slot_total"),
    counter("loop_turns", "Event loop iterations of all data cores.").named("coreslot_turns_total"),
    gauge("longest_turn_usec", "Longest event loop iteration, in microseconds.").named("coreslot_longest_turn_usec"),
    gauge("longest_upkeep_usec", "Longest step of background work, in microseconds.")
        .named("coreslot_longest_upkeep_usec"),
    gauge("group_state", "1 if this node has a majority of its group, and the primary is up.")
        .named("coreslot_group_state"),
    gauge("group_voters", "Voters of the group.").named("coreslot_group_voters"),
    gauge("group_is_voter", "1 if this node is a voter of its group.").named("coreslot_group_is_voter"),
    gauge("stuck", "1 if a hold has lasted for stuck-hold-threshold.").named("coreslot_stuck"),
    gauge("active_holds", "Holds that are delaying commands.").named("coreslot_active_holds"),
    gauge("replica_diverged", "1 if this replica failed to apply a write and may differ from its primary.")
        .named("coreslot_replica_diverged"),
    counter("rollbacks", "Full syncs and losses of slots that discarded writes.").named("coreslot_rollbacks_total"),
    counter("rollbacks_unsaved", "Rollbacks that left no file, or whose file was deleted early.")
        .named("coreslot_rollbacks_unsaved_total"),
    gauge("rollback_files", "Rollback files on disk.").named("coreslot_rollback_files"),
    gauge("rollback_bytes", "Size of the rollback files, in bytes.").named("coreslot_rollback_bytes"),
    counter("replica_apply_errors", "Writes from the primary that this replica failed to apply.")
        .named("coreslot_replica_apply_errors_total"),
    gauge("proxy_links", "Open connections from the proxy to nodes.").named("coreslot_proxy_links"),
    counter("proxy_requests", "Requests that the proxy completed; a split command counts once per part.")
        .named("coreslot_proxy_requests_total"),
    counter("proxy_retries", "Retries of proxied requests after a redirect, a rejection or a lost connection.")
        .named("coreslot_proxy_retries_total"),
    counter("proxy_errors", "Requests that the proxy itself ended with an error, such as a timeout.")
        .named("coreslot_proxy_errors_total"),
    counter("proxy_writes_in_doubt", "Proxied writes whose connection was lost before the reply.")
        .named("coreslot_proxy_writes_in_doubt_total"),
    gauge("ack_waiting", "Batches of replies that are withheld until a disk or replicas confirm them.")
        .named("coreslot_ack_waiting"),
    counter("ack_waits", "Batches of replies that have finished waiting for confirmation.")
        .named("coreslot_ack_waits_total"),
    counter("ack_wait_usec", "Microseconds that batches of replies have waited for confirmation.")
        .named("coreslot_ack_wait_usec_total"),
    counter("ack_unconfirmed", "Replies that became UNCONFIRMED errors because their policy was not met.")
        .named("coreslot_ack_unconfirmed_total"),
    gauge("slot_exports", "Running and queued atomic migrations from this node.").named("coreslot_slot_exports"),
    gauge("slot_imports", "Running atomic migrations to this node.").named("coreslot_slot_imports"),
    counter("slot_migrations_succeeded", "Completed atomic migrations from or to this node.")
        .named("coreslot_slot_migrations_succeeded_total"),
    counter("slot_migrations_failed", "Failed atomic migrations from or to this node.")
        .named("coreslot_slot_migrations_failed_total"),
    counter("slot_migrations_cancelled", "Atomic migrations cancelled on this node.")
        .named("coreslot_slot_migrations_cancelled_total"),
    counter("slot_migration_pause_usec", "Microseconds for which atomic migrations paused writes.")
        .named("coreslot_slot_migration_pause_usec_total"),
    counter("slots_exported", "Slots that atomic migrations moved from this node.")
        .named("coreslot_slots_exported_total"),
    counter("slots_imported", "Slots that atomic migrations moved to this node.")
        .named("coreslot_slots_imported_total"),
    gauge("slots_open", "Slots in the migrating or importing state.").named("coreslot_slots_open"),
    gauge("mem_cluster_slot_import", "Bytes buffered by atomic slot imports.")
        .named("coreslot_slot_import_buffer_bytes"),
    gauge("mem_cluster_slot_export", "Bytes buffered by atomic slot exports.")
        .named("coreslot_slot_export_buffer_bytes"),
    gauge("ack_foreign_nodes", "Nodes that cannot uphold ack-policy, such as Redis and Valkey.")
        .named("coreslot_ack_foreign_nodes"),
];

/// The subfields of a data core's INFO line, such as `core0`.
pub(super) const CORE_FIELDS: &[Field] = &[
    gauge("clients", "Client connections of each data core.").named("coreslot_core_clients"),
    counter("commands", "Commands executed by each data core.").named("coreslot_core_commands_total"),
    gauge("keys", "Keys stored by each data core.").named("coreslot_core_keys"),
    gauge("bytes", "Bytes of data stored by each data core.").named("coreslot_core_memory_bytes"),
    gauge("slots", "Slots of this shard that each data core owns.").named("coreslot_core_slots"),
    counter("turns", "Event loop iterations of each data core.").named("coreslot_core_turns_total"),
    counter("hops", "Commands that each data core forwarded to another.").named("coreslot_core_hops_total"),
    counter("cpu_usec", "CPU time of each data core, in microseconds.").named("coreslot_core_cpu_usec_total"),
];

/// The subfields of a database's INFO line, such as `db0`.
pub(super) const DATABASE_FIELDS: &[Field] = &[
    gauge("keys", "Keys in each database.").named("db_keys"),
    gauge("expires", "Keys with a TTL in each database.").named("db_keys_expiring"),
    gauge("avg_ttl", "Average remaining TTL in each database, in seconds.").named("db_avg_ttl_seconds"),
];

/// Fields of a replica that are labelled with its primary's address.
pub(super) const UPSTREAM_FIELDS: &[Field] = &[
    gauge("master_last_io_seconds_ago", "Seconds since data last arrived from the primary; -1 if disconnected."),
    gauge("master_sync_in_progress", "1 during a full synchronization with the primary."),
    gauge("slave_repl_offset", "Replication offset that this replica has applied, in bytes."),
];
