//! Moving in and out: a running cluster of redis-server nodes is taken over by nodes of this package, and goes back, by
//! `scripts/move-in`, while a client writes.

use crate::common::secure::Certificates;
use crate::common::writer::Counting;
use crate::common::{Node, eventually};
use std::process::Command;

const ARGS: [&str; 6] =
    ["--cluster-enabled", "yes", "--cluster-node-timeout", "3000", "--repl-diskless-sync-delay", "0"];

/// Moves the cluster that `from` belongs to.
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
    let told = String::from_utf8_lossy(&output.stdout);
    assert!(told.contains("keys were compared before the switch"), "{told}");
}

#[test]
fn a_cluster_of_redis_moves_in_and_out_again_while_a_client_writes() {
    let old: Vec<Node> = (0..4).map(|_| Node::redis(&ARGS)).collect();
    let new: Vec<Node> = (0..4).map(|_| Node::start(&[&ARGS[..], &["--pin-cores", "no"]].concat())).collect();
    Node::form_cluster(&old.iter().collect::<Vec<_>>(), 2);
    for number in 0..2 {
        let id = old[number].id();
        let mut replica = old[number + 2].connect();
        assert_eq!(replica.run(&format!("CLUSTER REPLICATE {id}")), "+OK\r\n");
        eventually("the replica follows", || replica.run("INFO replication").contains("master_link_status:up"));
    }
    let counting = Counting::start(&old[0]);

    move_in(&old[0], &new);
    for node in &old {
        assert_eq!(node.connect().run("DBSIZE").int(), 0, "the old nodes are empty");
    }
    let text = new[3].connect().run("CLUSTER NODES").text();
    assert_eq!(text.matches("connected").count(), 4, "the new nodes are alone: {text}");
    move_in(&new[0], &old);

    counting.finish(&old[0]);
}

#[test]
fn redis_keeps_slots_assigned_if_it_hears_from_the_demoted_primary_first() {
    let witness = Node::redis(&[&ARGS[..], &["--enable-debug-command", "yes"]].concat());
    let (old, new) = (Node::start(&ARGS), Node::redis(&ARGS));
    Node::form_cluster(&[&old, &witness, &new], 2);
    let (old_id, new_id, mut observer, mut replica) = (old.id(), new.id(), witness.connect(), new.connect());
    assert_eq!(replica.run(&format!("CLUSTER REPLICATE {old_id}")), "+OK\r\n");
    eventually("the replica is known", || observer.run("CLUSTER NODES").contains(&format!("slave {old_id}")));
    // A replica that has the highest epoch would take over without a new one, unlike in an election.
    assert_eq!(observer.run("CLUSTER BUMPEPOCH"), "+BUMPED 4\r\n");
    eventually("the epoch spreads", || replica.run("CLUSTER INFO").contains("cluster_current_epoch:4"));

    // The witness gets no pings from the new primary, and drops all pongs.
    assert_eq!(observer.run("DEBUG DROP-CLUSTER-PACKET-FILTER 1"), "+OK\r\n");
    assert_eq!(replica.run(&format!("CLUSTER FORGET {}", witness.id())), "+OK\r\n");
    assert_eq!(replica.run("CLUSTER FAILOVER TAKEOVER"), "+OK\r\n");

    eventually("the demotion is known", || observer.run("CLUSTER NODES").contains(&format!(" {new_id} ")));
    let info = observer.run("CLUSTER INFO").text();
    assert!(info.contains("cluster_slots_assigned:16384\r\n"), "{info}");
}

#[test]
fn clusters_of_redis_8_and_valkey_9_move_in_and_out_again() {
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
fn a_cluster_moves_by_redis_clis_options_for_tls_and_users() {
    let files = Certificates::make();
    let user = ["--user", "mover", "on", ">secret", "~*", "&*", "+@all"];
    let tls = ["--tls-cluster", "yes", "--tls-replication", "yes"];
    let args = [&ARGS[..], &user, &tls].concat();
    let (old, new) = (Node::redis_secure(&files, &args), Node::start_secure(&files, &args));
    Node::form_cluster(&[&old], 1);
    assert_eq!(old.connect().run("SET a 1"), "+OK\r\n");
    let options = ["--tls", "--user", "mover", "-a", "secret", "--linger", "0", "--cacert", &files.path("ca.crt")];
    let shown = ["--cert", &files.path("client.crt"), "--key", &files.path("client.key"), "--to"];
    let [from, to] = [&old, &new].map(|node| format!("localhost:{}", node.tls_port()));
    let words = [&[from.as_str()][..], &options, &shown, &[&to]].concat();
    run_script(&words.into_iter().map(str::to_owned).collect::<Vec<_>>());
    assert_eq!(new.connect().run("GET a").strings(), ["1"]);
}
