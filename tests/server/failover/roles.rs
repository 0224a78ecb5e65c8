//! Role changes unblock waiting clients and lose no acknowledged writes.

use crate::common::{Node, eventually};
use std::time::{Duration, Instant};

const CLUSTER: [&str; 8] =
    ["--cluster-enabled", "yes", "--data-cores", "2", "--pin-cores", "no", "--repl-diskless-sync-delay", "0"];

/// Disables fast failover, which on a busy machine could promote the replica before its primary has restarted.
const SLOW_FAILOVER: [&str; 2] = ["--cluster-fast-failure-detection", "no"];

/// Starts three primaries and a replica of the first. The first primary owns the slot of `bar`.
fn cluster(extra: &[&str]) -> [Node; 4] {
    let args = [&CLUSTER[..], extra].concat();
    let nodes = [(); 4].map(|()| Node::start(&args));
    Node::form_cluster(&nodes.each_ref(), 3);
    let primary = nodes[0].id();
    assert_eq!(nodes[3].connect().run(&format!("CLUSTER REPLICATE {primary}")), "+OK\r\n");
    eventually("the replica has its primary's data", || is_in_sync(&nodes[3]));
    let known = format!("slave {primary} ");
    for node in &nodes {
        eventually("all nodes know the replica", || node.connect().run("CLUSTER NODES").contains(&known));
    }
    nodes
}

fn is_in_sync(node: &Node) -> bool {
    node.connect().run("INFO replication").contains("master_link_status:up")
}

fn role(node: &Node) -> String {
    node.connect().run("ROLE").strings().remove(0)
}

const UNBLOCKED: &str =
    "-UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)\r\n";

#[test]
fn wait_ends_when_its_primary_becomes_a_replica() {
    let other = Node::start(&[]);
    for cores in ["1", "3"] {
        let node = Node::start(&["--data-cores", cores, "--pin-cores", "no"]);
        let mut waiting = node.connect();
        assert_eq!(waiting.run("SET a 1"), "+OK\r\n");
        waiting.begin("WAIT 5 0");
        let mut client = node.connect();
        eventually("the client blocks", || client.run("INFO clients").contains("blocked_clients:1"));
        assert_eq!(client.run(&format!("REPLICAOF 127.0.0.1 {}", other.port())), "+OK\r\n");
        assert_eq!(waiting.read_to_end(), UNBLOCKED);
        assert!(client.run("INFO clients").contains("blocked_clients:0"));
    }
}

#[test]
fn writes_wait_for_the_outcome_of_a_failover() {
    for cores in ["1", "3"] {
        let [primary, replica] = [(); 2].map(|()| Node::start(&["--data-cores", cores, "--pin-cores", "no"]));
        replica.follow(&primary);
        replica.freeze();
        let [mut admin, mut early, mut late] = [(); 3].map(|()| primary.connect());
        assert_eq!(admin.run("SET unacknowledged 1"), "+OK\r\n");
        assert_eq!(admin.run(&format!("FAILOVER TO 127.0.0.1 {} TIMEOUT 300 FORCE", replica.port())), "+OK\r\n");
        early.begin("SET early 1");
        eventually("the primary is demoted", || primary.info("master_failover_state") == "failover-in-progress");
        late.begin("SET late 1");
        assert!(!late.is_readable_within(Duration::from_millis(200)));
        assert_eq!(admin.run("FAILOVER ABORT"), "+OK\r\n");
        assert_eq!(early.reply(), "+OK\r\n");
        assert_eq!(late.reply(), "+OK\r\n");
        replica.signal("CONT");
    }
}

#[test]
fn writes_are_rejected_if_the_target_of_a_failover_never_answers() {
    let [primary, replica] = [(); 2].map(|()| Node::start(&[]));
    replica.follow(&primary);
    replica.freeze();
    let mut client = primary.connect();
    client.run_all(&format!("FAILOVER TO 127.0.0.1 {} TIMEOUT 1 FORCE", replica.port()));
    assert!(client.run("SET a 1").starts_with(b"-READONLY"));
    assert_eq!(client.run("REPLICAOF NO ONE"), "-ERR REPLICAOF not allowed while failing over.\r\n");
    client.run_all("FAILOVER ABORT; SET a 1");
    replica.signal("CONT");
}

#[test]
fn wait_ends_when_its_cluster_primary_is_replaced() {
    let [primary, _second, _third, replica] = cluster(&[]);
    let mut waiting = primary.connect();
    assert_eq!(waiting.run("SET bar 1"), "+OK\r\n");
    waiting.begin("WAIT 5 0");
    eventually("the client blocks", || primary.connect().run("INFO clients").contains("blocked_clients:1"));
    assert_eq!(replica.connect().run("CLUSTER FAILOVER TAKEOVER"), "+OK\r\n");
    assert_eq!(waiting.read_to_end(), UNBLOCKED);
}

