//! Failover when a different server starts listening on a primary's address.

use super::{is_in_sync, join, on_one_and_three_cores, role};
use crate::common::{Node, eventually};
use std::fs;

/// Replaces the primary with an empty server that is started with the `extra` arguments. Checks that the replica keeps its data
/// and takes over. `log` is the message that the replica is expected to log when it connects to the empty server.
fn replace_with_empty_server(args: &[&str], extra: &[&str], log: &str) {
    let [mut primary, voter, _third, replica] = join([(); 4].map(|()| Node::start(args)));
    let mut client = primary.connect();
    assert_eq!(client.run("SET bar 1"), "+OK\r\n");
    assert_eq!(client.run("WAIT 1 0"), ":1\r\n");
    assert_eq!(
        replica.connect().run("CONFIG SET cluster-replica-validity-factor 0 cluster-replica-no-failover yes"),
        "+OK\r\n"
    );
    // Pause one voter, so that there is no quorum to mark the primary FAIL before the empty server has taken its address.
    voter.signal("STOP");
    primary.signal("KILL");
    primary.wait();
    let attempts = replica.log().matches(log).count();
    fs::remove_file(primary.folder().join("nodes.conf")).unwrap();
    primary.restart(&[args, extra].concat());
    voter.signal("CONT");
    eventually("the replica reconnects", || replica.log().matches(log).count() > attempts || is_in_sync(&replica));
    assert!(!voter.connect().run("GET bar").contains(" :0"));
    assert_eq!(replica.connect().run("CONFIG SET cluster-replica-no-failover no"), "+OK\r\n");
    eventually("the replica takes over", || {
        role(&replica) == "master" && replica.connect().run("CLUSTER INFO").contains("cluster_state:ok")
    });
    assert_eq!(replica.connect().run("GET bar"), "$1\r\n1\r\n");
    assert!(primary.connect().run("INFO stats").contains("sync_full:0"));
}

#[test]
fn replica_does_not_copy_another_cluster_node() {
    on_one_and_three_cores(&[], |args| replace_with_empty_server(args, &[], "is not the primary"));
}

#[test]
fn replica_does_not_copy_a_standalone_server() {
    on_one_and_three_cores(&[], |args| {
        replace_with_empty_server(args, &["--cluster-enabled", "no"], "is not the primary")
    });
}

#[test]
fn replica_with_minimal_permissions_verifies_its_primary_over_the_bus() {
    let user = "--user repl on >secret +psync +replconf +ping --masteruser repl --masterauth secret";
    on_one_and_three_cores(&user.split(' ').collect::<Vec<_>>(), |args| {
        replace_with_empty_server(args, &[], "over the cluster bus")
    });
}

#[test]
fn primaries_recover_on_each_others_addresses() {
    on_one_and_three_cores(&["--cluster-node-timeout", "120000", "--cluster-ping-interval", "200"], |args| {
        let mut nodes = [(); 3].map(|()| Node::start(args));
        Node::form_cluster(&nodes.each_ref(), 3);
        nodes[..2].iter_mut().for_each(|node| assert!(node.terminate().success()));
        let files = [1, 0].map(|other| fs::read(nodes[other].folder().join("nodes.conf")).unwrap());
        for (node, file) in nodes.iter_mut().zip(files) {
            fs::write(node.folder().join("nodes.conf"), file).unwrap();
            node.restart(args);
        }
        for (node, other) in [(0, 1), (1, 0), (2, 0), (2, 1)] {
            let line = format!("{} 127.0.0.1:{}@", nodes[other].id(), nodes[other].port());
            eventually("the new address is known", || nodes[node].connect().run("CLUSTER NODES").contains(&line));
        }
    });
}
