//! Some stream commands are propagated in a rewritten form. Replicas and the AOF must still end up with the primary's data.

use crate::cluster::slot_migration::{args, state};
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
        client.run_all("XGROUP CREATE s g 0 MKSTREAM ENTRIESREAD 0; XGROUP CREATE t g 0 MKSTREAM ENTRIESREAD 9");
        (0..1000).for_each(|_| client.run_all("XADD s * f v"));
        for lag in [400, 0] {
            client.run_all("XREADGROUP GROUP g c COUNT 600 STREAMS s >");
            for replica in &replicas {
                replica.catch_up(&node);
                let groups = replica.connect().run("XINFO GROUPS s");
                assert!(groups.contains(&format!("lag\r\n:{lag}\r\n")), "{groups:?}");
                assert!(replica.connect().run("XINFO GROUPS t").contains("entries-read\r\n:0\r\n"));
            }
        }
    }
}

#[test]
fn slot_migration_keeps_the_counters_and_the_pending_entries_of_removed_messages() {
    let read =
        "XGROUP CREATE @ g 0; XGROUP CREATE @ h 2; XREADGROUP GROUP g a STREAMS @ >; XREADGROUP GROUP h b STREAMS @ >";
    // Each case is a number of entries, and what happens after they are read. Valkey cannot represent the last one.
    let cases = [
        (5, "XTRIM @ MAXLEN 2"),
        (5, "XTRIM @ MAXLEN 0"),
        (6, "XACK @ g 3; XDEL @ 1 3 4 6"),
        (5, "XTRIM @ MAXLEN 1; XSETID @ 5 ENTRIESADDED 1"),
        (5000, "XTRIM @ MAXLEN 2000; XDEL @ 4000 5000"),
        (1, "XADD @ 9 f v; XDEL @ 9; XSETID @ 5"),
    ];
    let state_of = |node: &Node, case: usize| {
        let text = node.connect().run(&format!("XINFO STREAM {{b}}{case} FULL COUNT 0")).text();
        let lines = Vec::from_iter(text.lines().filter(|line| !line.starts_with(['*', '$'])));
        let may_differ = |name: &str| name.starts_with("radix-tree") || name.ends_with("-time") || name == "lag";
        Vec::from_iter(lines.windows(2).filter(|pair| !may_differ(pair[0])).map(|pair| pair[1].to_owned()))
    };
    let valkey = Node::newer("valkey-server", &["--cluster-enabled", "yes"]);
    for (cores, target, count) in
        [("1", Node::start(&args("3")), 6), ("3", Node::start(&args("1")), 6), ("1", valkey, 5)]
    {
        let source = Node::start(&args(cores));
        Node::form_cluster(&[&source, &target], 2);
        let mut client = source.connect();
        for (case, (entries, lines)) in cases[..count].iter().enumerate() {
            let (key, fill) =
                (format!("{{b}}{case}"), "for id = 1, ARGV[1] do redis.call('xadd', KEYS[1], id, 'f', 'v') end");
            client.call(&["EVAL", fill, "1", &key, &entries.to_string()]);
            client.run_all(&format!("{read}; {lines}").replace('@', &key));
        }
        let expected = Vec::from_iter((0..count).map(|case| state_of(&source, case)));
        client.run_all(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3300 3300 NODE {}", target.id()));
        eventually("the migration ends", || ["success", "failed"].contains(&&*state(&source)));
        assert_eq!(state(&source), "success");
        (0..count).for_each(|case| assert!(state_of(&target, case) == expected[case], "{:?}", cases[case]));
    }
}
