//! The tools say what they do and do not cover on a standalone server.

use super::fleet::*;
use crate::common::{Node, program};
use std::process::Command;

fn run(arguments: &str) -> Result<String, String> {
    outcome(Command::new(program()).arg("cluster").args(arguments.split(' ')))
}

fn pair() -> [Node; 2] {
    let [primary, replica] = [(); 2].map(|()| Node::start(&[]));
    replica.follow(&primary);
    [primary, replica]
}

#[test]
fn check_applies_the_rules_for_one_node() {
    let [primary, replica] = pair();
    let check = format!("check {} --ignore replica-lag", plain(&primary));
    prints(run(&check), "no problems found on 1 node");
    prints(run(&format!("{check} --json")), &format!("its replica 127.0.0.1:{}", replica.port()));
    primary.connect().run_all("CONFIG SET maxmemory 1");
    fails(run(&check), "[memory]");
}

#[test]
fn check_does_not_take_a_proxy_port_for_a_standalone_server() {
    let node = Node::start_cluster(&[]);
    let port = node.spare_port(0);
    node.connect().run_all(&format!("CONFIG SET proxy-port {port}"));
    fails(run(&format!("check 127.0.0.1:{port}")), "is a proxy port");
}

#[test]
fn commands_name_the_replicas_that_they_skip() {
    let [primary, replica] = pair();
    for (command, action) in [
        ("acl", "setuser app on --no-persist"),
        ("config", "set hz 11 --no-persist"),
        ("function", "delete library"),
        ("acl", "diff"),
    ] {
        prints(run(&format!("{command} {} {action}", plain(&primary))), &format!(": 127.0.0.1:{}", replica.port()));
    }
}
