//! Blocking commands under random interleavings: no lost or duplicated element, no missed wake-up, FIFO order, no leaks.

use crate::testing::{Connection, Node, encode, replies};
use coreslot_contract::settings::Settings;
use proptest::prelude::*;
use proptest::sample::select;
use std::collections::BTreeMap;

/// Keys spread over several cores. Some share a slot.
const KEYS: [&str; 5] = ["a", "b", "c", "{a}1", "key:1"];

fn key() -> impl Strategy<Value = &'static str> + Clone {
    select(&KEYS[..])
}

/// Generates a client's next commands. `V` is a placeholder for a unique value.
fn step() -> impl Strategy<Value = Vec<String>> {
    let end = || select(vec!["LEFT", "RIGHT"]);
    let timeout = || select(vec!["0", "0", "0.02"]);
    let one = |line: String| vec![line];
    prop_oneof![
        6 => key().prop_map(move |key| one(format!("LPUSH {key} V"))),
        3 => key().prop_map(move |key| one(format!("RPUSH {key} V V"))),
        4 => (key(), timeout()).prop_map(move |(key, time)| one(format!("BLPOP {key} {time}"))),
        4 => (key(), key(), timeout()).prop_map(move |(k, l, time)| one(format!("BRPOP {k} {l} {time}"))),
        1 => (key(), key(), key()).prop_map(move |(k, l, m)| one(format!("BLPOP {k} {l} {m} 0"))),
        2 => (key(), key(), end()).prop_map(move |(k, l, end)| one(format!("BLMPOP 0 2 {k} {l} {end} COUNT 2"))),
        3 => (key(), key(), end(), timeout()).prop_map(move |(k, l, end, time)| one(format!("BLMOVE {k} {l} {end} LEFT {time}"))),
        2 => (key(), key()).prop_map(move |(k, l)| one(format!("RPOPLPUSH {k} {l}"))),
        2 => (key(), key()).prop_map(|(k, l)| ["MULTI", &format!("LPUSH {k} V"), &format!("BLPOP {l} 0"), &format!("RPUSH {l} V"), "EXEC"].map(str::to_owned).to_vec()),
        1 => (1..4u64, 0..3u64, select(vec!["TIMEOUT", "ERROR"])).prop_map(move |(serial, core, how)| one(format!("CLIENT UNBLOCK {} {how}", serial << 8 | core))),
        1 => select(vec!["PING", "DBSIZE", "KEYS *"]).prop_map(move |line| one(line.to_owned())),
    ]
}

/// Generates each client's commands, replacing every `V` with a unique value.
fn scripts() -> impl Strategy<Value = Vec<Vec<String>>> {
    prop::collection::vec(prop::collection::vec(step(), 1..10), 2..7).prop_map(|clients| {
        let mut values = 0;
        let mut line = |line: &String| {
            let args = line.split(' ').map(|arg| {
                values += usize::from(arg == "V");
                if arg == "V" { format!("v{values}") } else { arg.to_owned() }
            });
            args.collect::<Vec<_>>().join(" ")
        };
        clients.iter().map(|steps| steps.iter().flatten().map(&mut line).collect()).collect()
    })
}

fn values(text: &str) -> impl Iterator<Item = &str> {
    text.split(['\r', '\n', ' '])
        .filter(|token| token.strip_prefix('v').is_some_and(|number| number.parse::<u32>().is_ok()))
}

