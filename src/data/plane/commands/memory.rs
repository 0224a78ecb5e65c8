//! INFO memory, and MEMORY STATS, DOCTOR and MALLOC-STATS.
//!
//! `used_memory` covers the stores and all buffers. It excludes the *baseline*: the process's resident memory before any data was
//! loaded. Each core adds to the baseline, so counting it would leave less space for data on a node with more cores. `maxmemory`
//! applies to `used_memory` minus `mem_not_counted_for_evict`.
//!
//! `allocator_allocated` includes the baseline. Fragmentation ratios are relative to `allocator_allocated`, because a nearly
//! empty node would look badly fragmented if its RSS were compared with `used_memory`.

use crate::Plane;
use crate::commands::stats::{field, reply_from_report};
use crate::message::stats::{NodeState, StatsReport};
use crate::request::{Done, Request, SessionHandler};
use coreslot_base::ids::ClientSlot;
use coreslot_contract::settings::EvictionPolicy;

/// Handlers that wait for all earlier replies of their client.
pub const NODE_HANDLERS: &[(&str, SessionHandler)] =
    &[("memory|doctor", memory_doctor), ("memory|malloc-stats", malloc_stats), ("memory|stats", memory_stats)];

/// Node-wide memory totals.
struct Sums {
    used: u64,
    /// The peak of `used`.
    peak: u64,
    /// `used` plus the process's baseline.
    allocated: u64,
    /// `allocated` plus what defragmentation would release.
    active: u64,
    /// Buffers that do not count towards `maxmemory`.
    exempt: u64,
    resident: u64,
    scripts: u64,
    interpreters: u64,
    /// Memory for clients, replication, the AOF, cluster links and scripts.
    overhead: u64,
}

impl Sums {
    fn of(report: &StatsReport) -> Sums {
        let (scripts, interpreters) =
            (report.scripts.bytes + report.scripts.library_bytes, report.scripts.interpreter_bytes);
        let (log, node) = (report.saves.log.buffer, &report.node);
        let exempt = node.stream_bytes
            + log
            + report.store.snapshot_bytes
            + report.node.snapshot_bytes
            + node.migration_bytes.iter().sum::<u64>();
        let overhead = report.census.bytes + exempt + node.link_bytes + scripts;
        let (used, resident) = (report.store.used_bytes + overhead, node.process.resident);
        let peak = used.max(report.peak_bytes + node.peak_buffers + scripts);
        // Cap the value at RSS, because part of the baseline memory may have been released. Without the cap, the fragmentation
        // ratio could fall below 1, which wrongly suggests swapping.
        let allocated = (used + node.own_memory).min(resident.max(used));
        let active = allocated + report.store.fragmented_bytes + node.heap.fragmented;
        Sums { used, peak, allocated, active, exempt, resident, scripts, interpreters, overhead }
    }

    fn fragmentation(&self) -> f64 {
        ratio(self.resident, self.allocated)
    }

    fn fragmented_bytes(&self) -> i64 {
        self.resident as i64 - self.allocated as i64
    }
}

fn ratio(a: u64, b: u64) -> f64 {
    if b == 0 { 0.0 } else { a as f64 / b as f64 }
}

fn percent(a: u64, b: u64) -> String {
    format!("{:.2}%", 100.0 * ratio(a, b))
}

fn human(bytes: u64) -> String {
    let units = [(1 << 40, "T"), (1 << 30, "G"), (1 << 20, "M"), (1 << 10, "K")];
    match units.into_iter().find(|(unit, _)| bytes >= *unit) {
        Some((unit, letter)) => format!("{:.2}{letter}", bytes as f64 / unit as f64),
        None => format!("{bytes}B"),
    }
}

