//! Tests of `coreslot cluster restore` with AOFs as input.

use super::fleet::*;
use crate::common::client::encode;
use crate::common::writer::CounterWriter;
use crate::common::{Node, eventually};

#[test]
fn a_flushall_is_undone_while_clients_write() {
    let fleet = Fleet::new();
    let nodes = fleet.cluster(2, 1, &["--appendonly yes"]);
    fill(&nodes, 100);
    let folders =
        String::from_iter(nodes[..2].iter().map(|node| format!(" {}/appendonlydir", node.folder().display())));
    let (expected, restore) = (contents(&nodes, "*"), format!("restore {}{folders} --before-flush", at(&nodes[0])));
    fails(fleet.run(&restore), "no FLUSHALL or FLUSHDB was found");
    nodes[0].connect().run("FLUSHALL");
    fails(fleet.run(&restore), "its AOF has no flush");
    nodes[1].connect().run("FLUSHALL");
    let writer = CounterWriter::paced(&nodes[0]);
    prints(fleet.run(&restore), "restored 600 keys");
    writer.finish(&nodes[0]);
    assert!(contents(&nodes, "old:*") == expected);
    let digest = |node: usize| admin(&nodes[node]).run("DEBUG DIGEST").text();
    eventually("the replicas have the restored data", || digest(0) == digest(2) && digest(1) == digest(3));
}

#[test]
fn a_standalone_aof_is_replayed_in_parts() {
    let (fleet, scratch) = (Fleet::new(), tempfile::tempdir().unwrap());
    let redis = [Node::redis(&["--appendonly", "yes", "--enable-debug-command", "yes"])];
    let mut client = redis[0].connect();
    fill(&redis, 100);
    client.run("DEBUG POPULATE 400 key 10000");
    client.run("BGREWRITEAOF");
    eventually("the AOF rewrite completes", || client.run("INFO persistence").contains("aof_rewrite_in_progress:0"));
    for n in 1..50 {
        client.run(&format!("MSET a{n} 1 b{n} 2"));
        client.run(&format!("RENAME key:{n} renamed:{n}"));
        client.run(&format!("SUNIONSTORE union old:s{n} union"));
        client.run(&format!("DEL a{n} old:h{n}"));
    }
    let nodes = fleet.cluster(2, 0, &[]);
    let restore = format!("restore {} {} --replay-memory 1", at(&nodes[0]), redis[0].folder().display());
    fails(fleet.run(&format!("{restore} --until 2001-01-01T00:00Z")), "was last rewritten at");
    prints(outcome(fleet.command(&restore).env("TMPDIR", scratch.path())), "restored 1001 keys");
    assert!(contents(&nodes, "*") == contents(&redis, "*"));
    assert_eq!(scratch.path().read_dir().unwrap().count(), 0);
    std::fs::write(redis[0].folder().join("appendonlydir/appendonly.aof.2.base.rdb"), "").unwrap();
    fails(fleet.run(&restore), "truncated at byte 0");
}

#[test]
fn replay_stops_at_a_time_or_an_earlier_flush() {
    let (fleet, file) = (Fleet::new(), tempfile::NamedTempFile::new().unwrap());
    let nodes = fleet.cluster(1, 0, &[]);
    let restore = |aof: &str, options: &str| {
        let line = |line: &str| {
            if line.starts_with('#') { format!("{line}\r\n").into() } else { encode(&Vec::from_iter(line.split(' '))) }
        };
        std::fs::write(&file, Vec::from_iter(aof.split(',').flat_map(line))).unwrap();
        let result = fleet.run(&format!("restore {} {} --replace {options}", at(&nodes[0]), file.path().display()));
        result.map(|_| nodes[0].connect().run("GET k").strings().concat())
    };
    let aof = "#TS:10,SET k 1 PXAT 11000,INCR k,PERSIST k,#TS:20,INCR k,#TS:30,MULTI,INCR k,FLUSHDB,EXEC,SET k 5,#TS:40,FLUSHALL,SET k 6";
    let cases = [
        ("", "6"),
        ("--until 19", "2"),
        ("--until 1970-01-01T01:00:20+01:00", "3"),
        ("--before-flush", "5"),
        ("--before-flush=2", "3"),
    ];
    cases.into_iter().for_each(|(options, value)| assert_eq!(restore(aof, options).unwrap(), value, "{options}"));
    fails(restore(aof, "--before-flush=3"), "--before-flush=2 or less");
    fails(restore(aof, "--until 9"), "choose a later time");
    fails(restore(aof, "--until 1798729503048"), "in the future");
    fails(restore("SET k 1", "--until 9"), "aof-timestamp-enabled");
    fails(restore("SET k 1,#TS:10,INCR k", "--until 9"), "timestamps start only at");
    fails(restore("SET k 1,LPUSH k 1", ""), "a command failed");
}
