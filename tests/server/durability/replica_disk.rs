//! A replica's RDB and AOF files stay consistent with the data that it received from its primary.

use crate::common::client::Client;
use crate::common::{Node, eventually};
use std::sync::mpsc::{TryRecvError, channel};

/// Arguments that enable the AOF, which test nodes disable by default.
const AOF: [&str; 6] = ["--appendonly", "yes", "--enable-debug-command", "yes", "--pin-cores", "no"];

const LIBRARY: &str = "#!lua name=lib\nredis.register_function('f', function() return 1 end)";

fn start(args: &[&str]) -> Node {
    let defaults = ["--repl-diskless-sync-delay", "0", "--enable-debug-command", "yes", "--pin-cores", "no"];
    Node::start(&[&defaults[..], args].concat())
}

fn follow(replica: &Node, primary: &Node) {
    let port = primary.port().to_string();
    assert_eq!(replica.connect().call(&["REPLICAOF", "127.0.0.1", &port]), "+OK\r\n");
    eventually("the link is up", || replica.connect().run("INFO replication").contains("master_link_status:up"));
    await_aof_rewrite(replica);
}

fn await_aof_rewrite(replica: &Node) {
    eventually("the AOF rewrite completes", || {
        replica.connect().run("INFO persistence").contains("aof_rewrite_in_progress:0\r\naof_rewrite_scheduled:0")
    });
}

fn digest(node: &Node) -> String {
    node.connect().run("DEBUG DIGEST").text()
}

/// Waits until the replica has acknowledged all of the client's writes.
fn await_replica_ack(client: &mut Client) {
    assert_eq!(client.run("WAIT 1 10000").int(), 1);
}

fn kill(node: &mut Node) {
    node.signal("KILL");
    node.wait();
}

#[test]
fn replica_aof_matches_primary() {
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
    await_replica_ack(&mut client);
    kill(&mut replica);
    replica.restart(&[&AOF[..], &["--data-cores", "3"]].concat());
    assert_eq!(digest(&replica), digest(&primary));
    assert_eq!(replica.connect().run("FCALL f 0"), ":1\r\n");
}

#[test]
fn a_full_sync_makes_up_for_a_failed_save() {
    let (primary, replica) = (start(&[]), start(&["--save", "3600 1"]));
    let (mut client, obstacle) = (replica.connect(), replica.folder().join("dump.rdb"));
    std::fs::create_dir(&obstacle).unwrap();
    client.run("BGSAVE");
    eventually("the save has failed", || replica.info("rdb_last_bgsave_status") == "err");
    std::fs::remove_dir(obstacle).unwrap();
    follow(&replica, &primary);
    assert_eq!(replica.info("rdb_last_bgsave_status"), "ok");
    let mut writer = primary.connect();
    writer.run("SET a 1");
    await_replica_ack(&mut writer);
    assert_eq!(client.run("PING"), "+PONG\r\n");
}

/// Returns the output of redis-check-rdb for the node's snapshot file.
fn snapshot_of(node: &Node) -> String {
    let checked = std::process::Command::new("redis-check-rdb").arg(node.folder().join("dump.rdb")).output();
    String::from_utf8_lossy(&checked.expect("redis-check-rdb").stdout).into_owned()
}

#[test]
fn old_snapshot_is_kept_until_full_sync_completes() {
    let primary = start(&["--data-cores", "2"]);
    let replica_args = ["--save", "3600 1", "--data-cores", "2"];
    let mut replica = start(&replica_args);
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
    replica.restart(&replica_args);
    assert_eq!(replica.connect().run("DBSIZE"), ":203\r\n");
}

#[test]
fn received_snapshot_loads_after_primary_crash() {
    let mut primary = start(&["--data-cores", "2"]);
    let mut replica = start(&["--data-cores", "2", "--appendonly", "yes", "--key-load-delay", "5000"]);
    let mut client = replica.connect();
    client.run("SET old 1");
    primary.connect().run("DEBUG POPULATE 203 new");
    assert_eq!(client.run(&format!("REPLICAOF 127.0.0.1 {}", primary.port())), "+OK\r\n");
    eventually("the new data is being loaded", || client.run("GET old").starts_with(b"-LOADING"));
    kill(&mut primary);
    eventually("the replica is promoted", || client.run("REPLICAOF NO ONE") == "+OK\r\n");
    assert_eq!(client.run("DBSIZE"), ":203\r\n");
    restart_with_aof(&mut replica);
    assert_eq!(replica.connect().run("DBSIZE"), ":203\r\n");
}

