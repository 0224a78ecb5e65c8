//! Tests that a multi-core node replies like a single-core node however the input is split, runs commands atomically, and leaks
//! no locks.

use super::testing::{Connection, Node, count_replies, encode};
use coreslot_contract::settings::{OutputLimit, Settings};
use proptest::prelude::*;
use proptest::sample::{Index, select};

/// Keys spread over several cores. Some share a slot.
const KEYS: [&str; 7] = ["a", "b", "c", "{a}1", "{b}2", "key:1", "key:2"];

fn key() -> impl Strategy<Value = &'static str> + Clone {
    select(&KEYS[..])
}

/// Generates a command whose reply does not depend on where or when it is executed.
fn command() -> impl Strategy<Value = String> {
    let value = select(vec!["1", "22", "text", "-7", ""]);
    let two = (key(), key());
    prop_oneof![
           8 => (key(), value.clone()).prop_map(|(key, value)| format!("SET {key} {value}")),
           8 => key().prop_map(|key| format!("GET {key}")),
           3 => key().prop_map(|key| format!("INCR {key}")),
           2 => (key(), value.clone()).prop_map(|(key, value)| format!("APPEND {key} {value}")),
           2 => (key(), select(vec!["PXAT 1", "EX 100", "NX", "XX GET"])).prop_map(|(key, how)| format!("SET {key} v {how}")),
           2 => key().prop_map(|key| format!("TTL {key}")),
           2 => two.clone().prop_map(|(one, other)| format!("DEL {one} {other}")),
           2 => two.clone().prop_map(|(one, other)| format!("EXISTS {one} {other} {one}")),
           3 => (two.clone(), value.clone()).prop_map(|((one, other), value)| format!("MSET {one} {value} {other} 2")),
           2 => two.clone().prop_map(|(one, other)| format!("MSETNX {one} 1 {other} 2")),
           4 => two.clone().prop_map(|(one, other)| format!("MGET {one} {other} nothing")),
           2 => two.clone().prop_map(|(one, other)| format!("RENAME {one} {other}")),
           1 => two.clone().prop_map(|(one, other)| format!("RENAMENX {one} {other}")),
           2 => two.prop_map(|(one, other)| format!("COPY {one} {other} REPLACE")),
           2 => select(vec!["MULTI", "EXEC", "MULTI", "EXEC", "DISCARD"]).prop_map(str::to_owned),
           1 => key().prop_map(|key| format!("WATCH {key} c")),
           1 => select(vec![
               "PING", "ECHO hello", "DBSIZE", "UNWATCH", "SELECT 0", "SELECT 1", "SELECT 99", "FLUSHDB", "FLUSHALL", "SWAPDB 0 1", "GET", "NOSUCH a",
               "CONFIG GET x", "PUBLISH channel message", "CLIENT GETNAME", "CLIENT SETNAME me", "CLIENT REPLY ON",
    "CLIENT REPLY SKIP",
    "CLIENT REPLY OFF",
               "KEYS *", "OBJECT ENCODING a", "TYPE b", "DEBUG SLEEP 0", "RANDOMKEY x",
           ])
           .prop_map(str::to_owned),
       ]
}

/// Encodes commands and splits the bytes at arbitrary offsets.
fn chunks(commands: &[String], cuts: &[Index]) -> Vec<Vec<u8>> {
    let bytes: Vec<u8> = commands.iter().flat_map(|line| encode(line)).collect();
    let mut at: Vec<usize> = cuts.iter().map(|cut| cut.index(bytes.len() + 1)).collect();
    at.extend([0, bytes.len()]);
    at.sort_unstable();
    at.windows(2).map(|pair| bytes[pair[0]..pair[1]].to_vec()).collect()
}

/// Returns the expected replies, obtained by sending `commands` one at a time to a single-core node.
fn one_by_one(commands: &[String]) -> String {
    let mut node = Node::new(1, 0, Settings::default());
    let client = node.connect(0);
    commands.iter().map(|line| node.call(client, line)).collect()
}

