//! Mistakes with `import` must destroy nothing, and must not end in the advice to switch.

use super::{SOURCE, import, reply, run_all};
use crate::administration::cluster_tool::fleet::*;
use crate::common::writer::CounterWriter;
use crate::common::{Node, eventually, program};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};

fn arguments(target: &Node, source: &Node, options: &str) -> String {
    format!("cluster import {} --from {} {options}", plain(target), plain(source))
}

fn run(target: &Node, source: &Node, options: &str) -> Result<String, String> {
    outcome(Command::new(program()).args(arguments(target, source, options).split_whitespace()))
}

/// Runs the tool on a pseudoterminal, on which `answer` is typed. Returns its output.
fn run_on_terminal(arguments: &str, answer: &str) -> String {
    let mut script = Command::new("script");
    script.args(["-qc", &format!("'{}' {arguments}", program()), "/dev/null"]);
    let mut script = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut input = script.stdin.take().unwrap();
    writeln!(input, "{answer}").unwrap();
    String::from_utf8(script.wait_with_output().unwrap().stdout).unwrap()
}

/// Returns a cluster with 100 keys, and one with a single key.
fn production_and_test() -> [Node; 2] {
    let nodes = [(); 2].map(|()| Node::start_cluster(&SOURCE));
    run_all(&nodes[0], "DEBUG POPULATE 100");
    run_all(&nodes[1], "SET test 1");
    nodes
}

fn keys(node: &Node) -> i64 {
    node.connect().run("DBSIZE").int()
}

#[test]
fn swapped_addresses_are_pointed_out() {
    let [production, test] = production_and_test();
    let error = run(&production, &test, "").unwrap_err();
    for part in ["target has 100 keys", "source has 1 keys", "0 writes", "may be swapped"] {
        assert!(error.contains(part) && !error.contains("--erase-target"), "{error}");
    }
    fails(run(&Node::redis(&[]), &test, ""), "may be swapped");

    let writer = CounterWriter::start(&production);
    fails(run(&production, &test, "--erase-target --until-idle 0"), "clients are writing to the target");
    writer.finish(&production);
    prints(run(&production, &test, "--erase-target --until-idle 0"), "complete, with 1 keys");
}

#[test]
fn erasing_is_confirmed_on_a_terminal() {
    let [production, test] = production_and_test();
    let swapped = arguments(&production, &test, "--erase-target --until-idle 0");
    for (options, answer, expected) in [("", "no", 100), ("", "yes", 1), (" --yes", "no", 1)] {
        run_all(&production, "DEBUG POPULATE 100");
        let output = run_on_terminal(&format!("{swapped}{options}"), answer);
        assert_eq!((keys(&production), output.contains("Type yes")), (expected, options.is_empty()), "{output}");
    }
    assert!(run_on_terminal(&swapped, "no").contains("Switch the clients"), "a plausible script is not asked");
}

#[test]
fn a_script_without_until_idle_fails_before_erasing() {
    let [production, test] = production_and_test();
    fails(run(&test, &production, "--erase-target"), "use --until-idle");
    assert_eq!(keys(&test), 1);
}

/// Starts a proxy of a Redis 6.2 server that reports version 5.0. Returns its port.
fn as_redis_5(node: &Node) -> u16 {
    let (listener, upstream) = (TcpListener::bind("127.0.0.1:0").unwrap(), plain(node));
    let port = listener.local_addr().unwrap().port();
    let forward = |mut from: TcpStream, mut to: TcpStream| {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            if let Some(at) = memchr::memmem::find(&buffer[..count], b"version:6.2") {
                buffer[at..][..11].copy_from_slice(b"version:5.0");
            }
            _ = to.write_all(&buffer[..count]);
        }
    };
    std::thread::spawn(move || {
        for client in listener.incoming().map(Result::unwrap) {
            let server = TcpStream::connect(&upstream).unwrap();
            for (from, to) in [(client.try_clone().unwrap(), server.try_clone().unwrap()), (server, client)] {
                std::thread::spawn(move || forward(from, to));
            }
        }
    });
    port
}

#[test]
fn an_unsupported_source_fails_before_erasing() {
    let (target, old) = (Node::redis_cluster(&[]), Node::redis_6_2(&[]));
    run_all(&target, "SET kept 1");
    let check = |source: &Node, options: &str, error| {
        source.connect().run("SET k 1");
        fails(run(&target, source, &format!("--erase-target --scan {options}")), error);
        assert_eq!(reply(&target, "EXISTS kept"), ":1\r\n", "{error}");
    };
    check(&Node::newer("redis-server", &[]), "", "RDB version");
    check(&Node::redis(&["--rename-command", "DUMP", ""]), "", "refuses DUMP");
    check(&old, &format!("--from 127.0.0.1:{}", as_redis_5(&old)), "runs Redis 5.0");
}

