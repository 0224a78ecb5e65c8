//! CLIENT PAUSE on a replica suspends applying the replication stream, but does not block other operations.

use crate::common::client::Client;
use crate::common::{Node, eventually};

const ARGS: [&str; 8] =
    ["--data-cores", "3", "--repl-diskless-sync-delay", "0", "--enable-debug-command", "yes", "--save", "1000 1"];
const LONG_PAUSE: &str = "CLIENT PAUSE 3600000 WRITE";

fn offset(node: &Node, field: &str) -> u64 {
    let info = node.connect().run("INFO replication").text();
    info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.parse().ok()).expect("an offset")
}

fn follow(client: &mut Client, primary: &Node) {
    assert_eq!(client.run(&format!("REPLICAOF 127.0.0.1 {}", primary.port())), "+OK\r\n");
    eventually("the link is up", || client.run("INFO replication").contains("master_link_status:up"));
}

/// Starts a primary and a paused replica that has received `write` during the pause.
fn start_paused(pause: &str, write: &str) -> (Node, Node) {
    let (primary, replica) = (Node::start(&ARGS), Node::start(&ARGS));
    primary.connect().run("SET a old");
    follow(&mut replica.connect(), &primary);
    assert_eq!(replica.connect().run(pause), "+OK\r\n");
    primary.connect().run(write);
    let sent = offset(&primary, "master_repl_offset");
    eventually("the replica receives the write", || offset(&replica, "slave_read_repl_offset") >= sent);
    (primary, replica)
}

#[test]
fn paused_replica_saves_reloads_and_resumes() {
    for write in ["SET a new", "MSET a new b 1 c 1 d 1 e 1"] {
        let (_primary, replica) = start_paused(LONG_PAUSE, write);
        let mut client = replica.connect();
        for line in ["SAVE", "DEBUG RELOAD", "CONFIG SET appendonly yes"] {
            assert_eq!(client.run(line), "+OK\r\n", "{line}");
        }
        eventually("the AOF rewrite completes", || replica.log().contains("rewrite finished successfully"));
        assert!(client.run("GET a").contains("old"), "{write}");
        client.run("CLIENT UNPAUSE");
        eventually("replication resumes", || client.run("GET a").contains("new"));
    }
}

#[test]
fn replication_resumes_after_pause_timeout() {
    let (_primary, replica) = start_paused("CLIENT PAUSE 500 WRITE", "SET a new");
    eventually("replication resumes", || replica.connect().run("GET a").contains("new"));
}

#[test]
fn paused_write_is_rerouted_after_core_resize() {
    for key in ["a0", "b0", "c1"] {
        let (_primary, replica) = start_paused(LONG_PAUSE, &format!("SET {key} new"));
        let mut client = replica.connect();
        assert_eq!(client.run("CONFIG SET data-cores 1"), "+OK\r\n");
        eventually("the slots have moved", || client.run("INFO coreslot").contains("core_slots_to_move:0"));
        client.run("CLIENT UNPAUSE");
        eventually("replication resumes", || client.run(&format!("GET {key}")).contains("new"));
    }
}

#[test]
fn promotion_applies_paused_writes() {
    let (_primary, replica) = start_paused(LONG_PAUSE, "SET a new");
    let mut client = replica.connect();
    assert_eq!(client.run("REPLICAOF NO ONE"), "+OK\r\n");
    assert!(client.run("GET a").contains("new"));
}

#[test]
fn a_paused_replica_follows_another_primary() {
    let ((_primary, replica), other) = (start_paused(LONG_PAUSE, "SET a new"), Node::start(&ARGS));
    let mut client = replica.connect();
    follow(&mut client, &other);
    client.run("CLIENT UNPAUSE");
    assert_eq!(client.run("DBSIZE"), ":0\r\n");
}

#[test]
fn paused_replica_exits_on_sigterm_and_catches_up() {
    let (primary, mut replica) = start_paused(LONG_PAUSE, "APPEND a er");
    assert!(replica.terminate().success());
    replica.restart(&[&ARGS[..], &["--replicaof", "127.0.0.1", &primary.port().to_string()]].concat());
    eventually("replication resumes", || replica.connect().run("GET a") == "$5\r\nolder\r\n");
}

#[test]
fn debug_loadaof_does_not_wait_for_the_end_of_a_pause() {
    let node = Node::start(&[&ARGS[..], &["--appendonly", "yes"]].concat());
    let mut client = node.connect();
    for line in ["SET a old", LONG_PAUSE, "DEBUG LOADAOF"] {
        assert_eq!(client.run(line), "+OK\r\n", "{line}");
    }
    assert!(client.run("GET a").contains("old"));
}
