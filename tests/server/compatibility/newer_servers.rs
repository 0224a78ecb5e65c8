//! Interoperability with Redis 8 and Valkey 9: replication in both directions, mixed clusters and in-place replacement.
//! `scripts/check/newer-servers` installs both servers.

use crate::common::client::Client;
use crate::common::{Node, eventually};
use std::process::Command;

const SERVERS: [&str; 2] = ["redis-server", "valkey-server"];
const NO_SYNC_DELAY: [&str; 2] = ["--repl-diskless-sync-delay", "0"];
const CLUSTER: [&str; 6] =
    ["--cluster-enabled", "yes", "--cluster-node-timeout", "3000", "--repl-diskless-sync-delay", "0"];

/// Commands that create keys of all types. `fill` replaces `%` with a hash tag.
const KEYS: [&str; 14] = [
    "SET {%}string 12.5",
    "SET {%}volatile 1 PXAT 4000000000000",
    "RPUSH {%}list a 1 b",
    "SADD {%}set a b 1",
    "ZADD {%}zset 0.1 a 7 b inf c",
    "HSET {%}hash a 1 b 2",
    "HSET {%}fields a 1 b 2 c 3",
    "HPEXPIREAT {%}fields 4000000000000 FIELDS 1 a",
    "HEXPIRE {%}fields 5000 FIELDS 1 b",
    "HPEXPIRE {%}fields 1 FIELDS 1 c",
    "PFADD {%}sketch a b c",
    "XADD {%}stream 1-1 a 1",
    "XGROUP CREATE {%}stream group 0",
    "XREADGROUP GROUP group alice COUNT 1 STREAMS {%}stream >",
];
/// A hash tag in slot 0, which is the first slot that a reshard moves.
const SLOT_0: &str = "3560";
const NAMES: [&str; 9] = ["string", "volatile", "list", "set", "zset", "hash", "fields", "sketch", "stream"];

fn fill(client: &mut Client, tag: &str) {
    for line in KEYS {
        let reply = client.run(&line.replace('%', tag));
        assert!(!reply.starts_with(b"-"), "{line}: {reply:?}");
    }
}

/// Compares all values of two nodes.
fn assert_same(expected: &Node, found: &Node) {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/compare");
    let address = |node: &Node| format!("127.0.0.1:{}", node.port());
    let output = Command::new(script)
        .env("CORESLOT", crate::common::program())
        .args([address(expected), address(found)])
        .output()
        .expect("python3");
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && !printed.starts_with("0 keys"), "{output:?}");
}

fn info(node: &Node, name: &str) -> String {
    let info = node.connect().run("INFO").text();
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap_or_else(|| panic!("{name}: {info}")).trim().to_owned()
}

fn is_in_sync(replica: &Node, primary: &Node) -> bool {
    info(replica, "master_link_status") == "up"
        && info(replica, "slave_repl_offset") == info(primary, "master_repl_offset")
}

/// Checks a full sync. Then closes the link from each side in turn, and checks that a partial resync delivers all writes.
fn replicates(primary: &Node, replica: &Node) {
    let mut client = primary.connect();
    fill(&mut client, "before");
    assert_eq!(replica.connect().run(&format!("REPLICAOF 127.0.0.1 {}", primary.port())), "+OK\r\n");
    eventually("the replica is in sync", || is_in_sync(replica, primary));
    assert_same(primary, replica);
    let full = info(primary, "sync_full");
    for (number, (node, kind)) in [(primary, "replica"), (replica, "master")].into_iter().enumerate() {
        fill(&mut client, &format!("after{number}"));
        assert_eq!(node.connect().run(&format!("CLIENT KILL TYPE {kind}")), ":1\r\n");
        fill(&mut client, &format!("later{number}"));
        eventually("a partial resync succeeds", || info(primary, "sync_partial_ok") == (number + 1).to_string());
        eventually("the replica is in sync", || is_in_sync(replica, primary));
    }
    assert_eq!(info(primary, "sync_full"), full);
    assert_same(primary, replica);
}

