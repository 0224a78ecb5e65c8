//! Tests of `maxmemory` with clients and keys on different cores.

use crate::message::query::Query;
use crate::message::{Message, ThreadId};
use crate::testing::{Connection, Node, encode};
use coreslot_base::ids::{CoreId, Db, QueryId};
use coreslot_contract::settings::{EvictionPolicy, Settings};
use coreslot_slot::Slot;
use std::sync::Arc;

const VALUE: usize = 2000;

fn node(cores: usize, room: u64, policy: EvictionPolicy) -> Node {
    let empty = Node::new(cores, 1, Settings::default());
    let maxmemory = used(&empty) + room;
    Node::new(cores, 1, Settings { maxmemory, maxmemory_policy: policy, ..Settings::default() })
}

/// Returns the bytes used by all stores.
fn used(node: &Node) -> u64 {
    node.planes.iter().map(|plane| plane.stores.home().used_bytes() as u64).sum()
}

/// Returns keys that belong to `core` on a node with `cores` cores.
fn keys(core: u8, cores: usize) -> impl Iterator<Item = String> {
    let owners = coreslot_slot::owner::OwnerMap::even(cores);
    (0..).map(|n| format!("key:{n}")).filter(move |key| owners.of(Slot::of_key(key.as_bytes())) == CoreId(core))
}

fn set(node: &mut Node, client: Connection, key: &str) -> String {
    node.call(client, &format!("SET {key} {}", "v".repeat(VALUE)))
}

#[test]
fn one_core_can_exhaust_the_node_limit() {
    let mut node = node(3, 300_000, EvictionPolicy::NoEviction);
    let clients: Vec<Connection> = (0..3).map(|core| node.connect(core)).collect();
    let limit = node.planes[0].settings.maxmemory;
    let refused = keys(1, 3).take(500).position(|key| set(&mut node, clients[0], &key).starts_with("-OOM"));
    assert!(refused.is_some_and(|stored| stored > 100), "{refused:?}");
    assert!(used(&node) < limit + VALUE as u64);
    for (client, core) in clients.into_iter().zip([2, 0, 1]) {
        let key = keys(core, 3).nth(1000).expect("the iterator is infinite");
        assert!(set(&mut node, client, &key).starts_with("-OOM"));
        assert_eq!(node.call(client, &format!("GET {key}")), "$-1\r\n");
    }
    node.assert_idle();
}

#[test]
fn core_without_evictable_keys_evicts_remotely() {
    for policy in [EvictionPolicy::VolatileLru, EvictionPolicy::VolatileRandom, EvictionPolicy::VolatileTtl] {
        let mut node = node(2, 300_000, policy);
        let client = node.connect(0);
        let limit = node.planes[0].settings.maxmemory;
        for key in keys(1, 2).take(100) {
            node.call(client, &format!("SET {key} {} EX 1000", "v".repeat(VALUE)));
        }
        let refused = keys(0, 2).take(500).position(|key| set(&mut node, client, &key).starts_with("-OOM"));
        assert!(refused.is_some_and(|stored| stored > 100), "{policy:?} {refused:?}");
        assert_eq!(node.planes[1].stores.home().len(Db(0)), 0, "all evictable keys were evicted");
        assert!(used(&node) < limit + 2 * VALUE as u64);
        let persistent = keys(0, 2).nth(5).expect("the iterator is infinite");
        assert!(node.call(client, &format!("GET {persistent}")).starts_with('$'));
        // Memory freed by DEL can be reused.
        keys(0, 2).skip(5).take(2).for_each(|key| _ = node.call(client, &format!("DEL {key}")));
        assert_eq!(set(&mut node, client, &persistent), "+OK\r\n");
        node.assert_idle();
    }
}

#[test]
fn empty_core_reclaims_memory_from_full_core() {
    let mut node = node(2, 400_000, EvictionPolicy::AllKeysLru);
    let client = node.connect(0);
    let limit = node.planes[0].settings.maxmemory;
    for key in keys(1, 2).take(400) {
        assert_eq!(set(&mut node, client, &key), "+OK\r\n");
    }
    for key in keys(0, 2).take(400) {
        assert_eq!(set(&mut node, client, &key), "+OK\r\n");
        node.pass(1);
        assert!(used(&node) < limit + 2 * VALUE as u64);
    }
    let lens: Vec<usize> = node.planes.iter().map(|plane| plane.stores.home().len(Db(0))).collect();
    assert!(lens[0] + 20 > lens[1] && lens[0] + lens[1] > 150, "{lens:?}");
}

#[test]
fn coldest_keys_of_the_node_are_evicted_first() {
    use EvictionPolicy::*;
    for policy in [AllKeysLru, VolatileLrm, AllKeysLfu, VolatileTtl] {
        let mut node = node(3, 2_000_000, policy);
        let client = node.connect(0);
        for (prefix, count) in [("old", 1000), ("{new}", 600)] {
            node.pass(300_000);
            for number in 0..count {
                assert_eq!(
                    node.call(client, &format!("SET {prefix}{number} {} EX 1000", "v".repeat(VALUE))),
                    "+OK\r\n"
                );
            }
        }
        let kept = (0..600).filter(|number| node.call(client, &format!("EXISTS {{new}}{number}")) == ":1\r\n").count();
        assert!(kept >= 595 && used(&node) < 2_010_000, "{policy:?}: {kept}");
    }
}

