//! A node completes its last write of nodes.conf before it exits, unless the disk hangs.

use super::start;
use crate::common::client::Client;
use crate::common::{Node, eventually};
use std::fs;
use std::process::Command;
use std::time::Duration;

/// Sends SIGTERM to a node whose write of nodes.conf hangs, and whose change to epoch 77 waits for the next write.
fn stop_during_a_write() -> (Node, [Client; 2]) {
    let node = start(&["--cluster-enabled", "yes"]);
    node.connect().run_all("CLUSTER SAVECONFIG");
    // Opening a FIFO for writing blocks until it has a reader.
    let mut mkfifo = Command::new("mkfifo");
    mkfifo.arg(node.folder().join("nodes.conf.tmp"));
    eventually("saves hang", || mkfifo.status().unwrap().success());
    let [mut saving, mut changing] = [(); 2].map(|()| node.connect());
    saving.begin("CLUSTER SAVECONFIG");
    assert!(!saving.is_readable_within(Duration::from_millis(200)));
    changing.begin("CLUSTER SET-CONFIG-EPOCH 77");
    eventually("the epoch has changed", || node.log().contains("configEpoch set to 77"));
    node.signal("TERM");
    eventually("the node stops", || node.log().contains("scheduling shutdown"));
    (node, [saving, changing])
}

#[test]
fn a_slow_write_and_the_next_one_are_completed() {
    let (mut node, _clients) = stop_during_a_write();
    std::thread::sleep(Duration::from_millis(500));
    assert!(node.is_alive(), "the node has exited during the write");
    assert!(!node.log().contains("ready to exit"), "the node has announced its exit during the write");
    let _reader = fs::File::open(node.folder().join("nodes.conf.tmp")).unwrap();
    assert!(node.wait().success());
    assert!(fs::read_to_string(node.folder().join("nodes.conf")).unwrap().contains("currentEpoch 77"));
}

#[test]
fn a_hung_write_does_not_prevent_the_exit() {
    let (mut node, _clients) = stop_during_a_write();
    assert!(node.wait().success());
    assert!(node.log().contains("exiting without it"));
}
