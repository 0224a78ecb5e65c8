//! The process's RSS stays proportional to the size of its data.

use super::{MIB, info};
use crate::common::{Node, eventually};

/// One Lua snippet per value representation. Each adds element number `i`, with the text `v`, to the key `k`.
const WRITES: [&str; 7] = [
    "r('append', k, v)",
    "r('hset', k, i, v)",
    "r('hsetex', k, 'pxat', 9000000000000, 'fields', 1, i, v)",
    "r('sadd', k, v)",
    "r('zadd', k, i, v)",
    "r('rpush', k, v)",
    "r('xadd', k, i, 'f', v) if i == 1 then r('xgroup', 'create', k, 'g', 0) end r('xreadgroup', 'group', 'g', i % 2, 'streams', k, '>')",
];

fn eval(node: &Node, script: &str) {
    assert_eq!(node.connect().call(&["EVAL", &format!("local r = redis.call {script}"), "1", "bar"]), "$-1\r\n");
}

fn digest(node: &Node) -> String {
    let digest = node.connect().run("DEBUG DIGEST").text();
    assert!(digest.starts_with('+'), "{digest}");
    digest
}

/// Fills `keys` keys using `WRITES[kind]`. Elements are added round-robin, so that the keys' allocations are interleaved.
fn fill(node: &Node, kind: usize, keys: usize, elements: usize, bytes: usize) {
    let each = format!("local k, v = '{{bar}}{kind}:' .. n, i .. string.rep('v', {bytes}) {}", WRITES[kind]);
    eval(node, &format!("for i = 1, {elements} do for n = 1, {keys} do {each} end end"));
}

/// Returns the anonymous RSS in bytes, which excludes the pages of the executable.
pub fn anonymous_rss(node: &Node) -> u64 {
    status(node, "RssAnon:")
}

pub fn peak_rss(node: &Node) -> u64 {
    status(node, "VmHWM:")
}

fn status(node: &Node, field: &str) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{}/status", info(node, "process_id"))).unwrap();
    text.split_whitespace().skip_while(|word| *word != field).nth(1).unwrap().parse::<u64>().unwrap() * 1024
}

#[test]
fn defragmentation_releases_the_memory_of_deleted_values_of_every_type() {
    let node = Node::start(&["--activedefrag", "no", "--enable-debug-command", "yes"]);
    let empty = anonymous_rss(&node);
    assert_eq!(node.connect().run("DEBUG POPULATE 10000 {bar}7 700"), "+OK\r\n");
    (0..WRITES.len()).for_each(|kind| fill(&node, kind, 1500, 4, 700));
    eval(&node, "for _, k in ipairs(r('keys', '*')) do if math.random() < 0.8 then r('del', k) end end");
    eventually("the fragmentation is reported", || info(&node, "allocator_frag_bytes") > 20 * MIB);
    assert_eq!(info(&node, "active_defrag_hits"), 0);
    let before = digest(&node);
    assert_eq!(node.connect().run("CONFIG SET activedefrag yes"), "+OK\r\n");
    eventually("the memory is released", || anonymous_rss(&node) < empty + info(&node, "used_memory") + 8 * MIB);
    eventually("the cycle ends", || info(&node, "active_defrag_running") == 0);
    assert_eq!(digest(&node), before);
}

#[test]
fn memory_purge_defragments_large_collections_without_activedefrag() {
    let node = Node::start(&["--activedefrag", "no", "--enable-debug-command", "yes"]);
    (1..6).for_each(|kind| fill(&node, kind, 4, 3000, 300));
    eval(&node, "for _, k in ipairs(r('keys', '*:[234]')) do r('del', k) end");
    eventually("the fragmentation is reported", || info(&node, "allocator_frag_bytes") > 10 * MIB);
    let before = digest(&node);
    assert_eq!(node.connect().run("MEMORY PURGE"), "+OK\r\n");
    eventually("the fragmentation is removed", || info(&node, "allocator_frag_bytes") < 3 * MIB);
    assert_eq!(digest(&node), before);
}

