//! Loading snapshots from newer versions of Redis and Valkey. The samples were recorded by `scripts/check/record-samples`.

mod compact_hashes;
mod lineage;
mod slot_imports;
mod stream_state;

use crate::common::client::{Client, Raw, encode};
use crate::common::{Node, eventually, program};
use coreslot::base::checksum::checksum;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

fn sample(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/formats").join(name)
}

/// Copies a key with DUMP and RESTORE.
fn transfer(from: &mut Client, to: &mut Client, key: &str) -> Raw {
    let reply = from.call(&["DUMP", key]);
    let start = reply.iter().position(|byte| *byte == b'\n').expect("a bulk string") + 1;
    to.call(&[b"RESTORE", key.as_bytes(), b"0", &reply[start..reply.len() - 2], b"REPLACE"])
}

/// Creates a directory that contains the sample as `dump.rdb`.
fn folder_with(name: &str) -> TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    fs::copy(sample(&format!("{name}.rdb")), folder.path().join("dump.rdb")).expect("the sample");
    folder
}

/// Runs the commands recorded with the sample, and compares the replies with the recorded ones.
fn check_replies(node: &Node, name: &str) {
    let recording = fs::read_to_string(sample(&format!("{name}.txt"))).expect("the recorded replies");
    let lines: Vec<&str> = recording.lines().collect();
    let mut client = node.connect();
    for pair in lines.as_chunks::<2>().0 {
        let reply = client.run(pair[0]).text().replace("\r\n", " ");
        assert_eq!(format!("< {}", reply.trim_end()), pair[1], "{name}: {}", pair[0]);
    }
}

/// Starts a node from the sample and checks its data. The returned directory must outlive the node.
fn loads(name: &str, args: &[&str]) -> (Node, TempDir) {
    let folder = folder_with(name);
    let dir = folder.path().to_str().expect("a UTF-8 path");
    let node = Node::start(&[&["--dir", dir, "--save", "", "--enable-debug-command", "yes"], args].concat());
    check_replies(&node, name);
    (node, folder)
}

#[test]
fn snapshots_of_redis_8_and_valkey_9_are_read_with_every_type() {
    for name in
        ["redis-8.0-types", "redis-8.8-types", "redis-8.8-released", "valkey-9.1-types", "valkey-9.1-to-older-types"]
    {
        loads(name, &["--data-cores", "2"]);
    }
}

#[test]
fn snapshots_with_slot_info_load() {
    for name in ["redis-8.0-slots", "valkey-9.1-slots"] {
        loads(name, &[]);
    }
}

#[test]
fn field_ttls_round_trip_in_redis_and_valkey_formats() {
    for (name, version) in [("redis-8.0-expiring-fields", "0"), ("valkey-9.1-expiring-fields", "80")] {
        for args in [&["--rdb-version", version][..], &["--rdb-version", version, "--aof-use-rdb-preamble", "no"]] {
            let (node, _folder) = loads(name, args);
            let mut client = node.connect();
            let digest = client.run("DEBUG DIGEST");
            for reload in ["SAVE", "DEBUG RELOAD", "DEBUG LOADAOF"] {
                if reload == "DEBUG LOADAOF" {
                    client.run("CONFIG SET appendonly yes");
                    eventually("the AOF rewrite completes", || {
                        client.run("INFO persistence").contains("aof_rewrite_in_progress:0")
                    });
                }
                assert_eq!(client.run(reload), "+OK\r\n", "{reload}");
                assert_eq!(client.run("DEBUG DIGEST"), digest, "{reload}");
                check_replies(&node, name);
            }
        }
    }
}

