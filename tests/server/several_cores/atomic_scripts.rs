//! A script is atomic, also when it runs for several time slices.

use crate::common::{Node, eventually};

/// Runs for several time slices.
const WORK: &str = "for i = 1, 400000 do end";

#[test]
fn a_long_script_in_a_transaction_reaches_the_replica_and_the_aof_in_order() {
    for cores in ["1", "3"] {
        let args = ["--data-cores", cores, "--appendonly", "yes", "--repl-diskless-sync-delay", "0"];
        let mut primary = Node::start(&args);
        let replica = Node::start(&["--data-cores", cores, "--replicaof", "127.0.0.1", &primary.port().to_string()]);
        let mut client = primary.connect();
        client.run("RPUSH list old");
        eventually("the replica is online", || client.run("WAIT 1 100") == ":1\r\n");
        // INFO suspends the script for a query.
        let script = format!(
            "for i = 1, 5000 do redis.call('rpush', KEYS[1], i) end {WORK} redis.call('info') \
            redis.call('rpush', KEYS[1], 5001)"
        );
        client.run("MULTI");
        client.run("DEL list");
        client.call(&["EVAL", &script, "1", "list"]);
        client.run("RPUSH list 5002");
        assert_eq!(client.run("EXEC"), "*3\r\n:1\r\n$-1\r\n:5002\r\n");
        assert_eq!(client.run("WAIT 1 0"), ":1\r\n");
        assert!(client.run("INFO commandstats").contains("cmdstat_eval:calls=1,"));

        let expected: Vec<String> = (1..=5002).map(|number| number.to_string()).collect();
        assert!(replica.connect().run("LRANGE list 0 -1").strings() == expected, "the replica differs");
        assert!(primary.terminate().success());
        primary.restart(&args);
        assert!(primary.connect().run("LRANGE list 0 -1").strings() == expected, "the AOF differs");
    }
}
