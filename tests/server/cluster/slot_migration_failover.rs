//! Failover of the source or target during an atomic slot migration.

use crate::common::client::{Client, encode};
use crate::common::{Node, eventually};

const ARGS: [&str; 12] = [
    "--cluster-enabled",
    "yes",
    "--data-cores",
    "2",
    "--pin-cores",
    "no",
    "--save",
    "",
    "--repl-diskless-sync-delay",
    "0",
    "--cluster-node-timeout",
    "2500",
];

/// Starts three primaries and a replica of the primary at index `primary`.
fn cluster(primary: usize) -> [Node; 4] {
    let nodes = [(); 4].map(|()| Node::start(&ARGS));
    Node::form_cluster(&nodes.each_ref(), 3);
    let mut client = nodes[3].connect();
    assert_eq!(client.run(&format!("CLUSTER REPLICATE {}", nodes[primary].id())), "+OK\r\n");
    eventually("the replica is in sync", || client.run("INFO replication").contains("master_link_status:up"));
    let known = format!(" slave {} ", nodes[primary].id());
    for node in &nodes[..3] {
        eventually("all primaries know the replica", || node.connect().run("CLUSTER NODES").contains(&known));
    }
    nodes
}

fn kill_and_wait_for(victim: &mut Node, replica: &Node) {
    victim.signal("KILL");
    victim.wait();
    eventually("the replica takes over", || replica.connect().run("ROLE").contains("master"));
    eventually("the node serves requests", || replica.connect().run("CLUSTER INFO").contains("cluster_state:ok"));
}

fn send_syncslots(client: &mut Client, subcommand: &str) {
    let command: Vec<&str> = ["CLUSTER", "SYNCSLOTS"].into_iter().chain(subcommand.split(' ')).collect();
    client.send(&encode(&command));
}

/// Plays the source of a migration that has sent one key of slot 3300.
fn begin_import(source: &Node, target: &Node) -> Client {
    let mut sender = target.connect();
    let establish = format!("ESTABLISH SOURCE {} NAME {} SLOTSRANGE 3300 3300", source.id(), "7".repeat(40));
    send_syncslots(&mut sender, &establish);
    assert_eq!(sender.reply(), "+OK\r\n");
    send_syncslots(&mut sender, "ACK");
    sender.send(&encode(&["SET", "{b}key", "value"]));
    sender
}

#[test]
fn import_right_after_a_promotion_keeps_its_keys() {
    let [source, _primary, _third, target] = cluster(1);
    let mut client = target.connect();
    assert_eq!(client.run("CLUSTER FAILOVER TAKEOVER"), "+OK\r\n");
    let _sender = begin_import(&source, &target);
    eventually("the key has arrived", || client.run("CLUSTER COUNTKEYSINSLOT 3300").int() == 1);
    // Keys in foreign slots are deleted once their owner has answered a ping.
    std::thread::sleep(std::time::Duration::from_secs(2));
    assert_eq!(client.run("CLUSTER COUNTKEYSINSLOT 3300").int(), 1);
}

#[test]
fn target_failover_discards_partial_import() {
    let [source, mut target, _third, replica] = cluster(1);
    assert_eq!(source.connect().run("SET {b}key value"), "+OK\r\n");
    let _sender = begin_import(&source, &target);
    eventually("the replica has the imported key", || replica.connect().run("CLUSTER COUNTKEYSINSLOT 3300").int() == 1);
    kill_and_wait_for(&mut target, &replica);
    eventually("the promoted replica deletes the imported key", || {
        replica.connect().run("CLUSTER COUNTKEYSINSLOT 3300").int() == 0
    });
    assert_eq!(source.connect().run("GET {b}key").strings(), ["value"]);
}

