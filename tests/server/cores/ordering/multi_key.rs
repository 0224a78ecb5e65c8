//! Multi-key commands and transactions on a standalone node with several cores.

use crate::common::client::{Client, encode};
use crate::common::{Node, eventually};

fn pipeline(client: &mut Client, lines: &[impl AsRef<str>]) -> Vec<String> {
    client.send(&Vec::from_iter(lines.iter().flat_map(|line| encode(&Vec::from_iter(line.as_ref().split(' '))))));
    lines.iter().map(|_| client.reply().text()).collect()
}

#[test]
fn commands_after_a_multi_key_command_get_the_replies_of_redis() {
    let nodes = [Node::start(&["--data-cores", "5"]), Node::start(&["--data-cores", "9"]), Node::redis(&[])];
    let gets = ["GET a"; 40].join(";");
    for (setup, rest) in [
        ("PING", "DEL a c;EXISTS a b c d;MSET a;MSET a 1 b;LPUSH b x;RENAME b e;MGET a b e"),
        ("PING", "MULTI;INCR a;LPOP b;MGET c d;EXEC;MULTI;EXEC;EXEC;MULTI;MULTI;INCR b;EXEC"),
        ("PING", "MULTI;INCR a;GET;EXEC;MULTI;INCR a;DISCARD;MULTI;INCR b;DBSIZE;BLPOP l m 0;EXEC"),
        ("PING", "SELECT 1;MSET a 7 b 8;MGET a b c;SELECT 0;RPUSH l a b;SORT l BY * GET *;BLPOP m l 0"),
        ("PING", &gets),
        ("WATCH e", "SET e 1;MULTI;INCR a;INCR b;EXEC"),
        ("ACL SETUSER u on nopass +@all ~a ~b ~c ~d -multi;AUTH u p", "DEL a e;MULTI;DEL a b;EXEC"),
        ("CONFIG SET maxmemory 1", "MGET a b;MSET a 1 b 2;DEL a b;MULTI;SET a 1;EXEC"),
    ] {
        let lines = format!("FLUSHALL;{setup};MSET a 1 b 2 c 3 d 4;{rest};MGET a b c d");
        let [five, nine, redis] = nodes.each_ref().map(|node| {
            let replies = pipeline(&mut node.connect(), &Vec::from_iter(lines.split(';')));
            // Compare only up to the first space, because the text after an error code can depend on the server's version.
            Vec::from_iter(replies.iter().map(|reply| reply.split(' ').next().unwrap().to_owned()))
        });
        assert_eq!([&five, &nine], [&redis; 2], "{lines}");
    }
}

#[test]
fn concurrent_pipelines_stay_atomic_and_are_counted_and_logged_once() {
    let args = ["--data-cores", "5", "--appendonly", "yes"];
    let mut node = Node::start(&args);
    std::thread::scope(|scope| {
        for mut client in [(); 6].map(|()| node.connect()) {
            scope.spawn(move || {
                let unit = ["MULTI", "INCR a", "INCR b", "INCR c", "EXEC", "INCR d", "MGET a b c"];
                for _ in 0..20 {
                    for replies in pipeline(&mut client, &unit.repeat(10)).chunks(unit.len()) {
                        let lines = Vec::from_iter(replies[6].lines());
                        assert_eq!([lines[4], lines[6]], [lines[2]; 2]);
                    }
                }
            });
        }
    });
    let stats = node.connect().run("INFO commandstats");
    for calls in ["multi:calls=1200,", "exec:calls=1200,", "mget:calls=1200,", "incr:calls=4800,"] {
        assert!(stats.contains(calls), "{stats:?}");
    }
    assert!(node.terminate().success());
    node.restart(&args);
    assert_eq!(node.connect().run("MGET a b c d").strings(), ["1200"; 4]);
}

