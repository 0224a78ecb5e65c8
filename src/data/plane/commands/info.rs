//! Formats INFO from the metrics of all cores: the Redis sections, plus a `coreslot` section.

use crate::commands::memory;
use crate::commands::stats::field;
use crate::holds::{self, Scope};
use crate::message::stats::{CoreShare, NodeState, ProcessFacts, StatsReport};
use coreslot_base::ids::Db;
use coreslot_base::limits::REDIS_VERSION;
use coreslot_base::version;
use coreslot_command::acl::Reason;
use coreslot_command::{modules, spec};
use coreslot_contract::topology::NO_NODE;
use std::fmt::Write;

/// The requested INFO sections.
pub struct Sections(Vec<&'static str>);

/// The sections that are not included by default.
const NON_DEFAULT_SECTIONS: &[&str] = &["commandstats", "latencystats", "tls"];

impl Sections {
    /// Parses the arguments of INFO.
    pub fn parse(args: &[&[u8]]) -> Sections {
        let has = |name: &str| args.iter().any(|arg| arg.eq_ignore_ascii_case(name.as_bytes()));
        let (all, default) = (has("all") || has("everything"), args.is_empty() || has("default"));
        let names = SECTIONS.iter().map(|(name, ..)| *name);
        Sections(names.filter(|name| all || default && !NON_DEFAULT_SECTIONS.contains(name) || has(name)).collect())
    }

    /// Returns whether the section `name` was requested.
    pub fn has(&self, name: &str) -> bool {
        self.0.contains(&name)
    }

    pub(super) fn names(&self) -> &[&'static str] {
        &self.0
    }

    /// Returns whether any of these sections was requested.
    #[doc(hidden)]
    pub fn has_any(&self, names: &[&str]) -> bool {
        names.iter().any(|name| self.has(name))
    }

    /// Returns whether no other sections were requested.
    #[doc(hidden)]
    pub fn has_only(&self, names: &[&str]) -> bool {
        self.0.iter().all(|name| names.contains(name))
    }
}

type Section = fn(&mut String, &NodeState, &StatsReport);

const SECTIONS: &[(&str, &str, Section)] = &[
    ("server", "Server", server),
    ("clients", "Clients", clients),
    ("memory", "Memory", memory::info),
    ("persistence", "Persistence", persistence),
    ("stats", "Stats", stats),
    ("replication", "Replication", replication),
    ("cpu", "CPU", cpu),
    ("modules", "Modules", |out, _, _| modules::write_info(out)),
    ("commandstats", "Commandstats", |out, _, report| report.commands.info(command_name, out)),
    ("errorstats", "Errorstats", |out, _, report| report.errors.info(out)),
    ("latencystats", "Latencystats", |out, node, report| {
        report.commands.info_latency(&node.settings.latency_percentiles, command_name, out);
    }),
    ("tls", "TLS", tls),
    ("cluster", "Cluster", |out, node, _| field(out, "cluster_enabled", u8::from(node.settings.cluster_enabled))),
    ("search", "Search", search),
    ("keyspace", "Keyspace", keyspace),
    ("coreslot", "Coreslot", coreslot),
];

/// Formats the requested sections.
pub fn text(sections: &Sections, report: &StatsReport) -> String {
    // Sections average under a kilobyte, so the text rarely has to grow.
    let mut out = String::with_capacity(1024 * sections.0.len());
    for (_, title, section) in SECTIONS.iter().filter(|(name, ..)| sections.has(name)) {
        if !out.is_empty() {
            out.push_str("\r\n");
        }
        let _ = write!(out, "# {title}\r\n");
        section(&mut out, &report.state, report);
    }
    out
}

/// Returns the full name of the command with this ID.
pub(crate) fn command_name(id: u16) -> &'static str {
    spec::all()[id as usize].full_name()
}

