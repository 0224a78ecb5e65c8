//! Shards and whole clusters that start from their files: they keep what an operator has put there, and serve again by themselves.

use super::role;
use super::shard::*;
use crate::common::{Node, eventually};
use std::fs;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Generous for a node timeout of 2 s.
const RECOVERY: Duration = Duration::from_secs(15);

/// Starts a stopped shard. No election is possible until its two nodes are connected.
fn boot_shard([primary, second, third, replica]: &mut [Node; 4], args: &[&str]) {
    second.signal("STOP");
    third.signal("STOP");
    boot(replica, args);
    boot(primary, args);
    await_row(replica, &primary.id(), " connected");
    second.signal("CONT");
    third.signal("CONT");
}

#[test]
fn elections_at_the_first_site_do_not_undo_a_takeover_at_the_second() {
    let args = args("2000", &[ALWAYS]);
    let mut nodes = [(); 7].map(|()| Node::start(&args));
    Node::form_cluster(&nodes.each_ref(), 3);
    for (replica, primary) in [(3, 0), (4, 0), (5, 1), (6, 2)] {
        attach(&nodes[replica], &nodes[primary], &nodes);
    }
    let [primary, second, third, replica, remote @ ..] = &mut nodes;
    let primary_id = primary.id();
    write(primary, "old", 2);
    kill([primary, second, third, replica]);
    for node in &*remote {
        ok(node, "CLUSTER FAILOVER TAKEOVER");
        for observer in &*remote {
            await_row(observer, &node.id(), "master -");
        }
    }
    eventually("the second site serves", || serves(&remote[0]));
    write(&remote[0], "new", 0);

    // The first site boots behind a partition, and one of its primaries is late.
    for node in &*remote {
        node.signal("STOP");
    }
    for node in [&mut *second, third, replica] {
        boot(node, &args);
    }
    await_row(replica, &primary_id, "master,fail ");
    boot(primary, &args);
    // Whether or not that has caused an election, these reach a higher epoch than one step above the last shared one.
    for _ in 0..2 {
        let leader = await_leader(&[primary, replica]);
        let follower = if leader.port() == primary.port() { &*replica } else { &*primary };
        for voter in [leader, second, third] {
            await_row(voter, &follower.id(), &format!("slave {}", leader.id()));
        }
        // The follower may be the last to clear the leader's failure.
        await_row(follower, &leader.id(), "master - ");
        ok(follower, "CLUSTER FAILOVER");
        eventually("the roles are swapped", || role(leader) == "slave");
    }
    for node in &*remote {
        node.signal("CONT");
    }
    assert_eq!(converged_value(&[primary, replica, &remote[0]]).as_deref(), Some("new"));
}

#[test]
fn a_restart_before_the_first_write_does_not_undo_a_takeover() {
    let args = args("2000", &[ALWAYS]);
    let [primary, second, third, replica, remote] = &mut start(&args);
    write(primary, "old", 2);
    break_link(replica);
    write(primary, "kept", 1);
    kill([primary, second, third, replica]);
    ok(remote, "CLUSTER FAILOVER TAKEOVER");
    remote.terminate();
    for node in [second, third, &mut *replica] {
        boot(node, &args);
    }
    write(await_leader(&[replica]), "abandoned", 0);
    boot(remote, &args);
    assert_eq!(converged_value(&[remote, replica]).as_deref(), Some("kept"));
}

#[test]
fn a_replica_that_stops_right_after_its_first_sync_can_be_elected() {
    let args = args("2000", &[ALWAYS]);
    let mut nodes = [(); 4].map(|()| Node::start(&args));
    Node::form_cluster(&nodes.each_ref(), 3);
    let [primary, _, _, replica] = &mut nodes;
    write(primary, "kept", 0);
    ok(replica, &format!("CLUSTER REPLICATE {}", primary.id()));
    write(primary, "kept", 1);
    replica.terminate();
    kill([primary]);
    boot(replica, &args);
    assert_eq!(converged_value(&[replica]).as_deref(), Some("kept"));
}

#[test]
fn a_new_voter_does_not_wait_for_a_replica_that_never_stood() {
    let args = args("600000", &[]);
    let mut nodes = [(); 6].map(|()| Node::start(&args));
    Node::form_cluster(&nodes.each_ref(), 3);
    for (replica, primary) in [(3, 0), (4, 0), (5, 1)] {
        attach(&nodes[replica], &nodes[primary], &nodes);
    }
    let [primary, voter, _, replica, sibling, standby] = &mut nodes;
    let await_vote = |node: &Node| {
        eventually("the new voter has no open vote", || {
            let conf = fs::read_to_string(node.folder().join("nodes.conf")).unwrap();
            conf.contains("myself,master") && !conf.contains(" vote ")
        });
    };
    write(primary, "kept", 2);
    kill([sibling]);
    ok(standby, "CLUSTER FAILOVER");
    await_vote(standby);
    eventually("the roles are swapped", || role(voter) == "slave");
    voter.catch_up(standby);
    kill([standby]);
    await_vote(voter);
    kill([primary]);
    assert_eq!(converged_value(&[replica]).as_deref(), Some("kept"));
}

