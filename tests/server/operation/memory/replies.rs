//! Long requests and replies are held at most once, and only up to their client's limit.

use super::resident::{anonymous_rss, peak_rss};
use super::{MIB, info};
use crate::common::client::{Client, encode};
use crate::common::{Node, eventually};

const KEYS: [&str; 4] = ["a", "b", "c", "d"];

fn bulk(value: &str) -> String {
    format!("${}\r\n{value}\r\n", value.len())
}

fn fill(client: &mut Client, size: usize) {
    KEYS.iter().for_each(|key| assert_eq!(client.call(&["SET", key, &key.repeat(size)]), "+OK\r\n"));
}

fn mget(rounds: usize) -> Vec<u8> {
    encode(&[vec!["MGET"], KEYS.repeat(rounds)].concat())
}

fn gets(rounds: usize) -> String {
    KEYS.map(|key| format!("GET {key}\r\n")).concat().repeat(rounds)
}

fn values(size: usize, rounds: usize) -> String {
    format!("*{}\r\n", 4 * rounds) + &KEYS.map(|key| bulk(&key.repeat(size))).concat().repeat(rounds)
}

/// Sends a last request, and returns all replies.
fn finish(mut client: Client, request: &[u8]) -> String {
    client.send(request);
    client.half_close();
    client.read_to_end().text()
}

/// Returns the MiB by which `work` raises the peak RSS.
fn growth(node: &Node, work: impl FnOnce()) -> u64 {
    let before = peak_rss(node);
    work();
    peak_rss(node).saturating_sub(before) / MIB
}

#[test]
fn a_reply_is_held_once_and_long_values_are_shared() {
    for cores in ["1", "3"] {
        let node = Node::start(&["--data-cores", cores]);
        for (size, rounds, max_mib) in [(100_000, 100, 16), (5000, 2000, 60)] {
            fill(&mut node.connect(), size);
            let grown = growth(&node, || assert!(finish(node.connect(), &mget(rounds)) == values(size, rounds)));
            assert!(grown < max_mib, "{grown} MiB for values of {size} bytes on {cores} cores");
        }
    }
}

#[test]
fn a_client_over_its_limit_is_closed_and_its_transaction_completes() {
    let limits = [
        ("--client-output-buffer-limit", "normal 2mb 0 0", "client_output_buffer_limit_disconnections"),
        ("--maxmemory-clients", "2mb", "evicted_clients"),
    ];
    for (cores, (option, limit, counter)) in ["1", "3"].into_iter().flat_map(|cores| limits.map(|it| (cores, it))) {
        let node = Node::start(&["--data-cores", cores, option, limit]);
        fill(&mut node.connect(), 15_000);
        // PING makes a transaction lock its shards.
        let transaction = |extra| format!("MULTI\r\n{extra}{}INCR done\r\nEXEC\r\n", gets(1500)).into_bytes();
        for (closed, request) in (1..).zip([mget(1500), transaction(""), transaction("PING\r\n")]) {
            let mut client = node.connect();
            let grown = growth(&node, || {
                client.send(&request);
                assert!(!client.read_to_end().contains("*"));
            });
            assert!(grown < 32, "{grown} MiB for request {closed} with {option} on {cores} cores");
            assert_eq!(info(&node, counter), closed);
        }
        assert_eq!(node.connect().run("GET done"), "$1\r\n2\r\n");
        assert!(finish(node.connect(), &mget(30)) == values(15_000, 30));
    }
}

