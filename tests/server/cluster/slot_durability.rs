//! Moving a slot never lowers the durability of its keys. Slot 3300, which has the keys `{b}...`, leaves the first primary.

use crate::common::client::{Client, Raw};
use crate::common::{Node, eventually};

const KEYS: usize = 10;

fn args(more: &str) -> Vec<&str> {
    let common = "--cluster-enabled yes --repl-diskless-sync-delay 0 --enable-debug-command yes";
    common.split(' ').chain(["--save", ""]).chain(more.split_whitespace()).collect()
}

fn coreslot() -> Node {
    Node::start(&args("--data-cores 2 --pin-cores no"))
}

fn previous() -> Node {
    Node::start_previous(&args("--data-cores 2 --pin-cores no"))
}

fn valkey() -> Node {
    Node::newer("valkey-server", &args(""))
}

fn redis() -> Node {
    Node::newer("redis-server", &args(""))
}

/// Forms a cluster in which the first two nodes have the slots.
fn cluster<const N: usize>(nodes: [Node; N]) -> [Node; N] {
    Node::form_cluster(&nodes.each_ref(), 2);
    let mut client = nodes[0].connect();
    (0..KEYS).for_each(|key| client.run_all(&format!("SET {{b}}{key} value")));
    nodes
}

fn await_replica(replica: &Node, primary: &Node, other: &Node) {
    eventually("the replica is in sync", || replica.connect().run("INFO").contains("master_link_status:up"));
    let id = replica.id();
    let command = format!("CLUSTER REPLICAS {}", primary.id());
    for node in [primary, other] {
        eventually("the replica is known", || node.connect().run(&command).contains(&id));
    }
}

fn attach(replica: &Node, primary: &Node, other: &Node) {
    replica.connect().run_all(&format!("CLUSTER REPLICATE {}", primary.id()));
    await_replica(replica, primary, other);
}

fn fail_over(replica: &Node, primary: &Node, other: &Node) {
    replica.catch_up(primary);
    assert_eq!(replica.info("unexpected_error_replies"), "0");
    replica.connect().run_all("CLUSTER FAILOVER TAKEOVER");
    await_replica(primary, replica, other);
}

fn open(source: &Node, target: &Node) {
    target.connect().run_all(&format!("CLUSTER SETSLOT 3300 IMPORTING {}", source.id()));
    source.connect().run_all(&format!("CLUSTER SETSLOT 3300 MIGRATING {}", target.id()));
}

fn migrate(source: &Node, target: &Node, keys: std::ops::Range<usize>) -> Raw {
    let keys: String = keys.map(|key| format!(" {{b}}{key}")).collect();
    source.connect().run(&format!("MIGRATE 127.0.0.1 {}  0 20000 REPLACE KEYS{keys}", target.port()))
}

fn move_half(source: &Node, target: &Node) {
    open(source, target);
    assert_eq!(migrate(source, target, 0..KEYS / 2), "+OK\r\n");
}

fn count(node: &Node) -> usize {
    node.connect().run("CLUSTER COUNTKEYSINSLOT 3300").int() as usize
}

/// Completes the migration without opening the slot again.
fn finish(source: &Node, target: &Node) {
    eventually("the target is importing", || target.connect().run("CLUSTER NODES").contains("[3300-<-"));
    for node in [source, target] {
        eventually("the cluster is up", || node.connect().run("CLUSTER INFO").contains("cluster_state:ok"));
    }
    assert!(source.connect().run("GET {b}0").starts_with(b"-ASK"));
    assert_eq!(migrate(source, target, KEYS / 2..KEYS), "+OK\r\n");
    for node in [target, source] {
        node.connect().run_all(&format!("CLUSTER SETSLOT 3300 NODE {}", target.id()));
    }
    assert_eq!(count(target), KEYS);
}

fn target_fails_over(target: Node, replica: Node) {
    let [source, target, replica] = cluster([coreslot(), target, replica]);
    attach(&replica, &target, &source);
    move_half(&source, &target);
    fail_over(&replica, &target, &source);
    finish(&source, &replica);
    target.catch_up(&replica);
    assert_eq!(count(&target), KEYS);
    assert_eq!(target.info("unexpected_error_replies"), "0");
    assert!(!target.connect().run("CLUSTER NODES").contains("[3300"));
}

