//! Runs the manual's procedures as written. `scripts/check/package` covers installation.

use crate::common::writer::{CounterWriter, Writer};
use crate::common::{Node, eventually};
use crate::operation::manual::{read, shell};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const ARGS: [&str; 8] =
    ["--cluster-enabled", "yes", "--data-cores", "2", "--pin-cores", "no", "--repl-diskless-sync-delay", "0"];

/// Runs code block number `block` of the manual section `title`. Replaces `HOST` and `PORT` with the address of `node`, and
/// applies the substitutions in `replacements`.
fn run_recipe(title: &str, block: usize, node: &Node, replacements: &[(&str, &str)]) {
    run_recipe_in(Path::new("."), title, block, node, replacements);
}

/// Like `run_recipe`, but runs in `directory` and returns the output.
fn run_recipe_in(directory: &Path, title: &str, block: usize, node: &Node, replacements: &[(&str, &str)]) -> String {
    let manual = ["operation", "security", "migration", "backup", "administration", "latency"]
        .map(|page| read(format!("docs/{page}.md")))
        .concat();
    let section = manual.split("\n## ").find(|section| section.starts_with(title));
    let mut blocks = section.expect(title).split("\n\n").filter(|block| block.starts_with("    "));
    let mut script = blocks.nth(block).expect("commands").to_owned();
    for (placeholder, value) in [("HOST", "127.0.0.1"), ("PORT", &node.port().to_string())].iter().chain(replacements) {
        script = script.replace(placeholder, value);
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
fn a_running_cluster_gets_a_password_and_rotates_it() {
    let [primary, replica] = start_primary_and_replica();
    run_recipe("Passwords", 1, &primary, &[("FILE", "- --no-persist <<< OLD")]);
    (0..2).for_each(|block| {
        run_recipe("Rotating a password", block, &primary, &[("FILE", "- --no-persist -a OLD <<< SECRET")])
    });
    run_recipe("Finding differences", 0, &primary, &[("diff", "diff -a SECRET")]);
    assert!(primary.connect().run("AUTH OLD").starts_with(b"-WRONGPASS"));
    assert!(replica.connect().run("DBSIZE").starts_with(b"-NOAUTH"));
    let mut client = primary.connect();
    assert_eq!(client.run("AUTH SECRET"), "+OK\r\n");
    assert_eq!(client.run("CLIENT KILL TYPE replica").int(), 1);
    client.run("SET a 1");
    assert_eq!(client.run("WAIT 1 20000").int(), 1);
}

#[test]
fn routine_work() {
    let (file, dir) = (tempfile::NamedTempFile::new().unwrap(), tempfile::tempdir().unwrap());
    let node = Node::start_with_file(file.path().to_str().unwrap(), &ARGS);
    Node::form_cluster(&[&node], 1);
    node.connect().run_all("SET only 1");
    std::fs::write(dir.path().join("FILE"), "SECRET\n").unwrap();
    std::fs::write(dir.path().join("library.lua"), "#!lua name=library\nredis.register_function('f', function() end)")
        .unwrap();
    for (title, shown) in
        [("Changing every", "library library"), ("Nightly backups", "newest complete"), ("Hot and large", "\"only\"")]
    {
        assert!(run_recipe_in(dir.path(), title, 0, &node, &[]).contains(shown), "{title}");
    }
}

#[test]
fn enable_aof_permanently() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let mut node = Node::start_with_file(file.path().to_str().expect("a UTF-8 path"), &[]);
    node.connect().run("SET a 1");
    run_recipe("Persistence", 0, &node, &[]);
    assert!(std::fs::read_to_string(file.path()).expect("the file").contains("appendonly yes"));
    assert_eq!(file.path().metadata().expect("the file").mode() & 0o777, 0o600, "the file mode is preserved");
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
    let replacements = [("FOLDER", backup.path().to_str().unwrap()), ("AOFS", aof.to_str().unwrap())];
    let count = |node| ["a", "b"].map(|key| Writer::new(node).count(key));
    count(&old[0]);
    run_recipe("Backing up", 0, &old[0], &replacements);
    run_recipe("Restoring", 0, &new, &replacements);
    assert_eq!(count(&new), [2, 2]);
    new.connect().run("FLUSHALL");
    (0..2).for_each(|block| run_recipe("Undoing a flush", block, &new, &replacements));
    assert_eq!(count(&new), [3, 3]);
}

#[test]
fn rolling_restart_under_writes() {
    let [mut primary, mut replica] = start_primary_and_replica();
    let restart = |node: &mut Node| {
        assert!(node.terminate().success());
        node.restart(&ARGS);
        run_recipe("Upgrading", 0, node, &[("REPLICA", &address(node))]);
    };
    let writer = CounterWriter::start(&primary);
    restart(&mut replica);
    run_recipe("Upgrading", 1, &primary, &[("REPLICA", &address(&replica)), ("PRIMARY", &address(&primary))]);
    writer.finish(&replica);
    let writer = CounterWriter::start(&replica);
    restart(&mut primary);
    writer.finish(&primary);
}

#[test]
fn scale_cores_and_nodes_under_writes() {
    let (old, [new, replica]) = (start_primaries(), [(); 2].map(|()| Node::start(&ARGS)));
    let writer = CounterWriter::start(&old[0]);
    run_recipe("Changing the number of cores", 0, &old[0], &[]);
    run_recipe("Adding and removing", 0, &old[0], &[("PRIMARY", &address(&new)), ("REPLICA", &address(&replica))]);
    assert!(new.connect().run("DBSIZE").int() > 100);
    await_reply(&old[0], "INFO coreslot", "data_cores:4\r\ncore_slots_to_move:0");
    writer.finish(&new);
    run_recipe("Adding and removing", 2, &old[0], &[("OLD", &address(&old[1]))]);
    await_reply(&new, "CLUSTER INFO", "cluster_known_nodes:3");
    eventually("the remaining nodes have all keys", || {
        old[0].connect().run("DBSIZE").int() + new.connect().run("DBSIZE").int() == 500
    });
}

#[test]
fn migrate_standalone_redis() {
    let (old, new) = (Node::redis(&["--repl-diskless-sync-delay", "0"]), Node::start(&[]));
    old.connect().run("SET a 1");
    (0..2).for_each(|block| run_recipe("A standalone server", block, &old, &[("NEW", &address(&new))]));
    assert_eq!(new.connect().run("INCR a").int(), 2);
}

#[test]
fn a_replica_is_compared_with_its_primary() {
    let ([primary, replica], directory) = (start_primary_and_replica(), tempfile::tempdir().unwrap());
    let (mut client, addresses) = (primary.connect(), [address(&primary), address(&replica)]);
    let replacements = [("PRIMARY", &*addresses[0]), ("REPLICA", &*addresses[1])];
    for (replicated, verdict) in [("ALL", "identical\n"), ("NONE", "different\n")] {
        client.call(&["EVAL", &format!("redis.set_repl(redis.REPL_{replicated}) redis.call('incr', 'a')"), "0"]);
        client.run("SET short-lived 1 PX 1000");
        assert_eq!(client.run("WAIT 1 0"), ":1\r\n");
        run_recipe_in(directory.path(), "Checking a replica", 0, &primary, &replacements);
        assert_eq!(run_recipe_in(directory.path(), "Checking a replica", 1, &primary, &replacements), verdict);
    }
}
