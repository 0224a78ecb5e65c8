//! `coreslot cluster compare`, run through `scripts/compare`.

use super::{ARGS, tool};
use crate::common::{Node, program};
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