#[test]
fn a_huge_element_is_loaded_without_a_second_copy() {
    for kind in [1, 2, 5] {
        let args = ["--enable-debug-command", "yes", "--data-cores", "1"];
        let mut node = Node::start(&args);
        let empty = peak_rss(&node);
        fill(&node, kind, 1, 3, 10);
        fill(&node, kind, 1, 1, 64 << 20);
        let before = (digest(&node), node.connect().run("HEXPIRETIME {bar}2:1 FIELDS 1 1").text());
        node.connect().run_all("SAVE");
        node.terminate();
        node.restart(&args);
        assert!(peak_rss(&node) < empty + 90 * MIB, "{kind}: {} more", peak_rss(&node) - empty);
        assert_eq!((digest(&node), node.connect().run("HEXPIRETIME {bar}2:1 FIELDS 1 1").text()), before);
    }
}

fn pair(target_args: &[&str]) -> [Node; 2] {
    let nodes = [&[][..], target_args]
        .map(|args| Node::start(&[&["--cluster-enabled", "yes", "--enable-debug-command", "yes"], args].concat()));
    Node::form_cluster(&nodes.each_ref(), 2);
    nodes
}

fn migrate(source: &Node, target: &Node, outcome: &str) {
    let mut client = source.connect();
    assert_eq!(client.run(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE 5061 5061 NODE {}", target.id())), "+OK\r\n");
    eventually("the migration ends", || client.run("CLUSTER GETSLOTMIGRATIONS").contains(outcome));
}

#[test]
fn large_values_of_every_type_are_migrated_in_bounded_memory() {
    let [source, target] = pair(&[]);
    (0..WRITES.len()).for_each(|kind| fill(&source, kind, 1, 1500, if kind < 2 { 16_000 } else { 200 }));
    eval(&source, "for _, k in ipairs(r('keys', '*')) do r('expireat', k, 9000000000) end");
    let reads = ["XPENDING {bar}6:1 g", "HEXPIRETIME {bar}2:1 FIELDS 2 1 1500", "EXPIRETIME {bar}1:1"];
    let contents = |node: &Node| (digest(node), reads.map(|command| node.connect().run(command).text()));
    let (expected, before) = (contents(&source), peak_rss(&source));
    migrate(&source, &target, "success");
    assert!(peak_rss(&source) < before + 20 * MIB, "{} more", peak_rss(&source) - before);
    assert_eq!(contents(&target), expected);
}

#[test]
fn a_target_evicts_nothing_for_slots_that_cannot_fit() {
    let [source, target] = pair(&["--maxmemory", "6mb", "--maxmemory-policy", "allkeys-lru"]);
    assert_eq!(target.connect().run("DEBUG POPULATE 3000 {foo} 1000"), "+OK\r\n");
    assert_eq!(source.connect().run("DEBUG POPULATE 8000 {bar} 1000"), "+OK\r\n");
    migrate(&source, &target, "raise its maxmemory");
    assert_eq!(target.connect().run("DBSIZE").int(), 3000);
}

#[test]
fn a_new_entry_does_not_rerun_every_blocked_consumer() {
    let node = Node::start(&[]);
    let mut producer = node.connect();
    let mut consumers: Vec<_> = (0..200).map(|_| node.connect()).collect();
    for (number, consumer) in consumers.iter_mut().enumerate() {
        producer.run(&format!("XGROUP CREATE s {} $ MKSTREAM", number % 2));
        consumer.begin(&format!("XREADGROUP GROUP {} {number} BLOCK 0 STREAMS s >", number % 2));
    }
    eventually("all are blocked", || info(&node, "blocked_clients") == 200);
    producer.send("XADD s * field value\r\n".repeat(100).as_bytes());
    consumers.iter_mut().for_each(|consumer| assert!(consumer.reply().contains("field")));
    assert!((200..2000).contains(&info(&node, "keyspace_hits")));
}

#[test]
fn the_proxy_stops_fetching_replies_that_are_not_read() {
    let [node, _owner] = pair(&[]);
    let mut client = node.connect();
    client.run("CLIENT ROUTE proxy");
    assert_eq!(client.run("SETRANGE foo 499999 x").int(), 500_000);
    let before = peak_rss(&node);
    client.send("GET foo\r\n".repeat(400).as_bytes());
    std::thread::sleep(std::time::Duration::from_secs(2));
    assert!(peak_rss(&node) < before + 80 * MIB, "{} more", peak_rss(&node) - before);
    // A client that reads only after sending everything must not deadlock.
    client.send(format!("SET other {}\r\n", "v".repeat(50_000)).repeat(400).as_bytes());
    (0..400).for_each(|_| assert_eq!(client.reply().text().len(), 500_011));
    (0..400).for_each(|_| assert_eq!(client.reply(), "+OK\r\n"));
}
