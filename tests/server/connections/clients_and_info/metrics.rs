//! Metric descriptions, the dashboard, and the metrics of the proxy, `ack-policy` and slot migrations.

use crate::common::{Node, eventually};
use crate::operation::http::get;
use std::assert_matches;

const OK: &str = "+OK\r\n";
const CLUSTER: [&str; 4] = ["--cluster-enabled", "yes", "--data-cores", "2"];

fn start(args: &[&str]) -> Node {
    let node = Node::start(args);
    assert_eq!(node.connect().run(&format!("CONFIG SET http-port {}", node.spare_port(0))), OK);
    node
}

fn scrape<const N: usize>(node: &Node, names: [&str; N]) -> [u64; N] {
    let page = get(node.spare_port(0), "/metrics");
    names.map(|name| {
        let prefix = format!("coreslot_{name} ");
        page.lines().find_map(|line| line.strip_prefix(&prefix)).expect(name).parse().unwrap()
    })
}

#[test]
fn descriptions_name_their_units() {
    // Checking docs/metrics.md is enough: `manual::reference_of_metrics_is_current` keeps it equal to what nodes serve.
    for row in include_str!("../../../../docs/metrics.md").lines().filter(|line| line.starts_with("| `")) {
        let (name, rest) = row.split_once("` |").unwrap();
        assert!(!rest.contains("INFO"), "{row}");
        for (suffix, unit) in
            [("bytes", "bytes"), ("sec", " seconds"), ("seconds", " seconds"), ("usec", "microseconds")]
        {
            assert!(!name.split('_').any(|word| word == suffix) || rest.to_lowercase().contains(unit), "{row}");
        }
    }
}

#[test]
fn dashboard_rates_span_several_scrapes_at_the_default_interval() {
    // Each rate query must set a minimum step of one minute, the default scrape interval of Prometheus. Otherwise Grafana assumes
    // a scrape every 15 s, and the rate's window can be too short to contain two samples.
    for target in include_str!("../../../../tuning/grafana.json").split("\"refId\"") {
        for range in target.split("}[").skip(1) {
            assert!(range.starts_with("$__rate_interval]") && target.contains(r#""interval": "1m""#), "{target}");
        }
    }
}

#[test]
fn every_field_of_cluster_info_is_exported() {
    let node = start(&CLUSTER);
    let page = get(node.spare_port(0), "/metrics");
    for line in node.connect().run("CLUSTER INFO").strings().concat().lines() {
        let name = line.split_once(':').unwrap().0.replace("_stats", "");
        assert!(page.contains(&format!("\nredis_{name}")), "{name}");
    }
}

#[test]
fn unconfirmed_writes_are_counted() {
    let node = start(&["--ack-policy", "replicas", "1", "--ack-timeout", "20"]);
    let mut client = node.connect();
    assert!(client.run("SET a 1").starts_with(b"-UNCONFIRMED"));
    let names = ["ack_waiting", "ack_waits_total", "ack_unconfirmed_total", "ack_wait_usec_total"];
    assert_matches!(scrape(&node, names), [0, 1, 1, 1..=u64::MAX]);
    assert_eq!(scrape(&node, ["ack_policy_info{policy=\"replicas 1\"}"]), [1]);
    assert_eq!(client.run("CONFIG RESETSTAT"), OK);
    assert_eq!(scrape(&node, names), [0; 4]);
}

#[test]
fn proxied_requests_and_slot_migrations_are_counted() {
    let (source, target) = (start(&CLUSTER), start(&CLUSTER));
    Node::form_cluster(&[&source, &target], 2);
    let (mut proxied, mut admin) = (source.connect(), source.connect());
    assert_eq!(proxied.run("CLIENT ROUTE proxy"), OK);
    assert_eq!(proxied.run("MSET a 1 b 2"), OK);
    assert_eq!(scrape(&source, ["proxy_requests_total", "proxy_links", "proxy_errors_total"]), [2, 2, 0]);

    let migrate = |range: &str| format!("CLUSTER MIGRATESLOTS SLOTSRANGE {range} NODE {}", target.id());
    assert_eq!(admin.run(&migrate("0 9")), OK);
    let names = ["slot_migrations_succeeded_total", "slots_exported_total", "slots_imported_total"];
    eventually("both nodes count the migration", || {
        scrape(&source, names) == [1, 10, 0] && scrape(&target, names) == [1, 0, 10]
    });

    let (stalled, rejected) = (migrate("10 19"), migrate("20 29"));
    target.signal("STOP");
    assert_eq!(admin.run(&stalled), OK);
    let names = ["slot_exports", "slot_migrations_cancelled_total", "slot_migrations_failed_total"];
    assert_eq!(scrape(&source, names), [1, 0, 0]);
    assert_eq!(admin.run("CLUSTER CANCELSLOTMIGRATIONS"), OK);
    target.signal("CONT");
    assert_eq!(target.connect().run("CONFIG SET requirepass secret"), OK);
    assert_eq!(admin.run(&rejected), OK);
    eventually("the migration fails", || scrape(&source, names) == [0, 1, 1]);

    assert_eq!(admin.run("CONFIG RESETSTAT"), OK);
    assert_eq!(scrape(&source, ["proxy_requests_total", "slots_exported_total"]), [0, 0]);
}
