//! A script is atomic, even if it runs for several time slices.

use crate::common::client::encode;
use crate::common::{Node, eventually};
use std::time::Duration;

/// A Lua loop that runs for several time slices.
const WORK: &str = "for i = 1, 200000 do end";

#[test]
fn a_long_script_in_a_transaction_reaches_the_replica_and_the_aof_in_order() {
    for cores in ["1", "3"] {
        let args = ["--data-cores", cores, "--appendonly", "yes", "--repl-diskless-sync-delay", "0"];
        let mut primary = Node::start(&args);
        let replica = Node::start(&["--data-cores", cores, "--replicaof", "127.0.0.1", &primary.port().to_string()]);
        let mut client = primary.connect();
        client.run("RPUSH list old");
        eventually("the replica is online", || client.run("WAIT 1 100") == ":1\r\n");
        // Calling INFO suspends the script while the node collects the reply.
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

#[test]
fn no_key_is_evicted_during_a_script() {
    for cores in ["1", "3"] {
        let node = Node::start(&["--data-cores", cores, "--maxmemory", "8mb", "--maxmemory-policy", "allkeys-lru"]);
        let (mut client, mut others) = (node.connect(), [(); 6].map(|()| node.connect()));
        let script = format!(
            "for i = 1, 20 do redis.call('setrange', 'k' .. i, 1000000, 'x') end for j = 1, 30 do {WORK} end \
             local found = 0 for i = 1, 20 do found = found + redis.call('exists', 'k' .. i) end return found"
        );
        client.send(&encode(&["EVAL", &script, "0"]));
        while !client.is_readable_within(Duration::from_millis(1)) {
            // Queueing a command triggers the `maxmemory` check without locking a shard.
            for other in &mut others {
                ["MULTI", "SET other 1", "DISCARD"].into_iter().for_each(|line| _ = other.run(line));
            }
        }
        assert_eq!(client.reply(), ":20\r\n");
    }
}

#[test]
fn no_key_expires_during_a_script() {
    for cores in ["1", "3"] {
        let node = Node::start(&["--data-cores", cores]);
        let script = format!(
            "redis.call('set', 'k', 1, 'px', 1) for j = 1, 10 do {WORK} end \
             return {{redis.call('randomkey'), #redis.call('keys', '*'), redis.call('exists', 'k')}}"
        );
        assert_eq!(node.connect().call(&["EVAL", &script, "0"]), "*3\r\n$1\r\nk\r\n:1\r\n:1\r\n");
    }
}

/// Runs concurrent scripts that increment a counter before and after one of `calls`. Asserts that both increments happen.
fn assert_never_interrupted(header: &str, calls: &[&str]) {
    for cores in ["1", "3"] {
        let node = Node::start_cluster(&["--data-cores", cores]);
        let mut clients = [(); 16].map(|()| node.connect());
        for round in 0..12 {
            for (number, client) in clients.iter_mut().enumerate() {
                let script = format!(
                    "{header}redis.call('incr', KEYS[1]) {WORK} if ARGV[2] == '1' then {} end \
                     return redis.call('incr', KEYS[1]) -- {} {number}",
                    calls[number % calls.len()],
                    round / 2
                );
                // Each script skips its entry of `calls` on its first run, so that it appears to access only its declared slot.
                let (key, other, calls) = (format!("c{number}"), format!("c{}", number + round), round % 2);
                client.send(&encode(&["EVAL", &script, "1", &key, &other, &calls.to_string()]));
            }
            clients.iter_mut().for_each(|client| assert_eq!(client.reply().text(), format!(":{}\r\n", 2 * round + 2)));
        }
    }
}

#[test]
fn scripts_with_undeclared_keys_are_not_interrupted() {
    assert_never_interrupted("", &["redis.call('get', ARGV[1])", ""]);
}

#[test]
fn scripts_that_only_look_confined_are_not_interrupted() {
    assert_never_interrupted("#!lua\n", &["redis.call('cluster', 'keyslot', 'a')", "redis.call('dbsize')"]);
    assert_never_interrupted("", &["local k=KEYS[1] local x=1. k=ARGV[1] redis.call('get', k)"]);
}

#[test]
fn a_script_on_a_replica_does_not_see_the_flush_of_a_full_sync() {
    for cores in ["1", "3"] {
        let args = [
            "--cluster-enabled",
            "yes",
            "--data-cores",
            cores,
            "--repl-diskless-sync-delay",
            "0",
            "--enable-debug-command",
            "yes",
        ];
        let (primary, replica) = (Node::start(&args), Node::start(&args));
        Node::form_cluster(&[&primary, &replica], 1);
        let (mut writer, mut reader) = (primary.connect(), replica.connect());
        // On three cores, `a` and `c` are in different shards.
        writer.run("SET c value");
        reader.run(&format!("CLUSTER REPLICATE {}", primary.id()));
        reader.run("READONLY");
        eventually("the replica has the key", || reader.run("GET c").contains("value"));
        assert_eq!(writer.run("DEBUG CHANGE-REPL-ID"), "+OK\r\n");
        writer.run("CLIENT KILL TYPE replica");
        let mut number = 0;
        eventually("the second full sync has finished", || {
            number += 1;
            let script = format!("for j = 1, 100 do {WORK} end return redis.call('get', ARGV[1]) -- {number}");
            let reply = reader.call(&["EVAL", &script, "1", "a", "c"]);
            assert!(reply.contains("value") || reply.starts_with(b"-LOADING"), "{reply:?}");
            writer.run("INFO stats").contains("sync_full:2") && reader.run("INFO").contains("master_link_status:up")
        });
    }
}
