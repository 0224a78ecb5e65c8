//! Tests of zone placement and the `add`, `remove`, `replace` and `recover` subcommands of `coreslot cluster`.

use super::fleet::*;
use crate::common::writer::CounterWriter;
use crate::common::{Node, eventually};

fn await_replicas(nodes: &[Node]) {
    for mut client in nodes.iter().filter(|node| is_primary(node)).map(admin) {
        client.run("PUBLISH sync 1");
        assert!(client.run("WAIT 1 0").int() >= 1);
    }
}

#[test]
fn a_cluster_survives_the_loss_of_each_zone_and_is_repaired() {
    let fleet = Fleet::new();
    let start =
        |node: usize| fleet.start(&["--availability-zone", ["a", "b", "c"][node % 3], "--cluster-node-timeout 5000"]);
    let mut nodes = Vec::from_iter((0..6).map(start));
    prints(
        fleet.run(&format!("create --dry-run {}", all(&nodes[..4]))),
        "losing zone a would lose every copy of 2 shards and the quorum",
    );
    assert!(!fleet.run(&format!("create --replicas 1 {}", all(&nodes))).unwrap().contains("warning"));
    fill(&nodes, 50);
    let expected = contents(&nodes, "old:*");
    for zone in 0..3 {
        let (survivor, lost) = ((zone + 1) % 3, [zone, zone + 3]);
        await_replicas(&nodes);
        lost.iter().for_each(|node| kill(&mut nodes[*node]));
        for node in (0..6).filter(|node| !lost.contains(node)) {
            await_dead(&nodes[node], 2);
            let is_served =
                |line: &str| !(line.contains("disconnected ") || line.contains("fail") && line.contains("connected "));
            eventually("the failover completes", || {
                admin(&nodes[node]).run("CLUSTER NODES").text().lines().all(is_served)
            });
            eventually("the node serves requests", || {
                admin(&nodes[node]).run("CLUSTER INFO").contains("cluster_state:ok")
            });
        }
        let writer = CounterWriter::paced(&nodes[survivor]);
        for node in lost {
            let dead = std::mem::replace(&mut nodes[node], start(node));
            prints(
                fleet.run(&format!("replace {} {} {}", at(&nodes[survivor]), at(&dead), at(&nodes[node]))),
                "has replaced",
            );
        }
        writer.finish(&nodes[zone]);
        assert!(contents(&nodes, "old:*") == expected);
        fleet.run(&format!("check {}", at(&nodes[0]))).unwrap();
    }
}

#[test]
fn membership_changes_under_writes() {
    let fleet = Fleet::new();
    let (mut nodes, new) = (fleet.cluster(2, 0, &[]), [(); 4].map(|()| fleet.start(&[])));
    fill(&nodes, 50);
    let (entry, expected, writer) = (at(&nodes[0]), contents(&nodes, "old:*"), CounterWriter::paced(&nodes[0]));
    let run = |command: &str, rest: String| fleet.run(&format!("{command} {entry} {rest}"));
    prints(run("add --shard --dry-run", all(&new[..2])), "2731 slots");
    assert!(new[0].connect().run("CLUSTER INFO").contains("cluster_known_nodes:1\r"));
    prints(run("add --shard", all(&new[..2])), "slots moved");
    prints(run("add --shard", all(&new[..2])), "nothing is to be moved");
    assert_eq!(new[0].connect().run("FCALL seven 0").int(), 7);
    prints(run("add", at(&new[2])), &format!("replica of {entry}"));
    writer.finish(&new[0]);

    prints(run("replace", format!("{} {}", at(&nodes[1]), at(&new[3]))), "then takes over");
    fails(run("remove", "f".repeat(40)), "is not a member");
    fails(run("remove", format!("{entry} {}", all(&new))), "no primary would be left");
    prints(run("remove", all(&new[..2])), "slots moved");
    prints(run("remove", all(&new[..2])), "were removed");
    admin(&nodes[0]).run("CONFIG SET min-replicas-to-write 1");
    fails(run("remove", new[2].id()), "would reject writes with 0 replicas");
    prints(run("remove", entry.clone()), "will have no replica");
    assert!(new[3].connect().run("CLUSTER INFO").contains("cluster_known_nodes:2\r"));
    nodes.extend(new);
    assert!(contents(&nodes[..4], "*").is_empty() && contents(&nodes[4..], "old:*") == expected);
}

