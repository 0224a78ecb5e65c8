//! `coreslot cluster compare`, run through `scripts/compare`.

use super::fleet::{fails, outcome, plain, prints};
use super::import::run_all;
use super::{ARGS, tool};
use crate::common::{Node, eventually, program};
use std::process::Command;

/// Returns the script's exit status and standard output.
fn compare(nodes: &[Node; 2]) -> (Option<i32>, String) {
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/compare"));
    command.env("CORESLOT", program()).env("REDISCLI_AUTH", "secret");
    let output = command.args(nodes.iter().map(|node| format!("127.0.0.1:{}", node.port()))).output().unwrap();
    (output.status.code(), String::from_utf8(output.stdout).unwrap())
}

#[test]
fn reports_changed_missing_and_extra_keys_and_functions() {
    let nodes = [(); 2].map(|()| Node::start(&["--requirepass", "secret"]));
    let mut clients = nodes.each_ref().map(Node::connect);
    for client in &mut clients {
        for line in ["AUTH secret", "SET same 1", "SELECT 3", "MSET changé 1 missing 1 ttl 1"] {
            assert_eq!(client.run(line), "+OK\r\n");
        }
    }
    assert_eq!(compare(&nodes), (Some(0), "4 keys were compared, value by value: none differ\n".into()));

    for line in ["SET changé 2", "RENAME missing extra", "SET ttl 1 EX 9999"] {
        assert_eq!(clients[1].run(line), "+OK\r\n");
    }
    let library = "#!lua name=lib\nredis.register_function('f', function() end)";
    assert_eq!(clients[1].call(&["FUNCTION", "LOAD", library]), "$3\r\nlib\r\n");
    let (status, output) = compare(&nodes);
    let mut lines = Vec::from_iter(output.lines());
    lines[1..].sort_unstable();
    let expected = vec![
        "5 keys were compared, value by value: 5 differ",
        "  differs: changé in database 3",
        "  differs: extra in database 3",
        "  differs: missing in database 3",
        "  differs: the functions",
        "  differs: ttl in database 3",
    ];
    assert_eq!((status, lines), (Some(1), expected));
}

#[test]
fn names_a_database_that_one_server_lacks() {
    let nodes = [Node::start(&[]), Node::start(&ARGS)];
    let mut client = nodes[0].connect();
    for line in ["SELECT 3", "SET k 1"] {
        assert_eq!(client.run(line), "+OK\r\n");
    }
    let error = tool("compare", &nodes).unwrap_err();
    assert!(error.contains("has no database 3") && !error.contains("no progress"), "{error}");
}

