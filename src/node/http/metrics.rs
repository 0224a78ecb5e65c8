//! Prometheus metrics, derived from INFO and CLUSTER INFO.
//!
//! Names follow redis_exporter, so that existing dashboards and alerts work. Metrics specific to coreslot begin with `coreslot_`.

mod fields;

use crate::simple_client::Reply;
use coreslot_command::slowlog::Kind::Slow;
use coreslot_plane::holds::board::CAUSES;
use coreslot_plane::message::stats::StatsReport;
use coreslot_plane::recorder::{Recorder, SECOND, Sample};
use fields::{CORE_FIELDS, DATABASE_FIELDS, FIELDS, Field, OWN_FIELDS, UPSTREAM_FIELDS};
use indexmap::IndexMap;
use std::collections::BTreeMap;
use std::fmt::{Display, Write};

/// The Prometheus metric type.
#[derive(Clone, Copy)]
enum Kind {
    Gauge,
    Counter,
    /// Quantiles, with the sum and count of all samples.
    Summary,
}

use Kind::{Counter, Gauge, Summary};

/// A metric with all its samples, which the Prometheus text format requires to be grouped together.
struct Metric {
    kind: Kind,
    help: String,
    /// Values by series. A series must not repeat, so the first value wins.
    samples: IndexMap<String, String>,
}

/// The metrics collected so far, by name, in insertion order.
#[derive(Default)]
struct Metrics(IndexMap<String, Metric>);

type Labels<'l> = &'l [(&'l str, &'l str)];

impl Metrics {
    /// Adds a sample. `help` is the metric's HELP text.
    fn add(&mut self, name: &str, kind: Kind, help: &str, labels: Labels<'_>, value: impl Display) {
        self.add_part(name, "", kind, help, labels, value);
    }

    /// Like `add`, but appends the suffix `part` to the series name, as for a summary's `_sum` and `_count`.
    fn add_part(&mut self, name: &str, part: &str, kind: Kind, help: &str, labels: Labels<'_>, value: impl Display) {
        let name = if name.starts_with("coreslot_") { name.to_owned() } else { format!("redis_{name}") };
        let labels: Vec<String> = labels.iter().map(|(label, text)| format!("{label}=\"{}\"", escape(text))).collect();
        let labels = if labels.is_empty() { String::new() } else { format!("{{{}}}", labels.join(",")) };
        let series = format!("{name}{part}{labels}");
        let metric =
            self.0.entry(name).or_insert_with(|| Metric { kind, help: help.to_owned(), samples: IndexMap::new() });
        metric.samples.entry(series).or_insert_with(|| value.to_string());
    }

    /// Adds a sample for each subfield of an INFO value such as `a=1,b=2` that is listed in `fields`.
    fn add_parts(&mut self, line: &str, fields: &[Field], labels: Labels<'_>) {
        for (part, value) in parts(line) {
            if let Some(Field { name, kind, help, .. }) = fields.iter().find(|field| field.source == part) {
                // Only `avg_ttl` is in milliseconds, so convert it to seconds.
                match value.parse::<f64>() {
                    Ok(value) if part == "avg_ttl" => self.add(name, *kind, help, labels, value / 1000.0),
                    Ok(_) => self.add(name, *kind, help, labels, value),
                    Err(_) => {}
                }
            }
        }
    }