#[test]
fn conflicting_function_libraries_are_not_merged() {
    let (old, target) =
        ([(); 2].map(|()| Node::start(&crate::administration::cluster_tool::ARGS)), Node::start_cluster(&[]));
    Node::form_cluster(&old.each_ref(), 2);
    for node in &old {
        let code = format!("#!lua name=lib\nredis.register_function('f', function() return {} end)", node.port());
        node.connect().call(&["FUNCTION", "LOAD", &code]);
    }
    fails(run(&target, &old[0], "--until-idle 0"), "function library lib differs");
}

#[test]
fn every_node_of_the_target_needs_the_users() {
    let (fleet, source) = (Fleet::new(), Node::redis_6_2(&["--maxmemory-policy", "allkeys-lru", "--maxmemory", "1gb"]));
    let (nodes, user) = (fleet.cluster(1, 1, &[]), "ACL SETUSER app on >pass ~* &* +@all");
    run_all(&source, &format!("SET k 1,{user}"));
    let arguments = format!("{} --from {}", at(&nodes[0]), plain(&source));
    for node in &nodes {
        fails(import(&fleet, &arguments, drop), "user app of the source is missing");
        assert_eq!((keys(&nodes[0]), admin(node).run(user).text()), (0, "+OK\r\n".into()));
    }
    prints(fleet.run(&format!("import {arguments} --dry-run")), "allkeys-lru");
    let result = import(&fleet, &arguments, |_| run_all(&source, "ACL SETUSER late on >pass ~* +get"));
    fails(result.clone(), "user late of the source is missing");
    fails(result, "All data was copied");
}

#[test]
fn the_replicas_have_the_data_before_the_switch() {
    let (fleet, source) = (Fleet::new(), Node::redis(&SOURCE));
    let nodes = fleet.cluster(1, 1, &[]);
    run_all(&source, "SET k 1");
    run_all(&nodes[1], "AUTH ops secret,CONFIG SET masterauth wrong,CLIENT KILL TYPE master");
    eventually("the link is down", || reply(&nodes[1], "INFO").contains("link_status:down"));
    let mut tool =
        fleet.command(&format!("import {} --from {} --scan", at(&nodes[0]), plain(&source))).spawn().unwrap();
    let mut lines = std::io::BufRead::lines(std::io::BufReader::new(tool.stdout.take().unwrap()));
    assert!(lines.any(|line| line.unwrap().contains("to sync")));
    run_all(&nodes[1], "AUTH ops secret,CONFIG SET masterauth secret");
    assert!(tool.wait().unwrap().success());
    assert_eq!(keys(&nodes[1]), 1);
}

#[test]
fn a_broken_replica_is_reported_before_the_writes_stop() {
    let (fleet, source) = (Fleet::new(), Node::redis(&SOURCE));
    let nodes = fleet.cluster(1, 1, &[]);
    run_all(&source, "SET k 1");
    run_all(&nodes[1], "AUTH ops secret,CONFIG SET masterauth wrong,CLIENT KILL TYPE master");
    let output = fleet.run(&format!("import {} --from {} --until-idle 0", at(&nodes[0]), plain(&source))).unwrap();
    let (before, after) = output.split_once("Stop all writes").unwrap();
    assert!(
        [before, after].iter().all(|it| it.contains("may lack the data")) && !after.contains("to sync"),
        "{output}"
    );
}

#[test]
fn only_the_users_of_applications_are_required() {
    let target = Node::start_cluster(&[]);
    for source in [Node::redis(&[]), Node::redis_6_2(&[])] {
        let check = |rules: &str, options: &str| {
            run_all(&source, &format!("ACL SETUSER other reset on >pass {rules}"));
            run(&target, &source, &format!("--dry-run {options}"))
        };
        for rules in ["+psync +replconf +ping", "~* +psync +replconf", "+info +config|get"] {
            prints(check(rules, ""), "warning: user other");
        }
        for rules in ["~app:* +get", "allchannels +subscribe"] {
            fails(check(rules, ""), "--ignore-users");
            prints(check(rules, "--ignore-users"), "would copy");
        }
        run_all(&target, "ACL SETUSER other on >new ~app:* +get");
        prints(check("~app:* +get", ""), "has another password");
        run_all(&target, "ACL DELUSER other");
    }
}

#[test]
fn a_script_does_not_replace_a_cluster_in_use_with_a_small_idle_one() {
    let [production, test] = production_and_test();
    let run_while_reading = || {
        std::thread::scope(|scope| {
            let mut reader = production.connect();
            let tool = scope.spawn(|| run(&production, &test, "--erase-target --until-idle 0"));
            while !tool.is_finished() {
                reader.run("GET key:1");
            }
            tool.join().unwrap()
        })
    };
    fails(run_while_reading(), "clients are reading the target");
    assert_eq!(keys(&production), 100);
    run_all(&test, "DEBUG POPULATE 20");
    prints(run_while_reading(), "complete, with 21 keys");
}