#[test]
fn only_frequent_writes_excuse_a_difference() {
    let nodes = [(); 2].map(|()| Node::start_cluster(&[]));
    let mut clients = nodes.each_ref().map(Node::connect);
    for client in &mut clients {
        assert_eq!(client.run("ACL SETUSER default >secret -@all +@read +@connection +info +incr"), "+OK\r\n");
    }
    let writer = &mut clients[0];
    assert_eq!((writer.run("INCR {k}hot").int(), writer.run("INCR {k}cold").int()), (1, 1));
    let found = std::thread::scope(|scope| {
        let comparison = scope.spawn(|| compare(&nodes));
        for round in (0..).take_while(|_| !comparison.is_finished()) {
            assert!(writer.run(if round == 200 { "INCR {k}cold" } else { "INCR {k}hot" }).int() > 1);
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        comparison.join().unwrap()
    });
    let summary = "2 keys were compared, value by value: 1 differ; 1 were being written all the time";
    assert_eq!(found, (Some(1), format!("{summary}\n  differs: {{k}}cold in database 0\n")));
}

/// Returns standard output followed by standard error.
fn run(original: &Node, copy: &Node, options: &str) -> Result<String, String> {
    let arguments = format!("cluster compare {} {} {options}", plain(original), plain(copy));
    outcome(Command::new(program()).args(arguments.split_whitespace()))
}

#[test]
fn a_server_is_not_compared_with_itself() {
    let node = [Node::start_cluster(&[])];
    fails(tool(&format!("compare 127.0.0.1:{}", node[0].core_port(0)), &node), "are the same server");
    fails(run(&node[0], &node[0], "--clusters"), "are the same server");
}

#[test]
fn the_whole_state_of_streams_is_compared() {
    let nodes = ["1", "3"].map(|cores| Node::start(&["--data-cores", cores]));
    let cases = [
        ("same", "XACK % g 1"),
        ("pending", "XACK % g 100#"),
        ("owner", "XCLAIM % g bob 0 # JUSTID"),
        ("deliveries", "XCLAIM % g alice 0 1 RETRYCOUNT #"),
        ("consumer", "XGROUP CREATECONSUMER % g idle#"),
        ("last", "XSETID % 200#"),
        ("added", "XSETID % 2000 ENTRIESADDED 200#"),
        ("deleted", "XSETID % 2000 MAXDELETEDID 0-#"),
        ("read", "XGROUP SETID % g 5 ENTRIESREAD #"),
        ("idempotency", "XCFGSET % IDMP-MAXSIZE #"),
    ];
    for (node, number) in nodes.iter().zip(["1", "2"]) {
        for (key, change) in cases {
            let script = "for i = 1, ARGV[1] do redis.call('xadd', KEYS[1], i, 'f', i) end";
            node.connect().call(&["EVAL", script, "1", key, if key == "pending" { "1002" } else { "5" }]);
            let lines = format!("XGROUP CREATE % g 0,XREADGROUP GROUP g alice STREAMS % >,{change}");
            run_all(node, &lines.replace('%', key).replace('#', number));
        }
    }
    let output = run(&nodes[0], &nodes[1], "").unwrap_err();
    for (key, _) in cases {
        assert_eq!(output.contains(&format!("differs: {key} in")), key != "same", "{key}: {output}");
    }
}

#[test]
fn ttls_and_pending_entries_are_compared_with_redis_6_2() {
    let (old, new) = (Node::redis_6_2(&[]), Node::start(&[]));
    for node in [&old, &new] {
        run_all(node, "HSET same f 1,EXPIREAT same 4000000000,HSET field f 1,SETEX lost 900 1,SETEX longer 900 1");
    }
    for (node, consumer) in [(&old, "alice"), (&new, "bob")] {
        run_all(node, &format!("XADD x 1 f 1,XGROUP CREATE x g 0,XREADGROUP GROUP g {consumer} STREAMS x >"));
    }
    run_all(&new, "HEXPIRE field 900 FIELDS 1 f,PERSIST lost,EXPIRE longer 2000");
    let keys = ["field", "longer", "lost", "x"].map(|key| format!("  differs: {key} in database 0\n"));
    fails(run(&old, &new, ""), &format!(": 4 differ\n{}", keys.concat()));
}

#[test]
fn state_that_redis_does_not_replicate_is_only_a_warning() {
    let args = ["--repl-diskless-sync-delay", "0"];
    let newer = ["redis-server", "valkey-server"].map(|name| Node::newer(name, &args));
    for (index, primary) in [Node::redis_6_2(&args), Node::redis(&args)].iter().chain(&newer).enumerate() {
        run_all(primary, "XADD x 1 f 1,XADD x 2 f 2,XADD x 3 f 3,XDEL x 2,XGROUP CREATE x g 0,PFADD sketch a b");
        let replica = Node::start(&[&format!("--replicaof 127.0.0.1 {}", primary.port())]);
        eventually("the replica has synced", || replica.connect().run("INFO").contains("link_status:up"));
        run_all(&replica, "PFCOUNT sketch");
        run_all(primary, "XREADGROUP GROUP g alice STREAMS x >,XREADGROUP GROUP g alice STREAMS x 0");
        run_all(
            primary,
            "XREADGROUP GROUP g idle STREAMS x >,XAUTOCLAIM x g other 900000 0,XDEL x 1,XCLAIM x g bob 0 1",
        );
        prints(run(primary, &replica, ""), if index < 2 { "1 keys differ in idle consumers" } else { "none differ" });
    }
}

#[test]
fn a_relative_ttl_may_end_later_by_the_lag() {
    let (old, new) = (Node::redis_6_2(&[]), Node::start(&[]));
    run_all(&old, "SET k 1 PXAT 4000000000000");
    run_all(&new, "SET k 1 PXAT 4000000003000");
    let has_run_for = |seconds| new.connect().run("INFO").contains(&format!("uptime_in_seconds:{seconds}\r"));
    eventually("the copy has run for 2 s", || !(0..2).any(has_run_for));
    prints(run(&old, &new, ""), "1 keys expire later on the copy");
}

#[test]
fn hidden_functions_are_reported() {
    let hiding = Node::redis(&["--rename-command", "FUNCTION", "HIDDEN"]);
    hiding.connect().call(&["HIDDEN", "LOAD", "#!lua name=lib\nredis.register_function('f', function() end)"]);
    prints(run(&hiding, &Node::start(&[]), ""), "the functions were not compared");
}

#[test]
fn whole_clusters_are_compared() {
    let (one, two) = (Node::start_cluster(&[]), [(); 2].map(|()| Node::start(&ARGS)));
    tool("create", &two).unwrap();
    run_all(&one, "SET a 1,SET b 1");
    run_all(&two[0], "SET b 1");
    run_all(&two[1], "SET a 1");
    fails(run(&one, &two[0], ""), "use compare --clusters");
    fails(run(&two[0], &two[1], "--clusters"), "are the same server");
    prints(run(&two[0], &one, "--clusters"), "2 keys were compared, value by value: none differ");

    let standalone = Node::start(&["--requirepass", "other"]);
    run_all(&standalone, "AUTH other,SET unselected 1,SELECT 2,MSET a 1 b 1");
    prints(run(&standalone, &two[0], "--clusters --db 2 --from-pass other"), "2 keys were compared");

    run_all(&two[1], "RENAME a {a}extra");
    two[1].connect().call(&["FUNCTION", "LOAD", "#!lua name=lib\nredis.register_function('f', function() end)"]);
    let expected =
        "3 differ\n  differs: a in database 0\n  differs: {a}extra in database 0\n  differs: the functions of";
    fails(run(&one, &two[0], "--clusters"), &format!("{expected} {}", plain(&two[1])));
}

#[test]
fn a_proxy_port_stands_for_its_cluster() {
    let nodes = [Node::start(&ARGS), Node::start(&ARGS), Node::start_cluster(&[])];
    tool("create", &nodes[..2]).unwrap();
    let [one, same, other] = nodes.each_ref().map(|node| {
        run_all(node, &format!("CONFIG SET proxy-port {}", node.spare_port(0)));
        format!("127.0.0.1:{}", node.spare_port(0))
    });
    for copy in [same, plain(&nodes[1])] {
        fails(tool(&format!("compare {one} {copy}"), &[]), "the same cluster");
    }
    nodes[1..].iter().for_each(|node| run_all(node, "SET a 1"));
    prints(tool(&format!("compare {one} {other}"), &[]), "1 keys were compared");
}

#[test]
fn a_core_port_stands_for_its_node() {
    let args = ["--data-cores", "3", "--core-port-shards", "yes", "--enable-debug-command", "yes"];
    let nodes = [(); 2].map(|()| Node::start_cluster(&args));
    nodes.iter().for_each(|node| run_all(node, "DEBUG POPULATE 100"));
    let [one, other] = nodes.each_ref().map(|node| node.core_port(1));
    prints(tool(&format!("compare 127.0.0.1:{one} 127.0.0.1:{other}"), &[]), "100 keys were compared");
}
