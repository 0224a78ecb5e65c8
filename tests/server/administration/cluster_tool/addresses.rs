//! Stray whitespace in an address changes nothing, or the error names it.

use super::fleet::*;
use crate::common::{Node, program};
use std::process::Command;

fn run(line: &str) -> Result<String, String> {
    outcome(Command::new(program()).args(line.split(' ')))
}

#[test]
fn hosts_may_come_from_a_file_with_windows_line_endings() {
    let nodes = [(); 3].map(|()| Node::start(&super::ARGS));
    let [a, b, c] = nodes.each_ref().map(Node::port);
    let hosts = format!("\u{feff}127.0.0.1:{a}\r 127.0.0.1\r:{b} \t127.0.0.1:{c}\r\n");
    run(&format!("cluster apply --shards 3 --replicas 0 {hosts}")).unwrap();
    prints(run(&format!("cluster check 127.0.0.1:{a}\r --ignore no-replica")), "no problems found on 3 nodes");
    run(&format!("top --once 127.0.0.1:{a}\r")).unwrap();
}

#[test]
fn every_address_is_checked_for_whitespace() {
    for line in [
        "create BAD",
        "apply BAD",
        "check BAD",
        "compare CLEAN BAD",
        "add CLEAN BAD",
        "add CLEAN CLEAN --replica-of BAD",
        "remove CLEAN BAD",
        "replace CLEAN BAD CLEAN",
        "replace CLEAN CLEAN BAD",
        "rebalance CLEAN --without BAD",
        "import CLEAN --from BAD",
        "move-in CLEAN --to BAD",
    ] {
        for bad in ["\r", "127.0.0.1:0\r\n127.0.0.1:0"] {
            let line = line.replace("BAD", bad).replace("CLEAN", "127.0.0.1:0");
            fails(run(&format!("cluster {line}")), "stray whitespace");
        }
    }
}
