//! A node's end while clients write, and while another administrator is at work.

use crate::common::client::{Client, encode};
use crate::common::{Node, eventually};
use std::thread::{self, JoinHandle};

const ABORTED: &str = "-ERR Errors trying to SHUTDOWN. Check logs.\r\n";

fn start(args: &[&str]) -> Node {
    let own = ["--enable-debug-command", "yes", "--pin-cores", "no", "--data-cores", "3"];
    Node::start(&[&own[..], &["--repl-diskless-sync-delay", "0"], args].concat())
}

/// Starts a replica of `primary`, and has it stand still behind a write.
fn start_lagging_replica(primary: &Node) -> Node {
    let replica = start(&["--replicaof", "127.0.0.1", &primary.port().to_string()]);
    let mut client = primary.connect();
    client.run("SET first 1");
    assert_eq!(client.run("WAIT 1 0"), ":1\r\n");
    replica.signal("STOP");
    eventually("the replica stands still", || replica.stands_still());
    client.run("SET second 1");
    replica
}

/// Has a client count two keys up, by a script, until the node ends. Returns the last count that it was told.
fn count(node: &Node, number: usize) -> JoinHandle<i64> {
    let script = "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])";
    let line = ["EVAL".into(), script.into(), "2".into(), format!("left{number}"), format!("right{number}")];
    let mut client = node.connect();
    let first = client.call(&line).int();
    thread::spawn(move || std::iter::from_fn(|| client.try_call(&line).ok()).last().map_or(first, |reply| reply.int()))
}

fn assert_has_counts(client: &mut Client, told: &[i64]) {
    for (number, told) in told.iter().enumerate() {
        let [left, right] = ["left", "right"].map(|name| client.run(&format!("INCRBY {name}{number} 0")).int());
        assert!(left == right && (*told..=told + 1).contains(&right), "told {told}, found {left} and {right}");
    }
}

#[test]
fn what_clients_were_told_until_the_last_moment_is_on_the_disk() {
    for args in [["--appendonly", "yes"], ["--save", "1000 1"]].iter().cycle().take(8) {
        let mut node = start(args);
        let clients: Vec<_> = (0..12).map(|number| count(&node, number)).collect();
        assert!(node.terminate().success());
        let told: Vec<i64> = clients.into_iter().map(|client| client.join().unwrap()).collect();
        node.restart(args);
        assert_has_counts(&mut node.connect(), &told);
    }
}

#[test]
fn a_failover_that_is_given_up_lets_no_write_past_the_last_snapshot() {
    let mut node = start(&["--save", "1000 1"]);
    let _replica = start_lagging_replica(&node);
    let mut client = node.connect();
    client.run("DEBUG POPULATE 1000");
    client.run("CONFIG SET rdb-key-save-delay 2000");
    let counting = count(&node, 0);
    assert_eq!(client.run("FAILOVER"), "+OK\r\n");
    let mut ending = node.connect();
    ending.begin("SHUTDOWN NOW");
    eventually("the snapshot is under way", || client.run("INFO persistence").contains("rdb_bgsave_in_progress:1"));
    assert_eq!(client.run("FAILOVER ABORT"), "+OK\r\n");
    assert!(node.wait().success());
    let told = counting.join().unwrap();
    node.restart(&[]);
    assert_has_counts(&mut node.connect(), &[told]);
}

#[test]
fn a_failover_goes_on_after_a_shutdown_that_was_aborted() {
    let node = start(&["--shutdown-timeout", "100"]);
    let replica = start_lagging_replica(&node);
    let (mut client, mut ending) = (node.connect(), node.connect());
    assert_eq!(client.run("FAILOVER"), "+OK\r\n");
    ending.begin("SHUTDOWN");
    eventually("the shutdown is aborted", || client.run("SHUTDOWN ABORT") == "+OK\r\n");
    assert_eq!(ending.reply(), ABORTED);
    replica.signal("CONT");
    eventually("the two have changed places", || replica.connect().run("ROLE").contains("master"));
}

#[test]
fn save_is_answered_after_a_shutdown_that_was_aborted() {
    let node = start(&["--save", "1000 1", "--rdb-key-save-delay", "20000"]);
    let (mut client, mut saving, mut ending) = (node.connect(), node.connect(), node.connect());
    client.run("DEBUG POPULATE 1000");
    saving.begin("SAVE");
    eventually("the snapshot is under way", || client.run("INFO persistence").contains("rdb_bgsave_in_progress:1"));
    ending.begin("SHUTDOWN");
    eventually("the last snapshot is under way", || node.log().contains("Saving the final RDB snapshot"));
    assert_eq!(client.run("SHUTDOWN ABORT"), "+OK\r\n");
    client.run("CONFIG SET rdb-key-save-delay 0");
    assert_eq!(ending.reply(), ABORTED);
    assert_eq!(saving.reply(), "+OK\r\n");
}

#[test]
fn shutdown_nosave_ends_a_node_whose_end_waits_for_a_script() {
    let mut node = start(&["--save", "1000 1", "--busy-reply-threshold", "10"]);
    let (mut client, mut looping) = (node.connect(), node.connect());
    looping.send(&encode(&["EVAL", "redis.call('SET', 'a', 1) while true do end", "0"]));
    eventually("the script is busy", || client.run("GET a").contains("BUSY"));
    node.signal("TERM");
    eventually("the signal has come", || node.log().contains("Received SIGTERM"));
    client.begin("SHUTDOWN NOSAVE");
    assert!(node.wait().success());
}

#[test]
fn a_node_that_saves_nothing_ends_though_a_script_never_does_and_logs_none_of_it() {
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
