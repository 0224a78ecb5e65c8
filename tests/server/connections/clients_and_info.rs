//! Client handling and reporting: unauthenticated clients, timeouts, log messages, and INFO during transactions and scripts.

mod metrics;

use crate::common::client::{Client, encode};
use crate::common::{Node, eventually};

const CORES: [&str; 2] = ["1", "3"];

#[test]
fn unauthenticated_pipeline_gets_noauth_replies() {
    for cores in CORES {
        let node = Node::start(&["--data-cores", cores, "--requirepass", "secret"]);
        let mut client = node.connect();
        client.send(&encode(&["GET", "x"]).repeat(400));
        for _ in 0..400 {
            assert_eq!(client.reply(), "-NOAUTH Authentication required.\r\n");
        }
        assert_eq!(client.run("AUTH secret"), "+OK\r\n");
    }
}

#[test]
fn forced_disconnects_are_logged() {
    for cores in CORES {
        let node = Node::start(&["--data-cores", cores, "--client-output-buffer-limit", "pubsub", "100000", "0", "0"]);
        let mut subscriber = node.connect();
        subscriber.run("CLIENT SETNAME deaf");
        subscriber.run("SUBSCRIBE news");
        let mut publisher = node.connect();
        let message = "x".repeat(1 << 20);
        eventually("the stalled subscriber is disconnected", || {
            publisher.call(&["PUBLISH", "news", &message]);
            !publisher.run("CLIENT LIST TYPE pubsub").contains("deaf")
        });
        let is_logged = |text: &str| {
            node.log().lines().any(|line| line.contains(" name=deaf ") && line.contains(text) && line.contains(" # "))
        };
        eventually("the reason is logged", || {
            is_logged("scheduled to be closed ASAP for overcoming of output buffer limits.")
        });

        assert_eq!(publisher.run("CONFIG SET client-query-buffer-limit 1048576 loglevel verbose"), "+OK\r\n");
        let mut oversized = node.connect();
        oversized.run("CLIENT SETNAME deaf");
        let _ = oversized
            .try_send(&[b"*2\r\n$4\r\nECHO\r\n$3000000\r\n\n\x1b[2J".to_vec(), vec![b'x'; 2_000_000]].concat());
        assert!(oversized.read_to_end().is_empty());
        eventually("the reason is logged", || is_logged("Closing client that reached max query buffer length: "));

        let mut malformed = node.connect();
        malformed.run("CLIENT SETNAME deaf");
        malformed.send(b"*1\r\nfoo\n\x1b[2J\r\n");
        assert!(malformed.read_to_end().contains("Protocol error"));
        eventually("the reason is logged", || {
            node.log().lines().any(|line| line.contains("Protocol error (expected '$', got 'f') from client: "))
        });
        assert!(!node.log().contains('\x1b'), "client input is escaped in the log");
    }
}

#[test]
fn timeout_exempts_monitors() {
    let node = Node::start(&["--data-cores", "2", "--timeout", "1"]);
    let mut monitors = node.connect();
    assert_eq!(monitors.run("MONITOR"), "+OK\r\n");
    // Wait until an ordinary idle client is disconnected, which shows that the timeout has elapsed.
    assert!(node.connect().read_to_end().is_empty());
    node.connect().run("SET a 1");
    assert!(monitors.reply().contains("\"SET\" \"a\" \"1\""));
}

#[test]
fn a_monitor_gets_nothing_after_its_quit() {
    for cores in CORES {
        let node = Node::start(&["--data-cores", cores]);
        let mut monitor = node.connect();
        assert_eq!(monitor.run("MONITOR"), "+OK\r\n");
        monitor.begin("QUIT");
        assert_eq!(monitor.read_to_end(), "+OK\r\n");
    }
}

#[test]
fn xreadgroup_block_ends_when_its_stream_expires() {
    for cores in CORES {
        let node = Node::start(&["--data-cores", cores]);
        let (mut reader, mut other) = (node.connect(), node.connect());
        for key in ["a0", "b0", "c1"] {
            assert_eq!(other.run(&format!("XGROUP CREATE {key} g $ MKSTREAM")), "+OK\r\n");
            reader.begin(&format!("XREADGROUP GROUP g x BLOCK 0 STREAMS {key} >"));
            eventually("the client blocks", || other.run("INFO clients").contains("blocked_clients:1\r\n"));
            assert_eq!(other.run(&format!("PEXPIRE {key} 20")).int(), 1);
            let error =
                format!("-NOGROUP No such key '{key}' or consumer group 'g' in XREADGROUP with GROUP option\r\n");
            assert_eq!(reader.reply(), error.as_str());
        }
    }
}

