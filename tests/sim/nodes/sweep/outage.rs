//! The limit on outages: once a majority is stable and a loaded, electable copy is up, a shard serves within the node timeout plus
//! 2 s, even if the fault lasts.

use super::ledger::{self, Incident, Ledger, Stop, Trouble};
use super::setup::{ACK_TIMEOUT, MAX_NODES, NODE_TIMEOUT, Tag, VOTER, deployment};
use super::verdict::{self, seconds};
use super::{claims, machines, recovery, voters, writers};
use crate::kernel::{self, MS, SECOND};
use crate::nodes::client::Client;
use crate::nodes::fleet::Node;
use crate::nodes::round::spawn;
use std::sync::atomic::{AtomicU64, Ordering};

const LIMIT: u64 = NODE_TIMEOUT + 2 * SECOND;
const POLL_INTERVAL: u64 = 100 * MS;
/// A tag of each shard that can have replicas.
const SHARDS: [Tag; 2] = [Tag::Resident, Tag::Neighbor];

/// When the cluster was last unable to serve, or was told to fail over.
static UNSTABLE: AtomicU64 = AtomicU64::new(0);
/// When each node has last executed a write while it could reach the others.
static SERVED: [AtomicU64; MAX_NODES] = [const { AtomicU64::new(0) }; _];

pub fn restart_clock() {
    UNSTABLE.store(kernel::now(), Ordering::Relaxed);
}

pub fn record_service(node: Node) {
    if !ledger::lock().troubles(node).any(|trouble| trouble == Trouble::Partitioned) {
        SERVED[node].store(kernel::now(), Ordering::Relaxed);
    }
}

pub fn watch() {
    restart_clock();
    spawn("outages".into(), || {
        while writers::are_running() {
            let since = stable_since();
            for tag in SHARDS {
                check(tag, since);
            }
            kernel::sleep(POLL_INTERVAL);
        }
    });
}

fn check(tag: Tag, since: u64) {
    let owners = || deployment().nodes().filter(move |node| claims::role(*node).owns(tag));
    let served = owners().map(|node| SERVED[node].load(Ordering::Relaxed)).max().unwrap_or(0);
    let began = kernel::now();
    // `cluster-require-full-coverage` makes each shard wait for the slowest.
    if began < since.max(served) + SHARDS.into_iter().map(limit).fold(0, u64::max) {
        return;
    }
    // The shard may have no writer, or only one whose connection has not recovered yet.
    let mut replies = Vec::new();
    for node in owners().filter(|node| is_healthy(&ledger::lock(), *node)) {
        let reply = Client::connect(machines::address(node))
            .and_then(|client| writers::write(&mut client.quiet(), node, tag, None));
        // A slot whose handover was interrupted has its own timeout, while the rest of the shard serves.
        if reply.as_ref().is_ok_and(|reply| reply.text().contains("is changing hands")) {
            record_service(node);
        }
        if (began..began + ACK_TIMEOUT + 2 * POLL_INTERVAL).contains(&SERVED[node].load(Ordering::Relaxed)) {
            return;
        }
        replies.push(format!("node{node} replies {reply:?} at {}", seconds(kernel::now())));
    }
    if stable_since() == since && writers::are_running() {
        let details = format!("{tag:?} could be served since {}: {replies:?}", seconds(since.max(served)));
        verdict::fail("an outage is too long", &details);
    }
}

/// Under a short lease, a replica that is unreachable together with its primary may still confirm writes. The manual therefore has
/// it awaited for two node timeouts.
fn limit(tag: Tag) -> u64 {
    let setup = deployment().setup;
    if !setup.has_short_lease || !setup.waits_for_replica() {
        return LIMIT;
    }
    let ledger = ledger::lock();
    let is_silent = |trouble| matches!(trouble, Trouble::Down(Stop::Power) | Trouble::Paused | Trouble::Partitioned);
    let members = recovery::shard(tag);
    let has_silent_replica =
        members.iter().any(|it| claims::role(*it).is_replica && ledger.troubles(*it).any(is_silent));
    let has_failed_primary = claims::owner(tag).is_some_and(|it| !is_healthy(&ledger, it));
    if has_silent_replica && has_failed_primary { LIMIT + NODE_TIMEOUT } else { LIMIT }
}

/// Returns since when the cluster has been able to serve, with no fault beginning or ending, and no load finishing.
fn stable_since() -> u64 {
    let ledger = ledger::lock();
    if !can_serve(&ledger) {
        restart_clock();
    }
    let changes = ledger.incidents.iter().map(|it| if it.is_open() { noticed(it) } else { it.end });
    changes.chain(ledger.loaded).fold(UNSTABLE.load(Ordering::Relaxed), u64::max)
}

/// Returns when the voters begin to time a fault. As the manual of groups says, a primary that reaches some of four or more voters
/// takes a node timeout to stop. A planned failover may have paused its writes before that.
fn noticed(incident: &Incident) -> u64 {
    let is_large_group = deployment().setup.is_group && deployment().nodes().count() >= 4;
    let reaches_some = is_large_group && incident.trouble == Trouble::CutFromPeers && !incident.was_replica;
    incident.start + if reaches_some { NODE_TIMEOUT } else { 0 }
}

fn is_healthy(ledger: &Ledger, node: Node) -> bool {
    let is_minor = |trouble| matches!(trouble, Trouble::StreamStalled | Trouble::BusStalled | Trouble::CutFromPeers);
    machines::is_up(node) && ledger.troubles(node).all(is_minor)
}

/// Returns whether there is a majority, and a node for each slot. Without one, `cluster-require-full-coverage` stops all shards.
fn can_serve(ledger: &Ledger) -> bool {
    // A node that only some others can reach, or that answers with a bad disk, is neither up nor down. Then only a primary that has
    // had no trouble of its own must go on serving.
    let is_stable = ledger.incidents.iter().filter(|it| it.is_open()).all(|it| match it.trouble {
        Trouble::BusStalled | Trouble::CutFromPeers => ledger.incidents.len() == 1,
        Trouble::Disk(_) => ledger.incidents.len() == 1 && claims::role(it.node).is_replica,
        Trouble::Abandoned => false,
        _ => true,
    });
    let mut voters: Vec<_> = SHARDS.into_iter().filter_map(claims::owner).collect();
    voters.dedup();
    if deployment().setup.is_group {
        // During a change, each list that may be in force needs its majority.
        let counts = |node: &Node| !voters::was_unlisted(*node, kernel::now()) || !is_healthy(ledger, *node);
        voters = deployment().nodes().filter(counts).collect();
    }
    let has_voter = !deployment().setup.is_single_shard;
    voters.extend(has_voter.then_some(VOTER));
    is_stable
        && !deployment().nodes().any(machines::is_stopping)
        && 2 * voters.iter().filter(|node| is_healthy(ledger, **node)).count() > voters.len()
        && (!has_voter || is_healthy(ledger, VOTER))
        && SHARDS.into_iter().all(|tag| has_candidate(ledger, tag))
}

/// Returns whether a shard has a healthy node with its data, or else has no other node to wait for.
fn has_candidate(ledger: &Ledger, tag: Tag) -> bool {
    let mut members = recovery::shard(tag);
    members.retain(|node| !voters::was_unlisted(*node, kernel::now()));
    let has_data =
        |node| ledger.writes.iter().find(|it| it.tag == tag && it.is_old).is_some_and(|it| it.is_held_by(node));
    members.iter().any(|node| is_healthy(ledger, *node) && has_data(*node))
        || members.iter().all(|node| is_healthy(ledger, *node))
}