#[test]
fn import_survives_a_failover_from_valkey() {
    target_fails_over(valkey(), coreslot());
}

#[test]
fn import_survives_a_failover_to_valkey() {
    target_fails_over(coreslot(), valkey());
}

#[test]
fn import_survives_a_failover_from_redis() {
    target_fails_over(redis(), coreslot());
}

#[test]
fn import_survives_a_failover_to_redis_and_back() {
    let [source, target, replica] = cluster([coreslot(), coreslot(), redis()]);
    attach(&replica, &target, &source);
    move_half(&source, &target);
    fail_over(&replica, &target, &source);
    fail_over(&target, &replica, &source);
    finish(&source, &target);
}

#[test]
fn import_survives_failovers_among_valkey_and_two_releases() {
    let [source, target, old, valkey] = cluster([coreslot(), coreslot(), previous(), valkey()]);
    attach(&old, &target, &source);
    attach(&valkey, &target, &source);
    move_half(&source, &target);
    fail_over(&old, &target, &source);
    fail_over(&target, &old, &source);
    finish(&source, &target);
}

#[test]
fn export_survives_a_failover_to_valkey_and_back() {
    let [source, target, replica] = cluster([coreslot(), coreslot(), valkey()]);
    move_half(&source, &target);
    attach(&replica, &source, &target);
    eventually("the new replica knows the slot", || replica.connect().run("CLUSTER NODES").contains("[3300->-"));
    fail_over(&replica, &source, &target);
    fail_over(&source, &replica, &target);
    finish(&source, &target);
}

#[test]
fn export_survives_a_failover_from_valkey() {
    let [source, target, replica] = cluster([valkey(), coreslot(), coreslot()]);
    attach(&replica, &source, &target);
    eventually("Valkey feeds the replica", || source.connect().run("INFO").contains("state=online"));
    move_half(&source, &target);
    fail_over(&replica, &source, &target);
    finish(&replica, &target);
}

#[test]
fn migrate_keeps_keys_that_the_replica_of_the_target_lacks() {
    let [source, target, replica] = cluster([coreslot(), coreslot(), coreslot()]);
    attach(&replica, &target, &source);
    move_half(&source, &target);
    assert_eq!(target.connect().run("WAIT 1 0").int(), 1);
    target.connect().run_all("CONFIG SET ack-timeout 200");
    replica.signal("STOP");
    assert!(migrate(&source, &target, KEYS / 2..KEYS).contains("0 of 1 replicas"));
    assert_eq!(count(&source), KEYS / 2);
    replica.signal("CONT");
    target.connect().run_all("CONFIG SET ack-timeout 20000");
    finish(&source, &target);
    assert_eq!(count(&replica), KEYS);
}

#[test]
fn writers_get_ask_only_once_the_replica_of_the_source_has_the_deletion() {
    let [source, target, replica] = cluster([coreslot(), coreslot(), coreslot()]);
    attach(&replica, &source, &target);
    source.connect().run_all("CONFIG SET ack-timeout 200");
    // Two consecutive connections are on different cores.
    let mut clients = [(); 2].map(|()| source.connect());
    let mut transactions = [(); 2].map(|()| source.connect());
    transactions.iter_mut().for_each(|client| client.run_all("MULTI; SET {b}1 new"));
    open(&source, &target);
    replica.freeze();
    assert_eq!(migrate(&source, &target, 0..KEYS / 2), "+OK\r\n");
    let is_refused = |reply: Raw| reply.starts_with(b"-TRYAGAIN") && reply.contains("0 of 1 replicas");
    for client in &mut clients {
        ["SET {b}9 kept", "SET {b}0 new", "EVAL return 1 {b}0", "GET {b}0"].into_iter().for_each(|it| client.begin(it));
        assert_eq!(client.reply(), "+OK\r\n");
        assert!(is_refused(client.reply()) && is_refused(client.reply()));
        assert!(client.reply().starts_with(b"-ASK"));
        client.run_all("MULTI");
        assert!(is_refused(client.run("GET {b}0")));
        client.run_all("DISCARD");
        ["CLIENT REPLY SKIP", "PING"].into_iter().for_each(|it| client.begin(it));
        assert!(is_refused(client.run("SET {b}0 new")));
    }
    assert!(transactions.iter_mut().all(|client| is_refused(client.run("EXEC"))));
    source.connect().run_all("CONFIG SET ack-timeout 20000");
    replica.signal("CONT");
    assert!(clients.iter_mut().all(|client| client.run("SET {b}0 new").starts_with(b"-ASK")));
    assert_eq!(count(&replica), KEYS / 2);
}

