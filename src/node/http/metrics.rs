//! Metrics for Prometheus, made of what INFO and CLUSTER INFO tell.
//!
//! Names are those of redis_exporter, which dashboards and alerts know; what only this program has begins with `coreslot_`.

use crate::data::command::slowlog::Kind::Slow;
use crate::data::plane::holds::board::CAUSES;
use crate::data::plane::message::stats::StatsReport;
use crate::node::simple_client::Reply;
use indexmap::IndexMap;
use std::collections::BTreeMap;
use std::fmt::{Display, Write};

/// How a metric moves.
#[derive(Clone, Copy)]
enum Kind {
    Gauge,
    Counter,
    /// With quantiles, and a sum and count of all.
    Summary,
}

use Kind::{Counter, Gauge, Summary};

/// Fields of INFO that are metrics as they are, by section, and the names that redis_exporter gives them.
const FIELDS: &[(&str, &str, Kind)] = &[
    ("uptime_in_seconds", "uptime_in_seconds", Gauge),
    ("process_id", "process_id", Gauge),
    ("hz", "hz", Gauge),
    ("configured_hz", "configured_hz", Gauge),
    ("io_threads_active", "io_threads_active", Gauge),
    // Clients.
    ("connected_clients", "connected_clients", Gauge),
    ("blocked_clients", "blocked_clients", Gauge),
    ("maxclients", "max_clients", Gauge),
    ("maxclients", "config_maxclients", Gauge),
    ("tracking_clients", "tracking_clients", Gauge),
    ("clients_in_timeout_table", "clients_in_timeout_table", Gauge),
    ("client_recent_max_output_buffer", "client_recent_max_output_buffer_bytes", Gauge),
    ("client_recent_max_input_buffer", "client_recent_max_input_buffer_bytes", Gauge),
    // Memory.
    ("allocator_active", "allocator_active_bytes", Gauge),
    ("allocator_allocated", "allocator_allocated_bytes", Gauge),
    ("allocator_resident", "allocator_resident_bytes", Gauge),
    ("allocator_frag_ratio", "allocator_frag_ratio", Gauge),
    ("allocator_frag_bytes", "allocator_frag_bytes", Gauge),
    ("allocator_rss_ratio", "allocator_rss_ratio", Gauge),
    ("allocator_rss_bytes", "allocator_rss_bytes", Gauge),
    ("used_memory", "memory_used_bytes", Gauge),
    ("used_memory_rss", "memory_used_rss_bytes", Gauge),
    ("used_memory_peak", "memory_used_peak_bytes", Gauge),
    ("used_memory_lua", "memory_used_lua_bytes", Gauge),
    ("used_memory_vm_eval", "memory_used_vm_eval_bytes", Gauge),
    ("used_memory_scripts_eval", "memory_used_scripts_eval_bytes", Gauge),
    ("used_memory_overhead", "memory_used_overhead_bytes", Gauge),
    ("used_memory_startup", "memory_used_startup_bytes", Gauge),
    ("used_memory_dataset", "memory_used_dataset_bytes", Gauge),
    ("number_of_cached_scripts", "number_of_cached_scripts", Gauge),
    ("number_of_functions", "number_of_functions", Gauge),
    ("number_of_libraries", "number_of_libraries", Gauge),
    ("used_memory_vm_functions", "memory_used_vm_functions_bytes", Gauge),
    ("used_memory_scripts", "memory_used_scripts_bytes", Gauge),
    ("used_memory_functions", "memory_used_functions_bytes", Gauge),
    ("used_memory_vm_total", "memory_used_vm_total", Gauge),
    ("maxmemory", "memory_max_bytes", Gauge),
    ("maxmemory", "config_maxmemory", Gauge),
    ("total_system_memory", "total_system_memory_bytes", Gauge),
    ("mem_fragmentation_ratio", "mem_fragmentation_ratio", Gauge),
    ("mem_fragmentation_bytes", "mem_fragmentation_bytes", Gauge),
    ("mem_clients_slaves", "mem_clients_slaves", Gauge),
    ("mem_clients_normal", "mem_clients_normal", Gauge),
    ("mem_cluster_links", "mem_cluster_links_bytes", Gauge),
    ("mem_aof_buffer", "mem_aof_buffer_bytes", Gauge),
    ("mem_replication_backlog", "mem_replication_backlog_bytes", Gauge),
    ("mem_not_counted_for_evict", "mem_not_counted_for_eviction_bytes", Gauge),
    ("mem_total_replication_buffers", "mem_total_replication_buffers_bytes", Gauge),
    ("lazyfree_pending_objects", "lazyfree_pending_objects", Gauge),
    ("lazyfreed_objects", "lazyfreed_objects", Gauge),
    ("active_defrag_running", "active_defrag_running", Gauge),
    ("migrate_cached_sockets", "migrate_cached_sockets_total", Gauge),
    // Persistence.
    ("loading", "loading_dump_file", Gauge),
    ("async_loading", "async_loading", Gauge),
    ("rdb_changes_since_last_save", "rdb_changes_since_last_save", Gauge),
    ("rdb_bgsave_in_progress", "rdb_bgsave_in_progress", Gauge),
    ("rdb_last_save_time", "rdb_last_save_timestamp_seconds", Gauge),
    ("rdb_last_bgsave_status", "rdb_last_bgsave_status", Gauge),
    ("rdb_last_bgsave_time_sec", "rdb_last_bgsave_duration_sec", Gauge),
    ("rdb_current_bgsave_time_sec", "rdb_current_bgsave_duration_sec", Gauge),
    ("rdb_saves", "rdb_saves_total", Counter),
    ("rdb_last_load_keys_expired", "rdb_last_load_expired_keys", Gauge),
    ("rdb_last_load_keys_loaded", "rdb_last_load_loaded_keys", Gauge),
    ("aof_enabled", "aof_enabled", Gauge),
    ("aof_rewrite_in_progress", "aof_rewrite_in_progress", Gauge),
    ("aof_rewrite_scheduled", "aof_rewrite_scheduled", Gauge),
    ("aof_last_rewrite_time_sec", "aof_last_rewrite_duration_sec", Gauge),
    ("aof_current_rewrite_time_sec", "aof_current_rewrite_duration_sec", Gauge),
    ("aof_current_size", "aof_current_size_bytes", Gauge),
    ("aof_base_size", "aof_base_size_bytes", Gauge),
    ("aof_pending_rewrite", "aof_pending_rewrite", Gauge),
    ("aof_buffer_length", "aof_buffer_length", Gauge),
    ("aof_pending_bio_fsync", "aof_pending_bio_fsync", Gauge),
    ("aof_delayed_fsync", "aof_delayed_fsync", Gauge),
    ("aof_last_bgrewrite_status", "aof_last_bgrewrite_status", Gauge),
    ("aof_last_write_status", "aof_last_write_status", Gauge),
    // Stats.
    ("total_connections_received", "connections_received_total", Counter),
    ("total_commands_processed", "commands_processed_total", Counter),
    ("rejected_connections", "rejected_connections_total", Counter),
    ("total_net_input_bytes", "net_input_bytes_total", Counter),
    ("total_net_output_bytes", "net_output_bytes_total", Counter),
    ("expired_keys", "expired_keys_total", Counter),
    ("evicted_keys", "evicted_keys_total", Counter),
    ("evicted_clients", "evicted_clients_total", Counter),
    ("keyspace_hits", "keyspace_hits_total", Counter),
    ("keyspace_misses", "keyspace_misses_total", Counter),
    ("pubsub_channels", "pubsub_channels", Gauge),
    ("pubsub_patterns", "pubsub_patterns", Gauge),
    ("pubsubshard_channels", "pubsubshard_channels", Gauge),
    ("tracking_total_keys", "tracking_total_keys", Gauge),
    ("tracking_total_items", "tracking_total_items", Gauge),
    ("tracking_total_prefixes", "tracking_total_prefixes", Gauge),
    ("unexpected_error_replies", "unexpected_error_replies", Counter),
    ("total_error_replies", "total_error_replies", Counter),
    ("total_reads_processed", "total_reads_processed", Counter),
    ("total_writes_processed", "total_writes_processed", Counter),
    ("client_query_buffer_limit_disconnections", "client_query_buffer_limit_disconnections_total", Counter),
    ("client_output_buffer_limit_disconnections", "client_output_buffer_limit_disconnections_total", Counter),
    ("acl_access_denied_auth", "acl_access_denied_auth_total", Counter),
    ("acl_access_denied_cmd", "acl_access_denied_cmd_total", Counter),
    ("acl_access_denied_key", "acl_access_denied_key_total", Counter),
    ("acl_access_denied_channel", "acl_access_denied_channel_total", Counter),
    ("acl_access_denied_db", "acl_access_denied_db_total", Counter),
    ("acl_access_denied_tls_cert", "acl_access_denied_tls_cert_total", Counter),
    // Replication.
    ("connected_slaves", "connected_slaves", Gauge),
    ("repl_backlog_size", "replication_backlog_bytes", Gauge),
    ("repl_backlog_active", "repl_backlog_is_active", Gauge),
    ("repl_backlog_first_byte_offset", "repl_backlog_first_byte_offset", Gauge),
    ("repl_backlog_histlen", "repl_backlog_history_bytes", Gauge),
    ("master_repl_offset", "master_repl_offset", Gauge),
    ("second_repl_offset", "second_repl_offset", Gauge),
    ("slave_expires_tracked_keys", "slave_expires_tracked_keys", Gauge),
    ("slave_priority", "slave_priority", Gauge),
    ("sync_full", "replica_resyncs_full", Gauge),
    ("sync_partial_ok", "replica_partial_resync_accepted", Gauge),
    ("sync_partial_err", "replica_partial_resync_denied", Gauge),
    // CPU.
    ("used_cpu_sys", "cpu_sys_seconds_total", Counter),
    ("used_cpu_user", "cpu_user_seconds_total", Counter),
    ("used_cpu_sys_main_thread", "cpu_sys_main_thread_seconds_total", Counter),
    ("used_cpu_user_main_thread", "cpu_user_main_thread_seconds_total", Counter),
    // Cluster.
    ("cluster_enabled", "cluster_enabled", Gauge),
    ("cluster_stats_messages_sent", "cluster_messages_sent_total", Counter),
    ("cluster_stats_messages_received", "cluster_messages_received_total", Counter),
];

