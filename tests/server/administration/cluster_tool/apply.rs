//! Tests of `coreslot cluster apply`.

use super::fleet::*;
use crate::common::writer::CounterWriter;
use crate::common::{Node, eventually};

fn apply(fleet: &Fleet, nodes: &[Node], shards: usize, options: &str) -> Result<String, String> {
    let replicas = nodes.len() / shards - 1;
    fleet.run(&format!("apply {} --shards {shards} --replicas {replicas} {options}", all(nodes)))
}

#[track_caller]
fn assert_shape(nodes: &[Node], shards: usize) {
    for node in nodes {
        let info = admin(node).run("CLUSTER INFO").text();
        assert!(info.contains(&format!("cluster_known_nodes:{}\r\ncluster_size:{shards}\r", nodes.len())), "{info}");
    }
    let replicas = format!("connected_slaves:{}\r", nodes.len() / shards - 1);
    assert!(nodes.iter().filter(|it| is_primary(it)).all(|it| admin(it).run("INFO replication").contains(&replicas)));
}

#[test]
fn a_cluster_is_created_grown_reshaped_and_shrunk_under_writes() {
    let fleet = Fleet::new();
    let nodes = [(); 6].map(|()| fleet.start(&[]));
    fails(fleet.run(&format!("apply {} --shards 3 --replicas 1", all(&nodes[..5]))), "need 6 hosts");
    prints(apply(&fleet, &nodes[..4], 2, "--dry-run"), "primary for slots");
    // As if a first run had been interrupted.
    assert_eq!(admin(&nodes[0]).run("CLUSTER ADDSLOTSRANGE 0 8191"), "+OK\r\n");
    prints(apply(&fleet, &nodes[..4], 2, ""), "the cluster is ready");
    assert_eq!(apply(&fleet, &nodes[..4], 2, "").unwrap(), "nothing is to be changed\n");
    fill(&nodes[..4], 100);
    let expected = contents(&nodes, "old:*");
    let writer = CounterWriter::paced(&nodes[0]);
    prints(apply(&fleet, &nodes[..3], 1, "--dry-run"), "would then add");
    assert_shape(&nodes[..4], 2);
    std::thread::scope(|scope| (0..2).for_each(|_| _ = scope.spawn(|| apply(&fleet, &nodes, 3, "").unwrap())));
    assert_shape(&nodes, 3);
    writer.finish(&nodes[0]);
    for (hosts, shards) in [(&nodes[..], 2), (&nodes[..], 3), (&nodes[4..], 1)] {
        prints(apply(&fleet, hosts, shards, ""), "changed the cluster");
        assert_shape(hosts, shards);
        assert_eq!(contents(hosts, "old:*"), expected);
    }
}

#[test]
fn an_interrupted_drain_is_finished_and_one_that_does_not_fit_removes_nothing() {
    let fleet = Fleet::new();
    let nodes = fleet.cluster(2, 1, &[]);
    let staying = format!("{} {}", at(&nodes[0]), at(&nodes[2]));
    let shrink = |options: &str| fleet.command(&format!("apply {staying} --shards 1 --replicas 1 {options}"));
    admin(&nodes[1]).run_all("SETRANGE {a}large 20000000 x");
    admin(&nodes[0]).run_all("CONFIG SET maxmemory 15mb");
    fails(outcome(&mut shrink("")), "would reject writes");
    assert_shape(&nodes, 2);
    admin(&nodes[0]).run_all("CONFIG SET maxmemory 0");
    let mut child = shrink("--rest 1").spawn().unwrap();
    eventually("slots move", || !admin(&nodes[0]).run("CLUSTER NODES").contains(" 8192-16383"));
    child.kill().and_then(|()| child.wait()).unwrap();
    prints(outcome(&mut shrink("")), "changed the cluster");
    assert_eq!(admin(&nodes[0]).run("STRLEN {a}large").int(), 20_000_001);
    assert!(admin(&nodes[0]).run("CLUSTER INFO").contains("cluster_known_nodes:2\r"));
}

#[test]
fn a_lost_node_is_replaced_but_a_lost_shard_needs_a_flag() {
    let fleet = Fleet::new();
    let mut nodes = fleet.cluster(3, 1, &["--cluster-node-timeout 2000"]);
    admin(&nodes[0]).run_all("SET b 1");
    kill(&mut nodes[4]);
    await_dead(&nodes[0], 1);
    fails(apply(&fleet, &nodes, 3, "--wait 0"), "Start that host");
    assert!(admin(&nodes[0]).run("CLUSTER INFO").contains("cluster_known_nodes:6\r"));
    nodes[4] = fleet.start(&[]);
    // The cluster may have grown beyond the hosts that a repair job lists.
    prints(apply(&fleet, &nodes[2..], 2, "--add-only"), "as a replica of");
    assert!(admin(&nodes[0]).run("CLUSTER INFO").contains("cluster_known_nodes:7\r"));
    prints(apply(&fleet, &nodes, 3, ""), "is dead, and is forgotten");
    assert_shape(&nodes, 3);
    for index in [5, 2] {
        kill(&mut nodes[index]);
        nodes[index] = fleet.start(&[]);
    }
    nodes[..2].iter().chain(&nodes[3..5]).for_each(|node| await_dead(node, 2));
    fails(apply(&fleet, &nodes, 3, "--wait 1"), "--discard-lost-slots");
    assert!(admin(&nodes[2]).run("CLUSTER INFO").contains("cluster_known_nodes:1\r"));
    prints(apply(&fleet, &nodes, 3, "--wait 3 --discard-lost-slots"), "add the shard");
    assert_shape(&nodes, 3);
    assert_eq!(contents(&nodes, "b").len(), 1);
}

#[test]
fn no_second_cluster_is_formed_and_no_other_is_joined() {
    let fleet = Fleet::new();
    let mut nodes = fleet.cluster(1, 0, &[]);
    nodes.push(fleet.start(&[]));
    nodes[0].signal("STOP");
    fails(apply(&fleet, &nodes, 2, "--wait 0"), "Start that host");
    nodes[0].signal("CONT");
    fails(apply(&fleet, &nodes[1..], 1, "--wait 0 --existing"), "a cluster was expected");
    assert!(admin(&nodes[1]).run("CLUSTER INFO").contains("cluster_slots_assigned:0\r"));
    prints(apply(&fleet, &nodes[1..], 1, ""), "the cluster is ready");
    fails(apply(&fleet, &nodes, 1, "--wait 0"), "has keys, slots or peers");
}