#[test]
fn split_writes_reach_a_replica_and_its_aof_whole_and_without_locks() {
    let args = ["--data-cores", "5", "--appendonly", "yes", "--repl-diskless-sync-delay", "0"];
    let nodes = [Node::start(&args), Node::start(&args)];
    nodes[1].follow(&nodes[0]);
    let mut client = nodes[0].connect();
    let mut write = |lines: &[&str]| {
        pipeline(&mut client, lines);
        assert_eq!(client.run("WAITAOF 1 1 30000"), "*2\r\n:1\r\n:1\r\n");
    };
    write(&["SET e 1"]);
    let locks = nodes.each_ref().map(|node| node.info("shard_locks"));
    let lines = ["MSET a 1 b 2 c 3 a 4", "MULTI", "INCR d", "INCR a", "INCR b", "EXEC", "DEL c d b", "MSET b 1 c 1"];
    write(&lines);
    let text = Vec::from_iter(lines.iter().flat_map(|line| encode(&Vec::from_iter(line.split(' ')))));
    for (node, locks) in nodes.iter().zip(locks) {
        let files = std::fs::read_dir(node.folder().join("appendonlydir")).unwrap();
        let bytes = Vec::from_iter(files.flat_map(|file| std::fs::read(file.unwrap().path()).unwrap_or_default()));
        let logged = String::from_iter(
            String::from_utf8_lossy(&bytes).split_inclusive('\n').filter(|line| !line.starts_with('#')),
        );
        assert!(logged.contains(str::from_utf8(&text).unwrap()), "{logged}");
        assert!(node.connect().run("INFO commandstats").contains("mset:calls=2,"));
        assert_eq!(node.info("shard_locks"), locks);
    }
}

#[test]
fn keys_with_one_deadline_expire_together_for_concurrent_readers() {
    let node = Node::start(&["--data-cores", "5"]);
    let mut readers = ["a", "b", "c d", "a b c d", "d a"].map(|keys| (node.connect(), keys));
    let mut writer = node.connect();
    for _ in 0..60 {
        pipeline(&mut writer, &["MULTI", "SET a 1 PX 9", "SET b 1 PX 9", "SET c 1 PX 9", "SET d 1 PX 9", "EXEC"]);
        std::thread::scope(|scope| {
            for (client, keys) in &mut readers {
                scope.spawn(move || {
                    let counts = std::iter::repeat_with(|| client.run(&format!("EXISTS {keys}")).int());
                    counts
                        .take_while(|count| *count > 0)
                        .for_each(|count| assert_eq!(count as usize, keys.split(' ').count()));
                });
            }
        });
    }
}

#[test]
fn an_endless_script_leaves_no_write_half_done() {
    let args = ["--data-cores", "3", "--appendonly", "yes", "--busy-reply-threshold", "2000"];
    for (first, is_killable) in [("get", true), ("incr", false)] {
        let mut node = Node::start(&args);
        let (mut clients, script) =
            ([(); 6].map(|()| node.connect()), format!("redis.call('{first}',KEYS[1]) while ARGV[1] do end"));
        let (callers, admins) = clients.split_at_mut(3);
        // The first client is on another core than `a`, so its script and MSET form one round.
        callers.iter_mut().for_each(|client| _ = client.call(&["EVAL", &script, "1", "{a}n"]));
        let pipeline =
            [encode(&["EVAL", &script, "1", "{a}n", "loop"]), encode(&["MSET", "a", "1", "b", "1", "c", "1"])];
        callers[0].send(&pipeline.concat());
        eventually("the script is busy", || node.log().contains("Slow script detected"));
        if is_killable {
            assert_eq!(admins[0].run("SCRIPT KILL"), "+OK\r\n");
            assert!(callers[0].reply().contains("killed"));
            assert_eq!(callers[0].reply(), "+OK\r\n");
        }
        admins[1].send(&encode(&["SHUTDOWN", "NOSAVE"]));
        node.wait();
        node.restart(&args);
        assert_eq!(node.connect().run("EXISTS a b c").int(), if is_killable { 3 } else { 0 });
    }
}

#[test]
fn an_earlier_reply_does_not_wait_for_a_multi_key_command() {
    let node = Node::start(&["--data-cores", "5", "--ack-policy", "replicas 1", "--ack-timeout", "600000"]);
    let mut client = node.connect();
    client.send(&[encode(&["PING"]), encode(&["MSET", "a", "1", "b", "2"])].concat());
    assert_eq!(client.reply(), "+PONG\r\n");
}