/// Fields that Redis does not have.
const OWN_FIELDS: &[(&str, &str, Kind)] = &[
    ("data_cores", "coreslot_data_cores", Gauge),
    ("hops", "coreslot_hops_total", Counter),
    ("scripts_left_slot", "coreslot_scripts_left_slot_total", Counter),
    ("loop_turns", "coreslot_turns_total", Counter),
    ("longest_turn_usec", "coreslot_longest_turn_usec", Gauge),
    ("longest_upkeep_usec", "coreslot_longest_upkeep_usec", Gauge),
    ("stuck", "coreslot_stuck", Gauge),
    ("active_holds", "coreslot_active_holds", Gauge),
    ("replica_diverged", "coreslot_replica_diverged", Gauge),
    ("replica_apply_errors", "coreslot_replica_apply_errors_total", Counter),
];

/// Parts of the line of a data core.
const CORE_FIELDS: &[(&str, &str, Kind)] = &[
    ("clients", "coreslot_core_clients", Gauge),
    ("commands", "coreslot_core_commands_total", Counter),
    ("keys", "coreslot_core_keys", Gauge),
    ("bytes", "coreslot_core_memory_bytes", Gauge),
    ("slots", "coreslot_core_slots", Gauge),
    ("turns", "coreslot_core_turns_total", Counter),
    ("hops", "coreslot_core_hops_total", Counter),
    ("cpu_usec", "coreslot_core_cpu_usec_total", Counter),
];

