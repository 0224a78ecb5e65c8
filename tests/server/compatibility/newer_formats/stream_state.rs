//! A stream's idempotent IDs (IIDs) and consumer active times survive persistence, replication and migration.

use super::{loads, transfer};
use crate::common::client::{Client, Raw};
use crate::common::{Node, eventually};

const ADDS: [&str; 3] =
    ["XADD s IDMP p trimmed MAXLEN 0 * f v", "XADD s IDMP p kept * f v", "XADD s IDMPAUTO q * field 1 f value"];
const ARGS: [&str; 6] = ["--data-cores", "3", "--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"];

fn send(node: &Node) -> [Raw; 3] {
    let replies = ADDS.map(|line| node.connect().run(line));
    assert!(replies.iter().all(|reply| reply.starts_with(b"$")), "{replies:?}");
    replies
}

fn populate(node: &Node) -> [Raw; 3] {
    let mut client = node.connect();
    client.run("XGROUP CREATE s g 0 MKSTREAM");
    client.run("XGROUP CREATECONSUMER s g c");
    assert_eq!(client.run("XCFGSET s IDMP-DURATION 5000 IDMP-MAXSIZE 7"), "+OK\r\n");
    send(node)
}

fn field(client: &mut Client, name: &str) -> i64 {
    let info = client.run("XINFO STREAM s FULL").text();
    let value = info.lines().skip_while(|line| *line != name).nth(1).unwrap_or_else(|| panic!("no {name}: {info}"));
    value[1..].parse().expect("an integer")
}

#[track_caller]
fn assert_detects_retries(node: &Node, ids: &[Raw; 3]) {
    assert_eq!(&send(node), ids);
    let fields = ["length", "idmp-duration", "idmp-maxsize", "iids-tracked", "active-time"];
    assert_eq!(fields.map(|name| field(&mut node.connect(), name)), [2, 5000, 7, 3, -1]);
}

fn follow(replica: &Node, primary: &Node) {
    replica.connect().run(&format!("REPLICAOF 127.0.0.1 {}", primary.port()));
    eventually("the link is up", || replica.connect().run("INFO replication").contains("master_link_status:up"));
}

#[test]
fn iids_are_limited_per_producer_and_expire() {
    let node = Node::start(&["--stream-idmp-maxsize", "2"]);
    let mut client = node.connect();
    let ids = ["p a", "q a", "p b", "p a", "p c", "p a", "q a"]
        .map(|token| client.run(&format!("XADD s IDMP {token} * f v")));
    assert_eq!(ids.each_ref().map(|id| ids.iter().position(|first| first == id).unwrap()), [0, 1, 2, 0, 4, 5, 1]);
    let counters = ["pids-tracked", "iids-tracked", "iids-added", "iids-duplicates"];
    assert_eq!(counters.map(|name| field(&mut client, name)), [2, 3, 5, 2]);
    client.run("XCFGSET s IDMP-DURATION 1");
    assert_eq!(counters.map(|name| field(&mut client, name)), [0, 0, 5, 2]);
    client.run(&format!("XADD s IDMP large {} * f v", "x".repeat(50_000)));
    assert!(client.run("MEMORY USAGE s").int() > 50_000);
    let first = client.run(ADDS[1]);
    eventually("the IIDs expire", || field(&mut client, "pids-tracked") == 0);
    assert_ne!(client.run(ADDS[1]), first);
    assert!(client.run("MEMORY USAGE s").int() < 50_000);
}

#[test]
fn iids_survive_a_crash_with_every_file_format() {
    for format in [["--rdb-version", "0"], ["--rdb-version", "80"], ["--aof-use-rdb-preamble", "no"]] {
        let args = [&ARGS[..], &format, &["--appendonly", "yes"]].concat();
        let mut node = Node::start(&args);
        let ids = populate(&node);
        for command in ["PING", "BGREWRITEAOF"] {
            assert!(node.connect().run(command).starts_with(b"+"));
            eventually("no rewrite runs", || {
                node.connect().run("INFO persistence").contains("aof_rewrite_in_progress:0")
            });
            node.signal("KILL");
            node.wait();
            node.restart(&args);
            assert_detects_retries(&node, &ids);
        }
    }
}

