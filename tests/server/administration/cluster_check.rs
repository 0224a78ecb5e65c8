//! Tests `coreslot cluster check` against real nodes. The thresholds of the health rules are tested in `node::health`.

use crate::common::writer::CounterWriter;
use crate::common::{Node, eventually, program};
use serde_json::Value;
use std::process::Command;

const ARGS: [&str; 4] = ["--cluster-enabled", "yes", "--repl-diskless-sync-delay", "0"];

/// Runs `coreslot cluster check` against `node`. Returns the exit status and the standard output.
fn check(node: &Node, options: &str) -> (i32, String) {
    let mut command = Command::new(program());
    command.args(["cluster", "check", &format!("127.0.0.1:{}", node.port())]).args(options.split_whitespace());
    let output = command.env_remove("REDISCLI_AUTH").output().unwrap();
    let [report, errors] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    // The output must contain neither the password nor its SHA-256, which starts with 2bb80d537.
    assert!(
        ["secret", "2bb80d537"].iter().all(|part| !report.contains(part) && !errors.contains(part)),
        "{report}{errors}"
    );
    (output.status.code().unwrap(), report)
}

/// Repeats the check until it reports exactly the health rules in `expected`, a space-separated list. Returns the findings.
fn await_rules(node: &Node, options: &str, expected: &str) -> Vec<Value> {
    let mut findings = Vec::new();
    eventually(&format!("the findings are [{expected}]"), || {
        let (status, report) = check(node, &format!("--json {options}"));
        let latest = serde_json::from_str::<Value>(&report).unwrap()["findings"].as_array().unwrap().clone();
        if latest != findings {
            println!("{latest:?}");
        }
        findings = latest;
        assert_eq!(status, i32::from(!findings.is_empty()));
        let mut rules = Vec::from_iter(findings.iter().map(|finding| finding["rule"].as_str().unwrap()));
        rules.dedup();
        rules.join(" ") == expected
    });
    findings
}

fn run(node: &Node, line: &str) {
    let reply = node.connect().run(line);
    assert!(!reply.starts_with(b"-"), "{line}: {reply:?}");
}

#[test]
fn a_cluster_in_three_zones_is_healthy_until_it_is_damaged() {
    let start = |zone| Node::start(&[&ARGS[..], &["--data-cores", "1", "--availability-zone", zone]].concat());
    let nodes = ["a", "b", "c", "b", "c", "a"].map(start);
    let seed = &nodes[0];
    Node::form_cluster(&nodes.each_ref(), 3);
    await_rules(seed, "", "no-replica placement");
    (0..3).for_each(|shard| run(&nodes[shard + 3], &format!("CLUSTER REPLICATE {}", nodes[shard].id())));
    await_rules(seed, "", "");
    let writer = CounterWriter::start(seed);
    assert_eq!(check(seed, "--timeout 30"), (0, "no problems found on 6 nodes\n".into()));
    writer.finish(seed);

    // Cause several faults, then check that the commands suggested in the findings repair them.
    let obstacle = nodes[1].folder().join("dump.rdb");
    std::fs::create_dir(&obstacle).unwrap();
    run(&nodes[1], "BGSAVE");
    run(&nodes[2], "CONFIG SET maxmemory 1");
    run(&nodes[4], "CONFIG SET notify-keyspace-events Ex");
    run(seed, &format!("CLUSTER SETSLOT 7 MIGRATING {}", nodes[1].id()));
    let findings = await_rules(seed, "", "memory persistence open-slots settings");
    std::fs::remove_dir(&obstacle).unwrap();
    for finding in findings {
        let (_, command) = finding["fix"].as_str().unwrap().rsplit_once(": ").unwrap();
        let output = Command::new("sh").args(["-c", command]).output().unwrap();
        assert!(output.status.success(), "{command}: {output:?}");
    }
    await_rules(seed, "", "");

    nodes[1..3].iter().for_each(|node| node.signal("STOP"));
    let (status, report) = check(seed, "--timeout 0.5");
    assert!(status == 1 && report.contains("timed out"), "{report}");
    nodes[1].signal("KILL");
    run(seed, "CONFIG SET cluster-node-timeout 500");
    let options = "--timeout 0.5 --ignore settings,replica-link";
    let findings = await_rules(seed, options, "cluster-down quorum coverage node-down");
    assert!(findings[0]["fix"].as_str().unwrap().ends_with(&format!("cluster recover 127.0.0.1:{}", seed.port())));
}

