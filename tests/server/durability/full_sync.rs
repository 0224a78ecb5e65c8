//! Full syncs while clients write: spooling to disk, the snapshot's memory budget, and loading a snapshot on a node with a
//! different number of cores.

mod acknowledgements;
mod aof_base;
mod lost_slots;
mod rollback;
mod slow_receivers;
mod tight_disk;
mod timeouts;

use crate::common::client::{Client, encode};
use crate::common::{Node, eventually};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

const NODE: [&str; 8] =
    ["--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0", "--rdbcompression", "no", "--save", ""];

fn start(cores: &str) -> Node {
    Node::start(&[&NODE[..], &["--data-cores", cores]].concat())
}

/// Starts a node whose `dir` is a file system of `size`. Also returns a path to it, unless the host forbids mount namespaces.
fn start_on_small_disk(size: &str) -> Option<(Node, std::path::PathBuf)> {
    if !std::process::Command::new("unshare").args(["-rm", "true"]).status().unwrap().success() {
        eprintln!("skipped: this host does not allow mount namespaces");
        return None;
    }
    let script = format!(r#"mkdir data && mount -t tmpfs -o size={size} none data && exec "$0" "$@""#);
    let args = [&NODE[..], &["--dir", "data", "--save", "3600 1", "--repl-sync-spool-size", "4gb"]].concat();
    let node = Node::spawn_under(&["unshare", "-rm", "sh", "-c", &script], &args).ready();
    let dir = format!("/proc/{}/root{}/data", node.info("process_id"), node.folder().display());
    Some((node, dir.into()))
}

/// Takes all but `left` bytes of the free space of a small disk.
fn fill_disk(dir: &std::path::Path, left: u64) {
    let disk = rustix::fs::statvfs(dir).unwrap();
    // The node may take some of the space first.
    _ = std::fs::write(dir.join("filler"), vec![0; (disk.f_bavail * disk.f_frsize - left) as usize]);
}

/// Runs `test` with one data core and with three, concurrently.
pub fn with_one_and_three_cores(test: impl Fn(&str) + Sync) {
    std::thread::scope(|scope| {
        scope.spawn(|| test("1"));
        test("3");
    });
}

pub fn ok(node: &Node, line: &str) {
    assert_eq!(node.connect().run(line), "+OK\r\n", "{line}");
}

pub fn follow(replica: &Node, primary: &Node) {
    ok(replica, &format!("REPLICAOF 127.0.0.1 {}", primary.port()));
}

/// Waits until the reply to `command` contains `text`.
pub fn await_reply(node: &Node, command: &str, text: &str) {
    let mut client = node.connect();
    eventually(&format!("{command} shows {text}"), || client.run(command).contains(text));
}

/// Returns the number that follows `label` in INFO.
fn number(client: &mut Client, label: &str) -> usize {
    let info = client.run("INFO").text();
    let (_, rest) = info.split_once(label).unwrap_or_else(|| panic!("no {label} in {info}"));
    rest.split(|c: char| !c.is_ascii_digit()).next().unwrap().parse().unwrap()
}

fn set_all(client: &mut Client, keys: std::ops::Range<usize>, size: usize) {
    for key in keys {
        assert!(client.call(&["SET", &format!("key:{key}"), &format!("{key:010}").repeat(size / 10)]).contains("OK"));
    }
}

/// Starts a full sync that lasts until `rdb-key-save-delay` is reset, and limits the replica's output buffer to 16 MiB. Returns a
/// client of the primary.
fn begin_slow_sync(primary: &Node, replica: &Node, spool: &str) -> Client {
    let mut client = primary.connect();
    client.run("DEBUG POPULATE 1000 old");
    client.call(&["CONFIG", "SET", "client-output-buffer-limit", "replica 16mb 0 0"]);
    client.run(&format!("CONFIG SET repl-backlog-size 1mb repl-sync-spool-size {spool} rdb-key-save-delay 1000000"));
    replica.connect().run(&format!("REPLICAOF 127.0.0.1 {}", primary.port()));
    eventually("the sync starts", || replica.connect().run("INFO replication").contains("sync_in_progress:1"));
    client
}

fn assert_synchronized(client: &mut Client, replica: &Node) {
    eventually("the replica catches up", || client.run("WAIT 1 100").int() == 1);
    assert_eq!(client.run("DEBUG DIGEST").text(), replica.connect().run("DEBUG DIGEST").text());
}

#[test]
fn writes_beyond_the_output_limit_are_spooled() {
    for replica in [start("2"), Node::redis(&NODE)] {
        let primary = start("3");
        let mut client = begin_slow_sync(&primary, &replica, "64mb");
        for round in 0..6 {
            (0..40).for_each(|_| set_all(&mut client, round..round + 1, 100_000));
            client.run(&format!("RPUSH rounds {round}"));
            eventually("the writes are spooled", || {
                number(&mut client, "spooled=") + (5 << 20) > (round + 1) * 4_000_000
            });
        }
        assert!(number(&mut client, "replica_lag0:bytes=") > 24_000_000);
        assert!(number(&mut client, "mem_total_replication_buffers:") < 8 << 20);
        client.run("CONFIG SET rdb-key-save-delay 0");
        (0..500).for_each(|number| _ = client.run(&format!("RPUSH rounds {number}")));
        assert_synchronized(&mut client, &replica);
        assert_eq!([number(&mut client, "sync_full:"), number(&mut client, "spooled=")], [1, 0]);
    }
}

#[test]
fn a_disk_based_sync_spools_while_the_replica_loads() {
    let primary = start("2");
    let replica = Node::redis(
        &[&NODE[..], &["--key-load-delay", "1000", "--loading-process-events-interval-bytes", "1024"]].concat(),
    );
    let mut client = primary.connect();
    client.run("DEBUG POPULATE 60000 old");
    client.run("CONFIG SET repl-diskless-sync no repl-sync-spool-size 4gb");
    replica.connect().run(&format!("REPLICAOF 127.0.0.1 {}", primary.port()));
    eventually("the replica loads", || replica.connect().run("INFO persistence").contains("\nloading:1"));
    (0..80).for_each(|_| set_all(&mut client, 0..1, 1_000_000));
    eventually("the writes are spooled", || number(&mut client, "spooled=") > 0);
    assert!(replica.connect().run("CONFIG SET key-load-delay 0").contains("OK"));
    assert_synchronized(&mut client, &replica);
    assert_eq!(number(&mut client, "sync_full:"), 1);
}

#[test]
fn full_spool_is_logged_and_sync_recovers() {
    let (primary, replica) = (start("2"), start("1"));
    let mut client = begin_slow_sync(&primary, &replica, "1mb");
    (0..80).for_each(|_| set_all(&mut client, 0..1, 100_000));
    eventually("the spool is full", || primary.log().contains("Raise repl-sync-spool-size."));
    (0..120).for_each(|_| set_all(&mut client, 1..2, 100_000));
    eventually("the replica is dropped", || primary.log().contains("Its spool is full"));
    client.run("CONFIG SET rdb-key-save-delay 0");
    assert_synchronized(&mut client, &replica);
}

/// Requests a diskless snapshot, and reads only its first byte.
fn request_snapshot(node: &Node) -> TcpStream {
    let mut stream = TcpStream::connect(("127.0.0.1", node.port())).unwrap();
    stream.write_all(&encode(&["REPLCONF", "capa", "eof", "rdb-only", "1"])).unwrap();
    stream.read_exact(&mut [0; 5]).unwrap();
    stream.write_all(b"SYNC\r\n").unwrap();
    let mut byte = [0];
    while byte != *b"$" {
        stream.read_exact(&mut byte).unwrap();
    }
    stream
}

#[test]
fn ttl_and_bit_changes_copy_no_values() {
    let node = start("2");
    ok(&node, "CONFIG SET repl-sync-spool-size 0");
    let mut client = node.connect();
    set_all(&mut client, 0..400, 50_000);
    set_all(&mut client, 400..420, 1_000_000);
    let _stream = request_snapshot(&node);
    for key in 0..420 {
        client.run(&format!("EXPIRE key:{key} 1000"));
        client.run(&format!("SETBIT key:{key} 8000 1"));
        client.run(&format!("BITFIELD key:{key} SET u8 0 1 INCRBY u16 300001 7"));
    }
    assert!((1..12 << 20).contains(&number(&mut client, "mem_snapshot:")));
}

#[test]
fn writers_wait_for_a_slow_receiver_under_an_explicit_budget() {
    let node = start("2");
    ok(&node, "CONFIG SET snapshot-memory-budget 8mb repl-sync-spool-size 0");
    let mut client = node.connect();
    set_all(&mut client, 0..600, 100_000);
    let mut stream = request_snapshot(&node);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| set_all(&mut node.connect(), 0..600, 100_000));
        while !client.run("INFO everything").contains("snapshot_backpressure") {
            assert!(!writer.is_finished(), "no backpressure");
            std::thread::sleep(Duration::from_millis(10));
        }
        assert_eq!(client.run("EXISTS key:599").int(), 1);
        assert!(std::io::copy(&mut stream, &mut std::io::sink()).unwrap() > 60_000_000, "the old values arrive");
    });
    await_reply(&node, "INFO", "holdstat_snapshot_backpressure:count=");
}

