//! Tests for node state changes that have reached only some cores, and for replicas that attach during a transaction.

use crate::message::query::Query;
use crate::message::{Message, ThreadId};
use crate::testing::{Node, encode};
use coreslot_base::ids::QueryId;
use coreslot_contract::node_state::{NodeState, PausedClients};
use coreslot_contract::settings::Settings;
use std::sync::Arc;

fn set_state(node: &mut Node, core: u16, node_state: NodeState) {
    node.send_from_bus(ThreadId(core), Message::Ask(QueryId(0), Query::SetState(Arc::new(node_state))));
    node.settle();
}

#[test]
fn no_loading_error_once_any_core_serves() {
    let mut node = Node::new(2, 1, Settings::default());
    node.planes.iter_mut().for_each(|plane| plane.set_node_state(Arc::new(NodeState::of_start())));
    let (early, late) = (node.connect(0), node.connect(1));
    assert!(node.call(early, "PING").starts_with("-LOADING"));
    let opening = NodeState { waits: PausedClients::Everybody, ..NodeState::default() };
    set_state(&mut node, 0, opening.clone());
    assert_eq!(node.call(early, "SET a 1"), "");
    set_state(&mut node, 1, opening);
    assert_eq!(node.call(late, "PING"), "");
    set_state(&mut node, 0, NodeState::default());
    assert_eq!(node.take_replies(early), b"+OK\r\n");
    set_state(&mut node, 1, NodeState::default());
    assert_eq!(node.take_replies(late), b"+PONG\r\n");
    node.assert_idle();
}

#[test]
fn promotion_delays_writes_until_all_cores_log() {
    let mut node = Node::new(2, 1, Settings::default());
    let replica = NodeState { replica: true, link_up: true, ..NodeState::default() };
    let opening = NodeState { log: true, waits: PausedClients::Writers, ..NodeState::default() };
    let primary = NodeState { waits: PausedClients::Nobody, ..opening.clone() };
    for core in 0..2 {
        set_state(&mut node, core, replica.clone());
    }
    let clients = [node.connect(0), node.connect(1)];
    assert!(node.call(clients[0], "SET b 1").starts_with("-READONLY"));
    set_state(&mut node, 0, opening.clone());
    // The keys are on different cores. If these writes ran, core 1 would execute one while still in the replica state.
    assert_eq!(node.call(clients[0], "GET a"), "$-1\r\n");
    assert_eq!(node.call(clients[0], "SET a 1") + &node.call(clients[0], "SET b 1"), "");
    set_state(&mut node, 1, opening);
    assert_eq!(node.call(clients[1], "SET a 2"), "");
    set_state(&mut node, 0, primary.clone());
    set_state(&mut node, 1, primary);
    assert_eq!(node.take_replies(clients[0]), b"+OK\r\n+OK\r\n");
    assert_eq!(node.take_replies(clients[1]), b"+OK\r\n");
    let has_logged = |core| {
        node.logs
            .iter()
            .filter_map(|entry| entry.batch())
            .any(|batch| batch.core.0 == core && !batch.of_replica && !batch.bytes.is_empty())
    };
    assert!(has_logged(0) && has_logged(1));
    node.assert_idle();
}

#[test]
fn write_to_paused_store_logs_expired_keys() {
    let script = "EVAL return(redis.call('incr',KEYS[1])) 1 a";
    for (write, logged) in [("INCR a", "INCR a"), ("PFMERGE b a", "PFMERGE b a"), (script, "incr a")] {
        for (paused, free) in [(0, 1), (1, 0)] {
            let mut node = Node::new(2, 1, Settings::default());
            let primary = NodeState { log: true, ..NodeState::default() };
            set_state(&mut node, free, primary.clone());
            let (writer, reader) = (node.connect(free.into()), node.connect(paused.into()));
            node.planes.iter_mut().for_each(|plane| plane.cron.keeps_expired = true);
            node.call(writer, "SET a 7 PX 5");
            set_state(&mut node, paused, NodeState { waits: PausedClients::Writers, ..primary });
            node.pass(10);
            node.logs.clear();
            assert!(!node.call(writer, write).starts_with('-'), "{write}");
            let log: Vec<u8> =
                node.logs.iter().filter_map(|entry| entry.batch()).flat_map(|batch| batch.bytes.clone()).collect();
            assert_eq!(
                log,
                ["MULTI", "DEL a", logged, "EXEC"].map(encode).concat(),
                "{write}, core {paused} is paused"
            );
            // Reads on the paused core still do not delete expired keys.
            assert_eq!(node.call(reader, "GET nothing"), "$-1\r\n");
            assert!(node.planes[usize::from(paused)].stores.home().policy.keep_expired);
        }
    }
}

#[test]
fn psync_waits_for_running_transaction() {
    let mut node = Node::new(2, 1, Settings::default());
    let replica = node.connect(1);
    let is_handed_off =
        |node: &Node| node.planes[1].clients.get(replica.client).is_none_or(|client| client.handoff.is_some());
    node.planes[1].lock_own_shard(crate::shard_lock::Holder::Script);
    node.send(replica, &encode("PSYNC ? -1"));
    assert!(!is_handed_off(&node));
    node.planes[1].unlock();
    node.settle();
    assert!(is_handed_off(&node));
    assert!(node.take_replies(replica).is_empty());
}

#[test]
fn a_client_that_awaits_its_redirect_pops_nothing() {
    for (home, other) in [(0, 1), (1, 0)] {
        let mut node = Node::new(2, 1, Settings { replica_read_only: false, ..Settings::default() });
        let (popper, pusher) = (node.connect(home.into()), node.connect(other.into()));
        node.call(popper, "CLIENT CAPA redirect");
        assert_eq!(node.call(popper, "BLPOP a 0"), "");
        let replica = NodeState { replica: true, primary: Some("host:1".into()), ..NodeState::default() };
        (0..2).for_each(|core| set_state(&mut node, core, NodeState { handing_over: true, ..replica.clone() }));
        set_state(&mut node, other, replica.clone());
        assert_eq!(node.call(pusher, "RPUSH a job"), ":1\r\n");
        assert_eq!(node.take_replies(popper), b"");
        set_state(&mut node, home, replica);
        assert_eq!(node.take_replies(popper), b"-REDIRECT host:1\r\n");
        assert_eq!(node.call(pusher, "LLEN a"), ":1\r\n");
        node.assert_idle();
    }
}

#[test]
fn writable_replica_expires_keys_written_under_shard_locks() {
    let mut node = Node::new(2, 1, Settings { replica_read_only: false, ..Settings::default() });
    (0..2).for_each(|core| {
        set_state(&mut node, core, NodeState { replica: true, link_up: true, ..NodeState::default() })
    });
    let client = node.connect(0);
    // The keys are on different cores.
    for line in ["MULTI", "SET a 1 PX 5000", "SET b 1 PX 5000", "EXEC"] {
        node.call(client, line);
    }
    assert_eq!(node.call(client, "DBSIZE"), ":2\r\n");
    node.pass(60_000);
    assert_eq!(node.call(client, "DBSIZE"), ":0\r\n");
    node.assert_idle();
}