/// Returns the keys that a command blocks on.
fn awaited(line: &str) -> Vec<&str> {
    let args: Vec<&str> = line.split(' ').collect();
    match args[0] {
        "BLPOP" | "BRPOP" => args[1..args.len() - 1].to_vec(),
        "BLMPOP" => args[3..5].to_vec(),
        "BLMOVE" => vec![args[1]],
        other => panic!("{other} does not wait"),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn no_lost_elements_duplicates_or_missed_wakeups(
        scripts in scripts(),
        cores in 1..4usize,
        pipelined in any::<bool>(),
        seed in any::<u64>(),
    ) {
        let mut node = Node::new(cores, seed, Settings::default());
        let clients: Vec<Connection> = (0..scripts.len()).map(|number| node.connect(number % cores)).collect();
        let mut rest: Vec<(usize, std::slice::Iter<'_, String>)> =
            scripts.iter().map(|script| script.iter()).enumerate().collect();
        while !rest.is_empty() {
            let chosen = node.draw(rest.len());
            let (number, lines) = &mut rest[chosen];
            match lines.next() {
                Some(line) => node.send(clients[*number], &encode(line)),
                None => drop(rest.swap_remove(chosen)),
            }
            if !pipelined {
                node.settle();
            }
            if node.draw(8) == 0 {
                node.pass(10);
            }
            node.turn();
        }
        node.settle();
        node.pass(1000);
        node.settle();
        let mut found: BTreeMap<String, usize> = BTreeMap::new();
        let mut pushed: Vec<&str> = Vec::new();
        let mut waiting: Vec<&str> = Vec::new();
        for (client, script) in clients.iter().zip(&scripts) {
            let got = replies(&node.take_replies(*client));
            prop_assert!(got.len() <= script.len());
            for (place, (line, reply)) in script.iter().zip(&got).enumerate() {
                match line.split(' ').next() {
                    Some("BLPOP" | "BRPOP" | "BLMPOP" | "EXEC") => {
                        values(reply).for_each(|value| *found.entry(value.to_owned()).or_default() += 1);
                    }
                    Some("LPUSH" | "RPUSH") if reply.starts_with(':') => pushed.extend(values(line)),
                    Some("LPUSH" | "RPUSH") => {
                        let executed = script[place..].iter().position(|line| line == "EXEC").map(|exec| place + exec);
                        if executed.is_some_and(|exec| exec < got.len()) {
                            pushed.extend(values(line));
                        }
                    }
                    _ => {}
                }
            }
            if got.len() < script.len() {
                waiting.push(&script[got.len()]);
            }
        }
        let observer = node.connect(0);
        for key in KEYS {
            let list = node.call(observer, &format!("LRANGE {key} 0 -1"));
            values(&list).for_each(|value| *found.entry(value.to_owned()).or_default() += 1);
            let stuck = waiting.iter().find(|line| awaited(line).contains(&key));
            prop_assert!(list == "*0\r\n" || stuck.is_none(), "{:?} waits, though {} has {}", stuck, key, list);
        }
        let expected: BTreeMap<String, usize> = pushed.iter().map(|value| (value.to_string(), 1)).collect();
        prop_assert_eq!(found, expected);
        clients.into_iter().for_each(|client| node.disconnect(client));
        node.settle();
        node.assert_idle();
    }

    #[test]
    fn disconnects_and_timeouts_leak_nothing(
        scripts in scripts(),
        disconnects in prop::collection::vec(any::<bool>(), 7),
        cores in 1..4usize,
        seed in any::<u64>(),
    ) {
        let mut node = Node::new(cores, seed, Settings::default());
        for (number, script) in scripts.iter().enumerate() {
            let client = node.connect(number % cores);
            for line in script {
                node.send(client, &encode(line));
                node.turn();
            }
            if disconnects[number] {
                node.disconnect(client);
            }
            node.pass(clock_step_ms(number));
        }
        let survivors: Vec<Connection> = node.connections();
        node.settle();
        survivors.into_iter().for_each(|client| node.disconnect(client));
        node.settle();
        node.assert_idle();
    }

    #[test]
    fn waiters_are_served_in_fifo_order(
        waits in prop::collection::vec((any::<bool>(), 0..3usize), 1..12),
        pushes in prop::collection::vec(1..4usize, 1..8),
        cores in 1..4usize,
        seed in any::<u64>(),
    ) {
        let mut node = Node::new(cores, seed, Settings::default());
        let mut clients = Vec::new();
        for (several, core) in waits {
            let client = node.connect(core % cores);
            // FIFO order also applies to commands with keys on several cores.
            node.send(client, &encode(if several { "BLPOP other a {b}x key:1 0" } else { "BLPOP a 0" }));
            node.settle();
            clients.push(client);
        }
        let pusher = node.connect(0);
        let mut next = 0;
        for count in pushes {
            let numbers: Vec<String> = (next..next + count).map(|number| format!("v{number}")).collect();
            next += count;
            node.call(pusher, &format!("RPUSH a {}", numbers.join(" ")));
        }
        for (number, client) in clients.into_iter().enumerate() {
            let reply = String::from_utf8_lossy(&node.take_replies(client)).into_owned();
            let expected = if number < next { Some(format!("v{number}")) } else { None };
            prop_assert_eq!(values(&reply).next().map(str::to_owned), expected);
            node.disconnect(client);
        }
        node.settle();
        node.assert_idle();
    }
}

/// Ways to push to list `a`: a simple command, multi-core commands, a transaction and a script.
const PUSHES: [&[&str]; 5] = [
    &["LPUSH a v1"],
    &["LMOVE b a LEFT LEFT"],
    &["RENAME b a"],
    &["MULTI", "LPUSH a v1", "EXEC"],
    &["EVAL redis.call('lpush',KEYS[1],'v1') 1 a"],
];

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn multi_core_waiter_is_served_before_push_is_visible(
        (waiter, pusher, other) in (0..3usize, 0..3usize, 0..3usize),
        how in 0..PUSHES.len(),
        behind in any::<bool>(),
        seed in any::<u64>(),
    ) {
        // The element that BLMOVE moves wakes the BLPOP, which is also a multi-core waiter.
        const WAITS: [&str; 2] = ["BLMOVE a key:1 LEFT LEFT 0", "BLPOP {b}y key:1 c 0"];
        let mut node = Node::new(3, seed, Settings::default());
        let (pusher, other) = (node.connect(pusher), node.connect(other));
        if behind {
            let behind = node.connect(waiter);
            node.call(behind, WAITS[1]);
        }
        let waiter = node.connect(waiter);
        node.call(other, "RPUSH b v1");
        node.call(waiter, WAITS[0]);
        for line in PUSHES[how] {
            node.send(pusher, &encode(line));
            let mut reply = Vec::new();
            while reply.is_empty() {
                node.turn();
                reply = node.take_replies(pusher);
            }
        }
        for (key, length) in [("a", 0), ("key:1", i32::from(!behind))] {
            node.send(other, &encode(&format!("LLEN {key}")));
            let mut reply = Vec::new();
            while reply.is_empty() {
                node.turn();
                reply = node.take_replies(other);
            }
            prop_assert_eq!(String::from_utf8_lossy(&reply), format!(":{length}\r\n"));
        }
        node.settle();
        prop_assert_eq!(node.take_replies(waiter), b"$2\r\nv1\r\n");
        node.connections().into_iter().for_each(|client| node.disconnect(client));
        node.settle();
        node.assert_idle();
    }
}

/// Returns how many milliseconds to advance the clock after client `number`, so that some waits time out.
fn clock_step_ms(number: usize) -> u64 {
    [0, 5, 30][number % 3]
}

#[test]
fn timeout_fires_strictly_after_deadline() {
    for cores in 1..4 {
        let mut node = Node::new(cores, 1, Settings::default());
        let client = node.connect(0);
        for key in KEYS {
            assert_eq!(node.call(client, &format!("BLPOP {key} other 0.01")), "");
            node.pass(10);
            node.settle();
            assert_eq!(node.take_replies(client), b"");
            node.pass(1);
            node.settle();
            assert_eq!(node.take_replies(client), b"*-1\r\n");
        }
        node.assert_idle();
    }
}

#[test]
fn blocked_client_runs_no_further_commands() {
    for cores in 1..4 {
        let mut node = Node::new(cores, 1, Settings::default());
        let (client, other) = (node.connect(0), node.connect(cores - 1));
        for key in KEYS {
            assert_eq!(node.call(client, &format!("BLPOP {key} 0")), "");
            assert_eq!(node.call(client, "PING"), "");
            assert!(node.call(other, "INFO clients").contains("blocked_clients:1\r\n"));
            assert_eq!(node.call(other, &format!("RPUSH {key} x y")), ":2\r\n");
            let reply = format!("*2\r\n${}\r\n{key}\r\n$1\r\nx\r\n+PONG\r\n", key.len());
            assert_eq!(String::from_utf8_lossy(&node.take_replies(client)), reply);
            assert_eq!(node.call(other, &format!("LPOP {key}")), "$1\r\ny\r\n");
        }
        node.assert_idle();
    }
}

#[test]
fn multi_key_waiter_gets_first_key_with_data() {
    for (first, second) in [("a", "c"), ("c", "a"), ("b", "a"), ("key:1", "b")] {
        for commands in [
            format!("MULTI|RPUSH {first} one|RPUSH {second} two|EXEC"),
            format!("EVAL redis.call('RPUSH','{first}','one')redis.call('RPUSH','{second}','two') 0"),
        ] {
            let mut node = Node::new(3, 1, Settings::default());
            let (waiter, other) = (node.connect(0), node.connect(1));
            assert_eq!(node.call(waiter, "BLPOP a b c key:1 0"), "");
            commands.split('|').for_each(|line| _ = node.call(other, line));
            // The waiter's keys are in alphabetical order.
            let (key, value) = (first, "one").min((second, "two"));
            let expected = format!("*2\r\n${}\r\n{key}\r\n$3\r\n{value}\r\n", key.len());
            assert_eq!(String::from_utf8_lossy(&node.take_replies(waiter)), expected, "{commands}");
        }
    }
}

#[test]
fn move_and_copy_serve_target_database_waiters_first() {
    for command in ["MOVE a 1", "COPY a a DB 1"] {
        for seed in 0..20 {
            let mut node = Node::new(3, seed, Settings::default());
            let (waiter, other) = (node.connect(0), node.connect(1));
            assert_eq!(node.call(waiter, "SELECT 1") + &node.call(waiter, "BLPOP a c 0"), "+OK\r\n");
            node.send(other, &["RPUSH a v", command, "SELECT 1", "LPOP a"].map(encode).concat());
            node.settle();
            assert_eq!(node.take_replies(waiter), b"*2\r\n$1\r\na\r\n$1\r\nv\r\n", "{command}, seed {seed}");
            assert!(node.take_replies(other).ends_with(b"$-1\r\n"));
        }
    }
}
