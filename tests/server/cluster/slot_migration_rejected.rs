//! The source of a slot migration reports why the target rejected it.

use crate::common::{Node, eventually};

const CLUSTER: [&str; 2] = ["--cluster-enabled", "yes"];
const SOURCE: [&str; 4] = ["--cluster-enabled", "yes", "--cluster-databases", "2"];

/// Migrates enough data that the source is still sending when the target fails. Returns the source's reply to CLUSTER
/// GETSLOTMIGRATIONS.
fn rejected(source: &Node, target_args: &[&str]) -> String {
    let target = Node::start(&[&CLUSTER[..], target_args].concat());
    Node::form_cluster(&[source, &target], 2);
    let mut client = source.connect();
    assert_eq!(client.run("SELECT 1"), "+OK\r\n");
    let value = "x".repeat(50_000);
    for number in 0..200 {
        assert_eq!(client.call(&["SET", &format!("{{bar}}{number}"), &value]), "+OK\r\n");
    }
    assert_eq!(client.run(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE 5061 5061 NODE {}", target.id())), "+OK\r\n");
    eventually("the migration fails", || client.run("CLUSTER GETSLOTMIGRATIONS").contains("failed"));
    assert_eq!(client.run("SET bar served"), "+OK\r\n");
    assert_eq!(client.run("DBSIZE").int(), 201);
    client.run("CLUSTER GETSLOTMIGRATIONS").text()
}

#[test]
fn the_source_reports_that_the_target_is_out_of_memory() {
    let report = rejected(&Node::start(&SOURCE), &["--cluster-databases", "2", "--maxmemory", "1"]);
    assert!(report.contains("raise its maxmemory"), "{report}");
}

#[test]
fn the_source_reports_that_the_target_has_too_few_databases() {
    let report = rejected(&Node::start(&SOURCE), &[]);
    assert!(report.contains("raise its cluster-databases"), "{report}");
}

#[test]
fn a_valkey_source_logs_the_reason() {
    let source = Node::newer("valkey-server", &SOURCE);
    rejected(&source, &[]);
    assert!(source.log().contains("raise its cluster-databases"));
}
