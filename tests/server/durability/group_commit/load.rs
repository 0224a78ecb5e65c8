//! A replica batches its socket reads when the replication stream has a high write rate.

use crate::common::{Node, eventually};

#[test]
fn a_replica_that_batches_reads_catches_up_and_keeps_the_last_writes() {
    for ending in ["idle", "wait", "kill"] {
        let primary = Node::start(&["--data-cores", "1", "--repl-diskless-sync-delay", "0"]);
        let replica = Node::start(&["--data-cores", "2", "--appendonly", "yes", "--batch-wait-us", "10000"]);
        let (mut writer, mut reader) = (primary.connect(), replica.connect());
        reader.run(&format!("REPLICAOF 127.0.0.1 {}", primary.port()));
        for value in ["snapshot", "stream"] {
            writer.call(&["SET", "ready", value]);
            eventually("the replica is in sync", || reader.run("GET ready").contains(value));
        }
        // The script replicates as one burst of 1000 writes, which triggers batching even on a slow machine.
        writer.call(&["EVAL", "for i = 1, 1000 do redis.call('incr', 'a') end", "0"]);
        for _ in 0..10 {
            writer.run("INCR b");
        }
        match ending {
            "idle" => {
                let info = writer.run("INFO replication").text();
                let offset = |info: &str| -> u64 {
                    info.lines().find_map(|line| line.strip_prefix("master_repl_offset:")).unwrap().parse().unwrap()
                };
                eventually("the offset advances", || offset(&reader.run("INFO replication").text()) >= offset(&info));
            }
            "wait" => assert_eq!(writer.run("WAIT 1 0").int(), 1),
            _ => {
                primary.signal("KILL");
                reader.run("REPLICAOF NO ONE");
            }
        }
        assert_eq!(reader.run("MGET a b").strings(), ["1000", "10"], "{ending}");
    }
}

#[test]
fn by_default_only_a_standby_batches_reads() {
    let primary = Node::start(&["--data-cores", "1", "--repl-diskless-sync-delay", "0"]);
    let replica_of =
        |node: &Node| Node::start(&["--data-cores", "2", "--replicaof", "127.0.0.1", &node.port().to_string()]);
    for usage in
        ["GET a", "SCAN 0", "SUBSCRIBE news", "CLIENT TRACKING ON BCAST", "CONFIG SET batch-wait-us 0", "chain", "wait"]
    {
        let replica = replica_of(&primary);
        let (mut monitoring, mut client, mut writer) = (replica.connect(), replica.connect(), primary.connect());
        eventually("the replica is online", || monitoring.run("INFO").contains("master_link_status:up"));
        monitoring.run("DBSIZE");
        assert!(monitoring.run("INFO").contains("replica_read_delay_usec:1000\r"));
        let _chained = (usage == "chain").then(|| replica_of(&replica));
        match usage {
            "chain" => {}
            "wait" => ["INCR a", "WAIT 2 1"].into_iter().for_each(|line| _ = writer.run(line)),
            line => _ = client.run(line),
        }
        eventually(usage, || monitoring.run("INFO").contains("replica_read_delay_usec:0\r"));
    }
}
