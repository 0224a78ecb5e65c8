//! Tests of `coreslot cluster import`.

mod mistakes;

use super::fleet::*;
use crate::common::writer::CounterWriter;
use crate::common::{Node, eventually};
use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;
use std::sync::mpsc::{TryRecvError, channel};

const SOURCE: [&str; 4] = ["--repl-diskless-sync-delay", "0", "--enable-debug-command", "yes"];

/// Runs the import tool, and calls `on_synced` with the tool's process ID once the target is in sync. Returns the tool's output,
/// or its error message if it fails.
fn import(fleet: &Fleet, arguments: &str, on_synced: impl FnOnce(u32)) -> Result<String, String> {
    let mut tool =
        fleet.command(&format!("import {arguments}")).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    if BufReader::new(tool.stdout.as_mut().unwrap()).lines().any(|line| line.unwrap().contains("type done")) {
        on_synced(tool.id());
        // Ignore write errors: the tool may already have exited.
        _ = tool.stdin.as_mut().unwrap().write_all(b"Done\r\n");
    }
    let (output, text) = (tool.wait_with_output().unwrap(), |bytes| String::from_utf8(bytes).unwrap());
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

pub fn run_all(node: &Node, lines: &str) {
    let mut client = node.connect();
    lines.split(',').for_each(|line| assert!(!client.run(line).starts_with(b"-"), "{line}"));
}

fn signal(name: &str, process: u32) {
    assert!(std::process::Command::new("kill").args([name, &process.to_string()]).status().unwrap().success());
}

#[test]
fn search_indexes_are_imported_and_compared() {
    let (fleet, source) = (Fleet::new(), Node::start(&SOURCE));
    let nodes = fleet.cluster(2, 0, &[]);
    run_all(
        &source,
        "FT.CREATE old PREFIX 1 old: SCHEMA a TAG,FT.CREATE first SCHEMA a TAG,HSET old:1 a 1,HSET kept a 1",
    );
    let on_synced = |_| run_all(&source, "FT.CREATE new SCHEMA a TAG,FT.ALIASADD alias new,FT.DROPINDEX old DD");
    prints(import(&fleet, &format!("{} --from {}", at(&nodes[0]), plain(&source)), on_synced), "Switch the clients");
    for node in &nodes {
        run_all(node, "AUTH ops secret,ACL SETUSER default +@all");
        assert_eq!(node.connect().run("FT._LIST").strings(), ["first", "new"]);
        assert_eq!(node.connect().run("FT.SEARCH alias * NOCONTENT"), "*2\r\n:1\r\n$4\r\nkept\r\n");
    }
    let compare = || {
        let args = ["cluster", "compare", "--clusters", &plain(&source), &plain(&nodes[1])];
        std::process::Command::new(crate::common::program()).args(args).output().unwrap()
    };
    assert!(compare().status.success(), "{:?}", compare());
    run_all(&source, "FT.ALTER first SCHEMA ADD b TAG");
    assert!(String::from_utf8_lossy(&compare().stdout).contains("the search index \"first\""), "{:?}", compare());
}

#[test]
fn redis_8_is_imported_with_every_acknowledged_write() {
    let (fleet, redis) = (Fleet::new(), [Node::newer("redis-server", &SOURCE)]);
    let (nodes, source) = (fleet.cluster(3, 0, &["--cluster-databases 2"]), &redis[0]);
    fill(&redis, 200);
    run_all(source, "SELECT 1,SET flushed 1");
    let (counter_writer, (stop, stopped)) = (CounterWriter::paced(source), channel::<()>());
    std::thread::scope(|scope| {
        let writer = scope.spawn(move || {
            let lines = "RPUSH q % %,LMOVE q taken LEFT RIGHT,MSET a% 1 b% 2,RENAME a% c,APPEND c x,DEL b% old:z%,\
                MULTI,HINCRBY h f% 1,SADD s %,EXEC,EXPIRE h 9000,XADD x MAXLEN 9 * f %,INCR n%,INCR n%";
            for number in (0..).take_while(|_| stopped.try_recv() == Err(TryRecvError::Empty)) {
                run_all(source, &lines.replace('%', &(number % 300).to_string()));
            }
        });
        let on_synced = |tool| {
            run_all(source, "CLIENT KILL TYPE replica,SELECT 1,FLUSHDB,SET own 1,SELECT 0,MOVE old:s1 1");
            fleet.run(&format!("rebalance {} --by keys --threshold 0", at(&nodes[0]))).unwrap();
            drop(stop);
            writer.join().unwrap();
            counter_writer.finish(source);
            // Pause the tool, so that a key expires on the target before the source's later writes to that key arrive.
            run_all(source, "SET {b}late 5 EX 9000");
            eventually("the key arrives", || nodes[0].connect().run("EXISTS {b}late").int() == 1);
            signal("-STOP", tool);
            run_all(&nodes[0], "PEXPIREAT {b}late 1");
            run_all(source, "INCR {b}late,PERSIST {b}late");
            signal("-CONT", tool);
        };
        prints(import(&fleet, &format!("{} --from {}", at(&nodes[0]), plain(source)), on_synced), "Switch the clients");
    });
    assert!(contents(&nodes, "*") == contents(&redis, "*"));
    let keys = |node: &Node| {
        node.connect().call(&["EVAL", "redis.call('select', 1) return redis.call('keys', '*')", "0"]).strings()
    };
    assert_eq!(Vec::from_iter(std::collections::BTreeSet::from_iter(nodes.iter().flat_map(keys))), ["old:s1", "own"]);
    assert_eq!(nodes[2].connect().run("FCALL seven 0").int(), 7);
}

#[test]
fn a_cluster_is_imported_unless_it_is_resharded() {
    let fleet = Fleet::new();
    let (old, new) = (fleet.cluster(2, 0, &[]), fleet.cluster(1, 0, &[]));
    fill(&old, 50);
    let from = format!("--from {} {}", at(&old[1]), fleet.login("from-"));
    fails(fleet.run(&format!("import {} {from} --erase-target", at(&old[0]))), "belongs to the target");
    let (arguments, counter_writer) = (format!("{} {from}", at(&new[0])), CounterWriter::paced(&old[0]));
    let on_synced = |_| {
        counter_writer.finish(&old[0]);
        run_all(&old[0], "FLUSHALL,SET b 1");
    };
    prints(import(&fleet, &arguments, on_synced), "Switch the clients");
    assert!(contents(&new, "*") == contents(&old, "*"));
    fails(import(&fleet, &arguments, drop), "--erase-target");
    let reshard = |_| prints(fleet.run(&format!("rebalance {} --by keys", at(&old[0]))), "slots moved");
    fails(import(&fleet, &format!("{arguments} --erase-target"), reshard), "is being resharded");
}

#[test]
fn no_database_or_type_is_dropped_silently_with_or_without_psync() {
    let (fleet, redis) = (Fleet::new(), [Node::newer("redis-server", &SOURCE)]);
    let nodes = fleet.cluster(1, 0, &[]);
    fill(&redis, 50);
    run_all(&redis[0], "VADD vector VALUES 1 1 a,HEXPIRE old:h1 9000 FIELDS 1 f,SELECT 1,SET other 1");
    let command =
        format!("import {} --from {} --until-idle 0 --from-user reader --from-pass r", at(&nodes[0]), plain(&redis[0]));
    for (rule, method) in [("+psync", "the copy is in sync"), ("-psync", "WRITES TO THE SOURCE MUST STOP")] {
        run_all(
            &redis[0],
            &format!("ACL SETUSER reader on >r ~* +@read +@connection +info +function|list +replconf {rule}"),
        );
        run_all(&nodes[0], "FLUSHALL");
        fails(fleet.run(&command), "the source uses database 1");
        fails(fleet.run(&format!("{command} --db 0 --dry-run")), "key \"vector\"");
        fails(fleet.run(&format!("{command} --db 0")), "--skip-unsupported");
        assert!(contents(&nodes, "*").is_empty());
        prints(fleet.run(&format!("{command} --db 0 --skip-unsupported")), method);
        assert!(contents(&nodes, "old:[^h]*") == contents(&redis, "old:[^h]*"));
        let [expected, found] =
            [&redis[0], &nodes[0]].map(|node| node.connect().run("HPEXPIRETIME old:h1 FIELDS 2 f g").text());
        assert_eq!(found, expected);
        prints(fleet.run(&format!("{command} --db 1 --erase-target")), "complete, with 1 keys");
    }
}

#[test]
fn large_values_do_not_make_the_source_evict() {
    let (fleet, redis) = (Fleet::new(), Node::redis(&[&SOURCE[..], &["--rdbcompression", "no"]].concat()));
    run_all(&redis, "DEBUG POPULATE 50 key 200000,CONFIG SET maxmemory 16mb maxmemory-policy allkeys-lru");
    let nodes = fleet.cluster(1, 0, &[]);
    prints(fleet.run(&format!("import {} --from {} --scan", at(&nodes[0]), plain(&redis))), "complete, with 50 keys");
    assert_eq!(redis.connect().run("DBSIZE").int(), 50);
}

#[test]
fn incomplete_import_fails() {
    let (fleet, redis, proxy) = (Fleet::new(), Node::redis(&SOURCE), crate::common::Ports::reserve());
    let nodes = fleet.cluster(1, 0, &["--proxy-port", &proxy.base().to_string()]);
    let (arguments, writer) =
        (format!("{} --erase-target --from {}", at(&nodes[0]), plain(&redis)), CounterWriter::start(&redis));
    fails(fleet.run(&format!("import {arguments} --scan --no-compare")), "was written to during the copy");
    writer.finish(&redis);
    fails(import(&fleet, &arguments, |_| run_all(&nodes[0], "DEL counter:1")), "the target has 499");
    fails(fleet.run(&format!("import {arguments} --from 127.0.0.1:{}", proxy.base())), "a proxy of the target");
    assert_eq!(nodes[0].connect().run("DBSIZE").int(), 499);
}

fn reply(node: &Node, line: &str) -> String {
    node.connect().run(line).text()
}

/// Compares a plaintext server or cluster with a cluster of the fleet.
fn assert_copied(source: &Node, target: &Node) {
    prints(super::tool(&format!("compare --clusters {} {}", plain(source), plain(target)), &[]), "none differ");
}

#[test]
fn redis_6_2_is_imported_with_relative_ttls_and_whole_scripts() {
    let (fleet, source) = (Fleet::new(), Node::redis_6_2(&["--lua-replicate-commands", "no"]));
    let nodes = fleet.cluster(1, 0, &[]);
    run_all(&source, "HSET hash f 1,MSET gone 1 hidden 1,SET extended 1 EX 900,XADD x 1 f 1");
    let on_synced = |_| {
        run_all(&source, "CONFIG RESETSTAT,XADD x MAXLEN ~ 5 LIMIT 9 2 f 2,HINCRBY hash f 1,EXPIRE hash 5000");
        eventually("the TTL arrives", || nodes[0].connect().run("TTL hash").int() > 4000);
        assert!(!reply(&source, "INFO commandstats").contains("cmdstat_dump"), "these writes must not copy values");
        run_all(&source, "SET a 1 EX 5000,SETEX b 5000 1,SET c 1,GETEX c EX 5000,SET d 1,EXPIRE d 50,PERSIST d");
        let script = "local call = redis.call call('incr', KEYS[1]) call('del', 'gone') call('set', 'new', 1)
            call('expire', 'extended', 5000) return call('incr', 'hidden')";
        assert_eq!(source.connect().call(&["EVAL", script, "1", "declared"]).int(), 2);
        run_all(&source, "INCR hidden");
    };
    prints(import(&fleet, &format!("{} --from {}", at(&nodes[0]), plain(&source)), on_synced), "Switch the clients");
    assert_copied(&source, &nodes[0]);
    assert_eq!(reply(&nodes[0], "GET hidden"), "$1\r\n3\r\n");
    for key in ["a", "b", "c", "extended"] {
        assert!((4000..=5000).contains(&nodes[0].connect().run(&format!("TTL {key}")).int()), "{key}");
    }
}

#[test]
fn a_cluster_of_redis_6_2_is_imported() {
    let (fleet, old) = (Fleet::new(), [(); 2].map(|()| Node::redis_6_2(&["--cluster-enabled", "yes"])));
    for (node, slots) in old.iter().zip([0..8192, 8192..16384]) {
        run_all(node, &slots.fold("CLUSTER ADDSLOTS".to_owned(), |line, slot| format!("{line} {slot}")));
    }
    run_all(&old[0], &format!("CLUSTER MEET 127.0.0.1 {}", old[1].port()));
    let nodes = fleet.cluster(1, 0, &[]);
    eventually("the cluster is up", || old.iter().all(|node| reply(node, "CLUSTER INFO").contains("state:ok")));
    run_all(&old[0], "XADD b 1 f 1,XGROUP CREATE b g 0,XREADGROUP GROUP g alice STREAMS b >");
    let on_synced = |_| {
        run_all(&old[0], "XDEL b 1,XCLAIM b g bob 0 1 JUSTID");
        run_all(&old[1], "SETEX a 5000 1");
    };
    let arguments = format!("{} --from {}", at(&nodes[0]), plain(&old[0]));
    prints(import(&fleet, &arguments, on_synced), "complete, with 2 keys");
    assert!(reply(&nodes[0], "XPENDING b g").contains("bob"));
    assert_copied(&old[1], &nodes[0]);
    prints(fleet.run(&format!("import {arguments} --scan --erase-target")), "complete, with 2 keys");
}

#[test]
fn consumer_groups_keep_their_lag() {
    let fleet = Fleet::new();
    let nodes = fleet.cluster(1, 0, &[]);
    for source in [Node::redis_6_2(&[]), Node::redis(&SOURCE), Node::newer("valkey-server", &SOURCE)] {
        run_all(&source, "XADD x 1 f 1,XADD x 2 f 2,XGROUP CREATE x g 0,XREADGROUP GROUP g alice COUNT 1 STREAMS x >");
        let on_synced = |_| run_all(&source, "XADD x 3 f 3,XREADGROUP GROUP g alice STREAMS x >");
        let arguments = format!("{} --erase-target --from {}", at(&nodes[0]), plain(&source));
        prints(import(&fleet, &arguments, on_synced), "Switch the clients");
        assert!(reply(&nodes[0], "XINFO GROUPS x").ends_with("lag\r\n:0\r\n"));
    }
}
