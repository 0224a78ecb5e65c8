//! Acknowledged writes survive a crash, in files that are compatible with Redis.

use crate::common::{Node, eventually};

const AOF: [&str; 4] = ["--appendonly", "yes", "--enable-debug-command", "yes"];

fn args<'a>(more: &[&'a str]) -> Vec<&'a str> {
    [&AOF[..], more].concat()
}

/// Writes keys of all types on several cores, and returns the digest of the data.
fn fill(node: &Node) -> String {
    let mut client = node.connect();
    for number in 0..100 {
        client.run(&format!("SET key:{number} {number}"));
    }
    for line in [
        "MSET a 1 b 2 c 3",
        "RPUSH list 1 2 3",
        "ZADD zset 1.5 m",
        "HSET hash f v",
        "SADD set 1 2 x",
        "XADD stream 1-1 f v",
        "XGROUP CREATE stream group 0",
        "XREADGROUP GROUP group me STREAMS stream >",
        "SPOP set",
        "PEXPIRE a 1000000",
        "MULTI",
        "SET t1 1",
        "SET t2 2",
        "EXEC",
    ] {
        client.run(line);
    }
    digest(node)
}

fn digest(node: &Node) -> String {
    node.connect().run("DEBUG DIGEST").text()
}

fn kill(node: &mut Node) {
    node.signal("KILL");
    node.wait();
}

#[test]
fn acknowledged_writes_survive_crash_and_core_count_change() {
    for policy in ["always", "everysec"] {
        let mut node = Node::start(&args(&["--data-cores", "3", "--appendfsync", policy]));
        let before = fill(&node);
        kill(&mut node);
        node.restart(&args(&["--data-cores", "2"]));
        assert_eq!(digest(&node), before, "{policy}");
    }
}

#[test]
fn aof_rewrite_preserves_data_with_or_without_preamble() {
    let mut node = Node::start(&args(&["--data-cores", "3"]));
    let mut before = fill(&node);
    for preamble in ["yes", "no"] {
        let mut client = node.connect();
        client.run(&format!("CONFIG SET aof-use-rdb-preamble {preamble}"));
        assert!(client.run("BGREWRITEAOF").contains("started"));
        client.run("INCR during");
        eventually("the AOF rewrite completes", || {
            client.run("INFO persistence").contains("aof_rewrite_in_progress:0\r\naof_rewrite_scheduled:0")
        });
        client.run("INCR after");
        before = if preamble == "no" { digest(&node) } else { before };
    }
    kill(&mut node);
    node.restart(&args(&["--data-cores", "1"]));
    assert_eq!(digest(&node), before);
}

#[test]
fn every_server_loads_an_aof_with_offset_annotations() {
    let sample = include_bytes!("../../formats/coreslot-offsets.aof");
    let starts: [fn(&[&str]) -> Node; 3] = [Node::start, Node::redis, |args| Node::newer("valkey-server", args)];
    for start in starts {
        let node = start(&AOF);
        std::fs::write(node.folder().join("appendonlydir/appendonly.aof.1.incr.aof"), sample).unwrap();
        let mut client = node.connect();
        assert_eq!(client.run("DEBUG LOADAOF"), "+OK\r\n");
        assert_eq!(client.run("GET bar"), "$3\r\nnew\r\n");
    }
}

#[test]
fn truncated_aof_loads_complete_commands() {
    let mut node = Node::start(&args(&[]));
    node.connect().run("SET whole 1");
    kill(&mut node);
    let log = node.folder().join("appendonlydir/appendonly.aof.1.incr.aof");
    let mut text = std::fs::read(&log).expect("the AOF");
    text.extend_from_slice(b"*3\r\n$3\r\nSET\r\n$4\r\nto");
    std::fs::write(&log, &text).expect("the AOF");
    node.restart(&args(&[]));
    assert_eq!(node.connect().run("GET whole"), "$1\r\n1\r\n");
    assert_eq!(node.connect().run("DBSIZE"), ":1\r\n");
}

#[test]
fn a_power_loss_after_the_cut_of_a_rewrite_keeps_the_writes_before_the_gap() {
    let command = "*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n";
    // The earlier file is torn, ends between two commands, or is whole because only the process died.
    for (lost, expected) in [(3, 2), (command.len(), 2), (0, 13)] {
        let mut node = Node::start(&args(&[]));
        kill(&mut node);
        let folder = node.folder().join("appendonlydir");
        let file = |name: &str| folder.join(format!("appendonly.aof.{name}"));
        let (earlier, manifest) = (command.repeat(3), std::fs::read_to_string(file("manifest")).unwrap());
        let marker = file(&format!("1.incr.aof.{}.unsynced", earlier.len()));
        std::fs::write(file("1.incr.aof"), &earlier[..earlier.len() - lost]).unwrap();
        std::fs::write(file("2.incr.aof"), command.repeat(10)).unwrap();
        std::fs::write(file("manifest"), manifest + "file appendonly.aof.2.incr.aof seq 2 type i\n").unwrap();
        std::fs::write(&marker, "").unwrap();
        if lost > 0 {
            node.relaunch(&args(&["--aof-load-truncated", "no"]));
            assert!(!node.wait().success());
            assert!(node.log().contains("A power loss has cut the append only file appendonly.aof.1.incr.aof short"));
        }
        for restarts in 1..=2 {
            node.restart(&args(&[]));
            assert_eq!(node.connect().call(&["INCR", "n"]).int(), expected + restarts);
            kill(&mut node);
        }
        assert!(!marker.exists());
        assert_eq!(file("2.incr.aof.unlisted").exists(), lost > 0);
    }
}