#[test]
fn limits_apply_to_every_pipeline_across_cores() {
    let script = |key| encode(&["EVAL", "return redis.call('LRANGE', KEYS[1], 0, -1)", "1", key]);
    let reads = |key| format!("LRANGE {key} 0 -1\r\n").repeat(150);
    // The commit of the first write waits for the reads behind it.
    let behind_writes = KEYS.map(|key| format!("INCR {{{key}}}n\r\n")).concat() + &KEYS.map(reads).concat();
    let limits = [("--client-output-buffer-limit", "normal 8mb 0 0"), ("--maxmemory-clients", "8mb")];
    for (option, limit) in limits {
        let node = Node::start(&["--data-cores", "4", "--appendonly", "yes", option, limit]);
        let element = "e".repeat(10_000);
        for key in KEYS {
            assert_eq!(node.connect().call(&[vec!["RPUSH", key], vec![&element; 100]].concat()), ":100\r\n");
        }
        for request in [behind_writes.clone().into_bytes(), KEYS.map(script).concat().repeat(150)] {
            let mut client = node.connect();
            let grown = growth(&node, || {
                client.send(&request);
                let closed =
                    || info(&node, "client_output_buffer_limit_disconnections") + info(&node, "evicted_clients");
                eventually("the client is closed", || closed() > 0 && info(&node, "connected_clients") == 1);
                assert_eq!(node.connect().run("MGET {a}n {b}n {c}n {d}n").strings(), ["1"; 4]);
            });
            assert!(grown < 128, "{grown} MiB of 600 with {option}");
        }
    }
}

#[test]
fn a_silent_transaction_keeps_no_replies() {
    let node = Node::start(&["--data-cores", "1"]);
    fill(&mut node.connect(), 10_000);
    let request = format!("CLIENT REPLY OFF\r\nMULTI\r\n{}EXEC\r\nCLIENT REPLY ON\r\n", gets(2500));
    let grown = growth(&node, || assert_eq!(finish(node.connect(), request.as_bytes()), "+OK\r\n"));
    assert!(grown < 32, "{grown} MiB");
}

#[test]
fn a_client_that_must_not_be_evicted_gets_its_reply() {
    let node = Node::start(&["--data-cores", "3", "--maxmemory-clients", "1mb"]);
    let mut client = node.connect();
    client.run_all("CLIENT NO-EVICT on");
    fill(&mut client, 2_000_000);
    KEYS.iter().for_each(|key| assert!(client.call(&["GET", key]).text() == bulk(&key.repeat(2_000_000))));
    assert!(finish(client, &mget(1)) == values(2_000_000, 1));
}

#[test]
fn long_replies_match_redis_on_every_path() {
    let mut request = Vec::new();
    for key in KEYS {
        let long = key.repeat(100_000);
        request.extend(encode(&["MSET", key, &long, "short", "1", &format!("{key}2"), &long[1..]]));
        for id in ["1", "2", "3", "4"] {
            request.extend(encode(&["XADD", &format!("s{key}"), id, &long[..40_000], &long]));
        }
        request.extend(encode(&["RPUSH", &format!("l{key}"), &long, "x", &long, &long, &long]));
    }
    let reads = "MGET a short none b2 sa c d\r\nXRANGE sb - +\r\nGET c\r\nLRANGE ld 0 -1\r\nGET sa\r\n";
    let locked = "XREAD STREAMS sa none sb sc 0 0 0 0\r\nEVAL \"return redis.call('LRANGE', KEYS[1], 0, -1)\" 1 la\r\n";
    let split = &reads[reads.find("XRANGE").unwrap()..];
    let writes = request.clone();
    request.extend(format!("{reads}{locked}MULTI\r\n{split}EXEC\r\nMULTI\r\n{reads}{locked}EXEC\r\nMULTI\r\n").bytes());
    request.extend(writes);
    request.extend(format!("EXEC\r\nLMPOP 2 none lb LEFT COUNT 9\r\n{reads}QUIT\r\n").bytes());
    let run = |node: Node| {
        let mut client = node.connect();
        client.send(&request);
        client.read_to_end().text()
    };
    let expected = run(Node::redis(&[]));
    for options in [&["1"][..], &["3"], &["3", "--appendonly", "yes", "--ack-policy", "disk"]] {
        assert!(run(Node::start(&[&["--data-cores"], options].concat())) == expected, "{options:?}");
    }
}

