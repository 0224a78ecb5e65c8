//! Keyspace events, published messages and MONITOR lines, as newer servers deliver them.

use crate::common::{Node, eventually};

const WRITES: &str = "SET a 1; SET a 2 KEEPTTL; GETSET a 1; SETEX a 1000 1; MSET a 1 a 2; MSETEX 1 a 1; INCR a; APPEND a 1; \
    INCRBYFLOAT a 1; INCREX a; SADD s 1 2; SUNIONSTORE a s; SINTERSTORE a s; ZUNIONSTORE a 1 s; ZRANGESTORE a a 0 -1; \
    SORT s STORE a; SET b 1; BITOP NOT a b; COPY s a REPLACE; COPY b a DB 1; COPY s a DB 1 REPLACE; RENAME b a; SET s 1; \
    SINTERSTORE a none; HSET h a 1 b 2 a 3; HSETNX h c 1; HINCRBY h c 1; HINCRBYFLOAT h c 1; HDEL h c none c; \
    HEXPIRE h 1000 FIELDS 2 a none; HPERSIST h FIELDS 2 a b; HGETEX h EX 1000 FIELDS 2 a none; HGETEX h PXAT 1 FIELDS 1 a; \
    HSETEX h EX 1000 FIELDS 2 a 1 d 1; HSETEX h PXAT 1 FIELDS 1 a 1; HGETDEL h FIELDS 2 d none; HSET new\nline a 1; \
    DEBUG SET-ACTIVE-EXPIRE 0; HSETEX h PX 1 FIELDS 4 w 1 x 1 y 1 z 1; DEBUG SLEEP 0.02; HGET h w; HSETNX h x 1; HINCRBY h y 1; \
    HGETDEL h FIELDS 1 z; RESTORE h 0 \0\x01v\n\0\0\0\0\0\0\0\0\0 REPLACE";

/// Runs `WRITES` with `notify-keyspace-events` set to `classes`, and returns the notifications that each command causes.
fn events(node: &Node, classes: &str) -> Vec<Vec<Vec<String>>> {
    let (mut client, mut listener) = (node.connect(), node.connect());
    client.run("FLUSHALL");
    assert_eq!(client.call(&["CONFIG", "SET", "notify-keyspace-events", classes]), "+OK\r\n");
    listener.run("PSUBSCRIBE *");
    let run = |line: &str| {
        assert!(!client.call(&line.split(' ').collect::<Vec<_>>()).starts_with(b"-"), "{line}");
        client.run("PUBLISH end end");
        std::iter::repeat_with(|| listener.reply().strings()).take_while(|message| message[2] != "end").collect()
    };
    WRITES.split("; ").map(run).collect()
}

#[test]
fn overwrite_and_subkey_events_match_redis_8() {
    let args = ["--enable-debug-command", "yes", "--data-cores", "3"];
    let nodes = [Node::start(&args), Node::newer("redis-server", &args[..2])];
    for classes in ["KEAnocSTIV", "KEA", "Eo", "Kca", "hS", "hTI", "gKV"] {
        let [ours, theirs] = nodes.each_ref().map(|node| events(node, classes));
        for ((ours, theirs), line) in ours.iter().zip(&theirs).zip(WRITES.split("; ")) {
            assert_eq!(ours, theirs, "{classes}: {line}");
        }
    }
}

#[test]
fn info_keyspace_stops_counting_a_hash_that_loses_its_field_ttls() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    client.run("HSETEX other EX 1000 FIELDS 1 f v");
    for line in ["HPERSIST h FIELDS 1 f", "HSET h f v", "HDEL h f", "DEL h", "RENAME h other", "SET h v"] {
        client.run("HSETEX h EX 1000 FIELDS 1 f v");
        assert!(client.run("INFO keyspace").contains("keys_with_volatile_items=2,"));
        client.run(line);
        assert!(client.run("INFO keyspace").contains("keys_with_volatile_items=1,"), "{line}");
    }
}

#[test]
fn a_subscriber_receives_its_own_messages_after_the_exec_reply() {
    let node = Node::start(&["--data-cores", "3", "--notify-keyspace-events", "E$"]);
    let mut client = node.connect();
    for line in ["HELLO 3", "PSUBSCRIBE *", "MULTI", "PUBLISH channel text", "MSET a 1 b 2", "DBSIZE"] {
        client.run(line);
    }
    assert_eq!(client.run("EXEC"), "*3\r\n:1\r\n+OK\r\n:2\r\n");
    assert_eq!([(); 3].map(|()| client.reply().strings().remove(3)), ["text", "a", "b"]);
}

#[test]
fn a_replica_shows_each_replicated_command_to_monitors_once() {
    let primary = Node::start(&["--repl-diskless-sync-delay", "0"]);
    let replica = Node::start(&["--data-cores", "3", "--replicaof", "127.0.0.1", &primary.port().to_string()]);
    let (mut client, mut monitor) = (primary.connect(), replica.connect());
    eventually("the link is up", || monitor.run("INFO replication").contains("master_link_status:up"));
    monitor.run("MONITOR");
    for line in ["SET a 1", "PUBLISH c m", "MSET a 1 b 2 c 3", "FLUSHALL", "SET b 1"] {
        client.run(line);
        let shown = monitor.reply().text().replace('"', "");
        assert!(shown.ends_with(&format!("[0 127.0.0.1:{}] {line}\r\n", primary.port())), "{shown}");
    }
}

#[test]
fn stream_keymiss_events_match_redis() {
    let args = ["--notify-keyspace-events", "Em", "--data-cores", "3"];
    let nodes = [Node::start(&args), Node::redis(&args[..2])];
    for (line, count) in [
        ("XREAD STREAMS a b 0 $", 4),
        ("XREAD BLOCK 5 STREAMS a 0", 2),
        ("XREADGROUP GROUP g c STREAMS a >", 1),
        ("XINFO STREAM a", 1),
        ("XPENDING a g", 1),
    ] {
        for node in &nodes {
            let (mut client, mut listener) = (node.connect(), node.connect());
            listener.run("PSUBSCRIBE *");
            client.run(line);
            client.run("PUBLISH end end");
            let misses = std::iter::repeat_with(|| listener.reply()).take_while(|event| event.contains("keymiss"));
            assert_eq!(misses.count(), count, "{line}");
        }
    }
}
