//! Tests that slot reassignment and new cores are invisible to clients.

use crate::testing::{Connection, Node, encode, encode_args};
use coreslot_contract::settings::Settings;
use coreslot_slot::Slot;
use std::collections::BTreeSet;

fn node(cores: usize) -> (Node, Connection) {
    let mut node = Node::new(cores, 1, Settings { enable_debug_command: 2, ..Settings::default() });
    let client = node.connect(0);
    (node, client)
}

fn move_slots(node: &mut Node, keys: &[&str]) {
    let owner = |node: &Node| node.planes[0].routes.owners().of(Slot::of_key(keys[0].as_bytes()));
    let before = owner(node);
    node.reassign(keys);
    node.settle();
    assert_ne!(owner(node), before);
}

fn output_of(node: &mut Node, connection: Connection) -> String {
    String::from_utf8_lossy(&node.take_replies(connection)).into_owned()
}

#[test]
fn values_and_ttls_move_with_their_slot() {
    let (mut node, client) = node(2);
    let long = "x".repeat(5000);
    let lines = format!(
        "DEBUG POPULATE 1000 {{a}};SET {{a}}{long} {long} PX 500;RPUSH {{a}}l 1 2;XADD {{a}}x 1-1 f v;ZADD {{a}}z 1 m;SELECT 3;\
         SET a 1 PX 500;HSET {{a}}h f v;HPEXPIRE {{a}}h 500 FIELDS 1 f"
    );
    lines.split(';').for_each(|line| assert!(!node.call(client, line).starts_with('-')));
    let digest = node.call(client, "DEBUG DIGEST");
    for _ in 0..3 {
        move_slots(&mut node, &["a"]);
        assert_eq!(node.call(client, "DEBUG DIGEST"), digest);
    }
    assert_eq!(node.call(client, "PTTL a") + &node.call(client, "DBSIZE"), ":500\r\n:2\r\n");
    (0..20).for_each(|_| node.pass(100));
    assert_eq!(node.call(client, "DBSIZE"), ":0\r\n");
    node.call(client, "SELECT 0");
    assert_eq!(node.call(client, "DBSIZE") + &node.call(client, "GET {a}:999"), ":1003\r\n$9\r\nvalue:999\r\n");
}

#[test]
fn scan_finds_each_key_once_while_slots_move() {
    let (mut node, client) = node(3);
    node.call(client, "DEBUG POPULATE 500 {key}");
    node.call(client, "DEBUG POPULATE 100 key");
    let names: Vec<String> = (0..50).map(|number| format!("key:{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).chain(["key"]).collect();
    let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
    while found.is_empty() || cursor != "0" {
        let reply = node.call(client, &format!("SCAN {cursor} COUNT 20"));
        cursor = reply.lines().nth(2).unwrap().to_owned();
        found.extend(reply.lines().filter(|line| line.contains("key")).map(str::to_owned));
        move_slots(&mut node, &names);
    }
    assert_eq!((found.len(), found.iter().collect::<BTreeSet<_>>().len()), (600, 600));
}

#[test]
fn tracking_of_missing_key_moves_with_its_slot() {
    let (mut node, client) = node(2);
    let reader = node.connect(1);
    ["HELLO 3", "CLIENT TRACKING on", "GET a"].into_iter().for_each(|line| _ = node.call(reader, line));
    move_slots(&mut node, &["a"]);
    assert_eq!(output_of(&mut node, reader), "");
    node.call(client, "SET a 1");
    assert_eq!(output_of(&mut node, reader), ">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\na\r\n");
}

#[test]
fn disconnects_and_timeouts_during_halt_leak_nothing() {
    for turns in 0..40 {
        let (mut node, client) = node(3);
        let [disconnecting, timing_out] = [1, 2].map(|core| node.connect(core));
        node.call(disconnecting, "WATCH a b");
        node.call(disconnecting, "BLPOP a b 0");
        node.call(timing_out, "BLPOP a 1");
        node.reassign(&["a", "b"]);
        (0..turns).for_each(|_| _ = node.turn());
        node.disconnect(disconnecting);
        for _ in 0..2 {
            node.pass(2000);
            node.settle();
        }
        assert_eq!(output_of(&mut node, timing_out), "*-1\r\n");
        node.assert_idle();
        assert_eq!(node.call(client, "RPUSH a 1") + &node.call(client, "LLEN a"), ":1\r\n:1\r\n");
    }
}

#[test]
fn a_new_core_inherits_scripts_functions_monitors_prefixes_and_pauses() {
    let (mut node, client) = node(1);
    let [monitor, reader] = [0, 0].map(|core| node.connect(core));
    let sha = node.call(client, "SCRIPT LOAD return\t7").lines().nth(1).unwrap().to_owned();
    node.send(
        client,
        &encode_args(&["FUNCTION", "LOAD", "#!lua name=l\nredis.register_function('f', function() return 8 end)"]),
    );
    ["HELLO 3", "CLIENT TRACKING on BCAST PREFIX a"].into_iter().for_each(|line| _ = node.call(reader, line));
    node.call(monitor, "MONITOR");
    node.call(client, "CLIENT PAUSE 10000 WRITE");
    node.reassign(&[""; 0]);
    node.settle();
    move_slots(&mut node, &["a"]);
    let new = node.connect(1);
    node.send(new, &["SET a 1", &format!("EVALSHA {sha} 0"), "FCALL f 0"].map(encode).concat());
    node.settle();
    assert_eq!(output_of(&mut node, new), "");
    node.call(client, "CLIENT UNPAUSE");
    node.pass(1);
    assert_eq!(output_of(&mut node, new), "+OK\r\n:7\r\n:8\r\n");
    assert!(
        output_of(&mut node, monitor).contains(r#""SET" "a" "1""#)
            && output_of(&mut node, reader).contains("invalidate")
    );
}
