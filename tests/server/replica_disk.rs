//! What a replica has on its own disk: the same as its primary, whatever the primary did.

use crate::common::client::Client;
use crate::common::{Node, eventually};
use std::sync::mpsc::{TryRecvError, channel};

/// With an append-only log, which is no part of how nodes are told to start in other tests.
const LOG: [&str; 6] = ["--appendonly", "yes", "--enable-debug-command", "yes", "--pin-cores", "no"];

const LIBRARY: &str = "#!lua name=lib\nredis.register_function('f', function() return 1 end)";

fn start(args: &[&str]) -> Node {
    let own = ["--repl-diskless-sync-delay", "0", "--enable-debug-command", "yes", "--pin-cores", "no"];
    Node::start(&[&own[..], args].concat())
}

fn follow(replica: &Node, primary: &Node) {
    let port = primary.port().to_string();
    assert_eq!(replica.connect().call(&["REPLICAOF", "127.0.0.1", &port]), "+OK\r\n");
    eventually("the link is up", || replica.connect().run("INFO replication").contains("master_link_status:up"));
    await_new_log(replica);
}

/// Waits until its log has a new base: until then the disk has what the replica had before.
fn await_new_log(replica: &Node) {
    eventually("its log is rewritten", || {
        replica.connect().run("INFO persistence").contains("aof_rewrite_in_progress:0\r\naof_rewrite_scheduled:0")
    });
}

fn digest(node: &Node) -> String {
    node.connect().run("DEBUG DIGEST").text()
}

/// Waits until the replica has executed all that the client's node was told.
fn has_all(client: &mut Client) {
    assert_eq!(client.run("WAIT 1 10000").int(), 1);
}

fn kill(node: &mut Node) {
    node.signal("KILL");
    node.wait();
}

#[test]
fn a_replica_that_starts_from_its_own_log_has_what_its_primary_had() {
    let primary = start(&["--data-cores", "2"]);
    let mut replica = start(&["--data-cores", "2", "--appendonly", "yes"]);
    follow(&replica, &primary);
    let mut client = primary.connect();
    for line in ["MSET a old b old c old d old", "FLUSHALL", "SET b new", "SELECT 1", "SET one 1", "SELECT 2"] {
        client.run(line);
    }
    for line in ["MSET x 1 y 1 z 1", "FLUSHDB", "SET two 2", "SWAPDB 1 2", "MULTI", "SWAPDB 3 2", "SET t 1", "EXEC"] {
        client.run(line);
    }
    assert_eq!(client.call(&["FUNCTION", "LOAD", LIBRARY]), "$3\r\nlib\r\n");
    has_all(&mut client);
    kill(&mut replica);
    replica.restart(&[&LOG[..], &["--data-cores", "3"]].concat());
    assert_eq!(digest(&replica), digest(&primary));
    assert_eq!(replica.connect().run("FCALL f 0"), ":1\r\n");
}

/// Returns what redis-check-rdb says of the node's snapshot file.
fn snapshot_of(node: &Node) -> String {
    let checked = std::process::Command::new("redis-check-rdb").arg(node.folder().join("dump.rdb")).output();
    String::from_utf8_lossy(&checked.expect("redis-check-rdb").stdout).into_owned()
}

#[test]
fn the_disk_has_the_old_data_until_it_has_the_new() {
    let primary = start(&["--data-cores", "2"]);
    let own = ["--save", "3600 1", "--data-cores", "2"];
    let mut replica = start(&own);
    let mut client = replica.connect();
    client.run("DEBUG POPULATE 100 old");
    assert_eq!(client.run("SAVE"), "+OK\r\n");
    primary.connect().run("DEBUG POPULATE 203 new");
    client.run("CONFIG SET key-load-delay 15000");
    let port = primary.port().to_string();
    assert_eq!(client.call(&["REPLICAOF", "127.0.0.1", &port]), "+OK\r\n");
    eventually("the new data is being loaded", || client.run("GET old:1").starts_with(b"-LOADING"));
    assert!(snapshot_of(&replica).contains("100 keys read"));
    eventually("the link is up", || client.run("INFO replication").contains("master_link_status:up"));
    let checked = snapshot_of(&replica);
    assert!(checked.contains("203 keys read") && checked.contains("Checksum OK"), "{checked}");
    assert!(client.run("INFO persistence").contains("rdb_changes_since_last_save:0\r\n"));
    kill(&mut replica);
    replica.restart(&own);
    assert_eq!(replica.connect().run("DBSIZE"), ":203\r\n");
}

#[test]
fn a_snapshot_that_has_come_is_loaded_though_its_primary_dies() {
    let mut primary = start(&["--data-cores", "2"]);
    let mut replica = start(&["--data-cores", "2", "--appendonly", "yes", "--key-load-delay", "5000"]);
    let mut client = replica.connect();
    client.run("SET old 1");
    primary.connect().run("DEBUG POPULATE 203 new");
    assert_eq!(client.run(&format!("REPLICAOF 127.0.0.1 {}", primary.port())), "+OK\r\n");
    eventually("the new data is being loaded", || client.run("GET old").starts_with(b"-LOADING"));
    kill(&mut primary);
    eventually("it is promoted", || client.run("REPLICAOF NO ONE") == "+OK\r\n");
    assert_eq!(client.run("DBSIZE"), ":203\r\n");
    restart_with_log(&mut replica);
    assert_eq!(replica.connect().run("DBSIZE"), ":203\r\n");
}

