//! Failovers of nodes that have just moved, loaded or begun to stop, or whose disk has failed.

use super::{is_in_sync, join, role};
use crate::common::{Node, eventually};
use std::fs;
use std::time::Duration;

const BASE: &str = "--cluster-enabled yes --data-cores 2 --repl-diskless-sync-delay 0";
const SNAPSHOTS: [&str; 2] = ["--save", "3600 1"];
const ALWAYS: [&str; 4] = ["--appendonly", "yes", "--appendfsync", "always"];

fn args<'a>(extra: &[&'a str]) -> Vec<&'a str> {
    BASE.split(' ').chain(extra.iter().copied()).collect()
}

fn start(args: &[&str]) -> [Node; 4] {
    join([(); 4].map(|()| Node::start(args)))
}

fn ok(node: &Node, command: &str) {
    assert_eq!(node.connect().run(command), "+OK\r\n", "{command}");
}

fn await_log(node: &Node, text: &str) {
    eventually(text, || node.log().contains(text));
}

fn await_service(node: &Node, key: &str) {
    eventually("the node serves", || node.connect().run(&format!("EXISTS {key}")).starts_with(b":"));
}

/// Sets `bar` on the first shard's primary, and waits for its replica.
fn replicate(primary: &Node, value: &str) {
    let mut client = primary.connect();
    assert_eq!(client.call(&["SET", "bar", value]), "+OK\r\n");
    assert_eq!(client.run("WAIT 1 0"), ":1\r\n");
}

fn kill(node: &mut Node) {
    node.signal("KILL");
    node.wait();
}

/// Waits until one of two nodes replicates the other, and checks that they have kept `key`.
fn assert_converges(shard: [&Node; 2], key: &str, value: &str) {
    eventually("the shard has converged", || shard.into_iter().any(is_in_sync));
    let primary = shard.into_iter().find(|node| role(node) == "master").unwrap();
    await_service(primary, key);
    assert_eq!(primary.connect().call(&["GET", key]).strings(), [value]);
}

/// Runs CLUSTER FAILOVER while the replica awaits a full sync, and then lets the sync start.
fn fail_over_before_sync(primary: &Node, replica: &Node) {
    eventually("the replica awaits its sync", || primary.info("connected_slaves") == "1");
    ok(replica, "CLUSTER FAILOVER");
    eventually("the failover ends", || role(primary) == "slave" || replica.log().contains("failover timed out"));
    ok(primary, "CONFIG SET repl-diskless-sync-delay 0");
}

#[test]
fn a_replica_from_a_busier_shard_does_not_take_over_before_its_sync() {
    let [busy, _voter, primary, replica] = &start(&args(&["--cluster-manual-failover-timeout", "1500"]));
    replicate(busy, &"x".repeat(100_000));
    ok(primary, "SET foo kept");
    ok(primary, "CONFIG SET repl-diskless-sync-delay 100");
    ok(replica, &format!("CLUSTER REPLICATE {}", primary.id()));
    fail_over_before_sync(primary, replica);
    assert_converges([primary, replica], "foo", "kept");
}

#[test]
fn a_replica_of_a_restarted_primary_does_not_take_over_before_its_sync() {
    let timing = ["--cluster-fast-failure-detection", "no", "--cluster-manual-failover-timeout", "1500"];
    let args = args(&[ALWAYS, timing].concat());
    let [primary, _, _, replica] = &mut start(&args);
    replicate(primary, &"x".repeat(100_000));
    kill(primary);
    primary.restart(&[&args[..], &["--repl-diskless-sync-delay", "100"]].concat());
    await_service(primary, "bar");
    ok(primary, "SET bar kept");
    fail_over_before_sync(primary, replica);
    assert_converges([primary, replica], "bar", "kept");
}

#[test]
fn an_abandoned_history_does_not_replace_a_later_snapshot() {
    let args = args(&SNAPSHOTS);
    let [old, _, _, new] = &mut start(&args);
    for node in [&*old, new] {
        ok(node, "CONFIG SET masteruser nobody masterauth wrong");
    }
    assert_eq!(old.connect().run("CLIENT KILL TYPE replica"), ":1\r\n");
    ok(old, &format!("SET bar {}", "x".repeat(1000)));
    ok(new, "CLUSTER FAILOVER FORCE");
    eventually("the roles are swapped", || new.connect().run("CLUSTER NODES").contains(&format!("slave {}", new.id())));
    await_service(new, "bar");
    ok(new, "SET bar kept");
    new.terminate();
    new.restart(&args);
    assert_eq!(old.connect().call(&["CONFIG", "SET", "masteruser", "", "masterauth", ""]), "+OK\r\n");
    assert_converges([old, new], "bar", "kept");
}

#[test]
fn a_replaced_primary_that_cannot_save_redirects_writes() {
    let [primary, _, _, replica] = &start(&args(&[]));
    eventually("saves fail", || fs::create_dir(primary.folder().join("nodes.conf.tmp")).is_ok());
    ok(replica, "CLUSTER FAILOVER");
    await_service(replica, "bar");
    assert_eq!(primary.connect().run("SET bar lost").text(), format!("-MOVED 5061 127.0.0.1:{}\r\n", replica.port()));
    eventually("the former primary replicates", || is_in_sync(primary));
}

