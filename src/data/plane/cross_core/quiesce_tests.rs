//! Tests of multi-turn transactions and scripts under concurrent state changes.

use crate::Plane;
use crate::holds::{Reason, Scope};
use crate::message::query::{Answer, Pause, Query, StoreQuery};
use crate::message::{Message, Notice, ThreadId};
use crate::testing::{Connection, Node, encode, replies};
use coreslot_base::ids::QueryId;
use coreslot_command::testing::START;
use coreslot_contract::node_state::{NodeState, PausedClients};
use coreslot_contract::settings::{EvictionPolicy, Settings};
use proptest::prelude::*;
use proptest::sample::select;
use std::sync::Arc;

/// A Lua loop that takes many turns.
const WORK: &str = "for\ti=1,200000\tdo\tend";

fn lines(commands: &[&str]) -> Vec<u8> {
    commands.iter().flat_map(|line| encode(line)).collect()
}

/// Runs turns until a script is in progress.
fn until_script_runs(node: &mut Node) {
    for _ in 0..1000 {
        if node.planes.iter().any(|plane| plane.scripts.wants_time()) {
            return;
        }
        node.turn();
    }
    panic!("no script takes more than a turn");
}

/// Creates a node on which a client of core 0 has started a script that writes `a`, loops, and writes `{a}2`.
fn node_with_script(cores: usize, settings: Settings) -> (Node, Connection) {
    let mut node = Node::slow(cores, 7, settings);
    let client = node.connect(0);
    let script = format!("redis.call('set',KEYS[1],1)\t{WORK}\tredis.call('set',KEYS[2],1)\treturn\t'done'");
    node.send(client, &encode(&format!("EVAL {script} 2 a {{a}}2")));
    until_script_runs(&mut node);
    (node, client)
}

/// Sends a query from the bus core to all data cores.
fn ask_all(node: &mut Node, query: &Query) {
    for core in 0..node.planes.len() as u16 {
        node.send_from_bus(ThreadId(core), Message::Ask(QueryId(1), query.clone()));
    }
}

#[test]
fn a_suspended_core_delays_forwarded_writes() {
    let mut node = Node::new(2, 7, Settings::default());
    let client = node.connect(0);
    node.planes[1].hold(Reason::Suspended, Scope::Writes);
    node.send(client, &encode("SET a 1"));
    (0..100).for_each(|_| _ = node.turn());
    assert_eq!(node.take_replies(client), b"");
    node.send_from_bus(ThreadId(1), Message::Notice(Notice::WasStopped(0)));
    node.settle();
    assert_eq!(node.take_replies(client), b"+OK\r\n");
}

#[test]
fn transaction_completes_after_disconnect() {
    let work = format!("EVAL {WORK} 0");
    for middle in [work.as_str(), "PUBLISH ch x", "CONFIG GET x", "LASTSAVE", "CLIENT LIST", "INFO", "ACL SETUSER x"] {
        for (cores, killed, turns) in [(1, false, 0), (1, true, 3), (3, false, 0), (3, false, 5), (3, true, 9)] {
            let mut node = Node::slow(cores, 7, Settings::default());
            let client = node.connect(0);
            node.send(client, &lines(&["MULTI", "SET a 1", middle, "SET b 1", "SET c 1", "EXEC"]));
            (0..turns).for_each(|_| _ = node.turn());
            if killed {
                node.disconnect(client)
            } else {
                node.leave(client)
            }
            node.settle();
            let other = node.connect(0);
            let kept = node.call(other, "EXISTS a b c");
            // If the client is killed before the shards are locked, the transaction does not run.
            assert!(
                kept == ":3\r\n" || killed && kept == ":0\r\n",
                "{middle}, {cores} cores, {killed} {turns}: {kept}"
            );
            node.assert_idle();
        }
    }
}

