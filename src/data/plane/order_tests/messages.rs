//! Tests the order of pub/sub messages and tracking invalidations, with the cores scheduled from a random seed.

use crate::message::query::Query;
use crate::message::{Message, ThreadId};
use crate::testing::{Connection, Node, encode, encode_args, replies};
use coreslot_base::ids::QueryId;
use coreslot_base::notify::Class;
use coreslot_contract::node_state::NodeState;
use coreslot_contract::settings::Settings;
use std::collections::HashMap;
use std::sync::Arc;

const TAGS: [&str; 4] = ["a", "b", "c", "d"];

fn connect(node: &mut Node) -> Connection {
    let core = node.draw(node.planes.len());
    node.connect(core)
}

fn lines(commands: &[&str]) -> Vec<u8> {
    commands.iter().flat_map(|line| encode(line)).collect()
}

fn node_with_events(seed: u64) -> Node {
    let notify = Class(Class::KEYEVENT.0 | Class::STRING.0);
    let settings = Settings { cluster_enabled: seed % 2 == 1, notify, ..Settings::default() };
    let mut node = Node::slow(2 + seed as usize % 3, seed, settings);
    for core in (0..node.planes.len() as u16).filter(|_| seed % 5 < 2) {
        let state = NodeState { log: true, followed: true, ..NodeState::default() };
        node.send_from_bus(ThreadId(core), Message::Ask(QueryId(0), Query::SetState(Arc::new(state))));
    }
    node
}

/// Returns a random command or transaction that publishes `{tag}client:number`, directly or as a keyspace event. If the command
/// is a script, it also increments its key, and appends the new value to the message.
fn publishing_commands(node: &mut Node, client: usize, sent: &mut u32) -> Vec<u8> {
    const SCRIPT: &str =
        "for i = 1, ARGV[2] do end redis.call('publish', 'c', ARGV[1] .. ':' .. redis.call('incr', KEYS[1]))";
    let tag = TAGS[node.draw(4)];
    let mut text = || {
        *sent += 1;
        format!("{{{tag}}}{client}:{sent}")
    };
    match node.draw(12) {
        0 => encode(&format!("PUBLISH c {}", text())),
        1 => lines(&["MULTI", &format!("PUBLISH c {}", text()), &format!("SET {} 1", text()), "EXEC"]),
        2 => encode_args(&["EVAL", SCRIPT, "1", tag, &text(), "20000"]),
        3..7 => encode_args(&["EVAL", SCRIPT, "1", tag, &text(), "0"]),
        _ => encode(&format!("SET {} 1", text())),
    }
}

#[test]
fn messages_keep_the_order_of_their_connection_and_of_their_key() {
    for seed in 0..60 {
        let mut node = node_with_events(seed);
        let (subscribers, publishers) = ([(); 2].map(|()| connect(&mut node)), [(); 3].map(|()| connect(&mut node)));
        subscribers.iter().for_each(|it| _ = node.call(*it, "SUBSCRIBE c __keyevent@0__:set"));
        let mut sent = [0; 3];
        for _ in 0..20 {
            let client = node.draw(3);
            let bytes =
                (0..=node.draw(6)).flat_map(|_| publishing_commands(&mut node, client, &mut sent[client])).collect();
            node.post(publishers[client], bytes, false);
            (0..node.draw(12)).for_each(|_| _ = node.turn());
        }
        node.settle();
        node.assert_idle();
        for subscriber in subscribers {
            let (mut received, mut counters) = ([0; 3], HashMap::new());
            for reply in replies(&node.take_replies(subscriber)) {
                let (tag, numbers) = reply.lines().last().unwrap().split_at(3);
                let numbers: Vec<u32> = numbers.split(':').map(|it| it.parse().unwrap()).collect();
                received[numbers[0] as usize] += 1;
                assert_eq!(numbers[1], received[numbers[0] as usize], "seed {seed}: the connection's order");
                if let Some(counter) = numbers.get(2) {
                    assert_eq!(counters.insert(tag.to_owned(), *counter).unwrap_or(0) + 1, *counter, "seed {seed}");
                }
            }
            assert_eq!(received, sent, "seed {seed}");
        }
    }
}

#[test]
fn an_acknowledged_message_precedes_a_later_unsubscription() {
    for seed in 0..100 {
        let mut node = node_with_events(seed);
        let [subscriber, writer, publisher] = [(); 3].map(|()| connect(&mut node));
        node.call(subscriber, "SUBSCRIBE c __keyevent@0__:set");
        node.post(writer, lines(&["SET a 1", "SET b 1", "SET c 1", "SET d 1"]), false);
        (0..node.draw(10)).for_each(|_| _ = node.turn());
        node.send(publisher, &encode("PUBLISH c last"));
        assert_eq!(node.take_replies(publisher), b":1\r\n");
        assert!(node.call(subscriber, "UNSUBSCRIBE c").contains("last"), "seed {seed}");
        node.assert_idle();
    }
}

