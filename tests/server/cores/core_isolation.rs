//! With core ports, every core has its share of the slots, and a busy core delays no other.

use crate::common::client::{Client, encode};
use crate::common::{Node, eventually};
use coreslot::slot::Slot;
use std::time::Duration;

fn key_in(slot: u16) -> String {
    format!("{{{}}}", Slot::new(slot).unwrap().tag())
}

fn per_core(node: &Node, field: &str) -> Vec<u64> {
    let (info, prefix) = (node.connect().run("INFO coreslot").text(), format!("{field}="));
    let cores = info
        .lines()
        .filter_map(|line| line.strip_prefix("core")?.split_once(':'))
        .filter(|it| it.0.parse::<u8>().is_ok());
    cores.map(|(_, fields)| fields.split(',').find_map(|it| it.strip_prefix(&prefix)?.parse().ok()).unwrap()).collect()
}

/// Waits until the cores have these numbers of keys, and asserts that the announced ports then need no hop.
fn assert_layout(node: &Node, keys: &[u64]) {
    eventually("the keys are spread", || per_core(node, "keys") == keys && node.info("core_slots_to_move") == "0");
    let (hops, text) = (per_core(node, "hops"), node.connect().run("CLUSTER SLOTS").text());
    let numbers = Vec::from_iter(text.lines().filter_map(|line| line.strip_prefix(':')?.parse::<u16>().ok()));
    assert!((keys.len()..=3 * keys.len()).contains(&(numbers.len() / 3)), "{text}");
    for range in numbers.chunks(3) {
        let mut client = Client::connect(range[2]);
        (range[0]..=range[1]).for_each(|slot| assert_eq!(client.call(&["EXISTS", &key_in(slot)]).int(), 1));
    }
    assert_eq!(per_core(node, "hops"), hops);
}

#[test]
fn few_slots_use_all_cores_after_a_resharding_a_resize_and_a_restart() {
    let args = ["--cluster-require-full-coverage", "no", "--appendonly", "yes", "--data-cores", "3"];
    let mut node = Node::start_cluster(&args);
    let mut client = node.connect();
    (0..24).for_each(|slot| assert_eq!(client.call(&["SET", &key_in(slot), "1"]), "+OK\r\n"));
    assert_eq!(per_core(&node, "keys"), [24, 0, 0]);
    client.run_all("CLUSTER DELSLOTSRANGE 24 16383");
    assert_layout(&node, &[8; 3]);
    client.run_all("CONFIG SET data-cores 4");
    assert_layout(&node, &[6; 4]);
    node.terminate();
    let base = node.core_port(0).to_string();
    node.restart(&[&args[..], &["--cluster-enabled", "yes", "--core-port-base", &base]].concat());
    eventually("the node serves", || node.connect().run("CLUSTER INFO").contains("cluster_state:ok"));
    assert_layout(&node, &[8; 3]);
    assert_eq!(node.info("core_slots_moved"), "0");
}

/// Keeps core 0 in one turn for far longer than the test takes. Returns the client that waits for it.
fn occupy_core_0(node: &Node) -> Client {
    let (mut client, key) = (Client::connect(node.core_port(0)), key_in(0));
    assert_eq!(client.call(&["SET", &key, &"ab".repeat(5000)]), "+OK\r\n");
    client.send(&encode(&["LCS", &key, &key, "LEN"]).repeat(80));
    assert!(!client.is_readable_within(Duration::from_millis(300)));
    client
}

#[test]
fn a_busy_core_delays_no_connection_write_or_eviction_of_another() {
    let args =
        "--data-cores 3 --appendonly yes --repl-diskless-sync-delay 0 --maxmemory 4mb --maxmemory-policy volatile-ttl";
    let mut node = Node::start_cluster(&Vec::from_iter(args.split(' ')));
    let replica = Node::start(&["--data-cores", "1"]);
    replica.follow(&node);
    let fill = |core: u16, count: usize, ttl: &str| {
        let (mut client, tag) = (Client::connect(node.core_port(core)), key_in(128 * core));
        for number in 0..count {
            assert_eq!(client.call(&["SET", &format!("{tag}{number}"), &"v".repeat(20_000), "EX", ttl]), "+OK\r\n");
        }
        client.call(&["EXISTS", &format!("{tag}0")]).int()
    };
    // Core 0 has the keys that should be evicted first.
    fill(0, 80, "1000");
    let slow = occupy_core_0(&node);
    for _ in 0..6 {
        assert_eq!(node.connect().call(&["SET", &key_in(256), "1"]), "+OK\r\n");
    }
    assert_eq!(fill(1, 600, "1000000"), 0, "core 1 has evicted its own oldest key");
    assert!(!slow.is_readable_within(Duration::from_millis(1)));
    node.signal("KILL");
    node.wait();
}

#[test]
fn a_core_with_few_keys_keeps_them_while_the_coldest_core_is_busy() {
    let mut node =
        Node::start_cluster(&["--data-cores", "3", "--maxmemory", "4mb", "--maxmemory-policy", "volatile-ttl"]);
    let set = |slot: u16, number: usize, ttl: &str| {
        encode(&["SET", &format!("{}{number}", key_in(slot)), &"v".repeat(20_000), "EX", ttl])
    };
    let mut client = Client::connect(node.core_port(1));
    for number in 0..300 {
        client.send(&set(0, number, "1000"));
        assert_eq!(client.reply(), "+OK\r\n");
    }
    let _slow = occupy_core_0(&node);
    let waits = (0..100).any(|number| {
        client.send(&set(128, number, "1000000"));
        !client.is_readable_within(Duration::from_millis(300)) || client.reply() != "+OK\r\n"
    });
    assert!(waits);
    assert_eq!(Client::connect(node.core_port(1)).call(&["EXISTS", &format!("{}0", key_in(128))]).int(), 1);
    node.signal("KILL");
    node.wait();
}

#[test]
fn a_layout_leaves_a_far_larger_slot_on_its_core() {
    let node = Node::start_cluster(&[
        "--cluster-require-full-coverage",
        "no",
        "--data-cores",
        "2",
        "--enable-debug-command",
        "yes",
    ]);
    let mut client = node.connect();
    client.run_all(&format!("DEBUG POPULATE 20000 {}", key_in(3)));
    client.run_all(&format!("SET {} 1", key_in(2)));
    client.run_all("CLUSTER DELSLOTSRANGE 4 16383");
    eventually("the small slot has moved", || node.info("core_slots_to_move") == "0" && per_core(&node, "keys")[1] > 0);
    assert_eq!(per_core(&node, "keys"), [20_000, 1]);
}

#[test]
fn the_queues_between_many_cores_are_small() {
    let node = Node::start(&["--data-cores", "32", "--pin-cores", "no"]);
    for mut client in (0..32).map(|_| node.connect()) {
        client.send(&Vec::from_iter((0..200).flat_map(|key| encode(&["GET", &key.to_string()]))));
        (0..200).for_each(|_| assert_eq!(client.reply(), "$-1\r\n"));
    }
    assert!((64 << 10..4 << 20).contains(&node.info("mem_core_queues").parse::<u64>().unwrap()));
}
