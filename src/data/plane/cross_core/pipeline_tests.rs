//! Tests that WATCH and SCAN continue a pipeline, and give the replies of a single core.

use crate::testing::{Node, count_replies, encode, replies};
use bumpalo::Bump;
use coreslot_contract::settings::Settings;
use coreslot_slot::Slot;

/// Returns a key of `core`.
fn key_of(node: &Node, core: usize) -> String {
    let owners = node.planes[0].routes.owners();
    (0..)
        .map(|number| format!("k{number}"))
        .find(|key| owners.of(Slot::of_key(key.as_bytes())).index() == core)
        .unwrap()
}

fn pipeline(lines: &str) -> Vec<u8> {
    lines.split(';').flat_map(encode).collect()
}

/// Runs a pipeline on core 0 of a node with 2000 keys, and returns its replies.
fn run(cores: usize, seed: u64, lines: &str) -> Vec<String> {
    let mut node = Node::new(cores, seed, Settings::default());
    let client = node.connect(0);
    node.call(client, &format!("MSET{}", String::from_iter((0..2000).map(|number| format!(" k{number} 1")))));
    node.send(client, &pipeline(lines));
    node.settle();
    let result = replies(&node.take_replies(client));
    node.call(client, "UNWATCH");
    node.assert_idle();
    result
}

#[test]
fn watches_and_reads_take_one_round_trip() {
    let mut node = Node::new(4, 1, Settings::default());
    let client = node.connect(0);
    let [b, c] = [1, 2].map(|core| key_of(&node, core));
    node.send(client, &pipeline(&format!("WATCH {b};GET {b};WATCH {c} {c};GET {c}")));
    [0, 2, 1, 0].into_iter().for_each(|core| node.whole_turn(core));
    assert_eq!(count_replies(&node.take_replies(client)), 4);
}

#[test]
fn pipelined_watches_act_as_on_one_core() {
    let steps = ["WATCH k1", "WATCH k2 k2", "WATCH k1 k3", "UNWATCH", "INCR k1", "INCR k2", "MULTI;DISCARD", "RESET"];
    for seed in 0..steps.len().pow(3) {
        let chosen = [1, 8, 64].map(|digit| steps[seed / digit % steps.len()]).join(";");
        let lines = format!("WATCH k1;{chosen};MULTI;INCR k1;EXEC");
        let [many, one] = [4, 1].map(|cores| {
            let mut node = Node::new(cores, seed as u64, Settings::default());
            let client = node.connect(seed % cores);
            node.send(client, &pipeline(&lines));
            node.settle();
            node.assert_idle();
            replies(&node.take_replies(client))
        });
        assert_eq!(many, one, "{lines}");
    }
}

#[test]
fn a_client_that_leaves_during_a_watch_leaves_no_watcher() {
    let mut node = Node::new(4, 1, Settings::default());
    let client = node.connect(0);
    node.send(client, &pipeline(&format!("WATCH {}", key_of(&node, 1))));
    node.disconnect(client);
    node.settle();
    node.assert_idle();
}

#[test]
fn a_busy_script_refuses_a_batch_but_for_its_watches() {
    // The batch reaches the script's core before or after the script becomes busy.
    for (is_early, is_changed) in [(true, true), (true, false), (false, true), (false, false)] {
        let mut node = Node::slow(2, 1, Settings { busy_reply_threshold: 200, ..Settings::default() });
        let [caller, watcher, reader] = [1, 0, 0].map(|core| node.connect(core));
        let key = key_of(&node, 1);
        let script = "EVAL redis.call('get',KEYS[1])while\tARGV[1]\tdo\tend 1";
        node.call(caller, &format!("{script} {key}"));
        node.send(caller, &encode(&format!("{script} {key} loop")));
        while !is_early && !node.planes[1].has_busy_script() {
            node.whole_turn(1);
        }
        for (connection, name) in [(watcher, "WATCH"), (reader, "GET")] {
            node.planes[0].received(connection.client.index, &encode(&format!("{name} {key}")), &Bump::new());
        }
        node.whole_turn(0);
        node.whole_turn(1);
        while !node.planes[1].has_busy_script() {
            node.whole_turn(1);
        }
        node.whole_turn(0);
        assert!(node.take_replies(reader).starts_with(b"-BUSY"));
        assert_eq!(node.call(reader, "SCRIPT KILL"), "+OK\r\n");
        assert_eq!(node.take_replies(watcher), b"+OK\r\n");
        node.call(reader, &format!("SET {} 1", if is_changed { &key } else { "other" }));
        node.call(watcher, "MULTI");
        assert_eq!(node.call(watcher, "EXEC"), if is_changed { "*-1\r\n" } else { "*0\r\n" });
        node.assert_idle();
    }
}

#[test]
fn pipelined_scans_share_a_round_trip() {
    let mut node = Node::new(4, 1, Settings::default());
    let client = node.connect(1);
    node.call(client, &format!("MSET{}", String::from_iter((0..2000).map(|number| format!(" k{number} 1")))));
    let alone = ["SCAN 0", "SCAN 0 COUNT 3", "SCAN 0 COUNT 20"].map(|line| node.call(client, line));
    node.send(client, &pipeline("SCAN 0;SCAN 0 COUNT 3;SCAN 0 COUNT 20"));
    [1, 0, 1].into_iter().for_each(|core| node.whole_turn(core));
    assert_eq!(replies(&node.take_replies(client)), alone);
}

#[test]
fn a_page_that_is_fetched_ahead_goes_only_to_its_command() {
    let cursor = coreslot_storage::store::cursor_at(9000);
    let scans = ["COUNT 2", "COUNT 5000", "COUNT 0", "MATCH k1*", "COUNT 2"].map(|it| format!("SCAN {cursor} {it}"));
    let lines = format!("{};SELECT 1;{}", scans.join(";"), scans.join(";"));
    let separately = lines.replace(';', ";PING;");
    for seed in 0..4 {
        let expected = Vec::from_iter(run(4, seed, &separately).into_iter().step_by(2));
        assert_eq!(run(4, seed, &lines), expected);
    }
}