fn server(out: &mut String, node: &NodeState, report: &StatsReport) {
    let facts = &node.facts;
    let uptime = (node.unix_us / 1000).saturating_sub(facts.started) / 1000;
    field(out, "redis_version", REDIS_VERSION);
    field(out, "redis_git_sha1", version::git_sha1());
    field(out, "redis_git_dirty", version::git_dirty());
    field(out, "redis_build_id", version::build_id());
    field(out, "redis_mode", if node.settings.cluster_enabled { "cluster" } else { "standalone" });
    field(out, "coreslot_version", version::VERSION);
    field(out, "coreslot_commit", version::commit());
    field(out, "os", &facts.os);
    field(out, "arch_bits", 64);
    field(out, "monotonic_clock", "POSIX clock_gettime");
    field(out, "multiplexing_api", report.node.io_backend);
    field(out, "atomicvar_api", "none");
    field(out, "gcc_version", "0.0.0");
    field(out, "process_id", facts.pid);
    field(out, "process_supervised", "no");
    field(out, "run_id", &facts.run_id);
    field(out, "tcp_port", node.settings.port);
    field(out, "server_time_usec", node.unix_us);
    field(out, "uptime_in_seconds", uptime);
    field(out, "uptime_in_days", uptime / 86_400);
    field(out, "hz", node.settings.hz);
    field(out, "configured_hz", node.settings.hz);
    field(out, "lru_clock", (node.unix_us / 1_000_000) & 0xff_ffff);
    field(out, "executable", &facts.executable);
    field(out, "config_file", &facts.config_file);
    field(out, "io_threads_active", 0);
    field(out, "availability_zone", &node.settings.server.availability_zone);
    field(out, "machine", &node.settings.server.machine);
    if let Some(milliseconds) = report.node.ends_in {
        field(out, "shutdown_in_milliseconds", milliseconds);
    }
}

fn clients(out: &mut String, node: &NodeState, report: &StatsReport) {
    field(out, "connected_clients", report.clients);
    field(out, "cluster_connections", 0);
    field(out, "maxclients", node.settings.maxclients);
    field(out, "client_recent_max_input_buffer", report.census.longest_input);
    field(out, "client_recent_max_output_buffer", report.census.longest_output);
    field(out, "blocked_clients", report.census.blocked + report.node.waiting);
    field(out, "tracking_clients", report.trackers);
    field(out, "clients_in_timeout_table", 0);
    field(out, "pubsub_clients", report.census.subscribed);
    field(out, "watching_clients", report.census.watching);
    field(out, "total_watched_keys", report.store.watched);
    field(out, "total_blocking_keys", report.store.awaited.0);
    field(out, "total_blocking_keys_on_nokey", report.store.awaited.1);
    let pause = node.pause.as_ref();
    let reason = pause.map(|pause| match pause.reason {
        holds::Reason::ClientPause => "client_pause",
        holds::Reason::SlotMigration => "slot_migration_in_progress",
        _ if report.node.ends_in.is_some() => "shutdown_in_progress",
        _ => "failover_in_progress",
    });
    let actions =
        pause.map(|pause| if matches!(pause.scope, Scope::Input | Scope::Commands) { "all" } else { "write" });
    field(out, "paused_reason", reason.unwrap_or("none"));
    field(out, "paused_actions", actions.unwrap_or("none"));
    let until = pause.map_or(0, |pause| pause.until.min(i64::MAX as u64));
    field(out, "paused_timeout_milliseconds", until.saturating_sub(node.mono_ms));
}

fn tls(out: &mut String, node: &NodeState, report: &StatsReport) {
    let now = (node.unix_us / 1_000_000) as i64;
    for (role, certificate) in ["server", "client", "ca"].iter().zip(&report.node.certificates) {
        let (serial, expires_at) = certificate.as_ref().map_or(("none", 0), |info| (&info.serial, info.expires_at));
        field(out, &format!("tls_{role}_cert_serial"), serial);
        field(out, &format!("tls_{role}_cert_expires_in_seconds"), (expires_at - now).max(0));
    }
}