#[test]
fn a_primary_with_a_hung_disk_stops_writes_before_it_is_replaced() {
    let [primary, _, _, replica] = &start(&args(&["--cluster-node-timeout", "2500"]));
    ok(primary, "CLUSTER SAVECONFIG");
    // Opening a FIFO for writing blocks until it has a reader.
    let mut mkfifo = std::process::Command::new("mkfifo");
    mkfifo.arg(primary.folder().join("nodes.conf.tmp"));
    eventually("saves hang", || mkfifo.status().unwrap().success());
    let mut saving = primary.connect();
    saving.begin("CLUSTER SAVECONFIG");
    let mut client = primary.connect();
    let mut acknowledged = 0;
    let mut increment = || acknowledged += i64::from(client.run("INCR bar").starts_with(b":"));
    eventually("the replica is promoted", || {
        increment();
        replica.connect().run("EXISTS bar").starts_with(b":")
    });
    increment();
    assert_eq!(replica.connect().run("INCRBY bar 0").int(), acknowledged);
    eventually("the former primary redirects", || client.run("INCR bar").starts_with(b"-MOVED"));
}

#[test]
fn a_primary_with_a_hung_log_stops_serving_before_it_is_replaced() {
    let folder = tempfile::tempdir().unwrap();
    let log = folder.path().join("log");
    let args = args(&["--cluster-node-timeout", "2500"]);
    let logging = [&args[..], &["--logfile", log.to_str().unwrap()]].concat();
    let [primary, _, _, replica] = &join([&logging, &args, &args, &args].map(|args| Node::start(args)));
    let mut clients = [(); 3].map(|()| primary.connect());
    clients.iter_mut().for_each(|client| client.run_all("PING"));
    replicate(primary, "old");
    // The log is reopened for each batch of records.
    let fifo = folder.path().join("fifo");
    assert!(std::process::Command::new("mkfifo").arg(&fifo).status().unwrap().success());
    fs::rename(fifo, &log).unwrap();
    let [logger, writer, reader] = &mut clients;
    logger.begin("BGSAVE");
    await_service(replica, "bar");
    writer.begin("SET bar lost");
    reader.begin("GET bar");
    assert!(!writer.is_readable_within(Duration::from_millis(300)), "{:?}", writer.reply());
    let _drain = fs::File::open(&log).unwrap();
    for reply in [writer.reply(), reader.reply()] {
        assert!(reply.starts_with(b"-MOVED") || reply.starts_with(b"-CLUSTERDOWN"), "{reply:?}");
    }
    assert_converges([primary, replica], "bar", "old");
}

/// Sends SIGTERM to a replica, and returns during its final save, which takes 4 s.
fn begin_slow_shutdown(primary: &Node, replica: &Node) {
    (0..40).for_each(|number| ok(primary, &format!("SET {{bar}}{number} x")));
    replicate(primary, "old");
    ok(replica, "CONFIG SET rdb-key-save-delay 100000");
    replica.signal("TERM");
    await_log(replica, "Saving the final RDB snapshot");
}

#[test]
fn a_stopping_replica_is_not_elected() {
    let args = args(&SNAPSHOTS);
    let [primary, _, _, replica] = &mut start(&args);
    begin_slow_shutdown(primary, replica);
    ok(primary, "SET bar kept");
    primary.terminate();
    replica.wait();
    replica.restart(&args);
    primary.restart(&args);
    assert_converges([primary, replica], "bar", "kept");
    assert!(!replica.log().contains("election won"));
}

#[test]
fn a_stopping_replica_neither_acknowledges_nor_accepts_a_promotion() {
    let [primary, replica] = &[(); 2].map(|()| Node::start(&args(&["--save", "3600 1", "--cluster-enabled", "no"])));
    replica.follow(primary);
    (0..500).for_each(|number| ok(primary, &format!("SET {number} x")));
    begin_slow_shutdown(primary, replica);
    let mut client = primary.connect();
    assert_eq!(client.run("SET bar new"), "+OK\r\n");
    assert_eq!(client.run("WAIT 1 300"), ":0\r\n");
    assert_eq!(replica.info("slave_priority"), "0");
    assert!(replica.connect().run("REPLICAOF NO ONE").contains("shutting down"));
    ok(replica, "SHUTDOWN ABORT");
    assert_eq!(client.run("WAIT 1 0"), ":1\r\n");
    ok(replica, "REPLICAOF NO ONE");
}

