//! In a mixed cluster, clients, replicas and the proxy are directed to a node's TLS port if they use TLS, and to its plaintext
//! port otherwise.

use crate::common::client::Client;
use crate::common::secure::Certificates;
use crate::common::{Node, eventually};

/// Returns command-line arguments that enable TLS for either the cluster bus or replication, never both. A node's main port uses
/// the same transport as the bus, so this forces a replica to connect to its primary's other client port.
fn args(files: &Certificates, tls_cluster: bool, tls_port: u16) -> Vec<String> {
    let (bus, replication) = if tls_cluster { ("yes", "no") } else { ("no", "yes") };
    let line = format!(
        "--cluster-enabled yes --repl-diskless-sync-delay 0 --tls-cluster {bus} --tls-replication {replication} \
         --tls-port {tls_port}"
    );
    line.split(' ').map(str::to_owned).chain(files.directives("node")).collect()
}

fn refs(args: &[String]) -> Vec<&str> {
    args.iter().map(String::as_str).collect()
}

/// A node and its TLS port.
struct Member(Node, u16);

impl Member {
    fn port(&self, tls: bool) -> u16 {
        if tls { self.1 } else { self.0.port() }
    }

    fn connect(&self, files: &Certificates, tls: bool) -> Client {
        if tls { files.connect(self.1) } else { self.0.connect() }
    }
}

fn ok(member: &Member, line: &str) {
    assert_eq!(member.0.connect().run(line), "+OK\r\n", "{line}");
}

fn assert_redirects(client: &mut Client, (key, slot): (&str, u16), port: u16) {
    let moved = format!("-MOVED {slot} 127.0.0.1:{port}\r\n");
    eventually(&moved, || client.call(&["GET", key]) == &*moved);
    assert!(client.run("CLUSTER SLOTS").contains(&format!(":{port}\r\n")));
    assert!(client.run("CLUSTER NODES").contains(&format!(":{port}@")));
}

/// Checks the ports used in a cluster of coreslot nodes and one peer, started by `start_peer`. `announces_both` is true if the
/// peer announces both its plaintext and TLS ports.
fn check(start_peer: impl Fn(&[&str]) -> Node, tls_cluster: bool, announces_both: bool) {
    let (files, ports) = (Certificates::make(), Node::redis(&[]));
    let member = |number, start: &dyn Fn(&[&str]) -> Node| {
        let port = ports.spare_port(number);
        Member(start(&refs(&args(&files, tls_cluster, port))), port)
    };
    let (ours, mut peer, replica) = (member(0, &Node::start), member(1, &start_peer), member(2, &Node::start));
    ok(&ours, "CLUSTER ADDSLOTSRANGE 0 8191");
    ok(&peer, "CLUSTER ADDSLOTSRANGE 8192 16383");
    for other in [&peer, &replica] {
        ok(other, &format!("CLUSTER MEET 127.0.0.1 {}", ours.port(tls_cluster)));
    }
    for (queried, owner, key) in [(&ours, &peer, ("foo", 12182)), (&peer, &ours, ("bar", 5061))] {
        for (tls, name) in [(false, "port"), (true, "tls-port")] {
            let (mut client, port) = (queried.connect(&files, tls), owner.port(tls && announces_both));
            assert_redirects(&mut client, key, port);
            let is_listed = client.run("CLUSTER SHARDS").contains(&format!("\n{name}\r\n:{port}\r\n"));
            assert!(is_listed || !announces_both, "{name}");
        }
    }
    ok(&ours, &format!("CLUSTER SETSLOT 5061 MIGRATING {}", peer.0.id()));
    for tls in [false, true] {
        let ask = format!("-ASK 5061 127.0.0.1:{}\r\n", peer.port(tls && announces_both));
        assert_eq!(ours.connect(&files, tls).run("GET bar"), &*ask);
    }
    ok(&ours, &format!("CONFIG SET proxy-port {}", ports.spare_port(3)));
    assert_eq!(Client::connect(ports.spare_port(3)).run("SET foo proxied"), "+OK\r\n");
    ok(&replica, "CONFIG SET cluster-announce-client-port 81 cluster-announce-client-tls-port 82");
    for (tls, address) in [(false, ":81@"), (true, ":82@")] {
        let mut client = ours.connect(&files, tls);
        eventually(address, || client.run("CLUSTER NODES").contains(address));
    }
    let primary = if announces_both { &peer } else { &ours };
    let (mut client, id) = (replica.0.connect(), primary.0.id());
    eventually("the primary is known", || client.run(&format!("CLUSTER REPLICATE {id}")) == "+OK\r\n");
    eventually("the replica is in sync", || client.run("INFO replication").contains("master_link_status:up"));

    // Start coreslot from the peer's nodes.conf. The other nodes are stopped first, so their ports can come only from that file.
    let main_port = ours.port(tls_cluster);
    ok(&peer, "CLUSTER SAVECONFIG");
    drop((ours, replica));
    peer.0.terminate();
    // Without a majority, its replica would never be given up.
    peer.0.restart(&[&refs(&args(&files, tls_cluster, peer.1))[..], &["--cluster-startup-wait", "0"]].concat());
    assert!(peer.connect(&files, tls_cluster).run("CLUSTER NODES").contains(&format!(":{main_port}@")));
}

#[test]
fn with_redis_7_0() {
    check(Node::redis, false, false);
    check(Node::redis, true, true);
}

#[test]
fn with_redis_8() {
    check(|args| Node::newer("redis-server", args), false, true);
    check(|args| Node::newer("redis-server", args), true, true);
}

#[test]
fn with_valkey() {
    check(|args| Node::newer("valkey-server", args), false, true);
    check(|args| Node::newer("valkey-server", args), true, true);
}

#[test]
fn with_coreslot() {
    check(Node::start, false, true);
    check(Node::start, true, true);
}