    fn print(&self) -> String {
        let mut out = String::new();
        for (name, Metric { kind, help, samples }) in &self.0 {
            let kind = match kind {
                Gauge => "gauge",
                Counter => "counter",
                Summary => "summary",
            };
            let _ = write!(out, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
            samples.iter().for_each(|(series, value)| {
                let _ = writeln!(out, "{series} {value}");
            });
        }
        out
    }
}

/// Renders the metrics page from the INFO reply, the CLUSTER INFO reply (empty on a standalone node) and the slow log statistics.
pub(super) fn page(info: &str, cluster: &str, slow_logs: Option<&StatsReport>) -> String {
    let mut metrics = Metrics::default();
    metrics.add("up", Gauge, "1 if the node responds.", &[], 1);
    let fields: IndexMap<&str, &str> = info.lines().filter_map(|line| line.trim_end().split_once(':')).collect();
    let get = |name: &str| fields.get(name).copied().unwrap_or_default();
    add_identity(&mut metrics, &get);
    add_group(&mut metrics, &get);
    add_holds(&mut metrics, &get);
    add_certificates(&mut metrics, &get);
    for (field, value) in &fields {
        add_field(&mut metrics, field, value, &get);
    }
    for (field, value) in cluster.lines().filter_map(|line| line.trim_end().split_once(':')) {
        match field.strip_prefix("cluster_stats_messages_").and_then(|rest| rest.split_once('_')) {
            Some((kind, direction)) => {
                let help = format!("Cluster bus messages of type {kind} {direction}.");
                metrics.add(&field.replace('-', "_"), Gauge, &help, &[], value);
            }
            None => add_field(&mut metrics, field, value, &get),
        }
    }
    if let Some(StatsReport { cores, state, .. }) = slow_logs {
        let count = cores.iter().map(|core| core.slow_commands).sum::<usize>().min(Slow.max_len(&state.settings));
        metrics.add("slowlog_length", Gauge, "Entries in the slow log.", &[], count);
    }
    if let Some((id, duration_us)) =
        slow_logs.and_then(|report| report.cores.iter().filter_map(|core| core.last_slow).max())
    {
        metrics.add("slowlog_last_id", Gauge, "ID of the latest slow log entry.", &[], id);
        let seconds = duration_us as f64 / 1e6;
        metrics.add(
            "last_slow_execution_duration_seconds",
            Gauge,
            "Duration of the latest slow command, in seconds.",
            &[],
            seconds,
        );
    }
    metrics.print()
}

/// Renders the metrics of the flight recorder.
pub(super) fn recorded(recorder: &Recorder, now_ns: u64) -> String {
    let mut metrics = Metrics::default();
    for (cause, [count, ns]) in recorder.stall_totals() {
        let labels = [("cause", cause)];
        metrics.add("coreslot_stalls_total", Counter, "Stalls, counted 3 seconds after their end.", &labels, count);
        metrics.add("coreslot_stall_seconds_total", Counter, "Total seconds of the stalls.", &labels, ns as f64 / 1e9);
    }
    let samples = recorder.samples(&(now_ns.saturating_sub(60 * SECOND)..u64::MAX), 1);
    for (index, column) in Sample::COLUMNS.into_iter().enumerate() {
        if let Some(statistic) = column.strip_suffix("_us") {
            let seconds = f64::from(samples.iter().map(|sample| sample.values[index]).max().unwrap_or(0)) / 1e6;
            let help = "Latency in seconds, including all waiting, in the worst second of the last minute.";
            metrics.add("coreslot_request_latency_seconds", Gauge, help, &[("statistic", statistic)], seconds);
        }
    }
    metrics.print()
}

fn add_certificates<'i>(metrics: &mut Metrics, get: &impl Fn(&str) -> &'i str) {
    for role in ["server", "client", "ca"] {
        let is_absent = get(&format!("tls_{role}_cert_serial")) == "none";
        let seconds = if is_absent { "+Inf" } else { get(&format!("tls_{role}_cert_expires_in_seconds")) };
        let help = "Seconds until a certificate expires; +Inf if there is none.";
        if !seconds.is_empty() {
            metrics.add("coreslot_tls_cert_expires_in_seconds", Gauge, help, &[("role", role)], seconds);
        }
    }
    let help = "1 if a certificate has expired or expires soon, or if other nodes would reject it.";
    metrics.add("coreslot_tls_cert_problem", Gauge, help, &[], u8::from(!["", "ok"].contains(&get("tls_cert_status"))));
}