#[test]
fn high_database_index_works_across_cores() {
    let mut node = Node::new(2, 1, Settings { databases: 65_537, ..Settings::default() });
    let client = node.connect(0);
    assert_eq!(node.call(client, "SELECT 65536"), "+OK\r\n");
    KEYS.iter().for_each(|key| assert_eq!(node.call(client, &format!("SET {key} 1")), "+OK\r\n"));
    assert_eq!(node.call(client, "DBSIZE"), format!(":{}\r\n", KEYS.len()));
    node.call(client, "SELECT 0");
    assert_eq!(node.call(client, "DBSIZE"), ":0\r\n");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn replies_are_independent_of_cores_and_input_splits(
        commands in prop::collection::vec(command(), 1..60),
        cuts in prop::collection::vec(any::<Index>(), 0..12),
        cores in 1..4usize,
        turns in 0..3usize,
        seed in any::<u64>(),
    ) {
        let mut node = Node::new(cores, seed, Settings::default());
        let at = node.draw(cores);
        let client = node.connect(at);
        for chunk in chunks(&commands, &cuts) {
            node.send(client, &chunk);
            for _ in 0..turns {
                node.turn();
            }
        }
        node.settle();
        let replies = String::from_utf8_lossy(&node.take_replies(client)).into_owned();
        prop_assert_eq!(replies, one_by_one(&commands), "{:#?}", commands);
        node.assert_idle();
    }

    #[test]
    fn large_replies_preserve_command_order(
        (home, owner) in (0..3usize, 0..3usize),
        turns in prop::collection::vec(0..3usize, 8),
        seed in any::<u64>(),
    ) {
        let mut node = Node::new(3, seed, Settings::default());
        let client = node.connect(home);
        let key = KEYS[owner];
        node.call(client, &format!("SET {{{key}}}long {}", "v".repeat(100)));
        for (number, turns) in turns.into_iter().enumerate() {
            node.send(client, &[encode(&format!("GET {{{key}}}long")), encode(&format!("SET {key} earlier"))].concat());
            node.send(client, &encode(&format!("SET {key} {number}")));
            (0..turns).for_each(|_| _ = node.turn());
        }
        node.settle();
        node.take_replies(client);
        prop_assert_eq!(node.call(client, &format!("GET {key}")), "$1\r\n7\r\n");
        node.assert_idle();
    }

    #[test]
    fn concurrent_clients_get_all_replies_and_leak_no_locks(
        scripts in prop::collection::vec(prop::collection::vec(command(), 1..25), 2..7),
        cuts in prop::collection::vec(any::<Index>(), 0..6),
        disconnects in prop::collection::vec(any::<bool>(), 7),
        cores in 1..4usize,
        seed in any::<u64>(),
    ) {
        let mut node = Node::new(cores, seed, Settings::default());
        let mut waiting: Vec<(Connection, Vec<Vec<u8>>)> = Vec::new();
        for (number, script) in scripts.iter().enumerate() {
            let script: Vec<String> = script.iter().filter(|line| !line.starts_with("CLIENT REPLY")).cloned().collect();
            let client = node.connect(number % cores);
            let mut script = chunks(&script, &cuts);
            script.reverse();
            waiting.push((client, script));
        }
        let clients: Vec<Connection> = waiting.iter().map(|(client, _)| *client).collect();
        while !waiting.is_empty() {
            let chosen = node.draw(waiting.len());
            let (client, chunks) = &mut waiting[chosen];
            let client = *client;
            match chunks.pop() {
                Some(chunk) => node.send(client, &chunk),
                None => {
                    waiting.swap_remove(chosen);
                    let number = clients.iter().position(|other| *other == client).expect("the client is in the list");
                    if disconnects[number] {
                        node.disconnect(client);
                    }
                }
            }
            node.turn();
        }
        node.settle();
        node.assert_idle();
        for (number, client) in clients.into_iter().enumerate() {
            let sent = scripts[number].iter().filter(|line| !line.starts_with("CLIENT REPLY")).count();
            let got = count_replies(&node.take_replies(client));
            prop_assert!(got == sent || disconnects[number] && got < sent, "{got} replies to {sent} commands");
            node.disconnect(client);
        }
        node.settle();
        node.assert_idle();
    }

    #[test]
    fn multi_core_commands_are_atomic(
        writers in prop::collection::vec(any::<bool>(), 1..40),
        disconnects in prop::collection::vec(any::<bool>(), 40),
        cores in 2..4usize,
        seed in any::<u64>(),
    ) {
        let mut node = Node::new(cores, seed, Settings::default());
        let mut readers = Vec::new();
        for (number, writes) in writers.iter().enumerate() {
            let at = node.draw(cores);
            let client = node.connect(at);
            if *writes {
                let pairs: String = KEYS.iter().map(|key| format!(" {key} {number}")).collect();
                let transaction: Vec<u8> = ["MULTI".into(), format!("SET a {number}"), format!("MSET{pairs}"), "EXEC".into()]
                    .iter().flat_map(|line: &String| encode(line)).collect();
                if number % 2 == 0 { node.send(client, &encode(&format!("MSET{pairs}"))) } else { node.send(client, &transaction) }
                node.turn();
                if disconnects[number] {
                    node.disconnect(client);
                }
            } else {
                node.send(client, &encode(&format!("MGET {}", KEYS.join(" "))));
                readers.push(client);
            }
            node.turn();
        }
        node.settle();
        node.assert_idle();
        for reader in readers {
            let reply = String::from_utf8_lossy(&node.take_replies(reader)).into_owned();
            let values: Vec<&str> = reply.split("\r\n").skip(1).filter(|line| !line.starts_with('$') || *line == "$-1").collect();
            let values = &values[..values.len() - 1];
            prop_assert_eq!(values.len(), KEYS.len());
            prop_assert!(values.iter().all(|value| *value == values[0]), "{}", reply);
        }
    }

    #[test]
    fn an_increment_under_watch_is_never_lost(cores in 1..4usize, clients in 2..5usize, steps in 10..60usize, seed in any::<u64>()) {
        let mut node = Node::new(cores, seed, Settings::default());
        let clients: Vec<Connection> = (0..clients).map(|number| node.connect(number % cores)).collect();
        let mut received = vec![String::new(); clients.len()];
        let mut expected_replies = vec![0; clients.len()];
        let mut done = 0;
        for step in 0..steps + 20 {
            if step >= steps {
                node.settle(); // Finish the transactions in flight without starting new ones.
            }
            let chosen = if step < steps { node.draw(clients.len()) } else { step % clients.len() };
            let (client, received) = (clients[chosen], &mut received[chosen]);
            received.push_str(&String::from_utf8_lossy(&node.take_replies(client)));
            if count_replies(received.as_bytes()) < expected_replies[chosen] {
                node.turn();
                continue;
            }
            match expected_replies[chosen] {
                // WATCH and GET have replied. EXEC succeeds only if the value is still unchanged.
                2 => {
                    let value: u32 = received.split("\r\n").nth(2).and_then(|line| line.parse().ok()).unwrap_or(0);
                    let lines = ["MULTI".into(), format!("SET a {}", value + 1), format!("SET b {}", value + 1), "EXEC".into()];
                    node.send(client, &lines.iter().flat_map(|line: &String| encode(line)).collect::<Vec<u8>>());
                    expected_replies[chosen] = 6;
                }
                6 => {
                    done += usize::from(received.ends_with("*2\r\n+OK\r\n+OK\r\n"));
                    received.clear();
                    expected_replies[chosen] = 0;
                }
                _ if step >= steps => {}
                _ => {
                    node.send(client, &[encode("WATCH a b"), encode("GET a")].concat());
                    expected_replies[chosen] = 2;
                }
            }
            node.turn();
        }
        node.settle();
        node.assert_idle();
        let value = if done == 0 { "$-1\r\n".to_owned() } else { format!("${}\r\n{done}\r\n", done.to_string().len()) };
        prop_assert_eq!(node.call(clients[0], "MGET a b"), format!("*2\r\n{value}{value}"));
    }
}

