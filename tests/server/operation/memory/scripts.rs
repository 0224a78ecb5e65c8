//! The memory of scripts and functions.

use super::{MIB, info};
use crate::common::client::Client;
use crate::common::{Node, eventually};

/// Returns a script of about 8 KB.
fn script(number: i64) -> String {
    format!("local text = '{number}{}' return {number}", "x".repeat(7900))
}

fn evaluate(client: &mut Client, numbers: std::ops::Range<i64>) {
    numbers.for_each(|n| assert_eq!(client.call(&["EVAL_RO", &script(n), "1", &n.to_string()]).int(), n));
}

fn sha(number: i64) -> String {
    sha1_smol::Sha1::from(script(number)).digest().to_string()
}

#[test]
fn scripts_are_cached_once_and_evicted_under_pressure() {
    for cores in ["1", "3"] {
        let node = Node::start_cluster(&["--data-cores", cores]);
        let mut client = node.connect();
        client.call(&["SCRIPT", "LOAD", &script(0)]);
        evaluate(&mut client, 0..600);
        assert_eq!(info(&node, "number_of_cached_scripts"), 600);
        assert!((4_700_000..5_400_000).contains(&info(&node, "used_memory_scripts")));
        eventually("compiled forms are bounded", || info(&node, "used_memory_lua") < 4 * MIB);
        assert_eq!(client.run(&format!("EVALSHA {} 1 a", sha(1))).int(), 1);

        client.run("CONFIG SET maxmemory 4mb");
        for key in 0..20 {
            assert_eq!(client.call(&["SET", &key.to_string(), &"x".repeat(100_000)]), "+OK\r\n");
        }
        eventually("scripts make room", || info(&node, "used_memory_scripts") < 2_300_000);
        assert_eq!(client.call(&["SCRIPT", "EXISTS", &sha(0), &sha(1), &sha(2)]), "*3\r\n:1\r\n:1\r\n:0\r\n");
        for key in ["a", "b", "c"] {
            assert_eq!(client.call(&["EVALSHA", &sha(0), "1", key]).int(), 0);
        }
    }
}

#[test]
fn cached_scripts_do_not_evict_keys_or_fill_replica() {
    for cores in ["1", "3"] {
        let args = ["--data-cores", cores, "--maxmemory", "1300kb", "--maxmemory-policy", "allkeys-lru"];
        let primary = Node::start(&[&args[..], &["--repl-diskless-sync-delay", "0"]].concat());
        let replica = Node::start(&[&args[..], &["--replicaof", &format!("127.0.0.1 {}", primary.port())]].concat());
        primary.connect().run("MSET a 1 b 2 c 3");
        eventually("the replica has the keys", || replica.connect().run("DBSIZE") == ":3\r\n");
        for node in [&primary, &replica] {
            evaluate(&mut node.connect(), 0..200);
            assert!(info(node, "used_memory_scripts") < 1_400_000);
            assert_eq!(node.connect().run("DBSIZE").int(), 3);
        }
    }
}

#[test]
fn function_libraries_count_towards_the_limit() {
    for cores in ["1", "3"] {
        let node = Node::start(&["--data-cores", cores, "--maxmemory", "1mb"]);
        let mut client = node.connect();
        let library = |n| format!("#!lua name=l{n}\nredis.register_function('f{n}', function() {} end)", script(n));
        assert!((0..200).any(|n| client.call(&["FUNCTION", "LOAD", &library(n)]).starts_with(b"-OOM")));
        client.run("FUNCTION FLUSH");
        eventually("the libraries are freed", || info(&node, "used_memory_functions") == 0);
    }
}

#[test]
fn idle_interpreter_collects_its_garbage() {
    for cores in ["1", "3"] {
        let node = Node::start(&["--data-cores", cores, "--hz", "100"]);
        let script = "local t, s = {}, ('x'):rep(1e4) for i = 1, 1000 do t[i] = s .. i end return #t";
        assert_eq!(node.connect().call(&["EVAL", script, "0"]).int(), 1000);
        eventually("the garbage is freed", || info(&node, "used_memory_lua") < MIB);
    }
}
