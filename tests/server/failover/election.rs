//! Failover on real sockets: a primary is killed, stopped or manually replaced while a client writes.

mod addresses;
mod cold_starts;
mod positions;
mod shard;
mod stale_replica;
mod transitions;

use crate::common::client::Client;
use crate::common::{Node, eventually};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;

const CLUSTER: [&str; 6] =
    ["--cluster-enabled", "yes", "--cluster-node-timeout", "2500", "--repl-diskless-sync-delay", "0"];

/// Starts three primaries and a replica of the first. The first primary owns the slot of `bar`.
fn cluster() -> [Node; 4] {
    join([(); 4].map(|()| Node::start(&CLUSTER)))
}

/// Runs `test` twice in parallel, for nodes with 1 and with 3 data cores. `test` receives the nodes' command-line arguments, with
/// `extra` appended.
fn on_one_and_three_cores(extra: &[&str], test: impl Fn(&[&str]) + Sync) {
    std::thread::scope(|scope| {
        for cores in ["1", "3"] {
            let test = &test;
            scope.spawn(move || test(&[&CLUSTER[..], &["--data-cores", cores], extra].concat()));
        }
    });
}

/// Joins four new nodes into a cluster. The first three become primaries, and the fourth becomes a replica of the first.
fn join(nodes: [Node; 4]) -> [Node; 4] {
    Node::form_cluster(&nodes.each_ref(), 3);
    let primary = nodes[0].id();
    assert_eq!(nodes[3].connect().run(&format!("CLUSTER REPLICATE {primary}")), "+OK\r\n");
    eventually("the replica has its primary's data", || is_in_sync(&nodes[3]));
    // Wait until every node knows the replica's role, because a primary votes only for a node that it knows as a replica.
    let known = format!("slave {primary} ");
    for node in &nodes {
        eventually("every node knows the replica", || node.connect().run("CLUSTER NODES").contains(&known));
    }
    nodes
}

fn is_in_sync(node: &Node) -> bool {
    node.connect().run("INFO replication").contains("master_link_status:up")
}

fn role(node: &Node) -> String {
    node.connect().run("ROLE").strings().remove(0)
}