/// Merges the per-command histograms of a LATENCY HISTOGRAM reply. Returns one `bound:calls` line per bucket, in ascending order.
/// `bound` is the bucket's upper bound in microseconds.
pub(super) fn latency_buckets(histograms: &Reply) -> String {
    // Leave out the commands that the status page itself sends, which would dominate the p99 of a quiet node.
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

/// Adds the metrics that identify the node.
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
    let policy = [("policy", get("ack_policy"))];
    metrics.add("coreslot_ack_policy_info", Gauge, "The configured ack-policy.", &policy, 1);
    let uptime: f64 = get("uptime_in_seconds").parse().unwrap_or_default();
    let now = get("server_time_usec").parse::<f64>().unwrap_or_default() / 1e6;
    metrics.add("start_time_seconds", Gauge, "Unix time of startup, in seconds.", &[], (now - uptime).floor());
    if get("role") == "slave" {
        let primary = [("master_host", get("master_host")), ("master_port", get("master_port"))];
        let read_only = ("read_only", get("slave_read_only"));
        metrics.add("slave_info", Gauge, "Address of the primary.", &[primary[0], primary[1], read_only], 1);
        let up = u8::from(get("master_link_status") == "up");
        metrics.add("master_link_up", Gauge, "1 if the link to the primary is up.", &primary, up);
        for Field { source, name, kind, help } in UPSTREAM_FIELDS {
            if let Some(value) = number(get(source)) {
                metrics.add(name, *kind, help, &primary, value);
            }
        }
    }
}

fn add_group<'i>(metrics: &mut Metrics, get: &impl Fn(&str) -> &'i str) {
    if !get("group_name").is_empty() {
        let labels = [("name", get("group_name")), ("role", get("group_role")), ("primary", get("group_primary"))];
        metrics.add("coreslot_group_info", Gauge, "The node's group, its role in it, and the primary.", &labels, 1);
    }
}

/// Adds the age of every hold (a condition that delays commands). Inactive holds are included, so that the series always exist.
fn add_holds<'i>(metrics: &mut Metrics, get: &impl Fn(&str) -> &'i str) {
    for cause in &CAUSES {
        let age = parts(get(&format!("hold_{}", cause.name))).find(|(part, _)| *part == "age_ms");
        let seconds = age.and_then(|(_, age)| age.parse::<f64>().ok()).unwrap_or_default() / 1000.0;
        let help = "Seconds for which each hold has been delaying commands; 0 if it is inactive.";
        metrics.add("coreslot_hold_age_seconds", Gauge, help, &[("reason", cause.name)], seconds);
        let total = |name| {
            let found = parts(get(&format!("holdstat_{}", cause.name))).find(|(part, _)| *part == name);
            found.and_then(|(_, it)| it.parse::<f64>().ok()).unwrap_or_default()
        };
        let labels = [("reason", cause.name)];
        metrics.add("coreslot_holds_total", Counter, "Holds that have ended.", &labels, total("count"));
        metrics.add(
            "coreslot_hold_seconds_total",
            Counter,
            "Total seconds of the holds that have ended.",
            &labels,
            total("usec") / 1e6,
        );
    }
}

/// Adds the metrics for one INFO field.
fn add_field<'i>(metrics: &mut Metrics, field: &str, value: &str, get: &impl Fn(&str) -> &'i str) {
    for Field { name, kind, help, .. } in FIELDS.iter().chain(OWN_FIELDS).filter(|known| known.source == field) {
        if let Some(value) = number(value) {
            metrics.add(name, *kind, help, &[], value);
        }
    }
    if let Some(command) = field.strip_prefix("cmdstat_") {
        add_command(metrics, command, value, get);
    } else if let Some(error) = field.strip_prefix("errorstat_") {
        if let Some((_, count)) = value.split_once('=') {
            metrics.add("errors_total", Counter, "Error replies by error code.", &[("err", error)], count);
        }
    } else if let Some(core) = numbered(field, "core") {
        metrics.add_parts(value, CORE_FIELDS, &[("core", core)]);
    } else if numbered(field, "db").is_some() {
        metrics.add_parts(value, DATABASE_FIELDS, &[("db", field)]);
    } else if numbered(field, "slave").is_some() {
        add_replica(metrics, value);
    }
}

