//! The proxy lets a client without cluster support use the whole cluster through one address.

use crate::common::client::{Client, encode};
use crate::common::{Node, eventually};
use std::collections::BTreeSet;

const OK: &str = "+OK\r\n";
const CLUSTER: [&str; 4] = ["--cluster-enabled", "yes", "--repl-diskless-sync-delay", "0"];

/// Starts `N` nodes. The first three are primaries, which own the keys `b`, `c` and `a` respectively. Any further nodes replicate
/// the third primary.
fn cluster<const N: usize>() -> [Node; N] {
    cluster_with_cores("2")
}

fn cluster_with_cores<const N: usize>(cores: &str) -> [Node; N] {
    let nodes = [(); N].map(|()| Node::start(&[&CLUSTER[..], &["--data-cores", cores]].concat()));
    Node::form_cluster(&nodes.each_ref(), 3);
    for replica in &nodes[3..] {
        assert_eq!(replica.connect().run(&format!("CLUSTER REPLICATE {}", nodes[2].id())), OK);
        eventually("the replica has the data", || nodes[2].connect().run("INFO replication").contains("state=online"));
    }
    nodes
}

fn proxied(node: &Node) -> Client {
    let mut client = node.connect();
    assert_eq!(client.run("CLIENT ROUTE proxy"), OK);
    client
}

fn scan_all(client: &mut Client) -> BTreeSet<String> {
    let (mut keys, mut cursor) = (BTreeSet::new(), "0".to_owned());
    loop {
        let mut found = client.run(&format!("SCAN {cursor}")).strings();
        cursor = found.remove(0);
        keys.extend(found);
        if cursor == "0" {
            return keys;
        }
    }
}

#[test]
pub fn mixed_cluster_pipeline_matches_standalone_redis() {
    let (one, two, foreign) = (Node::start(&CLUSTER), Node::start(&CLUSTER), Node::redis(&CLUSTER));
    Node::form_cluster(&[&one, &two, &foreign], 3);
    assert_eq!(one.connect().run(&format!("CONFIG SET proxy-port {}", one.spare_port(0))), OK);
    let single = Node::redis(&[]);
    let script = "RANDOMKEY; SET a 0; RANDOMKEY; MSET a 1 b 2 c 3 a 4; MGET c x a b c; INCR a; EXISTS a b x a; DBSIZE; PING; GET; \
        KEYS c; MSET a 1 b; MULTI; INCR a; PING; GET {a}x; EXEC; WATCH c; INCR c; MULTI; INCR c; EXEC; WATCH c; UNWATCH; INCR c; \
        MULTI; INCR c; EXEC; MULTI; NOSUCH; EXEC; MULTI; WATCH a; EXEC; LPUSH a x; RPUSH l x; BLPOP l 0; BLPOP l 0.01; TOUCH a b; \
        EVAL return(KEYS[1]) 1 b; HSET h f v; HGETALL h; PUBLISH news x; WAIT 0 0; DEL a b x; UNLINK c; FLUSHALL; DBSIZE";
    let lines: Vec<Vec<&str>> = script.split("; ").map(|line| line.split(' ').collect()).collect();
    for version in ["HELLO 2", "HELLO 3"] {
        let mut clients = [Client::connect(one.spare_port(0)), single.connect()];
        for client in &mut clients {
            assert!(client.run(version).contains("standalone"));
            client.send(&lines.iter().flat_map(|line| encode(line)).collect::<Vec<u8>>());
        }
        lines.iter().for_each(|line| assert_eq!(clients[0].reply().text(), clients[1].reply().text(), "{line:?}"));
    }
    let (mut client, keys) = (proxied(&two), (0..300).map(|key| key.to_string()).collect::<BTreeSet<_>>());
    keys.iter().for_each(|key| assert_eq!(client.run(&format!("SET {key} x")), OK));
    assert_eq!(scan_all(&mut client), keys);
    eventually("INFO counts the keys of all nodes", || client.run("INFO").contains("db0:keys=300,expires=0"));
    assert!(client.run("RENAME a b").contains("one hash tag for all"));
    assert!(client.run("MONITOR").contains("one node only"));
}

