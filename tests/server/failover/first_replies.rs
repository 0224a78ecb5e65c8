//! Startup ordering: a node's role, replication offset and slots are established before it replies to any client.

use crate::common::client::encode;
use crate::common::{Node, eventually};

const SAVES: [&str; 4] = ["--save", "1000 1", "--repl-diskless-sync-delay", "0"];

fn start(cores: &str, extra_args: &[&str]) -> Node {
    Node::start(&[&SAVES[..], &["--data-cores", cores, "--pin-cores", "no"], extra_args].concat())
}

fn restart_node(node: &mut Node, extra_args: &[&str]) {
    node.restart(&[&SAVES[..], &["--pin-cores", "no"], extra_args].concat());
}

/// Returns the value of an INFO field.
fn info(node: &Node, field: &str) -> String {
    let text = node.connect().run("INFO").text();
    let mut lines = text.lines().filter_map(|line| line.split_once(':'));
    lines.find(|(name, _)| *name == field).map(|(_, value)| value.to_owned()).unwrap_or_default()
}

fn is_up(replica: &Node) -> bool {
    info(replica, "master_link_status") == "up"
}

#[test]
fn the_first_writes_after_a_restart_reach_the_replicas() {
    for cores in ["1", "3"] {
        let mut primary = start(cores, &[]);
        let port = primary.port().to_string();
        let replica = start(cores, &["--replicaof", "127.0.0.1", &port]);
        eventually("the replica is in sync", || is_up(&replica));
        primary.connect().run("SET before 1");
        assert!(primary.terminate().success());
        restart_node(&mut primary, &["--data-cores", cores]);
        let mut client = primary.connect();
        for number in 0..20 {
            assert_eq!(client.run(&format!("SET first:{number} 1")), "+OK\r\n");
        }
        eventually("the replica is back", || is_up(&replica) && info(&primary, "connected_slaves") == "1");
        assert_eq!(client.run("WAIT 1 10000"), ":1\r\n");
        assert_eq!(replica.connect().run("DBSIZE"), ":21\r\n");
        assert_eq!(info(&primary, "sync_partial_ok"), "1", "expected a partial resync");
    }
}

#[test]
fn psync_immediately_after_restart_succeeds() {
    let mut primary = start("2", &[]);
    let port = primary.port().to_string();
    let mut replica = start("1", &["--replicaof", "127.0.0.1", &port]);
    eventually("the replica is in sync", || is_up(&replica));
    primary.connect().run("SET before 1");
    replica.signal("KILL");
    replica.wait();
    assert!(primary.terminate().success());
    restart_node(&mut primary, &["--data-cores", "2"]);
    let mut new = primary.connect();
    new.send(&encode(&["REPLCONF", "capa", "eof", "capa", "psync2"]));
    new.send(&encode(&["PSYNC", "?", "-1"]));
    assert_eq!(new.reply(), "+OK\r\n");
    eventually("the synchronisation has begun", || {
        let reply = new.reply().text();
        assert!(reply.starts_with("+FULLRESYNC") || reply.trim().is_empty(), "{reply}");
        let offset = reply.split_whitespace().nth(2).map(|offset| offset.parse::<u64>());
        offset.is_some_and(|offset| offset.is_ok_and(|offset| offset > 0))
    });
    let mut client = primary.connect();
    assert_eq!(client.run("SET after 1"), "+OK\r\n");
    assert_eq!(client.run("DBSIZE"), ":2\r\n");
}

#[test]
fn replica_is_read_only_from_startup() {
    let primary = start("2", &[]);
    let port = primary.port().to_string();
    let replicaof = ["--replicaof", "127.0.0.1", port.as_str()];
    let read_only = "-READONLY You can't write against a read only replica.\r\n";
    for log in ["no", "yes"] {
        let mut replica = start("2", &[&replicaof[..], &["--appendonly", log]].concat());
        assert_eq!(replica.connect().run("SET bad 1"), read_only, "at its first start");
        eventually("the replica is in sync", || is_up(&replica));
        primary.connect().run("SET good 1");
        eventually("the AOF rewrite completes", || {
            ["aof_rewrite_scheduled", "aof_rewrite_in_progress"].iter().all(|field| info(&replica, field) == "0")
        });
        assert!(replica.terminate().success());
        restart_node(&mut replica, &[&replicaof[..], &["--data-cores", "2", "--appendonly", log]].concat());
        let mut client = replica.connect();
        assert_eq!(client.run("SET bad 1"), read_only, "at its second start");
        assert_eq!(client.run("ROLE").strings()[0], "slave");
        assert_eq!(client.run("EXISTS bad"), ":0\r\n");
    }
}

