//! A replica's subscribers get the messages and keyspace events of one connection in order, and those of one key too. Work that
//! locks several stores makes rounds late, so that the primary replicates them as one transaction.

use crate::common::Node;
use crate::common::client::{Client, encode};
use std::collections::HashMap;

const CLIENTS: usize = 4;
const PIPELINES: usize = 100;
const DEPTH: usize = 12;
const CHANNEL: &str = "__keyevent@0__:set";
const SCRIPT: &str = "redis.call('publish', ARGV[1], ARGV[2] .. ' ' .. KEYS[1] .. ' ' .. redis.call('incr', KEYS[1]))";

/// Returns a command that sends `name` to `CHANNEL`. A script appends its first key, and how often that was incremented.
fn command(kind: u8, name: &str, [one, other]: [&str; 2]) -> Vec<u8> {
    match kind {
        b'P' => encode(&["PUBLISH", CHANNEL, name]),
        b'1' => encode(&["EVAL", SCRIPT, "1", one, CHANNEL, name]),
        b'2' => encode(&["EVAL", SCRIPT, "2", one, other, CHANNEL, name]),
        b'S' => encode(&["SET", name, "x"]),
        b'M' => encode(&["MSET", name, "x"]),
        b'C' => encode(&["EVAL", "redis.call('set', KEYS[1], redis.call('incr', KEYS[2]))", "2", name, one]),
        _ => unreachable!("there is no such kind"),
    }
}

/// Sends random pipelines of these `kinds` of commands from several clients.
fn check(kinds: &[u8]) {
    let start =
        |args: &[&str]| Node::start(&[&["--data-cores", "4", "--repl-diskless-sync-delay", "0"], args].concat());
    let primary = start(&[]);
    let replica = start(&["--notify-keyspace-events", "E$"]);
    replica.follow(&primary);
    let mut subscriber = replica.connect();
    subscriber.run(&format!("SUBSCRIBE {CHANNEL}"));
    let mut clients = [(); CLIENTS].map(|()| primary.connect());
    let mut state = 1_u64;
    let mut draw = |bound: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) as usize % bound
    };
    for pipeline in 0..PIPELINES {
        for (index, client) in clients.iter_mut().enumerate() {
            let commands = (pipeline * DEPTH..).take(DEPTH).flat_map(|number| {
                let keys = [(); 2].map(|()| format!("k{}", draw(20)));
                command(kinds[draw(kinds.len())], &format!("{index} {number}"), [&keys[0], &keys[1]])
            });
            client.send(&Vec::from_iter(commands));
        }
        clients.iter_mut().for_each(|client| (0..DEPTH).for_each(|_| assert!(!client.reply().starts_with(b"-"))));
    }
    let mut received = [0; CLIENTS];
    let mut counters = HashMap::new();
    for _ in 0..CLIENTS * PIPELINES * DEPTH {
        let message = subscriber.reply().strings().remove(2);
        let words = Vec::from_iter(message.split(' '));
        let number = |index: usize| words[index].parse::<usize>().unwrap();
        assert_eq!(number(1), received[number(0)], "the order of a connection, at {message}");
        received[number(0)] += 1;
        if let Some(key) = words.get(2) {
            assert!(counters.insert(key.to_string(), number(3)) < Some(number(3)), "the order of a key, at {message}");
        }
    }
    replica.catch_up(&primary);
    let values = String::from_iter((0..20).map(|key| format!(" k{key}")));
    assert_eq!(replica.connect().run(&format!("MGET{values}")).text(), clients[0].run(&format!("MGET{values}")).text());
}

#[test]
fn messages_keep_their_order_beside_scripts_that_lock() {
    check(b"P1112");
}

#[test]
fn keyspace_events_keep_their_order_beside_scripts_that_lock() {
    check(b"SSSMC");
}

#[test]
fn messages_and_keyspace_events_keep_their_common_order() {
    check(b"P112SSMC");
}

#[test]
fn no_reader_of_a_replica_sees_half_of_a_write() {
    const WRITES: [&str; 3] = [
        "MSET $a $n $b $n",
        "MULTI; SET $a $n; SET $b $n; EXEC",
        "EVAL redis.call('set',KEYS[1],ARGV[1])redis.call('set',KEYS[2],ARGV[1]) 2 $a $b $n",
    ];
    const READS: [&str; 4] =
        ["GET $b", "MGET $b", "GETRANGE $b 0 -1", "EVAL_RO return(redis.call('get',KEYS[1])) 1 $b"];
    let start = || Node::start(&["--data-cores", "3", "--core-balancing", "no", "--repl-diskless-sync-delay", "0"]);
    let (primary, replica) = (start(), start());
    let [early, late, bitmap, filler] =
        [(0, "a"), (1, "b"), (1, "bits"), (1, "filler")].map(|(core, name)| super::key_of(core, name));
    let mut writer = primary.connect();
    writer.run_all(&format!("SETRANGE {bitmap} 2000000 x"));
    replica.follow(&primary);
    let mut readers = [(); 3].map(|()| replica.connect());
    for (number, (write, read)) in (1000..).zip(WRITES.iter().flat_map(|write| READS.map(|read| (write, read)))) {
        let fill = |line: &str| line.replace("$a", &early).replace("$b", &late).replace("$n", &number.to_string());
        replica.freeze();
        // Each slow write is followed by enough bytes to end its window.
        for _ in 0..6 {
            writer.run_all(&format!("BITOP NOT {bitmap} {bitmap}; SET {filler} {}", "x".repeat(70_000)));
        }
        writer.run_all(&fill(write));
        replica.signal("CONT");
        let is_new = |reader: &mut Client, line: &str| reader.run(&fill(line)).contains(&number.to_string());
        // `eventually` would sleep for longer than the other core lags.
        assert!((0..1_000_000).any(|_| is_new(&mut readers[0], "GET $a")));
        for reader in &mut readers[1..] {
            assert!(is_new(reader, read), "{read} misses half of {write}");
        }
        readers.rotate_left(1);
    }
}
