//! `scripts/move-in` migrates a running Redis cluster to coreslot and back while a client writes.

use crate::common::secure::Certificates;
use crate::common::writer::CounterWriter;
use crate::common::{Node, eventually};
use std::process::Command;

const ARGS: [&str; 6] =
    ["--cluster-enabled", "yes", "--cluster-node-timeout", "3000", "--repl-diskless-sync-delay", "0"];

/// Migrates the cluster that `from` belongs to onto the nodes `to`.
fn move_in(from: &Node, to: &[Node]) {
    let address = |node: &Node| format!("127.0.0.1:{}", node.port());
    run_script(
        &[
            &[address(from), "--linger".into(), "6".into(), "--to".into()],
            &to.iter().map(address).collect::<Vec<_>>()[..],
        ]
        .concat(),
    );
}

fn run_script(args: &[String]) {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/move-in");
    let output = Command::new("python3").arg(script).args(args).output().expect("python3");
    assert!(output.status.success(), "{output:?}");
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.contains("keys were compared before the switch"), "{printed}");
}

#[test]
fn redis_cluster_migrates_and_returns_under_writes() {
    let old: Vec<Node> = (0..4).map(|_| Node::redis(&ARGS)).collect();
    let new: Vec<Node> = (0..4).map(|_| Node::start(&[&ARGS[..], &["--pin-cores", "no"]].concat())).collect();
    Node::form_cluster(&old.iter().collect::<Vec<_>>(), 2);
    for number in 0..2 {
        let id = old[number].id();
        let mut replica = old[number + 2].connect();
        assert_eq!(replica.run(&format!("CLUSTER REPLICATE {id}")), "+OK\r\n");
        eventually("the replica is in sync", || replica.run("INFO replication").contains("master_link_status:up"));
    }
    let writer = CounterWriter::start(&old[0]);

    move_in(&old[0], &new);
    for node in &old {
        assert_eq!(node.connect().run("DBSIZE").int(), 0, "the old nodes are empty");
    }
    let text = new[3].connect().run("CLUSTER NODES").text();
    assert_eq!(text.matches("connected").count(), 4, "only the new nodes remain: {text}");
    move_in(&new[0], &old);

    writer.finish(&old[0]);
}

#[test]
fn redis_keeps_slots_assigned_if_demotion_arrives_first() {
    let witness = Node::redis(&[&ARGS[..], &["--enable-debug-command", "yes"]].concat());
    let (old, new) = (Node::start(&ARGS), Node::redis(&ARGS));
    Node::form_cluster(&[&old, &witness, &new], 2);
    let (old_id, new_id, mut observer, mut replica) = (old.id(), new.id(), witness.connect(), new.connect());
    assert_eq!(replica.run(&format!("CLUSTER REPLICATE {old_id}")), "+OK\r\n");
    eventually("the replica is known", || observer.run("CLUSTER NODES").contains(&format!("slave {old_id}")));
    // Give the witness the highest epoch, so that the takeover creates a new epoch, as an election does. If the replica already
    // had the highest epoch, it would keep that one.
    assert_eq!(observer.run("CLUSTER BUMPEPOCH"), "+BUMPED 4\r\n");
    eventually("the epoch spreads", || replica.run("CLUSTER INFO").contains("cluster_current_epoch:4"));

    // Make the witness learn of the takeover only from the old primary: it gets no pings from the new one, and drops all pongs.
    assert_eq!(observer.run("DEBUG DROP-CLUSTER-PACKET-FILTER 1"), "+OK\r\n");
    assert_eq!(replica.run(&format!("CLUSTER FORGET {}", witness.id())), "+OK\r\n");
    assert_eq!(replica.run("CLUSTER FAILOVER TAKEOVER"), "+OK\r\n");

    eventually("the demotion is known", || observer.run("CLUSTER NODES").contains(&format!(" {new_id} ")));
    let info = observer.run("CLUSTER INFO").text();
    assert!(info.contains("cluster_slots_assigned:16384\r\n"), "{info}");
}

#[test]
fn redis_8_and_valkey_9_clusters_migrate_and_return() {
    for server in ["redis-server", "valkey-server"] {
        let old = Node::newer(server, &ARGS);
        let new = Node::start(&[&ARGS[..], &["--data-cores", "2"]].concat());
        Node::form_cluster(&[&old], 1);
        let mut client = old.connect();
        for line in ["SET a 1", "HSET h a 1 b 2", "HPEXPIREAT h 4000000000000 FIELDS 1 b", "XADD s 1-1 a 1"] {
            assert!(!client.run(line).starts_with(b"-"), "{line}");
        }
        for (from, to) in [(&old, &new), (&new, &old)] {
            let [from, to] = [from, to].map(|node| format!("127.0.0.1:{}", node.port()));
            run_script(&[from, "--linger".into(), "0".into(), "--to".into(), to]);
        }
        assert_eq!(client.run("HPEXPIRETIME h FIELDS 2 a b"), "*2\r\n:-1\r\n:4000000000000\r\n");
    }
}

#[test]
fn move_in_accepts_redis_cli_tls_and_auth_options() {
    let files = Certificates::make();
    let user = ["--user", "mover", "on", ">secret", "~*", "&*", "+@all"];
    let tls = ["--tls-cluster", "yes", "--tls-replication", "yes"];
    let args = [&ARGS[..], &user, &tls].concat();
    let (old, new) = (Node::redis_secure(&files, &args), Node::start_secure(&files, &args));
    Node::form_cluster(&[&old], 1);
    assert_eq!(old.connect().run("SET a 1"), "+OK\r\n");
    let options = ["--tls", "--user", "mover", "-a", "secret", "--linger", "0", "--cacert", &files.path("ca.crt")];
    let identity = ["--cert", &files.path("client.crt"), "--key", &files.path("client.key"), "--to"];
    let [from, to] = [&old, &new].map(|node| format!("localhost:{}", node.tls_port()));
    let script_args = [&[from.as_str()][..], &options, &identity, &[&to]].concat();
    run_script(&script_args.into_iter().map(str::to_owned).collect::<Vec<_>>());
    assert_eq!(new.connect().run("GET a").strings(), ["1"]);
}
