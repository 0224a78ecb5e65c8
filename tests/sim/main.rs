//! Deterministic simulations, in virtual time and from a seed. `docs/testing.md` explains how to run and replay them.
//!
//! [`nodes`] runs whole nodes on the simulated [`kernel`]. The other modules form a lightweight model for large clusters and long
//! runs, in which only `Cluster` is production code. A *trial* runs one scenario on that model with one seed. This file contains
//! the main scenarios.

mod availability;
mod chance;
mod checker;
mod clients;
mod data;
mod driver;
mod early_failover;
mod faults;
mod host;
mod kernel;
mod large;
mod layout;
mod mass_crash;
mod meter;
mod moves;
mod net;
mod nodes;
mod operator;
mod spread;
mod strict;
mod trace;
mod whole;
mod world;

use coreslot::cluster::options::Options;
use faults::Faults;
use net::Delays;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;
use world::{Shape, World};

/// A run stops after this many failed trials.
const MAX_FAILURES: usize = 10;

const HOUR_MS: u64 = 3_600_000;

/// The number of trials between progress reports.
const REPORT_EVERY: u64 = 250;

/// The latencies of a local network and of local disks.
const LAN_DELAYS: Delays =
    Delays { usual: 1, jitter: 2, long_once_in: 1000, long: 50, disk: 10, slow_disk_once_in: 50 };

/// Totals over one or more trials.
#[derive(Clone, Copy, Debug, Default)]
struct Sum {
    time: u64,
    faults: u64,
    failovers: u64,
    packets: u64,
}

impl Sum {
    fn add(&mut self, other: Sum) {
        self.time += other.time;
        self.faults += other.faults;
        self.failovers += other.failovers;
        self.packets += other.packets;
    }
}

/// A trial's totals, or its failure message.
type Outcome = Result<Sum, String>;

/// Runs trials with consecutive seeds on all CPUs until their total virtual time reaches `time`. Reports every failure.
fn trials(time: u64, trial: impl Fn(u64) -> Outcome + Sync) -> Sum {
    if let Some(seed) = number("SIM_SEED") {
        trace::begin();
        return trial(seed).unwrap_or_else(|problem| panic!("{problem}"));
    }
    let first = number("SIM_FIRST").unwrap_or(1);
    let (seeds, sum, problems) = (AtomicU64::new(first), Mutex::new(Sum::default()), Mutex::new(Vec::new()));
    let began = Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while sum.lock().unwrap().time < time && problems.lock().unwrap().len() < MAX_FAILURES {
                    let seed = seeds.fetch_add(1, Ordering::Relaxed);
                    match trial(seed) {
                        Ok(done) => {
                            let mut sum = sum.lock().unwrap();
                            sum.add(done);
                            if (seed - first + 1).is_multiple_of(REPORT_EVERY) {
                                println!("{:.1} cluster-hours: {sum:?}", sum.time as f64 / HOUR_MS as f64);
                            }
                        }
                        Err(problem) => {
                            println!("SIM_SEED={seed}: {problem}");
                            problems.lock().unwrap().push(format!("SIM_SEED={seed}: {problem}"));
                        }
                    }
                }
            });
        }
    });
    let (sum, problems) = (sum.into_inner().unwrap(), problems.into_inner().unwrap());
    println!("{:.1} cluster-hours in {:.1?}: {sum:?}", sum.time as f64 / HOUR_MS as f64, began.elapsed());
    assert!(problems.is_empty(), "\n{}", problems.join("\n"));
    sum
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} is not a number: {text}")))
}

/// Returns the outcome of a failed trial. When a single seed is replayed, also prints the state of every host.
fn failed(world: &World, problem: &str) -> Outcome {
    for host in world.hosts.iter().filter(|_| number("SIM_SEED").is_some()) {
        let nodes = host.cluster.as_ref().map(|cluster| cluster.nodes_conf()).unwrap_or_default();
        println!("{:?} {:?}\n{nodes}", host.condition, host.topology.as_ref().map(|topology| topology.down));
    }
    Err(format!("at {} ms: {problem}", world.time))
}

