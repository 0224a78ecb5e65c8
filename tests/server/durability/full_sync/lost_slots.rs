//! A node reports the keys of slots that were taken from it, but not of those that it migrated.

use super::ok;
use super::rollback::{AOF, RDB, assert_kept, files, kill, outcome, with};
use crate::administration::cluster_tool::tool;
use crate::common::{Node, eventually};

/// The slot of the key `b`, which belongs to the first of two primaries.
const SLOT: &str = "3300";

fn args(persistence: &[&'static str]) -> Vec<&'static str> {
    with(&[persistence, &["--cluster-enabled", "yes"]].concat())
}

/// Returns a primary with the keys `b` and `bar`, its replica, and another primary.
fn start(args: &[&str]) -> [Node; 3] {
    let [primary, replica, other] = [(); 3].map(|()| Node::start(args));
    Node::form_cluster(&[&primary, &other, &replica], 2);
    primary.connect().run_all("SET b 1; SET bar 1");
    ok(&other, "SET a 1");
    ok(&replica, &format!("CLUSTER REPLICATE {}", primary.id()));
    replica.catch_up(&primary);
    [primary, replica, other]
}

/// Assigns the slots from `first` to `last` to `node`, without their keys.
fn take(node: &Node, first: &str, last: &str) {
    let mut client = node.connect();
    // A running owner can repeat its claim between the two commands.
    eventually("the slots are assigned", || {
        client.run_all(&format!("CLUSTER DELSLOTSRANGE {first} {last}"));
        client.run(&format!("CLUSTER ADDSLOTSRANGE {first} {last}")) == "+OK\r\n"
    });
    client.run_all("CLUSTER BUMPEPOCH");
}

fn await_keys(node: &Node, count: i64) {
    eventually("the keys are deleted", || node.connect().run("DBSIZE") == format!(":{count}\r\n").as_str());
}

fn counters(node: &Node) -> [String; 2] {
    ["rollbacks", "rollbacks_unsaved"].map(|field| node.info(field))
}

#[test]
fn a_node_that_returns_after_its_slots_were_reassigned_keeps_its_data() {
    for (persistence, returning) in [(AOF, 0), (RDB, 1)] {
        let args = args(persistence);
        let [primary, replica, other] = &mut start(&args);
        let mut shard = [primary, replica];
        for node in shard.iter_mut().rev() {
            node.terminate();
        }
        take(other, "0", "8191");
        let node = &mut *shard[returning];
        node.restart(&args);
        assert_eq!(outcome(node, other), [1, 1]);
        assert_kept(node, "bar");
    }
}

#[test]
fn a_node_keeps_its_data_if_redis_has_taken_its_slots() {
    let args = args(AOF);
    let other = Node::redis(&["--cluster-enabled", "yes", "--repl-diskless-sync-delay", "0"]);
    let primary = Node::start(&args);
    Node::form_cluster(&[&primary, &other], 2);
    ok(&primary, "SET bar 1");
    primary.signal("STOP");
    take(&other, "0", "8191");
    primary.signal("CONT");
    assert_eq!(outcome(&primary, &other), [1, 1]);
    assert_kept(&primary, "bar");
}

#[test]
fn a_node_that_returns_to_fewer_slots_keeps_their_keys() {
    let args = args(AOF);
    let [primary, replica, other] = &mut start(&args);
    kill(replica);
    // A node that restarts may instead learn of the loss during its load, and then deletes nothing.
    primary.signal("STOP");
    take(other, SLOT, SLOT);
    primary.signal("CONT");
    await_keys(primary, 1);
    assert_eq!(counters(primary), ["1", "0"]);
    assert_kept(primary, "b");
}

#[test]
fn a_cache_reports_lost_slots_only_if_they_have_keys() {
    let [primary, replica, other] = &start(&args(&[]));
    take(other, "0", "99");
    let moved = format!("-MOVED 0 127.0.0.1:{}\r\n", other.port());
    eventually("the empty slots are lost", || primary.connect().call(&["GET", ""]) == moved.as_str());
    take(other, SLOT, SLOT);
    await_keys(primary, 1);
    replica.catch_up(primary);
    assert_eq!(counters(primary), ["1", "1"]);
    assert_eq!(counters(replica), ["0", "0"]);
    eventually("the log reports the loss", || primary.log().contains("Rollback: the keys of 1 slots"));
}

#[test]
fn migrated_slots_cause_no_rollback() {
    let [primary, replica, other] = &start(&args(AOF));
    ok(primary, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 4000 NODE {}", other.id()));
    await_keys(primary, 1);
    ok(primary, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 4001 8191 NODE {}", other.id()));
    for node in [primary, replica] {
        assert_eq!(outcome(node, other), [0, 0]);
    }
}

#[test]
fn a_demoted_primary_serves_no_sync_before_it_has_announced_its_role() {
    let [primary, _replica, other] = &start(&args(AOF));
    let mut mkfifo = std::process::Command::new("mkfifo");
    mkfifo.arg(primary.folder().join("nodes.conf.tmp"));
    eventually("saves hang", || mkfifo.status().unwrap().success());
    take(other, "0", "8191");
    eventually("it has the other shard's data", || primary.log().contains("sync: Finished with success"));
    assert_eq!(primary.connect().run("PSYNC ? -1"), "-NOMASTERLINK Can't SYNC before my role is announced\r\n");
}

#[test]
fn removing_a_node_names_its_rollback_files() {
    let [primary, replica, other] = start(&args(AOF));
    take(&other, "0", "8191");
    assert_eq!(outcome(&primary, &other), [1, 1]);
    assert_eq!(outcome(&replica, &other), [0, 0]);
    let output = tool(&format!("remove 127.0.0.1:{} {}", other.port(), primary.id()), &[]).unwrap();
    assert!(output.contains(&format!("{}/rollback", primary.folder().display())), "{output}");
    assert_eq!(files(&primary).len(), 1);
}
