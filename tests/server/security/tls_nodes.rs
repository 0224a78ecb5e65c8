//! TLS between nodes, including redis-server: the cluster bus, replication and MIGRATE.

use crate::common::client::Client;
use crate::common::secure::Certificates;
use crate::common::{Node, eventually};
use std::process::Command;

const REPLICATION: [&str; 4] = ["--tls-replication", "yes", "--repl-diskless-sync-delay", "0"];
const CLUSTER: [&str; 10] = [
    "--cluster-enabled",
    "yes",
    "--cluster-node-timeout",
    "2500",
    "--tls-cluster",
    "yes",
    "--tls-replication",
    "yes",
    "--repl-diskless-sync-delay",
    "0",
];

/// Runs redis-cli over TLS, and returns its output.
fn redis_cli(files: &Certificates, args: &[&str]) -> String {
    let tls_args = ["--tls", "--cacert", &files.path("ca.crt"), "--cert", &files.path("client.crt")].map(str::to_owned);
    let output =
        Command::new("redis-cli").args(tls_args).args(["--key", &files.path("client.key")]).args(args).output();
    let output = output.expect("redis-cli is installed");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn is_in_sync(node: &Node) -> bool {
    node.connect().run("INFO replication").contains("master_link_status:up")
}

/// Makes `replica` replicate `primary`, and waits until it is in sync.
fn replicate(replica: &Node, primary: &Node) {
    let command = format!("CLUSTER REPLICATE {}", primary.id());
    eventually("the primary is known", || replica.connect().run(&command) == "+OK\r\n");
    eventually("the replica has its primary's data", || is_in_sync(replica));
}

#[test]
fn chained_replication_with_redis_over_tls() {
    let files = Certificates::make();
    let first = Node::redis_secure(&files, &REPLICATION);
    let middle = Node::start_secure(&files, &[&REPLICATION[..], &["--data-cores", "2"]].concat());
    let last = Node::redis_secure(&files, &REPLICATION);
    let long = "x".repeat(3_000_000);
    assert_eq!(first.connect().run(&format!("SET long {long}")), "+OK\r\n");
    for (replica, primary) in [(&middle, &first), (&last, &middle)] {
        let command = format!("REPLICAOF 127.0.0.1 {}", primary.tls_port());
        assert_eq!(replica.connect().run(&command), "+OK\r\n");
        eventually("the replica is in sync", || is_in_sync(replica));
        assert_eq!(replica.connect().run("STRLEN long"), ":3000000\r\n");
        let reported = format!(",port={},", replica.tls_port());
        assert!(primary.connect().run("INFO replication").contains(&reported), "the replica announces its TLS port");
    }
    assert_eq!(first.connect().run(&format!("APPEND long {long}")), ":6000000\r\n");
    eventually("the replica receives the write", || last.connect().run("STRLEN long") == ":6000000\r\n");
}

#[test]
fn mixed_cluster_reports_ports_for_client_transport() {
    let files = Certificates::make();
    let ours = [(); 2].map(|()| Node::start_secure(&files, &[&CLUSTER[..], &["--data-cores", "2"]].concat()));
    let redis = Node::redis_secure(&files, &CLUSTER);
    let [first, second, third] = [&ours[0], &redis, &ours[1]].map(|node| format!("127.0.0.1:{}", node.tls_port()));
    redis_cli(&files, &["--cluster", "create", &first, &second, &third, "--cluster-yes"]);
    for (key, slot, queried, owner) in [("foo", 12182, &redis, &ours[1]), ("k4", 8455, &ours[0], &redis)] {
        let get = format!("GET {key}");
        let moved = |port: u16| format!("-MOVED {slot} 127.0.0.1:{port}\r\n");
        eventually("a plaintext client is redirected to the plaintext port", || {
            queried.connect().run(&get) == &*moved(owner.port())
        });
        assert_eq!(files.connect(queried.tls_port()).run(&get), &*moved(owner.tls_port()));
    }
    let ports = [&ours[0], &ours[1], &redis].map(|node| [node.port(), node.tls_port()]).concat();
    let reported = |mut client: Client, command: &str| -> Vec<u16> {
        let reply = client.run(command);
        ports.iter().copied().filter(|port| reply.contains(&format!(":{port}"))).collect()
    };
    for command in ["CLUSTER SLOTS", "CLUSTER NODES", "CLUSTER SHARDS"] {
        let [plain, secure] = [reported(redis.connect(), command), reported(files.connect(redis.tls_port()), command)];
        assert!(plain.len() >= 3 && secure.len() >= 3, "{command}: {plain:?} {secure:?}");
        assert_eq!(reported(ours[0].connect(), command), plain, "{command}");
        assert_eq!(reported(files.connect(ours[0].tls_port()), command), secure, "{command}");
    }
}

#[test]
pub fn keys_migrate_over_tls_to_redis_and_back() {
    let files = Certificates::make();
    let (ours, redis) = (Node::start_secure(&files, &CLUSTER), Node::redis_secure(&files, &CLUSTER));
    Node::form_cluster(&[&ours, &redis], 2);
    // The hash tag `{06S}` is in slot 0, which is the first slot that a reshard moves.
    let long = "x".repeat(100_000);
    for number in 0..30 {
        assert_eq!(ours.connect().run(&format!("SET {{06S}}{number} {number}{long}")), "+OK\r\n");
    }
    for (from, to) in [(&ours, &redis), (&redis, &ours)] {
        let (address, source, target) = (format!("127.0.0.1:{}", from.tls_port()), from.id(), to.id());
        let options = ["--cluster-from", &source, "--cluster-to", &target, "--cluster-slots", "3", "--cluster-yes"];
        redis_cli(&files, &[&["--cluster", "reshard", &address][..], &options].concat());
        assert_eq!(from.connect().run("DBSIZE"), ":0\r\n");
        assert_eq!(to.connect().run("DBSIZE"), ":30\r\n");
        assert!(to.connect().run("GET {06S}29").strings() == [format!("29{long}")]);
    }
}

#[test]
fn failover_over_tls() {
    let files = Certificates::make();
    let [mut first, third, our_replica] = [(); 3].map(|()| Node::start_secure(&files, &CLUSTER));
    let [mut second, redis_replica] = [(); 2].map(|()| Node::redis_secure(&files, &CLUSTER));
    Node::form_cluster(&[&first, &second, &third, &our_replica, &redis_replica], 3);
    replicate(&redis_replica, &first);
    replicate(&our_replica, &second);
    // `b` belongs to the first primary, and `k4` to the second.
    for (key, primary, replica) in [("b", &mut first, &redis_replica), ("k4", &mut second, &our_replica)] {
        let mut client = primary.connect();
        let set = format!("SET {key} before");
        eventually("the primary accepts writes", || client.run(&set) == "+OK\r\n");
        assert_eq!(client.run("WAIT 1 0"), ":1\r\n");
        primary.signal("KILL");
        primary.wait();
        let append = format!("APPEND {key} +after");
        eventually("the replica takes over", || replica.connect().run(&append) == ":12\r\n");
    }
}

#[test]
fn bus_requires_trusted_certificate() {
    let files = Certificates::make();
    let node = Node::start_secure(&files, &[&CLUSTER[..], &["--tls-auth-clients", "no"]].concat());
    let bus = node.tls_port() + 10000;
    let ping = |name: Option<&str>| Client::over_tls(files.handshake(bus, name)?).try_call(&["PING"]);
    for name in [None, Some("stranger")] {
        let error = ping(name).expect_err("the handshake is rejected");
        assert!(error.to_string().contains("alert"), "{error}");
    }
    let mut plain = Client::connect(bus);
    plain.send(b"PING\r\n");
    plain.read_to_end();
    eventually("the error is logged", || node.log().contains("Cluster bus link from or to 127.0.0.1: error:"));
    assert!(files.handshake(bus, Some("client")).is_ok());
}

#[test]
fn tls_cluster_can_be_enabled_at_runtime() {
    let files = Certificates::make();
    let args = ["--cluster-enabled", "yes", "--cluster-node-timeout", "2500", "--enable-debug-command", "yes"];
    let nodes = [(); 2].map(|()| Node::start_secure(&files, &args));
    Node::form_cluster(&nodes.each_ref(), 2);
    for node in &nodes {
        assert_eq!(node.connect().run("CONFIG SET tls-cluster yes tls-replication yes"), "+OK\r\n");
    }
    // Existing links stay in plaintext, so force a reconnect.
    assert_eq!(nodes[0].connect().run(&format!("DEBUG CLUSTERLINK KILL ALL {}", nodes[1].id())), "+OK\r\n");
    let port = nodes[0].port();
    let line = format!("127.0.0.1:{}@{} master", nodes[0].tls_port(), port + 10000);
    eventually("the nodes reconnect and announce their TLS ports", || {
        let reported = files.connect(nodes[1].tls_port()).run("CLUSTER NODES");
        reported.contains(&line) && !reported.contains("disconnected")
    });
    assert!(files.handshake(port + 10000, Some("client")).is_ok());
}

#[test]
fn tls_cluster_requires_tls_port() {
    let files = Certificates::make();
    let node = Node::start_secure(&files, &["--cluster-enabled", "yes", "--tls-port", "0"]);
    let reply = node.connect().run("CONFIG SET tls-cluster yes");
    assert!(reply.contains("tls-cluster needs a tls-port"), "{reply:?}");
    assert_eq!(node.connect().run("CONFIG GET tls-cluster").strings(), ["tls-cluster", "no"]);
}