#[test]
fn iids_replicate_to_and_from_redis_8() {
    let starters: [fn() -> Node; 2] = [|| Node::start(&ARGS), || Node::newer("redis-server", &ARGS[2..])];
    for (from, to) in [(0, 0), (0, 1), (1, 0)] {
        let [primary, streamed, synced] = [from, to, to].map(|index| starters[index]());
        follow(&streamed, &primary);
        let ids = populate(&primary);
        follow(&synced, &primary);
        let mut client = primary.connect();
        assert_eq!(client.run(ADDS[2]), ids[2]);
        assert_eq!(client.run("WAIT 2 20000").int(), 2);
        for replica in [streamed, synced] {
            replica.connect().run("REPLICAOF NO ONE");
            assert_detects_retries(&replica, &ids);
            assert!(field(&mut replica.connect(), "seen-time") > 0);
        }
    }
}

#[test]
fn iids_move_with_their_slot() {
    let nodes = [(); 2].map(|()| Node::start(&[&ARGS[..], &["--cluster-enabled", "yes"]].concat()));
    Node::form_cluster(&nodes.each_ref(), 2);
    let (ids, mut client) = (populate(&nodes[0]), nodes[0].connect());
    // Make a second stream that is large enough for the migration to export it in several steps.
    let add_many = |client: &mut Client| -> Vec<Raw> {
        (0..300).map(|n| client.run(&format!("XADD {{s}}2 IDMP p{} {n:02000} * f v", n % 50))).collect()
    };
    client.run("XGROUP CREATE {s}2 g 0 MKSTREAM");
    let (many, slot) = (add_many(&mut client), client.run("CLUSTER KEYSLOT s").int());
    assert_eq!(client.run("DEBUG RELOAD"), "+OK\r\n");
    assert_eq!(client.run(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}", nodes[1].id())), "+OK\r\n");
    eventually("the slot has moved", || nodes[1].connect().run("EXISTS s") == ":1\r\n");
    assert_detects_retries(&nodes[1], &ids);
    assert_eq!(add_many(&mut nodes[1].connect()), many);
}

#[test]
fn migrate_keeps_iids_if_the_target_supports_them() {
    let node = Node::start(&[]);
    let ids = populate(&node);
    let targets =
        [Node::start(&[]), Node::newer("redis-server", &[]), Node::newer("valkey-server", &[]), Node::redis(&[])];
    for target in &targets {
        assert_eq!(node.connect().run(&format!("MIGRATE 127.0.0.1 {} s 0 20000 COPY", target.port())), "+OK\r\n");
        assert_eq!(target.connect().run("XLEN s").int(), 2);
    }
    targets[..2].iter().for_each(|target| assert_detects_retries(target, &ids));
}

#[test]
fn active_times_are_saved_in_a_form_that_other_servers_read() {
    let node = Node::start(&ARGS);
    let mut client = node.connect();
    for line in ["XADD s 1 f v", "EXPIRE s 5000", "XGROUP CREATE s g 0", "XGROUP CREATECONSUMER s g never"] {
        client.run(line);
    }
    eventually("an empty read advances only the seen time", || {
        client.run("XREADGROUP GROUP g c STREAMS s >");
        (1..field(&mut client, "seen-time")).contains(&field(&mut client, "active-time"))
    });
    let info = client.run("XINFO STREAM s FULL");
    for other in [Node::redis(&[]), Node::newer("redis-server", &[]), Node::newer("valkey-server", &[])] {
        assert_eq!(transfer(&mut client, &mut other.connect(), "s"), "+OK\r\n");
        follow(&other, &node);
        assert!(other.connect().run("TTL s").int() > 0);
    }
    assert_eq!(client.run("DEBUG RELOAD"), "+OK\r\n");
    assert_eq!(transfer(&mut client, &mut node.connect(), "s"), "+OK\r\n");
    assert_eq!(client.run("XINFO STREAM s FULL"), info);
}

/// The sample has two streams. One has RDB type 26 (Redis 8.6). The other has an older type, and the auxiliary field
/// `stream-state` holds the state that this type cannot represent.
#[test]
fn the_recorded_sample_of_both_stream_formats_loads() {
    loads("coreslot-stream-state", &[]);
}
