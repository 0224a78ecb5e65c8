//! `ack-policy` and `read-policy`: replies wait for fsync, replicas or the lease, and become errors if that wait fails.

use crate::common::client::{Client, encode};
use crate::common::{Node, eventually};

const OK: &str = "+OK\r\n";
const UNCONFIRMED: &str =
    "-UNCONFIRMED The write was made here but is not confirmed: 0 of 1 replicas had it within ack-timeout\r\n";
const ARGS: [&str; 6] = ["--data-cores", "3", "--repl-diskless-sync-delay", "0", "--ack-timeout", "20000"];

fn start(extra_args: &[&str]) -> Node {
    Node::start(&[&ARGS, extra_args].concat())
}

fn replicate(replica: &Node, primary: &Node) {
    assert_eq!(replica.connect().run(&format!("REPLICAOF 127.0.0.1 {}", primary.port())), OK);
    eventually("the replica is online", || primary.connect().run("INFO replication").contains("state=online"));
}

fn send_all(client: &mut Client, lines: &[&str]) {
    client.send(&lines.iter().flat_map(|line| encode(&line.split(' ').collect::<Vec<_>>())).collect::<Vec<u8>>());
}

#[test]
fn ack_timeout_fails_only_writes_and_keeps_reply_order() {
    let node = start(&["--ack-policy", "replicas", "1", "--ack-timeout", "50"]);
    let mut client = node.connect();
    let script = [
        ("PING", "+PONG\r\n"),
        ("SET a 1", UNCONFIRMED),
        ("GET a", "$1\r\n1\r\n"),
        ("SET b 2", UNCONFIRMED),
        ("SET c 3", UNCONFIRMED),
        ("INCRBY b x", "-ERR value is not an integer or out of range\r\n"),
        ("MSET d 4 e 5 f 6", UNCONFIRMED),
        ("MULTI", OK),
        ("INCR a", "+QUEUED\r\n"),
        ("CONFIG GET port", "+QUEUED\r\n"),
        ("INCR d", "+QUEUED\r\n"),
        ("EXEC", UNCONFIRMED),
        ("EVAL return{redis.call('incr',KEYS[1])} 1 e", UNCONFIRMED),
        ("PUBLISH news x", ":0\r\n"),
        ("DBSIZE", ":6\r\n"),
        ("CLIENT ACK-POLICY MEMORY", OK),
        ("INCR a", ":3\r\n"),
        ("RESET", "+RESET\r\n"),
        ("FLUSHALL", UNCONFIRMED),
    ];
    send_all(&mut client, &script.map(|(line, _)| line));
    client.half_close();
    script.iter().for_each(|(line, reply)| assert_eq!(client.reply(), *reply, "{line}"));
    assert!(node.connect().run("INFO errorstats").contains("errorstat_UNCONFIRMED:count=7"));
}

#[test]
fn confirmed_write_is_on_replica() {
    let (primary, replica) = (start(&[]), start(&["--appendonly", "yes"]));
    replicate(&replica, &primary);
    let (mut client, mut reader) = (primary.connect(), replica.connect());
    for (policy, wait, expected) in
        [("replicas", "WAIT 0 0", ":1\r\n"), ("replicas-disk", "WAITAOF 0 0 0", "*2\r\n:0\r\n:1\r\n")]
    {
        assert_eq!(client.run(&format!("CLIENT ACK-POLICY {policy} 1")), OK);
        for key in 0..50 {
            assert_eq!(client.run(&format!("SET {key} {policy}")), OK);
            assert_eq!(reader.run(&format!("GET {key}")).strings(), [policy]);
            assert_eq!(client.run(wait), expected);
        }
    }
}

#[test]
fn blocked_pop_awaits_confirmation_when_served() {
    let node = start(&["--ack-timeout", "50"]);
    let (mut worker, mut other) = (node.connect(), node.connect());
    for line in ["HELLO 3", "SUBSCRIBE news", "CLIENT ACK-POLICY replicas 1"] {
        worker.run(line);
    }
    worker.begin("BLPOP jobs 0");
    eventually("the client blocks", || other.run("INFO clients").contains("blocked_clients:1"));
    other.run("PUBLISH news first");
    assert!(worker.reply().contains("first"));
    assert_eq!(other.run("RPUSH jobs one"), ":1\r\n");
    assert_eq!(worker.reply(), UNCONFIRMED);
}

#[test]
fn demotion_fails_pending_confirmations() {
    let (node, successor) = (start(&[]), start(&[]));
    let (mut client, mut other) = (node.connect(), node.connect());
    assert_eq!(other.run("ACL SETUSER bank on nopass +@all ~* ack-policy=Replicas:1"), OK);
    assert!(other.run("ACL LIST").contains(" ack-policy=replicas:1 "));
    assert_eq!(client.run("AUTH bank any"), OK);
    assert_eq!(client.run("CLIENT ACK-POLICY").strings(), ["replicas 1"]);
    client.begin("SET key value");
    eventually("other clients see the write", || other.run("EXISTS key").int() == 1);
    replicate(&node, &successor);
    assert!(client.reply().contains("not confirmed: another node has taken this one's place"));
}

#[test]
fn disk_policy_requires_aof_and_waits_for_fsync() {
    let node = start(&["--ack-policy", "disk"]);
    let mut client = node.connect();
    assert!(client.run("SET key value").contains("needs appendonly yes"));
    assert!(client.run("CONFIG SET ack-policy replicas").contains("replicas N"));
    assert_eq!(client.run("CONFIG SET appendonly yes"), OK);
    for count in 1..=20 {
        assert_eq!(client.run("INCR key").int(), count);
        assert_eq!(client.run("WAITAOF 0 0 0"), "*2\r\n:1\r\n:0\r\n");
    }
}

#[test]
fn replica_policy_in_mixed_cluster_requires_opt_in() {
    let (node, redis) = (start(&["--cluster-enabled", "yes"]), Node::redis(&["--cluster-enabled", "yes"]));
    Node::form_cluster(&[&node, &redis], 1);
    let mut client = node.connect();
    eventually("the Redis node is detected", || client.run("INFO coreslot").contains("ack_foreign_nodes:1"));
    assert!(node.log().contains("nodes that are not coreslot"));
    assert!(client.run("CLIENT ACK-POLICY replicas 1").contains("ack-in-mixed-cluster try"));
    assert_eq!(client.call(&["CONFIG", "SET", "ack-policy", "replicas 1"]), OK);
    assert!(client.run("INCR key").contains("ack-in-mixed-cluster try"));
    assert_eq!(client.run("CONFIG SET ack-in-mixed-cluster try"), OK);
    redis.connect().run(&format!("CLUSTER REPLICATE {}", client.run("CLUSTER MYID").strings()[0]));
    assert_eq!(client.run("INCR key"), ":1\r\n");
}

#[test]
fn lease_reads_fail_without_quorum() {
    let nodes = [(); 3]
        .map(|()| start(&["--cluster-enabled", "yes", "--read-policy", "lease", "--cluster-lease-time", "1000"]));
    Node::form_cluster(&nodes.each_ref(), 3);
    let mut client = nodes[0].connect();
    assert_eq!(client.run("GET b"), "$-1\r\n");
    assert_eq!(client.run("CONFIG SET ack-timeout 100"), OK);
    nodes[1..].iter().for_each(|node| node.signal("STOP"));
    eventually("the lease expires", || client.run("GET b").contains("did not renew this node's lease"));
    nodes[1].signal("CONT");
    eventually("the lease is renewed", || client.run("GET b") == "$-1\r\n");
    nodes[2].signal("CONT");
}