#[test]
fn a_replaced_primary_gives_its_successor_the_slots_that_it_missed() {
    let [primary, _second, _third, replica] = cluster(&[]);
    assert_eq!(primary.connect().run("SET bar 1"), "+OK\r\n");
    let mut client = replica.connect();
    client.begin("CLUSTER DELSLOTS 5061");
    assert_eq!(client.run("CLUSTER FAILOVER TAKEOVER"), "+OK\r\n");
    eventually("the old primary replicates the new one", || role(&primary) == "slave" && is_in_sync(&primary));
    eventually("the new primary has the slot", || replica.connect().run("GET bar") == "$1\r\n1\r\n");
}

/// A link is up as soon as a partial resync is accepted, before the missed writes are applied.
fn await_offset(replica: &Node, primary: &Node) {
    eventually("the replica catches up", || replica.info("master_repl_offset") == primary.info("master_repl_offset"));
}

/// Kills the first primary once its replica has caught up, and restarts it immediately.
fn crash(nodes: &mut [Node; 4], extra: &[&str]) {
    let [primary, .., replica] = nodes;
    await_offset(replica, primary);
    primary.signal("KILL");
    primary.wait();
    primary.restart(&[&CLUSTER[..], extra].concat());
}

#[test]
fn primary_restarted_with_stale_data_yields_to_replica() {
    for saves in [&[][..], &["--save", "1000 1"]] {
        let mut nodes = cluster(saves);
        let mut client = nodes[0].connect();
        assert_eq!(client.run("SET bar old"), "+OK\r\n");
        if !saves.is_empty() {
            assert_eq!(client.run("SAVE"), "+OK\r\n");
        }
        assert_eq!(client.run("SET bar new"), "+OK\r\n");
        crash(&mut nodes, saves);
        let [primary, .., replica] = &nodes;
        eventually("the replica serves", || replica.connect().run("GET bar").strings() == ["new"]);
        eventually("the old primary replicates the new one", || role(primary) == "slave" && is_in_sync(primary));
        await_offset(primary, replica);
        let mut follower = primary.connect();
        follower.run("READONLY");
        assert_eq!(follower.run("GET bar").strings(), ["new"]);
    }
}

#[test]
fn demoted_primary_keeps_expired_snapshot_keys() {
    let saves = ["--save", "1000 1"];
    let mut nodes = cluster(&saves);
    let mut client = nodes[0].connect();
    assert_eq!(client.run("SET bar session PX 3000"), "+OK\r\n");
    assert_eq!(client.run("SAVE"), "+OK\r\n");
    assert_eq!(client.run("PERSIST bar"), ":1\r\n");
    std::thread::sleep(Duration::from_secs(3));
    crash(&mut nodes, &saves);
    eventually("the old primary replicates the new one", || role(&nodes[0]) == "slave" && is_in_sync(&nodes[0]));
    let mut follower = nodes[0].connect();
    follower.run("READONLY");
    eventually("the old primary has the key", || follower.run("GET bar") == "$7\r\nsession\r\n");
}

#[test]
fn primary_restarted_with_all_data_keeps_role() {
    let aof_args = [&SLOW_FAILOVER[..], &["--appendonly", "yes"]].concat();
    let mut nodes = cluster(&aof_args);
    assert_eq!(nodes[0].connect().run("SET bar new"), "+OK\r\n");
    crash(&mut nodes, &aof_args);
    let [primary, .., replica] = &nodes;
    eventually("the node serves requests", || primary.connect().run("GET bar").strings() == ["new"]);
    eventually("the replica is back", || role(replica) == "slave" && is_in_sync(replica));
}

#[test]
fn primary_keeps_role_after_clean_restart() {
    let saves = [&SLOW_FAILOVER[..], &["--save", "1000 1"]].concat();
    let mut nodes = cluster(&saves);
    assert_eq!(nodes[0].connect().run("SET bar new"), "+OK\r\n");
    let [primary, .., replica] = &mut nodes;
    assert!(primary.terminate().success());
    primary.restart(&[&CLUSTER[..], &saves].concat());
    eventually("the node serves requests", || primary.connect().run("GET bar").strings() == ["new"]);
    eventually("the replica is back", || role(replica) == "slave" && is_in_sync(replica));
    assert!(primary.connect().run("INFO stats").contains("sync_partial_ok:1\r\n"));
}

#[test]
fn writes_resume_immediately_after_short_stall() {
    let node = Node::start_cluster(&["--data-cores", "2", "--pin-cores", "no", "--enable-debug-command", "yes"]);
    let (mut sleeper, mut client) = (node.connect(), node.connect());
    // If the node delayed writes for a fixed time after each stall, the delays would total six seconds. Checking only the total
    // tolerates one slow reply.
    let mut total_delay = Duration::ZERO;
    for _ in 0..3 {
        assert_eq!(sleeper.run("DEBUG SLEEP 1.6"), "+OK\r\n");
        let resumed = Instant::now();
        assert_eq!(client.run("SET a 1"), "+OK\r\n");
        total_delay += resumed.elapsed();
    }
    assert!(total_delay < Duration::from_secs(4), "{total_delay:?}");
}
