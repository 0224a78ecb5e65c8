//! A full sync that discards writes keeps the old data, and any other keeps nothing.

use super::{NODE, fill_disk, follow, ok, start, start_on_small_disk};
use crate::common::{Node, eventually, program};
use std::path::PathBuf;
use std::process::Command;

pub const RDB: &[&str] = &["--save", "3600 1"];
pub const AOF: &[&str] = &["--appendonly", "yes", "--appendfsync", "always"];

pub fn with(args: &[&'static str]) -> Vec<&'static str> {
    [&NODE[..], &["--data-cores", "2", "--shutdown-timeout", "0"], args].concat()
}

/// Returns a primary with two keys, and its replica.
fn pair(args: &[&str]) -> [Node; 2] {
    let [primary, replica] = [(); 2].map(|()| Node::start(args));
    ok(&primary, "SET before 1");
    replica.follow(&primary);
    ok(&primary, "SET shared 1");
    replica.catch_up(&primary);
    [primary, replica]
}

pub fn kill(node: &mut Node) {
    node.signal("KILL");
    node.wait();
}

pub fn files(node: &Node) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(node.folder().join("rollback")).into_iter().flatten();
    entries.map(|entry| entry.unwrap().path()).collect()
}

/// Waits for a sync, and returns the replica's numbers of rollbacks and of files.
pub fn outcome(replica: &Node, primary: &Node) -> [usize; 2] {
    eventually("the replica has the new history", || replica.info("master_replid") == primary.info("master_replid"));
    replica.catch_up(primary);
    assert_ne!(primary.info("sync_full"), "0");
    [replica.info("rollbacks").parse().unwrap(), files(replica).len()]
}

pub fn assert_kept(node: &Node, key: &str) {
    let file = files(node).remove(0);
    assert!(Command::new(program()).arg("check").arg(&file).output().unwrap().status.success());
    let name = file.file_name().unwrap().to_str().unwrap();
    eventually("the log names the file", || node.log().contains(name));
    let spare = Node::start(&["--dir", file.parent().unwrap().to_str().unwrap(), "--dbfilename", name]);
    assert_eq!(spare.connect().call(&["EXISTS", key]).int(), 1);
}

fn demote(args: &[&'static str], stop: Option<&str>) {
    for (extra, expected) in [("SET extra 1", [1, 1]), ("PUBLISH channel message", [0, 0])] {
        let [mut old, new] = pair(&with(args));
        new.connect().run_all("REPLICAOF NO ONE; SETRANGE later 0 a-write-that-takes-the-offset-past-the-old-primary");
        old.connect().run_all(extra);
        if let Some(signal) = stop {
            old.signal(signal);
            old.wait();
            old.restart(&with(args));
        }
        follow(&old, &new);
        assert_eq!(outcome(&old, &new), expected, "{extra}");
        if expected == [1, 1] {
            assert_kept(&old, "extra");
        }
    }
}

#[test]
fn a_demoted_primary_keeps_only_extra_writes() {
    demote(&[RDB, &["--repl-diskless-load", "swapdb"]].concat(), None);
}

#[test]
fn extra_writes_are_recognized_in_a_snapshot() {
    demote(RDB, Some("TERM"));
}

#[test]
fn extra_writes_are_recognized_in_the_aof() {
    demote(AOF, Some("KILL"));
}

#[test]
fn a_replica_keeps_what_its_restarted_primary_has_lost() {
    for (args, command, expected) in [(RDB, "SAVE", [1, 1]), (RDB, "PING", [1, 1]), (AOF, "BGREWRITEAOF", [0, 0])] {
        let [mut primary, replica] = pair(&with(args));
        primary.connect().run_all(&format!("{command}; PUBLISH a b; MSET a 1 b 2; SET last 1; PUBLISH a b"));
        replica.catch_up(&primary);
        kill(&mut primary);
        primary.restart(&with(args));
        assert_eq!(outcome(&replica, &primary), expected, "{command}");
        if expected == [1, 1] {
            assert_kept(&replica, "last");
        }
    }
}

#[test]
fn a_lagging_or_moved_replica_keeps_nothing() {
    let [primary, mut replica] = pair(&with(AOF));
    assert_eq!(outcome(&replica, &primary), [0, 0]);
    kill(&mut replica);
    ok(&primary, "SET shared 2");
    replica.restart(&with(AOF));
    for primary in [&primary, &start("1"), &primary, &Node::redis(&NODE)] {
        follow(&replica, primary);
        assert_eq!(outcome(&replica, primary), [0, 0]);
    }
}

/// Makes `node` discard a write, and returns its number of rollbacks without a file.
fn roll_back(node: &Node, primary: &Node) -> String {
    node.connect().run_all("REPLICAOF NO ONE; SETRANGE extra 10000 x");
    node.follow(primary);
    node.info("rollbacks_unsaved")
}

#[test]
fn files_are_bounded_in_size_and_age() {
    let [primary, node] = pair(&with(&[RDB, &["--rollback-max-size", "15000"]].concat()));
    assert_eq!(roll_back(&node, &primary), "0");
    let first = files(&node);
    assert_eq!(roll_back(&node, &primary), "1");
    assert!(files(&node).len() == 1 && files(&node) != first);
    let copy = node.folder().join("rollback/my-dump.rdb");
    std::fs::copy(&files(&node)[0], &copy).unwrap();
    ok(&node, "CONFIG SET rollback-max-age 1");
    eventually("the file expires", || node.info("rollback_files") == "0");
    assert_eq!(files(&node), [copy]);
    assert_eq!(node.info("rollbacks_unsaved"), "1");
}

#[test]
fn a_sync_succeeds_without_its_file() {
    let [primary, node] = pair(&with(&[]));
    assert_eq!(roll_back(&node, &primary), "1");
    node.connect().call(&["CONFIG", "SET", "save", "3600 1"]);
    std::fs::write(node.folder().join("rollback"), "not a directory").unwrap();
    assert_eq!(roll_back(&node, &primary), "2");
    ok(&node, "CONFIG SET rdb-key-save-delay 100000000 repl-timeout 2");
    assert_eq!(roll_back(&node, &primary), "3");
    assert_eq!(node.info("rdb_last_bgsave_status"), "ok");
}

#[test]
fn files_give_way_on_a_full_disk() {
    let Some((node, dir)) = start_on_small_disk("200m") else { return };
    let primary = start("1");
    assert_eq!(roll_back(&node, &primary), "0");
    assert_eq!(node.info("rollback_files"), "1");
    fill_disk(&dir, 1 << 20);
    eventually("the file is deleted", || node.info("rollback_files") == "0");
    assert_eq!(node.info("rollbacks_unsaved"), "1");
    assert_eq!(roll_back(&node, &primary), "2");
}

#[test]
fn a_file_stays_if_a_save_fits_although_the_memory_would_not() {
    let Some((node, _)) = start_on_small_disk("80m") else { return };
    let primary = start("1");
    primary.connect().run_all("CONFIG SET rdbcompression yes; DEBUG POPULATE 1000 key 90000");
    ok(&node, "CONFIG SET rdbcompression yes");
    assert_eq!(roll_back(&node, &primary), "0");
    assert!(node.resident_bytes() > 80 << 20);
    ok(&node, "SAVE");
    // Nothing shows that the disk has been surveyed, which happens ten times per second.
    std::thread::sleep(std::time::Duration::from_secs(1));
    assert_eq!(node.info("rollback_files"), "1");
}

#[test]
fn a_cluster_reports_a_takeover_but_not_a_move() {
    let args = with(&[AOF, &["--cluster-enabled", "yes"]].concat());
    let [mut old, other, mut new] = [(); 3].map(|()| Node::start(&args));
    Node::form_cluster(&[&old, &other, &new], 2);
    for (primary, write) in [(&other, "SET a 1"), (&old, "SET b 1")] {
        ok(primary, write);
        ok(&new, &format!("CLUSTER REPLICATE {}", primary.id()));
        assert_eq!(outcome(&new, primary), [0, 0]);
    }
    kill(&mut new);
    ok(&old, "SET {b}extra 1");
    kill(&mut old);
    new.restart(&args);
    ok(&new, "CLUSTER FAILOVER TAKEOVER");
    old.restart(&args);
    assert_eq!(outcome(&old, &new), [1, 1]);
    assert_kept(&old, "{b}extra");
    let is_reported = || {
        let check = Command::new(program()).args(["cluster", "check", &format!("127.0.0.1:{}", old.port())]).output();
        String::from_utf8_lossy(&check.unwrap().stdout).contains("[rollback]")
    };
    assert!(is_reported());
    std::fs::remove_file(&files(&old)[0]).unwrap();
    eventually("the finding is gone", || !is_reported());
}
