//! Per-core ports: cluster clients are directed to the port of the core that owns each slot range. Every port still serves every
//! slot, and other nodes know the node only by its main port.

use crate::common::client::Client;
use crate::common::{Node, eventually};

const CORES: u16 = 3;

fn node() -> Node {
    Node::start_cluster(&["--data-cores", "3"])
}

#[test]
fn cluster_slots_and_shards_name_the_core_ports() {
    let node = node();
    let mut client = node.connect();
    let id = client.run("CLUSTER MYID").strings().remove(0);
    let slots = client.run("CLUSTER SLOTS").text();
    let shards = client.run("CLUSTER SHARDS").text();
    const RANGES: usize = 128;
    assert!(slots.starts_with(&format!("*{RANGES}\r\n")), "{slots}");
    for core in 0..CORES {
        let port = format!(":{}\r\n", node.core_port(core));
        assert_eq!(
            slots.matches(&port).count(),
            RANGES.div_ceil(usize::from(CORES)) - usize::from(core == 2),
            "{slots}"
        );
        assert_eq!(shards.matches(&port).count(), 1, "{shards}");
    }
    assert_eq!(slots.matches(&id).count(), RANGES);
    let canonical = format!(":{}\r\n", node.port());
    assert!(!slots.contains(&canonical) && !shards.contains(&canonical), "{slots}{shards}");
}

#[test]
fn cluster_nodes_keeps_the_canonical_port() {
    let node = node();
    let line = node.connect().run("CLUSTER NODES").strings().remove(0);
    assert!(line.contains(&format!(":{}@", node.port())) && line.contains(" 0-16383"), "{line}");
}

#[test]
fn every_port_serves_every_slot() {
    let node = node();
    let ports = || (0..CORES).map(|core| node.core_port(core)).chain([node.port()]);
    for (number, port) in ports().enumerate() {
        let mut client = Client::connect(port);
        for i in 0..100 {
            assert_eq!(client.run(&format!("SET key:{number}:{i} {i}")), "+OK\r\n");
        }
    }
    for port in ports() {
        let mut client = Client::connect(port);
        for number in 0..=CORES {
            for i in 0..100 {
                assert_eq!(client.run(&format!("GET key:{number}:{i}")).strings(), [i.to_string()]);
            }
        }
        assert_eq!(client.run("DBSIZE").int(), 400);
    }
}

#[test]
fn client_info_reports_the_core_port() {
    let node = node();
    for core in 0..CORES {
        let mut client = Client::connect(node.core_port(core));
        let info = client.run("CLIENT INFO").text();
        assert!(info.contains(&format!(" laddr=127.0.0.1:{} ", node.core_port(core))), "{info}");
    }
}

#[test]
fn all_nodes_report_and_redirect_to_core_ports() {
    let args = ["--cluster-enabled", "yes", "--data-cores", "3"];
    let mut nodes = [(); 3].map(|()| Node::start(&args));
    nodes[0].terminate();
    let base = nodes[0].core_port(0).to_string();
    nodes[0].restart(&[&args[..], &["--core-port-base", &base]].concat());
    Node::form_cluster(&nodes.each_ref(), 3);
    let slots = nodes.each_ref().map(|node| node.connect().run("CLUSTER SLOTS").text());
    assert!(slots[0] == slots[1] && slots[0] == slots[2], "{slots:?}");
    // Slot 3300 is in the 26th stripe of 128 slots, which belongs to core 1.
    let moved = format!("-MOVED 3300 127.0.0.1:{}\r\n", nodes[0].core_port(1));
    assert_eq!(nodes[1].connect().run("GET b").text(), moved);
}

/// Starts a node with `core-port-shards yes` and 600 keys. Returns it with one client for each core port.
fn shards() -> (Node, Vec<Client>) {
    let node =
        Node::start_cluster(&["--data-cores", "3", "--core-port-shards", "yes", "--enable-debug-command", "yes"]);
    assert_eq!(node.connect().run("DEBUG POPULATE 600"), "+OK\r\n");
    let clients = (0..CORES).map(|core| Client::connect(node.core_port(core))).collect();
    (node, clients)
}

