//! Tests for starting, running and cancelling snapshots while clients contend for the shard locks.

use crate::message::{GlobalOp, Message, Notice, ThreadId};
use crate::testing::{Node, encode};
use coreslot_base::ids::QueryId;
use coreslot_contract::settings::Settings;
use coreslot_storage::store::Progress;

const CORES: u16 = 3;

fn notify_all(node: &mut Node, notice: impl Fn() -> Notice) {
    (0..CORES).for_each(|core| node.send_from_bus(ThreadId(core), Message::Notice(notice())));
}

#[test]
fn late_cancellation_does_not_affect_next_snapshot() {
    for seed in 0..50 {
        let mut node = Node::new(usize::from(CORES), seed, Settings::default());
        let clients = [0, 1, 2].map(|core| node.connect(core));
        node.call(clients[0], "MSET a 1 b 2 c 3 d 4 e 5 f 6 g 7");
        for number in 1..=2 {
            clients.iter().for_each(|client| node.send(*client, &encode("MSET a 1 b 2 c 3 d 4 e 5 f 6 g 7").repeat(3)));
            (0..node.draw(30)).for_each(|_| _ = node.turn());
            node.send_from_bus(ThreadId(0), Message::GlobalOp(QueryId(0), Box::new(GlobalOp::Cut(number, None))));
            (0..node.draw(30)).for_each(|_| _ = node.turn());
            if number == 1 {
                notify_all(&mut node, || Notice::EndSnapshot(1));
            }
        }
        node.settle();
        notify_all(&mut node, || Notice::MakePart(2));
        node.settle();
        let made = node.parts.iter().map(|part| (part.number, part.step.progress, part.step.keys));
        let keys: usize = made.clone().map(|(_, _, keys)| keys).sum();
        assert_eq!(keys, 7, "seed {seed}");
        assert!(made.clone().all(|(number, progress, _)| (number, progress) == (2, Progress::Complete)), "seed {seed}");
    }
}

/// Starts two pipelines that keep all shards locked.
fn keep_stores_busy(node: &mut Node) {
    for core in [1, 2] {
        let client = node.connect(core);
        node.send(client, &encode("MSETNX a 1 b 2 c 3 d 4 e 5 f 6 g 7").repeat(500));
    }
}

#[test]
fn snapshot_progresses_under_lock_contention() {
    let mut node = Node::new(usize::from(CORES), 1, Settings::default());
    let client = node.connect(0);
    node.call(client, "MSET a 1 b 2 c 3 d 4 e 5 f 6 g 7");
    node.send_from_bus(ThreadId(0), Message::GlobalOp(QueryId(0), Box::new(GlobalOp::Cut(1, None))));
    node.settle();
    keep_stores_busy(&mut node);
    notify_all(&mut node, || Notice::MakePart(1));
    (0..10).for_each(|_| (0..usize::from(CORES)).for_each(|core| node.whole_turn(core)));
    assert_eq!(node.parts.len(), usize::from(CORES));
}

#[test]
fn info_counts_acknowledged_writes_under_lock_contention() {
    for seed in 0..20 {
        let mut node = Node::new(usize::from(CORES), seed, Settings::default());
        let client = node.connect(0);
        node.call(client, "SELECT 1");
        keep_stores_busy(&mut node);
        for count in 1..10 {
            let mut ask = |line: &str| {
                node.send(client, &encode(line));
                loop {
                    let reply = node.take_replies(client);
                    if !reply.is_empty() {
                        return String::from_utf8(reply).unwrap();
                    }
                    node.turn();
                }
            };
            ask(&format!("SET key:{count} v"));
            let info = ask("INFO keyspace");
            assert!(info.contains(&format!("db1:keys={count},")), "seed {seed}: {info}");
        }
    }
}
