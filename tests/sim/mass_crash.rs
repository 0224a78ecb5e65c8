//! Measures the virtual time until every node serves all slots again after a large share of the primaries crash.
//!
//! `SIM_CRASHES="1000:10 1000:33 1000:49" cargo test --profile quick --test sim mass_crash -- --ignored --nocapture` runs one
//! trial for each PRIMARIES:PERCENT. Every primary has one replica. `SIM_SEED` selects another seed.
//!
//! To fit 2000 nodes in one process, the simulation [omits its costliest bookkeeping](World::lean), the crashes are spread over
//! [`SPREAD_MS`], and periodic pings are rare. Processing takes no virtual time, so the result includes only timers, network
//! latency and fsync.

use crate::host::Host;
use crate::large::DELAYS;
use crate::meter::resident_bytes;
use crate::net::{Delays, HostIx};
use crate::world::{Shape, World, share};
use coreslot::cluster::options::Options;
use coreslot::contract::topology::NodeId;
use coreslot::slot::Slot;
use std::time::Instant;

/// The time allowed for the cluster to form. It covers the primaries' startup delay and the slowest full sync.
const STARTUP_MS: u64 = 3500;
/// The period over which the crashes are spread. After each crash, every node asks several peers whether they still reach the
/// crashed node. Simultaneous crashes would put millions of those packets in flight at once.
const SPREAD_MS: u64 = 50;
/// Keeps periodic pings rare. All cluster bus connections (*links*) open at the same time, so the default interval would make all
/// their pings due together.
const PING_INTERVAL_MS: u64 = 60_000;
const STEP_MS: u64 = 10;
const PROGRESS_MS: u64 = 250;
const TIMEOUT_MS: u64 = 20_000;

/// Returns a cluster in which all links are open and all replicas are in sync.
fn formed(primaries: usize, seed: u64, started: Instant) -> World {
    let options = Options { ping_interval_ms: PING_INTERVAL_MS, ..Options::default() };
    let delays = Delays { disk: 0, ..DELAYS };
    let mut world = World::lean(&Shape { primaries, replicas: 1, spares: 0, options, delays, slow_once_in: 0 }, seed);
    // The nodes already know each other, so the first ping on each link needs no gossip.
    omit_gossip_samples(&mut world, true);
    while world.time < STARTUP_MS {
        step(&mut world, started);
    }
    omit_gossip_samples(&mut world, false);
    world.net.delays = DELAYS;
    assert!(world.hosts.iter().all(|host| host.accepts_writes() || host.data.link_up), "the cluster did not form");
    world
}

fn omit_gossip_samples(world: &mut World, omits: bool) {
    world.hosts.iter_mut().filter_map(|host| host.cluster.as_mut()).for_each(|node| node.omit_gossip_sample(omits));
}

fn step(world: &mut World, started: Instant) {
    world.run_for(STEP_MS);
    assert_eq!(world.checker.violation, None);
    if world.time.is_multiple_of(PROGRESS_MS) {
        let (failed, replaced) = (world.checker.declared_failed.len(), world.checker.failovers);
        let (seconds, megabytes) = (started.elapsed().as_secs(), resident_bytes() / 1_000_000);
        eprintln!("{} ms: {failed} failed, {replaced} replaced ({seconds} s elapsed, {megabytes} MB)", world.time);
    }
}

/// Returns whether the host routes each slot in `owners` to its listed owner, and has no nodes.conf save pending.
fn has_recovered(host: &Host, owners: &[(Slot, NodeId)]) -> bool {
    let cluster = host.cluster.as_ref().expect("a running host has a node");
    !cluster.is_down()
        && host.driver.has_done(host.driver.last()).is_some()
        && owners.iter().all(|(slot, owner)| cluster.other_owner(*slot).unwrap_or(host.id) == *owner)
}

/// Returns the time from the first crash until all surviving nodes have recovered.
fn recovery_ms(primaries: usize, percent: usize, seed: u64) -> u64 {
    let (started, crashed) = (Instant::now(), primaries * percent / 100);
    assert!(2 * crashed < primaries, "a majority of the primaries must survive");
    let mut world = formed(primaries, seed, started);
    let began = world.time;
    for host in 0..crashed {
        world.run_until(began + SPREAD_MS * host as u64 / crashed as u64);
        world.kill(host);
    }
    world.run_until(began + SPREAD_MS);
    let first_slot = |shard| Slot::new(share(shard, primaries).0 as u16).expect("a valid slot");
    let owners: Vec<_> = (0..crashed).map(|shard| (first_slot(shard), world.hosts[primaries + shard].id)).collect();
    let mut lagging: Vec<HostIx> = (crashed..world.hosts.len()).collect();
    while !lagging.is_empty() {
        assert!(world.time - began < TIMEOUT_MS, "seed {seed}: {} nodes have not recovered", lagging.len());
        step(&mut world, started);
        lagging.retain(|host| !has_recovered(&world.hosts[*host], &owners));
    }
    // The checker counts a vote request once per recipient, so divide by the number of surviving peers.
    let elections = world.checker.elections / (world.hosts.len() - crashed - 1) as u64;
    let ms = world.time - began;
    println!(r#"{{"primaries": {primaries}, "crashed": {crashed}, "elections": {elections}, "all_served_ms": {ms}}}"#);
    ms
}

#[test]
fn small_cluster_recovers_within_two_seconds() {
    for (seed, percent) in [(1, 10), (2, 33), (3, 49)] {
        let ms = recovery_ms(21, percent, seed);
        assert!(ms <= 2000, "recovery after {percent}% crashed took {ms} ms");
    }
}

#[test]
#[ignore = "a measurement: 2000 nodes take minutes and gigabytes"]
fn recovery_times() {
    for trial in std::env::var("SIM_CRASHES").unwrap_or("100:10 100:33 100:49".into()).split_whitespace() {
        let (primaries, percent) = trial.split_once(':').expect("PRIMARIES:PERCENT");
        recovery_ms(primaries.parse().unwrap(), percent.parse().unwrap(), crate::number("SIM_SEED").unwrap_or(1));
    }
}
