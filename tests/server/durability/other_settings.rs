//! Writes have the same effect when they are replayed with different settings, on a replica or after a restart.

use crate::common::{Node, eventually};

const AOF: [&str; 6] = ["--appendonly", "yes", "--data-cores", "3", "--enable-debug-command", "yes"];
const CLUSTER: [&str; 2] = ["--cluster-enabled", "yes"];
const SHORT_STRINGS: [&str; 2] = ["--proto-max-bulk-len", "1mb"];
const LONG_STRINGS: [&str; 4] =
    ["SETRANGE a 2000000 x", "APPEND a y", "SETBIT b 20000000 1", "BITFIELD c SET u8 20000000 7"];

fn with_aof<'a>(extra: &[&'a str]) -> Vec<&'a str> {
    [&AOF[..], extra].concat()
}

fn digest(node: &Node) -> String {
    node.connect().run("DEBUG DIGEST").text()
}

/// Executes these commands, and returns the digest of the data.
fn write(node: &Node, lines: &[&str]) -> String {
    let mut client = node.connect();
    for line in lines {
        assert!(!client.run(line).starts_with(b"-"), "{line}");
    }
    digest(node)
}

fn assert_loaded_under(settings: &[&str], lines: &[&str]) {
    let mut node = Node::start(&AOF);
    let written = write(&node, lines);
    node.terminate();
    node.restart(&with_aof(settings));
    assert_eq!(digest(&node), written);
}

#[test]
fn aof_with_out_of_range_database_is_rejected_and_preserved() {
    for lines in
        [["SELECT 3", "SET a 1"], ["SET a 1", "MOVE a 3"], ["SET a 1", "COPY a b DB 3"], ["SET a 1", "SWAPDB 0 3"]]
    {
        let mut node = Node::start(&AOF);
        let written = write(&node, &lines);
        node.terminate();
        for (settings, hint) in [(["--databases", "2"], "raise 'databases'"), (CLUSTER, "raise 'cluster-databases'")] {
            node.relaunch(&with_aof(&settings));
            assert_eq!(node.wait().code(), Some(1), "{lines:?}");
            assert!(node.log().contains(hint), "{lines:?}");
        }
        node.restart(&with_aof(&["--cluster-enabled", "yes", "--cluster-databases", "4"]));
        assert_eq!(digest(&node), written, "{lines:?}");
    }
}

#[test]
fn aof_replay_ignores_proto_max_bulk_len() {
    assert_loaded_under(&SHORT_STRINGS, &LONG_STRINGS);
}

#[test]
fn aof_replay_allows_sort_patterns_in_cluster_mode() {
    assert_loaded_under(
        &CLUSTER,
        &["RPUSH list 1 2", "MSET w1 9 w2 8 o1 a o2 b", "SORT list BY w* GET o* STORE sorted"],
    );
}

#[test]
fn replication_ignores_proto_max_bulk_len() {
    let primary = Node::start(&with_aof(&["--repl-diskless-sync-delay", "0"]));
    let replica = Node::start(&with_aof(&SHORT_STRINGS));
    assert!(replica.connect().run(LONG_STRINGS[0]).contains("proto-max-bulk-len"));
    replica.connect().run(&format!("REPLICAOF 127.0.0.1 {}", primary.port()));
    eventually("the link is up", || replica.connect().run("INFO replication").contains("master_link_status:up"));
    let written = write(&primary, &LONG_STRINGS);
    eventually("the replica catches up", || digest(&replica) == written);
}
