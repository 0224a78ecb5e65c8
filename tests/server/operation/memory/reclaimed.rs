//! Clients can consume memory without adding keys, for example through tracking entries. That memory is counted and reclaimed.

use super::{MIB, info};
use crate::common::client::Client;
use crate::common::{Node, eventually};

#[test]
fn idle_streams_free_expired_idempotent_ids() {
    for cores in ["1", "3"] {
        let node =
            Node::start(&["--data-cores", cores, "--stream-idmp-duration", "1", "--repl-diskless-sync-delay", "0"]);
        let replica = Node::start(&["--data-cores", cores, "--replicaof", &format!("127.0.0.1 {}", node.port())]);
        let (mut client, iid) = (node.connect(), "i".repeat(50_000));
        for i in 0..60 {
            assert!(client.run(&format!("XADD s{} IDMP p{i} {iid} * f v", i % 3)).starts_with(b"$"));
        }
        assert_eq!(client.run("RENAME s0 renamed"), "+OK\r\n");
        assert_eq!(client.run("WAIT 1 0").int(), 1);
        client.run("WATCH s1");
        for node in [&node, &replica] {
            eventually("the IDs are freed", || info(node, "used_memory_dataset") < MIB);
        }
        let [.., result] = ["MULTI", "XLEN s1", "EXEC"].map(|line| client.run(line));
        assert_eq!(result, "*1\r\n:20\r\n");
    }
}

/// Returns a client that tracks `count` nonexistent keys, each with a 2 KB name.
fn tracking_client(node: &Node, count: usize) -> Client {
    let mut client = node.connect();
    assert_eq!(client.run("CLIENT TRACKING ON"), "+OK\r\n");
    let padding = "x".repeat(2000);
    for start in (0..count).step_by(50) {
        let keys = String::from_iter((start..start + 50).map(|i| format!(" {{{i}}}{padding}")));
        assert_eq!(client.run(&format!("EXISTS{keys}")).int(), 0);
    }
    client
}

#[test]
fn tracking_entries_are_counted_until_their_client_closes() {
    for cores in ["1", "3"] {
        let node = Node::start(&["--data-cores", cores]);
        let (mut remaining, closing) = (tracking_client(&node, 50), tracking_client(&node, 1000));
        assert!(info(&node, "used_memory") > 2_000_000);
        remaining.run("CLIENT TRACKING OFF");
        drop(closing);
        eventually("the closed client's entries are removed", || info(&node, "tracking_total_items") == 50);
        assert!(info(&node, "used_memory") < MIB);
        remaining.run("HELLO 3");
        remaining.run("CLIENT TRACKING ON");
        node.connect().run(&format!("SET {{7}}{} v", "x".repeat(2000)));
        assert!(remaining.reply().contains("invalidate"));
    }
}

#[test]
fn tracking_entries_are_evicted_at_maxmemory() {
    for cores in ["1", "3"] {
        // Each core may keep 1 MiB of tracking entries, so `maxmemory` must be large enough for those and the client's buffers.
        let node = Node::start(&["--data-cores", cores, "--maxmemory", "12mb", "--maxmemory-policy", "allkeys-lru"]);
        node.connect().run("MSET a 1 b 2 c 3");
        let mut client = tracking_client(&node, 9000);
        eventually("the table fits", || info(&node, "tracking_total_keys") < 6000);
        assert_eq!(client.run("SET d 4"), "+OK\r\n");
        assert_eq!(client.run("DBSIZE").int(), 4);
    }
}

#[test]
fn blocked_and_incomplete_commands_count_as_client_memory() {
    let names = String::from_iter((0..5000).map(|i| format!(" {i}")));
    let incomplete = format!("*100000\r\n{}", "$0\r\n\r\n".repeat(60_000));
    for cores in ["1", "3"] {
        let node = Node::start(&["--data-cores", cores]);
        for input in [&format!("BLPOP{names} 0\r\n"), &format!("SUBSCRIBE{names}\r\n"), &incomplete] {
            let mut client = node.connect();
            client.send(input.as_bytes());
            eventually("the memory is counted", || info(&node, "mem_clients_normal") > MIB);
            drop(client);
            eventually("the memory is freed", || info(&node, "mem_clients_normal") < MIB / 8);
        }
    }
}

#[test]
fn acl_log_truncates_long_names() {
    let node = Node::start(&[]);
    let (mut client, name) = (node.connect(), "n".repeat(100_000));
    client.call(&["CLIENT", "SETNAME", &name]);
    assert!(client.call(&["AUTH", &name, "password"]).starts_with(b"-WRONGPASS"));
    assert!((8000..10_000).contains(&client.run("ACL LOG").len()));
}
