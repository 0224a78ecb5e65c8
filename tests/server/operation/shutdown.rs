//! Shutdown during client writes, failovers, saves and scripts.

mod nodes_conf;
mod snapshot_users;

use crate::common::client::{Client, encode};
use crate::common::{Node, eventually};
use std::thread::{self, JoinHandle};

const ABORTED: &str = "-ERR Errors trying to SHUTDOWN. Check logs.\r\n";

fn start(args: &[&str]) -> Node {
    let defaults = ["--enable-debug-command", "yes", "--pin-cores", "no", "--data-cores", "3"];
    Node::start(&[&defaults[..], &["--repl-diskless-sync-delay", "0"], args].concat())
}

/// Starts a replica of `primary` and stops it with SIGSTOP, so that it lags by one write.
fn start_lagging_replica(primary: &Node) -> Node {
    let replica = start(&["--replicaof", "127.0.0.1", &primary.port().to_string()]);
    let mut client = primary.connect();
    client.run("SET first 1");
    assert_eq!(client.run("WAIT 1 0"), ":1\r\n");
    replica.signal("STOP");
    eventually("the process has stopped", || replica.is_stopped());
    client.run("SET second 1");
    replica
}

/// Spawns a client that increments two keys in a script until the node exits. The thread returns the last acknowledged value.
fn spawn_counter(node: &Node, number: usize) -> JoinHandle<i64> {
    let script = "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])";
    let line = ["EVAL".into(), script.into(), "2".into(), format!("left{number}"), format!("right{number}")];
    let mut client = node.connect();
    let first = client.call(&line).int();
    thread::spawn(move || std::iter::from_fn(|| client.try_call(&line).ok()).last().map_or(first, |reply| reply.int()))
}

fn assert_has_counts(client: &mut Client, acknowledged: &[i64]) {
    for (number, acknowledged) in acknowledged.iter().enumerate() {
        let [left, right] = ["left", "right"].map(|name| client.run(&format!("INCRBY {name}{number} 0")).int());
        assert!(
            left == right && (*acknowledged..=acknowledged + 1).contains(&right),
            "acknowledged {acknowledged}, found {left} and {right}"
        );
    }
}

#[test]
fn shutdown_persists_all_acknowledged_writes() {
    for args in [["--appendonly", "yes"], ["--save", "1000 1"]].iter().cycle().take(8) {
        let mut node = start(args);
        let clients: Vec<_> = (0..12).map(|number| spawn_counter(&node, number)).collect();
        assert!(node.terminate().success());
        let acknowledged: Vec<i64> = clients.into_iter().map(|client| client.join().unwrap()).collect();
        node.restart(args);
        assert_has_counts(&mut node.connect(), &acknowledged);
    }
}

#[test]
fn failover_abort_keeps_writes_paused_during_final_save() {
    let mut node = start(&["--save", "1000 1"]);
    let _replica = start_lagging_replica(&node);
    let mut client = node.connect();
    client.run("DEBUG POPULATE 1000");
    client.run("CONFIG SET rdb-key-save-delay 2000");
    let counter = spawn_counter(&node, 0);
    assert_eq!(client.run("FAILOVER"), "+OK\r\n");
    let mut shutdown_client = node.connect();
    shutdown_client.begin("SHUTDOWN NOW");
    eventually("the save is in progress", || client.run("INFO persistence").contains("rdb_bgsave_in_progress:1"));
    assert_eq!(client.run("FAILOVER ABORT"), "+OK\r\n");
    assert!(node.wait().success());
    let acknowledged = counter.join().unwrap();
    node.restart(&[]);
    assert_has_counts(&mut node.connect(), &[acknowledged]);
}

#[test]
fn failover_continues_after_shutdown_abort() {
    let node = start(&["--shutdown-timeout", "100"]);
    let replica = start_lagging_replica(&node);
    let (mut client, mut shutdown_client) = (node.connect(), node.connect());
    assert_eq!(client.run("FAILOVER"), "+OK\r\n");
    shutdown_client.begin("SHUTDOWN");
    eventually("the shutdown is aborted", || client.run("SHUTDOWN ABORT") == "+OK\r\n");
    assert_eq!(shutdown_client.reply(), ABORTED);
    replica.signal("CONT");
    eventually("the roles are swapped", || replica.connect().run("ROLE").contains("master"));
}

#[test]
fn save_completes_after_shutdown_abort() {
    let node = start(&["--save", "1000 1", "--rdb-key-save-delay", "20000"]);
    let (mut client, mut saving, mut shutdown_client) = (node.connect(), node.connect(), node.connect());
    client.run("DEBUG POPULATE 1000");
    saving.begin("SAVE");
    eventually("the save is in progress", || client.run("INFO persistence").contains("rdb_bgsave_in_progress:1"));
    shutdown_client.begin("SHUTDOWN");
    eventually("the final save is in progress", || node.log().contains("Saving the final RDB snapshot"));
    assert_eq!(client.run("SHUTDOWN ABORT"), "+OK\r\n");
    client.run("CONFIG SET rdb-key-save-delay 0");
    assert_eq!(shutdown_client.reply(), ABORTED);
    assert_eq!(saving.reply(), "+OK\r\n");
}

#[test]
fn shutdown_nosave_overrides_shutdown_blocked_by_script() {
    let mut node = start(&["--save", "1000 1", "--busy-reply-threshold", "10"]);
    let (mut client, mut looping) = (node.connect(), node.connect());
    looping.send(&encode(&["EVAL", "redis.call('SET', 'a', 1) while true do end", "0"]));
    eventually("the script is busy", || client.run("GET a").contains("BUSY"));
    node.signal("TERM");
    eventually("the signal is received", || node.log().contains("Received SIGTERM"));
    client.begin("SHUTDOWN NOSAVE");
    assert!(node.wait().success());
}

#[test]
fn sigterm_without_save_discards_unfinished_script() {
    let args = ["--appendonly", "yes", "--busy-reply-threshold", "10"];
    let mut node = start(&args);
    let (mut client, mut looping) = (node.connect(), node.connect());
    client.run("SET a before");
    looping.send(&encode(&["EVAL", "redis.call('SET', 'a', 'half') while true do end", "0"]));
    eventually("the script is busy", || client.run("GET a").contains("BUSY"));
    assert!(node.terminate().success());
    node.restart(&args);
    assert_eq!(node.connect().run("GET a"), "$6\r\nbefore\r\n");
}
