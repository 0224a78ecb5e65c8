//! Advice on the load of a node's data cores, from the difference between two of its reports.

use super::Severity::Advice;
use super::report::{Fields, Node};
use super::{Finding, cli, list};
use std::collections::HashMap;

/// The names of the rules that need two reports.
#[doc(hidden)]
pub const ALL_RULES: &[&str] = &["core-load", "core-ports", "store-locks"];

/// Those of release 0.3.
#[deprecated = "lacks newer rules"]
pub const RULES: [&str; 2] = ["core-load", "core-ports"];

/// The shortest interval that is assessed, in microseconds.
const MIN_INTERVAL_US: f64 = 500_000.0;
/// A core is overloaded if it uses this fraction of a CPU, and `SKEW` times the mean of the other cores.
const OVERLOADED: f64 = 0.8;
const SKEW: f64 = 2.0;
/// A node is busy if its cores use this fraction of their CPUs, and run `BUSY_COMMANDS` per second.
const BUSY: f64 = 0.5;
const BUSY_COMMANDS: f64 = 10_000.0;
/// The hops per command at which core ports are suggested. Random keys give 0.5 on two cores, and 0.67 on three.
const MANY_HOPS: f64 = 0.6;
/// Locks limit a node if its stores are locked for this fraction of the time, by `MANY_LOCKS` per second.
const LOCKED: f64 = 0.25;
const MANY_LOCKS: f64 = 1000.0;

/// Returns whether a second report of `node` is worth waiting for: it serves commands, and has used some CPU time.
pub fn may_be_busy(node: &Node) -> bool {
    node.report().map(|report| &report.info).is_some_and(|info| {
        is_measurable(info)
            && info.number("instantaneous_ops_per_sec") > 0.0
            && info.series("core").any(|core| core.number("cpu_usec") >= MIN_INTERVAL_US)
    })
}

/// Compares two surveys of a cluster.
pub fn assess(before: &[Node], after: &[Node]) -> Vec<Finding> {
    let before: HashMap<_, _> = before.iter().filter_map(|node| Some((&node.address, node.report()?))).collect();
    let assess_node = |node: &Node| {
        let interval = Interval::new(&before.get(&node.address)?.info, &node.report()?.info)?;
        Some(overloaded(node, &interval).into_iter().chain(hops(node, &interval)).chain(locks(node, &interval)))
    };
    after.iter().filter_map(assess_node).flatten().collect()
}

/// Returns whether the node has several cores whose CPU time reflects their commands. A polling core uses its CPU even when idle.
fn is_measurable(info: &Fields) -> bool {
    info.number("data_cores") > 1.0 && info.text("busy_poll_usec") == "0" && info.text("loading") != "1"
}

struct Interval<'a> {
    before: &'a Fields,
    after: &'a Fields,
    seconds: f64,
    /// The fraction of a CPU that each active data core used.
    usage: Vec<f64>,
}

impl<'a> Interval<'a> {
    fn new(before: &'a Fields, after: &'a Fields) -> Option<Interval<'a>> {
        let elapsed_us = after.number("server_time_usec") - before.number("server_time_usec");
        let is_same = ["run_id", "data_cores"].iter().all(|name| before.text(name) == after.text(name));
        if !is_same || !is_measurable(before) || !is_measurable(after) || elapsed_us < MIN_INTERVAL_US {
            return None;
        }
        let usage = |core| {
            let cpu_us = |info: &Fields| {
                let mut fields = info.text(&format!("core{core}")).split(',');
                fields.find_map(|field| field.strip_prefix("cpu_usec=")?.parse::<f64>().ok())
            };
            Some(((cpu_us(after)? - cpu_us(before)?) / elapsed_us).clamp(0.0, 1.0))
        };
        let usage = (0..after.number("data_cores") as usize).map(usage).collect::<Option<_>>()?;
        Some(Interval { before, after, seconds: elapsed_us / 1e6, usage })
    }

    fn rate(&self, counter: &str) -> f64 {
        (self.after.number(counter) - self.before.number(counter)) / self.seconds
    }
}

fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

fn overloaded(node: &Node, Interval { usage, .. }: &Interval) -> Option<Finding> {
    let total: f64 = usage.iter().sum();
    let (mut cores, mut others) = (Vec::new(), Vec::new());
    for (core, &own) in usage.iter().enumerate() {
        if own >= OVERLOADED && own >= SKEW * (total - own) / (usage.len() - 1) as f64 {
            cores.push(format!("{core} ({:.0}% CPU)", 100.0 * own));
        } else {
            others.push(own);
        }
    }
    (!cores.is_empty()).then(|| {
        let (noun, rest) = (if cores.len() == 1 { "core" } else { "cores" }, 100.0 * mean(&others));
        let problem = format!("{node} is overloaded on data {noun} {}; the others average {rest:.0}%", list(&cores));
        let start = cli(node, "hotkeys start metrics 1 cpu duration 10");
        let fix = format!("find its hot keys: {start} && sleep 10 && {}", cli(node, "hotkeys get"));
        Finding::new(Advice, "core-load", &[node], problem, fix)
    })
}

fn hops(node: &Node, interval: &Interval) -> Option<Finding> {
    let lacks_ports = interval.after.text("cluster_enabled") == "1" && interval.after.text("core_ports") == "0";
    let (commands, hops) = (interval.rate("total_commands_processed"), interval.rate("hops"));
    let is_busy = commands >= BUSY_COMMANDS && mean(&interval.usage) >= BUSY;
    (lacks_ports && is_busy && hops >= MANY_HOPS * commands).then(|| {
        let percent = 100.0 * (hops / commands).min(1.0);
        let problem = format!("{node} forwards {percent:.0}% of its commands between cores, and has no core ports");
        let ports = interval.usage.len();
        let fix =
            format!("open {ports} ports to cluster clients, and restart it: coreslot CONFIG --core-port-base PORT");
        Finding::new(Advice, "core-ports", &[node], problem, fix)
    })
}

