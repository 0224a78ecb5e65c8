//! A replica either has all writes of its primary or reports that it does not.

use crate::common::{Node, eventually};

const BASE: &str = "--repl-diskless-sync-delay 0 --enable-debug-command yes --shutdown-timeout 0";
const CORES: &str = "--data-cores 2 --pin-cores no";
const CLUSTER: &str = "--cluster-enabled yes";
/// A writable replica does not resynchronize automatically, so a test can observe it while it is diverged.
const WRITABLE: &str = "--replica-read-only no";

fn args<'a>(parts: &[&'a str]) -> Vec<&'a str> {
    [BASE].iter().chain(parts).flat_map(|part| part.split_whitespace()).collect()
}

fn start(parts: &[&str]) -> Node {
    Node::start(&args(&[&[CORES], parts].concat()))
}

fn run(node: &Node, line: &str) {
    let reply = node.connect().run(line);
    assert!(!reply.starts_with(b"-"), "{line}: {reply:?}");
}

fn info(node: &Node, field: &str) -> String {
    let text = node.connect().run("INFO").text();
    text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')).expect(field).to_owned()
}

fn await_info(node: &Node, field: &str, value: &str) {
    eventually(&format!("{field} is {value}"), || info(node, field) == value);
}

fn catch_up(replica: &Node, primary: &Node) {
    await_info(replica, "master_link_status", "up");
    eventually("the offsets match", || info(replica, "master_repl_offset") == info(primary, "master_repl_offset"));
}

fn replicate(replica: &Node, primary: &Node) {
    match info(replica, "cluster_enabled").as_str() {
        "1" => run(replica, &format!("CLUSTER REPLICATE {}", primary.id())),
        _ => run(replica, &format!("REPLICAOF 127.0.0.1 {}", primary.port())),
    }
    catch_up(replica, primary);
}

/// Writes a key and waits until the replica has processed the write. If `acknowledges` is true, asserts that WAIT counts the
/// replica. Otherwise asserts that WAIT does not count it, and that it reports divergence.
fn assert_acknowledges(replica: &Node, primary: &Node, acknowledges: bool) {
    let mut client = primary.connect();
    assert!(client.run("INCR {bar}probe").int() > 0);
    catch_up(replica, primary);
    assert_eq!(client.run(if acknowledges { "WAIT 1 20000" } else { "WAIT 1 200" }).int(), i64::from(acknowledges));
    assert_eq!(info(replica, "replica_diverged"), if acknowledges { "0" } else { "1" });
}

#[test]
fn restore_accepts_a_zero_checksum_but_not_a_wrong_one() {
    for node in [Node::newer("redis-server", &[]), start(&[])] {
        let mut client = node.connect();
        let mut restore = |payload: &[u8]| client.call(&[&b"RESTORE"[..], b"k", b"0", payload]);
        assert!(restore(b"\0\x01v\n\0\x01\0\0\0\0\0\0\0").contains("checksum are wrong"));
        assert_eq!(restore(b"\0\x01v\n\0\0\0\0\0\0\0\0\0"), "+OK\r\n");
        assert_eq!(client.run("GET k").strings(), ["v"]);
    }
}

#[test]
fn a_slot_import_of_redis_reaches_replicas_and_loads_from_the_aof() {
    let logged = [CLUSTER, "--appendonly yes"];
    let [source, target] = [(); 2].map(|()| Node::newer("redis-server", &args(&logged)));
    let [source_replica, target_replica] = [(); 2].map(|()| start(&logged));
    Node::form_cluster(&[&source, &target, &source_replica, &target_replica], 2);
    let pairs = [(&source_replica, &source), (&target_replica, &target)];
    pairs.into_iter().for_each(|(replica, primary)| replicate(replica, primary));
    let large: String = (0..2000).map(|number| format!(" {number}")).collect();
    let writes = format!(
        "SET #a v EX 9999,RPUSH #b 1 2,SADD #c x,ZADD #d 1 x,HSET #e f v,XADD #f 1-1 f v,XGROUP CREATE #f g 0,\
         EXPIRE #b 9999,RPUSH #g{large},SET b stays"
    );
    writes.split(',').for_each(|line| run(&source, &line.replace('#', "{bar}")));
    run(&target, "CLUSTER MIGRATION IMPORT 5061 5061");
    let size = |node: &Node| node.connect().run("DBSIZE").int();
    let digest = |node: &Node| node.connect().run("DEBUG DIGEST");
    eventually("the slot has moved", || (size(&source), size(&target)) == (1, 7));
    for (replica, primary) in pairs {
        catch_up(replica, primary);
        assert_eq!((size(replica), digest(replica)), (size(primary), digest(primary)));
        assert_eq!(info(replica, "replica_apply_errors"), "0");
    }
    let mut nodes = [source_replica, target_replica, source, target];
    let expected = nodes.each_ref().map(digest);
    nodes.iter_mut().for_each(|node| assert!(node.terminate().success()));
    for (mut node, expected) in nodes.into_iter().zip(expected) {
        node.restart(&args(&[CORES, CLUSTER, "--appendonly yes"]));
        assert_eq!(digest(&node), expected);
        assert_eq!(info(&node, "unexpected_error_replies"), "0");
    }
}