#[test]
fn owner_receives_client_identity_and_applies_its_acls() {
    let nodes = cluster::<3>();
    for (node, permissions) in [(&nodes[0], "+@all"), (&nodes[2], "+get")] {
        assert_eq!(node.connect().run(&format!("ACL SETUSER ann on >secret ~* {permissions}")), OK);
    }
    let mut client = proxied(&nodes[0]);
    assert!(client.run("HELLO 2 AUTH ann secret SETNAME shop").contains("standalone"));
    assert_eq!(client.run("GET a"), "$-1\r\n");
    assert!(nodes[2].connect().run("CLIENT LIST USER ann").contains(" name=shop "));
    assert!(client.run("SET a 1").contains("NOPERM"));
    assert!(client.run("GET c").contains("WRONGPASS"));
    client.run("RESET");
    assert_eq!(client.run("SET a 1"), OK);
    for line in ["MULTI", "SET a 2", "AUTH ann secret"] {
        client.run(line);
    }
    assert!(client.run("EXEC").contains("'auth' can't be in a transaction with keys"));
}

#[test]
fn commands_follow_slot_during_migration() {
    let nodes = cluster::<3>();
    let (mut client, mut waiter, mut count) = (proxied(&nodes[0]), proxied(&nodes[0]), 0);
    let (source, target, port) = (nodes[2].id(), nodes[1].id(), nodes[1].port());
    let sha = client.run("SCRIPT LOAD return(redis.call('incr',KEYS[1]))").strings().remove(0);
    assert_eq!(nodes[1].connect().run("SCRIPT FLUSH"), OK);
    waiter.begin("BLPOP {a}jobs 0");
    for (node, step) in [
        (1, format!("CLUSTER SETSLOT 15495 IMPORTING {source}")),
        (2, format!("CLUSTER SETSLOT 15495 MIGRATING {target}")),
        (2, format!("MIGRATE 127.0.0.1 {port} a 0 5000")),
        (1, format!("CLUSTER SETSLOT 15495 NODE {target}")),
        (2, format!("CLUSTER SETSLOT 15495 NODE {target}")),
    ] {
        assert_eq!(nodes[node].connect().run(&step), OK);
        client.send(format!("INCR a\r\nMULTI\r\nINCR a\r\nEXEC\r\nEVALSHA {sha} 1 a\r\n").as_bytes());
        let replies: String = (0..5).map(|_| client.reply().text()).collect();
        assert_eq!(replies, format!(":{}\r\n+OK\r\n+QUEUED\r\n*1\r\n:{}\r\n:{}\r\n", count + 1, count + 2, count + 3));
        count += 3;
    }
    client.run("RPUSH {a}jobs one");
    assert_eq!(waiter.reply().strings(), ["{a}jobs", "one"]);
}

#[test]
fn watch_tracking_and_subscriptions_handle_failover() {
    let mut nodes = cluster::<4>();
    let [mut client, mut watcher, mut cache, mut subscriber] = [(); 4].map(|()| proxied(&nodes[0]));
    assert_eq!(client.run("SET a 1"), OK);
    assert_eq!(client.run("CONFIG SET notify-keyspace-events K$"), OK);
    assert_eq!(watcher.run("WATCH a"), OK);
    for line in ["HELLO 3", "CLIENT TRACKING ON", "GET a"] {
        cache.run(line);
    }
    subscriber.run("SUBSCRIBE __keyspace@0__:a");
    subscriber.run("SSUBSCRIBE a");
    nodes[2].signal("KILL");
    nodes[2].wait();
    assert_eq!(client.run("GET a").strings(), ["1"]);
    assert_eq!(["MULTI", "SET a 5", "EXEC"].map(|line| watcher.run(line).text())[2], "*-1\r\n");
    assert_eq!(cache.reply(), ">2\r\n$10\r\ninvalidate\r\n_\r\n");
    cache.begin("GET a");
    while cache.reply() != "$1\r\n1\r\n" {}
    eventually("the subscription moves to the new primary", || client.run("SPUBLISH a hello").int() == 1);
    assert_eq!(subscriber.reply().strings(), ["smessage", "a", "hello"]);
    assert_eq!(client.run("SET a 2"), OK);
    assert_eq!(subscriber.reply().strings(), ["message", "__keyspace@0__:a", "set"]);
    assert_eq!(cache.reply(), ">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\na\r\n");
}

