//! Split work on three cores, with chosen interleavings. The keys `b`, `c` and `a` are on cores 0, 1 and 2.

use crate::message::query::Query;
use crate::message::{Message, ThreadId};
use crate::testing::{Connection, Node};
use coreslot_base::ids::QueryId;
use coreslot_contract::node_state::NodeState;
use coreslot_contract::settings::Settings;
use std::sync::Arc;

fn start(seed: u64) -> (Node, Connection) {
    let mut node = Node::slow(3, seed, Settings::default());
    let client = node.connect(0);
    (node, client)
}

fn replies(node: &mut Node, client: Connection) -> String {
    node.settle();
    String::from_utf8(node.take_replies(client)).unwrap().replace("\r\n", " ")
}

fn run(node: &mut Node, client: Connection, lines: &str) -> String {
    node.send(client, (lines.replace("; ", "\r\n") + "\r\n").as_bytes());
    replies(node, client)
}

fn locks(node: &Node) -> u64 {
    node.planes.iter().map(|plane| plane.stats.counters.holds.of(crate::holds::board::Source::ShardLock).count).sum()
}

#[test]
fn separable_work_takes_no_lock() {
    let (mut node, client) = start(1);
    for (lines, expected) in [
        ("MSET a 1 b 2 c 3 a 4; MGET a x c b a", "+OK *5 $1 4 $-1 $1 3 $1 2 $1 4 "),
        ("EXISTS a a b x; TOUCH a b x; DEL a a c; UNLINK a b", ":3 :2 :2 :1 "),
        ("JSON.SET a $ 1; JSON.SET c $ 2; JSON.MGET c b a $; DEL a c", "+OK +OK *3 $3 [2] $-1 $3 [1] :2 "),
        ("MULTI; INCR a; BLPOP c 0; INCR a; EXEC", "+OK +QUEUED +QUEUED +QUEUED *3 :1 *-1 :2 "),
        ("WATCH a; MULTI; INCR a; EXEC", "+OK +OK +QUEUED *1 :3 "),
        ("WATCH a; INCR a; MULTI; INCR a; EXEC", "+OK :4 +OK +QUEUED *-1 "),
        ("EVAL \"return redis.call('incr', KEYS[1])\" 1 a; EVAL return(1) 0", ":5 :1 "),
    ] {
        assert_eq!((run(&mut node, client, lines).as_str(), locks(&node)), (expected, 0), "{lines}");
    }
    assert_eq!((run(&mut node, client, "RENAME a c").as_str(), locks(&node)), ("+OK ", 2));
    node.assert_idle();
}

#[test]
fn a_late_core_does_not_expire_a_key_before_its_part() {
    let mut node = Node::new(3, 1, Settings::default());
    let (client, other) = (node.connect(0), node.connect(1));
    run(&mut node, client, "SET a 1 PX 100; SET c 1 PX 100");
    node.send(other, b"GET a\r\n");
    node.send(client, b"MGET c a\r\n");
    node.whole_turn(1);
    node.pass(200);
    node.planes[2].idle_work();
    assert_eq!(replies(&mut node, client), "*2 $1 1 $1 1 ");
    assert_eq!(run(&mut node, client, "GET a"), "$-1 ");
}

#[test]
fn a_lock_does_not_expire_a_key_before_a_part() {
    for seed in 0..200 {
        let mut node = Node::new(3, seed, Settings::default());
        let [reader, locker] = [0, 1].map(|core| node.connect(core));
        run(&mut node, reader, "SET a 1 PX 100; SET b 1 PX 100");
        node.send(locker, b"LCS a c\r\n");
        (0..node.draw(12)).for_each(|_| _ = node.turn());
        node.send(reader, b"EXISTS a b\r\n");
        node.whole_turn(0);
        node.pass(200);
        assert_eq!(replies(&mut node, reader), ":2 ", "seed {seed}");
    }
}

#[test]
fn new_ttls_count_from_the_wall_clock_while_expiry_waits() {
    let mut node = Node::new(3, 1, Settings::default());
    let client = node.connect(0);
    run(&mut node, client, "HSET a f 1");
    node.send(client, b"HEXPIRE a 0 FIELDS 1 f\r\nSET c 1 PX 100\r\nEXISTS a c\r\n");
    node.pass(200);
    assert_eq!(replies(&mut node, client), "*1 :2 +OK :1 ");
    assert_eq!(run(&mut node, client, "PTTL c"), ":100 ");
}

#[test]
fn the_first_core_decides_whether_memory_suffices() {
    for (first, count) in [(1, ":2 "), (2, ":0 ")] {
        let (mut node, client) = start(1);
        node.planes[2].adopt(Some(Arc::new(Settings { maxmemory: 1, ..Settings::default() })), None);
        node.send(client, b"MSET c 1 a 1\r\n");
        node.whole_turn(first);
        assert!(replies(&mut node, client).starts_with(if first == 1 { "+OK" } else { "-OOM" }));
        assert_eq!(run(&mut node, client, "EXISTS a c"), count);
    }
}

