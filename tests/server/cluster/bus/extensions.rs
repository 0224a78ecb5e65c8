//! Cluster features introduced by Redis 7.2 and Valkey, tested among coreslot nodes and in mixed clusters. The tests never
//! connect to the client addresses that the nodes announce.

use crate::common::client::Client;
use crate::common::{Node, eventually};
use std::net::TcpStream;
use std::time::{Duration, Instant};

const ARGS: [&str; 6] = ["--cluster-enabled", "yes", "--repl-diskless-sync-delay", "0", "--save", ""];

fn ours() -> Node {
    Node::start(&ARGS)
}

fn redis_8() -> Node {
    Node::newer("redis-server", &ARGS)
}

fn valkey() -> Node {
    Node::newer("valkey-server", &ARGS)
}

fn ok(node: &Node, line: &str) {
    assert_eq!(node.connect().run(line), "+OK\r\n", "{line}");
}

fn await_reply(node: &Node, line: &str, text: &str) {
    let mut client = node.connect();
    eventually(&format!("{line} contains {text:?}"), || client.run(line).contains(text));
}

fn shard(node: &Node) -> String {
    node.connect().run("CLUSTER MYSHARDID").strings().concat()
}

fn await_replication(replica: &Node, primary: &Node) {
    await_reply(replica, "INFO replication", "master_link_status:up");
    await_reply(primary, &format!("CLUSTER REPLICAS {}", primary.id()), &replica.id());
}

fn replicate(replica: &Node, primary: &Node) {
    ok(replica, &format!("CLUSTER REPLICATE {}", primary.id()));
    await_replication(replica, primary);
}

fn fail_over(replica: &Node, primary: &Node) {
    ok(replica, "CLUSTER FAILOVER");
    await_replication(primary, replica);
}

fn check_forget(peer: Node) {
    let (node, leaving) = (ours(), [ours(), ours()]);
    Node::form_cluster(&[&node, &peer, &leaving[0], &leaving[1]], 2);
    for (first, second, id) in [(&node, &peer, leaving[0].id()), (&peer, &node, leaving[1].id())] {
        ok(first, &format!("CLUSTER FORGET {id}"));
        let mut client = second.connect();
        eventually("the other node also forgets the ID", || !client.run("CLUSTER NODES").contains(&id));
        ok(second, &format!("CLUSTER FORGET {id}"));
    }
}

#[test]
fn forget_propagates() {
    [ours(), redis_8(), valkey()].into_iter().for_each(check_forget);
}

#[test]
fn redis_7_0_reintroduces_a_forgotten_node_after_the_blacklist_ttl() {
    let (node, peer, leaving) = (ours(), Node::redis(&ARGS), ours());
    Node::form_cluster(&[&node, &peer, &leaving], 2);
    ok(&node, "CONFIG SET cluster-blacklist-ttl 3");
    let start = Instant::now();
    ok(&node, &format!("CLUSTER FORGET {}", leaving.id()));
    await_reply(&node, "CLUSTER NODES", &leaving.id());
    assert!((2900..50_000).contains(&start.elapsed().as_millis()));
    assert!(!peer.log().contains("unknown extension"));
}

fn check_shard_id(primary: Node, mut replica: Node) {
    Node::form_cluster(&[&primary, &replica], 1);
    let id = shard(&primary);
    assert_ne!(shard(&replica), id);
    replicate(&replica, &primary);
    await_reply(&replica, "CLUSTER MYSHARDID", &id);
    fail_over(&replica, &primary);
    assert_eq!([shard(&primary), shard(&replica)], [&*id; 2]);
    drop(primary);
    replica.terminate();
    replica.restart(&ARGS); // Restarts as coreslot, even if another server wrote nodes.conf.
    assert_eq!(shard(&replica), id);
}

#[test]
fn the_shard_id_survives_failover_and_restart() {
    check_shard_id(ours(), ours());
}

#[test]
fn the_shard_id_is_shared_with_redis_8() {
    check_shard_id(ours(), redis_8());
    check_shard_id(redis_8(), ours());
}

#[test]
fn the_shard_id_is_shared_with_valkey() {
    check_shard_id(ours(), valkey());
    check_shard_id(valkey(), ours());
}

#[test]
fn a_shard_of_redis_7_0_is_named_after_its_primary() {
    let (primary, replica) = (Node::redis(&ARGS), ours());
    Node::form_cluster(&[&primary, &replica], 1);
    replicate(&replica, &primary);
    fail_over(&replica, &primary);
    assert_eq!(shard(&replica), primary.id());
}

