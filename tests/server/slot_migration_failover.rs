//! Slots that move as a whole, and a replica that takes the place of either end in the midst of it.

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

/// Three primaries, and a replica of the one with this number.
fn cluster(of: usize) -> [Node; 4] {
    let nodes = [(); 4].map(|()| Node::start(&ARGS));
    Node::form_cluster(&nodes.each_ref(), 3);
    let mut client = nodes[3].connect();
    assert_eq!(client.run(&format!("CLUSTER REPLICATE {}", nodes[of].id())), "+OK\r\n");
    eventually("the replica follows", || client.run("INFO replication").contains("master_link_status:up"));
    let known = format!(" slave {} ", nodes[of].id());
    for node in &nodes[..3] {
        eventually("all know the replica", || node.connect().run("CLUSTER NODES").contains(&known));
    }
    nodes
}

fn kill_and_wait_for(victim: &mut Node, heir: &Node) {
    victim.signal("KILL");
    victim.wait();
    eventually("the replica takes over", || heir.connect().run("ROLE").contains("master"));
    eventually("it serves", || heir.connect().run("CLUSTER INFO").contains("cluster_state:ok"));
}

fn say(client: &mut Client, words: &str) {
    let words: Vec<&str> = ["CLUSTER", "SYNCSLOTS"].into_iter().chain(words.split(' ')).collect();
    client.send(&encode(&words));
}

#[test]
fn the_successor_of_a_target_deletes_what_had_come() {
    let [source, mut target, _third, heir] = cluster(1);
    assert_eq!(source.connect().run("SET {b}key value"), "+OK\r\n");
    let mut sender = target.connect();
    let establish = format!("ESTABLISH SOURCE {} NAME {} SLOTSRANGE 3300 3300", source.id(), "7".repeat(40));
    say(&mut sender, &establish);
    assert_eq!(sender.reply(), "+OK\r\n");
    say(&mut sender, "ACK");
    sender.send(&encode(&["SET", "{b}key", "value"]));
    eventually("the replica has it, too", || heir.connect().run("CLUSTER COUNTKEYSINSLOT 3300").int() == 1);
    kill_and_wait_for(&mut target, &heir);
    eventually("the successor deletes it", || heir.connect().run("CLUSTER COUNTKEYSINSLOT 3300").int() == 0);
    assert_eq!(source.connect().run("GET {b}key").strings(), ["value"]);
}

#[test]
fn the_successor_of_a_target_has_the_slots_that_had_arrived() {
    let [source, mut target, _third, heir] = cluster(1);
    let mut client = source.connect();
    for number in 0..1000 {
        assert_eq!(client.run(&format!("SET {{b}}{number} {number}")), "+OK\r\n");
    }
    assert_eq!(client.run(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3000 4000 NODE {}", target.id())), "+OK\r\n");
    eventually("the source has let go of them", || client.run("GET {b}1").starts_with(b"-MOVED"));
    kill_and_wait_for(&mut target, &heir);
    assert_eq!(heir.connect().run("DBSIZE").int(), 1000);
    assert_eq!(heir.connect().run("GET {b}999").strings(), ["999"]);
}

#[test]
fn the_successor_of_a_source_has_its_slots_and_the_target_nothing() {
    let [mut source, target, _third, heir] = cluster(0);
    let mut client = source.connect();
    let value = "x".repeat(1000);
    for number in 0..3000 {
        client.send(&encode(&["SET", &format!("{{b}}{number}"), &value]));
    }
    (0..3000).for_each(|_| assert_eq!(client.reply(), "+OK\r\n"));
    eventually("the replica has all", || heir.connect().run("DBSIZE").int() == 3000);
    assert_eq!(client.run(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 5000 NODE {}", target.id())), "+OK\r\n");
    kill_and_wait_for(&mut source, &heir);
    let keys = |node: &Node| node.connect().run("DBSIZE").int();
    eventually("they are in one place", || [[3000, 0], [0, 3000]].contains(&[keys(&heir), keys(&target)]));
}
