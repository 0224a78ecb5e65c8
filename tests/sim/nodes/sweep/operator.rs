//! The scenarios in which an operator overrides an election, or replaces a node's files.

use super::fault::{LONG, QUICK};
use super::ledger::{self, Stop, Trouble};
use super::machines::{self, run, run_until_ok};
use super::scenario::{self, expect, halt, linger, release};
use super::setup::{NEIGHBOR, NODE_TIMEOUT, PRIMARY, REPLICA, SPARE, Tag, deployment, host_of};
use super::{claims, recovery, writers};
use crate::kernel::disk::{Disk, Health, View};
use crate::kernel::network::Rule;
use crate::kernel::{self, MS, SECOND};
use crate::net::Verdict;
use crate::nodes::fleet::Node;
use crate::nodes::oracle;
use std::ffi::OsString;

/// Stops the first site, and promotes a replica of each shard at the second. The first site then starts again without reaching the
/// second, and holds an election because one of its primaries is late.
pub fn move_to_second_site() {
    let second = [REPLICA, deployment().neighbor_replicas.start];
    let first: Vec<_> = deployment().nodes().filter(|node| !second.contains(node)).collect();
    let rule = |from, to| Rule { from: host_of(from), to: host_of(to), port: None, verdict: Verdict::Drop };
    let pairs = first.iter().flat_map(|one| second.map(|other| (*one, other)));
    let rules: Vec<_> = pairs.flat_map(|(one, other)| [rule(one, other), rule(other, one)]).collect();
    halt(first.clone(), Stop::Power);
    kernel::with(|kernel| kernel.network.add_rules(&rules));
    let incidents: Vec<_> = first.iter().map(|node| ledger::lock().open(*node, Trouble::Abandoned)).collect();
    ledger::lock().is_forcing = true;
    ledger::lock().chosen.extend(second);
    for node in second {
        machines::wait_until(3 * LONG, || {
            !claims::role(node).is_replica || run(node, "CLUSTER FAILOVER TAKEOVER").is_ok()
        });
        expect("a replica takes over", SECOND, || !claims::role(node).is_replica);
        kernel::sleep(50 * MS);
    }
    linger("the second site serves");
    release(first.iter().copied().filter(|node| *node != PRIMARY));
    kernel::sleep(2 * NODE_TIMEOUT);
    release([PRIMARY]);
    linger("the first site is back");
    kernel::with(|kernel| kernel.network.remove_rules(&rules));
    ledger::lock().is_forcing = false;
    for incident in incidents {
        ledger::lock().close(incident);
    }
}

/// Loses two of the three primaries, and runs `coreslot cluster recover`.
pub fn recover() {
    halt([PRIMARY, NEIGHBOR], Stop::Kill);
    linger("the majority is lost");
    ledger::lock().is_forcing = true;
    run_recover(REPLICA);
    let has_successor = |tag: Tag| claims::owner(tag) != Some(tag.first_owner());
    expect("replicas take over", SECOND, || Tag::ALL.into_iter().all(has_successor));
    linger("the successors serve");
    release([PRIMARY, NEIGHBOR]);
    recovery::wait();
    ledger::lock().is_forcing = false;
}

pub fn run_recover(node: Node) {
    let entry = machines::address(node).to_string();
    let arguments = ["cluster", "recover", &entry, "--yes"].map(OsString::from);
    let tool = kernel::with(|kernel| {
        kernel.spawn(host_of(SPARE), 1024, || _ = coreslot::tools::cluster::main(arguments.into_iter()))
    });
    machines::wait_until(2 * LONG, || kernel::with(|kernel| kernel.status(tool)).is_some());
    kernel::with(|kernel| kernel.kill(tool));
}

fn copy_disk(node: Node) -> Disk {
    let mut image = kernel::with(|kernel| kernel.disk(host_of(node)).clone());
    image.set_health(Health::Good);
    image
}