/// Parts of the line of a database.
const DATABASE_FIELDS: &[(&str, &str, Kind)] =
    &[("keys", "db_keys", Gauge), ("expires", "db_keys_expiring", Gauge), ("avg_ttl", "db_avg_ttl_seconds", Gauge)];

/// A metric with all its samples: Prometheus wants them together.
struct Metric {
    kind: Kind,
    about: String,
    /// Values by series. A series must not repeat, so the first value wins.
    samples: IndexMap<String, String>,
}

/// The metrics so far, by name, in the order in which they came.
#[derive(Default)]
struct Metrics(IndexMap<String, Metric>);

type Labels<'l> = &'l [(&'l str, &'l str)];

impl Metrics {
    /// Adds a sample; `about` says where its value comes from.
    fn add(&mut self, name: &str, kind: Kind, about: &str, labels: Labels<'_>, value: impl Display) {
        self.add_part(name, "", kind, about, labels, value);
    }

    /// The same for a part of a summary, which has a name of its own behind the metric's.
    fn add_part(&mut self, name: &str, part: &str, kind: Kind, about: &str, labels: Labels<'_>, value: impl Display) {
        let name = if name.starts_with("coreslot_") { name.to_owned() } else { format!("redis_{name}") };
        let labels: Vec<String> = labels.iter().map(|(label, text)| format!("{label}=\"{}\"", escape(text))).collect();
        let labels = if labels.is_empty() { String::new() } else { format!("{{{}}}", labels.join(",")) };
        let series = format!("{name}{part}{labels}");
        let metric =
            self.0.entry(name).or_insert_with(|| Metric { kind, about: about.to_owned(), samples: IndexMap::new() });
        metric.samples.entry(series).or_insert_with(|| value.to_string());
    }