/// Stops a primary, kills its promoted replica before that has saved, and starts the replica again.
fn restart_successor_first(primary_args: &[&str]) -> [Node; 4] {
    let plain = args(&[]);
    let mut nodes = join([primary_args, &plain, &plain, &plain].map(Node::start));
    let [primary, _, _, replica] = &mut nodes;
    replicate(primary, "old");
    ok(replica, "SAVE");
    ok(primary, "SET {bar}expiring x PX 500");
    replicate(primary, "kept");
    primary.terminate();
    await_service(replica, "bar");
    kill(replica);
    replica.relaunch(&plain);
    eventually("the replica waits or serves", || {
        replica.log().contains("may have newer data") || replica.log().matches("Ready to accept").count() == 2
    });
    nodes
}

#[test]
fn a_successor_with_old_files_waits_for_the_former_primary() {
    for args in [args(&SNAPSHOTS), args(&ALWAYS)] {
        let [primary, _, _, replica] = &mut restart_successor_first(&args);
        primary.restart(&args);
        assert_converges([primary, replica], "bar", "kept");
    }
}

#[test]
fn a_replaced_primary_that_restarts_behind_a_partition_accepts_no_write() {
    let args = args(&ALWAYS);
    let [primary, second, third, replica] = &mut start(&args);
    replicate(primary, "kept");
    kill(primary);
    await_service(replica, "bar");
    let peers = [&*second, third, replica];
    peers.iter().for_each(|peer| peer.freeze());
    primary.restart(&args);
    eventually("the startup delay has passed", || primary.info("uptime_in_seconds").parse::<u32>().unwrap() >= 4);
    assert_eq!(primary.connect().run("SET bar lost"), "-CLUSTERDOWN The cluster is down\r\n");
    peers.iter().for_each(|peer| peer.signal("CONT"));
    assert_converges([primary, replica], "bar", "kept");
}

#[test]
fn an_operator_can_start_from_old_files() {
    let [primary, _, _, replica] = &restart_successor_first(&args(&SNAPSHOTS));
    assert!(replica.log().contains(&format!(":{}), which may have newer data", primary.port())));
    assert!(replica.connect().run("PSYNC ? -1").starts_with(b"-LOADING"));
    ok(replica, "CONFIG SET cluster-startup-wait 0");
    await_service(replica, "bar");
    assert_eq!(replica.connect().run("GET bar").strings(), ["old"]);
}

#[test]
fn the_successor_of_a_failed_primary_saves_a_snapshot() {
    let [primary, _, _, replica] = &mut start(&args(&SNAPSHOTS));
    replicate(primary, "kept");
    kill(primary);
    await_log(replica, "DB saved on disk");
    assert_eq!(replica.info("rdb_changes_since_last_save"), "0");
}

#[test]
fn a_manual_failover_counts_slow_votes_from_redis() {
    let args = args(&[]);
    let redis = || Node::redis(&["--cluster-enabled", "yes"]);
    let [_primary, first, second, replica] = &join([Node::start(&args), redis(), redis(), Node::start(&args)]);
    [first, second].into_iter().for_each(Node::freeze);
    ok(replica, "CLUSTER FAILOVER");
    await_log(replica, "Starting a failover election");
    std::thread::sleep(Duration::from_millis(600));
    [first, second].into_iter().for_each(|voter| voter.signal("CONT"));
    eventually("the failover ends", || role(replica) == "master" || replica.log().contains("failover timed out"));
    assert_eq!(role(replica), "master");
}

#[test]
fn a_restarted_primary_resumes_while_other_shards_take_epochs() {
    for signal in ["KILL", "STOP"] {
        let args = args(&ALWAYS);
        let [primary, second, third, replica] = &mut start(&args);
        replicate(primary, "kept");
        replica.signal(signal);
        kill(primary);
        let bump = || [&*second, third].map(|node| node.connect().run("CLUSTER BUMPEPOCH"));
        bump();
        primary.restart(&args);
        eventually("the primary serves", || {
            bump();
            std::thread::sleep(Duration::from_millis(100));
            primary.connect().run("CLUSTER INFO").contains("cluster_state:ok")
        });
        assert!(!primary.log().contains("Starting a failover election"));
        await_service(primary, "bar");
        assert_eq!(primary.connect().run("GET bar").strings(), ["kept"]);
    }
}

#[test]
fn a_stalled_redis_replica_does_not_replace_a_primary_that_serves_again() {
    let timeout = ["--cluster-node-timeout", "600000"];
    let args = args(&[&ALWAYS[..], &timeout].concat());
    let [first, second, third] = [(); 3].map(|()| Node::start(&args));
    let redis = Node::redis(&[&["--cluster-enabled", "yes"][..], &timeout].concat());
    let [primary, second, third, replica] = &mut join([first, second, third, redis]);
    let is_flagged = |voter: &Node| voter.connect().run("CLUSTER NODES").contains("master,fail ");
    replicate(primary, "old");
    replica.signal("STOP");
    kill(primary);
    eventually("the crash is detected", || is_flagged(second) && is_flagged(third));
    primary.restart(&args);
    await_service(primary, "bar");
    ok(primary, "SET bar kept");
    eventually("the voters end the failover", || !is_flagged(second) && !is_flagged(third));
    replica.signal("CONT");
    assert_converges([primary, replica], "bar", "kept");
}