#[test]
fn a_publish_reaches_subscribers_of_every_core_and_counts_them() {
    let mut node = Node::new(3, 7, Settings::default());
    let subscribers: Vec<Connection> = (0..6).map(|number| node.connect(number % 3)).collect();
    for subscriber in &subscribers {
        node.call(*subscriber, "SUBSCRIBE news");
    }
    let publisher = node.connect(1);
    assert_eq!(node.call(publisher, "PUBLISH news hello"), ":6\r\n");
    for subscriber in subscribers {
        assert_eq!(node.take_replies(subscriber), b"*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$5\r\nhello\r\n");
    }
}

#[test]
fn scan_spans_cores_and_deletes_expired_keys() {
    for cores in 1..5 {
        let mut node = Node::new(cores, 7, Settings::default());
        let client = node.connect(0);
        for key in KEYS {
            node.call(client, &format!("SET {key} x"));
        }
        let all = node.call(client, "SCAN 0 COUNT 10");
        assert!(all.starts_with("*2\r\n$1\r\n0\r\n*7\r\n"), "{all}");
        let some = node.call(client, "SCAN 0 COUNT 4");
        assert!(some.contains("\r\n*4\r\n"), "{some}");
        for key in KEYS {
            node.call(client, &format!("PEXPIRE {key} 5"));
            node.planes.iter_mut().for_each(|plane| plane.cron.keeps_expired = true);
        }
        node.planes.iter_mut().for_each(|plane| plane.now.unix_ms += 10);
        assert_eq!(node.call(client, "DBSIZE"), ":7\r\n");
        assert_eq!(node.call(client, "SCAN 0"), "*2\r\n$1\r\n0\r\n*0\r\n");
        assert_eq!(node.call(client, "DBSIZE"), ":0\r\n");
    }
}