/// Options that make Redis and Valkey send the snapshot on a separate connection from the replication stream.
const REDIS_CHANNEL: [&str; 2] = ["--repl-rdb-channel", "yes"];
const VALKEY_CHANNEL: [&str; 2] = ["--dual-channel-replication-enabled", "yes"];

fn coreslot_replicates(server: &str, channel: [&str; 2]) {
    let primary = Node::newer(server, &[NO_SYNC_DELAY, channel].concat());
    replicates(&primary, &Node::start(&["--data-cores", "3"]));
}

fn replicates_coreslot(server: &str, channel: [&str; 2]) {
    let replica = Node::newer(server, &channel);
    replicates(&Node::start(&[&NO_SYNC_DELAY[..], &["--data-cores", "3"]].concat()), &replica);
}

#[test]
fn coreslot_replicates_redis_8() {
    coreslot_replicates("redis-server", REDIS_CHANNEL);
}

#[test]
fn coreslot_replicates_valkey_9() {
    coreslot_replicates("valkey-server", VALKEY_CHANNEL);
}

#[test]
fn redis_8_replicates_coreslot() {
    replicates_coreslot("redis-server", REDIS_CHANNEL);
}

#[test]
fn valkey_9_replicates_coreslot_with_field_ttls() {
    replicates_coreslot("valkey-server", VALKEY_CHANNEL);
}

#[test]
fn restored_keys_reach_the_replicas_whichever_server_has_dumped_them() {
    let primary = Node::start(&NO_SYNC_DELAY);
    let follow = ["--replicaof", "127.0.0.1", &primary.port().to_string()];
    let [redis, valkey] = SERVERS.map(|server| Node::newer(server, &follow));
    let replicas = [redis, valkey, Node::start(&follow)];
    let await_replicas =
        || eventually("the replicas are in sync", || replicas.iter().all(|it| is_in_sync(it, &primary)));
    await_replicas();
    let [redis, valkey] = SERVERS.map(|server| Node::newer(server, &[]));
    for (tag, source) in [("redis", redis), ("valkey", valkey), ("coreslot", Node::start(&[]))] {
        let mut client = source.connect();
        fill(&mut client, tag);
        let keys = NAMES.map(|name| format!("{{{tag}}}{name}")).join(" ");
        assert_eq!(client.run(&format!("MIGRATE 127.0.0.1 {}  0 5000 KEYS {keys}", primary.port())), "+OK\r\n");
        eventually("a field has expired", || primary.connect().run(&format!("HLEN {{{tag}}}fields")).int() == 2);
    }
    await_replicas();
    assert_eq!(info(&primary, "sync_full"), "3");
    for replica in &replicas {
        assert_same(&primary, replica);
    }
}

#[test]
fn migrate_moves_keys_of_all_types_to_newer_servers_and_back() {
    for server in SERVERS {
        let other = Node::newer(server, &[]);
        let (node, copy) = (Node::start(&[]), Node::start(&[]));
        fill(&mut node.connect(), "a");
        eventually("a field has expired", || node.connect().run("HLEN {a}fields").int() == 2);
        let keys = NAMES.map(|name| format!("{{a}}{name}")).join(" ");
        let migrate = |from: &Node, to: &Node, options: &str| {
            let line = format!("MIGRATE 127.0.0.1 {}  0 5000{options} KEYS {keys}", to.port());
            assert_eq!(from.connect().run(&line), "+OK\r\n", "{server}");
        };
        migrate(&node, &copy, " COPY");
        migrate(&node, &other, "");
        assert_eq!(node.connect().run("DBSIZE"), ":0\r\n");
        assert_same(&copy, &other);
        migrate(&other, &node, "");
        assert_same(&copy, &node);
    }
}

