//! A scan returns every key, even if its client rounds the cursor to 14 digits as Lua does, or has old routes.

use crate::common::client::Client;
use crate::common::{Node, eventually};
use std::collections::BTreeSet;

const FILL: &str = "for i = 1, 5000 do redis.call('set', KEYS[1] .. i, 1) end";

fn scan(client: &mut Client, command: &str) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    let mut cursor = "0".to_owned();
    loop {
        let mut found = client.run(&format!("{command} {cursor} COUNT 50")).strings();
        cursor = found.remove(0);
        assert!(cursor.len() <= 14, "{command} returned the cursor {cursor}");
        all.extend(found);
        if cursor == "0" {
            return all;
        }
    }
}

#[test]
fn cursors_survive_lua_numbers() {
    let node = Node::start(&["--data-cores", "16"]);
    let mut client = node.connect();
    client.call(&["EVAL", FILL, "1", "{tag}"]);
    let fill = "for i = 1, 600 do local name = 'm' .. i \
                redis.call('sadd', 's', name) redis.call('hset', 'h', name, 1) redis.call('zadd', 'z', 1, name) end";
    client.call(&["EVAL", fill, "0"]);
    // The value 1 counts as an element.
    for (command, count) in [("SCAN", 5003), ("SSCAN s", 600), ("HSCAN h", 601), ("ZSCAN z", 601)] {
        assert_eq!(scan(&mut client, command).len(), count, "{command}");
    }
    let count = "local cursor, count = 0, 0 repeat local step = redis.call('scan', tostring(cursor), 'count', 50) \
                 cursor, count = tonumber(step[1]), count + #step[2] until cursor == 0 return count";
    assert_eq!(client.call(&["EVAL", count, "0"]).int(), 5003);
}

#[test]
fn cursors_of_the_proxy_survive_lua_numbers() {
    let nodes = [(); 2].map(|()| Node::start(&["--cluster-enabled", "yes", "--data-cores", "3"]));
    Node::form_cluster(&nodes.each_ref(), 2);
    let mut client = nodes[0].connect();
    client.run_all("CLIENT ROUTE proxy");
    for tag in ["{a}", "{b}"] {
        client.call(&["EVAL", FILL, "1", tag]);
    }
    assert_eq!(scan(&mut client, "SCAN").len(), 10_000);
}

#[test]
fn a_new_connection_with_old_routes_finds_every_key_after_a_layout_change() {
    let args = ["--cluster-enabled", "yes", "--data-cores", "3", "--core-port-shards", "yes"];
    let args = [&args[..], &["--cluster-require-full-coverage", "no"]].concat();
    let [mut node, mut peer] = [(); 2].map(|()| Node::start(&args));
    Node::form_cluster(&[&node, &peer], 2);
    // Keep two stripes, which leave the third core port unused.
    let mut admin = node.connect();
    admin.run_all("CLUSTER DELSLOTSRANGE 256 8191");
    let keys = (0..10_000).map(|key| format!("key:{key}"));
    let keys = BTreeSet::from_iter(keys.filter(|key| coreslot::slot::Slot::of_key(key.as_bytes()).index() < 256));
    keys.iter().for_each(|key| assert_eq!(admin.call(&["SET", key, "1"]), "+OK\r\n"));
    admin.run_all("SAVE");
    // The stripes stay while a peer might run an older release.
    let forget = format!("CLUSTER FORGET {}", peer.id());
    node.terminate();
    peer.terminate();
    let base = node.core_port(0).to_string();
    node.restart(&[&args[..], &["--core-port-base", &base]].concat());
    let mut admin = node.connect();
    assert!(!admin.run("CLUSTER SLOTS").contains(&format!(":{}\r\n", node.core_port(2))));
    admin.run_all(&forget);
    let has_keys = |line: &str| line.starts_with("core2:") && !line.contains(",keys=0");
    eventually("the third core has keys", || admin.run("INFO coreslot").text().lines().any(has_keys));
    let mut clients = [0, 1].map(|core| Client::connect(node.core_port(core)));
    assert_eq!(BTreeSet::from_iter(clients.iter_mut().flat_map(|client| scan(client, "SCAN"))), keys);
    let load = ["FUNCTION", "LOAD", "#!lua name=lib\nredis.register_function('one', function() return 1 end)"];
    clients.iter_mut().for_each(|client| assert_eq!(client.call(&load), "$3\r\nlib\r\n"));
}

#[test]
fn each_key_is_found_once_and_a_small_database_takes_one_call() {
    let node = Node::start(&["--data-cores 4"]);
    let mut clients = [(); 4].map(|()| node.connect());
    for (even, tagged) in [(80, 0), (0, 80), (5000, 0), (300, 5000), (5000, 5000)] {
        let names =
            (0..even).map(|number| format!("k{number}")).chain((0..tagged).map(|number| format!("{{t}}{number}")));
        let mut expected = Vec::from_iter(names);
        expected.sort();
        clients[0].run("FLUSHALL");
        clients[0].run(&format!("MSET {} 1", expected.join(" 1 ")));
        for client in &mut clients {
            for options in ["COUNT 100", "COUNT 7", "MATCH * COUNT 1000"] {
                let mut found = Vec::new();
                let mut calls = 0;
                let mut cursor = "0".to_owned();
                while calls == 0 || cursor != "0" {
                    let mut words = client.run(&format!("SCAN {cursor} {options}")).strings();
                    cursor = words.remove(0);
                    found.extend(words);
                    calls += 1;
                }
                found.sort();
                assert!(found == expected, "{even} and {tagged} keys, {options}");
                let count: usize = options.rsplit(' ').next().unwrap().parse().unwrap();
                assert!(
                    calls <= 1 + 4 * (expected.len() / count),
                    "{calls} calls for {even} and {tagged} keys, {options}"
                );
            }
        }
    }
}