#[test]
fn field_expiry_propagates_to_replica_and_aof() {
    let args = ["--appendonly", "yes", "--notify-keyspace-events", "KEA", "--data-cores", "2"];
    let mut node = Node::start(&args);
    let replica = Node::start(&["--replicaof", "127.0.0.1", &node.port().to_string()]);
    let (mut client, mut follower) = (node.connect(), replica.connect());
    eventually("the replica is in sync", || follower.run("INFO replication").contains("master_link_status:up"));
    client.run("HSET h a 1 b 2");
    client.run("HSET gone a 1");
    let mut listener = node.connect();
    listener.run("PSUBSCRIBE __keyspace@0__:*");
    assert_eq!(client.run("HPEXPIRE h 50 FIELDS 1 a").text(), "*1\r\n:1\r\n");
    assert_eq!(client.run("HSETEX gone PX 50 FIELDS 1 a 1").int(), 1);
    eventually("the fields are gone", || client.run("HLEN h").int() == 1 && client.run("EXISTS gone").int() == 0);
    eventually("the fields expire on the replica", || {
        follower.run("HLEN h").int() == 1 && follower.run("EXISTS gone").int() == 0
    });
    let mut events: Vec<String> = (0..6).map(|_| listener.reply().strings().concat()).collect();
    events.sort();
    let expected = ["gone:del", "gone:hexpire", "gone:hexpired", "gone:hset", "h:hexpire", "h:hexpired"];
    for (key, event) in expected.iter().filter_map(|event| event.split_once(':')) {
        assert!(
            events.iter().any(|received| received.ends_with(&format!("__:{key}{event}"))),
            "{key} {event}: {events:?}"
        );
    }
    client.run("HEXPIRE h 1000 FIELDS 1 b");
    let expiry = client.run("HPEXPIRETIME h FIELDS 1 b");
    node.signal("KILL");
    node.wait();
    node.restart(&args);
    assert_eq!(node.connect().run("HPEXPIRETIME h FIELDS 1 b"), expiry);
    assert_eq!(follower.run("HPEXPIRETIME h FIELDS 1 b"), expiry);
}

#[test]
fn aof_with_redis_8_or_valkey_9_base_loads() {
    for name in ["redis-8.0-types", "valkey-9.1-types"] {
        let folder = tempfile::tempdir().expect("a folder");
        let log = folder.path().join("appendonlydir");
        fs::create_dir(&log).expect("the AOF directory");
        let files = ["appendonly.aof.1.base.rdb", "appendonly.aof.1.incr.aof"];
        let manifest = format!("file {} seq 1 type b\nfile {} seq 1 type i\n", files[0], files[1]);
        fs::write(log.join("appendonly.aof.manifest"), manifest).expect("the manifest");
        fs::copy(sample(&format!("{name}.rdb")), log.join(files[0])).expect("the sample");
        fs::write(log.join(files[1]), "*3\r\n$3\r\nSET\r\n$5\r\nlater\r\n$1\r\n1\r\n").expect("the commands");
        let dir = folder.path().to_str().expect("a UTF-8 path");
        let node = Node::start(&["--dir", dir, "--appendonly", "yes", "--enable-debug-command", "yes"]);
        assert_eq!(node.connect().run("GETDEL later").strings(), ["1"]);
        check_replies(&node, name);
    }
}

#[test]
fn loading_refuses_or_skips_keys_of_unknown_types() {
    let folder = folder_with("redis-8.0-vector-set");
    let dir = folder.path().to_str().expect("a UTF-8 path");
    let (status, log) = Node::refused(&["--dir", dir]);
    assert!(!status.success() && log.contains("Key 'points' in DB 0 is a vector set"), "{log}");
    let (_, log) = Node::refused(&["--dir", dir, "--hide-user-data-from-log", "yes"]);
    assert!(log.contains("Key '*redacted*' in DB 0 is a vector set"), "{log}");
    let file = fs::read(folder.path().join("dump.rdb")).expect("the snapshot");
    assert_eq!(file, fs::read(sample("redis-8.0-vector-set.rdb")).expect("the sample"));
    let (node, _folder) = loads("redis-8.0-vector-set", &["--rdb-skip-unsupported-keys", "yes"]);
    assert_eq!(node.connect().run("DBSIZE").int(), 3);
    eventually("the skipped keys are logged", || node.log().contains("1 keys were skipped"));
}

#[test]
fn array_keys_are_rejected_or_skipped() {
    let folder = folder_with("redis-8.8-array");
    let (_, log) = Node::refused(&["--dir", folder.path().to_str().expect("a UTF-8 path")]);
    assert!(log.contains("Key 'row' in DB 0 is an array"), "{log}");
    loads("redis-8.8-array", &["--rdb-skip-unsupported-keys", "yes"]);
}

