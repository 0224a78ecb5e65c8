//! Tests that any prefix of the merged log contains a prefix of each client's writes, treating transactions as atomic. The
//! primary's log must keep each client's order within a transaction too.

use super::tests::{digest, execute, logging_replica, put_in_state, sequenced, settings};
use coreslot_contract::footprint::Footprint;
use coreslot_contract::log::LogPart;
use coreslot_contract::node_state::NodeState;
use coreslot_contract::settings::Settings;
use coreslot_plane::testing::{Node, encode};
use coreslot_replication::commit::CommitLog;

const CLIENTS: usize = 4;

/// Returns a random write with the value `mark`. Unless `plain` is set, it may lock shards or run for many turns.
fn write(node: &mut Node, mark: &str, plain: bool) -> Vec<u8> {
    let (one, other) = (node.draw(8), node.draw(8));
    let in_cluster = node.planes[0].settings.cluster_enabled;
    let slow = "for\ti=1,20000\tdo\tend\tredis.call('append',KEYS[1],ARGV[1])";
    let lines = match node.draw(if plain { 6 } else { 12 }) {
        0..=3 => format!("APPEND s{one} {mark}"),
        4 => format!("GET s{other};APPEND s{one} {mark}"),
        5 => format!("RPUSH l{one} {mark}"),
        6 if !in_cluster => format!("MSET s{one} {mark} s{other} x"),
        7 => format!("EVAL {slow} 1 s{one} {mark}"),
        8 => format!("EVAL redis.call('append',KEYS[1],ARGV[1]) 1 s{one} {mark}"),
        9 if !in_cluster => format!("COPY s{one} s{other} REPLACE;APPEND s{one} {mark}"),
        10 if !in_cluster => format!("EVAL redis.call('append',KEYS[1],ARGV[1]) 2 s{one} s{other} {mark}"),
        _ => format!("MULTI;APPEND s{one} {mark};APPEND s{one} x;EXEC"),
    };
    lines.split(';').flat_map(encode).collect()
}

/// Sends random pipelines of writes with values `@client:number`. Returns the node and each client's write count.
fn run_workload(seed: u64, plain: bool) -> (Node, [usize; CLIENTS]) {
    let cores = 2 + seed as usize % 7;
    let node = Node::slow(cores, seed, Settings { cluster_enabled: seed.is_multiple_of(3), ..settings() });
    let mut node = put_in_state(node, NodeState { log: true, ..NodeState::default() });
    if seed.is_multiple_of(2) {
        node.planes.iter_mut().for_each(|plane| plane.cross_core.max_reply_bytes = usize::MAX);
    }
    let clients: Vec<_> = (0..=CLIENTS).map(|client| node.connect(client % cores)).collect();
    let mut sent = [0; CLIENTS];
    for _ in 0..16 {
        let (client, mut bytes) = (node.draw(CLIENTS), Vec::new());
        for _ in 0..=node.draw(6) {
            sent[client] += 1;
            bytes.extend(write(&mut node, &format!("@{client}:{}", sent[client]), plain));
        }
        node.post(clients[client], bytes, false);
        if !plain && node.draw(6) == 0 {
            node.reassign(&["s0", "s1", "s2", "l0"][..client]);
        }
        if !plain {
            node.post(clients[CLIENTS], encode("BLPOP l0 l1 l2 l3 0"), false);
        }
        (0..node.draw(3 * cores)).for_each(|_| _ = node.turn());
    }
    node.settle();
    (node, sent)
}

fn assert_strictly_in_order(stream: &[u8], seed: u64) {
    let text = String::from_utf8_lossy(stream);
    let mut counts = [0; CLIENTS];
    for (client, number) in text.lines().filter_map(|line| line.strip_prefix('@')?.split_once(':')) {
        let count = &mut counts[client.parse::<usize>().unwrap()];
        *count += 1;
        assert_eq!(number, count.to_string(), "seed {seed}, client {client}");
    }
}

fn assert_in_order(stream: &[u8], sent: [usize; CLIENTS], seed: u64) {
    let text = String::from_utf8_lossy(stream);
    let (mut counts, mut highest, mut in_transaction) = ([0; CLIENTS], [0; CLIENTS], false);
    for line in text.lines() {
        if let Some((client, number)) = line.strip_prefix('@').and_then(|mark| mark.split_once(':')) {
            let client: usize = client.parse().unwrap();
            counts[client] += 1;
            highest[client] = number.parse::<usize>().unwrap().max(highest[client]);
        } else if matches!(line, "MULTI" | "EXEC") {
            assert_eq!(in_transaction, line == "EXEC", "seed {seed}");
            in_transaction = !in_transaction;
        }
        assert!(
            in_transaction || counts == highest,
            "seed {seed}: {line} comes too early in {}",
            text.lines().filter(|line| !line.starts_with(['*', '$'])).collect::<Vec<_>>().join(" ")
        );
    }
    assert_eq!(counts, sent, "seed {seed}");
}

#[test]
fn primary_and_replica_logs_preserve_client_order() {
    for seed in 0..200 {
        let (mut primary, sent) = run_workload(seed, false);
        let (stream, _) = sequenced(&mut primary, CommitLog::default());
        assert_in_order(&stream, sent, seed);
        assert_strictly_in_order(&stream, seed);
        let mut replica = logging_replica(3, seed);
        let log = execute(&mut replica, &stream);
        assert_in_order(&sequenced(&mut replica, log).0, sent, seed);
        assert_eq!(digest(&mut replica), digest(&mut primary), "seed {seed}");
    }
}

#[test]
fn plain_pipelines_stay_ordered_without_multi() {
    for seed in 0..100 {
        let (mut primary, sent) = run_workload(seed, true);
        let (stream, _) = sequenced(&mut primary, CommitLog::default());
        assert_in_order(&stream, sent, seed);
        assert!(!String::from_utf8_lossy(&stream).contains("MULTI"), "seed {seed}");
    }
}

/// Otherwise an import between two commands of a pipeline would keep the sequencer from restoring their order.
#[test]
fn a_command_that_a_primary_applies_uses_only_its_store() {
    let mut primary = put_in_state(Node::new(2, 1, settings()), NodeState { log: true, ..NodeState::default() });
    execute(&mut primary, &encode("SET a 1"));
    let parts = &primary.logs.iter().find_map(|entry| entry.batch()).expect("the command is logged").parts;
    let start = parts.iter().position(|part| matches!(part, LogPart::At(place) if Footprint::starts_at(*place)));
    assert_eq!(start.map(|start| Footprint::read(&parts[start..]).stores.count_ones()), Some(1));
}