#[test]
fn pipeline_completes_after_disconnect() {
    let transactions: Vec<&str> = ["MULTI", "INCR a", "INCR c", "EXEC"].repeat(10);
    let chains =
        ["SET a 10", "RENAME a b", "RENAME b c", "PUBLISH ch x", "COPY c a", "DEL b x", "EVAL return\t1 0", "DBSIZE"];
    for cores in 1..4 {
        for pipeline in [&transactions[..], &chains] {
            let mut node = Node::slow(cores, 7, Settings::default());
            let client = node.connect(0);
            node.send(client, &lines(pipeline));
            node.leave(client);
            node.settle();
            let other = node.connect(0);
            assert_eq!(node.call(other, "MGET a c"), "*2\r\n$2\r\n10\r\n$2\r\n10\r\n", "{cores} cores, {pipeline:?}");
            assert_eq!(node.connections().len(), 1, "a disconnected client is removed once its commands finish");
            node.assert_idle();
        }
    }
}

#[test]
fn disconnect_cancels_blocking_command() {
    let mut node = Node::new(2, 7, Settings::default());
    let clients: Vec<Connection> = (0..2).map(|core| node.connect(core)).collect();
    for client in clients {
        node.send(client, &lines(&["BLPOP a 0", "SET b 1"]));
        node.settle();
        node.leave(client);
    }
    node.settle();
    assert!(node.connections().is_empty());
    node.assert_idle();
}

#[test]
fn pause_waits_for_running_script() {
    for cores in [1, 3] {
        for pausing_core in [0, cores - 1] {
            let (mut node, client) = node_with_script(cores, Settings::default());
            let other = node.connect(pausing_core);
            node.send(other, &encode("CLIENT PAUSE 100000 WRITE"));
            for _ in 0..100_000 {
                let reply = node.take_replies(other);
                let over = !node.planes[0].scripts.wants_time();
                assert!(reply.is_empty() || over, "the pause is confirmed while a script writes");
                if !reply.is_empty() {
                    break;
                }
                node.turn();
            }
            assert_eq!(node.take_replies(client), b"$4\r\ndone\r\n");
            assert_eq!(node.call(other, "SET a 2"), "");
            node.call(client, "CLIENT UNPAUSE");
            node.assert_idle();
        }
    }
}

#[test]
fn keyless_transaction_does_not_hide_a_suspended_one() {
    let mut node = Node::slow(1, 7, Settings::default());
    let (suspended, other) = (node.connect(0), node.connect(0));
    node.send(suspended, &lines(&["MULTI", &format!("EVAL {WORK} 0"), "SET a 1", "EXEC"]));
    until_script_runs(&mut node);
    assert!(!node.planes[0].is_drained());
    node.send(other, &lines(&["MULTI", "PING", "EXEC"]));
    node.whole_turn(0);
    assert!(node.take_replies(other).ends_with(b"*1\r\n+PONG\r\n"));
    assert!(
        node.planes[0]
            .clients
            .iter()
            .filter(|client| node.planes[0].cross_core.quiesce.is_suspended(client.reference))
            .count()
            == 1
    );
    node.settle();
    node.assert_idle();
}

#[test]
fn two_clients_end_a_pause_that_waits_for_a_script() {
    for cores in [1, 3] {
        let (mut node, client) = node_with_script(cores, Settings::default());
        let others: Vec<Connection> = (0..3).map(|_| node.connect(0)).collect();
        for (other, line) in others.iter().zip(["CLIENT PAUSE 100000 WRITE", "CLIENT UNPAUSE", "CLIENT UNPAUSE"]) {
            node.send(*other, &encode(line));
            (0..3).for_each(|_| _ = node.turn());
        }
        node.settle();
        assert_eq!(node.take_replies(client), b"$4\r\ndone\r\n");
        others.into_iter().for_each(|other| assert_eq!(node.take_replies(other), b"+OK\r\n"));
        node.assert_idle();
    }
}

#[test]
fn client_pause_is_confirmed_after_scripts_that_were_waiting_for_stores() {
    let script = format!("redis.call('set',KEYS[1],1)\t{WORK}\tredis.call('set',KEYS[2],1)\treturn\t'done'");
    // The first script declares keys on different cores. The second accesses them without declaring them.
    let calls = [
        format!("EVAL {script} 2 a b"),
        format!("EVAL {} 0", script.replace("KEYS[1]", "'a'").replace("KEYS[2]", "'b'")),
    ];
    for seed in 0..20 {
        for call in &calls {
            let mut node = Node::slow(3, seed, Settings::default());
            let (client, other) = (node.connect(0), node.connect(1));
            node.send(client, &encode(call));
            (0..seed % 6).for_each(|_| _ = node.turn());
            node.send(other, &encode("CLIENT PAUSE 100000 WRITE"));
            while node.take_replies(other).is_empty() {
                node.turn();
            }
            let writes = |plane: &Plane| plane.scripts.has_store();
            assert!(
                !node.planes.iter().any(writes),
                "the pause is confirmed while a script writes: seed {seed}, {call}"
            );
            node.call(other, "CLIENT UNPAUSE");
            assert_eq!(node.take_replies(client), b"$4\r\ndone\r\n");
            node.assert_idle();
        }
    }
}

