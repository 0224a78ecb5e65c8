//! Rules that need only one node's report.

use super::Severity::{Critical, Warning};
use super::report::{Contact, Node, Report};
use super::{Finding, cli, list, shell_quote};

const MIB: f64 = 1024.0 * 1024.0;
/// The fraction of a memory limit at which usage is reported as too high.
const LOW_HEADROOM: f64 = 0.9;
/// The fraction of `maxmemory` at which a node is considered full. Memory usage includes client buffers, so a node that rejects
/// writes can be just below the limit between commands.
const FULL: f64 = 0.99;
/// The tolerated replica lag. Replicas acknowledge once per second, so even a healthy one appears up to a second behind.
const MAX_LAG_SECONDS: f64 = 5.0;
const MAX_LAG_BYTES: f64 = 16.0 * MIB;

pub(super) fn assess(node: &Node) -> Vec<Finding> {
    match &node.contact {
        Contact::Answered(report) => {
            let rules = [stuck, loading, maxmemory, resident_memory, certificate, open_slots, diverged, rollback, link];
            let findings = rules.into_iter().filter_map(|rule| rule(node, report));
            findings.chain(persistence(node, report)).chain(lag(node, report)).collect()
        }
        Contact::Failed(reason) if !node.is_down() => {
            let severity = if node.id.is_empty() || !node.slots.is_empty() { Critical } else { Warning };
            let fix = format!("check the process, the network and the credentials: {}", cli(node, "info server"));
            vec![Finding::new(severity, "unreachable", &[node], format!("cannot query {node}: {reason}"), fix)]
        }
        Contact::Failed(_) | Contact::None => Vec::new(),
    }
}

fn stuck(node: &Node, report: &Report) -> Option<Finding> {
    (report.info.text("stuck") == "1").then(|| {
        let problem = format!("{node} has delayed commands for longer than stuck-hold-threshold");
        let fix = format!("find the cause in the hold_ fields: {}", cli(node, "info coreslot"));
        Finding::new(Critical, "stuck", &[node], problem, fix)
    })
}

fn loading(node: &Node, report: &Report) -> Option<Finding> {
    (report.info.text("loading") == "1").then(|| {
        let problem = format!("{node} is loading its data ({:.0}%)", report.info.number("loading_loaded_perc"));
        let fix = format!("wait, and follow the progress: {}", cli(node, "info persistence"));
        Finding::new(if report.is_replica() { Warning } else { Critical }, "loading", &[node], problem, fix)
    })
}

fn maxmemory(node: &Node, report: &Report) -> Option<Finding> {
    let info = &report.info;
    let (limit, policy) = (info.number("maxmemory"), info.text("maxmemory_policy"));
    let used = info.number("used_memory") - info.number("mem_not_counted_for_evict");
    let evictable = match policy.split('-').next() {
        Some("allkeys") => info.sum("db", "keys"),
        Some("volatile") => info.sum("db", "expires"),
        _ => 0.0,
    };
    // Do not report a node that can evict keys: it is a cache, which is meant to be full.
    if limit == 0.0 || used < LOW_HEADROOM * limit || evictable > 0.0 {
        return None;
    }
    let usage = format!("uses {:.0}% of maxmemory and cannot evict ({policy})", 100.0 * used / limit);
    let (severity, problem) = if used >= FULL * limit && !report.is_replica() {
        (Critical, format!("writes fail with OOM: {node} {usage}"))
    } else {
        (Warning, format!("{node} {usage}"))
    };
    let raise = cli(node, &format!("config set maxmemory {}mb", (1.5 * used / MIB).ceil()));
    let add_shard = if report.is_in_group() { "" } else { "add a shard, " };
    let fix = format!("delete keys, {add_shard}or if the machine has room: {raise}");
    Some(Finding::new(severity, "memory", &[node], problem, fix))
}

fn resident_memory(node: &Node, report: &Report) -> Option<Finding> {
    let info = &report.info;
    let limits = ["cgroup_memory_limit", "total_system_memory"].map(|name| info.number(name));
    let limit = limits.into_iter().filter(|limit| *limit > 0.0).reduce(f64::min)?;
    let share = info.number("used_memory_rss") / limit;
    (share >= LOW_HEADROOM).then(|| {
        let problem = format!("{node} occupies {:.0}% of its machine's or container's memory", 100.0 * share);
        let address = shell_quote(&node.address);
        let fix = match report.is_in_group() {
            true => {
                format!("add memory, or move to a larger machine: coreslot cluster replace {address} {address} NEW")
            }
            false => format!("add memory, or a shard: coreslot cluster add {address} NEW --shard"),
        };
        Finding::new(Warning, "memory", &[node], problem, fix)
    })
}