#[test]
fn stalled_node_affects_only_its_keys_and_limits_report_errors() {
    let nodes = cluster::<3>();
    let [mut stuck, mut other, mut waiter] = [(); 3].map(|()| proxied(&nodes[0]));
    assert_eq!(stuck.run("SET a 1"), OK);
    nodes[2].signal("STOP");
    eventually("the process has stopped", || nodes[2].is_stopped());
    stuck.begin("INCR a");
    assert_eq!(other.run("MSET b 1 c 2"), OK);
    assert_eq!(other.run("PUBLISH news x"), ":0\r\n");
    assert_eq!(other.run("CONFIG SET proxy-timeout 300 proxy-in-doubt error"), OK);
    assert!(stuck.reply().contains("did not answer: the command may have been executed"));
    assert!(stuck.run("GET a").contains("was not served within proxy-timeout"));
    nodes[2].signal("CONT");
    assert_eq!(other.run("CONFIG SET proxy-timeout 30000"), OK);
    waiter.begin("BLPOP {c}jobs 0");
    eventually("the client blocks", || nodes[1].connect().run("INFO clients").contains("blocked_clients:1"));
    drop(waiter);
    eventually("the blocked command is cancelled", || {
        nodes[1].connect().run("INFO clients").contains("blocked_clients:0")
    });
    let mut client = proxied(&nodes[1]);
    assert_eq!([client.run("CONFIG SET proxy-max-links 1").text(), client.run("WATCH b").text()], [OK, OK]);
    assert!(client.run("GET c").contains("raise proxy-max-links"));
}

#[test]
fn owner_crash_during_write_closes_client() {
    let nodes = cluster::<3>();
    let mut client = proxied(&nodes[0]);
    assert_eq!(client.run("SET a 1"), OK);
    nodes[2].signal("STOP");
    eventually("the process has stopped", || nodes[2].is_stopped());
    client.send(b"PING\r\nINCR a\r\n");
    assert_eq!(client.reply(), "+PONG\r\n");
    nodes[2].signal("KILL");
    assert_eq!(client.read_to_end(), "");
}

