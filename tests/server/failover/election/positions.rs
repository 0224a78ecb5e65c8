//! The newest reachable copy of a shard's data wins, whatever its role and however its node started.

use super::role;
use super::shard::*;
use crate::administration::cluster_tool::tool;
use crate::common::{Node, eventually};
use std::time::{Duration, Instant};

/// Writes 101 keys, of which `lagging` gets only the first.
fn write_past(primary: &Node, lagging: &Node) {
    eventually("a write is confirmed", || primary.connect().run("SET bar 1") == "+OK\r\n");
    lagging.catch_up(primary);
    break_link(lagging);
    fill(primary, 100);
}

#[test]
fn a_former_primary_with_the_confirmed_writes_outranks_a_lagging_replica() {
    let args = args("3000", &[SNAPSHOTS, &["--ack-policy", "replicas", "1"]]);
    let [former, _, _, lagging, successor] = &mut start(&args);
    write_past(former, lagging);
    ok(successor, "CLUSTER FAILOVER");
    eventually("the roles are swapped", || role(former) == "slave" && role(successor) == "master");
    former.catch_up(successor);
    await_row(lagging, &lagging.id(), &format!("slave {}", successor.id()));
    former.terminate();
    kill([successor]);
    boot(former, &args);
    repair_link(lagging);
    assert_eq!(await_leader(&[former, lagging]).connect().run("DBSIZE").int(), 101);
}

#[test]
fn a_replica_that_restarts_from_its_aof_outranks_a_lagging_one() {
    let args = args("3000", &[ALWAYS, &["--ack-policy", "replicas-disk", "1"]]);
    let [primary, _, _, lagging, confirming] = &mut start(&args);
    write_past(primary, lagging);
    kill([primary, confirming]);
    boot(confirming, &args);
    repair_link(lagging);
    assert_eq!(await_leader(&[confirming, lagging]).connect().run("DBSIZE").int(), 101);
}

#[test]
fn recover_promotes_the_later_history_despite_its_lower_offset() {
    // With two primaries, the loss of one is the loss of the majority.
    let mut nodes = [(); 4].map(|()| Node::start(&args("2000", &[])));
    Node::form_cluster(&nodes.each_ref(), 2);
    for replica in &nodes[2..] {
        attach(replica, &nodes[0], &nodes);
    }
    let [stale, other, successor, current] = &mut nodes;
    write(stale, "old", 2);
    for node in [&*stale, successor, current] {
        break_link(node);
    }
    write(stale, &"abandoned".repeat(1000), 0);
    let successor_id = successor.id();
    ok(successor, "CLUSTER FAILOVER TAKEOVER");
    for observer in [&*stale, other, current] {
        for replica in [&*stale, current] {
            await_row(observer, &replica.id(), &format!("slave {successor_id}"));
        }
    }
    repair_link(current);
    eventually("the successor serves", || serves(successor));
    write(successor, "new", 1);
    kill([successor]);
    for observer in [&*stale, other, current] {
        await_row(observer, &successor_id, "disconnected");
    }
    tool(&format!("recover 127.0.0.1:{} --yes", other.port()), &[]).unwrap();
    repair_link(stale);
    let value = converged_value(&[stale, current]).unwrap();
    assert!(value == "new", "the shard has the value {value:.9}");
}

#[test]
fn a_primary_that_was_restored_outranks_the_history_that_it_abandoned() {
    // The primary restarts before any failover.
    let args = args("60000", &[SNAPSHOTS, &["--cluster-fast-failure-detection", "no"]]);
    let [primary, _, _, replica] = &mut start(&args);
    let backup = tempfile::tempdir().unwrap();
    write(primary, "old", 1);
    primary.terminate();
    copy_files(primary.folder(), backup.path());
    boot(primary, &args);
    assert_eq!(await_leader(&[primary, replica]).port(), primary.port());
    write(primary, &"abandoned".repeat(1000), 1);
    break_link(replica);

    // The second start from the same files begins another history with a lower offset, unaware of the first.
    primary.terminate();
    replica.signal("STOP");
    copy_files(backup.path(), primary.folder());
    boot(primary, &[&args[..], &["--cluster-startup-wait", "0"]].concat());
    eventually("the restored primary serves", || serves(primary));
    write(primary, "new", 0);
    replica.signal("CONT");
    primary.terminate();
    boot(primary, &args);
    eventually("the shard serves", || serves(primary) || serves(replica));
    repair_link(replica);
    let value = converged_value(&[primary, replica]).unwrap();
    assert!(value == "new", "the shard has the value {value:.9}");
}

#[test]
fn a_clone_of_a_running_primary_is_ignored() {
    let args = args("3000", &[SNAPSHOTS]);
    let [primary, second, third, replica] = &start(&args);
    let copy = tempfile::tempdir().unwrap();
    write(primary, "0", 1);
    primary.connect().run_all("SAVE; CLUSTER SAVECONFIG");
    copy_files(primary.folder(), copy.path());
    write(primary, "1", 1);
    let clone = Node::spawn_under(&["env"], &[&args[..], &["--dir", copy.path().to_str().unwrap()]].concat());
    await_listening(&clone);

    // Write for longer than the node timeout.
    let (mut client, mut value, began) = (primary.connect(), 1, Instant::now());
    while began.elapsed() < Duration::from_secs(5) {
        value += 1;
        assert_eq!(client.run("INCR bar"), format!(":{value}\r\n").as_str());
        std::thread::sleep(Duration::from_millis(2));
    }
    for node in [second, third, replica] {
        assert_eq!(node.connect().run("GET bar"), format!("-MOVED 5061 127.0.0.1:{}\r\n", primary.port()).as_str());
    }
    assert_eq!(converged_value(&[primary, replica]), Some(value.to_string()));
}