#[test]
fn a_replica_fails_over_early_right_after_a_resync() {
    let mut nodes = start(&args("600000", &[]));
    let [former, _, _, primary] = &mut nodes;
    write(former, "kept", 1);
    ok(primary, "CLUSTER FAILOVER");
    eventually("the roles are swapped", || role(former) == "slave");
    former.catch_up(primary);
    former.connect().run_all("CONFIG SET masterauth wrong; CLIENT KILL TYPE master");
    eventually("the replica is refused", || former.log().contains("Unable to AUTH"));
    sleep(Duration::from_millis(500));
    assert_eq!(former.connect().call(&["CONFIG", "SET", "masterauth", ""]), "+OK\r\n");
    eventually("the link is up", || former.info("master_link_status") == "up");
    kill([primary]);
    eventually("the replica is promoted", || role(former) == "master");
}

#[test]
fn a_seed_file_outranks_a_replica_that_has_only_received_pings() {
    let standalone = Node::start(&[]);
    standalone.connect().run_all("SET bar seed; SAVE");
    let args = args("20000", &[SNAPSHOTS, &["--repl-ping-replica-period", "1"]]);
    let mut nodes = start(&args);
    let [primary, _, _, replica] = &mut nodes;
    eventually("the replica has a PING", || replica.info("master_repl_offset") != "0");
    replica.terminate();
    primary.terminate();
    fs::copy(standalone.folder().join("dump.rdb"), primary.folder().join("dump.rdb")).unwrap();
    boot_shard(&mut nodes, &args);
    assert_eq!(converged_value(&[&nodes[0], &nodes[3]]).as_deref(), Some("seed"));
}

#[test]
fn the_file_of_a_full_sync_does_not_bring_back_the_keys_of_a_cache() {
    let args = args("20000", &[]);
    let mut nodes = start(&args);
    let [primary, _, _, replica] = &mut nodes;
    write(primary, "deleted", 1);
    // Force another full sync, whose file has the key.
    replica.terminate();
    _ = fs::remove_file(replica.folder().join("dump.rdb"));
    replica.restart(&args);
    replica.catch_up(primary);
    assert_eq!(primary.connect().run("DEL bar").int(), 1);
    replica.catch_up(primary);
    replica.terminate();
    primary.terminate();
    boot_shard(&mut nodes, &args);
    assert_eq!(converged_value(&[&nodes[0], &nodes[3]]), None);
}

#[test]
fn a_node_that_is_ahead_is_not_given_up_without_a_majority() {
    let args = args("2000", &[SNAPSHOTS, &["--cluster-manual-failover-timeout", "1000"]]);
    let [primary, second, third, replica] = &mut start(&args);
    fill(primary, 100);
    write(primary, "kept", 1);
    ok(replica, "CONFIG SET rdb-key-save-delay 1000000");
    primary.terminate();
    eventually("the replica takes over", || serves(replica));
    kill([second, third, replica]);
    boot(primary, &args);
    boot(replica, &args);
    // Outlast two node timeouts and an attempt to hand over.
    sleep(Duration::from_secs(8));
    boot(second, &args);
    boot(third, &args);
    assert_eq!(await_leader(&[primary, replica]).connect().run("DBSIZE").int(), 101);
}

/// Restarts the primary from a snapshot that lacks the last write, while its replica cannot save and the other primaries are down.
/// Returns the folder that makes the saves fail.
fn restart_behind_a_replica_that_cannot_save(nodes: &mut [Node; 4], args: &[&str]) -> PathBuf {
    let [primary, second, third, replica] = nodes;
    write(primary, "old", 1);
    ok(primary, "SAVE");
    write(primary, "kept", 1);
    kill([primary, second, third]);
    let obstacle = replica.folder().join("nodes.conf.tmp");
    eventually("saves fail", || fs::create_dir(&obstacle).is_ok());
    assert!(replica.connect().run("CLUSTER SAVECONFIG").starts_with(b"-"));
    // After a pause, the replica has not yet missed the majority.
    replica.signal("STOP");
    boot(primary, args);
    sleep(Duration::from_secs(3));
    replica.signal("CONT");
    // Outlast an attempt to hand over, and a full sync.
    sleep(Duration::from_secs(4));
    obstacle
}

fn count_pongs(node: &Node) -> u64 {
    let info = node.connect().run("CLUSTER INFO").text();
    info.lines().find_map(|line| line.strip_prefix("cluster_stats_messages_pong_received:")?.parse().ok()).expect(&info)
}