#[test]
fn a_cluster_recovers_from_a_lost_majority_and_a_lost_shard() {
    let (fleet, folder) = (Fleet::new(), tempfile::tempdir().unwrap());
    let mut nodes = fleet.cluster(3, 1, &[]);
    fill(&nodes, 50);
    await_replicas(&nodes);
    let (entry, expected, path) = (at(&nodes[2]), contents(&nodes, "*"), folder.path().display());
    fleet.run(&format!("backup {entry} {path}")).unwrap();
    prints(fleet.run(&format!("recover {entry}")), "nothing to recover");
    let mut dead = [nodes.remove(3), nodes.remove(1), nodes.remove(0)];
    dead.iter().for_each(Node::freeze);
    dead.iter_mut().for_each(kill);
    nodes.iter().for_each(|node| await_dead(node, 3));
    fails(fleet.run(&format!("remove {entry} {}", at(&dead[1]))), "coreslot cluster recover");
    prints(fleet.run(&format!("recover {entry} --dry-run")), "The slots 0-5460 have no live copy");
    fails(fleet.run(&format!("recover {entry}")), "not confirmed");
    assert!(!is_primary(&nodes[1]));
    fails(fleet.run(&format!("recover {entry} --yes")), "the replicas were promoted");
    prints(fleet.run(&format!("recover {entry} --yes --discard-lost-slots")), "--slots 0-5460");
    fleet.run(&format!("restore {entry} {path} --slots 0-5460")).unwrap();
    assert!(contents(&nodes, "*") == expected);

    let drain = format!("rebalance {entry} --at-once 9000 --without {}", at(&nodes[1]));
    prints(fleet.run(&drain), "slots moved");
    prints(fleet.run(&drain), "nothing is to be moved");
    prints(fleet.run(&format!("remove {entry} {}", all(&dead[..2]))), "2 nodes were removed");
    assert!(nodes[2].connect().run("CLUSTER INFO").contains("cluster_known_nodes:3\r"));
}

#[test]
fn recover_does_not_promote_empty_replica_by_default() {
    let fleet = Fleet::new();
    let (mut nodes, empty) = (fleet.cluster(2, 0, &[]), fleet.start(&["--masterauth wrong"]));
    fill(&nodes, 10);
    let (entry, primary) = (at(&nodes[0]), at(&nodes[1]));
    admin(&empty).run(&format!("CLUSTER MEET 127.0.0.1 {}", nodes[0].tls_port()));
    eventually("the replica joins", || admin(&empty).run(&format!("CLUSTER REPLICATE {}", nodes[1].id())) == "+OK\r\n");
    eventually("the replica is listed", || admin(&nodes[0]).run("CLUSTER NODES").contains("slave"));
    fails(fleet.run(&format!("remove {entry} {primary}")), "until it is in sync");
    fails(fleet.run(&format!("replace {entry} {} {entry}", at(&empty))), "belongs to another shard");
    admin(&nodes[1]).run(&format!("CLUSTER SETSLOT 7 IMPORTING {}", nodes[0].id()));
    fails(fleet.run(&format!("replace {entry} {primary} {}", at(&empty))), "is migrating a slot");
    kill(&mut nodes[1]);
    [&nodes[0], &empty].into_iter().for_each(|node| await_dead(node, 1));
    fails(fleet.run(&format!("recover {entry} --yes")), "have no live copy");
    assert!(!is_primary(&empty));
    prints(fleet.run(&format!("recover {entry} --yes --discard-lost-slots")), "--slots 8192-16383");
}