fn persistence(out: &mut String, node: &NodeState, report: &StatsReport) {
    let (saves, log) = (report.saves, report.saves.log);
    let now = node.unix_us / 1_000_000;
    let result = |failed: bool| if failed { "err" } else { "ok" };
    let progress = |for_log: bool| saves.progress.filter(|progress| progress.for_log == for_log);
    let seconds = |for_log| progress(for_log).map_or(-1, |progress| now.saturating_sub(progress.began) as i64);
    let (keys, of) = saves.progress.map_or((0, 0), |progress| (progress.keys, progress.of));
    field(out, "loading", u8::from(node.loading));
    field(out, "async_loading", u8::from(node.async_loading));
    // Snapshots do not fork, so there is no copy-on-write memory.
    field(out, "current_cow_peak", 0);
    field(out, "current_cow_size", 0);
    field(out, "current_cow_size_age", 0);
    field(out, "current_fork_perc", format!("{:.2}", if of == 0 { 0.0 } else { keys as f64 * 100.0 / of as f64 }));
    field(out, "current_save_keys_processed", keys);
    field(out, "current_save_keys_total", of);
    field(out, "rdb_changes_since_last_save", report.counters.changed.saturating_sub(saves.changed));
    field(out, "rdb_bgsave_in_progress", u8::from(saves.in_progress));
    field(out, "rdb_last_save_time", saves.last);
    field(out, "rdb_last_bgsave_status", result(saves.failed));
    field(out, "rdb_last_bgsave_time_sec", saves.took);
    field(out, "rdb_current_bgsave_time_sec", seconds(false));
    field(out, "rdb_saves", saves.saves);
    field(out, "rdb_last_cow_size", 0);
    field(out, "rdb_last_load_keys_expired", saves.loaded.1);
    field(out, "rdb_last_load_keys_loaded", saves.loaded.0);
    field(out, "aof_enabled", u8::from(log.enabled));
    field(out, "aof_rewrite_in_progress", u8::from(progress(true).is_some() || log.placing));
    field(out, "aof_rewrite_scheduled", u8::from(log.scheduled));
    field(out, "aof_last_rewrite_time_sec", log.took);
    field(out, "aof_current_rewrite_time_sec", seconds(true));
    field(out, "aof_last_bgrewrite_status", result(log.failed));
    field(out, "aof_rewrites", log.rewrites);
    field(out, "aof_rewrites_consecutive_failures", log.failures);
    field(out, "aof_last_write_status", result(log.write_failed));
    field(out, "aof_last_cow_size", 0);
    field(out, "module_fork_in_progress", 0);
    field(out, "module_fork_last_cow_size", 0);
    if log.enabled {
        field(out, "aof_current_size", log.current);
        field(out, "aof_base_size", log.base);
        field(out, "aof_pending_rewrite", u8::from(log.scheduled));
        field(out, "aof_buffer_length", log.buffer);
        field(out, "aof_pending_bio_fsync", u8::from(log.syncing));
        field(out, "aof_delayed_fsync", log.delayed);
    }
    if let Some(loading) = saves.loading {
        let (total, loaded) = (loading.total, loading.loaded);
        let elapsed = now.saturating_sub(loading.began);
        let left = (elapsed * total.saturating_sub(loaded)).checked_div(loaded).unwrap_or(1);
        field(out, "loading_start_time", loading.began);
        field(out, "loading_total_bytes", total);
        field(out, "loading_rdb_used_mem", 0);
        field(out, "loading_loaded_bytes", loaded);
        field(out, "loading_loaded_perc", format!("{:.2}", loaded as f64 * 100.0 / total.max(1) as f64));
        field(out, "loading_eta_seconds", left);
    }
}