#[test]
fn demotion_waits_for_running_scripts() {
    let (mut node, client) = node_with_script(2, Settings::default());
    let other = node.connect(1);
    ask_all(&mut node, &Query::SetState(Arc::new(NodeState { replica: true, link_up: true, ..NodeState::default() })));
    while !node.planes[1].role.state().replica {
        node.turn();
    }
    assert!(!(node.planes[0].role.state().replica && node.planes[0].scripts.wants_time()));
    node.settle();
    assert_eq!(node.take_replies(client), b"$4\r\ndone\r\n");
    assert!(node.planes[0].role.state().replica);
    assert_eq!(node.call(other, "EXISTS a {a}2"), ":2\r\n");
    assert!(node.call(other, "SET a 2").starts_with("-READONLY"));
    node.assert_idle();
}

#[test]
fn delayed_script_cannot_write_before_promotion() {
    let set_state = |waits| Query::SetState(Arc::new(NodeState { replica: true, waits, ..NodeState::default() }));
    for seed in 0..20 {
        let mut node = Node::new(3, seed, Settings::default());
        let client = node.connect(0);
        ask_all(&mut node, &set_state(PausedClients::Nobody));
        node.settle();
        node.send(client, &encode("EVAL return\tredis.call('incr',KEYS[1]) 1 a"));
        ask_all(&mut node, &set_state(PausedClients::Writers));
        node.settle();
        ask_all(&mut node, &set_state(PausedClients::Nobody));
        node.settle();
        assert!(node.take_replies(client).starts_with(b"-READONLY"), "seed {seed}");
        assert_eq!(node.call(client, "EXISTS a"), ":0\r\n");
    }
}

#[test]
fn role_change_in_transaction_applies_deferred_state() {
    let mut node = Node::new(1, 7, Settings::default());
    let client = node.connect(0);
    node.unanswered = Some(Vec::new());
    node.send(client, &lines(&["MULTI", "REPLICAOF host 1", "EXEC"]));
    node.settle();
    let (_, number) =
        node.unanswered.take().and_then(|asked| asked.first().copied()).expect("the bus core was queried");
    // A replica has just connected, which enables the write log.
    ask_all(&mut node, &Query::SetState(Arc::new(NodeState { log: true, ..NodeState::default() })));
    node.settle();
    assert!(!node.planes[0].role.state().log);
    node.send_from_bus(ThreadId(0), Message::Notice(Notice::ChangesRole(number)));
    node.settle();
    assert!(node.planes[0].role.state().log, "the bus core answers when every state is confirmed");
}

#[test]
fn script_completes_despite_slot_loss() {
    let settings = Settings { cluster_enabled: true, ..Settings::default() };
    let (mut node, client) = node_with_script(2, settings);
    let mut topology = (*node.planes[0].topology).clone();
    topology.owners.fill(coreslot_contract::topology::NO_NODE);
    ask_all(&mut node, &Query::Adopt(None, Some(Arc::new(topology))));
    node.settle();
    assert_eq!(node.take_replies(client), b"$4\r\ndone\r\n");
    assert!(node.call(client, "GET a").starts_with("-CLUSTERDOWN"));
    node.assert_idle();
}

