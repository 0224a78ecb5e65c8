//! The order of published messages and invalidations, under seeded scheduling.

use crate::base::ids::QueryId;
use crate::base::notify::Class;
use crate::contract::node_state::NodeState;
use crate::contract::settings::Settings;
use crate::data::plane::message::query::Query;
use crate::data::plane::message::{Message, ThreadId};
use crate::data::plane::testing::{Connection, Node, encode, encode_words, replies};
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
        node.bus_says(ThreadId(core), Message::Ask(QueryId(0), Query::SetState(Arc::new(state))));
    }
    node
}

/// Returns commands that each publish `{tag}client:number`. A script appends the value of its key's counter.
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
        2 => encode_words(&["EVAL", SCRIPT, "1", tag, &text(), "20000"]),
        3..7 => encode_words(&["EVAL", SCRIPT, "1", tag, &text(), "0"]),
        _ => encode(&format!("SET {} 1", text())),
    }
}

#[test]
fn messages_keep_the_order_of_their_connection_and_of_their_key() {
    for seed in 0..120 {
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
        node.assert_at_rest();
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
        node.assert_at_rest();
    }
}