fn stats(out: &mut String, node: &NodeState, report: &StatsReport) {
    let counters = &report.counters;
    field(out, "total_connections_received", counters.connections);
    field(out, "total_commands_processed", counters.commands);
    field(out, "instantaneous_ops_per_sec", report.rates.commands);
    field(out, "total_net_input_bytes", counters.net_input);
    field(out, "total_net_output_bytes", counters.net_output);
    field(out, "instantaneous_input_kbps", format!("{:.2}", report.rates.input as f64 / 1024.0));
    field(out, "instantaneous_output_kbps", format!("{:.2}", report.rates.output as f64 / 1024.0));
    field(out, "total_net_repl_input_bytes", 0);
    field(out, "total_net_repl_output_bytes", 0);
    field(out, "instantaneous_input_repl_kbps", "0.00");
    field(out, "instantaneous_output_repl_kbps", "0.00");
    field(out, "rejected_connections", counters.rejected_connections);
    field(out, "sync_full", report.node.syncs[0]);
    field(out, "sync_partial_ok", report.node.syncs[1]);
    field(out, "sync_partial_err", report.node.syncs[2]);
    field(out, "expired_keys", report.store.stats.expired);
    field(out, "expired_subkeys", report.store.stats.expired_fields);
    field(out, "expired_fields", report.store.stats.expired_fields);
    field(out, "expired_stale_perc", "0.00");
    field(out, "expired_time_cap_reached_count", 0);
    field(out, "expire_cycle_cpu_milliseconds", 0);
    field(out, "evicted_keys", report.store.stats.evicted);
    field(out, "evicted_clients", counters.evicted_clients);
    field(out, "total_eviction_exceeded_time", 0);
    field(out, "current_eviction_exceeded_time", 0);
    field(out, "keyspace_hits", report.store.stats.hits);
    field(out, "keyspace_misses", report.store.stats.misses);
    field(out, "pubsub_channels", report.pubsub.0);
    field(out, "pubsub_patterns", report.pubsub.1);
    field(out, "pubsubshard_channels", report.pubsub.2);
    field(out, "latest_fork_usec", 0);
    field(out, "total_forks", report.saves.begun);
    field(out, "migrate_cached_sockets", report.migrate_connections);
    field(out, "slave_expires_tracked_keys", report.local_ttls);
    let defrag = report.store.stats.defrag;
    field(out, "active_defrag_hits", defrag.hits);
    field(out, "active_defrag_misses", defrag.misses);
    field(out, "active_defrag_key_hits", defrag.key_hits);
    field(out, "active_defrag_key_misses", defrag.key_misses);
    field(out, "total_active_defrag_time", defrag.total_ms + defrag.current_ms);
    field(out, "current_active_defrag_time", defrag.current_ms);
    field(out, "tracking_total_keys", report.store.read.0);
    field(out, "tracking_total_items", report.store.read.1);
    field(out, "tracking_total_prefixes", node.prefixes);
    field(out, "unexpected_error_replies", report.node.unexpected_errors);
    field(out, "total_error_replies", report.errors.total());
    field(out, "dump_payload_sanitizations", 0);
    field(out, "total_reads_processed", counters.reads);
    field(out, "total_writes_processed", counters.writes);
    field(out, "io_threaded_reads_processed", 0);
    field(out, "io_threaded_writes_processed", 0);
    field(out, "acl_access_denied_auth", counters.denied[Reason::Auth as usize]);
    field(out, "acl_access_denied_cmd", counters.denied[Reason::Command as usize]);
    field(out, "acl_access_denied_key", counters.denied[Reason::Key as usize]);
    field(out, "acl_access_denied_channel", counters.denied[Reason::Channel as usize]);
    field(out, "acl_access_denied_tls_cert", counters.denied[Reason::Certificate as usize]);
    field(out, "acl_access_denied_db", counters.denied[Reason::Database as usize]);
    field(out, "client_query_buffer_limit_disconnections", counters.query_buffer_limit_disconnections);
    field(out, "client_output_buffer_limit_disconnections", counters.output_buffer_limit_disconnections);
    field(out, "reply_buffer_shrinks", 0);
    field(out, "reply_buffer_expands", 0);
}

fn replication(out: &mut String, _: &NodeState, report: &StatsReport) {
    out.push_str(&report.node.replication);
}

fn cpu(out: &mut String, _: &NodeState, report: &StatsReport) {
    let ProcessFacts { cpu, main_thread, .. } = report.node.process;
    field(out, "used_cpu_sys", format!("{:.6}", cpu.0));
    field(out, "used_cpu_user", format!("{:.6}", cpu.1));
    field(out, "used_cpu_sys_children", "0.000000");
    field(out, "used_cpu_user_children", "0.000000");
    field(out, "used_cpu_sys_main_thread", format!("{:.6}", main_thread.0));
    field(out, "used_cpu_user_main_thread", format!("{:.6}", main_thread.1));
}

fn keyspace(out: &mut String, _: &NodeState, report: &StatsReport) {
    Db::all(report.store.databases.len()).zip(&report.store.databases).for_each(|(db, counts)| counts.info(db, out));
}

/// Counts how many of this node's slots (on a replica, its primary's slots) each core owns.
fn slots_of_cores(node: &NodeState) -> Vec<usize> {
    let (topology, is_standalone) = (&node.topology, !node.settings.cluster_enabled);
    let primary = Some(topology.myself().replicaof).filter(|primary| *primary != NO_NODE).unwrap_or(topology.me);
    let mut slots = vec![0; node.owners.cores().count()];
    let is_here = |owner: &u16| is_standalone | (*owner == topology.me) | (*owner == primary);
    if let [only] = &mut slots[..] {
        *only = topology.owners.iter().map(|owner| u16::from(is_here(owner))).sum::<u16>().into();
        return slots;
    }
    for (core, owner) in node.owners.all().zip(topology.owners.iter()) {
        slots[core.index()] += usize::from(is_here(owner));
    }
    slots
}

fn search(out: &mut String, _: &NodeState, report: &StatsReport) {
    let totals = &report.counters.search;
    field(out, "search_number_of_indexes", totals.indexes);
    field(out, "search_total_num_docs_in_indexes", totals.documents);
    field(out, "search_used_memory_indexes", totals.bytes);
    field(out, "search_errors_indexing_failures", totals.failures);
    field(out, "search_indexing_backlog", totals.backlog);
}