#[test]
fn replicate_no_one_leaves_an_empty_primary() {
    let nodes = [ours(), ours(), Node::redis(&ARGS), redis_8(), valkey()];
    let [primary, replica, ..] = &nodes;
    Node::form_cluster(&nodes.each_ref(), 1);
    ok(primary, "SET key value");
    replicate(replica, primary);
    let replicas = format!("CLUSTER REPLICAS {}", primary.id());
    nodes.iter().for_each(|node| await_reply(node, &replicas, &replica.id()));
    assert!(replica.connect().run("CLUSTER REPLICATE NO TWO").starts_with(b"-ERR"));
    for (node, keys) in [(replica, 0), (primary, 1)] {
        ok(node, "CLUSTER REPLICATE NO ONE");
        assert!(node.connect().run("ROLE").contains("master"));
        assert_eq!(node.connect().run("DBSIZE").int(), keys);
    }
    assert_ne!(shard(replica), shard(primary));
    nodes.iter().for_each(|node| await_reply(node, &replicas, "*0\r\n"));
    replicate(replica, primary);
    assert_eq!(replica.connect().run("DBSIZE").int(), 1);
}

const ANNOUNCE: &str = "CONFIG SET cluster-announce-client-ipv4 192.0.2.1 cluster-announce-client-ipv6 2001:db8::1 \
                        cluster-announce-client-port 81 availability-zone north";

fn check_client_address(queried: Node, owner: Node) {
    ok(&owner, ANNOUNCE);
    Node::form_cluster(&[&queried, &owner], 2);
    await_reply(&queried, "GET foo", "-MOVED 12182 192.0.2.1:81\r\n");
    for mut client in [queried.connect(), owner.connect()] {
        assert!(client.run("CLUSTER NODES").contains(" 192.0.2.1:81@"));
        assert!(client.run("CLUSTER SLOTS").contains("availability-zone\r\n$5\r\nnorth"));
        for reply in [client.run("CLUSTER SLOTS"), client.run("CLUSTER SHARDS")] {
            let fields = ["192.0.2.1", ":81\r\n"];
            assert!(fields.iter().all(|field| reply.contains(field)), "{reply:?}");
        }
    }
    ok(&queried, &format!("CLUSTER SETSLOT 5061 MIGRATING {} TIMEOUT 1000", owner.id()));
    let mut ipv6 = Client::over(TcpStream::connect(("::1", queried.port())).expect("IPv6 is enabled on loopback"));
    assert_eq!(ipv6.run("GET bar"), "-ASK 5061 2001:db8::1:81\r\n");
    assert_eq!(ipv6.run("GET foo"), "-MOVED 12182 2001:db8::1:81\r\n");
    assert!(ipv6.run("CLUSTER SLOTS").contains("2001:db8::1"));
    assert!(owner.connect().run("CONFIG SET cluster-announce-client-ipv4 ::1").contains("Invalid IPv4 address"));
    owner.connect().call(&["CONFIG", "SET", "cluster-announce-client-ipv4", "", "cluster-announce-client-port", "0"]);
    await_reply(&queried, "GET foo", &format!(" 127.0.0.1:{}\r\n", owner.port()));
}

#[test]
fn clients_get_the_announced_address_and_zone() {
    check_client_address(ours(), ours());
    check_client_address(ours(), valkey());
    check_client_address(valkey(), ours());
}

#[test]
fn a_replica_on_another_machine_migrates_to_an_orphan() {
    let mut nodes = [(); 5].map(|()| ours());
    // Sort so that `near` has a lower ID than `far`. Redis migrates the replica with the lowest ID, so it would choose `near`.
    nodes.sort_by_cached_key(Node::id);
    for (node, machine) in nodes.iter().zip(["ä", "b", "ä", "ö", "c"]) {
        ok(node, &format!("CONFIG SET cluster-announce-machine {machine} cluster-node-timeout 5000"));
    }
    Node::form_cluster(&nodes.each_ref(), 2);
    let [orphan, donor, near, far, lost] = nodes;
    for (replica, primary) in [(&lost, &orphan), (&near, &donor), (&far, &donor)] {
        replicate(replica, primary);
    }
    drop(lost);
    await_replication(&far, &orphan);
    assert!(!near.log().contains("Migrating to orphaned"));
}

#[test]
fn info_shows_the_machine_on_one_line() {
    let node = ours();
    let mut client = node.connect();
    assert!(client.run("INFO server").contains("\r\nmachine:\r\n"));
    assert_eq!(client.call(&["CONFIG", "SET", "cluster-announce-machine", "rack 1\r\nrole:x"]), "+OK\r\n");
    let info = client.run("INFO server");
    assert!(info.contains("\r\nmachine:rack 1") && !info.contains("\nrole:x"), "{info:?}");
}

