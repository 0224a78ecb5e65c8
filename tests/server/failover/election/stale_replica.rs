//! A primary that restarts within the node timeout keeps the writes that its replica lacks.

use super::{is_in_sync, join, on_one_and_three_cores, role};
use crate::common::{Node, eventually};
use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const DURABLE: [&str; 6] = ["--appendonly", "yes", "--appendfsync", "always", "--cluster-node-timeout", "60000"];

fn start(args: &[&str]) -> [Node; 4] {
    let nodes = join([(); 4].map(|()| Node::start(args)));
    let mut client = nodes[0].connect();
    assert_eq!(client.run("SET bar old"), "+OK\r\n");
    assert_eq!(client.run("WAIT 1 0"), ":1\r\n");
    nodes
}

fn drop_link(primary: &Node, replica: &Node) {
    assert_eq!(replica.connect().run("CONFIG SET masteruser nobody masterauth wrong"), "+OK\r\n");
    assert_eq!(primary.connect().run("CLIENT KILL TYPE replica"), ":1\r\n");
}

fn write(primary: &Node) {
    assert_eq!(primary.connect().run("SET bar new"), "+OK\r\n");
}

fn stop(primary: &mut Node, signal: &str) {
    primary.signal(signal);
    primary.wait();
}

/// Restarts the primary after the election is decided, and checks that the last write has survived.
fn assert_no_loss([primary, voter, _, replica]: &mut [Node; 4], args: &[&str]) {
    eventually("the election is decided", || {
        role(replica) == "master" || (replica.log() + &voter.log()).contains("may lack writes")
    });
    assert_eq!(role(replica), "slave");
    primary.restart(args);
    eventually("the primary serves", || primary.connect().run("CLUSTER INFO").contains("cluster_state:ok"));
    assert_eq!(primary.connect().run("GET bar"), "$3\r\nnew\r\n");
}

fn restart_with_dropped_link(signal: &str) {
    on_one_and_three_cores(&DURABLE, |args| {
        let mut nodes = start(args);
        drop_link(&nodes[0], &nodes[3]);
        write(&nodes[0]);
        // Use CLUSTER MYID as a barrier: by the time the bus core replies, it has reported the primary's new offset to the
        // voters.
        nodes[0].id();
        stop(&mut nodes[0], signal);
        assert_no_loss(&mut nodes, args);
    });
}

#[test]
fn disconnected_replica_is_not_elected_after_sigkill() {
    restart_with_dropped_link("KILL");
}

#[test]
fn disconnected_replica_is_not_elected_after_sigterm() {
    restart_with_dropped_link("TERM");
}

/// Disables fast failure detection, so that a killed primary restarts before any failover, as it can after a power loss.
const SLOW_FAILOVER: [&str; 6] =
    ["--appendonly", "yes", "--cluster-node-timeout", "60000", "--cluster-fast-failure-detection", "no"];

fn incremental_file(node: &Node) -> PathBuf {
    let mut files = fs::read_dir(node.folder().join("appendonlydir")).unwrap().map(|it| it.unwrap().path());
    files.find(|path| path.to_string_lossy().ends_with(".incr.aof")).unwrap()
}

/// Sets `bar` to `value` under `ack-policy replicas 1`, so that the replica has the write when this returns.
fn write_confirmed(primary: &Node, value: &str) {
    let mut client = primary.connect();
    assert_eq!(client.run("CLIENT ACK-POLICY replicas 1"), "+OK\r\n");
    assert_eq!(client.call(&["SET", "bar", value]), "+OK\r\n");
}

#[test]
fn primary_with_an_incomplete_aof_yields_to_the_replica_that_confirmed() {
    let args = [&super::CLUSTER[..], &SLOW_FAILOVER].concat();
    for keeps_offsets in [false, true] {
        let mut nodes = start(&args);
        write_confirmed(&nodes[0], "first");
        let durable = if keeps_offsets { fs::read(incremental_file(&nodes[0])).unwrap() } else { Vec::new() };
        write_confirmed(&nodes[0], "new");
        stop(&mut nodes[0], "KILL");
        fs::write(incremental_file(&nodes[0]), durable).unwrap();
        nodes[0].relaunch(&args);
        eventually("the replica has taken over", || role(&nodes[3]) == "master");
        eventually("the new primary has the write", || nodes[3].connect().run("GET bar") == "$3\r\nnew\r\n");
    }
}

#[test]
fn primary_that_confirms_writes_does_not_yield_to_a_replica_that_is_behind() {
    on_one_and_three_cores(&SLOW_FAILOVER, |args| {
        let mut nodes = start(args);
        write_confirmed(&nodes[0], "first");
        drop_link(&nodes[0], &nodes[3]);
        write(&nodes[0]);
        // Restart twice. The first restart begins a new replication history. After the second, the replica's offset is compared
        // with an offset in that new history.
        for _ in 0..2 {
            eventually("the AOF has the offset", || {
                let info = nodes[0].connect().run("INFO replication").text();
                let offset = info.lines().find_map(|line| line.strip_prefix("master_repl_offset:")).unwrap();
                let annotation = format!("#OFFSET:{offset}\r\n");
                fs::read_to_string(incremental_file(&nodes[0])).unwrap().ends_with(&annotation)
            });
            stop(&mut nodes[0], "KILL");
            nodes[0].restart(args);
            eventually("the primary serves", || nodes[0].connect().run("GET bar") == "$3\r\nnew\r\n");
            assert_eq!([role(&nodes[0]), role(&nodes[3])], ["master", "slave"]);
        }
    });
}