/// Adds a command's call counts and execution times.
fn add_command<'i>(metrics: &mut Metrics, command: &str, line: &str, get: &impl Fn(&str) -> &'i str) {
    let get_part = |name: &str| parts(line).find(|(part, _)| *part == name).map_or("0", |(_, value)| value);
    let (calls, duration_us) = (get_part("calls"), get_part("usec"));
    let seconds = duration_us.parse::<f64>().unwrap_or_default() / 1e6;
    let labels = [("cmd", command)];
    metrics.add("commands_total", Counter, "Calls of each command.", &labels, calls);
    metrics.add("commands_duration_seconds_total", Counter, "Seconds spent on each command.", &labels, seconds);
    let (rejected, failed) = (get_part("rejected_calls"), get_part("failed_calls"));
    metrics.add("commands_rejected_calls_total", Counter, "Calls rejected before execution.", &labels, rejected);
    metrics.add("commands_failed_calls_total", Counter, "Calls that failed during execution.", &labels, failed);
    let percentiles = get(&format!("latency_percentiles_usec_{command}"));
    if percentiles.is_empty() {
        return;
    }
    let (name, help) = ("latency_percentiles_usec", "Execution time percentiles per command, in microseconds.");
    for (percentile, value) in parts(percentiles) {
        let quantile = percentile.trim_start_matches('p').parse::<f64>().unwrap_or_default() / 100.0;
        let quantile = format!("{}", (quantile * 1e6).round() / 1e6);
        metrics.add(name, Summary, help, &[labels[0], ("quantile", &quantile)], value);
    }
    // Add the same samples with percentages as labels, as redis_exporter does. Skip percentages of 1 or less, which would be
    // mistaken for the fractions above.
    for (percentile, value) in parts(percentiles) {
        let percent = percentile.trim_start_matches('p');
        if percent.parse::<f64>().is_ok_and(|percent| percent > 1.0) {
            metrics.add(name, Summary, help, &[labels[0], ("quantile", percent)], value);
        }
    }
    metrics.add_part(name, "_sum", Summary, help, &labels, duration_us);
    metrics.add_part(name, "_count", Summary, help, &labels, calls);
}

/// Adds a replica's acknowledged offset and lag.
fn add_replica(metrics: &mut Metrics, line: &str) {
    let get_part = |name: &str| parts(line).find(|(part, _)| *part == name).map_or("", |(_, value)| value);
    let labels = [("slave_ip", get_part("ip")), ("slave_port", get_part("port")), ("slave_state", get_part("state"))];
    let (offset, lag) = ("connected_slave_offset_bytes", "connected_slave_lag_seconds");
    metrics.add(offset, Gauge, "Offset acknowledged by each replica, in bytes.", &labels, get_part("offset"));
    metrics.add(lag, Gauge, "Seconds since each replica's last acknowledgement.", &labels, get_part("lag"));
}

/// Splits an INFO value such as `a=1,b=2` into name-value pairs.
fn parts(line: &str) -> impl Iterator<Item = (&str, &str)> {
    line.split(',').filter_map(|part| part.split_once('='))
}

/// Returns the digits if `field` is `prefix` followed by a number, as in `db0`.
fn numbered<'f>(field: &'f str, prefix: &str) -> Option<&'f str> {
    field.strip_prefix(prefix).filter(|rest| !rest.is_empty() && rest.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Converts an INFO value to a sample value. Returns `None` unless it is a number or a status.
fn number(value: &str) -> Option<&str> {
    match value {
        "ok" => Some("1"),
        "err" | "fail" => Some("0"),
        value => value.parse::<f64>().is_ok().then_some(value),
    }
}

/// Escapes a label value for the Prometheus text format.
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