#[test]
fn largest_client_is_evicted_across_cores() {
    let settings = Settings { maxmemory_clients: 300_000, ..Settings::default() };
    let mut node = Node::new(3, 1, settings);
    let clients: Vec<Connection> = (0..3).map(|core| node.connect(core)).collect();
    let partial_command = |bytes: usize| format!("*2\r\n${bytes}\r\n{}", "x".repeat(bytes - 1));
    node.send(clients[2], partial_command(200_000).as_bytes());
    node.pass(1);
    node.send(clients[0], partial_command(60_000).as_bytes());
    node.send(clients[1], partial_command(70_000).as_bytes());
    node.pass(1);
    node.settle();
    let left = |core: usize| node.planes[core].clients.get(clients[core].client).is_some();
    assert_eq!([0, 1, 2].map(left), [true, true, false]);
}

#[test]
fn new_limit_evicts_minimum_number_of_clients() {
    let limit = 400_000;
    for order in [[0, 1, 2], [2, 1, 0], [1, 2, 0]] {
        let mut node = Node::new(3, 1, Settings::default());
        for core in [0, 1, 2, 0, 1, 2] {
            let client = node.connect(core);
            node.send(client, format!("*2\r\n$100000\r\n{}", "x".repeat(99_999)).as_bytes());
        }
        node.settle();
        let settings = Arc::new(Settings { maxmemory_clients: limit, ..Settings::default() });
        for query in [Query::Adopt(Some(settings), None), Query::EvictClients, Query::EvictClients] {
            for core in order {
                node.send_from_bus(ThreadId(core), Message::Ask(QueryId(0), query.clone()));
            }
            node.settle();
        }
        let left: u64 = node.planes.iter().map(|plane| plane.memory.clients.total()).sum();
        assert!(left <= limit && left + 120_000 > limit, "{order:?}: {left}");
    }
}

#[test]
fn concurrent_writes_of_mixed_sizes_never_fail() {
    use EvictionPolicy::*;
    for (seed, maxmemory_policy) in (0..12).zip([AllKeysLru, AllKeysLfu, AllKeysRandom].into_iter().cycle()) {
        let mut node = Node::new(3, seed, Settings { maxmemory: 1 << 20, maxmemory_policy, ..Settings::default() });
        let clients = [0, 1, 2].map(|core| node.connect(core));
        for round in 0..100 {
            for client in clients {
                let value = "v".repeat([10, 30_000, 200_000][node.draw(3)]);
                let command = ["SET", "MSET other 1"][node.draw(2)];
                let line = format!("{command} key:{} {value}", node.draw(1000));
                node.post(client, encode(&line), false);
            }
            node.settle();
            clients.iter().for_each(|client| assert_eq!(node.take_replies(*client), b"+OK\r\n", "{seed}, {round}"));
        }
        node.assert_idle();
    }
}

#[test]
fn write_to_other_shards_evicts_from_the_home_core() {
    let mut node = node(3, 300_000, EvictionPolicy::VolatileLru);
    let (client, value) = (node.connect(0), "v".repeat(VALUE));
    keys(0, 3).take(200).for_each(|key| _ = node.call(client, &format!("SET {key} {value} EX 1000")));
    let writes =
        keys(1, 3).zip(keys(2, 3)).take(20).flat_map(|(a, b)| encode(&format!("MSET {a} {value} {b} {value}")));
    node.send(client, &Vec::from_iter(writes));
    node.settle();
    assert_eq!(String::from_utf8_lossy(&node.take_replies(client)), "+OK\r\n".repeat(20));
    node.assert_idle();
}

#[test]
fn reads_in_flight_of_a_closed_client_leave_no_tracking_entries() {
    for seed in 0..10 {
        let mut node = Node::new(3, seed, Settings::default());
        let (client, empty) = (node.connect(0), used(&node));
        node.call(client, "CLIENT TRACKING ON");
        node.send(client, &Vec::from_iter((0..30).flat_map(|key| encode(&format!("GET {key}")))));
        node.disconnect(client);
        for _ in 0..3 {
            node.pass(100);
            node.settle();
        }
        assert!(node.planes.iter().all(|plane| plane.stores.home().read_counts() == (0, 0)) && used(&node) == empty);
    }
}

#[test]
fn excess_tracking_entries_on_another_core_are_evicted_before_keys() {
    for policy in [EvictionPolicy::NoEviction, EvictionPolicy::AllKeysLru] {
        let mut node = node(2, 1_300_000, policy);
        let (client, tag) = (node.connect(0), keys(1, 2).next().unwrap());
        node.call(client, "CLIENT TRACKING ON");
        (0..150).for_each(|n| _ = node.call(client, &format!("GET {{{tag}}}{n:08000}")));
        keys(0, 2).take(80).for_each(|key| assert_eq!(set(&mut node, client, &key), "+OK\r\n"));
        assert_eq!(node.call(client, "DBSIZE"), ":80\r\n");
        node.assert_idle();
    }
}
