//! A node's files stay together when its directory is renamed, or changed with CONFIG SET.

use crate::common::{Node, eventually};
use std::path::Path;

const CLUSTER: [&str; 2] = ["--cluster-enabled", "yes"];

fn text(path: &Path) -> &str {
    path.to_str().expect("a path")
}

fn set_dir(node: &Node, folder: &Path) {
    assert_eq!(node.connect().call(&["CONFIG", "SET", "dir", text(folder)]), "+OK\r\n");
}

fn assert_slots(node: &Node, count: usize) {
    assert!(node.connect().run("CLUSTER INFO").contains(&format!("cluster_slots_assigned:{count}\r")));
}

#[test]
fn config_set_dir_moves_nodes_conf() {
    let unprotected = ["--enable-protected-configs", "yes"];
    let mut node = Node::start_cluster(&unprotected);
    let (before, new) = (node.id(), tempfile::tempdir().expect("a folder"));
    set_dir(&node, new.path());
    node.terminate();
    node.restart(&[CLUSTER, unprotected, ["--dir", text(new.path())]].concat());
    assert_eq!(node.id(), before);
    assert_slots(&node, 16384);

    set_dir(&node, node.folder());
    assert_eq!(node.connect().run("CLUSTER DELSLOTS 0"), "+OK\r\n");
    node.signal("KILL");
    node.wait();
    node.restart(&CLUSTER);
    assert_eq!(node.id(), before);
    assert_slots(&node, 16383);
}

#[test]
fn config_set_dir_preserves_other_nodes_conf() {
    let (node, other) = (Node::start_cluster(&["--enable-protected-configs", "yes"]), Node::start_cluster(&[]));
    set_dir(&node, other.folder());
    eventually("the reason is logged", || node.log().contains("stays in the former 'dir'"));
    assert_eq!(node.connect().run("CLUSTER SAVECONFIG"), "+OK\r\n");
    let theirs = std::fs::read_to_string(other.folder().join("nodes.conf")).expect("nodes.conf");
    assert!(theirs.starts_with(&other.id()), "{theirs}");
}

#[test]
fn files_follow_renamed_directory() {
    let parent = tempfile::tempdir().expect("a folder");
    let (old, new) = (parent.path().join("old"), parent.path().join("new"));
    std::fs::create_dir(&old).expect("a folder");
    let mut node = Node::start_cluster(&["--appendonly", "yes", "--dir", text(&old)]);
    let mut client = node.connect();
    client.run("SET before 1");
    std::fs::rename(&old, &new).expect("a new name");
    assert_eq!(client.run("SAVE"), "+OK\r\n");
    client.run("BGREWRITEAOF");
    eventually("the AOF rewrite completes", || node.log().contains("rewrite finished successfully"));
    client.run("SET after 1");
    assert_eq!(client.run("CLUSTER DELSLOTS 0"), "+OK\r\n");
    assert!(client.run("CONFIG GET dir").contains("/new\r"));
    node.terminate();
    assert!(!old.exists());
    node.restart(&[CLUSTER, ["--appendonly", "yes"], ["--dir", text(&new)]].concat());
    assert_eq!(node.connect().run("DBSIZE"), ":2\r\n");
    assert_slots(&node, 16383);
}

#[test]
fn a_node_does_not_start_where_its_aof_has_not_arrived() {
    for cores in ["1", "3"] {
        let args = ["--enable-protected-configs", "yes", "--appendonly", "yes", "--data-cores", cores];
        let (mut node, new) = (Node::start(&args), tempfile::tempdir().expect("a folder"));
        node.connect().run_all("MSET {a}1 1 {a}2 2 {a}3 3; CONFIG SET rdb-key-save-delay 100000000");
        set_dir(&node, new.path());
        node.signal("KILL");
        node.wait();
        let moved = [&args[..], &["--dir", text(new.path())]].concat();
        let (status, log) = Node::refused(&moved);
        assert!(!status.success() && log.contains("did not finish") && log.contains(text(node.folder())), "{log}");

        node.restart(&args);
        set_dir(&node, new.path());
        assert!(node.terminate().success());
        node.restart(&moved);
        assert_eq!(node.connect().run("DBSIZE").int(), 3);
    }
}
