//! JSON documents and Bloom filters work with the same features as other types, such as persistence, replication and ACLs.
//! Loading them from other servers' files is tested in `newer_formats`.

mod replay;

use crate::administration::cluster_tool::{ARGS, tool};
use crate::common::client::{Client, encode};
use crate::common::{Node, eventually};
use std::io::Write;
use std::net::TcpListener;

const CORES: [&str; 4] = ["--data-cores", "3", "--repl-diskless-sync-delay", "0"];

/// Runs commands that are separated by semicolons. Each must succeed, or give the reply that follows ` -> `.
#[track_caller]
fn run(client: &mut Client, script: &str) {
    for step in script.split(';').map(str::trim) {
        let (line, expected) = step.split_once(" -> ").unwrap_or((step, ""));
        let reply = client.run(line).text().replace("\r\n", " ");
        let is_expected =
            if expected.is_empty() { !reply.starts_with('-') } else { reply.starts_with(&format!("{expected} ")) };
        assert!(is_expected, "{step}: {reply}");
    }
}

/// Creates a document and a filter in slot 3300.
const CREATE: &str = r#"JSON.SET {b}doc $ {"n":1,"list":[]}; BF.RESERVE {b}seen 0.0001 2; BF.MADD {b}seen a b c;
    PEXPIREAT {b}doc 4000000000000"#;
const UPDATE: &str = "JSON.NUMINCRBY {b}doc $.n 0.5; JSON.ARRAPPEND {b}doc $.list true; BF.ADD {b}seen d";
const VERIFY: &str = r#"JSON.GET {b}doc -> $23 {"n":1.5,"list":[true]}; PEXPIRETIME {b}doc -> :4000000000000;
    BF.MEXISTS {b}seen a c d e -> *4 :1 :1 :1 :0; BF.CARD {b}seen -> :4"#;

fn replica_of(port: u16) -> Node {
    Node::start(&[&CORES[..], &["--replicaof", "127.0.0.1", &port.to_string()]].concat())
}

fn await_reply(node: &Node, line: &str, part: &str) {
    eventually(&format!("{line} has {part}"), || node.connect().run(line).contains(part));
}

#[test]
fn clients_detect_both_types() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    for line in ["MODULE LIST", "INFO modules", "HELLO 2"] {
        let reply = client.run(line);
        assert!(["ReJSON", "bf", "80800"].iter().all(|part| reply.contains(part)), "{reply:?}");
    }
    for (module, prefix, count) in [("rejson", "json.", 27), ("bf", "bf.", 11)] {
        let names = client.run(&format!("COMMAND LIST FILTERBY MODULE {module}")).strings();
        assert!(names.len() == count && names.iter().all(|name| name.starts_with(prefix)), "{names:?}");
    }
    run(&mut client, CREATE);
    for (kind, key) in [("ReJSON-RL", "{b}doc"), ("MBbloom--", "{b}seen")] {
        let (mut cursor, mut keys) = ("0".to_owned(), Vec::new());
        while keys.is_empty() {
            keys = client.run(&format!("SCAN {cursor} TYPE {kind}")).strings();
            cursor = keys.remove(0);
            assert!(cursor != "0" || !keys.is_empty(), "{kind}");
        }
        assert_eq!(keys, [key]);
    }
}

#[test]
fn transactions_and_scripts_span_cores() {
    let node = Node::start(&CORES);
    let script = "JSON.MSET a $ 1 b $ 2 c $ 3; JSON.MGET c x a . -> *3 $1 3 $-1 $1 1;
        MULTI; JSON.NUMINCRBY a . 1; BF.ADD f x; JSON.DEL b; EXEC -> *3 $1 2 :1 :1;
        EVAL return{redis.call('JSON.GET',KEYS[1]),redis.call('BF.ADD',KEYS[2],'y')} 2 c f -> *2 $1 3 :1;
        COPY a b; JSON.SET a $ 9; JSON.GET b -> $1 2; RENAME f c; BF.CARD c -> :2; GET c -> -WRONGTYPE";
    run(&mut node.connect(), script);
}

#[test]
fn writes_reach_watchers_trackers_and_subscribers() {
    let node = Node::start(&["--data-cores", "3", "--notify-keyspace-events", "KA"]);
    let [mut writer, mut watcher, mut tracker, mut subscriber] = [(); 4].map(|()| node.connect());
    run(&mut writer, CREATE);
    run(&mut tracker, "HELLO 3; CLIENT TRACKING ON; JSON.GET {b}doc; BF.CARD {b}seen");
    run(&mut subscriber, "SUBSCRIBE __keyspace@0__:{b}doc");
    for (key, write) in [("{b}doc", "JSON.SET {b}doc $.n 2"), ("{b}seen", "BF.ADD {b}seen d")] {
        run(&mut watcher, &format!("WATCH {key}"));
        run(&mut writer, write);
        run(&mut watcher, "MULTI; EXEC -> *-1");
        assert_eq!(tracker.reply().strings(), ["invalidate", key]);
    }
    assert_eq!(subscriber.reply().strings()[2], "json.set");
}

#[test]
fn acl_checks_categories_and_every_key() {
    let node = Node::start(&CORES);
    let script = "ACL SETUSER j on nopass ~a %R~b +@json; ACL SETUSER f on nopass ~* +@bloom;
        AUTH j x; JSON.SET a $ 1; JSON.MGET a b $; JSON.DEBUG MEMORY a; BF.CARD a -> -NOPERM;
        JSON.MGET a c $ -> -NOPERM; JSON.MSET a $ 1 b $ 2 -> -NOPERM; JSON.DEBUG MEMORY c -> -NOPERM;
        AUTH f x; BF.ADD f x; JSON.GET a -> -NOPERM";
    run(&mut node.connect(), script);
}