#[test]
fn users_are_compared_across_servers_where_permitted() {
    // Redis 8 and Valkey cannot share a cluster.
    std::thread::scope(|scope| {
        scope.spawn(|| compare_users_with("redis-server", "redis 8"));
        compare_users_with("valkey-server", "valkey 9");
    });
}

fn compare_users_with(program: &str, version: &str) {
    let nodes = [Node::start(&ARGS), Node::redis(&ARGS), Node::newer(program, &ARGS)];
    Node::form_cluster(&nodes.each_ref(), 3);
    for node in &nodes {
        run(node, "ACL SETUSER watcher on >secret ~a* +info +cluster|info +cluster|nodes");
        run(node, "CONFIG SET masterauth secret");
    }
    let options = "--ignore no-replica,placement";
    let versions = await_rules(&nodes[2], options, "versions")[0].to_string();
    assert!(["coreslot ", "redis 7", version].iter().all(|name| versions.contains(name)), "{versions}");
    run(&nodes[1], "ACL SETUSER watcher >secret2");
    let findings = await_rules(&nodes[0], options, "users versions");
    assert_eq!(findings[0]["nodes"], serde_json::json!([format!("127.0.0.1:{}", nodes[1].port())]));
    let (status, report) = check(&nodes[0], &format!("{options},versions --user watcher -a secret --timeout 30"));
    assert!(
        status == 0 && report.contains("not checked: settings") && report.contains("not checked: users"),
        "{report}"
    );
}

#[test]
fn a_cluster_that_cannot_be_queried_is_never_healthy() {
    let mut node = Node::start(&["--rename-command", "AUTH", "LOGIN"]);
    assert!(check(&node, "").1.contains("not checked: slots and topology"));
    assert!(check(&node, "-a secret").1.contains("unknown command"));
    assert_eq!(["--ignore nothing", "--timeout 0"].map(|options| check(&node, options).0), [2, 1]);
    node.terminate();
    await_rules(&node, "--ignore unreachable", "unreachable");
}

#[test]
fn a_missing_search_index_is_reported_until_it_has_spread() {
    let nodes = [(); 2].map(|()| Node::start(&[&ARGS[..], &["--enable-debug-command", "yes"]].concat()));
    Node::form_cluster(&nodes.each_ref(), 2);
    // Definitions travel in module packets.
    run(&nodes[1], "DEBUG DROP-CLUSTER-PACKET-FILTER 9");
    run(&nodes[0], "FT.CREATE books SCHEMA a TAG");
    let options = "--ignore no-replica,placement";
    let expected = format!("search index books is missing on 127.0.0.1:{}, so its queries fail", nodes[1].port());
    assert_eq!(await_rules(&nodes[0], options, "indexes")[0]["problem"], expected);
    assert!(nodes[0].connect().run("FT.SEARCH books *").contains("has another definition"));
    run(&nodes[1], "DEBUG DROP-CLUSTER-PACKET-FILTER -1");
    await_rules(&nodes[0], options, "");
}

#[test]
fn function_libraries_are_compared_between_shards() {
    // The last node has no slots, so it needs no libraries.
    let nodes = [Node::start(&ARGS), Node::redis(&ARGS), Node::start(&ARGS), Node::start(&ARGS)];
    Node::form_cluster(&nodes.each_ref(), 3);
    let load = |node: &Node, result: u8| {
        let code = format!("#!lua name=billing\nredis.register_function('f', function() return {result} end)");
        assert!(node.connect().call(&["FUNCTION", "LOAD", "REPLACE", &code]).contains("billing"));
    };
    let options = "--ignore no-replica,placement,versions";
    nodes[..2].iter().for_each(|node| load(node, 1));
    for (state, next) in [("is missing", 2), ("has different code", 1)] {
        let expected = format!("function library billing {state} on 127.0.0.1:{}", nodes[2].port());
        assert_eq!(await_rules(&nodes[0], options, "functions")[0]["problem"], expected);
        load(&nodes[2], next);
    }
    await_rules(&nodes[0], options, "");
    run(&nodes[1], "ACL SETUSER default -function");
    let (status, report) = check(&nodes[0], &format!("{options},users --timeout 30"));
    assert!(status == 0 && report.contains("not checked: function libraries"), "{report}");
}