#[test]
fn a_demotion_comes_before_or_after_all_parts() {
    for has_started in [false, true] {
        let (mut node, client) = start(1);
        node.planes[2].hold_writes(true);
        node.send(client, b"MSET c 1 a 1\r\n");
        let state = Query::SetState(Arc::new(NodeState { replica: true, ..NodeState::default() }));
        node.send_messages(3, (0..3).map(|core| (ThreadId(core), Message::Ask(QueryId(1), state.clone()))));
        if has_started {
            node.whole_turn(1);
        }
        node.whole_turn(2);
        assert_eq!(node.planes[2].role.state().replica, !has_started);
        node.planes[2].hold_writes(false);
        assert!(replies(&mut node, client).starts_with(if has_started { "+OK" } else { "-READONLY" }));
        assert!(node.planes[2].role.state().replica);
        assert_eq!(run(&mut node, client, "EXISTS a c"), if has_started { ":2 " } else { ":0 " });
    }
}

#[test]
fn large_replies_do_not_let_a_write_between_the_parts() {
    for seed in 0..100 {
        let (mut node, reader) = start(seed);
        node.planes.iter_mut().for_each(|plane| plane.cross_core.max_reply_bytes = 1);
        let writer = node.connect(1);
        node.send(reader, b"GET a\r\nEXISTS c a\r\n");
        node.send(writer, b"MSET a 1 c 1\r\n");
        assert_eq!(replies(&mut node, reader), "$-1 :0 ");
    }
}

#[test]
fn a_blocked_client_is_served_after_the_whole_transaction() {
    let (mut node, client) = start(1);
    let waiter = node.connect(1);
    assert_eq!(run(&mut node, waiter, "BLPOP a 0"), "");
    assert!(run(&mut node, client, "MULTI; LPUSH a 1; INCR c; LPUSH a 2; EXEC").ends_with("*3 :1 :1 :2 "));
    assert_eq!(replies(&mut node, waiter), "*2 $1 a $1 2 ");
}

#[test]
fn keys_and_dbsize_see_all_of_a_write_or_none() {
    for seed in 0..100 {
        let (mut node, reader) = start(seed);
        let writer = node.connect(1);
        node.post(reader, b"DBSIZE\r\nKEYS *\r\n".repeat(3), false);
        node.post(writer, b"MSET a 1 b 1\r\nRENAME a c\r\nDEL b c\r\n".repeat(3), false);
        let seen = replies(&mut node, reader);
        assert!([":1", ":3", "*1", "*3"].iter().all(|torn| !seen.contains(torn)), "seed {seed}: {seen}");
    }
}

#[test]
fn a_chain_of_blocked_clients_is_served_before_the_next_command() {
    for core in 0..3 {
        let (mut node, waiter) = start(1);
        let mover = node.connect(1);
        let producer = node.connect(core);
        run(&mut node, waiter, "BLPOP a b 0");
        run(&mut node, mover, "BLMOVE {a}source a LEFT LEFT 0");
        assert_eq!(run(&mut node, producer, "LPUSH {a}source x; LPOP a"), ":1 $-1 ");
        assert_eq!(replies(&mut node, waiter), "*2 $1 a $1 x ");
    }
}

#[test]
fn a_caching_client_sees_no_part_of_a_write_before_its_invalidations() {
    for seed in 0..200 {
        let (mut node, writer) = start(seed);
        let reader = node.connect(seed as usize % 3);
        run(&mut node, reader, "HELLO 3; CLIENT TRACKING on; GET a");
        node.post(writer, b"MSET a 1 c new\r\n".to_vec(), false);
        (0..node.draw(8)).for_each(|_| _ = node.turn());
        let seen = run(&mut node, reader, if seed % 2 == 0 { "GET c" } else { "GET c; EXISTS a" });
        assert!(seen.split("new").next().unwrap().contains("invalidate *1 $1 a"), "seed {seed}: {seen}");
        assert!(seen.rsplit(":0").next().unwrap().contains("invalidate *1 $1 a"), "seed {seed}: {seen}");
    }
}

#[test]
fn no_invalidation_precedes_the_start_of_tracking() {
    for seed in 0..50 {
        let (mut node, writer) = start(seed);
        let reader = node.connect(2);
        run(&mut node, writer, "CLIENT TRACKING on; MSET a 0 c 0");
        node.send(reader, b"PING\r\nHELLO 3\r\nCLIENT TRACKING on\r\nGET a\r\n");
        node.send(writer, b"MSET a 1 c 1\r\n");
        let seen = replies(&mut node, reader);
        assert!(seen.starts_with("+PONG %") && seen.find("+OK") < seen.find('>'), "seed {seed}: {seen}");
    }
}

#[test]
fn an_invalidation_goes_between_the_replies_of_a_pipeline() {
    let mut withheld_reads = 0;
    for seed in 0..600 {
        let (mut node, writer) = start(seed);
        let reader = node.connect(seed as usize % 3);
        run(&mut node, writer, "SET a old");
        run(&mut node, reader, "HELLO 3; CLIENT TRACKING on");
        // An earlier write across cores makes the first reply wait for a fence.
        for (client, line) in [(writer, "MSET b 1 c 1"), (reader, "GET a"), (writer, "MSET a 1 c new")] {
            node.send(client, format!("{line}\r\n").as_bytes());
            (0..node.draw(4)).for_each(|_| _ = node.turn());
        }
        let seen = run(&mut node, reader, "GET c; PING");
        if let Some((before, rest)) = seen.split_once("old")
            && let Some((between, _)) = rest.split_once("new")
        {
            assert!(between.contains("invalidate *1 $1 a"), "seed {seed}: {seen}");
            withheld_reads += usize::from(before.contains("invalidate"));
        }
    }
    assert!(withheld_reads > 0);
}