#[test]
fn maxmemory_rejects_writes_or_evicts() {
    let node = Node::start(&["--data-cores", "1"]);
    let mut client = node.connect();
    run(&mut client, CREATE);
    run(&mut client, "CONFIG SET maxmemory 1");
    await_reply(&node, "JSON.SET a $ 1", "-OOM");
    run(&mut client, "BF.ADD f x -> -OOM; JSON.GET {b}doc; CONFIG SET maxmemory-policy allkeys-lru");
    eventually("the keys are evicted", || {
        client.run("JSON.SET a $ 1");
        client.run("EXISTS {b}doc {b}seen").int() == 0
    });
}

#[test]
fn snapshots_and_both_aof_formats_survive_a_restart() {
    for (aof, preamble) in [("no", "yes"), ("yes", "yes"), ("yes", "no")] {
        let args = ["--data-cores", "2", "--appendonly", aof, "--aof-use-rdb-preamble", preamble];
        let mut node = Node::start(&args);
        let mut client = node.connect();
        run(&mut client, CREATE);
        if aof == "yes" {
            run(&mut client, "BGREWRITEAOF");
            await_reply(&node, "INFO persistence", "aof_rewrite_scheduled:0");
            await_reply(&node, "INFO persistence", "aof_rewrite_in_progress:0");
        }
        run(&mut client, UPDATE);
        run(&mut client, "SAVE");
        assert!(node.terminate().success());
        node.restart(&args);
        run(&mut node.connect(), VERIFY);
    }
}

#[test]
fn replicas_receive_snapshots_and_writes() {
    let primary = Node::start(&CORES);
    let mut client = primary.connect();
    run(&mut client, CREATE);
    let replica = replica_of(primary.port());
    await_reply(&replica, "INFO replication", "master_link_status:up");
    // Replacing the whole document must keep its TTL, although Valkey would remove it.
    run(&mut client, r#"JSON.SET {b}doc $ {"n":1,"list":[]}"#);
    run(&mut client, UPDATE);
    run(&mut client, "WAIT 1 0 -> :1");
    run(&mut replica.connect(), VERIFY);
}

#[test]
fn writes_of_valkey_keep_their_effect_along_a_chain_of_replicas() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let replica = replica_of(listener.local_addr().unwrap().port());
    let (mut stream, _) = listener.accept().unwrap();
    let mut requests = Client::over(stream.try_clone().unwrap());
    let snapshot = include_bytes!("../../formats/valkey-9.1-json.rdb");
    for reply in ["+PONG", "+OK", "+OK", &format!("+FULLRESYNC {} 0\r\n${}", "a".repeat(40), snapshot.len())] {
        requests.reply();
        write!(stream, "{reply}\r\n").unwrap();
    }
    stream.write_all(snapshot).unwrap();
    await_reply(&replica, "INFO replication", "master_link_status:up");
    let second = replica_of(replica.port());
    await_reply(&second, "PEXPIRETIME order", ":4000000000000");
    stream.write_all(&encode(&["JSON.SET", "order", "$", "[42]"])).unwrap();
    for node in [&replica, &second] {
        await_reply(node, "JSON.GET order", "[42]");
        run(&mut node.connect(), "TTL order -> :-1");
    }
}

#[test]
fn keys_pass_through_the_proxy_migrations_and_a_backup() {
    let (nodes, folder) = ([(); 2].map(|()| Node::start(&ARGS)), tempfile::tempdir().unwrap());
    Node::form_cluster(&nodes.each_ref(), 2);
    let [mut first, mut second, mut proxied] = [0, 1, 1].map(|index| nodes[index].connect());
    let (first_id, second_id) = (nodes[0].id(), nodes[1].id());
    run(&mut first, "JSON.MGET b c $ -> -CROSSSLOT");
    run(&mut proxied, "CLIENT ROUTE proxy; JSON.MSET a $ 1 c $ 2 {a}x $ 3; JSON.MSET a $ 1 c -> -ERR wrong number");
    run(&mut proxied, "JSON.MGET a c x {a}x . -> *4 $1 1 $1 2 $-1 $1 3");
    run(&mut proxied, CREATE);
    run(&mut proxied, UPDATE);

    let arguments = format!("localhost:{} {}", nodes[0].port(), folder.path().display());
    tool(&format!("backup {arguments}"), &[]).unwrap();
    run(&mut proxied, "FLUSHALL");
    tool(&format!("restore {arguments}"), &[]).unwrap();
    run(&mut first, VERIFY);

    run(&mut first, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3300 3300 NODE {second_id}"));
    nodes.iter().for_each(|node| await_reply(node, "CLUSTER GETSLOTMIGRATIONS", "success"));
    await_reply(&nodes[0], "DBSIZE", ":1\r");
    run(&mut second, VERIFY);

    run(&mut first, &format!("CLUSTER SETSLOT 3300 IMPORTING {second_id}"));
    run(&mut second, &format!("CLUSTER SETSLOT 3300 MIGRATING {first_id}"));
    for key in ["{b}doc", "{b}seen"] {
        run(&mut second, &format!("MIGRATE 127.0.0.1 {} {key} 0 30000 -> +OK", nodes[0].port()));
    }
    // MIGRATE sends a relative TTL, so the expiry time can shift. Reset it to the exact value that `VERIFY` expects.
    run(&mut first, &format!("CLUSTER SETSLOT 3300 NODE {first_id}; PEXPIREAT {{b}}doc 4000000000000 XX -> :1"));
    run(&mut first, VERIFY);
}
