//! `rebalance` with uneven loads. The planner has its own property tests.

use super::fleet::*;
use super::{ARGS, tool};
use crate::common::Node;
use crate::common::writer::Writer;

/// Starts three shards. The first has a long list in each of the keys `b` (slot 3300) and `f` (slot 3168).
fn cluster() -> [Node; 3] {
    let start =
        |cores| Node::start(&[&ARGS[..4], &["--cluster-slot-stats-enabled", "yes", "--data-cores", cores]].concat());
    let nodes = ["3", "1", "1"].map(start);
    tool("create", &nodes).unwrap();
    for key in ["b", "f"] {
        assert_eq!(nodes[0].connect().call(&[&["RPUSH", key][..], &["x"; 20_000]].concat()).int(), 20_000);
    }
    nodes[0].connect().run("CONFIG RESETSTAT");
    nodes
}

#[test]
fn a_hot_slot_is_named_and_nothing_moves() {
    let nodes = cluster();
    let mut client = nodes[0].connect();
    let output = std::thread::scope(|scope| {
        let run = scope.spawn(|| tool("rebalance --by time", &nodes[..1]));
        while !run.is_finished() {
            client.run("LPOS b missing");
            std::thread::sleep(std::time::Duration::from_millis(2));
        }
        run.join().unwrap()
    });
    prints(output.clone(), "nothing is to be moved");
    prints(output, &format!("slot 3300 of {} is too hot", plain(&nodes[0])));
}

#[test]
fn two_hot_slots_are_separated_once() {
    let nodes = cluster();
    let mut writer = Writer::new(&nodes[0]);
    for key in ["b", "f"].repeat(500) {
        writer.run(key, &format!("LREM {key} 0 missing"));
    }
    let rebalance = || tool("rebalance --by time --measure 0.1", &nodes[..1]);
    prints(rebalance(), "1 of 1 slots moved");
    assert_eq!(nodes[0].connect().run("DBSIZE").int(), 1);
    let second = rebalance();
    prints(second.clone(), "its load is unknown");
    prints(second, "nothing is to be moved");
}

#[test]
fn a_large_hash_tag_is_named_and_nothing_moves() {
    let nodes = cluster();
    nodes[2].connect().call(&["EVAL", "for i = 1, 1000 do redis.call('set', '{a}' .. i, 1) end", "1", "a"]);
    let output = tool("rebalance --by keys", &nodes[..1]);
    prints(output.clone(), "nothing is to be moved");
    prints(output, "slot 15495 of");
}
