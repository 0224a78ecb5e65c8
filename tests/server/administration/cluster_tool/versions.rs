//! `move-in` from Redis 6.2, and towards servers that cannot load the data.

use super::fleet::*;
use super::{ARGS, tool};
use crate::common::writer::CounterWriter;
use crate::common::{Node, eventually};

fn is_alone(node: &Node) -> bool {
    node.connect().run("CLUSTER INFO").contains("cluster_known_nodes:1\r")
}

#[test]
fn a_redis_6_2_cluster_moves_to_nodes_with_hostnames() {
    let old = [(); 4].map(|()| Node::redis_6_2(&ARGS[..4]));
    let new = ["1", "3"].map(|cores| {
        Node::start(&[&ARGS[..4], &["--data-cores", cores, "--cluster-announce-hostname", "localhost"]].concat())
    });
    tool("create --replicas 1", &old).unwrap();
    let entry = plain(&old[0]);
    fails(tool(&format!("move-in {entry} --keep-old --force --to"), &new), "or move in without --keep-old");
    fails(tool(&format!("replace {entry} {entry}"), &new[..1]), "it runs Redis 6.2");
    assert!(new.iter().all(is_alone));
    let writer = CounterWriter::paced(&old[0]);
    prints(tool(&format!("move-in {entry} --no-compare --linger 6 --to"), &new), "the old nodes are empty");
    writer.finish(&new[0]);
    for node in &new {
        eventually("the hostnames are known", || {
            node.connect().run("CLUSTER NODES").text().matches(",localhost").count() == 2
        });
    }
}

#[test]
fn a_target_that_cannot_load_the_data_is_rejected() {
    let old = Node::start_cluster(&ARGS[2..]);
    let new = [
        Node::redis_6_2(&ARGS[..4]),
        Node::redis(&ARGS[..4]),
        Node::newer("valkey-server", &ARGS[..4]),
        Node::newer("redis-server", &ARGS[..4]),
    ];
    // Each case lists how many of the servers, in the order above, cannot load the value.
    for (commands, rejected, reason) in [
        ("XADD k * a 1", 1, ""),
        ("HSET k f 1;HEXPIRE k 9999 FIELDS 1 f", 2, "hash field TTLs"),
        ("XADD k IDMP producer 1 * a 1", 3, "a stream with idempotent IDs"),
        ("JSON.SET k $ 1", 4, "a JSON document"),
        ("BF.ADD k a", 4, "a Bloom filter"),
    ] {
        for line in ["DEL k"].into_iter().chain(commands.split(';')) {
            assert!(!old.connect().run(line).starts_with(b"-"), "{line}");
        }
        for (index, node) in new.chunks(1).enumerate() {
            let result = tool(&format!("move-in {} --dry-run --force --to", plain(&old)), node);
            match index {
                0 => fails(result, "it runs Redis 6.2"),
                _ if index < rejected => fails(result, reason),
                _ => prints(result, "would replace"),
            }
        }
    }
    fails(tool(&format!("add {}", plain(&old)), &new[1..2]), "cannot load key \"k\"");
    // Unlike `k`, the key `a` is in the half of the slots that a new shard gets.
    let add_shard = || tool(&format!("add {} --dry-run --shard", plain(&old)), &new[2..3]);
    prints(add_shard(), "8192 slots");
    old.connect().run("BF.ADD a a");
    fails(add_shard(), "cannot load key \"a\"");
    assert!(is_alone(&old));
}