/// Starts the primary twice from one image of its disk, so that both runs continue the same history.
pub fn restore_folder() {
    halt([PRIMARY], Stop::Power);
    let image = copy_disk(PRIMARY);
    release([PRIMARY]);
    kernel::sleep(2 * QUICK);
    recovery::wait();
    linger("the shard serves again");
    halt([PRIMARY], Stop::Power);
    // A reply in transit must be checked against the disk that it was sent for.
    kernel::sleep(10 * MS);
    kernel::with(|kernel| *kernel.disk(host_of(PRIMARY)) = image);
    ledger::lock().replace_files(PRIMARY);
    release([PRIMARY]);
}

/// Starts a copy of the running primary's folder on another machine.
pub fn clone_folder() {
    let image = copy_disk(PRIMARY);
    kernel::with(|kernel| *kernel.disk(host_of(SPARE)) = image);
    // Once the primary cannot answer, its clone is no different from a restart at a new address.
    let is_running = || {
        let is_untroubled = ledger::lock().incidents.iter().all(|it| it.trouble == Trouble::StreamStalled);
        is_untroubled && !machines::is_stopping(PRIMARY) && claims::owner(Tag::Main) == Some(PRIMARY)
    };
    let clone = machines::serve(SPARE, deployment().config(PRIMARY));
    let began = kernel::now();
    while is_running() && kernel::now() < began + NODE_TIMEOUT + SECOND {
        kernel::sleep(10 * MS);
    }
    kernel::with(|kernel| kernel.kill(clone));
    expect("the clone is ignored", 0, is_running);
}

/// Returns the snapshot of a standalone server that has run these commands.
fn standalone_snapshot(commands: &[String]) -> Vec<u8> {
    let config =
        deployment().config(SPARE) + "cluster-enabled no\ngroup-name \"\"\nack-policy memory\nread-policy local\n";
    let server = machines::serve(SPARE, config);
    for command in commands.iter().map(String::as_str).chain(["SAVE"]) {
        run_until_ok(SPARE, command);
    }
    kernel::with(|kernel| kernel.kill(server));
    oracle::read_file(host_of(SPARE), View::Cached, "dump.rdb", 0).expect("it was saved").1
}

/// Replaces the snapshot of the primary, which is down. Returns false if its disk fails.
fn plant(snapshot: Vec<u8>) -> bool {
    let has_bad_disk = |node| ledger::lock().troubles(node).any(|it| matches!(it, Trouble::Disk(_)));
    if machines::is_up(PRIMARY) || has_bad_disk(PRIMARY) {
        return false;
    }
    let copy = kernel::with(|kernel| {
        kernel.spawn(host_of(PRIMARY), 16, || std::fs::write("/data/dump.rdb", snapshot).expect("the disk works"))
    });
    while kernel::with(|kernel| kernel.status(copy)).is_none() {
        kernel::sleep(MS);
    }
    kernel::with(|kernel| kernel.disk(host_of(PRIMARY)).sync_all());
    ledger::lock().replace_files(PRIMARY);
    true
}

/// Restarts the primary of a shard that has data from another server's snapshot, which has no position.
pub fn plant_foreign_file() {
    let snapshot = standalone_snapshot(&[format!("SET {{{}}}foreign 1", Tag::Main.text())]);
    halt([PRIMARY], Stop::Power);
    plant(snapshot);
    release([PRIMARY]);
}

/// Fills a new shard by starting its primary from another server's snapshot.
pub fn seed() {
    let append = |tag| {
        let key = writers::next_key(tag);
        format!("APPEND {} {}", writers::key(tag, key), ledger::token(ledger::lock().add(PRIMARY, tag)))
    };
    let snapshot = standalone_snapshot(&[Tag::Main, Tag::Main, Tag::Resident].map(append));
    let seeds = 0..ledger::lock().writes.len();
    for node in deployment().home().into_iter().rev() {
        halt([node], Stop::Clean);
    }
    kernel::sleep(2 * QUICK);
    // A fault may have promoted a replica, and then the operator would copy the file there.
    let is_primary = ledger::lock().takeovers.is_empty() && claims::owner(Tag::Main) == Some(PRIMARY);
    if is_primary && plant(snapshot) {
        for write in seeds {
            ledger::lock().acknowledge(write);
        }
    }
    release(deployment().home());
    scenario::start_clients();
}