fn locks(node: &Node, interval: &Interval) -> Option<Finding> {
    let locked = interval.rate("shard_lock_usec") / 1e6 / interval.usage.len() as f64;
    if locked < LOCKED || interval.rate("shard_locks") < MANY_LOCKS {
        return None;
    }
    let earlier = |name: &str| interval.before.series("locker").find(|old| old.text("name") == name);
    let growth =
        |new: &Fields| new.number("stores") - earlier(new.text("name")).map_or(0.0, |old| old.number("stores"));
    let culprit = interval.after.series("locker").max_by(|one, other| growth(one).total_cmp(&growth(other)))?;
    let (cause, fix) = match (culprit.text("name"), culprit.text("name").split_once('/')) {
        (_, Some((kind, name))) => (
            format!("the {kind} {name}"),
            "pass all its keys in KEYS, and give them one hash tag; in a cluster, set cluster-confine-scripts yes",
        ),
        ("exec", _) => ("transactions".into(), "give the keys of a transaction one hash tag, as in {user1}:cart"),
        ("wakeup", _) => (
            "writes that wake blocked clients".into(),
            "give the keys of each blocking command one hash tag, as in {jobs}:high and {jobs}:low",
        ),
        ("replication", _) => {
            ("replicated commands".into(), "give the keys of each command on its primary one hash tag")
        }
        (command, _) => {
            (command.to_uppercase(), "give its keys one hash tag, as in {user1}:cart, or call it less often")
        }
    };
    let percent = 100.0 * locked.min(1.0);
    let problem = format!("the stores of {node} are locked {percent:.0}% of the time, mostly by {cause}");
    Some(Finding::new(Advice, "store-locks", &[node], problem, fix.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::super::report::{Contact, Report};
    use super::super::to_json;
    use super::*;

    /// Returns a node whose cores have used `percents` of their CPUs for `seconds`. `extra` overrides INFO fields.
    fn node(seconds: usize, percents: &[usize], extra: &str) -> Node {
        let mut report = Report::default();
        report.add_info("cluster_enabled:1\ncore_ports:0\nbusy_poll_usec:0");
        report.add_info(&format!("data_cores:{}\nserver_time_usec:{seconds}000000", percents.len()));
        for (core, percent) in percents.iter().enumerate() {
            report.add_info(&format!("core{core}:hops=0,cpu_usec={}", seconds * percent * 10_000));
        }
        report.add_info(&extra.replace(' ', "\n"));
        Node { address: "h:1".into(), contact: Contact::Answered(Box::new(report)), ..Node::default() }
    }

    fn advice(percents: &[usize], extra: &str) -> String {
        assess(&[node(10, percents, "")], &[node(11, percents, extra)]).iter().map(Finding::to_string).collect()
    }

    #[test]
    fn an_overloaded_core_is_named() {
        let mut percents = [10; 64];
        percents[12] = 99;
        let expected = "advice [core-load]: h:1 is overloaded on data core 12 (99% CPU); the others average 10%";
        assert_eq!(advice(&percents, ""), expected);
        assert!(advice(&[90, 5, 95, 5], "").contains("cores 0 (90% CPU), 2 (95% CPU);"));
    }

    #[test]
    fn idle_even_and_unmeasurable_loads_get_no_advice() {
        for percents in [&[100][..], &[0, 0], &[70, 0, 0], &[95, 60], &[100; 16]] {
            assert_eq!(advice(percents, ""), "", "{percents:?}");
        }
        for extra in
            ["run_id:new", "loading:1", "busy_poll_usec:50", "server_time_usec:10100000", "data_cores:2", "core1:"]
        {
            assert_eq!(advice(&[99, 0, 0], extra), "", "{extra}");
        }
        assert!(!may_be_busy(&node(10, &[99, 0], "")));
        assert!(may_be_busy(&node(10, &[99, 0], "instantaneous_ops_per_sec:3")));
    }

    #[test]
    fn core_ports_are_suggested_only_to_a_busy_cluster_node() {
        let load = "total_commands_processed:100000 hops:75000";
        assert!(advice(&[60; 4], load).starts_with("advice [core-ports]: h:1 forwards 75%"));
        assert_eq!(advice(&[20; 4], load), "");
        for extra in ["core_ports:1", "core_ports:", "cluster_enabled:0", "hops:50000", "total_commands_processed:900"]
        {
            assert_eq!(advice(&[60; 4], &format!("{load} {extra}")), "", "{extra}");
        }
    }

    #[test]
    fn the_work_that_has_locked_most_since_the_last_report_is_named() {
        let before = [node(10, &[30; 4], "locker0:name=rename,stores=90000")];
        let advice = |locks: &str, name: &str| {
            let extra = format!("{locks} locker0:name=rename,stores=90100 locker1:name={name},stores=5000");
            assess(&before, &[node(11, &[30; 4], &extra)]).iter().map(Finding::to_string).collect::<String>()
        };
        let busy = "shard_locks:5000 shard_lock_usec:2000000";
        let expected = "advice [store-locks]: the stores of h:1 are locked 50% of the time, mostly by the script ab12";
        assert_eq!(advice(busy, "script/ab12"), expected);
        assert!(advice(busy, "bitop").ends_with("by BITOP"));
        assert_eq!(advice("shard_locks:5000 shard_lock_usec:900000", "bitop"), "");
        assert_eq!(advice("shard_locks:4 shard_lock_usec:2000000", "bitop"), "");
    }

    #[test]
    fn advice_does_not_change_the_json_status() {
        let json = to_json(&[], &assess(&[node(1, &[99, 0], "")], &[node(2, &[99, 0], "")]));
        assert_eq!(json["status"], "ok");
        assert_eq!(json["findings"], serde_json::json!([]));
        assert_eq!(json["advice"][0]["rule"], "core-load");
    }
}