#[test]
fn promotion_of_flushed_replica_resets_aof_and_history() {
    let mut primary = start(&["--rdb-key-save-delay", "100000"]);
    let mut replica = start(&["--appendonly", "yes", "--repl-diskless-load", "on-empty-db"]);
    let mut client = replica.connect();
    // Store a function but no keys, so that `on-empty-db` flushes the old data before the snapshot arrives.
    client.call(&["FUNCTION", "LOAD", LIBRARY]);
    primary.connect().run("DEBUG POPULATE 1000 new");
    assert_eq!(client.run(&format!("REPLICAOF 127.0.0.1 {}", primary.port())), "+OK\r\n");
    eventually("the old data is gone", || replica.log().contains("Flushing old data"));
    kill(&mut primary);
    eventually("a reload is refused", || client.run("DEBUG RELOAD").contains("has no data to save"));
    eventually("the replica is promoted", || client.run("REPLICAOF NO ONE") == "+OK\r\n");
    assert!(client.run("INFO replication").contains(&format!("master_replid2:{}", "0".repeat(40))));
    eventually("the AOF rewrite completes", || replica.log().contains("AOF rewrite finished successfully"));
    let functions = client.run("FUNCTION LIST").text();
    restart_with_aof(&mut replica);
    assert_eq!(replica.connect().run("FUNCTION LIST").text(), functions);
}

fn restart_with_aof(node: &mut Node) {
    await_aof_rewrite(node);
    kill(node);
    node.restart(&AOF);
}

/// Runs a mock primary that sends each replica a full sync with `bytes` as the snapshot.
fn serve_full_sync(listener: std::net::TcpListener, bytes: &'static [u8]) {
    use std::io::{BufRead, BufReader, Write};
    for stream in listener.incoming().flatten() {
        let mut lines = BufReader::new(stream.try_clone().expect("a second handle")).lines();
        let answer = |text: &[u8]| (&stream).write_all(text).is_ok();
        while let Some(Ok(line)) = lines.next() {
            let sent = match line.as_str() {
                "PING" => answer(b"+PONG\r\n"),
                "REPLCONF" => answer(b"+OK\r\n"),
                "PSYNC" => {
                    let head = format!("+FULLRESYNC {} 0\r\n${}\r\n", "a".repeat(40), bytes.len());
                    answer(head.as_bytes()) && answer(bytes)
                }
                _ => true,
            };
            if !sent {
                break;
            }
        }
    }
}

#[test]
fn invalid_snapshot_preserves_replica_data() {
    // The first snapshot has an unsupported version, and the second is corrupt.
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
        std::thread::spawn(move || serve_full_sync(listener, bytes));
        assert_eq!(client.call(&["REPLICAOF", "127.0.0.1", &port.to_string()]), "+OK\r\n");
        eventually("the snapshot is rejected", || replica.log().contains(reason));
        assert_eq!(client.run("GET old"), "$4\r\ndata\r\n");
        assert!(snapshot_of(&replica).contains("1 keys read"));
    }
}

/// Runs `work` while a client writes to `node`.
fn with_concurrent_writes(node: &Node, work: impl FnOnce()) {
    let (mut client, (working, stop_signal)) = (node.connect(), channel::<()>());
    let writer = std::thread::spawn(move || {
        for number in (0..100).cycle().take_while(|_| stop_signal.try_recv() == Err(TryRecvError::Empty)) {
            client.run(&format!("INCR key:{number}"));
        }
    });
    work();
    drop(working);
    writer.join().expect("the writer");
}

#[test]
fn cluster_reset_clears_replica_memory_and_disk() {
    for persistence in [["--appendonly", "yes"], ["--save", "1000 1"]] {
        for lines in [&["CLUSTER RESET"][..], &["MULTI", "CLUSTER RESET HARD", "EXEC"]] {
            let args = [&["--cluster-enabled", "yes", "--data-cores", "3"][..], &persistence].concat();
            let (primary, mut replica) = (start(&args), start(&args));
            Node::form_cluster(&[&primary, &replica], 1);
            let mut client = replica.connect();
            let name = &primary.id();
            assert_eq!(client.call(&["CLUSTER", "REPLICATE", name]), "+OK\r\n");
            with_concurrent_writes(&primary, || {
                eventually("the replica has the data", || client.run("DBSIZE") == ":100\r\n");
                await_aof_rewrite(&replica);
                assert_eq!(client.run("SAVE"), "+OK\r\n");
                lines.iter().for_each(|line| assert!(!client.run(line).contains("ERR"), "{line}"));
                eventually("the replica is promoted", || replica.log().contains("MASTER MODE enabled"));
                assert_eq!(client.run("DBSIZE"), ":0\r\n", "{lines:?}");
            });
            replica.terminate();
            replica.restart(&args);
            assert_eq!(replica.connect().run("DBSIZE"), ":0\r\n", "{persistence:?} {lines:?}");
        }
    }
}
