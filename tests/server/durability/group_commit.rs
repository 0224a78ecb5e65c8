//! Writes reach the AOF and replicas once and in order, even during snapshots, replica stalls and configuration changes.

use crate::common::client::encode;
use crate::common::{Node, eventually};

mod crowd;
mod load;

const WRITERS: usize = 4;

/// Pipelines pairs of RPUSH commands, one to each of the lists `a` and `b`, until the node is killed. Returns the number of
/// acknowledged pairs.
fn write(node: &Node, writer: usize) -> usize {
    let (mut client, filler) = (node.connect(), "x".repeat(200_000));
    client.run(&format!("SELECT {writer}"));
    for first in (0..1_000_000).step_by(8) {
        let pairs =
            (first..first + 8).flat_map(|number| ["a", "b"].map(|key| encode(&["RPUSH", key, &number.to_string()])));
        let large = encode(&["SET", "filler", &filler[..if first % 64 == 0 { filler.len() } else { 1 }]]);
        let sent = client.try_send(&pairs.flatten().chain(large).collect::<Vec<u8>>());
        if sent.is_err() || !(0..17).all(|_| client.try_reply().is_ok_and(|reply| !reply.starts_with(b"-"))) {
            return first;
        }
    }
    panic!("the node was not killed");
}

/// Returns how many RPUSH pairs from `writer` the node has applied. Asserts that both lists hold a prefix of the values sent.
fn pairs_of(node: &Node, writer: usize) -> usize {
    let mut client = node.connect();
    client.run(&format!("SELECT {writer}"));
    let [a, b] = ["a", "b"].map(|key| client.run(&format!("LRANGE {key} 0 -1")).strings());
    assert!(
        a.iter().zip(0..).all(|(value, number): (_, u32)| *value == number.to_string()),
        "lost, repeated or reordered"
    );
    assert!(a.starts_with(&b) && a.len() <= b.len() + 1, "{} and {} values", a.len(), b.len());
    b.len()
}

#[test]
fn the_aof_and_a_redis_replica_get_each_write_once_and_in_order() {
    for cores in ["1", "3"] {
        let args =
            ["--data-cores", cores, "--appendonly", "yes", "--appendfsync", "no", "--repl-diskless-sync-delay", "0"];
        let (mut primary, replica) = (Node::start(&args), Node::redis(&[]));
        let mut control = primary.connect();
        let wait_for_writes = |count: i64| {
            let mut client = primary.connect();
            let wanted = client.run("LLEN a").int() + count;
            eventually("writes make progress", || client.run("LLEN a").int() >= wanted);
        };
        let acknowledged: Vec<usize> = std::thread::scope(|scope| {
            let primary = &primary;
            let writers: Vec<_> = (0..WRITERS).map(|writer| scope.spawn(move || write(primary, writer))).collect();
            replica.connect().run(&format!("REPLICAOF 127.0.0.1 {}", primary.port()));
            eventually("the replica is online", || control.run("WAIT 1 100").int() == 1);
            // Stop the replica so that its socket buffer fills up.
            replica.freeze();
            wait_for_writes(1000);
            replica.signal("CONT");
            for line in [
                "BGREWRITEAOF",
                "CONFIG SET appendfsync always",
                "CONFIG SET appendfsync everysec",
                "INFO",
                "CONFIG SET appendfsync no",
            ] {
                assert!(!control.run(line).starts_with(b"-"), "{line}");
                wait_for_writes(100);
            }
            assert_eq!(control.run("WAIT 1 0").int(), 1);
            primary.signal("KILL");
            writers.into_iter().map(|writer| writer.join().unwrap()).collect()
        });
        primary.wait();
        replica.connect().run("REPLICAOF NO ONE");
        assert!(pairs_of(&replica, 0) >= 1400);
        primary.restart(&args);
        for (writer, acknowledged) in acknowledged.into_iter().enumerate() {
            assert!(pairs_of(&primary, writer) >= acknowledged && pairs_of(&replica, writer) > 0);
        }
    }
}

#[test]
fn a_killed_client_gets_no_reply_after_a_discarded_one() {
    let args = ["--data-cores", "1", "--appendonly", "yes", "--enable-debug-command", "yes"];
    let node = Node::start(&args);
    let (mut control, mut victim) = (node.connect(), node.connect());
    control.run("SETRANGE large 50000000 x");
    victim.begin("GET large");
    victim.peek();
    control.run("DEBUG AOF-FLUSH-SLEEP 2000000");
    victim.begin("SET small 1");
    let pause = || std::thread::sleep(std::time::Duration::from_millis(300));
    pause();
    control.begin("CLIENT KILL TYPE normal");
    pause();
    let received = victim.read_to_end();
    assert!(received.len() > 50_000_000 || !received.ends_with(b"+OK\r\n"), "a reply follows a truncated one");
}