/// Simulates an hour of random faults. Every 15 minutes all faults are repaired, and ten node timeouts later the nodes must agree
/// on the state of the cluster.
fn random_faults(seed: u64) -> Outcome {
    let mut chance = chance::Chance::new(seed);
    // Prefer small clusters: 30 nodes take ten times as long to simulate as 6.
    let primaries = if chance.once_in(16) { chance.pick(&[4, 5, 7, 10]) } else { 3 };
    let replicas = if chance.once_in(8) { 2 } else { 1 };
    let options = Options {
        node_timeout_ms: chance.pick(&[5000, 15_000, 15_000, 15_000]),
        fast_failover: !chance.once_in(4),
        fast_failure_detection: !chance.once_in(4),
        ack_replicas: chance.once_in(2).into(),
        ..Options::default()
    };
    let convergence_ms = 10 * options.node_timeout_ms;
    let slow_once_in = chance.pick(&[0, 0, 2]);
    let shape = Shape { primaries, replicas, spares: 0, options, delays: LAN_DELAYS, slow_once_in };
    let mut world = World::new(&shape, seed);
    let mut faults = Faults::default();
    while world.time < HOUR_MS {
        let end = world.time + HOUR_MS / 4 - convergence_ms;
        let max_fault_gap_ms = world.chance.pick(&[20_000, 60_000, 150_000]);
        while world.time < end {
            let fault_gap_ms = world.chance.below(max_fault_gap_ms);
            faults.run_for(&mut world, fault_gap_ms);
            faults.inject_any(&mut world);
            if let Some(violation) = &world.checker.violation {
                return failed(&world, violation);
            }
        }
        faults.repair_all(&mut world);
        world.run_for(convergence_ms);
        let violation = world.checker.violation.clone();
        if let Some(problem) = violation.or_else(|| world.checker.disagreement(&world.hosts)) {
            return failed(&world, &problem);
        }
    }
    Ok(Sum { time: world.time, faults: faults.count, failovers: world.checker.failovers, packets: world.net.packets })
}

#[test]
fn cluster_survives_random_faults() {
    let hours = number("SIM_HOURS").unwrap_or(2);
    let sum = trials(hours * HOUR_MS, random_faults);
    assert!(sum.failovers > 0 || number("SIM_SEED").is_some());
}

/// Checks that no healthy primary is marked FAIL. Injects replica crashes, connection resets, and faults that last less than the
/// node timeout: delays, process pauses and partitions.
fn false_alarms(seed: u64) -> Outcome {
    let mut chance = chance::Chance::new(seed);
    let options = Options { node_timeout_ms: 5000, ..Options::default() };
    let timeout = options.node_timeout_ms;
    // These delays keep a ping's round trip, including queueing on the connection, within the node timeout.
    let slow =
        Delays { usual: chance.below(100), jitter: chance.below(400), long_once_in: 20, long: 1500, ..LAN_DELAYS };
    let delays = if chance.once_in(2) { slow } else { LAN_DELAYS };
    let shape = Shape { primaries: chance.pick(&[3, 5]), replicas: 1, spares: 0, options, delays, slow_once_in: 0 };
    let mut world = World::new(&shape, seed);
    world.run_for(3 * timeout);
    let mut faults = Faults::default();
    while world.time < TRIAL_MS {
        let slack = timeout - 2 * (delays.usual + delays.jitter + delays.long);
        faults.inject_transient(&mut world, shape.primaries, slack);
        faults.run_for(&mut world, 2 * timeout + chance.below(timeout));
    }
    let alarm = world.hosts[..shape.primaries].iter().any(|host| world.checker.declared_failed.contains(&host.id));
    if alarm || world.checker.elections > 0 {
        return failed(&world, "a healthy primary was marked FAIL");
    }
    Ok(Sum { time: world.time, faults: faults.count, packets: world.net.packets, ..Sum::default() })
}

const TRIAL_MS: u64 = 120_000;

#[test]
fn healthy_primary_is_not_failed_over() {
    let times = number("SIM_HOURS").map_or(20, |_| 1000);
    trials(times * TRIAL_MS, false_alarms);
}

/// Migrates slots under faults, interrupting migrations at any step. One cluster in four has no replicas and hence no failovers,
/// so it must not lose any key.
fn moving_slots(seed: u64, is_atomic: bool) -> Outcome {
    let mut chance = chance::Chance::new(seed);
    let options = Options {
        node_timeout_ms: chance.pick(&[2000, 5000]),
        allow_replica_migration: chance.once_in(2),
        ..Options::default()
    };
    let convergence_ms = 10 * options.node_timeout_ms;
    let spares = chance.below(2) as usize;
    let replicas = [1, 0, 1, 2][seed as usize % 4];
    let shape = Shape { primaries: 3, replicas, spares, options, delays: LAN_DELAYS, slow_once_in: 0 };
    let mut world = World::new(&shape, seed);
    world.run_for(convergence_ms);
    let (mut faults, mut moves) = (Faults::default(), moves::Moves::default());
    let mut handovers = whole::Handovers::default();
    let slots = world.moving_slots();
    while world.time < TRIAL_MS {
        let end = world.time + TRIAL_MS / 4;
        while world.time < end {
            let slot = world.chance.pick(&slots);
            match world.chance.below(100) {
                0..=9 => world.write(slot),
                10 if is_atomic && !world.chance.once_in(8) => handovers.begin(&mut world, slot),
                10 => moves.begin(&mut world, slot),
                11 if world.chance.once_in(4) => faults.inject_lossless(&mut world),
                _ => {}
            }
            moves.advance(&mut world);
            handovers.advance(&mut world);
            let step = 1 + world.chance.below(8);
            faults.run_for(&mut world, step);
            if let Some(violation) = &world.checker.violation {
                return failed(&world, violation);
            }
        }
        moves.stop();
        faults.repair_all(&mut world);
        let end = world.time + convergence_ms;
        while world.time < end {
            handovers.advance(&mut world);
            world.run_for(10);
        }
        for slot in &slots {
            if let Some(problem) = moves.check_slot(&world, *slot) {
                return failed(&world, &format!("slot {slot} {problem}"));
            }
        }
        let owners = match moves.fix(&mut world, &slots) {
            Ok(owners) => owners,
            Err(problem) => return failed(&world, &problem),
        };
        for (slot, owner) in slots.iter().zip(owners) {
            if let Some(lost) = world.missing(*slot, owner) {
                return failed(&world, &format!("host {owner} lacks {lost}"));
            }
        }
    }
    if is_atomic && handovers.taken == 0 {
        return failed(&world, "no handover completed, so the trial tested nothing");
    }
    Ok(Sum { time: world.time, faults: faults.count, failovers: world.checker.failovers, packets: world.net.packets })
}