#[test]
fn coreslot_starts_from_newer_cluster_node_directory() {
    for server in SERVERS {
        let mut nodes: Vec<Node> = (0..3).map(|_| Node::newer(server, &CLUSTER)).collect();
        Node::form_cluster(&nodes.iter().collect::<Vec<_>>(), 2);
        let primary = nodes[0].id();
        assert_eq!(nodes[2].connect().run(&format!("CLUSTER REPLICATE {primary}")), "+OK\r\n");
        eventually("the replica is in sync", || is_in_sync(&nodes[2], &nodes[0]));
        fill(&mut nodes[0].connect(), "b"); // `b` is in slot 3300.

        // Retry, because the snapshot for the replica may still be finishing.
        eventually("the snapshot is saved", || nodes[0].connect().run("SAVE") == "+OK\r\n");
        nodes[0].signal("KILL");
        nodes[0].wait();
        nodes[0].restart(&CLUSTER);
        let mut client = nodes[0].connect();
        assert_eq!(client.run("CLUSTER MYID").strings(), [primary]);
        eventually("the cluster state is ok", || {
            let nodes = client.run("CLUSTER NODES");
            client.run("CLUSTER INFO").contains("cluster_state:ok") && !nodes.contains("disconnected")
        });
        eventually("the replica is in sync", || is_in_sync(&nodes[2], &nodes[0]));
        assert_same(&nodes[2], &nodes[0]);
    }
}

#[test]
fn slots_move_between_coreslot_and_newer_servers_of_one_cluster() {
    let others: Vec<Node> = SERVERS.into_iter().map(|server| Node::newer(server, &CLUSTER)).collect();
    let (node, copy) = (Node::start(&[&CLUSTER[..], &["--data-cores", "2"]].concat()), Node::start(&[]));
    Node::form_cluster(&[&node, &others[0], &others[1]], 3);
    fill(&mut node.connect(), SLOT_0);
    let keys = NAMES.map(|name| format!("{{{SLOT_0}}}{name}")).join(" ");
    let copying = format!("MIGRATE 127.0.0.1 {}  0 5000 COPY KEYS {keys}", copy.port());
    assert_eq!(node.connect().run(&copying), "+OK\r\n");
    for other in &others {
        for (from, to) in [(&node, other), (other, &node)] {
            let [from_id, to_id] = [from, to].map(Node::id);
            let address = format!("127.0.0.1:{}", node.port());
            let output = Command::new("redis-cli")
                .args(["--cluster", "reshard", &address, "--cluster-from", &from_id, "--cluster-to", &to_id])
                .args(["--cluster-slots", "1", "--cluster-yes"])
                .output()
                .expect("redis-cli");
            assert!(output.status.success(), "{output:?}");
            assert_eq!(from.connect().run("DBSIZE"), ":0\r\n");
            assert_same(&copy, to);
        }
    }
}

#[test]
fn replica_follows_valkey_during_slot_migration() {
    let start = || Node::newer("valkey-server", &CLUSTER);
    let (other, primary) = (start(), start());
    let replica = Node::start(&[&CLUSTER[..], &["--data-cores", "2"]].concat());
    Node::form_cluster(&[&other, &primary, &replica], 2);
    let [other_id, primary_id] = [&other, &primary].map(Node::id);
    assert_eq!(replica.connect().run(&format!("CLUSTER REPLICATE {primary_id}")), "+OK\r\n");
    eventually("the replica is in sync", || is_in_sync(&replica, &primary));
    fill(&mut other.connect(), SLOT_0);
    for state in [&format!("IMPORTING {other_id}"), "STABLE"] {
        assert_eq!(primary.connect().run(&format!("CLUSTER SETSLOT 1 {state}")), "+OK\r\n");
    }
    for (from, to, keys) in [(&other, primary_id, NAMES.len()), (&primary, other_id, 0)] {
        let mut client = from.connect();
        assert_eq!(client.run(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 0 NODE {to}")), "+OK\r\n");
        eventually("the migration completes", || client.run("DBSIZE").int() == 0);
        eventually("the replica has its primary's keys", || {
            replica.connect().run("CLUSTER COUNTKEYSINSLOT 0").int() == keys as i64
        });
    }
    assert_eq!(info(&replica, "unexpected_error_replies"), "0");
}