#[test]
fn stalled_receiver_is_disconnected() {
    let node = start("1");
    ok(&node, "CONFIG SET snapshot-memory-budget 22mb repl-sync-spool-size 0");
    let mut client = node.connect();
    (0..3600).for_each(|key| _ = client.run(&format!("SETRANGE key:{key} 100000 x")));
    let _stream = request_snapshot(&node);
    client.run(&(0..300).fold("DEL".to_owned(), |line, key| format!("{line} key:{key}")));
    assert!(!client.run("INFO coreslot").contains("snapshot_backpressure"), "deletions take no extra memory");
    (300..3600).for_each(|key| {
        _ = ["DEL key:N", "SETRANGE key:N 100000 y"].map(|line| client.run(&line.replace(":N", &format!(":{key}"))))
    });
    assert!(node.log().contains("it has stopped reading its snapshot"));
    eventually("the snapshot's memory is freed", || number(&mut client, "mem_snapshot:") == 0);
}

#[test]
fn a_large_file_loads_with_any_number_of_cores() {
    let mut node = start("3");
    let mut client = node.connect();
    client.run("DEBUG POPULATE 20000 small 100");
    set_all(&mut client, 0..3, 1_500_000);
    let digest = client.run("DEBUG DIGEST").text();
    assert!(client.run("SAVE").contains("OK"));
    let redis = Node::redis(&[&NODE[..], &["--dir", node.folder().to_str().unwrap()]].concat());
    eventually("Redis loads the file", || redis.connect().run("DEBUG DIGEST").text() == digest);
    for cores in ["1", "5"] {
        node.terminate();
        node.restart(&[&NODE[..], &["--data-cores", cores]].concat());
        assert_eq!(node.connect().run("DEBUG DIGEST").text(), digest);
    }
}

#[test]
fn a_final_save_extends_the_stop_timeout() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify");
    let manager = std::os::unix::net::UnixDatagram::bind(&path).unwrap();
    let args = [&NODE[..], &["--supervised", "systemd", "--rdb-key-save-delay", "2000"]].concat();
    let node = Node::start_supervised(path.to_str().unwrap(), &args);
    let mut client = node.connect();
    client.run("DEBUG POPULATE 500");
    client.begin("SHUTDOWN SAVE");
    let (mut states, mut buffer) = (String::new(), [0; 200]);
    while !states.contains("STOPPING") {
        let length = manager.recv(&mut buffer).unwrap();
        states += std::str::from_utf8(&buffer[..length]).unwrap();
    }
    assert!(states.contains("EXTEND_TIMEOUT_USEC=60000000"), "{states}");
}