/// Returns the number of migration trials. Set `SIM_MOVES` for a longer search.
fn migration_trials() -> u64 {
    number("SIM_MOVES").unwrap_or(number("SIM_HOURS").map_or(8, |_| 600))
}

#[test]
fn per_key_migration_loses_no_keys() {
    let times = migration_trials();
    trials(times * TRIAL_MS, |seed| moving_slots(seed, false));
}

#[test]
fn atomic_migration_loses_no_keys_and_resumes_writes() {
    let times = migration_trials();
    trials(times * TRIAL_MS, |seed| moving_slots(seed, true));
}

/// Runs clients that use `ack-policy replicas` and `read-policy lease`, under faults that mostly hit their primary. The trial
/// stops early if, at a failover, more replicas are failed or not yet synced than the `ack-policy` tolerates.
fn strict_clients(seed: u64) -> Outcome {
    let mut chance = chance::Chance::new(seed);
    let node_timeout_ms = chance.pick(&[2000, 15_000]);
    let options = Options {
        node_timeout_ms,
        ack_replicas: chance.pick(&[0, 1, 1, 1]),
        allow_replica_migration: false,
        ..Options::default()
    };
    let (replicas, required_acks) = chance.pick(&[(1, 1), (2, 1), (2, 1), (2, 2), (3, 2)]);
    let mut world =
        World::new(&Shape { primaries: 3, replicas, spares: 0, options, delays: LAN_DELAYS, slow_once_in: 0 }, seed);
    let (mut faults, mut history) = (Faults::default(), strict::History::default());
    world.run_for(10_000);
    let mut healed = None;
    while healed.is_none_or(|(writes, reads)| history.writes.len() == writes || history.reads == reads) {
        if world.time < TRIAL_MS && world.chance.once_in(100) {
            let host = world.owners(0).first().copied().unwrap_or(0);
            faults.inject_lease_fault(&mut world, host);
        } else if world.time >= TRIAL_MS && healed.is_none() {
            faults.repair_all(&mut world);
            healed = Some((history.writes.len(), history.reads));
        } else if world.time > 2 * TRIAL_MS {
            return failed(&world, "nothing is confirmed any more");
        }
        faults.run_for(&mut world, chance.below(100));
        history.access(&mut world, required_acks);
        if required_acks < replicas && world.ledger.max_lost_replicas >= required_acks {
            break;
        }
        if let Some(problem) = history.confirm(&mut world).err().or(world.checker.violation.clone()) {
            return failed(&world, &problem);
        }
    }
    Ok(Sum { time: world.time, faults: faults.count, failovers: world.checker.failovers, packets: world.net.packets })
}

#[test]
fn strict_clients_lose_no_write_and_read_nothing_stale() {
    let times = number("SIM_HOURS").map_or(4, |_| 1000);
    trials(times * TRIAL_MS, strict_clients);
}

#[test]
fn a_silent_primary_is_replaced_within_five_seconds_and_a_slow_one_is_not() {
    for seed in 1..=number("SIM_HOURS").map_or(3, |_| 200) {
        let options = Options { ack_replicas: 1, ..Options::default() };
        let shape = Shape { primaries: 3, replicas: 1, spares: 0, options, delays: LAN_DELAYS, slow_once_in: 0 };
        let mut world = World::new(&shape, seed);
        world.run_for(10_000 + 37 * seed);
        world.stop(0);
        world.run_for(2500);
        world.resume(0);
        world.run_for(5000 + 53 * seed);
        assert!(world.checker.elections == 0 && world.hosts[0].accepts_writes(), "seed {seed}");
        world.unplug(0);
        world.run_for(5000);
        assert!(world.hosts[3].accepts_writes(), "seed {seed}");
    }
}

#[test]
#[ignore = "a measurement, not a test: it asserts nothing that the trials do not, and takes minutes"]
fn large_clusters() {
    large::trials(&std::env::var("SIM_CLUSTERS").unwrap_or("50+50".into()));
}