#[test]
fn every_kind_of_failed_write_stops_acknowledgements_until_a_full_resync() {
    let (primary, replica) = (start(&["--ack-timeout 200"]), start(&[WRITABLE, "--databases 2"]));
    replicate(&replica, &primary);
    let cases = [
        ("INCR k", "'INCR' on key 'k'"),
        ("MULTI,MSET a 1 b 2 c 3 d 4,DECR k,EXEC", "'DECR' on key 'k'"),
        ("DEBUG REPLICATE NOSUCH k", "'NOSUCH'"),
        ("DEBUG REPLICATE VADD k", "'VADD'"),
        ("SELECT 5,DEBUG REPLICATE DEL k", "DB 5"),
    ];
    for (number, (lines, logged)) in cases.into_iter().enumerate() {
        run(&replica, "SET k local");
        let mut client = primary.connect();
        lines.split(',').for_each(|line| assert!(!client.run(line).starts_with(b"-"), "{line}"));
        assert_acknowledges(&replica, &primary, false);
        assert_eq!(info(&replica, "replica_apply_errors"), (number + 1).to_string());
        assert_eq!(info(&replica, "slave_priority"), "2147483647");
        eventually("the command is logged", || replica.log().contains(logged));
        let mut strict = primary.connect();
        assert_eq!(strict.run("CLIENT ACK-POLICY replicas 1"), "+OK\r\n");
        assert!(strict.run("SET other 1").starts_with(b"-UNCONFIRMED"));
        run(&replica, "CLIENT KILL TYPE master");
        assert_acknowledges(&replica, &primary, true);
        assert_eq!(replica.connect().run("GET k"), primary.connect().run("GET k"));
        assert_eq!(info(&replica, "slave_priority"), "100");
    }
}

fn diverged_pair() -> (Node, Node) {
    let (primary, replica) = (start(&[]), start(&[WRITABLE]));
    replicate(&replica, &primary);
    run(&replica, "SET k local");
    run(&primary, "INCR k");
    assert_acknowledges(&replica, &primary, false);
    (primary, replica)
}

#[test]
fn a_partial_resync_or_a_restart_does_not_hide_divergence() {
    let (primary, mut replica) = diverged_pair();
    run(&primary, "CLIENT KILL TYPE replica");
    await_info(&primary, "sync_partial_ok", "1");
    assert_acknowledges(&replica, &primary, false);
    run(&replica, "SAVE");
    replica.terminate();
    primary.freeze();
    replica.restart(&args(&[CORES, &format!("--replicaof 127.0.0.1 {}", primary.port())]));
    assert_eq!(info(&replica, "replica_diverged"), "1");
    primary.signal("CONT");
    assert_acknowledges(&replica, &primary, true);
    assert_eq!(replica.connect().run("GET k").strings(), ["1"]);
}

#[test]
fn a_read_only_replica_repairs_itself_and_its_sub_replica() {
    let (_primary, replica) = diverged_pair();
    let sub_replica = start(&[]);
    replicate(&sub_replica, &replica);
    assert_eq!(info(&sub_replica, "replica_diverged"), "1");
    run(&replica, "CONFIG SET replica-read-only yes");
    for node in [&replica, &sub_replica] {
        await_info(node, "replica_diverged", "0");
        eventually("the write has arrived", || node.connect().run("GET k") == "$1\r\n1\r\n");
    }
}