    /// Adds those parts of a line `a=1,b=2` that `fields` names.
    fn add_parts(&mut self, line: &str, fields: &[(&str, &str, Kind)], about: &str, labels: Labels<'_>) {
        for (part, value) in parts(line) {
            if let Some((_, name, kind)) = fields.iter().find(|(field, ..)| *field == part) {
                // The time to live is the only one in ms.
                match value.parse::<f64>() {
                    Ok(value) if part == "avg_ttl" => self.add(name, *kind, about, labels, value / 1000.0),
                    Ok(_) => self.add(name, *kind, about, labels, value),
                    Err(_) => {}
                }
            }
        }
    }

    fn print(&self) -> String {
        let mut out = String::new();
        for (name, Metric { kind, about, samples }) in &self.0 {
            let kind = match kind {
                Gauge => "gauge",
                Counter => "counter",
                Summary => "summary",
            };
            let _ = write!(out, "# HELP {name} {about}\n# TYPE {name} {kind}\n");
            samples.iter().for_each(|(series, value)| {
                let _ = writeln!(out, "{series} {value}");
            });
        }
        out
    }
}

/// Makes a page of metrics out of the replies to INFO and CLUSTER INFO (empty outside of a cluster), and the slow logs.
pub(super) fn page(info: &str, cluster: &str, slow_logs: Option<&StatsReport>) -> String {
    let mut metrics = Metrics::default();
    metrics.add("up", Gauge, "1 if the node responds.", &[], 1);
    let fields: IndexMap<&str, &str> = info.lines().filter_map(|line| line.trim_end().split_once(':')).collect();
    let get = |name: &str| fields.get(name).copied().unwrap_or_default();
    add_identity(&mut metrics, &get);
    add_holds(&mut metrics, &get);
    for (field, value) in &fields {
        add_field(&mut metrics, field, value, &get);
    }
    for (field, value) in cluster.lines().filter_map(|line| line.trim_end().split_once(':')) {
        let known = FIELDS.iter().find(|(known, ..)| *known == field);
        let (name, kind) = known.map_or((field, Gauge), |(_, name, kind)| (name, *kind));
        if let Some(value) = number(value) {
            metrics.add(&name.replace('-', "_"), kind, &format!("CLUSTER INFO field {field}."), &[], value);
        }
    }
    if let Some(StatsReport { cores, state, .. }) = slow_logs {
        let count = cores.iter().map(|core| core.slow_commands).sum::<usize>().min(Slow.max_len(&state.settings));
        metrics.add("slowlog_length", Gauge, "SLOWLOG LEN.", &[], count);
    }
    if let Some((id, took)) = slow_logs.and_then(|report| report.cores.iter().filter_map(|core| core.last_slow).max()) {
        metrics.add("slowlog_last_id", Gauge, "ID of the latest slow log entry.", &[], id);
        let seconds = took as f64 / 1e6;
        metrics.add(
            "last_slow_execution_duration_seconds",
            Gauge,
            "Duration of the latest slow command.",
            &[],
            seconds,
        );
    }
    metrics.print()
}

