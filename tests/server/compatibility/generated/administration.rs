//! Differential tests of connection, server and cluster commands. Their replies depend on the individual server, so only errors
//! and status replies are compared by content. Other replies are compared by type.

use super::call::Call;
use super::grammar::Command;
use super::samples::Keys;
use super::server::request;
use super::value::Value;
use super::{REFERENCES, accepts, is_selected, normalize, seeds, start_reference, targets, uses_data};
use crate::common::Node;
use crate::common::client::Client;
use coreslot::base::random::Random;
use std::collections::BTreeMap;

/// Commands that leave a server unfit for further comparisons. If one succeeds, the test starts new servers.
const DISRUPTIVE: &[&str] = &[
    "shutdown",
    "replicaof",
    "slaveof",
    "client|pause",
    "bgsave",
    "bgrewriteaof",
    "sync",
    "psync",
    "cluster|meet",
    "cluster|reset",
];

#[test]
fn standalone() {
    check("no");
}

#[test]
fn cluster() {
    check("yes");
}

/// Starts coreslot and the reference servers, and returns them in that order.
fn start(cluster: &str, random: &mut Random) -> Vec<Node> {
    let args =
        ["--cluster-enabled", cluster, "--repl-diskless-sync-delay", "0", "--data-cores", ["1", "3"][random.index(2)]];
    [Node::start(&args)].into_iter().chain(REFERENCES.map(|name| start_reference(name, &args[..4]))).collect()
}

fn check(cluster: &str) {
    // Restarts are slow, so cluster mode skips the disruptive commands outside the `cluster` group.
    let is_applicable = |command: &Command| {
        cluster == "no" || command.group == "cluster" || !DISRUPTIVE.contains(&command.name.as_str())
    };
    let mut failures = BTreeMap::new();
    for seed in seeds() {
        let mut random = Random::new(seed * 2 + u64::from(cluster == "yes"));
        let mut nodes = start(cluster, &mut random);
        let grammars: Vec<_> = nodes[1..].iter().map(super::grammar_of).collect();
        let keys = Keys::new(&mut random, true);
        let targets = targets(&grammars.iter().collect::<Vec<_>>(), |command| {
            !uses_data(command) && is_applicable(command) && is_selected(command)
        });
        for (command, token) in &targets {
            for (token, mutations) in [(token.as_deref(), 0), (None, 1), (None, 2)] {
                let call = Call::generate(command, token, mutations, &keys, &mut random);
                let resp3 = random.index(2) == 0;
                let replies: Vec<Value> = nodes.iter_mut().map(|node| run(node, &call, resp3)).collect();
                let theirs = REFERENCES.into_iter().zip(replies[1..].iter().cloned()).zip(&grammars);
                let expected: Vec<_> =
                    theirs.filter(|(_, grammar)| call.is_known_to(grammar)).map(|(reply, _)| reply).collect();
                if let Err(report) = accepts(&call, &replies[0], &expected) {
                    failures
                        .entry(command.name.clone())
                        .or_insert(format!("GENERATED_SEED={seed}: {call:?}: {report}\n"));
                }
                if DISRUPTIVE.contains(&call.name()) && !replies.iter().all(Value::is_error) {
                    nodes = start(cluster, &mut random);
                }
            }
        }
        println!("seed {seed}: {} commands", 3 * targets.len());
    }
    assert!(failures.is_empty(), "\n{}", failures.into_values().collect::<String>());
}

fn run(node: &mut Node, call: &Call, resp3: bool) -> Value {
    let mut client: Client = node.connect();
    client.run(if resp3 { "HELLO 3" } else { "HELLO 2" });
    client.send(&request(&call.args));
    if call.name() == "client|reply" {
        client.begin("CLIENT REPLY ON");
    }
    if call.name().ends_with("sync") {
        // Look only at the first byte: an accepted SYNC or PSYNC is followed by a snapshot, which cannot be parsed as RESP.
        return Value::note(if client.peek() == b'-' { "rejected" } else { "accepted" });
    }
    let Ok(reply) = client.try_reply() else { return Value::note(&format!("{}", node.wait())) };
    let mut reply = Value::parse(&reply);
    if !matches!(reply.kind(), '-' | '+') {
        normalize::keep_type(&mut reply);
    }
    reply
}