#[test]
fn each_peer_gets_only_the_extensions_that_it_knows() {
    let nodes = [ours(), Node::redis(&ARGS), redis_8(), valkey()];
    ok(&nodes[0], &format!("{ANNOUNCE} cluster-announce-human-nodename a,b cluster-announce-machine m"));
    ok(&nodes[2], "CONFIG SET cluster-announce-human-nodename second");
    ok(&nodes[3], "CONFIG SET cluster-announce-human-nodename third");
    // Form a separate cluster with each peer, because Redis and Valkey send each other unknown extensions.
    for (peer, name) in nodes[1..].iter().zip([None, Some("(second)"), Some("(third)")]) {
        ok(&nodes[0], "CLUSTER RESET HARD");
        Node::form_cluster(&[&nodes[0], peer], 1);
        replicate(peer, &nodes[0]);
        fail_over(peer, &nodes[0]);
        assert!(!peer.log().contains("unknown extension"));
        if let Some(name) = name {
            assert!(nodes[0].log().contains(name));
            assert!(std::fs::read_to_string(peer.folder().join("nodes.conf")).unwrap().contains("nodename=a_b"));
        }
    }
}

#[test]
fn the_proxy_and_replicas_follow_a_key_by_key_import() {
    let (source, target, replica) = (Node::redis(&ARGS), ours(), ours());
    Node::form_cluster(&[&source, &target, &replica], 2);
    ok(&target, &format!("CONFIG SET cluster-announce-client-port {}", target.spare_port(0)));
    replicate(&replica, &target);
    ok(&target, &format!("CLUSTER SETSLOT 5061 IMPORTING {}", source.id()));
    ok(&source, &format!("CLUSTER SETSLOT 5061 MIGRATING {}", target.id()));
    ok(&replica, &format!("CONFIG SET proxy-port {}", replica.spare_port(0)));
    assert_eq!(Client::connect(replica.spare_port(0)).run("SET bar moved"), "+OK\r\n");
    await_reply(&replica, "KEYS *", "bar");
}

#[test]
fn setslot_and_manual_failover_honor_their_timeouts() {
    let nodes = [ours(), ours(), ours()];
    let [source, target, replica] = &nodes;
    Node::form_cluster(&nodes.each_ref(), 2);
    replicate(replica, source);
    let setslot = |timeout| source.connect().run(&format!("CLUSTER SETSLOT 1 MIGRATING {} {timeout}", target.id()));
    assert_eq!(setslot("TIMEOUT"), "-ERR Missing timeout value\r\n");
    assert_eq!(setslot("TIMEOUT -1"), "-ERR timeout is negative\r\n");
    assert_eq!(setslot("TIMEOUT x"), "-ERR timeout is not an integer or out of range\r\n");
    let times_out = |frozen: &Node, action: &dyn Fn()| {
        frozen.freeze();
        eventually("the process has stopped", || frozen.is_stopped());
        let start = Instant::now();
        action();
        assert!((Duration::from_millis(290)..Duration::from_millis(4900)).contains(&start.elapsed()));
        frozen.signal("CONT");
    };
    times_out(replica, &|| assert!(setslot("TIMEOUT 300").starts_with(b"-NOREPLICAS")));
    assert_eq!(setslot("TIMEOUT 0"), "+OK\r\n");
    ok(source, "CLUSTER SETSLOT 1 STABLE TIMEOUT 10");
    ok(replica, "CONFIG SET cluster-manual-failover-timeout 300");
    times_out(source, &|| {
        ok(replica, "CLUSTER FAILOVER");
        eventually("the failover times out", || replica.log().contains("Manual failover timed out"));
    });
}

#[test]
fn a_replica_that_was_given_a_slot_can_be_reconfigured() {
    let (primary, replica) = (ours(), ours());
    Node::form_cluster(&[&primary, &replica], 1);
    replicate(&replica, &primary);
    ok(&primary, "CLUSTER DELSLOTS 0");
    let mut client = replica.connect();
    // Retry, because a packet still in flight may give the slot back to the primary between the two commands.
    eventually("the replica claims the slot", || {
        client.run("CLUSTER DELSLOTS 0");
        client.run("CLUSTER ADDSLOTS 0") == "+OK\r\n"
    });
    replicate(&replica, &primary);
    assert!(!client.run("CLUSTER NODES").contains("connected 0\n"));
}