#[test]
fn a_promoted_diverged_replica_does_not_continue_the_old_history() {
    let (primary, replica) = diverged_pair();
    run(&replica, "REPLICAOF NO ONE");
    assert_eq!(info(&replica, "replica_diverged"), "0");
    replicate(&primary, &replica);
    eventually("both have the same data", || primary.connect().run("GET k") == "$5\r\nlocal\r\n");
}

#[test]
fn skipped_keys_count_as_divergence_but_allow_a_manual_failover() {
    let primary = Node::newer("redis-server", &args(&[CLUSTER]));
    let replica = start(&[CLUSTER, "--rdb-skip-unsupported-keys yes"]);
    Node::form_cluster(&[&primary, &replica], 1);
    replicate(&replica, &primary);
    assert_acknowledges(&replica, &primary, true);
    run(&primary, "ARSET array 0 x");
    assert_acknowledges(&replica, &primary, false);
    run(&replica, "CLIENT KILL TYPE master");
    assert_acknowledges(&replica, &primary, false);
    assert_eq!([info(&primary, "sync_full"), info(&replica, "replica_apply_errors")], ["2", "2"]);
    run(&replica, "CLUSTER FAILOVER");
    await_info(&replica, "role", "master");
}

#[test]
fn an_election_prefers_a_complete_replica_and_falls_back_to_a_diverged_one() {
    // Neither replica is in sync with its primary, so both elections wait for the node timeout.
    let nodes = ["2", "2", "2", "2", "1"]
        .map(|databases| start(&[CLUSTER, "--cluster-node-timeout 2500", "--cluster-databases", databases]));
    Node::form_cluster(&nodes.each_ref(), 3);
    let [primary, _, _, complete, diverged] = &nodes;
    replicate(complete, primary);
    replicate(diverged, primary);
    let mut client = primary.connect();
    for line in ["CONFIG SET ack-timeout 20000", "CLIENT ACK-POLICY replicas 1", "SELECT 1", "SET bar kept"] {
        assert_eq!(client.run(line), "+OK\r\n");
    }
    await_info(diverged, "replica_diverged", "1");
    catch_up(diverged, primary);
    // Disconnect the complete replica and keep it from reconnecting, so that the diverged replica reaches a higher offset.
    run(complete, "CONFIG SET masterauth wrong");
    run(complete, "CLIENT KILL TYPE master");
    run(primary, "SET bar later");
    catch_up(diverged, primary);
    primary.signal("KILL");
    await_info(complete, "role", "master");
    let mut client = complete.connect();
    assert_eq!(client.run("SELECT 1"), "+OK\r\n");
    eventually("the confirmed write has survived", || client.run("GET bar") == "$4\r\nkept\r\n");
    assert_eq!(client.run("DEL bar").int(), 1);
    await_info(diverged, "replica_diverged", "0");
    catch_up(diverged, complete);
    run(complete, "DEBUG REPLICATE VADD k");
    await_info(diverged, "replica_diverged", "1");
    complete.signal("KILL");
    await_info(diverged, "role", "master");
}

#[test]
fn a_command_that_fails_while_loading_the_aof_is_logged_and_counted() {
    let mut node = start(&["--appendonly yes"]);
    run(&node, "SET k text");
    node.terminate();
    let path = node.folder().join("appendonlydir/appendonly.aof.1.incr.aof");
    let log = [std::fs::read(&path).unwrap(), crate::common::client::encode(&["INCR", "k"])].concat();
    std::fs::write(path, log).unwrap();
    node.restart(&args(&[CORES, "--appendonly yes"]));
    assert_eq!([info(&node, "unexpected_error_replies"), info(&node, "replica_diverged")], ["1", "0"]);
    eventually("the error is logged", || node.log().contains("Cannot apply 'INCR' on key 'k' in DB 0 from the AOF"));
}