#[test]
fn truncated_aof_is_repaired_only_if_later_files_are_empty() {
    let mut node = Node::start(&args(&[]));
    node.connect().run("SET whole 1");
    kill(&mut node);
    let file = |name: &str| node.folder().join(format!("appendonlydir/appendonly.aof.{name}"));
    let (torn, next, manifest) = (file("1.incr.aof"), file("2.incr.aof"), file("manifest"));
    let append = |path: &std::path::Path, text: &str| {
        let before = std::fs::read_to_string(path).unwrap_or_default();
        std::fs::write(path, before + text).expect("the AOF");
    };
    append(&torn, "*3\r\n$3\r\nSET\r\n$4\r\nto");
    append(&manifest, "file appendonly.aof.2.incr.aof seq 2 type i\n");
    append(&next, "*2\r\n$4\r\nINCR\r\n$5\r\nwhole\r\n");
    // Start twice, as a service manager would after a failure. The second attempt must also fail.
    for _ in 0..2 {
        node.relaunch(&args(&[]));
        assert!(!node.wait().success());
    }
    assert_eq!(node.log().matches("the truncated file is not the last file").count(), 2);
    std::fs::write(&next, "").expect("an empty file");
    node.restart(&args(&[]));
    assert_eq!(node.connect().run("GET whole"), "$1\r\n1\r\n");
}

#[test]
fn restarted_cluster_replica_loads_snapshot_before_psync() {
    let args = cluster_args();
    let (primary, mut replica) = (Node::start(&args), Node::start(&args));
    Node::form_cluster(&[&primary, &replica], 1);
    let mut client = primary.connect();
    let name = client.run("CLUSTER MYID").strings().remove(0);
    assert_eq!(replica.connect().run(&format!("CLUSTER REPLICATE {name}")), "+OK\r\n");
    let replica_state = |node: &Node| {
        let info = node.connect().run("INFO replication");
        (info.contains("role:slave"), info.contains("master_link_status:up"))
    };
    eventually("the replica has its primary's data", || replica_state(&replica) == (true, true));
    // A replica keeps an expired key until its primary sends the deletion.
    assert_eq!(client.run("DEBUG SET-ACTIVE-EXPIRE 0"), "+OK\r\n");
    client.run("SET dead v PX 1");
    for number in 0..100 {
        client.run(&format!("SET key:{number} {number}"));
    }
    assert_eq!(client.run("WAIT 1 0"), ":1\r\n");
    replica.terminate();
    primary.signal("STOP");
    eventually("the process has stopped", || primary.is_stopped());

    replica.restart(&args);
    assert_eq!(replica.connect().run("DBSIZE"), ":101\r\n");
    eventually("the node reports the replica role", || replica_state(&replica) == (true, false));
    primary.signal("CONT");
    eventually("the replica follows its primary", || replica_state(&replica) == (true, true));
    let stats = client.run("INFO stats");
    assert!(stats.contains("sync_full:1\r\nsync_partial_ok:1\r\n"), "{}", stats.text());
}

fn cluster_args() -> Vec<&'static str> {
    let durable = ["--save", "3600 1", "--enable-debug-command", "yes"];
    [&["--cluster-enabled", "yes", "--repl-diskless-sync-delay", "0", "--data-cores", "2"][..], &durable].concat()
}

#[test]
fn key_recreated_after_expiry_and_reload_survives_restart() {
    let mut node = Node::start(&args(&["--data-cores", "2", "--appendfsync", "always"]));
    let mut client = node.connect();
    for line in [
        "DEBUG SET-ACTIVE-EXPIRE 0",
        "HSET hash old 1",
        "PEXPIRE hash 1",
        "DEBUG SLEEP 0.01",
        "DEBUG RELOAD",
        "HSET hash new 1",
    ] {
        client.run(line);
    }
    drop(client);
    kill(&mut node);
    node.restart(&args(&["--data-cores", "3"]));
    assert_eq!(node.connect().run("HKEYS hash").strings(), ["new"]);
}

#[test]
fn a_failed_reload_does_not_make_the_next_load_merge() {
    let node = Node::start(&args(&[]));
    let mut client = node.connect();
    client.run("RPUSH list a");
    std::fs::create_dir(node.folder().join("dump.rdb")).expect("a directory that makes saving fail");
    assert_eq!(client.run("DEBUG RELOAD NOFLUSH").text(), "-ERR\r\n");
    assert_eq!(client.run("DEBUG LOADAOF").text(), "+OK\r\n");
    assert_eq!(client.run("LRANGE list 0 -1").strings(), ["a"]);
}

#[test]
fn missing_manifest_preserves_aof_files() {
    let mut node = Node::start(&args(&[]));
    node.connect().run("SET precious 1");
    kill(&mut node);
    let folder = node.folder().join("appendonlydir");
    let file = |name: &str| folder.join(format!("appendonly.aof.{name}"));
    std::fs::remove_file(file("manifest")).expect("the manifest");
    node.restart(&args(&[]));
    assert!(node.log().contains("appendonly.aof.1.incr.aof.unlisted"));
    kill(&mut node);
    for name in ["1.base.rdb", "1.incr.aof"] {
        std::fs::rename(file(&format!("{name}.unlisted")), file(name)).expect("the preserved file");
    }
    node.restart(&args(&[]));
    assert_eq!(node.connect().run("GET precious"), "$1\r\n1\r\n");
}