#[test]
fn disconnected_valkey_replica_is_not_elected() {
    let args = [&super::CLUSTER[..], &DURABLE].concat();
    let mut nodes =
        join([Node::start(&args), Node::start(&args), Node::start(&args), Node::newer("valkey-server", &args)]);
    let mut client = nodes[0].connect();
    assert_eq!(client.run("SET bar old"), "+OK\r\n");
    assert_eq!(client.run("WAIT 1 0"), ":1\r\n");
    drop_link(&nodes[0], &nodes[3]);
    write(&nodes[0]);
    stop(&mut nodes[0], "TERM");
    assert_no_loss(&mut nodes, &args);
}

#[test]
fn returned_primary_is_not_kept_failed_in_a_mixed_cluster() {
    let args = [&super::CLUSTER[..], &DURABLE].concat();
    let (mut nodes, redis) = (start(&args), Node::redis(&args));
    for mut client in nodes.iter().map(Node::connect) {
        client.run(&format!("CLUSTER MEET 127.0.0.1 {}", redis.port()));
        eventually("the node lists the Redis node", || client.run("CLUSTER NODES").contains(&redis.id()));
    }
    drop_link(&nodes[0], &nodes[3]);
    write(&nodes[0]);
    stop(&mut nodes[0], "TERM");
    let mut voter = nodes[1].connect();
    eventually("the voter sets FAIL", || voter.run("CLUSTER NODES").contains("master,fail "));
    assert_no_loss(&mut nodes, &args);
    eventually("the voter clears FAIL", || !voter.run("CLUSTER NODES").contains("fail"));
}

#[test]
fn paused_replica_with_a_backlog_is_not_elected() {
    on_one_and_three_cores(&DURABLE, |args| {
        let mut nodes = start(args);
        nodes[3].signal("STOP");
        let (mut client, value) = (nodes[0].connect(), "x".repeat(1 << 20));
        (0..20).for_each(|_| assert_eq!(client.call(&["SET", "bar", &value]), "+OK\r\n"));
        write(&nodes[0]);
        stop(&mut nodes[0], "KILL");
        nodes[3].signal("CONT");
        assert_no_loss(&mut nodes, args);
    });
}

/// Accepts one connection and relays it to `port`. While `is_stalled` is set, data in both directions is discarded.
fn relay(listener: &TcpListener, port: u16, is_stalled: &Arc<AtomicBool>) {
    let sockets = [listener.accept().unwrap().0, TcpStream::connect(("127.0.0.1", port)).unwrap()];
    for side in 0..2 {
        let [mut from, mut to] = [side, 1 - side].map(|side| sockets[side].try_clone().unwrap());
        let is_stalled = is_stalled.clone();
        std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(count @ 1..) = from.read(&mut buffer)
                && (is_stalled.load(Ordering::SeqCst) || to.write_all(&buffer[..count]).is_ok())
            {}
            to.shutdown(Shutdown::Both)
        });
    }
}

#[test]
fn replica_with_a_silently_stalled_link_is_not_elected() {
    on_one_and_three_cores(&[&DURABLE[..], &["--cluster-ping-interval", "1000"]].concat(), |args| {
        let mut nodes = start(args);
        let (port, is_stalled) = (nodes[0].spare_port(0), Arc::default());
        let (listener, mut client) = (TcpListener::bind(("127.0.0.1", port)).unwrap(), nodes[0].connect());
        assert_eq!(client.run(&format!("CONFIG SET cluster-announce-port {port}")), "+OK\r\n");
        relay(&listener, nodes[0].port(), &is_stalled);
        eventually("the replica uses the relay", || is_in_sync(&nodes[3]));
        is_stalled.store(true, Ordering::SeqCst);
        write(&nodes[0]);
        // Let WAIT time out, to be sure that a periodic tick has run. That tick also reports the primary's offset to the voters.
        (0..2).for_each(|_| assert_eq!(client.run("WAIT 2 100").first(), Some(&b':')));
        stop(&mut nodes[0], "KILL");
        assert_no_loss(&mut nodes, args);
    });
}

#[test]
fn snapshot_outranks_a_replica_that_was_disconnected_beyond_the_backlog_ttl() {
    on_one_and_three_cores(
        &["--save", "3600 1", "--repl-backlog-ttl", "1", "--cluster-node-timeout", "60000"],
        |args| {
            let mut nodes = start(args);
            drop_link(&nodes[0], &nodes[3]);
            std::thread::sleep(Duration::from_millis(2300));
            write(&nodes[0]);
            stop(&mut nodes[0], "TERM");
            assert_no_loss(&mut nodes, args);
        },
    );
}

#[test]
fn shutdown_waits_for_a_full_sync() {
    on_one_and_three_cores(&["--cluster-enabled", "no", "--shutdown-timeout", "50"], |args| {
        let [mut primary, replica] = [(); 2].map(|()| Node::start(args));
        let mut client = primary.connect();
        assert_eq!(client.run("CONFIG SET repl-diskless-sync-delay 2"), "+OK\r\n");
        assert_eq!(replica.connect().run(&format!("REPLICAOF 127.0.0.1 {}", primary.port())), "+OK\r\n");
        eventually("the replica connects", || client.run("INFO replication").contains("connected_slaves:1"));
        write(&primary);
        stop(&mut primary, "TERM");
        assert_eq!(replica.connect().run("GET bar").strings(), ["new"]);
    });
}