#[test]
fn transaction_releases_locks_needed_by_its_query() {
    for cores in [1, 3] {
        let mut node = Node::new(cores, 7, Settings::default());
        let (client, other) = (node.connect(0), node.connect(cores - 1));
        node.unanswered = Some(Vec::new());
        node.send(client, &lines(&["MULTI", "SET a 1", "REPLICAOF NO ONE", "GET a", "EXEC"]));
        node.settle();
        let (core, number) =
            node.unanswered.take().and_then(|asked| asked.first().copied()).expect("the bus core was queried");
        node.send(other, &encode("SET a 2"));
        node.settle();
        assert!(node.take_replies(other).is_empty(), "no command interleaves with a transaction");
        // A request that names a different query does not release the locks.
        node.send_from_bus(ThreadId(core as u16), Message::Notice(Notice::ReleaseLocks(QueryId(number.0 + 1))));
        node.settle();
        assert!(node.take_replies(other).is_empty());
        node.send_from_bus(ThreadId(core as u16), Message::Notice(Notice::ReleaseLocks(number)));
        node.settle();
        assert_eq!(node.take_replies(other), b"+OK\r\n");
        let answer = Answer::Reply(Ok(b"+OK\r\n".to_vec()));
        node.send_from_bus(ThreadId(core as u16), Message::Answer(number, answer));
        node.settle();
        let got = String::from_utf8(node.take_replies(client)).expect("text");
        assert!(got.ends_with("*3\r\n+OK\r\n+OK\r\n$1\r\n2\r\n"), "{got}");
        node.assert_idle();
    }
}

#[test]
fn flushall_in_transaction_or_script_replies_after_save() {
    for cores in [1, 3] {
        for pipeline in [&["MULTI", "SET a 1", "FLUSHALL", "SET b 1", "EXEC"][..], &["EVAL redis.call('flushall') 0"]] {
            let mut node = Node::new(cores, 7, Settings::default());
            let client = node.connect(0);
            node.saves = false;
            node.send(client, &lines(&[pipeline, &["PING", "DBSIZE"]].concat()));
            node.settle();
            let early = String::from_utf8(node.take_replies(client)).expect("text");
            assert!(!early.contains("PONG") && !early.ends_with("$-1\r\n"), "{early}");
            node.saves = true;
            node.settle();
            let late = String::from_utf8(node.take_replies(client)).expect("text");
            assert!(late.contains("PONG") && late.contains("\r\n:"), "{late}");
            node.assert_idle();
        }
    }
}

#[test]
fn keys_do_not_expire_during_transaction() {
    let mut node = Node::slow(2, 7, Settings::default());
    let client = node.connect(0);
    node.send(client, &lines(&["MULTI", "SET a v PX 30", &format!("EVAL {WORK} 0"), "GET a", "EXEC"]));
    until_script_runs(&mut node);
    node.pass(100);
    node.settle();
    let got = String::from_utf8(node.take_replies(client)).expect("text");
    assert!(got.ends_with("$1\r\nv\r\n"), "{got}");
    assert_eq!(node.call(client, "GET a"), "$-1\r\n");
}

#[test]
fn no_key_is_evicted_between_two_commands_of_a_script_or_transaction() {
    let script = "local\tt={}\tfor\ti,k\tin\tipairs(KEYS)\tdo\tt[i]=redis.call('get',k)\tend\tlocal\tbad=0\tfor\ti,k\tin\t\
                  ipairs(KEYS)\tdo\tif\tt[i]\tand\tredis.call('incr',k)~=t[i]+1\tthen\tbad=bad+1\tend\tend\treturn\tbad";
    let keys: Vec<String> = (0..100).map(|number| format!("{{a}}{number}")).collect();
    let settings = Settings { maxmemory_policy: EvictionPolicy::AllKeysRandom, ..Settings::default() };
    let mut node = Node::new(1, 7, settings.clone());
    let client = node.connect(0);
    keys.iter().for_each(|key| _ = node.call(client, &format!("SET {key} 5")));
    let used = |plane: &Plane| plane.stores.home().used_bytes() as u64;
    for (number, key) in keys.iter().enumerate() {
        node.call(client, &format!("SET big{number} {}", "v".repeat(3000)));
        let maxmemory = used(&node.planes[0]) - 1000;
        let limited = Arc::new(Settings { maxmemory, ..settings.clone() });
        node.send_from_bus(ThreadId(0), Message::Ask(QueryId(0), Query::Adopt(Some(limited), None)));
        let call = format!("EVAL {script} {} {}", keys.len(), keys.join(" "));
        if number % 2 == 0 {
            assert_eq!(node.call(client, &call), ":0\r\n", "{key}");
        } else {
            node.send(client, &lines(&["MULTI", &call, "EXEC"]));
            node.settle();
            assert!(node.take_replies(client).ends_with(b"*1\r\n:0\r\n"), "{key}");
        }
        node.send_from_bus(ThreadId(0), Message::Ask(QueryId(0), Query::Adopt(Some(Arc::new(settings.clone())), None)));
        node.settle();
    }
}

