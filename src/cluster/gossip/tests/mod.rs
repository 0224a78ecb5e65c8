//! Tests of the bus protocol.

mod claims;
mod detection;
mod hostile;
mod membership;

use crate::options::Options;
use crate::testing::Network;

fn quick() -> Options {
    Options { node_timeout_ms: 2000, ..Options::default() }
}

/// Disables fast failure detection, so that Redis's timing applies.
fn redis_timing() -> Options {
    Options { fast_failure_detection: false, ..quick() }
}

/// Returns the line for `other` in the CLUSTER NODES output of `member`.
fn line(network: &mut Network, member: usize, other: usize) -> String {
    let id = network.id(other).to_string();
    let nodes = network.reply_to(member, "CLUSTER NODES");
    nodes.split(['|', '\n']).find(|line| line.starts_with(&id)).unwrap_or_default().to_string()
}