/// A background client that appends consecutive numbers to the list `bar`, following redirects.
struct Writer {
    acknowledged: Arc<AtomicUsize>,
    done: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Writer {
    fn start(mut port: u16) -> Writer {
        let (acknowledged, done) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
        let (count, should_stop) = (acknowledged.clone(), done.clone());
        let thread = std::thread::spawn(move || {
            let mut client = Client::connect(port);
            while !should_stop.load(Ordering::Relaxed) {
                let reply = client.run(&format!("RPUSH bar {}", count.load(Ordering::Relaxed))).text();
                if reply.starts_with(':') {
                    count.fetch_add(1, Ordering::Relaxed);
                } else if reply.starts_with("-MOVED") {
                    port = reply.trim_end().rsplit(':').next().and_then(|port| port.parse().ok()).unwrap_or(port);
                    client = Client::connect(port);
                }
            }
        });
        Writer { acknowledged, done, thread }
    }

    fn count(&self) -> usize {
        self.acknowledged.load(Ordering::Relaxed)
    }

    /// Waits until more than 50 further writes have been acknowledged.
    fn await_progress(&self) {
        let before = self.count();
        eventually("writes are acknowledged", || self.count() > before + 50);
    }

    fn stop(self) -> Vec<String> {
        self.done.store(true, Ordering::Relaxed);
        self.thread.join().unwrap();
        (0..self.acknowledged.load(Ordering::Relaxed)).map(|number| number.to_string()).collect()
    }
}

#[test]
fn replica_replaces_killed_primary_without_data_loss() {
    let [mut primary, other, third, replica] = cluster();
    let mut client = primary.connect();
    for number in 0..500 {
        assert_eq!(client.run(&format!("SET {{bar}}{number} {number}")), "+OK\r\n");
    }
    assert_eq!(client.run("WAIT 1 0"), ":1\r\n");
    primary.signal("KILL");
    primary.wait();

    let mut client = replica.connect();
    eventually("writes are accepted again", || client.run("SET bar after") == "+OK\r\n");
    for number in 0..500 {
        assert_eq!(client.run(&format!("GET {{bar}}{number}")).strings(), [number.to_string()]);
    }
    for node in [&other, &third] {
        let moved = format!("-MOVED 5061 127.0.0.1:{}\r\n", replica.port());
        eventually("clients are sent to the new primary", || node.connect().run("GET bar") == moved.as_str());
        let shards = node.connect().run("CLUSTER SHARDS").text();
        let shard = shards.split("slots").find(|shard| shard.contains(&replica.id())).unwrap();
        assert!(shards.starts_with("*3\r\n") && shard.contains("\r\nfail\r\n"), "{shards}");
    }

    // The old primary rejoins as a replica, and receives the writes that it missed.
    primary.restart(&CLUSTER);
    eventually("the old primary replicates the new one", || role(&primary) == "slave" && is_in_sync(&primary));
    let mut client = primary.connect();
    client.run("READONLY");
    eventually("the old primary has the later write", || client.run("GET bar").strings() == ["after"]);
    assert_eq!(client.run("DBSIZE"), ":501\r\n");
}

#[test]
fn manual_failover_applies_each_write_once() {
    let [first, _second, _third, last] = cluster();
    let writer = Writer::start(first.port());
    for (primary, replica) in [(&first, &last), (&last, &first), (&first, &last)] {
        writer.await_progress();
        let known = format!(" slave {} ", primary.id());
        eventually("the primary knows its replica", || primary.connect().run("CLUSTER NODES").contains(&known));
        assert_eq!(replica.connect().run("CLUSTER FAILOVER"), "+OK\r\n");
        eventually("the replica takes over", || role(replica) == "master");
        eventually("the old primary replicates the new one", || role(primary) == "slave" && is_in_sync(primary));
        writer.await_progress();
    }
    let acknowledged = writer.stop();
    assert!(last.connect().run("LRANGE bar 0 -1").strings() == acknowledged, "the list is not what was acknowledged");
    let mut replica = first.connect();
    replica.run("READONLY");
    eventually("the replica catches up", || replica.run("LRANGE bar 0 -1").strings() == acknowledged);
}

#[test]
fn resumed_primary_rejects_writes_after_failover() {
    let [primary, _second, _third, replica] = cluster();
    let mut client = primary.connect();
    assert_eq!(client.run("SET bar before"), "+OK\r\n");
    primary.signal("STOP");
    eventually("the process has stopped", || primary.is_stopped());
    client.begin("SET bar lost");
    let mut successor = replica.connect();
    eventually("writes are accepted again", || successor.run("SET bar after") == "+OK\r\n");
    primary.signal("CONT");
    let reply = client.reply();
    assert!(reply.contains("-MOVED 5061") || reply.contains("-CLUSTERDOWN"), "{reply:?}");
    eventually("the old primary replicates the new one", || role(&primary) == "slave" && is_in_sync(&primary));
    assert_eq!(successor.run("GET bar").strings(), ["after"]);
}

#[test]
fn primary_restarted_empty_yields_to_replica() {
    let [mut primary, _other, _third, replica] = cluster();
    let mut client = primary.connect();
    assert_eq!(client.run("SET bar 1"), "+OK\r\n");
    assert_eq!(client.run("WAIT 1 0"), ":1\r\n");
    // Restart immediately, as a service manager would.
    primary.signal("KILL");
    primary.wait();
    primary.restart(&CLUSTER);
    eventually("the replica takes over", || role(&replica) == "master");
    assert_eq!(replica.connect().run("GET bar").strings(), ["1"]);
    eventually("the old primary has the data again", || role(&primary) == "slave" && is_in_sync(&primary));
}