#[test]
fn target_failover_keeps_completed_import() {
    let [source, mut target, _third, replica] = cluster(1);
    let mut client = source.connect();
    for number in 0..1000 {
        assert_eq!(client.run(&format!("SET {{b}}{number} {number}")), "+OK\r\n");
    }
    assert_eq!(client.run(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3000 4000 NODE {}", target.id())), "+OK\r\n");
    eventually("the migration completes", || client.run("GET {b}1").starts_with(b"-MOVED"));
    kill_and_wait_for(&mut target, &replica);
    assert_eq!(replica.connect().run("DBSIZE").int(), 1000);
    assert_eq!(replica.connect().run("GET {b}999").strings(), ["999"]);
}

#[test]
fn import_needs_an_electable_replica() {
    let [source, mut target, _third, replica] = cluster(1);
    let (mut client, migrate) =
        (source.connect(), format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3300 3300 NODE {}", target.id()));
    replica.connect().run_all("CONFIG SET masteruser nobody masterauth wrong");
    target.connect().run_all("CLIENT KILL TYPE replica");
    // This one cannot be elected, so its copy protects nothing.
    let follower = Node::start(&["--data-cores", "1", "--replicaof", "127.0.0.1", &target.port().to_string()]);
    eventually("the follower is in sync", || follower.connect().run("INFO").contains("master_link_status:up"));
    target.connect().run_all("CONFIG SET repl-timeout 4");
    client.run_all("SET {b}key value");
    client.run_all(&migrate);
    eventually("the migration fails", || client.run("CLUSTER GETSLOTMIGRATIONS").contains("replicas are disconnected"));
    eventually("the target cleans up", || target.connect().run("CLUSTER GETSLOTMIGRATIONS").contains("failed"));
    target.connect().run_all("CONFIG SET repl-timeout 60");
    client.run_all(&migrate);
    assert_eq!(client.run("APPEND {b}key s").int(), 6);
    assert_eq!(replica.connect().call(&["CONFIG", "SET", "masteruser", "", "masterauth", ""]), "+OK\r\n");
    eventually("the migration completes", || client.run("GET {b}key").starts_with(b"-MOVED"));
    kill_and_wait_for(&mut target, &replica);
    assert_eq!(replica.connect().run("GET {b}key").strings(), ["values"]);
}

#[test]
fn source_failover_leaves_keys_on_one_node() {
    let [mut source, target, _third, replica] = cluster(0);
    let mut client = source.connect();
    let value = "x".repeat(1000);
    for number in 0..3000 {
        client.send(&encode(&["SET", &format!("{{b}}{number}"), &value]));
    }
    (0..3000).for_each(|_| assert_eq!(client.reply(), "+OK\r\n"));
    eventually("the replica catches up", || replica.connect().run("DBSIZE").int() == 3000);
    assert_eq!(client.run(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 5000 NODE {}", target.id())), "+OK\r\n");
    kill_and_wait_for(&mut source, &replica);
    let keys = |node: &Node| node.connect().run("DBSIZE").int();
    eventually("exactly one node has the keys", || [[3000, 0], [0, 3000]].contains(&[keys(&replica), keys(&target)]));
}

#[test]
fn a_demoted_target_ends_its_import() {
    let [source, target, _third, replica] = cluster(1);
    let _sender = begin_import(&source, &target);
    let mut client = target.connect();
    eventually("the key has arrived", || client.run("CLUSTER COUNTKEYSINSLOT 3300").int() == 1);
    assert!(client.run("CLUSTER SETSLOT 3300 STABLE").contains("atomic slot migration"));
    assert!(client.run("CLUSTER CANCELSLOTMIGRATIONS").contains("No slot migration"));
    assert_eq!(client.run("CLUSTER MIGRATION CANCEL ID other").int(), 0);
    replica.connect().run_all("CLUSTER FAILOVER TAKEOVER");
    eventually("the import fails", || client.run("CLUSTER GETSLOTMIGRATIONS").contains("is a replica now"));
}

#[test]
fn a_demoted_source_ends_its_export() {
    let [source, target, _third, replica] = cluster(0);
    let mut client = source.connect();
    client.run_all("SET {b}key value");
    target.connect().run_all("CLIENT PAUSE 600000 WRITE");
    client.run_all(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3300 3300 NODE {}", target.id()));
    eventually("the snapshot is sent", || client.run("CLUSTER GETSLOTMIGRATIONS").contains("replicating"));
    replica.connect().run_all("CLUSTER FAILOVER TAKEOVER");
    eventually("the export fails", || client.run("CLUSTER GETSLOTMIGRATIONS").contains("is a replica now"));
}

#[test]
fn a_stopping_target_starts_no_import() {
    let [source, target, _third, replica] = cluster(1);
    replica.signal("STOP");
    let mut client = target.connect();
    client.run_all("CONFIG SET shutdown-timeout 600; SET c value");
    client.begin("SHUTDOWN");
    eventually("the shutdown waits", || target.connect().run("INFO").contains("shutdown_in_milliseconds"));
    let establish = format!("ESTABLISH SOURCE {} NAME {} SLOTSRANGE 3300 3300", source.id(), "7".repeat(40));
    let reply = target.connect().run(&format!("CLUSTER SYNCSLOTS {establish}"));
    target.connect().run_all("SHUTDOWN ABORT");
    replica.signal("CONT");
    assert!(reply.contains("not ready"));
}