#[test]
fn a_replica_that_cannot_save_is_not_given_up_without_a_majority() {
    let args = args("2000", &[SNAPSHOTS, &["--cluster-manual-failover-timeout", "1000"]]);
    let nodes = &mut start(&args);
    let obstacle = restart_behind_a_replica_that_cannot_save(nodes, &args);
    let [primary, second, third, replica] = nodes;
    assert!(primary.connect().run("DBSIZE").starts_with(b"-LOADING"));
    fs::remove_dir(obstacle).unwrap();
    eventually("saves succeed", || replica.connect().run("CLUSTER SAVECONFIG") == "+OK\r\n");
    // The primary learns of that in its next poll. Each poll is followed by a ping, and one pong may already be in flight.
    let pongs = count_pongs(primary);
    eventually("the primary has polled the replica", || count_pongs(primary) >= pongs + 2);
    boot(second, &args);
    boot(third, &args);
    assert_eq!(await_leader(&[primary, replica]).connect().run("GET bar").strings(), ["kept"]);
}

#[test]
fn a_replica_that_cannot_save_is_given_up_once_a_majority_is_back() {
    let args = args("2000", &[SNAPSHOTS, &["--cluster-manual-failover-timeout", "1000"]]);
    let nodes = &mut start(&args);
    restart_behind_a_replica_that_cannot_save(nodes, &args);
    let [primary, second, third, _] = nodes;
    boot(second, &args);
    boot(third, &args);
    assert_serves_within(primary, RECOVERY);
    assert_eq!(primary.connect().run("GET bar").strings(), ["old"]);
}

#[test]
fn a_former_primary_replaces_its_dead_successor() {
    let args = args("2000", &[SNAPSHOTS]);
    let [primary, second, third, replica] = &mut start(&args);
    write(primary, "kept", 1);
    primary.terminate();
    eventually("the replica takes over", || serves(replica));
    for voter in [second, third] {
        await_row(voter, &replica.id(), "master -");
    }
    replica.signal("STOP");
    boot(primary, &args);
    assert_serves_within(primary, RECOVERY);
    assert_eq!(primary.connect().run("GET bar").strings(), ["kept"]);
}

#[test]
fn a_replica_that_failed_long_ago_does_not_delay_the_restart_of_a_cache() {
    let args = args("5000", &[]);
    let [primary, second, third, replica] = &mut start(&args);
    write(primary, "cached", 1);
    let replica_id = replica.id();
    kill([replica]);
    for node in [&*primary, second, third] {
        await_row(node, &replica_id, "slave,fail ");
    }
    // The flag comes at once after a crash, but a node is given up only after the node timeout.
    sleep(Duration::from_secs(6));
    primary.terminate();
    boot(primary, &args);
    // It takes about 2 s, whereas a wait for the replica would take 10 s.
    assert_serves_within(primary, Duration::from_secs(7));
}

#[test]
fn a_restarted_replica_with_recent_data_is_elected() {
    let args = args("2000", &[SNAPSHOTS]);
    let [primary, _, _, replica] = &mut start(&args);
    write(primary, "kept", 1);
    replica.terminate();
    kill([primary]);
    boot(replica, &args);
    assert_serves_within(replica, RECOVERY);
    assert_eq!(replica.connect().run("GET bar").strings(), ["kept"]);
}

#[test]
fn a_restarted_replica_with_old_data_is_elected_only_over_an_empty_primary() {
    // Data is valid for a ping period and two node timeouts, which is 4 s.
    let cache = args("1500", &[&["--cluster-replica-validity-factor", "1", "--repl-ping-replica-period", "1"]]);
    let persistent = [&cache, SNAPSHOTS].concat();
    let [primary, _, _, replica] = &mut super::join([&cache, &cache, &cache, &persistent].map(|it| Node::start(it)));
    write(primary, "kept", 1);
    replica.terminate();
    sleep(Duration::from_secs(6));
    kill([primary]);
    boot(replica, &persistent);
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(4) {
        assert!(!serves(replica), "a replica with old data was elected");
        sleep(Duration::from_millis(50));
    }
    boot(primary, &cache);
    assert_eq!(converged_value(&[primary, replica]).as_deref(), Some("kept"));
}

#[test]
fn a_restarted_replica_does_not_stand_against_a_valkey_primary_that_is_back() {
    let args = args("60000", &[ALWAYS]);
    let valkey = [&["--cluster-enabled", "yes", "--repl-diskless-sync-delay", "0"], ALWAYS].concat();
    let [second, third, replica] = [(); 3].map(|()| Node::start(&args));
    let [primary, _, _, replica] = &mut super::join([Node::newer("valkey-server", &valkey), second, third, replica]);
    write(primary, "old", 1);
    replica.terminate();
    write(primary, "kept", 0);
    kill([primary]);
    boot(replica, &args);
    eventually("the replica waits", || replica.log().contains("may lack writes"));
    // Valkey reports offset 0 after it has loaded an AOF.
    primary.restart_newer("valkey-server", &valkey);
    assert_eq!(await_leader(&[primary, replica]).connect().run("GET bar").strings(), ["kept"]);
    // Once it is in sync again, it may stand for as long as the primary is marked FAIL.
    let log = replica.log();
    let (_, since_restart) = log.rsplit_once("Node configuration loaded").unwrap();
    let while_stale = since_restart.split("sync: Finished with success").next().unwrap();
    assert!(!while_stale.contains("Starting a failover election"));
}