fn coreslot(out: &mut String, node: &NodeState, report: &StatsReport) {
    field(out, "data_cores", node.owners.active());
    field(out, "core_slots_to_move", report.node.slots_to_move);
    field(out, "core_slots_moved", report.node.slots_moved);
    field(out, "longest_halt_usec", report.node.longest_halt_ns / 1000);
    field(out, "hops", report.counters.hops);
    let ports = node.topology.nodes.get(usize::from(node.topology.me)).map(|myself| &myself.core_ports);
    field(out, "core_ports", u8::from(ports.is_some_and(|ports| ports.has_kind(false) || ports.has_kind(true))));
    field(out, "busy_poll_usec", node.settings.busy_poll_us);
    field(out, "core_clients_moved", report.counters.relocations);
    field(out, "scripts_left_slot", report.counters.scripts_left_slot);
    let locks = report.counters.holds.of(holds::board::Source::ShardLock);
    field(out, "shard_locks", locks.count);
    field(out, "shard_lock_usec", locks.total_ns / 1000);
    field(out, "ack_policy", node.settings.ack_policy);
    field(out, "ack_foreign_nodes", node.topology.foreign_nodes);
    proxy_acks_and_migrations(out, node, report);
    field(out, "loop_turns", report.counters.turns);
    field(out, "longest_turn_usec", report.counters.longest_turn_ns / 1000);
    field(out, "longest_turn_cpu_usec", report.counters.longest_turn_cpu_ns / 1000);
    field(out, "longest_upkeep_usec", report.counters.longest_cron_ns / 1000);
    field(out, "io_submission_overflows", report.counters.submission_overflows);
    field(out, "io_completion_overflows", report.counters.completion_overflows);
    field(out, "io_receive_buffer_shortages", report.counters.receive_buffer_shortages);
    field(out, "io_short_sends", report.counters.short_sends);
    field(out, "io_mesh_overflows", report.counters.mesh_overflows);
    field(out, "active_cores", report.counters.active_cores);
    field(out, "guest_turns", report.counters.guest_turns);
    field(out, "stuck", u8::from(report.node.is_stuck));
    field(out, "active_holds", report.node.holds.len());
    for hold in &report.node.holds {
        field(out, &format!("hold_{}", hold.cause.name), format!("age_ms={},cores={}", hold.age_ms, hold.cores));
    }
    for (name, [count, total, longest]) in report.counters.holds.rows().filter(|(_, [count, ..])| *count > 0) {
        field(out, &format!("holdstat_{name}"), format!("count={count},usec={total},max_usec={longest}"));
    }
    for (rank, (name, stores)) in report.counters.holds.lockers.top().enumerate() {
        field(out, &format!("locker{rank}"), format!("name={name},stores={stores}"));
    }
    let slots = slots_of_cores(node);
    for (core, (share, slots)) in report.cores.iter().zip(slots).enumerate() {
        let CoreShare { clients, commands, keys, bytes, turns, hops, cpu_ns, .. } = share;
        let cpu = cpu_ns / 1000;
        let share = format!(
            "clients={clients},commands={commands},keys={keys},bytes={bytes},slots={slots},turns={turns},hops={hops},\
             cpu_usec={cpu}"
        );
        field(out, &format!("core{core}"), share);
    }
}

fn proxy_acks_and_migrations(out: &mut String, node: &NodeState, report: &StatsReport) {
    let (proxy, acks, migrations) = (report.proxy, report.acks, report.node.migrations);
    field(out, "proxy_links", proxy.links);
    field(out, "proxy_requests", proxy.requests);
    field(out, "proxy_retries", proxy.retries);
    field(out, "proxy_errors", proxy.errors);
    field(out, "proxy_writes_in_doubt", proxy.in_doubt);
    field(out, "ack_waiting", acks.waiting);
    field(out, "ack_waits", acks.waits);
    field(out, "ack_wait_usec", acks.wait_us);
    field(out, "ack_unconfirmed", acks.unconfirmed);
    field(out, "slot_exports", migrations.exports);
    field(out, "slot_imports", migrations.imports);
    field(out, "slot_migrations_succeeded", migrations.succeeded);
    field(out, "slot_migrations_failed", migrations.failed);
    field(out, "slot_migrations_cancelled", migrations.cancelled);
    field(out, "slot_migration_pause_usec", migrations.paused_us);
    field(out, "slots_exported", migrations.slots_exported);
    field(out, "slots_imported", migrations.slots_imported);
    field(out, "slots_open", node.topology.migrating.len() + node.topology.importing.len());
}