fn scan(client: &mut Client) -> Vec<String> {
    let (mut cursor, mut keys) = ("0".to_owned(), Vec::new());
    loop {
        let mut found = client.run(&format!("SCAN {cursor} COUNT 7")).strings();
        cursor = found.remove(0);
        keys.extend(found);
        if cursor == "0" {
            return keys;
        }
    }
}

fn sorted(mut keys: Vec<String>) -> Vec<String> {
    keys.sort();
    keys
}

#[test]
fn shard_ports_report_each_key_once() {
    let (node, mut clients) = shards();
    let mut all = Vec::new();
    for client in &mut clients {
        let keys = sorted(scan(client));
        assert_eq!(sorted(client.run("KEYS *").strings()), keys);
        assert_eq!(client.run("DBSIZE").int(), keys.len() as i64);
        assert!((0..20).all(|_| keys.contains(&client.run("RANDOMKEY").strings()[0])));
        all.extend(keys);
    }
    assert_eq!((all.len(), sorted(all)), (600, sorted(scan(&mut node.connect()))));
}

#[test]
fn existing_shard_ports_cover_all_keys_after_resize() {
    let (node, mut clients) = shards();
    assert_eq!(node.connect().run("CONFIG SET data-cores 4"), "+OK\r\n");
    let has_keys = |line: &str| line.starts_with("core3:") && !line.contains("keys=0");
    eventually("the new core has keys", || node.connect().run("INFO coreslot").text().lines().any(has_keys));
    assert!(clients.iter_mut().all(|client| client.run("DBSIZE").int() == 600));
}

#[test]
fn function_changes_succeed_once_per_shard_port() {
    let (node, mut clients) = shards();
    let load = ["FUNCTION", "LOAD", "#!lua name=lib\nredis.register_function('one', function() return 1 end)"];
    let delete = ["FUNCTION", "DELETE", "lib"];
    for (change, reply, libraries) in [(load, "$3\r\nlib\r\n", "*1\r\n"), (delete, "+OK\r\n", "*0\r\n")] {
        clients.iter_mut().for_each(|client| assert_eq!(client.call(&change), reply));
        clients.iter_mut().for_each(|client| assert!(client.call(&change).starts_with(b"-ERR Library")));
        assert!(node.connect().run("FUNCTION LIST").starts_with(libraries.as_bytes()));
    }
    // After the library is deleted, loading it through another port must take effect, and not be skipped as a duplicate.
    for (core, change) in [(0, load), (0, delete), (1, load)] {
        assert!(!clients[core].call(&change).starts_with(b"-"));
    }
    assert_eq!(clients[2].run("FCALL one 0").int(), 1);
}

#[test]
fn watch_of_a_migrating_slot_replies_while_shards_are_locked() {
    let nodes = [(); 2].map(|()| Node::start(&["--cluster-enabled", "yes", "--data-cores", "3"]));
    Node::form_cluster(&nodes.each_ref(), 2);
    let mut locker = nodes[0].connect();
    let mut watchers = [(); 6].map(|()| nodes[0].connect());
    for (key, slot) in [("b", 3300), ("c", 7365)] {
        assert_eq!(locker.run(&format!("SET {key} 1")), "+OK\r\n");
        assert_eq!(locker.run(&format!("CLUSTER SETSLOT {slot} MIGRATING {}", nodes[1].id())), "+OK\r\n");
    }
    for _ in 0..50 {
        locker.send(&b"MULTI\r\nDBSIZE\r\nEXEC\r\n".repeat(10));
        watchers.iter_mut().for_each(|watcher| watcher.send(b"WATCH b\r\nWATCH c\r\nPING\r\n"));
        for watcher in &mut watchers {
            ["+OK\r\n", "+OK\r\n", "+PONG\r\n"].into_iter().for_each(|expected| assert_eq!(watcher.reply(), expected));
        }
        (0..30).for_each(|_| _ = locker.reply());
    }
}
