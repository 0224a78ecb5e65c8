//! Some stream commands are propagated in a rewritten form. Replicas and the AOF must still end up with the primary's data.

use crate::common::{Node, eventually};

#[test]
fn trims_consumers_and_redeliveries_reach_replicas_and_the_aof() {
    let args = ["--appendonly", "yes", "--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"];
    let node = Node::start(&args);
    let replica = Node::redis(&["--replicaof", "127.0.0.1", &node.port().to_string()]);
    let (mut client, mut follower) = (node.connect(), replica.connect());
    eventually("the replica is in sync", || follower.run("INFO replication").contains("master_link_status:up"));
    let writes = "XADD a 1 f v; XTRIM a MINID ~ 5; XADD b MINID ~ 5 1 f v; XADD c LIMIT 9 MAXLEN ~ 5 1 f v; \
        XADD limit MAXLEN ~ 5 LIMIT 9 1 f v; XGROUP CREATE c g 0; XREADGROUP GROUP g idle STREAMS c 0; \
        XREADGROUP GROUP g busy STREAMS c >; XREADGROUP GROUP g busy STREAMS c 0";
    writes.split("; ").for_each(|line| assert!(!client.run(line).starts_with(b"-"), "{line}"));
    assert_eq!(client.run("WAIT 1 20000").int(), 1);
    assert_eq!(client.run("DEBUG LOADAOF"), "+OK\r\n");
    for mut client in [follower, client] {
        assert_eq!(["a", "b", "c", "limit"].map(|key| client.run(&format!("XLEN {key}")).int()), [0, 0, 1, 1]);
        assert!(client.run("XINFO GROUPS c").contains("consumers\r\n:2\r\n"));
        assert!(client.run("XPENDING c g - + 1").ends_with(b":2\r\n"), "delivered twice");
    }
}

#[test]
fn redis_and_valkey_replicas_know_the_lag_of_a_group() {
    for cores in ["1", "3"] {
        let node = Node::start(&["--data-cores", cores]);
        let replicas = [Node::redis(&[]), Node::newer("redis-server", &[]), Node::newer("valkey-server", &[])];
        replicas.iter().for_each(|replica| replica.follow(&node));
        let mut client = node.connect();
        client.run_all("XGROUP CREATE s g 0 MKSTREAM ENTRIESREAD 0");
        (0..1000).for_each(|_| client.run_all("XADD s * f v"));
        for lag in [400, 0] {
            client.run_all("XREADGROUP GROUP g c COUNT 600 STREAMS s >");
            for replica in &replicas {
                replica.catch_up(&node);
                let groups = replica.connect().run("XINFO GROUPS s");
                assert!(groups.contains(&format!("lag\r\n:{lag}\r\n")), "{groups:?}");
            }
        }
    }
}