fn persistence(node: &Node, report: &Report) -> Vec<Finding> {
    let has_aof = report.info.text("aof_enabled") == "1";
    let statuses = [
        ("rdb_last_bgsave_status", Critical, "failed to save its last snapshot", "bgsave"),
        ("aof_last_write_status", Critical, "cannot write its append-only file", "bgrewriteaof"),
        ("aof_last_bgrewrite_status", Warning, "failed to rewrite its append-only file", "bgrewriteaof"),
    ];
    let has_failed = |field: &str| report.info.text(field) == "err" && (has_aof || field.starts_with("rdb"));
    let finding = |(_, severity, problem, retry)| {
        let fix = format!("fix the disk error in its log, then: {}", cli(node, retry));
        Finding::new(severity, "persistence", &[node], format!("{node} {problem}"), fix)
    };
    statuses.into_iter().filter(|(field, ..)| has_failed(field)).map(finding).collect()
}

fn certificate(node: &Node, report: &Report) -> Option<Finding> {
    let (severity, state) = match report.info.text("tls_cert_status") {
        "expired" => (Critical, "has expired"),
        "rejected" => (Warning, "other nodes would reject: it needs a trusted issuer, serverAuth and clientAuth"),
        "expiring" => (Warning, "expires soon"),
        _ => return None,
    };
    let fix = format!("replace the files, send the node SIGUSR1, and check: {}", cli(node, "info tls"));
    Some(Finding::new(severity, "certificate", &[node], format!("{node} has a certificate or CA that {state}"), fix))
}

fn open_slots(node: &Node, report: &Report) -> Option<Finding> {
    (!report.open_slots.is_empty()).then(|| {
        let problem = format!("{node} has migrating or importing slots: {}", list(&report.open_slots));
        let fix = format!("unless a resharding is running: redis-cli --cluster fix {}", shell_quote(&node.address));
        Finding::new(Warning, "open-slots", &[node], problem, fix)
    })
}

fn diverged(node: &Node, report: &Report) -> Option<Finding> {
    (report.is_replica() && report.info.text("replica_diverged") == "1").then(|| {
        let problem = format!("replica {node} has diverged: it could not apply a write");
        let fix = format!("fix the cause in its log, then resynchronize: {}", cli(node, "client kill type master"));
        Finding::new(Critical, "replica-diverged", &[node], problem, fix)
    })
}

fn rollback(node: &Node, Report { info, .. }: &Report) -> Option<Finding> {
    let recover =
        || format!("recover what you need, then delete the files in rollback/ under: {}", cli(node, "config get dir"));
    let investigate = || format!("find the cause in its log, then: {}", cli(node, "config resetstat"));
    let (kept, fix) = match (info.number("rollback_files") > 0.0, info.number("rollbacks_unsaved") > 0.0) {
        (true, false) => ("keeps them in rollback files", recover()),
        (true, true) => ("keeps only some of them in rollback files", investigate()),
        (false, true) => ("has no copy of them", investigate()),
        (false, false) => return None,
    };
    let problem = format!("{node} has discarded writes that no other node has, and {kept}");
    Some(Finding::new(Warning, "rollback", &[node], problem, fix))
}

fn link(node: &Node, report: &Report) -> Option<Finding> {
    (report.is_replica() && report.info.text("master_link_status") != "up").then(|| {
        let (state, advice) = match report.info.text("master_sync_in_progress") {
            "1" => ("is still synchronizing with", "wait, and follow the progress"),
            _ => ("is not connected to", "check the primary, masterauth and the replica's log"),
        };
        let fix = format!("{advice}: {}", cli(node, "info replication"));
        Finding::new(Warning, "replica-link", &[node], format!("replica {node} {state} its primary"), fix)
    })
}

/// Reports lagging replicas. Uses only the primary's report, because the offsets in two reports are from different moments.
fn lag(node: &Node, Report { info, .. }: &Report) -> Vec<Finding> {
    let rate = 1024.0 * info.number("instantaneous_output_repl_kbps") / info.number("connected_slaves").max(1.0);
    let mut findings = Vec::new();
    for replica in info.series("slave").filter(|replica| replica.text("state") == "online") {
        let (bytes, seconds) = (info.number("master_repl_offset") - replica.number("offset"), replica.number("lag"));
        if seconds > MAX_LAG_SECONDS || bytes > MAX_LAG_BYTES.max(MAX_LAG_SECONDS * rate) {
            let replica = Node { address: replica.address(), ..Node::default() };
            let behind = format!("{:.1} MiB behind {node}", bytes.max(0.0) / MIB);
            let problem = format!("replica {replica} is {behind}, and last acknowledged {seconds} s ago");
            let fix = format!("check its network, disk and slow commands: {}", cli(&replica, "slowlog get"));
            findings.push(Finding::new(Warning, "replica-lag", &[&replica], problem, fix));
        }
    }
    findings
}