#[test]
fn scripts_in_transaction_use_write_checks_from_exec() {
    let settings = Settings { min_replicas_to_write: 1, maxmemory: 20 << 20, ..Settings::default() };
    let set_state = |good_replicas| Query::SetState(Arc::new(NodeState { good_replicas, ..NodeState::default() }));
    let work = format!("EVAL {WORK} 0");
    for (cores, shebang) in [(1, ""), (1, "#!lua\n"), (3, ""), (3, "#!lua\n")] {
        let write = format!("EVAL {shebang}return\tredis.call('incr',KEYS[1]) 1 b");
        let mut node = Node::slow(cores, 7, settings.clone());
        ask_all(&mut node, &set_state(1));
        node.settle();
        let client = node.connect(0);
        node.send(client, &lines(&["MULTI", "SETRANGE a 30000000 x", &work, &write, "EXEC"]));
        until_script_runs(&mut node);
        ask_all(&mut node, &set_state(0));
        node.settle();
        let got = String::from_utf8(node.take_replies(client)).expect("text");
        assert!(got.ends_with("*3\r\n:30000001\r\n$-1\r\n:1\r\n"), "{cores} cores, {shebang:?}: {got}");
        assert!(node.call(client, &write).starts_with("-NOREPLICAS"));
    }
}

/// Returns a state change to inject: a role change, a pause, an unpause or a drain.
fn change(number: usize) -> Query {
    let set_state = |replica| Query::SetState(Arc::new(NodeState { replica, link_up: true, ..NodeState::default() }));
    match number {
        0 | 1 => set_state(number == 0),
        2 => Query::Pause(Some(Pause { until: START + 1, all: false })),
        3 => Query::Pause(None),
        _ => Query::Drain,
    }
}

/// Generates a command sequence that must increment either both of the keys `a` and `b`, or neither.
fn paired_increments() -> impl Strategy<Value = Vec<String>> {
    let work =
        select(vec!["PING", "PUBLISH ch x", "CONFIG GET x", "INFO", "EVAL for\ti=1,100000\tdo\tend 0", "CLIENT LIST"]);
    let script = "redis.call('incr',KEYS[1])\tfor\ti=1,100000\tdo\tend\tredis.call('incr',KEYS[2])";
    prop_oneof![
        work.prop_map(|work| ["MULTI", "INCR a", work, "INCR b", "EXEC"].map(str::to_owned).to_vec()),
        Just(vec![format!("EVAL {script} 2 a b")]),
        Just(vec!["GET a".to_owned()]),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, ..ProptestConfig::default() })]

    #[test]
    fn atomicity_survives_state_changes(
        work in prop::collection::vec((paired_increments(), any::<Option<bool>>(), proptest::option::weighted(0.3, 0..5usize), 0..12usize), 1..25),
        cores in 1..4usize,
        seed in any::<u64>(),
    ) {
        let mut node = Node::slow(cores, seed, Settings::default());
        for (commands, end, number, turns) in work {
            let at = node.draw(cores);
            let client = node.connect(at);
            node.send(client, &commands.iter().flat_map(|line| encode(line)).collect::<Vec<u8>>());
            (0..turns).for_each(|_| _ = node.turn());
            if let Some(number) = number {
                ask_all(&mut node, &change(number));
            }
            match end {
                Some(true) => node.disconnect(client),
                Some(false) => node.leave(client),
                None => {}
            }
        }
        ask_all(&mut node, &Query::SetState(Arc::default()));
        ask_all(&mut node, &Query::Pause(None));
        node.settle();
        node.assert_idle();
        let client = node.connect(0);
        let values = replies(node.call(client, "MGET a b").as_bytes());
        let parts: Vec<&str> = values[0].split("\r\n").filter(|part| !part.starts_with(['*', '$']) || *part == "$-1").collect();
        prop_assert_eq!(parts[0], parts[1]);
    }
}

