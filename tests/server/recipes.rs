//! Runs the manual's procedures as written. `scripts/check/package` covers installation.

use crate::common::writer::{Counting, Writer};
use crate::common::{Node, eventually};
use crate::manual::{read, shell};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const ARGS: [&str; 8] =
    ["--cluster-enabled", "yes", "--data-cores", "2", "--pin-cores", "no", "--repl-diskless-sync-delay", "0"];

/// Runs a block of commands of the section with this title; `HOST` and `PORT` are those of `node`.
fn follow(title: &str, block: usize, node: &Node, words: &[(&str, &str)]) {
    follow_in(Path::new("."), title, block, node, words);
}

/// The same in a directory. Returns the output.
fn follow_in(directory: &Path, title: &str, block: usize, node: &Node, words: &[(&str, &str)]) -> String {
    let manual = ["operation", "security", "migration", "backup"].map(|page| read(format!("docs/{page}.md"))).concat();
    let section = manual.split("\n## ").find(|section| section.starts_with(title));
    let mut blocks = section.expect(title).split("\n\n").filter(|block| block.starts_with("    "));
    let mut script = blocks.nth(block).expect("commands").to_owned();
    for (word, value) in [("HOST", "127.0.0.1"), ("PORT", &node.port().to_string())].iter().chain(words) {
        script = script.replace(word, value);
    }
    let output = shell(&script).current_dir(directory).output().expect("bash");
    assert!(output.status.success(), "{script}\n{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn address(node: &Node) -> String {
    format!("127.0.0.1:{}", node.port())
}

fn start_primaries() -> [Node; 2] {
    let nodes = [Node::start(&ARGS), Node::start(&ARGS)];
    Node::form_cluster(&nodes.each_ref(), 2);
    nodes
}

fn start_primary_and_replica() -> [Node; 2] {
    let [primary, replica] = [Node::start(&ARGS), Node::start(&ARGS)];
    Node::form_cluster(&[&primary, &replica], 1);
    let id = primary.id();
    assert_eq!(replica.connect().run(&format!("CLUSTER REPLICATE {id}")), "+OK\r\n");
    await_reply(&replica, "INFO replication", "master_link_status:up");
    await_reply(&primary, "CLUSTER NODES", "slave");
    [primary, replica]
}

fn await_reply(node: &Node, command: &str, part: &str) {
    let mut client = node.connect();
    eventually(part, || client.run(command).contains(part));
}

#[test]
fn a_running_cluster_gets_a_password() {
    let [primary, replica] = start_primary_and_replica();
    follow("Passwords", 1, &primary, &[]);
    assert!(replica.connect().run("DBSIZE").starts_with(b"-NOAUTH"));
    let mut client = primary.connect();
    assert_eq!(client.run("AUTH SECRET"), "+OK\r\n");
    assert_eq!(client.run("CLIENT KILL TYPE replica").int(), 1);
    client.run("SET a 1");
    assert_eq!(client.run("WAIT 1 20000").int(), 1);
}

#[test]
fn the_append_only_file_is_turned_on_for_good() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let mut node = Node::start_with_file(file.path().to_str().expect("a name"), &[]);
    node.connect().run("SET a 1");
    follow("Persistence", 0, &node, &[]);
    assert!(std::fs::read_to_string(file.path()).expect("the file").contains("appendonly yes"));
    assert_eq!(file.path().metadata().expect("the file").mode() & 0o777, 0o600, "as secret as it was");
    await_reply(&node, "INFO persistence", "aof_rewrite_in_progress:0\r\naof_rewrite_scheduled:0");
    node.signal("KILL");
    node.wait();
    node.restart(&["--appendonly", "yes"]);
    assert_eq!(node.connect().run("GET a"), "$1\r\n1\r\n");
}

#[test]
fn a_backup_is_restored_and_a_flush_is_undone() {
    let (old, new, backup) =
        (start_primaries(), Node::start_cluster(&["--appendonly", "yes"]), tempfile::tempdir().unwrap());
    let aof = new.folder().join("appendonlydir");
    let words = [("FOLDER", backup.path().to_str().unwrap()), ("AOFS", aof.to_str().unwrap())];
    let count = |node| ["a", "b"].map(|key| Writer::new(node).count(key));
    count(&old[0]);
    follow("Backing up", 0, &old[0], &words);
    follow("Restoring", 0, &new, &words);
    assert_eq!(count(&new), [2, 2]);
    new.connect().run("FLUSHALL");
    (0..2).for_each(|block| follow("Undoing a flush", block, &new, &words));
    assert_eq!(count(&new), [3, 3]);
}

#[test]
fn all_nodes_are_started_anew_while_a_client_writes() {
    let [mut primary, mut replica] = start_primary_and_replica();
    let renew = |node: &mut Node| {
        assert!(node.terminate().success());
        node.restart(&ARGS);
        follow("Upgrading", 0, node, &[("REPLICA", &address(node))]);
    };
    let counting = Counting::start(&primary);
    renew(&mut replica);
    follow("Upgrading", 1, &primary, &[("REPLICA", &address(&replica)), ("PRIMARY", &address(&primary))]);
    counting.finish(&replica);
    let counting = Counting::start(&replica);
    renew(&mut primary);
    counting.finish(&primary);
}

#[test]
fn cores_and_nodes_come_and_go_while_a_client_writes() {
    let (old, [new, replica]) = (start_primaries(), [(); 2].map(|()| Node::start(&ARGS)));
    let counting = Counting::start(&old[0]);
    follow("Changing the number of cores", 0, &old[0], &[]);
    follow("Adding and removing", 0, &old[0], &[("PRIMARY", &address(&new)), ("REPLICA", &address(&replica))]);
    assert!(new.connect().run("DBSIZE").int() > 100);
    await_reply(&old[0], "INFO coreslot", "data_cores:4\r\ncore_slots_to_move:0");
    counting.finish(&new);
    follow("Adding and removing", 2, &old[0], &[("OLD", &address(&old[1]))]);
    await_reply(&new, "CLUSTER INFO", "cluster_known_nodes:3");
    eventually("all keys are left", || old[0].connect().run("DBSIZE").int() + new.connect().run("DBSIZE").int() == 500);
}

#[test]
fn a_single_redis_moves_in() {
    let (old, new) = (Node::redis(&["--repl-diskless-sync-delay", "0"]), Node::start(&[]));
    old.connect().run("SET a 1");
    (0..2).for_each(|block| follow("A standalone server", block, &old, &[("NEW", &address(&new))]));
    assert_eq!(new.connect().run("INCR a").int(), 2);
}

#[test]
fn a_replica_is_compared_with_its_primary() {
    let ([primary, replica], directory) = (start_primary_and_replica(), tempfile::tempdir().unwrap());
    let (mut client, addresses) = (primary.connect(), [address(&primary), address(&replica)]);
    let words = [("PRIMARY", &*addresses[0]), ("REPLICA", &*addresses[1])];
    for (replicated, verdict) in [("ALL", "identical\n"), ("NONE", "different\n")] {
        client.call(&["EVAL", &format!("redis.set_repl(redis.REPL_{replicated}) redis.call('incr', 'a')"), "0"]);
        client.run("SET short-lived 1 PX 1000");
        assert_eq!(client.run("WAIT 1 0"), ":1\r\n");
        follow_in(directory.path(), "Checking a replica", 0, &primary, &words);
        assert_eq!(follow_in(directory.path(), "Checking a replica", 1, &primary, &words), verdict);
    }
}