#[test]
fn redis_8_8_aof_commands_load() {
    // The second XADD is a retry of the first, and must not add an entry.
    let logged = "xadd t idmp p i 5-0 a b;xadd t idmp p i * a b;xadd t idmpauto p 6-0 a b;xcfgset t idmp-duration 50;\
        XIDMPRECORD t p i 5-0;arset row 0 x;hset h a b;HPEXPIREAT h 4000000000000 fields 1 a nx;set a 1;TRIMSLOTS RANGES 1 15495 15495";
    let folder = tempfile::tempdir().expect("a folder");
    let bytes: Vec<u8> = logged.split(';').flat_map(|line| encode(&line.split(' ').collect::<Vec<_>>())).collect();
    fs::write(folder.path().join("appendonly.aof"), bytes).expect("a file");
    let args = ["--dir", folder.path().to_str().expect("a UTF-8 path"), "--appendonly", "yes", "--data-cores", "2"];
    let (_, log) = Node::refused(&args);
    assert!(log.contains("Key 'row' is an array"), "{log}");
    let node = Node::start(&[&args[..], &["--rdb-skip-unsupported-keys", "yes"]].concat());
    let replies = ["XLEN t", "HPEXPIRETIME h FIELDS 1 a", "DBSIZE"].map(|line| node.connect().run(line).text());
    assert_eq!(replies, [":2\r\n", "*1\r\n:4000000000000\r\n", ":2\r\n"]);
    assert!(node.log().contains("1 commands on keys") && !node.log().contains("CRITICAL"), "{}", node.log());
}

#[test]
fn listpack_entries_at_a_back_length_boundary_are_read_from_every_server() {
    let node = Node::start(&[]);
    for source in [Node::redis(&[]), Node::newer("redis-server", &[]), Node::newer("valkey-server", &[])] {
        let (mut theirs, mut ours) = (source.connect(), node.connect());
        // With their 5-byte header, these entries take 2^14 - 1 and 2^21 - 1 bytes. At those sizes, the length that a listpack
        // stores after each entry is at the boundary between two widths.
        let (short, long) = ("x".repeat(16_378), "y".repeat(2_097_146));
        theirs.call(&["XADD", "s", "1", "a", &short, "b", &long, "c", &short]);
        assert_eq!(transfer(&mut theirs, &mut ours, "s"), "+OK\r\n");
        assert!(ours.run("XREVRANGE s + -") == theirs.run("XREVRANGE s + -"));
    }
}

#[test]
fn json_and_bloom_filters_of_the_modules_load() {
    for name in ["redis-8.8-json", "valkey-9.1-json", "redis-8.8-bloom"] {
        let (node, _folder) = loads(name, &["--data-cores", "2"]);
        assert_eq!(node.connect().run("DEBUG RELOAD"), "+OK\r\n");
        check_replies(&node, name);
    }
}

#[test]
fn unsupported_files_are_not_called_corrupt() {
    let folder = folder_with("redis-8.8-cuckoo");
    let refuses = |cause: &str, remedy: &str| {
        let (_, log) = Node::refused(&["--dir", folder.path().to_str().expect("a UTF-8 path")]);
        assert!(log.contains(cause) && log.contains(remedy) && !log.contains("corrupt"), "{log}");
        let report = Command::new(program()).arg("check").arg(folder.path()).output().unwrap().stdout;
        let report = String::from_utf8_lossy(&report).to_lowercase();
        assert!(report.contains(remedy) && !report.contains("damaged"), "{report}");
    };
    refuses("module type 'MBbloomCF'", "rdb-skip-unsupported-keys");
    fs::write(folder.path().join("dump.rdb"), b"REDIS0042\xff\0\0\0\0\0\0\0\0").unwrap();
    refuses("version 42", "rdb-version-check relaxed");

    let (node, _folder) = loads("redis-8.8-cuckoo", &["--rdb-skip-unsupported-keys", "yes"]);
    let restore = |body: &[u8]| {
        node.connect().call(&[&b"RESTORE"[..], b"k", b"0", &[body, &checksum(body).to_le_bytes()].concat()])
    };
    assert!(restore(b"\x00\x01a\x2a\x00").contains("version or checksum are wrong"));
    assert!(restore(b"\x07\x00\x00\x0a\x00").contains("module type 'AAAAAAAAA'"));
}