#[test]
fn a_replica_that_is_promoted_without_data_has_none_on_its_disk_nor_in_its_history() {
    let mut primary = start(&["--rdb-key-save-delay", "100000"]);
    let mut replica = start(&["--appendonly", "yes", "--repl-diskless-load", "on-empty-db"]);
    let mut client = replica.connect();
    // No key, so that it goes before anything has come.
    client.call(&["FUNCTION", "LOAD", LIBRARY]);
    primary.connect().run("DEBUG POPULATE 1000 new");
    assert_eq!(client.run(&format!("REPLICAOF 127.0.0.1 {}", primary.port())), "+OK\r\n");
    eventually("the old data is gone", || replica.log().contains("Flushing old data"));
    kill(&mut primary);
    eventually("a reload is refused", || client.run("DEBUG RELOAD").contains("has no data to save"));
    eventually("it is promoted", || client.run("REPLICAOF NO ONE") == "+OK\r\n");
    assert!(client.run("INFO replication").contains(&format!("master_replid2:{}", "0".repeat(40))));
    eventually("its log begins anew", || replica.log().contains("AOF rewrite finished successfully"));
    let functions = client.run("FUNCTION LIST").text();
    restart_with_log(&mut replica);
    assert_eq!(replica.connect().run("FUNCTION LIST").text(), functions);
}

fn restart_with_log(node: &mut Node) {
    await_new_log(node);
    kill(node);
    node.restart(&LOG);
}

/// Answers each replica that comes to `listener` with a full synchronisation, whose snapshot is `bytes`.
fn synchronise_with(listener: std::net::TcpListener, bytes: &'static [u8]) {
    use std::io::{BufRead, BufReader, Write};
    for stream in listener.incoming().flatten() {
        let mut lines = BufReader::new(stream.try_clone().expect("a second handle")).lines();
        let answer = |text: &[u8]| (&stream).write_all(text).is_ok();
        while let Some(Ok(line)) = lines.next() {
            let went = match line.as_str() {
                "PING" => answer(b"+PONG\r\n"),
                "REPLCONF" => answer(b"+OK\r\n"),
                "PSYNC" => {
                    let head = format!("+FULLRESYNC {} 0\r\n${}\r\n", "a".repeat(40), bytes.len());
                    answer(head.as_bytes()) && answer(bytes)
                }
                _ => true,
            };
            if !went {
                break;
            }
        }
    }
}

#[test]
fn a_snapshot_that_cannot_be_read_costs_a_replica_nothing() {
    // Of a later version; damaged in its middle.
    let snapshots: [(&[u8], &str); 2] = [
        (b"REDIS0099\xfa and more of it that is not known", "Can't handle RDB format version 99"),
        (b"REDIS0010\xfa\x03abc\x01x\xff12345678", "Wrong RDB checksum"),
    ];
    for (bytes, reason) in snapshots {
        let replica = start(&["--save", "3600 1"]);
        let mut client = replica.connect();
        client.run("SET old data");
        assert_eq!(client.run("SAVE"), "+OK\r\n");
        let port = replica.spare_port(0);
        let listener = std::net::TcpListener::bind(("127.0.0.1", port)).expect("a free port");
        std::thread::spawn(move || synchronise_with(listener, bytes));
        assert_eq!(client.call(&["REPLICAOF", "127.0.0.1", &port.to_string()]), "+OK\r\n");
        eventually("it is refused", || replica.log().contains(reason));
        assert_eq!(client.run("GET old"), "$4\r\ndata\r\n");
        assert!(snapshot_of(&replica).contains("1 keys read"));
    }
}

/// Does `work` while a client writes to `node`.
fn beside_writes(node: &Node, work: impl FnOnce()) {
    let (mut client, (working, news)) = (node.connect(), channel::<()>());
    let writer = std::thread::spawn(move || {
        for number in (0..100).cycle().take_while(|_| news.try_recv() == Err(TryRecvError::Empty)) {
            client.run(&format!("INCR key:{number}"));
        }
    });
    work();
    drop(working);
    writer.join().expect("the writer");
}

#[test]
fn cluster_reset_leaves_a_replica_no_key_in_memory_or_on_its_disk() {
    for persistence in [["--appendonly", "yes"], ["--save", "1000 1"]] {
        for lines in [&["CLUSTER RESET"][..], &["MULTI", "CLUSTER RESET HARD", "EXEC"]] {
            let args = [&["--cluster-enabled", "yes", "--data-cores", "3"][..], &persistence].concat();
            let (primary, mut replica) = (start(&args), start(&args));
            Node::form_cluster(&[&primary, &replica], 1);
            let mut client = replica.connect();
            let name = &primary.id();
            assert_eq!(client.call(&["CLUSTER", "REPLICATE", name]), "+OK\r\n");
            beside_writes(&primary, || {
                eventually("keys come", || client.run("DBSIZE") == ":100\r\n");
                await_new_log(&replica);
                assert_eq!(client.run("SAVE"), "+OK\r\n");
                lines.iter().for_each(|line| assert!(!client.run(line).contains("ERR"), "{line}"));
                eventually("it is a primary", || replica.log().contains("MASTER MODE enabled"));
                assert_eq!(client.run("DBSIZE"), ":0\r\n", "{lines:?}");
            });
            replica.terminate();
            replica.restart(&args);
            assert_eq!(replica.connect().run("DBSIZE"), ":0\r\n", "{persistence:?} {lines:?}");
        }
    }
}