#[test]
fn long_arguments_become_values_without_a_copy() {
    let value = "v".repeat(1 << 20);
    let keys = Vec::from_iter((0..40).map(|key| key.to_string()));
    let mset = Vec::from_iter(["MSET"].into_iter().chain(keys.iter().flat_map(|key| [key.as_str(), &value])));
    for cores in ["1", "3"] {
        let node = Node::start(&["--data-cores", cores]);
        let grown = growth(&node, || assert_eq!(node.connect().call(&mset), "+OK\r\n"));
        assert!(grown < 60, "{grown} MiB on {cores} cores");
        assert!(node.connect().run("GET 17").text() == bulk(&value));
    }
}

#[test]
fn subscribers_share_a_long_message() {
    let node = Node::start(&["--data-cores", "2"]);
    let mut subscribers = Vec::from_iter((0..100).map(|_| node.connect()));
    subscribers.iter_mut().for_each(|subscriber| subscriber.run_all("SUBSCRIBE c"));
    let message = "m".repeat(500_000);
    let grown = growth(&node, || {
        assert_eq!(node.connect().call(&["PUBLISH", "c", &message]), ":100\r\n");
        subscribers.iter_mut().for_each(|subscriber| assert!(subscriber.reply().text().ends_with(&bulk(&message))));
    });
    assert!(grown < 16, "{grown} MiB");
}

#[test]
fn patterns_share_a_long_message() {
    let node = Node::start(&["--data-cores", "2"]);
    let patterns = Vec::from_iter((0..100).map(|number| format!("[c{number}]")));
    let mut subscribers = Vec::from_iter(patterns.iter().map(|pattern| (pattern, node.connect())));
    subscribers.iter_mut().for_each(|(pattern, subscriber)| subscriber.run_all(&format!("PSUBSCRIBE {pattern}")));
    let message = "m".repeat(500_000);
    let grown = growth(&node, || {
        assert_eq!(node.connect().call(&["PUBLISH", "c", &message]), ":100\r\n");
        for (pattern, subscriber) in &mut subscribers {
            assert!(subscriber.reply().strings() == ["pmessage", pattern, "c", &message]);
        }
    });
    assert!(grown < 16, "{grown} MiB");
}

#[test]
fn idle_cores_return_their_buffers() {
    let node = Node::start(&["--data-cores", "12"]);
    let value = "v".repeat(15_000);
    let keys = Vec::from_iter((0..200).map(|key| key.to_string()));
    let pipeline = keys.iter().flat_map(|key| [encode(&["SET", key, &value]), encode(&["GETDEL", key])]);
    let pipeline = Vec::from_iter(pipeline).concat();
    let before = anonymous_rss(&node);
    (0..12).for_each(|_| assert!(finish(node.connect(), &pipeline) == format!("+OK\r\n{}", bulk(&value)).repeat(200)));
    eventually("the memory is returned", || anonymous_rss(&node) < before + (16 + 12) * MIB);
}

#[test]
fn subscribers_share_a_burst_of_short_messages() {
    let node = Node::start(&["--data-cores", "8"]);
    let mut subscribers = Vec::from_iter((0..400).map(|_| node.connect()));
    subscribers.iter_mut().for_each(|subscriber| subscriber.run_all("SUBSCRIBE c"));
    // This one's core must alternate between the two forms of each message.
    subscribers[0].run_all("PSUBSCRIBE c*");
    let messages = Vec::from_iter((0..1000).map(|number| format!("{number:0200}")));
    let burst = Vec::from_iter(messages.iter().flat_map(|message| encode(&["PUBLISH", "c", message])));
    let grown = growth(&node, || assert_eq!(finish(node.connect(), &burst), ":401\r\n".repeat(1000)));
    assert!(grown < 32, "{grown} MiB");
    for (index, subscriber) in subscribers.iter_mut().enumerate().take(16) {
        for message in &messages {
            assert_eq!(subscriber.reply().strings(), ["message", "c", message]);
            assert!(index > 0 || subscriber.reply().strings() == ["pmessage", "c*", "c", message]);
        }
    }
}

