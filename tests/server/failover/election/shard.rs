//! Helpers for tests that stop, restart and restore the nodes of the shard that owns `bar`.

use super::{is_in_sync, role};
use crate::common::{Node, eventually};
use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

pub const SNAPSHOTS: &[&str] = &["--save", "3600 1"];
pub const ALWAYS: &[&str] = &["--appendonly", "yes", "--appendfsync", "always"];

/// Returns the arguments of a node with a node timeout of `timeout` ms.
pub fn args(timeout: &'static str, extra: &[&[&'static str]]) -> Vec<&'static str> {
    let base = "--cluster-enabled yes --data-cores 1 --repl-diskless-sync-delay 0 --cluster-node-timeout";
    base.split(' ').chain([timeout]).chain(extra.concat()).collect()
}

/// Starts three primaries, followed by replicas of the first.
pub fn start<const N: usize>(args: &[&str]) -> [Node; N] {
    let nodes = [(); N].map(|()| Node::start(args));
    Node::form_cluster(&nodes.each_ref(), 3);
    for replica in &nodes[3..] {
        attach(replica, &nodes[0], &nodes);
    }
    nodes
}

/// Makes `replica` replicate `primary`, and waits until all `nodes` know that.
pub fn attach(replica: &Node, primary: &Node, nodes: &[Node]) {
    ok(replica, &format!("CLUSTER REPLICATE {}", primary.id()));
    replica.catch_up(primary);
    for node in nodes {
        await_row(node, &replica.id(), &format!("slave {}", primary.id()));
    }
}

/// Waits until the row of node `id` in the CLUSTER NODES of `observer` contains `text`.
pub fn await_row(observer: &Node, id: &str, text: &str) {
    eventually(&format!("node {id} is listed with '{text}'"), || {
        let rows = observer.connect().run("CLUSTER NODES").text();
        rows.lines().any(|row| row.starts_with(id) && row.contains(text))
    });
}

pub fn ok(node: &Node, command: &str) {
    assert_eq!(node.connect().run(command), "+OK\r\n", "{command}");
}

/// Sets `bar`, and waits until `replicas` replicas have the write.
pub fn write(primary: &Node, value: &str, replicas: i64) {
    let mut client = primary.connect();
    assert_eq!(client.call(&["SET", "bar", value]), "+OK\r\n");
    assert!(client.run(&format!("WAIT {replicas} 0")).int() >= replicas);
}

/// Sets `count` further keys in the slot of `bar`.
pub fn fill(primary: &Node, count: usize) {
    let mut client = primary.connect();
    for number in 0..count {
        assert_eq!(client.run(&format!("SET {{bar}}{number} x")), "+OK\r\n");
    }
}

/// Keeps `node` from replicating any primary until [`repair_link`]. The cluster bus is not affected.
pub fn break_link(node: &Node) {
    node.connect().run_all("CONFIG SET masteruser nobody masterauth wrong; CLIENT KILL TYPE master");
}

pub fn repair_link(node: &Node) {
    assert_eq!(node.connect().call(&["CONFIG", "SET", "masteruser", "", "masterauth", ""]), "+OK\r\n");
}

/// Kills the nodes so that none of them reacts to the death of another.
pub fn kill<const N: usize>(nodes: [&mut Node; N]) {
    for node in &nodes {
        node.signal("STOP");
    }
    for node in nodes {
        node.signal("KILL");
        node.wait();
    }
}

/// Waits until `node` accepts connections. It may still reply LOADING.
pub fn await_listening(node: &Node) {
    eventually("the node listens", || TcpStream::connect(("127.0.0.1", node.port())).is_ok());
}

/// Starts a node again, without waiting for the end of its comparison with the shard.
pub fn boot(node: &mut Node, args: &[&str]) {
    node.relaunch(args);
    await_listening(node);
}

pub fn serves(node: &Node) -> bool {
    node.connect().run("EXISTS bar").starts_with(b":")
}

pub fn assert_serves_within(node: &Node, limit: Duration) {
    let began = Instant::now();
    eventually("the node serves", || {
        assert!(began.elapsed() < limit, "the node does not serve after {limit:?}");
        serves(node)
    });
}

/// Waits until one node of `shard` serves and all others replicate it. Returns that node.
pub fn await_leader<'a>(shard: &[&'a Node]) -> &'a Node {
    let follows = |node: &Node, leader: &Node| {
        role(node) == "slave" && is_in_sync(node) && node.info("master_replid") == leader.info("master_replid")
    };
    let leads = |leader: &&Node| {
        serves(leader) && shard.iter().all(|node| node.port() == leader.port() || follows(node, leader))
    };
    let mut leader = None;
    eventually("the shard has converged", || {
        leader = shard.iter().copied().find(leads);
        leader.is_some()
    });
    leader.unwrap()
}

/// Returns the value of `bar`, once `shard` has converged.
pub fn converged_value(shard: &[&Node]) -> Option<String> {
    let reply = await_leader(shard).connect().run("GET bar");
    assert!(reply.starts_with(b"$"), "{reply:?}");
    reply.strings().pop()
}

/// Replaces the files in the folder `to` with those in `from`, except for the test's log.
pub fn copy_files(from: &Path, to: &Path) {
    let names = |folder: &Path| {
        let entries = fs::read_dir(folder).unwrap().map(Result::unwrap);
        let files = entries.filter(|entry| entry.path().is_file()).map(|entry| entry.file_name());
        Vec::from_iter(files.filter(|name| name != "log"))
    };
    for name in names(to) {
        fs::remove_file(to.join(name)).unwrap();
    }
    // In this order, a leftover nodes.conf.new stays newer than nodes.conf.
    let mut names = names(from);
    names.sort();
    for name in names {
        match fs::copy(from.join(&name), to.join(&name)) {
            // A running node renames its temporary files.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            result => _ = result.unwrap(),
        }
    }
}