#[test]
fn huge_random_count_stops_at_output_limit() {
    let output_limit_normal = OutputLimit { hard: 100, ..OutputLimit::default() };
    let mut node = Node::new(2, 7, Settings { output_limit_normal, ..Settings::default() });
    let client = node.connect(0);
    for line in ["HSET h a b", "SADD s a", "ZADD z 1 a"] {
        node.call(client, line);
    }
    for command in ["HRANDFIELD h", "SRANDMEMBER s", "ZRANDMEMBER z"] {
        let truncated = node.call(client, &format!("{command} -9223372036854775807"));
        assert!(truncated.starts_with("*9223372036854775807\r\n$1\r\na\r\n"), "{command}: {truncated}");
        assert!((100..200).contains(&truncated.len()), "{command}: {}", truncated.len());
    }
}

#[test]
fn debug_object_finds_keys_on_any_core() {
    let mut node = Node::new(3, 7, Settings { enable_debug_command: 2, ..Settings::default() });
    let client = node.connect(0);
    for key in KEYS {
        node.call(client, &format!("SET {key} hello"));
        let line = node.call(client, &format!("DEBUG OBJECT {key}"));
        assert!(line.contains(" refcount:1 encoding:embstr serializedlength:6 lru:"), "{line}");
        assert!(line.ends_with(" lru_seconds_idle:0\r\n"), "{line}");
    }
    assert_eq!(node.call(client, "DEBUG OBJECT nokey"), "-ERR no such key\r\n");
    for bad in ["DEBUG object", "DEBUG object a b"] {
        let error = "-ERR unknown subcommand or wrong number of arguments for 'object'. Try DEBUG HELP.\r\n";
        assert_eq!(node.call(client, bad), error);
    }
}

#[test]
fn a_subscriber_is_not_closed_while_its_messages_wait_for_a_commit() {
    let output_limit_pubsub = OutputLimit { hard: 100, ..OutputLimit::default() };
    let mut node = Node::new(1, 7, Settings { output_limit_pubsub, ..Settings::default() });
    let subscriber = node.connect(0);
    node.call(subscriber, "SUBSCRIBE c");
    let plane = &mut node.planes[0];
    let client = plane.clients.references()[0];
    (0..5).for_each(|_| plane.gate_replies(client, 90));
    assert!(plane.clients.get(client).is_some());
}