/// Merges a LATENCY HISTOGRAM reply into `upper bound in microseconds:calls` lines, in ascending order.
pub(super) fn latency_buckets(histograms: &Reply) -> String {
    // The status page's own commands would dominate the p99 of a quiet node.
    const POLLING: [&str; 5] = ["auth", "cluster|nodes", "latency|histogram", "slowlog|get", "slowlog|len"];
    let mut buckets = BTreeMap::<u64, u64>::new();
    let (commands, _) = histograms.list().as_chunks::<2>();
    for [_, histogram] in commands.iter().filter(|[name, _]| !POLLING.contains(&name.text().as_str())) {
        let mut below = 0;
        for pair in histogram.field("histogram_usec").map(Reply::list).unwrap_or_default().as_chunks::<2>().0 {
            let [bound, cumulative] = pair.each_ref().map(|number| number.text().parse::<u64>().unwrap_or_default());
            *buckets.entry(bound).or_default() += cumulative.saturating_sub(below);
            below = cumulative;
        }
    }
    buckets.iter().map(|(bound, calls)| format!("{bound}:{calls}\n")).collect()
}

/// Adds what tells one node from another.
fn add_identity<'i>(metrics: &mut Metrics, get: &impl Fn(&str) -> &'i str) {
    let names =
        ["role", "redis_version", "redis_build_id", "redis_mode", "os", "maxmemory_policy", "tcp_port", "run_id"];
    let more = ["process_id", "master_replid", "coreslot_version"];
    let labels: Vec<(&str, &str)> = names.into_iter().chain(more).map(|name| (name, get(name))).collect();
    metrics.add("instance_info", Gauge, "Role, version and identity of the node.", &labels, 1);
    let build = [("version", get("coreslot_version")), ("commit", get("coreslot_commit"))];
    metrics.add("coreslot_build_info", Gauge, "The version and commit of the binary.", &build, 1);
    metrics.add(
        "coreslot_io_backend_info",
        Gauge,
        "The I/O backend in use.",
        &[("backend", get("multiplexing_api"))],
        1,
    );
    let uptime: f64 = get("uptime_in_seconds").parse().unwrap_or_default();
    let now = get("server_time_usec").parse::<f64>().unwrap_or_default() / 1e6;
    metrics.add("start_time_seconds", Gauge, "Start time as a Unix timestamp.", &[], (now - uptime).floor());
    if get("role") == "slave" {
        let primary = [("master_host", get("master_host")), ("master_port", get("master_port"))];
        let read_only = ("read_only", get("slave_read_only"));
        metrics.add("slave_info", Gauge, "Address of the primary.", &[primary[0], primary[1], read_only], 1);
        let up = u8::from(get("master_link_status") == "up");
        metrics.add("master_link_up", Gauge, "1 if the link to the primary is up.", &primary, up);
        for (field, name) in [
            ("master_last_io_seconds_ago", "master_last_io_seconds_ago"),
            ("master_sync_in_progress", "master_sync_in_progress"),
            ("slave_repl_offset", "slave_repl_offset"),
        ] {
            if let Some(value) = number(get(field)) {
                metrics.add(name, Gauge, &format!("INFO field {field}."), &primary, value);
            }
        }
    }
}

/// Adds the age of every hold. Inactive ones are included, so that the series always exist.
fn add_holds<'i>(metrics: &mut Metrics, get: &impl Fn(&str) -> &'i str) {
    for cause in &CAUSES {
        let age = parts(get(&format!("hold_{}", cause.name))).find(|(part, _)| *part == "age_ms");
        let seconds = age.and_then(|(_, age)| age.parse::<f64>().ok()).unwrap_or_default() / 1000.0;
        let about = "How long each hold has been delaying commands; 0 if it is inactive.";
        metrics.add("coreslot_hold_age_seconds", Gauge, about, &[("reason", cause.name)], seconds);
    }
}

/// Adds what one field of INFO tells.
fn add_field<'i>(metrics: &mut Metrics, field: &str, value: &str, get: &impl Fn(&str) -> &'i str) {
    let about = format!("INFO field {field}.");
    for (_, name, kind) in FIELDS.iter().chain(OWN_FIELDS).filter(|(known, ..)| *known == field) {
        if let Some(value) = number(value) {
            metrics.add(name, *kind, &about, &[], value);
        }
    }
    if let Some(command) = field.strip_prefix("cmdstat_") {
        add_command(metrics, command, value, get);
    } else if let Some(error) = field.strip_prefix("errorstat_") {
        if let Some((_, count)) = value.split_once('=') {
            metrics.add("errors_total", Counter, "Error replies by error code.", &[("err", error)], count);
        }
    } else if let Some(core) = numbered(field, "core") {
        metrics.add_parts(value, CORE_FIELDS, "INFO coreslot, per data core.", &[("core", core)]);
    } else if numbered(field, "db").is_some() {
        metrics.add_parts(value, DATABASE_FIELDS, "INFO keyspace, per database.", &[("db", field)]);
    } else if numbered(field, "slave").is_some() {
        add_replica(metrics, value);
    }
}

