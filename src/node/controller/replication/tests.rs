//! Tests that replaying the cores' merged log, or a snapshot and the log after it, reproduces the dataset. The tests use complete
//! data planes, without threads or sockets.

use crate::controller::rdb::header::header;
use crate::controller::windows::{make_round, router, spread};
use bytes::Bytes;
use coreslot_base::ids::{CoreId, Db, QueryId};
use coreslot_base::lock::lock;
use coreslot_contract::node_state::NodeState;
use coreslot_contract::settings::Settings;
use coreslot_plane::message::query::{Query, StoreQuery};
use coreslot_plane::message::{GlobalOp, Message, Notice, ThreadId};
use coreslot_plane::registry::Registry;
use coreslot_plane::testing::{Node, encode, encode_args, next_moment};
use coreslot_replication::SnapshotFacts;
use coreslot_replication::commit::disk::DiskSink;
use coreslot_replication::commit::{CommitLog, Effort, Sink};
use coreslot_replication::framer::Framer;
use coreslot_replication::router::Cursor;
use coreslot_slot::owner::OwnerMap;
use coreslot_storage::key::KeyHasher;
use coreslot_storage::load::{Loader, Plan};
use coreslot_storage::store::Progress;
use proptest::prelude::*;
use proptest::sample::select;
use std::sync::{Arc, LazyLock, Mutex};

static REGISTRY: LazyLock<Registry> = LazyLock::new(Registry::new);

pub(super) fn settings() -> Settings {
    Settings { enable_debug_command: 2, ..Settings::default() }
}

/// Creates a primary that logs its writes, or a replica that does not.
fn node(cores: usize, seed: u64, replica: bool) -> Node {
    node_in_state(cores, seed, NodeState { log: !replica, replica, link_up: true, ..NodeState::default() })
}

/// Creates a replica with its own AOF.
pub(super) fn logging_replica(cores: usize, seed: u64) -> Node {
    node_in_state(cores, seed, NodeState { log: true, replica: true, link_up: true, ..NodeState::default() })
}

fn node_in_state(cores: usize, seed: u64, node_state: NodeState) -> Node {
    put_in_state(Node::new(cores, seed, settings()), node_state)
}

pub(super) fn put_in_state(mut node: Node, node_state: NodeState) -> Node {
    let cores = node.planes.len();
    let node_state = Arc::new(node_state);
    for core in 0..cores as u16 {
        node.send_from_bus(ThreadId(core), Message::Ask(QueryId(0), Query::SetState(node_state.clone())));
    }
    node.settle();
    node
}

fn command() -> impl Strategy<Value = String> {
    let key = || select(vec!["a", "b", "c", "{a}1", "{b}2", "key:1", "key:2"]);
    let two = (key(), key());
    prop_oneof![
        6 => (key(), 0..100u8).prop_map(|(key, value)| format!("SET {key} {value}")),
        4 => key().prop_map(|key| format!("INCR {key}")),
        4 => (key(), 0..100u8).prop_map(|(key, value)| format!("APPEND {key} {value}")),
        2 => key().prop_map(|key| format!("SET {key} dead PXAT 1")),
        2 => key().prop_map(|key| format!("GET {key}")),
        4 => (two.clone(), 0..100u8).prop_map(|((one, other), value)| format!("MSET {one} {value} {other} {value}")),
        4 => two.clone().prop_map(|(one, other)| format!("RENAME {one} {other}")),
        2 => two.clone().prop_map(|(one, other)| format!("COPY {one} {other} REPLACE")),
        2 => two.prop_map(|(one, other)| format!("DEL {one} {other}")),
        2 => select(vec!["RPUSH list 1 2 3", "SORT list GET key:* STORE sorted", "SORT list BY key:* ALPHA STORE sorted"])
            .prop_map(str::to_owned),
        2 => select(vec!["MULTI", "EXEC", "EXEC"]).prop_map(str::to_owned),
        1 => select(vec!["SELECT 0", "SELECT 1", "FLUSHDB", "FLUSHALL", "SWAPDB 0 1"]).prop_map(str::to_owned),
    ]
}

pub(super) fn digest(node: &mut Node) -> String {
    let client = node.connect(0);
    node.call(client, "DEBUG DIGEST")
}

/// Returns the cores' merged log, and the offset of the snapshot point in it.
fn stream(node: &mut Node) -> (Vec<u8>, Option<usize>) {
    sequenced(node, CommitLog::default())
}