#[test]
fn ask_does_not_wait_for_a_stalled_replica_that_has_all_deletions() {
    let [source, target, replica] = cluster([coreslot(), coreslot(), coreslot()]);
    attach(&replica, &source, &target);
    move_half(&source, &target);
    source.connect().run_all("CONFIG SET ack-timeout 20000");
    assert!(source.connect().run("SET {b}0 new").starts_with(b"-ASK"));
    source.connect().run_all("CONFIG SET ack-timeout 200");
    replica.freeze();
    for mut client in [(); 2].map(|()| source.connect()) {
        client.send(&b"SET {b}9 kept\r\nSET {b}0 new\r\nMULTI\r\nSET {b}9 kept\r\nEXEC\r\n".repeat(50));
        for expected in ["+OK", "-ASK", "+OK", "+QUEUED", "*1"].repeat(50) {
            let reply = client.reply();
            assert!(reply.starts_with(expected.as_bytes()), "{reply:?}");
        }
        // A failover would undo this deletion, and hide a confirmed write on the target.
        client.run("DEL {b}8");
        client.run_all("CLIENT ACK-POLICY replicas 1");
        assert!(client.run("SET {b}8 new").starts_with(b"-TRYAGAIN"));
    }
}

#[test]
fn a_transaction_can_publish_to_a_migrating_slot() {
    let [source, target] = cluster([coreslot(), coreslot()]);
    open(&source, &target);
    for mut client in [(); 2].map(|()| source.connect()) {
        client.run_all("MULTI");
        assert_eq!(client.run("SPUBLISH {b}news hello"), "+QUEUED\r\n");
        assert_eq!(client.run("EXEC"), "*1\r\n:0\r\n");
    }
}

#[test]
fn a_retried_command_on_a_migrating_slot_keeps_invalidations_in_place() {
    let [source, target, replica] = cluster([coreslot(), coreslot(), coreslot()]);
    attach(&replica, &source, &target);
    open(&source, &target);
    for (number, mut client) in [(); 2].map(|()| source.connect()).into_iter().enumerate() {
        client.run("HELLO 3");
        client.run_all("CLIENT TRACKING ON");
        // A new script waits for the earlier replies.
        client.send(format!("GET {{b}}9\r\nEVAL return({number}) 1 {{b}}9\r\n").as_bytes());
        assert!(client.reply().contains("value") && client.reply().int() == number as i64);
        client.send(b"GET {b}0\r\nSET {b}0 new\r\nECHO end\r\n");
        let mut before_end = std::iter::repeat_with(|| client.reply()).take_while(|reply| !reply.contains("end"));
        assert!(before_end.any(|reply| reply.contains("invalidate")));
    }
}

fn with_aof(policy: &str) -> Node {
    Node::start(&args(&format!(
        "--data-cores 2 --pin-cores no --ack-timeout 20000 --appendonly yes --appendfsync {policy}"
    )))
}

#[test]
fn migrate_waits_for_the_disk_and_the_policy_of_the_target() {
    let [source, target] = cluster([coreslot(), with_aof("everysec")]);
    open(&source, &target);
    for key in 0..KEYS - 2 {
        assert_eq!(migrate(&source, &target, key..key + 1), "+OK\r\n");
        assert_eq!(target.connect().run("WAITAOF 0 0 0"), "*2\r\n:1\r\n:0\r\n");
    }
    target.connect().run_all("CONFIG SET ack-policy disk");
    assert_eq!(migrate(&source, &target, 0..KEYS - 1), "+OK\r\n");
    assert_eq!(target.connect().call(&["CONFIG", "SET", "ack-policy", "replicas 1", "ack-timeout", "200"]), "+OK\r\n");
    assert!(migrate(&source, &target, 0..KEYS).contains("UNCONFIRMED"));
}

fn await_message(link: &mut Client, name: &str) {
    eventually(name, || link.reply().contains(name));
}