/// Writes the fields of INFO memory.
pub fn info(out: &mut String, node: &NodeState, report: &StatsReport) {
    let sums = Sums::of(report);
    let Sums { used, peak, resident, scripts, interpreters, overhead, .. } = sums;
    // Scripts and functions share one interpreter. Report its memory under functions only if no scripts are cached.
    let functions_alone = report.scripts.scripts == 0 && report.scripts.libraries > 0;
    let (of_scripts, of_functions) = if functions_alone { (0, interpreters) } else { (interpreters, 0) };
    let (total, maxmemory) = (node.facts.total_memory, node.settings.maxmemory);
    size_fields(out, "used_memory", used);
    size_fields(out, "used_memory_rss", resident);
    size_fields(out, "used_memory_peak", peak);
    field(out, "used_memory_peak_perc", percent(used, peak));
    field(out, "used_memory_overhead", overhead);
    field(out, "used_memory_startup", 0);
    field(out, "used_memory_dataset", report.store.used_bytes);
    field(out, "used_memory_dataset_perc", percent(report.store.used_bytes, used));
    field(out, "allocator_allocated", sums.allocated);
    field(out, "allocator_active", sums.active);
    field(out, "allocator_resident", resident);
    for (name, total, part) in [
        ("allocator_fragmentation", sums.active, sums.allocated),
        ("allocator_frag", sums.active, sums.allocated),
        ("allocator_rss", resident, sums.active),
        ("rss_overhead", 1, 1),
    ] {
        field(out, &format!("{name}_ratio"), format!("{:.2}", ratio(total, part)));
        field(out, &format!("{name}_bytes"), total as i64 - part as i64);
    }
    size_fields(out, "total_system_memory", total);
    size_fields(out, "used_memory_lua", of_scripts);
    size_fields(out, "used_memory_vm_total", interpreters);
    size_fields(out, "used_memory_scripts", scripts);
    size_fields(out, "maxmemory", maxmemory);
    field(out, "used_memory_vm_eval", of_scripts);
    field(out, "used_memory_scripts_eval", report.scripts.bytes);
    field(out, "number_of_cached_scripts", report.scripts.scripts);
    field(out, "number_of_functions", report.scripts.functions);
    field(out, "number_of_libraries", report.scripts.libraries);
    field(out, "used_memory_vm_functions", of_functions);
    field(out, "used_memory_functions", report.scripts.library_bytes);
    field(out, "maxmemory_policy", policy_name(node.settings.maxmemory_policy));
    field(out, "mem_fragmentation_ratio", format!("{:.2}", sums.fragmentation()));
    field(out, "mem_fragmentation_bytes", sums.fragmented_bytes());
    // Only data, scripts and clients count toward `maxmemory`.
    field(out, "mem_not_counted_for_evict", sums.exempt);
    field(out, "mem_replication_backlog", report.node.backlog_bytes);
    field(out, "mem_total_replication_buffers", report.node.stream_bytes);
    field(out, "mem_clients_slaves", report.node.replica_bytes);
    field(out, "mem_clients_normal", report.census.bytes);
    field(out, "mem_cluster_links", report.node.link_bytes);
    field(out, "mem_aof_buffer", report.saves.log.buffer);
    field(out, "mem_cluster_slot_import", report.node.migration_bytes[0]);
    field(out, "mem_cluster_slot_export", report.node.migration_bytes[1]);
    field(out, "mem_core_queues", report.counters.mesh_bytes);
    field(out, "mem_snapshot", report.store.snapshot_bytes + report.node.snapshot_bytes);
    field(out, "cgroup_memory_limit", report.node.cgroup_limit);
    field(out, "mem_allocator", "slots");
    field(out, "active_defrag_running", report.store.stats.defrag.effort);
    field(out, "lazyfree_pending_objects", report.store.freed_later.0);
    field(out, "lazyfreed_objects", report.store.freed_later.1);
}

/// Writes a byte count and its `_human` variant.
fn size_fields(out: &mut String, name: &str, bytes: u64) {
    field(out, name, bytes);
    field(out, &format!("{name}_human"), human(bytes));
}

fn policy_name(policy: EvictionPolicy) -> &'static str {
    match policy {
        EvictionPolicy::NoEviction => "noeviction",
        EvictionPolicy::AllKeysLru => "allkeys-lru",
        EvictionPolicy::AllKeysLfu => "allkeys-lfu",
        EvictionPolicy::AllKeysRandom => "allkeys-random",
        EvictionPolicy::VolatileLru => "volatile-lru",
        EvictionPolicy::VolatileLfu => "volatile-lfu",
        EvictionPolicy::VolatileRandom => "volatile-random",
        EvictionPolicy::AllKeysLrm => "allkeys-lrm",
        EvictionPolicy::VolatileLrm => "volatile-lrm",
        EvictionPolicy::VolatileTtl => "volatile-ttl",
    }
}