#[test]
fn suspended_work_leaves_no_store_to_evict_from() {
    for (cores, middle) in
        [1, 3].into_iter().flat_map(|cores| [(cores, format!("EVAL {WORK} 0")), (cores, "CONFIG GET x".into())])
    {
        let settings =
            Settings { maxmemory: 8 << 20, maxmemory_policy: EvictionPolicy::AllKeysLru, ..Settings::default() };
        let mut node = Node::slow(cores, 7, settings);
        node.unanswered = Some(Vec::new());
        let (client, other) = (node.connect(0), node.connect(0));
        node.send(client, &lines(&["MULTI", "SETRANGE b 9000000 x", &middle, "STRLEN b", "EXEC"]));
        while !node.planes[0].is_in_atomic_work() {
            node.turn();
        }
        assert_eq!(node.planes[0].stores.iter_mut().count(), 0);
        node.send(other, &lines(&["MULTI", "SET c 1", "DISCARD"]));
        for (core, number) in node.unanswered.take().unwrap() {
            node.send_from_bus(ThreadId(core as u16), Message::Answer(number, Answer::Reply(Ok(b"+OK\r\n".to_vec()))));
        }
        node.settle();
        assert!(node.take_replies(client).ends_with(b":9000001\r\n"), "{middle} on {cores} cores");
        node.assert_idle();
    }
}

#[test]
fn a_script_reads_the_old_data_or_gets_loading() {
    let mut seen = std::collections::BTreeSet::new();
    for seed in 0..100 {
        let mut node = Node::slow(3, seed, Settings { cluster_enabled: true, ..Settings::default() });
        let clients = [(0, "a b"), (1, "b c"), (2, "c a")].map(|(core, keys)| (node.connect(core), keys));
        ["a", "b", "c"].into_iter().for_each(|key| _ = node.call(clients[0].0, &format!("SET {key} 1")));
        for (client, keys) in clients {
            let script = "for\ti=1,20000\tdo\tend\treturn\tredis.call('get',ARGV[1])";
            node.post(client, encode(&format!("EVAL {script} 1 {keys}")), false);
        }
        (0..seed / 2).for_each(|_| _ = node.turn());
        ask_all(&mut node, &Query::SetState(Arc::new(NodeState { loading: true, ..NodeState::default() })));
        while !node.planes.iter().all(|plane| plane.role.state().loading) {
            node.turn();
        }
        ask_all(&mut node, &Query::Store(StoreQuery::Flush));
        node.settle();
        let replies = clients.into_iter().flat_map(|(client, _)| replies(&node.take_replies(client)));
        seen.extend(replies.map(|reply| reply.split(' ').next().unwrap().to_owned()));
    }
    assert_eq!(Vec::from_iter(seen), ["$1\r\n1\r\n", "-LOADING"]);
}

#[test]
fn a_batch_that_an_acl_recheck_empties_releases_the_shard() {
    let mut node = Node::new(2, 1, Settings::default());
    let client = node.connect(0);
    node.send(client, &encode("GET a"));
    node.disconnect(client);
    for _ in 0..2 {
        node.planes.iter_mut().for_each(|plane| plane.adopt_users(plane.access.users().clone(), None));
        node.whole_turn(1);
        node.whole_turn(0);
    }
    node.settle();
    node.assert_idle();
}

#[test]
fn a_statistics_reset_reaches_the_stores_of_a_suspended_script() {
    let mut node = Node::slow(3, 7, Settings::default());
    let client = node.connect(0);
    node.call(client, "MGET a b c");
    node.send(client, &encode(&format!("EVAL {WORK} 0")));
    until_script_runs(&mut node);
    node.planes.iter_mut().for_each(Plane::reset_stats);
    node.settle();
    assert!(node.planes.iter().all(|plane| plane.stores.home().stats.misses == 0));
}

#[test]
fn hop_is_rejected_by_a_demoted_owner() {
    let mut node = Node::new(2, 1, Settings::default());
    let owner = node.planes[0].stores.owners().of(coreslot_slot::Slot::of_key(b"a"));
    let client = node.connect(1 - owner.index());
    let demotion = Query::SetState(Arc::new(NodeState { replica: true, ..NodeState::default() }));
    node.send_from_bus(owner.into(), Message::Ask(QueryId(1), demotion));
    assert!(node.call(client, "SET a 1").starts_with("-READONLY"));
    assert_eq!(node.call(client, "EXISTS a"), ":0\r\n");
}