#[test]
fn startup_claims_unassigned_slots_with_keys() {
    let mut node = start("3", &[]);
    for key in ["a", "b", "c"] {
        node.connect().run(&format!("SET {key} 1"));
    }
    assert!(node.terminate().success());
    restart_node(
        &mut node,
        &["--data-cores", "3", "--cluster-enabled", "yes", "--cluster-require-full-coverage", "no"],
    );
    let mut client = node.connect();
    assert!(client.run("CLUSTER INFO").contains("cluster_slots_assigned:3\r\n"));
    let slot = client.run("CLUSTER KEYSLOT a").int();
    assert!(node.log().contains(&format!("I have keys for unassigned slot {slot}. Taking responsibility for it.")));
    eventually("the node serves the keys", || client.run("GET a").strings() == ["1"]);
}

#[test]
fn startup_marks_foreign_slots_with_keys_as_importing() {
    let args = [&SAVES[..], &["--cluster-enabled", "yes", "--data-cores", "2", "--pin-cores", "no"]].concat();
    let mut nodes = [Node::start(&args), Node::start(&args)];
    Node::form_cluster(&nodes.each_ref(), 2);
    let [source, target] = &mut nodes;
    let (mut from, mut to) = (source.connect(), target.connect());
    let target_id = to.run("CLUSTER MYID").strings().remove(0);
    let slot = from.run("CLUSTER KEYSLOT b").int();
    for line in ["SET b old", "SAVE", "DEL b"] {
        assert!(!from.run(line).starts_with(b"-"), "{line}");
    }
    for client in [&mut to, &mut from] {
        assert_eq!(client.run(&format!("CLUSTER SETSLOT {slot} NODE {target_id}")), "+OK\r\n");
    }
    source.signal("KILL");
    source.wait();
    source.restart(&args);
    let mut from = source.connect();
    let open = format!("[{slot}-<-{target_id}]");
    assert!(from.run("CLUSTER NODES").contains(&open), "the slot is open");
    assert!(source.log().contains("the slot is assigned to another node. Setting it to importing state."));
    eventually("the other node's keys are not served", || from.run("GET b").starts_with(b"-MOVED"));
}

#[test]
fn replica_reports_role_while_loading() {
    let (primary, mut node) = (start("1", &[]), start("1", &[]));
    node.connect().call(&["EVAL", "for i=1,50000 do redis.call('set',i,redis.sha1hex(i)..redis.sha1hex(-i)) end", "0"]);
    assert!(node.terminate().success());
    let slow_loading = ["--key-load-delay", "200", "--loading-process-events-interval-bytes", "1024"];
    node.relaunch(&[&slow_loading[..], &["--replicaof", "127.0.0.1", &primary.port().to_string()]].concat());
    eventually("the node accepts connections", || std::net::TcpStream::connect(("127.0.0.1", node.port())).is_ok());
    assert_eq!(node.connect().run("ROLE").strings()[0], "slave");
    assert_eq!(["role", "master_link_status", "loading"].map(|field| info(&node, field)), ["slave", "down", "1"]);
}

#[test]
fn nothing_is_evicted_while_the_aof_is_replayed() {
    let mut node = start("3", &["--appendonly", "yes"]);
    let mut client = node.connect();
    client.run("SETRANGE {a}large 50000000 x");
    client.run("SET {a}counter 0 EX 1000");
    for _ in 0..100 {
        client.call(&["EVAL", "for i=1,200 do redis.call('incr',KEYS[1]) end", "1", "{a}counter"]);
    }
    client.run("SET {a}large small");
    assert!(node.terminate().success());
    let limit = ["--maxmemory", "20mb", "--maxmemory-policy", "volatile-random", "--hz", "500"];
    restart_node(&mut node, &[&["--appendonly", "yes", "--data-cores", "3"], &limit[..]].concat());
    assert_eq!(node.connect().run("GET {a}counter").text(), "$5\r\n20000\r\n");
    assert_eq!(info(&node, "evicted_keys"), "0");
}