#[test]
fn set_repl_applies_to_commands_without_keys_but_not_to_expiry() {
    let logged = ["--appendonly yes"];
    for primary in [Node::redis(&args(&logged)), start(&logged)] {
        let (replica, mut client) = (start(&[]), primary.connect());
        replicate(&replica, &primary);
        run(&primary, "DEBUG SET-ACTIVE-EXPIRE 0");
        let mut subscriber = replica.connect();
        subscriber.run("SUBSCRIBE news");
        for (mode, to_replica, to_aof) in [("NONE", false, false), ("AOF", false, true), ("REPLICA", true, false)] {
            for removal in ["'flushdb'", "'swapdb', 0, 1"] {
                for line in ["FLUSHALL", "SET kept 1", "SET expired 1 PX 20"] {
                    run(&primary, line);
                }
                std::thread::sleep(std::time::Duration::from_millis(40));
                let script = format!(
                    "redis.set_repl(redis.REPL_{mode}) redis.call('get', 'expired') redis.call('publish', 'news', '{mode}') \
                     redis.call({removal})"
                );
                assert_eq!(client.call(&["EVAL", &script, "0"]), "$-1\r\n");
                catch_up(&replica, &primary);
                assert_eq!(replica.connect().run("DBSIZE").int(), i64::from(!to_replica), "{script}");
                run(&primary, "DEBUG LOADAOF");
                assert_eq!(client.run("DBSIZE").int(), i64::from(!to_aof), "{script}");
                catch_up(&replica, &primary);
            }
        }
        assert_eq!(subscriber.reply().strings(), ["message", "news", "REPLICA"]);
    }
}

#[test]
fn expiry_during_a_read_is_logged_before_swapdb() {
    let (primary, replica) = (start(&["--appendonly yes"]), start(&[]));
    replicate(&replica, &primary);
    let mut client = primary.connect();
    run(&primary, "DEBUG SET-ACTIVE-EXPIRE 0");
    for read in ["SCAN 0 COUNT 1000", "RANDOMKEY", "KEYS *", "DEBUG OBJECT e"] {
        for pipeline in [&[read, "SWAPDB 0 1"][..], &["MULTI", read, "SWAPDB 0 1", "EXEC"]] {
            for line in ["SELECT 1", "SET e live", "SELECT 0", "SET e old PX 20"] {
                assert_eq!(client.run(line), "+OK\r\n");
            }
            std::thread::sleep(std::time::Duration::from_millis(40));
            client.send((pipeline.join("\r\n") + "\r\n").as_bytes());
            pipeline.iter().for_each(|_| _ = client.reply());
            // A write logs any deletion that is still pending on the key's core.
            assert!(client.run("INCR {e}later").int() > 0);
            catch_up(&replica, &primary);
            assert_eq!(replica.connect().run("GET e"), "$4\r\nlive\r\n", "{pipeline:?}");
            run(&primary, "DEBUG LOADAOF");
            assert_eq!(client.run("GET e"), "$4\r\nlive\r\n", "{pipeline:?}");
            catch_up(&replica, &primary);
        }
    }
}

#[test]
fn restore_replicates_the_idle_time_and_frequency() {
    for (policy, option) in [("allkeys-lru", "IDLETIME"), ("allkeys-lfu", "FREQ")] {
        let [primary, replica] = [(); 2].map(|()| start(&["--maxmemory-policy", policy]));
        replicate(&replica, &primary);
        let restore = ["RESTORE", "k", "0", "\0\x01v\n\0\0\0\0\0\0\0\0\0", option, "100"];
        assert_eq!(primary.connect().call(&restore), "+OK\r\n");
        catch_up(&replica, &primary);
        let found = replica.connect().run(&format!("OBJECT {option} k")).int();
        assert!((98..160).contains(&found), "{option} is {found}");
    }
}

#[test]
fn expiry_during_scan_is_logged_before_a_full_sync() {
    let (primary, node) = (start(&[]), start(&["--appendonly yes --hz 1"]));
    run(&primary, "SET k live");
    run(&node, "DEBUG SET-ACTIVE-EXPIRE 0");
    run(&node, "SET k old PX 20");
    std::thread::sleep(std::time::Duration::from_millis(40));
    let mut client = node.connect();
    client.send(format!("SCAN 0 COUNT 1000\r\nREPLICAOF 127.0.0.1 {}\r\n", primary.port()).as_bytes());
    assert_eq!(client.reply(), "*2\r\n$1\r\n0\r\n*0\r\n");
    assert_eq!(client.reply(), "+OK\r\n");
    catch_up(&node, &primary);
    ["aof_rewrite_scheduled", "aof_rewrite_in_progress"].into_iter().for_each(|field| await_info(&node, field, "0"));
    ["REPLICAOF NO ONE", "INCR {k}later", "DEBUG LOADAOF"].into_iter().for_each(|line| run(&node, line));
    assert_eq!(node.connect().run("GET k"), "$4\r\nlive\r\n");
}