#[test]
fn no_touch_applies_to_commands_transactions_and_scripts_on_any_core() {
    for cores in ["1", "5"] {
        let node = Node::start(&[
            "--data-cores",
            cores,
            "--maxmemory-policy",
            "allkeys-lfu",
            "--lfu-log-factor",
            "0",
            "--lfu-decay-time",
            "0",
        ]);
        let mut client = node.connect();
        let frequency = |client: &mut Client| client.run("OBJECT FREQ a").int();
        pipeline(&mut client, &["MSET a 1 b 2", "CLIENT NO-TOUCH ON"]);
        let before = frequency(&mut client);
        pipeline(&mut client, &["MGET a b", "MGET a b", "PING", "MULTI", "GET a", "GET b", "EXEC"]);
        // This script runs for several time slices.
        client.call(&["EVAL", "for i = 1, 2000000 do end return redis.call('get', 'a')", "0"]);
        node.connect().run("GET a");
        assert_eq!(frequency(&mut client), before + 1);
        pipeline(&mut client, &["MULTI", "TOUCH a b", "EXEC"]);
        assert_eq!(frequency(&mut client), before + 2);
    }
}

/// Returns how often stores have been locked. A lock is counted when it ends, which a query of all stores waits for.
pub(super) fn settled_locks(node: &Node) -> u64 {
    node.connect().run("MGET 0 1 2 3 4 5 6 7 8 9 a b c d e f g h i j k l m n o p q r s t u v w x y z");
    node.info("shard_locks").parse().unwrap()
}

fn locks_during(node: &Node, work: impl FnOnce()) -> u64 {
    let before = settled_locks(node);
    work();
    settled_locks(node) - before
}

#[test]
fn a_wake_up_locks_only_the_stores_of_its_waiters() {
    let node = Node::start(&["--data-cores", "8"]);
    let mut worker = node.connect();
    // Connections are spread over the cores, so the producers include the queue's owner.
    for mut producer in [(); 8].map(|()| node.connect()) {
        for (push, stores) in [(&["LPUSH d job"][..], 2), (&["MULTI", "SADD e d", "LPUSH d job", "EXEC"], 5)] {
            worker.send(&encode(&["BRPOP", "a", "d", "0"]));
            eventually("the worker blocks", || node.info("blocked_clients") == "1");
            let locks = locks_during(&node, || {
                assert_eq!(pipeline(&mut producer, &[push, &["LLEN d"]].concat()).pop().unwrap(), ":0\r\n");
                assert_eq!(worker.reply().strings(), ["d", "job"]);
            });
            assert!((2..=stores).contains(&locks), "{push:?} has locked {locks} stores");
        }
    }
}

#[test]
fn a_pipeline_shares_its_locks_and_gets_the_replies_of_redis() {
    let [node, redis] = [Node::start(&["--data-cores", "8"]), Node::redis(&[])];
    let moves = ["RPOPLPUSH a d"; 200];
    let others =
        "LLEN a;RENAME a;RPOPLPUSH d a;INCR d;BRPOPLPUSH d a 0;RENAME d e;RENAME e d;SELECT 1;RENAME a d;SELECT 0";
    let lines = [&["RPOPLPUSH a d"][..], &Vec::from_iter(others.split(';'))].concat().repeat(20);
    let fill = format!("RPUSH a {}", Vec::from_iter((0..300).map(|it| it.to_string())).join(" "));
    let run = |node: &Node, lines: &[&str]| pipeline(&mut node.connect(), lines);
    assert_eq!(run(&node, &[&fill]), run(&redis, &[&fill]));
    let locks = locks_during(&node, || assert_eq!(run(&node, &moves), run(&redis, &moves)));
    assert!((2..2 * moves.len() as u64).contains(&locks), "each command has locked its two stores");
    assert_eq!(run(&node, &lines), run(&redis, &lines));
    assert!(node.connect().run("INFO commandstats").contains("cmdstat_rpoplpush:calls=240,"));
}

#[test]
fn a_script_in_a_transaction_serves_a_waiter_before_the_next_command() {
    let node = Node::start(&["--data-cores", "8"]);
    let mut worker = node.connect();
    for mut producer in [(); 16].map(|()| node.connect()) {
        for push in ["EVAL redis.call('rpush',KEYS[1],'job') 1 a", "EVAL redis.call('rpush','a','job') 0"] {
            worker.send(&encode(&["BLPOP", "a", "d", "0"]));
            eventually("the worker blocks", || node.info("blocked_clients") == "1");
            assert_eq!(pipeline(&mut producer, &["MULTI", push, "EXEC", "LPOP a"])[3], "$-1\r\n", "{push}");
            assert_eq!(worker.reply().strings(), ["a", "job"]);
        }
    }
}