#[test]
fn client_reply_skip_drops_even_the_reply_of_reset() {
    for node in [Node::redis(&[]), Node::start(&["--data-cores", "1"])] {
        let mut client = node.connect();
        let lines: Vec<u8> =
            [&["CLIENT", "REPLY", "SKIP"][..], &["RESET"], &["PING"]].iter().flat_map(|line| encode(line)).collect();
        client.send(&lines);
        assert_eq!(client.reply(), "+PONG\r\n");
        client.send(&[encode(&["CLIENT", "REPLY", "OFF"]), encode(&["PING"]), encode(&["RESET"])].concat());
        assert_eq!(client.reply(), "+RESET\r\n");
    }
}

fn keys(client: &mut Client) -> String {
    let info = client.run("INFO keyspace").text();
    info.split("keys=").nth(1).map(|rest| rest.split(',').next().unwrap_or_default().to_owned()).unwrap_or_default()
}

#[test]
fn info_keyspace_is_consistent_during_transactions_and_scripts() {
    for cores in CORES {
        let node = Node::start(&["--data-cores", cores, "--busy-reply-threshold", "60000"]);
        let (mut client, mut other) = (node.connect(), node.connect());
        for number in 0..300 {
            client.run(&format!("SET key{number} 1"));
        }
        // INFO inside a transaction or script includes the changes made so far.
        client.run("MULTI");
        client.run("SET more 1");
        client.run("INFO keyspace");
        client.run("EXEC").contains("keys=301,").then_some(()).expect("a transaction sees all keys");
        let script = "redis.call('del','more') return redis.call('info','keyspace')";
        assert!(client.call(&["EVAL", script, "0"]).contains("keys=300,"));
        // Another client must not see the key count while the script has temporarily deleted a key.
        let script = "redis.call('del','key1') for i = 1, 2e6 do end redis.call('set','key1','1') return 'done'";
        client.send(&encode(&["EVAL", script, "0"]));
        let mut seen = Vec::new();
        eventually("the script ends", || {
            seen.push(keys(&mut other));
            assert!(!other.run("FUNCTION STATS").contains("BUSY"));
            other.run("INFO commandstats").contains("cmdstat_eval:calls=2")
        });
        seen.retain(|keys| keys != "300");
        assert!(seen.is_empty(), "{cores} cores: {seen:?}");
        assert_eq!(client.reply(), "$4\r\ndone\r\n");
    }
}

#[test]
fn info_has_every_field_of_redis_server() {
    let names = |node: &Node| -> Vec<String> {
        let text = node.connect().run("INFO everything").text();
        text.lines().filter_map(|line| Some(line.split_once(':')?.0.to_owned())).collect()
    };
    let ours = names(&Node::start(&["--data-cores", "1"]));
    let missing: Vec<String> = names(&Node::redis(&[])).into_iter().filter(|name| !ours.contains(name)).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn expire_and_set_refuse_times_out_of_range() {
    crate::common::differential::assert_same(
        "
        SET k v
        SET k v PX 9223372036854775807
        SET k v EX 9223372036854775807
        SET k v EX 9223372036854775
        SET k v EXAT 9223372036854776
        SETEX k 9223372036854775807 v
        PSETEX k 9223372036854775807 v
        GETEX k PX 9223372036854775807
        GETEX k EX 9223372036854775
        EXPIRE k 9223372036854775807
        EXPIRE k 9223372036854775
        EXPIRE k -9223372036854776
        PEXPIRE k 9223372036854775807
        EXPIREAT k 9223372036854776
        PTTL k
        EXPIRE k -9223372036854775
        EXISTS k
        SET k v
        PEXPIRE k -9223372036854775808
        EXISTS k
        SET k v
        PEXPIREAT k 9223372036854775807
        PEXPIRETIME k
        EXPIRETIME k
        SET k w KEEPTTL
        PEXPIRETIME k
        GETEX k PERSIST
        PEXPIRETIME k
        ",
    );
}

/// With `hz 1`, each connection would take a second to close if the idle core closed it only on its next tick.
#[test]
fn an_idle_node_closes_a_connection_without_sleeping_first() {
    let node = Node::start(&["--data-cores", "1", "--hz", "1"]);
    let began = std::time::Instant::now();
    for _ in 0..20 {
        let mut client = node.connect();
        client.begin("QUIT");
        assert_eq!(client.read_to_end(), "+OK\r\n");
    }
    assert!(began.elapsed().as_secs() < 10);
}
