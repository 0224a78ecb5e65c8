//! Tests of `coreslot cluster`. The scripts that wrap it are tested in `moving_in` and `slot_migration`.

mod addresses;
mod admin;
mod apply;
mod backup;
mod compare;
mod concurrent;
mod files;
pub mod fleet;
mod full_shard;
mod guard;
mod import;
mod keys;
mod membership;
mod mistakes;
mod prechecks;
mod rebalance;
mod remote;
mod restart;
mod standalone;
mod undo;
mod versions;

use crate::common::{Node, program};
use std::process::Command;

pub const ARGS: [&str; 6] = ["--cluster-enabled", "yes", "--repl-diskless-sync-delay", "0", "--data-cores", "2"];

/// Runs `coreslot cluster` outside the source tree, with the addresses of `nodes` appended to `arguments`. Returns its standard
/// output on success, and its standard error on failure.
pub fn tool(arguments: &str, nodes: &[Node]) -> Result<String, String> {
    let mut command = Command::new(program());
    command.current_dir("/").arg("cluster").args(arguments.split(' '));
    let output = command.args(nodes.iter().map(|node| format!("localhost:{}", node.port()))).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

#[test]
fn create_plans_resumes_and_is_idempotent() {
    let nodes = [(); 4].map(|()| Node::start(&ARGS));
    let mut client = nodes[0].connect();
    assert!(tool("create --replicas 1 --dry-run", &nodes).unwrap().contains("primary for slots 8192-16383"));
    assert!(client.run("CLUSTER INFO").contains("cluster_slots_assigned:0\r"));
    assert_eq!(client.run("CLUSTER ADDSLOTSRANGE 0 8191"), "+OK\r\n");
    assert!(tool("create", &nodes).unwrap_err().contains("has keys, slots or other peers"));
    assert!(tool("create --replicas 1", &nodes).unwrap().contains("ready: 2 primaries, 2 replicas"));
    assert_eq!((client.run("INCR b").int(), client.run("WAIT 1 0").int()), (1, 1));
    assert_eq!(tool("create --replicas 1", &nodes).unwrap(), "these nodes already form a cluster\n");
}

#[test]
fn errors_suggest_a_fix() {
    let node = [Node::start(&["--requirepass", "secret"])];
    assert!(tool("create", &node).unwrap_err().contains("--pass"));
    assert!(tool("create -a secret", &node).unwrap_err().contains("cluster-enabled yes"));
    assert!(tool("create localhost", &[]).unwrap_err().contains("host:port"));
}

#[test]
fn move_in_does_not_switch_when_one_element_of_a_large_value_differs() {
    let cases = [
        ("'rpush',KEYS[1],i", "'lset',KEYS[1],2400,'x'"),
        ("'hset',KEYS[1],i,i", "'hexpire',KEYS[1],9999,'fields',1,2400"),
        ("'zadd',KEYS[1],i,i", "'zincrby',KEYS[1],0.5,2400"),
        ("'xadd',KEYS[1],i,'f',i", "'xdel',KEYS[1],2400"),
        ("'sadd',KEYS[1],i", "'srem',KEYS[1],2400"),
        ("'append',KEYS[1],('x'):rep(200)", "'setrange',KEYS[1],400000,'y'"),
        ("'json.set',KEYS[1],'$','[1,2]'", "'json.set',KEYS[1],'$[1]',3"),
        ("'bf.add',KEYS[1],i", "'bf.madd',KEYS[1],'x','y'"),
    ];
    std::thread::scope(|scope| {
        for (fill, change) in cases {
            scope.spawn(move || {
                let nodes = [(); 2].map(|()| Node::start(&ARGS));
                tool("create --replicas 1", &nodes).unwrap();
                let script = format!("for i=1,2500 do redis.call({fill}) end redis.set_repl(0) redis.call({change})");
                let mut client = nodes[0].connect();
                assert_eq!(client.call(&["EVAL", &script, "1", "k"]), "$-1\r\n");
                let command = format!("move-in localhost:{}", nodes[0].port());
                assert!(tool(&format!("{command} --dry-run --to"), &nodes[1..]).unwrap().contains("would replace"));
                let error = tool(&format!("{command} --to"), &nodes[1..]).unwrap_err();
                assert!(error.contains("key \"k\" in database 0 differs"), "{error}");
                assert!(client.run("ROLE").contains("master"));
            });
        }
    });
}
