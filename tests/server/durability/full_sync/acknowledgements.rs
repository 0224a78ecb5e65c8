//! A replica counts only for what it has acknowledged.

use super::{NODE, await_reply, follow, ok, start, with_one_and_three_cores};
use crate::common::{Node, eventually};

/// Returns a primary with 1000 keys, and a replica that loads them until `key-load-delay` is reset. The primary's offset is 0,
/// unless it `had_replica` when the keys were written.
fn with_loading_replica(cores: &str, diskless: &str, had_replica: bool) -> (Node, Node) {
    let slow = ["--key-load-delay", "50000", "--loading-process-events-interval-bytes", "1024"];
    let (primary, replica) = (start(cores), Node::redis(&[&NODE[..], &slow].concat()));
    ok(&primary, &format!("CONFIG SET repl-diskless-sync {diskless} repl-ping-replica-period 1000"));
    if had_replica {
        follow(&replica, &primary);
        await_reply(&replica, "INFO", "master_link_status:up");
        ok(&replica, "REPLICAOF NO ONE");
    }
    super::set_all(&mut primary.connect(), 0..1000, 1000);
    follow(&replica, &primary);
    await_reply(&replica, "INFO", "\nloading:1");
    (primary, replica)
}

#[test]
fn wait_and_failover_ignore_a_loading_replica() {
    with_one_and_three_cores(|cores| {
        for had_replica in [true, false] {
            let (primary, replica) = with_loading_replica(cores, "no", had_replica);
            let mut client = primary.connect();
            let info = client.run("INFO replication");
            assert_eq!(client.run("WAIT 1 100").int(), 0);
            assert!(info.contains("state=online,offset=0,"), "{info:?}");
            ok(&primary, "FAILOVER TIMEOUT 300");
            eventually("the failover is aborted", || primary.log().contains("Replica never caught up"));
            ok(&primary, "FAILOVER");
            ok(&replica, "CONFIG SET key-load-delay 0");
            await_reply(&primary, "INFO", "master_link_status:up");
            assert_eq!([&primary, &replica].map(|node| node.connect().run("DBSIZE").int()), [1000; 2]);
        }
    });
}

#[test]
fn wait_covers_pipelined_writes_on_every_core() {
    let (primary, replica) = (start("3"), start("1"));
    follow(&replica, &primary);
    let mut client = primary.connect();
    // Each write with the number of its replies. The keys belong to different cores.
    let writes = [
        ("SET a 1", 1),
        ("SET b 1", 1),
        ("SET c 1", 1),
        ("CLIENT REPLY SKIP\r\nSET a 2", 0),
        ("CLIENT REPLY SKIP\r\nSET b 2", 0),
        ("MSET a 3 b 3 c 3", 1),
        ("RENAME a b", 1),
        ("MULTI\r\nINCR a\r\nINCR b\r\nEXEC", 4),
        ("EVAL \"return redis.call('incr', KEYS[1])\" 1 a", 1),
    ];
    for (write, replies) in writes {
        assert_eq!(client.run("WAIT 1 0").int(), 1);
        replica.signal("STOP");
        client.send(format!("{write}\r\nWAIT 1 1\r\n").as_bytes());
        for _ in 0..replies {
            assert_ne!(client.reply().first(), Some(&b'-'), "{write}");
        }
        assert_eq!(client.reply(), ":0\r\n", "{write}");
        replica.signal("CONT");
    }
}

#[test]
fn shutdown_waits_for_a_loading_replica() {
    with_one_and_three_cores(|cores| {
        for diskless in ["no", "yes"] {
            let (mut primary, _replica) = with_loading_replica(cores, diskless, false);
            ok(&primary, "CONFIG SET shutdown-timeout 1");
            assert!(primary.terminate().success());
            assert!(primary.log().contains("Waiting for replicas") && primary.log().contains("0 of 1 replicas"));
        }
    });
}

#[test]
fn waitaof_counts_a_full_sync_although_the_replica_never_fsyncs_commands() {
    with_one_and_three_cores(|cores| {
        let (primary, replica) = (start(cores), start(cores));
        ok(&replica, "CONFIG SET appendfsync no appendonly yes");
        let mut client = primary.connect();
        client.run("SET early 1");
        follow(&replica, &primary);
        assert_eq!(client.run("WAITAOF 0 1 20000"), "*2\r\n:0\r\n:1\r\n");
        client.run("SET late 1");
        assert_eq!(client.run("WAITAOF 0 1 200"), "*2\r\n:0\r\n:0\r\n");
    });
}

#[test]
fn waitaof_counts_only_replicas_with_a_complete_aof() {
    with_one_and_three_cores(|cores| {
        let (primary, replica) = (start(cores), start(cores));
        let mut client = primary.connect();
        client.run("SET early 1");
        follow(&replica, &primary);
        assert_eq!(client.run("WAIT 1 0").int(), 1);
        assert_eq!(client.run("WAITAOF 0 1 100"), "*2\r\n:0\r\n:0\r\n");
        ok(&replica, "CONFIG SET rdb-key-save-delay 100000000 appendonly yes");
        assert_eq!(client.run("WAITAOF 0 1 200"), "*2\r\n:0\r\n:0\r\n");
        ok(&replica, "CONFIG SET rdb-key-save-delay 0");
        assert_eq!(client.run("WAITAOF 0 1 0"), "*2\r\n:0\r\n:1\r\n");
    });
}