/// Adds how often a command was called, and how long it took.
fn add_command<'i>(metrics: &mut Metrics, command: &str, line: &str, get: &impl Fn(&str) -> &'i str) {
    let get_part = |name: &str| parts(line).find(|(part, _)| *part == name).map_or("0", |(_, value)| value);
    let (calls, took) = (get_part("calls"), get_part("usec"));
    let seconds = took.parse::<f64>().unwrap_or_default() / 1e6;
    let labels = [("cmd", command)];
    metrics.add("commands_total", Counter, "Calls of each command.", &labels, calls);
    metrics.add("commands_duration_seconds_total", Counter, "Time spent on each command.", &labels, seconds);
    let (rejected, failed) = (get_part("rejected_calls"), get_part("failed_calls"));
    metrics.add("commands_rejected_calls_total", Counter, "Calls rejected before execution.", &labels, rejected);
    metrics.add("commands_failed_calls_total", Counter, "Calls that failed during execution.", &labels, failed);
    let percentiles = get(&format!("latency_percentiles_usec_{command}"));
    if percentiles.is_empty() {
        return;
    }
    let (name, about) = ("latency_percentiles_usec", "Execution time percentiles per command.");
    for (percentile, value) in parts(percentiles) {
        let quantile = percentile.trim_start_matches('p').parse::<f64>().unwrap_or_default() / 100.0;
        let quantile = format!("{}", (quantile * 1e6).round() / 1e6);
        metrics.add(name, Summary, about, &[labels[0], ("quantile", &quantile)], value);
    }
    // redis_exporter labels these series with percentages. Up to 1, a percentage would be mistaken for a fraction.
    for (percentile, value) in parts(percentiles) {
        let percent = percentile.trim_start_matches('p');
        if percent.parse::<f64>().is_ok_and(|percent| percent > 1.0) {
            metrics.add(name, Summary, about, &[labels[0], ("quantile", percent)], value);
        }
    }
    metrics.add_part(name, "_sum", Summary, about, &labels, took);
    metrics.add_part(name, "_count", Summary, about, &labels, calls);
}

/// Adds how far a replica is.
fn add_replica(metrics: &mut Metrics, line: &str) {
    let get_part = |name: &str| parts(line).find(|(part, _)| *part == name).map_or("", |(_, value)| value);
    let labels = [("slave_ip", get_part("ip")), ("slave_port", get_part("port")), ("slave_state", get_part("state"))];
    let (offset, lag) = ("connected_slave_offset_bytes", "connected_slave_lag_seconds");
    metrics.add(offset, Gauge, "Offset acknowledged by each replica.", &labels, get_part("offset"));
    metrics.add(lag, Gauge, "Time since each replica's last acknowledgement.", &labels, get_part("lag"));
}

/// The parts of `a=1,b=2`.
fn parts(line: &str) -> impl Iterator<Item = (&str, &str)> {
    line.split(',').filter_map(|part| part.split_once('='))
}

/// Returns what follows `prefix` in `field`, if that is a number.
fn numbered<'f>(field: &'f str, prefix: &str) -> Option<&'f str> {
    field.strip_prefix(prefix).filter(|rest| !rest.is_empty() && rest.bytes().all(|byte| byte.is_ascii_digit()))
}

/// The value of a field as a metric, if it is one.
fn number(value: &str) -> Option<&str> {
    match value {
        "ok" => Some("1"),
        "err" | "fail" => Some("0"),
        value => value.parse::<f64>().is_ok().then_some(value),
    }
}

/// Writes a label's text as Prometheus reads it.
fn escape(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    #[test]
    fn replica_divergence_is_exported() {
        let page = super::page("replica_diverged:1\r\nreplica_apply_errors:3\r\n", "", None);
        assert!(page.contains(" gauge\ncoreslot_replica_diverged 1\n"), "{page}");
        assert!(page.contains(" counter\ncoreslot_replica_apply_errors_total 3\n"), "{page}");
    }
}