fn memory_doctor(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    reply_from_report(plane, at, plane.data_cores(), false, |report, reply| {
        let text = if report.store.used_bytes < 5 << 20 {
            "Hi Sam, this instance is empty or is using very little memory, my issues detector can't be used in these conditions. Please, leave for your mission on Earth and fill it with some data. The new Sam and I will be back to our programming as soon as I finished rebooting.\n"
        } else {
            "Hi Sam, I can't find any memory issue in your instance. I can only account for what occurs on this base.\n"
        };
        reply.verbatim(text.as_bytes());
    })
}

/// Releases the allocator's free pages, and starts a defragmentation cycle on every core.
pub(super) fn purge(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    coreslot_base::heap::purge();
    plane.options.common.heap.request_purge();
    plane.ok(at)
}

fn malloc_stats(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    plane.respond(at, |reply| reply.verbatim(b"Stats not supported for the current allocator"))
}

fn memory_stats(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    reply_from_report(plane, at, plane.all_threads(), false, |report, reply| {
        let sums = Sums::of(report);
        let Sums { used, peak, allocated, resident, overhead, .. } = sums;
        let keys = report.store.databases.iter().map(|database| database.keys).sum::<u64>();
        let before = [
            ("peak.allocated", peak),
            ("total.allocated", used),
            ("startup.allocated", 0),
            ("replication.backlog", report.node.backlog_bytes),
            ("clients.slaves", report.node.replica_bytes),
            ("clients.normal", report.census.bytes),
            ("cluster.links", report.node.link_bytes),
            ("aof.buffer", report.saves.log.buffer),
            ("lua.caches", report.scripts.bytes),
            ("functions.caches", report.scripts.library_bytes),
            ("overhead.total", overhead),
            ("keys.count", keys),
        ];
        let per_key = report.store.used_bytes.checked_div(keys).unwrap_or(0);
        let parts =
            [("dataset.percentage", ratio(report.store.used_bytes, used)), ("peak.percentage", ratio(used, peak))];
        let after = [
            ("allocator.allocated", allocated),
            ("allocator.active", sums.active),
            ("allocator.resident", resident),
            ("allocator-fragmentation.bytes", sums.active - allocated),
            ("rss-overhead.bytes", 0),
        ];
        let ratios = [
            ("allocator-fragmentation.ratio", ratio(sums.active, allocated)),
            ("allocator-rss.ratio", ratio(resident, sums.active)),
            ("rss-overhead.ratio", 1.0),
            ("fragmentation", sums.fragmentation()),
        ];
        let databases: Vec<_> =
            report.store.databases.iter().enumerate().filter(|(_, database)| database.keys > 0).collect();

        reply.map(before.len() + databases.len() + 2 + parts.len() + after.len() + ratios.len() + 2);

        before.iter().for_each(|(name, value)| reply.field(name).int(*value as i64));
        for (db, _) in databases {
            // Report the hash table overhead as 0, because it is already included in each key's size.
            reply.bulk(format!("db.{db}").as_bytes());
            reply.map(3);
            for name in ["overhead.hashtable.main", "overhead.hashtable.expires", "overhead.hashtable.slot-to-keys"] {
                reply.field(name).int(0);
            }
        }
        reply.field("keys.bytes-per-key").int(per_key as i64);
        reply.field("dataset.bytes").int(report.store.used_bytes as i64);
        parts.iter().for_each(|(name, part)| reply.field(name).double(100.0 * part));
        after.iter().for_each(|(name, value)| reply.field(name).int(*value as i64));
        ratios.iter().for_each(|(name, ratio)| reply.field(name).double(*ratio));
        reply.field("allocator-rss.bytes").int(resident as i64 - sums.active as i64);
        reply.field("fragmentation.bytes").int(sums.fragmented_bytes());
    })
}