#[test]
fn replica_redirects_reads_of_migrated_keys() {
    for cores in ["1", "3"] {
        let [proxy, target, source, replica] = cluster_with_cores(cores);
        for node in [&proxy, &replica] {
            assert_eq!(node.connect().run("CONFIG SET availability-zone north route-reads replica"), OK);
        }
        let (mut writer, mut reader, mut client) = (source.connect(), replica.connect(), proxied(&proxy));
        assert_eq!(writer.run("MSET {a}kept 1 {a}moved 2"), OK);
        eventually("the replica answers", || {
            client.run("GET {a}kept").contains("1") && !reader.run("INFO stats").contains("keyspace_hits:0")
        });
        assert_eq!(target.connect().run(&format!("CLUSTER SETSLOT 15495 IMPORTING {}", source.id())), OK);
        assert_eq!(writer.run(&format!("CLUSTER SETSLOT 15495 MIGRATING {}", target.id())), OK);
        assert_eq!(writer.run(&format!("MIGRATE 127.0.0.1 {} {{a}}moved 0 60000", target.port())), OK);
        eventually("the replica deletes the key", || reader.run("DBSIZE").int() == 1);
        assert!(reader.run("GET {a}moved").contains("MOVED"));
        assert_eq!(reader.run("READONLY"), OK);
        let ask = format!("-ASK 15495 127.0.0.1:{}\r\n", target.port());
        assert_eq!(reader.run("GET {a}moved"), ask.as_str());
        assert_eq!(reader.call(&["EVAL_RO", "return redis.call('get', KEYS[1])", "1", "{a}moved"]), ask.as_str());
        assert_eq!(reader.run("GET {a}kept").strings(), ["1"]);
        assert!(reader.run("MGET {a}kept {a}moved").contains("TRYAGAIN"));
        assert!(reader.run("SET {a}kept 3").contains("MOVED"));
        for mut client in [client, proxied(&replica)] {
            assert_eq!(client.run("GET {a}moved").strings(), ["2"]);
        }
        assert_eq!(writer.run("CLUSTER SETSLOT 15495 STABLE"), OK);
        eventually("the replica stops redirecting", || reader.run("GET {a}moved") == "$-1\r\n");
    }
}

#[test]
fn reads_go_to_a_replica_in_the_zone_while_it_keeps_up() {
    let nodes = cluster::<4>();
    for node in [&nodes[0], &nodes[3]] {
        assert_eq!(node.connect().run("CONFIG SET availability-zone north route-reads replica"), OK);
    }
    let (mut client, mut replica) = (proxied(&nodes[0]), nodes[3].connect());
    assert_eq!(client.run("SET a 1"), OK);
    eventually("the replica answers", || {
        client.run("GET a").contains("1") && !replica.run("INFO stats").contains("keyspace_hits:0")
    });
    assert_eq!(replica.run("CONFIG SET masteruser nobody masterauth wrong"), OK);
    assert_eq!(replica.run("CLIENT KILL TYPE master").int(), 1);
    assert_eq!(client.run("SET a 2"), OK);
    eventually("the primary answers", || client.run("GET a").strings() == ["2"]);
    assert_eq!(replica.run("CLIENT ROUTE replica 1000"), OK);
    assert!(replica.run("GET a").contains("further behind"));
}

#[test]
fn replica_reports_master_role_to_proxied_clients() {
    let nodes = cluster::<4>();
    let (mut direct, mut client) = (nodes[3].connect(), proxied(&nodes[3]));
    for (line, role) in [("ROLE", "slave"), ("HELLO 2", "replica"), ("INFO replication", "role:slave")] {
        assert!(direct.run(line).contains(role), "{line}");
        let reply = client.run(line);
        assert!(reply.contains("master") && !reply.contains(role), "{line}");
    }
}

#[test]
fn output_limit_closes_client_but_keeps_link() {
    let nodes = cluster::<3>();
    let (mut stalled, mut other) = (proxied(&nodes[0]), proxied(&nodes[0]));
    other.send(&encode(&["CONFIG", "SET", "client-output-buffer-limit", "normal 4mb 0 0"]));
    assert_eq!(other.reply(), OK);
    assert_eq!(other.run("SETRANGE a 999999 x").int(), 1_000_000);
    for first in ["", "GET c\r\n"] {
        // In the second iteration, the replies queue behind `GET c`, whose node is stopped.
        assert_eq!(other.run("CONFIG RESETSTAT"), OK);
        stalled.send(format!("{first}{}", "GET a\r\n".repeat(40)).as_bytes());
        let is_closed = || nodes[0].connect().run("INFO stats").contains("client_output_buffer_limit_disconnections:1");
        eventually("the client is disconnected", is_closed);
        assert_eq!(other.run("STRLEN a").int(), 1_000_000);
        stalled = proxied(&nodes[0]);
        nodes[1].signal("STOP");
    }
}
