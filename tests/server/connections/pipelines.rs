//! Every pipelined command gets a reply, and is executed even if the client disconnects without reading the reply. The nodes in
//! these tests run with the default save points.

use crate::common::client::{Client, encode};
use crate::common::{Node, eventually};

const DEFAULTS: [&str; 6] =
    ["--save", "3600 1 300 100 60 10000", "--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"];

fn node(cores: &str) -> Node {
    Node::start(&[&DEFAULTS[..], &["--data-cores", cores]].concat())
}

fn pipeline(lines: &[&str]) -> Vec<u8> {
    lines.iter().flat_map(|line| encode(&line.split(' ').collect::<Vec<_>>())).collect()
}

/// Commands for every execution path: the local core, another core, several cores, all cores and the bus core.
const COMMANDS: &[&str] = &[
    "SET a 1",
    "GET b",
    "INCR c",
    "MSET a 1 b 2 c 3",
    "MGET a b c",
    "DEL a b c",
    "RENAME c a",
    "EVAL return(1) 0",
    "BLPOP a b c 0.01",
    "XADD s * a 1",
    "SORT l",
    "DBSIZE",
    "KEYS *",
    "SCAN 0",
    "RANDOMKEY",
    "FLUSHDB",
    "FLUSHALL",
    "SWAPDB 0 1",
    "INFO",
    "ROLE",
    "BGSAVE",
    "SAVE",
    "LASTSAVE",
    "BGREWRITEAOF",
    "CONFIG GET save",
    "CONFIG SET maxmemory 0",
    "CONFIG RESETSTAT",
    "CLIENT LIST",
    "CLIENT PAUSE 1",
    "CLIENT UNPAUSE",
    "CLIENT KILL ID 999999",
    "ACL SETUSER x",
    "ACL DELUSER x",
    "ACL LIST",
    "PUBLISH ch x",
    "PUBSUB CHANNELS",
    "SCRIPT LOAD return(2)",
    "SCRIPT FLUSH",
    "FUNCTION LIST",
    "FUNCTION FLUSH",
    "SLOWLOG GET",
    "LATENCY RESET",
    "MEMORY USAGE a",
    "OBJECT ENCODING a",
    "WAIT 0 1",
    "WATCH a b",
    "UNWATCH",
    "REPLICAOF NO ONE",
    "DEBUG SLEEP 0",
    "DEBUG RELOAD",
    "DEBUG DIGEST",
    "COMMAND COUNT",
    "PING",
];

#[test]
pub fn pipeline_continues_after_flushall() {
    for cores in ["1", "3"] {
        let node = node(cores);
        for command in COMMANDS {
            let mut client = node.connect();
            client.send(&pipeline(&["SET b 1", "FLUSHALL", command, "MULTI", "SET a 1", "GET c", "EXEC", "PING"]));
            let replies: Vec<String> = (0..8).map(|_| client.reply().text()).collect();
            assert_eq!((replies[1].as_str(), replies[7].as_str()), ("+OK\r\n", "+PONG\r\n"), "{command}");
        }
    }
}

#[test]
fn every_command_in_a_transaction_is_answered_and_leaves_nothing_locked() {
    for cores in ["1", "3"] {
        let node = node(cores);
        let mut other = node.connect();
        for command in COMMANDS {
            let mut client = node.connect();
            client.send(&pipeline(&["DISCARD", "UNWATCH", "MULTI", "SET a 1", command, "GET a", "EXEC"]));
            let replies: Vec<String> = (0..7).map(|_| client.reply().text()).collect();
            assert!(replies[6].starts_with(['*', '-']), "{command}: {replies:?}");
            assert_eq!(other.run("MSET a 1 b 1 c 1"), "+OK\r\n", "after {command}");
        }
    }
}

#[test]
pub fn replica_promotion_in_transaction_under_writes() {
    for cores in ["1", "3"] {
        let primary = node(cores);
        let replica = node(cores);
        let port = primary.port().to_string();
        for round in 0..5 {
            let mut client = replica.connect();
            assert_eq!(client.run(&format!("REPLICAOF 127.0.0.1 {port}")), "+OK\r\n");
            eventually("the link is up", || client.run("INFO replication").contains("master_link_status:up"));
            let mut writer = primary.connect();
            let writes: Vec<u8> = (0..3000).flat_map(|n| pipeline(&[&format!("SET key:{n} {round}")])).collect();
            writer.send(&writes);
            // Promote the replica in a transaction, as Redis Sentinel does.
            client.send(&pipeline(&["MULTI", "SLAVEOF NO ONE", "CLIENT KILL TYPE pubsub", "EXEC"]));
            let replies: Vec<String> = (0..4).map(|_| client.reply().text()).collect();
            assert_eq!(replies[3], "*2\r\n+OK\r\n:0\r\n");
            assert_eq!(client.run("MSET a 1 b 1 c 1"), "+OK\r\n");
            (0..3000).for_each(|_| drop(writer.reply()));
        }
    }
}

#[test]
pub fn pipeline_executes_after_client_disconnects() {
    for cores in ["1", "3"] {
        let node = node(cores);
        for round in 1..=20 {
            let mut client = Client::connect(node.port());
            let transaction = ["MULTI", "INCR a", "PUBLISH ch x", "INCR b", "CONFIG GET save", "INCR c", "EXEC"];
            client.send(&pipeline(&[transaction, transaction].concat()));
            drop(client);
            let wanted = (2 * round).to_string();
            let mut other = node.connect();
            eventually("both transactions are done", || other.run("GET c").strings() == [wanted.clone()]);
            assert_eq!(other.run("MGET a b c").strings(), [wanted.clone(), wanted.clone(), wanted]);
        }
    }
}