#[test]
fn a_deep_pipeline_across_cores_holds_each_reply_once() {
    let node = Node::start(&["--data-cores", "4"]);
    fill(&mut node.connect(), 5000);
    let expected = KEYS.map(|key| bulk(&key.repeat(5000))).concat().repeat(1000);
    let grown = growth(&node, || assert!(finish(node.connect(), gets(1000).as_bytes()) == expected));
    assert!(grown < 40, "{grown} MiB");
}

#[test]
fn cores_reuse_the_memory_of_overwritten_long_values() {
    let node = Node::start(&["--data-cores", "8"]);
    let value = "v".repeat(1_000_000);
    let writes = Vec::from_iter((0..30).flat_map(|key| encode(&["SET", &key.to_string(), &value])));
    let grown =
        growth(&node, || (0..8).for_each(|_| assert_eq!(finish(node.connect(), &writes), "+OK\r\n".repeat(30))));
    assert!(grown < 160, "{grown} MiB for 30 live and 240 written");
}

#[test]
fn output_that_refers_to_one_buffer_takes_its_memory_once() {
    let value = "v".repeat(MIB as usize);
    let readers =
        ["GET big", "MGET big big", "MULTI\r\nGET big\r\nEXEC", "MULTI\r\nPING\r\nGET big\r\nEXEC", "SUBSCRIBE c"];
    for (cores, policy) in [("1", "allkeys-lru"), ("3", "allkeys-lru"), ("3", "noeviction")] {
        let node = Node::start(&["--data-cores", cores, "--maxmemory", "100mb", "--maxmemory-policy", policy]);
        let mut admin = node.connect();
        assert_eq!(admin.call(&["SET", "big", &value]), "+OK\r\n");
        for lines in readers {
            let is_subscriber = lines.starts_with("SUB");
            let mut clients = [(); 30].map(|()| node.connect());
            for client in &mut clients {
                client.send(format!("{lines}\r\n").repeat(if is_subscriber { 1 } else { 16 }).as_bytes());
                client.peek();
            }
            for _ in 0..if is_subscriber { 16 } else { 0 } {
                assert_eq!(admin.call(&["PUBLISH", "c", &value]).int(), 30);
            }
            let unsent = |admin: &mut Client| {
                let list = admin.run("CLIENT LIST").text();
                list.split(' ').filter_map(|field| field.strip_prefix("omem=")?.parse::<u64>().ok()).sum::<u64>()
            };
            eventually("the output exceeds maxmemory", || unsent(&mut admin) > 200 * MIB);
            for key in KEYS {
                assert_eq!(admin.call(&["SET", key, "1"]), "+OK\r\n", "{lines} on {cores} cores");
            }
            assert_eq!(info(&node, "evicted_keys"), 0, "{lines} on {cores} cores");
            drop(clients);
            eventually("the clients are gone", || unsent(&mut admin) == 0);
        }
    }
}

#[test]
fn a_deleted_value_counts_while_a_reply_refers_to_it() {
    let node = Node::start(&["--data-cores", "3", "--maxmemory", "200mb"]);
    let mut admin = node.connect();
    admin.run_all(&format!("SETRANGE big {} x", 64 * MIB));
    let mut readers = [(); 4].map(|()| node.connect());
    for reader in &mut readers {
        reader.begin("GET big");
        reader.peek();
    }
    assert!(info(&node, "mem_clients_normal") < 8 * MIB);
    admin.run_all("DEL big");
    eventually("the value counts once", || (24 * MIB..72 * MIB).contains(&info(&node, "mem_clients_normal")));
}