/// Like `stream`, but uses the given commit log. Reads its AOF output, which also includes the commands that a replica applied.
pub(super) fn sequenced(node: &mut Node, mut log: CommitLog) -> (Vec<u8>, Option<usize>) {
    let (file, mut cut) = (Arc::new(File::default()), None);
    log.disk().begin_file(Some(file.clone()));
    while let Some(entry) = node.logs.pop_front() {
        log.submitter().submit(entry, 0);
        log.absorb();
        log.take_work().jobs.iter().for_each(|job| log.finish(job, job.run()));
        if log.take_cut().is_some() {
            cut = Some(lock(&file.0).len());
            log.disk().forget_db();
            log.resume();
        }
    }
    assert_eq!(log.sequenced(), log.position(), "some batches were never sequenced");
    (std::mem::take(&mut lock(&file.0)), cut)
}

#[derive(Default)]
struct File(Mutex<Vec<u8>>);

impl Sink for File {
    fn drive(&self, _: Effort) {}
}

impl DiskSink for File {
    fn push(&self, chunks: &mut Vec<Bytes>, _: u64, _: bool) {
        lock(&self.0).extend(chunks.drain(..).flatten());
    }
}

/// Applies a replication stream to a replica, whose cores may execute their parts in any order. Returns the replica's commit log.
pub(super) fn execute(node: &mut Node, stream: &[u8]) -> CommitLog {
    let (mut log, cores, mut framer) = (CommitLog::default(), node.planes.len(), Framer::new(Db(0)));
    framer.input().extend_from_slice(stream);
    let frame = framer.next_frame().unwrap_or_default();
    assert_eq!(frame.bytes, stream);
    for (number, window) in (1..).zip(router(&REGISTRY, OwnerMap::even(cores)).route(&frame, Cursor::start(&frame))) {
        let together = window.together;
        if together {
            node.settle();
        }
        let mut messages = spread(number, window, false);
        if let Some(round) = (cores > 1).then(|| make_round(&mut messages)).flatten() {
            log.expect(round, next_moment());
        }
        node.send_messages(cores, messages);
        if together {
            node.settle();
        }
    }
    node.settle();
    log
}

/// Loads the snapshot chunks that `primary` has produced into the replica `node`.
fn load(node: &mut Node, primary: &mut Node) {
    let cores = node.planes.len();
    let plan = Plan {
        cores,
        owners: OwnerMap::even(cores),
        hasher: KeyHasher::new(0),
        seed: 1,
        now: 1,
        keep_expired: true,
        replace: false,
    };
    let mut loader = Loader::new(plan, &settings());
    loader
        .push(&header(0, Some(&SnapshotFacts { db: 0, id: "0".repeat(40), offset: 0, diverged: false }), false))
        .unwrap();
    for part in std::mem::take(&mut primary.parts) {
        loader.push(&part.bytes).unwrap();
    }
    assert!(loader.push(&[0xff, 0, 0, 0, 0, 0, 0, 0, 0]).unwrap());
    let stores = loader.finish().unwrap().stores.into_iter().map(Box::new).collect();
    node.send_from_bus(ThreadId(0), Message::GlobalOp(QueryId(1), Box::new(GlobalOp::Replace(stores, Vec::new()))));
    node.settle();
}

/// Returns what a replica writes to its AOF after receiving `sent` from its primary.
fn logged_by_replica(cores: usize, sent: &[u8]) -> String {
    let mut replica = logging_replica(cores, 1);
    execute(&mut replica, sent);
    let logged = String::from_utf8(stream(&mut replica).0).unwrap();
    let args: Vec<&str> = logged.split("\r\n").filter(|line| !line.starts_with(['*', '$'])).collect();
    args.join(" ")
}

#[test]
fn replica_logs_node_wide_commands_once() {
    const LIBRARY: &str = "#!lua name=lib\nredis.register_function('f', function() return 1 end)";
    let lines = ["SET a 1", "FLUSHALL", "SET b 1", "SELECT 1", "FLUSHDB ASYNC", "SWAPDB 0 1"];
    let mut sent = lines.map(encode).concat();
    sent.extend(encode_args(&["FUNCTION", "LOAD", LIBRARY]));
    sent.extend(encode("FUNCTION FLUSH"));
    for cores in 1..4 {
        let text = logged_by_replica(cores, &sent);
        let last = text.find("SELECT 1 FLUSHDB ASYNC SWAPDB 0 1 FUNCTION LOAD #!lua");
        assert!(last.is_some() && text.trim_end().ends_with("FUNCTION FLUSH"), "{text}");
        assert!(text.starts_with("SELECT 0 SET a 1 FLUSHALL SET b 1"), "{text}");
        for name in ["FLUSHALL", "FLUSHDB", "SWAPDB", "FUNCTION LOAD", "FUNCTION FLUSH"] {
            assert_eq!(text.matches(name).count(), 1, "{name}: {text}");
        }
    }
}

