//! Swapped arguments, wrong addresses and forgotten options destroy nothing.

use super::fleet::*;
use super::{ARGS, tool};
use crate::common::Node;

fn run(arguments: String) -> Result<String, String> {
    tool(&arguments, &[])
}

#[test]
fn swapped_arguments_are_pointed_out() {
    let nodes = [Node::start_cluster(&ARGS[2..]), Node::start_cluster(&ARGS[2..]), Node::start(&ARGS)];
    let [live, test, empty] = nodes.each_ref().map(plain);
    nodes[0].connect().run("MSET {a}1 1 {a}2 2");
    for command in [
        format!("move-in {test} --to"),
        format!("add {test}"),
        format!("replace {test} {test}"),
        format!("create {empty}"),
    ] {
        let error = run(format!("{command} {live}")).unwrap_err();
        assert!(error.contains("2 keys, 16384 slots") && !error.contains("FLUSHALL"), "{error}");
    }
    fails(run(format!("move-in {empty} --to {live}")), "the empty nodes after --to");
    prints(run(format!("replace {live} {empty} {live}")), &format!("coreslot cluster replace {live} {live} {empty}"));
    assert_eq!(nodes[0].connect().run("DBSIZE").int(), 2);
}

#[test]
fn a_needed_replica_is_not_used_as_a_new_node() {
    let nodes = [(); 4].map(|()| Node::start(&[&ARGS[..], &["--cluster-allow-replica-migration", "no"]].concat()));
    tool("create --replicas 1", &nodes).unwrap();
    let [primary, other, replica, _] = nodes.each_ref().map(plain);
    fails(run(format!("add {primary} {replica} --replica-of {other}")), "is the last replica of");
    nodes[2].connect().run("CONFIG SET min-replicas-to-write 1");
    fails(run(format!("replace {primary} {primary} {replica}")), "would reject writes with 0 replicas");
    prints(run(format!("remove {primary} {replica} {} --dry-run", nodes[2].id())), "is listed twice");
}

#[test]
fn create_reports_forgotten_options() {
    let nodes = [(); 2].map(|()| Node::start(&[&ARGS[..], &["--requirepass", "secret"]].concat()));
    fails(tool("create -a secret --replicas 1 --dry-run", &nodes), "set its masterauth");
    tool("create -a secret", &nodes).unwrap();
    prints(tool("create -a secret --replicas 1", &nodes), "it has 2 primaries, not 1");
}

#[test]
fn recover_rejects_a_node_with_an_outdated_view() {
    // Redis 7.0 does not pass CLUSTER FORGET on to other nodes.
    let nodes = [Node::start(&ARGS), Node::start(&ARGS), Node::redis(&ARGS[..4])];
    Node::form_cluster(&nodes.each_ref(), 2);
    assert_eq!(nodes[1].connect().run("SET a 1"), "+OK\r\n");
    assert_eq!(nodes[2].connect().run(&format!("CLUSTER FORGET {}", nodes[1].id())), "+OK\r\n");
    fails(tool("recover --yes --discard-lost-slots", &nodes[2..]), "does not know the live node");
    assert_eq!(nodes[1].connect().run("GET a").strings(), ["1"]);
}