/// Races a tracking client that has cached `a` against a writer. Returns the tracking client's output.
fn race_with_tracking(seed: u64, setup: &str, reads: &[&str], writes: &[&str]) -> String {
    let mut node = Node::slow(1 + seed as usize % 4, seed, Settings::default());
    let [reader, writer] = [(); 2].map(|()| connect(&mut node));
    ["HELLO 3", "SET a old", "CLIENT TRACKING ON", "GET a", setup].iter().for_each(|line| _ = node.call(reader, line));
    node.post(writer, lines(writes), false);
    (0..node.draw(8)).for_each(|_| _ = node.turn());
    node.post(reader, lines(reads), false);
    node.settle();
    node.assert_idle();
    String::from_utf8(node.take_replies(reader)).unwrap()
}

#[test]
fn an_invalidation_precedes_output_that_reveals_a_later_write() {
    for (setup, reads, writes) in [
        ("BLPOP b 0", &[][..], ["SET a new", "LPUSH b job"]),
        ("BLPOP b c 0", &[], ["SET a new", "LPUSH b job"]),
        ("BLPOP b 0", &[], ["FLUSHDB", "LPUSH b job"]),
        ("SUBSCRIBE c", &[], ["SET a new", "PUBLISH c job"]),
        ("PING", &["BLPOP {a}q 0"], ["SET a new", "LPUSH {a}q job"]),
    ] {
        for seed in 0..32 {
            let output = race_with_tracking(seed, setup, reads, &writes);
            assert!(output.split_once("job").unwrap().0.contains("invalidate"), "seed {seed}, {writes:?}: {output:?}");
        }
    }
}

#[test]
fn an_invalidation_follows_the_reply_with_the_old_value() {
    let script = "EVAL local\tv=redis.call('get','a')redis.call('set','a','new')for\ti=1,20000\tdo\tend\treturn\tv 1 a";
    for (reads, writes) in
        [(&["GET b", "GET a"][..], "SET a new"), (&["MGET {a}1 a"], "SET a new"), (&[script], "PING")]
    {
        let outputs = (0..40).map(|seed| race_with_tracking(seed, "PING", reads, &[writes]));
        let suffixes: Vec<String> = outputs.filter_map(|output| Some(output.split_once("old")?.1.to_owned())).collect();
        assert!(
            !suffixes.is_empty() && suffixes.iter().all(|rest| rest.contains("invalidate")),
            "{reads:?}: {suffixes:?}"
        );
    }
}

#[test]
fn a_blocked_client_gets_its_own_invalidations_right_after_the_replies() {
    for (cores, core) in [(1, 0), (2, 0), (2, 1)] {
        let mut node = Node::new(cores, 1, Settings::default());
        let (reader, writer) = (node.connect(core), node.connect(0));
        ["HELLO 3", "CLIENT TRACKING ON", "GET a", "LLEN {a}to"].iter().for_each(|line| _ = node.call(reader, line));
        node.send(reader, &lines(&["SET a 1", "BLMOVE {a}from {a}to LEFT LEFT 0"]));
        node.settle();
        assert_eq!(node.take_replies(reader), b"+OK\r\n>2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\na\r\n");
        node.send(writer, &encode("LPUSH {a}from x"));
        (0..cores).cycle().take(6).for_each(|core| node.whole_turn(core));
        assert_eq!(node.take_replies(reader), b"$1\r\nx\r\n>2\r\n$10\r\ninvalidate\r\n*1\r\n$5\r\n{a}to\r\n");
    }
}

#[test]
fn held_messages_stay_below_the_output_limit() {
    let mut settings = Settings { notify: Class(Class::KEYEVENT.0 | Class::STRING.0), ..Settings::default() };
    settings.output_limit_pubsub.hard = 100_000;
    let mut node = Node::new(2, 1, settings);
    let [subscriber, writer, publisher] = [0; 3].map(|core| node.connect(core));
    node.call(subscriber, "SUBSCRIBE c __keyevent@0__:set");
    // Core 1 does not run, so the round stays open.
    node.send(writer, &lines(&["SET a 1", "SET b 1"]));
    let publish = encode(&format!("PUBLISH c {}", "x".repeat(10_000)));
    for (input, accepted) in [(publish.repeat(7), 7), (publish, 0)] {
        node.send(publisher, &input);
        assert_eq!(replies(&node.take_replies(publisher)).len(), accepted);
    }
    assert_eq!(node.take_replies(subscriber), b"");
    // The subscriber reads at once, so no step waits for a tick.
    let mut steps = Vec::new();
    for _ in 0..1000 {
        node.turn();
        steps.push(replies(&node.take_replies(subscriber)).len());
    }
    steps.retain(|count| *count > 0);
    assert_eq!(steps, [5, 3, 1, 1]);
}