#[test]
fn replica_log_preserves_transactions() {
    let lines =
        ["SET a 1", "MULTI", "INCR a", "SELECT 1", "INCR a", "EXEC", "MULTI", "SET b 1", "SET c 1", "EXEC", "DEL b"];
    let text = logged_by_replica(2, &lines.map(encode).concat());
    assert!(text.contains("SELECT 0 SET a 1 MULTI INCR a SELECT 1 INCR a EXEC"), "{text}");
    assert!(text.contains("MULTI SET b 1 SET c 1 EXEC"), "{text}");
    assert_eq!(text.matches("MULTI").count(), 2, "{text}");
}

/// Flushes a replica, installs a snapshot with ten keys, and returns the DBSIZE reply. If `waits` is set, the flush completes
/// before the snapshot is installed.
fn keys_left(seed: u64, waits: bool) -> String {
    let mut primary = node(2, seed, false);
    let client = primary.connect(0);
    for key in 0..10 {
        primary.call(client, &format!("SET {key} value"));
    }
    primary.send_from_bus(ThreadId(0), Message::GlobalOp(QueryId(1), Box::new(GlobalOp::Cut(7, None))));
    primary.settle();
    for core in 0..2 {
        primary.send_from_bus(ThreadId(core), Message::Notice(Notice::MakePart(7)));
    }
    primary.settle();
    let mut replica = node(2, seed, true);
    for core in 0..2 {
        replica.send_from_bus(ThreadId(core), Message::Ask(QueryId(2), Query::Store(StoreQuery::Flush)));
    }
    if waits {
        replica.settle();
    }
    load(&mut replica, &mut primary);
    let client = replica.connect(0);
    replica.call(client, "DBSIZE")
}

#[test]
fn earlier_flush_does_not_empty_new_stores() {
    for waits in [false, true] {
        assert!((0..50).all(|seed| keys_left(seed, waits) == ":10\r\n"));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn merged_log_reproduces_dataset(
        cores in 1..4usize, replicas_cores in 1..4usize, commands in prop::collection::vec(command(), 10..80), seed in any::<u64>()
    ) {
        let mut primary = node(cores, seed, false);
        let clients: Vec<_> = (0..4).map(|number| primary.connect(number % cores)).collect();
        for command in &commands {
            let client = clients[primary.draw(clients.len())];
            primary.send(client, &encode(command));
            primary.turn();
        }
        primary.settle();
        let (stream, _) = stream(&mut primary);
        let mut replica = node(replicas_cores, seed, true);
        execute(&mut replica, &stream);
        prop_assert_eq!(digest(&mut replica), digest(&mut primary));
    }

    #[test]
    fn replica_log_reproduces_dataset(
        cores in 1..4usize, commands in prop::collection::vec(command(), 10..80), seed in any::<u64>()
    ) {
        let mut primary = node(2, seed, false);
        let client = primary.connect(0);
        for command in &commands {
            primary.call(client, command);
        }
        let (sent, _) = stream(&mut primary);
        let mut replica = logging_replica(cores, seed);
        execute(&mut replica, &sent);
        let (logged, _) = stream(&mut replica);
        let mut restarted = node(2, seed, true);
        execute(&mut restarted, &logged);
        prop_assert_eq!(digest(&mut restarted), digest(&mut primary));
    }

    #[test]
    fn snapshot_and_log_reproduce_dataset(
        cores in 1..4usize, commands in prop::collection::vec(command(), 20..80), seed in any::<u64>()
    ) {
        let mut primary = node(cores, seed, false);
        let clients: Vec<_> = (0..4).map(|number| primary.connect(number % cores)).collect();
        let cut_at = primary.draw(commands.len());
        for (number, command) in commands.iter().enumerate() {
            if number == cut_at {
                primary.send_from_bus(ThreadId(0), Message::GlobalOp(QueryId(1), Box::new(GlobalOp::Cut(7, None))));
            }
            let client = clients[primary.draw(clients.len())];
            primary.send(client, &encode(command));
            primary.turn();
        }
        primary.settle();
        for core in (0..cores as u8).map(CoreId) {
            primary.send_from_bus(core.into(), Message::Notice(Notice::MakePart(7)));
        }
        primary.settle();
        let complete = primary.parts.iter().filter(|part| part.step.progress == Progress::Complete);
        prop_assert_eq!(complete.count(), cores);
        let (stream, cut) = stream(&mut primary);
        let mut replica = node(2, seed, true);
        load(&mut replica, &mut primary);
        execute(&mut replica, &stream[cut.expect("the cut is in the log")..]);
        prop_assert_eq!(digest(&mut replica), digest(&mut primary));
    }
}
