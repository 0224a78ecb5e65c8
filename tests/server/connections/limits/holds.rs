//! A *hold* is a condition that delays commands, such as AOF backpressure. These tests check that an active hold is reported, and
//! that it is lifted once its cause is removed.

use super::{MIB, info, on_each_setup, set_limit};
use crate::common::client::Client;
use crate::common::{Node, eventually};
use crate::operation::http::get;

const AOF: [&str; 4] = ["--appendonly", "yes", "--auto-aof-rewrite-min-size", "4gb"];
const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

/// Starts a node that ignores SIGXFSZ, so that exceeding a file size limit fails the write, as a full disk would.
fn start(args: &[&[&str]]) -> (Node, Client) {
    let args = [&args.concat()[..], &["--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"]].concat();
    let node = Node::spawn_under(&["sh", "-c", "trap '' XFSZ; exec \"$@\"", "sh"], &args).ready();
    let mut client = node.connect();
    assert_eq!(client.run(&format!("CONFIG SET http-port {}", node.spare_port(0))), "+OK\r\n");
    (node, client)
}

/// Writes more data than the AOF is allowed to buffer.
fn burst(client: &mut Client) {
    let script = "redis.call('set', KEYS[1], redis.call('get', KEYS[1])) return redis.call('del', KEYS[1])";
    client.run(&format!("SETRANGE big {} x", 65 * MIB));
    assert_eq!(client.call(&["EVAL", script, "1", "big"]), ":1\r\n");
}

fn probes(node: &Node) -> [String; 3] {
    ["/livez", "/healthz", "/readyz"].map(|path| get(node.spare_port(0), path)[9..12].to_owned())
}

fn await_backpressure(client: &mut Client) {
    eventually("writes are held", || client.run("INFO coreslot").contains("hold_aof_backpressure:age_ms="));
}

fn assert_serves_reads(client: &mut Client) {
    KEYS.iter().for_each(|key| assert_eq!(client.call(&["GET", key]).strings(), ["1"]));
    assert_eq!(client.run("MGET a b c d e f").strings(), ["1"; 6]);
}

#[test]
fn aof_backpressure_serves_reads_is_reported_and_ends() {
    on_each_setup(|setup| {
        let (node, mut client) = start(&[setup, &AOF]);
        KEYS.iter().for_each(|key| _ = client.call(&["INCR", key]));
        set_limit(&mut client, "--fsize=100000:");
        burst(&mut client);
        await_backpressure(&mut client);
        assert_serves_reads(&mut client);

        client.run("CONFIG SET stuck-hold-threshold 1");
        eventually("the hold is logged", || node.log().contains("The node is stuck: hold 'aof_backpressure'"));
        assert_eq!(probes(&node), ["200", "503", "503"]);
        assert!(get(node.spare_port(0), "/healthz").contains("aof_backpressure"));
        let metrics = get(node.spare_port(0), "/metrics");
        let (_, age) = metrics.split_once("coreslot_hold_age_seconds{reason=\"aof_backpressure\"} ").unwrap();
        assert!(metrics.contains("\ncoreslot_stuck 1\n") && !age.starts_with("0\n"), "{metrics}");

        set_limit(&mut client, "--fsize=unlimited:");
        eventually("the hold ends", || node.log().contains("Hold 'aof_backpressure' ended"));
        eventually("the error is cleared", || client.run("PING") == "+PONG\r\n");
        KEYS.iter().for_each(|key| assert_eq!(client.call(&["INCR", key]).int(), 2));
        eventually("the node is healthy", || probes(&node) == ["200"; 3]);
    });
}

#[test]
fn aof_backpressure_pauses_and_resumes_replication() {
    let (primary, mut writer) = start(&[]);
    let port = primary.port().to_string();
    let replica_args = ["--replicaof", "127.0.0.1", &port, "--replica-ignore-disk-write-errors", "yes"];
    let mut replicas = ["1", "3"].map(|cores| start(&[&["--data-cores", cores], &AOF, &replica_args]));
    KEYS.iter().for_each(|key| _ = writer.call(&["INCR", key]));
    assert_eq!(writer.run("WAITAOF 0 2 0"), "*2\r\n:0\r\n:2\r\n");
    replicas.iter_mut().for_each(|(_, reader)| set_limit(reader, "--fsize=100000:"));
    burst(&mut writer);
    replicas.iter_mut().for_each(|(_, reader)| await_backpressure(reader));
    writer.run("MSET a 2 b 2 c 2");
    assert_eq!(writer.run("WAIT 1 100").int(), 0);
    for (_, reader) in &mut replicas {
        assert_serves_reads(reader);
        set_limit(reader, "--fsize=unlimited:");
    }
    assert_eq!(writer.run("WAIT 2 0").int(), 2);
}

#[test]
fn an_operators_pause_is_reported_but_healthy() {
    let (node, mut client) = start(&[&["--data-cores", "3", "--stuck-hold-threshold", "1"]]);
    client.run("CLIENT PAUSE 1000000 WRITE");
    assert!(client.run("INFO coreslot").contains("hold_client_pause:age_ms="));
    eventually("the hold is logged", || node.log().contains("Commands are delayed: hold 'client_pause'"));
    // Retry, because with such a low threshold a core that is descheduled on a busy machine counts as stuck.
    eventually("the node is healthy", || probes(&node) == ["200"; 3] && info(&mut client, "stuck") == 0);
    client.run("CLIENT UNPAUSE");
    assert!(!client.run("INFO coreslot").contains("hold_client_pause"));
}

#[test]
fn a_blocked_aof_write_fails_the_health_checks() {
    let (node, mut client) = start(&[&["--stuck-hold-threshold", "1"], &AOF]);
    assert_eq!(client.run("DEBUG AOF-FLUSH-SLEEP 600000000"), "+OK\r\n");
    client.begin("SET a 1");
    eventually("the hold is logged", || node.log().contains("The node is stuck: hold 'commit'"));
    assert_eq!(probes(&node), ["200", "503", "503"]);
}

#[test]
fn a_sync_that_cannot_be_spooled_disconnects_the_replica() {
    let (node, mut client) = start(&[&["--rdbcompression", "no", "--repl-timeout", "1000"]]);
    client.run("SETRANGE big 1000000 x");
    set_limit(&mut client, "--fsize=100000:");
    let mut replica = node.connect();
    replica.begin("SYNC");
    eventually("the error is logged", || node.log().contains("Spooling the snapshot for a replica failed"));
    eventually("the replica is disconnected", || info(&mut client, "connected_slaves") == 0);
    assert!(!replica.read_to_end().contains("REDIS"));
}