/// Plays the source of an atomic migration, and kills the target as soon as it asks for the slot.
fn last_change_is_in_the_aof(policy: &str) {
    let [source, mut target] = cluster([coreslot(), with_aof(policy)]);
    let mut link = target.connect();
    let name = "7".repeat(40);
    link.run_all(&format!("CLUSTER SYNCSLOTS ESTABLISH SOURCE {} NAME {name} SLOTSRANGE 3300 3300", source.id()));
    link.begin("CLUSTER SYNCSLOTS ACK");
    link.begin("CLUSTER SYNCSLOTS SNAPSHOT-EOF");
    await_message(&mut link, "REQUEST-PAUSE");
    target.connect().run_all("DEBUG AOF-FLUSH-SLEEP 500000");
    link.begin("SET {b}0 last-change");
    link.begin("CLUSTER SYNCSLOTS PAUSED");
    await_message(&mut link, "REQUEST-FAILOVER");
    target.signal("KILL");
    target.wait();
    let aof = std::fs::read_to_string(target.folder().join("appendonlydir/appendonly.aof.1.incr.aof")).unwrap();
    assert!(aof.contains("last-change"), "{aof}");
}

#[test]
fn handover_waits_for_the_aof_with_appendfsync_always() {
    last_change_is_in_the_aof("always");
}

#[test]
fn handover_waits_for_the_aof_with_appendfsync_everysec() {
    last_change_is_in_the_aof("everysec");
}

#[test]
fn handover_waits_for_the_aof_with_appendfsync_no() {
    last_change_is_in_the_aof("no");
}

#[test]
fn migrate_awaits_no_fsync_that_would_not_come() {
    let [source, target] = cluster([coreslot(), with_aof("no")]);
    move_half(&source, &target);
    target.connect().run_all("CONFIG SET appendonly no appendfsync everysec rdb-key-save-delay 10000000");
    target.connect().run_all("CONFIG SET appendonly yes");
    finish(&source, &target);
    target.connect().run_all("CONFIG SET appendonly no");
}

#[test]
fn keys_of_a_strict_source_need_a_replica_even_if_none_is_connected() {
    let [source, target, replica] = cluster([with_aof("everysec"), coreslot(), coreslot()]);
    source.connect().run_all("CLIENT ACK-POLICY disk; SET {b}0 value");
    attach(&replica, &target, &source);
    replica.connect().run_all("CONFIG SET masteruser nobody masterauth wrong");
    target.connect().run_all("CLIENT KILL TYPE replica; CONFIG SET ack-timeout 200");
    open(&source, &target);
    assert!(migrate(&source, &target, 0..KEYS).contains("UNCONFIRMED"));
}

#[test]
fn handover_meets_the_disk_policy_of_the_target() {
    let [source, target, replica] = cluster([coreslot(), coreslot(), coreslot()]);
    attach(&replica, &target, &source);
    let settings = ["CONFIG", "SET", "ack-policy", "replicas-disk 1", "repl-timeout", "4"];
    assert_eq!(target.connect().call(&settings), "+OK\r\n");
    let command = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3300 3300 NODE {}", target.id());
    source.connect().run_all(&command);
    for node in [&source, &target] {
        eventually("the migration fails", || node.connect().run("CLUSTER GETSLOTMIGRATIONS").contains("failed"));
    }
    assert!(source.connect().run("CLUSTER GETSLOTMIGRATIONS").contains("lack the AOF"));
    target.connect().run_all("CONFIG SET repl-timeout 60");
    replica.connect().run_all("CONFIG SET appendonly yes");
    source.connect().run_all(&command);
    eventually("the keys have moved", || count(&source) == 0);
}

#[test]
fn export_survives_a_full_sync_and_a_failover_from_valkey() {
    let [source, target, replica] = cluster([valkey(), coreslot(), coreslot()]);
    move_half(&source, &target);
    attach(&replica, &source, &target);
    fail_over(&replica, &source, &target);
    finish(&replica, &target);
}

#[test]
fn import_survives_a_full_sync_and_a_failover_to_valkey() {
    let [source, target, replica] = cluster([coreslot(), coreslot(), valkey()]);
    move_half(&source, &target);
    attach(&replica, &target, &source);
    fail_over(&replica, &target, &source);
    finish(&source, &replica);
}
